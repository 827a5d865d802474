//! Removes jobs from the store, and keeps their ids there for a time to detect duplicates.

use std::sync::Arc;

use super::ended_kinds;
use crate::id::JobId;
use crate::job::{Job, JobState};
use crate::queue::admission::unique::alias_key;
use crate::queue::command::Stored;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::storage::read_ids;
use crate::store::keys::{self, End, Ended, JobPosition};
use crate::time::Timestamp;

impl Queue {
    /// Removes a job from the store. Its index entry records the outcome until the deduplication period of
    /// its id ends.
    ///
    /// A job that has a time-based id and is stored in a chunk has no index entry. If such a job succeeds,
    /// none is written, because an id that appears only in the chunk's list of ids is read as succeeded.
    pub(crate) fn erase(&mut self, place: JobPosition, job: &Arc<Job>, end: End, fx: &mut EffectsBuilder) {
        self.free_key(job, fx);
        self.reruns.forget(&job.id);
        self.steps.sizes.remove(job);
        fx.report_erased(place, job, end);
        if matches!(place, JobPosition::Dead { .. }) {
            self.ready.unblock_group(job);
        }
        let (left, ticket) = (self.remove_record(place, fx), self.commits.current());
        let was_in_chunk = left.is_some();
        let made = job.id.is_timed(job.enqueued_at);
        let is_implied_by_chunk = made && end == End::Succeeded && left.is_some_and(|left| left.has_ids);
        if !is_implied_by_chunk {
            let ended = job.past.as_ref().and_then(|past| past.ended).filter(|_| end != End::Deleted);
            // A job counts as succeeded if its id is listed in its chunk and it has no index entry. An entry
            // with any other outcome must therefore outlive the chunk's list of ids, so its lifetime starts
            // now.
            let ended_at = ended.map(|(_, at)| at);
            let ended_at =
                ended_at.filter(|_| end == End::Succeeded || self.chunks.candidates(&job.id).is_empty());
            if self.remember(job, end, ended_at, fx) {
                return;
            }
            if !(was_in_chunk && made) {
                fx.delete(keys::index_key(self.record.no, &job.id));
                ended_kinds::delete(self.record.no, &job.id, fx);
                self.ids.count_deleted();
            }
        }
        // For a job in a chunk, the chunk table already records the removal. An entry in `unflushed` is
        // needed only if a read could still return an earlier position of the job, or an earlier job with
        // this id.
        let is_remembered =
            || self.unflushed.own_entry(&job.id).is_some() || self.unflushed.is_in_unflushed_chunk(place);
        if !was_in_chunk || is_remembered() {
            if is_implied_by_chunk && self.ids.remembers_generated() {
                self.unflushed.put(ticket, JobPosition::ended(Ended::IN_BULK), Arc::clone(job));
            } else {
                self.unflushed.put_gone(ticket, job.id);
            }
        }
    }

    /// Records the outcome of a job in the index, for duplicate detection. Returns `false` and writes nothing
    /// if the job ended too long ago or the detection is disabled.
    pub(crate) fn remember(
        &mut self,
        job: &Arc<Job>,
        how: End,
        ended_at: Option<Timestamp>,
        fx: &mut EffectsBuilder,
    ) -> bool {
        let made = job.id.is_timed(job.enqueued_at);
        let Some(until) = self.ids.expiry(made, ended_at) else { return false };
        let ended = Ended { how, made, until };
        self.write_ended(&job.id, ended, fx);
        ended_kinds::write(self.record.no, job, JobPosition::ended(ended), fx);
        self.unflushed.put(self.commits.current(), JobPosition::ended(ended), Arc::clone(job));
        true
    }

    fn write_ended(&mut self, id: &JobId, ended: Ended, fx: &mut EffectsBuilder) {
        fx.put(keys::index_key(self.record.no, id), JobPosition::ended(ended).to_value());
        self.ids.add_ended(id, &ended);
    }

    /// Stores the second id of a new job for duplicate detection. See
    /// [`NewJobs::receipts`](crate::queue::NewJobs::receipts).
    pub(crate) fn remember_receipt(&mut self, receipt: JobId, fx: &mut EffectsBuilder) {
        if let Some(until) = self.ids.expiry(true, None) {
            self.write_ended(&receipt, Ended { how: End::Succeeded, made: true, until }, fx);
        }
    }

    /// Stores the id of a request that created no job because its unique key was held, in the same way as the
    /// id of a deleted job. Returns the time at which the id expires, or `None` if duplicate detection is
    /// disabled for it.
    pub(crate) fn remember_alias(
        &mut self,
        now: Timestamp,
        request: JobId,
        holder: JobId,
        fx: &mut EffectsBuilder,
    ) -> Option<Timestamp> {
        let made = request.is_timed(now);
        let ended = Ended { how: End::Deleted, made, until: self.ids.expiry(made, None)? };
        self.write_ended(&request, ended, fx);
        self.unflushed.put_alias(self.commits.current(), request, JobPosition::ended(ended), holder);
        Some(ended.until)
    }

    /// Drops the ids of ended jobs from duplicate detection once these ids are too old or too many.
    pub(crate) fn expire_ids(&mut self, fx: &mut EffectsBuilder) {
        for chunk in self.ids.expire() {
            fx.delete(chunk.ids_key(self.record.no));
            self.chunks.remove_ids(chunk);
        }
    }

    /// Processes one page of the scan that rebuilds the id filter, and deletes the expired index entries in
    /// it.
    pub(crate) fn ids_loaded(
        &mut self,
        now: Timestamp,
        found: &[Stored],
        exhausted: bool,
        fx: &mut EffectsBuilder,
    ) {
        let horizon = self.ids.horizon();
        // A lookup ignores such an id, but finds it again once the clock has been corrected.
        let has_hold = self.hold.is_on();
        let is_held = |ended: keys::Ended| has_hold && !ended.made && ended.until <= now;
        let mut ids = Vec::with_capacity(found.len());
        for Stored { place, job, .. } in found {
            let id = job.id;
            // Keep the entry if the id is in memory, because it may have been enqueued again since the read.
            let is_over = |ended| horizon.is_past(&ended) && !self.holds(&id) && !is_held(ended);
            match place.as_ended() {
                // Keep the index entry while a chunk may still list the id. Without the entry, the job would
                // be reported as succeeded.
                Some(ended) if is_over(ended) && self.chunks.candidates(&id).is_empty() => {
                    fx.delete(keys::index_key(self.record.no, &id));
                    ended_kinds::delete(self.record.no, &id, fx);
                    if job.kind == read_ids::ALIAS {
                        fx.delete(alias_key(self.record.no, &id));
                    }
                    continue;
                }
                Some(ended) => self.ids.scanned_ended(&ended),
                None => {}
            }
            ids.push(id);
        }
        let last = found.last().map(|stored| stored.job.id);
        self.ids.scanned_page(&ids, last, exhausted, || self.chunks.without_filter());
    }
}

/// Returns the outcome to record for a job that ended in this state.
pub(crate) fn end_of(state: JobState) -> End {
    match state {
        JobState::Cancelled => End::Cancelled,
        JobState::Expired => End::Expired,
        _ => End::Succeeded,
    }
}
