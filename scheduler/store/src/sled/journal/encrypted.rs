//! Writes and reads the payload of an encrypted record.
//!
//! ```text
//!   unit of a large value … | unit with the batches | length of that unit (4)
//! ```
//!
//! The [value log](crate::sled::value_log) reads large values without their record, so each is a unit of its
//! own, and the batches contain references to them.

use windlass_core::store::{Batch, Write};

use super::record::{JournalRecord, RECORD_HEADER_BYTES, RecordPosition};
use super::{JournalGroup, Lsn, WriteEnd};
use crate::cipher::{Cipher, DecryptError, Key, UNIT_OVERHEAD, Unit};
use crate::lsm::{decode_batches, encode_count, encode_write};
use crate::sled::value_log::{ENCRYPTED_VALUE_BYTES, ValueLog, ValuePointer};

const RECORD_BYTES: usize = UNIT_OVERHEAD + size_of::<u32>();
const UNDECODABLE: &str = "the record has a valid checksum but cannot be decoded";

/// The batches of a record that is not complete yet.
#[derive(Debug)]
pub(super) struct PendingBatches {
    key: Key,
    encoded: Vec<u8>,
}

impl PendingBatches {
    /// Returns the bytes that [`finish`](PendingBatches::finish) appends.
    pub(super) fn bytes(&self) -> usize {
        self.encoded.len() + RECORD_BYTES
    }

    pub(super) fn finish(self, lsn: Lsn, record: &mut Vec<u8>) {
        self.key.encrypt(Unit::JournalRecord { lsn }, &self.encoded, record);
        let length = u32::try_from(self.encoded.len() + UNIT_OVERHEAD).expect("a record is far below 4 GiB");
        record.extend_from_slice(&length.to_le_bytes());
    }
}

/// Returns an upper bound of the bytes that encryption adds to a batch.
pub(in crate::sled) fn encryption_bytes(batch: &Batch, values: &ValueLog) -> usize {
    let is_large =
        |write: &&Write| matches!(write, Write::Put { value, .. } if values.stays_in_journal(value));
    RECORD_BYTES + batch.writes.iter().filter(is_large).count() * ENCRYPTED_VALUE_BYTES
}

impl JournalGroup {
    /// Like [`push`](JournalGroup::push), for a record that will begin at `start`. Replaces the large values
    /// of `batch` with references.
    pub(in crate::sled) fn push_encrypted(
        &mut self,
        batch: &mut Batch,
        key: Key,
        values: &ValueLog,
        start: WriteEnd,
    ) {
        if self.bytes.is_empty() {
            self.bytes.resize(RECORD_HEADER_BYTES, 0);
        }
        let pending = self.encrypted.get_or_insert(PendingBatches { key, encoded: Vec::new() });
        encode_count(&mut pending.encoded, batch);
        for write in &mut batch.writes {
            if let Write::Put { value, .. } = write
                && values.stays_in_journal(value)
            {
                let (segment, from) = (start.segment, self.bytes.len());
                pending.key.encrypt(
                    Unit::Value { segment, offset: start.offset + from as u64 },
                    value,
                    &mut self.bytes,
                );
                let end = WriteEnd { segment, offset: start.offset + self.bytes.len() as u64 };
                *value = ValuePointer::to(&self.bytes[from..], end, true).encode();
            }
            encode_write(&mut pending.encoded, write);
        }
        self.batches += 1;
    }
}

impl JournalRecord<'_> {
    /// Calls `each` for the writes of the record at `place`. If it is not encrypted, each has its end.
    pub(super) fn writes(
        &self,
        place: RecordPosition,
        cipher: &Cipher,
        each: &mut dyn FnMut(Write, Option<WriteEnd>),
    ) -> Result<(), String> {
        let decoded = if self.is_encrypted {
            let batches = self.decrypt_batches(cipher).map_err(|error| error.to_string())?;
            decode_batches(&batches, self.batches, |write, _| each(write, None))
        } else {
            let (segment, start) = (place.segment, place.offset + RECORD_HEADER_BYTES as u64);
            let each =
                |write, end: usize| each(write, Some(WriteEnd { segment, offset: start + end as u64 }));
            decode_batches(self.payload, self.batches, each)
        };
        decoded.ok_or_else(|| UNDECODABLE.to_owned())
    }

    fn decrypt_batches(&self, cipher: &Cipher) -> Result<Vec<u8>, DecryptError> {
        let (units, length) = self.payload.split_last_chunk().ok_or(DecryptError::Invalid)?;
        let from =
            units.len().checked_sub(u32::from_le_bytes(*length) as usize).ok_or(DecryptError::Invalid)?;
        cipher.decrypt(Unit::JournalRecord { lsn: self.lsn }, &units[from..])
    }

    /// Returns all writes of the encrypted record at `offset`, with the values instead of their references.
    pub(super) fn decrypt(&self, offset: u64, cipher: &Cipher) -> Option<Batch> {
        let (mut batch, start) = (Batch::default(), offset + RECORD_HEADER_BYTES as u64);
        decode_batches(&self.decrypt_batches(cipher).ok()?, self.batches, |write, _| {
            batch.writes.push(write);
        })?;
        for write in &mut batch.writes {
            if let Write::Put { value, .. } = write
                && let Some(reference) = ValuePointer::decode(value)
            {
                *value = reference.decrypt_in(self.payload, start, cipher).ok()?;
            }
        }
        Some(batch)
    }
}
