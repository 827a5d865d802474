//! Defines the requests that are answered by a background scan of the jobs: searches and failures.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::failure::Cause;
use crate::id::QueueName;
use crate::job::{AttemptOutcome, JobState};
use crate::requests::schedules::HEADER_SCHEDULE;
use crate::requests::{FailureId, JobView, SeriesPoint, StateCounts};
use crate::time::Timestamp;

/// Asks for the number of jobs that match a filter, and for the newest of them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SummaryQuery {
    /// The [filter](crate::filter). An empty filter matches all jobs.
    pub filter: String,
    /// The value of [`JobSummary::next`] from the previous page.
    pub cursor: Option<String>,
    /// Whether to leave out exclusive, auto-delete and expiring queues. Defaults to `false`.
    pub skip_temporary: bool,
    /// How long to wait for the scan, in milliseconds. At most [`crate::limits::WAIT_MS_MAX`]. Defaults to
    /// 2,000.
    pub within_ms: Option<u64>,
}

impl SummaryQuery {
    /// Returns the query for the jobs of `filter` that `act` takes and a workflow still needs.
    pub fn needed_by_workflows(filter: &str, act: crate::requests::BulkAct) -> SummaryQuery {
        SummaryQuery::unfinished_with(crate::job::header::WORKFLOW, filter, act)
    }

    /// Returns the query for the jobs of `filter` that `act` takes and that may have started children.
    pub fn with_steps(filter: &str, act: crate::requests::BulkAct) -> SummaryQuery {
        SummaryQuery::unfinished_with(crate::job::header::STEPS, filter, act)
    }

    fn unfinished_with(header: &str, filter: &str, act: crate::requests::BulkAct) -> SummaryQuery {
        let dead = if act.touches(crate::job::JobState::Dead) { "" } else { ",dead" };
        let filter = format!("{filter} header.{header}:* -state:succeeded,cancelled,expired{dead}");
        SummaryQuery { filter, ..SummaryQuery::default() }
    }
}

/// The progress of a scan. It continues in the background for as long as the same request is repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScanProgress {
    /// Whether all jobs were scanned. If not, the counts are too low; repeat the request.
    pub complete: bool,
    /// The number of jobs that were scanned.
    pub scanned: u64,
    /// The number of jobs to scan.
    pub total: u64,
    /// When the scan started. The result of a long scan is reused for ten times its duration.
    pub started_at: Timestamp,
}

/// The jobs that match a filter.
#[derive(Debug, Clone, PartialEq, Default, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobSummary {
    /// The number of matching jobs in each state.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, u64>))]
    pub counts: StateCounts,
    /// Up to 50 jobs, starting with the one that ended, ran or was enqueued most recently.
    pub jobs: Vec<JobView>,
    /// The cursor for older jobs, or null if there are none.
    pub next: Option<String>,
    /// How far the scan has come.
    pub scan: ScanProgress,
}

impl JobSummary {
    /// Returns the number of jobs in each state to which `act` applies, or nothing while the scan goes on.
    pub fn touched_by(&self, act: crate::requests::BulkAct) -> Vec<(JobState, u64)> {
        let counts = self.counts.iter().map(|(state, count)| (*state, *count));
        counts.filter(|(state, count)| self.scan.complete && *count > 0 && act.touches(*state)).collect()
    }
}

/// Asks for the causes for which jobs have failed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FailureQuery {
    /// Selects only this failure, and adds its newest jobs.
    #[serde(skip)]
    pub id: Option<FailureId>,
    /// Selects only this queue.
    pub queue: Option<QueueName>,
    /// The range in which attempts are counted; see
    /// [`SeriesQuery::range_ms`](crate::requests::SeriesQuery::range_ms).
    pub range_ms: Option<u64>,
    /// See [`SummaryQuery::within_ms`].
    pub within_ms: Option<u64>,
}

/// The causes for which jobs have failed.
#[derive(Debug, Clone, PartialEq, Default, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FailureList {
    /// The failures that have dead or retrying jobs, or attempts in the range. Those with the most jobs come
    /// first.
    pub failures: Vec<FailureView>,
    /// The number of dead and retrying jobs whose failures are not listed, because there are more than 1,000.
    pub unlisted_jobs: u64,
    /// The range in which attempts were counted, in milliseconds.
    pub range_ms: u64,
    /// All attempts in the range.
    pub total: SeriesPoint,
    /// All attempts in the period before the range, if it is known.
    pub previous: Option<SeriesPoint>,
    /// How far the count of dead and retrying jobs has come.
    pub scan: ScanProgress,
}

/// One cause for which jobs of one kind have failed.
#[derive(Debug, Clone, PartialEq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Failure))]
pub struct FailureView {
    /// The id. The filter term `failure:ID` selects the jobs.
    pub id: FailureId,
    /// The kind of the jobs.
    pub kind: String,
    /// The error, with `#` and `'…'` in place of its variable parts.
    pub error: String,
    /// Up to ten of the queues in which it occurred.
    pub queues: Vec<QueueName>,
    /// The number of dead jobs whose last error has this cause.
    pub dead: u64,
    /// The number of such jobs that wait for a retry.
    pub retrying: u64,
    /// The number of failed attempts in the range.
    pub attempts: u64,
    /// Failed attempts per second over up to 30 equal parts of the range, oldest first. Empty without
    /// attempts.
    pub trend: Vec<f64>,
    /// When it last occurred.
    pub last_at: Timestamp,
    /// Whether it occurred in the last hour, but not in the day before.
    pub new: bool,
    /// The ten dead or retrying jobs that failed most recently. Empty in a list of failures.
    pub jobs: Vec<JobView>,
}

impl FailureView {
    /// The maximum length of [`queues`](FailureView::queues).
    pub const QUEUES_MAX: usize = 10;
}

impl JobView {
    /// Returns the error of the last attempt that failed or lost its worker. For a dead job without such an
    /// attempt, returns the reason for its state.
    pub fn last_error(&self) -> Option<&str> {
        let has_failed = |outcome| matches!(outcome, Some(AttemptOutcome::Failed | AttemptOutcome::Lost));
        let failed = self.attempts.iter().rev().find(|attempt| has_failed(attempt.outcome));
        let reason = (self.state == JobState::Dead).then_some(self.reason.as_str());
        failed.map(|attempt| attempt.error.as_str()).or(reason)
    }
}

impl Cause {
    /// Returns the cause of a job's [last error](JobView::last_error), or `None` if the job has never failed.
    pub fn of(job: &JobView) -> Option<Cause> {
        job.last_error().map(|error| Cause::new(&job.kind, error).in_schedule(job.header(HEADER_SCHEDULE)))
    }
}
