//! Defines the expected state of one job, both durable and pending.

use windlass_core::job::JobState;
use windlass_core::queue::Ticket;
use windlass_core::time::Timestamp;
use windlass_core::wire::Token;

use crate::history::{JobParams, Process};

/// The stage of a job's life cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The job never existed or was deleted.
    Absent,
    /// The job is waiting or running.
    Live,
    /// The job is dead.
    Dead,
    /// The job has finished and is stored until the given time.
    Kept(JobState, Timestamp),
    /// The job has finished and is stored only by default. The number is the job's position in the order in
    /// which its queue finished jobs since the server started, which determines whether the job can still be
    /// in memory. The number is `None` after a restart.
    Ended(JobState, Option<u64>),
}

/// The expected state of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseFact {
    /// The worker process that holds the lease.
    pub of: Process,
    /// The lease's token.
    pub token: Token,
    /// The attempt number.
    pub attempt: u32,
    /// Whether the job's cancellation was requested.
    pub cancel: bool,
    /// Whether the lease was loaded from the store at a restart and its worker has not reconnected since.
    pub recovered: bool,
    /// The number of jobs that had been lost twice and that the worker has held at once, if this is such a
    /// job and the current server has delivered it. Otherwise 0.
    pub suspects: usize,
    /// Whether the worker has just lost another job of the queue.
    pub has_lost_neighbour: bool,
}

/// The expected state of a job at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fact {
    /// How many times a job with this id has been created.
    pub life: u32,
    /// The stage of the job's life cycle.
    pub phase: Phase,
    /// The number of attempts used.
    pub attempts: u32,
    /// The number of workers that were lost while running the job.
    pub crashes: u32,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// The earliest wall time at which the job may start. It is 0 if the job had no delay or is known to have
    /// become due.
    pub not_before: Timestamp,
    /// The wall time by which the job is certainly due, including the maximum jitter.
    pub due_by: Timestamp,
    /// The time at which the job expires, if any.
    pub expires_at: Option<Timestamp>,
    /// The job's position in the order of arrival, or `None` if the job was scheduled or delayed.
    pub arrival: Option<u64>,
    /// The time at which the job finished or was deleted.
    pub ended_at: Timestamp,
    /// Whether this job is the latest to have acquired its unique key.
    pub has_key: bool,
    /// Whether a newer job replaced this job while it was running.
    pub replaced: bool,
    /// The job's lease, if it is running.
    pub lease: Option<LeaseFact>,
    /// The options with which the job was enqueued.
    pub params: Option<std::rc::Rc<JobParams>>,
}

impl Fact {
    pub(super) fn none() -> Fact {
        Fact {
            life: 0,
            phase: Phase::Absent,
            attempts: 0,
            crashes: 0,
            max_attempts: 0,
            not_before: Timestamp(0),
            due_by: Timestamp(0),
            expires_at: None,
            arrival: None,
            ended_at: Timestamp(0),
            has_key: false,
            replaced: false,
            lease: None,
            params: None,
        }
    }

    /// Returns whether the job is waiting and past its expiry time. The queue may remove such a job without
    /// producing an event.
    pub fn may_be_expired(&self, wall: Timestamp) -> bool {
        self.phase == Phase::Live && self.lease.is_none() && self.expires_at.is_some_and(|at| at <= wall)
    }

    /// Returns whether one more lost worker would make the job dead. Such a job may be postponed.
    pub fn is_suspect(&self) -> bool {
        self.crashes + 1 >= windlass_core::limits::CRASHES_MAX
    }

    /// Returns the job's priority.
    pub fn priority(&self) -> i8 {
        self.params.as_ref().map_or(0, |params| params.priority)
    }

    /// Returns whether the job's unique key has the setting `rerun`.
    pub fn has_rerun(&self) -> bool {
        self.params.as_ref().is_some_and(|params| params.rerun)
    }

    /// Returns the job's group, if any.
    pub fn group(&self) -> Option<&str> {
        self.params.as_ref()?.group.as_deref()
    }

    /// Returns whether the queue delivers the job through its scheduler for job groups. That is the case if
    /// the job has a group, requires labels or has a kind with limits.
    pub fn uses_group_dispatch(&self) -> bool {
        let is_special = |params: &std::rc::Rc<JobParams>| {
            !params.needs.is_empty() || params.kind == crate::needs::LIMITED
        };
        self.group().is_some() || self.params.as_ref().is_some_and(is_special)
    }

    pub(super) fn retention_ms(&self) -> u64 {
        self.params.as_ref().map_or(0, |params| params.retention_ms)
    }
}

/// The durable state of one job and its uncommitted changes.
#[derive(Debug, Clone)]
pub struct JobStates {
    /// The durable state.
    pub durable: Fact,
    /// The states that are not durable yet, in ticket order.
    pub(super) pending: Vec<(Ticket, Fact)>,
}

impl JobStates {
    /// Returns the latest state, whether or not it is durable.
    pub fn latest(&self) -> &Fact {
        self.pending.last().map_or(&self.durable, |(_, fact)| fact)
    }

    /// Returns whether all changes are durable.
    pub fn is_settled(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn latest_mut(&mut self) -> &mut Fact {
        self.pending.last_mut().map_or(&mut self.durable, |(_, fact)| fact)
    }

    pub(super) fn put(&mut self, ticket: Ticket, fact: Fact) {
        match self.pending.last_mut() {
            Some((last, latest)) if *last == ticket => *latest = fact,
            _ => self.pending.push((ticket, fact)),
        }
    }

    /// Marks the changes whose sequence numbers (tickets) are in `after + 1..=upto` as durable.
    pub(super) fn settle(&mut self, after: Ticket, upto: Ticket) {
        let of_batch = |ticket: Ticket| ticket > after && ticket <= upto;
        if let Some(last) = self.pending.iter().rposition(|(ticket, _)| of_batch(*ticket)) {
            // Drop the earlier pending states too. They can only be from batches that a full disk refused,
            // and this newer state overwrites them.
            self.durable = self.pending[last].1.clone();
            self.pending.drain(..=last);
        }
    }

    pub(super) fn drop_pending(&mut self) {
        self.pending.clear();
        if let Phase::Ended(how, _) = self.durable.phase {
            self.durable.phase = Phase::Ended(how, None);
        }
        if let Some(lease) = &mut self.durable.lease {
            (lease.recovered, lease.suspects, lease.has_lost_neighbour) = (true, 0, false);
        }
    }
}
