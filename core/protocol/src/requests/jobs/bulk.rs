//! Defines bulk operations, which retry, cancel or delete all jobs that match a filter. An operation first
//! counts the jobs and then processes them at a limited rate. It can be watched and cancelled.

use serde::{Deserialize, Serialize};

use crate::job::JobState;
use crate::names::named_enum;
use crate::requests::JobView;
use crate::time::Timestamp;

named_enum! {
    /// The action that a bulk operation applies to each job.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
    pub enum BulkAct {
        /// Make the job ready immediately.
        Retry = "retry",
        /// Cancel the job. A running job is asked to stop.
        Cancel = "cancel",
        /// Delete the job with its history.
        Delete = "delete",
    }
}

impl BulkAct {
    /// Returns whether the action applies to a job in this state. For example, a ready job needs no retry.
    /// This also keeps the operation from running for ever on jobs that still match the filter after the
    /// action.
    pub fn touches(self, state: JobState) -> bool {
        match self {
            BulkAct::Retry => matches!(
                state,
                JobState::Dead
                    | JobState::Cancelled
                    | JobState::Expired
                    | JobState::Retrying
                    | JobState::Scheduled
            ),
            BulkAct::Cancel => !state.is_final(),
            BulkAct::Delete => state != JobState::Running,
        }
    }

    /// Returns whether an operation that started at `began` should process a job that matches its filter.
    ///
    /// Retry and delete operations skip jobs that have run since the operation started. Otherwise a job that
    /// fails again immediately would be retried for ever, and a job that has run in the meantime would be
    /// deleted unintentionally. A cancel operation includes such jobs, unless they have ended.
    pub fn wants(self, job: &JobView, began: Timestamp) -> bool {
        self.touches(job.state) && (self == BulkAct::Cancel || !job.has_run_since(began))
    }
}

/// A request to retry, cancel or delete all jobs that match a filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = NewBulk))]
pub struct BulkSpec {
    /// The action to apply to each job.
    #[cfg_attr(feature = "openapi", schema(value_type = String, pattern = "^(retry|cancel|delete)$"))]
    pub act: BulkAct,
    /// The filter that selects the jobs, such as `state:dead kind:mail`. It must not be empty. A retry
    /// takes only dead jobs, unless the filter names other states.
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub filter: String,
    /// A reason to show in the log and in the list of operations. Empty by default.
    #[serde(default)]
    pub reason: String,
    /// The maximum number of jobs per second. By default the operation runs as fast as the store allows.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub pace: Option<u32>,
    /// Whether to only count the jobs, without changing them. Defaults to `false`.
    #[serde(default)]
    pub dry_run: bool,
}

named_enum! {
    /// The state of a bulk operation.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
    pub enum BulkState {
        /// The operation is counting the matching jobs.
        Counting = "counting",
        /// The operation is processing the jobs.
        Running = "running",
        /// The operation has finished. A dry run finishes after counting.
        Done = "done",
        /// The operation was cancelled. The changes that it had already made remain.
        Cancelled = "cancelled",
        /// The operation failed.
        Failed = "failed",
    }
}

impl BulkState {
    /// Returns whether the operation has ended.
    pub fn is_over(self) -> bool {
        matches!(self, BulkState::Done | BulkState::Cancelled | BulkState::Failed)
    }
}

/// A bulk operation and its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Bulk))]
pub struct BulkView {
    /// The id of the operation.
    pub id: u64,
    /// The action that is applied to each job: `retry`, `cancel` or `delete`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub act: BulkAct,
    /// The filter that selects the jobs.
    pub filter: String,
    /// The reason that was given for the operation.
    pub reason: String,
    /// The maximum number of jobs per second, or `None` for no limit.
    pub pace: Option<u32>,
    /// Whether the operation only counts the jobs.
    pub dry_run: bool,
    /// `counting`, `running`, `done`, `cancelled` or `failed`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub state: BulkState,
    /// The number of jobs that were scanned while counting.
    pub scanned: u64,
    /// The number of jobs that matched the filter while counting.
    pub matched: u64,
    /// The number of jobs processed so far.
    pub done: u64,
    /// The number of jobs that were skipped because they had changed before the operation reached them.
    pub skipped: u64,
    /// The error message if the operation failed, and otherwise empty.
    pub error: String,
    /// When the operation started.
    pub started_at: Timestamp,
    /// When the operation ended, or `None` if it is still in progress.
    pub ended_at: Option<Timestamp>,
}
