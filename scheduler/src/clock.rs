//! The clock of a node: the system's, or one that a test controls.
//!
//! Actors read it once per message and pass [`Now`] to the pure core. Their timers use
//! [`Clock::sleep_until`], so that advancing a manual clock wakes them.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use windlass_core::time::{Mono, Now, Timestamp, millis};

use crate::mutex::lock;

/// Interval at which a running node updates its clock.
const BEAT: Duration = Duration::from_millis(100);
/// A stall counts as this long on the monotonic clock, in milliseconds; a busy node is never late by more.
const STALL_MS_MAX: u64 = 400;

/// Longest sleep towards a wall-clock time, so that a clock that was set forward is noticed after this time.
const WALL_NAP_MS_MAX: u64 = 5_000;

/// Smaller backward steps of the system clock are hidden: the clock stands still until they are made up, so
/// that small corrections do not change the order of jobs. After a larger step it follows at once, since
/// standing still for hours would delay every retry.
const STEP_BACK_MS_MAX: u64 = 10_000;

/// A cheap handle to the node's clock. Defaults to the system's.
#[derive(Clone)]
pub struct Clock {
    inner: Arc<Inner>,
}

struct Inner {
    origin: Instant,
    /// The latest wall time returned, in milliseconds: the clock does not take small steps back.
    floor: AtomicU64,
    source: Source,
    pace: Mutex<Pace>,
}

enum Source {
    System,
    /// Moved by a [`ManualClock`].
    Manual(watch::Sender<Moved>),
    Given(Box<dyn Fn() -> Now + Send + Sync>),
}

/// The last update by [`Clock::keep_pace`] and the total length of stalls. One lock for both, as they must be
/// consistent; it is held for two additions.
#[derive(Debug, Clone, Copy, Default)]
struct Pace {
    /// In milliseconds since the origin; `None` while nothing updates it.
    beat: Option<u64>,
    skipped_ms: u64,
    /// End of the last stall, on the clock without stalls.
    woke: Option<Mono>,
}

impl Pace {
    /// The monotonic time without stalls.
    fn mono(self, elapsed: u64) -> u64 {
        elapsed - self.skipped_ms - self.stalled(elapsed)
    }

    fn stalled(self, elapsed: u64) -> u64 {
        self.beat.map_or(0, |beat| elapsed.saturating_sub(beat.saturating_add(STALL_MS_MAX)))
    }

    /// Records that the node is running. Returns the length of a stall, if there was one.
    fn note(&mut self, elapsed: u64) -> u64 {
        let stalled = self.stalled(elapsed);
        if stalled > 0 {
            self.skipped_ms += stalled;
            self.woke = Some(Mono(elapsed - self.skipped_ms));
        }
        self.beat = Some(elapsed);
        stalled
    }
}

#[derive(Clone, Copy)]
struct Moved {
    wall: Timestamp,
    mono_extra_ms: u64,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::system()
    }
}

impl std::fmt::Debug for Clock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.inner.source {
            Source::System => "Clock(system)",
            Source::Manual(_) => "Clock(manual)",
            Source::Given(_) => "Clock(given)",
        })
    }
}

impl Clock {
    /// The clock of the machine.
    #[must_use]
    pub fn system() -> Clock {
        Clock::with(Source::System)
    }

    /// A clock that returns `now`, for simulations. Neither time may go back. Both must advance with tokio's
    /// time, or sleeps wake up repeatedly.
    #[must_use]
    pub fn given(now: impl Fn() -> Now + Send + Sync + 'static) -> Clock {
        Clock::with(Source::Given(Box::new(now)))
    }

    fn with(source: Source) -> Clock {
        let pace = Mutex::new(Pace::default());
        Clock { inner: Arc::new(Inner { origin: Instant::now(), floor: AtomicU64::new(0), source, pace }) }
    }

    fn manual(&self) -> Option<&watch::Sender<Moved>> {
        match &self.inner.source {
            Source::Manual(moved) => Some(moved),
            Source::System | Source::Given(_) => None,
        }
    }

    /// Wall clock and monotonic clock.
    #[must_use]
    pub fn now(&self) -> Now {
        let elapsed = || lock(&self.inner.pace).mono(millis(self.inner.origin.elapsed()));
        match &self.inner.source {
            Source::Given(now) => now(),
            Source::Manual(moved) => {
                let moved = *moved.borrow();
                Now { wall: moved.wall, mono: Mono(elapsed().saturating_add(moved.mono_extra_ms)) }
            }
            Source::System => {
                Now { wall: Timestamp(self.inner.floored(self.system_wall().0)), mono: Mono(elapsed()) }
            }
        }
    }

    /// Removes stalls from the monotonic clock while this future runs, on the thread of the actors. A
    /// suspended process (SIGSTOP, a suspended machine) cannot receive heartbeats, so that time must not end
    /// any lease.
    pub async fn keep_pace(self) {
        if matches!(self.inner.source, Source::Given(_)) {
            // A given clock does not advance during a stall.
            return;
        }
        loop {
            let stalled = lock(&self.inner.pace).note(millis(self.inner.origin.elapsed()));
            if stalled > 0 {
                tracing::warn!(
                    ms = stalled + STALL_MS_MAX,
                    "the node stood still; leases do not count that time"
                );
            }
            tokio::time::sleep(BEAT).await;
        }
    }

    /// Milliseconds since the end of the last known stall.
    #[must_use]
    pub fn awake_ms(&self, now: Mono) -> u64 {
        lock(&self.inner.pace).woke.map_or(u64::MAX, |woke| now.0.saturating_sub(woke.0))
    }

    /// The raw wall clock of the machine, even if this clock is a manual one. For comparisons between
    /// machines.
    #[must_use]
    pub fn system_wall(&self) -> Timestamp {
        Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis))
    }

    /// Sleeps until the earlier of both times, or for ever if there is none. Never wakes early.
    pub fn sleep_until(
        &self,
        wall: Option<Timestamp>,
        mono: Option<Mono>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let clock = self.clone();
        async move {
            let mut moved = clock.manual().map(watch::Sender::subscribe);
            loop {
                let now = clock.now();
                let wall_in = wall.map(|at| at.since_ms(now.wall));
                let mono_in = mono.map(|at| at.0.saturating_sub(now.mono.0));
                if wall_in == Some(0) || mono_in == Some(0) {
                    return;
                }
                match &mut moved {
                    Some(moved) => tokio::select! {
                        biased;
                        // The sender is part of this clock, so it is not dropped.
                        _ = moved.changed() => {}
                        () = nap(mono_in) => {}
                    },
                    None => {
                        nap(mono_in.into_iter().chain(wall_in.map(|ms| ms.min(WALL_NAP_MS_MAX))).min()).await;
                    }
                }
            }
        }
    }
}

impl Inner {
    /// The time to return when the system's clock shows `since`.
    fn floored(&self, since: u64) -> u64 {
        let floor = self.floor.fetch_max(since, Ordering::Relaxed);
        let back = floor.saturating_sub(since);
        if back <= STEP_BACK_MS_MAX {
            return since.max(floor);
        }
        // Only the thread that wins the exchange logs the step.
        if self.floor.compare_exchange(floor, since, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            tracing::warn!(
                ms = back,
                "the system's clock was set back; what is due by it waits for its time"
            );
        }
        since
    }
}

async fn nap(ms: Option<u64>) {
    match ms {
        Some(ms) => tokio::time::sleep(Duration::from_millis(ms)).await,
        None => std::future::pending().await,
    }
}

/// A wall clock that only a test moves. The clock for leases and heartbeats goes on in real time, so that a
/// day's jump makes delayed jobs due without making workers look dead.
pub struct ManualClock {
    clock: Clock,
}

impl ManualClock {
    /// A clock that shows `wall`.
    #[must_use]
    pub fn new(wall: Timestamp) -> ManualClock {
        let moved = watch::Sender::new(Moved { wall, mono_extra_ms: 0 });
        ManualClock { clock: Clock::with(Source::Manual(moved)) }
    }

    /// The clock to give to a node.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock.clone()
    }

    /// Moves the wall clock forward.
    pub fn advance_ms(&self, ms: u64) {
        self.change(|moved| moved.wall = moved.wall.plus_ms(ms));
    }

    /// Sets the wall clock back, as after a correction.
    pub fn set_back_ms(&self, ms: u64) {
        self.change(|moved| moved.wall = Timestamp(moved.wall.0.saturating_sub(ms)));
    }

    /// Moves the clock of leases forward, as if no heartbeat had arrived meanwhile.
    pub fn advance_leases_ms(&self, ms: u64) {
        self.change(|moved| moved.mono_extra_ms = moved.mono_extra_ms.saturating_add(ms));
    }

    fn change(&self, change: impl FnOnce(&mut Moved)) {
        if let Some(moved) = self.clock.manual() {
            moved.send_modify(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_clock_wakes_who_waits_for_it_and_nobody_earlier() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let manual = ManualClock::new(Timestamp(1_000));
            let clock = manual.clock();
            let waiter = tokio::spawn(clock.sleep_until(Some(Timestamp(61_000)), None));
            manual.advance_ms(59_999);
            tokio::task::yield_now().await;
            assert!(!waiter.is_finished());
            manual.advance_ms(1);
            waiter.await.unwrap();
            assert_eq!(clock.now().wall, Timestamp(61_000));
        });
    }

    #[test]
    fn small_steps_back_are_waited_out_and_large_ones_followed() {
        let clock = Clock::system();
        let at = |ms| clock.inner.floored(ms);
        assert_eq!(at(100_000), 100_000);
        assert_eq!(at(99_000), 100_000);
        assert_eq!(at(100_001), 100_001);
        assert_eq!(at(100_001 - STEP_BACK_MS_MAX), 100_001);
        assert_eq!(at(80_000), 80_000);
        assert_eq!(at(80_500), 80_500);
        assert_eq!(at(80_400), 80_500);
    }

    #[test]
    fn stalls_do_not_count_and_time_never_goes_back() {
        let mut pace = Pace::default();
        assert_eq!(pace.mono(50_000), 50_000);
        pace.note(50_000);
        assert_eq!(pace.mono(50_000 + STALL_MS_MAX), 50_000 + STALL_MS_MAX);
        // Reading the clock before the stall is recorded gives the same time.
        assert_eq!(pace.mono(60_000), 50_000 + STALL_MS_MAX);
        pace.note(60_000);
        assert_eq!(pace.mono(60_000), 50_000 + STALL_MS_MAX);
        assert_eq!(pace.woke, Some(Mono(50_000 + STALL_MS_MAX)));
        pace.note(60_100);
        assert_eq!(pace.mono(60_150), 50_150 + STALL_MS_MAX);
    }

    #[test]
    fn the_system_clock_is_never_early() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let clock = Clock::system();
            for ms in [1, 7, 20] {
                let until = clock.now().wall.plus_ms(ms);
                clock.sleep_until(Some(until), None).await;
                assert!(clock.now().wall >= until);
            }
        });
    }
}
