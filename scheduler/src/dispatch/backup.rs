//! Executes the requests that start, read and end a backup.

use std::time::Duration;

use windlass_core::namespace::mirror_writes;
use windlass_core::requests::{ApiError, ErrorCode, Response};
use windlass_core::store::{ReadError, Write};

use super::DispatcherParts;

/// How long the start of a backup waits for the database. It is shorter than the default of the command.
const START_TIMEOUT: Duration = Duration::from_secs(20);

impl DispatcherParts {
    pub(super) async fn start_backup(&self) -> Result<Response, ApiError> {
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
        }
        self.writer.backups().start(now).await.map(Response::Backup)
    }

    /// Returns the writes that add the catalog to a backup of `default`. PostgreSQL keeps it outside that
    /// store.
    async fn catalog_for_backup(&self) -> Result<Vec<Write>, ApiError> {
        let scope = self.access.scope();
        if !scope.name().is_default() {
            return Ok(Vec::new());
        }
        let catalog = scope.catalog.get();
        let writes = self.writer.read(move |store| mirror_writes(store, &catalog).map_err(ReadError::Failed));
        writes.await.map_err(|error| ApiError::new(ErrorCode::StoreFailed, error.to_string()))
    }

    pub(super) async fn read_backup(&self, id: u64, offset: u64) -> Result<Response, ApiError> {
        let backups = self.writer.backups();
        let part = backups.read(id, offset).await?;
        if part.is_last {
            // Do not wait for the write, because a store that cannot be written must still be backed up.
            drop(self.writer.write(vec![backups.complete(self.clock.now().wall)], true));
        }
        Ok(Response::BackupPart(part))
    }

    pub(super) fn end_backup(&self, id: u64) -> Response {
        Response::Done { count: self.writer.backups().end(id).into() }
    }
}
