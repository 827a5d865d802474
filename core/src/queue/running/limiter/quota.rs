//! Counts job starts in a sliding window to enforce a quota. All times are in microseconds of the monotonic
//! clock.
//!
//! Starts that are close together share one entry, which expires one window after the last of them. Memory
//! use therefore does not depend on the size of the quota, and every start is counted for at least a full
//! window.

use super::micros;
use crate::time::Now;

/// The number of periods into which the rate limit's window is divided. A job start may count against the
/// quota for up to one period longer than the window.
const PERIODS: u64 = 16;

/// The job starts that were counted in one period of the window.
#[derive(Debug, Clone, Copy)]
struct Period {
    /// Negative for a start before the monotonic clock began, which is before a restart.
    last_start: i64,
    starts: u64,
}

impl Period {
    fn counts_until(self, window: u64) -> u64 {
        window.saturating_add_signed(self.last_start)
    }
}

/// The periods whose job starts may still count against the quota, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentStarts(Box<[Period]>);

impl RecentStarts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn skip(&mut self, skipped: u64) {
        for period in &mut self.0 {
            period.last_start = period.last_start.saturating_sub_unsigned(skipped);
        }
    }

    fn in_window(&self, now: u64, window: u64) -> impl Iterator<Item = Period> {
        self.0.iter().copied().filter(move |period| period.counts_until(window) > now)
    }

    /// Returns the number of starts in the window that ends at `now`.
    pub(super) fn count(&self, now: u64, window: u64) -> u64 {
        self.in_window(now, window).map(|period| period.starts).sum()
    }

    /// Records job starts, and drops the starts that have left the window.
    pub(super) fn add(&mut self, now: u64, starts: u64, window: u64) {
        if starts == 0 {
            return;
        }
        let (last_start, length) = (now.cast_signed(), window.div_ceil(PERIODS).cast_signed());
        match self.0.last_mut() {
            Some(last) if last.last_start.div_euclid(length) >= last_start / length => {
                *last = Period { last_start: last.last_start.max(last_start), starts: last.starts + starts };
            }
            _ => self.0 = self.in_window(now, window).chain([Period { last_start, starts }]).collect(),
        }
    }

    /// Returns the time from which the sliding window contains fewer than `limit` starts. The time may be in
    /// the past.
    pub(super) fn falls_below(&self, limit: u64, window: u64) -> u64 {
        let mut starts = 0;
        for period in self.0.iter().rev() {
            starts += period.starts;
            if starts >= limit {
                return period.counts_until(window);
            }
        }
        0
    }

    /// Appends 12 bytes for each period: the wall-clock time of its last start in milliseconds, and its
    /// number of starts.
    pub(super) fn encode(&self, now: Now, out: &mut Vec<u8>) {
        for period in &self.0 {
            let age_ms = micros(now.mono).saturating_add_signed(-period.last_start) / 1_000;
            out.extend(now.wall.0.saturating_sub(age_ms).to_be_bytes());
            out.extend(u32::try_from(period.starts).unwrap_or(u32::MAX).to_be_bytes());
        }
    }

    /// Reverses [`encode`](RecentStarts::encode). A start in the future counts from now.
    pub(super) fn decode(mut bytes: &[u8], now: Now, window: u64) -> RecentStarts {
        let mut periods = Vec::new();
        while let Some((at, rest)) = bytes.split_first_chunk()
            && let Some((starts, rest)) = rest.split_first_chunk()
        {
            let age = now.wall.0.saturating_sub(u64::from_be_bytes(*at)).saturating_mul(1_000);
            if age < window {
                let last_start = micros(now.mono).cast_signed().saturating_sub_unsigned(age);
                periods.push(Period { last_start, starts: u32::from_be_bytes(*starts).into() });
            }
            bytes = rest;
        }
        RecentStarts(periods.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_quota_memory_does_not_grow_with_the_number_of_job_starts() {
        let mut recent = RecentStarts::default();
        for now in 0..10_000 {
            recent.add(now, 1, 1_600);
            assert!(recent.0.len() as u64 <= PERIODS + 1);
            assert!(((now + 1).min(1_600)..=1_700).contains(&recent.count(now, 1_600)));
        }
    }
}
