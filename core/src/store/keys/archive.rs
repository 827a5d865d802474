//! Defines the keys of the finished jobs that a queue stores by default.
//!
//! They share a region with the kinds of ended jobs, whose keys are longer. Version 0.1.4 never scans that
//! region, but deletes it with its queue, so it can take over a store that has an archive.

use std::ops::Range;

use bytes::Bytes;

use super::{JobPosition, QueueNo, of_queue, region};
use crate::limits::CHUNK_JOBS_MAX;
use crate::time::Timestamp;

/// The number of a page of a queue's archive. Later pages have higher numbers.
pub type PageNo = u64;
/// A number above that of every page. Few ids begin with such a number, so a scan meets few kinds.
pub const PAGES_END: PageNo = 1 << 48;

/// The reserved value of `until` in the [`JobPosition::Kept`] of an archived job. It is never stored.
const ARCHIVED: Timestamp = Timestamp((1 << 62) + 3);

/// The position of a job in the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchivePosition {
    /// The page.
    pub page: PageNo,
    /// The number of earlier jobs in the page.
    pub index: u16,
}

impl JobPosition {
    pub(crate) fn archived(at: ArchivePosition) -> JobPosition {
        JobPosition::Kept { until: ARCHIVED, seq: at.page * CHUNK_JOBS_MAX as u64 + u64::from(at.index) }
    }

    /// Returns the position of a job that was read from the archive, and `None` for other jobs.
    pub fn as_archived(self) -> Option<ArchivePosition> {
        let JobPosition::Kept { until: ARCHIVED, seq } = self else { return None };
        Some(ArchivePosition {
            page: seq / CHUNK_JOBS_MAX as u64,
            index: (seq % CHUNK_JOBS_MAX as u64) as u16,
        })
    }
}

/// A key of the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArchiveKey {
    /// The bitmap of the deleted jobs of a page. It sorts before the records of the page.
    Bitmap(PageNo),
    /// The record whose first job has this position.
    Record(ArchivePosition),
}

impl ArchiveKey {
    pub(crate) fn key(self, queue: QueueNo) -> Bytes {
        let page = self.page().to_be_bytes();
        match self {
            ArchiveKey::Bitmap(_) => of_queue(region::ENDED_KINDS, queue, &[&page]),
            ArchiveKey::Record(at) => of_queue(region::ENDED_KINDS, queue, &[&page, &at.index.to_be_bytes()]),
        }
    }

    /// Decodes a key of the archive; `None` for other keys.
    pub(crate) fn from_key(key: &[u8]) -> Option<ArchiveKey> {
        let (page, rest) = key.strip_prefix(&[region::ENDED_KINDS])?.get(4..)?.split_first_chunk()?;
        let page = Some(PageNo::from_be_bytes(*page)).filter(|page| *page < PAGES_END)?;
        if rest.is_empty() {
            return Some(ArchiveKey::Bitmap(page));
        }
        let index = u16::from_be_bytes(rest.try_into().ok()?);
        (usize::from(index) < CHUNK_JOBS_MAX).then_some(ArchiveKey::Record(ArchivePosition { page, index }))
    }

    pub(crate) fn page(self) -> PageNo {
        match self {
            ArchiveKey::Bitmap(page) | ArchiveKey::Record(ArchivePosition { page, .. }) => page,
        }
    }
}

/// Returns the start and exclusive end of the keys of these pages. The range may contain other keys too.
pub(crate) fn archive_range(queue: QueueNo, pages: Range<PageNo>) -> (Bytes, Bytes) {
    (ArchiveKey::Bitmap(pages.start).key(queue), ArchiveKey::Bitmap(pages.end).key(queue))
}
