//! Schedules the ready jobs that belong to groups, and decides which of them are in memory.
//!
//! A lane holds the jobs of one group with one priority. They are adjacent in the store, in order of arrival.
//! The head of a lane may be in memory, while its tail is only in the store. Memory holds just the length and
//! start of each tail, so a queue can have a million groups.
//!
//! Groups take [turns], and the group whose jobs have used the least worker time (its working time) goes
//! next. A group that is blocked by its limits is removed from the turn order, so it causes no scheduling
//! work until it can start a job again.
//!
//! Some jobs of a group are queued separately, in a subqueue called a [part](mod@parts): jobs that need
//! labels, jobs whose kind has limits, and jobs that a worker had no handler for. A part shares the limits
//! and the working time of its group, and does not block the group's other jobs. This module manages such
//! jobs even if they have no group.

mod classes;
mod demand;
mod group;
mod kinds;
mod loads;
mod pace;
mod parts;
mod rules;
mod table;
mod turns;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(super) use self::classes::{ClassNo, Classes};
use litemap::LiteMap;

use self::classes::PLAIN;
pub(super) use self::group::retry_at;
use self::group::{Eligibility, Group, TableEntries, place_of};
pub(super) use self::loads::LaneLoad;
use self::loads::Tail;
use self::pace::Pace;
use self::parts::{Owners, group_of_part, is_named, parts};
use self::rules::Rules;
pub(crate) use self::rules::validate_pattern;
pub(super) use self::rules::{StartState, check_pattern};
use self::table::GroupTable;
use self::turns::{Clock, RUN_MS_MAX, RateBound, Turn};
use super::effect::Ticket;
use super::machine::Window;
use super::running::abilities::Abilities;
use super::waiting::sorted_deque::SortedDeque;
use super::waiting::window::WaitingJob;
use crate::job::Job;
use crate::limits;
use crate::store::keys::{self, GROUP_PART, GroupNo, JobPosition};
use crate::time::{Mono, Now, Timestamp};

/// Identifies a lane: the jobs of one group with one priority.
type Lane = (GroupNo, Reverse<i8>);

/// The maximum number of parts (subqueues) of a group that are all rescheduled whenever one of them changes.
/// In a larger group, the other parts are rescheduled only when the group becomes blocked or unblocked. Their
/// positions in the turn order may then be stale until they next start a job, but the cost per job stays
/// constant.
const PARTS_REVIEWED_MAX: usize = 16;

/// Compares a group's old and new table entries, and returns the entry to remove and the entry to insert.
/// Both are `None` if the entry is unchanged and the group stays in its class.
fn changed<T: Copy + PartialEq>(before: Option<T>, now: Option<T>, moves: bool) -> (Option<T>, Option<T>) {
    if moves || before != now { (before, now) } else { (None, None) }
}

/// The next job of a group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NextOfGroup {
    pub(super) place: JobPosition,
    pub(super) priority: i8,
    turn: u64,
}

/// A queue's job groups that have ready or running jobs.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    bound: Window,
    now: Now,
    rules: Rules,
    groups: GroupTable,
    /// The jobs of each lane that are only in the store.
    tails: BTreeMap<Lane, Tail>,
    /// The turn order and the pending loads of the groups, indexed by the labels and kind that their jobs
    /// need.
    pub(super) classes: Classes,
    owners: Owners,
    /// The times at which groups must be checked again, for example because a rate limit will then allow a
    /// start.
    alarms: BTreeSet<(Mono, GroupNo)>,
    /// Ordered groups that wait for the retry of their first job.
    retries: BTreeSet<(Timestamp, GroupNo)>,
    loading: bool,
    /// The number of newly active groups that have overtaken groups whose jobs are on disk. The count is
    /// reset when memory has room to load more jobs.
    joined_since_room: usize,
    /// The jobs that were most recently read from disk stay in memory until this time, even if other jobs
    /// need the space.
    stays_until: Mono,
    /// The group whose loaded jobs are being inserted. Its [`Groups::review`] call is postponed until all of
    /// these jobs are in memory.
    arriving: Option<GroupNo>,
    /// The class whose jobs were loaded last, for round-robin loading.
    last_class: classes::ClassNo,
    /// The first sequence number of each batch that is not durable yet. A scan may miss jobs from that number
    /// on.
    unseen: VecDeque<(Ticket, u64)>,
    /// The fair-queueing clock of each priority.
    clocks: LiteMap<i8, Clock>,
    rate_bound: RateBound,
    pace: Pace,
    /// The fair-queueing times of groups that were recently dropped from memory. If such a group gets another
    /// job soon, its earlier working time still counts.
    past_turns: BTreeMap<GroupNo, u64>,
    /// The entries of `past_turns`, oldest first.
    past: VecDeque<(GroupNo, u64)>,
    /// The average run time of this queue's jobs, in milliseconds.
    run_ms: u64,
    /// The number of jobs in memory. `bytes` is their size.
    jobs: usize,
    bytes: usize,
    /// The number of jobs that are only in the store.
    stored: u64,
    /// The number of groups that have jobs which are only in the store.
    groups_on_disk: usize,
    /// The path of the payload field from which new jobs take their group.
    pub(super) group_by: Option<String>,
    /// The job kinds whose rate limiter state has changed and must be written to the store.
    dirty_kinds: BTreeSet<String>,
    /// Since when the jobs have waited in each group that a dead job blocks.
    pub(super) blocked_since: BTreeMap<GroupNo, Timestamp>,
    /// The groups whose state has changed and must be written.
    dirty: BTreeSet<GroupNo>,
}

impl Groups {
    pub(super) fn new(bound: Window, seed: u64) -> Groups {
        Groups { bound, groups: GroupTable::new(seed), run_ms: 1, ..Groups::default() }
    }

    /// Whether no group has ready or running jobs, and no kind has limits.
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.tails.is_empty() && self.classes.kinds.is_empty()
    }

    /// Whether this module manages a ready job, because the job has a group, needs labels, or its kind has
    /// limits.
    #[inline]
    pub(super) fn takes(&self, job: &Job) -> bool {
        (job.options.is_some() || !self.classes.kinds.is_empty())
            && (job.group().is_some() || self.classes.is_special(job))
    }

    /// Sets the current time, and reschedules the groups that were waiting for it.
    pub(super) fn set_now(&mut self, now: Now) {
        self.now = now;
        self.pace.set_now(now.mono);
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

    /// Returns the earliest time at which the first job of an ordered group is retried.
    pub(super) fn next_retry(&self) -> Option<Timestamp> {
        self.retries.first().map(|(at, _)| *at)
    }

    /// Returns the next time at which a limit allows a start, an idle group can be dropped, or loaded jobs
    /// may be evicted.
    pub(super) fn next_alarm(&self) -> Option<Mono> {
        let of_groups = self.alarms.first().map(|(at, _)| *at);
        [of_groups, self.classes.next_start(self.now), self.makes_room_at()].into_iter().flatten().min()
    }

    /// Whether there is room for one more group.
    pub(super) fn has_room(&self) -> bool {
        self.tails.len().max(self.groups.len()) < limits::GROUPS_MAX
    }

    /// Returns the cohort (a key prefix in the store) for a new job of a group. All jobs of a group must have
    /// the same cohort, so that one range scan finds them all.
    fn cohort(&self, no: GroupNo, seq: u64) -> u32 {
        let active = self.groups.get(no).filter(|part| part.jobs + part.running > 0);
        let known = active.map(|part| part.cohort).or_else(|| self.stored_cohort(no));
        known.unwrap_or_else(|| keys::cohort(seq))
    }

    /// Returns the position of the first job of the group that has the most jobs in memory.
    pub(super) fn first_of_largest(&self) -> Option<JobPosition> {
        self.groups.get(self.classes.largest()?)?.head().map(|entry| entry.place)
    }

    /// Whether this job stays at the front of its group while it waits for a retry, which is the case in an
    /// ordered group.
    pub(super) fn keeps_place(&self, place: JobPosition, job: &Job) -> bool {
        let group = job.group().filter(|_| matches!(place, JobPosition::Grouped { .. }));
        group.is_some_and(|group| self.rules.of(group).in_order)
    }

    /// Returns the next job for this worker. Without a worker, labels and kinds are ignored.
    #[inline]
    pub(super) fn next(&self, worker: Option<&Abilities>) -> Option<NextOfGroup> {
        if self.jobs == 0 { None } else { self.next_turn(worker) }
    }

    fn next_turn(&self, worker: Option<&Abilities>) -> Option<NextOfGroup> {
        let turn = self.classes.first(worker, self.now)?;
        let place = self.groups.get(turn.group)?.head()?.place;
        Some(NextOfGroup { place, priority: turn.priority.0, turn: turn.time })
    }

    /// Returns the priority of the first job that any worker may start now.
    pub(super) fn first_priority(&self) -> Option<i8> {
        self.classes.first_plain().map(|turn| turn.priority.0)
    }

    /// Whether an ungrouped job should start before the grouped job `next` when both have the same priority.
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

    /// Returns the state of the part (subqueue) `no` to which a job belongs. Creates the part and its group
    /// if necessary.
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
        self.groups.get_or_insert_with(no, || {
            let name = job.group().unwrap_or_default();
            let mut group = Group::new(name.into(), rules.of(name), run_ms, now);
            group.share.time = past_turns.remove(&no).unwrap_or(0);
            group
        })
    }

    fn drop_group(&mut self, no: GroupNo) {
        let Some(group) = self.groups.remove(no) else { return };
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

    /// Removes a job from memory without starting it.
    pub(super) fn take(&mut self, place: JobPosition) -> Option<WaitingJob> {
        let entry = self.pull(place)?;
        self.not_started(place);
        Some(entry)
    }

    /// Removes a job from memory. The caller must then call [`Groups::started`] or [`Groups::not_started`].
    pub(super) fn pull(&mut self, place: JobPosition) -> Option<WaitingJob> {
        let JobPosition::Grouped { priority, group, seq, .. } = place else { return None };
        let entry = self.groups.get_mut(group)?.take(priority, seq)?;
        self.jobs -= 1;
        self.bytes -= entry.job.weight();
        Some(entry)
    }

    /// Updates the group of a job that [`Groups::pull`] has removed but that will not start.
    pub(super) fn not_started(&mut self, place: JobPosition) {
        if let JobPosition::Grouped { group, .. } = place {
            self.review(group);
        }
    }

    /// Returns the job at this position if it is in memory.
    pub(super) fn get(&self, place: JobPosition) -> Option<&WaitingJob> {
        let JobPosition::Grouped { priority, group, seq, .. } = place else { return None };
        self.groups.get(group)?.ready.get(&Reverse(priority))?.get(&seq)
    }

    /// Counts the start of a job against the limits and working time of its group and kind.
    pub(super) fn started(&mut self, place: JobPosition, job: &Job) {
        self.kind_started(&job.kind);
        let JobPosition::Grouped { priority, group: no, .. } = place else {
            return self.charge_start(None, job.priority);
        };
        let (now, group) = (self.now, group_of_part(no));
        let part = self.group_of(no, job);
        part.running += 1;
        self.pace.count_start();
        self.charge_start(Some(no), priority);
        if self.groups.get_mut(group).is_some_and(|group| group.limiter.take(now, 1)) {
            self.dirty.insert(group);
        }
        self.review(no);
    }

    /// Counts a job that was already running before a restart.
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

    /// Frees the slots of a job that has stopped running, and charges its group for the time since
    /// `started_at`.
    pub(super) fn ended(&mut self, place: JobPosition, job: &Job, started_at: Timestamp) {
        if let Some(kind) = self.classes.kinds.get_mut(&job.kind) {
            kind.running = kind.running.saturating_sub(1);
        }
        let ran_ms = self.now.wall.since_ms(started_at).min(RUN_MS_MAX);
        let JobPosition::Grouped { priority, group: no, .. } = place else {
            return self.charge_end(None, job.priority, ran_ms);
        };
        if let Some(part) = self.groups.get_mut(no) {
            part.running = part.running.saturating_sub(1);
            let had_turn = part.listed.turn.is_some();
            self.charge_end(Some(no), priority, ran_ms);
            // A group that could already start a job still can, so its loads stay as they are scheduled.
            if had_turn && !self.groups.has_extra_parts(no) {
                self.review_part(no);
            } else {
                self.review(no);
            }
        }
    }

    /// Checks the group's limits for its subqueue `no`. Returns how many jobs may start, or the time at which
    /// to check again.
    fn gate(&self, no: GroupNo) -> Eligibility {
        self.gate_at(no, self.now)
    }

    fn gate_at(&self, no: GroupNo, now: Now) -> Eligibility {
        let Some(group) = self.groups.get(group_of_part(no)) else { return Eligibility::Open(usize::MAX) };
        let part = if group_of_part(no) == no { Some(group) } else { self.groups.get(no) };
        group.gate(now, part, group.share.running)
    }

    /// Updates the scheduling tables after the group or group part `no` has changed. Drops the group if it
    /// has no state left.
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
        // Process the group's own entry last, because it can be dropped only after its parts (subqueues).
        while let Some(part) = self.groups.last_extra_part(upto) {
            self.review_part(part);
            upto = part - 1;
        }
        let is_open = self.review_part(group);
        self.review_tails(parts(no), is_open);
    }

    fn has_many_parts(&self, no: GroupNo) -> bool {
        let reserved = &self.owners.of_part;
        reserved.len() > PARTS_REVIEWED_MAX && reserved.range(parts(no)).nth(PARTS_REVIEWED_MAX).is_some()
    }

    /// Whether a group has become blocked or unblocked since the last [`Groups::review`].
    fn has_gate_changed(&self, group: GroupNo) -> bool {
        self.groups.get(group).is_some_and(|known| known.was_blocked == self.may_start(group))
    }

    /// Updates the scheduling tables for one part (subqueue) of a group. Returns whether that part may start
    /// a job.
    fn review_part(&mut self, no: GroupNo) -> bool {
        let gate = self.gate(no);
        let is_open = matches!(gate, Eligibility::Open(_));
        let Some(group) = self.groups.get_mut(no) else { return is_open };
        group.was_blocked = !is_open;
        let Some(group) = self.groups.get(no) else { return is_open };
        let before = group.listed;
        let is_behind = self.is_behind_stored(no, group);
        let (alarm, retry) = gate.opens_at();
        let listed = if let Some(drop_at) = group.drop_at(self.now) {
            let is_group = group_of_part(no) == no;
            let may_drop = !is_group || !self.groups.has_extra_parts(no) && (is_open || !self.has_tail(no));
            if may_drop && drop_at <= self.now.wall {
                self.list(no, TableEntries::default());
                self.drop_group(no);
                return is_open;
            }
            let drop_at = self.now.mono.plus_ms(drop_at.since_ms(self.now.wall));
            let later = retry.is_none() && drop_at > self.now.mono;
            TableEntries { alarm: alarm.or(later.then_some(drop_at)), retry, ..TableEntries::default() }
        } else if let Some(head) = group.head() {
            let ((priority, _, seq), jobs) = (place_of(head), group.jobs);
            let priority = Reverse(priority);
            // If a group is no longer ordered, ignore `lists_kind` for its main lane. That lane mixes job
            // kinds, so it must not be scheduled by the kind of its first job.
            let lists_kind = group.lists_kind && (group.limits.in_order || no & GROUP_PART != 0);
            // Avoid reading the job in the usual case. With many groups, it is not in the CPU's cache.
            let is_plain =
                no & GROUP_PART == 0 && !lists_kind && !group.had_needs && self.classes.kinds.is_empty();
            let class =
                if is_plain { PLAIN } else { self.class_of_head(no, &Arc::clone(&head.job), lists_kind) };
            match gate {
                Eligibility::Open(room) if !is_behind => {
                    if before.turn.is_none_or(|before| before.priority != priority) {
                        self.join(no, class, priority);
                    }
                    let time = self.groups.get(group_of_part(no)).map_or(0, |group| group.share.time);
                    let turn = Some(Turn { priority, time, seq, group: no });
                    let held = Some((false, jobs));
                    TableEntries { class, turn, startable: room.min(jobs), held, ..TableEntries::default() }
                }
                _ => {
                    TableEntries { class, held: Some((true, jobs)), alarm, retry, ..TableEntries::default() }
                }
            }
        } else {
            TableEntries { alarm, retry, ..TableEntries::default() }
        };
        self.list(no, listed);
        is_open
    }

    /// Updates the tables after the limits of a kind have changed.
    fn review_all(&mut self) {
        self.classes.reindex_all();
        self.groups.numbers().into_iter().rev().for_each(|no| self.review(no));
    }

    /// Replaces the entries of a group in the scheduling tables.
    fn list(&mut self, no: GroupNo, listed: TableEntries) {
        let Some(group) = self.groups.get_mut(no) else { return };
        let before = std::mem::replace(&mut group.listed, listed);
        if before == listed {
            return;
        }
        let moves = before.class != listed.class;
        let turn = changed(before.turn, listed.turn, moves);
        let held = changed(before.held, listed.held, moves);
        if let Some(class) = self.classes.get_mut(before.class) {
            class.startable -= before.startable;
            turn.0.map(|turn| class.turns.remove(&turn));
            held.0.map(|(is_blocked, jobs)| class.held.remove(&(is_blocked, jobs, no)));
        }
        if let Some(class) = self.classes.get_mut(listed.class) {
            class.startable += listed.startable;
            class.turns.extend(turn.1);
            held.1.map(|(is_blocked, jobs)| class.held.insert((is_blocked, jobs, no)));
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

    /// Returns the number of jobs in memory and their size in bytes.
    pub(super) fn held(&self) -> (usize, usize) {
        (self.jobs, self.bytes)
    }

    /// Returns the number of jobs in memory that any worker may start now.
    pub(super) fn startable(&self) -> usize {
        self.classes.get(PLAIN).map_or(0, |class| class.startable)
    }

    /// Returns the number of jobs that are only in the store.
    pub(super) fn stored(&self) -> u64 {
        self.stored
    }

    /// Returns the time at which the oldest job in memory became ready, or a group on disk was blocked.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        let heads = self.classes.held().filter_map(|no| self.groups.get(no)?.head());
        heads.map(|head| head.job.run_at).chain(self.blocked_on_disk().map(|(since, _)| since)).min()
    }

    /// Returns all jobs in memory.
    pub(super) fn entries(&self) -> impl Iterator<Item = &WaitingJob> {
        self.groups.iter().flat_map(|(_, group)| group.ready.values().flat_map(SortedDeque::values))
    }

    /// See [`Ready::find_startable`](super::waiting::ready::Ready::find_startable).
    pub(super) fn find_startable(
        &self,
        worker: &Abilities,
        is_wanted: &dyn Fn(&Job) -> bool,
    ) -> Option<&WaitingJob> {
        let classes = self.classes.iter().map(|(_, class)| class);
        let open =
            classes.filter(|class| class.needs.are_met_by(worker) && self.classes.room(class, self.now) > 0);
        let can_run = |entry: &&WaitingJob| {
            worker.kinds.has(&entry.job.kind) && !self.is_misplaced(entry.place, &entry.job)
        };
        open.flat_map(|class| &class.turns).filter_map(|turn| self.groups.get(turn.group)).find_map(|group| {
            let mut wanted =
                group.ready.values().flat_map(SortedDeque::values).filter(|entry| is_wanted(&entry.job));
            if group.limits.in_order {
                wanted.next().and(group.head()).filter(can_run)
            } else {
                wanted.find(can_run)
            }
        })
    }

    /// Checks that the tables are consistent. `running` has the actual number of running jobs of each group.
    pub(super) fn check(&self, running: &BTreeMap<GroupNo, usize>) -> Result<(), &'static str> {
        let jobs = self.groups.iter().map(|(_, group)| group.jobs).sum::<usize>();
        let counted = self.entries().count();
        if jobs != self.jobs || counted != jobs {
            return Err("the count of grouped jobs in memory is wrong");
        }
        if self.tails.values().map(|tail| u64::from(tail.jobs)).sum::<u64>() != self.stored {
            return Err("the count of grouped jobs on disk is wrong");
        }
        if self.groups.iter().any(|(no, group)| group.running != running.get(&no).copied().unwrap_or(0)) {
            return Err("a group's count of running jobs is wrong");
        }
        if running.keys().any(|no| !self.groups.contains(*no)) {
            return Err("a group with running jobs was dropped");
        }
        let listed =
            |is: fn(&TableEntries) -> bool| self.groups.iter().filter(|(_, group)| is(&group.listed)).count();
        let on_disk = self.tails.keys().map(|(no, _)| group_of_part(*no)).filter(|no| is_named(*no));
        if on_disk.collect::<BTreeSet<_>>().len() != self.groups_on_disk {
            return Err("the count of groups with jobs on disk is wrong");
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
            return Err("the scheduling tables differ from the entries that the groups have recorded");
        }
        let mut wanted = self.classes.iter().flat_map(|(_, class)| &class.wanted);
        if wanted.any(|(priority, _, no)| !self.tails.contains_key(&(*no, *priority))) {
            return Err("a load is scheduled for a lane without jobs on disk");
        }
        if self.groups.iter().any(|(no, part)| !part.is_together(self.stored_cohort(no))) {
            return Err("the jobs of one group have two different key prefixes (cohorts)");
        }
        if count(|class| class.tails) != self.tails.len() {
            return Err("the job classes have a wrong count of lanes with jobs on disk");
        }
        if !self.classes.is_indexed() {
            return Err("an index of the job classes is out of date");
        }
        if count(|class| class.parts) != self.owners.of_part.len()
            || self.owners.of_part.keys().any(|no| !self.is_in_use(*no))
        {
            return Err("a group's subqueue is reserved for a job class but has no jobs");
        }
        if self.groups.iter().map(|(_, group)| group.share.running).sum::<usize>()
            != running.values().sum::<usize>()
        {
            return Err("a group's count of running jobs differs from the total of its subqueues");
        }
        Ok(())
    }
}
