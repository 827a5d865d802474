//! Stores the catalog of namespaces in the main database, where every node can read it.
//!
//! The table `windlass.catalog` has the same keys and values as the catalog of an embedded store
//! ([`windlass_core::namespace`]). Every change increments a version number. That number is kept in a special
//! row of `windlass.shard`, so that nodes notice a change with the statement that reads the leader rows, and
//! a cluster without a catalog never touches another table.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio_postgres::types::Type;
use windlass_core::cluster::Nonce;
use windlass_core::store::Write;

use super::database::{DbConnection, DbError, Param};
use super::leader_row::{column, number, proof, shard_column};
use super::{PgStore, SHARD, migrations};

/// The `id` of the row in `windlass.shard` whose `seq` is the version of the catalog.
pub(super) const VERSION_ROW: i16 = -1;

/// The contents of the catalog at one version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredCatalog {
    /// The number of changes so far. 0 means that there is no catalog.
    pub version: u64,
    /// The keys and values.
    pub entries: BTreeMap<Bytes, Bytes>,
}

/// The error returned when the catalog cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// The catalog no longer has the expected version. Nothing was written.
    #[error("the list of namespaces was changed at the same time; try again")]
    Changed,
    /// This node does not own the namespace `default`. Nothing was written.
    #[error("another node now manages the namespaces; try again")]
    Fenced,
    /// The statement failed. After [`DbError::Lost`] it may have been executed, or may still be executed
    /// until the next change succeeds.
    #[error(transparent)]
    Db(#[from] DbError),
}

/// Reads the catalog.
///
/// # Errors
/// Returns [`DbError`] if a query fails.
pub async fn read(session: &mut DbConnection) -> Result<StoredCatalog, DbError> {
    const EXISTS: &str = "SELECT 1 FROM windlass.shard WHERE id = $1";
    const SQL: &str = "SELECT s.seq, c.key, c.value FROM windlass.shard s LEFT JOIN windlass.catalog c ON true WHERE s.id = $1";
    let params: &[Param<'_>] = &[(&VERSION_ROW, Type::INT2)];
    if session.query(EXISTS, params).await?.is_empty() {
        return Ok(StoredCatalog::default());
    }
    let rows = session.query(SQL, params).await?;
    let entries = rows.iter().filter_map(|row| {
        let bytes = |at: usize| row.get::<_, Option<&[u8]>>(at).map(Bytes::copy_from_slice);
        bytes(1).zip(bytes(2))
    });
    Ok(StoredCatalog { version: rows.first().map_or(0, |row| number(row, 0)), entries: entries.collect() })
}

impl PgStore {
    /// Applies `writes` to the catalog atomically, provided that it still has the version `seen` and that
    /// this store is that of `default` and has not been replaced. Returns the new version. The first call
    /// creates the tables. The future may run on any thread.
    ///
    /// # Errors
    /// Returns [`CatalogError`].
    pub fn write_catalog(
        &self,
        seen: u64,
        writes: Vec<Write>,
    ) -> impl Future<Output = Result<u64, CatalogError>> + Send + use<> {
        let (database, nonce) = (self.engine.database.clone(), self.engine.claimed.nonce);
        async move {
            let mut session = DbConnection::new(database.clone());
            database.run(async move { Ok(write(&mut session, nonce, seen, writes).await) }).await?
        }
    }
}

async fn write(
    session: &mut DbConnection,
    nonce: Nonce,
    seen: u64,
    writes: Vec<Write>,
) -> Result<u64, CatalogError> {
    // The lock on the leader row makes a concurrent claim wait until this statement has committed.
    const SQL: &str = concat!(
        "WITH own AS (SELECT 1 FROM windlass.shard \
            WHERE id = $1 AND substr(nonce, 1, 17) = $2 AND owner IS NOT NULL FOR SHARE), \
        bumped AS (INSERT INTO windlass.shard AS stored (id, seq) SELECT $3, $4 + 1 FROM own \
            WHERE $4 = 0 OR EXISTS (SELECT 1 FROM windlass.shard WHERE id = $3) \
            ON CONFLICT (id) DO UPDATE SET seq = excluded.seq WHERE stored.seq = $4 RETURNING seq), \
        gone AS (DELETE FROM windlass.catalog USING bumped WHERE key = ANY($5)), \
        put AS (INSERT INTO windlass.catalog (key, value) \
            SELECT new.key, new.value FROM bumped, unnest($6::bytea[], $7::bytea[]) AS new (key, value) \
            ON CONFLICT (key) DO UPDATE SET value = excluded.value) \
        SELECT EXISTS (SELECT 1 FROM own), EXISTS (SELECT 1 FROM bumped), ",
        durably!()
    );
    if seen == 0 {
        migrations::create_namespace_tables(session).await?;
    }
    // One statement cannot change a row twice, so only the last write of each key is sent.
    let last: BTreeMap<&Bytes, &Write> = writes.iter().map(|write| (write.key(), write)).collect();
    let (mut deleted, mut keys, mut values) = (Vec::new(), Vec::new(), Vec::new());
    for write in last.into_values() {
        match write {
            Write::Put { key, value } => {
                keys.push(&key[..]);
                values.push(&value[..]);
            }
            Write::Delete { key } => deleted.push(&key[..]),
        }
    }
    let (shard, proof, version) = (shard_column(SHARD), proof(nonce), column(seen));
    let params: &[Param<'_>] = &[
        (&shard, Type::INT2),
        (&proof.as_slice(), Type::BYTEA),
        (&VERSION_ROW, Type::INT2),
        (&version, Type::INT8),
        (&deleted, Type::BYTEA_ARRAY),
        (&keys, Type::BYTEA_ARRAY),
        (&values, Type::BYTEA_ARRAY),
    ];
    let rows = session.query(SQL, params).await?;
    match rows.first().map(|row| (row.get(0), row.get(1))) {
        Some((true, true)) => Ok(seen + 1),
        Some((true, false)) => Err(CatalogError::Changed),
        _ => Err(CatalogError::Fenced),
    }
}
