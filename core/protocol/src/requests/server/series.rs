//! Defines the request for the history of the queues, and its response.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::id::QueueName;
use crate::requests::FailureId;
use crate::time::Timestamp;

/// Selects a part of the history. The default is all queues over the default range.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SeriesQuery {
    /// Selects only this queue.
    pub queue: Option<QueueName>,
    /// Selects only the attempts of this kind. The enqueued and the ready jobs are not counted by kind, and
    /// are then 0.
    pub kind: Option<String>,
    /// Selects only the attempts that failed for this cause.
    pub failure: Option<FailureId>,
    /// The length of the range up to now, in milliseconds. At most 30 days. Defaults to one hour, or to the
    /// time since the server started if that is less than ten minutes.
    pub range_ms: Option<u64>,
    /// Whether to sum the period before the range too. Defaults to `false`.
    pub compare: bool,
}

/// The history of the selected attempts and jobs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Series))]
pub struct SeriesView {
    /// The start of the range.
    pub from: Timestamp,
    /// The length of the range in milliseconds, rounded up to whole steps.
    pub range_ms: u64,
    /// The length of a step in milliseconds: 5 seconds, 1 minute, 15 minutes or 4 hours.
    pub step_ms: u64,
    /// One point for each step, oldest first. Steps in which no server was running are missing.
    pub points: Vec<SeriesPoint>,
    /// The whole range as one point.
    pub total: SeriesPoint,
    /// The period of the same length before the range, if it was asked for and is known.
    pub previous: Option<SeriesPoint>,
    /// The 500 kinds with the most attempts, most first.
    pub kinds: Vec<KindSeries>,
    /// The 500 queues with the most attempts, most first.
    pub queues: Vec<QueueTrend>,
    /// The 500 most frequent causes of failed attempts, most first.
    pub failures: Vec<FailureSeries>,
    /// The newest 100 annotations in the range, oldest first.
    pub annotations: Vec<Annotation>,
}

/// The figures of one interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SeriesPoint {
    /// The start of the interval.
    pub at: Timestamp,
    /// The number of seconds of the interval in which a server was running. Divide a count by it to get a
    /// rate.
    pub seconds: u64,
    /// The number of jobs that were enqueued.
    pub enqueued: u64,
    /// The number of attempts that succeeded.
    pub succeeded: u64,
    /// The number of attempts that failed or lost their worker.
    pub failed: u64,
    /// The average number of ready jobs.
    pub ready: u64,
    /// The longest time that a ready job had been waiting, in milliseconds.
    pub oldest_wait_ms: u64,
    /// How long jobs were ready before the attempts that ended in the interval, if there were any.
    pub wait: Option<Percentiles>,
    /// How long these attempts ran.
    pub run: Option<Percentiles>,
}

impl SeriesPoint {
    /// Converts one of the point's counts to a rate per second.
    pub fn rate(&self, count: u64) -> f64 {
        count as f64 / self.seconds.max(1) as f64
    }

    /// Returns the share of the attempts that failed, from 0 to 1, or `None` if there were no attempts.
    pub fn failed_share(&self) -> Option<f64> {
        let attempts = self.succeeded.saturating_add(self.failed);
        (attempts > 0).then(|| self.failed as f64 / attempts as f64)
    }
}

/// Percentiles of durations. They are estimated from buckets, each up to twice as long as the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Percentiles {
    /// The median in milliseconds.
    pub p50_ms: u64,
    /// The 95th percentile in milliseconds.
    pub p95_ms: u64,
    /// The 99th percentile in milliseconds.
    pub p99_ms: u64,
}

/// The attempts of one kind of job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KindSeries {
    /// The kind, or `*other` for the sum of the rarest kinds.
    pub kind: String,
    /// The attempts in the whole range.
    pub total: SeriesPoint,
}

/// The throughput of one queue over up to 30 equal parts of the range, oldest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueTrend {
    /// The queue.
    pub queue: QueueName,
    /// Succeeded attempts per second.
    pub succeeded: Vec<f64>,
    /// Failed attempts per second.
    pub failed: Vec<f64>,
}

/// The attempts that failed for one cause.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FailureSeries {
    /// The id of the cause.
    pub id: FailureId,
    /// The kind of the jobs.
    pub kind: String,
    /// The error without its variable parts.
    pub error: String,
    /// Up to ten of the queues in which it occurred.
    pub queues: Vec<QueueName>,
    /// The number of failed attempts.
    pub attempts: u64,
    /// The start of the first interval in which it occurred.
    pub first_at: Timestamp,
    /// The start of the last interval in which it occurred.
    pub last_at: Timestamp,
    /// Failed attempts per second over up to 30 equal parts of the range, oldest first.
    pub trend: Vec<f64>,
}

/// An event that the charts mark, such as a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Annotation {
    /// When it happened.
    pub at: Timestamp,
    /// What happened.
    pub text: String,
    /// The queue that it concerns, or null if it concerns all queues.
    pub queue: Option<QueueName>,
    /// Whether the server added it, for its own start or for a change by an operator.
    pub automatic: bool,
}
