//! Places waiting jobs in a window in memory or leaves them in the store, and evicts jobs from full windows.

pub(super) mod expiries;
pub(super) mod load;
pub(super) mod parking;
pub(super) mod purge;
pub(super) mod ready;
pub(super) mod set_aside;
pub(super) mod sorted_deque;
pub(super) mod timers;
pub(super) mod update;
pub(super) mod window;

use std::sync::Arc;

use self::window::WaitingJob;
use super::admission::size::JobBytes;
use super::command::Known;
use super::machine::{EffectsBuilder, JobSlot, Queue, Window};
use super::storage::unflushed::UnflushedState;
use crate::id::JobId;
use crate::job::Job;
use crate::store::keys::{ChunkKey, JobPosition};

impl Queue {
    /// Makes room for a ready job that is about to arrive at `place`. A full window evicts a job of lower
    /// priority, or a job of a group that has more jobs in memory.
    pub(super) fn make_room(&mut self, place: JobPosition) {
        if let Some(evicted) = self.ready.make_room(place, self.commits.durable()) {
            self.evict(evicted);
        }
    }

    /// Allocates the position of a job that becomes ready.
    pub(super) fn ready_place(&mut self, job: &Job, fx: &mut EffectsBuilder) -> JobPosition {
        let seq = self.take_seq(fx);
        self.ready.place_at(job, seq)
    }

    /// Moves a job that has become due, or is in the wrong lane, to the lane of its group. Otherwise the jobs
    /// of a blocked group could use up the memory that is meant for ungrouped jobs.
    pub(super) fn join_group(&mut self, entry: WaitingJob, fx: &mut EffectsBuilder) {
        let place = self.ready_place(&entry.job, fx);
        self.move_ready(entry, place, fx);
    }

    /// Moves a job that was removed from its window to a new ready position.
    pub(super) fn move_ready(&mut self, entry: WaitingJob, place: JobPosition, fx: &mut EffectsBuilder) {
        self.expiries.unwatch(&entry);
        self.remove_record(entry.place, fx);
        self.write_at(place, &entry.job, fx);
        self.slots.remove(&entry.job.id);
        self.make_room(place);
        self.admit(place, entry.job);
    }

    /// Registers a waiting job whose record is being written at `place`. The job is either held in memory or
    /// counted as on disk. For a ready job, call [`Queue::make_room`] first.
    pub(super) fn admit(&mut self, place: JobPosition, job: Arc<Job>) {
        let is_timer = matches!(place, JobPosition::Timer { .. });
        self.timers.count_retry(place, &job);
        let entry = WaitingJob { place, job, ticket: self.commits.current() };
        if self.goes_to_store(place) {
            self.count_stored(place, std::slice::from_ref(&entry.job));
            return self.track_stored(entry);
        }
        self.hold_new(entry);
        if is_timer {
            self.trim_timers();
        }
    }

    /// Inserts a job into its window while its record is being written.
    pub(super) fn hold_new(&mut self, entry: WaitingJob) {
        self.unflushed.recall(&entry.job.id);
        match entry.place {
            JobPosition::Timer { .. } => self.hold_timer(entry),
            _ => self.put_ready(entry),
        }
    }

    /// Inserts an already stored job into the ready window. A delayed job that has become due keeps its old
    /// position in the store. If the job is in the wrong lane and could block other jobs, it is moved first.
    pub(super) fn hold_ready(&mut self, entry: WaitingJob, fx: &mut EffectsBuilder) {
        if self.ready.groups().is_misplaced(entry.place, &entry.job) {
            self.join_group(entry, fx);
        } else {
            self.put_ready(entry);
        }
    }

    fn put_ready(&mut self, entry: WaitingJob) {
        self.expiries.watch(&entry);
        self.slots.insert(entry.job.id, JobSlot::Ready(entry.place, entry.job.priority));
        self.ready.put(entry);
    }

    /// Inserts a timer into the timer window.
    pub(super) fn hold_timer(&mut self, entry: WaitingJob) {
        self.expiries.watch(&entry);
        self.slots.insert(entry.job.id, JobSlot::Timer(entry.place));
        self.timers.put(entry);
    }

    /// Puts a job that a worker has released back at its previous position. If earlier jobs were evicted to
    /// disk in the meantime, this job is evicted too.
    pub(super) fn requeue(&mut self, entry: WaitingJob, fx: &mut EffectsBuilder) {
        if self.ready.joins_stored_tail(&entry, self.commits.durable()) {
            self.evict(entry);
        } else {
            self.hold_ready(entry, fx);
            self.trim_ready();
        }
    }

    /// Removes a waiting job from memory. Its record stays in the store.
    pub(super) fn take_waiting(&mut self, id: &JobId) -> Option<WaitingJob> {
        let entry = match *self.slots.get(id)? {
            JobSlot::Ready(place, priority) => self.ready.take(place, priority)?,
            JobSlot::Timer(place) => self.timers.take(place)?,
            JobSlot::Running(_) => return None,
        };
        self.slots.remove(id);
        self.expiries.unwatch(&entry);
        Some(entry)
    }

    /// Changes the bounds of the windows. Jobs over the new bounds are evicted, and are loaded again when
    /// they are needed.
    pub fn resize(&mut self, window: Window) {
        self.config.window = window;
        self.ready.set_bound(window);
        self.timers.set_bound(window);
        while let Some(evicted) = self.ready.evict_beyond(self.commits.durable()) {
            self.evict(evicted);
        }
        self.trim_groups();
        self.trim_timers();
    }

    /// Returns the size of the waiting jobs in memory, in bytes, and the current bounds of the windows.
    pub fn held(&self) -> (usize, Window) {
        (self.ready.bytes() + self.timers.bytes(), self.config.window)
    }

    /// Evicts jobs from the ready window if jobs that workers have returned make it too large.
    pub(super) fn trim_ready(&mut self) {
        while let Some(evicted) = self.ready.evict_over(self.commits.durable()) {
            self.evict(evicted);
        }
    }

    /// Evicts grouped jobs to keep their window within its bounds, and to make room for jobs that may start.
    pub(super) fn trim_groups(&mut self) {
        while let Some(evicted) = self.ready.evict_grouped(self.commits.durable()) {
            self.evict(evicted);
        }
    }

    /// Evicts timers until their window is within its bounds, which may have been reduced during a load.
    pub(super) fn trim_timers(&mut self) {
        while let Some(evicted) = self.timers.evict_beyond(self.ready.due(), self.commits.durable()) {
            self.evict(evicted);
        }
    }

    /// Completes the eviction of a job that was removed from its window.
    pub(super) fn evict(&mut self, entry: WaitingJob) {
        self.slots.remove(&entry.job.id);
        self.track_stored(entry);
    }

    /// Records the id of a job that is now only in the store, so that lookups and duplicate checks still find
    /// it.
    fn track_stored(&mut self, entry: WaitingJob) {
        let id = entry.job.id;
        self.expiries.unwatch(&entry);
        if !(id.is_timed(entry.job.enqueued_at) && self.chunks.has_own_filter(entry.place)) {
            self.ids.add_stored(&id);
        }
        if entry.ticket > self.commits.durable() || self.loads.any_in_flight() {
            self.unflushed.put(entry.ticket.max(self.commits.durable()), entry.place, entry.job);
        }
    }

    /// Whether a new job at `place` is only written to the store, and not kept in memory. If so, the same
    /// holds for all later jobs of its lane.
    pub(super) fn goes_to_store(&self, place: JobPosition) -> bool {
        match place {
            JobPosition::Ready { .. } | JobPosition::Grouped { .. } => self.ready.goes_to_store(place),
            JobPosition::Timer { run_at, seq } => self.timers.goes_to_store((run_at, seq)),
            JobPosition::Dead { .. } | JobPosition::Kept { .. } => false,
        }
    }

    /// Registers the new jobs of a chunk that go directly to disk, starting at index `from`. `has_filter` is
    /// true if the chunk has its own Bloom filter.
    pub(super) fn store_chunk(&mut self, key: ChunkKey, from: usize, jobs: &[Arc<Job>], has_filter: bool) {
        let ticket = self.commits.current();
        self.count_stored(key.place(from), jobs);
        for (index, job) in jobs.iter().enumerate() {
            let is_in_filter = has_filter && job.id.is_timed(job.enqueued_at);
            if !is_in_filter {
                self.ids.add_stored(&job.id);
            }
            if !is_in_filter || self.unflushed.own_entry(&job.id).is_some() {
                self.unflushed.put(ticket, key.place(from + index), Arc::clone(job));
            }
        }
        self.unflushed.put_chunk(ticket, key, from, jobs);
    }

    /// Counts new jobs that go directly to disk, starting at `place`.
    fn count_stored(&mut self, place: JobPosition, jobs: &[Arc<Job>]) {
        let (count, ticket) = (jobs.len() as u64, self.commits.current());
        let mut size = JobBytes::default();
        jobs.iter().for_each(|job| size += JobBytes::of(job));
        if let JobPosition::Timer { run_at, seq } = place {
            self.timers.add_cold((run_at, seq), count, ticket, self.commits.durable());
            self.timers.count_in(size);
        } else {
            self.ready.add_cold(place, count, ticket, self.commits.durable());
            self.ready.count_in(size);
        }
    }

    /// Whether `count` new jobs with a total size of at most `bytes` all fit into their window without an
    /// eviction. `place` is the position of the last job.
    pub(super) fn has_room_for(&self, place: JobPosition, count: usize, bytes: usize) -> bool {
        match place {
            JobPosition::Timer { run_at, seq } => {
                !self.timers.goes_to_store((run_at, seq))
                    && self.timers.has_room_for(count + self.ready.due(), bytes)
            }
            JobPosition::Ready { .. } => {
                !self.ready.goes_to_store(place) && self.ready.has_room_for(count, bytes)
            }
            _ => false,
        }
    }

    /// Returns the state of an evicted or removed job whose latest change may not be visible in the store
    /// yet.
    pub(super) fn unflushed_state(&self, id: &JobId) -> Option<UnflushedState<'_>> {
        self.unflushed.get(id, &mut self.chunks.id_lookup())
    }

    /// Finds a job that is not in memory. A change that is not durable yet takes precedence over `known`, the
    /// record that was read from the store.
    pub(super) fn find_stored(&self, id: &JobId, known: Known) -> Option<(JobPosition, Arc<Job>)> {
        match self.unflushed_state(id) {
            Some(UnflushedState::At(place, job)) => Some((place, job.clone())),
            Some(UnflushedState::Gone | UnflushedState::Deleted) => None,
            None => known
                .filter(|stored| {
                    stored.job.id == *id && !self.chunks.is_deleted(stored.place, stored.in_chunk)
                })
                .map(|stored| (stored.place, Arc::new(stored.job))),
        }
    }

    /// Drops the entries in `unflushed` whose batches are durable. Nothing is dropped while a load is in
    /// flight, because that load may return older records.
    pub(super) fn drop_flushed(&mut self) {
        if !self.loads.any_in_flight() {
            self.unflushed.drop_durable(self.commits.durable());
            self.ended.drop_durable(self.commits.durable());
            let stored = self.ready.cold() + self.timers.cold() + self.ended.stored();
            if stored == 0 && self.unflushed.is_empty() && self.chunks.is_empty() {
                self.ids.clear_if_unused();
            }
        }
    }
}
