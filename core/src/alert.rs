//! Decides which facts raise an alert, and when somebody is told of it.
//!
//! The server gathers facts, `conditions` turns them into alerts, `notifier` decides when a message is due,
//! and `message` writes it.

mod conditions;
#[cfg(test)]
mod conditions_test;
mod deaths;
#[doc(hidden)]
pub mod facts;
mod message;
mod missing_limits;
mod notifier;
#[cfg(test)]
mod notifier_test;
mod outcome;

#[doc(hidden)]
pub use deaths::Deaths;
#[doc(hidden)]
pub use message::{Message, Service};
#[doc(hidden)]
pub use missing_limits::MissingLimits;
pub use notifier::{CauseAlert, Notice, Notifier};
pub use windlass_protocol::alert::*;

use crate::requests::AlertCode;

/// Keeps the first `named_max` alerts of each code, and replaces the others with one that counts them.
pub fn abridged(alerts: &[KeyedAlert], named_max: usize) -> Vec<KeyedAlert> {
    let abridge = |same: &[KeyedAlert]| {
        let (named, others) = same.split_at(named_max.min(same.len()));
        let count = others.first().map(|alert| {
            let n = others.len();
            let text = match alert.known_code() {
                AlertCode::NoWorker | AlertCode::Paused | AlertCode::Wait => {
                    format!("other queues with the same problem: {n}")
                }
                AlertCode::Schedule => format!("other schedules with warnings: {n}"),
                _ => format!("other alerts of this kind: {n}"),
            };
            KeyedAlert::new(alert.known_code(), "", text)
        });
        Vec::from_iter(named.iter().cloned().chain(count))
    };
    alerts.chunk_by(|one, next| one.code == next.code).flat_map(abridge).collect()
}
