//! Reconciles the records of queues: each job keeps one record, and nothing refers to a missing job.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::damage::{QueueLoss, Repair, unreadable};
use crate::id::{JobId, QueueName};
use crate::job::{Chunk, ChunkIds, DeletedBitmap, Job, Membership, decode_job};
use crate::limits;
use crate::queue::{DispatchMode, GroupRecord, QueueConfig, QueueRecord, Recovery, read};
use crate::store::keys::{self, ChunkKey, JobPosition, QueueNo, of_queue, region};
use crate::store::{ReadError, Store};
use crate::time::{Mono, Now, Timestamp};

const SINGLES: [u8; 5] = [region::READY, region::GROUPED, region::TIMER, region::DEAD, region::KEPT];
const CHUNKS: [u8; 3] = [region::CHUNK, region::GROUPED_CHUNK, region::TIMER_CHUNK];
const BITMAPS: [u8; 3] = [region::HOLES, region::GROUPED_HOLES, region::TIMER_HOLES];

fn all_regions() -> Vec<u8> {
    [&region::OF_QUEUES, Recovery::SIZE_REGIONS, &[region::ENDED_KINDS]].concat()
}

fn queue_records(store: &dyn Store) -> Result<Vec<(QueueName, QueueRecord)>, ReadError> {
    read::queues(store)?.into_iter().map(|queue| queue.map_err(|(_, error)| unreadable(error))).collect()
}

/// Recovers every queue as a server does at its start.
///
/// # Errors
/// [`ReadError`] if a server would refuse a queue.
pub fn check_queues(store: &dyn Store, now: Timestamp) -> Result<(), ReadError> {
    let (window, chunk, memory) = Default::default();
    let (epoch, dispatch) = (store.epoch(), DispatchMode::Fast);
    let config =
        QueueConfig { epoch, seed: 0, lease_ms: 1, resume_grace_ms: 1, window, chunk, dispatch, memory };
    for (name, record) in queue_records(store)?.into_iter().filter(|(_, record)| !record.is_deleted()) {
        let recovered = read::recover(store, name.clone(), record, config, Now { wall: now, mono: Mono(0) });
        recovered.map(drop).map_err(|error| unreadable(format!("queue {name}: {error}")))?;
    }
    Ok(())
}

pub(super) fn reconcile(repair: &mut Repair<'_>) -> Result<(), ReadError> {
    for (no, (name, mut record)) in find_queues(repair)?.into_iter().filter(|(_, it)| !it.1.is_deleted()) {
        let mut queue = StoredQueue { no, ..StoredQueue::default() };
        queue.read_jobs(repair)?;
        queue.jobs.values().filter_map(|job| job.member.as_deref()).for_each(|it| repair.members.add(*it));
        let key = keys::queue_key(&name);
        if !queue.may_lack(repair, &all_regions()) && repair.store.get(&key)?.is_some() {
            continue;
        }
        queue.remove_surplus(repair)?;
        queue.check_chunk_ids(repair)?;
        queue.rebuild_index(repair)?;
        queue.remove_orphans(repair)?;
        record.paused_at.get_or_insert(repair.now);
        // The record may be older than the jobs, whose keys must not be given out again.
        record.seq_reserved = record.seq_reserved.max(queue.last_seq + limits::CHUNK_JOBS_MAX as u64);
        repair.put(key, record.to_bytes());
        // A chunk has no list of ids if the server does not remember generated ids.
        let may_lack_others = queue.has_unlisted_chunk(repair)?
            || queue.may_lack(repair, &[region::INDEX])
                && queue.may_lack(repair, &[&SINGLES[..], &CHUNKS].concat());
        let kept = queue.jobs.len() as u64;
        repair.effects.queues.push(QueueLoss { name, kept, may_lack_others, ..queue.report });
    }
    Ok(())
}

/// Returns one name and record for each queue number that is in use.
fn find_queues(repair: &mut Repair<'_>) -> Result<BTreeMap<QueueNo, (QueueName, QueueRecord)>, ReadError> {
    let (mut records, mut queues) = (queue_records(repair.store)?, BTreeMap::new());
    // If a deletion was lost, the number belongs to the queue that has taken it since.
    records.sort_by_key(|(_, record)| record.created_at);
    for (name, record) in records {
        if let Some((older, _)) = queues.insert(record.no, (name, record)) {
            repair.delete(&keys::queue_key(&older));
        }
    }
    let mut numbers = BTreeSet::new();
    for region in all_regions() {
        repair.store.scan_keys(&[region], &[region + 1], &mut |key| {
            numbers.extend(key[1..].first_chunk().copied().map(QueueNo::from_be_bytes));
            true
        })?;
    }
    numbers.retain(|no| !queues.contains_key(no));
    for no in numbers {
        let name = repair.free_name(format!("recovered-{no}"), &[region::QUEUE])?;
        repair.effects.notes.push(format!("a queue has lost its name, and is now called {name}"));
        let (finished_max, created_at) = (limits::FINISHED_JOBS_DEFAULT, repair.now);
        queues.insert(
            no,
            (name, QueueRecord { no, paused_at: None, finished_max, seq_reserved: 0, created_at }),
        );
    }
    Ok(queues)
}

/// One record of a job.
struct StoredJob {
    place: JobPosition,
    /// Its index in its chunk.
    in_chunk: Option<u16>,
    needs_index: bool,
    /// Its place in a workflow, unless it has finished.
    member: Option<Box<Membership>>,
}

#[derive(Default)]
struct StoredQueue {
    no: QueueNo,
    jobs: BTreeMap<JobId, StoredJob>,
    /// The older records of jobs that have several.
    surplus: Vec<StoredJob>,
    /// The number of jobs in each chunk, and its bitmap.
    chunks: BTreeMap<ChunkKey, (usize, DeletedBitmap)>,
    last_seq: u64,
    report: QueueLoss,
}

fn seq_of(place: JobPosition) -> u64 {
    use JobPosition::{Dead, Grouped, Kept, Ready, Timer};
    let (Ready { seq, .. } | Grouped { seq, .. } | Timer { seq, .. } | Dead { seq } | Kept { seq, .. }) =
        place;
    seq
}

fn bad_key() -> ReadError {
    unreadable("a key of a queue is malformed")
}

fn chunk_key(key: &[u8]) -> Result<ChunkKey, ReadError> {
    Ok(ChunkKey::from_key(key).ok_or_else(bad_key)?.1)
}

impl StoredQueue {
    fn prefix(&self, region: u8) -> Bytes {
        of_queue(region, self.no, &[])
    }

    fn may_lack(&self, repair: &Repair<'_>, regions: &[u8]) -> bool {
        regions.iter().any(|region| repair.loss.may_include(&self.prefix(*region)))
    }

    fn read_jobs(&mut self, repair: &mut Repair<'_>) -> Result<(), ReadError> {
        for region in CHUNKS {
            repair.each(&self.prefix(region), |repair, key, value| {
                let (key, chunk) = (chunk_key(key)?, Chunk::decode(value).map_err(unreadable)?);
                let bitmap =
                    repair.store.get(&key.deleted_key(self.no))?.map(|it| DeletedBitmap::decode(&it));
                let bitmap = bitmap.transpose().map_err(unreadable)?.unwrap_or_default();
                for index in (0..chunk.jobs()).filter(|index| !bitmap.has(*index)) {
                    let job = chunk.job(index).map_err(unreadable)?;
                    self.add(repair.store, &job, key.place(index), Some(index as u16))?;
                }
                self.chunks.insert(key, (chunk.jobs(), bitmap));
                Ok(())
            })?;
        }
        SINGLES.into_iter().try_for_each(|region| {
            repair.each(&self.prefix(region), |repair, key, value| {
                let (_, place) = JobPosition::from_key(key).ok_or_else(bad_key)?;
                self.add(repair.store, &decode_job(&value).map_err(unreadable)?, place, None)
            })
        })
    }

    fn add(
        &mut self,
        store: &dyn Store,
        job: &Job,
        place: JobPosition,
        in_chunk: Option<u16>,
    ) -> Result<(), ReadError> {
        self.last_seq = self.last_seq.max(seq_of(place));
        if in_chunk.is_some() && job.is_blank() {
            // The bitmap that marked it as deleted is lost.
            self.surplus.push(StoredJob { place, in_chunk, needs_index: false, member: None });
            return Ok(());
        }
        let needs_index = in_chunk.is_none() || !job.id.is_timed(job.enqueued_at);
        let member = job.membership().filter(|_| place.region() != region::KEPT).map(Box::new);
        let mut newest = StoredJob { place, in_chunk, needs_index, member };
        if let Some(mut other) = self.jobs.remove(&job.id) {
            // A job can leave a chunk, but never enters one later.
            let indexed = store.get(&keys::index_key(self.no, &job.id))?;
            let rank = |it: &StoredJob| {
                (indexed == Some(it.place.to_value()), it.in_chunk.is_none(), seq_of(it.place))
            };
            if rank(&other) > rank(&newest) {
                std::mem::swap(&mut other, &mut newest);
            }
            self.surplus.push(other);
        }
        self.jobs.insert(job.id, newest);
        Ok(())
    }

    fn remove_surplus(&mut self, repair: &mut Repair<'_>) -> Result<(), ReadError> {
        for StoredJob { place, in_chunk, .. } in self.surplus.drain(..) {
            let Some((index, mut key)) = in_chunk.zip(ChunkKey::beginning_at(place)) else {
                repair.delete(&place.key(self.no));
                continue;
            };
            key.first -= u64::from(index);
            let (jobs, bitmap) = self.chunks.get_mut(&key).ok_or_else(bad_key)?;
            bitmap.add(index.into());
            if bitmap.count() < *jobs {
                repair.put(key.deleted_key(self.no), bitmap.encode());
            } else {
                repair.delete(&key.key(self.no));
                repair.delete(&key.deleted_key(self.no));
            }
        }
        Ok(())
    }

    /// Reports and deletes the ids of lost chunks. These jobs would otherwise count as succeeded, and could
    /// not be enqueued again.
    fn check_chunk_ids(&mut self, repair: &mut Repair<'_>) -> Result<(), ReadError> {
        repair.each(&self.prefix(region::IDS), |repair, key, value| {
            let chunk = chunk_key(key)?;
            self.last_seq = self.last_seq.max(chunk.first);
            let (record, bitmap) = (chunk.key(self.no), chunk.deleted_key(self.no));
            let range = repair.loss.range_with(&record).filter(|_| !self.chunks.contains_key(&chunk));
            let Some(range) = range else { return Ok(()) };
            // The list omits chosen ids, so a bitmap does not show which of its entries have finished.
            let is_certain = range.records == 1
                && !repair.loss.may_include(&bitmap)
                && repair.store.get(&bitmap)?.is_none();
            let list = if is_certain { &mut self.report.lost } else { &mut self.report.lost_or_finished };
            for id in ChunkIds::decode(value).map_err(unreadable)?.ids() {
                if !self.jobs.contains_key(&id) && repair.store.get(&keys::index_key(self.no, &id))?.is_none()
                {
                    list.push(id);
                }
            }
            repair.delete(key);
            Ok(())
        })
    }

    /// Whether a chunk may be lost whose list of ids is not stored.
    fn has_unlisted_chunk(&self, repair: &Repair<'_>) -> Result<bool, ReadError> {
        let prefixes = CHUNKS.map(|region| self.prefix(region));
        for range in repair.loss.ranges.iter().filter(|range| prefixes.iter().any(|it| range.overlaps(it))) {
            if range.records > 1 || repair.store.get(&chunk_key(&range.first)?.ids_key(self.no))?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn rebuild_index(&mut self, repair: &mut Repair<'_>) -> Result<(), ReadError> {
        repair.each(&self.prefix(region::INDEX), |repair, key, value| {
            let (id, place) = keys::id_of(key).zip(JobPosition::from_value(&value)).ok_or_else(bad_key)?;
            match self.jobs.get_mut(&id) {
                Some(job) if job.place == place => job.needs_index = false,
                Some(_) => repair.delete(key),
                None if place.as_ended().is_some() => {}
                None => {
                    self.report.lost.push(id);
                    repair.delete(key);
                }
            }
            Ok(())
        })?;
        for (id, job) in self.jobs.iter().filter(|(_, job)| job.needs_index) {
            repair.put(keys::index_key(self.no, id), job.place.to_value());
        }
        Ok(())
    }

    fn remove_orphans(&self, repair: &mut Repair<'_>) -> Result<(), ReadError> {
        let others =
            [region::LEASE, region::LEASE_BATCH, region::STEPS, region::UNIQUE, region::GROUP_LIMITS];
        BITMAPS.into_iter().chain(others).try_for_each(|region| {
            let prefix = self.prefix(region);
            repair.each(&prefix, |repair, key, value| {
                let rest = &key[prefix.len()..];
                let lacks_job =
                    |id: Option<&[u8; 16]>| id.is_some_and(|id| !self.jobs.contains_key(&JobId(*id)));
                let is_orphan = match region {
                    // A lease may belong to an attempt that has ended. Without it, the job waits again.
                    region::LEASE | region::LEASE_BATCH => true,
                    region::STEPS => lacks_job(rest.first_chunk()),
                    region::UNIQUE => rest.len() > size_of::<JobId>() && lacks_job(rest.last_chunk()),
                    // Nobody could retry or delete a missing dead job that blocks its group.
                    region::GROUP_LIMITS if rest.starts_with(b"r") => {
                        let blocker = GroupRecord::from_bytes(&value).map_err(unreadable)?.blocked_by;
                        let is_dead = |job: &StoredJob| job.place.region() == region::DEAD;
                        blocker.is_some_and(|(id, _)| !self.jobs.get(&id).is_some_and(is_dead))
                    }
                    region::GROUP_LIMITS => false,
                    _ => !self.chunks.contains_key(&chunk_key(key)?),
                };
                if is_orphan {
                    repair.delete(key);
                }
                Ok(())
            })
        })
    }
}
