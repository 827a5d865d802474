//! Unique keys: who holds one, and what becomes of a new job with the same.
//!
//! The store has a record for each key with the job that took it last, written with the job and deleted with it. Whether the key is held
//! is decided by that job's state, so that nothing has to be written when the state changes, and a record that was left behind does no
//! harm. A job that holds its key for a time stays in the store as long, as if it had such a retention.
//!
//! A request that meets a holder makes no job. Its id is remembered as an alias of the holder, so that a repetition of the request
//! changes nothing and gets the same answer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::command::{IdTrace, Known, Lookup, NewJobs, Stored};
use super::effect::{Refusal, Ticket};
use super::machine::{EffectsBuilder, JobSlot, Queue};
use super::memory::Horizon;
use super::read::{self, Reads, damaged};
use super::replace;
use super::unflushed::UnflushedState;
use crate::id::JobId;
use crate::job::{Job, JobSpec, JobState};
use crate::requests::{Enqueued, JobView};
use crate::store::ReadError;
use crate::store::keys::{self, End, JobPosition, QueueNo, region};
use crate::time::{Now, Timestamp};
use crate::unique::{OnConflict, Unique, UniqueKey, UniqueUntil};

/// The job that took a key last, as the store shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyHolder {
    key: UniqueKey,
    id: JobId,
    /// `None` when there is no such job any more.
    job: Known,
}

/// A record about unique keys that was read from the store.
#[derive(Debug)]
pub(super) enum KeyRecord {
    Holder(KeyHolder),
    /// The request with this id was answered with the id of a holder.
    Alias {
        request: JobId,
        holder: JobId,
    },
}

/// Who took which key last, as far as the queue has to know.
#[derive(Debug, Default)]
pub(super) struct KeyHolders {
    /// Those whose batch is not durable.
    recent: BTreeMap<UniqueKey, (Ticket, JobId)>,
    order: VecDeque<(Ticket, UniqueKey)>,
    /// Those that the store has shown for the next command.
    stored: BTreeMap<UniqueKey, KeyHolder>,
    /// The aliases that the store has shown for the next command, by request id.
    aliases: BTreeMap<JobId, JobId>,
}

impl KeyHolders {
    /// From now on the store shows what these batches have written.
    pub(super) fn forget_durable(&mut self, durable: Ticket) {
        while let Some(&(ticket, key)) = self.order.front()
            && ticket <= durable
        {
            self.order.pop_front();
            if self.recent.get(&key).is_some_and(|(latest, _)| *latest <= durable) {
                self.recent.remove(&key);
            }
        }
    }
}

/// What new jobs do to keys.
#[derive(Debug, Default)]
pub(super) struct KeyChanges {
    /// Keys that new jobs take, with the numbers of the jobs.
    takes: BTreeMap<UniqueKey, usize>,
    /// Waiting jobs that change, each with its key and the number of the new job that it changes for.
    holders: Vec<(JobId, UniqueKey, usize)>,
    /// The same for running or retrying jobs that a new job replaces.
    replaced: Vec<(JobId, UniqueKey, usize)>,
    /// Ids of the new jobs that are not taken, with the holders of their keys.
    aliases: BTreeMap<JobId, JobId>,
    /// Approximate size of the jobs in `holders` and `replaced`, which are written again.
    pub(super) rewritten_bytes: usize,
}

impl Queue {
    /// Keys of these jobs of which only the store may know who holds them.
    pub(super) fn unknown_keys(&self, jobs: &[JobSpec]) -> Vec<UniqueKey> {
        let keys = jobs.iter().filter_map(|job| Some(job.unique()?.key_of(&job.kind, &job.payload)));
        keys.filter(|key| !self.key_holders.recent.contains_key(key)).collect()
    }

    /// The same for a job in memory that has ended and may be made ready again.
    pub(super) fn unknown_key_of(&self, id: &JobId) -> Option<UniqueKey> {
        let view = self.view(id).filter(|view| view.state.is_final())?;
        key_of(&view).filter(|key| !self.key_holders.recent.contains_key(key))
    }

    /// What the store says for the next command.
    pub(super) fn set_key_holders(&mut self, found: Vec<KeyRecord>) {
        let KeyHolders { stored, aliases, .. } = &mut self.key_holders;
        stored.clear();
        aliases.clear();
        for record in found {
            match record {
                KeyRecord::Holder(holder) => _ = stored.insert(holder.key, holder),
                KeyRecord::Alias { request, holder } => _ = aliases.insert(request, holder),
            }
        }
    }

    /// The job that took a key last, and its option.
    fn last_taker(&self, now: Timestamp, key: &UniqueKey) -> Option<(JobView, Unique)> {
        let mut view = match self.key_holders.recent.get(key) {
            Some((_, id)) => self.view(id),
            None => self.view_of(self.key_holders.stored.get(key)?.job.as_deref()?),
        }?;
        // Its id may be that of another job by now.
        let unique =
            Unique::of(&view.headers).filter(|unique| unique.key_of(&view.kind, &view.payload) == *key)?;
        // A job on disk only ends when it is read. It will never run, so it must not absorb a new job until then.
        let waits = view.state != JobState::Running && !view.state.is_final();
        if waits && view.expires_at.is_some_and(|at| at <= now) {
            view.state = JobState::Expired;
        }
        Some((view, unique))
    }

    /// The job that holds a key.
    fn holder(&self, now: Timestamp, key: &UniqueKey) -> Option<JobView> {
        let (view, unique) = self.last_taker(now, key)?;
        unique.holds(view.state, view.enqueued_at, now).then_some(view)
    }

    /// Judges new jobs by their keys, and says in `answers` which are not taken.
    pub(super) fn judge_keys(
        &self,
        now: Timestamp,
        new: &mut NewJobs,
        answers: &mut [Enqueued],
    ) -> Result<KeyChanges, Refusal> {
        let mut changes = KeyChanges::default();
        if new.jobs.iter().all(|job| job.options.is_none()) {
            return Ok(changes);
        }
        // With receipts, one id may stand for several jobs, and a held key is an error after which the client tries again.
        let keeps_aliases = new.receipts.is_empty();
        for (index, answer) in answers.iter_mut().enumerate() {
            if answer.duplicate && keeps_aliases {
                let in_batch = changes.aliases.get(&answer.id).copied();
                answer.id = in_batch.or_else(|| self.alias_of(&answer.id)).unwrap_or(answer.id);
            } else if answer.duplicate {
                answer.duplicate = changes.aliases.remove(&answer.id).is_none();
            }
            let job = &new.jobs[index];
            let Some(unique) = job.unique().filter(|_| !answer.duplicate) else { continue };
            let key = unique.key_of(&job.kind, &job.payload);
            let how = unique.on_conflict;
            let id = if let Some(&earlier) = changes.takes.get(&key) {
                let (new, earlier) = (job.clone(), &mut new.jobs[earlier]);
                replace::update_spec(how, earlier, &new, self.ready.groups.group_by.as_deref());
                earlier.id
            } else {
                self.meet_holder(now, (key, index), how, &mut changes)
            };
            match id {
                None => _ = changes.takes.insert(key, index),
                // What is written alongside has happened already, and must not be refused for the job's sake.
                Some(id) if how == OnConflict::Refuse && new.alongside.is_empty() => {
                    return Err(Refusal::NotUnique(id));
                }
                Some(id) => {
                    changes.aliases.insert(answer.id, id);
                    *answer = Enqueued { id, duplicate: true };
                }
            }
        }
        if !keeps_aliases {
            changes.aliases.clear();
        }
        Ok(changes)
    }

    /// Notes what the new job with this index does to the job that took its key last. Returns that job's id if the new one is not taken.
    fn meet_holder(
        &self,
        now: Timestamp,
        (key, index): (UniqueKey, usize),
        how: OnConflict,
        changes: &mut KeyChanges,
    ) -> Option<JobId> {
        let (job, unique) = self.last_taker(now, &key)?;
        let holds_in = |state| unique.holds(state, job.enqueued_at, now);
        // A job that is running, or has ended without success, will not run the new payload. So the new job is taken.
        let has_failed = job.state.is_final() && job.state != JobState::Succeeded;
        let holds = holds_in(job.state) && !(how.changes_payload() && has_failed);
        let absorbs = holds && !(how.changes_holder() && job.state == JobState::Running);
        if absorbs && how.changes_holder() && !job.state.is_final() {
            changes.holders.push((job.id, key, index));
            changes.rewritten_bytes += stored_bytes(&job);
        } else if how.changes_payload() && !job.state.is_final() && holds_in(JobState::Ready) {
            changes.replaced.push((job.id, key, index));
            changes.rewritten_bytes += stored_bytes(&job);
        }
        absorbs.then_some(job.id)
    }

    /// The holder with which an earlier request of this id was answered.
    fn alias_of(&self, request: &JobId) -> Option<JobId> {
        self.resting.alias_of(request).or_else(|| self.key_holders.aliases.get(request).copied())
    }

    /// Changes the jobs that had the keys of new ones.
    pub(super) fn change_holders(
        &mut self,
        now: Now,
        jobs: &[JobSpec],
        changes: &KeyChanges,
        fx: &mut EffectsBuilder,
    ) {
        for (id, key, index) in &changes.holders {
            self.update_waiting(now.wall, id, self.stored_holder(key), &jobs[*index], fx);
        }
        for (id, key, index) in &changes.replaced {
            let Some(successor) = jobs[*index].id else { continue };
            self.supersede(now, id, self.stored_holder(key), successor, fx);
        }
    }

    fn stored_holder(&self, key: &UniqueKey) -> Known {
        self.key_holders.stored.get(key)?.job.clone()
    }

    /// Writes down that new jobs have taken their keys, and remembers the ids of those that were not taken.
    pub(super) fn take_keys(
        &mut self,
        now: Timestamp,
        changes: KeyChanges,
        answers: &[Enqueued],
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

    /// Writes down that a waiting job has taken a key, whoever had it before.
    pub(super) fn take_key(&mut self, key: UniqueKey, id: JobId, fx: &mut EffectsBuilder) {
        let place = match (self.slots.get(&id), self.unflushed_state(&id)) {
            (Some(JobSlot::Ready(place, _) | JobSlot::Timer(place)), _) => *place,
            (_, Some(UnflushedState::At(place, _))) => place,
            _ => return,
        };
        let ticket = self.this_ticket();
        let recent = self.key_holders.recent.insert(key, (ticket, id)).map(|(_, id)| id);
        self.key_holders.order.push_back((ticket, key));
        let before = recent.or_else(|| self.key_holders.stored.get(&key).map(|holder| holder.id));
        if let Some(before) = before.filter(|before| *before != id) {
            fx.delete(record_key(self.record.no, &key, &before));
        }
        fx.put(record_key(self.record.no, &key, &id), place.to_value());
        // Else a crash could bring back the job that had the key before, while a worker runs this one.
        self.alongside = ticket;
    }

    /// The key that a job takes back when it is made ready again after its end.
    pub(super) fn key_to_take_back(
        &self,
        now: Timestamp,
        id: &JobId,
        known: Option<&Stored>,
    ) -> Result<Option<UniqueKey>, Refusal> {
        let view = known.map_or_else(|| self.view(id), |stored| self.view_of(stored));
        let key = view.filter(|view| view.state.is_final()).as_ref().and_then(key_of);
        match key.and_then(|key| self.holder(now, &key)) {
            Some(holder) if holder.id != *id => Err(Refusal::NotUnique(holder.id)),
            _ => Ok(key),
        }
    }

    /// A job leaves the store, and its key with it.
    pub(super) fn free_key(&self, job: &Job, fx: &mut EffectsBuilder) {
        if let Some(key) = job.unique_key() {
            fx.delete(record_key(self.record.no, &key, &job.id));
        }
    }
}

/// How long a job that ends now stays in the store.
#[inline]
pub(super) fn retention_ms(job: &Job, now: Timestamp) -> Option<u64> {
    let options = job.options.as_ref()?;
    let unique = Unique::of(&options.headers).filter(|unique| unique.until == UniqueUntil::Time);
    let held_ms = unique.and_then(|unique| Some(job.enqueued_at.plus_ms(unique.for_ms?).since_ms(now)));
    options.retention_ms.max(held_ms)
}

fn key_of(view: &JobView) -> Option<UniqueKey> {
    Unique::of(&view.headers).map(|unique| unique.key_of(&view.kind, &view.payload))
}

/// Who took these keys last.
pub(super) fn holders(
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
            return Err(damaged("the record of a unique key names no job"));
        };
        // A job without an index entry stands in the chunk that it came with.
        let chunk = read::chunk_at(store, queue, place)?.map(|(key, _)| key);
        let lookup = Lookup { id, chunks: chunk.into_iter().collect(), horizon: Horizon::default() };
        found.push(KeyRecord::Holder(KeyHolder { key: *key, id, job: read::by_id(store, queue, &lookup)? }));
    }
    Ok(found)
}

/// The aliases among these ids. The index shows an alias as a deleted job.
pub(super) fn aliases(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    ids: &[IdTrace],
) -> Result<Vec<KeyRecord>, ReadError> {
    let mut found = Vec::new();
    for trace in ids {
        let Some(ended) = trace.place.as_ended().filter(|ended| ended.how == End::Deleted) else { continue };
        let Some(value) = store.get(&alias_key(queue, &trace.id))? else { continue };
        // With another time, the record is left over from an earlier use of the id.
        if let Some((holder, until)) = value.split_first_chunk::<16>()
            && *until == ended.until.0.to_be_bytes()
        {
            found.push(KeyRecord::Alias { request: trace.id, holder: JobId(*holder) });
        }
    }
    Ok(found)
}

/// Key of the record that names the holder with which this request was answered. It is shorter than a [`record_key`], so no scan for
/// the holder of a key finds it.
pub(super) fn alias_key(queue: QueueNo, request: &JobId) -> Bytes {
    keys::of_queue(region::UNIQUE, queue, &[&request.0])
}

/// Approximate size of a job's record.
fn stored_bytes(job: &JobView) -> usize {
    let headers = job.headers.iter().map(|(name, value)| name.len() + value.len());
    let errors = job.attempts.iter().map(|attempt| attempt.error.len());
    let texts = headers.chain(errors).chain(job.tags.iter().map(String::len));
    job.kind.len() + job.payload.data.len() + texts.sum::<usize>()
}

/// Key of the record that says that this job took a unique key last.
fn record_key(queue: QueueNo, key: &UniqueKey, id: &JobId) -> Bytes {
    keys::of_queue(region::UNIQUE, queue, &[&key.0, &id.0])
}

fn id_in(record_key: &[u8]) -> Option<JobId> {
    Some(JobId(record_key.get(21..)?.try_into().ok()?))
}
