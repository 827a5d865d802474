//! Counts and logs messages that are refused or dropped. Many publishers do not wait for confirms, so this is
//! the only place where an operator can see such a loss.
//!
//! Dropped messages are logged at most ten times in ten seconds for each reason: `unroutable`, `over_length`,
//! `expired` and `duplicate` as `info`, and the others as `warn`. HTTP requests that fail before their
//! message is read are not counted.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use windlass_support::privacy;

use crate::listener::LogLimiter;

/// The reason why a message, or its copy for one queue, was refused or dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// The message body exceeds the size limit.
    TooLarge,
    /// A property or header is invalid, or the publisher lacks permission.
    Invalid,
    /// The message matches no queue, or its exchange does not exist.
    Unroutable,
    /// A queue at its length limit, or a full stream, refuses new messages.
    QueueFull,
    /// A queue at its length limit dropped the message to make room.
    OverLength,
    /// The message expired in a queue without a dead-letter exchange.
    Expired,
    /// Dead-lettering the message would create an endless cycle.
    DeadLetterCycle,
    /// The store or the queue did not accept the message.
    NotStored,
    /// The message exceeded the `x-delivery-limit` of a queue without a dead-letter exchange.
    DeliveryLimit,
    /// A queue or stream already knows the message's id, or a queue has a job with its unique key.
    Duplicate,
}

/// The label of each reason in metrics and logs, in the order of the enum's variants.
const REASONS: [(DropReason, &str); 10] = [
    (DropReason::TooLarge, "too_large"),
    (DropReason::Invalid, "invalid"),
    (DropReason::Unroutable, "unroutable"),
    (DropReason::QueueFull, "queue_full"),
    (DropReason::OverLength, "over_length"),
    (DropReason::Expired, "expired"),
    (DropReason::DeadLetterCycle, "dead_letter_cycle"),
    (DropReason::NotStored, "not_stored"),
    (DropReason::DeliveryLimit, "delivery_limit"),
    (DropReason::Duplicate, "duplicate"),
];

/// Counts a node's refused and dropped messages. Logging is rate-limited per reason, so that a frequent
/// reason does not hide a rare one.
#[derive(Debug, Default)]
pub struct DroppedMessages([(AtomicU64, LogLimiter); REASONS.len()]);

impl DroppedMessages {
    /// Records `count` refused or dropped messages. `detail` names their exchange or queue, and the cause.
    pub fn record(&self, reason: DropReason, count: u64, detail: impl Display) {
        let (total, lines) = &self.0[reason as usize];
        total.fetch_add(count, Ordering::Relaxed);
        let Some(left_out) = lines.pass() else { return };
        // Drops for these reasons result from the bindings, queue arguments and keys that were chosen, and
        // are normal in many applications.
        let is_routine = matches!(
            reason,
            DropReason::Unroutable | DropReason::OverLength | DropReason::Expired | DropReason::Duplicate
        );
        let (reason, detail) = (REASONS[reason as usize].1, detail.to_string());
        let detail = privacy::data(&detail);
        if is_routine {
            tracing::info!(reason, count, detail, left_out, "message refused or dropped");
        } else {
            tracing::warn!(reason, count, detail, left_out, "message refused or dropped");
        }
    }

    /// Returns the count for each reason since the node started, with the reason's label.
    pub(crate) fn totals(&self) -> Vec<(&'static str, u64)> {
        let total = |reason: DropReason| self.0[reason as usize].0.load(Ordering::Relaxed);
        REASONS.into_iter().map(|(reason, label)| (label, total(reason))).collect()
    }
}
