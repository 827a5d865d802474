//! Lists every operation that needs authorisation, and finds the operation and the target of a request.
//!
//! A new variant of [`Request`] does not compile until it has a row in the table below and a [`Target`].

use super::{Need, Role};
use crate::id::{JobId, QueueName};
use crate::requests::{EVENTS_EXCHANGE, Request, TOPIC_EXCHANGE, WorkRequest};
use crate::wire::{ClientFrame, PROTOCOL_JOB_OF};

/// Whether a client may resend a request whose response was lost.
#[derive(PartialEq, Eq)]
enum Resend {
    /// The client sends the request again on the next connection.
    Repeat,
    /// The client returns an error instead of resending, because a second request would have a different
    /// effect: it would create a second object, run a job again, act on jobs that have died since, or report
    /// `NotFound` for an object that the first request deleted.
    Once,
}

/// The properties of a request type, as listed in the `operations!` table below.
struct Row {
    operation: Operation,
    resend: Resend,
    first_protocol: u16,
}

/// Defines [`Operation`] and `Row::of` from the table of operations.
macro_rules! operations {
    ($($variant:ident $name:literal $need:ident $($resend:ident $protocol:literal)? $doc:literal;)+) => {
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
            pub fn need(self) -> Need {
                match self {
                    $(Operation::$variant => Need::$need,)+
                }
            }
        }

        impl Row {
            fn of(request: &Request) -> Row {
                match request {
                    // `JobOf` has the same properties as the equivalent request that names no queue, such as
                    // `GetJob`.
                    Request::JobOf { id, act, .. } => {
                        Row { first_protocol: PROTOCOL_JOB_OF, ..Row::of(&act.on(*id, None)) }
                    }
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

// The columns are:
// - the name of the variant, and the name of the operation in errors and in the audit log;
// - the right that the caller needs;
// - two more columns if `Request` has a variant of the same name: whether a client may resend the request
//   after a lost connection (see `Resend`), and the first protocol version whose servers can decode the
//   request.
//
// Append new rows at the end. The position of a row is the discriminant of its public variant.
operations! {
    Enqueue "job.enqueue" Enqueue Repeat 1 "Enqueue jobs.";
    GetJob "job.get" Look Repeat 1 "Get one job.";
    WaitJob "job.wait" Look Repeat 1 "Wait until a job ends.";
    ListJobs "job.list" Read Repeat 1 "List jobs.";
    SearchJobs "job.search" Read Repeat 1 "List the jobs that match a filter.";
    CancelJob "job.cancel" Steer Repeat 1 "Cancel a job.";
    RetryJob "job.retry" Steer Once 1 "Make a job ready immediately.";
    DeleteJob "job.delete" Steer Once 1 "Delete a job.";
    RetryDead "dead.retry" Steer Once 1 "Retry the dead jobs of a queue.";
    DeleteDead "dead.delete" Steer Once 1 "Delete the dead jobs of a queue.";
    StartBulk "bulk.start" Steer Once 1 "Start a bulk operation.";
    ListBulks "bulk.list" Read Repeat 1 "List bulk operations.";
    GetBulk "bulk.get" Read Repeat 1 "Get one bulk operation.";
    CancelBulk "bulk.cancel" Steer Repeat 1 "Cancel a bulk operation.";
    ListQueues "queue.list" Read Repeat 1 "List queues.";
    PauseQueue "queue.pause" Steer Repeat 1 "Pause a queue.";
    ResumeQueue "queue.resume" Steer Repeat 1 "Resume a paused queue.";
    SetRetention "queue.retention" Steer Repeat 1 "Set how many finished jobs a queue keeps.";
    SetQueueLimits "queue.limits.set" Steer Repeat 3 "Set the concurrency and rate limits of a queue.";
    GetQueueLimits "queue.limits.get" Read Repeat 3 "Get the limits of a queue.";
    SetQueueEvents "queue.events.set" Steer Repeat 3 "Set which job events a queue publishes.";
    GetQueueEvents "queue.events.get" Read Repeat 3 "Get the job events that a queue publishes.";
    SetGroupLimits "queue.groups.set" Steer Repeat 3 "Set the limits of job groups.";
    ListGroups "queue.groups.list" Read Repeat 3 "List the groups of a queue and their limits.";
    SetKindLimits "queue.kinds.set" Steer Repeat 3 "Set the limits of a job kind.";
    SetGroupBy "queue.group_by.set" Steer Repeat 3 "Set the payload path that gives a job's group.";
    DeleteQueue "queue.delete" Steer Once 3 "Delete a queue with its jobs.";
    ListWorkers "worker.list" Read Repeat 1 "List workers.";
    GetOverview "overview" Read Repeat 1 "Get the totals and rates of the node.";
    GetCluster "cluster.get" Read Repeat 1 "Get the state of the cluster.";
    DrainNode "node.drain" Steer Repeat 1 "Make a node hand over its queues to a standby.";
    PutSchedule "schedule.put" Steer Repeat 1 "Create or replace a schedule.";
    ListSchedules "schedule.list" Read Repeat 1 "List schedules.";
    GetSchedule "schedule.get" Read Repeat 1 "Get one schedule.";
    PauseSchedule "schedule.pause" Steer Repeat 1 "Pause a schedule.";
    ResumeSchedule "schedule.resume" Steer Repeat 1 "Resume a schedule.";
    TriggerSchedule "schedule.trigger" Steer Once 1 "Fire a schedule now.";
    DeleteSchedule "schedule.delete" Steer Once 1 "Delete a schedule.";
    Publish "message.publish" Enqueue Repeat 3 "Publish a message.";
    Subscribe "queue.subscribe" Enqueue Repeat 3 "Set the topics that a queue subscribes to.";
    ListExchanges "exchange.list" Read Repeat 3 "List exchanges.";
    PutExchange "exchange.put" Enqueue Repeat 3 "Create an exchange.";
    DeleteExchange "exchange.delete" Steer Once 3 "Delete an exchange.";
    BindQueue "exchange.bind" Enqueue Repeat 3 "Bind a queue to an exchange.";
    UnbindQueue "exchange.unbind" Enqueue Once 3 "Remove a binding.";
    RouteMessage "exchange.route" Read Repeat 3 "List the bindings that match a routing key.";
    CreateToken "token.create" Manage Once 1 "Create an access token.";
    ListTokens "token.list" Manage Repeat 1 "List access tokens.";
    RevokeToken "token.revoke" Manage Once 1 "Revoke an access token.";
    ListAudit "audit.list" Review Repeat 1 "Read the audit log.";
    Greet "greet" Known "Open a connection, keep it alive or close it.";
    BindEvents "exchange.bind.events" Steer "Bind a queue to the exchange for job events.";
    RemoveQueue "queue.remove" Steer "Delete the jobs that are waiting in a queue.";
    Fetch "work.fetch" Work "Fetch jobs.";
    Report "work.report" Work "Report the outcome of an attempt.";
    Heartbeat "work.heartbeat" Work "Renew leases.";
    Progress "work.progress" Work "Report the progress of a running job.";
    Leave "work.leave" Work "Unregister a worker.";
    Mutate "faktory.mutate" Steer "Change a set of jobs with Faktory's `MUTATE`.";
    Flush "faktory.flush" Manage "Delete all jobs with Faktory's `FLUSH`.";
    InspectQueue "queue.inspect" Look "Refer to a queue in an AMQP method.";
    RestrictQueue "queue.restrict" Steer "Add a setting that can remove jobs to an existing queue.";
    GetQueueRouting "queue.routing.get" Read Repeat 4 "Get a queue's bindings and declared settings.";
    CancelUnstarted "job.cancel.unstarted" Enqueue "Cancel a job that has never been delivered.";
    ListOutboxes "outbox.list" Read Repeat 4 "List the outboxes and their state.";
    SetQueueLength "queue.length.set" Steer Repeat 4 "Set the length limits of a queue.";
    GetQueueLength "queue.length.get" Read Repeat 4 "Get the length of a queue and its length limits.";
    PurgeQueue "queue.purge" Steer Once 4 "Delete the jobs of a queue and keep its settings.";
    ChangeRetention "queue.retention.set" Steer Repeat 4 "Change how long a queue keeps its ended jobs.";
    GetRetention "queue.retention.get" Read Repeat 4 "Get the retention of a queue.";
    UpdateJob "job.update" Steer Once 4 "Change a waiting job.";
    UpdateUnstarted "job.update.unstarted" Enqueue "Change a job that has never been delivered.";
    FindJob "job.find" Look Repeat 4 "Get the job that holds a unique key.";
    ResetAndRetryJob "job.retry.reset" Steer Once 4 "Reset the attempts of a job and make it ready.";
    ResetAndRetryDead "dead.retry.reset" Steer Once 4 "Reset the attempts of dead jobs and retry them.";
    StartBackup "backup.start" Manage Once 4 "Start a backup.";
    ReadBackup "backup.read" Manage Repeat 4 "Read a part of a backup.";
    EndBackup "backup.end" Manage Repeat 4 "End a backup.";
    ListNamespaces "namespace.list" Read Repeat 4 "List namespaces.";
    CreateNamespace "namespace.create" Manage Once 4 "Create a namespace.";
    ChangeNamespace "namespace.set" Manage Repeat 4 "Change the settings of a namespace.";
    DeleteNamespace "namespace.delete" Manage Once 4 "Delete a namespace with all its data.";
    CreateClusterToken "token.cluster.create" Manage Once 4 "Create a token for all namespaces.";
    ListClusterTokens "token.cluster.list" Manage Repeat 4 "List the tokens for all namespaces.";
    GetQueue "queue.get" Read Repeat 4 "Get one queue.";
    SummarizeJobs "job.summary" Read Repeat 4 "Count the jobs that match a filter, and list the newest.";
    ListFailures "failure.list" Read Repeat 4 "List the causes for which jobs have failed.";
    GetSeries "series.get" Read Repeat 4 "Get the history of the queues.";
    AddAnnotation "annotation.add" Enqueue Once 4 "Mark the current time in the charts.";
    ListAlerts "alert.list" Read Repeat 4 "List what needs attention.";
    ListConnections "connection.list" Read Repeat 4 "List the open connections.";
    StartWorkflow "workflow.start" Enqueue Repeat 4 "Start a workflow.";
    ListWorkflows "workflow.list" Read Repeat 4 "List workflows.";
    GetWorkflow "workflow.get" Look Repeat 4 "Get one workflow.";
    WaitWorkflow "workflow.wait" Look Repeat 4 "Wait until a workflow stops running.";
    CancelWorkflow "workflow.cancel" Steer Repeat 4 "Cancel a workflow.";
    RetryWorkflow "workflow.retry" Steer Once 4 "Retry the dead jobs of a workflow.";
    ListResults "workflow.results" Look Repeat 4 "List the results of a node of a workflow.";
    AddToBatch "batch.add" Enqueue Repeat 4 "Add jobs to a batch.";
    CloseBatch "batch.close" Enqueue Repeat 4 "Close a batch.";
    ListSteps "step.list" Look Repeat 4 "List the steps and signals of a job.";
    SaveStep "step.save" Work Repeat 4 "Save a step of a running job.";
    AwaitSignal "step.wait" Work Repeat 4 "Suspend a running job until a signal arrives.";
    SignalJob "job.signal" Enqueue Repeat 4 "Send a signal to a job.";
    ListFirings "schedule.firings" Read Repeat 4 "List the firings of a schedule.";
    TriggerScheduleFor "schedule.backfill" Steer Once 4 "Fire a schedule for a past time.";
    Declare "routing.import" Steer Repeat 4 "Declare imported exchanges, queues and bindings.";
    PublishMany "message.publish.many" Enqueue Repeat 4 "Publish several messages.";
    PutStream "stream.put" Enqueue Repeat 4 "Create a stream, or set its topics.";
    LimitStream "stream.limits.set" Steer "Change the limits of an existing stream.";
    ListStreams "stream.list" Read Repeat 4 "List streams.";
    GetStream "stream.get" Replay Repeat 4 "Get one stream.";
    DeleteStream "stream.delete" Steer Once 4 "Delete a stream with its messages.";
    ReadStream "stream.read" Replay Repeat 4 "Read the messages of a stream.";
    SetStreamConsumer "stream.consumer.set" Consume Repeat 4 "Store the position of a consumer.";
    DeleteStreamConsumer "stream.consumer.delete" Consume Once 4 "Delete the position of a consumer.";
    SubscribeToStream "stream.subscribe" Consume Repeat 4 "Subscribe a queue to a stream.";
    GetQueueSettings "queue.settings.get" Read Repeat 5 "Get all settings of a queue.";
    ChangeQueueSettings "queue.settings.set" Steer Repeat 5 "Change settings of a queue.";
    GetQueueDefaults "queue.defaults.get" Read Repeat 5 "Get the defaults for new queues.";
    ChangeQueueDefaults "queue.defaults.set" Steer Repeat 5 "Change the defaults for new queues.";
    GetUsage "usage.get" Read Repeat 5 "Get the sizes, the quota and the free space.";
    DeleteWorkflow "workflow.delete" Steer Once 5 "Delete a workflow that has ended.";
    MeasureWorkflow "workflow.size" Look Repeat 5 "Get the size of a workflow.";
    SaveAndForget "step.save.forget" Work Repeat 5 "Save a step of a running job, and delete others.";
    AwaitFirst "step.wait.first" Work Repeat 5 "Suspend a running job until one of several signals arrives.";
    AppendSignal "job.signal.append" Enqueue Repeat 5 "Send a job the next signal of a series.";
    WakeOnCancel "job.wake_on_cancel" Work Repeat 5 "Make a cancellation wake a running job.";
    TerminateJob "job.terminate" Steer Repeat 5 "Cancel a job without compensation.";
    ResetStep "step.reset" Steer Once 5 "Delete a step or signal of a job.";
    StartWorkflowWith "workflow.start.options" Enqueue Repeat 5 "Start a workflow with further options.";
    AddToBatchAt "batch.add.at" Enqueue Repeat 5 "Add jobs to a batch at a position.";
    TerminateWorkflow "workflow.terminate" Steer Repeat 5 "Cancel a workflow without compensation.";
    SignalNode "workflow.signal" Enqueue Repeat 5 "Send a signal to a node of a workflow.";
    FindWorkflows "workflow.find" Read Repeat 5 "List workflows by name.";
    CountWorkflows "workflow.count" Read Repeat 5 "Count the workflows.";
    ReadIncarnation "stream.read.incarnation" Replay Repeat 5 "Read the messages of one incarnation of a stream.";
    StorePosition "stream.consumer.store" Consume Repeat 5 "Store a position in one incarnation of a stream.";
    PutStreamWith "stream.put.expiry" Enqueue Repeat 5 "Create or change a stream, with the expiry of its consumers.";
    CountDeletion "queue.deletion.count" Read Repeat 5 "Count what a deletion would remove.";
    SetMaintenance "node.maintenance.set" Steer Repeat 5 "Begin or end the maintenance of a node.";
    ListMaintenance "node.maintenance.list" Read Repeat 5 "List the nodes that are in maintenance.";
    StartRestore "namespace.restore.start" Manage Repeat 5 "Begin to restore a backup as a new namespace.";
    WriteRestore "namespace.restore.write" Manage Repeat 5 "Add records to a restore.";
    EndRestore "namespace.restore.end" Manage Repeat 5 "Complete or cancel a restore.";
    AddTopics "queue.topics.add" Enqueue Repeat 5 "Add topics to those that a queue subscribes to.";
    WaitJobs "job.wait.many" Look Repeat 5 "Wait until one of several jobs ends.";
    ListOutboxDatabases "outbox.databases" Enqueue Repeat 5 "List the names of the outboxes' databases.";
}

impl Request {
    /// Returns whether a client may send the request again if the connection was lost before the response
    /// arrived.
    #[must_use]
    pub fn may_be_repeated(&self) -> bool {
        match self {
            // The next connection may lead to another node, which would then be drained too.
            Request::DrainNode { node: None, .. } => false,
            Request::AppendSignal { key, .. } => key.is_some(),
            Request::StartWorkflow(spec) | Request::StartWorkflowWith(spec, _) => {
                spec.name.is_some() || spec.parent.is_some()
            }
            Request::AddToBatch(addition) => addition.key.is_some(),
            Request::PublishMany(messages) => messages.jobs.iter().all(|job| job.id.is_some()),
            // A second restart would run the same messages again.
            Request::SubscribeToStream(wanted) => !wanted.restart,
            _ => Row::of(self).resend == Resend::Repeat,
        }
    }

    /// Returns the first [protocol version](crate::wire::PROTOCOL) in which servers support the request.
    #[must_use]
    pub fn first_protocol(&self) -> u16 {
        match self {
            // An older server would ignore the options, and copy their header into the jobs.
            Request::PutSchedule(spec) if spec.options_header().is_some() => {
                Request::ListFirings { name: String::new() }.first_protocol()
            }
            // Schedules that publish messages need a protocol version that supports exchanges.
            Request::PutSchedule(spec) if spec.job.destination().is_some() => {
                Request::ListExchanges.first_protocol()
            }
            _ => Row::of(self).first_protocol,
        }
    }
}

/// The object that a request acts on, to the extent that it can be determined from the request alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// A queue.
    Queue(&'a QueueName),
    /// A job, and its queue if the request names one. Otherwise all queues that the caller may see are
    /// searched.
    Job(JobId, Option<&'a QueueName>),
    /// A schedule. The request does not name the schedule's queue, so the caller has to look it up.
    Schedule(&'a str),
    /// A schedule, and the queue for its jobs.
    ScheduleInto(&'a str, &'a QueueName),
    /// An exchange, and the queue that is bound to it if the request names one.
    Exchange(&'a str, Option<&'a QueueName>),
    /// No particular object.
    Nothing,
    /// A stream.
    Stream(&'a QueueName),
}

impl Operation {
    /// Returns the operation of a request.
    #[must_use]
    pub fn of(request: &Request) -> Operation {
        match request {
            // Job events reveal the jobs of other queues, so binding to the events exchange needs a stronger
            // right.
            Request::BindQueue(binding) if binding.exchange == EVENTS_EXCHANGE => Operation::BindEvents,
            _ => Row::of(request).operation,
        }
    }

    /// Returns the operation that a caller with this role performs when it asks for `self`. A role that may
    /// enqueue jobs but not manage them can cancel or change only jobs that have never been delivered.
    #[must_use]
    pub fn for_role(self, role: Role) -> Operation {
        let limited = match self {
            Operation::CancelJob => Operation::CancelUnstarted,
            Operation::UpdateJob => Operation::UpdateUnstarted,
            _ => return self,
        };
        if !role.allows(self.need()) && role.allows(limited.need()) { limited } else { self }
    }

    /// Returns the operation of an HTTP worker's request.
    #[must_use]
    pub fn of_work(request: &WorkRequest) -> Operation {
        match request {
            WorkRequest::Fetch(_) => Operation::Fetch,
            WorkRequest::Report { .. } | WorkRequest::ReportMany { .. } => Operation::Report,
            WorkRequest::Heartbeat { .. } => Operation::Heartbeat,
            WorkRequest::Progress { .. } => Operation::Progress,
            WorkRequest::Leave { .. } | WorkRequest::Lose { .. } => Operation::Leave,
            WorkRequest::SelfTimed(request) => Operation::of_work(request),
        }
    }

    /// Returns the operation of a frame of the native protocol.
    #[must_use]
    pub fn of_frame(frame: &ClientFrame) -> Operation {
        match frame {
            // A heartbeat needs no further right. It only renews leases if the client is a worker, and a
            // worker's rights were checked in the handshake.
            ClientFrame::Hello(_)
            | ClientFrame::HelloIn { .. }
            | ClientFrame::Heartbeat { .. }
            | ClientFrame::Goodbye => Operation::Greet,
            ClientFrame::Call { body, .. } => Operation::of(body),
            ClientFrame::Subscribe(_)
            | ClientFrame::Labels(_)
            | ClientFrame::Credit { .. }
            | ClientFrame::Quiet => Operation::Fetch,
            ClientFrame::Resume(_) => Operation::Heartbeat,
            ClientFrame::Report(_) => Operation::Report,
            ClientFrame::Progress { .. } => Operation::Progress,
        }
    }

    /// Returns whether the operation is recorded in the audit log. All changes that only operators and admins
    /// may make are recorded, and so is the start of a backup.
    #[must_use]
    pub fn is_audited(self) -> bool {
        matches!(self.need(), Need::Steer | Need::Manage)
            && !matches!(
                self,
                Operation::ListTokens
                    | Operation::ListClusterTokens
                    | Operation::ReadBackup
                    | Operation::EndBackup
                    | Operation::WriteRestore
            )
    }

    /// Returns whether the operation affects or reveals all queues, so that a token limited to some queues
    /// may not use it.
    #[must_use]
    pub fn reaches_everything(self) -> bool {
        let spans = matches!(
            self,
            Operation::StartBulk | Operation::CancelBulk | Operation::ListBulks | Operation::GetBulk
        );
        spans
            || matches!(
                self,
                Operation::Mutate
                    | Operation::DrainNode
                    | Operation::SetMaintenance
                    | Operation::ListOutboxes
                    | Operation::ListNamespaces
                    | Operation::AddAnnotation
                    | Operation::ListConnections
                    | Operation::Declare
                    | Operation::ChangeQueueDefaults
                    | Operation::CountWorkflows
            )
            || matches!(self.need(), Need::Manage | Need::Review)
    }
}

impl<'a> Target<'a> {
    /// Returns the target of a request.
    #[must_use]
    pub fn of(request: &'a Request) -> Target<'a> {
        match request {
            Request::Enqueue { queue, .. }
            | Request::FindJob { queue, .. }
            | Request::RetryDead { queue, .. }
            | Request::ResetAndRetryDead { queue, .. }
            | Request::DeleteDead { queue, .. }
            | Request::PauseQueue { queue }
            | Request::ResumeQueue { queue }
            | Request::SetRetention { queue, .. }
            | Request::ChangeRetention { queue, .. }
            | Request::GetRetention { queue }
            | Request::CountDeletion { queue, .. }
            | Request::GetQueue { queue }
            | Request::SetQueueLimits { queue, .. }
            | Request::GetQueueLimits { queue }
            | Request::SetQueueLength { queue, .. }
            | Request::GetQueueLength { queue }
            | Request::GetQueueSettings { queue }
            | Request::ChangeQueueSettings { queue, .. }
            | Request::PurgeQueue { queue, .. }
            | Request::SetQueueEvents { queue, .. }
            | Request::GetQueueEvents { queue }
            | Request::GetQueueRouting { queue }
            | Request::SetGroupLimits { queue, .. }
            | Request::ListGroups { queue }
            | Request::SetKindLimits { queue, .. }
            | Request::SetGroupBy { queue, .. }
            | Request::DeleteQueue { queue, .. } => Target::Queue(queue),
            Request::GetJob { id }
            | Request::CancelJob { id }
            | Request::RetryJob { id }
            | Request::DeleteJob { id }
            | Request::WaitJob { id, .. } => Target::Job(*id, None),
            Request::JobOf { queue, id, .. } => Target::Job(*id, Some(queue)),
            Request::UpdateJob { id, queue, .. }
            | Request::ResetAndRetryJob { id, queue }
            | Request::ListSteps { id, queue, .. }
            | Request::AppendSignal { id, queue, .. }
            | Request::TerminateJob { id, queue }
            | Request::ResetStep { id, queue, .. }
            | Request::SignalJob { id, queue, .. } => Target::Job(*id, queue.as_ref()),
            Request::SaveStep { lease, .. }
            | Request::SaveAndForget { lease, .. }
            | Request::AwaitSignal { lease, .. }
            | Request::AwaitFirst { lease, .. }
            | Request::WakeOnCancel { lease } => Target::Queue(&lease.queue),
            Request::ListJobs(query) => query.queue.as_ref().map_or(Target::Nothing, Target::Queue),
            Request::ListFailures(query) => query.queue.as_ref().map_or(Target::Nothing, Target::Queue),
            Request::GetSeries(query) => query.queue.as_ref().map_or(Target::Nothing, Target::Queue),
            Request::PutSchedule(spec) => Target::ScheduleInto(&spec.name, &spec.queue),
            Request::GetSchedule { name }
            | Request::PauseSchedule { name }
            | Request::ResumeSchedule { name }
            | Request::TriggerSchedule { name }
            | Request::TriggerScheduleFor { name, .. }
            | Request::ListFirings { name }
            | Request::DeleteSchedule { name } => Target::Schedule(name),
            Request::Publish(message) => Target::exchange(message.exchange.as_deref()),
            Request::PublishMany(messages) => Target::exchange(messages.exchange.as_deref()),
            Request::PutStream { stream, .. }
            | Request::PutStreamWith { stream, .. }
            | Request::StorePosition { stream, .. }
            | Request::GetStream { stream }
            | Request::DeleteStream { stream }
            | Request::SetStreamConsumer { stream, .. }
            | Request::DeleteStreamConsumer { stream, .. } => Target::Stream(stream),
            Request::ReadStream(read) | Request::ReadIncarnation { read, .. } => Target::Stream(&read.stream),
            Request::SubscribeToStream(wanted) => Target::Stream(&wanted.stream),
            Request::RouteMessage { exchange, .. } => Target::exchange(exchange.as_deref()),
            Request::Subscribe(wanted) | Request::AddTopics(wanted) => Target::Exchange(TOPIC_EXCHANGE, Some(&wanted.queue)),
            Request::PutExchange { exchange, .. } | Request::DeleteExchange { exchange } => {
                Target::Exchange(exchange, None)
            }
            Request::BindQueue(binding) | Request::UnbindQueue(binding) => {
                Target::Exchange(&binding.exchange, Some(&binding.queue))
            }
            Request::ListQueues
            | Request::GetQueueDefaults
            | Request::ChangeQueueDefaults { .. }
            | Request::GetUsage
            | Request::ListWorkers
            | Request::GetOverview
            | Request::ListSchedules
            | Request::SearchJobs(_)
            | Request::StartBulk(_)
            | Request::ListBulks
            | Request::GetBulk { .. }
            | Request::CancelBulk { .. }
            | Request::CreateToken(_)
            | Request::ListTokens
            | Request::RevokeToken { .. }
            | Request::ListAudit { .. }
            | Request::StartBackup
            | Request::ReadBackup { .. }
            | Request::EndBackup { .. }
            | Request::GetCluster
            | Request::ListExchanges
            | Request::ListOutboxes
            | Request::ListOutboxDatabases
            | Request::ListNamespaces
            | Request::CreateNamespace { .. }
            | Request::ChangeNamespace { .. }
            | Request::DeleteNamespace { .. }
            | Request::CreateClusterToken(_)
            | Request::ListClusterTokens
            | Request::SummarizeJobs(_)
            | Request::AddAnnotation { .. }
            | Request::ListAlerts
            | Request::ListConnections
            | Request::Declare { .. }
            // The queues of a workflow are checked when its record has been read.
            | Request::StartWorkflow(_)
            | Request::ListWorkflows(_)
            | Request::GetWorkflow { .. }
            | Request::WaitWorkflow { .. }
            | Request::CancelWorkflow { .. }
            | Request::RetryWorkflow { .. }
            | Request::DeleteWorkflow { .. }
            | Request::MeasureWorkflow { .. }
            | Request::ListResults { .. }
            | Request::AddToBatch(_)
            | Request::CloseBatch(_)
            | Request::StartWorkflowWith(..)
            | Request::AddToBatchAt { .. }
            | Request::TerminateWorkflow { .. }
            | Request::SignalNode { .. }
            | Request::FindWorkflows { .. }
            | Request::CountWorkflows
            | Request::ListStreams
            | Request::SetMaintenance { .. }
            | Request::ListMaintenance
            | Request::WaitJobs { .. }
            | Request::StartRestore(_)
            | Request::WriteRestore { .. }
            | Request::EndRestore { .. }
            | Request::DrainNode { .. } => Target::Nothing,
        }
    }

    fn exchange(name: Option<&'a str>) -> Target<'a> {
        Target::Exchange(name.unwrap_or(TOPIC_EXCHANGE), None)
    }

    /// Returns the queues that an HTTP worker's request names.
    #[must_use]
    pub fn of_work(request: &'a WorkRequest) -> Vec<&'a QueueName> {
        match request {
            WorkRequest::Fetch(fetch) => fetch.queues.iter().map(|(queue, _)| queue).collect(),
            WorkRequest::Report { lease, .. } | WorkRequest::Progress { lease, .. } => {
                vec![&lease.lease.queue]
            }
            WorkRequest::Heartbeat { leases } => leases.iter().map(|held| &held.lease.queue).collect(),
            WorkRequest::ReportMany { queue, .. } => vec![queue],
            WorkRequest::Leave { .. } | WorkRequest::Lose { .. } => Vec::new(),
            WorkRequest::SelfTimed(request) => Target::of_work(request),
        }
    }

    /// Returns the queues that a frame of the native protocol names.
    #[must_use]
    pub fn of_frame(frame: &'a ClientFrame) -> Vec<&'a QueueName> {
        match frame {
            ClientFrame::Subscribe(subscription) => {
                subscription.queues.iter().map(|(queue, _)| queue).collect()
            }
            ClientFrame::Resume(leases) => leases.iter().map(|lease| &lease.queue).collect(),
            ClientFrame::Report(report) => report.outcomes.iter().map(|outcome| &outcome.queue).collect(),
            ClientFrame::Progress { lease, .. } => vec![&lease.queue],
            // A `Call` names no queue here, because access to its target is checked when the call is
            // executed.
            ClientFrame::Hello(_)
            | ClientFrame::HelloIn { .. }
            | ClientFrame::Call { .. }
            | ClientFrame::Credit { .. }
            | ClientFrame::Heartbeat { .. }
            | ClientFrame::Quiet
            | ClientFrame::Labels(_)
            | ClientFrame::Goodbye => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::{JobAct, body};
    use crate::time::Timestamp;

    #[test]
    fn naming_the_queue_does_not_change_the_operation_of_a_job_request() {
        let id = JobId([1; 16]);
        for (act, may_be_repeated) in [(JobAct::Get, true), (JobAct::Retry, false), (JobAct::Delete, false)] {
            let (plain, of_queue) = (act.on(id, None), act.on(id, Some(QueueName::default())));
            assert_eq!(Operation::of(&plain), Operation::of(&of_queue));
            assert_eq!([plain.may_be_repeated(), of_queue.may_be_repeated()], [may_be_repeated; 2]);
            assert_eq!([plain.first_protocol(), of_queue.first_protocol()], [1, PROTOCOL_JOB_OF]);
        }
    }

    #[test]
    fn schedule_requires_a_protocol_version_that_supports_its_options() {
        let first_protocol = |json: &str| {
            let body = body::schedule(json.as_bytes()).unwrap();
            Request::PutSchedule(body.into_spec(None, Timestamp(0)).unwrap()).first_protocol()
        };
        assert_eq!(first_protocol(r#"{"name":"s","every_ms":1000,"kind":"k"}"#), 1);
        assert_eq!(first_protocol(r#"{"name":"s","every_ms":1000,"publish":"a.b"}"#), 3);
        assert_eq!(first_protocol(r#"{"name":"s","every_ms":1000,"kind":"k","overlap":"allow"}"#), 1);
        assert_eq!(first_protocol(r#"{"name":"s","every_ms":1000,"kind":"k","overlap":"skip"}"#), 4);
        assert_eq!(first_protocol(r#"{"name":"s","every_ms":1000,"publish":"a","catch_up":"all"}"#), 4);
    }
}
