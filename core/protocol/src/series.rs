//! Defines the statistics that the dashboard shows: histograms, outcomes and the resolutions of the history.

mod histogram;

use bincode::{Decode, Encode};
pub use histogram::{BOUNDS_MS, Histogram};

use crate::job::AttemptOutcome;
use crate::time::Timestamp;

/// One minute in milliseconds.
pub const MINUTE_MS: u64 = 60_000;
/// One hour in milliseconds.
pub const HOUR_MS: u64 = 60 * MINUTE_MS;
/// One day in milliseconds.
pub const DAY_MS: u64 = 24 * HOUR_MS;

/// The name under which the kinds and queues beyond a limit are counted together.
pub const OTHER: &str = "*other";

/// Each outcome with its name, in the order of [`KindStats::outcomes`].
pub const OUTCOMES: [(AttemptOutcome, &str); 6] = [
    (AttemptOutcome::Succeeded, "succeeded"),
    (AttemptOutcome::Failed, "failed"),
    (AttemptOutcome::Snoozed, "snoozed"),
    (AttemptOutcome::Released, "released"),
    (AttemptOutcome::Lost, "lost"),
    (AttemptOutcome::Cancelled, "cancelled"),
];

/// The ended attempts of one kind of job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct KindStats {
    /// The number of attempts with each of the [`OUTCOMES`].
    pub outcomes: [u64; OUTCOMES.len()],
    /// How long the jobs were ready before the attempts started.
    pub wait: Histogram,
    /// How long the attempts ran.
    pub run: Histogram,
}

impl KindStats {
    /// Counts one attempt.
    #[inline]
    pub fn record(&mut self, outcome: AttemptOutcome, wait_ms: u64, run_ms: u64) {
        self.outcomes[outcome as usize] += 1;
        self.wait.record(wait_ms);
        self.run.record(run_ms);
    }

    /// Adds other attempts.
    pub fn add(&mut self, other: &KindStats) {
        for (count, more) in self.outcomes.iter_mut().zip(other.outcomes) {
            *count = count.saturating_add(more);
        }
        self.wait.add(&other.wait);
        self.run.add(&other.run);
    }

    /// Returns the number of attempts that succeeded.
    pub fn succeeded(&self) -> u64 {
        self.outcomes[AttemptOutcome::Succeeded as usize]
    }

    /// Returns the number of attempts that failed or lost their worker.
    pub fn failed(&self) -> u64 {
        self.outcomes[AttemptOutcome::Failed as usize]
            .saturating_add(self.outcomes[AttemptOutcome::Lost as usize])
    }
}

/// One resolution of the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tier {
    /// The second byte of the tier's keys.
    pub number: u8,
    /// The length of the interval of one row.
    pub step_ms: u64,
    /// How long rows are kept.
    pub kept_ms: u64,
    /// The longest range that is answered from this tier.
    pub range_ms_max: u64,
}

impl Tier {
    /// The last ten minutes, which are kept only in memory.
    pub const LIVE: Tier =
        Tier { number: u8::MAX, step_ms: 5_000, kept_ms: 20 * MINUTE_MS, range_ms_max: 10 * MINUTE_MS };

    /// The tiers in the store, finest first. Their 552 rows take at most 36 MB.
    pub const STORED: [Tier; 3] = [
        Tier { number: 0, step_ms: MINUTE_MS, kept_ms: 3 * HOUR_MS, range_ms_max: 3 * HOUR_MS },
        Tier { number: 1, step_ms: 15 * MINUTE_MS, kept_ms: 2 * DAY_MS, range_ms_max: 2 * DAY_MS },
        Tier { number: 2, step_ms: 4 * HOUR_MS, kept_ms: 30 * DAY_MS, range_ms_max: 30 * DAY_MS },
    ];

    /// Returns the finest tier that covers a range, or `None` if the range is longer than the history.
    pub fn for_range(range_ms: u64) -> Option<Tier> {
        [Tier::LIVE].into_iter().chain(Tier::STORED).find(|tier| range_ms <= tier.range_ms_max)
    }

    /// Returns the start of the interval that contains `at`.
    pub fn start_of(self, at: Timestamp) -> Timestamp {
        Timestamp(at.0 - at.0 % self.step_ms)
    }

    /// Returns the start of the oldest interval that is still kept at `now`.
    pub fn oldest(self, now: Timestamp) -> Timestamp {
        Timestamp((self.start_of(now).0 + self.step_ms).saturating_sub(self.kept_ms))
    }

    /// Returns the start of the interval of a row's key, or `None` if the key is malformed.
    pub fn time_of(key: &[u8]) -> Option<Timestamp> {
        key.get(2..)?.try_into().ok().map(u64::from_be_bytes).map(Timestamp)
    }
}
