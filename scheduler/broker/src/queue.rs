//! Runs each queue as an actor around a [`Driver`](windlass_core::queue::driver::Driver). All queue logic is
//! in `windlass_core`.
//!
//! ```text
//!   session, api ──Vec<Op>──► QueueActor ──Op──► core: Driver ──Command──► Queue::apply
//!                                 │  ▲                │                       │
//!                      Batch      ▼  │ durable up to n│ ◄──────── Effects ────┘
//!                            store writer             └──► replies and deliveries, held until durable
//! ```
//!
//! - [`QueueRegistry`] finds and creates queues. Other components access a queue through its [`QueueHandle`].
//! - `consumers` tracks the credit of AMQP consumers, to which queues push messages.
//! - Mailboxes are bounded. A full mailbox rejects the operations, and the caller responds with `Busy`.
//!   Operations that would not be retried, such as releasing a worker's jobs, are never dropped.

mod actor;
mod archive;
mod bulk;
pub mod consumers;
mod defaults;
mod deletion;
#[cfg(test)]
mod deletion_test;
mod followed;
#[doc(hidden)]
pub mod fuzz;
mod gauges;
pub mod horizon;
mod lookup;
mod memory_budget;
mod op;
mod patient_read;
mod permit;
mod query;
mod registry;
mod report;
mod scan;
mod segments;
mod steps;
mod summary;
mod tally;

pub(crate) use bulk::retry_while_busy;
pub use deletion::Deletion;
pub(crate) use followed::FollowedState;
pub(crate) use lookup::{Purpose, Wanted, no_job};
pub use memory_budget::MemoryBudget;
pub use op::{Act, ActorShell, ExclusiveOp, FromQueue, Look, Op, Then, WorkerLink, next_request};
pub use permit::Permit;
pub(crate) use query::JobPages;
pub(crate) use registry::QueueNotices;
pub use registry::{QueueRecoverError, QueueRegistry, QueueRegistryParts};
pub(crate) use segments::unreadable;
pub(crate) use steps::{step_command, valid_step};
pub(crate) use summary::{ScanContext, ScanRequest};
pub(crate) use tally::{FailedJobs, JobRef, Tally};
pub(crate) use windlass_core::queue::driver::DeadAct;
pub use windlass_core::queue::driver::WorkerEvent;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use actix::dev::SendError;
use actix::{Addr, Message};
use windlass_core::id::{JobId, QueueName, RequestId};
use windlass_core::queue::{Command, Known, Length, Queue, Refusal, Reply};
use windlass_core::requests::{ApiError, ErrorCode, JobView, SettingsChange};
use windlass_core::store::CommitError;
use windlass_core::store::keys::QueueNo;
use windlass_core::time::Now;
use windlass_core::wire::{Token, Verdict};

use actor::QueueActor;
use gauges::Gauges;
pub(crate) use gauges::KeptLetters;
use report::QueueReport;

use crate::store::writer::StoreWriter;
use crate::store::writer::write::Unwritten;

/// The mailbox capacity of a queue, in batches of operations. Further batches are rejected with `Busy`.
pub(crate) const MAILBOX_MESSAGES_MAX: usize = 1_024;

/// Operations for a queue, in order.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Ops(pub(crate) Vec<Op>);

/// A cheap handle to a queue.
#[derive(Clone)]
pub struct QueueHandle(Arc<QueueAddress>);

/// The fields of a [`QueueHandle`]. They share one `Arc` to keep the handle small and cheap to clone, because
/// every job in flight holds a handle.
struct QueueAddress {
    name: QueueName,
    no: QueueNo,
    addr: Addr<QueueActor>,
    figures: Arc<QueueFigures>,
    gauges: Arc<Gauges>,
    report: Arc<QueueReport>,
    /// See [`QueueHandle::deletions`].
    deletions: AtomicU32,
}

/// Statistics that a queue actor updates after every message. They can be read without messaging the actor.
#[derive(Debug, Default)]
pub struct QueueFigures {
    /// Jobs enqueued since the server started.
    pub enqueued: AtomicU64,
    /// Jobs that succeeded since the server started.
    pub succeeded: AtomicU64,
    /// Attempts that failed or were lost since the server started.
    pub failed: AtomicU64,
    /// Jobs that became dead since the server started.
    pub dead: AtomicU64,
    /// The current number of ready jobs.
    pub ready: AtomicU64,
    /// The number of published messages that are buffered because the queue cannot accept them yet.
    pub published: AtomicU64,
    /// The total payload size of the jobs that `ready` and `published` count, in bytes.
    pub(crate) waiting_bytes: AtomicU64,
    /// The current number of dead jobs.
    pub(crate) dead_now: AtomicU64,
    /// The sequence number of the last job that became dead since the server started.
    pub(crate) last_dead: AtomicU64,
    /// Whether the queue has stopped accepting changes because a commit failed.
    pub stopped: AtomicBool,
    /// Whether the queue has never been written to, and so does not exist in the store.
    pub vacant: AtomicBool,
    /// The number that identifies the queue in store keys.
    pub(crate) keys_no: AtomicU32,
}

impl QueueFigures {
    /// Returns the number and size of the ready jobs, including published jobs that are still buffered.
    pub fn waiting(&self) -> Length {
        let jobs = self.ready.load(Ordering::Relaxed) + self.published.load(Ordering::Relaxed);
        Length { jobs, bytes: self.waiting_bytes.load(Ordering::Relaxed) }
    }
}

/// Operations that a queue's mailbox rejected.
pub struct RejectedOps {
    /// The operations.
    pub ops: Vec<Op>,
    /// `true` if the queue actor has stopped, `false` if its mailbox was full.
    pub closed: bool,
}

impl RejectedOps {
    /// Responds to every operation with `Busy` or `Unavailable`.
    pub fn refuse(self) {
        let error = if self.closed { stopping() } else { busy() };
        for op in self.ops {
            op::refuse(op, error.clone());
        }
    }
}

impl QueueHandle {
    /// The queue's name.
    pub fn name(&self) -> &QueueName {
        &self.0.name
    }

    /// Returns the number that identifies the queue in this process.
    pub fn no(&self) -> QueueNo {
        self.0.no
    }

    /// Returns the number that identifies the queue in store keys. It changes when the queue is deleted.
    pub(crate) fn keys_no(&self) -> QueueNo {
        self.0.figures.keys_no.load(Ordering::Relaxed)
    }

    /// Returns whether the queue is unused, meaning that nothing has been written to it since it was created
    /// or last deleted.
    pub(crate) fn is_vacant(&self) -> bool {
        self.0.figures.vacant.load(Ordering::Relaxed)
    }

    /// Returns the queue's statistics.
    pub fn figures(&self) -> &QueueFigures {
        &self.0.figures
    }

    /// Sends operations to the queue without waiting.
    ///
    /// # Errors
    /// Returns the operations in [`RejectedOps`] if the mailbox is full or the actor has stopped.
    pub fn post(&self, ops: Vec<Op>) -> Result<(), RejectedOps> {
        self.0.report.count_sent();
        let sent = self.0.addr.try_send(Ops(ops));
        sent.inspect_err(|_| self.0.report.count_rejected()).map_err(|error| match error {
            SendError::Full(Ops(ops)) => RejectedOps { ops, closed: false },
            SendError::Closed(Ops(ops)) => RejectedOps { ops, closed: true },
        })
    }

    /// Sends one operation. If the mailbox rejects it, the operation's callback receives the error.
    pub fn post_or_refuse(&self, op: Op) {
        self.post_all(vec![op]);
    }

    /// Sends operations to the queue, and returns whether its mailbox had room. If the mailbox is full,
    /// requests fail with `Busy`, but operations that must not be dropped are
    /// [still sent](QueueHandle::tell).
    pub fn post_all(&self, ops: Vec<Op>) -> bool {
        let Err(mut rejected) = self.post(ops) else { return true };
        self.tell(rejected.ops.extract_if(.., |op| must_arrive(op)).collect());
        rejected.refuse();
        false
    }

    /// Sends operations even if the mailbox is full. They stay in order with all other operations.
    ///
    /// Use this only to renew or end an existing lease, session, consumer or wait. There is a limited number
    /// of these, so the mailbox cannot grow without bound.
    #[expect(
        clippy::disallowed_methods,
        reason = "these operations must not be dropped, and their number is bounded"
    )]
    pub fn tell(&self, ops: Vec<Op>) {
        if !ops.is_empty() {
            self.0.report.count_sent();
            self.0.addr.do_send(Ops(ops));
        }
    }

    /// Sends a note about running jobs. It is only a hint, so it is dropped if the mailbox is full.
    pub(crate) fn note(&self, note: windlass_core::queue::LeaseNote) {
        let _ = self.post(vec![Op::Note(note)]);
    }

    /// Reports outcomes without waiting for the answer. The report reaches the queue even if its mailbox is
    /// full.
    pub fn report_without_waiting(&self, outcomes: Vec<(JobId, Token, Verdict)>) {
        self.tell(vec![Op::Tell(Command::Report { reply: next_request(), outcomes })]);
    }

    /// Sends an operation and waits for its reply. `op` builds the operation from the reply callback.
    ///
    /// # Errors
    /// Returns the queue's error, `Busy` or `Unavailable`.
    pub async fn ask<T>(&self, op: impl FnOnce(Then) -> Op) -> Result<T, ApiError>
    where
        T: TryFrom<Reply, Error = ApiError>,
    {
        let (answer, answered) = tokio::sync::oneshot::channel();
        self.post_or_refuse(op(Box::new(move |result| {
            // The caller may have stopped waiting.
            let _ = answer.send(result);
        })));
        answered.await.unwrap_or_else(|_| Err(stopping()))?.try_into()
    }

    /// Executes a command and waits for its reply. `command` builds the command from a request id.
    ///
    /// # Errors
    /// Returns the queue's error, `Busy` or `Unavailable`.
    pub async fn request<T>(&self, command: impl FnOnce(RequestId) -> Command) -> Result<T, ApiError>
    where
        T: TryFrom<Reply, Error = ApiError>,
    {
        self.ask(|then| Op::Ask(command(next_request()), then)).await
    }

    /// Executes a command on one job. Returns the updated job, or `None` if it was deleted.
    ///
    /// # Errors
    /// See [`QueueHandle::request`].
    pub async fn ask_job(&self, command: Command) -> Result<Option<Box<JobView>>, ApiError> {
        self.ask(|then| Op::Ask(command, then)).await
    }

    /// Pauses or resumes the queue. Returns the number of changes made.
    ///
    /// # Errors
    /// See [`QueueHandle::request`].
    pub async fn set_paused(&self, paused: bool) -> Result<u64, ApiError> {
        self.request(|reply| Command::change_settings(reply, SettingsChange::pausing(paused))).await
    }

    /// Reads the queue's in-memory state. `look` runs on the queue's thread, so it must not block.
    ///
    /// # Errors
    /// Returns `Busy` if the queue's mailbox is full, or `Unavailable` if the queue has stopped.
    pub async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Queue, Now) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        self.look(None, |queue, now, _| look(queue, now)).await
    }

    /// Returns the job with this id, if the queue has it.
    ///
    /// # Errors
    /// Returns `Busy`, `Unavailable`, or the store's read error.
    pub async fn job(&self, id: JobId) -> Result<Option<Box<JobView>>, ApiError> {
        self.look(Some(id), move |queue, _, stored| queue.find(&id, &stored).map(Box::new)).await
    }

    async fn look<T: Send + 'static>(
        &self,
        id: Option<JobId>,
        look: impl FnOnce(&Queue, Now, Known) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let (answer, answered) = tokio::sync::oneshot::channel();
        self.post_or_refuse(Op::Read(
            id,
            Box::new(move |seen| {
                // The caller may have stopped waiting.
                let _ = answer.send(seen.map(|(queue, now, stored)| look(queue, now, stored)));
            }),
        ));
        answered.await.unwrap_or_else(|_| Err(stopping()))
    }
}

/// Returns whether an operation must never be dropped, because its sender would not notice and a lease or
/// wake-up would be lost.
fn must_arrive(op: &Op) -> bool {
    matches!(
        op,
        Op::Tell(Command::Report { .. } | Command::Renew { .. } | Command::Unwatch { .. })
            | Op::Fetch { slots: 0, .. }
            | Op::Away { .. }
            | Op::Lost { .. }
            | Op::Consumer(..)
    )
}

/// Returns the error for a full mailbox.
pub(crate) fn busy() -> ApiError {
    ApiError::new(ErrorCode::Busy, "the server is overloaded; try again in a moment")
}

/// Returns the error for a full disk, a reached quota or an unavailable database.
pub(crate) fn store_full(writer: &StoreWriter) -> ApiError {
    let full = || "the disk is full: no new jobs are accepted until there is space".to_owned();
    let text =
        format!("{}; nothing was stored, and running jobs continue", writer.trouble().unwrap_or_else(full));
    let error = ApiError::new(ErrorCode::StoreFull, text);
    let store = writer.store();
    if store.is_shared() && store.room() == windlass_core::store::Room::Closed {
        error.during_outage()
    } else {
        error
    }
}

/// Returns the error for a node that is shutting down.
pub fn stopping() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "the server is stopping; try again after it has restarted")
}

/// Converts the failure of a direct store write, made outside any queue, into an API error.
pub fn unwritten(why: Unwritten) -> ApiError {
    let error = match why {
        Unwritten::Busy => return busy(),
        Unwritten::Stopped => return stopping(),
        Unwritten::Refused(error) => error,
    };
    let code = match error {
        CommitError::Full(_) => ErrorCode::StoreFull,
        CommitError::TooBig { .. } => ErrorCode::TooLarge,
        CommitError::Fenced { .. } => ErrorCode::Unavailable,
        _ => ErrorCode::StoreFailed,
    };
    ApiError::new(code, error.to_string())
}

/// Returns the error for a request under a lease that has ended.
pub(crate) fn stale_lease(id: JobId) -> ApiError {
    Refusal::StaleLease(id).into()
}

/// Returns the error for an unknown queue.
pub(crate) fn no_queue(name: &QueueName) -> ApiError {
    let text = format!("there is no queue {name}; a queue is created by its first job or worker");
    ApiError::new(ErrorCode::NotFound, text)
}
