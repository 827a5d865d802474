//! Counts and logs messages that are refused or dropped. Many publishers do not wait for confirms, so this is the only place where an
//! operator can see such a loss.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::listener::LogLimiter;

/// Why a message, or its copy for one queue, was refused or dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// Its body exceeds the limit.
    TooLarge,
    /// A property or header is not valid, or the publisher lacks the right.
    Invalid,
    /// No queue receives it, or its exchange does not exist.
    Unroutable,
    /// A queue at its length limit refuses new messages.
    QueueFull,
    /// A queue at its length limit dropped it to make room.
    OverLength,
    /// It expired in a queue without a dead-letter exchange.
    Expired,
    /// As a dead letter it would circle for ever.
    DeadLetterCycle,
    /// The store or the queue did not take it.
    NotStored,
    /// It was returned too often to a queue without a dead-letter exchange.
    DeliveryLimit,
}

/// The reasons with their labels in metrics and logs, in the order of their declaration.
const REASONS: [(DropReason, &str); 9] = [
    (DropReason::TooLarge, "too_large"),
    (DropReason::Invalid, "invalid"),
    (DropReason::Unroutable, "unroutable"),
    (DropReason::QueueFull, "queue_full"),
    (DropReason::OverLength, "over_length"),
    (DropReason::Expired, "expired"),
    (DropReason::DeadLetterCycle, "dead_letter_cycle"),
    (DropReason::NotStored, "not_stored"),
    (DropReason::DeliveryLimit, "delivery_limit"),
];

/// The counters of a node. Each reason has its own limit of log lines, so that a frequent one does not hide the others.
#[derive(Debug, Default)]
pub(crate) struct DroppedMessages([(AtomicU64, LogLimiter); REASONS.len()]);

impl DroppedMessages {
    /// Records `count` messages. `detail` names their exchange or queue, and the cause.
    pub(crate) fn record(&self, reason: DropReason, count: u64, detail: impl Display) {
        let (total, lines) = &self.0[reason as usize];
        total.fetch_add(count, Ordering::Relaxed);
        let Some(left_out) = lines.pass() else { return };
        // These follow from bindings and queue arguments, and are routine in many applications.
        let is_routine =
            matches!(reason, DropReason::Unroutable | DropReason::OverLength | DropReason::Expired);
        let (reason, detail) = (REASONS[reason as usize].1, detail.to_string());
        if is_routine {
            tracing::info!(reason, count, detail, left_out, "message refused or dropped");
        } else {
            tracing::warn!(reason, count, detail, left_out, "message refused or dropped");
        }
    }

    /// The totals since the start, by label.
    pub(crate) fn totals(&self) -> Vec<(&'static str, u64)> {
        let total = |reason: DropReason| self.0[reason as usize].0.load(Ordering::Relaxed);
        REASONS.into_iter().map(|(reason, label)| (label, total(reason))).collect()
    }
}
