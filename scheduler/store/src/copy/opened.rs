//! Opens the store of one namespace for a copy, and reads and writes the catalog, with either engine.

use std::sync::Arc;

use windlass_core::catalog::{Catalog, mirror_writes, store_write};
use windlass_core::namespace::NamespaceRecord;
use windlass_core::store::{Batch, CommitError, ReadError, Store};

use super::CopyError;
use super::editor::Editor;
use crate::postgres::database::Database;
use crate::postgres::{PgStore, open_shard_alone, shards};
use crate::{Engine, OpenError, StoreConfig, namespaces, open};

/// The open store of a namespace.
pub(super) enum OpenStore {
    Embedded(Arc<dyn Store>),
    Shared(PgStore),
}

pub(super) fn database_error(error: impl std::fmt::Display) -> OpenError {
    OpenError::Database(error.to_string())
}

impl OpenStore {
    /// Opens an existing namespace of the store `main`.
    pub(super) fn new(main: &StoreConfig, record: &NamespaceRecord) -> Result<OpenStore, OpenError> {
        Ok(match main.engine {
            Engine::Postgres => OpenStore::Shared(open_shard_alone(main, record)?),
            _ if record.name.is_default() => OpenStore::Embedded(open(main)?),
            _ => OpenStore::Embedded(namespaces::open(&namespaces::config_of(main, record), record)?),
        })
    }

    /// Creates a namespace in the store `main` unless it exists, and opens it.
    pub(super) fn create(main: &StoreConfig, record: &NamespaceRecord) -> Result<OpenStore, OpenError> {
        match &main.database {
            _ if record.name.is_default() => OpenStore::new(main, record),
            Some(url) if main.engine == Engine::Postgres => {
                let (database, theirs) =
                    (Database::new(url.clone()).map_err(database_error)?, record.clone());
                let handle = database.clone();
                let created = database.wait(async move { Ok(shards::create(&handle, &theirs).await) });
                created.map_err(database_error)?.map_err(database_error)?;
                OpenStore::new(main, record)
            }
            _ => {
                namespaces::create_parent(&main.data_dir)?;
                let store = open(&namespaces::config_of(main, record))?;
                namespaces::sync(&main.data_dir.join(namespaces::DIRECTORY))?;
                Ok(OpenStore::Embedded(store))
            }
        }
    }

    pub(super) fn store(&self) -> &dyn Store {
        match self {
            OpenStore::Embedded(store) => &**store,
            OpenStore::Shared(store) => store,
        }
    }

    /// Returns the catalog of this store of `default`, if all its namespaces can be read from here.
    pub(super) fn catalog(&self) -> Result<Catalog, CopyError> {
        let (_, catalog) = Editor::open(self)?;
        let is_shared = matches!(self, OpenStore::Shared(_));
        if let Some(record) = catalog.active().find(|record| is_shared && record.database.is_some()) {
            return Err(CopyError::Open(database_error(format!(
                "namespace {} is in another database, which this command cannot read; run `windlass backup` \
                 against the running cluster, and copy the backup",
                record.name
            ))));
        }
        Ok(catalog)
    }

    /// Stores the catalog of a new copy of `default`.
    pub(super) fn write_catalog(&self, catalog: &Catalog) -> Result<(), CopyError> {
        if *catalog == Catalog::default() {
            return Ok(());
        }
        let writes = mirror_writes(self.store(), catalog).map_err(ReadError::Failed)?;
        self.store()
            .commit(vec![Batch { writes, settles: true, queue: None }])
            .into_iter()
            .collect::<Result<(), _>>()?;
        if let OpenStore::Shared(store) = self {
            let failed = |error: &dyn std::fmt::Display| CommitError::Failed(error.to_string());
            let writing = store.write_catalog(0, catalog.writes().map(|write| store_write(&write)).collect());
            store
                .database()
                .wait(async move { Ok(writing.await) })
                .map_err(|e| failed(&e))?
                .map_err(|e| failed(&e))?;
        }
        Ok(())
    }
}
