//! Stores the finished jobs whose state has no retention time, which is the default.
//!
//! Such a job leaves its position as if it were not stored: its unique key and its steps are deleted, and its
//! id is remembered for the usual time. The same commit appends a copy to the archive. The jobs that one
//! command ends share a record, and consecutive records form a *page*. Memory holds a Bloom filter and a few
//! numbers for each page. A job therefore needs no index entry, and a page is deleted without being read.
//!
//! - A page holds jobs of one state that were stored within an hour. It is deleted when its newest job is
//!   due.
//! - A job that is deleted or retried is marked in the bitmap of its page. Its bytes stay until the page
//!   goes, or an erasure removes them.
//! - A new job with the id of an archived job replaces it, so that a wait cannot return the older result.
//! - Until its commit is durable, an archived job is found among the [finished jobs](super::finished) in
//!   memory.

mod limits;
pub(crate) mod read;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::limits::ArchiveLimits;
pub use self::limits::PageSize;
use self::read::Record;
use crate::id::JobId;
use crate::job::{BadRecord, DeletedBitmap, Job, JobState, encoded_bytes};
use crate::limits::{CHUNK_BYTES_MAX, CHUNK_JOBS_MAX};
use crate::queue::admission::id_filter::{ChunkIdFilter, IdHashes, hashes};
use crate::queue::admission::size::KEY_BYTES;
use crate::queue::effect::Ticket;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::store::keys::{ArchiveKey, ArchivePosition, PageNo, QueueNo};
use crate::time::Timestamp;

/// The states that are archived, in the order of the arrays in this module.
const STATES: [JobState; 3] = [JobState::Succeeded, JobState::Cancelled, JobState::Expired];
/// The time for which a page takes jobs, in milliseconds. A job is deleted up to this much too late. A
/// shorter time would cost memory for the many small pages of slow queues.
const PAGE_SPAN_MS: u64 = 60 * 60 * 1000;
/// Bits per id in the filter of a page, for about 1 false positive in 170,000. A lookup of a chosen id checks
/// the filters of up to some thousand pages.
const FILTER_BITS_PER_ID: usize = 32;

fn index(state: JobState) -> usize {
    STATES.iter().position(|one| *one == state).unwrap_or(0)
}

#[derive(Debug)]
enum PageIds {
    /// The ids of a page that still takes jobs.
    Open(Vec<JobId>),
    Closed(ChunkIdFilter),
}

#[derive(Debug)]
struct Page {
    state: JobState,
    first_at: Timestamp,
    last_at: Timestamp,
    /// No job has ended before this time. It is 0 after a start, because the ids of these jobs may have been
    /// forgotten early, at a limit, by a wrong clock or under other settings.
    ended_from: Timestamp,
    /// The index of the next job.
    end: usize,
    /// The number of jobs that are not deleted.
    left: u64,
    /// The size of the records that have been written.
    bytes: u64,
    /// The index of the first job of each record, which is a part of its key.
    records: Vec<u16>,
    deleted: DeletedBitmap,
    has_unwritten_bitmap: bool,
    /// The jobs that the current command has added, an estimate of their size, and the time of the command.
    unwritten: (Vec<Arc<Job>>, usize, Timestamp),
    ids: PageIds,
    smallest_id: JobId,
    largest_id: JobId,
}

impl Page {
    fn new(state: JobState, at: Timestamp) -> Page {
        Page {
            state,
            first_at: at,
            last_at: at,
            ended_from: at,
            end: 0,
            left: 0,
            bytes: 0,
            records: Vec::new(),
            deleted: DeletedBitmap::default(),
            has_unwritten_bitmap: false,
            unwritten: (Vec::new(), 0, at),
            ids: PageIds::Open(Vec::new()),
            smallest_id: JobId([u8::MAX; 16]),
            largest_id: JobId([0; 16]),
        }
    }

    fn takes(&self, job_bytes: usize, now: Timestamp) -> bool {
        self.end < CHUNK_JOBS_MAX
            && self.bytes as usize + self.unwritten.1 + job_bytes <= CHUNK_BYTES_MAX
            && self.first_at.0.abs_diff(now.0) < PAGE_SPAN_MS
    }

    fn add_id(&mut self, id: JobId) {
        if let PageIds::Open(ids) = &mut self.ids {
            ids.push(id);
        }
    }

    fn close(&mut self, seed: u64) {
        let PageIds::Open(ids) = &self.ids else { return };
        let numbers = || ids.iter().map(|id| u128::from_be_bytes(id.0));
        self.smallest_id = JobId(numbers().min().unwrap_or(u128::MAX).to_be_bytes());
        self.largest_id = JobId(numbers().max().unwrap_or(0).to_be_bytes());
        let hashed = ids.iter().map(|id| hashes(seed, id));
        self.ids = PageIds::Closed(ChunkIdFilter::with_bits(hashed, FILTER_BITS_PER_ID));
        self.records.shrink_to_fit();
    }

    fn may_hold(&self, id: &JobId, hashed: IdHashes) -> bool {
        match &self.ids {
            PageIds::Open(ids) => ids.contains(id),
            PageIds::Closed(filter) => {
                (self.smallest_id..=self.largest_id).contains(id) && filter.may_hold(hashed)
            }
        }
    }
}

/// The table of the finished jobs that a queue stores by default. It is authoritative, because a read from
/// the store may be stale.
#[derive(Debug, Default)]
pub struct Archive {
    seed: u64,
    pages: BTreeMap<PageNo, Page>,
    next_page: PageNo,
    /// The page that takes the jobs of each state.
    open: [Option<PageNo>; 3],
    jobs: [u64; 3],
    bytes: [u64; 3],
    /// No page has an earlier [`Page::ended_from`].
    ended_from: Timestamp,
    /// The jobs from before the last start were stored by this time.
    recovered_until: Timestamp,
    /// No job has an id with a later time.
    newest_id_at: Option<Timestamp>,
    /// The pages that the current command has changed.
    dirty: Vec<PageNo>,
    /// Whether the namespace has no room, so that no job is added.
    is_suspended: bool,
    /// No page is due before this time.
    check_at: Option<Timestamp>,
    /// The pages before this one must make room for other data of the namespace.
    evict_before: PageNo,
    /// The batch that must be durable before more pages are deleted.
    after: Ticket,
}

impl Archive {
    pub(super) fn new(seed: u64) -> Archive {
        Archive { seed, ended_from: Timestamp::MAX, ..Archive::default() }
    }

    /// Returns the archive of a queue.
    pub fn of(queue: &Queue) -> &Archive {
        &queue.ended.archive
    }

    /// Returns the number of jobs.
    pub fn count(&self) -> u64 {
        self.jobs.iter().sum()
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (JobState, u64)> {
        STATES.into_iter().zip(self.jobs).filter(|(_, jobs)| *jobs > 0)
    }

    /// Returns the size of all pages, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.iter().sum()
    }

    /// Returns the pages with jobs in `state`, newest first.
    pub fn pages_of(&self, state: JobState) -> Vec<PageNo> {
        self.pages.iter().rev().filter(|(_, page)| page.state == state).map(|(no, _)| *no).collect()
    }

    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    /// Adds a job that has ended in `state`, and returns its position. Returns `None` if there is no room.
    pub(super) fn add(
        &mut self,
        job: &Arc<Job>,
        state: JobState,
        now: Timestamp,
        fx: &mut EffectsBuilder,
    ) -> Option<ArchivePosition> {
        if self.is_suspended {
            return None;
        }
        let bytes = encoded_bytes(job);
        let open = self.open[index(state)].and_then(|no| Some((no, self.pages.get_mut(&no)?)));
        let (no, page) = match open.filter(|(_, page)| page.takes(bytes, now)) {
            Some(open) => open,
            None => {
                let no = self.begin_page(state, now);
                (no, self.pages.get_mut(&no)?)
            }
        };
        if page.unwritten.0.is_empty() {
            self.dirty.push(no);
        }
        page.unwritten.0.push(Arc::clone(job));
        (page.unwritten.1, page.unwritten.2) = (page.unwritten.1 + bytes, now);
        page.add_id(job.id);
        self.newest_id_at = self.newest_id_at.max(job.id.time());
        (page.end, page.left) = (page.end + 1, page.left + 1);
        self.jobs[index(state)] += 1;
        fx.size.add(bytes);
        Some(ArchivePosition { page: no, index: page.end as u16 - 1 })
    }

    #[cold]
    fn begin_page(&mut self, state: JobState, now: Timestamp) -> PageNo {
        let no = self.next_page;
        self.next_page += 1;
        if let Some(full) = self.open[index(state)].replace(no).and_then(|no| self.pages.get_mut(&no)) {
            full.close(self.seed);
        }
        self.pages.insert(no, Page::new(state, now));
        self.check_by(now.plus_ms(crate::limits::FINISHED_MS_DEFAULT));
        no
    }

    /// Records that the job which was just added had ended earlier, at `ended_at`.
    pub(super) fn backdate(&mut self, state: JobState, ended_at: Timestamp) {
        if let Some(page) = self.open[index(state)].and_then(|no| self.pages.get_mut(&no)) {
            page.ended_from = page.ended_from.min(ended_at);
            self.ended_from = self.ended_from.min(ended_at);
        }
    }

    #[inline]
    pub(crate) fn recovered_until(&self) -> Timestamp {
        self.recovered_until
    }

    /// Whether the job at this position is still stored.
    pub(crate) fn has(&self, at: ArchivePosition) -> bool {
        self.pages.get(&at.page).is_some_and(|page| !page.deleted.has(at.index.into()))
    }

    /// Marks a job as deleted. Returns `false` if it is no longer stored.
    pub(crate) fn remove(&mut self, at: ArchivePosition) -> bool {
        let Some(page) = self.pages.get_mut(&at.page) else { return false };
        if !page.deleted.add(at.index.into()) {
            return false;
        }
        page.left -= 1;
        self.jobs[index(page.state)] -= 1;
        if !std::mem::replace(&mut page.has_unwritten_bitmap, true) {
            self.dirty.push(at.page);
        }
        true
    }

    /// Notes that a record of a page has become smaller. Returns `false` if the page has been deleted.
    pub(crate) fn shrink(&mut self, no: PageNo, bytes: u64) -> bool {
        let Some(page) = self.pages.get_mut(&no) else { return false };
        let bytes = bytes.min(page.bytes);
        page.bytes -= bytes;
        self.bytes[index(page.state)] -= bytes;
        true
    }

    /// Returns the pages that may have a job with this id which ended by `until`.
    pub(crate) fn candidates(&self, id: &JobId, until: Timestamp) -> impl Iterator<Item = PageNo> {
        let hashed = hashes(self.seed, id);
        // Most new ids are ruled out without a look at the pages.
        let is_possible = self.ended_from <= until && id.time() <= self.newest_id_at;
        let pages = self.pages.iter().take_while(move |_| is_possible);
        pages
            .filter(move |(_, page)| page.ended_from <= until && page.may_hold(id, hashed))
            .map(|(no, _)| *no)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Writes the jobs and bitmaps that have changed since the last call, and deletes the emptied pages.
    #[inline]
    pub(crate) fn write(&mut self, queue: QueueNo, fx: &mut EffectsBuilder) {
        while let Some(no) = self.dirty.pop() {
            self.write_page(queue, no, fx);
        }
    }

    fn write_page(&mut self, queue: QueueNo, no: PageNo, fx: &mut EffectsBuilder) {
        let Some(page) = self.pages.get_mut(&no) else { return };
        if page.left == 0 {
            return self.delete_page(queue, no, fx);
        }
        let (jobs, _, stored_at) = std::mem::take(&mut page.unwritten);
        if !jobs.is_empty() {
            let first = (page.end - jobs.len()) as u16;
            let record = Record::encode(&jobs, page.state, stored_at);
            (page.first_at, page.last_at) = (page.first_at.min(stored_at), page.last_at.max(stored_at));
            page.ended_from = page.ended_from.min(stored_at);
            self.ended_from = self.ended_from.min(page.ended_from);
            let bytes = record.len() as u64 + KEY_BYTES;
            fx.put(ArchiveKey::Record(ArchivePosition { page: no, index: first }).key(queue), record);
            page.records.push(first);
            page.bytes += bytes;
            self.bytes[index(page.state)] += bytes;
        }
        if std::mem::take(&mut page.has_unwritten_bitmap) {
            fx.put(ArchiveKey::Bitmap(no).key(queue), page.deleted.encode());
        }
    }

    fn delete_page(&mut self, queue: QueueNo, no: PageNo, fx: &mut EffectsBuilder) {
        let Some(page) = self.pages.remove(&no) else { return };
        self.jobs[index(page.state)] -= page.left;
        self.bytes[index(page.state)] -= page.bytes;
        if page.deleted.count() > 0 {
            fx.delete(ArchiveKey::Bitmap(no).key(queue));
        }
        for index in page.records {
            fx.delete(ArchiveKey::Record(ArchivePosition { page: no, index }).key(queue));
        }
    }

    /// Restores one key of the archive. The keys must arrive in their order.
    pub(crate) fn recover(&mut self, key: ArchiveKey, value: Bytes) -> Result<(), BadRecord> {
        let no = key.page();
        if no >= self.next_page {
            self.close_recovered();
            self.next_page = no + 1;
            // The first command deletes the page if only its bitmap has survived a repair.
            self.dirty.push(no);
        }
        let page = self.pages.entry(no).or_insert_with(|| Page::new(JobState::Succeeded, Timestamp(0)));
        let ArchiveKey::Record(at) = key else {
            page.deleted = DeletedBitmap::decode(&value)?;
            return Ok(());
        };
        let bytes = value.len() as u64 + KEY_BYTES;
        let Record { jobs, state, stored_at } = Record::decode(value)?;
        if page.records.is_empty() {
            (page.state, page.first_at) = (state, stored_at);
        }
        let first = usize::from(at.index);
        if state != page.state || first < page.end || first + jobs.jobs() > CHUNK_JOBS_MAX {
            return Err(BadRecord::Damaged("a record of finished jobs does not fit its page".to_owned()));
        }
        for id in (0..jobs.jobs()).map(|index| jobs.id(index)) {
            page.add_id(id);
            self.newest_id_at = self.newest_id_at.max(id.time());
        }
        page.first_at = page.first_at.min(stored_at);
        (self.ended_from, self.recovered_until) = (Timestamp(0), self.recovered_until.max(stored_at));
        (page.end, page.last_at) = (first + jobs.jobs(), page.last_at.max(stored_at));
        let left = (first..page.end).filter(|index| !page.deleted.has(*index)).count() as u64;
        page.records.push(at.index);
        (page.left, page.bytes) = (page.left + left, page.bytes + bytes);
        self.jobs[index(state)] += left;
        self.bytes[index(state)] += bytes;
        Ok(())
    }

    /// Builds the filter of the page that was recovered last.
    pub(super) fn close_recovered(&mut self) {
        if let Some(mut last) = self.pages.last_entry() {
            last.get_mut().close(self.seed);
        }
    }
}
