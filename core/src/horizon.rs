//! Decides whether data may be deleted because of its age.
//!
//! A start cannot tell a wrong clock from a long downtime. So the server keeps serving in both cases, and
//! only its deletions wait. Limits on size always apply.

use serde::{Deserialize, Serialize};

use crate::series::{Tier, row_key};
use crate::store::keys::meta_key;
use crate::store::{ReadError, Store, Write};
use crate::time::Timestamp;

/// The largest step of the clock that is trusted at once, in milliseconds.
pub const STEP_MS_MAX: u64 = 24 * 3_600_000;
/// The running time after which a larger step is trusted, in milliseconds.
pub const HOLD_MS: u64 = 24 * 3_600_000;
/// How far the stored horizon may lag, in milliseconds.
const STORE_INTERVAL_MS: u64 = 15 * 60_000;
const KEY: &str = "horizon";

/// Whether a stored time is so far after `now` that the clock must have been wrong.
pub fn is_misdated(at: Timestamp, now: Timestamp) -> bool {
    at.since_ms(now) > STEP_MS_MAX
}

/// The effects of time that are suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hold {
    /// None.
    #[default]
    Off,
    /// Deletions by age. Expiries and deadlines still pass, because programs use them as timers.
    Deletions,
    /// Expiries and deadlines too.
    PausedCopy,
}

impl Hold {
    /// Whether deletions by age are suspended.
    pub fn is_on(self) -> bool {
        self != Hold::Off
    }
}

/// The time up to which a namespace may destroy data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// The last time that was trusted, or the time at which a copy was paused.
    pub at: Timestamp,
    /// The effects of time that are suspended.
    pub hold: Hold,
    /// How long servers have run since the clock has jumped, in milliseconds.
    pub held_ms: u64,
}

impl Horizon {
    /// Returns a horizon that trusts the time `at`.
    pub fn new(at: Timestamp) -> Horizon {
        Horizon { at, ..Horizon::default() }
    }

    /// Returns the horizon after the server has run for `elapsed_ms`, and the clock shows `wall`.
    #[must_use]
    pub fn advanced(self, wall: Timestamp, elapsed_ms: u64) -> Horizon {
        let held_ms = self.held_ms.saturating_add(elapsed_ms);
        match self.hold {
            Hold::PausedCopy => self,
            _ if held_ms >= HOLD_MS || wall.since_ms(self.at.plus_ms(held_ms)) <= STEP_MS_MAX => {
                Horizon::new(wall)
            }
            _ => Horizon { at: self.at, hold: Hold::Deletions, held_ms },
        }
    }

    /// Returns the time from which ages are measured: `wall`, or during a hold one at which nothing is old.
    pub fn limit(self, wall: Timestamp) -> Timestamp {
        if self.hold.is_on() { Timestamp(0) } else { wall }
    }

    /// Whether this horizon differs enough from the stored one to replace it.
    pub fn outdates(self, stored: Horizon) -> bool {
        let moved_ms = self.at.0.abs_diff(stored.at.0).max(self.held_ms.abs_diff(stored.held_ms));
        self.hold != stored.hold || moved_ms >= STORE_INTERVAL_MS
    }

    /// Reads the stored horizon.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn read(store: &dyn Store) -> Result<Option<Horizon>, ReadError> {
        let read = store.get(&meta_key(KEY))?.map(|json| serde_json::from_slice(&json)).transpose();
        read.map_err(|error| ReadError::Damaged(format!("the horizon cannot be read: {error}")))
    }

    /// Derives the horizon of an older version's store from the last row of its series.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn of_series(store: &dyn Store) -> Result<Option<Horizon>, ReadError> {
        let (tier, mut last) = (Tier::STORED[0], None);
        store.scan_keys(&row_key(tier, Timestamp(0)), &row_key(tier, Timestamp::MAX), &mut |key| {
            last = Tier::time_of(key);
            true
        })?;
        Ok(last.map(Horizon::new))
    }

    /// Returns the write that stores this horizon.
    #[must_use]
    pub fn write(self) -> Write {
        // Serialising plain data cannot fail.
        Write::Put { key: meta_key(KEY), value: serde_json::to_vec(&self).unwrap_or_default().into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000);

    #[test]
    fn step_of_more_than_a_day_holds_deletions_for_a_day_of_running_time() {
        let ahead = NOW.plus_ms(STEP_MS_MAX + 1);
        assert_eq!(Horizon::new(NOW).advanced(NOW.plus_ms(STEP_MS_MAX), 0).hold, Hold::Off);
        let held = Horizon::new(NOW).advanced(ahead, 0).advanced(ahead.plus_ms(HOLD_MS - 1), HOLD_MS - 1);
        assert_eq!((held.hold, held.at), (Hold::Deletions, NOW));
        assert_eq!(held.advanced(ahead.plus_ms(9 * HOLD_MS), 0), held, "downtime does not count");
        for (wall, elapsed_ms) in [(ahead.plus_ms(HOLD_MS), 1), (NOW.plus_ms(HOLD_MS), 0)] {
            assert_eq!(held.advanced(wall, elapsed_ms), Horizon::new(wall));
        }
    }

    #[test]
    fn paused_copy_is_never_released_by_time() {
        let paused = Horizon { hold: Hold::PausedCopy, ..Horizon::new(NOW) };
        assert_eq!(paused.advanced(NOW, 2 * HOLD_MS), paused);
    }
}
