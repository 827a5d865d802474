//! Holds the timers of a queue, which are its delayed jobs and retries. The earliest timers are in memory,
//! while later ones may be only in the store.

use std::collections::BTreeMap;

use super::window::{StoredTail, WaitingJob};
use crate::job::Job;
use crate::queue::admission::size::JobBytes;
use crate::queue::effect::{LoadFrom, Ticket};
use crate::queue::machine::Window;
use crate::store::keys::JobPosition;
use crate::time::Timestamp;

/// The sort key of a timer: its due time and its sequence number.
pub(crate) type TimerKey = (Timestamp, u64);

/// The timers of a queue.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    bound: Window,
    hot: BTreeMap<TimerKey, WaitingJob>,
    bytes: usize,
    cold: StoredTail<TimerKey>,
    /// The total size of all timers, in memory and in the store.
    size: JobBytes,
    /// The number of timers that wait for a retry, in memory and in the store.
    retrying: u64,
    /// Whether the queue was recovered with delayed jobs on disk, and has not loaded any of them yet.
    unread: bool,
}

impl Timers {
    pub(crate) fn new(bound: Window) -> Timers {
        Timers { bound, ..Timers::default() }
    }

    /// Whether `count` more timers with a total size of `bytes` fit into the window.
    pub(crate) fn has_room_for(&self, count: usize, bytes: usize) -> bool {
        self.hot.len() + count <= self.bound.jobs && self.bytes + bytes <= self.bound.bytes
    }

    /// Whether a new timer at `key` is only written to the store, because earlier timers are also only in the
    /// store.
    pub(crate) fn goes_to_store(&self, key: TimerKey) -> bool {
        self.cold.is_before(key)
    }

    /// Records that `count` new timers were written to disk without being kept in memory. `key` is the key of
    /// the first one. `ticket` identifies the batch that writes them, and `durable` the newest durable batch.
    pub(crate) fn add_cold(&mut self, key: TimerKey, count: u64, ticket: Ticket, durable: Ticket) {
        self.cold.add(key, count, ticket, durable);
    }

    /// Evicts the timer that is due last, if the window exceeds its limits. The earliest timer stays in
    /// memory however large it is, because it could not become ready otherwise.
    pub(crate) fn evict_beyond(&mut self, due: usize, durable: Ticket) -> Option<WaitingJob> {
        let over = self.bytes > self.bound.bytes && self.hot.len() > 1;
        if self.hot.len() + due <= self.bound.jobs && !over {
            return None;
        }
        self.evict_last(durable)
    }

    /// Evicts the timer that is due last.
    pub(crate) fn evict_last(&mut self, durable: Ticket) -> Option<WaitingJob> {
        let (key, last) = self.hot.pop_last()?;
        self.bytes -= last.job.weight();
        self.cold.add(key, 1, last.ticket, durable);
        Some(last)
    }

    pub(crate) fn set_bound(&mut self, bound: Window) {
        self.bound = bound;
    }

    /// Returns the size of the timers in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds to the total size. Callers use this for timers that go directly to the store.
    pub(crate) fn count_in(&mut self, size: JobBytes) {
        self.size += size;
    }

    /// Subtracts a job from the total size. Callers use this when they load or remove a timer that
    /// was only on disk.
    pub(crate) fn count_out(&mut self, job: &Job) {
        self.size -= JobBytes::of(job);
    }

    /// Returns the total size of all timers, in memory and in the store.
    pub(crate) fn size(&self) -> JobBytes {
        self.size
    }

    /// Inserts a new or loaded timer into the window.
    pub(crate) fn put(&mut self, entry: WaitingJob) {
        let key = timer_key(entry.place).expect("the position of a delayed job must be `Timer`");
        self.bytes += entry.job.weight();
        self.count_in(JobBytes::of(&entry.job));
        self.hot.insert(key, entry);
    }

    /// Removes and returns the earliest timer if it is due.
    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<WaitingJob> {
        let first = self.hot.first_entry()?;
        if first.key().0 > now {
            return None;
        }
        let entry = first.remove();
        self.bytes -= entry.job.weight();
        self.count_out(&entry.job);
        Some(entry)
    }

    /// Removes a timer from memory.
    pub(crate) fn take(&mut self, place: JobPosition) -> Option<WaitingJob> {
        let entry = self.hot.remove(&timer_key(place)?)?;
        self.uncount_retry(place, &entry.job);
        self.bytes -= entry.job.weight();
        self.count_out(&entry.job);
        Some(entry)
    }

    /// Returns the timer at this position if it is in memory.
    pub(crate) fn get(&self, place: JobPosition) -> Option<&WaitingJob> {
        self.hot.get(&timer_key(place)?)
    }

    /// Stops counting a timer that is only on disk, without loading it. Returns `false` if no such timer is
    /// counted at this key.
    pub(crate) fn remove_cold(&mut self, key: TimerKey) -> bool {
        let is_stored = self.cold.is_before(key);
        if is_stored {
            self.cold.count -= 1;
        }
        is_stored
    }

    /// Returns the next load for the timer window, if one is needed. `due` and `due_bytes` are the number and
    /// size of the timers that have already become ready, which still count towards the window's limits.
    pub(crate) fn wants_load(
        &mut self,
        due: usize,
        due_bytes: usize,
        durable: Ticket,
        written: Ticket,
    ) -> Option<LoadFrom> {
        let held = self.hot.len() + due;
        let full = self.bytes + due_bytes > self.bound.bytes / 2;
        if full || held + self.bound.load > self.bound.jobs || !self.cold.may_load(durable, written) {
            return None;
        }
        self.cold.begin_load(durable, written);
        let (run_at, seq) = self.cold.from;
        Some(LoadFrom::Timers { run_at, seq, limit: self.bound.load })
    }

    /// Returns the first key that the load in flight may have missed.
    pub(crate) fn load_bound(&self) -> Option<TimerKey> {
        self.cold.load_bound()
    }

    /// Records that a load has completed. See [`super::ready::Ready::loaded`].
    pub(crate) fn loaded(
        &mut self,
        loaded: u64,
        last: Option<TimerKey>,
        exhausted: bool,
        durable: Ticket,
    ) -> u64 {
        self.unread = false;
        let next = last.map(|(run_at, seq)| (run_at, seq.saturating_add(1)));
        self.cold.end_load(loaded, next, exhausted, durable)
    }

    /// When the first timer in memory is due.
    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.hot.keys().next().map(|key| key.0)
    }

    /// Whether all timers in memory are due before the timers that are only on disk.
    pub(crate) fn is_in_order(&self) -> bool {
        self.cold.is_behind(self.hot.keys().next_back())
    }

    /// Returns the number of timers, in memory and in the store.
    pub(crate) fn count(&self) -> u64 {
        self.hot.len() as u64 + self.cold.count
    }

    /// Returns the number of timers that are only in the store.
    pub(crate) fn cold(&self) -> u64 {
        self.cold.count
    }

    /// Counts `count` timers that recovery has found on disk, starting at `key`.
    pub(crate) fn recover_cold(&mut self, key: TimerKey, count: u64) {
        self.cold.count_in(key, count);
        self.unread = true;
    }

    /// Whether recovered timers are overdue but not loaded yet. Until they are loaded, the next job to
    /// deliver is unknown.
    pub(crate) fn has_unloaded_due(&self, now: Timestamp) -> bool {
        self.unread && self.cold.count > 0 && self.cold.from.0 <= now
    }

    /// Returns all timers in memory, by due time.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &WaitingJob> {
        self.hot.values()
    }

    /// Returns the number of timers that wait for a retry, in memory and in the store.
    pub(crate) fn retrying(&self) -> u64 {
        self.retrying
    }

    /// Counts a new or recovered waiting job as retrying, if it is a timer that waits for a retry.
    #[inline]
    pub(crate) fn count_retry(&mut self, place: JobPosition, job: &Job) {
        self.retrying += u64::from(matches!(place, JobPosition::Timer { .. }) && job.awaits_retry());
    }

    /// Updates the count of retrying jobs when a delayed job, in memory or on disk, becomes ready or is
    /// removed.
    pub(crate) fn uncount_retry(&mut self, place: JobPosition, job: &Job) {
        if matches!(place, JobPosition::Timer { .. }) && job.awaits_retry() {
            self.retrying = self.retrying.saturating_sub(1);
        }
    }
}

/// Returns the sort key for a timer's position, or `None` for other positions.
pub(crate) fn timer_key(place: JobPosition) -> Option<TimerKey> {
    match place {
        JobPosition::Timer { run_at, seq } => Some((run_at, seq)),
        _ => None,
    }
}
