//! `queue.purge`. It takes a while for many messages, so its connection goes on with heartbeats, deliveries and confirms. Further frames
//! of the client wait for it.

use tokio::task::JoinHandle;
use windlass_core::access::Operation;
use windlass_core::requests::ApiError;

use super::declare::refused;
use super::error::AmqpError;
use super::method::Method;
use super::session::AmqpSession;
use crate::queue::stopping;

/// A purge under way. It is completed even if its connection ends.
pub(super) struct Purge {
    channel: u16,
    no_wait: bool,
    task: JoinHandle<Result<u64, ApiError>>,
}

/// How many messages the purge has deleted; never resolves without one.
pub(super) async fn purged(purge: &mut Option<Purge>) -> Result<u64, ApiError> {
    let Some(purge) = purge else { return std::future::pending().await };
    (&mut purge.task).await.unwrap_or_else(|_| Err(stopping()))
}

impl AmqpSession {
    pub(super) fn begin_purge(&mut self, channel: u16, queue: &str, no_wait: bool) -> Result<(), AmqpError> {
        let queue = self.named_queue(channel, queue)?;
        self.allow_on_queue(Operation::RemoveQueue, queue.name())?;
        let (registry, audit, caller) =
            (self.state.registry().clone(), self.audit.clone(), self.caller.clone());
        let task = actix_rt::spawn(async move {
            let purged = registry.purge(&queue).await;
            let on = format!("queue {}", queue.name());
            audit.note(&caller, Operation::RemoveQueue, on, purged.as_ref().copied()).await;
            purged
        });
        self.purge = Some(Purge { channel, no_wait, task });
        Ok(())
    }

    /// Tells the client what [`purged`] has returned. An error ends the connection.
    pub(super) async fn end_purge(&mut self, purged: Result<u64, ApiError>) -> Result<(), AmqpError> {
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
