//! Implements the value log. Large values stay in the journal, and blocks contain references to them
//! (key-value separation, as in WiscKey).
//!
//! A thousand jobs that arrive together form one value of about a hundred kilobytes. That value is written
//! only once, to the journal. The memtable, checkpoints and sled handle only a forty-byte reference. A
//! journal segment is kept while references to it exist, so a backlog that is processed in order frees its
//! segments in order. When only a few values are left in a segment, a [`checkpoint`](super::checkpoint) moves
//! them into sled and releases the segment.
//!
//! ```text
//!   marker (16) | segment (8) | offset (8) | length (4) | CRC-32C (4)
//! ```
//!
//! The highest bit of the offset says that the value is an encrypted unit, whose length and checksum follow.
//!
//! If the bytes of a short value happen to look like a reference, the value is also kept in the journal, so
//! that it is never mistaken for a reference.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use windlass_core::store::{ReadError, Write};

use super::files;
use super::journal::{self, WriteEnd};
use crate::Damage;
use crate::cipher::{Cipher, DecryptError, UNIT_OVERHEAD, Unit};
use crate::lsm::{BlocksError, ByteReader, Pairs, ValueRefs, unreadable};

/// The magic bytes at the start of a value log reference. No value that Windlass itself stores starts with
/// them.
const MARK: [u8; 16] = *b"\xff\xfeWINDLASS-VALUE";
const REFERENCE_BYTES: usize = 40;
const ENCRYPTED: u64 = 1 << 63;
/// The journal space that an encrypted value needs beyond its size: its unit and its reference.
pub(super) const ENCRYPTED_VALUE_BYTES: usize = UNIT_OVERHEAD + REFERENCE_BYTES;

/// Reads and verifies values in journal segments.
#[derive(Debug, Clone)]
pub(super) struct ValueLog {
    /// Directory of the journal.
    dir: PathBuf,
    /// Values up to this size are copied into blocks. Larger values stay in the journal.
    moved_bytes_max: usize,
    pub(super) cipher: Cipher,
}

/// A reference to a value in the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ValuePointer {
    pub(super) segment: u64,
    offset: u64,
    length: u32,
    crc: u32,
    is_encrypted: bool,
}

impl ValuePointer {
    pub(super) fn encode(self) -> Bytes {
        let mut out = Vec::with_capacity(REFERENCE_BYTES);
        out.extend_from_slice(&MARK);
        out.extend_from_slice(&self.segment.to_le_bytes());
        out.extend_from_slice(&(self.offset | if self.is_encrypted { ENCRYPTED } else { 0 }).to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.crc.to_le_bytes());
        out.into()
    }

    /// Decodes a reference. Returns `None` if `value` is an ordinary value.
    pub(super) fn decode(value: &[u8]) -> Option<ValuePointer> {
        let mut reader =
            ByteReader::new(value.strip_prefix(&MARK).filter(|_| value.len() == REFERENCE_BYTES)?);
        let (segment, offset) = (reader.u64()?, reader.u64()?);
        let (offset, is_encrypted) = (offset & !ENCRYPTED, offset & ENCRYPTED != 0);
        Some(ValuePointer { segment, offset, length: reader.u32()?, crc: reader.u32()?, is_encrypted })
    }

    /// Returns the reference to bytes that end at `end`.
    pub(super) fn to(stored: &[u8], end: WriteEnd, is_encrypted: bool) -> ValuePointer {
        let length = u32::try_from(stored.len()).expect("a value fits into a segment, far below 4 GiB");
        let (offset, crc) = (end.offset - u64::from(length), crc32c::crc32c(stored));
        ValuePointer { segment: end.segment, offset, length, crc, is_encrypted }
    }

    /// Decrypts the value in a part of its segment that begins at the offset `start`.
    pub(super) fn decrypt_in(self, part: &[u8], start: u64, cipher: &Cipher) -> Result<Bytes, DecryptError> {
        let from = self.offset.checked_sub(start).and_then(|from| part.get(usize::try_from(from).ok()?..));
        let unit = from.and_then(|rest| rest.get(..self.length as usize)).ok_or(DecryptError::Invalid)?;
        cipher.decrypt(Unit::Value { segment: self.segment, offset: self.offset }, unit).map(Bytes::from)
    }

    /// Returns the journal segment that this reference points into, and the number of referenced bytes.
    pub(super) fn held(self) -> ValueRefs {
        ValueRefs { segment: self.segment, bytes: u64::from(self.length) }
    }
}

impl ValueLog {
    /// Creates the value log for the journal in `dir` and a block size of `block_bytes`.
    pub(super) fn new(dir: &Path, block_bytes: usize, cipher: &Cipher) -> ValueLog {
        // Values larger than a quarter of a block stay in the journal. Reading such a value requires opening
        // its segment file, but at that size this is cheaper than copying the value into a block.
        ValueLog { dir: dir.to_owned(), moved_bytes_max: block_bytes / 4, cipher: cipher.clone() }
    }

    /// Whether blocks get a reference instead of this value.
    pub(super) fn stays_in_journal(&self, value: &[u8]) -> bool {
        value.len() > self.moved_bytes_max || ValuePointer::decode(value).is_some()
    }

    /// Replaces a large value in `write` with a reference to its copy in the journal, which ends at `end`.
    /// The writes of an encrypted record have no such end, and already contain their references.
    pub(super) fn replace_with_reference(&self, write: &mut Write, end: Option<WriteEnd>) {
        if let (Write::Put { value, .. }, Some(end)) = (write, end)
            && self.stays_in_journal(value)
        {
            *value = ValuePointer::to(value, end, false).encode();
        }
    }

    /// Returns `value`, or the value that it points to if it is a reference. The caller must hold the
    /// snapshot in which `value` was found, or the journal segment may be reused during the read.
    pub(super) fn resolve(&self, value: Bytes) -> Result<Bytes, ReadError> {
        let Some(reference) = ValuePointer::decode(&value) else { return Ok(value) };
        self.read(reference).map_err(unreadable)
    }

    /// Reads a value and verifies its checksum.
    pub(super) fn read(&self, reference: ValuePointer) -> Result<Bytes, BlocksError> {
        let path = self.dir.join(journal::segment_name(reference.segment));
        let damage = |what: &str| Err(Damage::new(&path, reference.offset, what).into());
        match open(&path).and_then(|file| read_at(&file, reference.offset, reference.length as usize)) {
            Ok(value) if crc32c::crc32c(&value) != reference.crc => {
                damage("a value's checksum does not match")
            }
            Ok(unit) if reference.is_encrypted => reference
                .decrypt_in(&unit, reference.offset, &self.cipher)
                .or_else(|it| damage(&it.to_string())),
            Ok(value) => Ok(value.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(Damage::new(&path, 0, "this journal segment is missing").into())
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                damage("the journal segment is truncated before a value that is still needed")
            }
            Err(error) => Err(files::io_error(&path, &error)),
        }
    }

    /// Checks that a journal segment exists.
    pub(super) fn check_exists(&self, segment: u64) -> Result<(), BlocksError> {
        let path = self.dir.join(journal::segment_name(segment));
        match path.try_exists() {
            Ok(true) => Ok(()),
            Ok(false) => Err(Damage::new(&path, 0, "this journal segment is missing").into()),
            Err(error) => Err(files::io_error(&path, &error)),
        }
    }

    /// Verifies every value that the pairs of a block refer to.
    /// Keys that begin with `prefix` are left out.
    pub(super) fn verify_except(&self, encoded: &[u8], prefix: Option<&[u8]>) -> Result<(), BlocksError> {
        let references = Pairs::new(encoded).into_iter().flatten();
        references
            .filter(|(key, _)| prefix.is_none_or(|prefix| !key.starts_with(prefix)))
            .filter_map(|(_, value)| ValuePointer::decode(value))
            .try_for_each(|it| self.read(it).map(drop))
    }
}

/// Reads exactly `bytes` bytes at `offset`. The buffer is not zeroed first, which would take as long as the
/// read.
fn read_at(file: &File, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut read = Vec::with_capacity(bytes);
    while read.len() < bytes {
        let at = offset + read.len() as u64;
        match rustix::io::pread(file, spare_capacity(&mut read), at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    read.truncate(bytes);
    Ok(read)
}

/// Opens a segment. Retries for a while if there is no free file descriptor, because callers treat an error
/// as corruption.
fn open(path: &Path) -> io::Result<File> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    const STEP: Duration = Duration::from_millis(20);
    let begun = Instant::now();
    loop {
        match File::open(path) {
            Err(error) if files::is_out_of_descriptors(&error) && begun.elapsed() < TIMEOUT => {
                thread::sleep(STEP);
            }
            outcome => return outcome,
        }
    }
}
