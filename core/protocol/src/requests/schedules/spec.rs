//! Defines a schedule as a client submits it.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::ScheduleOptions;
use crate::id::QueueName;
use crate::job::JobSpec;
use crate::requests::{ApiError, ErrorCode};

/// The policy for scheduled times that passed while no server was running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatchUp {
    /// Fires once, for the latest missed time, unless [`catch_up_max`](ScheduleOptions::catch_up_max)
    /// asks for more.
    #[default]
    Latest,
    /// Skips all missed times.
    Skip,
}

/// When a schedule fires.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum When {
    /// A cron expression of five, six or seven fields, or a macro such as `@daily`, in the schedule's time
    /// zone.
    Cron(String),
    /// An interval in milliseconds, counted from the schedule's creation; at least 1,000.
    EveryMs(u64),
}

/// A schedule as configured by the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScheduleSpec {
    /// The schedule's name: 1 to [`crate::limits::SCHEDULE_NAME_BYTES_MAX`] bytes, with the same characters
    /// as a queue name.
    pub name: String,
    /// When the schedule fires.
    #[serde(flatten)]
    pub when: When,
    /// IANA time zone of the cron expression. Defaults to `UTC`.
    pub zone: String,
    /// The policy for missed times. Defaults to [`CatchUp::Latest`].
    pub catch_up: CatchUp,
    /// The queue into which jobs are enqueued. If the schedule publishes messages instead, the queue only
    /// determines which callers may see the schedule.
    pub queue: QueueName,
    /// The job to enqueue, or to publish if it [has a destination](JobSpec::destination). Its id is derived
    /// from schedule and nominal time, and `run_at` is ignored.
    #[serde(skip)]
    pub job: JobSpec,
    /// The overlap, the spread, the first and last time, and whether the job stands for a workflow.
    #[serde(skip)]
    pub options: ScheduleOptions,
}

/// Why a schedule is invalid, as a sentence for the caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSchedule {
    /// The name is invalid.
    #[error("{0}")]
    Name(String),
    /// The cron expression as a whole is invalid.
    #[error("{0}")]
    Expression(String),
    /// A field of the cron expression is invalid.
    #[error("{field} field {text:?}: {problem}")]
    Field {
        /// The name of the field.
        field: &'static str,
        /// The text of the field, truncated if it is long.
        text: String,
        /// A message that describes the mistake and the allowed values.
        problem: String,
    },
    /// The interval is invalid or out of range.
    #[error("{0}")]
    Every(String),
    /// The time zone does not exist.
    #[error("there is no time zone {name:?} in the IANA database{hint}")]
    Zone {
        /// The given name, truncated.
        name: String,
        /// A suggestion that is appended to the message, or an empty string.
        hint: String,
    },
    /// The expression never matches.
    #[error("the schedule never fires: no day up to the year 2100 matches it")]
    Never,
    /// The job is invalid.
    #[error("invalid job in the schedule: {0}")]
    Job(String),
    /// One of the [options](ScheduleOptions) is invalid, or does not fit the job.
    #[error("{0}")]
    Options(String),
}

impl From<BadSchedule> for ApiError {
    fn from(bad: BadSchedule) -> ApiError {
        ApiError::new(ErrorCode::Invalid, bad.to_string())
    }
}
