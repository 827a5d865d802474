//! What goes into a [`Driver`](super::Driver), and what comes out of it.

use std::sync::Arc;

use super::ConsumerOp;
use crate::id::{JobId, RequestId, WorkerId};
use crate::job::Job;
use crate::queue::read::{self, Reads};
use crate::queue::{
    Command, Effects, IdTrace, Known, Length, LoadFrom, Lookup, NewJobs, Queue, Refusal, Reply, Stored,
    Ticket, unique,
};
use crate::requests::ApiError;
use crate::store::keys::QueueNo;
use crate::store::{Batch, CommitError, ReadError};
use crate::time::Now;
use crate::unique::UniqueKey;
use crate::wire::Token;

/// What the driver hands on without looking into it, and whoever listens to its decisions.
pub trait Shell {
    /// The way back of an answer.
    type Then;
    /// How a worker's session is reached.
    type Link: SessionLink;
    /// A look at the queue's memory.
    type Look;
    /// Something that the surroundings do while the queue stands still.
    type Turn;

    /// A command is about to be applied.
    fn deciding(&mut self, _now: Now, _command: &Command) {}

    /// What came of it.
    fn decided(&mut self, _queue: &Queue, _result: Result<&Effects, &Refusal>) {}

    /// The answer to a request leaves; `awaited` says whether anybody waits for it.
    fn answered(&mut self, _request: RequestId, _awaited: bool) {}
}

/// How a worker's session is reached.
pub trait SessionLink {
    /// The worker.
    fn worker(&self) -> WorkerId;
    /// Number of the session; a later session of the same worker has a larger one.
    fn session(&self) -> u64;
    /// Labels of the worker, in their order and each once.
    fn labels(&self) -> &[String] {
        &[]
    }
}

/// What to do with dead jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadAct {
    /// Make them ready.
    Retry,
    /// Remove them.
    Delete,
}

/// An operation on a queue. What the store knows of ids and jobs is looked up on the way.
#[derive(Debug)]
pub enum Op<S: Shell> {
    /// A command whose answer somebody waits for. It comes when what it says is durable.
    Ask(Command, S::Then),
    /// Jobs that are not refused while the queue takes no new ones: they wait for room, in order. Whoever sends them limits how many
    /// are under way.
    Publish(NewJobs, S::Then),
    /// A command that nobody waits for.
    Tell(Command),
    /// Jobs for a worker.
    Fetch {
        /// Who.
        link: S::Link,
        /// How many; 0 takes the wish for a notice back.
        slots: u32,
    },
    /// A fetch that is answered when there is a job, which saves an idle worker the way of a wake-up and a second fetch. The
    /// worker's next fetch ends it with an empty answer. No answer says that the queue is drained.
    BlockingFetch {
        /// Who.
        link: S::Link,
        /// How many at most.
        slots: u32,
    },
    /// The kinds of jobs that the following fetches of a session accept. Without it they accept every kind.
    Kinds {
        /// The worker.
        worker: WorkerId,
        /// Its session; the operation is ignored if a later one is known.
        session: u64,
        /// The kinds for which it has handlers.
        kinds: crate::queue::Kinds,
    },
    /// A worker is back with these leases.
    Resume {
        /// Who.
        link: S::Link,
        /// What it runs.
        leases: Vec<(JobId, Token)>,
        /// Which go on.
        then: S::Then,
    },
    /// A session is gone.
    Away {
        /// Whose.
        worker: WorkerId,
        /// Which; a later one makes this void.
        session: u64,
    },
    /// A worker is gone for good.
    Lost {
        /// Who.
        worker: WorkerId,
        /// Its last session; a later one makes this void.
        session: u64,
        /// How this is known.
        why: String,
    },
    /// Look at the queue, and at what the store knows of this job.
    Read(Option<JobId>, S::Look),
    /// Retry or delete those of these jobs that are dead, with one read of the store and one commit.
    Dead {
        /// What.
        act: DeadAct,
        /// At most a page of a list, in its order.
        ids: Vec<JobId>,
        /// How many.
        then: S::Then,
    },
    /// Answer when all earlier writes are durable; later ones do not delay it.
    Flush(S::Then),
    /// Something that the surroundings do while the queue stands still.
    Turn(S::Turn, S::Then),
    /// An operation of the [consumer](super::Consumer) with this id.
    Consumer(WorkerId, ConsumerOp),
}

impl<S: Shell> Op<S> {
    /// The jobs that it publishes.
    pub(super) fn published(&self) -> Length {
        if let Op::Publish(new, _) = self { new.jobs.iter().map(Length::of).sum() } else { Length::default() }
    }

    /// Refuses the operation: what to answer, if anybody waits.
    #[must_use]
    pub fn refuse(self, error: ApiError) -> Option<Output<S>> {
        match self {
            Op::Ask(_, then)
            | Op::Publish(_, then)
            | Op::Resume { then, .. }
            | Op::Dead { then, .. }
            | Op::Flush(then)
            | Op::Turn(_, then) => Some(Output::Answer(then, Err(error))),
            Op::Read(_, look) => Some(Output::Look(look, Err(error))),
            Op::Tell(_)
            | Op::Kinds { .. }
            | Op::Fetch { .. }
            | Op::BlockingFetch { .. }
            | Op::Away { .. }
            | Op::Lost { .. }
            | Op::Consumer(..) => None,
        }
    }
}

/// Something to do for the driver.
pub enum Output<S: Shell> {
    /// Answer whoever asked.
    Answer(S::Then, Result<Reply, ApiError>),
    /// Show the queue as it is, with what the store knows of the job.
    Look(S::Look, Result<Known, ApiError>),
    /// Hand a batch to the writer, or say that it is [busy](super::Driver::writer_busy). [`Progress`] tells what became of it.
    Submit(Ticket, Batch),
    /// Tell the session of this worker, in this order.
    Send(WorkerId, Vec<WorkerEvent>),
    /// Ask the store and call [`found`](super::Driver::found); nothing else may happen to the driver until then.
    Find(StoreQuery),
    /// Read this from the store, under the queue's number, and call [`loaded`](super::Driver::loaded).
    Load(LoadFrom),
    /// All batches so far are handed over: do this and call [`go_on`](super::Driver::go_on); nothing else may happen until then.
    Turn(S::Turn, S::Then),
    /// The disk is full: [offer](super::Driver::resend) the batches again after a while.
    Full(String),
    /// The queue has stopped writing for good; an operator should know.
    Stopped(CommitError),
    /// A job has gone dead; an operator should know.
    Died(Arc<Job>),
    /// There are messages to be [published](crate::transfer::announced).
    Announced,
    /// The queue found itself wrong and went on; an operator should know.
    Fault(String),
}

/// Something a worker's session should know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerEvent {
    /// The answer to a fetch.
    Deliver {
        /// Jobs with their tokens and attempt numbers.
        jobs: Vec<(Arc<Job>, Token, u32)>,
        /// Whether a notice will say when there is more.
        drained: bool,
    },
    /// There is more.
    WakeUp,
    /// Stop this handler.
    CancelRun {
        /// The job.
        id: JobId,
        /// Its lease.
        token: Token,
    },
    /// This lease has ended.
    LeaseEnded {
        /// The job.
        id: JobId,
        /// Its lease.
        token: Token,
    },
}

/// What a driver has to know from the store before it goes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreQuery {
    /// Which of these ids the store knows, and who holds these unique keys.
    Ids(Vec<Lookup>, Vec<UniqueKey>),
    /// One job.
    Job(Lookup),
    /// Those of these jobs that are dead.
    Dead(Vec<JobId>),
}

/// What the store answers.
#[derive(Debug, Default)]
pub struct StoreFindings {
    pub(super) ids: Vec<IdTrace>,
    pub(super) job: Known,
    pub(super) dead: Vec<Stored>,
    /// Of the unique keys that were asked for, and of those of the jobs found.
    pub(super) holders: Vec<unique::KeyRecord>,
}

impl StoreQuery {
    /// Asks the store; `queue` is the queue's number.
    ///
    /// # Errors
    /// What keeps the store from reading.
    pub fn ask(&self, store: &(impl Reads + ?Sized), queue: QueueNo) -> Result<StoreFindings, ReadError> {
        let mut found = StoreFindings::default();
        match self {
            StoreQuery::Ids(ids, _) => found.ids = read::known(store, queue, ids)?,
            StoreQuery::Job(lookup) => found.job = read::by_id(store, queue, lookup)?,
            StoreQuery::Dead(ids) => found.dead = read::dead(store, queue, ids)?,
        }
        let keys = match self {
            StoreQuery::Ids(_, keys) => keys.clone(),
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

/// What the writer has answered to the batches of one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// Everything up to this batch is durable.
    pub durable: Ticket,
    /// Batches that were answered, well or not.
    pub answered: u64,
    /// The first failure since all was well.
    pub error: Option<CommitError>,
}

impl Progress {
    /// Takes the answer to the next batch.
    pub fn answer(&mut self, ticket: Ticket, result: Result<(), CommitError>) {
        self.answered += 1;
        match result {
            // Nothing is written behind a failure, so that this is the next in order.
            Ok(()) => self.durable = ticket,
            Err(error) => {
                self.error.get_or_insert(error);
            }
        }
    }
}
