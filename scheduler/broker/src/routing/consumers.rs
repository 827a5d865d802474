//! Tracks AMQP consumers, and deletes temporary queues when their connection closes, their last consumer
//! leaves or they expire.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use windlass_core::access::Caller;
use windlass_core::horizon::Hold;
use windlass_core::id::QueueName;
use windlass_core::queue::Queue;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::routing::{Change, ConnectionNo, DeletionReason};

use super::changes::RoutingChanged;
use super::{Router, RoutingError};
use crate::background::Next;
use crate::queue::QueueHandle;
use crate::task;

/// How often the table is searched for expired queues.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);
/// The number of attempts to delete a temporary queue while it or the store is busy, and the delay between
/// them.
const END_ATTEMPTS: u32 = 20;
const END_RETRY: Duration = Duration::from_millis(50);

impl Router {
    /// Returns the exclusive queues of a connection, to be passed to
    /// [`delete_orphans`](Router::delete_orphans).
    pub fn queues_of(&self, connection: ConnectionNo) -> Vec<(QueueName, DeletionReason)> {
        let names = self.state().table.exclusive_queues(connection);
        names.into_iter().map(|name| (name, DeletionReason::Disconnected(connection))).collect()
    }

    /// Deletes queues whose connection has closed.
    pub async fn delete_orphans(&self, queues: Vec<(QueueName, DeletionReason)>) {
        for (name, ending) in queues {
            self.end_queue(name, ending).await;
        }
    }

    /// Deletes the queues that have been unused for their declared expiry time.
    pub(super) async fn delete_expired_queues(self) -> Result<Next, ApiError> {
        let expired = self.state().table.expired_queues(self.now());
        for name in expired {
            // A fetch through any port is a use. Only a subscriber renews the queue of its subscription.
            let is_declared =
                self.with_table(|table| table.queue(&name).is_some_and(|queue| !queue.is_implicit));
            if let Some(queue) = self.registry().find(&name).filter(|_| is_declared) {
                let Ok(fetched_at) = queue.read(Queue::fetched_at).await else { continue };
                self.state().table.postpone_expiry(&name, fetched_at);
            }
            // A delay queue expires soon after its messages, which must reach their destination first.
            if self.pending_dead_letters(&name).await == 0 {
                self.end_queue(name, DeletionReason::Expired).await;
            }
        }
        Ok(Next::after(tokio::time::sleep(EXPIRY_INTERVAL)))
    }

    async fn end_queue(&self, name: QueueName, ending: DeletionReason) {
        if self.registry().horizon().hold == Hold::PausedCopy
            && self.with_table(|table| table.queue(&name).is_some_and(|queue| !queue.settings.exclusive))
        {
            return;
        }
        for attempt in 1..=END_ATTEMPTS {
            match self.change(&Caller::process(), None, Change::EndQueue(name.clone(), ending)).await {
                Ok(RoutingChanged { count: jobs @ 1.., .. }) if ending == DeletionReason::Expired => {
                    return tracing::warn!(queue = %name, jobs, "deleted a queue and its jobs, because the queue was unused for longer than its \
                         expiry time");
                }
                Ok(_) => return,
                // The queue cannot be deleted while a job is running. It remains expired, so the next scan
                // retries the deletion.
                Err(RoutingError::Failed(error))
                    if ending == DeletionReason::Expired && error.code == ErrorCode::Conflict =>
                {
                    return;
                }
                Err(RoutingError::Failed(error)) if error.code.is_retryable() && attempt < END_ATTEMPTS => {
                    tokio::time::sleep(END_RETRY).await;
                }
                Err(error) => {
                    return tracing::warn!(queue = %name, %error, "a temporary queue could not be deleted");
                }
            }
        }
    }

    /// Returns a receiver that is notified whenever a queue with consumers is deleted.
    pub fn lost_consumers(&self) -> watch::Receiver<()> {
        self.inner.lost_consumers.subscribe()
    }

    /// Registers a consumer. Returns a token that is cancelled when the queue is deleted, and the queue's
    /// delivery limit.
    ///
    /// # Errors
    /// Returns `QueueInUse` if the queue already has a consumer and either consumer is exclusive.
    pub fn add_consumer(
        &self,
        name: &QueueName,
        exclusive: bool,
    ) -> Result<(CancellationToken, Option<u32>), RoutingError> {
        let mut state = self.state();
        state.table.add_consumer(name, exclusive)?;
        if state.table.is_unconsumed(name) {
            task::spawn(self.clone().note_consumer(name.clone()));
        }
        let limit = state.table.queue(name).and_then(|queue| queue.settings.effective_delivery_limit());
        Ok((state.deleted.entry(name.clone()).or_default().clone(), limit))
    }

    /// The consumer does not wait for this commit, because it must also be able to empty a full store.
    async fn note_consumer(self, name: QueueName) {
        if let Err(error) = self.change(&Caller::process(), None, Change::NoteConsumer(name.clone())).await {
            tracing::warn!(queue = %name, %error, "the first consumer of an auto-delete queue could not be recorded");
        }
    }

    /// Explains why the jobs of a queue wait, if its single active consumer holds messages.
    pub(crate) async fn why_single_consumer_waits(&self, queue: &QueueHandle) -> Option<String> {
        let name = queue.name();
        self.settings_of(name).filter(|it| it.single_active_consumer && self.consumers(name) > 0)?;
        let held = queue.read(|queue, _| queue.longest_running(None, 1).pop()).await.ok()??;
        held.attempts.last().filter(|attempt| attempt.worker.is_amqp())?;
        Some(format!(
            "queue {name} delivers only to its single active consumer; if that hangs, replace it with \
             `windlass job retry {}`",
            held.id
        ))
    }

    /// How many consumers a queue has.
    pub fn consumers(&self, name: &QueueName) -> u32 {
        self.state().table.consumers(name)
    }

    /// Unregisters a consumer. An auto-delete queue is deleted when its last consumer is removed.
    pub async fn unregister_consumer(&self, name: &QueueName) {
        let now = self.now();
        if self.forget_consumer(name) {
            self.end_queue(name.clone(), DeletionReason::LastConsumerLeft(now)).await;
        }
    }

    /// Unregisters a consumer and keeps its queue. Returns whether it was the last one of an auto-delete
    /// queue.
    pub fn forget_consumer(&self, name: &QueueName) -> bool {
        let (now, mut state) = (self.now(), self.state());
        let was_last = state.table.remove_consumer(name, now);
        if state.table.consumers(name) == 0 {
            state.deleted.remove(name);
        }
        was_last
    }
}
