//! **Invariant.** No job is lost or invented. The store matches the event history, the counters match a
//! recount, and every index entry points to its record.
//!
//! **Check.** The store is compared with the expected state after every server start, halfway through the
//! faults, periodically after the faults and at the end. Each record must have the expected position, attempt
//! count and lease. Each stored job must have a record, and index entries must correspond to records one to
//! one. The counters of an idle queue must match the store. Each queue's internal invariants are also checked
//! after every step.
//!
//! An expired job, or a finished job past its retention period, may or may not still be stored.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::limits::FINISHED_MS_DEFAULT;
use windlass_core::queue::{Archive, LeaseRecord, Stored, read};
use windlass_core::store::keys::{self, ChunkKey, JobPosition, QueueNo, region};
use windlass_core::time::Timestamp;

use super::{Verdict, Wrong};
use crate::facts::{Fact, Phase};
use crate::history::Key;
use crate::node::process_of;
use crate::world::World;

const NAME: &str = "conservation";

/// Compares the whole store with the expected state.
///
/// # Errors
/// Returns the first difference.
pub fn recount(world: &mut World) -> Verdict {
    // Use the latest wall time that the server has ever seen. Anything with a later deadline cannot have
    // expired.
    let wall = world.clock.latest();
    let mut expired = Vec::new();
    for queue in 0..world.setup.queues {
        expired.extend(recount_queue(world, queue, wall)?);
    }
    for (key, kept) in expired {
        world.facts.found_expired(&key, kept);
    }
    super::memory::check(world)
}

fn broken(key: Key, what: String) -> Wrong {
    Wrong { invariant: NAME, what, key: Some(key) }
}

type Expired = Vec<(Key, Option<Timestamp>)>;

fn recount_queue(world: &World, queue: usize, wall: Timestamp) -> Result<Expired, Wrong> {
    let no = queue as QueueNo + 1;
    let records = records(world, no).map_err(|what| Wrong { invariant: NAME, what, key: None })?;
    let marks = read::lease_records(&world.disk, no).map_err(|error| Wrong {
        invariant: NAME,
        what: error.to_string(),
        key: None,
    })?;
    let marks = marks.all();
    if let Some(id) = marks.keys().find(|id| !records.contains_key(*id)) {
        return Err(broken((queue, *id), "the store has a lease record for it but no job record".to_owned()));
    }
    let mut expired = Vec::new();
    check_unique_keys(world, no, &records)?;
    check_index(world, queue, no, &records)?;
    for (id, stored) in &records {
        let key = (queue, *id);
        let states = world.facts.job(&key);
        expired.extend(check_record(&key, &states.durable, stored, wall)?.map(|until| (key, Some(until))));
        check_lease_record(marks.get(id), &key, &states.durable)?;
    }
    let of_queue = (queue, JobId([0; 16]))..=(queue, JobId([0xff; 16]));
    for (key, states) in world.facts.jobs.range(of_queue) {
        if records.contains_key(&key.1) {
            continue;
        }
        match states.durable.phase {
            Phase::Live if states.durable.may_be_expired(wall) => {
                expired.extend(states.is_settled().then_some((*key, None)));
            }
            Phase::Live | Phase::Dead => {
                return Err(broken(
                    *key,
                    format!("it is {:?}, but the store has no record of it", states.durable.phase),
                ));
            }
            Phase::Kept(_, until) if until > wall => {
                return Err(broken(
                    *key,
                    "its retention period has not ended, but the store has no record of it".to_owned(),
                ));
            }
            _ => {}
        }
    }
    check_counters(world, queue, &records)?;
    check_archive(world, queue, &records, wall)?;
    Ok(expired)
}

/// Checks that an idle queue stores each job that has succeeded or was cancelled within a day and has no
/// retention of its own, and that a job with a record, such as a retried one, is not also in the archive.
fn check_archive(world: &World, queue: usize, records: &BTreeMap<JobId, Stored>, wall: Timestamp) -> Verdict {
    let Some(actor) = world.node.actors.get(queue) else { return Ok(()) };
    let (written, durable) = actor.queue().tickets();
    if written != durable || !actor.is_idle() {
        return Ok(());
    }
    let mut archived = BTreeSet::new();
    for state in [JobState::Succeeded, JobState::Cancelled] {
        for page in Archive::of(actor.queue()).pages_of(state) {
            let found = read::newest_archived(&world.disk, actor.queue().no(), &[page], None, usize::MAX);
            let found =
                found.map_err(|error| Wrong { invariant: NAME, what: error.to_string(), key: None })?;
            for Stored { job, .. } in found.stored {
                // An id that was forgotten early may also belong to a later job.
                if records.get(&job.id).is_some_and(|stored| stored.job.enqueued_at == job.enqueued_at) {
                    let what = format!("it has a record, but the archive also has it as {state}");
                    return Err(broken((queue, job.id), what));
                }
                archived.insert((job.id, state));
            }
        }
    }
    for (key, states) in world.facts.jobs.range((queue, JobId([0; 16]))..=(queue, JobId([0xff; 16]))) {
        if let Phase::Ended(state @ (JobState::Succeeded | JobState::Cancelled), _) = states.durable.phase
            && states.durable.ended_at.plus_ms(FINISHED_MS_DEFAULT) > wall
            && !archived.contains(&(key.1, state))
        {
            return Err(broken(*key, format!("it is {state}, but the archive lacks it")));
        }
    }
    Ok(())
}

fn records(world: &World, no: QueueNo) -> Result<BTreeMap<JobId, Stored>, String> {
    let mut records = BTreeMap::new();
    for region in [region::READY, region::GROUPED, region::TIMER, region::DEAD, region::KEPT] {
        let (first, end) = keys::queue_range(region, no);
        let found = read::scan(&world.disk, &first, &end, usize::MAX).map_err(|e| e.to_string())?;
        for stored in found.stored {
            let (id, place) = (stored.job.id, stored.place);
            if let Some(twin) = records.insert(id, stored) {
                return Err(format!("job {id} has two records, at {place:?} and {:?}", twin.place));
            }
        }
    }
    check_chunks(world, no, &records)?;
    Ok(records)
}

/// Checks that no chunk (a record with many jobs) is empty, and that every bitmap of deleted jobs belongs to
/// an existing chunk.
fn check_chunks(world: &World, no: QueueNo, records: &BTreeMap<JobId, Stored>) -> Result<(), String> {
    let keys_of = |regions: [u8; 3]| {
        let ranges = regions.map(|region| keys::queue_range(region, no)).into_iter();
        let found = ranges.flat_map(|(first, end)| world.disk.scan(&first, &end));
        found.filter_map(|(key, _)| Some(ChunkKey::from_key(key)?.1)).collect()
    };
    let chunks: BTreeSet<ChunkKey> = keys_of([region::CHUNK, region::GROUPED_CHUNK, region::TIMER_CHUNK]);
    let holes: BTreeSet<ChunkKey> = keys_of([region::HOLES, region::GROUPED_HOLES, region::TIMER_HOLES]);
    if let Some(key) = holes.difference(&chunks).next() {
        return Err(format!("holes are recorded for the chunk {key:?}, which does not exist"));
    }
    let in_chunks = records.values().filter(|stored| stored.in_chunk);
    let used: BTreeSet<ChunkKey> = in_chunks
        .filter_map(|stored| chunks.range(..=ChunkKey::beginning_at(stored.place)?).next_back().copied())
        .collect();
    match chunks.difference(&used).next() {
        Some(key) => Err(format!("the chunk {key:?} is empty but still stored")),
        None => Ok(()),
    }
}

/// Checks that the record of a unique key is deleted together with its job.
fn check_unique_keys(world: &World, no: QueueNo, records: &BTreeMap<JobId, Stored>) -> Verdict {
    let (first, end) = keys::queue_range(region::UNIQUE, no);
    for (key, _) in world.disk.scan(&first, &end) {
        // Skip the records that map a duplicate request to the job that held its unique key. They have
        // shorter store keys, and may outlive that job.
        if key.len() < 32 {
            continue;
        }
        let holder = key.last_chunk::<16>().map(|id| JobId(*id));
        if !holder.is_some_and(|id| records.contains_key(&id)) {
            let what = format!("a unique key refers to {holder:?}, which has no record");
            return Err(Wrong { invariant: NAME, what, key: None });
        }
    }
    Ok(())
}

fn check_index(
    world: &World,
    queue: usize,
    no: QueueNo,
    records: &BTreeMap<JobId, Stored>,
) -> Result<(), Wrong> {
    let (first, end) = keys::queue_range(region::INDEX, no);
    let mut entries = 0;
    for (key, value) in world.disk.scan(&first, &end) {
        let Some(id) = keys::id_of(key) else { continue };
        let place = JobPosition::from_value(value);
        if place.is_some_and(|place| place.as_ended().is_some()) {
            check_finished_entry(queue, id, records)?;
            continue;
        }
        entries += 1;
        if place.is_none() || records.get(&id).map(|stored| stored.place) != place {
            let what = format!(
                "the index points to {place:?}, but the record is at {:?}",
                records.get(&id).map(|s| s.place)
            );
            return Err(broken((queue, id), what));
        }
    }
    let by_time = |stored: &&Stored| stored.in_chunk && stored.job.id.is_timed(stored.job.enqueued_at);
    let wanted = records.len() - records.values().filter(by_time).count();
    if entries != wanted {
        let what = format!("queue {queue} needs {wanted} index entries but has {entries}");
        return Err(Wrong { invariant: NAME, what, key: None });
    }
    look_up_all(world, queue, no, records)
}

/// Checks that no job is stored under an id that the index marks as finished. Jobs in chunks that are looked
/// up by the timestamp in their id are exempt, because they need no index entry.
fn check_finished_entry(queue: usize, id: JobId, records: &BTreeMap<JobId, Stored>) -> Result<(), Wrong> {
    let hidden = records.get(&id).filter(|it| !(it.in_chunk && id.is_timed(it.job.enqueued_at)));
    match hidden {
        Some(stored) => {
            let what = format!("the index marks it as finished, but it is stored at {:?}", stored.place);
            Err(broken((queue, id), what))
        }
        None => Ok(()),
    }
}

/// Checks that every job that is not in memory can be looked up by its id.
fn look_up_all(
    world: &World,
    queue: usize,
    no: QueueNo,
    records: &BTreeMap<JobId, Stored>,
) -> Result<(), Wrong> {
    let Some(actor) = world.node.actors.get(queue) else { return Ok(()) };
    for (id, stored) in records.iter().filter(|(id, _)| !actor.queue().holds(id)) {
        if actor.queue().view_of(stored).is_some() && !actor.queue().may_store(id) {
            return Err(broken(
                (queue, *id),
                "it is only in the store, but `may_store` returns false".to_owned(),
            ));
        }
        let found = read::by_id(&world.disk, no, &actor.queue().lookup(*id));
        let place = found.ok().flatten().map(|found| found.place);
        if place != Some(stored.place) && actor.queue().view_of(stored).is_some() {
            let what = format!("a lookup finds it at {place:?}, but it is stored at {:?}", stored.place);
            return Err(broken((queue, *id), what));
        }
    }
    Ok(())
}

/// Checks one record against the expected state. If the job has expired, returns the end of its retention
/// period.
fn check_record(
    key: &Key,
    fact: &Fact,
    stored: &Stored,
    wall: Timestamp,
) -> Result<Option<Timestamp>, Wrong> {
    let fits = match (fact.phase, stored.place) {
        (
            Phase::Live,
            JobPosition::Ready { .. } | JobPosition::Grouped { .. } | JobPosition::Timer { .. },
        )
        | (Phase::Dead, JobPosition::Dead { .. })
        | (Phase::Kept(..), JobPosition::Kept { .. }) => true,
        (Phase::Live, JobPosition::Kept { until, .. }) if fact.may_be_expired(wall) => {
            return Ok(Some(until));
        }
        _ => false,
    };
    if !fits {
        return Err(broken(
            *key,
            format!("it is {:?}, but the store has it at {:?}", fact.phase, stored.place),
        ));
    }
    if stored.job.attempts() != fact.attempts {
        let what =
            format!("it has used {} attempts, but the store has {}", fact.attempts, stored.job.attempts());
        return Err(broken(*key, what));
    }
    if stored.job.priority != fact.priority() {
        let what = format!("its priority is {}, but the store has {}", fact.priority(), stored.job.priority);
        return Err(broken(*key, what));
    }
    if let JobPosition::Timer { run_at, .. } = stored.place
        && run_at < fact.not_before
        && fact.lease.is_none()
    {
        return Err(broken(
            *key,
            format!("it is stored as due at {run_at:?}, which is earlier than expected"),
        ));
    }
    Ok(None)
}

fn check_lease_record(mark: Option<&LeaseRecord>, key: &Key, fact: &Fact) -> Verdict {
    let found = mark.map(|mark| (process_of(mark.worker), mark.token, mark.attempt, mark.cancel));
    let wanted = fact.lease.map(|lease| (lease.of, lease.token, lease.attempt, lease.cancel));
    if found != wanted {
        return Err(broken(*key, format!("its lease should be {wanted:?}, but the store has {found:?}")));
    }
    Ok(())
}

/// Checks that the counters of an idle queue match the store.
fn check_counters(world: &World, queue: usize, records: &BTreeMap<JobId, Stored>) -> Verdict {
    let Some(actor) = world.node.actors.get(queue) else { return Ok(()) };
    let (written, durable) = actor.queue().tickets();
    if written != durable || !actor.is_idle() {
        return Ok(());
    }
    let mut seen: BTreeMap<JobState, u64> = BTreeMap::new();
    for stored in records.values() {
        let state = match actor.queue().view_of(stored) {
            Some(view) => view.state,
            None => {
                let what = "the store has a record of it, but the queue considers it gone".to_owned();
                return Err(broken((queue, stored.job.id), what));
            }
        };
        *seen.entry(state).or_default() += 1;
    }
    let now = windlass_core::time::Now::default();
    let counts = actor.queue().snapshot(now).counts;
    for state in [JobState::Ready, JobState::Running, JobState::Scheduled, JobState::Retrying, JobState::Dead]
    {
        let (counted, found) = (counts.get(&state).unwrap_or(&0), seen.get(&state).unwrap_or(&0));
        if counted != found {
            let what = format!("queue {queue} counts {counted} jobs as {state}, the store has {found}");
            return Err(Wrong { invariant: NAME, what, key: None });
        }
    }
    let (counted, found) =
        (actor.queue().stored_bytes(), windlass_core::queue::recount(&world.disk, actor.queue().no()).ok());
    if found != Some(counted) {
        let what = format!("queue {queue} counts {counted} bytes, the store has {found:?}");
        return Err(Wrong { invariant: NAME, what, key: None });
    }
    Ok(())
}
