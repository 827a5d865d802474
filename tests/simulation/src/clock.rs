//! Simulates the server's clocks: a wall clock that can jump in both directions, and a monotonic clock that
//! restarts with each process.
//!
//! Both clocks are derived from the simulation's own time and behave like the node's real clock. After a
//! small backward jump the wall clock stands still until the system time has caught up, and after a large one
//! it follows the jump. Time during which the server was suspended mostly does not count towards lease
//! timeouts.

use windlass_core::time::{Mono, Now, Timestamp};

/// The wall-clock time at the start of a simulation, a moment in 2026.
pub const WALL_START_MS: u64 = 1_780_000_000_000;
/// The longest time that a timer sleeps before it reads the wall clock again, as in the real server. A
/// forward jump of the clock is noticed within this time.
pub const WALL_NAP_MS_MAX: u64 = 5_000;

/// The largest backward jump of the system clock that is hidden from the server. The wall clock stands still
/// until the system clock has caught up.
const STEP_BACK_MS_MAX: u64 = 10_000;
/// The most that the monotonic clock advances while the server is suspended.
const STALL_MS_MAX: u64 = 400;

/// The clocks of the server.
#[derive(Debug, Clone)]
pub struct Clock {
    /// The offset of the server's wall clock from the simulation's own time, in milliseconds.
    offset_ms: i64,
    /// The last wall time that this process read. Small backward jumps are clamped to it.
    floor: u64,
    /// The latest wall time that any process has seen.
    latest: u64,
    /// The simulation time at which this server process started.
    born: u64,
}

impl Clock {
    /// Creates a clock that is correct at simulation time 0.
    pub fn new() -> Clock {
        Clock { offset_ms: 0, floor: 0, latest: WALL_START_MS, born: 0 }
    }

    /// Reads the wall clock and the monotonic clock at simulation time `at`.
    pub fn now(&mut self, at: u64) -> Now {
        let wall = self.shown(at);
        self.floor = wall;
        self.latest = self.latest.max(wall);
        Now { wall: Timestamp(wall), mono: Mono(at.saturating_sub(self.born)) }
    }

    fn shown(&self, at: u64) -> u64 {
        let raw = self.raw(at);
        if self.floor.saturating_sub(raw) <= STEP_BACK_MS_MAX { raw.max(self.floor) } else { raw }
    }

    /// Records that the process was suspended for `ms`. The monotonic clock skips most of that time, so that
    /// leases do not expire while the server cannot receive heartbeats.
    pub fn was_suspended(&mut self, ms: u64) {
        self.born += ms.saturating_sub(STALL_MS_MAX);
    }

    /// Returns the latest wall time that any server process has seen.
    pub fn latest(&self) -> Timestamp {
        Timestamp(self.latest)
    }

    fn raw(&self, at: u64) -> u64 {
        (WALL_START_MS + at).saturating_add_signed(self.offset_ms)
    }

    /// Moves the wall clock by `ms`.
    pub fn jump(&mut self, ms: i64) {
        self.offset_ms += ms;
    }

    /// Resets the clocks for a new process. The monotonic clock starts at 0, and no wall time has been read
    /// yet.
    pub fn restart(&mut self, at: u64) {
        self.born = at;
        self.floor = 0;
    }

    /// If the wall clock was set back, moves it forward to the latest time that it has ever shown. Otherwise
    /// jobs that were already due would have to wait for the clock to catch up.
    pub fn heal(&mut self, at: u64) {
        let behind = self.latest.saturating_sub(self.raw(at));
        self.offset_ms += i64::try_from(behind).unwrap_or(i64::MAX);
    }

    /// Returns the simulation time at which a timer for the earlier of the two deadlines next wakes up to
    /// check the clock.
    pub fn wakes_at(&self, at: u64, wall: Option<Timestamp>, mono: Option<Mono>) -> Option<u64> {
        let shown = self.shown(at);
        let wall_in = wall.map(|until| until.0.saturating_sub(shown).min(WALL_NAP_MS_MAX));
        let mono_in = mono.map(|until| (until.0 + self.born).saturating_sub(at));
        wall_in.into_iter().chain(mono_in).min().map(|ms| at + ms)
    }
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::new()
    }
}
