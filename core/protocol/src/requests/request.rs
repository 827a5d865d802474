//! Defines [`Request`], the list of everything that a client can ask of the server.

use bincode::{Decode, Encode};

use super::{
    AccessTokenSpec, BatchAddition, Binding, BulkSpec, Declaration, ExchangeKind, FailureQuery, Forgotten,
    GroupLimits, JobAct, JobQuery, JobSearch, JobUpdate, LengthLimits, NamespaceChange, NodeRef, Publish,
    PublishMany, QueueEvents, QueueLimits, RetentionChange, SeriesQuery, StepKind, StreamChange, StreamRead,
    StreamStart, StreamSubscription, Subscribe, SummaryQuery, WorkflowOptions, WorkflowQuery, WorkflowSpec,
};
#[cfg(doc)]
use super::{ErrorCode, Response, TOPIC_EXCHANGE};
use crate::id::{JobId, QueueName};
use crate::job::{JobSpec, Payload};
use crate::namespace::NamespaceName;
use crate::requests::leases::LeaseRef;
use crate::requests::schedules::ScheduleSpec;
use crate::time::Timestamp;

/// A request to the server. "When durable" means that the response is sent only after the change is committed
/// to the store.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Request {
    /// Enqueue jobs into one queue, all or none. Answer: [`Response::Enqueued`], when durable.
    Enqueue {
        /// The queue; created on first use.
        queue: QueueName,
        /// 1 to [`crate::limits::BATCH_JOBS_MAX`] jobs.
        jobs: Vec<JobSpec>,
    },
    /// Get one job. Answer: [`Response::Job`].
    GetJob {
        /// The job's id.
        id: JobId,
    },
    /// List one page of jobs. Answer: [`Response::Jobs`].
    ListJobs(JobQuery),
    /// Cancel a job that has not ended; a running handler is notified. Answer: [`Response::Job`].
    CancelJob {
        /// The job's id.
        id: JobId,
    },
    /// Make a dead, cancelled, expired or waiting job ready immediately. Answer: [`Response::Job`].
    RetryJob {
        /// The job's id.
        id: JobId,
    },
    /// Remove a job that is not running, with its history. Answer: [`Response::Done`].
    DeleteJob {
        /// The job's id.
        id: JobId,
    },
    /// Wait until a job ends. Answer: [`Response::Job`], or [`ErrorCode::Timeout`].
    WaitJob {
        /// The job's id.
        id: JobId,
        /// How long to wait, in milliseconds. At most [`crate::limits::WAIT_MS_MAX`].
        timeout_ms: u64,
    },
    /// Retry the dead jobs of a queue. Answer: [`Response::Done`].
    RetryDead {
        /// The queue.
        queue: QueueName,
        /// Selects only jobs of this kind. `None` selects all kinds.
        kind: Option<String>,
    },
    /// Delete the dead jobs of a queue. Answer: [`Response::Done`].
    DeleteDead {
        /// The queue.
        queue: QueueName,
        /// Selects only jobs of this kind. `None` selects all kinds.
        kind: Option<String>,
    },
    /// List all queues. Answer: [`Response::Queues`].
    ListQueues,
    /// Stop delivering the jobs of a queue. The queue stays paused after a restart. Answer:
    /// [`Response::Done`].
    PauseQueue {
        /// The queue.
        queue: QueueName,
    },
    /// Resume delivering the jobs of a paused queue. Answer: [`Response::Done`].
    ResumeQueue {
        /// The queue.
        queue: QueueName,
    },
    /// Set how many finished jobs a queue keeps. Answer: [`Response::Done`].
    SetRetention {
        /// The queue.
        queue: QueueName,
        /// The maximum number of finished jobs to keep in memory.
        finished_max: u32,
    },
    /// List all worker processes. Answer: [`Response::Workers`].
    ListWorkers,
    /// Get the totals, rates and history of this node. Answer: [`Response::Overview`].
    GetOverview,
    /// Create or replace a schedule. Answer: [`Response::Schedule`].
    PutSchedule(ScheduleSpec),
    /// List all schedules. Answer: [`Response::Schedules`].
    ListSchedules,
    /// Get one schedule. Answer: [`Response::Schedule`].
    GetSchedule {
        /// The schedule's name.
        name: String,
    },
    /// Stop a schedule from firing. Answer: [`Response::Schedule`].
    PauseSchedule {
        /// The schedule's name.
        name: String,
    },
    /// Resume a paused schedule. Firings that were missed during the pause are skipped. Answer:
    /// [`Response::Schedule`].
    ResumeSchedule {
        /// The schedule's name.
        name: String,
    },
    /// Fire a schedule now, in addition to its regular firings. Answer: [`Response::Enqueued`].
    TriggerSchedule {
        /// The schedule's name.
        name: String,
    },
    /// Remove a schedule. Answer: [`Response::Done`].
    DeleteSchedule {
        /// The schedule's name.
        name: String,
    },
    /// List one page of the jobs that match a filter. Answer: [`Response::Jobs`].
    SearchJobs(JobSearch),
    /// Start a bulk operation on all jobs that match a filter. Answer: [`Response::Bulk`], without waiting
    /// for the operation to finish.
    StartBulk(BulkSpec),
    /// List all known bulk operations, newest first. Answer: [`Response::Bulks`].
    ListBulks,
    /// Get one bulk operation. Answer: [`Response::Bulk`].
    GetBulk {
        /// The id of the bulk operation.
        id: u64,
    },
    /// Stop a bulk operation. The changes that it has already made are not undone. Answer:
    /// [`Response::Bulk`].
    CancelBulk {
        /// The id of the bulk operation.
        id: u64,
    },
    /// Create an access token. The first token must have the role admin. Answer: [`Response::TokenMade`],
    /// when durable.
    CreateToken(AccessTokenSpec),
    /// List all access tokens, sorted by name. Answer: [`Response::Tokens`].
    ListTokens,
    /// Revoke an access token, with immediate effect on every port. Answer: [`Response::Tokens`] with the
    /// revoked token.
    RevokeToken {
        /// The token's name or id.
        token: String,
    },
    /// List one page of the audit log, newest first. Answer: [`Response::Audit`].
    ListAudit {
        /// Selects only entries whose sequence number is smaller than this.
        before: Option<u64>,
        /// The page size, from 1 to [`crate::limits::PAGE_MAX`]. Defaults to 50.
        limit: Option<u32>,
    },
    /// Get the cluster's owners, standbys and changes of ownership. Answer: [`Response::Cluster`].
    GetCluster,
    /// Make a node release its shards gracefully and claim none for a while. Answer: [`Response::Done`] as
    /// soon as the node has accepted the request. [`Request::GetCluster`] shows the progress.
    DrainNode {
        /// The node to drain. `None` means the node that receives the request.
        node: Option<String>,
        /// How long the node must not claim a shard, in milliseconds. At most
        /// [`crate::limits::DRAIN_HOLD_MS_MAX`].
        hold_ms: u64,
    },
    /// Act on a job in a specific queue, which is needed if the same id exists in several queues. The answer
    /// is the same as for the equivalent request without a queue, such as [`Request::GetJob`].
    JobOf {
        /// The queue of the job.
        queue: QueueName,
        /// The job's id.
        id: JobId,
        /// The operation.
        act: JobAct,
    },
    /// Delete a queue with its jobs. Answer: [`Response::Done`] with the number of jobs, when durable.
    DeleteQueue {
        /// The queue.
        queue: QueueName,
        /// Whether to refuse the request if the queue contains jobs.
        if_empty: bool,
        /// Whether to delete the queue even if some of its jobs are running.
        running: bool,
    },
    /// Publish a message atomically: either all matching queues receive it, or none does. Answer:
    /// [`Response::Published`], when durable.
    Publish(Box<Publish>),
    /// Set the topics that a queue subscribes to. Answer: [`Response::Done`] with the number of changed
    /// bindings.
    Subscribe(Subscribe),
    /// List all exchanges with their bindings, sorted by name. Answer: [`Response::Exchanges`].
    ListExchanges,
    /// Create an exchange. Succeeds too if the exchange already exists with the same kind. Answer:
    /// [`Response::Done`].
    PutExchange {
        /// The name of the exchange.
        exchange: String,
        /// How the exchange routes messages to queues.
        kind: ExchangeKind,
    },
    /// Delete an exchange with its bindings. Answer: [`Response::Done`].
    DeleteExchange {
        /// The name of the exchange.
        exchange: String,
    },
    /// Bind a queue to an exchange. The queue is created if it does not exist. Answer: [`Response::Done`].
    BindQueue(Binding),
    /// Remove a binding. Answer: [`Response::Done`].
    UnbindQueue(Binding),
    /// List the bindings that a message would match, without publishing it. Answer: [`Response::Bindings`].
    RouteMessage {
        /// The exchange of the message. Defaults to [`TOPIC_EXCHANGE`].
        exchange: Option<String>,
        /// The routing key of the message.
        routing_key: String,
    },
    /// Set the limits of a queue, or remove them. Answer: [`Response::QueueLimits`], when durable.
    SetQueueLimits {
        /// The queue; created on first use.
        queue: QueueName,
        /// The new limits.
        limits: QueueLimits,
    },
    /// Get the limits of a queue. Answer: [`Response::QueueLimits`].
    GetQueueLimits {
        /// The queue.
        queue: QueueName,
    },
    /// Set the final job states for which a queue publishes an event. Answer: [`Response::QueueEvents`], when
    /// durable.
    SetQueueEvents {
        /// The queue; created on first use.
        queue: QueueName,
        /// The states that cause an event.
        events: QueueEvents,
    },
    /// Get the final job states for which a queue publishes an event. Answer: [`Response::QueueEvents`].
    GetQueueEvents {
        /// The queue.
        queue: QueueName,
    },
    /// Set the limits of groups, or remove them. Answer: [`Response::Groups`], when durable.
    SetGroupLimits {
        /// The queue; created on first use.
        queue: QueueName,
        /// A group name, a prefix followed by `*`, or `*` for every group.
        groups: String,
        /// The new limits.
        limits: GroupLimits,
    },
    /// List the groups of a queue and their limits. Answer: [`Response::Groups`].
    ListGroups {
        /// The queue.
        queue: QueueName,
    },
    /// Set the limits of a kind, or remove them. Answer: [`Response::Groups`], when durable.
    SetKindLimits {
        /// The queue; created on first use.
        queue: QueueName,
        /// The kind.
        kind: String,
        /// The new limits. Setting `at_once` to 0 pauses the kind.
        limits: QueueLimits,
    },
    /// Set the payload path from which new jobs get their group. Answer: [`Response::Groups`], when durable.
    SetGroupBy {
        /// The queue; created on first use.
        queue: QueueName,
        /// The path, such as `customer.id`. With `None`, a job only has a group if the client sets one.
        path: Option<String>,
    },
    /// Get the bindings and declared settings of a queue. Answer: [`Response::QueueRouting`], even if the
    /// queue does not exist.
    GetQueueRouting {
        /// The queue.
        queue: QueueName,
    },
    /// List the outboxes that the server reads, in the order of its settings. Answer: [`Response::Outboxes`].
    ListOutboxes,
    /// Set the length limits of a queue, or remove them. Answer: [`Response::QueueLength`], when durable.
    SetQueueLength {
        /// The queue; created on first use.
        queue: QueueName,
        /// The new limits.
        limits: LengthLimits,
    },
    /// Get the length of a queue and its length limits. Answer: [`Response::QueueLength`].
    GetQueueLength {
        /// The queue.
        queue: QueueName,
    },
    /// Delete the waiting jobs of a queue, and keep its settings. Answer: [`Response::Done`] with the number
    /// of jobs, when durable.
    PurgeQueue {
        /// The queue.
        queue: QueueName,
        /// Whether to delete the dead and finished jobs too.
        all: bool,
    },
    /// Change how long a queue keeps its ended jobs. Answer: [`Response::Retention`], when durable.
    ChangeRetention {
        /// The queue; created on first use.
        queue: QueueName,
        /// The settings to change.
        change: Box<RetentionChange>,
    },
    /// Get the retention of a queue. Answer: [`Response::Retention`].
    GetRetention {
        /// The queue.
        queue: QueueName,
    },
    /// Change a waiting or dead job. Answer: [`Response::Job`], when durable.
    UpdateJob {
        /// The job's id.
        id: JobId,
        /// The queue of the job. With `None`, all queues are searched for the id.
        queue: Option<QueueName>,
        /// The changes.
        update: Box<JobUpdate>,
    },
    /// Get the job that holds a unique key. Answer: [`Response::Job`], or [`ErrorCode::NotFound`].
    FindJob {
        /// The queue.
        queue: QueueName,
        /// A job with the same unique key. Only its kind, its payload and its `unique` option are used.
        job: Box<JobSpec>,
    },
    /// Like [`Request::RetryJob`], but the job gets all its attempts again. Answer: [`Response::Job`].
    ResetAndRetryJob {
        /// The job's id.
        id: JobId,
        /// The queue of the job. With `None`, all queues are searched for the id.
        queue: Option<QueueName>,
    },
    /// Like [`Request::RetryDead`], but the jobs get all their attempts again. Answer: [`Response::Done`].
    ResetAndRetryDead {
        /// The queue.
        queue: QueueName,
        /// Selects only jobs of this kind. `None` selects all kinds.
        kind: Option<String>,
    },
    /// Start a backup of everything that the server has confirmed so far. Answer: [`Response::Backup`].
    StartBackup,
    /// Read a part of a backup's archive. The server ends a backup that is not read for
    /// [`crate::limits::BACKUP_IDLE_MS_MAX`]. Answer: [`Response::BackupPart`].
    ReadBackup {
        /// The id of the backup.
        id: u64,
        /// The number of bytes received so far. The offset of the previous request may be repeated.
        offset: u64,
    },
    /// End a backup, whether or not it was read completely. Answer: [`Response::Done`].
    EndBackup {
        /// The id of the backup.
        id: u64,
    },
    /// List all namespaces. Answer: [`Response::Namespaces`].
    ListNamespaces,
    /// Create a namespace. Like all requests that change namespaces or cluster tokens, it must be sent to the
    /// namespace `default`. Answer: [`Response::Namespace`], when the namespace is active.
    CreateNamespace {
        /// The name.
        name: NamespaceName,
        /// The settings.
        change: Box<NamespaceChange>,
    },
    /// Change the settings of a namespace. Answer: [`Response::Namespace`], when durable.
    ChangeNamespace {
        /// The name.
        name: NamespaceName,
        /// The settings to change.
        change: Box<NamespaceChange>,
    },
    /// Delete a namespace with all its data. Answer: [`Response::Done`].
    DeleteNamespace {
        /// The name.
        name: NamespaceName,
        /// Whether to delete the namespace even if it has jobs or schedules.
        force: bool,
    },
    /// Create a cluster token, which is valid in all namespaces. [`Request::RevokeToken`] in `default`
    /// revokes it. Answer: [`Response::TokenMade`], when durable.
    CreateClusterToken(AccessTokenSpec),
    /// List all cluster tokens, sorted by name. Answer: [`Response::Tokens`].
    ListClusterTokens,
    /// Get one queue, with the reason why its jobs wait. Answer: [`Response::Queue`].
    GetQueue {
        /// The queue.
        queue: QueueName,
    },
    /// Count the jobs that match a filter, and list the newest. Answer: [`Response::Summary`].
    SummarizeJobs(Box<SummaryQuery>),
    /// List the causes for which jobs have failed. Answer: [`Response::Failures`].
    ListFailures(Box<FailureQuery>),
    /// Get the history of queues, kinds or a failure. Answer: [`Response::Series`].
    GetSeries(Box<SeriesQuery>),
    /// Mark the current time in the charts, at most [`crate::limits::ANNOTATIONS_PER_HOUR_MAX`] times an
    /// hour. Answer: [`Response::Done`].
    AddAnnotation {
        /// One line of up to [`crate::limits::ANNOTATION_BYTES_MAX`] bytes, such as `deploy 1.4.2`.
        text: String,
    },
    /// List what needs the attention of an operator, most urgent first. Answer: [`Response::Alerts`].
    ListAlerts,
    /// List the connections of the native, Faktory and AMQP ports, oldest first. Answer:
    /// [`Response::Connections`].
    ListConnections,
    /// Start a workflow, completely or not at all. Answer: [`Response::WorkflowStarted`], when durable.
    StartWorkflow(Box<WorkflowSpec>),
    /// List one page of workflows, newest first. Answer: [`Response::Workflows`].
    ListWorkflows(WorkflowQuery),
    /// Get one workflow. Answer: [`Response::Workflow`].
    GetWorkflow {
        /// The workflow's name or id.
        workflow: String,
    },
    /// Wait until a workflow stops running. Answer: [`Response::Workflow`], or [`ErrorCode::Timeout`].
    WaitWorkflow {
        /// The workflow's name or id.
        workflow: String,
        /// How long to wait, in milliseconds. At most [`crate::limits::WAIT_MS_MAX`].
        timeout_ms: u64,
    },
    /// Cancel a workflow that is running or dead. No node starts afterwards, and its jobs are cancelled in
    /// the background. Answer: [`Response::Workflow`], when durable.
    CancelWorkflow {
        /// The workflow's name or id.
        workflow: String,
    },
    /// Retry the dead jobs of a workflow. Answer: [`Response::Done`] with their number.
    RetryWorkflow {
        /// The workflow's name or id.
        workflow: String,
    },
    /// List one page of the results of a node. Answer: [`Response::NodeResults`].
    ListResults {
        /// The node.
        node: NodeRef,
        /// The value of `next` from the previous page.
        cursor: Option<String>,
        /// The page size, from 1 to [`crate::limits::PAGE_MAX`], which is the default.
        limit: Option<u32>,
    },
    /// Add jobs to a batch that has not ended. Answer: [`Response::BatchAdded`], when durable.
    AddToBatch(Box<BatchAddition>),
    /// Close a batch, so that it ends when its jobs have ended. Answer: [`Response::Done`] with the number of
    /// its jobs, when durable.
    CloseBatch(NodeRef),
    /// List one page of the steps and signals of a job. Answer: [`Response::Steps`].
    ListSteps {
        /// The job's id.
        id: JobId,
        /// The queue of the job. With `None`, all queues are searched for the id.
        queue: Option<QueueName>,
        /// The value of `next` from the previous page.
        cursor: Option<String>,
        /// The page size, from 1 to [`crate::limits::PAGE_MAX`], which is the default.
        limit: Option<u32>,
    },
    /// Save a value of a running job, replacing any earlier value with this name. Answer: [`Response::Done`]
    /// with 1 or [`crate::step::SAVED_AFTER_CANCELLATION`] when durable, or [`ErrorCode::StaleLease`].
    SaveStep {
        /// The job's lease.
        lease: LeaseRef,
        /// The name of the step.
        name: String,
        /// The value, which must be JSON.
        value: Payload,
    },
    /// Get a signal for a running job, or suspend the job until it arrives. A suspension ends the lease, and
    /// the worker must not report an outcome. Answer: [`Response::Step`] when durable, or
    /// [`ErrorCode::StaleLease`].
    AwaitSignal {
        /// The job's lease.
        lease: LeaseRef,
        /// The name of the signal.
        name: String,
        /// How long to wait after the first request with this name, in milliseconds. `None` means no limit.
        timeout_ms: Option<u64>,
    },
    /// Send a signal to a job that can still run. Answer: [`Response::SignalSent`], when durable.
    SignalJob {
        /// The job's id.
        id: JobId,
        /// The queue of the job. With `None`, all queues are searched for the id.
        queue: Option<QueueName>,
        /// The name of the signal.
        name: String,
        /// The value, which must be JSON.
        value: Payload,
        /// Whether to replace the value of a signal that a waiting or dead job already has.
        replace: bool,
    },
    /// List what a schedule did at its latest times. Answer: [`Response::Firings`].
    ListFirings {
        /// The schedule's name.
        name: String,
    },
    /// Fire a schedule for one of its past times. Answer: [`Response::Enqueued`].
    TriggerScheduleFor {
        /// The schedule's name.
        name: String,
        /// The time. The job gets the id of the planned firing for this time.
        nominal: Timestamp,
    },
    /// Declare exchanges, queues and bindings in order. A refused one does not stop the others. Answer:
    /// [`Response::Declared`], when durable.
    Declare {
        /// At most [`DECLARATIONS_MAX`](super::DECLARATIONS_MAX) declarations.
        objects: Vec<Declaration>,
        /// Whether to report the outcomes without changing anything.
        dry_run: bool,
    },
    /// Publish several messages, all or none. Answer: [`Response::PublishedMany`], when durable.
    PublishMany(Box<PublishMany>),
    /// Create or change a stream. Answer: [`Response::Stream`], when durable.
    PutStream {
        /// The stream.
        stream: QueueName,
        /// The settings to change.
        change: Box<StreamChange>,
    },
    /// List all streams. Answer: [`Response::Streams`].
    ListStreams,
    /// Get one stream with all its consumers. Answer: [`Response::Stream`].
    GetStream {
        /// The stream.
        stream: QueueName,
    },
    /// Delete a stream with its messages, consumers and subscriptions. Answer: [`Response::Done`] with the
    /// number of messages, when durable.
    DeleteStream {
        /// The stream.
        stream: QueueName,
    },
    /// Read one page of a stream. Answer: [`Response::StreamPage`].
    ReadStream(Box<StreamRead>),
    /// Store the position of a consumer. Answer: [`Response::StreamConsumer`], when durable.
    SetStreamConsumer {
        /// The stream.
        stream: QueueName,
        /// The name of the consumer, which is created if necessary.
        consumer: String,
        /// The next message to read.
        position: StreamStart,
        /// Whether an existing consumer keeps its position.
        if_new: bool,
    },
    /// Delete the position of a consumer. Answer: [`Response::Done`], when durable.
    DeleteStreamConsumer {
        /// The stream.
        stream: QueueName,
        /// The name of the consumer.
        consumer: String,
    },
    /// Subscribe a queue to a stream, in place of its topics. Answer: [`Response::Done`], when durable.
    SubscribeToStream(Box<StreamSubscription>),
    /// Get all settings of a queue. Answer: [`Response::QueueSettings`].
    GetQueueSettings {
        /// The queue.
        queue: QueueName,
    },
    /// Change settings of a queue in one commit. Answer: [`Response::QueueSettings`], when durable.
    ChangeQueueSettings {
        /// The queue, which is created if necessary.
        queue: QueueName,
        /// The JSON of a [`SettingsChange`](super::SettingsChange).
        change: String,
    },
    /// Get the defaults for new queues. Answer: [`Response::QueueDefaults`].
    GetQueueDefaults,
    /// Change the defaults for new queues. Answer: [`Response::QueueDefaults`], when durable.
    ChangeQueueDefaults {
        /// The JSON of a [`QueueDefaultsChange`](super::QueueDefaultsChange).
        change: String,
    },
    /// Get the sizes, the quota and the free space. Answer: [`Response::Usage`].
    GetUsage,
    /// Delete a workflow that has succeeded or was cancelled, with its results. Answer: [`Response::Done`],
    /// when durable.
    DeleteWorkflow {
        /// The workflow's name or id.
        workflow: String,
    },
    /// Measure what a workflow stores. Answer: [`Response::Done`] with the number of bytes.
    MeasureWorkflow {
        /// The workflow's name or id.
        workflow: String,
    },
    /// Like [`Request::SaveStep`], and deletes other steps in the same commit unless the value is unchanged.
    SaveAndForget {
        /// The job's lease.
        lease: LeaseRef,
        /// The name of the step.
        name: String,
        /// The value, which must be JSON.
        value: Payload,
        /// The steps, waits and signals to delete.
        forgotten: Box<Forgotten>,
    },
    /// Like [`Request::AwaitSignal`], for the first of several signals. The value is `{"signal", "value"}`.
    AwaitFirst {
        /// The job's lease.
        lease: LeaseRef,
        /// The name of the wait.
        name: String,
        /// The names of 1 to [`crate::limits::AWAITED_SIGNALS_MAX`] signals.
        signals: Vec<String>,
        /// How long to wait after the first request with this name, in milliseconds. `None` means no limit.
        timeout_ms: Option<u64>,
    },
    /// Send a job the next signal of a series, which is named `NAME#1`, `NAME#2` and so on. Answer:
    /// [`Response::SignalSent`], when durable.
    AppendSignal {
        /// The job's id.
        id: JobId,
        /// The queue of the job. With `None`, all queues are searched for the id.
        queue: Option<QueueName>,
        /// The name of the series.
        name: String,
        /// The value, which must be JSON.
        value: Payload,
        /// An idempotency key. If the series has seen it before, nothing is stored.
        key: Option<String>,
    },
    /// Make a cancellation wake a job instead of ending it. Answer: [`Response::Done`] when durable, or
    /// [`ErrorCode::StaleLease`].
    WakeOnCancel {
        /// The job's lease.
        lease: LeaseRef,
    },
    /// Cancel a job without waking it for its compensation. Answer: [`Response::Job`].
    TerminateJob {
        /// The job's id.
        id: JobId,
        /// The queue of the job. With `None`, all queues are searched for the id.
        queue: Option<QueueName>,
    },
    /// Delete a step, wait or signal of a waiting or dead job. Answer: [`Response::Done`], when durable.
    ResetStep {
        /// The job's id.
        id: JobId,
        /// The queue of the job. With `None`, all queues are searched for the id.
        queue: Option<QueueName>,
        /// The name.
        name: String,
        /// Whether the name is that of a saved step, or of a wait or signal.
        kind: StepKind,
    },
    /// Like [`Request::StartWorkflow`], with further options.
    StartWorkflowWith(Box<WorkflowSpec>, Box<WorkflowOptions>),
    /// Like [`Request::AddToBatch`], but skips the jobs that the batch already has.
    AddToBatchAt {
        /// The jobs.
        addition: Box<BatchAddition>,
        /// The position of the first job: among the jobs with the addition's key, or else in the batch.
        offset: u64,
    },
    /// Like [`Request::CancelWorkflow`], but neither the failure node nor the compensation of a job runs.
    TerminateWorkflow {
        /// The workflow's name or id.
        workflow: String,
    },
    /// Send a signal to the job of a node, which may still be held. Answer: [`Response::SignalSent`], when
    /// durable.
    SignalNode {
        /// The node.
        node: NodeRef,
        /// The name of the signal.
        name: String,
        /// The value, which must be JSON.
        value: Payload,
    },
    /// List one page of the workflows whose names begin with a text, in the order of their names. Answer:
    /// [`Response::Workflows`].
    FindWorkflows {
        /// The beginning of the names.
        name: String,
        /// The state and the page.
        query: WorkflowQuery,
    },
    /// Count the workflows. Answer: [`Response::WorkflowCounts`].
    CountWorkflows,
    /// Like [`Request::ReadStream`], but refused if the stream has another incarnation. Answer:
    /// [`Response::IncarnationPage`].
    ReadIncarnation {
        /// The parameters of the read.
        read: Box<StreamRead>,
        /// The incarnation of an earlier page, or `None` for any.
        incarnation: Option<u64>,
    },
    /// Like [`Request::SetStreamConsumer`], but refused if the stream has another incarnation.
    StorePosition {
        /// The stream.
        stream: QueueName,
        /// The name of the consumer, which is created if necessary.
        consumer: String,
        /// The next message to read.
        position: StreamStart,
        /// The incarnation to which the position belongs.
        incarnation: u64,
    },
    /// Like [`Request::PutStream`], and sets the expiry of the stream's consumers.
    PutStreamWith {
        /// The stream.
        stream: QueueName,
        /// The other settings.
        change: Box<StreamChange>,
        /// The expiry in milliseconds, or `None` for never.
        consumer_expiry_ms: Option<u64>,
    },
    /// Count what a deletion would remove, without changing anything. Answer: [`Response::DeletionCount`].
    CountDeletion {
        /// The queue.
        queue: QueueName,
        /// The deletion.
        deletion: super::Deletion,
    },
    /// Begin or end the maintenance of a node. The node hands its namespaces over afterwards. Answer:
    /// [`Response::Done`].
    SetMaintenance {
        /// The node's name.
        node: String,
        /// Whether the maintenance begins.
        is_on: bool,
    },
    /// List the nodes that are in maintenance. Answer: [`Response::Names`].
    ListMaintenance,
    /// Begin to restore a backup as a new namespace. Answer: [`Response::Done`].
    StartRestore(Box<super::RestoreSpec>),
    /// Add records of the backup to a restore. Answer: [`Response::Done`].
    WriteRestore {
        /// The id of the new namespace.
        id: crate::namespace::NamespaceId,
        /// The keys and values.
        records: super::RestoreRecords,
    },
    /// Complete or cancel a restore. Answer: [`Response::Done`].
    EndRestore {
        /// The id of the new namespace.
        id: crate::namespace::NamespaceId,
        /// The number of records that were sent, or `None` to cancel.
        records: Option<u64>,
    },
    /// Like [`Request::Subscribe`], but the queue also keeps its other topics. Answer: [`Response::Done`]
    /// with their number.
    AddTopics(Subscribe),
    /// Wait until at least one of several jobs has ended. Answer: [`Response::EndedJobs`], which is empty
    /// after the timeout.
    WaitJobs {
        /// 1 to [`WAIT_JOBS_MAX`](crate::limits::WAIT_JOBS_MAX) jobs, each with its queue if that is known.
        jobs: Vec<(JobId, Option<QueueName>)>,
        /// The longest wait, in milliseconds.
        timeout_ms: u64,
    },
    /// List the names of the databases whose outboxes feed the namespace. Answer: [`Response::Names`].
    ListOutboxDatabases,
    /// Execute a [call](super::calls). New operations are calls, so this is the last variant. Answer:
    /// [`Response::Output`].
    Call(Box<super::calls::Call>),
}

impl Request {
    /// Returns the request that creates or changes a stream. Without an expiry of consumers, older servers
    /// support it too.
    #[must_use]
    pub fn put_stream(stream: QueueName, change: StreamChange) -> Request {
        match (change.consumer_expiry_ms(), Box::new(change)) {
            (Some(consumer_expiry_ms), change) => {
                Request::PutStreamWith { stream, change, consumer_expiry_ms }
            }
            (None, change) => Request::PutStream { stream, change },
        }
    }

    /// Returns the request that starts a workflow. Without options, older servers support it too.
    #[must_use]
    pub fn start_workflow(spec: WorkflowSpec, options: WorkflowOptions) -> Request {
        match options == WorkflowOptions::default() {
            true => Request::StartWorkflow(Box::new(spec)),
            false => Request::StartWorkflowWith(Box::new(spec), Box::new(options)),
        }
    }
}
