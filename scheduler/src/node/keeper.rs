//! Stores the changes of the catalog, and completes the creation and deletion of namespaces. The keeper runs
//! on the node that owns `default`. Each step can be repeated, so the next owner continues after a crash.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use litemap::LiteMap;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use windlass_broker::access::Access;
use windlass_broker::namespaces::{CatalogEdit, CatalogEditor, NamespaceLocator};
use windlass_broker::support::task;
use windlass_core::catalog::{Catalog, CatalogWrite};
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{NamespaceRecord, NamespaceState};
use windlass_core::requests::{ApiError, ErrorCode};

use super::table::Table;

/// The delay before a step that has failed is repeated.
const RETRY: Duration = Duration::from_secs(2);
/// How often a change is decided again because the catalog was out of date.
const TRIES_MAX: usize = 3;

/// The place where the catalog and the stores of the namespaces are kept.
pub(super) trait CatalogStorage: 'static {
    /// Returns the catalog and its version.
    fn read(&self) -> (Arc<Catalog>, u64);

    /// Stores `writes` atomically, and publishes the result, which is `next`. Returns `false` without storing
    /// anything if the catalog is no longer at `version`.
    async fn write(
        &self,
        version: u64,
        writes: &[CatalogWrite],
        next: &Arc<Catalog>,
    ) -> Result<bool, ApiError>;

    /// Creates the empty store of a namespace, unless it exists.
    async fn create(&self, record: &NamespaceRecord) -> Result<(), String>;

    /// Removes the store of a namespace, if it exists.
    async fn remove(&self, record: &NamespaceRecord) -> Result<(), String>;
}

struct Keeper<S> {
    storage: S,
    table: Table,
    /// The tokens of `default`.
    access: Access,
}

/// Starts the keeper, which runs until the result is dropped. Must be called on the node's actix arbiter.
pub(super) fn start(
    storage: impl CatalogStorage,
    table: Table,
    access: Access,
    editor: CatalogEditor,
    edits: mpsc::Receiver<CatalogEdit>,
) -> AbortOnDropHandle<()> {
    // After a crash the mark may be missing. No namespace may open without authentication until it is stored.
    if access.is_closed() && table.catalog.get().has_several() {
        table.catalog.close();
    }
    let keeper = Keeper { storage, table, access };
    AbortOnDropHandle::new(task::guarded("store the catalog", async move {
        // A slow deletion must not delay other changes, such as the revocation of a token.
        tokio::join!(keeper.store_edits(edits), keeper.complete_steps(&editor));
    }))
}

impl<S: CatalogStorage> Keeper<S> {
    async fn store_edits(&self, mut edits: mpsc::Receiver<CatalogEdit>) {
        while let Some(CatalogEdit { decide, reply }) = edits.recv().await {
            // The send fails only if the caller is no longer waiting.
            let _ = reply.send(self.store(&decide).await);
        }
    }

    async fn store(
        &self,
        decide: &dyn Fn(&Catalog) -> Result<Vec<CatalogWrite>, ApiError>,
    ) -> Result<Arc<Catalog>, ApiError> {
        for _ in 0..TRIES_MAX {
            let (current, version) = self.storage.read();
            let mut writes = decide(&current)?;
            let mut next = Catalog::clone(&current);
            writes.iter().for_each(|write| next.apply(write.clone()));
            if self.lacks_mark(&next) {
                next.apply(CatalogWrite::RequireAuthentication);
                writes.push(CatalogWrite::RequireAuthentication);
            }
            let next = Arc::new(next);
            if writes.is_empty() || self.storage.write(version, &writes, &next).await? {
                return Ok(next);
            }
        }
        Err(ApiError::new(ErrorCode::Unavailable, "the list of namespaces cannot be read; try again"))
    }

    /// Returns whether `default` requires authentication while other namespaces would not.
    fn lacks_mark(&self, catalog: &Catalog) -> bool {
        catalog.has_several() && !catalog.requires_authentication() && self.access.is_closed()
    }

    async fn complete_steps(&self, editor: &CatalogEditor) {
        let mut catalogs = self.table.catalog.subscribe();
        // When each step that has failed may be repeated.
        let mut due = LiteMap::new_vec();
        loop {
            let catalog = Arc::clone(&catalogs.borrow_and_update());
            if self.lacks_mark(&catalog) {
                // A failure is repeated in the next round.
                let _ = editor.edit(|_| Ok(Vec::new())).await;
            }
            let closing = catalog.active().filter(|record| record.is_closing);
            join_all(closing.map(|record| self.delete_if_empty(record.shard, editor))).await;
            for record in catalog.namespaces().filter(|record| record.state != NamespaceState::Active) {
                let step = (record.shard, record.state);
                // A restore ends after it has changed the catalog, so the catalog must be read again
                // afterwards.
                let is_current = !self.table.restores.is_running(record.id)
                    && self
                        .table
                        .catalog
                        .get()
                        .of_shard(record.shard)
                        .is_some_and(|now| now.state == record.state);
                if !is_current || due.get(&step).is_some_and(|due| Instant::now() < *due) {
                    continue;
                }
                let Err(error) = self.complete(record, editor).await else {
                    due.remove(&step);
                    continue;
                };
                if due.insert(step, Instant::now() + RETRY).is_none() {
                    let (namespace, state) = (record.name.as_str(), record.state.name());
                    tracing::error!(namespace, state, error, "cannot create or delete a namespace; retrying");
                }
                self.table.set_error(record.shard, Some(error));
            }
            // Without other namespaces, nothing can be left to do.
            tokio::select! {
                biased;
                _ = catalogs.changed() => {}
                () = tokio::time::sleep(RETRY), if catalog.has_several() => {}
            }
        }
    }

    /// Marks a closing namespace for deletion if it is empty, and opens it again otherwise.
    async fn delete_if_empty(&self, shard: ShardNo, editor: &CatalogEditor) {
        let is_empty = self.table.measure(shard).await.is_some_and(|it| it.content().is_none());
        let edit = editor.edit(move |catalog| {
            let mut record = catalog.active().find(|record| record.shard == shard).cloned();
            if let Some(record) = &mut record {
                // A namespace that is deleted stays closed until it has stopped.
                record.is_closing = is_empty;
                record.state = if is_empty { NamespaceState::Deleting } else { NamespaceState::Active };
            }
            Ok(Vec::from_iter(record.map(CatalogWrite::Namespace)))
        });
        // A failure is repeated in the next round.
        let _ = edit.await;
    }

    /// Creates or removes the store of a namespace, and moves the namespace to its next state.
    async fn complete(&self, record: &NamespaceRecord, editor: &CatalogEditor) -> Result<(), String> {
        let (shard, from) = (record.shard, record.state);
        let to = if from == NamespaceState::Creating {
            self.storage.create(record).await?;
            NamespaceState::Active
        } else {
            self.storage.remove(record).await?;
            NamespaceState::Deleted
        };
        self.table.set_error(shard, None);
        let edit = editor.edit(move |catalog| {
            // The namespace may have been deleted while it was being created.
            let unchanged = catalog.of_shard(shard).filter(|record| record.state == from);
            Ok(Vec::from_iter(unchanged.map(|record| CatalogWrite::Namespace(record.in_state(to)))))
        });
        edit.await.map_err(|error| error.message)?;
        tracing::info!(namespace = %record.name, state = to.name(), "a namespace has changed its state");
        Ok(())
    }
}
