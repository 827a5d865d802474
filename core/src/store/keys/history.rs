//! Defines the positions of the ended jobs that a queue's retention applies to, and the key of that setting.
//!
//! These jobs are sorted by state and then in the order in which they ended. The retention time is not part
//! of the key, so a change of the retention rewrites no record.

use bytes::Bytes;

use super::{JobPosition, QueueNo, of_queue, region};
use crate::job::JobState;
use crate::time::Timestamp;

/// The reserved values of `until` in a [`JobPosition::Kept`] that mean "as long as the queue's retention for
/// this state". They are later than any real time.
const SUCCEEDED: Timestamp = Timestamp(1 << 62);
const CANCELLED: Timestamp = Timestamp(SUCCEEDED.0 + 1);
const EXPIRED: Timestamp = Timestamp(SUCCEEDED.0 + 2);

impl JobPosition {
    /// Returns the position in the queue's history of a job that has ended in the final state `state`.
    pub(crate) fn in_history(state: JobState, seq: u64) -> JobPosition {
        match state {
            JobState::Dead => JobPosition::Dead { seq },
            JobState::Cancelled => JobPosition::Kept { until: CANCELLED, seq },
            JobState::Expired => JobPosition::Kept { until: EXPIRED, seq },
            _ => JobPosition::Kept { until: SUCCEEDED, seq },
        }
    }

    /// Returns the state and sequence number of a job in the queue's history, which consists of the dead jobs
    /// and the finished jobs that are stored because of the queue's retention. Returns `None` for other
    /// positions.
    pub fn as_history(self) -> Option<(JobState, u64)> {
        match self {
            JobPosition::Dead { seq } => Some((JobState::Dead, seq)),
            JobPosition::Kept { until: SUCCEEDED, seq } => Some((JobState::Succeeded, seq)),
            JobPosition::Kept { until: CANCELLED, seq } => Some((JobState::Cancelled, seq)),
            JobPosition::Kept { until: EXPIRED, seq } => Some((JobState::Expired, seq)),
            _ => None,
        }
    }
}

/// Returns the start and exclusive end of the keys of the finished jobs that are stored until a time of their
/// own.
pub fn kept_range(queue: QueueNo) -> (Bytes, Bytes) {
    (of_queue(region::KEPT, queue, &[]), JobPosition::Kept { until: SUCCEEDED, seq: 0 }.key(queue))
}

/// Key of the note that the size limit of a queue's retention includes steps.
pub(crate) fn counts_steps_key(queue: QueueNo) -> Bytes {
    of_queue(region::QUEUE_NOTES, queue, &[b"s"])
}

/// Key of the settings that an application has declared for a queue.
pub(crate) fn declared_settings_key(queue: QueueNo) -> Bytes {
    of_queue(region::QUEUE_NOTES, queue, &[b"d"])
}

/// Key of the retention of a queue.
pub(crate) fn retention_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"h"])
}
