//! Defines the keys of jobs and of chunks. They sort in the order in which the jobs are delivered.

use bytes::Bytes;

#[cfg(doc)]
use super::cohort;
use super::short::ShortBytes;
use super::{End, Ended, GroupNo, QueueNo, queue_range, region};
use crate::limits;
use crate::store::ended::ENDED_SEQS;
use crate::time::Timestamp;

/// Where a job's record is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum JobPosition {
    /// The job is stored with the ready jobs.
    Ready {
        /// Priority of the job.
        priority: i8,
        /// Order of arrival.
        seq: u64,
    },
    /// The job is stored with the ready jobs of its group.
    Grouped {
        /// Priority of the job.
        priority: i8,
        /// The group's [`cohort`], a coarse creation time that keeps the keys of new groups together.
        cohort: u32,
        /// The group.
        group: GroupNo,
        /// Order of arrival.
        seq: u64,
    },
    /// The job is stored with the scheduled and retrying jobs.
    Timer {
        /// When the job is due.
        run_at: Timestamp,
        /// Order of arrival among jobs due at the same time.
        seq: u64,
    },
    /// The job is stored with the dead jobs.
    Dead {
        /// The order in which the jobs became dead.
        seq: u64,
    },
    /// The job is stored with the finished jobs whose results are retained.
    Kept {
        /// The time until which the job is kept.
        until: Timestamp,
        /// Distinguishes jobs with the same time.
        seq: u64,
    },
}

impl JobPosition {
    /// Encodes the index entry for an ended job whose data has been deleted. The entry has the form of a
    /// [`JobPosition::Kept`] with a sequence number that no job can have, so older versions simply find no
    /// job there.
    pub fn ended(Ended { how, made, until }: Ended) -> JobPosition {
        JobPosition::Kept { until, seq: Ended::seq(how, made) }
    }

    /// Decodes an entry made by [`JobPosition::ended`]. Returns `None` for the position of a stored job.
    pub fn as_ended(self) -> Option<Ended> {
        let JobPosition::Kept { until, seq: seq @ ENDED_SEQS.. } = self else { return None };
        let mut all = End::ALL.into_iter().flat_map(|how| [(how, false), (how, true)]);
        let (how, made) = all.find(|(how, made)| Ended::seq(*how, *made) == seq)?;
        Some(Ended { how, made, until })
    }

    /// Returns the key region (the first byte of the key) for this position.
    pub fn region(self) -> u8 {
        match self {
            JobPosition::Ready { .. } => region::READY,
            JobPosition::Grouped { .. } => region::GROUPED,
            JobPosition::Timer { .. } => region::TIMER,
            JobPosition::Dead { .. } => region::DEAD,
            JobPosition::Kept { .. } => region::KEPT,
        }
    }

    /// Key of the job's record.
    pub fn key(self, queue: QueueNo) -> Bytes {
        self.key_in(self.region(), queue)
    }

    fn key_in(self, region: u8, queue: QueueNo) -> Bytes {
        let mut key = ShortBytes::default();
        key.put(&[region]);
        key.put(&queue.to_be_bytes());
        self.put_tail(&mut key);
        key.freeze()
    }

    /// Encodes the position as an index value, which is the key without the queue number.
    pub fn to_value(self) -> Bytes {
        let mut value = ShortBytes::default();
        value.put(&[self.region()]);
        self.put_tail(&mut value);
        value.freeze()
    }

    fn put_tail(self, out: &mut ShortBytes) {
        match self {
            JobPosition::Ready { priority, seq } => {
                out.put(&[flip(priority)]);
                out.put(&seq.to_be_bytes());
            }
            JobPosition::Grouped { priority, cohort, group, seq } => {
                out.put(&[flip(priority)]);
                out.put(&cohort.to_be_bytes());
                out.put(&group.to_be_bytes());
                out.put(&seq.to_be_bytes());
            }
            JobPosition::Timer { run_at, seq } => {
                out.put(&run_at.0.to_be_bytes());
                out.put(&seq.to_be_bytes());
            }
            JobPosition::Dead { seq } => out.put(&seq.to_be_bytes()),
            JobPosition::Kept { until, seq } => {
                out.put(&until.0.to_be_bytes());
                out.put(&seq.to_be_bytes());
            }
        }
    }

    /// Decodes a value of the index; `None` if it is invalid.
    pub fn from_value(value: &[u8]) -> Option<JobPosition> {
        let (region, tail) = value.split_first()?;
        JobPosition::from_tail(*region, tail)
    }

    /// Decodes the key of a job's record; `None` for other keys.
    pub fn from_key(key: &[u8]) -> Option<(QueueNo, JobPosition)> {
        let (region, rest) = key.split_first()?;
        let queue = QueueNo::from_be_bytes(rest.get(..4)?.try_into().ok()?);
        Some((queue, JobPosition::from_tail(*region, &rest[4..])?))
    }

    fn from_tail(region: u8, tail: &[u8]) -> Option<JobPosition> {
        let number = |from: usize| Some(u64::from_be_bytes(tail.get(from..from + 8)?.try_into().ok()?));
        match (region, tail.len()) {
            (region::READY, 9) => Some(JobPosition::Ready { priority: unflip(tail[0]), seq: number(1)? }),
            (region::GROUPED, 21) => {
                let cohort = u32::from_be_bytes(tail[1..5].try_into().ok()?);
                let priority = unflip(tail[0]);
                Some(JobPosition::Grouped { priority, cohort, group: number(5)?, seq: number(13)? })
            }
            (region::TIMER, 16) => {
                Some(JobPosition::Timer { run_at: Timestamp(number(0)?), seq: number(8)? })
            }
            (region::DEAD, 8) => Some(JobPosition::Dead { seq: number(0)? }),
            (region::KEPT, 16) => Some(JobPosition::Kept { until: Timestamp(number(0)?), seq: number(8)? }),
            _ => None,
        }
    }
}

/// The key prefix that all jobs of a chunk share: their position without the sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChunkPosition {
    /// Ready jobs with this priority.
    Ready {
        /// Priority of the jobs.
        priority: i8,
    },
    /// Ready jobs of this group with this priority.
    Grouped {
        /// Priority of the jobs.
        priority: i8,
        /// The group's [`cohort`], a coarse creation time that keeps the keys of new groups together.
        cohort: u32,
        /// The group.
        group: GroupNo,
    },
    /// Scheduled jobs that are due at this time.
    Timer {
        /// When the jobs are due.
        run_at: Timestamp,
    },
}

impl ChunkPosition {
    /// Returns where the job with this sequence number is stored.
    pub fn place(self, seq: u64) -> JobPosition {
        match self {
            ChunkPosition::Ready { priority } => JobPosition::Ready { priority, seq },
            ChunkPosition::Grouped { priority, cohort, group } => {
                JobPosition::Grouped { priority, cohort, group, seq }
            }
            ChunkPosition::Timer { run_at } => JobPosition::Timer { run_at, seq },
        }
    }
}

/// The key length for a chunk of ready jobs: region, queue, priority and sequence number.
const READY_CHUNK_KEY_BYTES: usize = 1 + 4 + 1 + 8;
/// The key length for a chunk of jobs that belong to a group. Such a key also contains the group's [`cohort`]
/// and number.
const GROUPED_CHUNK_KEY_BYTES: usize = READY_CHUNK_KEY_BYTES + 4 + 8;

/// Identifies a chunk within its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkKey {
    /// The key prefix that all jobs of the chunk share.
    pub row: ChunkPosition,
    /// The sequence number of the chunk's first job. The other jobs follow without gaps.
    pub first: u64,
}

impl ChunkKey {
    /// The chunk that starts with the job at this position; `None` for positions that are never in a chunk.
    pub fn beginning_at(place: JobPosition) -> Option<ChunkKey> {
        match place {
            JobPosition::Ready { priority, seq } => {
                Some(ChunkKey { row: ChunkPosition::Ready { priority }, first: seq })
            }
            JobPosition::Grouped { priority, cohort, group, seq } => {
                Some(ChunkKey { row: ChunkPosition::Grouped { priority, cohort, group }, first: seq })
            }
            JobPosition::Timer { run_at, seq } => {
                Some(ChunkKey { row: ChunkPosition::Timer { run_at }, first: seq })
            }
            JobPosition::Dead { .. } | JobPosition::Kept { .. } => None,
        }
    }

    /// Key of the chunk.
    pub fn key(self, queue: QueueNo) -> Bytes {
        self.in_region([region::CHUNK, region::GROUPED_CHUNK, region::TIMER_CHUNK], queue)
    }

    /// Key of the bitmap of deleted jobs.
    pub fn deleted_key(self, queue: QueueNo) -> Bytes {
        self.in_region([region::HOLES, region::GROUPED_HOLES, region::TIMER_HOLES], queue)
    }

    /// Key of the jobs' ids.
    pub fn ids_key(self, queue: QueueNo) -> Bytes {
        self.in_region([region::IDS; 3], queue)
    }

    /// Returns where the chunk's job with this index is stored.
    pub fn place(self, index: usize) -> JobPosition {
        self.row.place(self.first.saturating_add(index as u64))
    }

    /// Builds the chunk's key. Its first byte is one of the three given, depending on whether the jobs are
    /// ready, grouped or scheduled.
    fn in_region(self, [ready, grouped, timer]: [u8; 3], queue: QueueNo) -> Bytes {
        let region = match self.row {
            ChunkPosition::Ready { .. } => ready,
            ChunkPosition::Grouped { .. } => grouped,
            ChunkPosition::Timer { .. } => timer,
        };
        self.place(0).key_in(region, queue)
    }

    /// Decodes the key of a chunk, its bitmap or its ids; `None` for other keys.
    pub fn from_key(key: &[u8]) -> Option<(QueueNo, ChunkKey)> {
        let jobs = match *key.first()? {
            region::CHUNK | region::HOLES => region::READY,
            region::GROUPED_CHUNK | region::GROUPED_HOLES => region::GROUPED,
            region::TIMER_CHUNK | region::TIMER_HOLES => region::TIMER,
            // The id lists of ready, grouped and scheduled chunks all have the same key prefix, so
            // distinguish them by key length.
            region::IDS if key.len() == READY_CHUNK_KEY_BYTES => region::READY,
            region::IDS if key.len() == GROUPED_CHUNK_KEY_BYTES => region::GROUPED,
            region::IDS => region::TIMER,
            _ => return None,
        };
        let queue = QueueNo::from_be_bytes(key.get(1..5)?.try_into().ok()?);
        Some((queue, ChunkKey::beginning_at(JobPosition::from_tail(jobs, &key[5..])?)?))
    }
}

/// Returns the key range of the chunks that may contain jobs with keys from `from` to `to`. Returns `None` if
/// jobs with such keys are never stored in chunks.
pub(crate) fn chunk_range(from: &[u8], to: &[u8]) -> Option<(Bytes, Bytes)> {
    // `row_bytes` is the length of the key prefix that all jobs of a chunk share.
    let (chunks, row_bytes, jobs_max) = match *from.first()? {
        region::READY => (region::CHUNK, 1 + 4 + 1, limits::CHUNK_JOBS_MAX),
        region::GROUPED => (region::GROUPED_CHUNK, 1 + 4 + 1 + 4 + 8, limits::GROUP_CHUNK_JOBS_MAX),
        region::TIMER => (region::TIMER_CHUNK, 1 + 4 + 8, limits::CHUNK_JOBS_MAX),
        _ => return None,
    };
    let mut first = from.to_vec();
    let mut end = to.to_vec();
    first[0] = chunks;
    end[0] = if end.len() == 1 { chunks + 1 } else { chunks };
    if let Some(seq) = first.get(row_bytes..row_bytes + 8).and_then(|seq| <[u8; 8]>::try_from(seq).ok()) {
        // A chunk that starts before the range may extend into it.
        let earliest = u64::from_be_bytes(seq).saturating_sub(jobs_max as u64 - 1);
        first.truncate(row_bytes);
        first.extend_from_slice(&earliest.to_be_bytes());
    }
    Some((first.into(), end.into()))
}

/// Maps priorities so that the highest sorts first.
fn flip(priority: i8) -> u8 {
    (127_i16 - i16::from(priority)) as u8
}

fn unflip(byte: u8) -> i8 {
    (127_i16 - i16::from(byte)) as i8
}

/// Returns the start and exclusive end of the keys of a queue's ready jobs with this priority, beginning at
/// sequence number `seq`.
pub(crate) fn level_range(queue: QueueNo, priority: i8, seq: u64) -> (Bytes, Bytes) {
    let from = JobPosition::Ready { priority, seq }.key(queue);
    let to = match priority.checked_sub(1) {
        Some(lower) => JobPosition::Ready { priority: lower, seq: 0 }.key(queue),
        None => queue_range(region::READY, queue).1,
    };
    (from, to)
}
