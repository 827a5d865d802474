//! What a connection hears beside its client: messages for consumers, answers of queues, and news of other connections.

use std::sync::Arc;

use tokio::sync::{Notify, mpsc, watch};

use super::direct_reply::Reply;
use super::publish::Stored;
use super::session::AmqpSession;

/// Something for the session.
pub(super) enum SessionEvent {
    /// Queues have delivered messages for consumers.
    Delivered,
    /// A queue has answered publishes.
    Stored(Stored),
    /// Some queue was deleted that had consumers.
    ConsumersLost,
    /// An answer for a channel that waits for one.
    Reply(Reply),
    /// Whether new messages have to wait for space has changed.
    SpaceChanged,
}

/// The receiving ends.
pub(super) struct SessionEvents {
    pub(super) delivered: Arc<Notify>,
    pub(super) stored: mpsc::Receiver<Stored>,
    pub(super) lost_consumers: watch::Receiver<()>,
    pub(super) replies: mpsc::Receiver<Reply>,
    pub(super) is_full: watch::Receiver<bool>,
}

impl SessionEvents {
    /// The next one; nothing is lost when the future is dropped. Answers wait while the client does not read.
    pub(super) async fn next(&mut self, may_reply: bool) -> SessionEvent {
        tokio::select! {
            () = self.delivered.notified() => SessionEvent::Delivered,
            Some(stored) = self.stored.recv() => SessionEvent::Stored(stored),
            Ok(()) = self.lost_consumers.changed() => SessionEvent::ConsumersLost,
            Some(reply) = self.replies.recv(), if may_reply => SessionEvent::Reply(reply),
            Ok(()) = self.is_full.changed() => SessionEvent::SpaceChanged,
        }
    }
}

impl AmqpSession {
    /// Does what follows from an event.
    pub(super) async fn hear(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Delivered => self.deliver(),
            SessionEvent::Stored(stored) => {
                self.stored(stored);
                if let Some(channel) = self.committing()
                    && let Err(error) = self.end_commit()
                {
                    self.refuse_channel(channel, &error).await;
                }
            }
            SessionEvent::ConsumersLost => self.cancel_lost(),
            SessionEvent::Reply(reply) => self.reply(reply),
            SessionEvent::SpaceChanged => self.say_if_blocked(),
        }
    }
}
