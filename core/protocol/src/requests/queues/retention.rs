//! Defines how long a queue keeps its ended jobs, and the requests that change this.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use crate::job::JobState;
use crate::limits::{DELAY_MS_MAX, FINISHED_JOBS_DEFAULT};
use crate::quantity::{self, duration_text, size_text};
use crate::requests::{ApiError, ErrorCode};
use crate::time::millis;

/// How long a queue keeps its ended jobs on disk, and how much space they may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Retention {
    /// How long succeeded jobs are stored, in milliseconds. The default is a day, while there is
    /// room. With 0 they stay only in memory.
    pub succeeded_ms: Option<u64>,
    /// How long cancelled jobs are stored, in milliseconds. The default is a day, while there is
    /// room. With 0 they stay only in memory.
    pub cancelled_ms: Option<u64>,
    /// How long expired jobs are stored, in milliseconds. The default is a day, while there is
    /// room. With 0 they stay only in memory.
    pub expired_ms: Option<u64>,
    /// How long dead jobs are stored, in milliseconds. By default they stay until they are retried or
    /// deleted.
    pub dead_ms: Option<u64>,
    /// The total size of these jobs, in bytes, beyond which the oldest are deleted early. By default only the
    /// finished jobs without a time are limited, to 256 MiB.
    pub max_bytes: Option<u64>,
}

impl Retention {
    /// The states that can have a retention time.
    pub const STATES: [JobState; 4] =
        [JobState::Succeeded, JobState::Cancelled, JobState::Expired, JobState::Dead];

    /// Returns the retention time of jobs in `state` in milliseconds, or `None` if the default applies.
    #[inline]
    pub fn time_ms(&self, state: JobState) -> Option<u64> {
        match state {
            JobState::Succeeded => self.succeeded_ms,
            JobState::Cancelled => self.cancelled_ms,
            JobState::Expired => self.expired_ms,
            JobState::Dead => self.dead_ms,
            _ => None,
        }
    }

    /// Parses a retention time such as `7d` into milliseconds.
    ///
    /// # Errors
    /// A message that says what to write instead. A number without a unit is refused, because a user who
    /// means 90 days would lose all jobs that are older than 90 seconds.
    pub fn parse_time_ms(text: &str) -> Result<u64, String> {
        let time = quantity::duration(text).map_err(|why| format!("{why}; write 7d for a week"))?;
        with_unit(text, "7d, 12h or 30m").map(|()| millis(time))
    }

    /// Parses a size limit such as `10GiB` into bytes.
    ///
    /// # Errors
    /// A message that says what to write instead. A number without a unit is refused.
    pub fn parse_bytes(text: &str) -> Result<u64, String> {
        let bytes = quantity::size(text)?;
        with_unit(text, "10GiB, 500MiB or 4096B").map(|()| bytes)
    }
}

fn with_unit(text: &str, examples: &str) -> Result<(), String> {
    match text.contains(char::is_alphabetic) {
        true => Ok(()),
        false => Err(format!("the unit is missing; write it as {examples}")),
    }
}

/// The retention of a queue, and the stored jobs that it applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RetentionView {
    /// How many finished jobs without a retention time also stay in memory until a restart.
    pub finished_max: u32,
    /// The retention times and the size limit.
    #[serde(flatten)]
    pub retention: Retention,
    /// The number of stored jobs that the retention applies to. Dead jobs count only if `dead_ms` is set.
    pub jobs: u64,
    /// The size of these jobs in bytes, which `max_bytes` limits.
    pub bytes: u64,
}

/// A change to the retention of a queue. A setting that is left out stays as it is, and a setting without a
/// value (`null`) returns to its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RetentionChange {
    /// How many finished jobs without a retention time also stay in memory. Defaults to 1,000.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub finished_max: Option<Option<u32>>,
    /// How long succeeded jobs are stored, in milliseconds. The default is a day, while there is
    /// room. With 0 they stay only in memory.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub succeeded_ms: Option<Option<u64>>,
    /// How long cancelled jobs are stored, in milliseconds. The default is a day, while there is
    /// room. With 0 they stay only in memory.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub cancelled_ms: Option<Option<u64>>,
    /// How long expired jobs are stored, in milliseconds. The default is a day, while there is
    /// room. With 0 they stay only in memory.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub expired_ms: Option<Option<u64>>,
    /// How long dead jobs are stored, in milliseconds. By default they stay until they are retried or
    /// deleted.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub dead_ms: Option<Option<u64>>,
    /// The total size of these jobs, in bytes, beyond which the oldest are deleted early. By default only the
    /// finished jobs without a time are limited, to 256 MiB.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<Option<u64>>,
}

/// Deserialises a member that is present, so that `null` differs from an absent member.
pub(crate) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(value).map(Some)
}

impl RetentionChange {
    /// Sets how long succeeded jobs are stored. With `None` it is a day, while there is room.
    #[must_use]
    pub fn succeeded(self, time: impl Into<Option<Duration>>) -> RetentionChange {
        RetentionChange { succeeded_ms: Some(time.into().map(millis)), ..self }
    }

    /// Sets how long cancelled jobs are stored. With `None` it is a day, while there is room.
    #[must_use]
    pub fn cancelled(self, time: impl Into<Option<Duration>>) -> RetentionChange {
        RetentionChange { cancelled_ms: Some(time.into().map(millis)), ..self }
    }

    /// Sets how long expired jobs are stored. With `None` it is a day, while there is room.
    #[must_use]
    pub fn expired(self, time: impl Into<Option<Duration>>) -> RetentionChange {
        RetentionChange { expired_ms: Some(time.into().map(millis)), ..self }
    }

    /// Sets how long dead jobs are stored. With `None` they stay until they are retried or deleted.
    #[must_use]
    pub fn dead(self, time: impl Into<Option<Duration>>) -> RetentionChange {
        RetentionChange { dead_ms: Some(time.into().map(millis)), ..self }
    }

    /// Sets the size limit in bytes. `None` restores the default.
    #[must_use]
    pub fn max_bytes(self, bytes: impl Into<Option<u64>>) -> RetentionChange {
        RetentionChange { max_bytes: Some(bytes.into()), ..self }
    }

    /// Returns the retention that results from applying this change to `before`.
    pub fn apply_to(&self, before: Retention) -> Retention {
        Retention {
            succeeded_ms: self.succeeded_ms.unwrap_or(before.succeeded_ms),
            cancelled_ms: self.cancelled_ms.unwrap_or(before.cancelled_ms),
            expired_ms: self.expired_ms.unwrap_or(before.expired_ms),
            dead_ms: self.dead_ms.unwrap_or(before.dead_ms),
            max_bytes: self.max_bytes.unwrap_or(before.max_bytes),
        }
    }

    /// Returns whether the change has a time or a size limit.
    pub fn changes_stored_jobs(&self) -> bool {
        RetentionChange { finished_max: None, ..*self } != RetentionChange::default()
    }

    /// Returns the new number of finished jobs to keep in memory, if it changes.
    pub fn new_finished_max(&self) -> Option<u32> {
        self.finished_max.map(|max| max.unwrap_or(FINISHED_JOBS_DEFAULT))
    }

    /// Checks the new values.
    ///
    /// # Errors
    /// Returns `Invalid` for a time of more than ten years, and for 0 as the size or as the time of dead
    /// jobs, where it could mean either "never" or "for ever".
    pub fn validate(&self) -> Result<(), ApiError> {
        let refuse = |text: String| {
            let advice = "restore the default with `default` on the command line or null over HTTP";
            Err(ApiError::new(ErrorCode::Invalid, format!("{text}; {advice}")))
        };
        let new = self.apply_to(Retention::default());
        for state in Retention::STATES {
            let least = u64::from(state == JobState::Dead);
            if new.time_ms(state).is_some_and(|ms| !(least..=DELAY_MS_MAX).contains(&ms)) {
                return refuse(format!("the retention of {state} jobs must be from {least} ms to ten years"));
            }
        }
        match new.max_bytes {
            Some(0) => refuse("the size limit of a retention must be at least 1 byte".to_owned()),
            _ => Ok(()),
        }
    }
}

/// Lists the changed settings, as in `succeeded 7d, dead default`.
impl fmt::Display for RetentionChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |ms: Option<Option<u64>>| ms.map(|ms| ms.map(duration_text));
        let settings = [
            ("succeeded", time(self.succeeded_ms)),
            ("cancelled", time(self.cancelled_ms)),
            ("expired", time(self.expired_ms)),
            ("dead", time(self.dead_ms)),
            ("size limit", self.max_bytes.map(|bytes| bytes.map(size_text))),
            ("finished jobs in memory", self.finished_max.map(|max| max.map(|max| max.to_string()))),
        ];
        let changed = settings
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name} {}", value?.as_deref().unwrap_or("default"))))
            .collect::<Vec<_>>();
        if changed.is_empty() { f.write_str("no change") } else { f.write_str(&changed.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_member_is_unchanged_and_null_restores_the_default() {
        let before = Retention { succeeded_ms: Some(1), dead_ms: Some(2), ..Retention::default() };
        let json = r#"{"dead_ms":null,"max_bytes":2048}"#;
        let change: RetentionChange = serde_json::from_str(json).unwrap();
        assert_eq!(change.apply_to(before), Retention { dead_ms: None, max_bytes: Some(2048), ..before });
        assert_eq!(serde_json::to_string(&change).unwrap(), json);
        assert_eq!(change.to_string(), "dead default, size limit 2KiB");
    }

    #[test]
    fn zero_for_dead_jobs_and_more_than_ten_years_are_refused() {
        let none = RetentionChange::default();
        for wrong in [none.dead(Duration::ZERO), none.expired(Duration::MAX), none.max_bytes(0)] {
            assert_eq!(wrong.validate().unwrap_err().code, ErrorCode::Invalid, "{wrong}");
        }
        assert_eq!(none.succeeded(Duration::ZERO).validate(), Ok(()));
        assert_eq!(none.dead(None).succeeded(Duration::from_millis(DELAY_MS_MAX)).validate(), Ok(()));
    }

    #[test]
    fn times_and_sizes_need_a_unit() {
        assert_eq!(Retention::parse_time_ms(" 7 days\n"), Ok(604_800_000));
        assert_eq!(Retention::parse_bytes("10 gb"), Ok(10 << 30));
        assert!(Retention::parse_time_ms("90").unwrap_err().contains("unit is missing"));
        assert!(Retention::parse_bytes("10").unwrap_err().contains("unit is missing"));
    }

    proptest::proptest! {
        #[test]
        fn formatted_times_and_sizes_parse_to_the_same_value(number in 1..100_000_u64, scale in 0..5_usize) {
            let ms = number * [1, 1_000, 60_000, 3_600_000, 86_400_000][scale];
            proptest::prop_assert_eq!(Retention::parse_time_ms(&duration_text(ms)), Ok(ms));
            let bytes = number << (10 * scale);
            proptest::prop_assert_eq!(Retention::parse_bytes(&size_text(bytes)), Ok(bytes));
        }
    }
}
