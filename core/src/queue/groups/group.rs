//! Holds the state of one group: its jobs in memory, its limits, and its position in the turn order.

use std::cmp::Reverse;
use std::sync::Arc;

use litemap::LiteMap;

use super::classes::ClassNo;
use super::turns::{Turn, UsedTime};
use crate::id::JobId;
use crate::job::{AttemptOutcome, Job};
use crate::queue::running::limiter::Limiter;
use crate::queue::running::suspects::is_suspect;
use crate::queue::storage::record::GroupRecord;
use crate::queue::waiting::sorted_deque::SortedDeque;
use crate::queue::waiting::window::WaitingJob;
use crate::requests::GroupLimits;
use crate::store::keys::JobPosition;
use crate::time::{Mono, Now, Timestamp};

/// A group that has jobs in memory, running jobs, or recent starts that still count against its rate limit.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) name: Arc<str>,
    pub(super) limits: GroupLimits,
    pub(super) limiter: Limiter,
    /// The number of running jobs.
    pub(super) running: usize,
    /// Jobs in memory, by priority and arrival.
    pub(super) ready: LiteMap<Reverse<i8>, SortedDeque<u64, WaitingJob>>,
    /// The number of jobs in `ready`.
    pub(super) jobs: usize,
    /// The cohort (a key prefix in the store) of the group's ready and running jobs.
    pub(super) cohort: u32,
    /// The worker time that the group has used. If the group has several subqueues, only the value in the
    /// first one is used.
    pub(super) share: UsedTime,
    /// Whether the group is scheduled by the kind of its first job. This is set when a worker could not take
    /// that job because it has no handler for the kind.
    pub(super) lists_kind: bool,
    /// Whether a job that needs labels has ever been in `ready`.
    pub(super) had_needs: bool,
    /// Whether the group was blocked when its scheduling entries were last updated.
    pub(super) was_blocked: bool,
    /// When the first job of an ordered group is retried. This is used while that job is not in memory.
    pub(super) retry_at: Timestamp,
    /// The pause that a worker has requested for the group.
    pub(super) throttle: Throttle,
    /// The dead job that blocks this ordered group.
    pub(super) blocked_by: Option<DeadInOrder>,
    /// Whether the store has a [`GroupRecord`] for this group.
    pub(super) is_stored: bool,
    /// The group's current entries in the tables of [`Groups`](super::Groups).
    pub(super) listed: TableEntries,
}

/// A period during which a group starts no jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Throttle {
    /// The end of the period.
    pub(super) until: Mono,
    /// The length of the period in milliseconds. It caps the remaining time if the wall clock is wrong after
    /// a restart.
    pub(super) ms: u64,
}

/// A dead job that blocks its ordered group, and the sequence number that it had in the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeadInOrder {
    pub(super) id: JobId,
    pub(super) seq: u64,
}

/// A copy of a group's keys in the sorted tables, which is needed to remove the entries when the keys change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct TableEntries {
    /// The class of the group's next job.
    pub(super) class: ClassNo,
    /// The group's position in the turn order. `None` if it has no job that may start.
    pub(super) turn: Option<Turn>,
    /// The number of the group's jobs that may start now.
    pub(super) startable: usize,
    /// Whether the group is blocked, and its number of jobs in memory. `None` if it has no jobs in memory.
    pub(super) held: Option<(bool, usize)>,
    /// The time at which the group's limits must be checked again.
    pub(super) alarm: Option<Mono>,
    /// The retry time of the first job of an ordered group. The later jobs wait until then.
    pub(super) retry: Option<Timestamp>,
}

/// Whether a group may start a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Eligibility {
    /// This many jobs may start now.
    Open(usize),
    /// No job may start before this time. With `None`, the group waits for an event such as the end of a job.
    Blocked(Option<Mono>),
    /// No job may start before the first job is retried at this time.
    Retry(Timestamp),
}

impl Eligibility {
    /// Returns the time at which to check the group again, on the monotonic clock or on the wall clock.
    pub(super) fn opens_at(self) -> (Option<Mono>, Option<Timestamp>) {
        match self {
            Eligibility::Open(_) => (None, None),
            Eligibility::Blocked(at) => (at, None),
            Eligibility::Retry(at) => (None, Some(at)),
        }
    }
}

impl Group {
    /// Creates a group without history. `run_ms` is the initial estimate of a job's run time.
    pub(super) fn new(name: Arc<str>, limits: GroupLimits, run_ms: u64, now: Mono) -> Group {
        let mut limiter = Limiter::default();
        limiter.change(now, limits.limits());
        Group { name, limits, limiter, share: UsedTime::new(run_ms), ..Group::default() }
    }

    /// Returns the group's first job in memory.
    pub(super) fn head(&self) -> Option<&WaitingJob> {
        self.ready.first()?.1.first()
    }

    pub(super) fn put(&mut self, priority: i8, seq: u64, entry: WaitingJob) {
        if let JobPosition::Grouped { cohort, .. } = entry.place {
            self.cohort = cohort;
        }
        self.had_needs |= entry.job.needs().next().is_some();
        #[expect(
            clippy::unwrap_or_default,
            reason = "`or_default` of a `LiteMap` builds a value even if one exists"
        )]
        self.ready.entry(Reverse(priority)).or_insert_with(SortedDeque::default).insert(seq, entry);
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

    /// Whether all of the group's jobs have the same cohort (key prefix). `on_disk` is the cohort of its jobs
    /// on disk, if it has any.
    pub(super) fn is_together(&self, on_disk: Option<u32>) -> bool {
        let mut held = self.ready.values().flat_map(SortedDeque::values);
        let is_elsewhere = |entry: &WaitingJob| match entry.place {
            JobPosition::Grouped { cohort, .. } => cohort != self.cohort,
            _ => true,
        };
        let is_active = self.jobs + self.running > 0;
        !is_active || !held.any(is_elsewhere) && on_disk.is_none_or(|cohort| cohort == self.cohort)
    }

    /// Returns the group's last job in memory.
    pub(super) fn tail(&self) -> Option<&WaitingJob> {
        self.ready.last()?.1.last()
    }

    /// Returns the number of jobs in memory with this priority.
    pub(super) fn with_priority(&self, priority: Reverse<i8>) -> usize {
        self.ready.get(&priority).map_or(0, SortedDeque::len)
    }

    /// Decides whether the group may start the first job of its subqueue `part` now, while `running` of its
    /// jobs are running.
    pub(super) fn gate(&self, now: Now, part: Option<&Group>, running: usize) -> Eligibility {
        if self.blocked_by.is_some() {
            return Eligibility::Blocked(None);
        }
        // The first job of an ordered group keeps its position until its retry, and blocks the later jobs.
        if self.limits.in_order {
            let retry_at = part.and_then(Group::head).map_or(self.retry_at, |head| retry_at(&head.job));
            if retry_at > now.wall {
                return Eligibility::Retry(retry_at);
            }
        }
        if self.throttle.until > now.mono {
            return Eligibility::Blocked(Some(self.throttle.until));
        }
        match self.limiter.room(now.mono, running) {
            0 => Eligibility::Blocked(self.limiter.next_start(now.mono)),
            room => Eligibility::Open(room),
        }
    }

    /// Returns the record to store for the group, or `None` if it has no state that must survive a restart.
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

    /// Returns the time from which the group can be dropped. `None` while it has jobs in memory or running,
    /// or a dead job blocks it.
    pub(super) fn drop_at(&self, now: Now) -> Option<Timestamp> {
        let is_idle = self.jobs == 0 && self.running == 0 && self.blocked_by.is_none();
        is_idle.then(|| self.limiter.idle_at(now).max(self.retry_at).max(self.throttled_until(now)))
    }

    /// Returns the wall-clock time at which throttling ends, or the current time if the group is not
    /// throttled.
    pub(super) fn throttled_until(&self, now: Now) -> Timestamp {
        now.wall.plus_ms(self.throttle.until.0.saturating_sub(now.mono.0))
    }

    pub(super) fn weight(&self) -> u32 {
        self.limits.weight.unwrap_or(1)
    }
}

/// Returns the retry time of a job that failed, was snoozed or may have been postponed. For other jobs it
/// returns 0, so that they stay ready if the clock is set back.
pub(crate) fn retry_at(job: &Job) -> Timestamp {
    let last = job.past.as_ref().and_then(|past| past.history.last());
    let waits =
        last.is_some_and(|last| matches!(last.outcome, AttemptOutcome::Failed | AttemptOutcome::Snoozed));
    if waits || is_suspect(job) { job.run_at } else { Timestamp(0) }
}

/// Returns the priority, group and sequence number of a grouped job.
pub(super) fn place_of(entry: &WaitingJob) -> (i8, u64, u64) {
    match entry.place {
        JobPosition::Grouped { priority, group, seq, .. } => (priority, group, seq),
        _ => unreachable!("the position of a grouped job must be `Grouped`"),
    }
}
