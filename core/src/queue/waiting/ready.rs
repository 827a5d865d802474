//! Orders the ready jobs by priority and then by arrival. The head of each priority level is in memory, while
//! its tail may be only in the store.
//!
//! Each priority level merges two streams: jobs that were ready on arrival, ordered by sequence number, and
//! delayed jobs (timers) that have become due, ordered by due time. A delayed job keeps its stored record, so
//! becoming ready needs no write.

mod grouped;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use litemap::LiteMap;

use super::sorted_deque::SortedDeque;
use super::window::{StoredTail, WaitingJob};
use crate::job::Job;
use crate::queue::admission::size::JobBytes;
use crate::queue::effect::{LoadFrom, Ticket};
use crate::queue::groups::Groups;
use crate::queue::machine::Window;
use crate::queue::running::abilities::Abilities;
use crate::store::keys::JobPosition;
use crate::time::{Now, Timestamp};

/// The ready jobs of a queue. Other modules may read the [groups](Ready::groups), but change them only
/// through the methods of this type, so that its counts include every job.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    /// The ready jobs that belong to groups.
    groups: Groups,
    /// The jobs that are [blocked](crate::queue::admission::rerun) by a running job with the same unique key.
    /// They are in memory, but in no priority level or group.
    blocked: BTreeMap<JobPosition, WaitingJob>,
    bound: Window,
    levels: LiteMap<Reverse<i8>, Level>,
    /// The number of jobs in memory that were ready on arrival.
    hot: usize,
    /// The number of delayed jobs in memory that have become due. `due_bytes` is their size.
    due: usize,
    due_bytes: usize,
    bytes: usize,
    cold: u64,
    /// The total size of all ready jobs, in memory and in the store.
    size: JobBytes,
}

#[derive(Debug, Default)]
struct Level {
    /// The jobs that were ready on arrival, by sequence number.
    ready: SortedDeque<u64, WaitingJob>,
    ready_bytes: usize,
    /// The delayed jobs that have become due, by due time.
    due: SortedDeque<(Timestamp, u64), WaitingJob>,
    cold: StoredTail<u64>,
}

impl Level {
    /// Whether this priority level can be dropped. A level with a load in flight must stay. Otherwise a
    /// second load could start, and the two results could be confused.
    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.due.is_empty() && self.cold.count == 0 && !self.cold.is_loading()
    }
}

/// The first job of a priority level, or the reason why none is available.
enum Head {
    Take(JobPosition),
    Loading,
    Nothing,
}

impl Ready {
    pub(crate) fn new(bound: Window, seed: u64) -> Ready {
        let groups = Groups::new(bound, seed);
        Ready { groups, bound, ..Ready::default() }
    }

    /// Whether `count` more jobs without a group, with a total size of `bytes`, fit into the window.
    pub(crate) fn has_room_for(&self, count: usize, bytes: usize) -> bool {
        self.hot + count <= self.bound.jobs && self.bytes + bytes <= self.bound.bytes
    }

    /// Whether a new job at this position is only written to the store, because the window in memory is full
    /// or earlier jobs are also only in the store.
    pub(crate) fn goes_to_store(&self, place: JobPosition) -> bool {
        let JobPosition::Ready { priority, seq } = place else { return self.groups.goes_to_store(place) };
        let full = self.hot >= self.bound.jobs || self.bytes >= self.bound.bytes;
        full || self.is_behind_cold(priority, seq)
    }

    fn is_behind_cold(&self, priority: i8, seq: u64) -> bool {
        self.levels.get(&Reverse(priority)).is_some_and(|level| level.cold.is_before(seq))
    }

    /// Counts `count` jobs that are on disk and not in memory, starting at `place`. `ticket` identifies the
    /// batch that writes them.
    pub(crate) fn add_cold(&mut self, place: JobPosition, count: u64, ticket: Ticket, durable: Ticket) {
        let JobPosition::Ready { priority, seq } = place else {
            return self.groups.add_stored(place, count, ticket);
        };
        let level = self.levels.entry(Reverse(priority)).or_default();
        level.cold.add(seq, count, ticket, durable);
        self.cold += count;
    }

    /// Handles a job that a worker has released. If earlier jobs are only on disk, counts this job as on disk
    /// too and returns `true`.
    pub(crate) fn joins_stored_tail(&mut self, entry: &WaitingJob, durable: Ticket) -> bool {
        let JobPosition::Ready { priority, seq } = entry.place else { return false };
        let behind = self.is_behind_cold(priority, seq);
        if behind {
            self.add_cold(entry.place, 1, entry.ticket, durable);
            self.count_in(JobBytes::of(&entry.job));
        }
        behind
    }

    /// Inserts a job into the window. The job may be new, returned by a worker, newly due, or loaded.
    pub(crate) fn put(&mut self, entry: WaitingJob) {
        self.count_in(JobBytes::of(&entry.job));
        if let JobPosition::Grouped { .. } = entry.place {
            return self.groups.put(entry);
        }
        let bytes = entry.job.weight();
        self.bytes += bytes;
        #[expect(
            clippy::unwrap_or_default,
            reason = "`or_default` of a `LiteMap` builds a value even if one exists"
        )]
        let level = self.levels.entry(Reverse(entry.job.priority)).or_insert_with(Level::default);
        match entry.place {
            JobPosition::Timer { run_at, seq } => {
                self.due += 1;
                self.due_bytes += bytes;
                level.due.insert((run_at, seq), entry);
            }
            JobPosition::Ready { seq, .. } => {
                self.hot += 1;
                level.ready_bytes += bytes;
                level.ready.insert(seq, entry);
            }
            JobPosition::Grouped { .. } | JobPosition::Dead { .. } | JobPosition::Kept { .. } => {
                unreachable!("grouped, dead and retained jobs do not belong in a priority level")
            }
        }
    }

    /// Evicts a job if the window is full and a new job is about to arrive at `place`. For a job without a
    /// group, the evicted job has a lower priority, so that a job never waits for a backlog of lower
    /// priority.
    pub(crate) fn make_room(&mut self, place: JobPosition, durable: Ticket) -> Option<WaitingJob> {
        let JobPosition::Ready { priority, .. } = place else { return self.groups.make_room(place, durable) };
        if self.hot < self.bound.jobs {
            return None;
        }
        let lowest = self.levels.iter().rev().find(|(_, level)| !level.ready.is_empty())?.0.0;
        if lowest >= priority { None } else { self.evict(lowest, durable) }
    }

    /// Evicts the last job if the window exceeds its limit by more than the size of one load, which happens
    /// when workers release many jobs.
    pub(crate) fn evict_over(&mut self, durable: Ticket) -> Option<WaitingJob> {
        if self.hot <= self.bound.jobs + self.bound.load {
            return None;
        }
        self.evict_last(durable)
    }

    /// Evicts one more job of a queue that is being parked. Jobs without a group go first.
    pub(crate) fn evict_any(&mut self, durable: Ticket) -> Option<WaitingJob> {
        self.evict_last(durable).or_else(|| self.groups.evict(durable, 0))
    }

    /// Evicts the last job of the lowest priority.
    fn evict_last(&mut self, durable: Ticket) -> Option<WaitingJob> {
        let lowest = self.levels.iter().rev().find(|(_, level)| !level.ready.is_empty())?.0.0;
        self.evict(lowest, durable)
    }

    /// Evicts the last job if the window exceeds its bounds, which happens after they were reduced.
    pub(crate) fn evict_beyond(&mut self, durable: Ticket) -> Option<WaitingJob> {
        let over = self.hot > self.bound.jobs || self.bytes > self.bound.bytes && self.hot > 1;
        if over { self.evict_last(durable) } else { None }
    }

    pub(crate) fn set_bound(&mut self, bound: Window) {
        self.groups.set_bound(bound);
        self.bound = bound;
    }

    /// Returns the size of the jobs in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.groups.held().1
    }

    fn evict(&mut self, priority: i8, durable: Ticket) -> Option<WaitingJob> {
        let level = self.levels.get_mut(&Reverse(priority))?;
        let entry = level.ready.pop_last()?;
        level.ready_bytes -= entry.job.weight();
        self.hot -= 1;
        self.bytes -= entry.job.weight();
        self.add_cold(entry.place, 1, entry.ticket, durable);
        Some(entry)
    }

    /// Removes and returns the next job that this worker may take. If `worker` is `None`, labels and kinds
    /// are ignored.
    ///
    /// The caller must check the job's kind, and then call [`Ready::started`] or [`Ready::not_started`]. The
    /// job's record may not be durable yet, because only the reply to the producer waits for that.
    pub(crate) fn pull(&mut self, worker: Option<&Abilities>) -> Option<WaitingJob> {
        let (place, priority) = self.next(worker)?;
        self.pull_at(place, priority)
    }

    /// Finds a wanted job in memory that the worker may start now, regardless of the order of delivery. In an
    /// ordered group, returns the first job instead, for which the wanted one waits.
    pub(crate) fn find_startable(
        &self,
        worker: &Abilities,
        is_wanted: &dyn Fn(&Job) -> bool,
    ) -> Option<&WaitingJob> {
        let mut ungrouped =
            self.levels.values().flat_map(|level| level.due.values().chain(level.ready.values()));
        let found = ungrouped.find(|entry| is_wanted(&entry.job) && worker.kinds.has(&entry.job.kind));
        found.or_else(|| self.groups.find_startable(worker, is_wanted))
    }

    /// Like [`Ready::pull`], but for the job at this position.
    #[inline]
    pub(crate) fn pull_at(&mut self, place: JobPosition, priority: i8) -> Option<WaitingJob> {
        if let JobPosition::Grouped { .. } = place {
            return self.pull_of_group(place);
        }
        self.take(place, priority)
    }

    /// Removes the job to drop for a length limit. This is the next job or, if most jobs have groups, the
    /// first job of the largest group.
    pub(crate) fn pull_surplus(&mut self) -> Option<WaitingJob> {
        let grouped = self.groups.held().0 as u64 + self.groups.stored();
        let of_largest = self.groups.first_of_largest().filter(|_| grouped * 2 >= self.count());
        of_largest.and_then(|place| self.pull_of_group(place)).or_else(|| self.pull(None))
    }

    fn pull_of_group(&mut self, place: JobPosition) -> Option<WaitingJob> {
        self.groups.pull(place).inspect(|entry| self.count_out(&entry.job))
    }

    /// Whether a job that any worker can run is available now.
    pub(crate) fn can_pull(&self) -> bool {
        self.can_pull_beside(|| self.groups.first_priority())
    }

    /// Whether a worker would get a job now. The callback `of_group` returns the priority of the first
    /// grouped job that the worker may start.
    pub(crate) fn can_pull_beside(&self, of_group: impl FnOnce() -> Option<i8>) -> bool {
        let mut heads = self.levels.iter().map(|(priority, level)| (priority.0, level.head()));
        match heads.find(|(_, head)| !matches!(head, Head::Nothing)) {
            Some((_, Head::Take(_))) => true,
            Some((priority, _)) => of_group() >= Some(priority),
            None => of_group().is_some(),
        }
    }

    fn next(&self, worker: Option<&Abilities>) -> Option<(JobPosition, i8)> {
        let of_group = self.groups.next(worker);
        let found = of_group.map(|next| (next.place, next.priority));
        for (priority, level) in &self.levels {
            let group_first = of_group.filter(|next| next.priority >= priority.0);
            let others_first =
                group_first.is_none_or(|next| next.priority == priority.0 && self.groups.others_first(&next));
            match level.head() {
                Head::Nothing => {}
                Head::Take(place) if others_first => return Some((place, priority.0)),
                // A higher priority goes first even if its job must be loaded from the store.
                Head::Take(_) | Head::Loading => return group_first.and(found),
            }
        }
        found
    }

    /// Records the start of a job that was pulled.
    pub(crate) fn started(&mut self, place: JobPosition, job: &Job) {
        if !self.groups.is_empty() {
            self.groups.started(place, job);
        }
    }

    /// Removes the job at a position from memory.
    pub(crate) fn take(&mut self, place: JobPosition, priority: i8) -> Option<WaitingJob> {
        if !self.blocked.is_empty() && self.blocked.contains_key(&place) {
            return self.take_blocked(place);
        }
        if let JobPosition::Grouped { .. } = place {
            return self.groups.take(place).inspect(|entry| self.count_out(&entry.job));
        }
        let level = self.levels.get_mut(&Reverse(priority))?;
        let entry = match place {
            JobPosition::Timer { run_at, seq } => {
                let entry = level.due.remove(&(run_at, seq))?;
                self.due -= 1;
                self.due_bytes -= entry.job.weight();
                entry
            }
            JobPosition::Ready { seq, .. } => {
                let entry = level.ready.remove(&seq)?;
                self.hot -= 1;
                level.ready_bytes -= entry.job.weight();
                entry
            }
            JobPosition::Grouped { .. } | JobPosition::Dead { .. } | JobPosition::Kept { .. } => return None,
        };
        self.bytes -= entry.job.weight();
        // Keep the only level, because a queue with idle workers would create it again for each job.
        if level.is_empty() && self.levels.len() > 1 {
            self.levels.remove(&Reverse(priority));
        }
        self.count_out(&entry.job);
        Some(entry)
    }

    /// Returns the blocked jobs by position.
    pub(crate) fn blocked(&self) -> &BTreeMap<JobPosition, WaitingJob> {
        &self.blocked
    }

    /// Holds a job that was pulled as blocked. It counts as ready, but is not delivered.
    pub(crate) fn put_blocked(&mut self, entry: WaitingJob) {
        self.count_in(JobBytes::of(&entry.job));
        self.blocked.insert(entry.place, entry);
    }

    /// Removes the blocked job at a position from memory.
    pub(crate) fn take_blocked(&mut self, place: JobPosition) -> Option<WaitingJob> {
        self.blocked.remove(&place).inspect(|entry| self.count_out(&entry.job))
    }

    /// Adds to the total size. Callers use this for ready jobs that go directly to the store.
    pub(crate) fn count_in(&mut self, size: JobBytes) {
        self.size += size;
    }

    /// Subtracts a job from the total size. Callers use this when they load or remove a job that was
    /// only on disk.
    pub(crate) fn count_out(&mut self, job: &Job) {
        self.size -= JobBytes::of(job);
    }

    /// Returns the total size of all ready jobs, in memory and in the store.
    pub(crate) fn size(&self) -> JobBytes {
        self.size
    }

    /// Returns the job at this position if it is in memory.
    pub(crate) fn get(&self, place: JobPosition, priority: i8) -> Option<&WaitingJob> {
        if let Some(entry) = self.blocked.get(&place) {
            return Some(entry);
        }
        if let JobPosition::Grouped { .. } = place {
            return self.groups.get(place);
        }
        let level = self.levels.get(&Reverse(priority))?;
        match place {
            JobPosition::Timer { run_at, seq } => level.due.get(&(run_at, seq)),
            JobPosition::Ready { seq, .. } => level.ready.get(&seq),
            JobPosition::Grouped { .. } | JobPosition::Dead { .. } | JobPosition::Kept { .. } => None,
        }
    }

    /// Stops counting a job that is only on disk, without loading it. Returns `false` if no such job is
    /// counted at this position.
    pub(crate) fn remove_cold(&mut self, place: JobPosition) -> bool {
        let JobPosition::Ready { priority, seq } = place else { return self.groups.remove_stored(place) };
        let Some(level) = self.levels.get_mut(&Reverse(priority)) else { return false };
        if !level.cold.is_before(seq) {
            return false;
        }
        level.cold.count -= 1;
        self.cold -= 1;
        if level.is_empty() {
            self.levels.remove(&Reverse(priority));
        }
        true
    }

    /// Returns a request to load jobs of the highest priority that has jobs on disk. The request is made only
    /// when few jobs in memory precede those jobs. Jobs of lower priorities are evicted to make room.
    pub(crate) fn wants_load(&mut self, durable: Ticket, written: Ticket) -> Option<LoadFrom> {
        let (mut before, mut bytes_before) = (0, 0);
        for (priority, level) in &mut self.levels {
            before += level.ready.len();
            bytes_before += level.ready_bytes;
            if before > self.bound.load || bytes_before > self.bound.bytes / 2 {
                return None;
            }
            if level.cold.count > 0 {
                if !level.cold.may_load(durable, written) {
                    return None;
                }
                level.cold.begin_load(durable, written);
                let (priority, seq) = (priority.0, level.cold.from);
                return Some(LoadFrom::Ready { priority, seq, limit: self.bound.load });
            }
        }
        None
    }

    /// Returns the first sequence number that the in-flight load for this priority may have missed.
    pub(crate) fn load_bound(&self, priority: i8) -> Option<u64> {
        self.levels.get(&Reverse(priority))?.cold.load_bound()
    }

    /// Records that a load has moved `loaded` jobs into memory and has reached sequence number `last`.
    /// Returns the number of jobs that were expected but are missing from the store.
    pub(crate) fn loaded(
        &mut self,
        priority: i8,
        loaded: u64,
        last: Option<u64>,
        exhausted: bool,
        durable: Ticket,
    ) -> u64 {
        let Some(level) = self.levels.get_mut(&Reverse(priority)) else { return 0 };
        let before = level.cold.count;
        let missing = level.cold.end_load(loaded, last.map(|seq| seq.saturating_add(1)), exhausted, durable);
        self.cold -= before - level.cold.count;
        if level.is_empty() {
            self.levels.remove(&Reverse(priority));
        }
        missing
    }

    /// Whether, for each priority, the jobs in memory come before the jobs that are only on disk. Delayed
    /// jobs that have become due are not checked.
    pub(crate) fn is_in_order(&self) -> bool {
        self.levels.values().all(|level| level.cold.is_behind(level.ready.last_key()))
    }

    /// Returns the number of delayed jobs in memory that have become due. They still count towards the bounds
    /// of the timer window.
    pub(crate) fn due(&self) -> usize {
        self.due
    }

    /// Returns the size of the [due](Ready::due) jobs, in bytes.
    pub(crate) fn due_bytes(&self) -> usize {
        self.due_bytes
    }

    /// Returns the number of ready jobs in memory that are not blocked.
    pub(crate) fn hot(&self) -> usize {
        self.hot + self.due + self.groups.held().0
    }

    /// Returns the number of jobs in memory that any worker may start now.
    pub(crate) fn startable(&self) -> usize {
        self.hot + self.due + self.groups.startable()
    }

    /// Returns the number of jobs in memory that were ready on arrival. It is at most the window's bound plus
    /// one load.
    pub(crate) fn window(&self) -> usize {
        self.hot
    }

    /// Returns the number of ready jobs that no limit of a group or kind holds back.
    pub(crate) fn demand(&self, now: Now) -> u64 {
        (self.hot + self.due) as u64 + self.cold + self.groups.demand(now)
    }

    /// Returns the number of ready jobs, in memory and in the store.
    pub(crate) fn count(&self) -> u64 {
        (self.hot() + self.blocked.len()) as u64 + self.cold()
    }

    /// Returns the number of ready jobs that are only in the store.
    pub(crate) fn cold(&self) -> u64 {
        self.cold + self.groups.stored()
    }

    /// Returns the time at which the oldest job in memory became ready.
    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        self.levels.values().filter_map(Level::oldest).chain(self.groups.oldest()).min()
    }

    /// Returns all ready jobs in memory. They are not in overall delivery order: for each priority, the jobs
    /// that were ready on arrival and the delayed jobs that became due are sorted separately.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &WaitingJob> {
        let others = self.levels.values().flat_map(|level| level.ready.values().chain(level.due.values()));
        others.chain(self.groups.entries()).chain(self.blocked.values())
    }

    /// Counts `count` jobs that recovery has found on disk, starting at `place`.
    pub(crate) fn recover_cold(&mut self, place: JobPosition, count: u64) {
        let JobPosition::Ready { priority, seq } = place else { return self.groups.recover(place, count) };
        let level = self.levels.entry(Reverse(priority)).or_default();
        level.cold.count_in(seq, count);
        self.cold += count;
    }
}

impl Level {
    fn head(&self) -> Head {
        let ready = self.ready.first();
        let due = self.due.first();
        if ready.is_none() && self.cold.count > 0 {
            return Head::Loading;
        }
        let head = match (ready, due) {
            (Some(ready), Some(due)) => {
                // Compare the times at which the jobs became ready. For a retried job this differs from its
                // enqueue time.
                if due.job.run_at < ready.job.run_at { due } else { ready }
            }
            (Some(only), None) | (None, Some(only)) => only,
            (None, None) => return Head::Nothing,
        };
        Head::Take(head.place)
    }

    fn oldest(&self) -> Option<Timestamp> {
        let ready = self.ready.first().map(|entry| entry.job.run_at);
        let due = self.due.first().map(|entry| entry.job.run_at);
        ready.into_iter().chain(due).min()
    }
}
