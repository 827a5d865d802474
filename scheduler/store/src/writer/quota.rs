//! Adds up what a namespace stores, and compares it with the namespace's size limit.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use windlass_core::limits::QUOTA_ALLOWANCE_BYTES_MIN;
use windlass_core::store::Room;

use crate::support::mutex::lock;

/// Stands for a size that is not set.
const NONE: u64 = u64::MAX;

/// The size of a namespace and its limit. The numbers are read for every enqueue, so they are atomics.
#[derive(Debug)]
pub struct Quota {
    queues: AtomicU64,
    streams: AtomicU64,
    workflows: AtomicU64,
    max: AtomicU64,
    /// The lowest size since the limit was reached. The allowance counts from here, so that a namespace which
    /// is far above a new limit can still work off its jobs.
    lowest: AtomicU64,
    /// Set while the namespace must stay empty because it is about to be deleted.
    is_closing: AtomicBool,
    message: Mutex<Option<String>>,
}

impl Default for Quota {
    fn default() -> Quota {
        Quota {
            queues: AtomicU64::new(0),
            streams: AtomicU64::new(0),
            workflows: AtomicU64::new(NONE),
            max: AtomicU64::new(NONE),
            lowest: AtomicU64::new(NONE),
            is_closing: AtomicBool::new(false),
            message: Mutex::default(),
        }
    }
}

impl Quota {
    /// Sets the limit in bytes, with the message for requests that it refuses, or removes it.
    pub fn set_limit(&self, limit: Option<(u64, String)>) {
        let (max, message) = limit.unzip();
        *lock(&self.message) = message;
        if self.max.swap(max.unwrap_or(NONE), Relaxed) != max.unwrap_or(NONE) {
            self.lowest.store(NONE, Relaxed);
            self.room();
        }
    }

    /// Returns the limit in bytes.
    pub fn limit(&self) -> Option<u64> {
        Some(self.max.load(Relaxed)).filter(|max| *max != NONE)
    }

    /// Returns how many bytes accepted work may add beyond the limit, or 0 if there is no limit.
    pub fn allowance(&self) -> u64 {
        self.limit().map_or(0, allowance)
    }

    /// Refuses new work whatever the size is, or stops doing so.
    pub fn set_closing(&self, is_closing: bool) {
        self.is_closing.store(is_closing, Relaxed);
    }

    /// Records that a queue's size has changed from `old` to `new` bytes.
    pub fn resize_queue(&self, old: u64, new: u64) {
        if old != new {
            self.queues.fetch_add(new.wrapping_sub(old), Relaxed);
        }
    }

    /// Records the size of all streams, in bytes.
    pub fn set_streams(&self, bytes: u64) {
        self.streams.store(bytes, Relaxed);
    }

    /// Counts messages that are being appended to streams, until the next
    /// [`set_streams`](Quota::set_streams).
    pub fn grow_streams(&self, bytes: u64) {
        self.streams.fetch_add(bytes, Relaxed);
    }

    /// Records the size of all workflows, in bytes.
    pub fn set_workflows(&self, bytes: u64) {
        // The first count finds old data, which must not use up the allowance.
        if self.workflows.swap(bytes, Relaxed) == NONE {
            self.lowest.store(NONE, Relaxed);
        }
    }

    /// Returns the size of all workflows, in bytes.
    pub fn workflow_bytes(&self) -> u64 {
        Some(self.workflows.load(Relaxed)).filter(|bytes| *bytes != NONE).unwrap_or(0)
    }

    /// Returns the size of the namespace, in bytes.
    pub fn bytes(&self) -> u64 {
        self.queues.load(Relaxed) + self.streams.load(Relaxed) + self.workflow_bytes()
    }

    pub(super) fn room(&self) -> Room {
        let least = if self.is_closing.load(Relaxed) { Room::Low } else { Room::Ample };
        self.limit().map_or(least, |max| self.room_within(max).max(least))
    }

    fn room_within(&self, max: u64) -> Room {
        let bytes = self.bytes();
        if bytes < max {
            self.lowest.store(NONE, Relaxed);
            return Room::Ample;
        }
        let growth = bytes.saturating_sub(self.lowest.fetch_min(bytes, Relaxed));
        if growth < allowance(max) { Room::Low } else { Room::Exhausted }
    }

    /// Returns whether more than half of the allowance is left, which is always so below the limit.
    pub fn has_spare_allowance(&self) -> bool {
        let growth = self.bytes().saturating_sub(self.lowest.load(Relaxed));
        !self.is_closing.load(Relaxed) && self.limit().is_none_or(|max| growth < allowance(max) / 2)
    }

    pub(super) fn message(&self) -> Option<String> {
        match self.room() {
            Room::Ample => None,
            _ if self.is_closing.load(Relaxed) => Some("the namespace is being deleted".to_owned()),
            _ => lock(&self.message).clone(),
        }
    }
}

/// Returns how many bytes accepted work may add beyond the limit `max`.
fn allowance(max: u64) -> u64 {
    QUOTA_ALLOWANCE_BYTES_MIN.max(max / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn quota(max: u64, bytes: u64) -> Quota {
        let quota = Quota::default();
        quota.resize_queue(0, bytes);
        quota.set_limit(Some((max, "full".to_owned())));
        quota
    }

    #[test]
    fn queues_streams_and_workflows_count_together() {
        let quota = quota(30, 10);
        quota.grow_streams(10);
        quota.set_workflows(9);
        assert_eq!((quota.room(), quota.message()), (Room::Ample, None));
        quota.set_workflows(10);
        assert_eq!((quota.room(), quota.message().as_deref()), (Room::Low, Some("full")));
        quota.resize_queue(10, 9);
        assert_eq!((quota.room(), quota.bytes()), (Room::Ample, 29));
    }

    #[test]
    fn only_the_first_half_of_the_allowance_is_spare() {
        let quota = quota(MIB, MIB);
        quota.resize_queue(0, 16 * MIB - 1);
        assert!(quota.has_spare_allowance());
        quota.resize_queue(0, 1);
        assert_eq!((quota.has_spare_allowance(), quota.room()), (false, Room::Low));
    }

    #[test]
    fn allowance_counts_from_the_lowest_size_since_the_limit_was_reached() {
        for (max, allowance) in [(MIB, 32 * MIB), (400 * MIB, 100 * MIB)] {
            let (quota, mut size) = (quota(max, 900 * MIB), 900 * MIB);
            let mut room_at = |new| {
                quota.resize_queue(std::mem::replace(&mut size, new), new);
                quota.room()
            };
            assert_eq!(room_at(900 * MIB + allowance - 1), Room::Low);
            assert_eq!(room_at(900 * MIB + allowance), Room::Exhausted);
            assert_eq!(room_at(500 * MIB), Room::Low);
            assert_eq!(room_at(500 * MIB + allowance), Room::Exhausted);
            quota.set_limit(Some((max + 1, String::new())));
            assert_eq!(quota.room(), Room::Low, "a new limit begins a new allowance");
        }
    }
}
