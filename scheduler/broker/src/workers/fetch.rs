//! Waits for the result of a fetch, and cancels the fetch if its port stops waiting.

use std::sync::{Arc, OnceLock};

use tokio::sync::oneshot;
use windlass_core::connection_memory::Held;
use windlass_core::id::QueueName;
use windlass_core::job::Job;
use windlass_core::requests::ApiError;
use windlass_core::wire::{Delivery, Token};
use windlass_core::workers::{Fetch, FetchId, FetchedJob, SessionId};

use super::WorkerTable;
use super::handle::Message;
use crate::queue::{QueueHandle, stopping};

/// The result of a fetch.
pub(crate) type Fetched = Result<Vec<FetchedJob<QueueHandle>>, ApiError>;

/// A result that is counted in the memory for connections until its port has read it. Otherwise, while a
/// port's thread is busy, every waiting fetch would find room and take jobs.
pub(crate) type CountedFetch = (Fetched, Held);

/// A fetch whose result has not been read. Dropping it releases its jobs without using an attempt.
pub(super) struct PendingFetch<F: Fn(Message)> {
    /// Set when the table has accepted the fetch.
    pub(super) id: Arc<OnceLock<FetchId>>,
    pub(super) result: Option<oneshot::Receiver<CountedFetch>>,
    /// Runs a function on the table's thread.
    pub(super) send: F,
}

impl<F: Fn(Message)> PendingFetch<F> {
    pub(super) async fn wait(mut self) -> Fetched {
        let Some(result) = &mut self.result else { return Err(stopping()) };
        let fetched = result.await;
        self.result = None;
        fetched.map_or_else(|_| Err(stopping()), |(fetched, _memory)| fetched)
    }
}

impl<F: Fn(Message)> Drop for PendingFetch<F> {
    fn drop(&mut self) {
        let Some(mut result) = self.result.take() else { return };
        // From now on, the table releases the jobs that it cannot send.
        result.close();
        let (unread, id) = (result.try_recv(), Arc::clone(&self.id));
        (self.send)(Box::new(move |table| match (unread, id.get()) {
            (Ok((fetched, _memory)), _) => table.change(|workers, now| {
                fetched.iter().flatten().for_each(|job| workers.release(now.mono, &job.held));
            }),
            (Err(_), Some(id)) => table.change(|workers, now| workers.cancel_fetch(now.mono, *id)),
            (Err(_), None) => {}
        }));
    }
}

impl WorkerTable {
    /// Leases jobs for a session. If the future is dropped, they are released without using an attempt.
    ///
    /// # Errors
    /// Returns `Unavailable` if the session has ended.
    pub async fn fetch(&self, session: SessionId, request: Fetch<QueueHandle>) -> Fetched {
        let (reply, result) = oneshot::channel();
        let id = self.change(|workers, now| workers.fetch(now.mono, session, request, reply));
        let send = |message: Message| message(self);
        PendingFetch { id: Arc::new(id.into()), result: Some(result), send }.wait().await
    }
}

/// Builds the delivery that a worker receives for a job.
pub fn delivery(queue: &QueueName, job: &Job, token: Token, attempt: u32) -> Delivery {
    let options = job.options.as_deref();
    Delivery {
        queue: queue.clone(),
        id: job.id,
        token,
        attempt,
        max_attempts: job.max_attempts(),
        kind: job.kind.clone(),
        payload: job.payload.clone(),
        enqueued_at: job.enqueued_at,
        timeout_ms: options.and_then(|o| o.timeout_ms),
        headers: job.delivered_headers(attempt),
        tags: options.map(|o| o.tags.clone()).unwrap_or_default(),
    }
}
