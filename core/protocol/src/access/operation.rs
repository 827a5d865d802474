//! Finds the operation of a request, and interprets its row in the [table](crate::requests::ops).

use super::{Need, Operation, Role};
use crate::requests::{EVENTS_EXCHANGE, Request, WorkRequest, ops};

/// Whether a client may resend a request whose response was lost.
#[derive(PartialEq, Eq)]
pub(crate) enum Resend {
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
    /// The role `support` may use it, and gets its result [without data](crate::hidden).
    Support,
}

impl Request {
    /// Returns whether a client may send the request again if the connection was lost before the response
    /// arrived.
    pub fn may_be_repeated(&self) -> bool {
        match self {
            // The next connection may lead to another node, which would then be drained too.
            Request::DrainNode(ops::DrainNode { node: None, .. }) => false,
            Request::SendSignal(it) => it.mode != ops::SignalMode::Append || it.key.is_some(),
            Request::StartWorkflow(it) => it.spec.name.is_some() || it.spec.parent.is_some(),
            Request::AddToBatch(it) => it.addition.key.is_some() || it.offset.is_some(),
            Request::PublishMany(messages) => messages.jobs.iter().all(|job| job.id.is_some()),
            // A second restart would run the same messages again.
            Request::SubscribeToStream(wanted) => !wanted.restart,
            _ => self.row().1 == Resend::Repeat,
        }
    }
}

impl Operation {
    /// Returns the operation of a request.
    pub fn of(request: &Request) -> Operation {
        match request {
            // Job events reveal the jobs of other queues, so binding to the events exchange needs a stronger
            // right.
            Request::BindQueue(ops::BindQueue { binding }) if binding.exchange == EVENTS_EXCHANGE => {
                Operation::BindEvents
            }
            _ => request.row().0,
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
            Operation::DeclareQueue | Operation::DeclareBudget => Operation::CompareDeclarations,
            _ => return self,
        };
        if !role.allows(self.need()) && role.allows(limited.need()) { limited } else { self }
    }

    /// Returns the operation of an HTTP worker's request.
    pub fn of_work(request: &WorkRequest) -> Operation {
        match request {
            WorkRequest::Fetch(_) => Operation::Fetch,
            WorkRequest::Report(_) => Operation::Report,
            WorkRequest::Heartbeat(_) => Operation::Heartbeat,
            WorkRequest::Progress(_) => Operation::Progress,
            WorkRequest::Leave(_) => Operation::Leave,
        }
    }

    /// Returns whether the operation is recorded in the audit log. All changes that only operators and admins
    /// may make are recorded, and so are the start of a backup and a producer's changes of existing jobs.
    pub fn is_audited(self) -> bool {
        matches!(self.need(), Need::Steer | Need::Manage) && !self.has(Flag::Unaudited)
            || self.has(Flag::Audited)
    }

    /// Returns whether the operation affects or reveals all queues, so that a token limited to some queues
    /// may not use it.
    pub fn reaches_everything(self) -> bool {
        self.has(Flag::AllQueues) || matches!(self.need(), Need::Manage | Need::Review)
    }
}
