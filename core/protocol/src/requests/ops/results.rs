//! The table of results. A row has the variant of [`Response`], its type, and the number of its
//! [frame](super::encoding) if it travels in binary form.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};

use super::encoding::{JSON_FRAME, raw_json, to_json};
use super::*;
use crate::requests::*;

/// Positions in [`WaitJobs`], each with the ended job or the reason why it cannot be awaited.
pub type EndedJobs = Vec<(u32, Result<Box<JobView>, ApiError>)>;

results! {
    Enqueued(Vec<EnqueueOutcome>) frame 0;
    Job(Box<JobView>) frame 1;
    Jobs(JobPage) frame 2;
    Done(Done) frame 3;
    Queues(Vec<QueueView>);
    // JSON shows only the beginning of a worker's id.
    Workers(Vec<WorkerView>) frame 5;
    Overview(Box<Overview>);
    Schedule(Box<ScheduleView>) frame 7;
    Schedules(Vec<ScheduleView>) frame 8;
    Bulk(Box<BulkView>);
    Bulks(Vec<BulkView>);
    TokenMade(Box<CreatedAccessToken>);
    Token(Box<AccessTokenView>);
    Tokens(Vec<AccessTokenView>);
    Audit(AuditPage);
    Cluster(Box<ClusterView>);
    Published(Published) frame 15;
    Exchanges(Vec<ExchangeView>);
    Bindings(Vec<BindingView>);
    Groups(GroupsView);
    QueueRouting(Box<QueueRoutingView>);
    Outboxes(Vec<OutboxView>);
    Backup(BackupView);
    BackupPart(BackupPart) frame 26;
    Namespace(Box<NamespaceView>);
    Namespaces(Vec<NamespaceView>);
    Queue(Box<QueueStatus>);
    Summary(Box<JobSummary>) frame 30;
    Failures(Box<FailureList>) frame 31;
    Series(Box<SeriesView>);
    Connections(Vec<ConnectionView>);
    WorkflowStarted(WorkflowStarted) frame 35;
    Workflow(Box<WorkflowView>);
    Workflows(WorkflowPage);
    NodeResults(NodeResults) frame 38;
    BatchAdded(BatchAdded) frame 39;
    Steps(StepPage) frame 41;
    SignalSent(SignalSent);
    Fired(Enqueued);
    Firings(FiringList);
    Declared(Vec<Declared>) frame 44;
    PublishedMany(PublishedMany) frame 45;
    Stream(Box<StreamView>);
    Streams(Vec<StreamView>);
    StreamPage(StreamPage) frame 54;
    StreamConsumer(Box<StreamConsumer>);
    QueueSettings(Box<SettingsReport>);
    QueueDefaults(Box<QueueDefaults>);
    Usage(Box<Usage>);
    WorkflowCounts(WorkflowCounts);
    DeletionCount(DeletionCount);
    Names(Vec<String>);
    EndedJobs(EndedJobs) frame 57;
    ReturnedLetters(ReturnedLetters);
    StepSaved(StepSaved);
    Accepted(Accepted);
    EndedWaits(Box<EndedWaits>);
    FailuresReset(FailuresReset);
    ServerTime(ServerTime);
    OutputPages(OutputPages);
    AlertStatus(Box<AlertStatus>);
    RunList(RunList);
    LastRuns(LastRuns);
    LimitedWorkers(LimitedWorkers);
    Demand(Demand);
    HeldData(Box<HeldData>);
    JobWoken(JobWoken);
    QueueDeclared(QueueDeclared);
    StoreStatus(StoreStatus);
    Erasure(Box<Erasure>);
    Erasures(Vec<Erasure>);
    ErasureCounts(ErasureCounts);
    Budget(Box<BudgetView>);
    Budgets(Vec<BudgetView>);
    Drawn(Box<Drawn>);
}
