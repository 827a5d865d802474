//! The list of all operations, and the operation and object of each request. The compiler finds a request that is
//! missing in either.

use super::Need;
use crate::id::{JobId, QueueName};
use crate::requests::{EVENTS_EXCHANGE, JobAct, Request, TOPIC_EXCHANGE, WorkRequest};
use crate::wire::ClientFrame;

macro_rules! operations {
    (
        of_requests { $($request:ident $request_name:literal $request_need:ident $request_doc:literal;)+ }
        others { $($other:ident $name:literal $need:ident $doc:literal;)+ }
    ) => {
        operations! {
            $($request $request_name $request_need $request_doc;)+
            $($other $name $need $doc;)+
        }

        impl Operation {
            /// The operation of a request.
            #[must_use]
            pub fn of(request: &Request) -> Operation {
                match request {
                    Request::JobOf { act, .. } => Operation::of_job(*act),
                    // They tell of the jobs of others.
                    Request::BindQueue(binding) if binding.exchange == EVENTS_EXCHANGE => Operation::BindEvents,
                    $(Request::$request { .. } => Operation::$request,)+
                }
            }
        }
    };
    ($($variant:ident $name:literal $need:ident $doc:literal;)+) => {
        /// An operation that needs authorization, at any port.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Operation {
            $(#[doc = $doc] $variant,)+
        }

        impl Operation {
            /// All of them.
            pub const ALL: &'static [Operation] = &[$(Operation::$variant,)+];

            /// Its name in errors and in the audit log.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Operation::$variant => $name,)+ }
            }

            /// The right that it needs.
            #[must_use]
            pub fn need(self) -> Need {
                match self { $(Operation::$variant => Need::$need,)+ }
            }
        }
    };
}

operations! {
    // Each has the name of its request.
    of_requests {
        Enqueue "job.enqueue" Enqueue "Enqueue jobs.";
        GetJob "job.get" Look "Look at one job.";
        WaitJob "job.wait" Look "Wait until a job ends.";
        ListJobs "job.list" Read "List jobs.";
        SearchJobs "job.search" Read "Look for jobs by a filter.";
        CancelJob "job.cancel" Steer "Cancel a job.";
        RetryJob "job.retry" Steer "Make a job ready at once.";
        DeleteJob "job.delete" Steer "Delete a job.";
        RetryDead "dead.retry" Steer "Retry the dead jobs of a queue.";
        DeleteDead "dead.delete" Steer "Delete the dead jobs of a queue.";
        StartBulk "bulk.start" Steer "Begin an operation on many jobs.";
        ListBulks "bulk.list" Read "List operations on many jobs.";
        GetBulk "bulk.get" Read "Look at one operation.";
        CancelBulk "bulk.cancel" Steer "Stop an operation.";
        ListQueues "queue.list" Read "List queues.";
        PauseQueue "queue.pause" Steer "Hand out no more jobs of a queue.";
        ResumeQueue "queue.resume" Steer "Hand out jobs again.";
        SetRetention "queue.retention" Steer "Set how many finished jobs a queue remembers.";
        SetQueueLimits "queue.limits.set" Steer "Set how many jobs of a queue run and start.";
        GetQueueLimits "queue.limits.get" Read "Look at the limits of a queue.";
        SetQueueEvents "queue.events.set" Steer "Set which ends of its jobs a queue publishes.";
        GetQueueEvents "queue.events.get" Read "Look at which ends of its jobs a queue publishes.";
        SetGroupLimits "queue.groups.set" Steer "Set how many jobs of groups run and start.";
        ListGroups "queue.groups.list" Read "Look at the groups of a queue and their limits.";
        SetKindLimits "queue.kinds.set" Steer "Set how many jobs of a kind run and start.";
        SetGroupBy "queue.group_by.set" Steer "Set where payloads name the group of a job.";
        DeleteQueue "queue.delete" Steer "Delete a queue with its jobs.";
        ListWorkers "worker.list" Read "List workers.";
        GetOverview "overview" Read "Totals of the node.";
        GetCluster "cluster.get" Read "Look at the cluster.";
        DrainNode "node.drain" Steer "Let a node give up what it owns.";
        PutSchedule "schedule.put" Steer "Create or replace a schedule.";
        ListSchedules "schedule.list" Read "List schedules.";
        GetSchedule "schedule.get" Read "Look at one schedule.";
        PauseSchedule "schedule.pause" Steer "Pause a schedule.";
        ResumeSchedule "schedule.resume" Steer "Resume a schedule.";
        TriggerSchedule "schedule.trigger" Steer "Fire a schedule now.";
        DeleteSchedule "schedule.delete" Steer "Remove a schedule.";
        Publish "message.publish" Enqueue "Publish a message.";
        Subscribe "queue.subscribe" Enqueue "Set the topics of a queue.";
        ListExchanges "exchange.list" Read "List exchanges.";
        PutExchange "exchange.put" Enqueue "Create an exchange.";
        DeleteExchange "exchange.delete" Steer "Delete an exchange.";
        BindQueue "exchange.bind" Enqueue "Bind a queue to an exchange.";
        UnbindQueue "exchange.unbind" Enqueue "Remove a binding.";
        RouteMessage "exchange.route" Read "Ask where a message would go.";
        CreateToken "token.create" Manage "Make an access token.";
        ListTokens "token.list" Manage "List access tokens.";
        RevokeToken "token.revoke" Manage "End an access token.";
        ListAudit "audit.list" Review "Read what operators did.";
        GetQueueRouting "queue.routing.get" Read "Look at the bindings and declared settings of a queue.";
    }
    others {
        Greet "greet" Known "Say hello, live, leave.";
        BindEvents "exchange.bind.events" Steer "Bind a queue to the ends of jobs.";
        RemoveQueue "queue.remove" Steer "Delete what waits in a queue.";
        Fetch "work.fetch" Work "Take jobs.";
        Report "work.report" Work "Report the end of an attempt.";
        Heartbeat "work.heartbeat" Work "Say that leases are still run.";
        Progress "work.progress" Work "Say how far a run is.";
        Leave "work.leave" Work "End a worker.";
        Mutate "faktory.mutate" Steer "Change a set of jobs, by the Faktory protocol.";
        Flush "faktory.flush" Manage "Wipe everything, by the Faktory protocol.";
        InspectQueue "queue.inspect" Look "Name a queue in an AMQP method.";
        RestrictQueue "queue.restrict" Steer "Give an existing queue a setting that removes jobs.";
    }
}

/// The object of a request, as far as the request contains it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// A queue.
    Queue(&'a QueueName),
    /// A job. Without its queue, all queues that the caller may see are searched.
    Job(JobId, Option<&'a QueueName>),
    /// A schedule, whose queue has to be looked up.
    Schedule(&'a str),
    /// A schedule, and the queue for its jobs.
    ScheduleInto(&'a str, &'a QueueName),
    /// An exchange, and the queue that gets its messages.
    Exchange(&'a str, Option<&'a QueueName>),
    /// No particular object.
    Nothing,
}

impl Operation {
    fn of_job(act: JobAct) -> Operation {
        match act {
            JobAct::Get => Operation::GetJob,
            JobAct::Cancel => Operation::CancelJob,
            JobAct::Retry => Operation::RetryJob,
            JobAct::Delete => Operation::DeleteJob,
            JobAct::Wait { .. } => Operation::WaitJob,
        }
    }

    /// The operation of a worker's request over HTTP.
    #[must_use]
    pub fn of_work(request: &WorkRequest) -> Operation {
        match request {
            WorkRequest::Fetch(_) => Operation::Fetch,
            WorkRequest::Report { .. } => Operation::Report,
            WorkRequest::Heartbeat { .. } => Operation::Heartbeat,
            WorkRequest::Progress { .. } => Operation::Progress,
            WorkRequest::Leave { .. } => Operation::Leave,
        }
    }

    /// The operation of a frame of the native protocol.
    #[must_use]
    pub fn of_frame(frame: &ClientFrame) -> Operation {
        match frame {
            // A client's heartbeat renews leases only for a worker, whose rights were checked in the
            // handshake.
            ClientFrame::Hello(_) | ClientFrame::Heartbeat { .. } | ClientFrame::Goodbye => Operation::Greet,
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

    /// Whether it is recorded in the audit log: changes made by operators and admins.
    #[must_use]
    pub fn is_audited(self) -> bool {
        matches!(self.need(), Need::Steer | Need::Manage) && self != Operation::ListTokens
    }

    /// Whether it affects or reveals more than one queue and cannot be restricted to some of them.
    #[must_use]
    pub fn reaches_everything(self) -> bool {
        let spans = matches!(
            self,
            Operation::StartBulk | Operation::CancelBulk | Operation::ListBulks | Operation::GetBulk
        );
        spans
            || matches!(self, Operation::Mutate | Operation::DrainNode)
            || matches!(self.need(), Need::Manage | Need::Review)
    }
}

impl<'a> Target<'a> {
    /// The object of a request.
    #[must_use]
    pub fn of(request: &'a Request) -> Target<'a> {
        match request {
            Request::Enqueue { queue, .. }
            | Request::RetryDead { queue, .. }
            | Request::DeleteDead { queue, .. }
            | Request::PauseQueue { queue }
            | Request::ResumeQueue { queue }
            | Request::SetRetention { queue, .. }
            | Request::SetQueueLimits { queue, .. }
            | Request::GetQueueLimits { queue }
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
            Request::ListJobs(query) => query.queue.as_ref().map_or(Target::Nothing, Target::Queue),
            Request::PutSchedule(spec) => Target::ScheduleInto(&spec.name, &spec.queue),
            Request::GetSchedule { name }
            | Request::PauseSchedule { name }
            | Request::ResumeSchedule { name }
            | Request::TriggerSchedule { name }
            | Request::DeleteSchedule { name } => Target::Schedule(name),
            Request::Publish(message) => Target::exchange(message.exchange.as_deref()),
            Request::RouteMessage { exchange, .. } => Target::exchange(exchange.as_deref()),
            Request::Subscribe(wanted) => Target::Exchange(TOPIC_EXCHANGE, Some(&wanted.queue)),
            Request::PutExchange { exchange, .. } | Request::DeleteExchange { exchange } => {
                Target::Exchange(exchange, None)
            }
            Request::BindQueue(binding) | Request::UnbindQueue(binding) => {
                Target::Exchange(&binding.exchange, Some(&binding.queue))
            }
            Request::ListQueues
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
            | Request::GetCluster
            | Request::ListExchanges
            | Request::DrainNode { .. } => Target::Nothing,
        }
    }

    fn exchange(name: Option<&'a str>) -> Target<'a> {
        Target::Exchange(name.unwrap_or(TOPIC_EXCHANGE), None)
    }

    /// The queues that a worker's request names.
    #[must_use]
    pub fn of_work(request: &'a WorkRequest) -> Vec<&'a QueueName> {
        match request {
            WorkRequest::Fetch(fetch) => fetch.queues.iter().map(|(queue, _)| queue).collect(),
            WorkRequest::Report { lease, .. } | WorkRequest::Progress { lease, .. } => {
                vec![&lease.lease.queue]
            }
            WorkRequest::Heartbeat { leases } => leases.iter().map(|held| &held.lease.queue).collect(),
            WorkRequest::Leave { .. } => Vec::new(),
        }
    }

    /// The queues that a frame of the native protocol names.
    #[must_use]
    pub fn of_frame(frame: &'a ClientFrame) -> Vec<&'a QueueName> {
        match frame {
            ClientFrame::Subscribe(subscription) => {
                subscription.queues.iter().map(|(queue, _)| queue).collect()
            }
            ClientFrame::Resume(leases) => leases.iter().map(|lease| &lease.queue).collect(),
            ClientFrame::Report(report) => report.outcomes.iter().map(|outcome| &outcome.queue).collect(),
            ClientFrame::Progress { lease, .. } => vec![&lease.queue],
            // The object of a call is checked when the call is executed.
            ClientFrame::Hello(_)
            | ClientFrame::Call { .. }
            | ClientFrame::Credit { .. }
            | ClientFrame::Heartbeat { .. }
            | ClientFrame::Quiet
            | ClientFrame::Labels(_)
            | ClientFrame::Goodbye => Vec::new(),
        }
    }
}
