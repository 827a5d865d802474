//! Decides which published messages count as progress, which means that work already accepted needs them to
//! finish. If a quota or a nearly full disk blocked them, consumers could not finish their jobs, and the
//! space would never be freed.
//!
//! Progress includes replies, which go through the default exchange to a temporary queue, Celery's events and
//! control messages, and the messages of a client with unacknowledged deliveries.

use std::sync::atomic::Ordering;

use windlass_broker::message::{Message, is_celery_control};
use windlass_broker::routing::{MessageFacts, Targets};
use windlass_broker::support::counted_bytes::CountedBytes;
use windlass_core::job::JobSpec;
use windlass_core::store::Room;

use crate::PUBLISH_BYTES_MAX;
use crate::session::AmqpSession;
use crate::wire::frame::{is_publish, is_settlement, peek_payload};
use crate::wire::method::Method;

/// A blocked message with a time to live. That time must not begin before the message can enter its queues,
/// so it is routed again once there is room. No frames are handled until then.
pub(crate) struct HeldMessage {
    channel: u16,
    message: Message,
    _bytes: CountedBytes,
}

/// Returns whether a message is a reply, or one of Celery's events and control messages.
fn is_reply(exchange: &str, targets: &Targets) -> bool {
    carries_replies(exchange)
        && targets.streams.is_empty()
        && targets.queues.iter().all(|(_, settings)| settings.is_temporary())
}

fn carries_replies(exchange: &str) -> bool {
    exchange.is_empty() || is_celery_control(exchange)
}

impl AmqpSession {
    /// Returns whether a message is progress, and notifies the client if the message is blocked.
    pub(crate) fn note_progress(&mut self, message: &Message, targets: &Targets) -> bool {
        let is_reply = is_reply(&message.exchange, targets);
        let is_progress = self.publishes.admits_progress() && (is_reply || self.may_forward());
        if !is_reply {
            self.forward_credit.take();
        }
        self.notify_if_blocked(!is_progress);
        is_progress
    }

    pub(super) fn would_expire(&self, channel: u16, job: &JobSpec, targets: &Targets) -> bool {
        let has_own_ttl = job.options.as_ref().is_some_and(|options| options.expires_at.is_some());
        self.channels.get(&channel).is_some_and(|channel| channel.transaction.is_none())
            && targets.queues.iter().any(|(_, settings)| has_own_ttl || settings.message_ttl_ms.is_some())
    }

    pub(super) fn hold_message(&mut self, channel: u16, message: Message) {
        let bytes = CountedBytes::new(&self.state.inner.publish_bytes, message.body.len());
        self.held_message = Some(HeldMessage { channel, message, _bytes: bytes });
    }

    /// Publishes the held message if there is room, or in any case if its client has gone.
    pub(crate) async fn release_held_message(&mut self, is_gone: bool) {
        let held = self.held_message.take_if(|_| is_gone || !*self.state.inner.is_full.borrow());
        if let Some(HeldMessage { channel, message, .. }) = held
            && let Err(error) = self.publish(channel, message, false)
        {
            self.refuse_channel(channel, &error).await;
        }
    }

    pub(super) fn has_unacked(&self) -> bool {
        self.unacked_count > 0
    }

    /// Returns whether the client may have to publish a message before it can acknowledge a delivery. The
    /// client could also be an ordinary producer, so it must leave half of the quota's allowance for progress
    /// to other work.
    pub(super) fn may_forward(&self) -> bool {
        let writer = self.state.router().registry().writer();
        // The allowance of a nearly full disk is not divided like that, so only the connection that holds the
        // delivery may use it.
        let has_delivery =
            self.forward_credit.left() > 0 && writer.store().room() == Room::Ample || self.has_unacked();
        has_delivery && writer.quota().has_spare_allowance()
    }

    /// Returns whether the next frame begins a message that would be blocked, while blocked messages already
    /// hold half of the memory for publishes. The other half is for progress.
    pub(crate) fn would_crowd_out_progress(&self, next: &[u8]) -> bool {
        let is_crowded = self.state.inner.publish_bytes.load(Ordering::Relaxed) >= PUBLISH_BYTES_MAX / 2;
        if !is_crowded || !is_publish(next) || !*self.state.inner.is_full.borrow() {
            return false;
        }
        let Some(Ok(Method::Publish { exchange, routing_key, .. })) = peek_payload(next).map(Method::read)
        else {
            return false;
        };
        let targets = || self.state.router().route(&exchange, &[&routing_key], MessageFacts::NONE);
        let is_reply = carries_replies(&exchange) && targets().is_ok_and(|it| is_reply(&exchange, &it));
        !(is_reply || self.may_forward())
    }

    /// Returns whether the next frame settles a delivery while a message that may replace it waits for space.
    /// Without confirms, the client assumes that this message is stored, so a restart would lose both the
    /// message and the settled delivery.
    pub(crate) fn settles_too_early(&self, next: &[u8]) -> bool {
        is_settlement(next) && *self.state.inner.is_full.borrow() && self.publishes.has_unconfirmed_forward()
    }
}
