//! Declares every operation that needs authorisation. The ports and the client library read its properties
//! from here.
//!
//! A row has these columns:
//! 1. The name of the variant, and the name in errors, in the audit log and on the native port.
//! 2. The right that the caller needs.
//! 3. For a [call](crate::requests::calls): the types of its arguments and its result, and whether a client
//!    may [resend](Resend) it. For a variant of [`Request`]: whether a client may resend it, and the first
//!    protocol version that has it.
//! 4. Its [flags](Flag), if it has any.
//! 5. Its description.
//!
//! Append new rows at the end. The position of a row is the discriminant of its public variant.

use super::Need;
use super::operation::{Flag, Resend, Row};
use crate::requests::body::BodyError;
use crate::requests::calls::{self, Arguments, Callable, UnknownCall};
use crate::requests::versions::{PROTOCOL_CALLS, PROTOCOL_JOB_OF};
use crate::requests::{Request, body};

macro_rules! operations {
    ($(
        $variant:ident $name:literal $need:ident
        $($resend:ident $protocol:literal)?
        $(($call:ident -> $output:ident, $resend_call:ident))?
        $([$($flag:ident)+])?
        $doc:literal;
    )+) => {
        /// An operation that needs authorisation, on any port.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Operation {
            $(#[doc = $doc] $variant,)+
        }

        impl Operation {
            /// All operations.
            pub const ALL: &'static [Operation] = &[$(Operation::$variant,)+];

            /// Returns the name of the operation in errors and in the audit log.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Operation::$variant => $name,)+
                }
            }

            /// Returns the right that a caller needs for the operation.
            #[must_use]
            pub const fn need(self) -> Need {
                match self {
                    $(Operation::$variant => Need::$need,)+
                }
            }

            /// Returns whether the operation has a flag.
            #[must_use]
            pub fn has(self, flag: Flag) -> bool {
                match self {
                    $($(Operation::$variant => matches!(flag, $(Flag::$flag)|+),)?)+
                    _ => false,
                }
            }
        }

        /// An operation with its arguments. The native port carries it as a name and JSON.
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
        #[serde(untagged)]
        #[non_exhaustive]
        pub enum Call {
            $($(#[doc = $doc] $call(calls::$call),)?)+
            /// A call that this version cannot read.
            #[serde(skip)]
            Unknown(UnknownCall),
        }

        impl Call {
            /// Reads the arguments of the call with this name. Returns `None` if there is no such call.
            #[must_use]
            pub fn parse(name: &str, json: &[u8]) -> Option<Result<Call, BodyError>> {
                match name {
                    $($($name => Some(body::object(json).map(Call::$call)),)?)+
                    _ => None,
                }
            }

            /// Returns the call's operation.
            #[must_use]
            pub fn operation(&self) -> Operation {
                self.row().operation
            }

            /// Returns the call's arguments.
            #[must_use]
            pub fn arguments(&self) -> &dyn Arguments {
                match self {
                    $($(Call::$call(arguments) => arguments,)?)+
                    Call::Unknown(call) => call,
                }
            }

            fn row(&self) -> Row {
                let (operation, resend) = match self {
                    $($(Call::$call(_) => (Operation::$variant, Resend::$resend_call),)?)+
                    Call::Unknown(_) => (Operation::UnknownCall, Resend::Once),
                };
                Row { operation, resend, first_protocol: PROTOCOL_CALLS }
            }
        }

        $($(impl Callable for calls::$call {
            type Output = calls::$output;

            fn into_request(self) -> Request {
                Request::Call(Box::new(Call::$call(self)))
            }
        })?)+

        impl Row {
            pub(super) fn of(request: &Request) -> Row {
                match request {
                    // `JobOf` has the same properties as the equivalent request that names no queue, such as
                    // `GetJob`.
                    Request::JobOf { id, act, .. } => {
                        Row { first_protocol: PROTOCOL_JOB_OF, ..Row::of(&act.on(*id, None)) }
                    }
                    Request::Call(call) => call.row(),
                    $($(Request::$variant { .. } => Row {
                        operation: Operation::$variant,
                        resend: Resend::$resend,
                        first_protocol: $protocol,
                    },)?)+
                }
            }
        }
    };
}

operations! {
    Enqueue "job.enqueue" Enqueue Repeat 1 "Enqueue jobs.";
    GetJob "job.get" Look Repeat 1 [Large] "Get one job.";
    WaitJob "job.wait" Look Repeat 1 [Waits] "Wait until a job ends.";
    ListJobs "job.list" Read Repeat 1 [Web Large] "List jobs.";
    SearchJobs "job.search" Read Repeat 1 [Web Large] "List the jobs that match a filter.";
    CancelJob "job.cancel" Steer Repeat 1 [Web] "Cancel a job.";
    RetryJob "job.retry" Steer Once 1 [Web] "Make a job ready immediately.";
    DeleteJob "job.delete" Steer Once 1 "Delete a job.";
    RetryDead "dead.retry" Steer Once 1 [Broadcast Stepwise] "Retry the dead jobs of a queue.";
    DeleteDead "dead.delete" Steer Once 1 [Broadcast Stepwise] "Delete the dead jobs of a queue.";
    StartBulk "bulk.start" Steer Once 1 "Start a bulk operation.";
    ListBulks "bulk.list" Read Repeat 1 "List bulk operations.";
    GetBulk "bulk.get" Read Repeat 1 "Get one bulk operation.";
    CancelBulk "bulk.cancel" Steer Repeat 1 "Cancel a bulk operation.";
    ListQueues "queue.list" Read Repeat 1 "List queues.";
    PauseQueue "queue.pause" Steer Repeat 1 [Broadcast] "Pause a queue.";
    ResumeQueue "queue.resume" Steer Repeat 1 [Broadcast] "Resume a paused queue.";
    SetRetention "queue.retention" Steer Repeat 1 [Broadcast] "Set how many finished jobs a queue keeps.";
    SetQueueLimits "queue.limits.set" Steer Repeat 3 [Broadcast]
        "Set the concurrency and rate limits of a queue.";
    GetQueueLimits "queue.limits.get" Read Repeat 3 "Get the limits of a queue.";
    SetQueueEvents "queue.events.set" Steer Repeat 3 [Broadcast] "Set which job events a queue publishes.";
    GetQueueEvents "queue.events.get" Read Repeat 3 "Get the job events that a queue publishes.";
    SetGroupLimits "queue.groups.set" Steer Repeat 3 [Broadcast] "Set the limits of job groups.";
    ListGroups "queue.groups.list" Read Repeat 3 "List the groups of a queue and their limits.";
    SetKindLimits "queue.kinds.set" Steer Repeat 3 [Broadcast] "Set the limits of a job kind.";
    SetGroupBy "queue.group_by.set" Steer Repeat 3 [Broadcast]
        "Set the payload path that gives a job's group.";
    DeleteQueue "queue.delete" Steer Once 3 [Broadcast Stepwise] "Delete a queue with its jobs.";
    ListWorkers "worker.list" Read Repeat 1 "List workers.";
    GetOverview "overview" Read Repeat 1 "Get the totals and rates of the node.";
    GetCluster "cluster.get" Read Repeat 1 "Get the state of the cluster.";
    DrainNode "node.drain" Steer Repeat 1 [AllQueues] "Make a node hand over its queues to a standby.";
    PutSchedule "schedule.put" Steer Repeat 1 "Create or replace a schedule.";
    ListSchedules "schedule.list" Read Repeat 1 "List schedules.";
    GetSchedule "schedule.get" Read Repeat 1 "Get one schedule.";
    PauseSchedule "schedule.pause" Steer Repeat 1 "Pause a schedule.";
    ResumeSchedule "schedule.resume" Steer Repeat 1 "Resume a schedule.";
    TriggerSchedule "schedule.trigger" Steer Once 1 "Fire a schedule now.";
    DeleteSchedule "schedule.delete" Steer Once 1 "Delete a schedule.";
    Publish "message.publish" Enqueue Repeat 3 "Publish a message.";
    Subscribe "queue.subscribe" Enqueue Repeat 3 [Broadcast] "Set the topics that a queue subscribes to.";
    ListExchanges "exchange.list" Read Repeat 3 "List exchanges.";
    PutExchange "exchange.put" Enqueue Repeat 3 [Broadcast] "Create an exchange.";
    DeleteExchange "exchange.delete" Steer Once 3 [Broadcast] "Delete an exchange.";
    BindQueue "exchange.bind" Enqueue Repeat 3 [Broadcast] "Bind a queue to an exchange.";
    UnbindQueue "exchange.unbind" Consume Once 3 [Broadcast] "Remove a binding.";
    RouteMessage "exchange.route" Read Repeat 3 "List the bindings that match a routing key.";
    CreateToken "token.create" Manage Once 1 "Create an access token.";
    ListTokens "token.list" Manage Repeat 1 [Unaudited] "List access tokens.";
    RevokeToken "token.revoke" Manage Once 1 "Revoke an access token.";
    ListAudit "audit.list" Review Repeat 1 "Read the audit log.";
    Greet "greet" Known "Open a connection, keep it alive or close it.";
    BindEvents "exchange.bind.events" Steer [Broadcast] "Bind a queue to the exchange for job events.";
    RemoveQueue "queue.remove" Steer "Delete the jobs that are waiting in a queue.";
    Fetch "work.fetch" Work "Fetch jobs.";
    Report "work.report" Work "Report the outcome of an attempt.";
    Heartbeat "work.heartbeat" Work "Renew leases.";
    Progress "work.progress" Work "Report the progress of a running job.";
    Leave "work.leave" Work "Unregister a worker.";
    Mutate "faktory.mutate" Steer [AllQueues] "Change a set of jobs with Faktory's `MUTATE`.";
    Flush "faktory.flush" Manage "Delete all jobs with Faktory's `FLUSH`.";
    InspectQueue "queue.inspect" Look "Refer to a queue in an AMQP method.";
    RestrictQueue "queue.restrict" Steer "Add a setting that can remove jobs to an existing queue.";
    GetQueueRouting "queue.routing.get" Read Repeat 4 "Get a queue's bindings and declared settings.";
    CancelUnstarted "job.cancel.unstarted" Enqueue [Audited] "Cancel a job that has never been delivered.";
    ListOutboxes "outbox.list" Read Repeat 4 [AllQueues] "List the outboxes and their state.";
    SetQueueLength "queue.length.set" Steer Repeat 4 [Broadcast] "Set the length limits of a queue.";
    GetQueueLength "queue.length.get" Read Repeat 4 "Get the length of a queue and its length limits.";
    PurgeQueue "queue.purge" Steer Once 4 [Broadcast Stepwise]
        "Delete the jobs of a queue and keep its settings.";
    ChangeRetention "queue.retention.set" Steer Repeat 4 [Broadcast]
        "Change how long a queue keeps its ended jobs.";
    GetRetention "queue.retention.get" Read Repeat 4 "Get the retention of a queue.";
    UpdateJob "job.update" Steer Once 4 "Change a waiting job.";
    UpdateUnstarted "job.update.unstarted" Enqueue [Audited] "Change a job that has never been delivered.";
    FindJob "job.find" Look Repeat 4 [Large] "Get the job that holds a unique key.";
    ResetAndRetryJob "job.retry.reset" Steer Once 4 [Web] "Reset the attempts of a job and make it ready.";
    ResetAndRetryDead "dead.retry.reset" Steer Once 4 [Broadcast Stepwise]
        "Reset the attempts of dead jobs and retry them.";
    StartBackup "backup.start" Manage Once 4 "Start a backup.";
    ReadBackup "backup.read" Manage Repeat 4 [Unaudited] "Read a part of a backup.";
    EndBackup "backup.end" Manage Repeat 4 [Unaudited] "End a backup.";
    ListNamespaces "namespace.list" Read Repeat 4 [AllQueues] "List namespaces.";
    CreateNamespace "namespace.create" Manage Once 4 [Stepwise] "Create a namespace.";
    ChangeNamespace "namespace.set" Manage Repeat 4 "Change the settings of a namespace.";
    DeleteNamespace "namespace.delete" Manage Once 4 [Stepwise] "Delete a namespace with all its data.";
    CreateClusterToken "token.cluster.create" Manage Once 4 "Create a token for all namespaces.";
    ListClusterTokens "token.cluster.list" Manage Repeat 4 [Unaudited] "List the tokens for all namespaces.";
    GetQueue "queue.get" Read Repeat 4 "Get one queue.";
    SummarizeJobs "job.summary" Read Repeat 4 [Web] "Count the jobs that match a filter, and list the newest.";
    ListFailures "failure.list" Read Repeat 4 "List the causes for which jobs have failed.";
    GetSeries "series.get" Read Repeat 4 "Get the history of the queues.";
    AddAnnotation "annotation.add" Enqueue Once 4 [AllQueues] "Mark the current time in the charts.";
    ListAlerts "alert.list" Read Repeat 4 "List what needs attention.";
    ListConnections "connection.list" Read Repeat 4 [AllQueues] "List the open connections.";
    StartWorkflow "workflow.start" Enqueue Repeat 4 "Start a workflow.";
    ListWorkflows "workflow.list" Read Repeat 4 [Web] "List workflows.";
    GetWorkflow "workflow.get" Look Repeat 4 "Get one workflow.";
    WaitWorkflow "workflow.wait" Look Repeat 4 [Waits] "Wait until a workflow stops running.";
    CancelWorkflow "workflow.cancel" Steer Repeat 4 [Web] "Cancel a workflow.";
    RetryWorkflow "workflow.retry" Steer Once 4 [Stepwise Web] "Retry the dead jobs of a workflow.";
    ListResults "workflow.results" Look Repeat 4 [Large] "List the results of a node of a workflow.";
    AddToBatch "batch.add" Enqueue Repeat 4 "Add jobs to a batch.";
    CloseBatch "batch.close" Enqueue Repeat 4 "Close a batch.";
    ListSteps "step.list" Look Repeat 4 [Large] "List the steps and signals of a job.";
    SaveStep "step.save" Work Repeat 4 "Save a step of a running job.";
    AwaitSignal "step.wait" Work Repeat 4 "Suspend a running job until a signal arrives.";
    SignalJob "job.signal" Enqueue Repeat 4 [Stepwise] "Send a signal to a job.";
    ListFirings "schedule.firings" Read Repeat 4 "List the firings of a schedule.";
    TriggerScheduleFor "schedule.backfill" Steer Once 4 "Fire a schedule for a past time.";
    Declare "routing.import" Steer Repeat 4 [AllQueues Stepwise]
        "Declare imported exchanges, queues and bindings.";
    PublishMany "message.publish.many" Enqueue Repeat 4 "Publish several messages.";
    PutStream "stream.put" Enqueue Repeat 4 "Create a stream, or set its topics.";
    LimitStream "stream.limits.set" Steer "Change the limits of an existing stream.";
    ListStreams "stream.list" Read Repeat 4 "List streams.";
    GetStream "stream.get" Replay Repeat 4 "Get one stream.";
    DeleteStream "stream.delete" Steer Once 4 "Delete a stream with its messages.";
    ReadStream "stream.read" Replay Repeat 4 [Waits] "Read the messages of a stream.";
    SetStreamConsumer "stream.consumer.set" Consume Repeat 4 "Store the position of a consumer.";
    DeleteStreamConsumer "stream.consumer.delete" Consume Once 4 "Delete the position of a consumer.";
    SubscribeToStream "stream.subscribe" Consume Repeat 4 "Subscribe a queue to a stream.";
    GetQueueSettings "queue.settings.get" Read Repeat 5 "Get all settings of a queue.";
    ChangeQueueSettings "queue.settings.set" Steer Repeat 5 [Broadcast] "Change settings of a queue.";
    GetQueueDefaults "queue.defaults.get" Read Repeat 5 "Get the defaults for new queues.";
    ChangeQueueDefaults "queue.defaults.set" Steer Repeat 5 [AllQueues Broadcast Stepwise]
        "Change the defaults for new queues.";
    GetUsage "usage.get" Read Repeat 5 "Get the sizes, the quota and the free space.";
    DeleteWorkflow "workflow.delete" Steer Once 5 "Delete a workflow that has ended.";
    MeasureWorkflow "workflow.size" Look Repeat 5 "Get the size of a workflow.";
    SaveAndForget "step.save.forget" Work Repeat 5 "Save a step of a running job, and delete others.";
    AwaitFirst "step.wait.first" Work Repeat 5 "Suspend a running job until one of several signals arrives.";
    AppendSignal "job.signal.append" Enqueue Repeat 5 "Send a job the next signal of a series.";
    WakeOnCancel "job.wake_on_cancel" Work Repeat 5 [Stepwise] "Make a cancellation wake a running job.";
    TerminateJob "job.terminate" Steer Repeat 5 "Cancel a job without compensation.";
    ResetStep "step.reset" Steer Once 5 [Stepwise] "Delete a step or signal of a job.";
    StartWorkflowWith "workflow.start.options" Enqueue Repeat 5 "Start a workflow with further options.";
    AddToBatchAt "batch.add.at" Enqueue Repeat 5 "Add jobs to a batch at a position.";
    TerminateWorkflow "workflow.terminate" Steer Repeat 5 "Cancel a workflow without compensation.";
    SignalNode "workflow.signal" Enqueue Repeat 5 [Stepwise] "Send a signal to a node of a workflow.";
    FindWorkflows "workflow.find" Read Repeat 5 [Web] "List workflows by name.";
    CountWorkflows "workflow.count" Read Repeat 5 [AllQueues] "Count the workflows.";
    ReadIncarnation "stream.read.incarnation" Replay Repeat 5 [Waits]
        "Read the messages of one incarnation of a stream.";
    StorePosition "stream.consumer.store" Consume Repeat 5 "Store a position in one incarnation of a stream.";
    PutStreamWith "stream.put.expiry" Enqueue Repeat 5 "Create or change a stream, with the expiry of its consumers.";
    CountDeletion "queue.deletion.count" Read Repeat 5 "Count what a deletion would remove.";
    SetMaintenance "node.maintenance.set" Steer Repeat 5 [AllQueues]
        "Begin or end the maintenance of a node.";
    ListMaintenance "node.maintenance.list" Read Repeat 5 "List the nodes that are in maintenance.";
    StartRestore "namespace.restore.start" Manage Repeat 5 "Begin to restore a backup as a new namespace.";
    WriteRestore "namespace.restore.write" Manage Repeat 5 [Unaudited] "Add records to a restore.";
    EndRestore "namespace.restore.end" Manage Repeat 5 "Complete or cancel a restore.";
    AddTopics "queue.topics.add" Enqueue Repeat 5 [Broadcast]
        "Add topics to those that a queue subscribes to.";
    WaitJobs "job.wait.many" Look Repeat 5 [Waits] "Wait until one of several jobs ends.";
    ListOutboxDatabases "outbox.databases" Enqueue Repeat 5 "List the names of the outboxes' databases.";
    UnknownCall "call.unknown" Known "Send a call whose name or arguments the server cannot read.";
    ReturnDeadLetters "dead_letter.return" Steer (ReturnDeadLetters -> ReturnedLetters, Once) [Stepwise]
        "Return dead letters to the queues that they came from.";
    SaveValue "step.save.options" Work (SaveValue -> StepSaved, Repeat) "Save a step with further options.";
    ExplainDelay "job.delay.explain" Work (ExplainDelay -> Accepted, Repeat)
        "Give the reason for a snooze or throttle.";
    AnnounceStop "worker.stopping" Work (AnnounceStop -> Accepted, Repeat)
        "Announce that an HTTP worker is stopping.";
    AwaitAny "step.wait.any" Work (AwaitAny -> EndedWaits, Repeat)
        "Suspend a running job until one of several waits ends.";
    SendSignal "job.signal.options" Enqueue (SendSignal -> SignalSent, Repeat) [Stepwise]
        "Send a signal with an idempotency key, or for one turn.";
    ResetFailures "step.reset.failures" Steer (ResetFailures -> FailuresReset, Repeat) [Stepwise]
        "Delete the saved failures that have made jobs dead.";
    GetTime "time.get" Known (GetTime -> ServerTime, Repeat) "Get the time of the server's clock.";
    EmitOutput "job.output.emit" Work (EmitOutput -> Accepted, Repeat) "Add to the output of a running job.";
    FollowJobs "job.follow" Look (FollowJobs -> OutputPages, Repeat) [Waits]
        "Read the output and the progress of jobs.";
    GetAlerts "alert.status" Read (GetAlerts -> AlertStatus, Repeat) "Get the alerts and their rules.";
    SilenceAlert "alert.silence" Steer (SilenceAlert -> Accepted, Repeat) [AllQueues] "Silence an alert.";
    SetQueueAlerts "queue.alerts.set" Steer (SetQueueAlerts -> Accepted, Repeat)
        "Set the rules for the alerts of a queue.";
    TestAlerts "alert.test" Steer (TestAlerts -> Accepted, Once) [AllQueues] "Test the URL for alerts.";
    ListRuns "schedule.runs" Read (ListRuns -> RunList, Repeat) "List the last runs of a schedule.";
    ListLastRuns "schedule.runs.last" Read (ListLastRuns -> LastRuns, Repeat)
        "Get the last outcome of every schedule.";
    LimitWorker "worker.limit" Steer (LimitWorker -> LimitedWorkers, Repeat) [AllQueues]
        "Limit the jobs that workers get.";
    AnnounceBlock "worker.blocked" Work (AnnounceBlock -> Accepted, Repeat)
        "Announce that the event loop of a worker is blocked.";
    GetDemand "queue.demand" Replay (GetDemand -> Demand, Repeat) "Count the jobs that run or could start.";
    AcceptClock "clock.accept" Manage (AcceptClock -> HeldData, Repeat) [AllQueues]
        "Let old data be deleted again.";
    CheckWaits "step.wait.check" Work (CheckWaits -> CheckedWaits, Repeat)
        "Begin waits without suspending their job.";
    ReportLateCall "step.late" Work (ReportLateCall -> JobWoken, Repeat)
        "Wake a job that was suspended before one of its calls.";
    DeclareQueue "queue.declare" Steer (DeclareQueue -> QueueDeclared, Repeat) [Broadcast]
        "Store the limits and the retention that an application declares.";
    CompareDeclarations "queue.declare.compare" Consume "Compare declared limits with the stored ones.";
    ChangeGroupLimits "queue.groups.change" Steer (ChangeGroupLimits -> Accepted, Repeat) [Broadcast]
        "Change single limits of job groups.";
}
