//! Waiting jobs: into a window in memory, or to rest in the store.

use std::sync::Arc;

use super::command::Known;
use super::enqueue::seq_of;
use super::machine::{EffectsBuilder, JobSlot, Queue, Window};
use super::unflushed::UnflushedState;
use super::window::WaitingJob;
use crate::id::JobId;
use crate::job::Job;
use crate::store::keys::{ChunkKey, JobPosition};

impl Queue {
    /// Before a ready job arrives at this place: a full window lets a job go for it, of lower priority or of a group that has more there.
    pub(super) fn make_room(&mut self, place: JobPosition) {
        let evicted = match place {
            JobPosition::Ready { priority, .. } => self.ready.evict_below(priority, self.durable),
            _ => self.ready.groups.make_room(place, self.durable),
        };
        if let Some(evicted) = evicted {
            self.evict(evicted);
        }
    }

    /// The place of a job that becomes ready.
    pub(super) fn ready_place(&mut self, job: &Job, fx: &mut EffectsBuilder) -> JobPosition {
        let seq = self.take_seq(fx);
        match self.ready.groups.takes(job) {
            true => self.ready.groups.place(job, seq),
            false => JobPosition::Ready { priority: job.priority, seq },
        }
    }

    /// A job whose time has come goes to its group, or those of a group that may not start any would fill the window of the others.
    pub(super) fn join_group(&mut self, entry: WaitingJob, fx: &mut EffectsBuilder) {
        let place = self.ready_place(&entry.job, fx);
        self.move_ready(entry, place, fx);
    }

    /// Moves a job that was taken out of its window to a place among the ready jobs.
    pub(super) fn move_ready(&mut self, entry: WaitingJob, place: JobPosition, fx: &mut EffectsBuilder) {
        self.unwatch_expiry(&entry);
        self.leave(entry.place, fx);
        self.write_at(place, &entry.job, fx);
        self.slots.remove(&entry.job.id);
        self.make_room(place);
        self.admit(place, entry.job);
    }

    /// Takes on a waiting job whose record is being written at `place`: into memory, or behind others into the store. For a ready one
    /// [room](Queue::make_room) was made.
    pub(super) fn admit(&mut self, place: JobPosition, job: Arc<Job>) {
        let is_timer = matches!(place, JobPosition::Timer { .. });
        self.retrying += u64::from(is_timer && job.attempts() > 0);
        let entry = WaitingJob { place, job, ticket: self.this_ticket() };
        if self.goes_to_store(place) {
            self.count_stored(place, std::slice::from_ref(&entry.job));
            return self.leave_to_store(entry);
        }
        self.hold_new(entry);
        if is_timer {
            self.trim_timers();
        }
    }

    /// Holds a job in memory whose record is being written.
    pub(super) fn hold_new(&mut self, entry: WaitingJob) {
        self.resting.recall(&entry.job.id);
        match entry.place {
            JobPosition::Timer { .. } => self.hold_timer(entry),
            _ => self.put_ready(entry),
        }
    }

    /// Holds a ready job in memory whose record stands at its place, which may be that of a timer. One that would hold up others there gets
    /// another one.
    pub(super) fn hold_ready(&mut self, entry: WaitingJob, fx: &mut EffectsBuilder) {
        if self.ready.groups.is_misplaced(entry.place, &entry.job) {
            self.join_group(entry, fx);
        } else {
            self.put_ready(entry);
        }
    }

    fn put_ready(&mut self, entry: WaitingJob) {
        self.watch_expiry(&entry);
        self.slots.insert(entry.job.id, JobSlot::Ready(entry.place, entry.job.priority));
        self.ready.put(entry);
    }

    /// Holds a timer in memory whose record stands at its place.
    pub(super) fn hold_timer(&mut self, entry: WaitingJob) {
        self.watch_expiry(&entry);
        self.slots.insert(entry.job.id, JobSlot::Timer(entry.place));
        self.timers.put(entry);
    }

    /// Takes a job back from a worker, to its old place: when jobs before it rest meanwhile, it rests with them.
    pub(super) fn take_back(&mut self, entry: WaitingJob, fx: &mut EffectsBuilder) {
        if self.ready.rests_behind(&entry, self.durable) {
            self.evict(entry);
        } else {
            self.hold_ready(entry, fx);
            self.trim_ready();
        }
    }

    /// Takes a waiting job out of memory. Its record still stands.
    pub(super) fn take_waiting(&mut self, id: &JobId) -> Option<WaitingJob> {
        let entry = match *self.slots.get(id)? {
            JobSlot::Ready(place, priority) => self.ready.take(place, priority)?,
            JobSlot::Timer(place) => self.take_timer(place)?,
            JobSlot::Running(_) => return None,
        };
        self.slots.remove(id);
        self.unwatch_expiry(&entry);
        Some(entry)
    }

    /// Takes a timer out of the window in memory.
    fn take_timer(&mut self, place: JobPosition) -> Option<WaitingJob> {
        let JobPosition::Timer { run_at, seq } = place else { return None };
        let entry = self.timers.take((run_at, seq))?;
        self.timer_out(place, &entry.job);
        Some(entry)
    }

    /// Keeps the count of retries: a job leaves the timers, in memory or at rest.
    pub(super) fn timer_out(&mut self, place: JobPosition, job: &Job) {
        if matches!(place, JobPosition::Timer { .. }) && job.attempts() > 0 {
            self.retrying = self.retrying.saturating_sub(1);
        }
    }

    fn watch_expiry(&mut self, entry: &WaitingJob) {
        if let Some(at) = entry.job.expires_at() {
            self.expiries.insert((at, seq_of(entry.place), entry.job.id));
        }
    }

    pub(super) fn unwatch_expiry(&mut self, entry: &WaitingJob) {
        if let Some(at) = entry.job.expires_at() {
            self.expiries.remove(&(at, seq_of(entry.place), entry.job.id));
        }
    }

    /// Holds no more than this in memory from now on: what is over rests until the window comes to it again.
    pub fn resize(&mut self, window: Window) {
        self.tuning.window = window;
        self.ready.set_bound(window);
        self.timers.set_bound(window);
        while let Some(evicted) = self.ready.evict_beyond(self.durable) {
            self.evict(evicted);
        }
        self.trim_groups();
        self.trim_timers();
    }

    /// Bytes of waiting jobs in memory, and the bounds in force.
    #[must_use]
    pub fn held(&self) -> (usize, Window) {
        (self.ready.bytes() + self.timers.bytes(), self.tuning.window)
    }

    /// Keeps the window's bound after jobs have come back from workers.
    pub(super) fn trim_ready(&mut self) {
        while let Some(evicted) = self.ready.evict_over(self.durable) {
            self.evict(evicted);
        }
    }

    /// Keeps the bound of the groups' window, and makes room in it for those that may start.
    pub(super) fn trim_groups(&mut self) {
        while let Some(evicted) = self.ready.groups.evict_over(self.durable) {
            self.evict(evicted);
        }
    }

    /// Keeps the timers' bound after it has become smaller, also when a load was on its way then.
    pub(super) fn trim_timers(&mut self) {
        while let Some(evicted) = self.timers.evict_beyond(self.ready.due, self.durable) {
            self.evict(evicted);
        }
    }

    /// A waiting job leaves memory for the store.
    pub(super) fn evict(&mut self, entry: WaitingJob) {
        self.slots.remove(&entry.job.id);
        self.leave_to_store(entry);
    }

    /// A job that is not among those in memory rests in the store.
    fn leave_to_store(&mut self, entry: WaitingJob) {
        let id = entry.job.id;
        self.unwatch_expiry(&entry);
        if !(id.is_timed(entry.job.enqueued_at) && self.chunks.has_own_filter(entry.place)) {
            self.known_ids.insert(&id);
        }
        if entry.ticket > self.durable || self.loads > 0 {
            self.resting.put(entry.ticket.max(self.durable), entry.place, entry.job);
        }
    }

    /// Whether a job that arrives at `place` goes to rest, and with it all that arrive behind.
    pub(super) fn goes_to_store(&self, place: JobPosition) -> bool {
        match place {
            JobPosition::Ready { .. } | JobPosition::Grouped { .. } => self.ready.goes_to_store(place),
            JobPosition::Timer { run_at, seq } => self.timers.goes_to_store((run_at, seq)),
            JobPosition::Dead { .. } | JobPosition::Kept { .. } => false,
        }
    }

    /// New jobs that stand in one chunk go to rest as they come, the first of them as number `from` of the chunk, which tells with
    /// `has_own_filter` whether it knows its ids by itself.
    pub(super) fn store_chunk(&mut self, key: ChunkKey, from: usize, jobs: &[Arc<Job>], sifts: bool) {
        let ticket = self.this_ticket();
        self.count_stored(key.place(from), jobs);
        for (index, job) in jobs.iter().enumerate() {
            let sifted = sifts && job.id.is_timed(job.enqueued_at);
            if !sifted {
                self.known_ids.insert(&job.id);
            }
            if !sifted || self.resting.alone(&job.id).is_some() {
                self.resting.put(ticket, key.place(from + index), Arc::clone(job));
            }
        }
        self.resting.put_together(ticket, key, from, jobs);
    }

    /// New jobs go to rest, the first of them at `place`.
    fn count_stored(&mut self, place: JobPosition, jobs: &[Arc<Job>]) {
        let (count, ticket) = (jobs.len() as u64, self.this_ticket());
        if let JobPosition::Timer { run_at, seq } = place {
            self.timers.add_cold((run_at, seq), count, ticket, self.durable);
        } else {
            self.ready.add_cold(place, count, ticket, self.durable);
            self.ready.count_in(jobs.iter().map(|job| job.payload.data.len()).sum());
        }
    }

    /// Whether new jobs stay in memory, all of them and without another one giving way for them: `count` of one place, together
    /// of at most so many bytes, the last of them at `place`.
    pub(super) fn has_room_for(&self, place: JobPosition, count: usize, bytes: usize) -> bool {
        match place {
            JobPosition::Timer { run_at, seq } => {
                !self.timers.goes_to_store((run_at, seq))
                    && self.timers.has_room_for(count + self.ready.due, bytes)
            }
            JobPosition::Ready { .. } => {
                !self.ready.goes_to_store(place) && self.ready.has_room_for(count, bytes)
            }
            _ => false,
        }
    }

    /// What is true of an id that is not in memory, while the store does not show it.
    pub(super) fn unflushed_state(&self, id: &JobId) -> Option<UnflushedState<'_>> {
        self.resting.get(id, &mut self.chunks.id_lookup())
    }

    /// What is true of an id that is not in memory: the queue's own newer word first, then the store's.
    pub(super) fn find_stored(&self, id: &JobId, known: Known) -> Option<(JobPosition, Arc<Job>)> {
        match self.unflushed_state(id) {
            Some(UnflushedState::At(place, job)) => Some((place, job.clone())),
            Some(UnflushedState::Gone | UnflushedState::Deleted) => None,
            None => known
                .filter(|stored| stored.job.id == *id && !self.has_left(stored.place, stored.in_chunk))
                .map(|stored| (stored.place, Arc::new(stored.job))),
        }
    }

    /// Whether what the store showed in a chunk is no longer there.
    pub(super) fn has_left(&self, place: JobPosition, in_chunk: bool) -> bool {
        in_chunk && !self.chunks.has(place)
    }

    /// While a scan is on its way its records may be older than what is durable, so nothing is forgotten.
    pub(super) fn forget_flushed(&mut self) {
        if self.loads == 0 {
            self.resting.forget_durable(self.durable);
            let rests = self.ready.cold() + self.timers.cold() + self.dead + self.kept_count();
            let remembers = !self.remembered.is_empty() || !self.chunks.is_empty();
            if rests == 0 && self.resting.is_empty() && !remembers {
                self.known_ids.clear();
            }
        }
    }
}
