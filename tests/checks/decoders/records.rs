//! Fuzz targets for stored records, keys and names.

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{Chunk, DeletedBitmap, JobState, decode_job, encode_job, job_id_of};
use windlass_core::queue::{LeaseBatch, LeaseRecord, QueueRecord};
use windlass_core::schedule::{CatchUp, Firing, Plan, decode_schedule, encode_schedule};
use windlass_core::step::StepRecord;
use windlass_core::store::keys::{self, ChunkKey, JobPosition};
use windlass_core::time::Timestamp;
use windlass_core::workflow::{EndRecord, Workflow};

/// A decoded job must survive a round trip, and its id must be readable without a full decode.
pub fn job_record(data: &[u8]) {
    let id = job_id_of(data);
    let Ok(job) = decode_job(data) else { return };
    assert_eq!(id, Ok(job.id));
    let bytes = encode_job(&job);
    assert!(bytes.len() <= data.len());
    assert_eq!(decode_job(&bytes).as_ref(), Ok(&job));
    // Methods such as `weight` must not panic on any job that can be decoded.
    assert!(job.weight() > job.payload.data.len());
    assert!(job.attempts() == job.past.as_ref().map_or(0, |past| past.attempts));
}

/// Decodes a chunk (a record that holds many jobs). Each job in it must be found by index and by id. A chunk
/// of valid jobs must survive a round trip, and so must the bitmap of deleted jobs.
pub fn chunk(data: &[u8]) {
    if let Ok(chunk) = Chunk::decode(bytes::Bytes::copy_from_slice(data)) {
        let numbers = 0..chunk.jobs();
        let held: usize = numbers.clone().map(|index| chunk.job_bytes(index)).sum();
        assert!(held < data.len());
        for index in numbers.clone() {
            let id = chunk.id(index);
            assert!(chunk.find(&id).is_some_and(|first| first <= index && chunk.id(first) == id));
            assert!(chunk.job(index).is_ok_and(|job| job.id == id) || chunk.job(index).is_err());
        }
        let jobs: Result<Vec<_>, _> = numbers.map(|index| chunk.job(index)).collect();
        if let Ok(jobs) = jobs {
            let again = Chunk::decode(Chunk::encode(jobs.iter())).expect("decoded jobs can be encoded");
            let same: Result<Vec<_>, _> = (0..again.jobs()).map(|index| again.job(index)).collect();
            assert_eq!(same.as_ref(), Ok(&jobs));
        }
    }
    if let Ok(mut deleted) = DeletedBitmap::decode(data) {
        assert_eq!(DeletedBitmap::decode(&deleted.encode()).as_ref(), Ok(&deleted));
        let (count, index) = (deleted.count(), data.len() * 7 % windlass_core::limits::CHUNK_JOBS_MAX);
        let was_there = deleted.has(index);
        assert_eq!(deleted.add(index), !was_there);
        assert_eq!(deleted.count(), count + usize::from(!was_there));
    }
}

/// Lease records, lease batches and queue records must survive a round trip.
pub fn small_records(data: &[u8]) {
    if let Ok(mark) = LeaseRecord::from_bytes(data) {
        assert_eq!(LeaseRecord::from_bytes(&mark.to_bytes()), Ok(mark));
    }
    if let Ok(record) = LeaseBatch::from_bytes(data) {
        assert_eq!(LeaseBatch::from_bytes(&record.to_bytes()), Ok(record));
    }
    if let Ok(record) = QueueRecord::from_bytes(data) {
        assert_eq!(QueueRecord::from_bytes(&record.to_bytes()), Ok(record));
    }
}

/// A decoded schedule must survive a round trip. Whatever it contains, displaying it, firing it and skipping
/// a firing must not panic.
pub fn schedule_record(data: &[u8]) {
    let Ok(record) = decode_schedule(data) else { return };
    assert_eq!(decode_schedule(&encode_schedule(&record)).as_ref(), Ok(&record));
    let plan = Plan::parse(&record.spec, record.created_at).ok();
    for now in [record.dealt_until, record.created_at, Timestamp(1_767_225_600_000), Timestamp::MAX] {
        let view = record.view(plan.as_ref(), now);
        assert!(view.next.windows(2).all(|pair| pair[0] < pair[1]), "{:?}", view.next);
        let Some(plan) = &plan else { continue };
        let due = plan.due(record.dealt_until, now, now, record.spec.catch_up);
        assert!(due.fire.is_none_or(|fire| record.dealt_until < fire && fire <= now), "{due:?} at {now:?}");
        assert!(
            record.spec.catch_up == CatchUp::Latest
                || due.fire.is_none()
                || due.until == due.fire.unwrap_or(now)
        );
        if let Some(nominal) = due.fire {
            let firing = Firing::planned(&record.spec.name, record.created_at, nominal);
            assert_eq!(firing.job(&record.spec).id, Some(firing.id));
            assert!(record.fired(&firing, due.skipped).dealt_until >= nominal);
        }
        assert!(record.skipped(due.skipped, due.until).dealt_until >= record.dealt_until);
    }
}

/// Whatever a decoded workflow contains, displaying it and listing its dead jobs must not panic.
pub fn workflow_record(data: &[u8]) {
    let Some(workflow) = exactly(data, Workflow::from_bytes) else { return };
    let view = workflow.view();
    assert_eq!((view.id, view.state), (workflow.id(), workflow.state()));
    assert!(view.nodes.iter().all(|node| workflow.find_node(&node.name).is_ok()));
    let dead = workflow.dead_jobs().unwrap_or_default();
    assert!(dead.batch_queues.iter().all(|queue| workflow.queues().contains(queue)));
}

/// Decodes the record with which a queue reports the ends of jobs.
pub fn end_record(data: &[u8]) {
    exactly(data, EndRecord::from_bytes);
}

/// Decodes a step or signal.
pub fn step_record(data: &[u8]) {
    exactly(data, StepRecord::from_bytes);
}

/// Decodes a record. If it is valid, it must be refused with one byte more or less, or with another layout.
fn exactly<T, E>(data: &[u8], decode: fn(&[u8]) -> Result<T, E>) -> Option<T> {
    let record = decode(data).ok()?;
    assert!(decode(&data[..data.len() - 1]).is_err(), "a truncated record was accepted");
    assert!(decode(&[data, &[0]].concat()).is_err(), "a trailing byte was accepted");
    assert!(decode(&[&[data[0] + 1][..], &data[1..]].concat()).is_err(), "a newer layout was accepted");
    Some(record)
}

/// A decoded key must encode to the same bytes.
pub fn keys(data: &[u8]) {
    if let Some((queue, place)) = JobPosition::from_key(data) {
        assert_eq!(place.key(queue), data);
        let (from, to) = keys::queue_range(place.region(), queue);
        assert!(from[..] <= *data && *data < to[..], "the key is outside the range of its queue");
    }
    if let Some((queue, chunk)) = ChunkKey::from_key(data) {
        assert!(
            [chunk.key(queue), chunk.deleted_key(queue), chunk.ids_key(queue)].iter().any(|key| key == data)
        );
        assert_eq!(ChunkKey::beginning_at(chunk.place(0)), Some(chunk));
    }
    if let Some((token, is_note)) = keys::lease_batch_of(data) {
        let queue = u32::from_be_bytes(data[1..5].try_into().expect("four bytes"));
        assert!(
            data == if is_note { keys::ended_key(queue, token) } else { keys::lease_batch_key(queue, token) }
        );
    }
    if let Some(place) = JobPosition::from_value(data) {
        assert_eq!(place.to_value(), data);
    }
    if let Some(id) = keys::id_of(data) {
        assert_eq!(id.0, data[5..]);
    }
}

/// Accepted queue names, ids and states must survive a round trip. Other input must give a short error.
pub fn names(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let short = |error: &dyn std::fmt::Display| {
        let message = error.to_string();
        assert!(message.len() <= 400 + text.len().min(200), "the error message has {} bytes", message.len());
    };
    match text.parse::<QueueName>() {
        // Surrounding whitespace is not part of the name.
        Ok(name) => assert!(text.contains(name.as_str()) && name.as_str().parse() == Ok(name)),
        Err(error) => short(&error),
    }
    match text.parse::<JobId>() {
        Ok(id) => assert_eq!(id.to_string().parse(), Ok(id)),
        Err(error) => short(&error),
    }
    match text.parse::<JobState>() {
        Ok(state) => assert_eq!(state.to_string().parse(), Ok(state)),
        Err(error) => short(&error),
    }
}
