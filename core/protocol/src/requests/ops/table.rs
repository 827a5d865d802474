//! The table of operations. A row has these parts:
//!
//! 1. The operation and its arguments: none, `{ fields }`, a `(Type)` from another file, or `_` if that type
//!    has the name of the operation.
//! 2. Its result, which must be listed in the [table of results](super::results). A change is durable before
//!    its result is sent, unless the description says otherwise.
//! 3. Its name in errors, in the audit log and on the native port.
//! 4. The [right](Need) that the caller needs, whether a client may [resend](Resend) it, and its
//!    [flags](Flag).
//! 5. Its [`Target`], made from the named arguments.
//! 6. The number of its [frame](super::encoding), if it travels in binary form.
//!
//! Where a job's `queue` is `None`, all queues that the caller may see are searched for its id. A `workflow`
//! is a name or an id. A `cursor` is the `next` of the previous page.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};

use super::encoding::{NAMED_FRAME, NoArguments, to_json};
use super::*;
use crate::access::{Flag, Need, Resend, Target};
use crate::id::{JobId, QueueName};
use crate::job::JobSpec;
use crate::namespace::{NamespaceId, NamespaceName};
use crate::requests::body::BodyError;
use crate::requests::leases::LeaseRef;
use crate::requests::schedules::ScheduleSpec;
use crate::requests::*;
use crate::time::Timestamp;

operations! {
    requests {
        // Jobs

        /// Enqueues 1 to [`crate::limits::BATCH_JOBS_MAX`] jobs, all or none. Creates the queue if necessary.
        Enqueue: { queue: QueueName, jobs: Vec<JobSpec> } -> Vec<EnqueueOutcome>,
            "job.enqueue" Enqueue Repeat Queue(queue) frame 0;
        /// Gets one job.
        GetJob: { id: JobId, queue: Option<QueueName> } -> JobView,
            "job.get" Look Repeat [Large Support] job(id, queue);
        /// Waits until a job ends, for at most [`crate::limits::WAIT_MS_MAX`]. Fails with
        /// [`ErrorCode::Timeout`].
        WaitJob: { id: JobId, queue: Option<QueueName>, timeout_ms: u64 } -> JobView,
            "job.wait" Look Repeat [Waits] job(id, queue);
        /// Waits until at least one of up to [`crate::limits::WAIT_JOBS_MAX`] jobs has ended. The result is
        /// empty after the timeout.
        WaitJobs: { jobs: Vec<(JobId, Option<QueueName>)>, timeout_ms: u64 } -> EndedJobs,
            "job.wait.many" Look Repeat [Waits] Nothing frame 132;
        /// Gets the job that holds the unique key of `job`. Fails with [`ErrorCode::NotFound`].
        FindJob: { queue: QueueName, job: Box<JobSpec> } -> JobView,
            "job.find" Look Repeat [Large] Queue(queue) frame 59;
        /// Lists one page of the jobs that match a [filter](crate::filter).
        SearchJobs: { filter: String, cursor: Option<String>, limit: Option<u32> } -> JobPage,
            "job.search" Read Repeat [Web Large Support] Nothing;
        /// Counts the jobs that match a filter, and lists the newest.
        SummarizeJobs: (SummaryQuery) -> JobSummary, "job.summary" Read Repeat [Web Support] Nothing;
        /// Changes a waiting or dead job.
        UpdateJob: { id: JobId, queue: Option<QueueName>, update: Box<JobUpdate> } -> JobView,
            "job.update" Steer Once job(id, queue) frame 58;
        /// Cancels a job that has not ended. A running handler is notified.
        CancelJob: { id: JobId, queue: Option<QueueName> } -> JobView,
            "job.cancel" Steer Repeat [Web Support] job(id, queue);
        /// Cancels a job without waking it for its compensation.
        TerminateJob: { id: JobId, queue: Option<QueueName> } -> JobView,
            "job.terminate" Steer Repeat job(id, queue);
        /// Makes a dead, cancelled, expired or waiting job ready, with all its attempts if they are reset.
        RetryJob: { id: JobId, queue: Option<QueueName>, reset_attempts: bool } -> JobView,
            "job.retry" Steer Once [Web Support] job(id, queue);
        /// Removes a job that is not running, with its history.
        DeleteJob: { id: JobId, queue: Option<QueueName> } -> Done, "job.delete" Steer Once job(id, queue);
        /// Retries the dead jobs of a queue, or only those of one kind.
        RetryDead: { queue: QueueName, kind: Option<String>, reset_attempts: bool } -> Done,
            "dead.retry" Steer Once [Broadcast Stepwise] Queue(queue);
        /// Deletes the dead jobs of a queue, or only those of one kind.
        DeleteDead: { queue: QueueName, kind: Option<String> } -> Done,
            "dead.delete" Steer Once [Broadcast Stepwise] Queue(queue);
        /// Starts a bulk operation on all jobs that match a filter, without waiting for its end.
        StartBulk: (BulkSpec) -> BulkView, "bulk.start" Steer Once Nothing;
        /// Lists all known bulk operations, newest first.
        ListBulks -> Vec<BulkView>, "bulk.list" Read Repeat Nothing;
        /// Gets one bulk operation.
        GetBulk: { id: u64 } -> BulkView, "bulk.get" Read Repeat Nothing;
        /// Stops a bulk operation. The changes that it has already made are not undone.
        CancelBulk: { id: u64 } -> BulkView, "bulk.cancel" Steer Repeat Nothing;

        // Erasures

        /// Counts what an erasure would delete, for at most five seconds.
        CountErasure: { filter: String } -> ErasureCounts, "erasure.count" Review Repeat Nothing;
        /// Begins to erase the jobs, messages, schedules and workflows that match a filter.
        StartErasure: { filter: String } -> Erasure, "erasure.start" Steer Repeat [AllQueues] Nothing;
        /// Lists the newest erasures, up to [`crate::limits::PAGE_MAX`].
        ListErasures -> Vec<Erasure>, "erasure.list" Review Repeat Nothing;
        /// Gets one erasure.
        GetErasure: { id: u64 } -> Erasure, "erasure.get" Review Repeat Nothing;

        // Queues

        /// Lists all queues.
        ListQueues -> Vec<QueueView>, "queue.list" Read Repeat [Support] Nothing;
        /// Gets one queue, with the reason why its jobs wait.
        GetQueue: { queue: QueueName } -> QueueStatus, "queue.get" Read Repeat [Support] Queue(queue);
        /// Stops delivering the jobs of a queue. The queue stays paused after a restart.
        PauseQueue: { queue: QueueName } -> Done, "queue.pause" Steer Repeat [Broadcast] Queue(queue);
        /// Resumes delivering the jobs of a paused queue.
        ResumeQueue: { queue: QueueName } -> Done, "queue.resume" Steer Repeat [Broadcast] Queue(queue);
        /// Deletes and counts the waiting jobs of a queue, and with `all` its dead and finished jobs too.
        PurgeQueue: { queue: QueueName, all: bool } -> Done,
            "queue.purge" Steer Once [Broadcast Stepwise] Queue(queue);
        /// Deletes a queue, and counts its jobs. Refused if it has running jobs, unless `running` is set.
        DeleteQueue: { queue: QueueName, if_empty: bool, running: bool } -> Done,
            "queue.delete" Steer Once [Broadcast Stepwise] Queue(queue);
        /// Counts what a deletion would remove, without changing anything.
        CountDeletion: { queue: QueueName, deletion: Deletion } -> DeletionCount,
            "queue.deletion.count" Read Repeat Queue(queue);
        /// Counts the jobs that run or could start in some queues, or else in all. A name may end in `*`.
        GetDemand: { #[serde(default)] queues: Vec<QueueName> } -> Demand,
            "queue.demand" Replay Repeat Nothing;
        /// Gets the settings of a queue, and the usage of its limits.
        GetQueueSettings: { queue: QueueName } -> SettingsReport,
            "queue.settings.get" Read Repeat [Support] Queue(queue);
        /// Changes settings of a queue in one commit.
        ChangeQueueSettings: _ -> SettingsReport, "queue.settings.set" Steer Repeat [Broadcast] Queue(queue);
        /// Stores the limits, the retention and the failure hooks that an application declares.
        DeclareQueue: _ -> QueueDeclared, "queue.declare" Steer Repeat [Broadcast] Queue(queue);
        /// Lists the groups of a queue and their limits.
        ListGroups: { queue: QueueName } -> GroupsView,
            "queue.groups.list" Read Repeat [Support] Queue(queue);
        /// Changes the limits of job groups.
        ChangeGroupLimits: _ -> GroupsView, "queue.groups.change" Steer Repeat [Broadcast] Queue(queue);
        /// Replaces the limits of a kind. Setting `at_once` to 0 pauses it. Creates the queue if necessary.
        SetKindLimits: { queue: QueueName, kind: String, limits: QueueLimits } -> GroupsView,
            "queue.kinds.set" Steer Repeat [Broadcast] Queue(queue);
        /// Gets the defaults for new queues.
        GetQueueDefaults -> QueueDefaults, "queue.defaults.get" Read Repeat [Support] Nothing;
        /// Changes the defaults for new queues.
        ChangeQueueDefaults: (QueueDefaultsChange) -> QueueDefaults,
            "queue.defaults.set" Steer Repeat [AllQueues Broadcast Stepwise] Nothing;

        // Steps, signals and output

        /// Lists one page of the steps and signals of a job.
        ListSteps: { id: JobId, queue: Option<QueueName>, cursor: Option<String>, limit: Option<u32> }
            -> StepPage, "step.list" Look Repeat [Large Support] job(id, queue) frame 87;
        /// Saves a step of a running job, replacing any earlier value with this name.
        SaveValue: _ -> StepSaved, "step.save.options" Work Repeat Queue(lease.queue);
        /// Returns the waits of a running job that have ended, or suspends the job until one does.
        AwaitAny: _ -> EndedWaits, "step.wait.any" Work Repeat Queue(lease.queue);
        /// Wakes a suspended job whose handler has called the step or wait `name` after the suspension.
        ReportLateCall: { lease: LeaseRef, name: String } -> JobWoken,
            "step.late" Work Repeat Queue(lease.queue);
        /// Makes a cancellation wake a job instead of ending it.
        WakeOnCancel: { lease: LeaseRef } -> Done,
            "job.wake_on_cancel" Work Repeat [Stepwise] Queue(lease.queue) frame 113;
        /// Cancels the children that a running job has started for its wait `step`. The count is 0 if the job
        /// no longer waits for any.
        CancelChildren: { lease: LeaseRef, step: String } -> Done,
            "job.children.cancel" Work Repeat Queue(lease.queue);
        /// Gives the reason for the snooze or throttle that the worker is about to report.
        ExplainDelay: { lease: LeaseRef, reason: String } -> Accepted,
            "job.delay.explain" Work Repeat Queue(lease.queue);
        /// Sends a signal to a job that can still run.
        SendSignal: _ -> SignalSent, "job.signal.options" Enqueue Repeat [Stepwise] recipient(to);
        /// Deletes a step, wait or signal of a waiting or dead job.
        ResetStep: { id: JobId, queue: Option<QueueName>, name: String, kind: StepKind } -> Done,
            "step.reset" Steer Once [Stepwise] job(id, queue);
        /// Deletes the saved failures that have made jobs dead.
        ResetFailures: _ -> FailuresReset, "step.reset.failures" Steer Repeat [Stepwise] Nothing;
        /// Adds to the output of a running job.
        EmitOutput: _ -> Accepted, "job.output.emit" Work Repeat Queue(lease.queue);
        /// Reads the output and the progress of jobs.
        FollowJobs: _ -> OutputPages, "job.follow" Look Repeat [Waits] Nothing;
        /// Gets the time of the server's clock.
        GetTime -> ServerTime, "time.get" Known Repeat Nothing;

        // Budgets

        /// Lists all budgets, sorted by name.
        ListBudgets -> Vec<BudgetView>, "budget.list" Read Repeat [Support] Nothing;
        /// Gets one budget, with its waiters, its largest groups and its history.
        GetBudget: { budget: String } -> BudgetView, "budget.get" Read Repeat [Support] Nothing;
        /// Changes rates of a budget, with immediate effect.
        SetBudget: _ -> BudgetView, "budget.set" Steer Repeat [AllQueues Broadcast] Nothing;
        /// Stores the rates that an application declares.
        DeclareBudget: _ -> QueueDeclared, "budget.declare" Steer Repeat [Broadcast] Nothing;
        /// Deletes a budget and counts its waiters, whose attempts then fail. Without `force`, it must have
        /// none.
        DeleteBudget: { budget: String, force: bool } -> Done,
            "budget.delete" Steer Once [AllQueues Broadcast] Nothing;
        /// Draws from a budget for a running job. Fails with [`ErrorCode::TooLarge`] if the cost can never
        /// fit.
        DrawFromBudget: _ -> Drawn, "budget.draw" Work Repeat Queue(lease.queue);
        /// Corrects a draw. The count is 0 if the draw is no longer known, so that its estimates stay.
        CorrectDraw: _ -> Done, "budget.correct" Work Repeat Queue(lease.queue);

        // Workflows

        /// Starts a workflow, completely or not at all.
        StartWorkflow: { spec: Box<WorkflowSpec>, options: Box<WorkflowOptions> } -> WorkflowStarted,
            "workflow.start" Enqueue Repeat Nothing frame 116;
        /// Lists one page of workflows.
        ListWorkflows: (WorkflowQuery) -> WorkflowPage, "workflow.list" Read Repeat [Web Support] Nothing;
        /// Counts the workflows.
        CountWorkflows -> WorkflowCounts, "workflow.count" Read Repeat [AllQueues Support] Nothing;
        /// Gets one workflow.
        GetWorkflow: { workflow: String } -> WorkflowView, "workflow.get" Look Repeat [Support] Nothing;
        /// Returns the number of bytes that a workflow stores.
        MeasureWorkflow: { workflow: String } -> Done, "workflow.size" Look Repeat [Support] Nothing;
        /// Waits until a workflow stops running. Fails with [`ErrorCode::Timeout`].
        WaitWorkflow: { workflow: String, timeout_ms: u64 } -> WorkflowView,
            "workflow.wait" Look Repeat [Waits] Nothing;
        /// Cancels a running or dead workflow. Its jobs are cancelled in the background.
        CancelWorkflow: { workflow: String } -> WorkflowView, "workflow.cancel" Steer Repeat [Web] Nothing;
        /// Cancels a workflow without running its failure node or the compensations of its jobs.
        TerminateWorkflow: { workflow: String } -> WorkflowView, "workflow.terminate" Steer Repeat Nothing;
        /// Retries the dead jobs of a workflow. Returns their number.
        RetryWorkflow: { workflow: String } -> Done, "workflow.retry" Steer Once [Stepwise Web] Nothing;
        /// Deletes a workflow that has succeeded or was cancelled, with its results.
        DeleteWorkflow: { workflow: String } -> Done, "workflow.delete" Steer Once Nothing;
        /// Lists one page of the results of a node.
        ListResults: { node: NodeRef, cursor: Option<String>, limit: Option<u32> } -> NodeResults,
            "workflow.results" Look Repeat [Large] Nothing frame 84;
        /// Adds jobs to a batch that has not ended.
        AddToBatch: {
            addition: Box<BatchAddition>,
            /// The position of the first job: among the jobs with the addition's key, or else in the batch.
            /// The jobs that the batch already has are then skipped.
            offset: Option<u64>,
        } -> BatchAdded, "batch.add" Enqueue Repeat Nothing frame 135;
        /// Closes a batch, so that it ends when its jobs have ended. Returns the number of its jobs.
        CloseBatch: { node: NodeRef } -> Done, "batch.close" Enqueue Repeat Nothing frame 86;

        // Messages

        /// Publishes a message atomically: either all matching queues receive it, or none does.
        Publish: _ -> Published, "message.publish" Enqueue Repeat any_exchange(exchange) frame 35;
        /// Publishes several messages, all or none.
        PublishMany: _ -> PublishedMany,
            "message.publish.many" Enqueue Repeat any_exchange(exchange) frame 94;
        /// Sets the topics of a queue. Returns the number of changed bindings, or else of the kept topics.
        Subscribe: _ -> Done, "queue.subscribe" Enqueue Repeat [Broadcast] topics(queue);
        /// Lists all exchanges with their bindings, sorted by name.
        ListExchanges -> Vec<ExchangeView>, "exchange.list" Read Repeat [Support] Nothing;
        /// Creates an exchange, unless it already exists with the same kind.
        PutExchange: { exchange: String, kind: ExchangeKind } -> Done,
            "exchange.put" Enqueue Repeat [Broadcast] exchange(exchange);
        /// Deletes an exchange with its bindings.
        DeleteExchange: { exchange: String } -> Done,
            "exchange.delete" Steer Once [Broadcast] exchange(exchange);
        /// Binds a queue to an exchange. The queue is created if it does not exist.
        BindQueue: { binding: Binding } -> Done, "exchange.bind" Enqueue Repeat [Broadcast] binding(binding);
        /// Removes a binding.
        UnbindQueue: { binding: Binding } -> Done,
            "exchange.unbind" Consume Once [Broadcast] binding(binding);
        /// Lists the bindings that a message would match. The exchange defaults to [`TOPIC_EXCHANGE`].
        RouteMessage: { exchange: Option<String>, routing_key: String } -> Vec<BindingView>,
            "exchange.route" Read Repeat any_exchange(exchange);
        /// Gets the bindings and declared settings of a queue, which need not exist.
        GetQueueRouting: { queue: QueueName } -> QueueRoutingView,
            "queue.routing.get" Read Repeat [Support] Queue(queue);
        /// Declares up to [`DECLARATIONS_MAX`] objects in order. A refused one does not stop the others.
        Declare: { objects: Vec<Declaration>, dry_run: bool } -> Vec<Declared>,
            "routing.import" Steer Repeat [AllQueues Stepwise] Nothing frame 93;
        /// Returns dead letters to the queues that they came from.
        ReturnDeadLetters: _ -> ReturnedLetters, "dead_letter.return" Steer Once [Stepwise] Queue(queue);

        // Streams

        /// Creates or changes a stream.
        PutStream: { stream: QueueName, change: Box<StreamChange> } -> StreamView,
            "stream.put" Enqueue Repeat Stream(stream);
        /// Lists all streams.
        ListStreams -> Vec<StreamView>, "stream.list" Read Repeat [Support] Nothing;
        /// Gets one stream with all its consumers.
        GetStream: { stream: QueueName } -> StreamView, "stream.get" Replay Repeat Stream(stream);
        /// Deletes a stream with its messages, consumers and subscriptions. Returns the number of messages.
        DeleteStream: { stream: QueueName } -> Done, "stream.delete" Steer Once Stream(stream);
        /// Reads one page of a stream.
        ReadStream: _ -> StreamPage, "stream.read" Replay Repeat [Waits] Stream(stream) frame 122;
        /// Stores the position of a consumer, which is created if necessary.
        SetStreamConsumer: {
            stream: QueueName,
            consumer: String,
            /// The next message to read.
            position: StreamStart,
            /// Whether an existing consumer keeps its position.
            if_new: bool,
            /// The incarnation that the stream must have, or `None` for any.
            incarnation: Option<u64>,
        } -> StreamConsumer, "stream.consumer.set" Consume Repeat Stream(stream);
        /// Deletes the position of a consumer.
        DeleteStreamConsumer: { stream: QueueName, consumer: String } -> Done,
            "stream.consumer.delete" Consume Once Stream(stream);
        /// Subscribes a queue to a stream, in place of its topics.
        SubscribeToStream: _ -> Done, "stream.subscribe" Consume Repeat Stream(stream);

        // Schedules

        /// Creates or replaces a schedule.
        PutSchedule: { spec: ScheduleSpec } -> ScheduleView,
            "schedule.put" Steer Repeat ScheduleInto(spec.name, spec.queue) frame 15;
        /// Lists all schedules.
        ListSchedules -> Vec<ScheduleView>, "schedule.list" Read Repeat [Support] Nothing;
        /// Gets one schedule.
        GetSchedule: { name: String } -> ScheduleView, "schedule.get" Read Repeat [Support] Schedule(name);
        /// Stops a schedule from firing.
        PauseSchedule: { name: String } -> ScheduleView, "schedule.pause" Steer Repeat Schedule(name);
        /// Resumes a paused schedule. Firings that were missed during the pause are skipped.
        ResumeSchedule: { name: String } -> ScheduleView, "schedule.resume" Steer Repeat Schedule(name);
        /// Fires a schedule now. With one of its past times, the job gets the id of that planned firing.
        TriggerSchedule: { name: String, nominal: Option<Timestamp> } -> Enqueued,
            "schedule.trigger" Steer Once Schedule(name);
        /// Deletes a schedule.
        DeleteSchedule: { name: String } -> Done, "schedule.delete" Steer Once Schedule(name);
        /// Lists what a schedule did at its latest times.
        ListFirings: { name: String } -> FiringList, "schedule.firings" Read Repeat [Support] Schedule(name);
        /// Lists the last runs of a schedule.
        ListRuns: { name: String } -> RunList, "schedule.runs" Read Repeat [Support] Schedule(name);
        /// Gets the last outcome of every schedule.
        ListLastRuns -> LastRuns, "schedule.runs.last" Read Repeat [Support] Nothing;

        // Workers

        /// Lists all worker processes.
        ListWorkers -> Vec<WorkerView>, "worker.list" Read Repeat [Support] Nothing;
        /// Limits the jobs that workers get.
        LimitWorker: _ -> LimitedWorkers, "worker.limit" Steer Repeat [AllQueues] Nothing;
        /// Announces that an HTTP worker is stopping. If it is then killed, its jobs have not crashed it.
        AnnounceStop: { worker: String } -> Accepted, "worker.stopping" Work Repeat Nothing;
        /// Announces that the event loop of a worker is blocked. The worker repeats it every second.
        AnnounceBlock: { worker: String } -> Accepted, "worker.blocked" Work Repeat Nothing;

        // Monitoring

        /// Returns the totals, rates and history of this node.
        GetOverview -> Overview, "overview" Read Repeat [Support] Nothing;
        /// Returns the sizes, the quota and the free space.
        GetUsage -> Usage, "usage.get" Read Repeat [Support] Nothing;
        /// Lists the causes for which jobs have failed.
        ListFailures: (FailureQuery) -> FailureList,
            "failure.list" Read Repeat [Support] any_queue(queue) frame 73;
        /// Returns the history of queues, kinds or a failure.
        GetSeries: (SeriesQuery) -> SeriesView, "series.get" Read Repeat [Support] any_queue(queue);
        /// Marks the current time in the charts with one line of text, such as `deploy 1.4.2`.
        AddAnnotation: { text: String } -> Done, "annotation.add" Enqueue Once [AllQueues] Nothing;
        /// Returns the alerts and their rules. A `brief` list has five of each code, and no silenced ones.
        GetAlerts: { #[serde(default)] brief: bool } -> AlertStatus,
            "alert.status" Read Repeat [Support] Nothing;
        /// Silences an alert.
        SilenceAlert: _ -> Accepted, "alert.silence" Steer Repeat [AllQueues] Nothing;
        /// Sets the rules for the alerts of a queue.
        SetQueueAlerts: _ -> Accepted, "queue.alerts.set" Steer Repeat Queue(queue);
        /// Tests the URL for alerts.
        TestAlerts -> Accepted, "alert.test" Steer Once [AllQueues] Nothing;
        /// Lists the connections of the native, Faktory and AMQP ports, oldest first.
        ListConnections -> Vec<ConnectionView>, "connection.list" Read Repeat [AllQueues Support] Nothing;
        /// Lists the outboxes that the server reads, in the order of its settings.
        ListOutboxes -> Vec<OutboxView>, "outbox.list" Read Repeat [AllQueues Support] Nothing;
        /// Lists the names of the databases whose outboxes feed the namespace.
        ListOutboxDatabases -> Vec<String>, "outbox.databases" Enqueue Repeat Nothing;

        // Access

        /// Creates an access token. The first token must have the role admin.
        CreateToken: { spec: AccessTokenSpec } -> CreatedAccessToken, "token.create" Manage Once Nothing;
        /// Lists all access tokens, sorted by name.
        ListTokens -> Vec<AccessTokenView>, "token.list" Manage Repeat [Unaudited] Nothing;
        /// Revokes the access token with this name or id, with immediate effect on every port.
        RevokeToken: { token: String } -> AccessTokenView, "token.revoke" Manage Once Nothing;
        /// Creates a cluster token, which is valid in all namespaces, and is revoked in `default`.
        CreateClusterToken: { spec: AccessTokenSpec } -> CreatedAccessToken,
            "token.cluster.create" Manage Once Nothing;
        /// Lists all cluster tokens, sorted by name.
        ListClusterTokens -> Vec<AccessTokenView>, "token.cluster.list" Manage Repeat [Unaudited] Nothing;
        /// Lists the entries of the audit log whose sequence number is below `before`, newest first.
        ListAudit: { before: Option<u64>, limit: Option<u32> } -> AuditPage,
            "audit.list" Review Repeat Nothing;

        // Nodes, namespaces and backups

        /// Gets the cluster's owners, standbys and changes of ownership.
        GetCluster -> ClusterView, "cluster.get" Read Repeat [Support] Nothing;
        /// Makes a node release its shards, and claim none for a while. It does not wait for the release.
        DrainNode: {
            /// `None` means the node that receives the request.
            node: Option<String>,
            /// At most [`crate::limits::DRAIN_HOLD_MS_MAX`].
            hold_ms: u64,
        } -> Done, "node.drain" Steer Repeat [AllQueues] Nothing;
        /// Begins or ends the maintenance of a node. The node hands its namespaces over afterwards.
        SetMaintenance: { node: String, is_on: bool } -> Done,
            "node.maintenance.set" Steer Repeat [AllQueues] Nothing;
        /// Lists the nodes that are in maintenance.
        ListMaintenance -> Vec<String>, "node.maintenance.list" Read Repeat [Support] Nothing;
        /// Lets old data be deleted again.
        AcceptClock: _ -> HeldData, "clock.accept" Manage Repeat [AllQueues] Nothing;
        /// Gets the keys that the store needs, and the progress of its rewrite.
        GetStore -> StoreStatus, "store.get" Review Repeat Nothing;
        /// Begins to remove deleted data from the store's files, and to encrypt the rest with the newest key.
        RewriteStore -> StoreStatus, "store.rewrite" Manage Repeat Nothing;
        /// Lists all namespaces.
        ListNamespaces -> Vec<NamespaceView>, "namespace.list" Read Repeat [AllQueues Support] Nothing;
        /// Creates a namespace, and waits until it is active. Like all requests that change namespaces or
        /// cluster tokens, it must be sent to the namespace `default`.
        CreateNamespace: { name: NamespaceName, change: Box<NamespaceChange> } -> NamespaceView,
            "namespace.create" Manage Once [Stepwise] Nothing;
        /// Changes the settings of a namespace.
        ChangeNamespace: { name: NamespaceName, change: Box<NamespaceChange> } -> NamespaceView,
            "namespace.set" Manage Repeat Nothing;
        /// Deletes a namespace with all its data. Without `force`, it must be empty.
        DeleteNamespace: { name: NamespaceName, force: bool } -> Done,
            "namespace.delete" Manage Once [Stepwise] Nothing;
        /// Starts a backup of everything that the server has confirmed so far.
        StartBackup -> BackupView, "backup.start" Manage Once Nothing;
        /// Reads the part of an archive that follows the received bytes, or the previous part again. The
        /// server ends a backup that is not read for [`crate::limits::BACKUP_IDLE_MS_MAX`].
        ReadBackup: { id: u64, offset: u64 } -> BackupPart, "backup.read" Manage Repeat [Unaudited] Nothing;
        /// Ends a backup, whether or not it was read completely.
        EndBackup: { id: u64 } -> Done, "backup.end" Manage Repeat [Unaudited] Nothing;
        /// Begins to restore a backup as a new namespace.
        StartRestore: _ -> Done, "namespace.restore.start" Manage Repeat Nothing;
        /// Adds records of the backup to a restore.
        WriteRestore: { id: NamespaceId, records: RestoreRecords } -> Done,
            "namespace.restore.write" Manage Repeat [Unaudited] Nothing frame 129;
        /// Completes a restore if it has received this number of records. `None` cancels it.
        EndRestore: { id: NamespaceId, records: Option<u64> } -> Done,
            "namespace.restore.end" Manage Repeat Nothing;
    }

    // The operations of ports that have no request here, and those that a lesser role performs instead.
    rights {
        /// Open a connection, keep it alive or close it.
        Greet "greet" Known;
        /// Bind a queue to the exchange for job events.
        BindEvents "exchange.bind.events" Steer [Broadcast];
        /// Delete the jobs that are waiting in a queue.
        RemoveQueue "queue.remove" Steer;
        /// Fetch jobs.
        Fetch "work.fetch" Work;
        /// Report the outcome of an attempt.
        Report "work.report" Work;
        /// Renew leases.
        Heartbeat "work.heartbeat" Work;
        /// Report the progress of a running job.
        Progress "work.progress" Work;
        /// Unregister a worker.
        Leave "work.leave" Work;
        /// Change a set of jobs with Faktory's `MUTATE`.
        Mutate "faktory.mutate" Steer [AllQueues];
        /// Delete all jobs with Faktory's `FLUSH`.
        Flush "faktory.flush" Manage;
        /// Refer to a queue in an AMQP method.
        InspectQueue "queue.inspect" Look;
        /// Add a setting that can remove jobs to an existing queue.
        RestrictQueue "queue.restrict" Steer;
        /// Cancel a job that has never been delivered.
        CancelUnstarted "job.cancel.unstarted" Enqueue [Audited];
        /// Change a job that has never been delivered.
        UpdateUnstarted "job.update.unstarted" Enqueue [Audited];
        /// Change the limits of an existing stream.
        LimitStream "stream.limits.set" Steer;
        /// Send a call whose name or arguments the server cannot read.
        UnknownCall "call.unknown" Known;
        /// Compare declared limits with the stored ones.
        CompareDeclarations "queue.declare.compare" Consume;
    }
}
