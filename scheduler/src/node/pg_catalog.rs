//! Keeps the catalog and the shards of the namespaces in PostgreSQL, on behalf of the owner of `default`.

use std::sync::Arc;
use std::time::Duration;

use windlass_broker::cluster::shard_watch::ShardWatch;
use windlass_broker::queue::unwritten;
use windlass_core::catalog::{Catalog, CatalogWrite, guard_write, store_write};
use windlass_core::limits;
use windlass_core::namespace::NamespaceRecord;
use windlass_core::requests::{ApiError, ErrorCode};

use super::keeper::CatalogStorage;
use super::table::Table;
use crate::store::postgres::catalog::CatalogError;
use crate::store::postgres::database::Database;
use crate::store::postgres::databases::Databases;
use crate::store::postgres::{PgStore, shards};
use crate::store::writer::StoreWriter;

/// The time that the other nodes need to read a change. The reply waits for it, because a client may use a
/// new token at any node at once, and does not retry after a refusal.
const PROPAGATION: Duration = Duration::from_millis(3 * limits::LEADER_ROW_READ_MS);

/// The catalog in PostgreSQL.
pub(super) struct PgCatalog {
    /// The store of `default`, whose fence protects the catalog too.
    pub(super) store: Arc<PgStore>,
    pub(super) writer: StoreWriter,
    pub(super) watch: ShardWatch,
    pub(super) databases: Databases,
    pub(super) table: Table,
}

impl PgCatalog {
    fn database(&self, record: &NamespaceRecord) -> Result<&Database, String> {
        let name = record.database.as_deref();
        self.databases.get(name).ok_or_else(|| {
            let name = name.unwrap_or_default();
            format!(
                "node {} has no database {name:?}; add it to the database_file of every node",
                self.table.node
            )
        })
    }
}

impl CatalogStorage for PgCatalog {
    fn read(&self) -> (Arc<Catalog>, u64) {
        let view = Arc::clone(&self.watch.view().borrow());
        (Arc::clone(&view.namespaces), view.catalog.version)
    }

    async fn write(&self, version: u64, writes: &[CatalogWrite], _: &Arc<Catalog>) -> Result<bool, ApiError> {
        // Older versions ignore the catalog, so they must be unable to claim `default` before it exists.
        self.writer.write_when_free(&[guard_write()]).await.map_err(unwritten)?;
        let written = self.store.write_catalog(version, writes.iter().map(store_write).collect()).await;
        self.watch.refresh().await;
        self.table.follow_catalog();
        match written {
            Ok(_) => {
                if !writes.iter().all(|write| matches!(write, CatalogWrite::Namespace(_))) {
                    tokio::time::sleep(PROPAGATION).await;
                }
                Ok(true)
            }
            Err(CatalogError::Changed) => Ok(false),
            Err(error) => Err(ApiError::new(ErrorCode::Unavailable, error.to_string())),
        }
    }

    async fn create(&self, record: &NamespaceRecord) -> Result<(), String> {
        shards::create(self.database(record)?, record).await.map_err(|error| error.to_string())
    }

    async fn remove(&self, record: &NamespaceRecord) -> Result<(), String> {
        shards::delete(self.database(record)?, record).await.map_err(|error| error.to_string())
    }
}
