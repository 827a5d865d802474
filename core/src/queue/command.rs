//! Defines the commands that a queue accepts, and the data from the store that comes with them.

use std::sync::Arc;

use super::{Horizon, Length, PurgeStep, Ticket};
use crate::id::{JobId, QueueName, RequestId, WorkerId};
use crate::job::{AttemptRecord, Job, JobSpec};
use crate::requests::ops::ChangeGroupLimits;
use crate::requests::{GroupLimits, JobUpdate, QueueDefaults, QueueLimits, SettingsChange};
use crate::step::StepCommand;
use crate::store::Write;
use crate::store::keys::{ChunkKey, JobPosition, PageNo};
use crate::unique::UniqueKey;
use crate::wire::{Token, Verdict};

/// A job that the caller has read from the store, for a command about a job that is not in memory. For an
/// ended job without a record, it contains little more than the id and
/// [the outcome](crate::store::keys::JobPosition::as_ended).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The position of the job in the store.
    pub place: JobPosition,
    /// Whether the job was found in a chunk, rather than in a record of its own.
    pub in_chunk: bool,
    /// The job.
    pub job: Job,
}

/// Instructions for finding an id that is not in memory: look in the index first, then in these chunks,
/// and then in these pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lookup {
    /// The id.
    pub id: JobId,
    /// The chunks that may contain the id, or may have contained it.
    pub chunks: Vec<ChunkKey>,
    /// The pages of the archive that may contain the id, oldest first.
    pub pages: Vec<PageNo>,
    /// The cut-off times for duplicate detection. Ids of ended jobs that expired by then are ignored.
    pub horizon: Horizon,
}

/// The position at which an id was found in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdTrace {
    /// The id.
    pub id: JobId,
    /// The position of the job in the store.
    pub place: JobPosition,
    /// Whether the job was found in a chunk.
    pub in_chunk: bool,
}

/// The result of reading the store for an id that is not in memory. `None` if no job was found.
pub type Known = Option<Box<Stored>>;

/// Jobs to enqueue.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewJobs {
    /// The jobs, each with an id.
    pub jobs: Vec<JobSpec>,
    /// The ids of these jobs that are already in the store, sorted. [`super::Queue::suspects`] returns the
    /// ids to look up.
    pub known: Vec<IdTrace>,
    /// Additional writes to commit atomically with the jobs, such as the record that a schedule has fired.
    pub alongside: Vec<Write>,
    /// An optional second id for each job, used only to detect a repeated request. Protocols whose clients
    /// may reuse a job id need this. The list is empty or has one id per job. When a job is accepted, its
    /// second id is stored like the id of a succeeded job.
    pub receipts: Vec<JobId>,
}

/// A command for a queue. A command with a [`RequestId`] gets exactly one [`super::Reply`], or is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Enqueues jobs atomically.
    Enqueue {
        /// The request to answer.
        reply: RequestId,
        /// The jobs.
        new: NewJobs,
    },
    /// Leases up to `slots` jobs to a worker. If fewer jobs are ready, the worker gets a wake-up when more
    /// become ready.
    Fetch {
        /// The worker.
        worker: WorkerId,
        /// The number of jobs that the worker can accept. A value of 0 only cancels the worker's pending
        /// wake-up request.
        slots: u32,
    },
    /// Reports the outcomes of attempts. The reply has one result for each.
    Report {
        /// The request to answer.
        reply: RequestId,
        /// The job id, lease token and verdict of each attempt.
        outcomes: Vec<(JobId, Token, Verdict)>,
    },
    /// Updates the progress of a running attempt. It is ignored if the token is stale.
    Progress {
        /// The job.
        id: JobId,
        /// The token of the lease.
        token: Token,
        /// The progress, from 0 to 100.
        percent: u8,
        /// A description of the progress, for display.
        message: String,
    },
    /// Extends all of a worker's leases in this queue to `now + lease_ms`, and fails its attempts that are
    /// far beyond their timeouts.
    Renew {
        /// The worker.
        worker: WorkerId,
    },
    /// Resumes the leases of a worker that has reconnected. Its other leases in this queue are released,
    /// because the worker never received them.
    Resume {
        /// The worker.
        worker: WorkerId,
        /// The leases of the jobs that the worker is still running.
        leases: Vec<(JobId, Token)>,
        /// The request to answer.
        reply: RequestId,
    },
    /// Reports that a worker's session has closed. Its leases end unless it reconnects within the grace
    /// period.
    Away {
        /// The worker.
        worker: WorkerId,
    },
    /// Reports that a worker may no longer report outcomes, because its token has ended. Its jobs with only
    /// one attempt become dead, because they must not run twice. The caller releases the others.
    Dismiss {
        /// The worker.
        worker: WorkerId,
    },
    /// Reports that a worker is permanently lost. Its leases end immediately.
    Lost {
        /// The worker.
        worker: WorkerId,
        /// The reason, which is recorded in the history of each job.
        why: String,
    },
    /// Cancels a job.
    Cancel {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
    },
    /// Makes a job ready immediately.
    Retry {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
    },
    /// Deletes a job.
    Delete {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
    },
    /// Marks a scheduled or retrying job as dead.
    Bury {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
    },
    /// Makes dead jobs ready. This is one page of a bulk operation.
    RetryDead {
        /// The request to answer.
        reply: RequestId,
        /// Dead jobs as read from the store.
        dead: Vec<Stored>,
    },
    /// Deletes dead jobs. This is one page of a bulk operation.
    DeleteDead {
        /// The request to answer.
        reply: RequestId,
        /// Dead jobs as read from the store.
        dead: Vec<Stored>,
    },
    /// Waits for a job to end. The reply is sent when it has ended.
    Watch {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
    },
    /// Cancels a [`Command::Watch`] whose caller has stopped waiting.
    Unwatch {
        /// The request id of the [`Command::Watch`] to cancel.
        reply: RequestId,
        /// The job.
        id: JobId,
    },
    /// Changes single limits of one or more groups.
    ChangeGroupLimits {
        /// The request to answer.
        reply: RequestId,
        /// The change.
        change: Box<ChangeGroupLimits>,
    },
    /// Sets the concurrency limit and rate limit of one kind of job.
    SetKindLimits {
        /// The request to answer.
        reply: RequestId,
        /// The kind.
        kind: String,
        /// The new limits.
        limits: QueueLimits,
    },
    /// Sets the labels of a worker. They apply until the worker disconnects or is lost.
    SetLabels {
        /// The worker.
        worker: WorkerId,
        /// The worker's labels, sorted.
        labels: Arc<[String]>,
    },
    /// Sets the job kinds for which a worker has handlers. They apply until the worker disconnects or is
    /// lost.
    SetKinds {
        /// The worker.
        worker: WorkerId,
        /// The kinds that the worker accepts.
        kinds: super::Kinds,
    },
    /// Supplies the records that [`super::QueueOutput::Load`] requested, in key order.
    Loaded {
        /// The range that was requested.
        from: super::LoadFrom,
        /// The records that were found.
        found: Vec<Stored>,
        /// Whether the scan reached the end of its range. It stops earlier at the limit of the request or at
        /// [`crate::limits::LOAD_BYTES_MAX`].
        exhausted: bool,
    },
    /// Drops ready jobs from the front until the queue is within this length.
    Trim(Length),
    /// Reports that all batches up to this ticket are durable.
    Durable(Ticket),
    /// Processes timers and deadlines. It must be sent no later than [`super::Queue::next_deadline`].
    Tick,
    /// Like [`Command::Fetch`], with a limit in bytes. The delivery ends with the job that reaches that
    /// limit.
    Take {
        /// The worker.
        worker: WorkerId,
        /// The maximum number of jobs, and their maximum total [weight](Job::weight).
        max: Length,
    },
    /// Like [`Command::Cancel`], but refuses a job that has ever been delivered to a worker.
    CancelUnstarted {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
    },
    /// Executes one step of a purge. The reply has the number of deleted jobs.
    Purge {
        /// The request to answer.
        reply: RequestId,
        /// The step.
        step: Box<PurgeStep>,
        /// The result of [`PurgeStep::read`]. The driver fills it in.
        found: Vec<Stored>,
    },
    /// Changes a waiting job.
    Update {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
        /// The changes.
        update: Box<JobUpdate>,
        /// Whether to refuse a job that has ever been delivered to a worker.
        only_unstarted: bool,
    },
    /// Looks up the job that holds a unique key. If there is none, the reply is `Done(0)`.
    FindByKey {
        /// The request to answer.
        reply: RequestId,
        /// The unique key.
        key: UniqueKey,
    },
    /// Like [`Command::Retry`], but the job gets all its attempts again.
    ResetAndRetry {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
    },
    /// Like [`Command::RetryDead`], but the jobs get all their attempts again.
    ResetAndRetryDead {
        /// The request to answer.
        reply: RequestId,
        /// Dead jobs as read from the store.
        dead: Vec<Stored>,
    },
    /// Stores a copy of a job as dead, because its consumer has reported a failure after acknowledging it.
    AddDead {
        /// The request to answer.
        reply: RequestId,
        /// The job as it was delivered, but with a new, unused id.
        job: Box<Job>,
        /// The attempt that failed.
        attempt: Box<AttemptRecord>,
    },
    /// Stores copies of the dead jobs of a queue that is about to be deleted.
    AdoptDead {
        /// The request to answer.
        reply: RequestId,
        /// The queue in which the jobs have died.
        from: QueueName,
        /// The jobs, with new, unused ids.
        jobs: Vec<Job>,
    },
    /// Saves a step of a job, suspends the job, or sends it a signal.
    Step {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
        /// The step and the action.
        step: Box<StepCommand>,
    },
    /// Changes any settings of the queue in one commit.
    ChangeSettings {
        /// The request to answer.
        reply: RequestId,
        /// The change, which must be [valid](SettingsChange::validate).
        change: Box<SettingsChange>,
    },
    /// See [`Queue::set_defaults`](super::Queue::set_defaults).
    SetDefaults(Box<QueueDefaults>),
    /// Sets the rules of the queue's AMQP declaration. They are not stored, and end when the queue is
    /// deleted.
    SetDeclared(super::DeclaredRules),
    /// Reports what the store allows the queue to write. The driver sends it.
    SetShortage(super::Shortage),
    /// Deletes the finished jobs before this page of the archive that only the default retention keeps,
    /// because the namespace needs their room.
    EvictFinished(PageNo),
    /// Like [`Command::Resume`], but only for the leases from before a restart, and without a reply. It is
    /// for workers without a session, which may have fetched more jobs since.
    ResumeRecovered {
        /// The worker.
        worker: WorkerId,
        /// The leases that the worker has listed since the restart.
        leases: Vec<(JobId, Token)>,
    },
    /// Like [`Command::Cancel`], with other rules.
    End {
        /// The request to answer.
        reply: RequestId,
        /// The job.
        id: JobId,
        /// The job as read from the store, if it is not in memory.
        known: Known,
        /// The rules.
        how: CancelMode,
    },
    /// Stores the declarations of an application in one commit. The reply says what was stored.
    Declare {
        /// The request to answer.
        reply: RequestId,
        /// The declarations.
        declarations: Box<super::Declarations>,
    },
    /// Stores records from which an erasure has removed the data of deleted jobs.
    Clean {
        /// The request to answer.
        reply: RequestId,
        /// The records.
        records: Vec<super::CleanRecord>,
    },
}

/// How [`Command::End`] differs from an ordinary cancellation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CancelMode {
    /// The job is not woken for its compensation.
    AtOnce,
    /// A dead job is cancelled too, unless its compensation has failed.
    EvenIfDead {
        /// How long a job that was dead is kept at least, in milliseconds.
        retention_ms: u64,
    },
}

impl Command {
    /// Returns the command that makes a [valid](SettingsChange::validate) change to the settings.
    pub fn change_settings(reply: RequestId, change: impl Into<SettingsChange>) -> Command {
        Command::ChangeSettings { reply, change: Box::new(change.into()) }
    }

    /// Returns the command that replaces the limits of a group or a pattern.
    pub fn set_group_limits(reply: RequestId, groups: &str, limits: GroupLimits) -> Command {
        // The queue that receives the command ignores the name.
        let change = ChangeGroupLimits::replacing(crate::id::QueueName::default(), groups, limits);
        Command::ChangeGroupLimits { reply, change: Box::new(change) }
    }

    /// Returns the id of the request, or `None` if the command has no reply.
    pub fn request(&self) -> Option<RequestId> {
        match self {
            Command::Enqueue { reply, .. }
            | Command::Report { reply, .. }
            | Command::Resume { reply, .. }
            | Command::Cancel { reply, .. }
            | Command::CancelUnstarted { reply, .. }
            | Command::Retry { reply, .. }
            | Command::ResetAndRetry { reply, .. }
            | Command::ResetAndRetryDead { reply, .. }
            | Command::Update { reply, .. }
            | Command::FindByKey { reply, .. }
            | Command::Delete { reply, .. }
            | Command::Bury { reply, .. }
            | Command::End { reply, .. }
            | Command::RetryDead { reply, .. }
            | Command::DeleteDead { reply, .. }
            | Command::Watch { reply, .. }
            | Command::AddDead { reply, .. }
            | Command::AdoptDead { reply, .. }
            | Command::Step { reply, .. }
            | Command::Purge { reply, .. }
            | Command::ChangeSettings { reply, .. }
            | Command::Declare { reply, .. }
            | Command::Clean { reply, .. }
            | Command::ChangeGroupLimits { reply, .. }
            | Command::SetKindLimits { reply, .. } => Some(*reply),
            Command::Fetch { .. }
            | Command::Take { .. }
            | Command::Progress { .. }
            | Command::Renew { .. }
            | Command::ResumeRecovered { .. }
            | Command::Away { .. }
            | Command::Dismiss { .. }
            | Command::Lost { .. }
            | Command::Unwatch { .. }
            | Command::SetLabels { .. }
            | Command::SetKinds { .. }
            | Command::Loaded { .. }
            | Command::Trim(_)
            | Command::SetDefaults(_)
            | Command::SetDeclared(_)
            | Command::SetShortage(_)
            | Command::EvictFinished(_)
            | Command::Durable(_)
            | Command::Tick => None,
        }
    }

    /// For a command about a single job, returns the job's id and the field that receives its stored record.
    pub(crate) fn known_mut(&mut self) -> Option<(JobId, &mut Known)> {
        match self {
            Command::Cancel { id, known, .. }
            | Command::CancelUnstarted { id, known, .. }
            | Command::Retry { id, known, .. }
            | Command::ResetAndRetry { id, known, .. }
            | Command::Update { id, known, .. }
            | Command::Delete { id, known, .. }
            | Command::Bury { id, known, .. }
            | Command::End { id, known, .. }
            | Command::Watch { id, known, .. } => Some((*id, known)),
            _ => None,
        }
    }
}
