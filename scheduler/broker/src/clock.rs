//! Provides the clock of a node, which is either the system clock or a manual clock that a test controls.
//!
//! Actors read the clock once per message and pass [`Now`] to the pure core. Their timers use
//! [`Clock::sleep_until`], so that advancing a manual clock wakes them.

mod leap;

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use windlass_core::time::{Mono, Now, Timestamp, millis};

use crate::mutex::lock;

/// Interval at which a running node records that it is not stalled.
const PACE_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum amount by which the monotonic clock advances while the process is stalled, in milliseconds. A
/// longer pause counts as a suspension, because a node that is merely busy is never delayed this long.
const STALL_MS_MAX: u64 = 400;

/// Longest single sleep while waiting for a wall-clock time, in milliseconds. If the system clock is set
/// forward, the sleeper notices it within this time.
const WALL_SLEEP_MS_MAX: u64 = 5_000;

/// Largest backward jump of the system clock that the node ignores, in milliseconds. After a jump up to this
/// size, the node's clock pauses until the system clock has caught up, so that small corrections do not
/// reorder jobs. After a larger jump, the node's clock goes back too, because pausing for hours would delay
/// every retry.
const STEP_BACK_MS_MAX: u64 = 10_000;

/// A cheap handle to the node's clock. Defaults to the system clock.
#[derive(Clone)]
pub struct Clock {
    inner: Arc<ClockState>,
}

struct ClockState {
    origin: Instant,
    /// The latest wall time returned, in milliseconds. Used to keep the node's clock from going back when the
    /// system clock is set back slightly.
    floor: AtomicU64,
    source: Source,
    pace: Mutex<StallTracker>,
    /// The lock that serialises advances by clients. Only the clock of `windlass server --test` has one.
    test_lock: Option<tokio::sync::Mutex<()>>,
}

enum Source {
    System,
    /// The time is set by a [`ManualClock`].
    Manual(watch::Sender<ManualTime>),
    Given(Box<dyn Fn() -> Now + Send + Sync>),
}

/// Tracks stalls of the process. Holds the time of the last update by [`Clock::keep_pace`] and the total time
/// spent stalled. Both are behind one lock because they must be consistent. The lock is held only while
/// the clocks are read.
#[derive(Debug, Clone, Copy, Default)]
struct StallTracker {
    /// When the node last recorded that it was running, in milliseconds since the clock was created. `None`
    /// if it has not done so yet.
    beat: Option<u64>,
    skipped_ms: u64,
    /// Monotonic time (excluding stalls) at which the last stall ended.
    woke: Option<Mono>,
    /// See [`Clock::hold_leases`].
    leases_held_until: Mono,
    leaps: leap::Leaps,
}

impl StallTracker {
    /// Returns the monotonic time with all stalls subtracted.
    fn mono(self, elapsed: u64) -> u64 {
        elapsed - self.skipped_ms - self.stalled(elapsed)
    }

    fn stalled(self, elapsed: u64) -> u64 {
        self.beat.map_or(0, |beat| elapsed.saturating_sub(beat.saturating_add(STALL_MS_MAX)))
    }

    /// Other tasks can run after a stall before [`note`](StallTracker::note) has recorded it.
    fn awake_ms(self, elapsed: u64, now: Mono) -> u64 {
        if self.stalled(elapsed) > 0 {
            return 0;
        }
        self.woke.map_or(u64::MAX, |woke| now.0.saturating_sub(woke.0))
    }

    /// Records that the node is running. Returns the length of the stall since the last call, or 0.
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
struct ManualTime {
    wall: Timestamp,
    mono_extra_ms: u64,
    /// The total time that an application's test has skipped.
    skipped_ms: u64,
}

impl ManualTime {
    fn skip(&mut self, ms: u64) {
        self.wall = self.wall.plus_ms(ms);
        self.skipped_ms = self.skipped_ms.saturating_add(ms);
    }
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
    /// Returns a clock that reads the system time.
    pub fn system() -> Clock {
        Clock::with(Source::System)
    }

    /// Returns a clock that gets the time by calling `now`, for simulations. The wall time and the monotonic
    /// time must never go back. Both must advance with tokio's time, or sleeping tasks wake up repeatedly
    /// without reaching their deadline.
    pub fn given(now: impl Fn() -> Now + Send + Sync + 'static) -> Clock {
        Clock::with(Source::Given(Box::new(now)))
    }

    /// Returns the clock of `windlass server --test`: a manual clock that is stopped at the current time, and
    /// that clients may advance.
    pub fn for_tests() -> Clock {
        let time = ManualTime { wall: Clock::system().system_wall(), mono_extra_ms: 0, skipped_ms: 0 };
        let inner = ClockState::new(Source::Manual(watch::Sender::new(time)));
        Clock { inner: Arc::new(ClockState { test_lock: Some(tokio::sync::Mutex::default()), ..inner }) }
    }

    /// Returns a clock for another thread. It shows the same time now, but detects the stalls of that thread,
    /// so that leases do not expire there because another thread kept running. The clock of `windlass server
    /// --test` is advanced separately from then on. Other manual and simulated clocks stay shared.
    pub fn fork(&self) -> Clock {
        let source = match &self.inner.source {
            Source::System => Source::System,
            Source::Manual(time) if self.is_for_tests() => Source::Manual(watch::Sender::new(*time.borrow())),
            Source::Manual(_) | Source::Given(_) => return self.clone(),
        };
        let inner = ClockState {
            origin: self.inner.origin,
            floor: AtomicU64::new(self.inner.floor.load(Ordering::Relaxed)),
            source,
            // Without a last beat, the time until the new thread first keeps pace is not a stall.
            pace: Mutex::new(StallTracker { beat: None, ..*lock(&self.inner.pace) }),
            test_lock: self.is_for_tests().then(tokio::sync::Mutex::default),
        };
        Clock { inner: Arc::new(inner) }
    }

    /// Whether this clock was created by [`Clock::for_tests`].
    pub(crate) fn is_for_tests(&self) -> bool {
        self.inner.test_lock.is_some()
    }

    /// Waits for the exclusive right to advance a clock [for tests](Clock::for_tests). Returns `None` for any
    /// other clock.
    pub(crate) async fn lock_for_tests(&self) -> Option<TestClockGuard<'_>> {
        Some(TestClockGuard { time: self.manual()?, _lock: self.inner.test_lock.as_ref()?.lock().await })
    }

    fn with(source: Source) -> Clock {
        Clock { inner: Arc::new(ClockState::new(source)) }
    }

    fn manual(&self) -> Option<&watch::Sender<ManualTime>> {
        match &self.inner.source {
            Source::Manual(moved) => Some(moved),
            Source::System | Source::Given(_) => None,
        }
    }

    /// Returns the current wall-clock time and monotonic time.
    pub fn now(&self) -> Now {
        let elapsed = || lock(&self.inner.pace).mono(millis(self.inner.origin.elapsed()));
        match &self.inner.source {
            Source::Given(now) => now(),
            Source::Manual(moved) => {
                let moved = *moved.borrow();
                Now { wall: moved.wall, mono: Mono(elapsed().saturating_add(moved.mono_extra_ms)) }
            }
            Source::System => {
                let mut pace = lock(&self.inner.pace);
                let elapsed = millis(self.inner.origin.elapsed());
                let wall = pace.leaps.wall(self.system_wall().0, elapsed);
                Now { wall: Timestamp(self.inner.floored(wall)), mono: Mono(pace.mono(elapsed)) }
            }
        }
    }

    /// Returns the total time that an application's test has skipped, or `None` if this is no manual clock.
    pub(crate) fn skipped_ms(&self) -> Option<u64> {
        self.manual().map(|time| time.borrow().skipped_ms)
    }

    /// Describes a jump of the system clock that this clock has not followed yet.
    pub(crate) fn trouble(&self) -> Option<String> {
        // Reading the time notices a jump, and its end.
        let _ = self.now();
        lock(&self.inner.pace).leaps.trouble()
    }

    /// Detects stalls of the process and subtracts them from the monotonic clock. Run this future on the
    /// actors' thread. A suspended process (SIGSTOP, a suspended machine) cannot receive heartbeats, so
    /// leases must not expire because of that time.
    pub async fn keep_pace(self) {
        self.pace(true).await;
    }

    /// Like [`keep_pace`](Clock::keep_pace), for a thread that has no leases and so need not log its stalls.
    pub async fn keep_pace_silently(self) {
        self.pace(false).await;
    }

    /// Runs blocking work that counts as a stall although [`keep_pace`](Clock::keep_pace) has not run yet.
    pub fn stall_during<T>(&self, work: impl FnOnce() -> T) -> T {
        if matches!(self.inner.source, Source::Given(_)) {
            return work();
        }
        self.measure_stall();
        let result = work();
        self.measure_stall();
        result
    }

    /// Returns the length of the stall since the last call in milliseconds, or 0.
    fn measure_stall(&self) -> u64 {
        lock(&self.inner.pace).note(millis(self.inner.origin.elapsed()))
    }

    async fn pace(self, logs: bool) {
        if matches!(self.inner.source, Source::Given(_)) {
            // A simulated clock does not advance during a stall, so there is nothing to subtract.
            return;
        }
        loop {
            let stalled = self.measure_stall();
            if stalled > 0 && logs {
                tracing::warn!(
                    ms = stalled + STALL_MS_MAX,
                    "the node was suspended; that time does not count against leases"
                );
            }
            tokio::time::sleep(PACE_INTERVAL).await;
        }
    }

    /// Returns the milliseconds since the last stall ended, or `u64::MAX` if there was none.
    pub(crate) fn awake_ms(&self, now: Mono) -> u64 {
        lock(&self.inner.pace).awake_ms(millis(self.inner.origin.elapsed()), now)
    }

    /// Keeps silent workers from losing their leases for `ms` milliseconds.
    pub(crate) fn hold_leases(&self, ms: u64) {
        let until = self.now().mono.plus_ms(ms);
        let held = &mut lock(&self.inner.pace).leases_held_until;
        *held = until.max(*held);
    }

    /// Returns the time until which silent workers keep their leases, unless it has passed.
    pub(crate) fn leases_held_until(&self, now: Mono) -> Option<Mono> {
        Some(lock(&self.inner.pace).leases_held_until).filter(|until| *until > now)
    }

    /// Returns the unadjusted system time, even if this is a manual clock. Use it to compare times between
    /// machines.
    pub fn system_wall(&self) -> Timestamp {
        Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis))
    }

    /// Sleeps until `wall` or `mono` is reached, whichever comes first, or for ever if both are `None`. Never
    /// wakes early.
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
                        // `changed` cannot fail, because this clock owns the sender.
                        _ = moved.changed() => {}
                        () = sleep_for(mono_in) => {}
                    },
                    None => {
                        sleep_for(
                            mono_in.into_iter().chain(wall_in.map(|ms| ms.min(WALL_SLEEP_MS_MAX))).min(),
                        )
                        .await;
                    }
                }
            }
        }
    }
}

impl ClockState {
    fn new(source: Source) -> ClockState {
        ClockState {
            origin: Instant::now(),
            floor: AtomicU64::new(0),
            source,
            pace: Mutex::default(),
            test_lock: None,
        }
    }

    /// Returns the wall time to report when the system clock shows `since`. The result does not go back if
    /// the system clock was set back only slightly.
    fn floored(&self, since: u64) -> u64 {
        let floor = self.floor.fetch_max(since, Ordering::Relaxed);
        let back = floor.saturating_sub(since);
        if back <= STEP_BACK_MS_MAX {
            return since.max(floor);
        }
        // Only the thread whose compare-and-swap succeeds logs the clock change.
        if self.floor.compare_exchange(floor, since, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            tracing::warn!(
                ms = back,
                "the system clock was set back; delayed jobs and schedules wait until it reaches their due time"
            );
        }
        since
    }
}

async fn sleep_for(ms: Option<u64>) {
    match ms {
        Some(ms) => tokio::time::sleep(Duration::from_millis(ms)).await,
        None => std::future::pending().await,
    }
}

/// The exclusive right to advance the clock of `windlass server --test`.
pub(crate) struct TestClockGuard<'a> {
    time: &'a watch::Sender<ManualTime>,
    _lock: tokio::sync::MutexGuard<'a, ()>,
}

impl TestClockGuard<'_> {
    /// Moves the wall clock forward to `wall`.
    pub(crate) fn advance_to(&self, wall: Timestamp) {
        self.time.send_modify(|time| time.skip(wall.since_ms(time.wall)));
    }
}

/// A wall clock that moves only when a test moves it. The monotonic clock for leases and heartbeats keeps
/// running in real time, so a jump of a day makes delayed jobs due without making workers look dead.
pub struct ManualClock {
    clock: Clock,
}

impl ManualClock {
    /// Creates a clock that is stopped at `wall`.
    pub fn new(wall: Timestamp) -> ManualClock {
        let moved = watch::Sender::new(ManualTime { wall, mono_extra_ms: 0, skipped_ms: 0 });
        ManualClock { clock: Clock::with(Source::Manual(moved)) }
    }

    /// Returns the clock to pass to a node.
    pub fn clock(&self) -> Clock {
        self.clock.clone()
    }

    /// Moves the wall clock forward.
    pub fn advance_ms(&self, ms: u64) {
        self.change(|moved| moved.wall = moved.wall.plus_ms(ms));
    }

    /// Moves the wall clock forward, together with rate limits and throttles.
    pub fn skip_ms(&self, ms: u64) {
        self.change(|moved| moved.skip(ms));
    }

    /// Sets the wall clock back, as a time correction would.
    #[cfg(test)]
    pub(crate) fn set_back_ms(&self, ms: u64) {
        self.change(|moved| moved.wall = Timestamp(moved.wall.0.saturating_sub(ms)));
    }

    /// Advances the monotonic clock that leases use, as if no heartbeat had arrived for `ms` milliseconds.
    #[cfg(test)]
    pub(crate) fn advance_leases_ms(&self, ms: u64) {
        self.change(|moved| moved.mono_extra_ms = moved.mono_extra_ms.saturating_add(ms));
    }

    fn change(&self, change: impl FnOnce(&mut ManualTime)) {
        if let Some(moved) = self.clock.manual() {
            moved.send_modify(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_work_at_the_start_does_not_count_against_leases() {
        let clock = Clock::system();
        let (before, after) = clock.stall_during(|| {
            let before = clock.now().mono;
            std::thread::sleep(Duration::from_millis(2 * STALL_MS_MAX));
            (before, clock.now().mono)
        });
        assert!(after <= before.plus_ms(STALL_MS_MAX));
    }

    #[test]
    fn stall_counts_before_it_is_recorded() {
        let mut pace = StallTracker::default();
        pace.note(100);
        let awake = |pace: StallTracker, elapsed| pace.awake_ms(elapsed, Mono(pace.mono(elapsed)));
        assert_eq!([awake(pace, 200), awake(pace, 12_000)], [u64::MAX, 0]);
        pace.note(12_000);
        assert_eq!(awake(pace, 12_050), 50);
    }

    #[test]
    fn manual_clock_wakes_a_sleeper_exactly_at_its_deadline() {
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
    fn clock_ignores_small_backward_jumps_of_system_time_but_not_large_ones() {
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
    fn monotonic_time_excludes_stalls_and_never_goes_back() {
        let mut pace = StallTracker::default();
        assert_eq!(pace.mono(50_000), 50_000);
        pace.note(50_000);
        assert_eq!(pace.mono(50_000 + STALL_MS_MAX), 50_000 + STALL_MS_MAX);
        // The result is the same whether the clock is read before or after the stall is recorded.
        assert_eq!(pace.mono(60_000), 50_000 + STALL_MS_MAX);
        pace.note(60_000);
        assert_eq!(pace.mono(60_000), 50_000 + STALL_MS_MAX);
        assert_eq!(pace.woke, Some(Mono(50_000 + STALL_MS_MAX)));
        pace.note(60_100);
        assert_eq!(pace.mono(60_150), 50_150 + STALL_MS_MAX);
    }

    #[test]
    fn sleep_on_the_system_clock_never_wakes_early() {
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
