//! Closes the channels of consumers that hang. AMQP has no other way to take a delivery back, and it frees
//! the consumer's prefetched messages and its turn as the single active consumer.
//!
//! The timeout does not close a channel while the connection's publishes are blocked. A cancellation in the
//! first minute only prevents another delivery. An operator's command closes no channel for a message from
//! `basic.get` or of a cancelled consumer.

use std::collections::BTreeSet;

use windlass_core::time::Mono;

use crate::error::{AmqpError, ReplyCode};
use crate::session::AmqpSession;

/// The minimum time between two searches for overdue deliveries, in milliseconds. Each visits all of them.
const CHECK_INTERVAL_MS: u64 = 250;

/// The channels of a connection that must be closed, now or after a timeout.
#[derive(Default)]
pub(crate) struct HungChannels {
    /// The channels with a consumer from which an operator has taken a message, by
    /// [`Channel::opened`](crate::session::channel::Channel::opened).
    pub(crate) dismissed: BTreeSet<u64>,
    /// When to search for deliveries that have exceeded `x-consumer-timeout`.
    pub(crate) check_at: Option<Mono>,
}

impl HungChannels {
    pub(super) fn check_by(&mut self, deadline: Mono) {
        self.check_at = Some(self.check_at.map_or(deadline, |at| at.min(deadline)));
    }
}

impl AmqpSession {
    pub(crate) async fn close_hung_channels(&mut self) {
        // The reply to a commit or a purge needs its channel.
        let is_replying = self.commit.is_some() || self.purge.is_some();
        while !is_replying && let Some(opened) = self.hung.dismissed.pop_first() {
            if let Some((&number, _)) = self.channels.iter().find(|(_, channel)| channel.opened == opened) {
                let text =
                    "an operator has retried or cancelled a message that this channel had not acknowledged";
                self.close_hung(number, None, text.to_owned()).await;
            }
        }
        let Some(check_at) = self.hung.check_at else { return };
        let now = self.state.now().mono;
        if now < check_at {
            return;
        }
        // A consumer cannot acknowledge while it waits for the server.
        let next = if is_replying || self.held_message.is_some() || self.publishes.is_blocked() {
            Some(now)
        } else {
            self.close_overdue(now).await
        };
        self.hung.check_at = next.map(|at| at.max(now.plus_ms(CHECK_INTERVAL_MS)));
    }

    /// Closes the channels with an overdue delivery, and returns the next deadline.
    async fn close_overdue(&mut self, now: Mono) -> Option<Mono> {
        let earliest = self.channels.iter().filter_map(|(number, channel)| {
            let timed =
                channel.unacked.iter().filter_map(|(tag, it)| Some((it.deadline?, *tag, it.timeout_ms?)));
            Some((*number, timed.min()?))
        });
        let (overdue, later): (Vec<_>, Vec<_>) = earliest.partition(|(_, (deadline, ..))| *deadline <= now);
        for (number, (_, tag, ms)) in overdue {
            let text = format!(
                "delivery {tag} on channel {number} timed out: it was not acknowledged within {ms} ms"
            );
            self.close_hung(number, Some(tag), text).await;
        }
        later.into_iter().map(|(_, (deadline, ..))| deadline).min()
    }

    async fn close_hung(&mut self, number: u16, overdue: Option<u64>, text: String) {
        tracing::warn!(from = self.caller.from, "closing an AMQP channel: {text}");
        self.return_uncounted(number, overdue);
        // No method of the client has caused this error.
        self.method = (0, 0);
        self.refuse_channel(number, &AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text)).await;
    }
}
