//! Rebuilds a queue from its stored records at startup.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::record::{GroupRecord, QueueRecord};
use crate::id::QueueName;
use crate::job::{BadRecord, Chunk, ChunkIds, DeletedBitmap, Job, decode_job, job_id_of, payload_bytes_of};
use crate::limits;
use crate::queue::admission::size::{JobBytes, StepSizes};
use crate::queue::effect::Effects;
use crate::queue::groups::StartState;
use crate::queue::machine::{EffectsBuilder, JobSlot, Queue, QueueConfig};
use crate::queue::running::lease_batches::LeaseRecords;
use crate::queue::running::leases::Lease;
use crate::requests::StepState;
use crate::step::{StepOwner, StepRecord};
use crate::store::keys::{self, ChunkKey, ChunkPosition, GROUP_PART, GroupNo, JobPosition, region};
use crate::time::{Mono, Now, Timestamp};

/// A queue that is being rebuilt. Pass it every key and value in the queue's key ranges (regions), one range
/// at a time and in key order, or use [`recover`](crate::queue::read::recover). Recovery only counts the
/// waiting jobs. They are loaded into memory later.
#[derive(Debug)]
pub struct Recovery {
    pub(crate) queue: Queue,
    lease_records: LeaseRecords,
    leased: Vec<Lease>,
    holes: BTreeMap<ChunkKey, DeletedBitmap>,
    /// When the token bucket of the queue's rate limit is full.
    rate_full_at: Timestamp,
    start_states: Vec<StartState>,
    /// The other notes of the queue by key, which hold the recent starts of quotas.
    notes: BTreeMap<Bytes, Bytes>,
    /// For each group that a dead job blocks, the earliest time at which one of its jobs became ready.
    blocked_since: BTreeMap<GroupNo, Timestamp>,
    /// The steps whose job has not been found yet.
    steps: StepSizes,
}

impl Recovery {
    /// The key ranges (regions) of the store to read, in the required order.
    pub const REGIONS: [u8; 16] = [
        region::LIMITS,
        region::GROUP_LIMITS,
        region::LEASE,
        region::LEASE_BATCH,
        region::HOLES,
        region::CHUNK,
        region::TIMER_HOLES,
        region::TIMER_CHUNK,
        region::GROUPED_HOLES,
        region::GROUPED_CHUNK,
        region::READY,
        region::GROUPED,
        region::TIMER,
        region::DEAD,
        region::KEPT,
        region::IDS,
    ];

    /// The regions to read before [`REGIONS`](Recovery::REGIONS). Without them, the queue's size leaves out
    /// the steps that are already stored, and the starts of quotas count for longer.
    pub const SIZE_REGIONS: &[u8] = &[region::QUEUE_NOTES, region::STEPS];

    /// Starts a recovery from the queue's own record.
    pub fn new(name: QueueName, record: QueueRecord, config: QueueConfig) -> Recovery {
        let next_seq = record.seq_reserved;
        Recovery {
            queue: Queue::empty(name, record, config, next_seq),
            lease_records: LeaseRecords::new(config.seed),
            leased: Vec::new(),
            holes: BTreeMap::new(),
            rate_full_at: Timestamp(0),
            start_states: Vec::new(),
            notes: BTreeMap::new(),
            blocked_since: BTreeMap::new(),
            steps: StepSizes::new(config.seed),
        }
    }

    /// Processes one of the queue's stored keys and its value.
    ///
    /// # Errors
    /// Returns [`BadRecord`] if the key or value is malformed. The queue must then not be opened.
    pub fn record(&mut self, key: &[u8], value: Bytes) -> Result<(), BadRecord> {
        let chunk = || {
            let named = ChunkKey::from_key(key).map(|(_, chunk)| chunk);
            named.ok_or_else(|| BadRecord::Damaged("the key of a chunk is malformed".to_owned()))
        };
        match key.first() {
            Some(&region::QUEUE_NOTES) => {
                if key == &keys::counts_steps_key(self.queue.record.no)[..] {
                    self.queue.ended.count_steps();
                } else if key == &keys::declared_settings_key(self.queue.record.no)[..] {
                    let read = serde_json::from_slice(&value);
                    self.queue.declared_settings =
                        read.map_err(|error| BadRecord::Damaged(error.to_string()))?;
                } else {
                    self.notes.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&value));
                }
                Ok(())
            }
            Some(&region::STEPS) => {
                let damaged = || BadRecord::Damaged("the key of a step is malformed".to_owned());
                let (owner, name) = StepOwner::of_key(key).ok_or_else(damaged)?;
                self.steps.put(owner, name, 0, (key.len() + value.len()) as u64);
                let is_signalled =
                    || StepRecord::from_bytes(&value).is_ok_and(|it| it.state == StepState::Signalled);
                self.steps.count_unread(owner, &String::from_utf8_lossy(name), || is_signalled().into());
                Ok(())
            }
            Some(&region::LIMITS) => self.limits(key, &value),
            Some(&region::GROUP_LIMITS) => {
                let state = self.queue.ready.recover_limits(key, &value)?;
                if let Some(StartState::Group(no, GroupRecord { blocked_by: Some(_), .. })) = &state {
                    self.blocked_since.insert(*no, Timestamp::MAX);
                }
                self.start_states.extend(state);
                Ok(())
            }
            Some(&(region::LEASE | region::LEASE_BATCH)) => self.lease_records.record(key, &value),
            Some(&(region::HOLES | region::GROUPED_HOLES | region::TIMER_HOLES)) => {
                self.holes.insert(chunk()?, DeletedBitmap::decode(&value)?);
                Ok(())
            }
            Some(&(region::CHUNK | region::GROUPED_CHUNK | region::TIMER_CHUNK)) => {
                self.chunk(chunk()?, value)
            }
            Some(&region::IDS) => self.ids(chunk()?, value),
            Some(&region::ENDED_KINDS) => keys::ArchiveKey::from_key(key)
                .map_or(Ok(()), |key| self.queue.ended.archive.recover(key, value)),
            _ => self.job(key, &value),
        }
    }

    /// Recovers a job that has a record of its own.
    fn job(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let named = JobPosition::from_key(key);
        let (_, place) =
            named.ok_or_else(|| BadRecord::Damaged("the key of a job record is malformed".to_owned()))?;
        let id = job_id_of(value)?;
        if let Some(since) = self.blocked_since(place) {
            *since = decode_job(value)?.run_at.min(*since);
        }
        let queue = &mut self.queue;
        // A job with steps always has a record of its own.
        let mut step_bytes = 0;
        if self.steps.bytes() > 0 {
            let job = decode_job(value)?;
            queue.steps.sizes.adopt(&mut self.steps, &job);
            step_bytes = queue.steps.sizes.of(&job);
            if job.past.as_ref().is_some_and(|past| past.ended.is_none()) {
                queue.reruns.pauses(&job);
            }
        }
        let size = || payload_bytes_of(value).map(|payload| JobBytes::of_record(payload, value.len()));
        match place {
            JobPosition::Dead { .. } | JobPosition::Kept { .. } => {
                queue.ended.recover(place, value, step_bytes)?;
            }
            _ if self.lease_records.has(&id) => {
                self.claim(place, decode_job(value)?);
                return Ok(());
            }
            JobPosition::Timer { run_at, seq } => {
                queue.timers.count_retry(place, &decode_job(value)?);
                queue.timers.recover_cold((run_at, seq), 1);
                queue.timers.count_in(size()?);
            }
            JobPosition::Ready { .. } | JobPosition::Grouped { .. } => {
                queue.ready.recover_cold(place, 1);
                queue.ready.count_in(size()?);
            }
        }
        queue.ids.add_stored(&id);
        Ok(())
    }

    fn blocked_since(&mut self, place: JobPosition) -> Option<&mut Timestamp> {
        let JobPosition::Grouped { group, .. } = place else { return None };
        self.blocked_since.get_mut(&(group & !GROUP_PART))
    }

    fn limits(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        if key == &keys::limits_key(self.queue.record.no)[..] {
            return self.queue.limiter.recover(value);
        }
        if key == &keys::length_limits_key(self.queue.record.no)[..] {
            return read_setting(value).map(|limits| self.queue.admission.limits = limits);
        }
        if key == &keys::retention_key(self.queue.record.no)[..] {
            return self.queue.ended.recover_retention(value);
        }
        if key == &keys::events_key(self.queue.record.no)[..] {
            return read_setting(value).map(|events| self.queue.events = events);
        }
        if key == &keys::hooks_key(self.queue.record.no)[..] {
            return read_setting(value).map(|hooks| self.queue.ended.hooks.0 = hooks);
        }
        if key != &keys::rate_key(self.queue.record.no)[..] {
            return Err(BadRecord::Damaged("a setting of the queue has an unknown key".to_owned()));
        }
        let damaged = |_| BadRecord::Damaged("the state of a rate limit has no valid timestamp".to_owned());
        self.rate_full_at = Timestamp(u64::from_be_bytes(value.try_into().map_err(damaged)?));
        Ok(())
    }

    /// Recovers the jobs of a chunk, each of which is waiting, running or deleted.
    fn chunk(&mut self, key: ChunkKey, value: Bytes) -> Result<(), BadRecord> {
        let chunk = Chunk::decode(value)?;
        // All jobs of a chunk have the same enqueue time.
        let enqueued_at = chunk.job(0)?.enqueued_at;
        let holes = self.holes.remove(&key).unwrap_or_default();
        let ids = (0..chunk.jobs()).map(|index| chunk.id(index)).collect::<Vec<_>>();
        let mut rest = Vec::with_capacity(ids.len());
        let (mut first, mut size) = (None, JobBytes::default());
        for (index, id) in ids.iter().enumerate().filter(|(index, _)| !holes.has(*index)) {
            if self.lease_records.has(id) {
                self.claim(key.place(index), chunk.job(index)?);
            } else {
                first.get_or_insert(key.first + index as u64);
                rest.push(*id);
                // A record of its own would also have the layout byte.
                size += JobBytes::of_record(chunk.payload_bytes(index)?, 1 + chunk.job_bytes(index));
            }
        }
        let timed = ids.into_iter().filter(|id| id.is_timed(enqueued_at)).collect::<Vec<_>>();
        let has_filter = self.queue.chunks.insert(key, chunk.jobs(), holes, &timed);
        if let Some(first) = first {
            let count = rest.len() as u64;
            if let Some(since) = self.blocked_since(key.row.place(first)) {
                *since = chunk.job(0)?.run_at.min(*since);
            }
            if has_filter {
                rest.retain(|id| !id.is_timed(enqueued_at));
            }
            self.queue.ids.add_all_stored(&rest);
            match key.row {
                ChunkPosition::Ready { .. } | ChunkPosition::Grouped { .. } => {
                    self.queue.ready.recover_cold(key.row.place(first), count);
                    self.queue.ready.count_in(size);
                }
                // Retrying jobs are never stored in chunks, so the count of retries is unchanged.
                ChunkPosition::Timer { run_at } => {
                    self.queue.timers.recover_cold((run_at, first), count);
                    self.queue.timers.count_in(size);
                }
            }
        }
        Ok(())
    }

    /// Recovers the list of ids of a chunk, which may already have been deleted.
    fn ids(&mut self, key: ChunkKey, value: Bytes) -> Result<(), BadRecord> {
        let ids = ChunkIds::decode(value)?.ids().collect::<Vec<_>>();
        if !self.queue.chunks.recover_ids(key, &ids) {
            self.queue.ids.add_all_stored(&ids);
        }
        Ok(())
    }

    /// Recovers a job as running if it has a lease record.
    fn claim(&mut self, place: JobPosition, job: Job) {
        let Some((lease_record, lease_batch, has_own_record)) = self.lease_records.take(&job.id) else {
            return;
        };
        self.leased.push(Lease {
            job: Arc::new(job),
            place,
            worker: lease_record.worker,
            token: lease_record.token,
            attempt: lease_record.attempt,
            started_at: lease_record.started_at,
            cancel: lease_record.cancel,
            lease_batch,
            has_own_record,
            reported: None,
            recovered: true,
            is_stopping: false,
            delay_reason: None,
            held_since: Mono(0),
            suspect: None,
        });
    }

    /// Returns the recovered queue and its first effects. Recovered leases are valid for at least a lease
    /// time, during which their workers can resume them.
    pub fn finish(self, now: Now) -> (Queue, Effects) {
        let Recovery {
            mut queue,
            lease_records,
            leased,
            rate_full_at,
            start_states,
            notes,
            blocked_since,
            ..
        } = self;
        queue.ready.set_now(now);
        queue.ready.recover_blocked_since(blocked_since, now.wall);
        let no = queue.record.no;
        for state in start_states {
            let note = notes.get(&keys::starts_key(&state.key(no)));
            queue.ready.recover_state(state, note);
        }
        queue.limiter.recover_rate(rate_full_at, notes.get(&keys::starts_key(&keys::rate_key(no))), now);
        queue.ids.set_now(now.wall);
        queue.ids.recovered();
        queue.ended.finish_recovery(now.wall);
        // A load balancer admits workers only some time after a start, and those of a former owner that hangs
        // need most of a lease time to notice that.
        let takeover_ms = queue.config.lease_ms;
        let deadline = now.mono.plus_ms(queue.config.resume_grace_ms.max(takeover_ms));
        for mut lease in leased {
            lease.held_since = now.mono;
            let id = lease.job.id;
            queue.ready.still_runs(lease.place, &lease.job);
            queue.reruns.started(&lease.job);
            let no = queue.leases.insert(lease, deadline);
            queue.slots.insert(id, JobSlot::Running(no));
        }
        let mut fx = EffectsBuilder::default();
        // Delete the lease records whose jobs do not exist. They are harmless, and were left by older
        // versions that wrote records in a different order.
        let (lease_batches, left_over) = lease_records.finish(|id, token| queue.is_leased(id, token));
        queue.lease_batches = lease_batches;
        for id in left_over {
            fx.delete(keys::lease_key(queue.record.no, &id));
        }
        queue.record.seq_reserved += limits::SEQ_BLOCK;
        queue.save_record(&mut fx);
        queue.pass_time(now, &mut fx);
        queue.advance(now, &mut fx);
        let effects = queue.seal(fx);
        (queue, effects)
    }
}

fn read_setting<T: serde::de::DeserializeOwned>(value: &[u8]) -> Result<T, BadRecord> {
    serde_json::from_slice(value).map_err(|error| BadRecord::Damaged(error.to_string()))
}
