//! Changes the catalog of a store that no server runs on, with either engine.

use windlass_core::catalog::{Catalog, CatalogWrite, decode_catalog, guard_write, read_catalog, store_write};
use windlass_core::namespace::NamespaceRecord;
use windlass_core::store::{Batch, ReadError, Write};

use super::CopyError;
use super::opened::{OpenStore, database_error};
use crate::postgres::catalog;
use crate::postgres::database::DbConnection;

pub(super) fn failed(error: impl std::fmt::Display) -> CopyError {
    database_error(error).into()
}

/// The open store of `default`, and the version of the catalog in PostgreSQL.
pub(super) struct Editor<'a> {
    default: &'a OpenStore,
    version: u64,
}

impl Editor<'_> {
    /// Reads the catalog.
    pub(super) fn open(default: &OpenStore) -> Result<(Editor<'_>, Catalog), CopyError> {
        let (catalog, version) = match default {
            OpenStore::Embedded(store) => (read_catalog(&**store), 0),
            OpenStore::Shared(store) => {
                let mut session = DbConnection::new(store.database().clone());
                let stored = store.database().wait(async move { catalog::read(&mut session).await });
                let stored = stored.map_err(failed)?;
                (decode_catalog(&stored.entries), stored.version)
            }
        };
        Ok((Editor { default, version }, catalog.map_err(ReadError::Failed)?))
    }

    /// Stores the records atomically.
    pub(super) fn write(&mut self, records: &[NamespaceRecord]) -> Result<(), CopyError> {
        let writes = records.iter().map(|record| store_write(&CatalogWrite::Namespace(record.clone())));
        let commit = |writes: Vec<Write>| -> Result<(), CopyError> {
            let results = self.default.store().commit(vec![Batch { writes, settles: true, queue: None }]);
            Ok(results.into_iter().collect::<Result<(), _>>()?)
        };
        let OpenStore::Shared(store) = self.default else {
            return commit(writes.chain([guard_write()]).collect());
        };
        commit(vec![guard_write()])?;
        let writing = store.write_catalog(self.version, writes.collect());
        self.version =
            store.database().wait(async move { Ok(writing.await) }).map_err(failed)?.map_err(failed)?;
        Ok(())
    }
}
