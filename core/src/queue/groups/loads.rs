//! Tracks the grouped jobs that are only in the store, loads them into memory, and evicts other jobs to make
//! room.

use std::cmp::Reverse;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use super::super::effect::{LaneStart, LoadFrom, Ticket};
use super::super::machine::Window;
use super::classes::{Class, ClassNo, LaneOrder, PLAIN};
use super::group::{Eligibility, Group, place_of, retry_at};
use super::{Groups, Lane, is_named, parts};
use crate::queue::waiting::window::WaitingJob;
use crate::store::keys::{self, GROUP_PART, GroupNo, JobPosition};
use crate::time::{Mono, Timestamp};

/// The initial number of jobs to load from a lane. It doubles after each load that finds as many as it
/// requested.
const AHEAD_MIN: u16 = 16;
/// How long newly loaded jobs are protected from eviction, in milliseconds. The protection applies only when
/// the memory is wanted for jobs that need different workers or that cannot start either.
const STAY_MS: u64 = 100;
/// The maximum number of lanes that one load considers.
const LANES_MAX: usize = 1_024;
/// Even in the fastest queue with many groups, a load has room for this many lanes.
const LANES_PER_LOAD_MIN: usize = 32;

/// Returns the key range that covers all lanes of these subqueues.
fn lanes(parts: RangeInclusive<GroupNo>) -> RangeInclusive<Lane> {
    (*parts.start(), Reverse(i8::MAX))..=(*parts.end(), Reverse(i8::MIN))
}

/// Returns the lanes of this priority that are still to be read in the class's current round.
fn rest_of_round(class: &Class, priority: Reverse<i8>) -> RangeInclusive<LaneOrder> {
    let begin = if class.cursor.0 == priority { class.cursor } else { (priority, 0, 0) };
    begin..=(priority, class.last_cohort.max(begin.1), GroupNo::MAX)
}

/// The jobs of a lane that are on disk and not in memory, starting at sequence number `from`. The lane's jobs
/// in memory all come before them, except jobs that a worker has released.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tail {
    /// The cohort (a key prefix in the store) of the group's jobs.
    cohort: u32,
    /// A lower bound of the sequence numbers in the tail.
    from: u64,
    /// The highest sequence number that was added to the tail.
    last: u64,
    /// The number of jobs in the tail.
    pub(super) jobs: u32,
    /// The number of jobs to read in the next load.
    ahead: u16,
    /// The class of the first job on disk, as far as it is known.
    class: ClassNo,
    /// Whether a load of this lane is scheduled.
    wanted: bool,
    /// Whether a load of this lane is in flight. No job of the lane is evicted until it completes.
    loading: bool,
}

/// How a [`Tail`] is listed in the tables of the classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TailEntry {
    class: ClassNo,
    /// Whether a load of the lane is scheduled.
    wanted: bool,
}

impl Tail {
    fn listed(&self) -> TailEntry {
        TailEntry { class: self.class, wanted: self.wanted }
    }
}

/// The result of a load for one lane.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LaneLoad {
    /// The number of records that the load returned.
    pub(crate) found: usize,
    /// The number of these records that were not stale.
    pub(crate) loaded: u32,
    /// The sequence number of the last record.
    pub(crate) last: Option<u64>,
    /// False if the byte limit of the load cut this lane short.
    pub(crate) is_whole: bool,
}

impl Groups {
    fn is_full(&self) -> bool {
        self.jobs >= self.bound.jobs || self.bytes >= self.bound.bytes
    }

    /// Whether there is room for a load.
    fn has_room_to_load(&self) -> bool {
        self.jobs + self.bound.load <= self.bound.jobs && self.bytes <= self.bound.bytes / 2
    }

    /// Makes room in memory for a new job. If memory is full and the job's group has no jobs there, evicts
    /// the last job of another group.
    pub(crate) fn make_room(&mut self, place: JobPosition, durable: Ticket) -> Option<WaitingJob> {
        let JobPosition::Grouped { priority, group, .. } = place else { return None };
        let has_tail = self.tails.contains_key(&(group, Reverse(priority)));
        let has_jobs = self.groups.get(group).is_some_and(|group| group.jobs > 0);
        if !self.is_full() || has_tail || has_jobs { None } else { self.evict(durable, 1) }
    }

    /// Whether a new job at this position is only written to the store, and not kept in memory.
    pub(crate) fn goes_to_store(&self, place: JobPosition) -> bool {
        let JobPosition::Grouped { priority, group, .. } = place else { return false };
        self.is_full()
            || self.tails.contains_key(&(group, Reverse(priority)))
            || self.must_queue_on_disk(group)
    }

    /// Whether the jobs of a new group must go to disk and wait for their turn to be loaded. If new groups
    /// always kept memory full, the groups on disk would starve. The number of new groups that may overtake
    /// them is therefore limited to the window size.
    fn must_queue_on_disk(&self, no: GroupNo) -> bool {
        self.joined_since_room > self.bound.jobs
            && !self.has_room_to_load()
            && self.groups.get(no).is_none_or(|group| group.jobs == 0)
            && self.wanted_class().is_some()
            && self.classes.next_to_evict(self.now).is_some_and(|(is_blocked, ..)| !is_blocked)
    }

    /// Counts `count` new jobs that go directly to disk, starting at `place`. `ticket` identifies the batch
    /// that writes them.
    pub(crate) fn add_stored(&mut self, place: JobPosition, count: u64, ticket: Ticket) {
        let JobPosition::Grouped { priority, group, seq, .. } = place else { return };
        if self.unseen.back().is_none_or(|(last, _)| *last < ticket) {
            self.unseen.push_back((ticket, seq));
        }
        self.recover(place, count);
        debug_assert!(self.tails.contains_key(&(group, Reverse(priority))));
    }

    /// Counts `count` jobs that are already durable and not in memory, starting at `place`.
    pub(crate) fn recover(&mut self, place: JobPosition, count: u64) {
        let JobPosition::Grouped { priority, cohort, group, seq } = place else { return };
        let lane = (group, Reverse(priority));
        if is_named(group) && !self.has_tail(group) {
            self.groups_on_disk += 1;
        }
        let classes = &mut self.classes;
        let tail = self.tails.entry(lane).or_insert_with(|| {
            if let Some(plain) = classes.get_mut(PLAIN) {
                plain.tails += 1;
            }
            Tail { cohort, from: seq, last: seq, ahead: AHEAD_MIN, class: PLAIN, ..Tail::default() }
        });
        tail.from = tail.from.min(seq);
        tail.last = tail.last.max(seq + count - 1);
        tail.jobs = tail.jobs.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
        self.stored += count;
        let tail = *tail;
        self.list_tail(lane, self.tail_entry(lane, &tail, self.may_start(group)));
    }

    /// Whether an ordered group has jobs on disk that precede its jobs in memory. This happens when a later
    /// job was brought into memory to be modified.
    pub(super) fn is_behind_stored(&self, no: GroupNo, group: &Group) -> bool {
        let ordered = Some(group).filter(|group| group.limits.in_order);
        let Some((priority, _, seq)) = ordered.and_then(Group::head).map(place_of) else { return false };
        let tail = self.tails.get(&(no, Reverse(priority)));
        tail.is_some_and(|tail| tail.jobs > 0 && tail.from < seq)
    }

    /// Returns how many jobs one lane may have in memory while other lanes have jobs on disk. The minimum
    /// keeps loads large enough to be efficient.
    fn share(&self) -> usize {
        (self.bound.jobs / 4 / self.tails.len().max(1)).max(usize::from(AHEAD_MIN))
    }

    /// Returns the larger share of a lane in a fast queue. Reading more jobs of fewer groups costs much less
    /// for each job, but the other groups wait meanwhile, so the share is only what a round has time for.
    fn share_at_pace(&self) -> usize {
        let in_time = self.pace.starts_per_round() / self.tails.len().max(1);
        in_time.min(self.bound.load / LANES_PER_LOAD_MIN).max(self.share())
    }

    pub(super) fn may_start(&self, no: GroupNo) -> bool {
        matches!(self.gate(no), Eligibility::Open(_))
    }

    /// Stops counting a job that is only on disk, without loading it. Returns `false` if no such job is
    /// counted at this position.
    pub(crate) fn remove_stored(&mut self, place: JobPosition) -> bool {
        let JobPosition::Grouped { priority, group, seq, .. } = place else { return false };
        let lane = (group, Reverse(priority));
        let Some(tail) = self.tails.get_mut(&lane).filter(|tail| tail.jobs > 0 && tail.from <= seq) else {
            return false;
        };
        tail.jobs -= 1;
        self.stored -= 1;
        // Clear the group's retry time, because the group may have been waiting for the removed job.
        if let Some(held) = self.groups.get_mut(group) {
            held.retry_at = Timestamp(0);
        }
        self.review(group);
        true
    }

    /// Updates the scheduled loads for these parts (subqueues) of a group. `open` is true if the group may
    /// start jobs.
    pub(super) fn review_tails(&mut self, parts: RangeInclusive<GroupNo>, open: bool) {
        let (first, last) = lanes(parts).into_inner();
        let mut from = Bound::Included(first);
        // This runs twice for each job and rarely changes anything, so it searches the table only once.
        loop {
            let tails = self.tails.range((from, Bound::Unbounded)).take_while(|(lane, _)| **lane <= last);
            let mut changed = tails.filter_map(|(&lane, tail)| {
                let listed = self.tail_entry(lane, tail, open);
                (listed != Some(tail.listed())).then_some((lane, listed))
            });
            let Some((lane, listed)) = changed.next() else { return };
            self.list_tail(lane, listed);
            from = Bound::Excluded(lane);
        }
    }

    /// Returns the cohort (key prefix) of a subqueue's jobs on disk, or `None` if it has no jobs there.
    pub(super) fn stored_cohort(&self, no: GroupNo) -> Option<u32> {
        self.tails.range(lanes(no..=no)).next().map(|(_, tail)| tail.cohort)
    }

    /// Whether a group has jobs that are only in the store.
    pub(super) fn has_tail(&self, no: GroupNo) -> bool {
        self.tails.range(lanes(parts(no))).next().is_some()
    }

    /// Returns the number of a group's jobs that are only in the store.
    pub(super) fn stored_of(&self, no: GroupNo) -> u64 {
        self.tails.range(lanes(parts(no))).map(|(_, tail)| u64::from(tail.jobs)).sum()
    }

    /// Returns the class of a lane's jobs on disk and whether to load them, or `None` if none are left. They
    /// are loaded if their group may start jobs and few of the lane's jobs are in memory.
    fn tail_entry(&self, lane: Lane, tail: &Tail, open: bool) -> Option<TailEntry> {
        let (no, priority) = lane;
        let group = self.groups.get(no);
        let held = group.map_or(0, |group| group.with_priority(priority));
        let class = group.filter(|group| group.listed.held.is_some()).map(|group| group.listed.class);
        let is_behind = group.is_some_and(|group| self.is_behind_stored(no, group));
        let is_low = is_behind || held <= usize::from(tail.ahead) / 2;
        let wanted = open && tail.jobs > 0 && !tail.loading && is_low;
        let is_over = tail.jobs == 0 && !tail.loading;
        let class = match class {
            Some(class) if !is_behind => class,
            // A subqueue that is not reserved for a class may hold any job, so use the default class.
            _ => self.owners.of_part.get(&no).copied().unwrap_or(PLAIN),
        };
        (!is_over).then_some(TailEntry { class, wanted })
    }

    /// Updates the indexes for a lane's jobs on disk. If `listed` is `None`, the lane's entry in `tails` is
    /// removed.
    fn list_tail(&mut self, lane: Lane, listed: Option<TailEntry>) {
        let Some(tail) = self.tails.get_mut(&lane) else { return };
        let before = tail.listed();
        if listed == Some(before) {
            return;
        }
        let place = (lane.1, tail.cohort, lane.0);
        if let Some(class) = self.classes.get_mut(before.class) {
            class.tails -= 1;
            class.wanted.remove(&place);
        }
        match listed {
            None => {
                self.tails.remove(&lane);
                self.groups_on_disk -= usize::from(is_named(lane.0) && !self.has_tail(lane.0));
                self.release(lane.0);
            }
            Some(TailEntry { class: no, wanted }) => {
                (tail.class, tail.wanted) = (no, wanted);
                if let Some(class) = self.classes.get_mut(no) {
                    class.tails += 1;
                    class.wanted.extend(wanted.then_some(place));
                }
                self.classes.reindex(no);
            }
        }
        self.classes.reindex(before.class);
    }

    /// Returns the class to load next, the priority of that load, and whether the class has a job in memory
    /// that can start.
    fn wanted_class(&self) -> Option<(ClassNo, Reverse<i8>, bool)> {
        self.classes.next_to_load(self.last_class, self.now)
    }

    /// Evicts one job, from a blocked group if possible and otherwise from the group with the most jobs in
    /// memory.
    ///
    /// A group that is not blocked keeps at least `spared` jobs in memory. If `spared` is 0 and no group is
    /// blocked, the job is evicted from the group that would be served last.
    pub(crate) fn evict(&mut self, durable: Ticket, spared: usize) -> Option<WaitingJob> {
        let (is_blocked, jobs, most) = self.classes.next_to_evict(self.now)?;
        let no = if is_blocked || spared > 0 { most } else { self.classes.last()?.group };
        if !is_blocked && jobs <= spared {
            return None;
        }
        let group = self.groups.get(no)?;
        let last = group.tail()?;
        let (priority, _, seq) = place_of(last);
        let lane = (no, Reverse(priority));
        // Do not evict a job if a later load could miss it. That happens if the job is not durable yet, or if
        // a load in flight has already read past its position.
        let is_loading = self.tails.get(&lane).is_some_and(|tail| tail.loading);
        if last.ticket > durable || is_loading {
            return None;
        }
        let (place, may_block) = (last.place, no & GROUP_PART == 0 && group.listed.class != PLAIN);
        let group = self.groups.get_mut(no)?;
        let entry = group.take(priority, seq)?;
        group.retry_at = retry_at(&entry.job);
        self.jobs -= 1;
        self.bytes -= entry.job.weight();
        self.recover(place, 1);
        if let Some(tail) = self.tails.get_mut(&lane) {
            // If the first job needs a particular worker, it may block the whole lane, so reload only that
            // one job.
            tail.ahead = if may_block { 1 } else { AHEAD_MIN };
        }
        self.review(no);
        Some(entry)
    }

    /// Evicts one job if the window exceeds its bounds, or if it has no room for a more urgent load.
    pub(crate) fn evict_over(&mut self, durable: Ticket) -> Option<WaitingJob> {
        if self.jobs == 0 {
            return None;
        }
        let over = self.jobs > self.bound.jobs || self.bytes > self.bound.bytes && self.jobs > 1;
        if over {
            return self.evict(durable, 1).or_else(|| self.evict(durable, 0));
        }
        if self.loading || self.has_room_to_load() {
            return None;
        }
        let (no, wanted, has_jobs) = self.wanted_class()?;
        if self.now.mono < self.stays_until && (!has_jobs || self.would_be_read_again()) {
            return None;
        }
        let last = self.classes.get(no).and_then(|class| class.turns.last());
        let is_higher = last.is_some_and(|turn| wanted < turn.priority);
        self.evict(durable, if is_higher || !has_jobs { 0 } else { self.share_at_pace() })
    }

    /// Whether the next job to be evicted is the blocked first job of an ordered group. Once that job is on
    /// disk, the queue no longer knows which labels or handler the job needs, so it would load and evict the
    /// job in an endless loop.
    fn would_be_read_again(&self) -> bool {
        let last_job =
            self.classes.next_to_evict(self.now).filter(|(_, jobs, no)| *jobs == 1 && no & GROUP_PART == 0);
        last_job.and_then(|(.., no)| self.groups.get(no)).is_some_and(|group| group.listed.class != PLAIN)
    }

    /// If a load is waiting for free memory, returns the time at which the most recently loaded jobs may be
    /// evicted to make room.
    pub(super) fn makes_room_at(&self) -> Option<Mono> {
        let waits = self.now.mono < self.stays_until && !self.loading && !self.has_room_to_load();
        (waits && self.wanted_class().is_some_and(|(.., has_jobs)| !has_jobs)).then_some(self.stays_until)
    }

    pub(crate) fn set_bound(&mut self, bound: Window) {
        self.bound = bound;
    }

    /// Returns the next load for the window, if one is needed. `next_seq` is the first unused sequence
    /// number.
    pub(crate) fn wants_load(&mut self, durable: Ticket, next_seq: u64) -> Option<LoadFrom> {
        if self.tails.is_empty() {
            return None;
        }
        while self.unseen.front().is_some_and(|(ticket, _)| *ticket <= durable) {
            self.unseen.pop_front();
        }
        if self.loading || !self.has_room_to_load() {
            return None;
        }
        self.joined_since_room = 0;
        let (class_no, top, _) = self.wanted_class()?;
        let until = self.unseen.front().map_or(next_seq, |(_, seq)| *seq);
        let class = self.classes.get(class_no)?;
        let (begin, end) = rest_of_round(class, top).into_inner();
        let behind = class.wanted.range(begin..=end);
        let before = class.wanted.range((top, 0, 0)..begin);
        let newer =
            class.wanted.range((Bound::Excluded(end), Bound::Included((top, u32::MAX, GroupNo::MAX))));
        let share = self.share_at_pace();
        // If the job kind's limits allow only a few jobs to start, load only a few.
        let may_start = self.classes.room(class, self.now).saturating_mul(2).max(usize::from(AHEAD_MIN));
        let mut left = self.bound.load.min(may_start);
        let mut lanes = Vec::new();
        for &(priority, cohort, group) in behind.chain(before).chain(newer).take(LANES_MAX) {
            let Some(tail) = self.tails.get_mut(&(group, priority)).filter(|tail| tail.from < until) else {
                continue;
            };
            let limit = usize::from(tail.ahead).min(share).min(tail.jobs as usize).min(left);
            (tail.loading, tail.wanted) = (true, false);
            lanes.push(LaneStart { priority: priority.0, cohort, group, seq: tail.from, limit });
            left -= limit;
            if left == 0 {
                break;
            }
        }
        if lanes.is_empty() {
            return None;
        }
        if let Some(class) = self.classes.get_mut(class_no) {
            for lane in &lanes {
                class.wanted.remove(&(Reverse(lane.priority), lane.cohort, lane.group));
            }
        }
        self.classes.reindex(class_no);
        self.last_class = class_no;
        self.loading = true;
        Some(LoadFrom::Groups { lanes: Arc::from(lanes), until })
    }

    /// Records that a load has completed. `last` is the last lane that it has reached. The next load begins
    /// after that lane, so that the lanes which did not fit into the byte limit do not lose their turn.
    pub(crate) fn loaded(&mut self, last: Option<&LaneStart>, next_seq: u64) {
        self.loading = false;
        self.stays_until = self.now.mono.plus_ms(STAY_MS);
        let (Some(last), Some(class)) = (last, self.classes.get_mut(self.last_class)) else { return };
        let priority = Reverse(last.priority);
        if !rest_of_round(class, priority).contains(&(priority, last.cohort, last.group)) {
            class.last_cohort = keys::cohort(next_seq);
        }
        class.cursor = (priority, last.cohort, last.group.saturating_add(1));
    }

    /// Begins inserting the loaded jobs of a lane. The caller ends this with [`Groups::lane_loaded`].
    pub(crate) fn begin_lane(&mut self, lane: &LaneStart) {
        self.arriving = Some(lane.group);
    }

    /// Updates the count of a lane's jobs on disk after a load. Returns the number of jobs that were expected
    /// but are missing from the store.
    pub(crate) fn lane_loaded(&mut self, lane: &LaneStart, load: LaneLoad, until: u64) -> u64 {
        self.arriving = None;
        let key = (lane.group, Reverse(lane.priority));
        // Groups with limits keep the workers busy only if many of them are in memory.
        let is_unlimited = self.gate(lane.group) == Eligibility::Open(usize::MAX);
        let most = if is_unlimited { self.share_at_pace() } else { self.share() }.min(self.bound.load);
        let Some(tail) = self.tails.get_mut(&key) else {
            self.review(lane.group);
            return 0;
        };
        tail.loading = false;
        let loaded = load.loaded.min(tail.jobs);
        tail.jobs -= loaded;
        self.stored -= u64::from(loaded);
        let mut missing = 0;
        if load.is_whole && load.found < lane.limit {
            // The scan has covered all sequence numbers below `until`.
            tail.from = until;
            if tail.last < until {
                missing = u64::from(std::mem::take(&mut tail.jobs));
                self.stored -= missing;
            }
        } else if let Some(last) = load.last {
            tail.from = last.saturating_add(1);
            let ahead = usize::from(tail.ahead) * 2;
            tail.ahead = u16::try_from(ahead.min(most).max(1)).unwrap_or(u16::MAX);
        }
        self.review(lane.group);
        missing
    }
}
