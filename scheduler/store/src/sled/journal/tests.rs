//! Tests how the journal is replayed after torn writes, corruption and the reuse of segments.

use std::os::unix::fs::FileExt;

use bytes::Bytes;
use tempfile::TempDir;
use windlass_core::store::{Batch, Write};

use super::replay::Replayed;
use super::*;
use crate::OpenError;

const SEGMENT: u64 = 64 * 1024;
const START: ReplayStart = ReplayStart { segment: 1, lsn: 1 };

struct Lab {
    _dir: TempDir,
    shape: SegmentLayout,
}

fn put(n: u64) -> Write {
    Write::Put { key: Bytes::copy_from_slice(&n.to_be_bytes()), value: Bytes::from(vec![n as u8; 500]) }
}

impl Lab {
    fn new() -> Lab {
        let dir = tempfile::tempdir().unwrap();
        let shape = SegmentLayout { dir: dir.path().to_owned(), salt: 7, segment_bytes: SEGMENT };
        Lab { _dir: dir, shape }
    }

    fn create(&self) -> Journal {
        Journal::create(self.shape.clone(), 1, START).unwrap()
    }

    /// Writes one single-batch group per number, adding segments as needed. Returns the segment and offset of
    /// each record.
    fn write(&self, journal: &mut Journal, numbers: std::ops::Range<u64>) -> Vec<(u64, u64)> {
        let mut places = Vec::new();
        for n in numbers {
            let mut group = JournalGroup::default();
            group.push(&mut Batch { writes: vec![put(n)], ..Batch::default() }, |_, _| {});
            if group.bytes() > journal.room() {
                while let Some((number, free)) = journal.next_to_prepare() {
                    journal.adopt(self.shape.prepare(number, free, number % 2 == 0).unwrap());
                }
                assert!(journal.rotate());
            }
            places.push((journal.active.number, journal.offset));
            journal.write(&mut group).unwrap();
        }
        places
    }

    fn replay_from(
        &self,
        start: ReplayStart,
        after: Lsn,
        end: Option<Lsn>,
    ) -> Result<(Vec<Write>, Replayed), OpenError> {
        let mut writes = Vec::new();
        let list = segments(&self.shape.dir, start.segment, |_| false)?;
        let replayed =
            replay(self.shape.salt, start, &list, after, end, &Default::default(), &mut |write, _| {
                writes.push(write);
            })?;
        Ok((writes, replayed))
    }

    fn replay(&self) -> Result<(Vec<Write>, Replayed), OpenError> {
        self.replay_from(START, 0, None)
    }

    fn damage(&self, segment: u64, offset: u64, bytes: &[u8]) {
        let file = File::options().write(true).open(self.shape.path(segment)).unwrap();
        file.write_all_at(bytes, offset).unwrap();
    }

    fn refused_at(&self, outcome: Result<(Vec<Write>, Replayed), OpenError>) -> (PathBuf, u64) {
        match outcome {
            Err(OpenError::Damaged(damage)) => (damage.file, damage.offset),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn journal_records_are_replayed_in_order_across_segments() {
    let lab = Lab::new();
    let mut journal = lab.create();
    lab.write(&mut journal, 0..300);
    assert!(journal.segments() > 2);
    let (writes, replayed) = lab.replay().unwrap();
    assert_eq!(writes, (0..300).map(put).collect::<Vec<_>>());
    assert_eq!((replayed.last_lsn, replayed.torn), (300, false));
    let (writes, _) = lab.replay_from(START, 290, Some(300)).unwrap();
    assert_eq!(writes, (290..300).map(put).collect::<Vec<_>>(), "checkpointed records are not applied again");
}

#[test]
fn torn_last_journal_record_is_discarded_and_overwritten() {
    let lab = Lab::new();
    let mut journal = lab.create();
    let places = lab.write(&mut journal, 0..10);
    drop(journal);
    let (segment, offset) = places[9];
    lab.damage(segment, offset + 300, &[0xee; 100]);
    let (writes, replayed) = lab.replay().unwrap();
    assert_eq!((writes.len(), replayed.last_lsn, replayed.torn), (9, 9, true));
    let list = segments(&lab.shape.dir, 1, |_| false).unwrap();
    let mut journal = replayed.into_journal(lab.shape.clone(), 2, list).unwrap();
    assert!(journal.seal().unwrap());
    lab.write(&mut journal, 10..12);
    let (writes, replayed) = lab.replay().unwrap();
    assert_eq!((writes.len(), replayed.epoch), (11, 2));
}

#[test]
fn corruption_in_the_middle_of_the_journal_is_reported_with_its_position() {
    for which in [0, 5, 150] {
        let lab = Lab::new();
        let mut journal = lab.create();
        let places = lab.write(&mut journal, 0..300);
        let (segment, offset) = places[which];
        lab.damage(segment, offset + 40, &[0xee]);
        assert_eq!(lab.refused_at(lab.replay()), (lab.shape.path(segment), offset));
    }
}

#[test]
fn corrupt_last_journal_record_is_detected_if_the_journal_end_was_recorded() {
    let lab = Lab::new();
    let mut journal = lab.create();
    let (segment, offset) = lab.write(&mut journal, 0..10)[9];
    assert!(journal.seal().unwrap());
    assert!(!journal.seal().unwrap(), "one seal is enough");
    lab.damage(segment, offset + 40, &[0xee]);
    assert_eq!(lab.refused_at(lab.replay()), (lab.shape.path(segment), offset));

    let lab = Lab::new();
    let (segment, offset) = lab.write(&mut lab.create(), 0..10)[9];
    lab.damage(segment, offset + 40, &[0xee]);
    assert_eq!(lab.replay().unwrap().1.last_lsn, 9, "without a seal it looks like a torn write");
    assert_eq!(lab.refused_at(lab.replay_from(START, 0, Some(10))), (lab.shape.path(segment), offset));
}

#[test]
fn damaged_record_is_skipped_only_if_it_is_checkpointed() {
    let lab = Lab::new();
    let (segment, offset) = lab.write(&mut lab.create(), 0..10)[4];
    lab.damage(segment, offset + 40, &[0xee]);
    let (writes, replayed) = lab.replay_from(START, 5, Some(10)).unwrap();
    assert_eq!((writes, replayed.harmless.len()), ((5..10).map(put).collect(), 1));
    assert_eq!(lab.refused_at(lab.replay_from(START, 4, None)), (lab.shape.path(segment), offset));
}

#[test]
fn truncated_segment_is_rebuilt_only_if_no_record_can_be_missing() {
    // The records end in the first half of segment 2, and segment 4 is the reserve.
    let half = SEGMENT / 2;
    let cases =
        [(2, half, true), (3, half, true), (4, 0, true), (1, half, false), (2, 5_000, false), (3, 99, false)];
    for (segment, length, is_harmless) in cases {
        let lab = Lab::new();
        lab.write(&mut lab.create(), 0..120);
        lab.shape.prepare(4, None, false).unwrap();
        File::options().write(true).open(lab.shape.path(segment)).unwrap().set_len(length).unwrap();
        if !is_harmless {
            assert_eq!(lab.refused_at(lab.replay()), (lab.shape.path(segment), length));
            continue;
        }
        let (writes, replayed) = lab.replay().unwrap();
        assert_eq!((writes.len(), replayed.harmless.len()), (120, 1));
        let list = segments(&lab.shape.dir, 1, |_| false).unwrap();
        let mut journal = replayed.into_journal(lab.shape.clone(), 2, list).unwrap();
        assert_eq!(lab.replay().unwrap().1.harmless, []);
        lab.write(&mut journal, 120..450);
        assert_eq!(lab.replay().unwrap().0.len(), 450);
    }
}

#[test]
fn stale_records_in_a_reused_journal_segment_are_not_replayed() {
    let lab = Lab::new();
    let mut journal = lab.create();
    lab.write(&mut journal, 0..300);
    let start = journal.start_after(300);
    let released = journal.release(start, |_| false);
    let surplus = journal.reclaim(released);
    surplus.iter().for_each(|path| fs::remove_file(path).unwrap());
    assert!(!journal.free.is_empty());
    lab.write(&mut journal, 300..450);
    assert!(journal.free.is_empty(), "the free segments were reused");
    let (writes, replayed) = lab.replay_from(start, 300, None).unwrap();
    assert_eq!(writes, (300..450).map(put).collect::<Vec<_>>());
    assert_eq!(replayed.last_lsn, 450);
}

#[test]
fn journal_segment_is_not_released_while_blocks_refer_to_its_values() {
    let lab = Lab::new();
    let mut journal = lab.create();
    lab.write(&mut journal, 0..450);
    let start = journal.start_after(450);
    assert!(start.segment > 3, "{start:?}");
    let released = journal.release(start, |number| number == 2);
    assert_eq!(released.len() as u64, start.segment - 2, "all segments before the start except one");
    assert_eq!(journal.kept().keys().collect::<Vec<_>>(), [&2]);
    assert_eq!(journal.segments(), 1, "a restart replays only the last segment");
    drop(journal);
    let list = segments(&lab.shape.dir, start.segment, |number| number == 2).unwrap();
    let replayed =
        replay(lab.shape.salt, start, &list, 450, None, &Default::default(), &mut |_, _| {}).unwrap();
    let mut journal = replayed.into_journal(lab.shape.clone(), 2, list).unwrap();
    assert_eq!(journal.kept().keys().collect::<Vec<_>>(), [&2]);
    assert_eq!(journal.release(start, |_| false), [lab.shape.path(2)]);
    assert!(journal.kept().is_empty());
}

#[test]
fn replay_fails_if_a_journal_segment_is_missing_misnamed_or_from_another_store() {
    let lab = Lab::new();
    let mut journal = lab.create();
    lab.write(&mut journal, 0..300);
    let stranger = replay(
        8,
        START,
        &segments(&lab.shape.dir, 1, |_| false).unwrap(),
        0,
        None,
        &Default::default(),
        &mut |_, _| {},
    );
    assert!(matches!(stranger, Err(OpenError::Damaged(_))));
    fs::copy(lab.shape.path(1), lab.shape.path(2)).unwrap();
    assert_eq!(lab.refused_at(lab.replay()).0, lab.shape.path(2));
    fs::remove_file(lab.shape.path(2)).unwrap();
    assert_eq!(lab.refused_at(lab.replay()).0, lab.shape.path(2), "a segment is missing");
    File::options().write(true).open(lab.shape.path(1)).unwrap().set_len(SEGMENT / 2).unwrap();
    assert_eq!(lab.refused_at(lab.replay_from(START, 0, None)).0, lab.shape.path(2));
}

/// Every later version must be able to read existing files, so any change to these bytes needs a new format
/// number.
#[test]
fn journal_format_matches_the_golden_bytes() {
    let header = SegmentHeader { number: 2, salt: 3, bytes: 65_536 };
    let golden = "57494e444c5345470100000008130589020000000000000003000000000000000000010000000000";
    assert_eq!(hex(&header.encode()), golden);
    let mut group = JournalGroup::default();
    let writes = vec![
        Write::Put { key: Bytes::from_static(b"key"), value: Bytes::from_static(b"value") },
        Write::Delete { key: Bytes::from_static(b"gone") },
    ];
    let mut ends = Vec::new();
    group.push(&mut Batch { writes, settles: true, queue: None }, |_, end| ends.push(end));
    assert_eq!(ends, [32 + 4 + 17, 32 + 4 + 17 + 9], "the end offsets of the writes");
    record::finish(&mut group.bytes, record::RecordPosition { salt: 3, segment: 2, offset: 4096 }, 5, 6, 1);
    let golden = concat!(
        "b3d101da2000000005000000000000000600000000000000010000001e000000",
        "0200000001030000006b65790500000076616c75650204000000676f6e650000"
    );
    assert_eq!(hex(&group.bytes), golden);
}

fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}
