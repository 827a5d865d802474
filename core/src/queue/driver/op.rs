//! Defines the inputs and outputs of a [`Driver`](super::Driver).

use std::sync::Arc;

use super::ConsumerOp;
use crate::id::{JobId, RequestId, WorkerId};
use crate::job::Job;
use crate::queue::admission::compare::{self, StoredComparisons, Suspect};
use crate::queue::admission::unique;
use crate::queue::read::{self, Reads};
use crate::queue::{
    Command, Effects, IdTrace, Known, LeaseNote, Length, LoadFrom, Lookup, NewJobs, Origin, PurgeStep, Queue,
    Refusal, Reply, Stored, Ticket,
};
use crate::requests::ApiError;
use crate::step::{StepOwner, StoredSteps, names};
use crate::store::keys::QueueNo;
use crate::store::{Batch, CommitError, ReadError};
use crate::time::{Now, Timestamp};
use crate::unique::UniqueKey;
use crate::wire::Token;

/// Connects a driver to its host. It defines the opaque types that the driver passes through, and hooks that
/// observe the queue's decisions.
pub trait Shell {
    /// The handle through which a reply reaches its caller.
    type Then;
    /// The handle of a worker's session.
    type Link: SessionLink;
    /// A read-only query on the queue's state in memory.
    type Look;
    /// An exclusive action that the host performs while the queue is suspended.
    type Exclusive;

    /// Called before a command is applied.
    fn deciding(&mut self, _now: Now, _command: &Command) {}

    /// Called with the result after a command was applied.
    fn decided(&mut self, _queue: &Queue, _result: Result<&Effects, &Refusal>) {}

    /// Called when the reply to a request is released. `awaited` is true if a caller is waiting for it.
    fn answered(&mut self, _request: RequestId, _awaited: bool) {}
}

/// The handle of a worker's session.
pub trait SessionLink {
    /// The worker.
    fn worker(&self) -> WorkerId;
    /// Returns the number of the session. A newer session of the same worker has a larger number.
    fn session(&self) -> u64;
    /// Returns the worker's labels, sorted and without duplicates.
    fn labels(&self) -> &[String] {
        &[]
    }
}

/// A bulk action on dead jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadAct {
    /// Make the jobs ready.
    Retry,
    /// Delete the jobs.
    Delete,
    /// Make the jobs ready, with all their attempts.
    ResetAndRetry,
}

/// An operation on a queue. The driver first reads any ids and jobs that the operation needs from the store.
#[derive(Debug)]
pub enum Op<S: Shell> {
    /// A command with a waiting caller. The reply is sent when the command's writes are durable.
    Ask(Command, S::Then),
    /// Enqueues jobs. While the queue refuses new jobs, these wait in order instead of failing. The sender
    /// must limit how many are in flight, and check the queue's length limits, which do not apply here.
    Publish(NewJobs, S::Then),
    /// Replies which of these jobs an enqueue would find to be duplicates, and how they compare. It stores
    /// nothing.
    Compare(NewJobs, S::Then),
    /// A command without a reply.
    Tell(Command),
    /// Fetches jobs for a worker.
    Fetch {
        /// The worker's session.
        link: S::Link,
        /// The maximum number of jobs. A value of 0 only cancels the worker's pending wake-up request.
        slots: u32,
    },
    /// A fetch that waits until a job is ready, so that an idle worker needs no wake-up and second fetch. If
    /// the worker sends another fetch first, the waiting fetch gets an empty delivery. The response never has
    /// `drained` set.
    BlockingFetch {
        /// The worker's session.
        link: S::Link,
        /// The maximum number of jobs.
        slots: u32,
    },
    /// Like [`Op::Kinds`] and [`Op::Fetch`]. The session is also told if the queue is
    /// [loading](WorkerEvent::Loading) jobs.
    Poll {
        /// The worker's session.
        link: S::Link,
        /// The kinds for which the worker has handlers.
        kinds: crate::queue::Kinds,
        /// The maximum number of jobs.
        slots: u32,
    },
    /// Makes a session receive the events of its worker's leases, and renews them. If the given lease has
    /// already ended or its job was cancelled, the session is told so.
    Attach {
        /// The worker's session.
        link: S::Link,
        /// The job that the worker is running.
        id: JobId,
        /// The token of its lease.
        token: Token,
    },
    /// Releases the jobs that have not reached a worker, without using an attempt. Recovered leases stay,
    /// because the worker may have received their jobs before the restart.
    ReleaseUnreceived {
        /// The worker.
        worker: WorkerId,
        /// The sorted tokens of the leases whose jobs the worker may have received.
        received: Vec<Token>,
    },
    /// Keeps a note with the leases that it concerns.
    Note(LeaseNote),
    /// Sets the kinds of jobs that the following fetches of a session accept. By default they accept every
    /// kind.
    Kinds {
        /// The worker.
        worker: WorkerId,
        /// The number of the worker's session. The operation is ignored if a newer session is known.
        session: u64,
        /// The kinds for which the worker has handlers.
        kinds: crate::queue::Kinds,
    },
    /// Resumes the leases of a worker that has reconnected.
    Resume {
        /// The worker's new session.
        link: S::Link,
        /// The leases of the jobs that the worker is still running.
        leases: Vec<(JobId, Token)>,
        /// Receives the reply, which lists the leases that are still valid.
        then: S::Then,
    },
    /// Reports that a worker's session has closed.
    Away {
        /// The worker.
        worker: WorkerId,
        /// The number of the session. The operation is ignored if a newer session is known.
        session: u64,
    },
    /// Reports that a worker is permanently lost.
    Lost {
        /// The worker.
        worker: WorkerId,
        /// The number of the worker's last session. The operation is ignored if a newer session is known.
        session: u64,
        /// The reason, which is recorded in the history of each job.
        why: String,
    },
    /// Runs a read-only query on the queue. If an id is given, that job is first read from the store.
    Read(Option<JobId>, S::Look),
    /// Retries or deletes dead jobs, with one read of the store and one commit. Jobs that are not dead are
    /// skipped.
    Dead {
        /// Whether to retry or to delete.
        act: DeadAct,
        /// The ids of at most one page of the list of dead jobs, in the order of that list.
        ids: Vec<JobId>,
        /// Receives the number of affected jobs.
        then: S::Then,
    },
    /// Replies when all earlier writes are durable. Later writes do not delay the reply.
    Flush(S::Then),
    /// Suspends the queue so that the host can perform an exclusive action, such as deleting the queue.
    Exclusive(S::Exclusive, S::Then),
    /// An operation of the [consumer](super::Consumer) with this id.
    Consumer(WorkerId, ConsumerOp),
    /// Like [`Op::Publish`], for jobs of any [origin](Origin::rules) that waits for room.
    Admit(Origin, NewJobs, S::Then),
}

impl<S: Shell> Op<S> {
    /// Returns the origin of jobs that wait for room, and `None` for other operations.
    pub(super) fn origin(&self) -> Option<Origin> {
        match self {
            Op::Publish(..) => Some(Origin::Message),
            Op::Admit(origin, ..) => Some(*origin),
            _ => None,
        }
    }

    /// Returns the number and size of the jobs that wait for room, and zero for other operations.
    pub(super) fn published(&self) -> Length {
        let (Op::Publish(new, _) | Op::Admit(_, new, _)) = self else { return Length::default() };
        new.jobs.iter().map(Length::of).sum()
    }

    /// Refuses the operation. Returns the error reply, or `None` if no caller is waiting.
    #[must_use]
    pub fn refuse(self, error: ApiError) -> Option<Output<S>> {
        match self {
            Op::Ask(_, then)
            | Op::Publish(_, then)
            | Op::Compare(_, then)
            | Op::Admit(_, _, then)
            | Op::Resume { then, .. }
            | Op::Dead { then, .. }
            | Op::Flush(then)
            | Op::Exclusive(_, then) => Some(Output::Answer(then, Err(error))),
            Op::Read(_, look) => Some(Output::Look(look, Err(error))),
            Op::Tell(_)
            | Op::Kinds { .. }
            | Op::Fetch { .. }
            | Op::BlockingFetch { .. }
            | Op::Poll { .. }
            | Op::Attach { .. }
            | Op::ReleaseUnreceived { .. }
            | Op::Note(_)
            | Op::Away { .. }
            | Op::Lost { .. }
            | Op::Consumer(..) => None,
        }
    }
}

/// An action that the driver's caller must perform.
pub enum Output<S: Shell> {
    /// Send this reply to the waiting caller.
    Answer(S::Then, Result<Reply, ApiError>),
    /// Run this read-only query on the queue, with the job's stored record if one was requested.
    Look(S::Look, Result<Known, ApiError>),
    /// Submit this batch to the writer, or report that the writer is [busy](super::Driver::writer_busy).
    /// Report the outcome through [`Progress`].
    Submit(Ticket, Batch),
    /// Send these events to the worker's session, in order.
    Send(WorkerId, Vec<WorkerEvent>),
    /// Run this query on the store and call [`found`](super::Driver::found). The driver must get no other
    /// input until then.
    Find(StoreQuery),
    /// Read this range from the store, using the current queue number, and then call
    /// [`loaded`](super::Driver::loaded).
    Load(LoadFrom),
    /// Perform this exclusive action and call [`go_on`](super::Driver::go_on). All earlier batches have been
    /// submitted, and the driver must get no other input until then.
    Exclusive(S::Exclusive, S::Then),
    /// The disk is full. [Resubmit](super::Driver::resend) the batches after a delay.
    Full(String),
    /// The queue has permanently stopped writing. Log this for the operator.
    Stopped(CommitError),
    /// A job has become dead. Log this for the operator.
    Died(Arc<Job>),
    /// Job events were stored and are ready to be [published](crate::transfer::announced).
    Announced,
    /// The queue detected an inconsistency and continued. Log this for the operator.
    Fault(String),
    /// An end record was stored. Wake the [workflow coordinator](crate::workflow).
    JobsEnded,
    /// A job of a schedule was deleted on request. The schedule must drop its copy of the error and output.
    RunDeleted(JobId),
}

/// An event for a worker's session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerEvent {
    /// The answer to a fetch.
    Deliver {
        /// Jobs with their tokens and attempt numbers.
        jobs: Vec<(Arc<Job>, Token, u32)>,
        /// Whether the queue has no more jobs now and will send a wake-up when it has some.
        drained: bool,
    },
    /// More jobs may be ready, so the worker should fetch again.
    WakeUp,
    /// The queue is loading ready jobs from the store, so a [poll](Op::Poll) may soon find some.
    Loading,
    /// The job was cancelled, so the worker should stop its handler.
    CancelRun {
        /// The job.
        id: JobId,
        /// The token of the job's lease.
        token: Token,
    },
    /// This lease has ended.
    LeaseEnded {
        /// The job.
        id: JobId,
        /// The token of the job's lease.
        token: Token,
    },
}

/// A read from the store that the driver needs before it can execute an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreQuery {
    /// Finds which of these ids are in the store, and which jobs hold these unique keys. It also compares
    /// the suspects with the stored jobs of their ids.
    Ids(Vec<Lookup>, Vec<UniqueKey>, Vec<Suspect>),
    /// Reads one job.
    Job(Lookup),
    /// Reads the jobs with these ids that are dead.
    Dead(Vec<JobId>),
    /// Reads the jobs for a step of a purge.
    Purge(PurgeStep),
    /// Reads steps of a job.
    Step {
        /// The job.
        job: Lookup,
        /// When the job was enqueued. With `None`, the job is not in memory and is read too.
        enqueued_at: Option<Timestamp>,
        /// The names of the steps, one on each line.
        name: String,
        /// The receipt of a signal, if the store may have it.
        receipt: Option<Box<Lookup>>,
    },
}

/// The result of a [`StoreQuery`].
#[derive(Debug, Default)]
pub struct StoreFindings {
    pub(super) ids: Vec<IdTrace>,
    pub(super) comparisons: StoredComparisons,
    pub(super) job: Known,
    pub(super) dead: Vec<Stored>,
    pub(super) purged: Vec<Stored>,
    pub(super) steps: StoredSteps,
    pub(super) has_receipt: bool,
    /// The records of the requested unique keys, and of the unique keys of the jobs that were found.
    pub(super) holders: Vec<unique::KeyRecord>,
}

impl StoreQuery {
    /// Runs the query. `queue` is the queue's number.
    ///
    /// # Errors
    /// Returns a [`ReadError`] if the store fails or is damaged.
    pub fn ask(&self, store: &(impl Reads + ?Sized), queue: QueueNo) -> Result<StoreFindings, ReadError> {
        let mut found = StoreFindings::default();
        match self {
            StoreQuery::Ids(ids, _, suspects) => {
                found.ids = read::known(store, queue, ids)?;
                found.comparisons = compare::with_store(store, queue, suspects, &found.ids)?;
            }
            StoreQuery::Job(lookup) => found.job = read::by_id(store, queue, lookup)?,
            StoreQuery::Dead(ids) => found.dead = read::dead(store, queue, ids)?,
            StoreQuery::Purge(step) => found.purged = step.read(store, queue)?,
            StoreQuery::Step { job, enqueued_at, name, receipt } => {
                if let Some(receipt) = receipt {
                    found.has_receipt = !read::known(store, queue, std::slice::from_ref(receipt))?.is_empty();
                }
                if enqueued_at.is_none() {
                    found.job = read::by_id(store, queue, job)?;
                }
                if let Some(enqueued_at) =
                    enqueued_at.or(found.job.as_ref().map(|stored| stored.job.enqueued_at))
                {
                    let owner = StepOwner { queue, job: job.id, enqueued_at };
                    found.steps = owner.read(store, name.split(names::SEPARATOR))?;
                }
            }
        }
        let keys = match self {
            StoreQuery::Ids(_, keys, _) => keys.clone(),
            _ => {
                let stored = found.job.as_deref().into_iter().chain(&found.dead);
                stored.filter_map(|stored| stored.job.unique_key()).collect()
            }
        };
        found.holders = unique::holders(store, queue, &keys)?;
        found.holders.extend(unique::aliases(store, queue, &found.ids)?);
        Ok(found)
    }
}

/// The writer's results so far for the batches of one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// All batches up to this ticket are durable.
    pub durable: Ticket,
    /// The number of batches for which the writer has reported success or failure.
    pub answered: u64,
    /// The first commit error since this field was last cleared.
    pub error: Option<CommitError>,
}

impl Progress {
    /// Records the result of the next batch.
    pub fn answer(&mut self, ticket: Ticket, result: Result<(), CommitError>) {
        self.answered += 1;
        match result {
            // The writer stores nothing after a failed batch, so a success implies that all earlier batches
            // are durable too.
            Ok(()) => self.durable = ticket,
            Err(error) => {
                self.error.get_or_insert(error);
            }
        }
    }
}
