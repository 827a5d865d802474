//! Encodes and decodes the length-prefixed bytes and little-endian numbers used in journals, blocks and the
//! block index.

use bytes::Bytes;
use windlass_core::store::{Batch, Write};

const KIND_PUT: u8 = 1;
const KIND_DELETE: u8 = 2;

/// Decodes numbers and length-prefixed bytes. Each method returns `None` if the input is too short.
pub(crate) struct ByteReader<'a> {
    rest: &'a [u8],
}

impl<'a> ByteReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> ByteReader<'a> {
        ByteReader { rest: bytes }
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(head)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.bytes(1).map(|b| b[0])
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.bytes(4).map(|b| u32::from_le_bytes(b.try_into().expect("the slice has four bytes")))
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.bytes(8).map(|b| u64::from_le_bytes(b.try_into().expect("the slice has eight bytes")))
    }

    /// Reads length-prefixed bytes.
    pub(crate) fn run(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()?;
        self.bytes(length as usize)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
}

/// Computes the checksum of a file whose header is a magic string (8 bytes), the format (4) and the checksum
/// (4). The checksum field itself is skipped.
pub(crate) fn file_crc(file: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&file[..12]), &file[16..])
}

/// Writes length-prefixed bytes.
pub(crate) fn put_run(out: &mut Vec<u8>, bytes: &[u8]) {
    let length =
        u32::try_from(bytes.len()).expect("keys and values are bounded by the batch limit, far below 4 GiB");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Returns the encoded size of a batch.
pub(crate) fn batch_bytes(batch: &Batch) -> usize {
    let write_bytes = |write: &Write| match write {
        Write::Put { key, value } => 9 + key.len() + value.len(),
        Write::Delete { key } => 5 + key.len(),
    };
    4 + batch.writes.iter().map(write_bytes).sum::<usize>()
}

pub(crate) fn encode_batch(out: &mut Vec<u8>, batch: &Batch) {
    encode_count(out, batch);
    batch.writes.iter().for_each(|write| encode_write(out, write));
}

/// Writes the header of a batch.
pub(crate) fn encode_count(out: &mut Vec<u8>, batch: &Batch) {
    let count =
        u32::try_from(batch.writes.len()).expect("the byte limit of a batch bounds its number of writes");
    out.extend_from_slice(&count.to_le_bytes());
}

/// Encodes a put or a delete. The encoding of a put ends with its value.
pub(crate) fn encode_write(out: &mut Vec<u8>, write: &Write) {
    match write {
        Write::Put { key, value } => {
            out.push(KIND_PUT);
            put_run(out, key);
            put_run(out, value);
        }
        Write::Delete { key } => {
            out.push(KIND_DELETE);
            put_run(out, key);
        }
    }
}

/// Decodes `batches` batches and calls `each` with every write and its end offset. Returns `None` if the
/// bytes are invalid, which should not happen after the checksum has been verified.
pub(crate) fn decode_batches(bytes: &[u8], batches: u32, mut each: impl FnMut(Write, usize)) -> Option<()> {
    let mut reader = ByteReader::new(bytes);
    for _ in 0..batches {
        for _ in 0..reader.u32()? {
            // Copy the key and value, so that a small value does not keep the whole journal record in memory.
            let kind = reader.u8()?;
            let key = Bytes::copy_from_slice(reader.run()?);
            let write = match kind {
                KIND_PUT => Write::Put { key, value: Bytes::copy_from_slice(reader.run()?) },
                KIND_DELETE => Write::Delete { key },
                _ => return None,
            };
            each(write, bytes.len() - reader.rest.len());
        }
    }
    reader.is_empty().then_some(())
}
