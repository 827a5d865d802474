//! Estimates how fast a queue starts jobs, which decides how many jobs of a group are read at a time.

use crate::time::Mono;

/// The time within which every group with jobs on disk should be read once, in milliseconds.
const ROUND_MS: u64 = 2_000;

/// Counts the starts in the current and the previous period of [`ROUND_MS`].
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pace {
    period: u64,
    current: usize,
    previous: usize,
}

impl Pace {
    pub(super) fn set_now(&mut self, now: Mono) {
        let period = now.0 / ROUND_MS;
        if period != self.period {
            let previous = if period == self.period + 1 { self.current } else { 0 };
            *self = Pace { period, current: 0, previous };
        }
    }

    pub(super) fn count_start(&mut self) {
        self.current += 1;
    }

    /// Returns how many jobs are expected to start within [`ROUND_MS`].
    pub(super) fn starts_per_round(&self) -> usize {
        self.current.max(self.previous)
    }
}
