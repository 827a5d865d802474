//! Reads durable records while the journal is being written, for the continuous backup.

use std::fs::File;
use std::io::{BufReader, Read, Seek, SeekFrom};

use windlass_core::backup::{Changes, Gap, Mark};

use super::record::{self, FIRST_RECORD, JournalRecord, RECORD_HEADER_BYTES, RecordPosition};
use super::{Lsn, SegmentLayout};
use crate::cipher::Cipher;
use crate::lsm::encode_batch;

const BUFFER_BYTES: usize = 64 * 1024;

struct SegmentReader {
    file: BufReader<File>,
    place: RecordPosition,
    record: Vec<u8>,
}

impl SegmentReader {
    fn open(layout: &SegmentLayout, segment: u64, offset: u64) -> Result<SegmentReader, Gap> {
        let mut file = File::open(layout.path(segment)).map_err(|_| Gap::Dropped)?;
        file.seek(SeekFrom::Start(offset)).map_err(|_| Gap::Dropped)?;
        let place = RecordPosition { salt: layout.salt, segment, offset };
        Ok(SegmentReader { file: BufReader::with_capacity(BUFFER_BYTES, file), place, record: Vec::new() })
    }

    /// Reads the next record if it is valid and has this number. The checksum also reveals a segment that has
    /// been reused meanwhile.
    fn next(&mut self, lsn: Lsn) -> Option<(Mark, JournalRecord<'_>)> {
        self.record.resize(RECORD_HEADER_BYTES, 0);
        self.file.read_exact(&mut self.record).ok()?;
        record::claimed_lsn(&self.record, 0).filter(|claimed| *claimed == lsn)?;
        let length = u32::from_le_bytes(*self.record[4..].first_chunk()?);
        self.file.by_ref().take(length.into()).read_to_end(&mut self.record).ok()?;
        let (record, RecordPosition { salt, segment, offset }) =
            (record::decode(&self.record, self.place)?, self.place);
        self.place.offset += record.bytes;
        Some((Mark { salt, lsn, epoch: record.epoch, segment, offset }, record))
    }
}

/// Reads the records after `after` up to `until`, which must be durable, or until they have `bytes` or more.
pub(in crate::sled) fn read_after(
    layout: &SegmentLayout,
    after: Mark,
    until: Lsn,
    bytes: usize,
    cipher: &Cipher,
) -> Result<Changes, Gap> {
    let mut reader = SegmentReader::open(layout, after.segment, after.offset)?;
    reader.next(after.lsn).filter(|(mark, _)| *mark == after).ok_or(Gap::Diverged)?;
    let mut changes = Changes { last: after, ..Changes::default() };
    while changes.last.lsn < until && changes.bytes.len() < bytes {
        if let Some((mark, record)) = reader.next(changes.last.lsn + 1) {
            let batches = if record.is_encrypted {
                encode_batch(&mut changes.bytes, &record.decrypt(mark.offset, cipher).ok_or(Gap::Dropped)?);
                1
            } else {
                changes.bytes.extend_from_slice(record.payload);
                record.batches
            };
            (changes.last, changes.batches) = (mark, changes.batches + batches);
        } else {
            reader = SegmentReader::open(layout, reader.place.segment + 1, FIRST_RECORD)?;
        }
    }
    Ok(changes)
}
