//! Handles `queue.purge`. Purging many messages takes time, so the connection keeps sending heartbeats,
//! deliveries and confirms. Further frames from the client are handled after the purge.

use tokio::task::JoinHandle;
use windlass_broker::queue::stopping;
use windlass_broker::support::task;
use windlass_core::access::Operation;
use windlass_core::requests::ApiError;

use super::AmqpSession;
use crate::error::{AmqpError, refused};
use crate::wire::method::Method;

/// A purge in progress. It runs to completion even if its connection closes.
pub(crate) struct Purge {
    channel: u16,
    no_wait: bool,
    task: JoinHandle<Result<u64, ApiError>>,
}

/// Waits for the purge and returns the number of deleted messages. Never resolves if `purge` is `None`.
pub(crate) async fn purged(purge: &mut Option<Purge>) -> Result<u64, ApiError> {
    let Some(purge) = purge else { return std::future::pending().await };
    (&mut purge.task).await.unwrap_or_else(|_| Err(stopping()))
}

impl AmqpSession {
    pub(crate) fn begin_purge(&mut self, channel: u16, queue: &str, no_wait: bool) -> Result<(), AmqpError> {
        self.refuse_for_stream(channel, queue, "queue.purge")?;
        let queue = self.named_queue(channel, queue)?;
        self.allow_on_queue(Operation::RemoveQueue, queue.name())?;
        let (registry, audit, caller) =
            (self.state.registry().clone(), self.audit.clone(), self.caller.clone());
        let task = task::spawn_local(async move {
            let purged = registry.purge(&queue, false, || false).await;
            let on = format!("queue {}", queue.name());
            audit.note(&caller, Operation::RemoveQueue, on, purged.as_ref().copied()).await;
            purged
        });
        self.purge = Some(Purge { channel, no_wait, task });
        Ok(())
    }

    /// Sends the result of [`purged`] to the client. Returns an error if the connection must be closed.
    pub(crate) async fn end_purge(&mut self, purged: Result<u64, ApiError>) -> Result<(), AmqpError> {
        let Some(Purge { channel, no_wait, .. }) = self.purge.take() else { return Ok(()) };
        match purged.map_err(refused) {
            Ok(_) if no_wait => {}
            Ok(messages) => {
                let messages = u32::try_from(messages).unwrap_or(u32::MAX);
                Method::QueuePurgeOk { messages }.put(&mut self.out, channel);
            }
            Err(error) if error.ends_connection => return Err(error),
            Err(error) => self.refuse_channel(channel, &error).await,
        }
        Ok(())
    }
}
