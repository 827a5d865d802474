//! Queues that end by themselves: with the connection that has them for itself, with their last consumer, or after a time without
//! use.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use windlass_core::id::QueueName;
use windlass_core::time::Mono;

use super::{Router, RoutingError};

impl Router {
    /// The connection that has a queue for itself.
    pub(crate) fn owner_of(&self, name: &QueueName) -> Option<u32> {
        self.topology().queues.get(name).and_then(|queue| queue.owner)
    }

    /// The queues that end with a connection.
    pub(crate) fn queues_of(&self, connection: u32) -> Vec<QueueName> {
        let topology = self.topology();
        let own = topology.queues.iter().filter(|(_, queue)| queue.owner == Some(connection));
        own.map(|(name, _)| name.clone()).collect()
    }

    /// The queues that nobody has used for the time that was declared, and when they were used last.
    pub(crate) fn unused_queues(&self, now: Mono) -> Vec<(QueueName, Mono)> {
        let topology = self.topology();
        let unused = topology.queues.iter().filter(|(_, queue)| {
            let expires_ms = queue.settings.expires_ms.filter(|_| queue.consumers == 0);
            expires_ms.is_some_and(|ms| now >= queue.used_at.plus_ms(ms))
        });
        unused.map(|(name, queue)| (name.clone(), queue.used_at)).collect()
    }

    /// Changes whenever consumers have lost their queue.
    pub(crate) fn lost_consumers(&self) -> watch::Receiver<()> {
        self.inner.lost_consumers.subscribe()
    }

    /// Counts a consumer. Returns a token that is cancelled when the queue is deleted, and how often its messages may be given back.
    ///
    /// # Errors
    /// `QueueInUse` if one of them wants to be the only one.
    pub(crate) fn add_consumer(
        &self,
        name: &QueueName,
        exclusive: bool,
    ) -> Result<(CancellationToken, Option<u32>), RoutingError> {
        let mut topology = self.topology();
        let queue = topology.queues.entry(name.clone()).or_default();
        if queue.is_taken || exclusive && queue.consumers > 0 {
            return Err(RoutingError::QueueInUse(name.clone()));
        }
        queue.consumers += 1;
        queue.is_taken = exclusive;
        Ok((queue.deleted.clone(), queue.settings.effective_delivery_limit()))
    }

    /// How many consumers a queue has.
    pub(crate) fn consumers(&self, name: &QueueName) -> u32 {
        self.topology().queues.get(name).map_or(0, |queue| queue.consumers)
    }

    /// A consumer of this queue is gone. Some queues go with their last one.
    pub(crate) async fn forget_consumer(&self, name: &QueueName) {
        let now = self.now();
        let is_over = {
            let mut topology = self.topology();
            let Some(queue) = topology.queues.get_mut(name) else { return };
            queue.consumers = queue.consumers.saturating_sub(1);
            queue.is_taken &= queue.consumers > 0;
            queue.used_at = now;
            let is_over = queue.consumers == 0 && queue.settings.auto_delete;
            if queue.consumers == 0 && !queue.is_declared {
                topology.queues.remove(name);
            }
            is_over
        };
        if is_over {
            self.delete_unused_queue(name, now).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::routing::QueueSettings;

    #[test]
    fn a_queue_that_is_declared_again_meanwhile_stays() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let name: QueueName = "a".parse().unwrap();
            // Long enough that only this test deletes it.
            let settings = QueueSettings { expires_ms: Some(60_000), ..QueueSettings::default() };
            router.declare_queue(&name, settings.clone(), 1).await.unwrap();
            let unused = || router.unused_queues(router.now().plus_ms(60_000));
            let [(_, used_at)] = unused()[..] else { panic!("one queue") };
            while router.now() == used_at {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            router.declare_queue(&name, settings, 1).await.unwrap();
            router.delete_unused_queue(&name, used_at).await;
            let [(_, used_at)] = unused()[..] else { panic!("it was deleted") };
            router.delete_unused_queue(&name, used_at).await;
            assert!(unused().is_empty());
        });
    }
}
