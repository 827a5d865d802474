//! Finds the object that a request acts on, so that a token which is limited to some names can be checked.

use crate::id::{JobId, QueueName};
use crate::requests::{Request, TOPIC_EXCHANGE, WorkRequest};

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
            Request::Subscribe(wanted) | Request::AddTopics(wanted) => {
                Target::Exchange(TOPIC_EXCHANGE, Some(&wanted.queue))
            }
            Request::PutExchange { exchange, .. } | Request::DeleteExchange { exchange } => {
                Target::Exchange(exchange, None)
            }
            Request::BindQueue(binding) | Request::UnbindQueue(binding) => {
                Target::Exchange(&binding.exchange, Some(&binding.queue))
            }
            Request::Call(call) => call.arguments().target(),
            // The queues of a workflow are checked when its record has been read.
            _ => Target::Nothing,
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
}
