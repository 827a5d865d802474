//! Decides how many jobs a worker requests beyond its free slots. This module does no I/O and reads no clock.
//!
//! The number follows the rate at which jobs finish, so the extra jobs wait about one [`WINDOW`] for a slot,
//! however fast or slow the worker is. They wait in [`crate::slots`].

use std::time::Duration;

use tokio::time::Instant;

/// The interval over which finished jobs are counted. It is longer than a round trip with a commit usually
/// takes, so that the slots stay busy until the next delivery.
const WINDOW: Duration = Duration::from_millis(20);
/// Maximum number of extra jobs. More would not raise the rate.
const PREFETCH_JOBS_MAX: u32 = 8_192;
/// How long prefetch stays off after the delivery of a job that must not be held.
const PAUSE: Duration = Duration::from_secs(10);

/// The recent rate of a worker, and the number of extra jobs that follows from it.
#[derive(Debug)]
pub(super) struct Prefetch {
    slots: u32,
    window_start: Instant,
    /// The number of jobs that have finished since `window_start`.
    finished: u32,
    extra: u32,
    paused_until: Instant,
}

impl Prefetch {
    pub(super) fn new(slots: u32, now: Instant) -> Prefetch {
        Prefetch { slots, window_start: now, finished: 0, extra: 0, paused_until: now }
    }

    /// Counts a finished job.
    pub(super) fn count(&mut self) {
        self.finished = self.finished.saturating_add(1);
    }

    /// Requests no extra jobs for a while, because they would be returned at once.
    pub(super) fn pause(&mut self, now: Instant) {
        self.paused_until = now + PAUSE;
        self.extra = 0;
    }

    /// Starts a new window if the current one has ended.
    pub(super) fn update(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.window_start);
        if elapsed < WINDOW {
            return;
        }
        let per_window = u128::from(self.finished) * WINDOW.as_micros() / elapsed.as_micros();
        // Each slot can finish one job in a window even if that job took an hour, so do not count it.
        let extra = u32::try_from(per_window).unwrap_or(u32::MAX).saturating_sub(self.slots);
        let most = if now < self.paused_until { 0 } else { PREFETCH_JOBS_MAX };
        (self.window_start, self.finished, self.extra) = (now, 0, extra.min(most));
    }

    /// Returns the number of jobs to hold beyond the slots.
    pub(super) fn extra(&self) -> u32 {
        self.extra
    }

    /// Returns the time at which [`Prefetch::update`] must be called even if no job finishes.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        (self.extra > 0).then(|| self.window_start + WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the extra jobs after `jobs` have finished within `elapsed`.
    fn after(prefetch: &mut Prefetch, jobs: u32, elapsed: Duration) -> u32 {
        (0..jobs).for_each(|_| prefetch.count());
        prefetch.update(prefetch.window_start + elapsed);
        prefetch.extra()
    }

    #[test]
    fn extra_jobs_follow_the_rate_up_to_a_limit() {
        let mut prefetch = Prefetch::new(16, Instant::now());
        assert_eq!(after(&mut prefetch, 100, WINDOW / 2), 0, "the first window has not ended");
        assert_eq!(after(&mut prefetch, 16, WINDOW), 100);
        assert_eq!(after(&mut prefetch, 116, WINDOW * 2), 42);
        assert_eq!(after(&mut prefetch, 100_000, WINDOW), PREFETCH_JOBS_MAX);
    }

    #[test]
    fn pause_ends_prefetch_for_a_while() {
        let mut prefetch = Prefetch::new(16, Instant::now());
        prefetch.pause(prefetch.window_start);
        assert_eq!(after(&mut prefetch, 116, WINDOW), 0);
        assert_eq!(after(&mut prefetch, 58_000, PAUSE), 100);
    }

    #[test]
    fn slow_jobs_that_finish_together_cause_no_prefetch() {
        let mut prefetch = Prefetch::new(16, Instant::now());
        assert_eq!(after(&mut prefetch, 16, WINDOW), 0);
        assert_eq!(prefetch.next_wake(), None);
    }

    #[test]
    fn prefetch_ends_one_window_after_the_last_job() {
        let start = Instant::now();
        let mut prefetch = Prefetch::new(16, start);
        assert_eq!(after(&mut prefetch, 1_016, WINDOW), 1_000);
        assert_eq!(prefetch.next_wake(), Some(start + WINDOW * 2));
        assert_eq!(after(&mut prefetch, 0, WINDOW), 0);
    }
}
