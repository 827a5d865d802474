//! What a queue wants done, as plain data.

use std::sync::Arc;

use crate::id::{JobId, RequestId, WorkerId};
use crate::job::{Job, JobState};
use crate::requests::{ApiError, Enqueued, ErrorCode, JobView};
use crate::store::Write;
use crate::store::keys::{ChunkKey, GroupNo};
use crate::time::Timestamp;
use crate::wire::{ReportResult, Token};

/// Number of a batch of one queue, from 1; batches become durable in this order.
pub type Ticket = u64;

/// When an [`QueueOutput`] may leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// At once.
    Now,
    /// When this batch, and so every earlier one, is durable.
    Durable(Ticket),
}

/// What a command brings about.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Effects {
    /// The number of the batch, when there are writes. If the driver commits them as several batches, the number of the last one.
    pub ticket: Option<Ticket>,
    /// The batch, to be committed atomically. The [driver](super::driver) splits a large one where the queue allows it.
    pub writes: Vec<Write>,
    /// Whether the batch only settles earlier work; see [`crate::store::Batch::settles`].
    pub settles: bool,
    /// What leaves, and when.
    pub outs: Vec<(Release, QueueOutput)>,
}

/// Something that leaves the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueOutput {
    /// The answer to a request.
    Reply(RequestId, Reply),
    /// Jobs for a worker, leased to it. Answers a fetch; empty when there was nothing, and a notice follows later.
    Deliver {
        /// The worker.
        worker: WorkerId,
        /// The jobs with their tokens and attempt numbers.
        jobs: Vec<(Arc<Job>, Token, u32)>,
        /// Whether the queue has no more for now and will send a notice.
        drained: bool,
    },
    /// There may be jobs again: the worker should fetch.
    WakeUp {
        /// The worker.
        worker: WorkerId,
    },
    /// A running job was cancelled: its worker should stop the handler.
    CancelRun {
        /// The worker.
        worker: WorkerId,
        /// The job.
        id: JobId,
        /// Its lease.
        token: Token,
    },
    /// A lease ended without the worker's doing: whatever it still does is refused.
    LeaseEnded {
        /// The worker.
        worker: WorkerId,
        /// The job.
        id: JobId,
        /// Its lease.
        token: Token,
    },
    /// Read records from the store and send them back with [`super::Command::Loaded`].
    Load(LoadFrom),
    /// A job has gone dead; an operator should know.
    Died(Arc<Job>),
    /// There are messages to be [published](crate::transfer::announced).
    Announced,
    /// The queue found itself wrong and went on; an operator should know.
    Fault(String),
}

impl QueueOutput {
    /// The worker whose session is told, if it is not whoever asked, or the actor itself. What is held for a worker is meant for the
    /// session that it has now: a later one says what it runs, and is answered anew.
    #[must_use]
    pub fn worker(&self) -> Option<WorkerId> {
        match self {
            QueueOutput::Deliver { worker, .. }
            | QueueOutput::WakeUp { worker }
            | QueueOutput::CancelRun { worker, .. }
            | QueueOutput::LeaseEnded { worker, .. } => Some(*worker),
            QueueOutput::Reply(..)
            | QueueOutput::Load(_)
            | QueueOutput::Died(_)
            | QueueOutput::Announced
            | QueueOutput::Fault(_) => None,
        }
    }
}

/// A range of the store that a queue wants to see.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LoadFrom {
    /// Ready jobs of a priority, from a sequence number on.
    Ready {
        /// Which level.
        priority: i8,
        /// First sequence number.
        seq: u64,
        /// At most so many.
        limit: usize,
    },
    /// Ready jobs of groups.
    Groups {
        /// From where, and how many.
        lanes: Arc<[LaneStart]>,
        /// Only jobs with smaller sequence numbers.
        until: u64,
    },
    /// Timers from a time on.
    Timers {
        /// First due time.
        run_at: Timestamp,
        /// Tie-break.
        seq: u64,
        /// At most so many.
        limit: usize,
    },
    /// Kept results that run out by `until`.
    Kept {
        /// Last moment.
        until: Timestamp,
        /// At most so many.
        limit: usize,
    },
    /// Entries of the index, in the order of ids: of each job only the id and its place.
    Index {
        /// Behind this one.
        after: Option<JobId>,
        /// At most so many.
        limit: usize,
    },
    /// The ids of a chunk that carry their time, whether it still stands or not.
    Ids {
        /// Which.
        chunk: ChunkKey,
    },
}

/// Ready jobs of a group with a priority, from a sequence number on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneStart {
    /// The priority.
    pub priority: i8,
    /// The group's cohort.
    pub cohort: u32,
    /// The group.
    pub group: GroupNo,
    /// First sequence number.
    pub seq: u64,
    /// At most so many jobs.
    pub limit: usize,
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// One entry per job.
    Enqueued(Vec<Enqueued>),
    /// One entry per outcome.
    Reported(Vec<ReportResult>),
    /// Which leases go on.
    Resumed {
        /// Those that go on.
        kept: Vec<(JobId, Token)>,
        /// Those that do not.
        lost: Vec<(JobId, Token)>,
    },
    /// The job as it is after the command.
    Job(Box<JobView>),
    /// Done, to so many things.
    Done(u64),
    /// Refused; nothing changed.
    Refused(Refusal),
}

/// Why a queue does not do what it is asked; nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A job breaks a rule; the batch is refused as a whole.
    #[error("job {index} of the batch: {reason}")]
    BadJob {
        /// Position in the batch, from 0.
        index: usize,
        /// Which rule.
        reason: String,
    },
    /// No such job.
    #[error("there is no job {0}: it never was, was deleted, or ended longer ago than ids are remembered")]
    NoJob(JobId),
    /// The job's state does not allow it.
    #[error("job {id} is {state}: {advice}")]
    WrongState {
        /// The job.
        id: JobId,
        /// Its state.
        state: JobState,
        /// What is possible instead.
        advice: &'static str,
    },
    /// Too many groups have jobs already.
    #[error(
        "jobs of {0} groups wait or run in this queue, which is the most; try again when some have ended"
    )]
    TooManyGroups(usize),
    /// The limits of groups are refused.
    #[error("{0}")]
    BadGroups(String),
    /// Another job holds the unique key; a batch is refused as a whole.
    #[error("job {0} has the same unique key")]
    NotUnique(JobId),
    /// Too many wait already.
    #[error("too many requests wait for jobs of this queue, at most {0} may")]
    TooManyWatchers(usize),
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let code = match &refusal {
            Refusal::BadJob { .. } | Refusal::BadGroups(_) => ErrorCode::Invalid,
            Refusal::NoJob(_) => ErrorCode::NotFound,
            Refusal::WrongState { .. } | Refusal::NotUnique(_) => ErrorCode::Conflict,
            Refusal::TooManyWatchers(_) | Refusal::TooManyGroups(_) => ErrorCode::Busy,
        };
        ApiError::new(code, refusal.to_string())
    }
}
