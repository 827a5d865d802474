//! Tracks AMQP consumers, and ends temporary queues: with their connection, with their last consumer, or after
//! a time without use.

use std::sync::Weak;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use windlass_core::access::Caller;
use windlass_core::id::QueueName;
use windlass_core::requests::ErrorCode;
use windlass_core::routing::{Change, ConnectionNo, Ending};

use super::changes::Changed;
use super::{Inner, Router, RoutingError};

/// How often the table is searched for expired queues.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often the deletion of a temporary queue is tried while the queue or the store is busy, and the wait
/// between the attempts.
const END_ATTEMPTS: u32 = 20;
const END_RETRY: Duration = Duration::from_millis(50);

impl Router {
    /// The queues that end with a connection, for [`delete_orphans`](Router::delete_orphans).
    pub(crate) fn queues_of(&self, connection: ConnectionNo) -> Vec<(QueueName, Ending)> {
        let names = self.state().table.exclusive_queues(connection);
        names.into_iter().map(|name| (name, Ending::Disconnected(connection))).collect()
    }

    /// Deletes queues whose connection is gone.
    pub(crate) async fn delete_orphans(&self, queues: Vec<(QueueName, Ending)>) {
        for (name, ending) in queues {
            self.end_queue(name, ending).await;
        }
    }

    async fn end_queue(&self, name: QueueName, ending: Ending) {
        for attempt in 1..=END_ATTEMPTS {
            match self.change(&Caller::process(), None, Change::EndQueue(name.clone(), ending)).await {
                Ok(Changed { count: jobs @ 1.., .. }) if ending == Ending::Expired => {
                    return tracing::warn!(queue = %name, jobs, "a queue was not used within its expiry time, and was deleted with its jobs");
                }
                Ok(_) => return,
                // A job is running. The queue is still overdue, so it is tried again.
                Err(RoutingError::Failed(error))
                    if ending == Ending::Expired && error.code == ErrorCode::Conflict =>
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

    /// Changes whenever a queue with consumers is deleted.
    pub(crate) fn lost_consumers(&self) -> watch::Receiver<()> {
        self.inner.lost_consumers.subscribe()
    }

    /// Counts a consumer. Returns a token that is cancelled when the queue is deleted, and how often its
    /// messages may be returned.
    ///
    /// # Errors
    /// `QueueInUse` if it or an existing consumer is exclusive.
    pub(crate) fn add_consumer(
        &self,
        name: &QueueName,
        exclusive: bool,
    ) -> Result<(CancellationToken, Option<u32>), RoutingError> {
        let mut state = self.state();
        state.table.add_consumer(name, exclusive)?;
        let limit = state.table.queue(name).and_then(|queue| queue.settings.effective_delivery_limit());
        Ok((state.deleted.entry(name.clone()).or_default().clone(), limit))
    }

    /// How many consumers a queue has.
    pub(crate) fn consumers(&self, name: &QueueName) -> u32 {
        self.state().table.consumers(name)
    }

    /// Removes a consumer, and deletes an auto-delete queue with its last one.
    pub(crate) async fn forget_consumer(&self, name: &QueueName) {
        let now = self.now();
        let ends = {
            let mut state = self.state();
            let ends = state.table.remove_consumer(name, now);
            if state.table.consumers(name) == 0 {
                state.deleted.remove(name);
            }
            ends
        };
        if ends {
            self.end_queue(name.clone(), Ending::LastConsumerLeft(now)).await;
        }
    }
}

/// Deletes queues that have not been used for their declared time. Ends with the router.
pub(super) async fn delete_expired_queues(router: Weak<Inner>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let Some(inner) = router.upgrade() else { return };
        let router = Router { inner };
        let expired = router.state().table.expired_queues(router.now());
        for name in expired {
            router.end_queue(name, Ending::Expired).await;
        }
    }
}
