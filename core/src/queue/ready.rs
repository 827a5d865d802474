//! Ready jobs: higher priority first, then arrival. Of each priority level the head is in memory, the tail may rest.
//!
//! A level merges two streams by arrival: jobs that were ready when they came (ordered by sequence number) and timers
//! that have come due (ordered by their time). Neither is rewritten in the store when it becomes ready.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::abilities::Abilities;
use super::effect::{LoadFrom, Ticket};
use super::groups::Groups;
use super::machine::Window;
use super::window::{StoredTail, WaitingJob};
use crate::job::Job;
use crate::store::keys::JobPosition;
use crate::time::Timestamp;

/// The ready jobs of a queue.
#[derive(Debug, Default)]
pub(super) struct Ready {
    /// Jobs of groups.
    pub(super) groups: Groups,
    bound: Window,
    levels: BTreeMap<Reverse<i8>, Level>,
    /// Jobs in memory that arrived ready.
    hot: usize,
    /// Timers in memory that have come due, and their bytes.
    pub(super) due: usize,
    pub(super) due_bytes: usize,
    bytes: usize,
    cold: u64,
    /// Bytes of the payloads of all, in memory and in the store.
    payload_bytes: u64,
}

#[derive(Debug, Default)]
struct Level {
    /// Jobs that arrived ready, by sequence number.
    ready: BTreeMap<u64, WaitingJob>,
    ready_bytes: usize,
    /// Timers that have come due.
    due: BTreeMap<(Timestamp, u64), WaitingJob>,
    cold: StoredTail<u64>,
}

impl Level {
    /// Whether nothing is left to remember. An answer on its way is: it must not be taken for that of a later load.
    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.due.is_empty() && self.cold.count == 0 && !self.cold.is_loading()
    }
}

/// The head of a level, or why there is none to take.
enum Head {
    Take(JobPosition),
    OnItsWay,
    Nothing,
}

impl Ready {
    pub(super) fn new(bound: Window) -> Ready {
        let groups = Groups::new(bound);
        Ready { groups, bound, ..Ready::default() }
    }

    /// Whether so many more jobs without a group are within the window's bounds.
    pub(super) fn has_room_for(&self, count: usize, bytes: usize) -> bool {
        self.hot + count <= self.bound.jobs && self.bytes + bytes <= self.bound.bytes
    }

    /// Whether a job that arrives at this place goes to rest: it is behind resting jobs, or the window is full.
    pub(super) fn goes_to_store(&self, place: JobPosition) -> bool {
        let JobPosition::Ready { priority, seq } = place else { return self.groups.goes_to_store(place) };
        let full = self.hot >= self.bound.jobs || self.bytes >= self.bound.bytes;
        full || self.is_behind_cold(priority, seq)
    }

    fn is_behind_cold(&self, priority: i8, seq: u64) -> bool {
        self.levels.get(&Reverse(priority)).is_some_and(|level| level.cold.is_before(seq))
    }

    /// Counts jobs that go to rest, written by batch `ticket`, the first of them at `seq`.
    pub(super) fn add_cold(&mut self, place: JobPosition, count: u64, ticket: Ticket, durable: Ticket) {
        let JobPosition::Ready { priority, seq } = place else {
            return self.groups.add_resting(place, count, ticket);
        };
        let level = self.levels.entry(Reverse(priority)).or_default();
        level.cold.add(seq, count, ticket, durable);
        self.cold += count;
    }

    /// Whether a job that comes back stands behind resting ones: then it is counted as resting too.
    pub(super) fn rests_behind(&mut self, entry: &WaitingJob, durable: Ticket) -> bool {
        let JobPosition::Ready { priority, seq } = entry.place else { return false };
        let behind = self.is_behind_cold(priority, seq);
        if behind {
            self.add_cold(entry.place, 1, entry.ticket, durable);
            self.count_in(entry.job.payload.data.len());
        }
        behind
    }

    /// Puts a job that belongs in memory: new, back from a worker, come due, or loaded.
    pub(super) fn put(&mut self, entry: WaitingJob) {
        self.count_in(entry.job.payload.data.len());
        if let JobPosition::Grouped { .. } = entry.place {
            return self.groups.put(entry);
        }
        let bytes = entry.job.weight();
        self.bytes += bytes;
        let level = self.levels.entry(Reverse(entry.job.priority)).or_default();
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
                unreachable!("the others stand elsewhere")
            }
        }
    }

    /// While the window is full and a lower level has a tail in memory, that tail goes to rest: a job of a higher
    /// priority must never wait for the backlog below it.
    pub(super) fn evict_below(&mut self, priority: i8, durable: Ticket) -> Option<WaitingJob> {
        if self.hot < self.bound.jobs {
            return None;
        }
        let lowest = self.levels.iter().rev().find(|(_, level)| !level.ready.is_empty())?.0.0;
        if lowest >= priority { None } else { self.evict(lowest, durable) }
    }

    /// While jobs that came back from workers have taken the window over its bound, its tail goes to rest.
    pub(super) fn evict_over(&mut self, durable: Ticket) -> Option<WaitingJob> {
        if self.hot <= self.bound.jobs + self.bound.load {
            return None;
        }
        self.evict_last(durable)
    }

    /// Leaves the last job of the lowest priority to the store.
    pub(super) fn evict_last(&mut self, durable: Ticket) -> Option<WaitingJob> {
        let lowest = self.levels.iter().rev().find(|(_, level)| !level.ready.is_empty())?.0.0;
        self.evict(lowest, durable)
    }

    /// While the window is over a bound that has become smaller, its tail goes to rest.
    pub(super) fn evict_beyond(&mut self, durable: Ticket) -> Option<WaitingJob> {
        let over = self.hot > self.bound.jobs || self.bytes > self.bound.bytes && self.hot > 1;
        if over { self.evict_last(durable) } else { None }
    }

    pub(super) fn set_bound(&mut self, bound: Window) {
        self.groups.set_bound(bound);
        self.bound = bound;
    }

    /// Bytes of the jobs in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.groups.held().1
    }

    fn evict(&mut self, priority: i8, durable: Ticket) -> Option<WaitingJob> {
        let level = self.levels.get_mut(&Reverse(priority))?;
        let (_, entry) = level.ready.pop_last()?;
        level.ready_bytes -= entry.job.weight();
        self.hot -= 1;
        self.bytes -= entry.job.weight();
        self.add_cold(entry.place, 1, entry.ticket, durable);
        Some(entry)
    }

    /// Takes the next job for a worker, or without a worker the next job that waits. The caller [starts](Ready::started) it or
    /// [does not](Groups::not_started), and has to check its kind. Its record may not be durable yet: only replies to producers wait for that.
    pub(super) fn pull(&mut self, worker: Option<&Abilities>) -> Option<WaitingJob> {
        let (place, priority) = self.next(worker)?;
        if let JobPosition::Grouped { .. } = place {
            return self.pull_of_group(place);
        }
        self.take(place, priority)
    }

    /// Takes a job that is one too many, which does not start: the next one, or where most jobs have groups, the first of the group that has
    /// the most.
    pub(super) fn pull_surplus(&mut self) -> Option<WaitingJob> {
        let grouped = self.groups.held().0 as u64 + self.groups.resting();
        let of_most = self.groups.first_of_most().filter(|_| grouped * 2 >= self.count());
        of_most.and_then(|place| self.pull_of_group(place)).or_else(|| self.pull(None))
    }

    fn pull_of_group(&mut self, place: JobPosition) -> Option<WaitingJob> {
        self.groups.pull(place).inspect(|entry| self.count_out(&entry.job))
    }

    /// Whether a job that needs no particular worker can be pulled.
    pub(super) fn can_pull(&self) -> bool {
        self.can_pull_beside(|| self.groups.first_priority())
    }

    /// Whether a worker gets a job if the first job that the groups have for it has this priority.
    pub(super) fn can_pull_beside(&self, of_group: impl FnOnce() -> Option<i8>) -> bool {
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
                // Higher priority goes first even if it must be read from the store.
                Head::Take(_) | Head::OnItsWay => return group_first.and(found),
            }
        }
        found
    }

    /// A job that was taken starts.
    pub(super) fn started(&mut self, place: JobPosition, job: &Job) {
        if !self.groups.is_empty() {
            self.groups.started(place, job);
        }
    }

    /// Removes the job at a place from memory.
    pub(super) fn take(&mut self, place: JobPosition, priority: i8) -> Option<WaitingJob> {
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
        if level.is_empty() {
            self.levels.remove(&Reverse(priority));
        }
        self.count_out(&entry.job);
        Some(entry)
    }

    /// Counts payloads of so many bytes in. Callers do so for jobs that become ready in the store.
    pub(super) fn count_in(&mut self, payload_bytes: usize) {
        self.payload_bytes += payload_bytes as u64;
    }

    /// Counts the payload of a job out. Callers do so for jobs that they take out of the store.
    pub(super) fn count_out(&mut self, job: &Job) {
        self.payload_bytes = self.payload_bytes.saturating_sub(job.payload.data.len() as u64);
    }

    /// Bytes of the payloads of all ready jobs, wherever they are.
    pub(super) fn payload_bytes(&self) -> u64 {
        self.payload_bytes
    }

    /// The job at a place in memory.
    pub(super) fn get(&self, place: JobPosition, priority: i8) -> Option<&WaitingJob> {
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

    /// A resting job leaves the region without having been in memory. `false` when the place is not behind the window.
    pub(super) fn forget_cold(&mut self, place: JobPosition) -> bool {
        let JobPosition::Ready { priority, seq } = place else { return self.groups.forget_resting(place) };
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

    /// The load that the window needs next: for the highest level that rests, once what stands before its tail runs low.
    /// Lower levels make room for it.
    pub(super) fn wants_load(&mut self, durable: Ticket, written: Ticket) -> Option<LoadFrom> {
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

    /// The first sequence number that a load of this level on its way cannot vouch for.
    pub(super) fn load_bound(&self, priority: i8) -> Option<u64> {
        self.levels.get(&Reverse(priority))?.cold.load_bound()
    }

    /// Takes note that a load has come back, having moved `loaded` jobs to memory and reached `last`. Returns the number
    /// of jobs that should be there and are not.
    pub(super) fn loaded(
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

    /// Whether every job in memory that arrived ready stands before those of its priority that rest.
    pub(super) fn is_in_order(&self) -> bool {
        self.levels.values().all(|level| level.cold.is_behind(level.ready.keys().next_back()))
    }

    /// Jobs in memory.
    pub(super) fn hot(&self) -> usize {
        self.hot + self.due + self.groups.held().0
    }

    /// Jobs in memory that no group holds back.
    pub(super) fn startable(&self) -> usize {
        self.hot + self.due + self.groups.startable()
    }

    /// Jobs in memory that arrived ready; bounded by the window and one load.
    pub(super) fn window(&self) -> usize {
        self.hot
    }

    /// All ready jobs, wherever they are.
    pub(super) fn count(&self) -> u64 {
        self.hot() as u64 + self.cold()
    }

    /// Jobs that rest.
    pub(super) fn cold(&self) -> u64 {
        self.cold + self.groups.resting()
    }

    /// When the job that waits longest became ready.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.levels.values().filter_map(Level::oldest).chain(self.groups.oldest()).min()
    }

    /// Every entry in memory, in order of delivery within each stream.
    pub(super) fn entries(&self) -> impl Iterator<Item = &WaitingJob> {
        let others = self.levels.values().flat_map(|level| level.ready.values().chain(level.due.values()));
        others.chain(self.groups.entries())
    }

    /// Counts resting jobs in at start, the first of which stands at `seq`.
    pub(super) fn recover_cold(&mut self, place: JobPosition, count: u64) {
        let JobPosition::Ready { priority, seq } = place else { return self.groups.recover(place, count) };
        let level = self.levels.entry(Reverse(priority)).or_default();
        level.cold.count_in(seq, count);
        self.cold += count;
    }
}

impl Level {
    fn head(&self) -> Head {
        let ready = self.ready.values().next();
        let due = self.due.values().next();
        if ready.is_none() && self.cold.count > 0 {
            return Head::OnItsWay;
        }
        let head = match (ready, due) {
            (Some(ready), Some(due)) => {
                // By when each became ready, which for a job that was made ready again is not when it was enqueued.
                if due.job.run_at < ready.job.run_at { due } else { ready }
            }
            (Some(only), None) | (None, Some(only)) => only,
            (None, None) => return Head::Nothing,
        };
        Head::Take(head.place)
    }

    fn oldest(&self) -> Option<Timestamp> {
        let ready = self.ready.values().next().map(|entry| entry.job.run_at);
        let due = self.due.values().next().map(|entry| entry.job.run_at);
        ready.into_iter().chain(due).min()
    }
}
