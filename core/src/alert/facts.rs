//! The facts from which alerts are derived. The server gathers only those that its caller may see.

use std::collections::BTreeMap;

use super::{Deaths, KeyedAlert};
use crate::horizon::Horizon;
use crate::id::{JobId, QueueName};
use crate::namespace::NamespaceName;
use crate::requests::ops::BudgetView;
use crate::requests::{AccessTokenView, QueueView, StreamView, Usage, WorkflowNode};
use crate::time::Timestamp;
use crate::workflow::Stall;

/// The state of a namespace at one moment.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The namespace.
    pub namespace: NamespaceName,
    /// Whether the alerts must leave out the errors of jobs.
    pub hides_data: bool,
    /// When the facts were gathered.
    pub now: Timestamp,
    /// Whether a queue or the store has not responded, so that facts may be missing.
    pub is_incomplete: bool,
    /// The problems that the store, the backup, the outboxes and other parts of the server report.
    pub server_problems: Vec<KeyedAlert>,
    /// The access tokens.
    pub tokens: Vec<AccessTokenView>,
    /// The hold on deletions, with the numbers of jobs and messages that it protects.
    pub hold: Option<(Horizon, u64, u64)>,
    /// The used space, and the part of it that streams use. It is `None` if new jobs are already refused.
    pub space: Option<(Usage, u64)>,
    /// The queues that refuse jobs because of a length limit.
    pub full_queues: Vec<QueueName>,
    /// The queues with ready jobs, except temporary ones, longest first.
    pub waiting: Vec<WaitingQueue>,
    /// The queues from which a worker takes no jobs, each with the declared limit that is not stored.
    pub missing_limits: Vec<(QueueName, String)>,
    /// The budgets, each with its oldest waiter.
    pub budgets: Vec<BudgetView>,
    /// The job of each queue that has run for the longest time.
    pub running: Vec<RunningJob>,
    /// The queues with dead jobs, except those that forward them.
    pub deaths: BTreeMap<QueueName, Deaths>,
    /// The schedules by their names.
    pub schedules: BTreeMap<String, ScheduleFacts>,
    /// The warnings about schedules that do not fire as planned.
    pub schedule_warnings: Vec<KeyedAlert>,
    /// The last message that each exchange has dropped, except where clients expect no receiver.
    pub dropped: Vec<DroppedMessage>,
    /// The queues whose dead letters reach no queue, each with the exchange and the number of letters.
    pub unrouted_letters: Vec<(QueueName, String, u64)>,
    /// The streams.
    pub streams: Vec<StreamView>,
    /// Whether the readers of a stream wait for memory.
    pub has_starved_readers: bool,
    /// That stream, if the caller may see it.
    pub starved_stream: Option<QueueName>,
    /// Some of the workflows that do not go on by themselves.
    pub stalled: Vec<StalledWorkflow>,
    /// The number of further such workflows.
    pub other_stalled: u64,
    /// The workflows that wait behind their own job in an ordered group.
    pub blocked: Vec<BlockedWorkflow>,
}

/// A queue with ready jobs.
#[derive(Debug, Clone)]
pub struct WaitingQueue {
    /// Its figures.
    pub view: QueueView,
    /// Whether the dead letters of a work queue end here.
    pub holds_letters: bool,
    /// How long its messages wait, if they only wait for their expiry.
    pub delay_ms: Option<u64>,
    /// Why its oldest job waits. This is looked up only for a few late queues.
    pub cause: Option<WaitCause>,
}

/// Why the oldest job of a queue has not started.
#[derive(Debug, Clone, Default)]
pub struct WaitCause {
    /// A limit or another obstacle. `None` means that the workers are busy.
    pub obstacle: Option<String>,
    /// The dead job that blocks the job's group.
    pub dead_job: Option<JobId>,
    /// The schedule that has created the job.
    pub schedule: Option<String>,
    /// Some of the running jobs, longest running first.
    pub running: Vec<RunningJob>,
}

/// A job that a worker holds.
#[derive(Debug, Clone)]
pub struct RunningJob {
    /// The job.
    pub id: JobId,
    /// Its queue.
    pub queue: QueueName,
    /// The start of its attempt.
    pub started_at: Timestamp,
    /// Whether it has a timeout.
    pub has_timeout: bool,
    /// Whether the worker is an AMQP consumer.
    pub is_amqp: bool,
    /// The schedule that has created it.
    pub schedule: Option<String>,
}

/// The state of a schedule.
#[derive(Debug, Clone, Default)]
pub struct ScheduleFacts {
    /// Whether it is paused.
    pub is_paused: bool,
    /// The last outcome of a run, with the line of its error.
    pub outcome: Option<Result<(), String>>,
}

/// A message that has reached no queue.
#[derive(Debug, Clone)]
pub struct DroppedMessage {
    /// The exchange.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// When it was published.
    pub at: Timestamp,
}

/// A workflow that does not go on by itself.
#[derive(Debug, Clone)]
pub struct StalledWorkflow {
    /// Its name.
    pub name: String,
    /// The kind of the problem.
    pub stall: Stall,
    /// Its nodes.
    pub nodes: Vec<WorkflowNode>,
    /// The reason for its state.
    pub reason: String,
}

/// A workflow whose job is behind a job that cannot end before the workflow does.
#[derive(Debug, Clone)]
pub struct BlockedWorkflow {
    /// Its name.
    pub name: String,
    /// The queue of both jobs.
    pub queue: QueueName,
    /// Their ordered group.
    pub group: String,
    /// The job at the front of the group.
    pub blocker: JobId,
    /// Whether that job is dead. Otherwise it waits for the workflow.
    pub is_blocker_dead: bool,
}
