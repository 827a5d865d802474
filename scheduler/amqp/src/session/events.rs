//! Handles the events that reach a connection from inside the server: deliveries, commit results and
//! notifications from other connections.

use std::sync::Arc;

use tokio::sync::{Notify, mpsc, watch};

use super::AmqpSession;
use super::consuming::streams::StreamEvent;
use super::publishing::publish::Stored;
use crate::reply_addresses::Reply;

/// An event that a session receives from inside the server.
pub(crate) enum SessionEvent {
    /// Queues have delivered messages for consumers, or have dismissed consumers.
    Delivered,
    /// A queue has stored or refused published messages.
    Stored(Stored),
    /// A queue that had consumers was deleted. The consumers may belong to this connection or to another.
    ConsumersLost,
    /// A direct reply has arrived for one of the channels.
    Reply(Reply),
    /// The store has run out of space, or has space again.
    SpaceChanged,
    /// A consumer of a stream can read, or has read.
    Stream(StreamEvent),
}

/// The receivers of a session's events.
pub(crate) struct SessionEvents {
    pub(crate) delivered: Arc<Notify>,
    pub(crate) stored: mpsc::Receiver<Stored>,
    pub(crate) lost_consumers: watch::Receiver<()>,
    pub(crate) replies: mpsc::Receiver<Reply>,
    pub(crate) streams: mpsc::Receiver<StreamEvent>,
    pub(crate) is_full: watch::Receiver<bool>,
}

impl SessionEvents {
    /// Waits for the next event. This method is cancel safe. Direct replies are left pending unless
    /// `may_reply` is set.
    pub(crate) async fn next(&mut self, may_reply: bool) -> SessionEvent {
        tokio::select! {
            () = self.delivered.notified() => SessionEvent::Delivered,
            Some(stored) = self.stored.recv() => SessionEvent::Stored(stored),
            Ok(()) = self.lost_consumers.changed() => SessionEvent::ConsumersLost,
            Some(reply) = self.replies.recv(), if may_reply => SessionEvent::Reply(reply),
            Some(event) = self.streams.recv() => SessionEvent::Stream(event),
            Ok(()) = self.is_full.changed() => SessionEvent::SpaceChanged,
        }
    }
}

impl AmqpSession {
    /// Handles an event.
    pub(crate) async fn handle_event(&mut self, event: SessionEvent) {
        self.worker.set_busy(true);
        match event {
            SessionEvent::Delivered => {
                self.hung.dismissed.extend(self.state.consumers().table().take_dismissed(self.connection));
                self.deliver();
            }
            SessionEvent::Stored(stored) => self.stored(stored),
            SessionEvent::ConsumersLost => {
                self.cancel_lost();
                self.cancel_lost_streams().await;
            }
            SessionEvent::Stream(event) => self.stream_event(event).await,
            SessionEvent::Reply(reply) => self.reply(reply),
            SessionEvent::SpaceChanged => {
                self.notify_if_blocked(self.is_blocked || self.publishes.would_be_blocked());
            }
        }
    }
}
