//! Reads ids from the store: the outcomes of ended jobs whose records are deleted, and the pages of the scan
//! over all ids.

use crate::id::JobId;
use crate::job::{Chunk, ChunkIds, Job, JobHistory, JobState, Payload};
use crate::queue::admission::unique::alias_key;
use crate::queue::command::{Lookup, Stored};
use crate::queue::read::{Reads, ScanResult, bad_record, damaged, each_pair};
use crate::store::ReadError;
use crate::store::keys::{self, ChunkKey, End, Ended, JobPosition, QueueNo, region};
use crate::time::Timestamp;

/// The reason that is shown for an ended job whose record was deleted.
const NO_DETAILS: &str = "it has ended, and its details are no longer kept";

/// The job kind with which [`index`] marks an alias. An alias is the id of a request that created no job
/// because its unique key was already held.
pub(crate) const ALIAS: &str = "alias";

/// Returns a placeholder for a job whose record was deleted. The placeholder has only the id and the outcome.
pub(crate) fn of(id: JobId, how: Option<End>) -> Job {
    let state = match how {
        Some(End::Succeeded) => Some(JobState::Succeeded),
        Some(End::Cancelled) => Some(JobState::Cancelled),
        Some(End::Expired) => Some(JobState::Expired),
        Some(End::Deleted) | None => None,
    };
    let past = |state| JobHistory {
        ended: Some((state, Timestamp(0))),
        reason: NO_DETAILS.to_owned(),
        ..JobHistory::default()
    };
    let enqueued_at = id.time().unwrap_or_default();
    Job {
        id,
        kind: String::new(),
        payload: Payload::json("null"),
        priority: 0,
        enqueued_at,
        run_at: enqueued_at,
        options: None,
        redelivers: false,
        past: state.map(|state| Box::new(past(state))),
    }
}

/// Returns the outcome of a job that has left its chunk but is still in the chunk's list of ids.
///
/// If the job has no index entry, it has succeeded. Every other outcome is written to the index, and that
/// entry is not deleted while the chunk's list of ids exists, even after it has expired.
pub(crate) fn in_bulk(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    lookup: &Lookup,
    entry: Option<Ended>,
) -> Result<Option<Ended>, ReadError> {
    for key in &lookup.chunks {
        let Some(record) = store.get(&key.ids_key(queue))? else { continue };
        let ids = ChunkIds::decode(record).map_err(bad_record("the ids of a chunk"))?;
        if ids.ids().any(|id| id == lookup.id) {
            let how = entry.map_or(Ended::IN_BULK.how, |entry| entry.how);
            return Ok(Some(Ended { how, ..Ended::IN_BULK }));
        }
    }
    Ok(None)
}

/// Reads one page of the index.
pub(crate) fn index(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    after: Option<JobId>,
    limit: usize,
) -> Result<ScanResult, ReadError> {
    let (mut from, to) = keys::queue_range(region::INDEX, queue);
    if let Some(after) = after {
        from = [&keys::index_key(queue, &after)[..], &[0]].concat().into();
    }
    let mut found = ScanResult { stored: Vec::new(), exhausted: true };
    each_pair(store, (&from, &to), |key, value| {
        let entry = keys::id_of(key).zip(JobPosition::from_value(&value));
        let (id, place) = entry.ok_or_else(|| damaged("an index entry has no valid id or position"))?;
        found.exhausted = found.stored.len() < limit;
        if found.exhausted {
            found.stored.push(Stored { place, in_chunk: false, job: of(id, None) });
        }
        Ok::<_, ReadError>(found.exhausted)
    })?;
    mark_aliases(store, queue, &mut found.stored)?;
    Ok(found)
}

/// Marks the index entries that have an alias record, so that only existing alias records are deleted. An
/// unconditional delete would write to the key range of unique keys, which makes older versions refuse the
/// store even if unique keys were never used.
fn mark_aliases(store: &(impl Reads + ?Sized), queue: QueueNo, page: &mut [Stored]) -> Result<(), ReadError> {
    let is_deleted = |stored: &Stored| stored.place.as_ended().is_some_and(|ended| ended.how == End::Deleted);
    if !page.iter().any(is_deleted) {
        return Ok(());
    }
    let (from, to) = keys::queue_range(region::UNIQUE, queue);
    let mut uses_keys = false;
    store.scan(&from, &to, &mut |_, _| {
        uses_keys = true;
        false
    })?;
    for stored in page.iter_mut().filter(|stored| uses_keys && is_deleted(stored)) {
        if store.get(&alias_key(queue, &stored.job.id))?.is_some() {
            ALIAS.clone_into(&mut stored.job.kind);
        }
    }
    Ok(())
}

/// Reads the ids of a chunk.
pub(crate) fn ids(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    key: ChunkKey,
) -> Result<ScanResult, ReadError> {
    let ids: Vec<JobId> = if let Some(record) = store.get(&key.ids_key(queue))? {
        ChunkIds::decode(record).map_err(bad_record("the ids of a chunk"))?.ids().collect()
    } else if let Some(record) = store.get(&key.key(queue))? {
        let chunk = Chunk::decode(record).map_err(bad_record("a chunk"))?;
        (0..chunk.jobs()).map(|index| chunk.id(index)).collect()
    } else {
        Vec::new()
    };
    let stored = |(index, id)| Stored { place: key.place(index), in_chunk: true, job: of(id, None) };
    Ok(ScanResult { stored: ids.into_iter().enumerate().map(stored).collect(), exhausted: true })
}
