//! Decides the order in which groups start jobs, using start-time fair queueing.
//!
//! Each group has a virtual time, which grows by the run time of its jobs (its working time) divided by its
//! weight. The group with the lowest virtual time goes next, and ties are broken by the arrival of each
//! group's first job. When an idle group becomes active, it gets a virtual time just below that of the last
//! group to start a job, so it goes next. After [`PASSES_MAX`] groups have become active in this way, further
//! ones are placed after the next waiting group, so that they cannot starve the groups that are already
//! active.
//!
//! When a rate limit is the bottleneck and workers are idle, groups compete for starts instead of working
//! time. Each start is then charged a fixed cost, however long the job runs.

use std::cmp::Reverse;

use super::classes::ClassNo;
use super::{Groups, group_of_part};
use crate::store::keys::GroupNo;
use crate::time::Mono;

/// The virtual time that one millisecond of work costs at weight 1.
const UNIT: u64 = 1_000;
/// The maximum run time that is charged for one job. The cap protects against a clock that was set forward
/// during the run.
pub(super) const RUN_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// How many newly active groups may overtake the next waiting group.
const PASSES_MAX: u32 = 8;
/// The fixed cost that a group is charged for each job start while a rate limit is the bottleneck, in
/// milliseconds of worker time.
const START_MS: u64 = 100;
/// How long a rate limit still counts as the bottleneck after it has allowed a start, in milliseconds. This
/// covers the time that the worker needs for its next fetch.
const RATE_BOUND_MS: u64 = 500;
/// After this many consecutive job starts under a rate limit, the worker time that a group used earlier is no
/// longer charged to it.
const RATE_BOUND_STARTS: u32 = 8;

/// The position of a group among the groups that can start a job. The smallest value goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    pub(super) priority: Reverse<i8>,
    /// The virtual time of the group.
    pub(super) time: u64,
    /// The sequence number of the group's first job.
    pub(super) seq: u64,
    pub(super) group: GroupNo,
}

impl Turn {
    pub(super) const FIRST: Turn = Turn::first_at(Reverse(i8::MAX), 0);

    const fn first_at(priority: Reverse<i8>, time: u64) -> Turn {
        Turn { priority, time, seq: 0, group: 0 }
    }
}

/// The worker time that a group has used, or that all jobs without a group have used together.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UsedTime {
    /// The virtual time.
    pub(super) time: u64,
    /// The number of running jobs in all subqueues of the group.
    pub(super) running: usize,
    /// The estimated cost of the running jobs, which is already included in `time`. It is corrected when they
    /// end.
    prepaid: u64,
    /// The average duration of a job, in milliseconds.
    run_ms: u64,
}

fn cost(run_ms: u64, weight: u32) -> u64 {
    run_ms.max(1).saturating_mul(UNIT) / u64::from(weight.max(1))
}

impl UsedTime {
    /// Creates the state for a group whose jobs are expected to run for `run_ms`.
    pub(super) fn new(run_ms: u64) -> UsedTime {
        UsedTime { run_ms, ..UsedTime::default() }
    }

    fn start(&mut self, weight: u32, joins_at: u64, by_starts: bool) {
        let cost = cost(if by_starts { START_MS } else { self.run_ms }, weight);
        // Raise the group's virtual time to at least that of the shared clock, so that the group cannot save
        // up an extra share while no worker can run its jobs.
        self.time = self.time.saturating_add(cost).max(joins_at.saturating_add(1));
        self.prepaid = self.prepaid.saturating_add(cost);
        self.running += 1;
    }

    fn end(&mut self, weight: u32, ran_ms: u64, by_starts: bool) {
        self.run_ms = moving_average(self.run_ms, ran_ms);
        let Some(prepaid) = self.prepaid.checked_div(self.running as u64) else { return };
        self.prepaid -= prepaid;
        self.running -= 1;
        if !by_starts {
            self.time = self.time.saturating_add(cost(ran_ms, weight)).saturating_sub(prepaid);
        }
    }
}

/// The fair-queueing state that all groups of one priority share.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Clock {
    /// The virtual time that an idle group gets when it becomes active. It never decreases.
    joins_at: u64,
    /// The number of groups that have become active while `joins_at` had its current value.
    joined: u32,
    /// The worker time used by the jobs without a group. For fair queueing, these jobs count as one more
    /// group.
    pub(super) others: UsedTime,
}

impl Clock {
    fn advance(&mut self, time: u64) {
        if time > self.joins_at {
            (self.joins_at, self.joined) = (time, 0);
        }
    }
}

/// Tracks whether a rate limit is the bottleneck of the queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RateBound {
    until: Mono,
    /// The number of consecutive job starts during which a rate limit was the bottleneck.
    starts: u32,
}

impl Groups {
    /// Records whether a rate limit keeps a waiting worker from starting a job. If the queue's own rate limit
    /// is exhausted, `queue_rate` is the time at which it allows the next start.
    pub(crate) fn record_rate_waits(&mut self, queue_rate: Option<Mono>) {
        if let Some(at) = queue_rate.or_else(|| self.classes.next_awaited_start(self.now)) {
            self.rate_bound.until = at.plus_ms(RATE_BOUND_MS);
        }
    }

    fn is_rate_bound(&self) -> bool {
        self.now.mono < self.rate_bound.until
    }

    /// Sets the virtual time of a group that becomes active at this priority. `class` is the class of its
    /// first job.
    pub(super) fn join(&mut self, no: GroupNo, class: ClassNo, priority: Reverse<i8>) {
        let Some(group) = self.groups.get_mut(group_of_part(no)) else { return };
        let clock = self.clocks.entry(priority.0).or_default();
        if group.share.time <= clock.joins_at {
            if clock.joined >= PASSES_MAX {
                let after = Turn::first_at(priority, clock.joins_at.saturating_add(1));
                let next = self.classes.first_from(class, after).filter(|turn| turn.priority == priority);
                let others = Some(clock.others.time).filter(|time| *time > clock.joins_at);
                clock.advance(next.map(|turn| turn.time).into_iter().chain(others).min().unwrap_or(0));
            }
            clock.joined = clock.joined.saturating_add(1);
            self.joined_since_room += usize::from(!self.tails.is_empty());
        }
        // Let the group's virtual time exceed the shared clock by at most the cost of one job. This limits
        // the wait of a group that has just run a job.
        let latest = clock.joins_at.saturating_add(1 + cost(group.share.run_ms, group.weight()));
        group.share.time = group.share.time.clamp(clock.joins_at, latest);
    }

    /// Charges the start of a job to the subqueue `part` of a group, or to the jobs without a group if `part`
    /// is `None`.
    pub(super) fn charge_start(&mut self, part: Option<GroupNo>, priority: i8) {
        let by_starts = self.is_rate_bound();
        self.rate_bound.starts = if by_starts { self.rate_bound.starts.saturating_add(1) } else { 0 };
        let clock = self.clocks.entry(priority).or_default();
        let listed = part.and_then(|no| self.groups.get(no)).map(|part| part.listed);
        let time = listed.map_or(clock.others.time, |listed| listed.turn.map_or(0, |turn| turn.time));
        clock.advance(time.saturating_sub(1));
        if self.rate_bound.starts >= RATE_BOUND_STARTS {
            let class = listed.and_then(|listed| self.classes.get(listed.class));
            let upto = Turn { seq: u64::MAX, ..Turn::first_at(Reverse(priority), u64::MAX) };
            let last = class.and_then(|class| class.turns.range(..upto).next_back().copied());
            let last = last.into_iter().chain(self.classes.last()).filter(|turn| turn.priority.0 == priority);
            let latest = last.map(|turn| turn.time).fold(clock.others.time, u64::max);
            clock.advance(latest.saturating_sub(2 * cost(START_MS, 1)));
        }
        match part.and_then(|no| self.groups.get_mut(group_of_part(no))) {
            Some(group) => {
                let weight = group.weight();
                group.share.start(weight, clock.joins_at, by_starts);
            }
            None => clock.others.start(1, clock.joins_at, by_starts),
        }
    }

    /// Replaces the estimated cost of a job with its actual run time.
    pub(super) fn charge_end(&mut self, part: Option<GroupNo>, priority: i8, ran_ms: u64) {
        self.run_ms = moving_average(self.run_ms, ran_ms);
        let by_starts = self.is_rate_bound();
        match part.and_then(|no| self.groups.get_mut(group_of_part(no))) {
            Some(group) => {
                let weight = group.weight();
                group.share.end(weight, ran_ms, by_starts);
            }
            None => self.clocks.entry(priority).or_default().others.end(1, ran_ms, by_starts),
        }
    }
}

/// An exponentially weighted average.
fn moving_average(average: u64, value: u64) -> u64 {
    ((average.saturating_mul(7).saturating_add(value)) / 8).max(1)
}
