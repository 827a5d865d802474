//! Lets a round skip the keys that earlier rounds have deleted.
//!
//! A store keeps a tombstone for a deleted key until its next checkpoint. Without bookmarks, every round
//! would scan the tombstones of all end records and timers since then.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::ends;
use crate::horizon::Hold;
use crate::id::WorkflowId;
use crate::store::keys::QueueNo;
use crate::store::versioned::prefix_end;
use crate::time::Timestamp;
use crate::workflow::census::CensusEntry;

/// The maximum number of queues with a bookmark. Each costs one scan per round.
const QUEUES_MAX: usize = 16;

/// The places at which a round begins to read. The default reads everything, and is always correct.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Bookmarks {
    /// The queue whose end records are read first.
    pub first_queue: QueueNo,
    /// No timer is earlier than this.
    pub(super) first_timer: Timestamp,
    pub(super) hold: Hold,
    /// The last timer that was handled during the hold. Those before it stay due until the hold ends.
    pub(super) held_timer: Option<(Timestamp, WorkflowId)>,
    /// The last counted end record of some queues, most recent first. A queue's keys only grow.
    counted: VecDeque<(QueueNo, Bytes)>,
    /// The size of all workflows after the round, in bytes.
    pub(super) stored_bytes: Option<u64>,
    /// The workflows whose standing the round has changed, before and after it.
    pub(in crate::workflow) changes: Vec<(WorkflowId, Option<CensusEntry>, Option<CensusEntry>)>,
}

impl Bookmarks {
    /// Sets what the following rounds suspend.
    pub fn set_hold(&mut self, hold: Hold) {
        if self.hold != hold {
            (self.hold, self.held_timer, self.first_timer) = (hold, None, Timestamp(0));
        }
    }

    /// Returns the size of all workflows with their results and the jobs of nodes that have not started, in
    /// bytes. Returns `None` before the first round, which counts it.
    pub fn stored_bytes(&self) -> Option<u64> {
        self.stored_bytes
    }

    /// Notes that the end records of a queue have been deleted up to `key`.
    pub(super) fn record_deleted_up_to(&mut self, queue: QueueNo, key: Bytes) {
        self.counted.retain(|(other, _)| *other != queue);
        self.counted.push_front((queue, key));
        self.counted.truncate(QUEUES_MAX);
    }

    /// Returns the key ranges that can have end records, beginning with the first queue.
    pub(super) fn end_ranges(&self) -> Vec<(Bytes, Bytes)> {
        let turn = ends::queue_prefix(self.first_queue);
        // The empty gap splits the ranges at the first queue.
        let mut gaps = vec![(turn.clone(), turn.clone())];
        gaps.extend(self.counted.iter().map(|(queue, key)| (ends::queue_prefix(*queue), key.clone())));
        gaps.sort();
        let (mut ranges, mut from) = (Vec::new(), ends::queue_prefix(0));
        for (start, end) in gaps {
            ranges.push((std::mem::replace(&mut from, end), start));
        }
        ranges.push((from, prefix_end(&ends::PREFIX).into()));
        ranges.retain(|(from, to)| from < to);
        let earlier = ranges.partition_point(|(from, _)| *from < turn);
        ranges.rotate_left(earlier);
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the queues and tickets of the records that a round would read, out of three for each queue.
    fn read(bookmarks: &Bookmarks, queues: QueueNo) -> Vec<(QueueNo, u64)> {
        let records = || (0..queues).flat_map(|queue| (1..=3).map(move |ticket| (queue, ticket)));
        let within = |(from, to): (Bytes, Bytes)| {
            records().filter(move |(queue, ticket)| (&from..&to).contains(&&key(*queue, *ticket)))
        };
        bookmarks.end_ranges().into_iter().flat_map(within).collect()
    }

    fn key(queue: QueueNo, ticket: u64) -> Bytes {
        ends::key(queue, 1, ticket, 0)
    }

    #[test]
    fn ranges_begin_with_the_first_queue_and_at_the_last_counted_record() {
        let mut bookmarks = Bookmarks { first_queue: 1, ..Bookmarks::default() };
        bookmarks.record_deleted_up_to(1, key(1, 1));
        bookmarks.record_deleted_up_to(0, key(0, 2));
        bookmarks.record_deleted_up_to(1, key(1, 3));
        assert_eq!(read(&bookmarks, 3), [(1, 3), (2, 1), (2, 2), (2, 3), (0, 2), (0, 3)]);
    }

    #[test]
    fn queue_that_loses_its_bookmark_is_read_from_its_start() {
        let (mut bookmarks, queues) = (Bookmarks::default(), QUEUES_MAX as QueueNo + 1);
        (0..queues).for_each(|queue| bookmarks.record_deleted_up_to(queue, key(queue, 3)));
        let found = read(&bookmarks, queues);
        assert_eq!(found[..4], [(0, 1), (0, 2), (0, 3), (1, 3)]);
        assert_eq!(found.len(), 3 + QUEUES_MAX);
    }
}
