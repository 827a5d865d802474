//! Counts the refused requests of all ports and logs them at a limited rate. They are not stored, so that
//! attackers can fill neither the disk nor the audit log.

use std::sync::atomic::{AtomicU64, Ordering};

use windlass_core::access::{Attempt, Denial};

use crate::listener::LogLimiter;

/// Counts refused requests since the server started.
#[derive(Debug, Default)]
pub struct Refusals {
    counts: [AtomicU64; Denial::ALL.len()],
    unauthenticated: LogLimiter,
    known: LogLimiter,
}

impl Refusals {
    /// Counts a refused request without logging it, for callers that write their own log line.
    pub fn count(&self, why: Denial) {
        self.counts[why as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a refused attempt, and logs it unless the log's rate limit is reached.
    pub fn note(&self, attempt: &Attempt<'_>) {
        self.count(attempt.why);
        // Unauthenticated clients have their own log limit, so that an attacker who guesses tokens cannot
        // suppress the log lines about authenticated callers.
        let limiter = if attempt.who.is_empty() { &self.unauthenticated } else { &self.known };
        let Some(left_out) = limiter.pass() else { return };
        let Attempt { who, from, what, why, text } = *attempt;
        let why = why.name();
        tracing::warn!(target: "windlass::audit", who, from, what, why, text, left_out, "refused");
    }

    /// Returns the number of refusals for each reason.
    pub(crate) fn all(&self) -> Vec<(&'static str, u64)> {
        let counted = Denial::ALL.into_iter().zip(&self.counts);
        counted.map(|(why, count)| (why.name(), count.load(Ordering::Relaxed))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_requests_are_counted_by_reason_even_if_they_are_not_logged() {
        let refusals = Refusals::default();
        let attempt = |who, why| Attempt { who, from: "127.0.0.1:1", what: "queue.pause", why, text: "no" };
        for _ in 0..1_000 {
            refusals.note(&attempt("", Denial::Token));
        }
        refusals.note(&attempt("viewer", Denial::Right));
        refusals.count(Denial::Site);
        assert_eq!(refusals.all(), [("token", 1_000), ("right", 1), ("site", 1)]);
        // The flood has exhausted the log limit for unauthenticated clients, but not the limit for known
        // callers.
        assert!(refusals.unauthenticated.pass().is_none() && refusals.known.pass().is_some());
    }
}
