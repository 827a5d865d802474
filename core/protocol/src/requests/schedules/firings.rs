//! Defines the list of a schedule's firings.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::id::JobId;
use crate::names::named_enum;
use crate::requests::schedules::Run;
use crate::time::Timestamp;

named_enum! {
    /// What a schedule did at one of its times.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Deserialize)]
    pub enum FiringOutcome {
        /// The schedule enqueued a job, published a message or started a workflow.
        Fired = "fired",
        /// The schedule started nothing.
        Skipped = "skipped",
    }
}

named_enum! {
    /// Why a schedule skipped a time.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Deserialize)]
    pub enum SkipReason {
        /// The last job or workflow had not ended.
        Overlap = "overlap",
        /// Another job held the unique key, or another workflow had the name.
        Unique = "unique",
        /// No server was running, or the schedule could not fire in time.
        Missed = "missed",
        /// The schedule was paused.
        Paused = "paused",
        /// The job alone exceeded the length limit of its queue.
        TooLarge = "too_large",
    }
}

/// One firing, or consecutive times that were skipped for the same reason.
// This is also the stored form of a line.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FiringLine {
    /// The scheduled time, or the first of the skipped times.
    pub nominal: Timestamp,
    /// The last of the skipped times. It equals `nominal` if the line has one time.
    pub last_nominal: Timestamp,
    /// The number of times. Of a cron expression, at most 10,000 are counted for one pause or outage.
    pub count: u64,
    /// When the schedule fired or skipped.
    pub at: Timestamp,
    /// `fired` or `skipped`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub outcome: FiringOutcome,
    /// Why the times were skipped: `overlap`, `unique`, `missed`, `paused` or `too_large`.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub reason: Option<SkipReason>,
    /// Whether a user triggered the firing.
    pub manual: bool,
    /// The job that was enqueued, or the job because of which the last time was skipped.
    pub job: Option<JobId>,
    /// The workflow that was started, or the workflow because of which the last time was skipped.
    pub workflow: Option<String>,
}

impl FiringLine {
    /// Describes a firing, or the times that were skipped for `reason`.
    pub fn new(
        nominal: Timestamp,
        at: Timestamp,
        reason: Option<SkipReason>,
        run: Option<&Run>,
    ) -> FiringLine {
        let (job, workflow) = match run {
            Some(Run::Job { id, .. }) => (Some(*id), None),
            Some(Run::Workflow(name)) => (None, Some(name.clone())),
            None => (None, None),
        };
        let outcome = if reason.is_some() { FiringOutcome::Skipped } else { FiringOutcome::Fired };
        FiringLine {
            nominal,
            last_nominal: nominal,
            count: 1,
            at,
            outcome,
            reason,
            manual: false,
            job,
            workflow,
        }
    }
}

/// The latest firings of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FiringList {
    /// When the schedule was created. Its interval is counted from this time, unless it has `from`.
    pub created_at: Timestamp,
    /// The time that waits for the end of the last job or workflow.
    pub waiting: Option<Timestamp>,
    /// Up to 200 lines, newest first.
    pub firings: Vec<FiringLine>,
}
