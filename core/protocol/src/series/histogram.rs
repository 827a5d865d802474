//! Counts durations in fixed buckets, from which percentiles are estimated.

use bincode::{Decode, Encode};

use super::{HOUR_MS, MINUTE_MS};
use crate::requests::Percentiles;

/// The inclusive upper bound of each bucket in milliseconds. One more bucket counts all longer durations.
/// Stored rows refer to buckets by position, so a change needs a new version of the rows.
#[rustfmt::skip]
pub const BOUNDS_MS: [u64; 44] = [
    1, 2, 3, 5, 7, 10, 15, 20, 30, 50, 70, 100, 150, 200, 300, 500, 700,
    1_000, 1_500, 2_000, 3_000, 5_000, 7_000, 10_000, 15_000, 20_000, 30_000, 45_000,
    MINUTE_MS, 2 * MINUTE_MS, 3 * MINUTE_MS, 5 * MINUTE_MS, 7 * MINUTE_MS, 10 * MINUTE_MS, 15 * MINUTE_MS,
    20 * MINUTE_MS, 30 * MINUTE_MS, 45 * MINUTE_MS,
    HOUR_MS, 2 * HOUR_MS, 3 * HOUR_MS, 6 * HOUR_MS, 12 * HOUR_MS, 24 * HOUR_MS,
];

/// A distribution of durations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct Histogram {
    /// The count of each bucket, up to the last one that is used.
    counts: Vec<u64>,
    sum_ms: u64,
    max_ms: u64,
}

impl Histogram {
    /// Counts one duration.
    #[inline]
    pub fn record(&mut self, ms: u64) {
        // Skip the search for the jobs that are so short that its cost would show.
        let bucket = if ms <= BOUNDS_MS[0] { 0 } else { BOUNDS_MS.partition_point(|bound| *bound < ms) };
        if self.counts.len() <= bucket {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += 1;
        self.sum_ms = self.sum_ms.saturating_add(ms);
        self.max_ms = self.max_ms.max(ms);
    }

    /// Adds the durations of another histogram.
    pub fn add(&mut self, other: &Histogram) {
        self.counts.resize(self.counts.len().max(other.counts.len()), 0);
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count = count.saturating_add(*more);
        }
        self.sum_ms = self.sum_ms.saturating_add(other.sum_ms);
        self.max_ms = self.max_ms.max(other.max_ms);
    }

    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().copied().fold(0, u64::saturating_add)
    }

    /// Returns the number of durations of at most `ms`, which must be one of [`BOUNDS_MS`].
    pub fn count_up_to(&self, ms: u64) -> u64 {
        self.counts.iter().zip(BOUNDS_MS).take_while(|(_, bound)| *bound <= ms).map(|(count, _)| count).sum()
    }

    /// Returns the sum of all durations in milliseconds.
    pub fn sum_ms(&self) -> u64 {
        self.sum_ms
    }

    /// Estimates the median and the 95th and 99th percentiles. Returns `None` if the histogram is empty.
    pub fn percentiles(&self) -> Option<Percentiles> {
        let [p50_ms, p95_ms, p99_ms] = [50, 95, 99].map(|percent| self.percentile(percent));
        Some(Percentiles { p50_ms: p50_ms?, p95_ms: p95_ms?, p99_ms: p99_ms? })
    }

    /// Interpolates within the bucket that contains the percentile.
    fn percentile(&self, percent: u8) -> Option<u64> {
        let mut rank = (u128::from(self.count()) * u128::from(percent)).div_ceil(100).max(1);
        for (bucket, count) in self.counts.iter().map(|count| u128::from(*count)).enumerate() {
            if rank <= count {
                let lower =
                    bucket.checked_sub(1).and_then(|before| BOUNDS_MS.get(before)).map_or(0, |ms| *ms);
                let upper = BOUNDS_MS.get(bucket).map_or(self.max_ms, |bound| self.max_ms.min(*bound));
                let within = (u128::from(upper.saturating_sub(lower)) * rank).div_ceil(count);
                return u64::try_from(within).ok().map(|within| lower + within);
            }
            rank -= count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(durations: &[u64]) -> Histogram {
        let mut histogram = Histogram::default();
        durations.iter().for_each(|ms| histogram.record(*ms));
        histogram
    }

    #[test]
    fn percentiles_of_one_duration_are_that_duration() {
        assert_eq!(Histogram::default().percentiles(), None);
        for ms in [0, 1, 1_234, 100 * HOUR_MS] {
            assert_eq!(of(&[ms]).percentiles(), Some(Percentiles { p50_ms: ms, p95_ms: ms, p99_ms: ms }));
        }
    }

    proptest! {
        #[test]
        fn counts_are_exact_and_a_percentile_is_in_the_right_bucket(
            mut durations in prop::collection::vec((0u32..30, any::<u64>()).prop_map(|(bits, n)| n % (1 << bits)), 1..200),
            split in 0usize..200,
        ) {
            let (first, second) = durations.split_at(split.min(durations.len()));
            let mut sum = of(first);
            sum.add(&of(second));
            prop_assert_eq!(&sum, &of(&durations));
            for bound in BOUNDS_MS {
                prop_assert_eq!(sum.count_up_to(bound), durations.iter().filter(|ms| **ms <= bound).count() as u64);
            }
            durations.sort_unstable();
            let exact = durations[(durations.len() * 95).div_ceil(100) - 1];
            let bucket = |ms: u64| BOUNDS_MS.partition_point(|bound| *bound < ms);
            prop_assert_eq!(bucket(sum.percentiles().unwrap().p95_ms), bucket(exact));
        }
    }
}
