//! Shares a worker's slots between single jobs and calls of handlers for many jobs.
//!
//! A worker without such handlers needs none of this, because it requests one job for each free slot. With
//! them, a call occupies one slot however many jobs it has, and jobs that are still being gathered occupy
//! none. The server's credit cannot be revoked, so a job can arrive for a slot that a call has taken since.
//! A semaphore makes that job wait. The same happens if a worker serves several namespaces, because it offers
//! a slot to more than one of them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// How long a job waits for a slot that a job of another namespace has taken. Then it is returned to its
/// queue, because another worker may be idle.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns how long a job may wait for a slot. The wait counts towards the job's timeout, so it takes at most
/// a tenth of it.
pub(crate) fn wait_limit(wait_max: Duration, timeout_ms: Option<u64>) -> Duration {
    timeout_ms.map_or(wait_max, |ms| wait_max.min(Duration::from_millis(ms / 10)))
}

/// The current numbers of jobs and calls in the handlers for many jobs, and their demand for more jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The number of jobs that are gathered or in a call.
    pub(crate) jobs: u32,
    /// The number of calls that are running or are ready to run.
    pub(crate) calls: u32,
    /// The number of further jobs that the calls being gathered would like to receive at once.
    pub(crate) wanted: u32,
}

/// The slots of a worker that has handlers for many jobs or serves several namespaces.
#[derive(Debug)]
pub(crate) struct Slots {
    free: Semaphore,
    usage: watch::Sender<Usage>,
    is_flushing: watch::Sender<bool>,
    /// How long a single job may wait for a slot, or `None` for no limit.
    wait_max: Option<Duration>,
}

impl Slots {
    pub(crate) fn new(concurrency: u32) -> Arc<Slots> {
        Slots::with_wait_max(concurrency, None)
    }

    pub(crate) fn for_namespaces(concurrency: u32) -> Arc<Slots> {
        Slots::with_wait_max(concurrency, Some(SLOT_WAIT_MAX))
    }

    fn with_wait_max(concurrency: u32, wait_max: Option<Duration>) -> Arc<Slots> {
        let (usage, is_flushing) = (watch::Sender::default(), watch::Sender::default());
        Arc::new(Slots { free: Semaphore::new(concurrency as usize), usage, is_flushing, wait_max })
    }

    /// Returns when a single job with this timeout has waited too long for a slot.
    pub(crate) async fn wait_expired(&self, timeout_ms: Option<u64>) {
        let Some(wait_max) = self.wait_max else { return std::future::pending().await };
        tokio::time::sleep(wait_limit(wait_max, timeout_ms)).await;
    }

    /// Waits for a free slot, in order of arrival.
    pub(crate) async fn occupy(&self) -> SemaphorePermit<'_> {
        self.free.acquire().await.expect("the semaphore is never closed")
    }

    /// Returns a receiver for the sum of all shares.
    pub(crate) fn usage(&self) -> watch::Receiver<Usage> {
        self.usage.subscribe()
    }

    /// Adds `usage` to the sum until the returned share is changed or dropped.
    pub(crate) fn share(self: &Arc<Slots>, usage: Usage) -> Share {
        let mut share = Share { slots: Arc::clone(self), usage: Usage::default() };
        share.set(usage);
        share
    }

    /// Makes all present and future calls start without waiting for more jobs.
    pub(crate) fn flush(&self) {
        self.is_flushing.send_replace(true);
    }

    /// Waits until [`Slots::flush`] has been called.
    pub(crate) async fn flushing(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.is_flushing.subscribe().wait_for(|is_flushing| *is_flushing).await;
    }
}

/// The contribution of one job or call to the worker's [`Usage`].
#[derive(Debug)]
pub(crate) struct Share {
    slots: Arc<Slots>,
    usage: Usage,
}

impl Share {
    pub(crate) fn set(&mut self, new: Usage) {
        let old = std::mem::replace(&mut self.usage, new);
        self.slots.usage.send_if_modified(|sum| {
            sum.jobs = sum.jobs + new.jobs - old.jobs;
            sum.calls = sum.calls + new.calls - old.calls;
            sum.wanted = sum.wanted + new.wanted - old.wanted;
            new != old
        });
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(Usage::default());
    }
}
