//! Implements the journal (write-ahead log), which is the durable copy of all changes since the last
//! checkpoint. Each group of batches is one record, and is made durable before it is applied.
//!
//! The journal is a sequence of numbered, fixed-size segment files. A batch that is larger than a segment
//! gets a segment of its own size. Segments are filled with zeroes before their first use and are reused
//! afterwards. When segments fill up quickly, new ones are only preallocated, because zeroing would double
//! the writes and would not speed up large commits.
//!
//! ```text
//!   free        closed      closed      active                prepared    prepared
//!  (reused     [records…]  [records…]  [records… |           ][empty    ][empty    ]
//!   later)      ^ first that a start must replay  ^ next record
//! ```
//!
//! A closed segment that is no longer needed for replay is kept for as long as blocks refer to values in it
//! ([`value_log`](super::value_log)).
//!
//! Two segments are always prepared in advance. The first ensures that the writer never waits for a segment
//! to be zeroed. The second is a reserve, so that jobs can still be deleted and segments freed while the disk
//! is full. Batches that store jobs are written only while one prepared segment remains.
//!
//! # Torn writes and corruption
//! A group is written only after the previous group is durable, so a power cut can tear only the last record.
//! An invalid record is therefore a torn write if no valid record with a higher LSN follows anywhere, and
//! corruption otherwise. Corruption of the last record would look like a torn write. To limit the time in
//! which this can happen, an idle journal gets an empty record (a seal), and its last LSN is recorded in the
//! manifest.

mod encrypted;
mod follow;
pub(super) mod fuzzing;
mod record;
mod replay;
pub(super) mod salvage;
#[cfg(test)]
mod tests;

pub(super) use encrypted::encryption_bytes;
pub(super) use follow::read_after;
pub(super) use replay::{replay, segments};

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use windlass_core::backup::Mark;
use windlass_core::store::{Batch, Epoch, Write};

use self::record::{FIRST_RECORD, RECORD_ALIGN, RECORD_HEADER_BYTES, SegmentHeader};
use super::files;
use crate::lsm::{encode_count, encode_write};
use crate::support::fault::{self, Point};

/// The log sequence number of a journal record. It increases by one with each record.
pub(super) type Lsn = u64;

/// Number of segments that are prepared in advance, namely the next segment and the reserve.
pub(super) const PREPARED_SEGMENTS: usize = 2;
/// A segment that fills up in less than this time indicates a bulk load.
const FAST_FILL_TIME: Duration = Duration::from_secs(2);
/// Maximum number of free segments kept for reuse. Further ones are deleted, so that a burst does not occupy
/// disk space for ever.
const FREE_SEGMENTS_MAX: usize = 2;

/// An open segment file.
#[derive(Debug)]
pub(super) struct Segment {
    number: u64,
    file: File,
    bytes: u64,
}

/// A full segment and the range of LSNs that it contains.
#[derive(Debug)]
struct FullSegment {
    number: u64,
    first_lsn: Lsn,
    last_lsn: Lsn,
    bytes: u64,
}

/// The position at which a replay begins, given as a segment and the LSN of its first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplayStart {
    pub(super) segment: u64,
    pub(super) lsn: Lsn,
}

/// The journal position at which an encoded put or delete ends. The value of a put is stored directly before
/// this position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WriteEnd {
    pub(super) segment: u64,
    pub(super) offset: u64,
}

/// The settings that are common to all segments of a store.
#[derive(Debug, Clone)]
pub(super) struct SegmentLayout {
    /// The journal's directory.
    pub(super) dir: PathBuf,
    /// A random value mixed into every checksum, so that bytes from another store or from a job's payload are
    /// never mistaken for a record.
    pub(super) salt: u64,
    /// Size of new segments.
    pub(super) segment_bytes: u64,
}

/// The journal, opened for writing.
#[derive(Debug)]
pub(super) struct Journal {
    shape: SegmentLayout,
    epoch: Epoch,
    /// The sizes of the segments that are no longer needed for replay but still hold live values, by segment
    /// number.
    kept: BTreeMap<u64, u64>,
    closed: VecDeque<FullSegment>,
    active: Segment,
    active_first_lsn: Lsn,
    active_since: Instant,
    /// Whether the previous segment filled up within [`FAST_FILL_TIME`].
    skip_zeroing: bool,
    /// Offset of the next record in the active segment.
    offset: u64,
    next_lsn: Lsn,
    /// The segment and offset of the last record. Every start writes one.
    last_record: (u64, u64),
    prepared: VecDeque<Segment>,
    free: Vec<PathBuf>,
    reuses_files: bool,
    sealed: bool,
}

/// The buffer in which a group of batches is encoded as a journal record. It is reused for each group.
#[derive(Debug, Default)]
pub(super) struct JournalGroup {
    bytes: Vec<u8>,
    batches: u32,
    encrypted: Option<encrypted::PendingBatches>,
}

impl JournalGroup {
    /// Encodes a batch into the record. After each write is encoded, calls `each` with the write and its end
    /// offset in the record. `each` may change the in-memory write, which does not affect the record.
    pub(super) fn push(&mut self, batch: &mut Batch, mut each: impl FnMut(&mut Write, u64)) {
        if self.bytes.is_empty() {
            self.bytes.resize(RECORD_HEADER_BYTES, 0);
        }
        encode_count(&mut self.bytes, batch);
        for write in &mut batch.writes {
            encode_write(&mut self.bytes, write);
            each(write, self.bytes.len() as u64);
        }
        self.batches += 1;
    }

    /// Returns the encoded size of the batches, without the record header.
    pub(super) fn bytes(&self) -> usize {
        let pending = self.encrypted.as_ref().map_or(0, encrypted::PendingBatches::bytes);
        self.bytes.len().saturating_sub(RECORD_HEADER_BYTES) + pending
    }

    fn clear(&mut self) {
        /// The buffer is shrunk to this size after an unusually large commit group.
        const KEPT_BYTES_MAX: usize = 16 * 1024 * 1024;
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES_MAX);
        self.batches = 0;
    }
}

impl SegmentLayout {
    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(segment_name(number))
    }

    /// Prepares an empty segment, reusing the file `free` if one is given. When this returns, the segment is
    /// complete and durable under its final name. This is slow, so commits normally leave it to the segment
    /// allocator. With `skip_zeroing`, a new file is only preallocated, which is faster.
    pub(super) fn prepare(
        &self,
        number: u64,
        free: Option<PathBuf>,
        skip_zeroing: bool,
    ) -> io::Result<Segment> {
        fault::pass_or_fail(Point::JournalPrepare)?;
        let temporary = self.dir.join(format!("{number}.new"));
        let reused = match free {
            Some(path) => reuse(&path, self.segment_bytes)?.map(|file| (file, path)),
            None => None,
        };
        let (file, path) = match reused {
            Some(reused) => reused,
            None => {
                let create = if skip_zeroing { files::create_reserved } else { files::create_zeroed };
                let created = create(&temporary, self.segment_bytes);
                // Remove a partly written file, so that it does not keep the disk full.
                let file = created.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
                (file, temporary)
            }
        };
        let header = SegmentHeader { number, salt: self.salt, bytes: self.segment_bytes };
        file.write_all_at(&header.encode(), 0)?;
        file.sync_all()?;
        fs::rename(path, self.path(number))?;
        files::sync_dir(&self.dir)?;
        Ok(Segment { number, file, bytes: self.segment_bytes })
    }
}

/// Opens a free segment's file for reuse. If it does not have the expected size, deletes it and returns
/// `None`.
fn reuse(path: &Path, bytes: u64) -> io::Result<Option<File>> {
    let file = File::options().read(true).write(true).open(path)?;
    if file.metadata()?.len() == bytes {
        return Ok(Some(file));
    }
    fs::remove_file(path)?;
    Ok(None)
}

impl Journal {
    /// Creates an empty journal in an empty directory.
    pub(super) fn create(shape: SegmentLayout, epoch: Epoch, start: ReplayStart) -> io::Result<Journal> {
        let active = shape.prepare(start.segment, None, false)?;
        Ok(Journal {
            shape,
            epoch,
            kept: BTreeMap::new(),
            closed: VecDeque::new(),
            active,
            active_first_lsn: start.lsn,
            active_since: Instant::now(),
            skip_zeroing: false,
            offset: FIRST_RECORD,
            next_lsn: start.lsn,
            last_record: (0, 0),
            prepared: VecDeque::new(),
            free: Vec::new(),
            reuses_files: true,
            sealed: true,
        })
    }

    /// Returns how many bytes of batches the next record can hold without needing a new segment.
    pub(super) fn room(&self) -> usize {
        usize::try_from(room(self.active.bytes, self.offset)).unwrap_or(usize::MAX)
    }

    /// Returns the journal position that is `end` bytes after the start of the next record.
    pub(super) fn write_end(&self, end: u64) -> WriteEnd {
        WriteEnd { segment: self.active.number, offset: self.offset + end }
    }

    /// Writes a commit group and waits until it is durable. The group must fit into [`room`](Journal::room),
    /// and is cleared afterwards.
    ///
    /// # Errors
    /// After an error, the contents of the disk are unknown, so the journal must not be written again.
    pub(super) fn write(&mut self, group: &mut JournalGroup) -> io::Result<Lsn> {
        if group.bytes() > self.room() {
            // This is a bug in the caller. A record that extends past the end would make the segment
            // unreadable.
            return Err(io::Error::other("the group does not fit into the journal segment"));
        }
        let lsn = self.next_lsn;
        if group.bytes.is_empty() {
            group.bytes.resize(RECORD_HEADER_BYTES, 0);
        }
        let place = record::RecordPosition {
            salt: self.shape.salt,
            segment: self.active.number,
            offset: self.offset,
        };
        let mut batches = group.batches;
        if let Some(pending) = group.encrypted.take() {
            pending.finish(lsn, &mut group.bytes);
            batches |= record::ENCRYPTED;
        }
        record::finish(&mut group.bytes, place, lsn, self.epoch, batches);
        fault::pass_or_fail(Point::JournalBeforeWrite)?;
        self.active.file.write_all_at(&group.bytes, self.offset)?;
        fault::pass_or_fail(Point::JournalAfterWrite)?;
        self.active.file.sync_data()?;
        fault::pass_or_fail(Point::JournalAfterSync)?;
        if files::is_removed(&self.active.file)? {
            // The file was unlinked, so the record is not durable even though the sync succeeded.
            let path = self.shape.path(self.active.number);
            return Err(io::Error::other(format!("{} has been removed", path.display())));
        }
        self.last_record = (self.active.number, self.offset);
        self.offset += group.bytes.len() as u64;
        self.next_lsn += 1;
        self.sealed = group.batches == 0;
        group.clear();
        Ok(lsn)
    }

    /// Appends an empty record (a seal) unless the journal already ends with one, and returns whether it did.
    /// A seal proves that the record before it was durable. A full segment needs no seal, because the first
    /// record of the next segment proves the same.
    pub(super) fn seal(&mut self) -> io::Result<bool> {
        let wanted = !self.sealed && self.seal_room();
        if wanted {
            self.write(&mut JournalGroup::default())?;
        }
        Ok(wanted)
    }

    /// Returns whether an empty record fits into the active segment.
    pub(super) fn seal_room(&self) -> bool {
        self.offset + RECORD_HEADER_BYTES as u64 <= self.active.bytes
    }

    /// Replaces the next prepared segment with a larger one if `bytes` of batches do not fit into it. This is
    /// rare, so it is acceptable for the committing thread to do it.
    pub(super) fn enlarge_next(&mut self, bytes: usize) -> io::Result<()> {
        let is_too_small = |next: &&mut Segment| room(next.bytes, FIRST_RECORD) < bytes as u64;
        let Some(next) = self.prepared.front_mut().filter(is_too_small) else { return Ok(()) };
        let segment_bytes =
            (FIRST_RECORD + (RECORD_HEADER_BYTES + bytes) as u64).next_multiple_of(FIRST_RECORD);
        let layout = SegmentLayout { segment_bytes, ..self.shape.clone() };
        match layout.prepare(next.number, None, true) {
            Ok(larger) => *next = larger,
            Err(error) => {
                // The new file may already have been renamed over the old one. Neither is usable then,
                // because the old file is unlinked and the rename is not durable. Setting the size to 0
                // forces the segment to be prepared again.
                next.bytes = if files::is_removed(&next.file).unwrap_or(true) { 0 } else { next.bytes };
                return Err(error);
            }
        }
        Ok(())
    }

    /// Switches to the next prepared segment. Returns `false` if there is none.
    pub(super) fn rotate(&mut self) -> bool {
        let Some(next) = self.prepared.pop_front() else { return false };
        fault::pass(Point::JournalRotate);
        debug_assert_eq!(next.number, self.active.number + 1, "segments are prepared in order");
        let full = std::mem::replace(&mut self.active, next);
        self.closed.push_back(FullSegment {
            number: full.number,
            first_lsn: self.active_first_lsn,
            last_lsn: self.next_lsn - 1,
            bytes: full.bytes,
        });
        self.active_first_lsn = self.next_lsn;
        self.skip_zeroing = self.active_since.elapsed() < FAST_FILL_TIME;
        self.active_since = Instant::now();
        self.offset = FIRST_RECORD;
        true
    }

    /// Returns whether segments are filling up so quickly that new ones should be preallocated instead of
    /// zeroed.
    pub(super) fn fills_fast(&self) -> bool {
        self.skip_zeroing
    }

    /// Returns the number of the next segment to prepare, and a free file to reuse for it if there is one.
    /// Returns `None` if enough segments are prepared.
    pub(super) fn next_to_prepare(&mut self) -> Option<(u64, Option<PathBuf>)> {
        if self.prepared.len() >= PREPARED_SEGMENTS {
            return None;
        }
        let last = self.prepared.back().map_or(self.active.number, |segment| segment.number);
        Some((last + 1, self.free.pop_if(|_| self.reuses_files)))
    }

    /// Puts a file back on the free list after an attempt to reuse it as a segment has failed.
    pub(super) fn give_back(&mut self, free: PathBuf) {
        self.free.push(free);
    }

    /// Adds a segment that [`SegmentLayout::prepare`] has created. Its number must be the one returned by
    /// [`next_to_prepare`](Journal::next_to_prepare).
    pub(super) fn adopt(&mut self, segment: Segment) {
        self.prepared.push_back(segment);
    }

    /// Gives up the last prepared segment, and returns its file, which the caller must delete.
    pub(super) fn give_up_prepared(&mut self) -> Option<PathBuf> {
        self.prepared.pop_back().map(|segment| self.shape.path(segment.number))
    }

    /// Returns the files on the free list, which the caller must delete.
    pub(super) fn take_free(&mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.free)
    }

    /// Stops the reuse of segments, whose files keep their old content. Returns the number of the first
    /// segment that is certain to get a new file.
    pub(super) fn stop_reuse(&mut self) -> u64 {
        self.reuses_files = false;
        // The allocator may be preparing the segment after the last prepared one.
        self.active.number + self.prepared.len() as u64 + 2
    }

    pub(super) fn resume_reuse(&mut self) {
        self.reuses_files = true;
    }

    /// Returns the number of prepared segments after the active one.
    pub(super) fn prepared(&self) -> usize {
        self.prepared.len()
    }

    /// Returns the LSN of the last durable record, or 0 if there has never been one.
    pub(super) fn last_lsn(&self) -> Lsn {
        self.next_lsn - 1
    }

    /// Returns the last durable record.
    pub(super) fn end(&self) -> Mark {
        let (segment, offset) = self.last_record;
        Mark { salt: self.shape.salt, lsn: self.last_lsn(), epoch: self.epoch, segment, offset }
    }

    /// Returns the position at which a replay must begin once all records up to `lsn` have been checkpointed.
    pub(super) fn start_after(&self, lsn: Lsn) -> ReplayStart {
        match self.closed.iter().find(|closed| closed.last_lsn > lsn) {
            Some(closed) => ReplayStart { segment: closed.number, lsn: closed.first_lsn },
            None => ReplayStart { segment: self.active.number, lsn: self.active_first_lsn },
        }
    }

    /// Releases the segments before `start`, except those for which `needed` returns `true`. Returns the
    /// paths of the released segments. They cannot be reused yet, because readers may still be using the
    /// files.
    pub(super) fn release(&mut self, start: ReplayStart, needed: impl Fn(u64) -> bool) -> Vec<PathBuf> {
        fault::pass(Point::JournalRelease);
        let behind = self.closed.iter().take_while(|closed| closed.number < start.segment).count();
        self.kept.extend(self.closed.drain(..behind).map(|closed| (closed.number, closed.bytes)));
        let mut released = Vec::new();
        self.kept.retain(|number, _| {
            let kept = needed(*number);
            if !kept {
                released.push(self.shape.path(*number));
            }
            kept
        });
        released
    }

    /// Adds released segments that no reader uses any more to the free list. Returns the surplus files, which
    /// the caller must delete.
    pub(super) fn reclaim(&mut self, mut released: Vec<PathBuf>) -> Vec<PathBuf> {
        let wanted = if self.reuses_files { FREE_SEGMENTS_MAX } else { 0 };
        let reused = wanted.saturating_sub(self.free.len()).min(released.len());
        self.free.extend(released.drain(..reused));
        released
    }

    /// Returns the sizes of the segments that are kept only for their live values, by segment number.
    pub(super) fn kept(&self) -> &BTreeMap<u64, u64> {
        &self.kept
    }

    /// Returns the number of bytes that a restart would replay.
    pub(super) fn bytes(&self) -> u64 {
        self.closed.iter().map(|closed| closed.bytes).sum::<u64>() + self.offset
    }

    /// Returns the number of segments that a restart would replay, including the active one.
    pub(super) fn segments(&self) -> usize {
        self.closed.len() + 1
    }
}

/// Returns how many bytes of batches fit into a record at `offset`, allowing for its header and padding.
fn room(segment_bytes: u64, offset: u64) -> u64 {
    let left = segment_bytes.saturating_sub(offset) / RECORD_ALIGN * RECORD_ALIGN;
    left.saturating_sub(RECORD_HEADER_BYTES as u64)
}

/// Returns the file name of a segment.
pub(super) fn segment_name(number: u64) -> String {
    format!("{number:016}.journal")
}
