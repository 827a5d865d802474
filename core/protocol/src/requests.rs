//! Defines the requests and responses that the native protocol, the HTTP API, the dashboard and the CLI
//! share.
//!
//! JSON keys of the HTTP API are the serde names of these types. Times in JSON are milliseconds since the
//! epoch.

pub mod body;
mod deletion;
mod errors;
mod http_workers;
pub mod jobs;
pub mod leases;
#[cfg(feature = "openapi")]
mod openapi;
pub mod ops;
pub mod queues;
mod routing;
pub mod schedules;
mod server;
mod view;
mod workflows;

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

pub use deletion::{Deletion, DeletionCount};
pub use errors::{ApiError, ErrorCode, ErrorEffect, ErrorMeaning, ErrorReason, RetryAdvice, TooLate};
pub use http_workers::{
    Crash, FetchJobs, Fetched, HeldLease, HttpWorkerInfo, LeaseStatus, Leave, RenewLeases, Renewed,
    ReportOutcomes, ReportProgress, Timeouts, WorkCall, WorkRequest, WorkResponse, worker_from_text,
    worker_to_text,
};
pub use jobs::bulk::{BulkAct, BulkSpec, BulkState, BulkView};
pub use jobs::copy::{JobChanges, JobCopyRequest};
pub use jobs::erasure::{Erasure, ErasureCounts, ErasureState};
pub use jobs::outcome::{Comparison, EnqueueOutcome};
pub use jobs::show::{preview, show, suspended_at};
pub use jobs::steps::{Forgotten, SignalSent, StepKind, StepPage, StepState, StepView};
pub use jobs::summary::{FailureList, FailureQuery, FailureView, JobSummary, ScanProgress, SummaryQuery};
pub use jobs::update::JobUpdate;
pub use jobs::waiting::WaitingFor;
pub use ops::{Request, Response};
pub use queues::group_setting::GroupSetting;
pub use queues::length_limits::{LengthLimit, LengthLimits, LengthView, QueueFull};
pub use queues::limits::{
    GroupLimits, GroupLimitsView, GroupView, GroupsView, KindView, QueueLimits, QueueLimitsView, StartRate,
    WEIGHT_MAX, validate_path,
};
pub use queues::retention::{Retention, RetentionChange, RetentionView};
pub use queues::setting_sources::DeclaredSettings;
pub use queues::setting_sources::{SettingSource, SourcedSetting};
pub use queues::settings::{
    HookChanges, QueueDefaults, QueueDefaultsChange, RetentionSettings, SettingsChange, SettingsReport,
    SettingsView,
};
pub use routing::declarations::{DECLARATIONS_MAX, Declaration, Declared};
pub use routing::messages::{
    Binding, BindingView, EVENTS_EXCHANGE, ExchangeKind, ExchangeView, Publish, Published, QueueEvents,
    QueueRoutingView, ROUTING_KEY_BYTES_MAX, Subscribe, TOPIC_EXCHANGE, topic_matches,
};
pub use routing::streams::{
    PublishMany, PublishedMany, ReadStream, StreamChange, StreamConsumer, StreamLimits, StreamMessage,
    StreamPage, StreamStart, StreamView, SubscribeToStream,
};
pub use schedules::firings::{FiringLine, FiringList, FiringOutcome, SkipReason};
pub use server::backup::{BackupPart, BackupStatus, BackupView, RestoreRecords, StartRestore};
pub use server::choice::{choose_namespace, no_namespace};
pub use server::cluster::{CLOCK_SKEW_MS_MIN, ClusterNode, ClusterView, MoveView, NodeState, ShardView};
pub use server::namespaces::{NamespaceChange, NamespaceFigures, NamespaceView};
pub use server::outbox::{OutboxView, RefusedRow};
pub use server::series::{
    Annotation, FailureSeries, KindSeries, Percentiles, QueueTrend, SeriesPoint, SeriesQuery, SeriesView,
};
pub use server::status::{Alert, AlertCode, ConnectionView, QueueStatus};
pub use server::tokens::{AccessTokenSpec, AccessTokenView, AuditEntry, AuditPage, CreatedAccessToken};
pub use server::usage::{SizedQueue, Usage};
pub use view::{
    AttemptView, HistoryPoint, JobView, NodeView, Overview, PayloadJson, QueueView, ScheduleView, WorkerJob,
    WorkerView, base64,
};
pub use workflows::{
    BatchAdded, BatchAddition, BatchCounts, ChildrenFailed, Edge, EdgeKind, FailureCause, NodeRef,
    NodeResults, NodeSpec, NodeWork, ParentSpec, WorkflowCounts, WorkflowNode, WorkflowNodeState,
    WorkflowOptions, WorkflowPage, WorkflowParent, WorkflowQuery, WorkflowSpec, WorkflowStarted,
    WorkflowState, WorkflowSummary, WorkflowView,
};

pub use crate::failure::FailureId;
pub use crate::store::disk::DiskSpace;

use crate::id::{JobId, QueueName};
use crate::job::JobState;

/// Accepts JSON as other languages write it, with unpaired surrogates in strings and with whole numbers such
/// as `5.0`.
pub mod json {
    pub use crate::json::{Millis, millis, syntax, unescaped, whole, without_lone_surrogates};
}

/// Selects a page of jobs by queue, state and kind.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobQuery {
    /// Selects only jobs of this queue.
    pub queue: Option<QueueName>,
    /// Selects only jobs in this state. By default all states are listed, in the order of [`JobState::ALL`].
    pub state: Option<JobState>,
    /// Selects only jobs of this kind.
    pub kind: Option<String>,
    /// The value of [`JobPage::next`] from the previous page.
    pub cursor: Option<String>,
    /// The page size, from 1 to [`crate::limits::PAGE_MAX`]. Defaults to 50.
    pub limit: Option<u32>,
}

/// The result of enqueueing one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enqueued {
    /// Id of the job.
    pub id: JobId,
    /// Whether a job with this id or [unique key](crate::unique) was already known, so that no second job was
    /// created.
    pub duplicate: bool,
}

impl Enqueued {
    /// Clears the `duplicate` flag if it refers to `id`, which the client library generated itself. The
    /// server can only have seen such an id in an earlier try of the same request, so the job is not a real
    /// duplicate.
    #[must_use]
    pub fn for_generated(self, id: JobId) -> Enqueued {
        Enqueued { duplicate: self.duplicate && self.id != id, ..self }
    }
}

/// One page of jobs.
#[derive(Debug, Clone, PartialEq, Default, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobPage {
    /// The jobs.
    pub jobs: Vec<JobView>,
    /// The cursor for the next page, or `None` if this is the last page.
    pub next: Option<String>,
    /// The number of jobs that were scanned, including those that the filter excluded.
    pub scanned: u64,
}

/// Number of jobs by state.
pub type StateCounts = BTreeMap<JobState, u64>;
