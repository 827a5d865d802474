//! Requests loads from the store, and moves the loaded jobs into the windows.

use std::sync::Arc;

use super::timers::timer_key;
use super::window::{WaitingJob, seq_of};
use crate::id::JobId;
use crate::queue::Length;
use crate::queue::command::Stored;
use crate::queue::effect::{LaneStart, LoadFrom, QueueOutput, Ticket};
use crate::queue::groups::LaneLoad;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::storage::unflushed::UnflushedState;
use crate::store::keys::JobPosition;
use crate::time::Now;

/// The reads that the queue has requested from the store, and the work that waits for them.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    in_flight: u32,
    trimming: Option<Length>,
}

impl Loads {
    #[inline]
    pub(crate) fn any_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Returns the length limit that the queue still exceeds, because the jobs to drop must be loaded first.
    #[inline]
    pub(crate) fn trimming(&self) -> Option<Length> {
        self.trimming
    }

    /// Sets the length limit to enforce again after each load.
    pub(crate) fn set_trimming(&mut self, max: Option<Length>) {
        self.trimming = max;
    }

    fn request(&mut self, load: LoadFrom, fx: &mut EffectsBuilder) {
        self.in_flight += 1;
        fx.now(QueueOutput::Load(load));
    }
}

impl Queue {
    /// Requests the reads from the store that are needed now: to rebuild the Bloom filter of ids, to refill
    /// the windows of waiting jobs, and to find finished jobs whose retention has ended.
    pub(crate) fn request_loads(&mut self, now: Now, fx: &mut EffectsBuilder) {
        let written = self.commits.last() + u64::from(self.commits.has_open_batch(&fx.writes));
        // Scan the ids only when no other load is in flight. Entries in `unflushed` can be dropped only while
        // no load is in flight, so continuously overlapping loads would make that table grow without bound.
        if !self.loads.any_in_flight()
            && let Some(load) = self.wants_ids(written)
        {
            self.loads.request(load, fx);
        }
        if !self.parking.is_parked() || self.loads.trimming().is_some() {
            self.fill_windows(written, fx);
        }
        while let Some(load) =
            self.ended.begin_scan(now.wall, self.commits.durable(), self.config.window.load)
        {
            self.loads.request(load, fx);
        }
    }

    fn fill_windows(&mut self, written: Ticket, fx: &mut EffectsBuilder) {
        let (due, due_bytes) = (self.ready.due(), self.ready.due_bytes());
        if let Some(load) = self.timers.wants_load(due, due_bytes, self.commits.durable(), written) {
            self.loads.request(load, fx);
        }
        if let Some(load) = self.ready.wants_load(self.commits.durable(), written) {
            self.loads.request(load, fx);
        }
        if let Some(load) = self.ready.wants_lanes(self.commits.durable(), self.next_seq) {
            self.loads.request(load, fx);
        }
    }

    /// Returns the next load for the scan that rebuilds the id filter, if one is needed.
    fn wants_ids(&mut self, written: Ticket) -> Option<LoadFrom> {
        let jobs = || {
            let stored = self.ready.count() + self.timers.count() + self.ended.stored();
            stored as usize + self.leases.count()
        };
        self.ids.wants_load(jobs, self.commits.durable(), written)
    }

    /// Processes the result of a load.
    pub(crate) fn loaded(
        &mut self,
        now: Now,
        from: LoadFrom,
        found: Vec<Stored>,
        exhausted: bool,
        fx: &mut EffectsBuilder,
    ) {
        self.loads.in_flight = self.loads.in_flight.saturating_sub(1);
        // Expire the jobs in memory first, because they arrived before the loaded jobs.
        self.end_expired_in_memory(now, fx);
        let missing = match from {
            LoadFrom::Ready { priority, .. } => {
                let bound = self.ready.load_bound(priority);
                let (loaded, last, whole) = self.take_loaded(now, found, seq_of, bound, fx);
                self.ready.loaded(priority, loaded, last, exhausted && whole, self.commits.durable())
            }
            LoadFrom::Groups { lanes, until } => self.groups_loaded(now, &lanes, until, found, exhausted, fx),
            LoadFrom::Timers { .. } => {
                let bound = self.timers.load_bound();
                let (loaded, last, whole) = self.take_loaded(now, found, timer_key, bound, fx);
                self.timers.loaded(loaded, last, exhausted && whole, self.commits.durable())
            }
            LoadFrom::Kept { until, .. } => {
                self.drop_kept(until, found, exhausted, fx);
                0
            }
            LoadFrom::History { .. } => {
                self.trim_history(now.wall, found, exhausted, fx);
                0
            }
            LoadFrom::Index { .. } | LoadFrom::Ids { .. } => {
                self.ids_loaded(now.wall, &found, exhausted, fx);
                0
            }
        };
        if missing > 0 {
            fx.now(QueueOutput::Fault(format!(
                "{missing} waiting jobs of queue {} were counted but are missing from the store",
                self.name
            )));
        }
        if let Some(max) = self.loads.trimming() {
            self.trim(now, max, fx);
        }
        self.trim_ready();
        self.trim_timers();
        self.drop_flushed();
    }

    /// Moves the loaded records with keys below `bound` into memory. Returns the number of records that were
    /// not stale, the last key processed, and whether all records were below `bound`.
    fn take_loaded<K: Ord + Copy>(
        &mut self,
        now: Now,
        found: Vec<Stored>,
        key_of: fn(JobPosition) -> Option<K>,
        bound: Option<K>,
        fx: &mut EffectsBuilder,
    ) -> (u64, Option<K>, bool) {
        let (mut loaded, mut last) = (0, None);
        for stored in found {
            let key = key_of(stored.place);
            if bound.is_some_and(|bound| key >= Some(bound)) {
                return (loaded, last, false);
            }
            last = key;
            loaded += u64::from(self.take_stored(now, stored, fx));
        }
        (loaded, last, true)
    }

    /// Moves a loaded record into memory. Returns `false` if the record is stale.
    fn take_stored(&mut self, now: Now, stored: Stored, fx: &mut EffectsBuilder) -> bool {
        self.split_batch(fx);
        let Stored { place, in_chunk, job } = stored;
        if self.is_stale_record(&job.id, place, in_chunk) {
            return false;
        }
        // Keep the job's entry in `unflushed` while another load is in flight, because that load may return a
        // stale record.
        if !self.loads.any_in_flight() {
            self.unflushed.recall(&job.id);
        }
        if matches!(place, JobPosition::Timer { .. }) {
            self.timers.count_out(&job);
        } else {
            self.ready.count_out(&job);
        }
        let entry = WaitingJob { place, job: Arc::new(job), ticket: 0 };
        if entry.job.is_expired(now.wall) && self.hold != crate::horizon::Hold::PausedCopy {
            self.timers.uncount_retry(place, &entry.job);
            self.end_expired(now, entry, fx);
        } else if matches!(place, JobPosition::Timer { .. }) {
            self.hold_timer(entry);
        } else {
            self.hold_ready(entry, fx);
        }
        true
    }

    /// Moves loaded jobs of groups into memory. Returns the number of jobs that were expected but are missing
    /// from the store.
    fn groups_loaded(
        &mut self,
        now: Now,
        lanes: &[LaneStart],
        until: u64,
        found: Vec<Stored>,
        exhausted: bool,
        fx: &mut EffectsBuilder,
    ) -> u64 {
        let was_reached = |lane: &&LaneStart| exhausted || found.last().is_some_and(|last| is_in(last, lane));
        self.ready.lanes_loaded(lanes.iter().rfind(was_reached), self.next_seq);
        let mut found = found.into_iter().peekable();
        let mut missing = 0;
        for lane in lanes {
            let mut load = LaneLoad::default();
            self.ready.begin_lane(lane);
            while let Some(stored) = found.next_if(|stored| is_in(stored, lane)) {
                (load.found, load.last) = (load.found + 1, seq_of(stored.place));
                load.loaded += u32::from(self.take_stored(now, stored, fx));
            }
            load.is_whole = exhausted || found.peek().is_some();
            missing += self.ready.lane_loaded(lane, load, until);
        }
        missing
    }

    /// Whether a record that a scan found at `place` is stale, because the job is in memory, was deleted, or
    /// has moved since the scan.
    pub(crate) fn is_stale_record(&self, id: &JobId, place: JobPosition, in_chunk: bool) -> bool {
        // Only check the job's individual entry in `unflushed`. A job that is tracked there only through its
        // chunk has not moved.
        let moved = match self.unflushed.own_entry(id) {
            Some(UnflushedState::Gone | UnflushedState::Deleted) => true,
            Some(UnflushedState::At(newer, _)) => newer != place,
            None => false,
        };
        moved || self.slots.contains_key(id) || self.chunks.is_deleted(place, in_chunk)
    }
}

fn is_in(stored: &Stored, lane: &LaneStart) -> bool {
    match stored.place {
        JobPosition::Grouped { priority, group, .. } => (priority, group) == (lane.priority, lane.group),
        _ => false,
    }
}
