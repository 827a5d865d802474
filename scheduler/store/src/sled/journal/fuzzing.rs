//! Provides entry points for fuzzing the journal's decoders. See [`crate::fuzzing`].

use std::path::Path;

use bytes::Bytes;
use windlass_core::repair::Loss;
use windlass_core::store::{Batch, Write};

use super::record::{self, FIRST_RECORD, RECORD_HEADER_BYTES, RecordPosition, SegmentHeader};
use super::replay::{replay, segments};
use super::salvage::{Needed, salvage};
use super::{Lsn, ReplayStart, segment_name};
use crate::OpenError;
use crate::cipher::Cipher;
use crate::lsm::encode_batch;

const SALT: u64 = 7;
const START: ReplayStart = ReplayStart { segment: 1, lsn: 1 };
/// [`damaged_journal`] builds a journal with `GROUPS` records, `GROUPS_PER_SEGMENT` in each segment, and then
/// corrupts it.
const GROUPS: u64 = 24;
const GROUPS_PER_SEGMENT: u64 = 10;

/// Writes `bytes` to `dir` as a journal and replays it. The first byte selects how the rest is used: as a
/// whole segment file, as the bodies of two segments with valid headers, or as the payloads of records with
/// valid checksums.
///
/// # Panics
/// Panics if the replay returns more data than the files contain, is not deterministic, or reports damage in
/// a file outside `dir`.
pub fn journal(dir: &Path, bytes: &[u8]) {
    let Some((&form, bytes)) = bytes.split_first() else { return };
    let files = match form % 3 {
        0 => vec![bytes.to_vec()],
        1 => {
            let (first, second) = bytes.split_at(bytes.len() / 2);
            vec![segment(1, first), segment(2, second)]
        }
        _ => vec![segment(1, &forged(bytes))],
    };
    let total: usize = files.iter().map(Vec::len).sum();
    let (outcome, writes) = run(dir, &files, None);
    assert_eq!(
        (&outcome, &writes),
        (&run(dir, &files, None).0, &run(dir, &files, None).1),
        "the replay is not deterministic"
    );
    let handed = Batch { writes, ..Batch::default() }.bytes();
    assert!(handed <= total, "the replay returned {handed} bytes from {total} bytes of input");
}

/// Corrupts a valid journal and replays it. Every five bytes of input describe one corruption. The replay
/// must either fail or return a prefix of what was written. If the journal's end was recorded, a successful
/// replay must return everything.
///
/// # Panics
/// Panics if the replay returns anything else.
pub fn damaged_journal(dir: &Path, bytes: &[u8]) {
    let mut files = Vec::new();
    let mut written = Vec::new();
    for first in (1..=GROUPS).step_by(usize::try_from(GROUPS_PER_SEGMENT).expect("a few")) {
        let mut body = Vec::new();
        for lsn in first..=(first + GROUPS_PER_SEGMENT - 1).min(GROUPS) {
            let offset = FIRST_RECORD + body.len() as u64;
            let mut group = vec![0; RECORD_HEADER_BYTES];
            encode_batch(&mut group, &batch(lsn));
            written.extend(batch(lsn).writes);
            let place = RecordPosition { salt: SALT, segment: files.len() as u64 + 1, offset };
            record::finish(&mut group, place, lsn, 1, 1);
            body.extend_from_slice(&group);
        }
        body.resize(body.len() + 512, 0);
        files.push(segment(files.len() as u64 + 1, &body));
    }
    let sound = files.clone();
    let end = bytes.first().filter(|flags| *flags % 2 == 1).map(|_| GROUPS);
    for place in bytes.get(1..).unwrap_or_default().chunks_exact(5) {
        let file = &mut files[usize::from(place[0]) % sound.len()];
        let at = usize::from(u16::from_le_bytes([place[1], place[2]])) % file.len().max(1);
        match place[3] % 4 {
            0 => file.truncate(at),
            1 => file.extend(std::iter::repeat_n(place[4], usize::from(place[4]))),
            _ => file.iter_mut().skip(at).take(1 + usize::from(place[3] / 4)).for_each(|b| *b ^= place[4]),
        }
    }
    let (outcome, writes) = run(dir, &files, end);
    assert!(written.starts_with(&writes), "the replay returned data that was not written");
    if outcome.is_ok() && end.is_some() {
        assert_eq!(writes, written, "records that were recorded as durable are missing");
    }
    if files == sound {
        assert_eq!(outcome, Ok(GROUPS), "an intact journal is replayed completely");
        assert_eq!(writes, written);
    }
}

fn batch(lsn: Lsn) -> Batch {
    let key = Bytes::copy_from_slice(&lsn.to_be_bytes());
    let value = Bytes::from(vec![lsn as u8; (lsn * 7 % 64) as usize]);
    let old = Bytes::copy_from_slice(&(lsn / 2).to_be_bytes());
    Batch { writes: vec![Write::Put { key, value }, Write::Delete { key: old }], ..Batch::default() }
}

/// Returns a segment with a valid header and the given body.
fn segment(number: u64, body: &[u8]) -> Vec<u8> {
    let bytes = FIRST_RECORD + body.len() as u64;
    let mut file = SegmentHeader { number, salt: SALT, bytes }.encode();
    file.resize(usize::try_from(FIRST_RECORD).expect("a page"), 0);
    file.extend_from_slice(body);
    file
}

/// Wraps arbitrary payloads in records with valid checksums. Leftover input is appended unchanged.
fn forged(mut bytes: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    for lsn in 1.. {
        let Some((&[length, batches], rest)) = bytes.split_first_chunk::<2>() else { break };
        let Some((payload, rest)) = rest.split_at_checked(usize::from(length)) else { break };
        let mut group = vec![0; RECORD_HEADER_BYTES];
        group.extend_from_slice(payload);
        let place = RecordPosition { salt: SALT, segment: 1, offset: FIRST_RECORD + body.len() as u64 };
        record::finish(&mut group, place, lsn, 1, u32::from(batches));
        body.extend_from_slice(&group);
        bytes = rest;
    }
    body.extend_from_slice(bytes);
    body
}

/// Replays `files`. Returns the last LSN or the error, and the writes that were replayed.
fn run(dir: &Path, files: &[Vec<u8>], end: Option<Lsn>) -> (Result<Lsn, String>, Vec<Write>) {
    for (number, file) in (1..).zip(files) {
        std::fs::write(dir.join(segment_name(number)), file).expect("the test directory is writable");
    }
    let mut writes = Vec::new();
    let outcome = segments(dir, START.segment, |_| false).and_then(|list| {
        replay(SALT, START, &list, 0, end, &Cipher::default(), &mut |write, _| writes.push(write))
    });
    check_salvage(dir, end, &writes);
    for number in (1..).take(files.len()) {
        std::fs::remove_file(dir.join(segment_name(number))).expect("the segment file was just written");
    }
    let outcome = outcome.map(|replayed| replayed.last_lsn).map_err(|error| {
        if let OpenError::Damaged(damage) = &error {
            assert!(damage.file.starts_with(dir), "damage is reported in an unrelated file: {damage}");
        }
        error.to_string()
    });
    (outcome, writes)
}

/// Checks that a repair finds all that a replay has found. With `end`, the journal is that of
/// [`damaged_journal`], and each of its records must be found unchanged or counted as lost.
fn check_salvage(dir: &Path, end: Option<Lsn>, replayed: &[Write]) {
    // Without a manifest, the only requirement is that it does not panic.
    let _ = salvage(dir, None, &mut Loss::default(), &Cipher::default(), &mut |_, _| {});
    let needed = Needed { salt: SALT, first_segment: START.segment, after: Some(0), end: end.unwrap_or(0) };
    let (mut loss, mut writes) = (Loss::default(), Vec::new());
    let outcome =
        salvage(dir, Some(needed), &mut loss, &Cipher::default(), &mut |write, _| writes.push(write));
    assert!(writes.starts_with(replayed), "the repair has found less than the replay: {outcome:?}");
    if let Some(end) = end {
        let mut written = (1..=end).map(batch);
        assert!(writes.chunks(2).all(|found| written.any(|batch| batch.writes == found)));
        assert_eq!(writes.len() as u64 / 2 + loss.commits, end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_records_with_valid_checksums_are_replayed() {
        let dir = tempfile::tempdir().unwrap();
        let mut payload = Vec::new();
        encode_batch(&mut payload, &batch(3));
        let bytes = [&[payload.len() as u8, 1], &payload[..]].concat();
        let (last, writes) = run(dir.path(), &[segment(1, &forged(&bytes))], None);
        assert_eq!((last, writes), (Ok(1), batch(3).writes));
        journal(dir.path(), &[&[2], &bytes[..]].concat());
        damaged_journal(dir.path(), &[]);
    }
}
