//! Submits writes that belong to no queue, and reports when they are durable.

use std::future::Future;
use std::time::Duration;

use tokio::sync::oneshot;
use windlass_core::store::{Batch, CommitError, Write};

use super::{StoreWriter, SubmitError};

/// Delay before retrying when the writer is busy.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// Delay before retrying when the disk is full.
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// The error returned when writes were not committed.
#[derive(Debug, thiserror::Error)]
pub enum Unwritten {
    /// Too many batches are already waiting for the writer.
    #[error("the store writer is overloaded; try again in a moment")]
    Busy,
    /// The writer has stopped.
    #[error("the store writer has stopped")]
    Stopped,
    /// The store refused the writes.
    #[error(transparent)]
    Refused(#[from] CommitError),
}

impl StoreWriter {
    /// Submits `writes` as one atomic batch that belongs to no queue. The batch is submitted before this
    /// function returns, and the future resolves when it is durable. If `settles` is set, the batch may use
    /// the reserved disk space and is written even if space is low.
    pub fn write(
        &self,
        writes: Vec<Write>,
        settles: bool,
    ) -> impl Future<Output = Result<(), Unwritten>> + Send + use<> {
        let (report, reported) = oneshot::channel();
        let done = Box::new(move |result| {
            // The send fails only if the caller is no longer waiting, as after the node has stopped.
            let _ = report.send(result);
        });
        let submitted = self.submit(Batch { writes, settles, queue: None }, done);
        async move {
            match submitted {
                Ok(()) => {}
                Err(SubmitError::Busy(_)) => return Err(Unwritten::Busy),
                Err(SubmitError::Stopped(_)) => return Err(Unwritten::Stopped),
            }
            let gone = || Err(CommitError::Unknown("the store writer has stopped".to_owned()));
            Ok(reported.await.unwrap_or_else(|_| gone())?)
        }
    }

    /// Like [`write`](StoreWriter::write) with `settles` set, but retries while the writer is busy. Use it
    /// for writes that complete a change that has already been made. Other writes may overtake them during
    /// the wait.
    ///
    /// # Errors
    /// Fails if the writer has stopped or the store refuses the writes.
    #[doc(hidden)]
    pub async fn write_when_free(&self, writes: &[Write]) -> Result<(), Unwritten> {
        loop {
            match self.write(writes.to_vec(), true).await {
                Err(Unwritten::Busy) => tokio::time::sleep(BUSY_PAUSE).await,
                result => return result,
            }
        }
    }

    /// Confirms that this node still owned the store when the call was made. Only the owner can commit, so a
    /// shared store gets an empty commit, which waits for as long as the database is unreachable.
    ///
    /// # Errors
    /// Fails if another node has taken over, or if the writer is busy or has stopped.
    #[doc(hidden)]
    pub async fn confirm_ownership(&self) -> Result<(), Unwritten> {
        if self.store().is_shared() { self.write(Vec::new(), true).await } else { Ok(()) }
    }

    /// Like [`write_when_free`](StoreWriter::write_when_free), but also retries while the disk is full.
    ///
    /// # Errors
    /// Fails if the writer has stopped or the store refuses the writes for another reason.
    #[doc(hidden)]
    pub async fn write_when_space(&self, writes: &[Write]) -> Result<(), Unwritten> {
        loop {
            match self.write_when_free(writes).await {
                Err(Unwritten::Refused(CommitError::Full(_))) => tokio::time::sleep(FULL_PAUSE).await,
                result => return result,
            }
        }
    }
}
