//! Derives the numeric ids of job groups, and builds the keys for the limits of groups and kinds.

use bytes::Bytes;
use sha2::Digest;

use super::{QueueNo, of_queue, region};

/// The number that identifies a group in keys. Its upper 48 bits are from the SHA-256 of the group's name,
/// and two groups with the same hash would share their limits. The lower 16 bits separate the jobs that
/// require certain labels or whose kind has limits, so that they do not block the group's other jobs.
pub type GroupNo = u64;

/// The mask for the lower bits of a [`GroupNo`]. These bits divide a group's jobs by required labels and
/// kind.
pub(crate) const GROUP_PART: GroupNo = 0xffff;

/// Returns the number of the named group. The empty name, used for jobs without a group, has the number 0.
pub fn group_no(name: &str) -> GroupNo {
    if name.is_empty() {
        return 0;
    }
    let hash = sha2::Sha256::digest(name);
    hash.iter().take(6).fold(0, |number, byte| number << 8 | GroupNo::from(*byte)) << 16
}

/// Returns a group's cohort, a coarse creation time derived from the sequence number of its first job. The
/// cohort precedes the group number in keys, so groups that appear at about the same time are stored
/// together. Adding a million groups then appends to the store instead of modifying a million blocks. A group
/// keeps its cohort while it has ready or running jobs.
pub fn cohort(seq: u64) -> u32 {
    u32::try_from(seq / 1_024).unwrap_or(u32::MAX)
}

/// Returns the key of the limits for a group, or for all groups that match a pattern.
pub fn group_limits_key(queue: QueueNo, groups: &str) -> Bytes {
    of_queue(region::GROUP_LIMITS, queue, &[b"l", groups.as_bytes()])
}

/// Returns the key of a group's run-time state, such as its rate limiter. These keys sort after all keys of
/// group limits.
pub fn group_state_key(queue: QueueNo, group: GroupNo) -> Bytes {
    of_queue(region::GROUP_LIMITS, queue, &[b"r", &group.to_be_bytes()])
}

/// Key of the limits of a kind.
pub fn kind_limits_key(queue: QueueNo, kind: &str) -> Bytes {
    of_queue(region::GROUP_LIMITS, queue, &[b"k", kind.as_bytes()])
}

/// Returns the key of a kind's rate limiter state. These keys sort after all keys of limits.
pub fn kind_rate_key(queue: QueueNo, kind: &str) -> Bytes {
    of_queue(region::GROUP_LIMITS, queue, &[b"q", kind.as_bytes()])
}

/// Returns the key of a queue's `group_by` setting, the payload path that determines a job's group.
pub fn group_by_key(queue: QueueNo) -> Bytes {
    of_queue(region::GROUP_LIMITS, queue, &[b"g"])
}

/// Returns the key of the note with the recent starts of a quota, for the key of its token bucket.
pub(crate) fn starts_key(bucket: &[u8]) -> Bytes {
    let (queue, rest) = bucket.split_at(bucket.len().min(1 + size_of::<QueueNo>()));
    [&[region::QUEUE_NOTES], &queue[1..], b"r", &queue[..1], rest].concat().into()
}
