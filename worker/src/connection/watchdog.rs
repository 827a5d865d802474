//! Detects that the application's runtime is blocked. The connection has its own thread, so it would
//! otherwise go on taking jobs that cannot start.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The interval at which the runtime is checked while the worker holds jobs.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The runtime is blocked if a task has not run after this many checks. Counting checks instead of time keeps
/// a suspension of the whole process from counting.
const CHECKS_MAX: u32 = 12;

#[derive(Debug)]
pub(super) struct Watchdog {
    /// An empty task, which finishes as soon as the runtime polls it.
    probe: Option<JoinHandle<()>>,
    missed_checks: u32,
    next_check: Instant,
}

impl Watchdog {
    pub(super) fn new() -> Watchdog {
        Watchdog { probe: None, missed_checks: 0, next_check: Instant::now() }
    }

    /// Checks the runtime if that is due, and returns whether it is blocked.
    pub(super) fn is_blocked(&mut self, now: Instant, app: &Handle, has_jobs: bool) -> bool {
        if now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            if self.probe.as_ref().is_some_and(|probe| !probe.is_finished()) {
                self.missed_checks = self.missed_checks.saturating_add(1);
            } else {
                (self.missed_checks, self.probe) = (0, has_jobs.then(|| app.spawn(async {})));
            }
        }
        self.missed_checks >= CHECKS_MAX
    }

    /// Returns the time at which [`Watchdog::is_blocked`] must be called.
    pub(super) fn next_wake(&self, has_jobs: bool) -> Option<Instant> {
        (has_jobs || self.probe.is_some()).then_some(self.next_check)
    }
}
