//! One group of a queue: its jobs in memory, what it may start, and whose turn it is.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::limiter::Limiter;
use super::super::record::GroupRecord;
use super::super::window::WaitingJob;
use super::classes::ClassNo;
use super::turns::{Share, Turn};
use crate::id::JobId;
use crate::job::{AttemptOutcome, Job};
use crate::requests::GroupLimits;
use crate::store::keys::JobPosition;
use crate::time::{Mono, Now, Timestamp};

/// A group that has jobs in memory or running, or starts that its rate still counts.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) name: Arc<str>,
    pub(super) limits: GroupLimits,
    pub(super) limiter: Limiter,
    /// Jobs that run.
    pub(super) running: usize,
    /// Jobs in memory, by priority and arrival.
    pub(super) ready: BTreeMap<Reverse<i8>, BTreeMap<u64, WaitingJob>>,
    /// How many these are.
    pub(super) jobs: usize,
    /// The cohort of its jobs, those that run included.
    pub(super) cohort: u32,
    /// Its working time. Only that of the first part counts, for all parts.
    pub(super) share: Share,
    /// Whether the kind of its first job decides its class, because a worker without that kind has met the job.
    pub(super) lists_kind: bool,
    /// Whether it could not start a job at its last review.
    pub(super) was_shut: bool,
    /// When the first job of an ordered group is retried, while that job rests.
    pub(super) retry_at: Timestamp,
    /// For how long it starts nothing, since a worker has asked for it.
    pub(super) throttle: Throttle,
    /// The dead job for which an ordered group waits.
    pub(super) blocked_by: Option<DeadInOrder>,
    /// Whether the store has what keeps it from starting jobs.
    pub(super) is_stored: bool,
    /// How it stands in the tables of [`Groups`](super::Groups).
    pub(super) listed: Listed,
}

/// A time in which a group starts nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Throttle {
    /// Its end.
    pub(super) until: Mono,
    /// Its length in milliseconds: a wrong clock at a restart must not make it longer.
    pub(super) ms: u64,
}

/// A dead job that others of its group wait for, and its number in the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeadInOrder {
    pub(super) id: JobId,
    pub(super) seq: u64,
}

/// Entries of a group in tables that are sorted by what changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Listed {
    /// What its next job needs.
    pub(super) class: ClassNo,
    /// Its turn, while it has a job that may start.
    pub(super) turn: Option<Turn>,
    /// How many of its jobs may start.
    pub(super) startable: usize,
    /// How many jobs it has in memory, and whether one may start.
    pub(super) held: Option<(bool, usize)>,
    /// When to look at it again.
    pub(super) alarm: Option<Mono>,
    /// When its first job is retried, for which the others wait.
    pub(super) retry: Option<Timestamp>,
}

/// Whether a group may start a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    /// So many.
    Open(usize),
    /// Not before this time, or not before one of its jobs has ended.
    Shut(Option<Mono>),
    /// Not before its first job is retried.
    Retry(Timestamp),
}

impl Gate {
    /// When to look at the group again, by the monotonic clock or by the wall clock.
    pub(super) fn opens_at(self) -> (Option<Mono>, Option<Timestamp>) {
        match self {
            Gate::Open(_) => (None, None),
            Gate::Shut(at) => (at, None),
            Gate::Retry(at) => (None, Some(at)),
        }
    }
}

impl Group {
    /// A group of which nothing is known; its jobs run for about `run_ms`.
    pub(super) fn new(name: Arc<str>, limits: GroupLimits, run_ms: u64, now: Mono) -> Group {
        let mut limiter = Limiter::default();
        limiter.change(now, limits.limits());
        Group { name, limits, limiter, share: Share::new(run_ms), ..Group::default() }
    }

    /// The job that goes first.
    pub(super) fn head(&self) -> Option<&WaitingJob> {
        self.ready.first_key_value()?.1.first_key_value().map(|(_, entry)| entry)
    }

    pub(super) fn put(&mut self, priority: i8, seq: u64, entry: WaitingJob) {
        if let JobPosition::Grouped { cohort, .. } = entry.place {
            self.cohort = cohort;
        }
        self.ready.entry(Reverse(priority)).or_default().insert(seq, entry);
        self.jobs += 1;
    }

    pub(super) fn take(&mut self, priority: i8, seq: u64) -> Option<WaitingJob> {
        let jobs = self.ready.get_mut(&Reverse(priority))?;
        let entry = jobs.remove(&seq)?;
        if jobs.is_empty() {
            self.ready.remove(&Reverse(priority));
        }
        self.jobs -= 1;
        self.retry_at = Timestamp(0);
        Some(entry)
    }

    /// Whether all its jobs are in one cohort, also those at rest, which are in this one.
    pub(super) fn is_together(&self, at_rest: Option<u32>) -> bool {
        let mut held = self.ready.values().flat_map(BTreeMap::values);
        let is_elsewhere = |entry: &WaitingJob| match entry.place {
            JobPosition::Grouped { cohort, .. } => cohort != self.cohort,
            _ => true,
        };
        let is_at_work = self.jobs + self.running > 0;
        !is_at_work || !held.any(is_elsewhere) && at_rest.is_none_or(|cohort| cohort == self.cohort)
    }

    /// The job that goes last.
    pub(super) fn tail(&self) -> Option<&WaitingJob> {
        self.ready.last_key_value()?.1.last_key_value().map(|(_, entry)| entry)
    }

    /// Jobs in memory with this priority.
    pub(super) fn with_priority(&self, priority: Reverse<i8>) -> usize {
        self.ready.get(&priority).map_or(0, BTreeMap::len)
    }

    /// Whether it may start this job now, while so many run.
    pub(super) fn gate(&self, now: Now, head: Option<&WaitingJob>, running: usize) -> Gate {
        if self.blocked_by.is_some() {
            return Gate::Shut(None);
        }
        // The first job of an ordered group waits for its retry where it stands, and the others with it.
        let retry_at = head.map_or(self.retry_at, |head| retry_at(&head.job));
        if self.limits.in_order && retry_at > now.wall {
            return Gate::Retry(retry_at);
        }
        if self.throttle.until > now.mono {
            return Gate::Shut(Some(self.throttle.until));
        }
        match self.limiter.room(now.mono, running) {
            0 => Gate::Shut(self.limiter.next_start(now.mono)),
            room => Gate::Open(room),
        }
    }

    /// What the store has to know of it, if anything.
    pub(super) fn record(&mut self, now: Now) -> Option<GroupRecord> {
        let record = GroupRecord {
            name: self.name.to_string(),
            full_at: self.limiter.full_at(now),
            throttled_until: self.throttled_until(now),
            throttled_ms: self.throttle.ms,
            blocked_by: self.blocked_by.map(|DeadInOrder { id, seq }| (id, seq)),
        };
        self.is_stored = record.full_at.max(record.throttled_until) > now.wall || record.blocked_by.is_some();
        self.is_stored.then_some(record)
    }

    /// From when on there is nothing to remember; `None` while it has jobs in memory or running.
    pub(super) fn forget_at(&self, now: Now) -> Option<Timestamp> {
        let is_idle = self.jobs == 0 && self.running == 0 && self.blocked_by.is_none();
        is_idle.then(|| self.limiter.full_at(now).max(self.retry_at).max(self.throttled_until(now)))
    }

    /// Until when it is throttled, by the wall clock; now if it is not.
    pub(super) fn throttled_until(&self, now: Now) -> Timestamp {
        now.wall.plus_ms(self.throttle.until.0.saturating_sub(now.mono.0))
    }

    pub(super) fn weight(&self) -> u32 {
        self.limits.weight.unwrap_or(1)
    }
}

/// When a job is retried that was put off. One that is ready stays so when the clock is set back.
pub(super) fn retry_at(job: &Job) -> Timestamp {
    let last = job.past.as_ref().and_then(|past| past.history.last());
    let last = last.filter(|last| matches!(last.outcome, AttemptOutcome::Failed | AttemptOutcome::Snoozed));
    last.map_or(Timestamp(0), |_| job.run_at)
}

/// Priority, group and number of a job of a group.
pub(super) fn place_of(entry: &WaitingJob) -> (i8, u64, u64) {
    match entry.place {
        JobPosition::Grouped { priority, group, seq, .. } => (priority, group, seq),
        _ => unreachable!("jobs of groups stand among those of groups"),
    }
}
