//! Finds the operation of a request, and interprets its row in the [table](super::table).

use super::{Need, Operation, Role};
use crate::requests::{EVENTS_EXCHANGE, Request, WorkRequest};

/// Whether a client may resend a request whose response was lost.
#[derive(PartialEq, Eq)]
pub(super) enum Resend {
    /// The client sends the request again on the next connection.
    Repeat,
    /// The client returns an error instead of resending, because a second request would have a different
    /// effect: it would create a second object, run a job again, act on jobs that have died since, or report
    /// `NotFound` for an object that the first request deleted.
    Once,
}

/// A property that some operations have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flag {
    /// It affects or reveals all queues.
    AllQueues,
    /// It is not audited, although it needs the right of an operator or admin.
    Unaudited,
    /// It is audited, although a producer may use it.
    Audited,
    /// It can wait for minutes, so it ends as soon as the caller loses access.
    Waits,
    /// A client that spreads its jobs sends it to each of its namespaces.
    Broadcast,
    /// It can take several commits, and an error does not undo the earlier ones.
    Stepwise,
    /// A [web token](super::TokenRole::Web) may use it like an operator.
    Web,
    /// It reads payloads, so only a few such operations run at a time.
    Large,
}

/// The properties of a request.
pub(super) struct Row {
    pub(super) operation: Operation,
    pub(super) resend: Resend,
    pub(super) first_protocol: u16,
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
    /// enqueue jobs but not manage them can cancel or change only jobs that have never been delivered, and
    /// a worker can only compare its declarations.
    #[must_use]
    pub fn for_role(self, role: Role) -> Operation {
        let limited = match self {
            Operation::CancelJob => Operation::CancelUnstarted,
            Operation::UpdateJob => Operation::UpdateUnstarted,
            Operation::DeclareQueue => Operation::CompareDeclarations,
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

    /// Returns whether the operation is recorded in the audit log. All changes that only operators and admins
    /// may make are recorded, and so are the start of a backup and a producer's changes of existing jobs.
    #[must_use]
    pub fn is_audited(self) -> bool {
        matches!(self.need(), Need::Steer | Need::Manage) && !self.has(Flag::Unaudited)
            || self.has(Flag::Audited)
    }

    /// Returns whether the operation affects or reveals all queues, so that a token limited to some queues
    /// may not use it.
    #[must_use]
    pub fn reaches_everything(self) -> bool {
        self.has(Flag::AllQueues) || matches!(self.need(), Need::Manage | Need::Review)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{JobId, QueueName};
    use crate::requests::versions::PROTOCOL_JOB_OF;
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
