//! Defines the format of a journal row.
//!
//! ```text
//!   format (4) | number of batches (4) | CRC-32C of the rest (4) | batches, encoded as in the sled journal
//! ```

use bytes::Bytes;
use windlass_core::store::keys::is_of_format_3;
use windlass_core::store::{Batch, Write};

use crate::cipher::{Cipher, Unit};
use crate::lsm::{ByteReader, GuardedRegions, decode_batches, encode_batch, newest_format};

/// Format of an encrypted row, whose batches are one unit.
pub(super) const FORMAT_ENCRYPTED: u32 = 3;
/// Newest format of a plain row. Format 2 allows scheduled jobs to be stored in chunks. Rows without such
/// chunks are written in format 1, so that a standby running an earlier version can still take over.
pub(super) const FORMAT: u32 = 2;
pub(super) const FORMAT_OLDEST: u32 = 1;
pub(super) const HEAD_BYTES: usize = 12;

/// Builds a journal row from batches.
#[derive(Debug, Default)]
pub(super) struct JournalRowBuilder {
    pub(super) bytes: Vec<u8>,
    pub(super) batches: u32,
    /// The oldest format version that can represent the row, combined with one bit for each key prefix of a
    /// newer feature (guarded region) that the row writes to.
    pub(super) format: u32,
}

impl JournalRowBuilder {
    pub(super) fn push(&mut self, batch: &Batch) {
        if self.bytes.is_empty() {
            self.bytes.resize(HEAD_BYTES, 0);
        }
        encode_batch(&mut self.bytes, batch);
        self.batches += 1;
        let has_chunked_timers = batch.writes.iter().any(|write| is_of_format_3(write.key()));
        let format = if has_chunked_timers { FORMAT } else { FORMAT_OLDEST };
        self.format = newest_format(self.format, GuardedRegions::of(&batch.writes).mark(format));
    }

    /// Finishes the row. `format` must be at least as new as `self.format`, and must have all the feature
    /// bits (guarded regions) that `self.format` has.
    pub(super) fn finish(mut self, format: u32, cipher: &Cipher) -> Bytes {
        let format = match cipher.key() {
            Some(key) => {
                key.encrypt(Unit::JournalRow, &self.bytes.split_off(HEAD_BYTES), &mut self.bytes);
                newest_format(format, FORMAT_ENCRYPTED)
            }
            None => format,
        };
        self.bytes[..4].copy_from_slice(&format.to_le_bytes());
        self.bytes[4..8].copy_from_slice(&self.batches.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&self.bytes[..8]), &self.bytes[HEAD_BYTES..]);
        self.bytes[8..HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
        self.bytes.into()
    }
}

/// Calls `each` for the writes of a row, in order. Returns the row's format, or a description of the damage.
pub(super) fn decode(data: &[u8], cipher: &Cipher, mut each: impl FnMut(Write)) -> Result<u32, &'static str> {
    let mut reader = ByteReader::new(data);
    let head = (reader.u32(), reader.u32(), reader.u32());
    let (Some(format), Some(batches), Some(crc)) = head else { return Err("it is shorter than its header") };
    if crc32c::crc32c_append(crc32c::crc32c(&data[..8]), &data[HEAD_BYTES..]) != crc {
        return Err("its checksum does not match");
    }
    let Ok((version, _)) = GuardedRegions::split(format, FORMAT_ENCRYPTED) else {
        return Err("its format is not supported by this version of Windlass");
    };
    let body = &data[HEAD_BYTES..];
    let decrypted = (version == FORMAT_ENCRYPTED).then(|| cipher.decrypt(Unit::JournalRow, body));
    let decrypted = decrypted.transpose().map_err(|_| "it cannot be decrypted")?;
    decode_batches(decrypted.as_deref().unwrap_or(body), batches, |write, _| each(write))
        .ok_or("its content is invalid")?;
    Ok(format)
}

#[cfg(test)]
mod tests {
    use super::*;
    use windlass_core::store::conformance::{batch, delete, put};

    #[test]
    fn journal_row_round_trips_and_corruption_is_detected() {
        let mut group = JournalRowBuilder::default();
        let batches = [batch(vec![put("a", "1"), delete("b")]), batch(vec![put("c", "3")])];
        batches.iter().for_each(|batch| group.push(batch));
        assert_eq!(group.format, 1);
        let data = group.finish(1, &Default::default());
        let mut writes = Vec::new();
        assert_eq!(decode(&data, &Default::default(), |write| writes.push(write)), Ok(1));
        assert_eq!(writes, batches.into_iter().flat_map(|batch| batch.writes).collect::<Vec<_>>());
        for at in 0..data.len() {
            let mut damaged = data.to_vec();
            damaged[at] ^= 1;
            assert!(decode(&damaged, &Default::default(), |_| {}).is_err(), "byte {at}");
            assert!(decode(&data[..at], &Default::default(), |_| {}).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn journal_row_uses_format_2_only_if_it_contains_chunks_of_scheduled_jobs() {
        let of = |key: &str| {
            let mut group = JournalRowBuilder::default();
            group.push(&batch(vec![put("t", "a scheduled job"), put(key, "1")]));
            group.format
        };
        assert_eq!(["c", "h", "C", "H"].map(of), [1, 1, 2, 2]);
        let mut group = JournalRowBuilder::default();
        group.push(&batch(vec![put("a", "1")]));
        assert_eq!(
            decode(&group.finish(2, &Default::default()), &Default::default(), |_| {}),
            Ok(2),
            "a row can be written in a newer format than it needs"
        );
        let mut group = JournalRowBuilder::default();
        group.push(&batch(vec![put("a", "1")]));
        assert!(decode(&group.finish(4, &Default::default()), &Default::default(), |_| {}).is_err());
    }
}
