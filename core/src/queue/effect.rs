//! Defines the effects of a command as plain data: writes, replies, deliveries and loads.

use std::sync::Arc;

use super::{Claimant, Presence};
use crate::id::{JobId, RequestId, WorkerId};
use crate::job::{Job, JobState};
use crate::requests::ops::{EndedWaits, QueueDeclared, StepSaved};
use crate::requests::{ApiError, EnqueueOutcome, ErrorCode, JobView, TooLate};
use crate::store::Write;
use crate::store::keys::{ChunkKey, GroupNo};
use crate::time::Timestamp;
use crate::wire::{ReportResult, Token};

/// The sequence number of a batch of one queue, starting at 1. Batches become durable in this order.
pub type Ticket = u64;

/// The condition under which a [`QueueOutput`] may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// Immediately.
    Now,
    /// When the batch with this ticket, and therefore every earlier batch, is durable.
    Durable(Ticket),
}

/// The writes and outputs that result from one command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Effects {
    /// The ticket of the batch, or `None` if there are no writes. If the driver commits the writes as several
    /// batches, this is the last ticket.
    pub ticket: Option<Ticket>,
    /// The writes, to be committed atomically. The [driver](super::driver) splits a large batch at the
    /// boundaries that the queue has marked.
    pub writes: Vec<Write>,
    /// Whether the batch only completes existing work and adds no jobs. See [`crate::store::Batch::settles`].
    pub settles: bool,
    /// The outputs, each with the point at which it may be sent.
    pub outs: Vec<(Release, QueueOutput)>,
}

/// A message from the queue to a client, a worker or the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueOutput {
    /// The answer to a request.
    Reply(RequestId, Reply),
    /// Delivers leased jobs in response to a fetch. If no job is ready, the list is empty and a wake-up
    /// follows later.
    Deliver {
        /// The worker.
        worker: WorkerId,
        /// The jobs with their tokens and attempt numbers.
        jobs: Vec<(Arc<Job>, Token, u32)>,
        /// Whether the queue has no more jobs now and will send a wake-up when it has some.
        drained: bool,
    },
    /// More jobs may be ready, so the worker should fetch again.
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
        /// The token of the job's lease.
        token: Token,
    },
    /// The server has ended a lease. Any later report with its token is refused.
    LeaseEnded {
        /// The worker.
        worker: WorkerId,
        /// The job.
        id: JobId,
        /// The token of the job's lease.
        token: Token,
    },
    /// Read records from the store and send them back with [`super::Command::Loaded`].
    Load(LoadFrom),
    /// A job has become dead. The host should log this for the operator.
    Died(Arc<Job>),
    /// Job events were stored and are ready to be [published](crate::transfer::announced).
    Announced,
    /// The queue detected an inconsistency and continued. The host should log this for the operator.
    Fault(String),
    /// An end record for the [workflow coordinator](crate::workflow) was stored.
    JobsEnded,
    /// A job of a schedule was deleted on request. The schedule must drop its copy of the error and output.
    RunDeleted(JobId),
}

impl QueueOutput {
    /// Returns the worker that this output is for, or `None` if it is for a client or the host.
    ///
    /// An output that waits for a commit is valid only for the worker's current session. If the worker
    /// reconnects, the output can be dropped, because the reply to its resume request reports the current
    /// state of its leases.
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
            | QueueOutput::JobsEnded
            | QueueOutput::RunDeleted(_)
            | QueueOutput::Fault(_) => None,
        }
    }
}

/// A range of the store that the queue needs to read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LoadFrom {
    /// Ready jobs of one priority, starting at a sequence number.
    Ready {
        /// The priority.
        priority: i8,
        /// First sequence number.
        seq: u64,
        /// The maximum number of jobs.
        limit: usize,
    },
    /// Ready jobs of groups.
    Groups {
        /// The start and the maximum number of jobs for each lane (one group's jobs of one priority).
        lanes: Arc<[LaneStart]>,
        /// Only jobs with sequence numbers below this value are read.
        until: u64,
    },
    /// Scheduled and retrying jobs, starting at a due time.
    Timers {
        /// First due time.
        run_at: Timestamp,
        /// The first sequence number among the jobs with that due time.
        seq: u64,
        /// The maximum number of jobs.
        limit: usize,
    },
    /// Finished jobs whose retention ends by `until`.
    Kept {
        /// The latest end of retention to include.
        until: Timestamp,
        /// The maximum number of jobs.
        limit: usize,
    },
    /// Index entries in the order of ids. Each result has only the job's id and position.
    Index {
        /// The id after which to start. `None` starts at the beginning.
        after: Option<JobId>,
        /// The maximum number of entries.
        limit: usize,
    },
    /// The time-based ids of a chunk, which may already have been deleted.
    Ids {
        /// The key of the chunk.
        chunk: ChunkKey,
    },
    /// The oldest jobs in the queue's history, in the order in which they ended.
    History {
        /// The first sequence number for each of [`Retention::STATES`](crate::requests::Retention::STATES),
        /// or `None` if the jobs in that state are not read.
        from: Box<[Option<u64>; 4]>,
        /// The number of bytes after which the reading of each state stops.
        bytes: usize,
    },
}

/// The range to read from one lane, which holds a group's ready jobs of one priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneStart {
    /// The priority.
    pub priority: i8,
    /// The group's [cohort](crate::store::keys::cohort), which is a prefix of its keys in the store.
    pub cohort: u32,
    /// The group.
    pub group: GroupNo,
    /// First sequence number.
    pub seq: u64,
    /// The maximum number of jobs.
    pub limit: usize,
}

/// The reply to a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// One entry per job.
    Enqueued(Vec<EnqueueOutcome>),
    /// One entry per outcome.
    Reported(Vec<ReportResult>),
    /// The result of resuming a worker's leases.
    Resumed {
        /// The leases that are still valid.
        kept: Vec<(JobId, Token)>,
        /// The leases that have ended.
        lost: Vec<(JobId, Token)>,
    },
    /// The job as it is after the command.
    Job(Box<JobView>),
    /// The command succeeded and affected this many items. [`Command::Step`](super::Command::Step) can also
    /// answer with one of the constants in [`crate::step`].
    Done(u64),
    /// The command was refused, and nothing has changed.
    Refused(Refusal),
    /// A step was saved.
    Saved(StepSaved),
    /// The waits that have ended.
    Waits(Box<EndedWaits>),
    /// The outcomes of declarations.
    Declared(Box<QueueDeclared>),
    /// The job that is about to draw from a budget.
    Claimant(Box<Claimant>),
    /// Whether a job still waits for a budget.
    Presence(Presence),
}

/// The reason why a queue refused a command. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A job is invalid, so the whole batch is refused.
    #[error("job {index} of the batch: {reason}")]
    BadJob {
        /// Position in the batch, from 0.
        index: usize,
        /// Why the job is invalid.
        reason: String,
    },
    /// No such job.
    #[error("there is no job {0}: it never existed, was deleted, or ended too long ago")]
    NoJob(JobId),
    /// The command is not allowed in the job's current state.
    #[error("job {id} is {state}: {advice}")]
    WrongState {
        /// The job.
        id: JobId,
        /// Its state.
        state: JobState,
        /// A hint about what the user can do instead.
        advice: &'static str,
    },
    /// The job will never read the signal.
    #[error("job {id} is {state}: {advice}")]
    TooLate {
        /// The job.
        id: JobId,
        /// Its state.
        state: JobState,
        /// The cause, for programs.
        why: TooLate,
        /// The cause, for people.
        advice: &'static str,
    },
    /// The queue already has the maximum number of groups with jobs.
    #[error("the queue has reached its limit of {0} groups with jobs; try again when some groups are empty")]
    TooManyGroups(usize),
    /// The limits for a group or kind, or the hooks of kinds, are invalid.
    #[error("{0}")]
    BadGroups(String),
    /// Another job holds the unique key. The whole batch is refused.
    #[error("job {0} already holds this unique key")]
    NotUnique(JobId),
    /// The idempotency key of a request belongs to this different job. The whole batch is refused.
    #[error("job {0} has used this idempotency key")]
    KeyReused(JobId),
    /// Too many requests are already waiting for the queue's jobs to end.
    #[error("too many requests are waiting for this queue's jobs to end (the limit is {0}); try again later")]
    TooManyWatchers(usize),
    /// Too many requests are already waiting for one job to end.
    #[error(
        "too many requests are waiting for job {0} to end (the limit for one job is {1}); try again later"
    )]
    TooManyWatchersOfJob(JobId, usize),
    /// The request would exceed a [length limit](crate::requests::LengthLimits::check) of the queue.
    #[error("{0}")]
    OverLimit(Box<ApiError>),
    /// The token does not belong to the job's current lease.
    #[error("the lease of job {0} has ended, so this run must stop")]
    StaleLease(JobId),
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let code = match &refusal {
            Refusal::BadJob { .. } | Refusal::BadGroups(_) => ErrorCode::Invalid,
            Refusal::NoJob(_) => ErrorCode::NotFound,
            Refusal::StaleLease(_) => ErrorCode::StaleLease,
            Refusal::WrongState { .. } | Refusal::NotUnique(_) => ErrorCode::Conflict,
            Refusal::TooManyWatchers(_) | Refusal::TooManyWatchersOfJob(..) | Refusal::TooManyGroups(_) => {
                ErrorCode::Busy
            }
            Refusal::KeyReused(id) => return ApiError::key_reused(&format!("a different job ({id})")),
            Refusal::TooLate { why, .. } => return ApiError::too_late(*why, refusal.to_string()),
            Refusal::OverLimit(error) => return ApiError::clone(error),
        };
        ApiError::new(code, refusal.to_string())
    }
}
