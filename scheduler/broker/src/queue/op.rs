//! Defines the operations that a queue actor accepts and the callbacks for their replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use actix::{Message, Recipient};
use tokio_util::sync::CancellationToken;
use windlass_core::id::{JobId, QueueName, RequestId, WorkerId};
use windlass_core::queue::driver::{self, Output, SessionLink, Shell, WorkerEvent};
use windlass_core::queue::{Command, Known, Queue, Reply};
use windlass_core::requests::ApiError;
use windlass_core::time::Now;

use super::deletion::Deletion;

/// A callback that receives a reply. It is called once, on the queue's thread, so it must not block.
pub type Then = Box<dyn FnOnce(Result<Reply, ApiError>) + Send>;

/// A callback that reads a queue's in-memory state and the stored record of the requested job. It is called
/// once, on the queue's thread.
pub type Look = Box<dyn FnOnce(Result<(&Queue, Now, Known), ApiError>) + Send>;

/// Returns a request id that is unique in this process.
pub fn next_request() -> RequestId {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    RequestId(NEXT.fetch_add(1, Ordering::Relaxed))
}

/// An action on one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// Cancels the job.
    Cancel,
    /// Makes the job ready immediately.
    Retry,
    /// Deletes the job.
    Delete,
    /// Marks a scheduled or retrying job as dead.
    Bury,
    /// Makes the job ready immediately, with all its attempts.
    ResetAndRetry,
}

impl Act {
    /// Returns the command for this action, with a new request id.
    pub(crate) fn command(self, id: JobId) -> Command {
        let (reply, known) = (next_request(), None);
        match self {
            Act::Cancel => Command::Cancel { reply, id, known },
            Act::Retry => Command::Retry { reply, id, known },
            Act::ResetAndRetry => Command::ResetAndRetry { reply, id, known },
            Act::Delete => Command::Delete { reply, id, known },
            Act::Bury => Command::Bury { reply, id, known },
        }
    }
}

/// The link through which a queue sends events to a worker's session.
#[derive(Clone)]
pub struct WorkerLink {
    /// The worker.
    pub worker: WorkerId,
    /// Number of the session; a later session of the same worker has a larger one.
    pub session: u64,
    /// The session's mailbox.
    pub to: Recipient<FromQueue>,
    /// Cancelling this token closes the session. A queue does so if the session's mailbox is full. The missed
    /// events are reconciled when the worker reconnects.
    pub broken: CancellationToken,
    /// The worker's labels, sorted and without duplicates.
    pub labels: Arc<[String]>,
}

/// A batch of events that a queue sends to a worker's session.
#[derive(Message)]
#[rtype(result = "()")]
pub struct FromQueue {
    /// The queue that sent the events.
    pub queue: QueueName,
    /// The events, in order.
    pub events: Vec<WorkerEvent>,
}

/// An operation that the actor performs itself while the driver is suspended.
pub enum ExclusiveOp {
    /// Deletes the queue and all its jobs. Replies with the number of deleted jobs once the deletion is
    /// durable.
    Delete(Deletion),
    /// Stops the actor. This is refused if anything is stored for the queue.
    Retire,
}

/// Provides the callback and link types of the actor to the queue's driver.
pub struct ActorShell;

impl Shell for ActorShell {
    type Then = Then;
    type Link = WorkerLink;
    type Look = Look;
    type Exclusive = ExclusiveOp;
}

impl SessionLink for WorkerLink {
    fn worker(&self) -> WorkerId {
        self.worker
    }

    fn session(&self) -> u64 {
        self.session
    }

    fn labels(&self) -> &[String] {
        &self.labels
    }
}

/// An operation on a queue.
pub type Op = driver::Op<ActorShell>;

/// Responds to an operation with an error, without executing it.
pub(super) fn refuse(op: Op, error: ApiError) {
    match op.refuse(error) {
        Some(Output::Answer(then, answer)) => then(answer),
        Some(Output::Look(look, Err(error))) => look(Err(error)),
        _ => {}
    }
}
