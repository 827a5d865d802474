//! Writes the records of a backup into the store of a new namespace, while a server runs.

use bytes::Bytes;
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{DEFAULT_SHARD, NamespaceRecord};
use windlass_core::store::keys::region;
use windlass_core::store::{Epoch, ReadError, features};

use super::editor::failed;
use super::opened::OpenStore;
use super::{Copied, CopyError, CopyWriter, close, count, epoch_after};
use crate::postgres::database::{Database, DbConnection};
use crate::postgres::shards;
use crate::{StoreConfig, namespaces};

/// Returns whether a record belongs to the content of a namespace, rather than to its place in an
/// installation.
pub fn is_restored(key: &[u8]) -> bool {
    key.first() != Some(&region::NAMESPACES) && *key != namespaces::id_key()
}

/// Returns the highest number of a shard that the database of `store` has ever had. Blocks the thread.
///
/// # Errors
/// Fails if the database cannot be read.
pub fn last_shard(store: &StoreConfig) -> Result<ShardNo, CopyError> {
    let Some(url) = &store.database else { return Ok(DEFAULT_SHARD) };
    let database = Database::new(url.clone()).map_err(failed)?;
    let mut session = DbConnection::new(database.clone());
    let rows = database.wait(async move { shards::list(&mut session).await }).map_err(failed)?;
    Ok(rows.last().map_or(DEFAULT_SHARD, |row| row.shard))
}

/// The store of a namespace that is not active yet. All methods block the thread.
pub struct Incoming(OpenStore);

impl Incoming {
    /// Creates the store of `record` in `to`, with an epoch above that of the backup.
    ///
    /// # Errors
    /// Fails if the store cannot be created.
    pub fn create(to: &StoreConfig, record: &NamespaceRecord, epoch: Epoch) -> Result<Incoming, CopyError> {
        let target = OpenStore::create(&StoreConfig { epoch_min: epoch_after(epoch), ..to.clone() }, record)?;
        namespaces::adopt(target.store(), record)?;
        Ok(Incoming(target))
    }

    /// Stores records durably. It may be repeated.
    ///
    /// # Errors
    /// Fails if they need a later version, or cannot be written.
    pub fn write(&self, records: Vec<(Vec<u8>, Vec<u8>)>) -> Result<(), CopyError> {
        let mut writer = CopyWriter::new(self.0.store());
        for (key, value) in records.into_iter().filter(|(key, _)| is_restored(key)) {
            features::ensure_known(&key).map_err(|why| ReadError::Failed(format!("the backup {why}")))?;
            writer.put(Bytes::from(key), Bytes::from(value))?;
        }
        Ok(writer.flush()?)
    }

    /// Closes the store, after checking its number of records if `expected` is given.
    ///
    /// # Errors
    /// Fails if the number differs, or the store has failed.
    pub fn close(self, expected: Option<u64>) -> Result<(), CopyError> {
        let check = |pairs| {
            // The id of the namespace is one further record.
            let copied = count(self.0.store())?.saturating_sub(1);
            if copied == pairs { Ok(Copied::default()) } else { Err(CopyError::Incomplete { pairs, copied }) }
        };
        close(self.0.store(), expected.map_or(Ok(Copied::default()), check)).map(drop)
    }
}
