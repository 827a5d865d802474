//! Reconciles streams with the messages that a [repair](crate::repair) has kept. Lost messages leave a gap in
//! the offsets, which readers skip.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Mark, Position, StreamNo, keys};
use crate::damage::{Repair, unreadable};
use crate::requests::StreamLimits;
use crate::routing::{Feed, StreamRecord};
use crate::store::keys::region;
use crate::store::{ReadError, versioned};

pub(crate) fn reconcile(repair: &mut Repair<'_>) -> Result<(), ReadError> {
    if !repair.loss.may_include(&[region::STREAMS]) {
        return Ok(());
    }
    let last = repair.store.get(&keys::LAST_NUMBER)?;
    let mut last: u64 = last.map_or(Ok(0), |it| versioned::decode("the number of the last stream", &it))?;
    let mut names = BTreeMap::new();
    // Unless a name may be lost, messages without one belong to a deleted stream.
    if repair.loss.may_include(&keys::RECORDS) {
        for prefix in [keys::CHUNKS, keys::HEADS, keys::POSITIONS] {
            repair.store.scan_keys(&prefix, &versioned::prefix_end(&prefix), &mut |key| {
                names.extend(key[2..].first_chunk().map(|no| (StreamNo::from_be_bytes(*no), None)));
                true
            })?;
        }
    }
    repair.each(&keys::FEEDS, |_, _, value| {
        let feed: Feed = serde_json::from_slice(&value).map_err(unreadable)?;
        last = last.max(feed.no);
        names.insert(feed.stream, None);
        Ok(())
    })?;
    repair.each(&keys::RECORDS, |_, key, value| {
        let record: StreamRecord = serde_json::from_slice(&value).map_err(unreadable)?;
        names.insert(record.no, Some(String::from_utf8_lossy(&key[2..]).into_owned()));
        Ok(())
    })?;
    for (no, name) in names {
        let name = name.map_or_else(|| add_record(repair, no), Ok)?;
        check_offsets(repair, no, &name)?;
        repair.put(Bytes::from_static(&keys::LAST_NUMBER), versioned::encode(&last.max(no)));
    }
    if repair.loss.may_include(&keys::HEADS) {
        // Offsets may be used again, as after a restore.
        repair.delete(&keys::incarnation_base());
    }
    Ok(())
}

fn add_record(repair: &mut Repair<'_>, no: StreamNo) -> Result<String, ReadError> {
    let name = repair.free_name(format!("recovered-stream-{no}"), &keys::RECORDS)?.to_string();
    let record =
        StreamRecord { no, limits: StreamLimits { max_age_ms: None, max_bytes: None }, declared: None };
    let record = serde_json::to_vec(&record).map_err(unreadable)?;
    repair.put([&keys::RECORDS, name.as_bytes()].concat().into(), record.into());
    repair.effects.notes.push(format!("a stream has lost its name and limits, and is now called {name}"));
    Ok(name)
}

/// Reports the gaps of a stream, and moves its end past all its messages and readers.
fn check_offsets(repair: &mut Repair<'_>, no: StreamNo, name: &str) -> Result<(), ReadError> {
    let mark = |prefix| match repair.store.get(&keys::of_stream(prefix, no))? {
        Some(value) => versioned::decode("the bounds of a stream", &value),
        None => Ok(Mark::default()),
    };
    let (mut found, head, mut gaps) = (mark(keys::FLOORS)?, mark(keys::HEADS)?, Vec::new());
    keys::each_chunk(repair.store, no, found.offset..u64::MAX, |chunk| {
        gaps.extend(Some(found.offset..chunk.first()).filter(|gap| !gap.is_empty()));
        found = Mark { offset: chunk.last + 1, bytes: chunk.end_bytes, at: chunk.at };
        true
    })?;
    let mut head = if found.offset > head.offset { found } else { head };
    repair.each(&keys::of_stream(keys::POSITIONS, no), |_, _, value| {
        head.offset =
            head.offset.max(versioned::decode::<Position>("a position in a stream", &value)?.offset);
        Ok(())
    })?;
    repair.put(keys::of_stream(keys::HEADS, no), versioned::encode(&head));
    gaps.extend(Some(found.offset..head.offset).filter(|gap| !gap.is_empty()));
    for gap in gaps {
        let (first, last) = (gap.start, gap.end - 1);
        repair.effects.notes.push(format!("stream {name} has no messages at the offsets {first} to {last}"));
    }
    Ok(())
}
