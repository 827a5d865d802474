//! Enforces unique keys: finds the job that holds a key, and decides what happens to a new job with the same
//! key.
//!
//! For each key, the store has a record that names the last job to take the key. The record is written and
//! deleted together with that job. The job's state decides whether the key is still held, so a state change
//! needs no write and a leftover record is harmless. If a job holds its key for a fixed time, the job is
//! retained in the store for that time.
//!
//! A request whose key is already held creates no job. Its id is remembered as an alias of the holder, so
//! that a repeated request changes nothing and gets the same reply.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::ids::Horizon;
use super::length::Length;
use super::replace;
use crate::id::{JobId, RequestId};
use crate::job::{Job, JobSpec, JobState, OnCancel};
use crate::queue::command::{IdTrace, Known, Lookup, NewJobs, Stored};
use crate::queue::effect::{Refusal, Reply, Ticket};
use crate::queue::machine::{EffectsBuilder, JobSlot, Queue};
use crate::queue::read::{self, Reads, damaged};
use crate::queue::storage::unflushed::UnflushedState;
use crate::requests::{EnqueueOutcome, JobView};
use crate::store::ReadError;
use crate::store::keys::{self, End, JobPosition, QueueNo, region};
use crate::time::{Now, Timestamp};
use crate::unique::{OnConflict, UniqueKey, UniqueOption, UniqueUntil};

/// The job that most recently acquired a unique key, as read from the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyHolder {
    key: UniqueKey,
    id: JobId,
    /// The job's record, or `None` if the job no longer exists.
    job: Known,
}

/// A record about unique keys that was read from the store.
#[derive(Debug)]
pub(crate) enum KeyRecord {
    Holder(KeyHolder),
    /// The request with the id `request` was deduplicated, and its reply named the job `holder`.
    Alias {
        request: JobId,
        holder: JobId,
    },
}

/// The in-memory records of which job holds each unique key. They cover recent changes and the keys of the
/// next command.
#[derive(Debug, Default)]
pub(crate) struct KeyHolders {
    /// The keys that were taken in batches that are not durable yet.
    recent: BTreeMap<UniqueKey, (Ticket, JobId)>,
    order: VecDeque<(Ticket, UniqueKey)>,
    /// The holders that were read from the store for the next command.
    stored: BTreeMap<UniqueKey, KeyHolder>,
    /// The aliases that were read from the store for the next command, by request id.
    aliases: BTreeMap<JobId, JobId>,
}

impl KeyHolders {
    /// Drops the entries whose batches are durable, since the store now shows them.
    pub(crate) fn drop_durable(&mut self, durable: Ticket) {
        while let Some(&(ticket, key)) = self.order.front()
            && ticket <= durable
        {
            self.order.pop_front();
            if self.recent.get(&key).is_some_and(|(latest, _)| *latest <= durable) {
                self.recent.remove(&key);
            }
        }
    }

    /// Returns the unique keys of these jobs whose holders must be read from the store.
    pub(crate) fn unknown_keys(&self, jobs: &[JobSpec]) -> Vec<UniqueKey> {
        let keys = jobs.iter().filter_map(|job| Some(job.unique()?.key_of(&job.kind, &job.payload)));
        keys.filter(|key| !self.recent.contains_key(key)).collect()
    }

    /// Supplies the key records that were read from the store for the next command.
    pub(crate) fn set_stored(&mut self, found: Vec<KeyRecord>) {
        let KeyHolders { stored, aliases, .. } = self;
        stored.clear();
        aliases.clear();
        for record in found {
            match record {
                KeyRecord::Holder(holder) => _ = stored.insert(holder.key, holder),
                KeyRecord::Alias { request, holder } => _ = aliases.insert(request, holder),
            }
        }
    }

    /// Returns the record of the job that holds a key, as it was read for the current command.
    fn stored_holder(&self, key: &UniqueKey) -> Known {
        self.stored.get(key)?.job.clone()
    }
}

/// The changes to unique keys that one enqueue causes.
#[derive(Debug, Default)]
pub(crate) struct KeyChanges {
    /// The keys that new jobs take, each with the job's index in the request.
    takes: BTreeMap<UniqueKey, usize>,
    /// The waiting jobs to update, each with its key and the index of the new job that supplies the update.
    holders: Vec<(JobId, UniqueKey, usize)>,
    /// The running or retrying jobs to replace, each with its key and the index of the new job.
    replaced: Vec<(JobId, UniqueKey, usize)>,
    /// The ids of the new jobs that are deduplicated, each with the id of the job that holds its key.
    aliases: BTreeMap<JobId, JobId>,
    /// The number of bytes by which the payload of each job in `holders` grows.
    pub(crate) grown_bytes: BTreeMap<JobId, u64>,
    /// Approximate size of the jobs in `holders` and `replaced`, which are written again.
    pub(crate) rewritten_bytes: usize,
}

impl Queue {
    /// Returns the unique key of an ended job in memory, if the key's current holder must be read from the
    /// store before the job can be retried.
    pub(crate) fn unknown_key_of(&self, id: &JobId) -> Option<UniqueKey> {
        let view = self.view(id).filter(|view| view.state.is_final())?;
        key_of(&view).filter(|key| !self.key_holders.recent.contains_key(key))
    }

    /// Returns the job that most recently acquired a unique key, and that job's uniqueness settings.
    fn last_taker(&self, now: Timestamp, key: &UniqueKey) -> Option<(JobView, UniqueOption)> {
        let mut view = match self.key_holders.recent.get(key) {
            Some((_, id)) => self.view(id),
            None => self.view_of(self.key_holders.stored.get(key)?.job.as_deref()?),
        }?;
        // A different job may have reused the id, so check that the key matches.
        let unique = view
            .meta
            .unique
            .as_deref()
            .cloned()
            .filter(|option| option.unique.key_of(&view.kind, &view.payload) == *key)?;
        // A job on disk is marked as expired only when it is loaded, so check the expiry here. An expired job
        // will never run, so a new job must not be treated as its duplicate.
        let waits = view.state != JobState::Running && !view.state.is_final();
        if waits && view.expires_at.is_some_and(|at| at <= now) {
            view.state = JobState::Expired;
        }
        Some((view, unique))
    }

    /// Returns the job that currently holds a key.
    fn holder(&self, now: Timestamp, key: &UniqueKey) -> Option<JobView> {
        let (view, unique) = self.last_taker(now, key)?;
        let state = if unique.rerun { view.state } else { state_for_conflicts(&view) };
        unique.holds(state, view.enqueued_at, now).then_some(view)
    }

    /// Replies with the job that holds a key. With the setting `rerun`, that is the waiting job, or else the
    /// running one.
    pub(crate) fn find_by_key(
        &self,
        now: Timestamp,
        reply: RequestId,
        key: &UniqueKey,
        fx: &mut EffectsBuilder,
    ) {
        let job = self.holder(now, key).or_else(|| self.view(&self.reruns.running(key)?));
        fx.reply(reply, job.map_or(Reply::Done(0), |job| Reply::Job(Box::new(job))));
    }

    /// Checks the unique keys of new jobs, and marks the deduplicated jobs in `answers`.
    pub(crate) fn check_unique_keys(
        &self,
        now: Timestamp,
        new: &mut NewJobs,
        answers: &mut [EnqueueOutcome],
    ) -> Result<KeyChanges, Refusal> {
        let mut changes = KeyChanges::default();
        if new.jobs.iter().all(|job| job.options.is_none()) {
            return Ok(changes);
        }
        // Do not store aliases if the request has receipts (second ids for duplicate detection). A client
        // that sends receipts may reuse one id for several jobs. If a unique key is taken, such a client
        // treats that as an error and tries again.
        let keeps_aliases = new.receipts.is_empty();
        for (index, answer) in answers.iter_mut().enumerate() {
            if answer.duplicate && keeps_aliases {
                let in_batch = changes.aliases.get(&answer.id).copied();
                answer.id = in_batch.or_else(|| self.alias_of(&answer.id)).unwrap_or(answer.id);
            } else if answer.duplicate {
                answer.duplicate = changes.aliases.remove(&answer.id).is_none();
            }
            let job = &new.jobs[index];
            let Some(unique) = job.unique().filter(|_| !answer.duplicate).cloned() else {
                continue;
            };
            let key = unique.key_of(&job.kind, &job.payload);
            let how = unique.on_conflict;
            let id = if let Some(&earlier) = changes.takes.get(&key) {
                let (new, earlier) = (job.clone(), &mut new.jobs[earlier]);
                replace::update_spec(how, earlier, &new, self.ready.groups().group_by.as_deref());
                earlier.id
            } else {
                self.resolve_conflict(now, key, index, job, how, &mut changes)
            };
            match id {
                None => _ = changes.takes.insert(key, index),
                // Never refuse a request that has additional writes, because those writes record something
                // that has already happened, such as the firing of a schedule.
                Some(id) if how == OnConflict::Refuse && new.alongside.is_empty() => {
                    return Err(Refusal::NotUnique(id));
                }
                Some(id) => {
                    changes.aliases.insert(answer.id, id);
                    *answer = EnqueueOutcome::new(id, true);
                }
            }
        }
        if !keeps_aliases {
            changes.aliases.clear();
        }
        Ok(changes)
    }

    /// Resolves the conflict between the new job at `index` and the job that most recently acquired the same
    /// unique key. Records the result in `changes`. Returns the id of the older job if the new job is not
    /// enqueued.
    fn resolve_conflict(
        &self,
        now: Timestamp,
        key: UniqueKey,
        index: usize,
        new: &JobSpec,
        how: OnConflict,
        changes: &mut KeyChanges,
    ) -> Option<JobId> {
        let (mut job, unique) = self.last_taker(now, &key)?;
        job.state = state_for_conflicts(&job);
        let holds_in = |state| unique.holds(state, job.enqueued_at, now);
        // If the older job is running or has ended without success, it will never run the new payload, so
        // enqueue the new job.
        let has_failed = job.state.is_final() && job.state != JobState::Succeeded;
        let holds = holds_in(job.state) && !(how.changes_payload() && has_failed);
        let absorbs = holds && !(how.changes_holder() && job.state == JobState::Running);
        if absorbs && how.changes_holder() && !job.state.is_final() {
            changes.holders.push((job.id, key, index));
            if how.changes_payload() {
                changes.grown_bytes.insert(job.id, Length::growth(&job.payload, &new.payload).bytes);
            }
            changes.rewritten_bytes += stored_bytes(&job);
        } else if how.changes_payload() && !job.state.is_final() && holds_in(JobState::Ready)
            || unique.rerun && job.state == JobState::Running
        {
            changes.replaced.push((job.id, key, index));
            changes.rewritten_bytes += stored_bytes(&job);
        }
        absorbs.then_some(job.id)
    }

    /// If an earlier request with this id was deduplicated by a unique key, returns the job id that the
    /// request received in its reply.
    fn alias_of(&self, request: &JobId) -> Option<JobId> {
        self.unflushed.alias_of(request).or_else(|| self.key_holders.aliases.get(request).copied())
    }

    /// Updates or replaces the existing jobs that have the same unique keys as the new jobs.
    pub(crate) fn change_holders(
        &mut self,
        now: Now,
        jobs: &[JobSpec],
        changes: &KeyChanges,
        fx: &mut EffectsBuilder,
    ) {
        for (id, key, index) in &changes.holders {
            self.update_waiting(now.wall, id, self.key_holders.stored_holder(key), &jobs[*index], fx);
        }
        for (id, key, index) in &changes.replaced {
            let Some(successor) = jobs[*index].id else { continue };
            self.supersede(now, id, self.key_holders.stored_holder(key), successor, fx);
        }
    }

    /// Stores the keys that new jobs have taken, and remembers the ids of deduplicated jobs as aliases.
    pub(crate) fn take_keys(
        &mut self,
        now: Timestamp,
        changes: KeyChanges,
        answers: &[EnqueueOutcome],
        fx: &mut EffectsBuilder,
    ) {
        for (key, index) in changes.takes {
            self.take_key(key, answers[index].id, fx);
        }
        for (request, holder) in changes.aliases {
            if let Some(until) = self.remember_alias(now, request, holder, fx) {
                fx.put(
                    alias_key(self.record.no, &request),
                    [&holder.0[..], &until.0.to_be_bytes()].concat().into(),
                );
            }
        }
    }

    /// Stores a waiting job as the holder of a key, and deletes the record of the previous holder.
    pub(crate) fn take_key(&mut self, key: UniqueKey, id: JobId, fx: &mut EffectsBuilder) {
        let place = match (self.slots.get(&id), self.unflushed_state(&id)) {
            (Some(JobSlot::Ready(place, _) | JobSlot::Timer(place)), _) => *place,
            (_, Some(UnflushedState::At(place, _))) => place,
            _ => return,
        };
        self.record_holder(key, id, place, fx);
        // With the setting `rerun`, only one job may wait, so the running job must not be retried.
        if let Some(running) = self.reruns.running(&key).and_then(|running| self.lease_no(&running))
            && !replace::is_replaced_by(&self.leases.get(running).job, id)
        {
            self.supersede_running(running, id, fx);
        }
        // Hold deliveries until this batch is durable. Otherwise a crash could restore the previous holder
        // while a worker runs this job.
        self.commits.hold_deliveries();
    }

    fn record_holder(&mut self, key: UniqueKey, id: JobId, place: JobPosition, fx: &mut EffectsBuilder) {
        let ticket = self.commits.current();
        let recent = self.key_holders.recent.insert(key, (ticket, id)).map(|(_, id)| id);
        self.key_holders.order.push_back((ticket, key));
        let before = recent.or_else(|| self.key_holders.stored.get(&key).map(|holder| holder.id));
        if let Some(before) = before.filter(|before| *before != id) {
            fx.delete(record_key(self.record.no, &key, &before));
        }
        fx.put(record_key(self.record.no, &key, &id), place.to_value());
    }

    /// Handles the end of a job that was waiting for a running job with the setting `rerun`. The running job
    /// gets the key back and can be retried again, because its work would otherwise be lost.
    #[inline]
    pub(crate) fn return_key(&mut self, ended: &Job, fx: &mut EffectsBuilder) {
        let Some((key, running)) = self.reruns.running_with_key_of(ended) else { return };
        let Some(lease) = self.lease_no(&running).map(|no| self.leases.get_mut(no)) else { return };
        if replace::is_replaced_by(&lease.job, ended.id) {
            Arc::make_mut(&mut lease.job).past_mut().reason.clear();
            let (place, job) = (lease.place, Arc::clone(&lease.job));
            self.rewrite(place, &job, fx);
            self.free_key(ended, fx);
            self.record_holder(key, running, place, fx);
        }
    }

    /// Returns the unique key that an ended job takes again when it is retried. Fails if another job holds
    /// that key.
    pub(crate) fn key_to_reacquire(
        &self,
        now: Timestamp,
        id: &JobId,
        known: Option<&Stored>,
    ) -> Result<Option<UniqueKey>, Refusal> {
        let view = known.map_or_else(|| self.view(id), |stored| self.view_of(stored));
        let key = view.filter(|view| view.state.is_final()).as_ref().and_then(key_of);
        // An older job must not take the place of the retries of a running job with the setting `rerun`.
        let holder = |key| self.holder(now, &key).map(|job| job.id).or_else(|| self.reruns.running(&key));
        match key.and_then(holder) {
            Some(holder) if holder != *id => Err(Refusal::NotUnique(holder)),
            _ => Ok(key),
        }
    }

    /// Deletes the key record of a job that is removed from the store.
    pub(crate) fn free_key(&self, job: &Job, fx: &mut EffectsBuilder) {
        if let Some(key) = job.unique_key() {
            fx.delete(record_key(self.record.no, &key, &job.id));
        }
    }
}

/// Returns how long a job that ends now stays in the store because of its own options, in milliseconds.
#[inline]
pub(crate) fn retention_ms(job: &Job, now: Timestamp) -> Option<u64> {
    job.options.as_ref()?.retention_ms.max(held_ms(job, now))
}

/// Returns how much longer a job holds a unique key that it has taken for a fixed time, in milliseconds.
pub(crate) fn held_ms(job: &Job, now: Timestamp) -> Option<u64> {
    let unique = job.unique().filter(|unique| unique.until == UniqueUntil::Time)?;
    Some(job.enqueued_at.plus_ms(unique.for_ms?).since_ms(now))
}

/// Treats a job with steps as running between its runs. Its next run skips the saved steps, so it cannot do
/// the work of a newer request.
fn state_for_conflicts(job: &JobView) -> JobState {
    // A job that is being cancelled will not do the work of a newer request either.
    if job.state == JobState::Running
        && (job.cancel_requested || job.meta.run.on_cancel == Some(OnCancel::Requested))
    {
        return JobState::Cancelled;
    }
    let has_begun = !job.attempts.is_empty() && job.meta.run.steps.is_some();
    if has_begun && !job.state.is_final() { JobState::Running } else { job.state }
}

fn key_of(view: &JobView) -> Option<UniqueKey> {
    view.unique().map(|unique| unique.key_of(&view.kind, &view.payload))
}

/// Reads the job that most recently acquired each of these unique keys.
pub(crate) fn holders(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    wanted: &[UniqueKey],
) -> Result<Vec<KeyRecord>, ReadError> {
    let mut found = Vec::new();
    for key in wanted {
        let [first, last] = [0, u8::MAX].map(|byte| record_key(queue, key, &JobId([byte; 16])));
        let mut record = None;
        store.scan(&first, &last, &mut |key, value| {
            record = Some((id_in(key), JobPosition::from_value(&value)));
            true
        })?;
        let Some(record) = record else { continue };
        let (Some(id), Some(place)) = record else {
            return Err(damaged("the record of a unique key has no valid job id or position"));
        };
        // A job without an index entry is still in the chunk in which it was enqueued.
        let chunks = read::chunk_at(store, queue, place)?.into_iter().map(|(key, _)| key).collect();
        let lookup = Lookup { id, chunks, pages: Vec::new(), horizon: Horizon::default() };
        found.push(KeyRecord::Holder(KeyHolder { key: *key, id, job: read::by_id(store, queue, &lookup)? }));
    }
    Ok(found)
}

/// Reads the alias records of these ids. Each record names the job that was returned for a deduplicated
/// request. In the id index, an alias looks like a deleted job.
pub(crate) fn aliases(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    ids: &[IdTrace],
) -> Result<Vec<KeyRecord>, ReadError> {
    let mut found = Vec::new();
    for trace in ids {
        let Some(ended) = trace.place.as_ended().filter(|ended| ended.how == End::Deleted) else { continue };
        let Some(value) = store.get(&alias_key(queue, &trace.id))? else { continue };
        // Ignore the alias record if its expiry differs from that of the index entry, because it is then left
        // over from an earlier use of the id.
        if let Some((holder, until)) = value.split_first_chunk::<16>()
            && *until == ended.until.0.to_be_bytes()
        {
            found.push(KeyRecord::Alias { request: trace.id, holder: JobId(*holder) });
        }
    }
    Ok(found)
}

/// Returns the key of a request's alias record. It is shorter than a [`record_key`], so a scan for the holder
/// of a unique key never finds it.
pub(crate) fn alias_key(queue: QueueNo, request: &JobId) -> Bytes {
    keys::of_queue(region::UNIQUE, queue, &[&request.0])
}

/// Approximate size of a job's record.
fn stored_bytes(job: &JobView) -> usize {
    let errors = job.attempts.iter().map(|attempt| attempt.error.len());
    let texts = errors.chain(job.tags.iter().map(String::len));
    job.kind.len() + job.payload.data.len() + job.meta.bytes(0) + texts.sum::<usize>()
}

/// Returns the store key of the record which says that job `id` most recently acquired a unique key.
fn record_key(queue: QueueNo, key: &UniqueKey, id: &JobId) -> Bytes {
    keys::of_queue(region::UNIQUE, queue, &[&key.0, &id.0])
}

fn id_in(record_key: &[u8]) -> Option<JobId> {
    Some(JobId(record_key.get(21..)?.try_into().ok()?))
}
