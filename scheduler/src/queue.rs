//! Queues as actors: one per queue, around a [`Driver`](windlass_core::queue::driver::Driver). No rule of a queue lives here.
//!
//! ```text
//!   session, api ──Vec<Op>──► QueueActor ──Op──► core: Driver ──Command──► Queue::apply
//!                                 │  ▲                │                       │
//!                      Batch      ▼  │ durable up to n│ ◄──────── Effects ────┘
//!                            store writer             └──► replies and deliveries, held until durable
//! ```
//!
//! - [`QueueRegistry`] finds and creates queues; [`QueueHandle`] is how everybody else talks to one.
//! - `consumers` has the credit of AMQP consumers, to which queues deliver without being asked.
//! - A mailbox is bounded; a full one gives the operations back, and the caller answers `Busy`. Operations that nobody would
//!   repeat, such as the return of a worker's jobs, are never dropped.

mod actor;
mod bulk;
pub(crate) mod consumers;
mod deletion;
#[cfg(test)]
mod deletion_test;
mod memory_budget;
mod op;
mod query;
mod registry;

pub use deletion::Deletion;
pub use memory_budget::MemoryBudget;
pub use op::{Act, ActorShell, FromQueue, Look, Op, Then, Turn, WorkerLink, next_request};
pub(crate) use query::unreadable;
pub use registry::{QueueRecoverError, QueueRegistry, QueueRegistryParts};
pub use windlass_core::queue::driver::{DeadAct, WorkerEvent};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use actix::dev::SendError;
use actix::{Addr, Message};
use windlass_core::id::{JobId, QueueName, RequestId};
use windlass_core::queue::{Command, Known, Length, Queue, Reply};
use windlass_core::requests::{ApiError, ErrorCode, JobView};
use windlass_core::store::keys::QueueNo;
use windlass_core::store::{CommitError, Store};
use windlass_core::time::Now;

use actor::QueueActor;

use crate::store::writer::write::Unwritten;

#[doc(hidden)]
pub use crate::renamed::queue::*;

/// Messages that wait for one queue; each is a batch. More is answered with `Busy`.
pub const MAILBOX_MESSAGES_MAX: usize = 1_024;

/// Operations for a queue, in order.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Ops(pub(crate) Vec<Op>);

/// A cheap handle of a queue.
#[derive(Clone)]
pub struct QueueHandle(Arc<QueueAddress>);

/// Behind one pointer, because each job on its way has a handle.
struct QueueAddress {
    name: QueueName,
    no: QueueNo,
    addr: Addr<QueueActor>,
    figures: Arc<QueueFigures>,
    /// See [`QueueHandle::deletions`].
    deletions: AtomicU32,
}

/// What a queue publishes after every message, for rates: read without asking it.
#[derive(Debug, Default)]
pub struct QueueFigures {
    /// Jobs enqueued since the start.
    pub enqueued: AtomicU64,
    /// Jobs succeeded since the start.
    pub succeeded: AtomicU64,
    /// Attempts failed or lost since the start.
    pub failed: AtomicU64,
    /// Jobs gone dead since the start.
    pub dead: AtomicU64,
    /// Ready jobs.
    pub ready: AtomicU64,
    /// Published jobs that wait until the queue takes new ones.
    pub published: AtomicU64,
    /// Bytes of the payloads of both.
    pub waiting_bytes: AtomicU64,
    /// Dead jobs that are there.
    pub dead_now: AtomicU64,
    /// Sequence number of the last job that has died since the start.
    pub last_dead: AtomicU64,
    /// Whether a commit failed, so that it takes nothing any more.
    pub stopped: AtomicBool,
    /// Whether nobody has put anything into it, so that the store knows nothing of it.
    pub vacant: AtomicBool,
    /// Its number in keys.
    pub keys_no: AtomicU32,
}

impl QueueFigures {
    /// Jobs that wait for a worker, with those that wait until they are taken.
    #[must_use]
    pub fn waiting(&self) -> Length {
        let jobs = self.ready.load(Ordering::Relaxed) + self.published.load(Ordering::Relaxed);
        Length { jobs, bytes: self.waiting_bytes.load(Ordering::Relaxed) }
    }
}

/// Operations that a queue did not take, given back, and why.
pub struct RejectedOps {
    /// The operations.
    pub ops: Vec<Op>,
    /// Whether the queue is gone for good, rather than busy.
    pub closed: bool,
}

impl RejectedOps {
    /// Answers every operation with the reason.
    pub fn refuse(self) {
        let error = if self.closed { stopping() } else { busy() };
        for op in self.ops {
            op::refuse(op, error.clone());
        }
    }
}

#[cfg(test)]
impl QueueHandle {
    /// One of a queue that is gone, for tables that only keep it.
    pub(crate) fn unconnected(no: QueueNo) -> QueueHandle {
        let addr = actix::AsyncContext::address(&actix::Context::new());
        let (name, figures, deletions) = (QueueName::default(), Arc::default(), AtomicU32::new(0));
        QueueHandle(Arc::new(QueueAddress { name, no, addr, figures, deletions }))
    }
}

impl QueueHandle {
    /// The queue's name.
    #[must_use]
    pub fn name(&self) -> &QueueName {
        &self.0.name
    }

    /// A number that names the queue in this process.
    #[must_use]
    pub fn no(&self) -> QueueNo {
        self.0.no
    }

    /// Its number in keys: another one after it was deleted.
    #[must_use]
    pub fn keys_no(&self) -> QueueNo {
        self.0.figures.keys_no.load(Ordering::Relaxed)
    }

    /// Whether nobody has put anything into it, or it was deleted since.
    #[must_use]
    pub fn is_vacant(&self) -> bool {
        self.0.figures.vacant.load(Ordering::Relaxed)
    }

    /// What it publishes.
    #[must_use]
    pub fn figures(&self) -> &QueueFigures {
        &self.0.figures
    }

    /// Hands operations over without waiting.
    ///
    /// # Errors
    /// [`RejectedOps`] with the operations, when the mailbox is full or the queue is gone.
    pub fn post(&self, ops: Vec<Op>) -> Result<(), RejectedOps> {
        self.0.addr.try_send(Ops(ops)).map_err(|error| match error {
            SendError::Full(Ops(ops)) => RejectedOps { ops, closed: false },
            SendError::Closed(Ops(ops)) => RejectedOps { ops, closed: true },
        })
    }

    /// Hands one operation over; whatever happens, it is answered.
    pub fn post_or_refuse(&self, op: Op) {
        self.post_all(vec![op]);
    }

    /// Hands operations over and returns whether the mailbox had room. If not, requests are answered with `Busy`, and operations
    /// that have no answer are [added regardless](QueueHandle::tell).
    pub(crate) fn post_all(&self, ops: Vec<Op>) -> bool {
        let Err(mut rejected) = self.post(ops) else { return true };
        self.tell(rejected.ops.extract_if(.., |op| must_arrive(op)).collect());
        rejected.refuse();
        false
    }

    /// Hands operations over even if the mailbox is full, in order with all others.
    ///
    /// Only for operations that renew or end something that exists already: a lease, a session, a consumer or a wait. The limits
    /// on those also limit how far the mailbox can grow.
    #[expect(
        clippy::disallowed_methods,
        reason = "these operations must not be dropped, and their number is bounded"
    )]
    pub(crate) fn tell(&self, ops: Vec<Op>) {
        if !ops.is_empty() {
            self.0.addr.do_send(Ops(ops));
        }
    }

    /// Asks and waits for the answer. `op` builds the operation around the way back.
    ///
    /// # Errors
    /// What the queue says, `Busy` or `Unavailable`.
    pub async fn ask<T>(&self, op: impl FnOnce(Then) -> Op) -> Result<T, ApiError>
    where
        T: TryFrom<Reply, Error = ApiError>,
    {
        let (answer, answered) = tokio::sync::oneshot::channel();
        self.post_or_refuse(op(Box::new(move |result| {
            // Nobody listens any more: the caller gave up.
            let _ = answer.send(result);
        })));
        answered.await.unwrap_or_else(|_| Err(stopping()))?.try_into()
    }

    /// Carries out a command and waits for its answer. `command` builds it around the number of the request.
    ///
    /// # Errors
    /// What the queue says, `Busy` or `Unavailable`.
    pub async fn request<T>(&self, command: impl FnOnce(RequestId) -> Command) -> Result<T, ApiError>
    where
        T: TryFrom<Reply, Error = ApiError>,
    {
        self.ask(|then| Op::Ask(command(next_request()), then)).await
    }

    /// Carries out a command about one job: the job afterwards, or nothing when it was deleted.
    ///
    /// # Errors
    /// As [`QueueHandle::request`].
    pub async fn ask_job(&self, command: Command) -> Result<Option<Box<JobView>>, ApiError> {
        self.ask(|then| Op::Ask(command, then)).await
    }

    /// Pauses or resumes the queue: how many things changed.
    ///
    /// # Errors
    /// As [`QueueHandle::request`].
    pub async fn set_paused(&self, paused: bool) -> Result<u64, ApiError> {
        self.request(|reply| Command::SetPaused { reply, paused }).await
    }

    /// Looks at what the queue has in memory. `look` runs on the queue's thread, so it must not block.
    ///
    /// # Errors
    /// `Busy` or `Unavailable`.
    pub async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Queue, Now) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        self.look(None, |queue, now, _| look(queue, now)).await
    }

    /// One job, if the queue knows it.
    ///
    /// # Errors
    /// `Busy`, `Unavailable`, or what keeps the store from reading.
    pub async fn job(&self, id: JobId) -> Result<Option<Box<JobView>>, ApiError> {
        let look = move |queue: &Queue, _, stored: Known| {
            queue.view(&id).or_else(|| queue.view_of(stored.as_deref()?)).map(Box::new)
        };
        self.look(Some(id), look).await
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
                // Nobody listens any more: the caller gave up.
                let _ = answer.send(seen.map(|(queue, now, stored)| look(queue, now, stored)));
            }),
        ));
        answered.await.unwrap_or_else(|_| Err(stopping()))
    }
}

/// Whether the sender of an operation would not learn that it was dropped, and a lease or a wake-up would be lost with it.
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

/// The answer of a full mailbox.
pub(crate) fn busy() -> ApiError {
    ApiError::new(ErrorCode::Busy, "the server has too much to do; send it again in a moment")
}

/// The answer while the disk is full.
pub(crate) fn store_full(store: &dyn Store) -> ApiError {
    let full = || "the disk is full: no new jobs are taken until there is space".to_owned();
    let text = format!("{}; running jobs go on", store.trouble().unwrap_or_else(full));
    ApiError::new(ErrorCode::StoreFull, text)
}

/// The answer of a node that goes down.
pub(crate) fn stopping() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "the server is stopping; send it again when it is back")
}

/// The answer for writes that stand alone and did not happen.
pub(crate) fn unwritten(why: Unwritten) -> ApiError {
    let error = match why {
        Unwritten::Busy => return busy(),
        Unwritten::Stopped => return stopping(),
        Unwritten::Refused(error) => error,
    };
    let code = match error {
        CommitError::Full(_) => ErrorCode::StoreFull,
        CommitError::TooBig { .. } => ErrorCode::TooLarge,
        _ => ErrorCode::StoreFailed,
    };
    ApiError::new(code, error.to_string())
}

/// The answer for a name that no queue has.
pub(crate) fn no_queue(name: &QueueName) -> ApiError {
    let text = format!("there is no queue {name}; a queue is made by its first job or worker");
    ApiError::new(ErrorCode::NotFound, text)
}
