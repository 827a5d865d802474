//! Reads every record of a damaged journal whose checksum matches, and counts the missing ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use windlass_core::repair::Loss;
use windlass_core::store::{Epoch, Write};

use super::record::{self, FIRST_RECORD, RECORD_HEADER_BYTES, RecordPosition, SegmentHeader};
use super::replay::find_record;
use super::{Lsn, WriteEnd};
use crate::cipher::Cipher;
use crate::sled::salvage::{numbered_files, read_lossy};
use crate::{Damage, OpenError};

const NO_MANIFEST: &str = "without the manifest, it is unknown whether the journal is complete";
const NO_END: &str = "the end of the journal is invalid or missing, so the last commits may be lost; a power \
    cut has the same effect on a commit that was not confirmed";

/// The part of the journal that a store needs.
#[derive(Debug, Clone, Copy)]
pub(in crate::sled) struct Needed {
    pub(in crate::sled) salt: u64,
    pub(in crate::sled) first_segment: u64,
    /// The last checkpointed record, if it is known.
    pub(in crate::sled) after: Option<Lsn>,
    /// A record that is known to be durable, or 0.
    pub(in crate::sled) end: Lsn,
}

impl Needed {
    /// Without a manifest, takes the last segments that have no gap between them. Repeating checkpointed
    /// records is harmless if all later ones are repeated too.
    fn guess(
        files: &BTreeMap<u64, PathBuf>,
        headers: &BTreeMap<u64, SegmentHeader>,
    ) -> Result<Needed, OpenError> {
        let salt = headers.values().next_back().map_or(0, |header| header.salt);
        let (mut first_segment, mut has_records) = (0, false);
        for (&segment, path) in files.iter().rev() {
            if has_records && segment + 1 != first_segment {
                break;
            }
            let place = RecordPosition { salt, segment, offset: FIRST_RECORD };
            has_records = has_records || record::read(&read_lossy(path, 0, u64::MAX)?, place).is_some();
            first_segment = segment;
        }
        Ok(Needed { salt, first_segment, after: None, end: 0 })
    }
}

/// Calls `each` for the writes of all valid records that are needed, in order. Returns the highest epoch.
pub(in crate::sled) fn salvage(
    dir: &Path,
    needed: Option<Needed>,
    loss: &mut Loss,
    cipher: &Cipher,
    each: &mut dyn FnMut(Write, Option<WriteEnd>),
) -> Result<Epoch, OpenError> {
    let (files, mut headers) = (numbered_files(dir, "", ".journal")?, BTreeMap::new());
    for (number, path) in &files {
        headers.extend(SegmentHeader::decode(&read_lossy(path, 0, FIRST_RECORD)?).map(|it| (*number, it)));
    }
    let Needed { salt, first_segment, after, end } =
        needed.map_or_else(|| Needed::guess(&files, &headers), Ok)?;
    let (mut last, mut epoch, mut tail) = (after, 0, (first_segment, FIRST_RECORD));
    for (&segment, path) in files.range(first_segment..) {
        let bytes = read_lossy(path, 0, u64::MAX)?;
        let mut place = RecordPosition { salt, segment, offset: FIRST_RECORD };
        // The search starts at the last record, so that the end is found even if all are checkpointed.
        while let Some((offset, record)) = record::read(&bytes, place)
            .map(|record| (place.offset, record))
            .or_else(|| find_record(&bytes, bytes.len(), place, last.unwrap_or(0).max(1)))
        {
            place.offset = offset + record.bytes;
            (epoch, tail) = (epoch.max(record.epoch), (segment, place.offset));
            match last {
                Some(last) if record.lsn <= last => continue,
                Some(last) => loss.commits += record.lsn - last - 1,
                None => {}
            }
            last = Some(record.lsn);
            let read = record.writes(RecordPosition { offset, ..place }, cipher, each);
            cipher.had_all_keys()?;
            read.map_err(|what| Damage::new(path, offset, what))?;
        }
    }
    loss.doubts.extend(needed.is_none().then(|| NO_MANIFEST.to_owned()));
    let last = last.unwrap_or(0);
    loss.commits += end.saturating_sub(last);
    // A further record could only begin after the last one, or at the start of the next segment.
    let is_unused = |(segment, offset): (u64, u64)| {
        let header = headers.get(&segment).filter(|header| (header.number, header.salt) == (segment, salt));
        let Some(path) = files.get(&segment) else {
            return Ok(segment > tail.0 && files.range(segment..).next().is_none());
        };
        let head = read_lossy(path, offset, RECORD_HEADER_BYTES as u64)?;
        Ok::<_, OpenError>(match record::claimed_lsn(&head, 0) {
            Some(claimed) => claimed != last + 1 && (header.is_some() || offset > FIRST_RECORD),
            None => header.is_some_and(|header| offset + RECORD_HEADER_BYTES as u64 > header.bytes),
        })
    };
    if end > last || !is_unused(tail)? || !is_unused((tail.0.saturating_add(1), FIRST_RECORD))? {
        loss.doubts.push(NO_END.to_owned());
    }
    Ok(epoch)
}
