//! Converts a [`Response`] into the value that it contains, for callers that know which variant to expect. If
//! the variant is a different one, the response is returned as the error.

use super::{
    AccessTokenView, Alert, AuditPage, BackupPart, BackupView, BatchAdded, BindingView, BulkView,
    ClusterView, ConnectionView, CreatedAccessToken, Enqueued, ExchangeView, FailureList, FiringList,
    GroupsView, JobPage, JobSummary, JobView, LengthView, NamespaceView, NodeResults, OutboxView, Overview,
    Published, QueueEvents, QueueLimitsView, QueueRoutingView, QueueStatus, QueueView, Response,
    RetentionView, ScheduleView, SeriesView, SignalSent, StepPage, StepView, WorkerView, WorkflowPage,
    WorkflowStarted, WorkflowView,
};

macro_rules! values {
    ($($value:ty = $variant:ident;)+) => {
        $(impl TryFrom<Response> for $value {
            type Error = Response;

            fn try_from(response: Response) -> Result<$value, Response> {
                if let Response::$variant(value) = response { Ok(value) } else { Err(response) }
            }
        })+
    };
}

values! {
    Vec<Enqueued> = Enqueued;
    Box<JobView> = Job;
    JobPage = Jobs;
    Vec<QueueView> = Queues;
    Vec<WorkerView> = Workers;
    Box<Overview> = Overview;
    Box<ScheduleView> = Schedule;
    Vec<ScheduleView> = Schedules;
    Box<BulkView> = Bulk;
    Vec<BulkView> = Bulks;
    Box<CreatedAccessToken> = TokenMade;
    Vec<AccessTokenView> = Tokens;
    AuditPage = Audit;
    BackupView = Backup;
    BackupPart = BackupPart;
    Box<ClusterView> = Cluster;
    Published = Published;
    Vec<ExchangeView> = Exchanges;
    Vec<BindingView> = Bindings;
    QueueLimitsView = QueueLimits;
    LengthView = QueueLength;
    QueueEvents = QueueEvents;
    GroupsView = Groups;
    Box<QueueRoutingView> = QueueRouting;
    Vec<OutboxView> = Outboxes;
    Box<RetentionView> = Retention;
    Box<NamespaceView> = Namespace;
    Vec<NamespaceView> = Namespaces;
    Box<QueueStatus> = Queue;
    Box<JobSummary> = Summary;
    Box<FailureList> = Failures;
    Box<SeriesView> = Series;
    Vec<Alert> = Alerts;
    Vec<ConnectionView> = Connections;
    WorkflowStarted = WorkflowStarted;
    Box<WorkflowView> = Workflow;
    WorkflowPage = Workflows;
    NodeResults = NodeResults;
    BatchAdded = BatchAdded;
    Box<StepView> = Step;
    StepPage = Steps;
    SignalSent = SignalSent;
    FiringList = Firings;
    Vec<super::Declared> = Declared;
    super::PublishedMany = PublishedMany;
    Box<super::StreamView> = Stream;
    Vec<super::StreamView> = Streams;
    super::StreamPage = StreamPage;
    Box<super::StreamConsumer> = StreamConsumer;
    Box<super::SettingsView> = QueueSettings;
    Box<super::QueueDefaults> = QueueDefaults;
    Box<super::Usage> = Usage;
    super::WorkflowCounts = WorkflowCounts;
    super::IncarnationPage = IncarnationPage;
    super::DeletionCount = DeletionCount;
    Vec<String> = Names;
}

/// Extracts the number of changed objects from [`Response::Done`].
impl TryFrom<Response> for u64 {
    type Error = Response;

    fn try_from(response: Response) -> Result<u64, Response> {
        if let Response::Done { count } = response { Ok(count) } else { Err(response) }
    }
}
