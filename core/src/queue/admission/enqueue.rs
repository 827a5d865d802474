//! Accepts new jobs: detects duplicate ids, and writes the jobs to the store as single records or as chunks.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Origin;
use crate::queue::command::NewJobs;
use crate::queue::effect::{Refusal, Reply};
use crate::queue::storage::chunks::{ChunkIdLookup, ChunkShape};

use crate::queue::id_map::{IdHash, IdMap};
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::storage::split::check_enqueue_size;

use crate::id::{JobId, RequestId};
use crate::job::{Chunk, ChunkIds, DeletedBitmap, Job, JobSpec, accepted};
use crate::limits;
use crate::queue::Lookup;
use crate::queue::storage::unflushed::UnflushedState;
use crate::queue::waiting::window::WaitingJob;
use crate::requests::EnqueueOutcome;
use crate::store::Room;
use crate::store::keys::{self, ChunkKey, ChunkPosition};
use crate::time::{Now, Timestamp};

impl Queue {
    /// Sets the current time for the following calls of [`Queue::lookup`]. Otherwise they would use the time
    /// of the last command, which is stale if the queue has been idle.
    pub(crate) fn look_at(&mut self, now: Timestamp) {
        self.ids.set_now(now);
    }

    /// Returns a lookup for each id that is not in memory but may be in the store. The caller runs the
    /// lookups and passes the hits in [`NewJobs::known`].
    pub fn suspects(&self, ids: impl Iterator<Item = JobId>) -> Vec<Lookup> {
        let archive = &self.ended.archive;
        if self.ids.has_none_stored() && self.chunks.is_empty() && archive.is_empty() {
            return Vec::new();
        }
        let mut near = self.chunks.id_lookup();
        let suspect = |id| {
            // An archived job must be found only if its id is accepted again, because it is then replaced.
            let until = (!archive.is_empty())
                .then(|| self.ids.forgotten_until(&id, archive.recovered_until()))
                .flatten();
            let pages = until.map_or_else(Vec::new, |until| archive.candidates(&id, until).collect());
            let is_suspect = self.may_store_with(&id, &mut near) || !pages.is_empty() && !self.holds(&id);
            is_suspect.then(|| Lookup {
                id,
                chunks: self.chunks.candidates(&id),
                pages,
                horizon: self.ids.horizon(),
            })
        };
        ids.filter_map(suspect).collect()
    }

    /// Returns where to search the store for an id that is not in memory.
    pub fn lookup(&self, id: JobId) -> Lookup {
        let pages = self.ended.archive.candidates(&id, Timestamp::MAX).collect();
        Lookup { id, chunks: self.chunks.candidates(&id), pages, horizon: self.ids.horizon() }
    }

    /// Whether the id is in memory, so that no read from the store is needed.
    pub fn holds(&self, id: &JobId) -> bool {
        self.slots.contains_key(id) || self.ended.find(id).is_some() || self.unflushed_state(id).is_some()
    }

    /// Whether the id is not in memory but may be in the store.
    pub fn may_store(&self, id: &JobId) -> bool {
        self.may_store_with(id, &mut self.chunks.id_lookup())
            || !self.holds(id) && self.ended.archive.candidates(id, Timestamp::MAX).next().is_some()
    }

    fn may_store_with(&self, id: &JobId, near: &mut ChunkIdLookup<'_>) -> bool {
        (near.may_hold(id) || self.ids.may_be_stored(id)) && !self.holds(id)
    }

    pub(crate) fn enqueue(
        &mut self,
        now: Now,
        reply: RequestId,
        mut new: NewJobs,
        origin: Origin,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        for (index, job) in new.jobs.iter().enumerate() {
            let bad = |reason: String| Refusal::BadJob { index, reason };
            let checked = if new.alongside.is_empty() {
                job.validate(now.wall)
            } else {
                job.validate_confirmed(now.wall)
            };
            checked.map_err(|e| bad(e.0))?;
            if job.id.is_none() {
                return Err(bad("the job has no id".to_owned()));
            }
        }
        if let Some(path) = &self.ready.groups().group_by {
            new.jobs.iter_mut().for_each(|job| job.find_group(path));
        }
        let has_group = |job: &JobSpec| job.options.as_ref().is_some_and(|options| options.group().is_some());
        let rules = origin.rules();
        if rules.is_direct && !self.ready.groups().has_room() && new.jobs.iter().any(has_group) {
            return Err(Refusal::TooManyGroups(limits::GROUPS_MAX));
        }
        if rules.is_direct {
            self.admission.mark_messages(&mut new.jobs, now.wall);
        }
        // Detect all duplicates before inserting any job, because an insertion may evict another job from
        // memory.
        let mut answers = self.find_duplicates(&new);
        let has_one_key = new.jobs.first_mut().is_some_and(JobSpec::take_compare);
        if rules.is_direct && answers.iter().any(|answer| answer.duplicate) {
            self.compare_duplicates(&new, &mut answers);
            if let Some(reused) = answers.iter().find(|answer| has_one_key && answer.differs()) {
                return Err(Refusal::KeyReused(reused.id));
            }
        }
        let keys = self.check_unique_keys(now.wall, &mut new, &mut answers)?;
        check_enqueue_size(&new, keys.rewritten_bytes)?;
        if rules.is_direct {
            self.check_new_jobs(&new.jobs, &answers, &keys)?;
        }
        self.change_holders(now, &new.jobs, &keys, fx);
        fx.grows = rules.room == Room::Ample;
        if !new.alongside.is_empty() {
            self.commits.hold_deliveries();
        }
        for trace in &new.known {
            if let Some(at) = trace.place.as_archived()
                && answers.iter().any(|answer| answer.id == trace.id && !answer.duplicate)
            {
                self.ended.archive.remove(at);
            }
        }
        fx.writes.extend(new.alongside);
        let receipts = new.receipts.iter().zip(&answers).filter(|(_, answer)| !answer.duplicate);
        receipts.for_each(|(receipt, _)| self.remember_receipt(*receipt, fx));
        let jobs = new.jobs.into_iter().zip(&answers).filter(|(_, answer)| !answer.duplicate);
        let jobs = jobs.map(|(spec, answer)| Arc::new(accepted(now, answer.id, spec)));
        self.insert_new(now, jobs.collect(), fx);
        self.take_keys(now.wall, keys, &answers, fx);
        fx.reply(reply, Reply::Enqueued(answers));
        Ok(())
    }

    /// Returns one reply entry per job, with the duplicate ids marked.
    pub(crate) fn find_duplicates(&self, new: &NewJobs) -> Vec<EnqueueOutcome> {
        // If the ids are strictly ascending, none can be repeated and no hash set is needed. Ids that were
        // generated within the same millisecond are usually unsorted, and do need the set.
        let ascending = new.jobs.is_sorted_by(|a, b| a.id < b.id);
        let seen_max = if ascending { 0 } else { new.jobs.len() };
        let mut seen = IdMap::with_capacity_and_hasher(seen_max, IdHash::new(self.config.seed));
        let mut near = self.chunks.id_lookup();
        let check_id = |id: JobId| {
            let repeated = !ascending && seen.insert(id, ()).is_some();
            let stored = new.known.binary_search_by_key(&id, |trace| trace.id).is_ok_and(|at| {
                let trace = new.known[at];
                // The job may have been removed from its chunk since the read. Its id is then a duplicate
                // only if generated ids are still deduplicated after their jobs end.
                let is_deleted_from_chunk =
                    self.chunks.is_deleted(trace.place, trace.in_chunk) && !self.ids.remembers_generated();
                !self.is_gone(&id) && !is_deleted_from_chunk && trace.place.as_archived().is_none()
            });
            EnqueueOutcome::new(id, repeated || stored || self.is_known(&id, &mut near))
        };
        new.jobs.iter().filter_map(|job| job.id).map(check_id).collect()
    }

    fn is_known(&self, id: &JobId, near: &mut ChunkIdLookup<'_>) -> bool {
        self.slots.contains_key(id)
            || self.ended.find(id).is_some()
            || matches!(self.unflushed.get(id, near), Some(UnflushedState::At(..) | UnflushedState::Deleted))
    }

    /// Whether the job was just deleted, although the store may still show it.
    fn is_gone(&self, id: &JobId) -> bool {
        matches!(self.unflushed_state(id), Some(UnflushedState::Gone))
    }

    fn insert_new(&mut self, now: Now, mut ready: Vec<Arc<Job>>, fx: &mut EffectsBuilder) {
        self.totals.enqueued += ready.len() as u64;
        let mut timers = ready.extract_if(.., |job| job.run_at > now.wall).collect::<Vec<_>>();
        // Sort by the key that a chunk's jobs share. The sort is stable, which preserves the order of
        // arrival.
        timers.sort_by_key(|job| job.run_at);
        self.config.chunk.align_due_times(now.wall, &mut timers);
        for together in timers.chunk_by(|a, b| a.run_at == b.run_at) {
            self.insert_row(ChunkPosition::Timer { run_at: together[0].run_at }, together, fx);
        }
        if ready.iter().any(|job| self.ready.groups().takes(job)) {
            let grouped = ready.extract_if(.., |job| self.ready.groups().takes(job)).collect::<Vec<_>>();
            self.insert_grouped(&grouped, fx);
        }
        ready.sort_by_key(|job| std::cmp::Reverse(job.priority));
        for together in ready.chunk_by(|a, b| a.priority == b.priority) {
            self.insert_row(ChunkPosition::Ready { priority: together[0].priority }, together, fx);
        }
    }

    fn insert_grouped(&mut self, jobs: &[Arc<Job>], fx: &mut EffectsBuilder) {
        // Keep the lanes in the order in which their first jobs arrived. If two groups have used the same
        // worker time, the group whose job arrived first is then served first.
        let mut ranks = BTreeMap::new();
        let mut runs = Vec::new();
        // Finding a lane hashes the name of the group, so do it once for consecutive jobs of one lane.
        for run in jobs.chunk_by(|a, b| share_a_lane(a, b)) {
            let place = self.ready.place_in_group(&run[0], self.next_seq);
            let Some(ChunkKey { row, .. }) = ChunkKey::beginning_at(place) else { continue };
            runs.push((*ranks.entry(row).or_insert(runs.len()), row, run));
        }
        runs.sort_by_key(|(rank, ..)| *rank);
        for lane in runs.chunk_by(|(a, ..), (b, ..)| a == b) {
            let (_, row, first_run) = lane[0];
            if lane.len() == 1 {
                self.insert_row(row, first_run, fx);
            } else {
                let jobs = lane.iter().flat_map(|(.., run)| *run).cloned().collect::<Vec<_>>();
                self.insert_row(row, &jobs, fx);
            }
        }
    }

    /// Inserts jobs that have the same priority, lane or due time, and can therefore share chunks.
    fn insert_row(&mut self, row: ChunkPosition, mut jobs: &[Arc<Job>], fx: &mut EffectsBuilder) {
        let shape = self.config.chunk;
        let jobs_max = match row {
            ChunkPosition::Grouped { .. } => shape.jobs_max.min(limits::GROUP_CHUNK_JOBS_MAX),
            _ => shape.jobs_max,
        };
        while !jobs.is_empty() {
            let (fits, bytes) = fits_a_chunk(jobs, jobs_max);
            let (together, rest) = jobs.split_at(fits);
            jobs = rest;
            let key = ChunkKey { row, first: self.take_seqs(fits, fx) };
            let has_filter = (fits >= shape.jobs_min).then(|| self.write_chunk(key, together, fx));
            // Usually all jobs fit into the window. Checking that once avoids a check for each job.
            let stay = self.has_room_for(key.place(fits - 1), fits, bytes);
            for (index, job) in together.iter().enumerate() {
                let place = key.place(index);
                if has_filter.is_none() {
                    self.write_at(place, job, fx);
                }
                if stay {
                    self.hold_new(WaitingJob { place, job: Arc::clone(job), ticket: self.commits.current() });
                    continue;
                }
                if !matches!(row, ChunkPosition::Timer { .. }) {
                    self.make_room(place);
                }
                if let Some(has_filter) = has_filter
                    && self.goes_to_store(place)
                {
                    // Once one job of a chunk is left on disk, all later jobs of that chunk are left there
                    // too.
                    self.store_chunk(key, index, &together[index..], has_filter);
                    break;
                }
                self.admit(place, Arc::clone(job));
            }
        }
    }

    /// Writes jobs as one chunk. Returns whether the chunk has its own Bloom filter for their ids.
    fn write_chunk(&mut self, key: ChunkKey, jobs: &[Arc<Job>], fx: &mut EffectsBuilder) -> bool {
        fx.put(key.key(self.record.no), Chunk::encode(jobs.iter().map(|job| &**job)));
        let mut timed = Vec::with_capacity(jobs.len());
        for (index, job) in jobs.iter().enumerate() {
            if job.id.is_timed(job.enqueued_at) {
                timed.push(job.id);
            } else {
                fx.put(keys::index_key(self.record.no, &job.id), key.place(index).to_value());
            }
        }

        let has_filter = self.chunks.insert(key, jobs.len(), DeletedBitmap::default(), &timed);
        if self.ids.remembers_generated() && !timed.is_empty() {
            fx.put(key.ids_key(self.record.no), ChunkIds::encode(&timed));
            self.chunks.keep_ids(key);
            if !has_filter {
                self.ids.add_all_stored(&timed);
            }
        }
        has_filter
    }
}

/// Whether two jobs agree in all properties that decide their lane. The texts are compared as they were
/// given, which is faster, so jobs that differ here may still have the same lane.
fn share_a_lane(a: &Job, b: &Job) -> bool {
    let (of_a, of_b) = (a.meta(), b.meta());
    of_a.group == of_b.group && a.priority == b.priority && a.kind == b.kind && of_a.needs == of_b.needs
}

impl ChunkShape {
    /// Whether to give these jobs, sorted by due time, a common due time. This is done only if they could not
    /// otherwise share a chunk and none of them has an expiry.
    fn should_align(self, together: &[Arc<Job>]) -> bool {
        let share = fits_a_chunk(together, self.jobs_max).0 >= self.jobs_min;
        let shared_anyway = together
            .chunk_by(|one, next| one.run_at == next.run_at)
            .all(|at_once| fits_a_chunk(at_once, self.jobs_max).0 >= self.jobs_min);
        share && !shared_anyway && together.iter().all(|job| job.expires_at().is_none())
    }

    /// Rounds up the due times of scheduled jobs so that they can share chunks. `timers` must be sorted by
    /// due time.
    ///
    /// Jobs that are due close together all get the latest of their due times, but only if they could not
    /// share a chunk otherwise (see [`ChunkShape::wait_ms`]). If any of these jobs has an expiry, none of
    /// them is changed.
    fn align_due_times(self, now: Timestamp, timers: &mut [Arc<Job>]) {
        let (mut windows, mut aligned, mut from) = (Vec::new(), 0, 0);
        while let Some(first) = timers.get(from) {
            let wait_ms = self.wait_ms.min(first.run_at.since_ms(now) / limits::CHUNK_WAIT_PART);
            let end = first.run_at.plus_ms(wait_ms);
            let window = from..from + timers[from..].partition_point(|job| job.run_at <= end);
            from = window.end;
            if self.should_align(&timers[window.clone()]) {
                aligned += window.len();
                windows.push(window);
            }
        }
        if aligned < self.crowd_min {
            return;
        }
        for window in windows {
            let together = &mut timers[window];
            let Some(due) = together.last().map(|job| job.run_at) else { continue };
            together.iter_mut().for_each(|job| Arc::make_mut(job).run_at = due);
        }
    }
}

/// Returns how many of these jobs go into the next chunk (at least one), and an upper bound of their size in
/// bytes.
fn fits_a_chunk(jobs: &[Arc<Job>], jobs_max: usize) -> (usize, usize) {
    let mut bytes = 0;
    let fits = |job: &&Arc<Job>| {
        let before = bytes;
        bytes += job.weight();
        before == 0 || bytes <= limits::CHUNK_BYTES_MAX
    };
    let count = jobs.iter().take(jobs_max).take_while(fits).count();
    (count, bytes)
}
