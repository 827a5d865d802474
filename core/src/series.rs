//! The history of the queues: counters and histograms for each interval of time, kept for 30 days.
//!
//! A [`Row`] has the statistics of all queues for one interval. Rows can be added, so each minute is added to
//! one row of every [`Tier`], and there is no separate step that condenses old data. A missing row means that
//! no server was running, and is shown as a gap. [`SeriesBuilder`] turns rows into the answer to a query.

mod builder;
mod histogram;
mod row;

use bytes::Bytes;

pub use builder::SeriesBuilder;
pub use histogram::{BOUNDS_MS, Histogram};
pub(crate) use row::{CAUSES_MAX, KINDS_MAX};
pub use row::{KindStats, OTHER, OUTCOMES, QueueStats, ROW_BYTES_MAX, Row};

use crate::store::keys::region;
use crate::time::Timestamp;

/// One minute in milliseconds.
pub const MINUTE_MS: u64 = 60_000;
/// One hour in milliseconds.
pub const HOUR_MS: u64 = 60 * MINUTE_MS;
/// One day in milliseconds.
pub const DAY_MS: u64 = 24 * HOUR_MS;

/// One resolution of the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tier {
    /// The second byte of the tier's keys.
    number: u8,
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
    #[must_use]
    pub fn for_range(range_ms: u64) -> Option<Tier> {
        [Tier::LIVE].into_iter().chain(Tier::STORED).find(|tier| range_ms <= tier.range_ms_max)
    }

    /// Returns the start of the interval that contains `at`.
    #[must_use]
    pub fn start_of(self, at: Timestamp) -> Timestamp {
        Timestamp(at.0 - at.0 % self.step_ms)
    }

    /// Returns the start of the oldest interval that is still kept at `now`.
    #[must_use]
    pub fn oldest(self, now: Timestamp) -> Timestamp {
        Timestamp((self.start_of(now).0 + self.step_ms).saturating_sub(self.kept_ms))
    }

    /// Returns the key of the row whose interval contains `at`.
    #[must_use]
    pub fn key(self, at: Timestamp) -> Bytes {
        [&[region::SERIES, self.number][..], &self.start_of(at).0.to_be_bytes()].concat().into()
    }

    /// Returns the start of the interval of a row's key, or `None` if the key is malformed.
    #[must_use]
    pub fn time_of(key: &[u8]) -> Option<Timestamp> {
        key.get(2..)?.try_into().ok().map(u64::from_be_bytes).map(Timestamp)
    }
}
