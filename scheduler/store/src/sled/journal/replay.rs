//! Replays the journal at startup. It finds the journal's end, distinguishes a torn last record from
//! corruption, and yields the writes that must be applied again.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use windlass_core::store::{Epoch, Write};

use super::record::{self, FIRST_RECORD, JournalRecord, RECORD_ALIGN, RecordPosition, SegmentHeader};
use super::{FREE_SEGMENTS_MAX, FullSegment, Journal, Lsn, ReplayStart, Segment, SegmentLayout, WriteEnd};
use crate::cipher::Cipher;
use crate::sled::files;
use crate::{Damage, OpenError};

/// The segment files in the journal's directory, classified by their numbers.
#[derive(Debug, Default)]
pub(in crate::sled) struct SegmentList {
    /// The segments to replay, in order and without gaps.
    pub(in crate::sled) needed: Vec<(u64, PathBuf)>,
    /// The sizes of earlier segments that still hold live values, by segment number.
    pub(in crate::sled) kept: BTreeMap<u64, u64>,
    /// All other earlier segments, which are free for reuse.
    pub(in crate::sled) free: Vec<PathBuf>,
    /// Temporary files left by a crash while a segment was being prepared.
    pub(in crate::sled) unfinished: Vec<PathBuf>,
}

/// The result of a replay.
#[derive(Debug)]
pub(in crate::sled) struct Replayed {
    /// The LSN of the last valid record.
    pub(in crate::sled) last_lsn: Lsn,
    /// The highest epoch in any record.
    pub(in crate::sled) epoch: Epoch,
    /// The file and offset at which the valid records end.
    pub(in crate::sled) tail: (PathBuf, u64),
    /// Whether there is a torn record at `tail`.
    pub(in crate::sled) torn: bool,
    /// Damage to bytes that the replay does not need.
    pub(in crate::sled) harmless: Vec<Damage>,
    segments: Vec<(u64, u64)>,
    closed: VecDeque<FullSegment>,
    active_first_lsn: Lsn,
}

/// The contents of a segment file in memory.
struct SegmentBytes {
    bytes: Vec<u8>,
    /// The offset after which all bytes are zero. An unused segment has only zeroes after its header.
    filled: usize,
}

impl SegmentBytes {
    fn read(path: &Path) -> io::Result<SegmentBytes> {
        const PIECE_BYTES: usize = 256 * 1024;
        let mut file = File::open(path)?;
        // Copy only the pieces of the file that contain non-zero bytes, because the buffer's zero-initialised
        // pages use no memory until they are written.
        let mut bytes = vec![0; usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?];
        let (mut filled, mut read) = (0, 0);
        let (zeros, mut piece) = (vec![0; PIECE_BYTES], vec![0; PIECE_BYTES]);
        for place in bytes.chunks_mut(PIECE_BYTES) {
            let piece = &mut piece[..place.len()];
            file.read_exact(piece)?;
            read += piece.len();
            if *piece != zeros[..piece.len()] {
                place.copy_from_slice(piece);
                filled = read;
            }
        }
        Ok(SegmentBytes { bytes, filled })
    }
}

/// Lists the segments in `dir`. The replay starts at segment `first`. `needed` returns whether an earlier
/// segment still holds live values.
pub(in crate::sled) fn segments(
    dir: &Path,
    first: u64,
    needed: impl Fn(u64) -> bool,
) -> Result<SegmentList, OpenError> {
    let io = |source| OpenError::io(dir, source);
    let mut numbered = Vec::new();
    let mut list = SegmentList::default();
    for entry in fs::read_dir(dir).map_err(io)? {
        let path = entry.map_err(io)?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        if let Some(number) = name.strip_suffix(".journal").and_then(|number| number.parse::<u64>().ok()) {
            numbered.push((number, path));
        } else if name.ends_with(".new") {
            list.unfinished.push(path);
        }
    }
    numbered.sort();
    for (number, path) in numbered {
        if number >= first {
            list.needed.push((number, path));
        } else if needed(number) {
            list.kept.insert(number, fs::metadata(&path).map_err(io)?.len());
        } else {
            list.free.push(path);
        }
    }
    let gap = (first..).zip(&list.needed).find(|(expected, (number, _))| number != expected);
    if gap.is_some() || list.needed.is_empty() {
        let missing = gap.map_or(first, |(expected, _)| expected);
        let missing = dir.join(super::segment_name(missing));
        return Err(Damage::new(&missing, 0, "this journal segment is missing").into());
    }
    Ok(list)
}

/// Reads all records from `start` on, and calls `each` for every write in the records whose LSN is above
/// `after`. Does not modify any file. If `end` is given, it is an LSN known to be durable, and the journal
/// must reach it.
pub(in crate::sled) fn replay(
    salt: u64,
    start: ReplayStart,
    list: &SegmentList,
    after: Lsn,
    end: Option<Lsn>,
    cipher: &Cipher,
    each: &mut dyn FnMut(Write, Option<WriteEnd>),
) -> Result<Replayed, OpenError> {
    let mut walk = SegmentWalk::new(salt, start, list);
    let mut segment = walk.load(0)?;
    loop {
        let place = RecordPosition { salt, segment: walk.number(), offset: walk.offset };
        if let Some(record) = record::read(&segment.bytes, place).filter(|record| record.lsn == walk.next_lsn)
        {
            walk.take(&record, after, cipher, each)?;
            continue;
        }
        if walk.next_lsn <= after
            && let Some((offset, record)) = find_record(&segment.bytes, segment.filled, place, walk.next_lsn)
            && record.lsn <= after + 1
        {
            // Values that blocks refer to have checksums of their own.
            walk.harmless.push(Damage::new(walk.path(), walk.offset, "a checkpointed record is damaged"));
            (walk.offset, walk.next_lsn) = (offset, record.lsn);
            continue;
        }
        // This segment has no further valid record. Either the next segment continues the sequence, or the
        // journal ends here.
        let next = (walk.index + 1 < list.needed.len()).then(|| walk.load(walk.index + 1)).transpose()?;
        let first = RecordPosition { salt, segment: walk.number() + 1, offset: FIRST_RECORD };
        let goes_on = |next: &SegmentBytes| {
            record::read(&next.bytes, first).is_some_and(|record| record.lsn == walk.next_lsn)
        };
        match next {
            Some(next) if goes_on(&next) => {
                walk.close();
                segment = next;
            }
            next => return walk.end(&segment, next, end),
        }
    }
}

/// The position and state of a replay as it moves through the segments.
struct SegmentWalk<'a> {
    salt: u64,
    list: &'a SegmentList,
    index: usize,
    offset: u64,
    next_lsn: Lsn,
    epoch: Epoch,
    segments: Vec<(u64, u64)>,
    closed: VecDeque<FullSegment>,
    first_lsn: Lsn,
    harmless: Vec<Damage>,
}

impl<'a> SegmentWalk<'a> {
    fn new(salt: u64, start: ReplayStart, list: &'a SegmentList) -> SegmentWalk<'a> {
        SegmentWalk {
            salt,
            list,
            index: 0,
            offset: FIRST_RECORD,
            next_lsn: start.lsn,
            epoch: 0,
            segments: Vec::new(),
            closed: VecDeque::new(),
            first_lsn: start.lsn,
            harmless: Vec::new(),
        }
    }

    fn number(&self) -> u64 {
        self.list.needed[self.index].0
    }

    fn path(&self) -> &Path {
        &self.list.needed[self.index].1
    }

    /// Reads a segment and checks its header and size.
    fn load(&mut self, index: usize) -> Result<SegmentBytes, OpenError> {
        let (number, path) = &self.list.needed[index];
        let segment = SegmentBytes::read(path).map_err(|source| OpenError::io(path, source))?;
        let header = SegmentHeader::decode(&segment.bytes).map_err(|what| Damage::new(path, 0, what))?;
        if header.number != *number {
            let what =
                format!("the header has segment number {}, but the file name has {number}", header.number);
            return Err(Damage::new(path, 16, what).into());
        }
        if header.salt != self.salt {
            return Err(Damage::new(path, 24, "this segment belongs to another store").into());
        }
        let length = segment.bytes.len() as u64;
        if length != header.bytes {
            let what = format!("the segment has {length} bytes instead of {}", header.bytes);
            let damage = Damage::new(path, length.min(header.bytes), what);
            if length > header.bytes {
                return Err(damage.into());
            }
            // `check_length` decides whether records may have been cut off.
            self.harmless.push(damage);
        }
        if index == self.segments.len() {
            self.segments.push((*number, header.bytes));
        }
        Ok(segment)
    }

    /// Fails if a segment is truncated, unless its rest shows that the next record did not begin at `offset`.
    fn check_length(&self, index: usize, segment: &SegmentBytes, offset: u64) -> Result<(), Damage> {
        let (length, expected) = (segment.bytes.len() as u64, self.segments[index].1);
        if length < expected
            && record::claimed_lsn(&segment.bytes, offset).is_none_or(|it| it == self.next_lsn)
        {
            let what = format!("the segment has {length} bytes instead of {expected}");
            return Err(Damage::new(&self.list.needed[index].1, length, what));
        }
        Ok(())
    }

    fn take(
        &mut self,
        record: &JournalRecord<'_>,
        after: Lsn,
        cipher: &Cipher,
        each: &mut dyn FnMut(Write, Option<WriteEnd>),
    ) -> Result<(), OpenError> {
        if record.lsn > after {
            let place = RecordPosition { salt: self.salt, segment: self.number(), offset: self.offset };
            record.writes(place, cipher, each).map_err(|what| Damage::new(self.path(), self.offset, what))?;
        }
        self.epoch = self.epoch.max(record.epoch);
        self.next_lsn += 1;
        self.offset += record.bytes;
        Ok(())
    }

    fn close(&mut self) {
        let (number, bytes) = self.segments[self.index];
        let last_lsn = self.next_lsn - 1;
        self.closed.push_back(FullSegment { number, first_lsn: self.first_lsn, last_lsn, bytes });
        self.first_lsn = self.next_lsn;
        self.index += 1;
        self.offset = FIRST_RECORD;
    }

    /// Verifies that the journal really ends at the current position in `segment`, and that no confirmed
    /// record is missing. `next` is the following segment, if it is already loaded.
    fn end(
        mut self,
        segment: &SegmentBytes,
        mut next: Option<SegmentBytes>,
        end: Option<Lsn>,
    ) -> Result<Replayed, OpenError> {
        let (path, offset) = (self.path().to_owned(), self.offset);
        let here = |what: &str| OpenError::Damaged(Damage::new(&path, offset, what));
        self.check_length(self.index, segment, offset)?;
        next.iter().try_for_each(|next| self.check_length(self.index + 1, next, FIRST_RECORD))?;
        if end.is_some_and(|end| self.next_lsn <= end) {
            return Err(here("a record that was known to be durable is damaged or missing"));
        }
        let later = "a record is damaged or missing, although later records exist";
        if finds_later(segment, self.salt, self.number(), self.offset + RECORD_ALIGN, self.next_lsn) {
            return Err(here(later));
        }
        for index in self.index + 1..self.list.needed.len() {
            let next = match next.take().map_or_else(|| self.load(index), Ok) {
                // The segment before the reserve is intact and empty, so the reserve had no records either.
                Err(OpenError::Damaged(damage)) if index + 1 == self.list.needed.len() => {
                    self.harmless.push(damage);
                    break;
                }
                loaded => loaded?,
            };
            if finds_later(&next, self.salt, self.list.needed[index].0, FIRST_RECORD, self.next_lsn) {
                return Err(here(later));
            }
        }
        let claimed = record::claimed_lsn(&segment.bytes, self.offset);
        Ok(Replayed {
            last_lsn: self.next_lsn - 1,
            epoch: self.epoch,
            tail: (self.path().to_owned(), self.offset),
            torn: claimed == Some(self.next_lsn),
            harmless: self.harmless,
            segments: self.segments,
            closed: self.closed,
            active_first_lsn: self.first_lsn,
        })
    }
}

/// Returns whether the segment has a valid record with an LSN of at least `lsn`, at or after the offset
/// `from`.
fn finds_later(
    SegmentBytes { bytes, filled }: &SegmentBytes,
    salt: u64,
    segment: u64,
    from: u64,
    lsn: Lsn,
) -> bool {
    find_record(bytes, *filled, RecordPosition { salt, segment, offset: from }, lsn).is_some()
}

/// Returns the first valid record with an LSN of at least `lsn` that begins between `place` and the offset
/// `filled`, and its offset.
pub(super) fn find_record(
    bytes: &[u8],
    filled: usize,
    place: RecordPosition,
    lsn: Lsn,
) -> Option<(u64, JournalRecord<'_>)> {
    /// An upper bound on the number of records in a segment. A candidate record is skipped if its LSN exceeds
    /// the expected LSN by more than this, so that a checksum is rarely computed for random bytes.
    const AHEAD_MAX: u64 = 1 << 32;
    let from = usize::try_from(place.offset).unwrap_or(usize::MAX).min(filled);
    // Records are aligned, so scan word by word. The second word of a record is its LSN.
    let numbers = bytes.get(from + RECORD_ALIGN as usize..filled).unwrap_or_default();
    let words = numbers.chunks_exact(RECORD_ALIGN as usize);
    (from as u64..).step_by(RECORD_ALIGN as usize).zip(words).find_map(|(offset, word)| {
        let claimed = Lsn::from_le_bytes(word.try_into().expect("a word has eight bytes"));
        if claimed < lsn || claimed - lsn >= AHEAD_MAX {
            return None;
        }
        Some((offset, record::read(bytes, RecordPosition { offset, ..place })?))
    })
}

impl Replayed {
    /// Returns the number, first LSN and last LSN of each segment that contains records.
    pub(in crate::sled) fn segments(&self) -> impl Iterator<Item = (u64, Lsn, Lsn)> {
        let closed = self.closed.iter().map(|closed| (closed.number, closed.first_lsn, closed.last_lsn));
        let active = self.segments.get(self.closed.len());
        closed.chain(active.map(|(number, _)| (*number, self.active_first_lsn, self.last_lsn)))
    }

    /// Frees disk space by deleting all free segments and the last prepared segment. Returns `false` if there
    /// were none.
    pub(in crate::sled) fn remove_reserve(&mut self, list: &mut SegmentList) -> io::Result<bool> {
        let mut surplus = std::mem::take(&mut list.free);
        if self.segments.len() > self.closed.len() + 1 {
            self.segments.pop();
            surplus.extend(list.needed.pop().map(|(_, path)| path));
        }
        for path in &surplus {
            fs::remove_file(path)?;
        }
        Ok(!surplus.is_empty())
    }

    /// Opens the journal for writing, positioned after the last valid record.
    pub(in crate::sled) fn into_journal(
        self,
        shape: SegmentLayout,
        epoch: Epoch,
        list: SegmentList,
    ) -> io::Result<Journal> {
        let active = self.closed.len();
        let mut opened = VecDeque::new();
        // A damaged reserve is prepared again.
        list.needed.iter().skip(self.segments.len()).try_for_each(|(_, path)| fs::remove_file(path))?;
        for ((number, path), (_, bytes)) in list.needed.into_iter().zip(self.segments).skip(active) {
            let file = File::options().read(true).write(true).open(path)?;
            let length = file.metadata()?.len();
            if length < bytes {
                file.write_all_at(&vec![0; (bytes - length) as usize], length)?;
                file.sync_all()?;
            }
            opened.push_back(Segment { number, file, bytes });
        }
        for path in list.unfinished {
            fs::remove_file(path)?;
        }
        // Trim the list of free segments. It may be too long if the previous process exited while readers
        // were still using released segments, so that it could not delete them.
        let mut free = list.free;
        free.drain(free.len().min(FREE_SEGMENTS_MAX)..).for_each(|path| files::remove_unneeded(&path));
        let active =
            opened.pop_front().expect("the segment with the last record is among the replayed segments");
        Ok(Journal {
            shape,
            epoch,
            kept: list.kept,
            closed: self.closed,
            active,
            active_first_lsn: self.active_first_lsn,
            active_since: Instant::now(),
            skip_zeroing: false,
            offset: self.tail.1,
            next_lsn: self.last_lsn + 1,
            last_record: (0, 0),
            prepared: opened,
            free,
            reuses_files: true,
            sealed: false,
        })
    }
}
