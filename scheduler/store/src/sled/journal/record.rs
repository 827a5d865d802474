//! Defines the binary format of journal segments and records. All numbers are little-endian.
//!
//! | segment | bytes | | record | bytes |
//! |---|---|---|---|---|
//! | magic | 8 | | CRC-32C | 4 |
//! | format | 4 | | payload length | 4 |
//! | CRC-32C of the rest | 4 | | LSN | 8 |
//! | number | 8 | | epoch of the writer | 8 |
//! | salt of the store | 8 | | number of batches, 0 in a seal | 4 |
//! | size | 8 | | length without padding | 4 |
//! | zeroes up to 4,096 | | | batches, padded to 8 | |
//!
//! The highest bit of the number of batches marks an [encrypted](super::encrypted) record.
//!
//! A record's checksum also covers the salt, the segment number and the offset, which are not stored in the
//! record. Stale records from an earlier use of the segment, and payloads that imitate a record, therefore
//! fail the check.

use windlass_core::store::Epoch;

use super::Lsn;
use crate::lsm::{ByteReader, file_crc};

const MAGIC: [u8; 8] = *b"WINDLSEG";
/// Format version of segments and records.
const FORMAT: u32 = 1;
/// Offset of the first record. The segment header has a page to itself, so that it is written only once.
pub(super) const FIRST_RECORD: u64 = 4096;
/// Size of a segment's header, without the padding.
pub(super) const SEGMENT_HEADER_BYTES: usize = 40;
/// Size of a record's header.
pub(super) const RECORD_HEADER_BYTES: usize = 32;
/// The bit in the number of batches that marks an encrypted record.
pub(super) const ENCRYPTED: u32 = 1 << 31;
/// Records start at offsets that are multiples of this.
pub(super) const RECORD_ALIGN: u64 = 8;

/// The header at the start of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) number: u64,
    pub(super) salt: u64,
    pub(super) bytes: u64,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&FORMAT.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        let crc = file_crc(&out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes a header, or returns a description of the damage.
    pub(super) fn decode(bytes: &[u8]) -> Result<SegmentHeader, String> {
        let head = bytes.get(..SEGMENT_HEADER_BYTES).ok_or("the segment is shorter than its header")?;
        if head[..8] != MAGIC {
            return Err("the file is not a journal segment".to_owned());
        }
        if head[12..16] != file_crc(head).to_le_bytes() {
            return Err("the checksum of the segment's header does not match".to_owned());
        }
        let found = u32::from_le_bytes(head[8..12].try_into().expect("the slice has four bytes"));
        if found != FORMAT {
            return Err(format!(
                "the segment has format {found}, but this program supports only format {FORMAT}"
            ));
        }
        let number = |at| u64::from_le_bytes(*head[at..].first_chunk().expect("the header is complete"));
        Ok(SegmentHeader { number: number(16), salt: number(24), bytes: number(32) })
    }
}

/// The position of a record, which is included in its checksum.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordPosition {
    pub(super) salt: u64,
    pub(super) segment: u64,
    pub(super) offset: u64,
}

impl RecordPosition {
    fn crc(self, record: &[u8]) -> u32 {
        let mut seed = [0; 24];
        seed[..8].copy_from_slice(&self.salt.to_le_bytes());
        seed[8..16].copy_from_slice(&self.segment.to_le_bytes());
        seed[16..].copy_from_slice(&self.offset.to_le_bytes());
        crc32c::crc32c_append(crc32c::crc32c(&seed), &record[4..])
    }
}

/// A record whose checksum has been verified.
#[derive(Debug, Clone, Copy)]
pub(super) struct JournalRecord<'a> {
    pub(super) lsn: Lsn,
    pub(super) epoch: Epoch,
    pub(super) batches: u32,
    pub(super) is_encrypted: bool,
    pub(super) payload: &'a [u8],
    /// Size of the record in the segment, including header and padding.
    pub(super) bytes: u64,
}

/// Pads a record and fills in its header. The caller must have left room for the header at the start of
/// `record`.
pub(super) fn finish(record: &mut Vec<u8>, place: RecordPosition, lsn: Lsn, epoch: Epoch, batches: u32) {
    let length = record.len() - RECORD_HEADER_BYTES;
    let length = u32::try_from(length).expect("a record fits into a segment, far below 4 GiB");
    record.resize(record.len().next_multiple_of(RECORD_ALIGN as usize), 0);
    let padded = (record.len() - RECORD_HEADER_BYTES) as u32;
    record[4..8].copy_from_slice(&padded.to_le_bytes());
    record[8..16].copy_from_slice(&lsn.to_le_bytes());
    record[16..24].copy_from_slice(&epoch.to_le_bytes());
    record[24..28].copy_from_slice(&batches.to_le_bytes());
    record[28..32].copy_from_slice(&length.to_le_bytes());
    let crc = place.crc(record);
    record[..4].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the LSN field of the record at `offset`, without verifying the record.
pub(super) fn claimed_lsn(segment: &[u8], offset: u64) -> Option<Lsn> {
    let from = usize::try_from(offset).ok()?.checked_add(8)?;
    segment.get(from..from + 8).map(|b| Lsn::from_le_bytes(b.try_into().expect("the slice has eight bytes")))
}

/// Returns the record at `place` if it is complete and its checksum matches.
pub(super) fn read(segment: &[u8], place: RecordPosition) -> Option<JournalRecord<'_>> {
    decode(segment.get(usize::try_from(place.offset).ok()?..)?, place)
}

/// Like [`read`], for bytes that begin with the record.
pub(super) fn decode(rest: &[u8], place: RecordPosition) -> Option<JournalRecord<'_>> {
    let mut reader = ByteReader::new(rest.get(..RECORD_HEADER_BYTES)?);
    let crc = reader.u32()?;
    let padded = reader.u32()? as usize;
    let (lsn, epoch, batches, length) = (reader.u64()?, reader.u64()?, reader.u32()?, reader.u32()? as usize);
    if length > padded || padded - length >= RECORD_ALIGN as usize {
        return None;
    }
    let record = rest.get(..RECORD_HEADER_BYTES.checked_add(padded)?)?;
    if place.crc(record) != crc {
        return None;
    }
    let payload = &record[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + length];
    let (batches, is_encrypted) = (batches & !ENCRYPTED, batches & ENCRYPTED != 0);
    Some(JournalRecord { lsn, epoch, batches, is_encrypted, payload, bytes: record.len() as u64 })
}
