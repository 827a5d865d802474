//! Enforces a concurrency limit and a rate limit on the start of jobs.
//!
//! Concurrency needs no counter, because a job occupies a slot exactly while it has a lease. The rate limit
//! is a token bucket, represented by the time at which it is full again (GCRA). A start is allowed while that
//! time is less than one burst ahead, so no sliding window has more starts than allowed. The bucket also
//! becomes full when a whole window passes without a start.
//!
//! A rate limit whose burst size equals its number of starts per window is called a quota. For such a limit,
//! a token bucket would refill by only one start per window, so a quota counts its
//! [recent starts](RecentStarts) instead. They are stored in a note beside the bucket, because older versions
//! read only the bucket. Without a matching note, the starts in the bucket count for one more window.

mod quota;

use bytes::Bytes;

use self::quota::RecentStarts;
use crate::job::BadRecord;
use crate::queue::machine::EffectsBuilder;
use crate::requests::{QueueLimits, QueueLimitsView, StartRate};
use crate::store::Write;
use crate::store::keys::{self, QueueNo};
use crate::time::{Mono, Now, Timestamp};

/// The limits, and the state of the bucket.
#[derive(Debug, Clone, Default)]
pub(crate) struct Limiter {
    limits: QueueLimits,
    /// When the bucket is full, in microseconds of the monotonic clock.
    full_at: u64,
    /// An upper bound of the time of the last start, in microseconds of the monotonic clock.
    last_start: u64,
    /// The recent starts, if the rate limit is a quota (its burst size equals its number of starts) or has
    /// been one. Otherwise it is empty.
    recent: RecentStarts,
    /// When to wake the workers that are waiting for the rate limit.
    wake_at: Option<Mono>,
}

/// The parameters of a token bucket, in microseconds.
struct Bucket {
    /// The average time between two starts.
    interval: u64,
    /// A job may start only if `full_at` is at most this far in the future.
    ahead_max: u64,
    /// The length of the window.
    window: u64,
}

impl Bucket {
    fn of(rate: StartRate) -> Bucket {
        let burst = u64::from(rate.burst());
        // Add a millisecond to the window, because the clock is rounded down and a start may happen up to 1
        // ms after its recorded time.
        let window = (rate.per_ms + 1) * 1_000;
        let interval = window.div_ceil(u64::from(rate.starts) - burst + 1);
        Bucket { interval, ahead_max: (burst - 1).saturating_mul(interval), window }
    }
}

/// Whether a rate limit is a quota, which means that its burst size equals its number of starts per window. A
/// limit of one start is excluded, because the token bucket enforces it exactly.
fn is_quota(rate: StartRate) -> bool {
    rate.starts > 1 && rate.burst() == rate.starts
}

fn micros(now: Mono) -> u64 {
    now.0.saturating_mul(1_000)
}

impl Limiter {
    pub(crate) fn limits(&self) -> QueueLimits {
        self.limits
    }

    /// Whether there is any limit.
    pub(crate) fn is_set(&self) -> bool {
        !self.limits.is_empty()
    }

    /// Sets the limits and writes them to the store.
    pub(crate) fn set(&mut self, now: Mono, limits: QueueLimits, queue: QueueNo, fx: &mut EffectsBuilder) {
        let before = self.limits;
        self.change(now, limits);
        if before == limits {
            return;
        }
        let key = keys::limits_key(queue);
        if limits.is_empty() {
            fx.delete(key);
            fx.delete(keys::rate_key(queue));
            fx.delete(keys::starts_key(&keys::rate_key(queue)));
        } else {
            // Serialising plain data cannot fail.
            fx.put(key, serde_json::to_vec(&limits).unwrap_or_default().into());
        }
    }

    /// Sets the limits in memory. Earlier starts count against the new rate limit, up to one burst.
    pub(crate) fn change(&mut self, now: Mono, limits: QueueLimits) {
        // A quota whose rate and burst are changed one after the other is no quota in between.
        let knows_starts = self.counts_starts() && limits.rate.is_some();
        self.limits = limits;
        self.cap_at_one_burst(now);
        if !knows_starts {
            self.count_starts_in_bucket(now);
        }
    }

    fn counts_starts(&self) -> bool {
        self.limits.rate.is_some_and(is_quota) || !self.recent.is_empty()
    }

    /// Estimates a quota's recent job starts from the tokens used in the bucket. The start times are unknown,
    /// so all of them are set to the time of the last start.
    fn count_starts_in_bucket(&mut self, now: Mono) {
        self.recent = RecentStarts::default();
        if let Some(Bucket { interval, window, .. }) =
            self.limits.rate.filter(|rate| is_quota(*rate)).map(Bucket::of)
        {
            let starts = self.ahead(window, now).div_ceil(interval);
            self.recent.add(self.last_start, starts, window);
        }
    }

    /// Moves all counted starts `ms` milliseconds into the past.
    pub(crate) fn skip(&mut self, ms: u64) {
        let skipped = micros(Mono(ms));
        self.full_at = self.full_at.saturating_sub(skipped);
        self.last_start = self.last_start.saturating_sub(skipped);
        self.recent.skip(skipped);
    }

    /// Returns how many jobs may start now, while `running` jobs are running.
    pub(crate) fn room(&self, now: Mono, running: usize) -> usize {
        let slots = self.limits.at_once.map_or(usize::MAX, |max| (max as usize).saturating_sub(running));
        slots.min(self.limits.rate.map_or(usize::MAX, |rate| self.starts_left(rate, now)))
    }

    fn starts_left(&self, rate: StartRate, now: Mono) -> usize {
        let Bucket { interval, ahead_max, window } = Bucket::of(rate);
        let left = if is_quota(rate) {
            u64::from(rate.starts).saturating_sub(self.recent.count(micros(now), window))
        } else {
            ahead_max.checked_sub(self.ahead(window, now)).map_or(0, |left| left / interval + 1)
        };
        usize::try_from(left).unwrap_or(usize::MAX)
    }

    /// Returns how far `full_at` is in the future, in microseconds. Returns 0 after a whole window without a
    /// start.
    fn ahead(&self, window: u64, now: Mono) -> u64 {
        let is_idle = self.last_start.saturating_add(window) <= micros(now);
        if is_idle { 0 } else { self.full_at.saturating_sub(micros(now)) }
    }

    /// Counts the start of `jobs` jobs. The state of a rate limit is written to the store, so that it
    /// survives a restart.
    pub(crate) fn started(&mut self, now: Now, jobs: usize, queue: QueueNo, fx: &mut EffectsBuilder) {
        if self.take(now, jobs) {
            let key = keys::rate_key(queue);
            fx.writes.extend(self.note(&key, now));
            fx.put(key, Bytes::copy_from_slice(&self.full_at(now).0.to_be_bytes()));
        }
    }

    /// Counts the start of `jobs` jobs in memory. Returns `true` if the bucket has changed, so that the
    /// caller must store [`Limiter::full_at`].
    pub(crate) fn take(&mut self, now: Now, jobs: usize) -> bool {
        let Some(rate) = self.limits.rate.filter(|_| jobs > 0) else { return false };
        let Bucket { interval, window, .. } = Bucket::of(rate);
        let taken = (jobs as u64).saturating_mul(interval);
        let ahead = if is_quota(rate) {
            self.recent.count(micros(now.mono), window).saturating_mul(interval)
        } else {
            self.ahead(window, now.mono)
        };
        if self.counts_starts() {
            self.recent.add(micros(now.mono), jobs as u64, window);
        }
        self.last_start = micros(now.mono);
        self.full_at = self.last_start.saturating_add(ahead).saturating_add(taken);
        true
    }

    /// Returns the wall-clock time at which the token bucket is full again.
    pub(crate) fn full_at(&self, now: Now) -> Timestamp {
        let Some(rate) = self.limits.rate else { return now.wall };
        now.wall.plus_ms(self.ahead(Bucket::of(rate).window, now.mono).div_ceil(1_000))
    }

    /// Returns the time from which no earlier start counts against the limit.
    pub(crate) fn idle_at(&self, now: Now) -> Timestamp {
        let Some(rate) = self.limits.rate else { return now.wall };
        let left = self.last_start.saturating_add(Bucket::of(rate).window).saturating_sub(micros(now.mono));
        self.full_at(now).min(now.wall.plus_ms(left.div_ceil(1_000)))
    }

    /// Returns the write that stores the starts of a quota beside the bucket with the key `bucket`.
    pub(crate) fn note(&self, bucket: &[u8], now: Now) -> Option<Write> {
        if !self.counts_starts() {
            return None;
        }
        let mut value = self.full_at(now).0.to_be_bytes().to_vec();
        self.recent.encode(now, &mut value);
        Some(Write::Put { key: keys::starts_key(bucket), value: value.into() })
    }

    /// Schedules a wake-up for the next time that the rate limit allows a start, or cancels it if `waits` is
    /// false.
    pub(crate) fn wait(&mut self, now: Mono, waits: bool) {
        self.wake_at = self.next_start(now).filter(|_| waits);
    }

    /// Returns the time of the scheduled wake-up.
    pub(crate) fn wake_at(&self) -> Option<Mono> {
        self.wake_at
    }

    /// Returns the time at which the rate limit allows the next start, or `None` if it allows one now.
    pub(crate) fn next_start(&self, now: Mono) -> Option<Mono> {
        let rate = self.limits.rate?;
        let Bucket { ahead_max, window, .. } = Bucket::of(rate);
        let at = if is_quota(rate) {
            self.recent.falls_below(u64::from(rate.starts), window)
        } else {
            self.full_at.saturating_sub(ahead_max).min(self.last_start.saturating_add(window))
        };
        let at = Mono(at.div_ceil(1_000));
        (at > now).then_some(at)
    }

    /// Returns the limits and their current usage.
    pub(crate) fn view(&self, now: Now, running: usize) -> QueueLimitsView {
        QueueLimitsView {
            at_once: self.limits.at_once,
            rate: self.limits.rate,
            running: u32::try_from(running).unwrap_or(u32::MAX),
            next_start_at: self.next_start(now.mono).map(|at| now.wall.plus_ms(at.0 - now.mono.0)),
        }
    }

    /// Caps the used tokens at one burst. Otherwise an earlier, slower rate or a wrong clock could block the
    /// queue for longer than the current rate requires.
    fn cap_at_one_burst(&mut self, now: Mono) {
        if let Some(Bucket { interval, ahead_max, .. }) = self.limits.rate.map(Bucket::of) {
            self.full_at = self.full_at.min(micros(now).saturating_add(ahead_max).saturating_add(interval));
        }
    }

    /// Restores the limits from their stored record.
    ///
    /// # Errors
    /// Returns [`BadRecord`] if the record is malformed, because a queue must not run without its limits.
    pub(crate) fn recover(&mut self, value: &[u8]) -> Result<(), BadRecord> {
        self.limits = serde_json::from_slice(value).map_err(|error| BadRecord::Damaged(error.to_string()))?;
        Ok(())
    }

    /// Restores the token bucket from the stored wall-clock time at which it is full, and a quota from the
    /// value of its [note](Limiter::note).
    pub(crate) fn recover_rate(&mut self, full_at: Timestamp, note: Option<&Bytes>, now: Now) {
        let ahead = full_at.since_ms(now.wall).saturating_mul(1_000);
        // The time of the last job start is not stored, so assume that it was just now.
        self.last_start = micros(now.mono);
        self.full_at = self.last_start.saturating_add(ahead);
        self.cap_at_one_burst(now.mono);
        // If the times differ, an older version has changed the bucket since the note was written.
        let starts = note.and_then(|note| note.strip_prefix(&full_at.0.to_be_bytes()));
        match starts.zip(self.limits.rate) {
            Some((starts, rate)) => self.recent = RecentStarts::decode(starts, now, Bucket::of(rate).window),
            None => self.count_starts_in_bucket(now.mono),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(starts: u32, per_ms: u64, burst: Option<u32>) -> Limiter {
        let limits = QueueLimits { at_once: None, rate: Some(StartRate { starts, per_ms, burst }) };
        limits.validate().unwrap();
        Limiter { limits, ..Limiter::default() }
    }

    fn at(ms: u64) -> Now {
        Now { wall: Timestamp(1_000_000 + ms), mono: Mono(ms) }
    }

    #[test]
    fn job_starts_reach_the_rate_limit_but_never_exceed_it_in_any_time_window() {
        for (starts, per_ms, burst) in
            [(1, 100, None), (2, 100, Some(2)), (7, 1_000, Some(1)), (7, 50, Some(7)), (100, 1_000, None)]
        {
            let mut limiter = limiter(starts, per_ms, burst);
            let mut started = Vec::new();
            let mut fx = EffectsBuilder::default();
            for ms in 0..per_ms * 20 {
                // Stay idle for every fifth window, so that the bucket refills.
                if ms / per_ms % 5 == 3 {
                    continue;
                }
                let room = limiter.room(Mono(ms), 0);
                limiter.started(at(ms), room, 1, &mut fx);
                started.extend(std::iter::repeat_n(ms, room));
            }
            for (index, first) in started.iter().enumerate() {
                let within = started[index..].iter().take_while(|ms| **ms < first + per_ms).count();
                assert!(within <= starts as usize, "{within} of {starts} per {per_ms} ms from {first} on");
            }
            let burst = burst.unwrap_or(starts / 10).max(1);
            assert!(started.len() as u64 >= u64::from(starts - burst + 1) * 15, "{}", started.len());
        }
    }

    #[test]
    fn rate_quota_is_fully_available_again_after_its_time_window() {
        // Workers take one job every 3 ms, so the starts of a burst are not simultaneous.
        let mut limiter = limiter(20, 2_000, Some(20));
        let mut started = Vec::new();
        for ms in (0..10_000).step_by(3) {
            assert_eq!(limiter.next_start(Mono(ms)).is_none(), limiter.room(Mono(ms), 0) > 0);
            if limiter.room(Mono(ms), 0) > 0 {
                limiter.take(at(ms), 1);
                started.push(ms);
            }
        }
        assert_eq!(started.len(), 100);
        assert!(started.windows(21).all(|starts| starts[20] - starts[0] > 2_000));
    }

    #[test]
    fn rate_quota_does_not_delay_steady_traffic_below_its_limit() {
        for pause_ms in [1_000, 450] {
            let mut limiter = limiter(10, 4_000, Some(10));
            for ms in (0..60_000).step_by(pause_ms) {
                assert!(limiter.room(Mono(ms), 0) > 0, "one job every {pause_ms} ms waits at {ms}");
                limiter.take(at(ms), 1);
            }
        }
    }

    #[test]
    fn earlier_job_starts_still_count_after_a_rate_quota_is_changed() {
        let mut limiter = limiter(10, 4_000, Some(10));
        limiter.take(at(0), 4);
        limiter.take(at(2_000), 4);
        limiter.change(Mono(2_000), self::limiter(5, 4_000, Some(5)).limits);
        assert_eq!(limiter.next_start(Mono(2_000)), Some(Mono(4_001)));
        assert_eq!([4_000, 4_001, 6_001].map(|ms| limiter.room(Mono(ms), 0)), [0, 1, 5]);
    }

    #[test]
    fn worker_wake_up_is_scheduled_for_when_the_rate_limit_allows_a_start() {
        let mut limiter = limiter(3, 600, Some(1));
        limiter.started(at(10), 1, 1, &mut EffectsBuilder::default());
        limiter.wait(Mono(10), true);
        let wake_at = limiter.wake_at().unwrap();
        assert_eq!(limiter.room(Mono(wake_at.0 - 1), 0), 0);
        assert_eq!(limiter.room(wake_at, 0), 1);
        limiter.wait(wake_at, true);
        assert_eq!(limiter.wake_at(), None);
    }

    #[test]
    fn rate_limit_survives_a_restart_and_a_wrong_clock_does_not_extend_it() {
        let mut before = limiter(4, 4_000, Some(4));
        let mut fx = EffectsBuilder::default();
        let limits = std::mem::take(&mut before.limits);
        before.set(Mono(0), limits, 1, &mut fx);
        before.started(at(0), 4, 1, &mut fx);
        let [Write::Put { value: limits, .. }, _, Write::Put { value: full_at, .. }] = &fx.writes[..] else {
            panic!("{:?}", fx.writes)
        };
        let recovered = |wall: u64| {
            let mut limiter = Limiter::default();
            limiter.recover(limits).unwrap();
            let full_at = Timestamp(u64::from_be_bytes((**full_at).try_into().unwrap()));
            limiter.recover_rate(full_at, None, Now { wall: Timestamp(wall), mono: Mono(50) });
            limiter
        };
        let room = |wall, later: u64| recovered(wall).room(Mono(50 + later), 0);
        assert_eq!((room(1_000_000, 0), room(1_004_100, 0)), (0, 1));
        // The clock went back by a day.
        assert_eq!((room(1, 0), room(1, 4_100)), (0, 4));
        assert!(Limiter::default().recover(b"{").is_err());
    }

    #[test]
    fn quota_that_is_raised_in_two_steps_keeps_its_starts() {
        let mut limiter = limiter(20, 60_000, Some(20));
        limiter.take(at(0), 20);
        limiter.change(Mono(1_000), self::limiter(100, 60_000, Some(20)).limits);
        limiter.take(at(30_000), 5);
        limiter.change(Mono(40_000), self::limiter(100, 60_000, Some(100)).limits);
        assert_eq!([40_000, 60_001].map(|ms| limiter.room(Mono(ms), 0)), [75, 95]);
    }

    #[test]
    fn stored_starts_keep_their_age_although_the_monotonic_clock_begins_anew() {
        let mut before = limiter(10, 60_000, Some(10));
        before.take(at(0), 4);
        before.take(at(30_000), 6);
        let Some(Write::Put { value, .. }) = before.note(b"key", at(30_000)) else { panic!("no note") };
        let room = |full_at, wall, later: [u64; 3]| {
            let mut limiter = Limiter { limits: before.limits, ..Limiter::default() };
            limiter.recover_rate(full_at, Some(&value), Now { wall, mono: Mono(5) });
            later.map(|ms| limiter.room(Mono(5 + ms), 0))
        };
        let full_at = before.full_at(at(30_000));
        assert_eq!(room(full_at, at(50_000).wall, [9_999, 10_002, 40_002]), [0, 4, 10]);
        assert_eq!(room(full_at, at(95_000).wall, [0; 3]), [10; 3]);
        assert_eq!(room(full_at, Timestamp(1), [0, 59_000, 60_002]), [0, 0, 10], "the clock went back");
        assert_eq!(
            room(full_at.plus_ms(1), at(30_000).wall, [0, 40_000, 60_002]),
            [0, 0, 10],
            "a stale note"
        );
    }

    #[test]
    fn changed_rate_limit_applies_immediately() {
        let mut limiter = limiter(1, 30 * 24 * 3_600_000, None);
        let mut fx = EffectsBuilder::default();
        limiter.started(at(5), 1, 1, &mut fx);
        limiter.set(Mono(10), self::limiter(2, 1_000, None).limits, 1, &mut fx);
        assert_eq!([10, 600].map(|ms| limiter.room(Mono(ms), 0)), [0, 1]);
    }

    #[test]
    fn free_slots_equal_the_concurrency_limit_minus_the_running_jobs() {
        let limits = QueueLimits { at_once: Some(3), rate: None };
        let limiter = Limiter { limits, ..Limiter::default() };
        assert_eq!([0, 2, 3, 9].map(|running| limiter.room(Mono(0), running)), [3, 1, 0, 0]);
        assert_eq!(Limiter::default().room(Mono(0), 9), usize::MAX);
    }

    #[test]
    fn invalid_queue_limits_are_refused_with_a_reason() {
        let rate = |starts, per_ms, burst| QueueLimits {
            at_once: None,
            rate: Some(StartRate { starts, per_ms, burst }),
        };
        for (limits, word) in [
            (QueueLimits { at_once: Some(0), rate: None }, "pause"),
            (rate(0, 1, None), "pause"),
            (rate(1, 0, None), "per_ms"),
            (rate(1, u64::MAX, None), "per_ms"),
            (rate(3, 1, Some(4)), "burst"),
        ] {
            assert!(limits.validate().unwrap_err().message.contains(word), "{limits:?}");
        }
    }
}
