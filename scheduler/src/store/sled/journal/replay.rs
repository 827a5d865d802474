//! Reading the journal at start: finds its end, tells a torn tail from damage, hands out what must be applied again.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use windlass_core::store::{Epoch, Write};

use super::record::{
    self, FIRST_RECORD, JournalRecord, RECORD_ALIGN, RECORD_HEADER_BYTES, RecordPosition, SegmentHeader,
};
use super::{FREE_SEGMENTS_MAX, FullSegment, Journal, Lsn, ReplayStart, Segment, SegmentLayout, WriteEnd};
use crate::store::lsm::decode_batches;
use crate::store::sled::files;
use crate::store::{Damage, OpenError};

/// The segments of a directory by what their numbers say.
#[derive(Debug, Default)]
pub(in crate::store::sled) struct SegmentList {
    /// From the first that a replay needs; without gaps.
    pub(in crate::store::sled) needed: Vec<(u64, PathBuf)>,
    /// Those before that hold values which are still needed: number and size.
    pub(in crate::store::sled) kept: BTreeMap<u64, u64>,
    /// The others before: free for reuse.
    pub(in crate::store::sled) free: Vec<PathBuf>,
    /// Left over from a preparation that a crash has ended.
    pub(in crate::store::sled) unfinished: Vec<PathBuf>,
}

/// What a replay has found.
#[derive(Debug)]
pub(in crate::store::sled) struct Replayed {
    /// Number of the last whole record.
    pub(in crate::store::sled) last_lsn: Lsn,
    /// Largest epoch in a record.
    pub(in crate::store::sled) epoch: Epoch,
    /// Where the records end.
    pub(in crate::store::sled) tail: (PathBuf, u64),
    /// Whether a torn record stands there.
    pub(in crate::store::sled) torn: bool,
    segments: Vec<(u64, u64)>,
    closed: VecDeque<FullSegment>,
    active_first_lsn: Lsn,
}

/// A segment in memory.
struct SegmentBytes {
    bytes: Vec<u8>,
    /// Behind this there are only zeros: most of a segment that was prepared.
    filled: usize,
}

impl SegmentBytes {
    fn read(path: &Path) -> io::Result<SegmentBytes> {
        const PIECE_BYTES: usize = 256 * 1024;
        let mut file = File::open(path)?;
        // Memory that is zero from the start costs nothing where it is not touched.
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

/// Lists the segments in `dir`. The journal is read from `first` on; of those before, some are `needed`.
pub(in crate::store::sled) fn segments(
    dir: &Path,
    first: u64,
    needed: impl Fn(u64) -> bool,
) -> Result<SegmentList, OpenError> {
    let io = |source| OpenError::io(dir, source);
    let mut numbered = Vec::new();
    let mut row = SegmentList::default();
    for entry in fs::read_dir(dir).map_err(io)? {
        let path = entry.map_err(io)?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        if let Some(number) = name.strip_suffix(".journal").and_then(|number| number.parse::<u64>().ok()) {
            numbered.push((number, path));
        } else if name.ends_with(".new") {
            row.unfinished.push(path);
        }
    }
    numbered.sort();
    for (number, path) in numbered {
        if number >= first {
            row.needed.push((number, path));
        } else if needed(number) {
            row.kept.insert(number, fs::metadata(&path).map_err(io)?.len());
        } else {
            row.free.push(path);
        }
    }
    let gap = (first..).zip(&row.needed).find(|(expected, (number, _))| number != expected);
    if gap.is_some() || row.needed.is_empty() {
        let missing = gap.map_or(first, |(expected, _)| expected);
        let missing = dir.join(super::segment_name(missing));
        return Err(Damage::new(&missing, 0, "this journal segment is missing").into());
    }
    Ok(row)
}

/// Reads all records from `start` on and hands the writes of those after `after` to `each`. Changes nothing.
/// `end` is the number of a record that was durable, where one was noted.
pub(in crate::store::sled) fn replay(
    salt: u64,
    start: ReplayStart,
    row: &SegmentList,
    after: Lsn,
    end: Option<Lsn>,
    each: &mut dyn FnMut(Write, WriteEnd),
) -> Result<Replayed, OpenError> {
    let mut walk = SegmentWalk::new(salt, start, row);
    let mut segment = walk.load(0)?;
    loop {
        let place = RecordPosition { salt, segment: walk.number(), offset: walk.offset };
        if let Some(record) = record::read(&segment.bytes, place).filter(|record| record.lsn == walk.next_lsn)
        {
            walk.take(&record, after, each)?;
            continue;
        }
        // The rest of this segment holds nothing that belongs here; either the next one goes on, or this is the end.
        let next = (walk.index + 1 < row.needed.len()).then(|| walk.load(walk.index + 1)).transpose()?;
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

/// The way through the segments.
struct SegmentWalk<'a> {
    salt: u64,
    row: &'a SegmentList,
    index: usize,
    offset: u64,
    next_lsn: Lsn,
    epoch: Epoch,
    segments: Vec<(u64, u64)>,
    closed: VecDeque<FullSegment>,
    first_lsn: Lsn,
}

impl<'a> SegmentWalk<'a> {
    fn new(salt: u64, start: ReplayStart, row: &'a SegmentList) -> SegmentWalk<'a> {
        SegmentWalk {
            salt,
            row,
            index: 0,
            offset: FIRST_RECORD,
            next_lsn: start.lsn,
            epoch: 0,
            segments: Vec::new(),
            closed: VecDeque::new(),
            first_lsn: start.lsn,
        }
    }

    fn number(&self) -> u64 {
        self.row.needed[self.index].0
    }

    fn path(&self) -> &Path {
        &self.row.needed[self.index].1
    }

    /// Reads a segment and checks its header and size.
    fn load(&mut self, index: usize) -> Result<SegmentBytes, OpenError> {
        let (number, path) = &self.row.needed[index];
        let segment = SegmentBytes::read(path).map_err(|source| OpenError::io(path, source))?;
        let header = SegmentHeader::decode(&segment.bytes).map_err(|what| Damage::new(path, 0, what))?;
        if header.number != *number {
            let what = format!("this is segment {} under the name of segment {number}", header.number);
            return Err(Damage::new(path, 16, what).into());
        }
        if header.salt != self.salt {
            return Err(Damage::new(path, 24, "this segment belongs to another store").into());
        }
        let length = segment.bytes.len() as u64;
        if length != header.bytes {
            let what = format!("the segment has {length} bytes instead of {}", header.bytes);
            return Err(Damage::new(path, length.min(header.bytes), what).into());
        }
        if index == self.segments.len() {
            self.segments.push((*number, header.bytes));
        }
        Ok(segment)
    }

    fn take(
        &mut self,
        record: &JournalRecord<'_>,
        after: Lsn,
        each: &mut dyn FnMut(Write, WriteEnd),
    ) -> Result<(), OpenError> {
        let (segment, payload) = (self.number(), self.offset + RECORD_HEADER_BYTES as u64);
        let each = |write, end: usize| each(write, WriteEnd { segment, offset: payload + end as u64 });
        if record.lsn > after && decode_batches(record.payload, record.batches, each).is_none() {
            return Err(
                Damage::new(self.path(), self.offset, "the record checks out but cannot be read").into()
            );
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

    /// Makes sure that the records end here, in `segment`, because nothing more was confirmed. `next` is the one behind it.
    fn end(
        mut self,
        segment: &SegmentBytes,
        mut next: Option<SegmentBytes>,
        end: Option<Lsn>,
    ) -> Result<Replayed, OpenError> {
        let (path, offset) = (self.path().to_owned(), self.offset);
        let here = |what: &str| OpenError::Damaged(Damage::new(&path, offset, what));
        if end.is_some_and(|end| self.next_lsn <= end) {
            return Err(here("a record is damaged or missing that was durable here"));
        }
        let later = "a record is damaged or missing, though later ones are there";
        if finds_later(segment, self.salt, self.number(), self.offset + RECORD_ALIGN, self.next_lsn) {
            return Err(here(later));
        }
        for index in self.index + 1..self.row.needed.len() {
            let next = next.take().map_or_else(|| self.load(index), Ok)?;
            if finds_later(&next, self.salt, self.row.needed[index].0, FIRST_RECORD, self.next_lsn) {
                return Err(here(later));
            }
        }
        let claimed = record::claimed_lsn(&segment.bytes, self.offset);
        Ok(Replayed {
            last_lsn: self.next_lsn - 1,
            epoch: self.epoch,
            tail: (self.path().to_owned(), self.offset),
            torn: claimed == Some(self.next_lsn),
            segments: self.segments,
            closed: self.closed,
            active_first_lsn: self.first_lsn,
        })
    }
}

/// Whether a whole record with number `lsn` or a later one stands at `from` or behind it.
fn finds_later(
    SegmentBytes { bytes, filled }: &SegmentBytes,
    salt: u64,
    segment: u64,
    from: u64,
    lsn: Lsn,
) -> bool {
    /// Groups that one segment can hold, so that arbitrary bytes are rarely worth a checksum.
    const AHEAD_MAX: u64 = 1 << 32;
    let from = usize::try_from(from).unwrap_or(usize::MAX).min(*filled);
    // Word by word, since records are aligned: the second word of a record is its number.
    let numbers = bytes.get(from + RECORD_ALIGN as usize..*filled).unwrap_or_default();
    let words = numbers.chunks_exact(RECORD_ALIGN as usize);
    (from as u64..).step_by(RECORD_ALIGN as usize).zip(words).any(|(offset, word)| {
        let claimed = Lsn::from_le_bytes(word.try_into().expect("a word has eight bytes"));
        claimed.wrapping_sub(lsn) < AHEAD_MAX
            && record::read(bytes, RecordPosition { salt, segment, offset })
                .is_some_and(|record| record.lsn >= lsn)
    })
}

impl Replayed {
    /// The segments with records: number, first and last record.
    pub(in crate::store::sled) fn segments(&self) -> impl Iterator<Item = (u64, Lsn, Lsn)> {
        let closed = self.closed.iter().map(|closed| (closed.number, closed.first_lsn, closed.last_lsn));
        let active = self.segments.get(self.closed.len());
        closed.chain(active.map(|(number, _)| (*number, self.active_first_lsn, self.last_lsn)))
    }

    /// Removes what stands ready without a record in it: all free segments and the last prepared one. `false` when
    /// there is nothing of that kind.
    pub(in crate::store::sled) fn remove_reserve(&mut self, row: &mut SegmentList) -> io::Result<bool> {
        let mut surplus = std::mem::take(&mut row.free);
        if self.segments.len() > self.closed.len() + 1 {
            self.segments.pop();
            surplus.extend(row.needed.pop().map(|(_, path)| path));
        }
        for path in &surplus {
            fs::remove_file(path)?;
        }
        Ok(!surplus.is_empty())
    }

    /// Opens the segments for writing, behind the last whole record.
    pub(in crate::store::sled) fn into_journal(
        self,
        shape: SegmentLayout,
        epoch: Epoch,
        row: SegmentList,
    ) -> io::Result<Journal> {
        let active = self.closed.len();
        let mut opened = VecDeque::new();
        for ((number, path), (_, bytes)) in row.needed.into_iter().zip(self.segments).skip(active) {
            let file = File::options().read(true).write(true).open(path)?;
            opened.push_back(Segment { number, file, bytes });
        }
        for path in row.unfinished {
            fs::remove_file(path)?;
        }
        // An owner that ended before nobody read them any more has left all that it had released.
        let mut free = row.free;
        free.drain(free.len().min(FREE_SEGMENTS_MAX)..).for_each(|path| files::remove_unneeded(&path));
        let active = opened.pop_front().expect("the segment in which the records end is among those needed");
        Ok(Journal {
            shape,
            epoch,
            kept: row.kept,
            closed: self.closed,
            active,
            active_first_lsn: self.active_first_lsn,
            active_since: Instant::now(),
            haste: false,
            offset: self.tail.1,
            next_lsn: self.last_lsn + 1,
            prepared: opened,
            free,
            sealed: false,
        })
    }
}
