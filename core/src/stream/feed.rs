//! Decides how many messages a subscribed queue gets. The others wait in the stream, where they take no
//! further space.
//!
//! Space is short on a low disk, or from three quarters of the quota. A queue then gets small pages, and only
//! if it has nothing to run and its waiting jobs take less than a sixteenth of the quota or 1 MiB.

use std::fmt;

use super::PageSize;
use crate::job::length::{Length, QueueLoad};
use crate::limits::{CHUNK_JOBS_MAX, STREAM_FED_JOBS_MAX, STREAM_PAGE_BYTES_MAX};
use crate::store::Room;

/// A queue with this many ready jobs gets more only if its workers can run none of them.
const WINDOW: Length = Length { jobs: STREAM_FED_JOBS_MAX, bytes: 32 << 20 };
/// A queue with this many waiting jobs gets no more, even if they are all delayed or blocked.
const BUDGET: Length = Length { jobs: 1_000_000, bytes: 1 << 30 };
/// The most that a queue gets at a time while space is short.
const SCARCE_PAGE: PageSize = PageSize { messages: 100, bytes: 256 * 1024 };
/// The least budget of a queue while space is short, in bytes.
const SCARCE_BYTES_MIN: u64 = 1 << 20;

/// Why a subscription does not advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StallReason {
    /// Enough jobs wait for workers.
    Window,
    /// Too many jobs cannot run yet.
    Budget,
    /// The queue is at a length limit.
    Length,
    /// The namespace is near its quota, or the disk is low.
    Space,
    /// Space is short, and jobs that cannot run yet use the queue's share of it.
    BlockedInSpace,
}

impl fmt::Display for StallReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StallReason::Window => "its queue has enough ready jobs; start workers or resume the queue",
            StallReason::Budget => "its queue has too many jobs that are delayed or blocked; run or delete them",
            StallReason::Length => "its queue is at a length limit; start workers or raise the limit",
            StallReason::Space => "space is short; start workers, or raise the quota or free the disk",
            StallReason::BlockedInSpace => {
                "space is short, and its queue has many jobs that are delayed or blocked; run or delete them, or \
                 raise the quota or free the disk"
            }
        })
    }
}

/// The limits on the next page of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedRoom {
    /// The queue's jobs.
    pub load: QueueLoad,
    /// The limits on the ready jobs that an AMQP client has declared, in jobs and bytes.
    pub declared: [Option<u64>; 2],
    /// The room in the store.
    pub room: Room,
    /// The size of the namespace and its quota in bytes, if it has one.
    pub quota: Option<(u64, u64)>,
}

impl FeedRoom {
    /// Returns each length limit with what it counts. A feed waits instead of making the queue drop or refuse
    /// jobs.
    fn limits(&self) -> [(Length, Length); 2] {
        let [jobs, bytes] = self.declared.map(|max| max.unwrap_or(u64::MAX));
        [(self.load.waiting_max, self.load.waiting), (Length { jobs, bytes }, self.load.ready)]
    }

    /// Returns the size of the next page.
    ///
    /// # Errors
    /// The reason why the queue gets nothing now.
    pub fn page(&self) -> Result<PageSize, StallReason> {
        let QueueLoad { ready, waiting, is_starved, .. } = self.load;
        let window = (!is_starved).then_some((WINDOW - ready, StallReason::Window));
        let lengths = self.limits().map(|(max, used)| (max - used, StallReason::Length));
        let mut page = self.page_for_space()?;
        for (left, hold) in lengths.into_iter().chain([(BUDGET - waiting, StallReason::Budget)]).chain(window)
        {
            if left.jobs == 0 || left.bytes == 0 {
                return Err(hold);
            }
            page.messages = left.jobs.min(page.messages as u64) as usize;
        }
        Ok(page)
    }

    /// Leaves the last quarter of the quota to the producers, as far as the workers still have jobs.
    fn page_for_space(&self) -> Result<PageSize, StallReason> {
        let (used, max) = self.quota.unwrap_or_default();
        if self.room == Room::Ample && used <= max - max / 4 {
            return Ok(PageSize { messages: CHUNK_JOBS_MAX, bytes: STREAM_PAGE_BYTES_MAX });
        }
        // The stream's own messages may fill the quota, and no worker could free that space. So an empty
        // queue gets a page, unless many such queues are about to stop the producers.
        let is_empty = self.load.ready.jobs == 0 && (self.room == Room::Low || used <= max - max / 8);
        if self.room == Room::Exhausted || !is_empty && !self.load.is_starved {
            return Err(StallReason::Space);
        }
        let has_room = self.load.waiting.bytes < SCARCE_BYTES_MIN.max(max / 16);
        if has_room { Ok(SCARCE_PAGE) } else { Err(StallReason::BlockedInSpace) }
    }

    /// Returns whether these messages would exceed a limit in bytes. A message that alone exceeds it goes
    /// into the empty queue, because it would otherwise block the subscription for ever.
    pub fn exceeds_bytes(&self, new: Length) -> bool {
        let exceeds = |(max, used): (Length, Length)| {
            (used + new).bytes > max.bytes && (used.bytes > 0 || new.jobs > 1)
        };
        self.limits().into_iter().any(exceeds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(ready: u64, delayed: u64, is_starved: bool) -> FeedRoom {
        let jobs = |jobs| Length { jobs, bytes: jobs };
        let load = QueueLoad {
            ready: jobs(ready),
            waiting: jobs(ready + delayed),
            waiting_max: Length::MAX,
            is_starved,
        };
        FeedRoom { load, declared: [None; 2], room: Room::Ample, quota: None }
    }

    #[test]
    fn only_jobs_that_can_run_fill_the_window() {
        let messages = |room: FeedRoom| room.page().map(|page| page.messages);
        assert_eq!(messages(room(9_990, 50_000, false)), Ok(10));
        assert_eq!(messages(room(10_000, 0, false)), Err(StallReason::Window));
        assert_eq!(messages(room(10_000, 0, true)), Ok(CHUNK_JOBS_MAX));
        assert_eq!(messages(room(10_000, 990_000, true)), Err(StallReason::Budget));
    }

    #[test]
    fn near_the_quota_only_queues_without_work_are_fed() {
        let is_fed = |used, room: FeedRoom| FeedRoom { quota: Some((used, 100)), ..room }.page().is_ok();
        let fed =
            |used| [room(1, 0, false), room(0, 0, false), room(1, 0, true)].map(|room| is_fed(used, room));
        assert_eq!([70, 80, 95].map(fed), [[true, true, true], [false, true, true], [false, false, true]]);
    }
}
