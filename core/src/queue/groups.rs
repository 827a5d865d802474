//! Ready jobs that belong to groups: whose turn it is, and which of them are in memory.
//!
//! The jobs of one group with one priority stand side by side in the store, in order of arrival: a lane. The head of a lane may be in memory, its
//! tail rests. Of a tail only its length and where it begins are known here, so that a million groups fit into memory.
//!
//! Groups take [turns] by working time. A group that may not start anything has no turn, so it costs nothing until its gate opens.
//!
//! Jobs that need labels, whose kind has limits, or that were set aside for their kind form a separate [part](mod@parts) of their group. A part
//! shares the limits and the working time of the group, and does not block its other jobs. Such jobs are kept here even without a group.

mod classes;
mod group;
mod kinds;
mod loads;
mod parts;
mod rules;
mod turns;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(super) use self::classes::ClassNo;
use self::classes::{Classes, PLAIN};
use self::group::{Gate, Group, Listed, place_of};
use self::loads::Tail;
use self::parts::{Owners, group_of_part, is_named, parts};
use self::rules::Rules;
pub(super) use self::rules::StartState;
use self::turns::{Clock, RUN_MS_MAX, RateBound, Turn};
use super::abilities::Abilities;
use super::effect::Ticket;
use super::machine::Window;
use super::window::WaitingJob;
use crate::job::Job;
use crate::limits;
use crate::store::keys::{self, GROUP_PART, GroupNo, JobPosition};
use crate::time::{Mono, Now, Timestamp};

/// The lane of a group with a priority.
type Lane = (GroupNo, Reverse<i8>);

/// In a group with more parts than this, a change of one part updates the others only if it opens or shuts the group's gate. Their turns may
/// then be out of date until they next start a job, but the time per job does not grow with their number.
const PARTS_REVIEWED_MAX: usize = 16;

/// An entry that goes and the one that comes, where they differ or the group `moves` to another table.
fn changed<T: Copy + PartialEq>(before: Option<T>, now: Option<T>, moves: bool) -> (Option<T>, Option<T>) {
    if moves || before != now { (before, now) } else { (None, None) }
}

/// The next job of a group.
#[derive(Debug, Clone, Copy)]
pub(super) struct NextOfGroup {
    pub(super) place: JobPosition,
    pub(super) priority: i8,
    turn: u64,
}

/// The groups of a queue with ready or running jobs.
#[derive(Debug, Default)]
pub(super) struct Groups {
    bound: Window,
    now: Now,
    rules: Rules,
    groups: BTreeMap<GroupNo, Group>,
    /// What rests.
    tails: BTreeMap<Lane, Tail>,
    /// For each set of required labels and kind: the order of the groups and the pending reads.
    pub(super) classes: Classes,
    owners: Owners,
    /// When to look at a group again.
    alarms: BTreeSet<(Mono, GroupNo)>,
    /// Ordered groups that wait for the retry of their first job.
    retries: BTreeSet<(Timestamp, GroupNo)>,
    loading: bool,
    /// How many groups have joined beside jobs on disk since the window last had room for a read.
    joined_since_room: usize,
    /// Until then the jobs of the last load make no room for others.
    stays_until: Mono,
    /// The group whose jobs of a load are being put into memory. It is [looked at](Groups::review) when all are there.
    arriving: Option<GroupNo>,
    /// The class that was read from last.
    last_class: classes::ClassNo,
    /// The first sequence number of each batch that is not durable: what stands there or behind may be missing in the store.
    unseen: VecDeque<(Ticket, u64)>,
    /// The state of the turns, by priority.
    clocks: BTreeMap<i8, Clock>,
    rate_bound: RateBound,
    /// The turns of groups that were forgotten lately: one whose next job comes at once must not begin anew.
    past_turns: BTreeMap<GroupNo, u64>,
    /// The same groups, the earliest first.
    past: VecDeque<(GroupNo, u64)>,
    /// How long jobs of this queue run, in milliseconds.
    run_ms: u64,
    /// Jobs in memory, and their bytes.
    jobs: usize,
    bytes: usize,
    /// Jobs that rest.
    resting: u64,
    /// Groups with such jobs.
    groups_at_rest: usize,
    /// Where payloads name the group.
    pub(super) group_by: Option<String>,
    /// Kinds whose rates are to be written down.
    dirty_kinds: BTreeSet<String>,
    /// Groups whose states are to be written down.
    dirty: BTreeSet<GroupNo>,
}

impl Groups {
    pub(super) fn new(bound: Window) -> Groups {
        Groups { bound, run_ms: 1, ..Groups::default() }
    }

    /// Whether no job of a group is ready or runs, and no kind has limits.
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.tails.is_empty() && self.classes.kinds.is_empty()
    }

    /// Whether a ready job belongs here: it has a group, or not every worker may start it at any time.
    #[inline]
    pub(super) fn takes(&self, job: &Job) -> bool {
        (job.options.is_some() || !self.classes.kinds.is_empty())
            && (job.group().is_some() || self.classes.is_special(job))
    }

    /// Time has passed: groups whose gates have opened take part again.
    pub(super) fn set_now(&mut self, now: Now) {
        self.now = now;
        while let Some((at, no)) = self.alarms.first().copied()
            && at <= now.mono
        {
            self.review(no);
        }
        while let Some((at, no)) = self.retries.first().copied()
            && at <= now.wall
        {
            self.review(no);
        }
    }

    /// When the first job of an ordered group is retried next.
    pub(super) fn next_retry(&self) -> Option<Timestamp> {
        self.retries.first().map(|(at, _)| *at)
    }

    /// When a gate opens next, a group can be forgotten, or jobs make room for others.
    pub(super) fn next_alarm(&self) -> Option<Mono> {
        let of_groups = self.alarms.first().map(|(at, _)| *at);
        [of_groups, self.classes.next_start(self.now), self.makes_room_at()].into_iter().flatten().min()
    }

    /// Whether there is room for one more group.
    pub(super) fn has_room(&self) -> bool {
        self.tails.len().max(self.groups.len()) < limits::GROUPS_MAX
    }

    /// The cohort of a group's jobs. All have the same, or they would not be found together.
    fn cohort(&self, no: GroupNo, seq: u64) -> u32 {
        let at_work = self.groups.get(&no).filter(|part| part.jobs + part.running > 0);
        let known = at_work.map(|part| part.cohort).or_else(|| self.cohort_at_rest(no));
        known.unwrap_or_else(|| keys::cohort(seq))
    }

    /// The job that goes first of the group with the most jobs in memory.
    pub(super) fn first_of_most(&self) -> Option<JobPosition> {
        self.groups.get(&self.classes.largest()?)?.head().map(|entry| entry.place)
    }

    /// Whether this job keeps its place when it is put off, because those of its group run one after the other.
    pub(super) fn keeps_place(&self, place: JobPosition, job: &Job) -> bool {
        let group = job.group().filter(|_| matches!(place, JobPosition::Grouped { .. }));
        group.is_some_and(|group| self.rules.of(group).in_order)
    }

    /// The next job for this worker. Without a worker, the next job whatever it needs.
    #[inline]
    pub(super) fn next(&self, worker: Option<&Abilities>) -> Option<NextOfGroup> {
        if self.jobs == 0 { None } else { self.next_turn(worker) }
    }

    fn next_turn(&self, worker: Option<&Abilities>) -> Option<NextOfGroup> {
        let turn = self.classes.first(worker, self.now)?;
        let place = self.groups.get(&turn.group)?.head()?.place;
        Some(NextOfGroup { place, priority: turn.priority.0, turn: turn.time })
    }

    /// The priority of the first job that needs nothing and may start.
    pub(super) fn first_priority(&self) -> Option<i8> {
        self.classes.first_plain().map(|turn| turn.priority.0)
    }

    /// Whether a job without a group goes before this one of the same priority.
    pub(super) fn others_first(&self, next: &NextOfGroup) -> bool {
        self.clocks.get(&next.priority).is_none_or(|clock| clock.others.time <= next.turn)
    }

    /// Puts a job into memory.
    pub(super) fn put(&mut self, entry: WaitingJob) {
        let (priority, no, seq) = place_of(&entry);
        self.jobs += 1;
        self.bytes += entry.job.weight();
        self.group_of(no, &entry.job).put(priority, seq, entry);
        if self.arriving != Some(no) {
            self.review(no);
        }
    }

    /// The part of a group to which a job belongs. The group itself is there as long.
    fn group_of(&mut self, no: GroupNo, job: &Job) -> &mut Group {
        let group = group_of_part(no);
        if group != no {
            self.part_of(group, job);
        }
        self.claim(no, job);
        self.part_of(no, job)
    }

    fn part_of(&mut self, no: GroupNo, job: &Job) -> &mut Group {
        let (rules, run_ms, now) = (&self.rules, self.run_ms, self.now.mono);
        let past_turns = &mut self.past_turns;
        self.groups.entry(no).or_insert_with(|| {
            let name = job.group().unwrap_or_default();
            let mut group = Group::new(name.into(), rules.of(name), run_ms, now);
            group.share.time = past_turns.remove(&no).unwrap_or(0);
            group
        })
    }

    fn forget(&mut self, no: GroupNo) {
        let Some(group) = self.groups.remove(&no) else { return };
        if group.is_stored {
            self.dirty.insert(no);
        }
        self.release(no);
        if group_of_part(no) != no {
            return;
        }
        self.past_turns.insert(no, group.share.time);
        self.past.push_back((no, group.share.time));
        if self.past.len() > self.bound.jobs
            && let Some((earliest, turn)) = self.past.pop_front()
            && self.past_turns.get(&earliest) == Some(&turn)
        {
            self.past_turns.remove(&earliest);
        }
    }

    /// Takes a job out of memory.
    pub(super) fn take(&mut self, place: JobPosition) -> Option<WaitingJob> {
        let entry = self.pull(place)?;
        self.not_started(place);
        Some(entry)
    }

    /// Takes a job out of memory that [starts](Groups::started), or [does not](Groups::not_started).
    pub(super) fn pull(&mut self, place: JobPosition) -> Option<WaitingJob> {
        let JobPosition::Grouped { priority, group, seq, .. } = place else { return None };
        let entry = self.groups.get_mut(&group)?.take(priority, seq)?;
        self.jobs -= 1;
        self.bytes -= entry.job.weight();
        Some(entry)
    }

    /// A job that was pulled ends without having started.
    pub(super) fn not_started(&mut self, place: JobPosition) {
        if let JobPosition::Grouped { group, .. } = place {
            self.review(group);
        }
    }

    /// A job in memory.
    pub(super) fn get(&self, place: JobPosition) -> Option<&WaitingJob> {
        let JobPosition::Grouped { priority, group, seq, .. } = place else { return None };
        self.groups.get(&group)?.ready.get(&Reverse(priority))?.get(&seq)
    }

    /// A job starts.
    pub(super) fn started(&mut self, place: JobPosition, job: &Job) {
        self.kind_started(&job.kind);
        let JobPosition::Grouped { priority, group: no, .. } = place else {
            return self.charge_start(None, job.priority);
        };
        let (now, group) = (self.now, group_of_part(no));
        let part = self.group_of(no, job);
        part.running += 1;
        self.charge_start(Some(no), priority);
        if self.groups.get_mut(&group).is_some_and(|group| group.limiter.take(now, 1)) {
            self.dirty.insert(group);
        }
        self.review(no);
    }

    /// A job of before a restart still runs.
    pub(super) fn still_runs(&mut self, place: JobPosition, job: &Job) {
        if let Some(kind) = self.classes.kinds.get_mut(&job.kind) {
            kind.running += 1;
        }
        if let JobPosition::Grouped { cohort, group: no, .. } = place {
            let group = self.group_of(no, job);
            group.cohort = cohort;
            group.running += 1;
            self.part_of(group_of_part(no), job).share.running += 1;
            self.review(no);
        }
    }

    /// A job that ran since `started_at` does so no longer.
    pub(super) fn ended(&mut self, place: JobPosition, job: &Job, started_at: Timestamp) {
        if let Some(kind) = self.classes.kinds.get_mut(&job.kind) {
            kind.running = kind.running.saturating_sub(1);
        }
        let ran_ms = self.now.wall.since_ms(started_at).min(RUN_MS_MAX);
        let JobPosition::Grouped { priority, group: no, .. } = place else {
            return self.charge_end(None, job.priority, ran_ms);
        };
        if let Some(part) = self.groups.get_mut(&no) {
            part.running = part.running.saturating_sub(1);
            self.charge_end(Some(no), priority, ran_ms);
            self.review(no);
        }
    }

    /// Whether a group may start a job of this part.
    fn gate(&self, no: GroupNo) -> Gate {
        let Some(group) = self.groups.get(&group_of_part(no)) else { return Gate::Open(usize::MAX) };
        let part = if group_of_part(no) == no { Some(group) } else { self.groups.get(&no) };
        group.gate(self.now, part.and_then(Group::head), group.share.running)
    }

    /// Updates the tables after anything about a part of a group has changed, and forgets the group when there is nothing to remember.
    fn review(&mut self, no: GroupNo) {
        let (group, mut upto) = parts(no).into_inner();
        if self.has_many_parts(no) && !self.has_gate_changed(group) {
            if no != group {
                self.review_part(no);
            }
            let is_open = self.review_part(group);
            self.review_tails(no..=no, is_open);
            return self.review_tails(group..=group, is_open);
        }
        let mut is_open = true;
        // The group itself comes last: its parts need it.
        while let Some(part) = self.groups.range(group..=upto).next_back().map(|(no, _)| *no) {
            is_open = self.review_part(part);
            if part == group {
                break;
            }
            upto = part - 1;
        }
        self.review_tails(parts(no), is_open);
    }

    fn has_many_parts(&self, no: GroupNo) -> bool {
        let reserved = &self.owners.of_part;
        reserved.len() > PARTS_REVIEWED_MAX && reserved.range(parts(no)).nth(PARTS_REVIEWED_MAX).is_some()
    }

    /// Whether the gate of a group has opened or shut since its last review.
    fn has_gate_changed(&self, group: GroupNo) -> bool {
        self.groups.get(&group).is_some_and(|known| known.was_shut == self.may_start(group))
    }

    /// Tells whether the group may start a job of this part.
    fn review_part(&mut self, no: GroupNo) -> bool {
        let gate = self.gate(no);
        let is_open = matches!(gate, Gate::Open(_));
        let Some(group) = self.groups.get_mut(&no) else { return is_open };
        group.was_shut = !is_open;
        let Some(group) = self.groups.get(&no) else { return is_open };
        let before = group.listed;
        let is_behind = self.is_behind_resting(no, group);
        let (alarm, retry) = gate.opens_at();
        let listed = if let Some(forget_at) = group.forget_at(self.now) {
            let is_group = group_of_part(no) == no;
            let has_parts = is_group && self.groups.range(parts(no)).nth(1).is_some();
            let may_forget = !is_group || !has_parts && (is_open || !self.has_tail(no));
            if may_forget && forget_at <= self.now.wall {
                self.list(no, Listed::default());
                self.forget(no);
                return is_open;
            }
            let forget_at = self.now.mono.plus_ms(forget_at.since_ms(self.now.wall));
            let later = retry.is_none() && forget_at > self.now.mono;
            Listed { alarm: alarm.or(later.then_some(forget_at)), retry, ..Listed::default() }
        } else if let Some(head) = group.head() {
            let ((priority, _, seq), jobs) = (place_of(head), group.jobs);
            let (priority, job) = (Reverse(priority), Arc::clone(&head.job));
            // The first lane of a group that is no longer ordered has jobs of several kinds.
            let lists_kind = group.lists_kind && (group.limits.in_order || no & GROUP_PART != 0);
            let class = self.class_of_head(no, &job, lists_kind);
            match gate {
                Gate::Open(room) if !is_behind => {
                    if before.turn.is_none_or(|before| before.priority != priority) {
                        self.join(no, class, priority);
                    }
                    let time = self.groups.get(&group_of_part(no)).map_or(0, |group| group.share.time);
                    let turn = Some(Turn { priority, time, seq, group: no });
                    let held = Some((false, jobs));
                    Listed { class, turn, startable: room.min(jobs), held, ..Listed::default() }
                }
                _ => Listed { class, held: Some((true, jobs)), alarm, retry, ..Listed::default() },
            }
        } else {
            Listed { alarm, retry, ..Listed::default() }
        };
        self.list(no, listed);
        is_open
    }

    /// Updates the tables after the limits of a kind have changed.
    fn review_all(&mut self) {
        self.classes.reindex_all();
        let all = self.groups.keys().copied().collect::<Vec<_>>();
        all.into_iter().rev().for_each(|no| self.review(no));
    }

    /// Changes the entries of a group in the tables.
    fn list(&mut self, no: GroupNo, listed: Listed) {
        let Some(group) = self.groups.get_mut(&no) else { return };
        let before = std::mem::replace(&mut group.listed, listed);
        let moves = before.class != listed.class;
        let turn = changed(before.turn, listed.turn, moves);
        let held = changed(before.held, listed.held, moves);
        if let Some(class) = self.classes.get_mut(before.class) {
            class.startable -= before.startable;
            turn.0.map(|turn| class.turns.remove(&turn));
            held.0.map(|(is_shut, jobs)| class.held.remove(&(is_shut, jobs, no)));
        }
        if let Some(class) = self.classes.get_mut(listed.class) {
            class.startable += listed.startable;
            class.turns.extend(turn.1);
            held.1.map(|(is_shut, jobs)| class.held.insert((is_shut, jobs, no)));
        }
        self.classes.reindex(listed.class);
        if moves {
            self.classes.reindex(before.class);
        }
        let alarm = changed(before.alarm, listed.alarm, false);
        alarm.0.map(|at| self.alarms.remove(&(at, no)));
        alarm.1.map(|at| self.alarms.insert((at, no)));
        let retry = changed(before.retry, listed.retry, false);
        retry.0.map(|at| self.retries.remove(&(at, no)));
        retry.1.map(|at| self.retries.insert((at, no)));
    }

    /// Jobs in memory, and their bytes.
    pub(super) fn held(&self) -> (usize, usize) {
        (self.jobs, self.bytes)
    }

    /// Jobs in memory that any worker may start.
    pub(super) fn startable(&self) -> usize {
        self.classes.get(PLAIN).map_or(0, |class| class.startable)
    }

    /// Jobs that rest.
    pub(super) fn resting(&self) -> u64 {
        self.resting
    }

    /// When the job that waits longest of those in memory became ready.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        let heads = self.classes.held().filter_map(|no| self.groups.get(&no)?.head());
        heads.map(|head| head.job.run_at).min()
    }

    /// Every job in memory.
    pub(super) fn entries(&self) -> impl Iterator<Item = &WaitingJob> {
        self.groups.values().flat_map(|group| group.ready.values().flat_map(BTreeMap::values))
    }

    /// Checks the tables against each other; `running` says how many jobs of a group run.
    pub(super) fn check(&self, running: &BTreeMap<GroupNo, usize>) -> Result<(), &'static str> {
        let jobs = self.groups.values().map(|group| group.jobs).sum::<usize>();
        let counted = self.entries().count();
        if jobs != self.jobs || counted != jobs {
            return Err("the groups have lost count of their jobs in memory");
        }
        if self.tails.values().map(|tail| u64::from(tail.jobs)).sum::<u64>() != self.resting {
            return Err("the groups have lost count of their jobs at rest");
        }
        if self.groups.iter().any(|(no, group)| group.running != running.get(no).copied().unwrap_or(0)) {
            return Err("a group has lost count of what runs");
        }
        if running.keys().any(|no| !self.groups.contains_key(no)) {
            return Err("a group with running jobs is forgotten");
        }
        let listed = self.groups.values().map(|group| &group.listed);
        let listed = |is: fn(&Listed) -> bool| listed.clone().filter(|listed| is(listed)).count();
        let at_rest = self.tails.keys().map(|(no, _)| group_of_part(*no)).filter(|no| is_named(*no));
        if at_rest.collect::<BTreeSet<_>>().len() != self.groups_at_rest {
            return Err("the groups have lost count of those with jobs at rest");
        }
        let count =
            |count: fn(&classes::Class) -> usize| self.classes.iter().map(|(_, class)| count(class)).sum();
        let turns: usize = count(|class| class.turns.len());
        let held: usize = count(|class| class.held.len());
        let tables = [turns, held, self.alarms.len(), self.retries.len()];
        let entries = [
            listed(|listed| listed.turn.is_some()),
            listed(|listed| listed.held.is_some()),
            listed(|listed| listed.alarm.is_some()),
            listed(|listed| listed.retry.is_some()),
        ];
        if tables != entries {
            return Err("a group stands in a table that it does not know of");
        }
        let mut wanted = self.classes.iter().flat_map(|(_, class)| &class.wanted);
        if wanted.any(|(priority, _, no)| !self.tails.contains_key(&(*no, *priority))) {
            return Err("a lane without jobs at rest is to be read");
        }
        if self.groups.iter().any(|(no, part)| !part.is_together(self.cohort_at_rest(*no))) {
            return Err("jobs of a group are in two cohorts");
        }
        if count(|class| class.tails) != self.tails.len() {
            return Err("the classes have lost count of the lanes with jobs at rest");
        }
        if !self.classes.is_indexed() {
            return Err("an index of the classes is out of date");
        }
        if count(|class| class.parts) != self.owners.of_part.len()
            || self.owners.of_part.keys().any(|no| !self.is_in_use(*no))
        {
            return Err("a part without jobs is reserved");
        }
        if self.groups.values().map(|group| group.share.running).sum::<usize>()
            != running.values().sum::<usize>()
        {
            return Err("a group has lost count of the running jobs of its parts");
        }
        Ok(())
    }
}
