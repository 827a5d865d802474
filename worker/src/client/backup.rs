//! Downloads a backup from a running server.

use std::time::Duration;

use windlass_protocol::requests::{BackupPart, BackupView, ops};
use windlass_protocol::time::Timestamp;

use super::Client;
use crate::error::Error;

/// How long to wait for the server to end a backup. A server that does not respond ends it by itself.
const END_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Starts a backup that contains every change that the server has confirmed so far. This needs the admin
    /// role. `windlass backup DIR --from FILE` verifies the archive and turns it into a data directory.
    ///
    /// ```no_run
    /// # async fn save(client: windlass_worker::Client) -> Result<(), windlass_worker::BoxError> {
    /// use tokio::io::AsyncWriteExt;
    ///
    /// let mut file = tokio::fs::File::create("windlass.backup.incomplete").await?;
    /// let mut backup = client.backup().await?;
    /// while let Some(part) = backup.next_part().await? {
    ///     file.write_all(&part).await?;
    /// }
    /// file.flush().await?;
    /// file.sync_all().await?;
    /// tokio::fs::rename("windlass.backup.incomplete", "windlass.backup").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the token lacks the right or two backups are already in progress.
    pub async fn backup(&self) -> Result<Backup, Error> {
        let view = self.call(ops::StartBackup).await?;
        Ok(Backup { client: self.clone(), view, offset: 0, is_complete: false })
    }
}

/// A backup whose archive is being downloaded. Created by [`Client::backup`].
///
/// The server keeps a snapshot of its store until the archive has been read, the backup is
/// [cancelled](Backup::cancel), or nothing has been read for a minute.
#[derive(Debug)]
pub struct Backup {
    client: Client,
    view: BackupView,
    /// The number of bytes received so far.
    offset: u64,
    is_complete: bool,
}

impl Backup {
    /// Returns when the backup was started, by the server's clock.
    pub fn taken_at(&self) -> Timestamp {
        self.view.taken_at
    }

    /// Returns the approximate size of the archive in bytes. The real size may be larger or smaller.
    pub fn estimated_bytes(&self) -> u64 {
        self.view.estimated_bytes
    }

    /// Returns the next bytes of the archive, at most 1 MiB, or `None` if the archive is complete. If the
    /// connection is lost, the download continues on the next one.
    ///
    /// # Cancel safety
    /// If the future is dropped, no bytes are lost, and the next call returns them.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the server has restarted or cannot read its store, and
    /// [`Error::Unreachable`] if it stays unreachable. The bytes received so far are then useless.
    pub async fn next_part(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.is_complete {
            self.end().await;
            return Ok(None);
        }
        let read = ops::ReadBackup { id: self.view.id, offset: self.offset };
        let BackupPart { data, is_last } = self.client.call(read).await?;
        self.offset += data.len() as u64;
        self.is_complete = is_last;
        Ok(Some(data))
    }

    /// Makes the server release its snapshot now.
    pub async fn cancel(self) {
        self.end().await;
    }

    async fn end(&self) {
        let ending = self.client.call(ops::EndBackup { id: self.view.id });
        let _ = tokio::time::timeout(END_TIMEOUT, ending).await;
    }
}
