//! Defines the records of the archive, and reads them from a store.
//!
//! A record is a [`Chunk`], followed by the time at which it was stored (8 bytes, big-endian) and by the
//! state of its jobs (1 byte). A start therefore decodes no job.

use std::sync::Arc;

use bytes::Bytes;

use super::{Archive, STATES, index};
use crate::id::JobId;
use crate::job::{BadRecord, Chunk, DeletedBitmap, Job, JobState};
use crate::queue::admission::size::KEY_BYTES;
use crate::queue::command::Stored;
use crate::queue::ended::history::end_time;
use crate::queue::read::{Reads, RecoverError, ScanResult, bad_record, each_pair};
use crate::requests::Retention;
use crate::store::ReadError;
use crate::store::keys::{self, ArchiveKey, ArchivePosition, JobPosition, PageNo, QueueNo};
use crate::time::Timestamp;

const TRAILER_BYTES: usize = 9;

/// The jobs of one state that one command has added to a page.
pub(super) struct Record {
    pub(super) jobs: Chunk,
    pub(super) state: JobState,
    pub(super) stored_at: Timestamp,
}

impl Record {
    pub(super) fn encode(jobs: &[Arc<Job>], state: JobState, stored_at: Timestamp) -> Bytes {
        let mut record = Chunk::encode_to_vec(jobs.iter().map(|job| &**job));
        record.extend_from_slice(&stored_at.0.to_be_bytes());
        record.push(index(state) as u8);
        record.into()
    }

    pub(super) fn decode(mut record: Bytes) -> Result<Record, BadRecord> {
        let damaged = || BadRecord::Damaged("a record of finished jobs has no valid state".to_owned());
        let [time @ .., state] = *record.last_chunk::<TRAILER_BYTES>().ok_or_else(damaged)?;
        record.truncate(record.len() - TRAILER_BYTES);
        let jobs = Chunk::decode(record)?;
        let state = *STATES.get(usize::from(state)).ok_or_else(damaged)?;
        Ok(Record { jobs, state, stored_at: Timestamp(u64::from_be_bytes(time)) })
    }
}

impl Archive {
    /// Returns the record that begins at `first` with blanks for its deleted jobs, or `None` if it needs no
    /// change or is damaged.
    pub(crate) fn blanked(record: &Bytes, first: ArchivePosition, deleted: &DeletedBitmap) -> Option<Bytes> {
        let jobs = Record::decode(record.clone()).ok()?.jobs;
        let mut blanked = jobs.blanked(|index| deleted.has(usize::from(first.index) + index)).ok()??;
        blanked.extend_from_slice(record.last_chunk::<TRAILER_BYTES>()?);
        Some(blanked.into())
    }
}

/// A job of a page that has not been decoded.
struct Entry<'a> {
    at: ArchivePosition,
    record: &'a Chunk,
    index: usize,
}

impl Entry<'_> {
    fn stored(&self) -> Result<Stored, ReadError> {
        let job = self.record.job(self.index).map_err(bad_record("a finished job"))?;
        Ok(Stored { place: JobPosition::archived(self.at), in_chunk: true, job })
    }
}

/// The stored content of one page.
#[derive(Default)]
struct StoredPage {
    records: Vec<(ArchivePosition, Chunk)>,
    deleted: DeletedBitmap,
}

impl StoredPage {
    fn read(store: &(impl Reads + ?Sized), queue: QueueNo, no: PageNo) -> Result<StoredPage, ReadError> {
        let (mut page, (from, to)) = (StoredPage::default(), keys::archive_range(queue, no..no + 1));
        let damaged = bad_record("a page of finished jobs");
        each_pair(store, (&from, &to), |key, value| {
            match ArchiveKey::from_key(key) {
                Some(ArchiveKey::Record(at)) => {
                    page.records.push((at, Record::decode(value).map_err(&damaged)?.jobs));
                }
                Some(ArchiveKey::Bitmap(_)) => {
                    page.deleted = DeletedBitmap::decode(&value).map_err(&damaged)?;
                }
                None => {}
            }
            Ok::<_, ReadError>(true)
        })?;
        Ok(page)
    }

    /// Returns the jobs that are not deleted, oldest first.
    fn entries(&self) -> impl DoubleEndedIterator<Item = Entry<'_>> {
        let all = self.records.iter().flat_map(|(first, record)| {
            let at = |index| ArchivePosition { index: first.index + index as u16, ..*first };
            (0..record.jobs()).map(move |index| Entry { at: at(index), record, index })
        });
        all.filter(|entry| !self.deleted.has(entry.at.index.into()))
    }
}

/// Reads the job with this id from these pages. There can be several if version 0.1.4, which does not know
/// the archive, has accepted the id again. The one that ended last is then returned.
pub(crate) fn by_id(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    pages: &[PageNo],
    id: &JobId,
) -> Result<Option<Stored>, ReadError> {
    let mut found = Vec::new();
    for no in pages {
        let page = StoredPage::read(store, queue, *no)?;
        if let Some(entry) = page.entries().rfind(|entry| entry.record.id(entry.index) == *id) {
            found.push(entry.stored()?);
        }
    }
    Ok(found.into_iter().max_by_key(|stored| end_time(&stored.job, Timestamp(0))))
}

/// Reads all jobs of one page, oldest first.
pub(crate) fn page(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    no: PageNo,
) -> Result<Vec<Stored>, ReadError> {
    StoredPage::read(store, queue, no)?.entries().map(|entry| entry.stored()).collect()
}

/// Returns the first page from `from` on that is in the store.
pub(crate) fn next_page(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    from: PageNo,
) -> Result<Option<PageNo>, ReadError> {
    let ((from, to), mut found) = (keys::archive_range(queue, from..keys::PAGES_END), None);
    store.scan(&from, &to, &mut |key, _| {
        found = ArchiveKey::from_key(key).map(ArchiveKey::page);
        found.is_none()
    })?;
    Ok(found)
}

/// Reads up to `limit` archived jobs before the position `before`, newest first. `pages` is the result of
/// [`Archive::pages_of`](super::Archive::pages_of). The result is empty only if there are no such jobs.
///
/// # Errors
/// [`ReadError`] when the store fails or is damaged.
pub fn newest_archived(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    pages: &[PageNo],
    before: Option<ArchivePosition>,
    limit: usize,
) -> Result<ScanResult, ReadError> {
    for no in pages.iter().filter(|no| before.is_none_or(|before| **no <= before.page)) {
        let page = StoredPage::read(store, queue, *no)?;
        let older = page.entries().rev().filter(|entry| before.is_none_or(|before| entry.at < before));
        let stored = older.take(limit).map(|entry| entry.stored()).collect::<Result<Vec<_>, _>>()?;
        if !stored.is_empty() {
            let exhausted = stored.len() < limit && pages.last() == Some(no);
            return Ok(ScanResult { stored, exhausted });
        }
    }
    Ok(ScanResult { stored: Vec::new(), exhausted: true })
}

/// Returns the size of the records whose state has a retention time, which count against the quota.
pub(crate) fn retained_bytes(store: &(impl Reads + ?Sized), queue: QueueNo) -> Result<u64, RecoverError> {
    let Some(setting) = store.get(&keys::retention_key(queue))? else { return Ok(0) };
    let retention: Retention =
        serde_json::from_slice(&setting).map_err(|error| BadRecord::Damaged(error.to_string()))?;
    let (mut bytes, (from, to)) = (0, keys::archive_range(queue, 0..keys::PAGES_END));
    each_pair(store, (&from, &to), |key, value| {
        let size = value.len() as u64 + KEY_BYTES;
        if let Some(ArchiveKey::Record(_)) = ArchiveKey::from_key(key)
            && retention.time_ms(Record::decode(value)?.state).is_some()
        {
            bytes += size;
        }
        Ok::<_, RecoverError>(true)
    })?;
    Ok(bytes)
}
