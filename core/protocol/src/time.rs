//! Points in time as plain numbers. Nothing here reads a clock; callers pass in [`Now`].

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// A wall-clock instant in milliseconds since the Unix epoch, UTC. For `run_at`, schedules and history.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The latest representable instant; used as "never".
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// This instant plus `ms` milliseconds, saturating.
    #[must_use]
    pub fn plus_ms(self, ms: u64) -> Timestamp {
        Timestamp(self.0.saturating_add(ms))
    }

    /// Milliseconds from `earlier` to this instant, zero when the clock went backwards.
    pub fn since_ms(self, earlier: Timestamp) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// The instant as a `chrono` UTC time, for printing and cron arithmetic; `None` beyond chrono's range.
    pub fn to_utc(self) -> Option<chrono::DateTime<chrono::Utc>> {
        chrono::DateTime::from_timestamp_millis(i64::try_from(self.0).ok()?)
    }

    /// RFC 3339 with milliseconds, as the API prints it; `"-"` beyond the calendar's range.
    pub fn to_rfc3339(self) -> String {
        self.to_utc()
            .map_or_else(|| "-".to_owned(), |t| t.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
    }
}

/// Converts a timestamp for functions that take a `SystemTime`, such as the clients' `run_at`.
impl From<Timestamp> for SystemTime {
    fn from(at: Timestamp) -> SystemTime {
        // Later times are clamped to this value, which is within the range of `SystemTime` on every platform.
        const LAST_MS: u64 = 6_000_000_000_000_000;
        UNIX_EPOCH + Duration::from_millis(at.0.min(LAST_MS))
    }
}

/// A monotonic time in milliseconds since the start of the process. Used for leases, which must not depend on
/// changes of the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Mono(pub u64);

impl Mono {
    /// This instant plus `ms` milliseconds, saturating.
    #[must_use]
    pub fn plus_ms(self, ms: u64) -> Mono {
        Mono(self.0.saturating_add(ms))
    }
}

/// The wall-clock and monotonic time, which the caller reads once for each message that it handles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// The wall clock. Within a process it ignores small backward steps but follows large corrections.
    pub wall: Timestamp,
    /// Monotonic clock.
    pub mono: Mono,
}

/// A duration as whole milliseconds, saturating at `u64::MAX`.
pub fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}
