//! Limits the number and total size of the jobs that wait for a response. At the limit, callers wait if the
//! client is connected, and get an error if it is not.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::Connection;
use crate::error::Error;

/// The limit on the pending jobs and bytes of one client.
#[derive(Debug)]
pub(crate) struct PendingLimit {
    jobs: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    jobs_max: usize,
    bytes_max: usize,
}

/// Reserved space within a [`PendingLimit`]. Dropping the permit releases it.
#[derive(Debug)]
pub(crate) struct PendingPermit {
    _jobs: OwnedSemaphorePermit,
    bytes: OwnedSemaphorePermit,
}

impl PendingPermit {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.num_permits()
    }
}

impl PendingLimit {
    pub(crate) fn new(jobs_max: usize, bytes_max: usize) -> PendingLimit {
        let jobs_max = jobs_max.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        let bytes_max = bytes_max.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        PendingLimit {
            jobs: Arc::new(Semaphore::new(jobs_max)),
            bytes: Arc::new(Semaphore::new(bytes_max)),
            jobs_max,
            bytes_max,
        }
    }

    /// Returns the number of pending jobs and their size in bytes.
    pub(crate) fn used(&self) -> (usize, usize) {
        (self.jobs_max - self.jobs.available_permits(), self.bytes_max - self.bytes.available_permits())
    }

    /// Reserves buffer space for a request. A request that is larger than the whole buffer reserves all of
    /// it, so that it can still be sent when nothing else is pending.
    pub(crate) async fn hold(
        &self,
        jobs: usize,
        bytes: usize,
        connection: &watch::Sender<Connection>,
    ) -> Result<PendingPermit, Error> {
        let share = |n: usize, max: usize| u32::try_from(n.min(max)).unwrap_or(u32::MAX);
        let (jobs, bytes) = (share(jobs, self.jobs_max), share(bytes, self.bytes_max));
        let both = async {
            // Acquiring cannot fail, because the semaphores are never closed.
            let jobs = Arc::clone(&self.jobs).acquire_many_owned(jobs).await.expect("never closed");
            let bytes = Arc::clone(&self.bytes).acquire_many_owned(bytes).await.expect("never closed");
            PendingPermit { _jobs: jobs, bytes }
        };
        let away = async {
            // This cannot fail, because the borrowed sender outlives this future.
            let _ = connection.subscribe().wait_for(|now| !now.is_up()).await;
        };
        tokio::select! {
            biased;
            hold = both => Ok(hold),
            () = away => {
                let (jobs, bytes) = self.used();
                Err(Error::BufferFull { jobs, bytes })
            }
        }
    }
}
