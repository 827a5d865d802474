//! Decides which pages of the archive are deleted: by age, by the size of the queue's archive, and by the
//! room that is left in the namespace.
//!
//! If a user sets a time for a state, the archived jobs of that state stay for this time. The default size
//! limits then no longer delete them, so they count against the quota like the jobs of the history.

use super::{Archive, Page, STATES, index};
use crate::limits::{FINISHED_MS_DEFAULT, FINISHED_NAMESPACE_BYTES_MAX, FINISHED_QUEUE_BYTES_DEFAULT};
use crate::queue::effect::Ticket;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::Retention;
use crate::store::disk::DiskSpace;
use crate::store::keys::{PageNo, QueueNo};
use crate::time::Timestamp;

/// The number of records after which a command stops deleting pages. The rest follows its commit.
const DELETIONS_MAX: usize = 8_192;
/// The archive may have this fraction of the disk's spare space, because its files are several times as
/// large.
const DISK_PART: u64 = 4;
/// A namespace that exceeds its room frees this fraction of it, so that its queues are not asked every
/// second.
const SLACK_PART: u64 = 16;

/// The limits of one queue's archive.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ArchiveLimits {
    pub(crate) retention: Retention,
    /// The size of the jobs in the history that count against the same `max_bytes`. They are deleted last.
    pub(crate) history_bytes: u64,
    /// Whether no job is deleted because of its age.
    pub(crate) is_held: bool,
}

impl ArchiveLimits {
    fn expiry(&self, page: &Page) -> Option<Timestamp> {
        let ms = self.retention.time_ms(page.state).unwrap_or(FINISHED_MS_DEFAULT);
        (!self.is_held).then(|| page.last_at.plus_ms(ms))
    }

    /// Returns how many bytes must be deleted.
    #[inline]
    fn excess(&self, archive: &Archive) -> u64 {
        match self.retention.max_bytes {
            Some(max) => archive.bytes().saturating_sub(max.saturating_sub(self.history_bytes)),
            None => archive.default_bytes(&self.retention).saturating_sub(FINISHED_QUEUE_BYTES_DEFAULT),
        }
    }
}

/// The age and size of a page that only the default retention keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageSize {
    first_at: Timestamp,
    no: PageNo,
    bytes: u64,
}

impl Archive {
    /// Returns the size of the jobs that only the default retention keeps, in bytes. They do not count
    /// against the quota, because they are deleted to make room.
    pub fn evictable_bytes(queue: &Queue) -> u64 {
        queue.ended.archive.default_bytes(&queue.ended.history.retention())
    }

    /// Returns the pages of these jobs.
    pub fn evictable_pages(queue: &Queue) -> Vec<PageSize> {
        let (pages, retention) = (&queue.ended.archive.pages, queue.ended.history.retention());
        let evictable = pages.iter().filter(|(_, page)| retention.time_ms(page.state).is_none());
        evictable.map(|(no, page)| PageSize { first_at: page.first_at, no: *no, bytes: page.bytes }).collect()
    }

    /// Returns how many evictable bytes the queues of a namespace may have together. `quota_left` is the room
    /// that other data leaves of the quota. The result reaches 0 before the disk is low.
    pub fn room(quota_left: Option<u64>, disk: Option<DiskSpace>) -> u64 {
        let spare = |disk: DiskSpace| disk.free_bytes.saturating_sub(disk.reserved_bytes / 4 * 5) / DISK_PART;
        [quota_left, disk.map(spare)].into_iter().flatten().fold(FINISHED_NAMESPACE_BYTES_MAX, u64::min)
    }

    /// Chooses the oldest pages of all queues, so that the others fit into `room`. Returns for each queue the
    /// argument of its [`Command::EvictFinished`](crate::queue::Command::EvictFinished), if it needs one.
    pub fn choose_evictions(queues: &[Vec<PageSize>], room: u64) -> Vec<Option<PageNo>> {
        let of_queues = queues.iter().enumerate();
        let mut pages: Vec<_> =
            of_queues.flat_map(|(at, pages)| pages.iter().map(move |it| (*it, at))).collect();
        pages.sort_unstable();
        let mut bytes: u64 = pages.iter().map(|(page, _)| page.bytes).sum();
        let mut before = vec![None; queues.len()];
        for (page, queue) in pages {
            if bytes <= room - room / SLACK_PART {
                break;
            }
            bytes -= page.bytes;
            before[queue] = before[queue].max(Some(page.no + 1));
        }
        before
    }

    #[inline]
    pub(in crate::queue::ended) fn default_bytes(&self, retention: &Retention) -> u64 {
        let states = STATES.into_iter().filter(|state| retention.time_ms(*state).is_none());
        states.map(|state| self.bytes[index(state)]).sum()
    }

    /// Deletes the evictable pages before this one, at the end of the command.
    pub(crate) fn evict(&mut self, before: PageNo) {
        self.evict_before = before.min(self.next_page);
        self.check_by(Timestamp(0));
    }

    /// Schedules a check of the pages for this time or earlier.
    pub(in crate::queue::ended) fn check_by(&mut self, at: Timestamp) {
        if !self.pages.is_empty() {
            self.check_at = Some(self.check_at.map_or(at, |known| known.min(at)));
        }
    }

    /// Returns when pages may be due, or `None` if there are none or the queue is waiting for the store.
    #[inline]
    pub(in crate::queue::ended) fn next_check(&self, durable: Ticket) -> Option<Timestamp> {
        self.check_at.filter(|_| durable >= self.after && !self.pages.is_empty())
    }

    /// Returns the pages that must be deleted, oldest first.
    fn due(&self, limits: ArchiveLimits, now: Timestamp) -> impl Iterator<Item = (&PageNo, &Page)> {
        let mut excess = limits.excess(self);
        self.pages.iter().filter(move |(no, page)| {
            let is_evictable = limits.retention.time_ms(page.state).is_none();
            let is_counted = is_evictable || limits.retention.max_bytes.is_some();
            let is_due = is_counted && excess > 0
                || is_evictable && **no < self.evict_before
                || limits.expiry(page).is_some_and(|at| at <= now);
            if is_due && is_counted {
                excess = excess.saturating_sub(page.bytes);
            }
            is_due
        })
    }

    /// Returns the number of jobs that these limits delete.
    pub(in crate::queue::ended) fn due_jobs(&self, limits: ArchiveLimits, now: Timestamp) -> u64 {
        self.due(limits, now).map(|(_, page)| page.left).sum()
    }

    /// Whether [`trim`](Archive::trim) has anything to do.
    #[inline]
    pub(in crate::queue::ended) fn must_trim(
        &self,
        limits: impl FnOnce() -> ArchiveLimits,
        now: Timestamp,
        durable: Ticket,
    ) -> bool {
        !self.pages.is_empty()
            && durable >= self.after
            && (self.check_at.is_some_and(|at| at <= now) || limits().excess(self) > 0)
    }

    /// Deletes pages that are due in the batch `ticket`, and returns the last of them.
    pub(in crate::queue::ended) fn trim(
        &mut self,
        queue: QueueNo,
        limits: ArchiveLimits,
        now: Timestamp,
        ticket: Ticket,
        fx: &mut EffectsBuilder,
    ) -> Option<PageNo> {
        let (mut due, mut records) = (Vec::new(), 0);
        for (no, page) in self.due(limits, now) {
            due.push(*no);
            records += page.records.len();
            if records >= DELETIONS_MAX {
                break;
            }
        }
        due.iter().for_each(|no| self.delete_page(queue, *no, fx));
        if records >= DELETIONS_MAX && !self.pages.is_empty() {
            (self.check_at, self.after) = (Some(now), ticket);
        } else {
            self.check_at = self.pages.values().filter_map(|page| limits.expiry(page)).min();
            self.ended_from = self.pages.values().map(|page| page.ended_from).min().unwrap_or(Timestamp::MAX);
            self.evict_before = 0;
        }
        due.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn room_is_the_least_that_the_namespace_the_quota_and_the_disk_allow() {
        let disk = |free| Some(DiskSpace::new(100_000 * MIB, free * MIB, 256 * MIB));
        assert_eq!(Archive::room(None, None), 1_024 * MIB);
        assert_eq!(Archive::room(Some(MIB), disk(50_000)), MIB);
        assert_eq!(Archive::room(None, disk(720)), 100 * MIB);
        assert_eq!(Archive::room(None, disk(300)), 0, "new jobs are still accepted");
    }

    #[test]
    fn oldest_pages_of_all_queues_are_evicted_first() {
        let page = |at, no| PageSize { first_at: Timestamp(at), no, bytes: 100 };
        let queues =
            [vec![page(1, 7), page(3, 8), page(5, 9)], vec![page(2, 0), page(6, 1)], vec![page(9, 4)]];
        assert_eq!(Archive::choose_evictions(&queues, 350), [Some(9), Some(1), None]);
        assert_eq!(Archive::choose_evictions(&queues, 0), [Some(10), Some(2), Some(5)]);
    }
}
