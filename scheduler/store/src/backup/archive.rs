//! Defines the archive, a stream that contains all records of a store. It is the same for every engine.
//!
//! ```text
//!   archive = "WINDLBAK" | format (4) | start section | records section … | end section
//!   section = length of the body (4) | CRC-32C of the body (4) | body
//!   start   = 1 | epoch (8) | time in milliseconds (8) | estimated bytes (8)
//!   records = 2 | (length (4) | key | length (4) | value) …
//!   end     = 3 | number of records (8) | their bytes (8) | their CRC-32C (4)
//! ```
//!
//! Numbers are little-endian. The end section reveals a truncated archive, and missing or reordered sections.
//! In format 2, each body is an [encrypted unit](crate::cipher).

use std::io::{self, Read};

use bytes::Bytes;
use windlass_core::erasure::remnants::Cleaner;
use windlass_core::limits::{BACKUP_PART_BYTES_MAX, COMMIT_BYTES_MAX};
use windlass_core::store::at_rest::ArchiveKey;
use windlass_core::store::{Epoch, ReadError, Snapshot};
use windlass_core::time::Timestamp;

use crate::cipher::{DecryptError, Keys, MissingKey, Unit};
use crate::copy::END;
use crate::lsm::{ByteReader, put_run};

const MAGIC: [u8; 8] = *b"WINDLBAK";
const FORMAT: u32 = 1;
const FORMAT_ENCRYPTED: u32 = 2;
const KIND_START: u8 = 1;
const KIND_RECORDS: u8 = 2;
const KIND_END: u8 = 3;
/// A section ends with the record that makes it reach this size. It then usually fits into one part.
const SECTION_BYTES: usize = BACKUP_PART_BYTES_MAX * 3 / 4;
/// The maximum size of a section's body. No record is larger than a commit.
const BODY_BYTES_MAX: usize = BACKUP_PART_BYTES_MAX + COMMIT_BYTES_MAX;

/// The content of the start section.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Header {
    /// The epoch of the server that wrote the archive.
    pub epoch: Epoch,
    pub taken_at: Timestamp,
    pub estimated_bytes: u64,
}

/// A summary of records that depends on their content and their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Digest {
    pub records: u64,
    /// The total size of the keys and values.
    pub bytes: u64,
    crc: u32,
}

impl Digest {
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.records += 1;
        self.bytes += (key.len() + value.len()) as u64;
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, key), value);
    }

    fn encode(self) -> Vec<u8> {
        [&self.records.to_le_bytes()[..], &self.bytes.to_le_bytes(), &self.crc.to_le_bytes()].concat()
    }
}

/// Encodes a snapshot as an archive, one section at a time.
pub(super) struct ArchiveWriter {
    /// The snapshot. It is released as soon as its last record has been read.
    snapshot: Option<Box<dyn Snapshot>>,
    /// The key at which the next section starts.
    from: Vec<u8>,
    digest: Digest,
    cleaner: Cleaner,
    /// Bytes that are encoded but have not been returned yet.
    pending: Vec<u8>,
    key: Option<Box<dyn ArchiveKey>>,
    sections: u64,
}

impl ArchiveWriter {
    pub(super) fn new(
        snapshot: Box<dyn Snapshot>,
        header: Header,
        key: Option<Box<dyn ArchiveKey>>,
    ) -> ArchiveWriter {
        let format = if key.is_some() { FORMAT_ENCRYPTED } else { FORMAT };
        let (snapshot, pending) = (Some(snapshot), [&MAGIC[..], &format.to_le_bytes()].concat());
        let mut writer = ArchiveWriter {
            snapshot,
            from: Vec::new(),
            digest: Digest::default(),
            cleaner: Cleaner::default(),
            pending,
            key,
            sections: 0,
        };
        let numbers = [header.epoch, header.taken_at.0, header.estimated_bytes].map(u64::to_le_bytes);
        writer.add_section(&[&[KIND_START], numbers.as_flattened()].concat());
        writer
    }

    fn add_section(&mut self, body: &[u8]) {
        let encrypted = self.key.as_ref().map(|key| key.encrypt_section(self.sections, body));
        put_section(&mut self.pending, encrypted.as_deref().unwrap_or(body));
        self.sections += 1;
    }

    /// Returns the next bytes of the archive, at most [`BACKUP_PART_BYTES_MAX`]. The writer must not be used
    /// after an error.
    pub(super) fn next_part(&mut self) -> Result<Vec<u8>, ReadError> {
        if self.pending.is_empty() {
            self.encode_section()?;
        }
        let rest = self.pending.split_off(self.pending.len().min(BACKUP_PART_BYTES_MAX));
        Ok(std::mem::replace(&mut self.pending, rest))
    }

    /// Returns whether the whole archive has been returned.
    pub(super) fn is_finished(&self) -> bool {
        self.snapshot.is_none() && self.pending.is_empty()
    }

    fn encode_section(&mut self) -> Result<(), ReadError> {
        let Some(snapshot) = &self.snapshot else { return Ok(()) };
        let (mut body, mut next, mut failure) = (vec![KIND_RECORDS], None, None);
        let omitted = windlass_core::stream::keys::incarnation_base();
        snapshot.scan(&self.from, &END, &mut |key, value| {
            if key == &omitted[..] {
                return true;
            }
            let cleaned = self.cleaner.clean(&**snapshot, key, &value).map_err(|error| failure = Some(error));
            let Ok(value) = cleaned.map(|cleaned| cleaned.unwrap_or(value)) else { return false };
            self.digest.add(key, &value);
            put_run(&mut body, key);
            put_run(&mut body, &value);
            // Appending a zero gives the smallest key that is larger than `key`.
            next = (body.len() >= SECTION_BYTES).then(|| [key, &[0]].concat());
            next.is_none()
        })?;
        failure.map_or(Ok(()), Err)?;
        self.add_section(&body);
        match next {
            Some(next) => self.from = next,
            None => {
                self.add_section(&[vec![KIND_END], self.digest.encode()].concat());
                self.snapshot = None;
            }
        }
        Ok(())
    }
}

fn put_section(out: &mut Vec<u8>, body: &[u8]) {
    let length = u32::try_from(body.len()).expect("a section is far smaller than 4 GiB");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(body).to_le_bytes());
    out.extend_from_slice(body);
}

/// Why an archive cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error(
        "this is not a Windlass archive; decompress it if it is compressed, and check that a download \
         did not save an error message instead"
    )]
    NotAnArchive,
    #[error(
        "the archive has format {0}, but this program supports only formats up to {FORMAT_ENCRYPTED}; upgrade Windlass"
    )]
    UnknownFormat(u32),
    #[error("the archive cannot be read: {0}")]
    Key(MissingKey),
    #[error("the archive is incomplete, because it ends after {0} bytes; download it again")]
    Truncated(u64),
    #[error("the archive is damaged before byte {offset}: {what}; use another backup")]
    Damaged { offset: u64, what: &'static str },
    #[error("the archive cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// Decodes and verifies an archive.
pub(super) struct ArchiveReader<R> {
    input: R,
    /// The number of bytes read so far.
    offset: u64,
    /// The digest of the records that were returned so far.
    pub(super) digest: Digest,
    /// `None` if the archive is not encrypted.
    keys: Option<Keys>,
    sections: u64,
}

impl<R: Read> ArchiveReader<R> {
    /// Reads the beginning of an archive.
    pub(super) fn open(input: R, keys: &Keys) -> Result<(ArchiveReader<R>, Header), ArchiveError> {
        let mut reader =
            ArchiveReader { input, offset: 0, digest: Digest::default(), keys: None, sections: 0 };
        if !MAGIC.starts_with(&reader.read_up_to(MAGIC.len())?) {
            return Err(ArchiveError::NotAnArchive);
        }
        reader.keys = match reader.number()? {
            FORMAT => None,
            FORMAT_ENCRYPTED => Some(keys.clone()),
            format => return Err(ArchiveError::UnknownFormat(format)),
        };
        let header = decode_header(&reader.section()?);
        let header = header.ok_or_else(|| reader.damaged("the start section is invalid"))?;
        Ok((reader, header))
    }

    /// Returns the keys and values of the next section, or `None` once the whole archive has been verified.
    pub(super) fn next_records(&mut self) -> Result<Option<Vec<(Bytes, Bytes)>>, ArchiveError> {
        match self.section()?.split_first() {
            Some((&KIND_RECORDS, body)) => {
                let records = decode_records(body).ok_or_else(|| self.damaged("a record is invalid"))?;
                records.iter().for_each(|(key, value)| self.digest.add(key, value));
                Ok(Some(records))
            }
            Some((&KIND_END, body)) if body != self.digest.encode() => {
                Err(self.damaged("the records do not match the checksum of the whole archive"))
            }
            Some((&KIND_END, _)) if self.read_up_to(1)?.is_empty() => Ok(None),
            Some((&KIND_END, _)) => Err(self.damaged("other data follows the end of the archive")),
            _ => Err(self.damaged("a section has an unknown kind")),
        }
    }

    fn section(&mut self) -> Result<Vec<u8>, ArchiveError> {
        let (length, crc) = (self.number()? as usize, self.number()?);
        if length > BODY_BYTES_MAX {
            return Err(self.damaged("a section is too long"));
        }
        let body = self.read_up_to(length)?;
        if body.len() < length {
            return Err(ArchiveError::Truncated(self.offset));
        }
        if crc32c::crc32c(&body) != crc {
            return Err(self.damaged("the checksum of a section does not match"));
        }
        let Some(keys) = &self.keys else { return Ok(body) };
        self.sections += 1;
        keys.decrypt(Unit::ArchiveSection { number: self.sections - 1 }, &body).map_err(|error| match error {
            DecryptError::Missing(missing) => ArchiveError::Key(missing),
            DecryptError::Invalid => self.damaged("a section has been changed or moved"),
        })
    }

    fn number(&mut self) -> Result<u32, ArchiveError> {
        let bytes = self.read_up_to(size_of::<u32>())?;
        ByteReader::new(&bytes).u32().ok_or(ArchiveError::Truncated(self.offset))
    }

    /// Reads `bytes` bytes, or fewer at the end of the input. The buffer grows with the data, so that a false
    /// length does not cause a large allocation.
    fn read_up_to(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        let mut read = Vec::new();
        self.offset += self.input.by_ref().take(bytes as u64).read_to_end(&mut read)? as u64;
        Ok(read)
    }

    fn damaged(&self, what: &'static str) -> ArchiveError {
        ArchiveError::Damaged { offset: self.offset, what }
    }
}

fn decode_header(body: &[u8]) -> Option<Header> {
    let mut body = ByteReader::new(body.strip_prefix(&[KIND_START])?);
    let header =
        Header { epoch: body.u64()?, taken_at: Timestamp(body.u64()?), estimated_bytes: body.u64()? };
    // The epoch of a copy must be able to rise further.
    (body.is_empty() && header.epoch < Epoch::MAX / 4).then_some(header)
}

fn decode_records(body: &[u8]) -> Option<Vec<(Bytes, Bytes)>> {
    let (mut body, mut records) = (ByteReader::new(body), Vec::new());
    while !body.is_empty() {
        records.push((Bytes::copy_from_slice(body.run()?), Bytes::copy_from_slice(body.run()?)));
    }
    Some(records)
}

fn read_all(archive: &[u8]) -> Result<Vec<(Bytes, Bytes)>, ArchiveError> {
    let (mut reader, _) = ArchiveReader::open(archive, &Keys::default())?;
    let mut all = Vec::new();
    while let Some(records) = reader.next_records()? {
        all.extend(records);
    }
    Ok(all)
}

/// Returns whether `bytes` is a complete and undamaged archive.
pub fn is_valid_archive(bytes: &[u8]) -> bool {
    read_all(bytes).is_ok()
}

/// Decodes `bytes` as an archive, and as the body of each kind of section, because random bytes would never
/// get past the checksums. Checks that an accepted archive is refused without its last byte, and that
/// accepted records encode to the same bytes.
///
/// # Panics
/// Panics if a check fails.
pub fn fuzz(bytes: &[u8]) {
    if is_valid_archive(bytes) {
        assert!(matches!(read_all(&bytes[..bytes.len() - 1]), Err(ArchiveError::Truncated(_))));
    }
    let _ = decode_header(bytes);
    if let Some(records) = decode_records(bytes) {
        let mut again = Vec::new();
        records.iter().flat_map(|(key, value)| [key, value]).for_each(|run| put_run(&mut again, run));
        assert_eq!(again, bytes);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use windlass_core::store::conformance::{batch, put};
    use windlass_core::store::memory::MemoryStore;
    use windlass_core::store::{Store, Write};

    use super::*;

    /// Returns the parts of the archive of a store with these records.
    pub(in crate::backup) fn parts_of(writes: Vec<Write>) -> Vec<Vec<u8>> {
        let store = MemoryStore::new();
        assert_eq!(store.commit(vec![batch(writes)]), [Ok(())]);
        let header = Header { epoch: 7, taken_at: Timestamp(8), estimated_bytes: 9 };
        let mut writer = ArchiveWriter::new(store.snapshot().unwrap(), header, None);
        std::iter::from_fn(|| (!writer.is_finished()).then(|| writer.next_part().unwrap())).collect()
    }

    /// Existing archives must stay readable, so any change to these bytes needs a new format number.
    #[test]
    fn archive_format_matches_the_golden_bytes() {
        let section = |body: &[u8]| {
            [&(body.len() as u32).to_le_bytes(), &crc32c::crc32c(body).to_le_bytes(), body].concat()
        };
        let end = [&b"\x03\x01\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0"[..], &crc32c::crc32c(b"aone").to_le_bytes()];
        let golden = [
            b"WINDLBAK\x01\0\0\0".to_vec(),
            section(b"\x01\x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0"),
            section(b"\x02\x01\0\0\0a\x03\0\0\0one"),
            section(&end.concat()),
        ];
        assert_eq!(parts_of(vec![put("a", "one")]).concat(), golden.concat());
    }

    #[test]
    fn records_of_any_size_round_trip_in_bounded_parts() {
        let large = vec![b'x'; 3 * BACKUP_PART_BYTES_MAX];
        // The key after the large record is the smallest one possible.
        let writes = vec![put("", ""), put("a", &large), put("a\0", "next"), put("b", &large)];
        let parts = parts_of(writes.clone());
        assert!(parts.iter().all(|part| (1..=BACKUP_PART_BYTES_MAX).contains(&part.len())));
        let read = read_all(&parts.concat()).unwrap();
        assert!(read.into_iter().map(|(key, value)| Write::Put { key, value }).eq(writes));
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_detected() {
        let archive = parts_of(vec![put("a", "one"), put("b", "two")]).concat();
        for at in 0..archive.len() {
            assert!(matches!(read_all(&archive[..at]), Err(ArchiveError::Truncated(_))), "{at} bytes");
            let mut changed = archive.clone();
            changed[at] ^= 1;
            assert!(read_all(&changed).is_err(), "byte {at}");
        }
        assert!(matches!(read_all(&archive.repeat(2)), Err(ArchiveError::Damaged { .. })));
    }

    #[test]
    fn missing_and_reordered_sections_are_detected() {
        let parts = parts_of(["a", "b"].map(|key| put(key, vec![0; SECTION_BYTES])).to_vec());
        let read =
            |order: &[usize]| read_all(&order.iter().map(|at| &parts[*at][..]).collect::<Vec<_>>().concat());
        assert!(read(&[0, 1, 2, 3]).is_ok());
        assert!(matches!(read(&[0, 1, 3]), Err(ArchiveError::Damaged { .. })));
        assert!(matches!(read(&[0, 2, 1, 3]), Err(ArchiveError::Damaged { .. })));
    }
}
