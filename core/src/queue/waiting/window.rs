//! Defines the types that the ready window and the timer window share: a waiting job in memory, and the tail
//! of later jobs that are only in the store.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::job::Job;
use crate::queue::Ticket;
use crate::store::keys::{ChunkKey, JobPosition};

/// A waiting job in memory.
#[derive(Debug, Clone)]
pub(crate) struct WaitingJob {
    /// The position of the job's record in the store.
    pub(crate) place: JobPosition,
    /// The job.
    pub(crate) job: Arc<Job>,
    /// The ticket of the batch that writes the record.
    pub(crate) ticket: Ticket,
}

/// Returns the sequence number of a waiting job's position.
pub(crate) fn seq_of(place: JobPosition) -> Option<u64> {
    ChunkKey::beginning_at(place).map(|key| key.first)
}

/// The jobs of an ordered key range that are only in the store, starting at key `from`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct StoredTail<K> {
    /// The number of jobs in the tail.
    pub(crate) count: u64,
    /// A lower bound of the keys in the tail. It is meaningless while `count` is 0.
    pub(crate) from: K,
    /// The load in flight, if any.
    load: Option<PendingLoad<K>>,
    /// The ticket of the last durable batch at the time when a load last found nothing. The expected jobs are
    /// still being written, so another load is useless until a later batch is durable.
    stalled_at: Option<Ticket>,
    /// The keys in the tail that are not durable yet and therefore invisible to a scan, in ticket order. Jobs
    /// that were added together have one entry, with their first key.
    unseen: VecDeque<(Ticket, K)>,
}

/// A load in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingLoad<K> {
    /// Whether all batches were durable when the load was requested, so that the scan must find every job.
    all_durable: bool,
    /// The number of jobs added to the tail since the request, which the scan may have missed.
    added: u64,
    /// The first key that the scan may have missed. Results from this key on are discarded and read again by
    /// the next load. Otherwise a missed job would be skipped for ever.
    bound: Option<K>,
}

impl<K: Copy + Ord> StoredTail<K> {
    /// Adds `count` jobs to the tail, starting at `key`. `ticket` identifies the batch that writes them.
    pub(crate) fn add(&mut self, key: K, count: u64, ticket: Ticket, durable: Ticket) {
        self.count_in(key, count);
        if let Some(load) = &mut self.load {
            load.added += count;
            load.bound = Some(load.bound.map_or(key, |bound| bound.min(key)));
        }
        self.drop_durable(durable);
        if ticket > durable {
            self.unseen.push_back((ticket, key));
        }
    }

    /// Counts `count` more jobs, starting at `key`. Recovery calls this directly, because its jobs are
    /// durable and no load is in flight.
    pub(crate) fn count_in(&mut self, key: K, count: u64) {
        self.from = if self.count == 0 { key } else { self.from.min(key) };
        self.count += count;
    }

    fn drop_durable(&mut self, durable: Ticket) {
        while self.unseen.front().is_some_and(|(ticket, _)| *ticket <= durable) {
            self.unseen.pop_front();
        }
    }

    /// Whether a load could find jobs now. `durable` is the ticket of the last durable batch, and `written`
    /// is that of the last batch.
    pub(crate) fn may_load(&self, durable: Ticket, written: Ticket) -> bool {
        self.count > 0 && self.load.is_none() && (durable == written || self.stalled_at != Some(durable))
    }

    /// Records that a load was requested.
    pub(crate) fn begin_load(&mut self, durable: Ticket, written: Ticket) {
        self.drop_durable(durable);
        let bound = self.unseen.iter().filter(|(ticket, _)| *ticket > durable).map(|(_, key)| *key).min();
        self.load = Some(PendingLoad { all_durable: durable == written, added: 0, bound });
        self.stalled_at = None;
    }

    /// Whether a load is in flight.
    pub(crate) fn is_loading(&self) -> bool {
        self.load.is_some()
    }

    /// Returns the first key that the load in flight may have missed.
    pub(crate) fn load_bound(&self) -> Option<K> {
        self.load.and_then(|load| load.bound)
    }

    /// Records that a load has moved `loaded` jobs into memory. `next` is the first key that the load has not
    /// read. Returns the number of jobs that were expected but are missing from the store.
    pub(crate) fn end_load(&mut self, loaded: u64, next: Option<K>, exhausted: bool, durable: Ticket) -> u64 {
        let Some(load) = self.load.take() else { return 0 };
        self.count = self.count.saturating_sub(loaded);
        if let Some(next) = next {
            // Never move `from` back. During the load the tail may have become empty and restarted at a later
            // key.
            self.from = self.from.max(load.bound.map_or(next, |bound| bound.min(next)));
        }
        if loaded == 0 {
            self.stalled_at = Some(durable);
        }
        if !load.all_durable || !exhausted || self.count <= load.added {
            return 0;
        }
        let missing = self.count - load.added;
        self.count = load.added;
        missing
    }

    /// Whether all jobs on disk come after `last`, the key of the last job in memory.
    pub(crate) fn is_behind(&self, last: Option<&K>) -> bool {
        last.is_none_or(|last| !self.is_before(*last))
    }

    /// Whether the tail begins at or before `key`, so that a job with this key belongs to it.
    pub(crate) fn is_before(&self, key: K) -> bool {
        self.count > 0 && self.from <= key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The only job on disk is removed while it is being loaded, and then a later job is evicted to disk. The
    /// stale result of the load must not move the start of the tail back.
    #[test]
    fn stale_load_result_does_not_move_the_next_read_position_back() {
        let mut tail = StoredTail::default();
        tail.count_in(4, 1);
        tail.begin_load(1, 1);
        tail.count -= 1;
        tail.add(12, 1, 2, 1);
        assert_eq!(tail.end_load(0, Some(5), true, 2), 0);
        assert!(tail.is_behind(Some(&11)) && tail.is_before(12));
        assert_eq!(tail.count, 1);
    }
}
