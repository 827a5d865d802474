//! Finds the object that a request acts on, so that a token which is limited to some names can be checked.

use crate::id::{JobId, QueueName};
use crate::requests::ops::Recipient;
use crate::requests::{Binding, TOPIC_EXCHANGE, WorkRequest};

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
    /// No particular object. Lists contain only the queues that the caller may see, and the queues of a
    /// workflow are checked when its record has been read.
    Nothing,
    /// A stream.
    Stream(&'a QueueName),
}

impl<'a> Target<'a> {
    pub(crate) fn job(id: &JobId, queue: &'a Option<QueueName>) -> Target<'a> {
        Target::Job(*id, queue.as_ref())
    }

    pub(crate) fn any_queue(queue: &'a Option<QueueName>) -> Target<'a> {
        queue.as_ref().map_or(Target::Nothing, Target::Queue)
    }

    pub(crate) fn exchange(name: &'a str) -> Target<'a> {
        Target::Exchange(name, None)
    }

    pub(crate) fn any_exchange(name: &'a Option<String>) -> Target<'a> {
        Target::exchange(name.as_deref().unwrap_or(TOPIC_EXCHANGE))
    }

    pub(crate) fn topics(queue: &'a QueueName) -> Target<'a> {
        Target::Exchange(TOPIC_EXCHANGE, Some(queue))
    }

    pub(crate) fn binding(binding: &'a Binding) -> Target<'a> {
        Target::Exchange(&binding.exchange, Some(&binding.queue))
    }

    pub(crate) fn recipient(to: &'a Recipient) -> Target<'a> {
        match to {
            Recipient::Job(id, queue) => Target::job(id, queue),
            Recipient::Node(_) => Target::Nothing,
            Recipient::Unique(queue, _) => Target::Queue(queue),
        }
    }

    /// Returns the queues that an HTTP worker's request names.
    pub fn of_work(request: &'a WorkRequest) -> Vec<&'a QueueName> {
        match request {
            WorkRequest::Fetch(fetch) => fetch.queues.iter().map(|(queue, _)| queue).collect(),
            WorkRequest::Report(it) => vec![&it.queue],
            WorkRequest::Heartbeat(it) => it.leases.iter().map(|held| &held.lease.queue).collect(),
            WorkRequest::Progress(it) => vec![&it.lease.lease.queue],
            WorkRequest::Leave(_) => Vec::new(),
        }
    }
}
