//! Defines the events of a run, as observed by the clients and at the interface of each queue.
//!
//! The checkers in [`crate::invariants`] work from these events. A client event contains only what the client
//! knows. A queue event contains the ticket (sequence number) of the batch that makes it durable, and the
//! time that was passed to the queue.

use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::queue::{LoadFrom, Ticket};
use windlass_core::retry::Backoff;
use windlass_core::store::keys::JobPosition;
use windlass_core::time::Timestamp;
use windlass_core::unique::{OnConflict, UniqueKey, UniqueUntil};
use windlass_core::wire::{Token, Verdict};

use crate::fault::What;

/// Identifies one process of a worker. Each restart of the worker is a new process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    /// The index of the worker.
    pub worker: usize,
    /// How many times the worker has been started, including this time.
    pub life: u32,
}

/// Identifies a job by the index of its queue and its id.
pub type Key = (usize, JobId);

/// The options with which a job was enqueued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobParams {
    /// The job's id.
    pub id: Option<JobId>,
    /// The job's unique key, how long the job holds the key, and what happens on a conflict.
    pub unique: Option<(UniqueKey, UniqueUntil, OnConflict)>,
    /// Whether the unique key has the setting `rerun`.
    pub rerun: bool,
    /// The absolute start time that the producer requested, or `None` for a relative delay or an immediate
    /// start.
    pub at: Option<Timestamp>,
    /// The delay from the moment the queue accepts the job.
    pub after_ms: u64,
    /// The job's priority. Higher priorities run first.
    pub priority: i8,
    /// The job's kind.
    pub kind: String,
    /// The job's group, if any.
    pub group: Option<String>,
    /// The labels that a worker needs to run the job.
    pub needs: Vec<String>,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// The delay between attempts.
    pub backoff: Backoff,
    /// How long the job is kept after it finishes.
    pub retention_ms: u64,
    /// The time at which the job expires, if any.
    pub expires_at: Option<Timestamp>,
    /// The index of the schedule that created the job, and the time that it fired for. `None` for other jobs.
    pub firing: Option<(usize, Timestamp)>,
}

/// An operator's action on a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// Cancel the job.
    Cancel,
    /// Make the job ready immediately.
    Retry,
    /// Delete the job.
    Delete,
    /// Give the waiting job this priority and, if there is one, this delay in milliseconds.
    Update(i8, Option<u64>),
}

/// The result of an operator's action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acted {
    /// The action succeeded, and the job is now in this state.
    Job(JobState),
    /// The action succeeded and returned no job.
    Done,
    /// The action was refused.
    Refused,
}

/// An event in a simulation run.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A producer sent an enqueue request.
    EnqueueSent { call: u64, queue: usize, ids: Vec<JobId> },
    /// A producer received the confirmation, which says for each job whether it was a duplicate.
    EnqueueOk { call: u64, queue: usize, answers: Vec<(JobId, bool)> },
    /// The enqueue was refused and certainly had no effect.
    EnqueueRefused { call: u64, why: &'static str },
    /// The enqueue timed out, so its outcome is unknown.
    EnqueueUnknown { call: u64 },
    /// A publisher sent a message to several queues.
    PublishSent { call: u64, id: JobId, queues: Vec<usize> },
    /// The publisher received the confirmation.
    PublishOk { call: u64 },
    /// A worker has received a job.
    Received { by: Process, key: Key, token: Token, attempt: u32 },
    /// A worker reported the outcome of a job.
    ReportSent { by: Process, key: Key, token: Token, verdict: Verdict },
    /// A worker received the reply to its report.
    ReportAnswered { by: Process, key: Key, token: Token, recorded: bool },
    /// A worker was notified that it lost a lease.
    NotifiedLost { by: Process, key: Key, token: Token },
    /// A worker process died, together with its running handlers.
    WorkerDied { by: Process },
    /// A worker process started.
    WorkerStarted { by: Process },
    /// The operator requested an action on a job.
    ActSent { call: u64, act: Act, key: Key },
    /// The operator received the result of an action.
    ActAnswered { call: u64, act: Act, key: Key, acted: Acted },
    /// The operator asks to pause or resume a queue.
    PauseSent { call: u64, queue: usize, paused: bool },
    /// The operator received the confirmation of a pause or resume.
    PauseOk { call: u64, queue: usize, paused: bool },

    /// A queue accepted a job or recognised it as a duplicate.
    Accepted { key: Key, ticket: Ticket, wall: Timestamp, params: JobParams, duplicate: bool },
    /// A queue has leased a job.
    Delivered { key: Key, ticket: Ticket, wall: Timestamp, to: Process, token: Token, attempt: u32 },
    /// A queue accepted or refused a worker's report.
    ReportHandled {
        key: Key,
        ticket: Ticket,
        wall: Timestamp,
        token: Token,
        verdict: Verdict,
        recorded: bool,
    },
    /// A queue ended a lease, either because it expired or, if `told` is set, because the server reported the
    /// worker as lost.
    LeaseEnded { key: Key, ticket: Ticket, wall: Timestamp, of: Process, token: Token, told: bool },
    /// A reconnected worker resumed its leases in a queue.
    Resumed { queue: usize, ticket: Ticket, wall: Timestamp, of: Process, kept: Vec<(JobId, Token)> },
    /// A queue received a heartbeat that was sent at `sent_at`.
    Renewed { queue: usize, of: Process, sent_at: u64 },
    /// A queue was notified that a worker's session has closed.
    Away { queue: usize, of: Process },
    /// A queue executed or refused an operator's action.
    ActedOn { call: u64, key: Key, ticket: Ticket, wall: Timestamp, act: Act, acted: Acted },
    /// A queue retried or deleted dead jobs. `page` lists each job with its attempt count as read from the
    /// store.
    DeadActed {
        queue: usize,
        ticket: Ticket,
        wall: Timestamp,
        retry: bool,
        page: Vec<(JobId, u32)>,
        count: u64,
    },
    /// A queue has been paused or resumed.
    Paused { call: u64, queue: usize, ticket: Ticket, paused: bool },
    /// The concurrency and rate limits of the job kind `needs::LIMITED` were set in this queue.
    KindLimited { queue: usize },
    /// A queue requested jobs from the store.
    LoadRequested { queue: usize, from: LoadFrom },
    /// A queue received the jobs that were in the store at the time of the scan.
    Loaded { queue: usize, from: LoadFrom, found: Vec<(JobId, JobPosition)>, exhausted: bool },
    /// A queue detected an internal inconsistency.
    Fault { queue: usize, text: String },
    /// A queue sent a reply that confirms the change with this ticket (sequence number).
    Confirmed { queue: usize, ticket: Ticket },
    /// A queue replied to an unknown request, or replied to a request twice.
    StrayReply { queue: usize, request: u64 },
    /// A queue's batch became durable. It contains the changes whose tickets (sequence numbers) are in
    /// `after + 1..=upto`.
    Durable { queue: usize, after: Ticket, upto: Ticket },
    /// A queue was notified that its changes up to this ticket (sequence number) are durable.
    NotifiedDurable { queue: usize, upto: Ticket },
    /// The server crashed and lost everything that was not durable.
    ServerDied,
    /// The server started and recovered its queues.
    ServerUp { wall: Timestamp },
    /// A fault was injected.
    Wrong { what: What },
    /// All faults have ended, and every job must now finish.
    Healed,
}

impl Event {
    /// Returns whether the event is relevant to the job `key`.
    pub fn about(&self, key: &Key) -> bool {
        match self {
            Event::EnqueueSent { queue, ids, .. } => *queue == key.0 && ids.contains(&key.1),
            Event::EnqueueOk { queue, answers, .. } => {
                *queue == key.0 && answers.iter().any(|(id, _)| *id == key.1)
            }
            Event::PublishSent { id, queues, .. } => *id == key.1 && queues.contains(&key.0),
            Event::Received { key: of, .. }
            | Event::ReportSent { key: of, .. }
            | Event::ReportAnswered { key: of, .. }
            | Event::NotifiedLost { key: of, .. }
            | Event::ActSent { key: of, .. }
            | Event::ActAnswered { key: of, .. }
            | Event::Accepted { key: of, .. }
            | Event::Delivered { key: of, .. }
            | Event::ReportHandled { key: of, .. }
            | Event::LeaseEnded { key: of, .. }
            | Event::ActedOn { key: of, .. } => of == key,
            Event::Loaded { queue, found, .. } => *queue == key.0 && found.iter().any(|(id, _)| *id == key.1),
            Event::Resumed { queue, kept, .. } => *queue == key.0 && kept.iter().any(|(id, _)| *id == key.1),
            Event::DeadActed { queue, page, .. } => {
                *queue == key.0 && page.iter().any(|(id, _)| *id == key.1)
            }
            Event::ServerDied | Event::ServerUp { .. } | Event::Wrong { .. } | Event::Healed => true,
            _ => false,
        }
    }
}
