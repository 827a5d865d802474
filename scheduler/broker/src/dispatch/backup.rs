//! Executes the requests that start, read and end a backup.

use std::time::Duration;

use windlass_core::access::Caller;
use windlass_core::catalog::{mirror_writes, own_record_write, read_own_record};
use windlass_core::requests::{ApiError, BackupPart, BackupView, ErrorCode};
use windlass_core::store::{ReadError, Write};

use super::DispatcherParts;

/// How long the start of a backup waits for the database. It is shorter than the default of the command.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a backup of the embedded store waits until the settings of its namespace are stored.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

impl DispatcherParts {
    pub(super) async fn start_backup(&self, caller: &Caller) -> Result<BackupView, ApiError> {
        let now = self.clock.now().wall;
        // An owner that was replaced without noticing would miss the changes that its successor has
        // confirmed. Only the current owner can commit, so a commit rules this out.
        if self.writer.store().is_shared() {
            let commit = async {
                Ok::<_, ApiError>(self.writer.write_when_free(&self.catalog_for_backup().await?).await)
            };
            let stalled = |_| {
                let text =
                    format!("the database of namespace {} does not respond", self.access.scope().name());
                ApiError::new(ErrorCode::StoreFailed, text)
            };
            tokio::time::timeout(START_TIMEOUT, commit).await.map_err(stalled)??.map_err(|error| {
                let text = format!("this node cannot confirm that it is still the owner: {error}");
                ApiError::new(ErrorCode::Unavailable, text)
            })?;
        } else if let Some(write) = self.changed_own_record().await {
            // A store that cannot be written must still be backed up.
            let _ = tokio::time::timeout(RECORD_TIMEOUT, self.writer.write(vec![write], true)).await;
        }
        let backups = self.writer.backups();
        let is_operator = self.access.sees_namespaces(caller);
        if is_operator { backups.start_reserved(now).await } else { backups.start(now).await }
    }

    /// Returns the writes that add the catalog to a backup of `default`, or its own record to that of another
    /// namespace. PostgreSQL keeps the catalog outside these stores.
    async fn catalog_for_backup(&self) -> Result<Vec<Write>, ApiError> {
        let scope = self.access.scope();
        if !scope.name().is_default() {
            return Ok(Vec::from_iter(self.changed_own_record().await));
        }
        let catalog = scope.catalog.get();
        let writes = self.writer.read(move |store| mirror_writes(store, &catalog).map_err(ReadError::Failed));
        writes.await.map_err(|error| ApiError::new(ErrorCode::StoreFailed, error.to_string()))
    }

    /// Returns the write that adds the name and the settings to the backup of a namespace other than
    /// `default`.
    async fn changed_own_record(&self) -> Option<Write> {
        let scope = self.access.scope();
        let record =
            scope.catalog.get().of_shard(scope.record.shard).filter(|it| !it.name.is_default())?.clone();
        let stored = self.writer.read(|store| Ok(read_own_record(store))).await.ok()?;
        (stored.as_ref() != Some(&record)).then(|| own_record_write(&record))
    }

    pub(super) async fn read_backup(&self, id: u64, offset: u64) -> Result<BackupPart, ApiError> {
        let backups = self.writer.backups();
        let part = backups.read(id, offset).await?;
        if part.is_last {
            // Do not wait for the write, because a store that cannot be written must still be backed up.
            drop(self.writer.write(vec![backups.complete(self.clock.now().wall)], true));
        }
        Ok(part)
    }
}
