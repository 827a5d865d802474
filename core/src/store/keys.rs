//! The keys of all records, the same in every engine. The first byte is the region; numbers are big-endian,
//! so that they sort correctly.
//!
//! | key | value |
//! |---|---|
//! | `m` name | store-wide values: layout version, node id |
//! | `q` queue name | [`QueueRecord`](crate::queue::QueueRecord): its number, settings, reserved sequence numbers |
//! | `s` schedule name | a schedule |
//! | `n` `c`, schedule name | which nominal times were handled while the clock was wrong; may be missing |
//! | `r` queue, priority (highest first), seq | a ready job |
//! | `c` queue, priority (highest first), first seq | a [chunk](crate::job::Chunk): ready jobs that were enqueued together |
//! | `h` queue, priority (highest first), first seq | bitmap of the chunk's deleted jobs |
//! | `t` queue, run_at, seq | a scheduled or retrying job |
//! | `C` queue, run_at, first seq | a chunk of scheduled jobs that were enqueued together and are due at the same time |
//! | `H` queue, run_at, first seq | bitmap of that chunk's deleted jobs |
//! | `d` queue, seq | a dead job |
//! | `k` queue, until, seq | a finished job whose result is kept until then |
//! | `l` queue, id | lease record of one job: its worker and token |
//! | `o` queue, epoch, delivery | [lease record](crate::queue::LeaseBatch) of jobs that were delivered together; the next key has a bitmap of the ended leases |
//! | `a` token id | an [access token](crate::access::AccessTokenRecord), hashed |
//! | `u` number | an entry of the [audit log](crate::access::AuditRecord) |
//! | `i` queue, id | the [`JobPosition`] of the job; for an ended job, [how it ended and how long](JobPosition::ended) that is remembered |
//! | `0` `q` queue name, `00`, epoch, number | a [transfer](crate::transfer): jobs that the queue is still to take on |
//! | `0` `m` epoch, number | large messages that the transfers with this epoch and number refer to |
//! | `0` `p` queue, epoch, ticket, part | messages about ends of jobs that are still to be [published](crate::transfer::announce) |
//! | `1` queue, priority (highest first), group, seq | a ready job of a group |
//! | `2` queue, priority (highest first), group, first seq | a chunk of ready jobs of a group |
//! | `3` queue, priority (highest first), group, first seq | bitmap of that chunk's deleted jobs |
//! | `5` queue, `l`, group or pattern; `5` queue, `r`, group | the limits of groups, as JSON; what keeps a group from starting jobs, with its name |
//! | `5` queue, `k`, kind; `5` queue, `q`, kind | the limits of kinds, as JSON; when the bucket of a kind's rate is full again |
//! | `5` queue, `g` | the path in payloads that names the group |
//! | `4` queue, [unique key](crate::unique::UniqueKey), id | the [`JobPosition`] at which the job was enqueued that took the key last |
//! | `4` queue, id | the job whose unique key the request with this id has met, and until when that is remembered |
//! | `6` queue, `l`; `6` queue, `r` | the limits of a queue, as JSON; when the bucket of its rate is full again |
//! | `6` queue, `e` | which ends of its jobs a queue publishes, as JSON |
//! | `7` `x` exchange, `q` queue, `b` binding | what clients of AMQP have declared, as JSON |
//! | `:` | a schedule publishes messages, or has done so; empty |
//! | `e` queue, then as `c`, `C` or `2` | the ids of a chunk that contain their time; kept longer than the chunk, since these jobs have no index entries |
//!
//! Older programs ignore regions that they do not know, except those from `0` to `?`: a store with one of these
//! is only opened by programs that know it. So what a feature needs in order to be correct has such a region,
//! and everything else may be missing or stale.
//!
//! A job's record stays in place until the job changes its state or is deleted; a lease does not move it.
//! Ready and scheduled jobs are stored alone or in a chunk. Jobs in a chunk have no index entry if their id
//! contains the time (see [`JobId::is_timed`]).

mod groups;
pub mod region;

use bytes::{BufMut, Bytes, BytesMut};

use super::ended::ENDED_SEQS;
pub use super::ended::{End, Ended};
use crate::access::AccessTokenId;
use crate::id::{JobId, QueueName};
use crate::limits;
use crate::time::Timestamp;
use crate::wire::Token;
pub use groups::{
    GROUP_PART, GroupNo, cohort, group_by_key, group_limits_key, group_no, group_state_key, kind_limits_key,
    kind_rate_key,
};

#[doc(hidden)]
pub use crate::renamed::store_keys::*;

/// Number of a queue in keys, assigned when it is created.
pub type QueueNo = u32;

/// Where a job's record is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum JobPosition {
    /// In the ready region.
    Ready {
        /// Priority of the job.
        priority: i8,
        /// Order of arrival.
        seq: u64,
    },
    /// Among the ready jobs of groups.
    Grouped {
        /// Priority of the job.
        priority: i8,
        /// When the group began to have jobs; see [`cohort`].
        cohort: u32,
        /// The group.
        group: GroupNo,
        /// Order of arrival.
        seq: u64,
    },
    /// In the timer region.
    Timer {
        /// When it is due.
        run_at: Timestamp,
        /// Order of arrival among jobs due at the same time.
        seq: u64,
    },
    /// In the region of dead jobs.
    Dead {
        /// Order of death.
        seq: u64,
    },
    /// In the region of kept results.
    Kept {
        /// Until when it is kept.
        until: Timestamp,
        /// Distinguishes jobs with the same time.
        seq: u64,
    },
}

impl JobPosition {
    /// The index entry of an ended job without a record. It has the form of a position among the kept results
    /// where no job exists, so older versions find nothing there.
    #[must_use]
    pub fn ended(Ended { how, made, until }: Ended) -> JobPosition {
        JobPosition::Kept { until, seq: Ended::seq(how, made) }
    }

    /// Decodes such an entry; `None` for a real position.
    #[must_use]
    pub fn as_ended(self) -> Option<Ended> {
        let JobPosition::Kept { until, seq: seq @ ENDED_SEQS.. } = self else { return None };
        let mut all = End::ALL.into_iter().flat_map(|how| [(how, false), (how, true)]);
        let (how, made) = all.find(|(how, made)| Ended::seq(*how, *made) == seq)?;
        Some(Ended { how, made, until })
    }

    /// Region of the position.
    #[must_use]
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
    #[must_use]
    pub fn key(self, queue: QueueNo) -> Bytes {
        self.key_in(self.region(), queue)
    }

    fn key_in(self, region: u8, queue: QueueNo) -> Bytes {
        let mut key = BytesMut::with_capacity(5 + self.tail_bytes());
        key.put_u8(region);
        key.put_u32(queue);
        self.put_tail(&mut key);
        key.freeze()
    }

    /// The position as a value of the index: the region and the rest of the key.
    #[must_use]
    pub fn to_value(self) -> Bytes {
        let mut value = BytesMut::with_capacity(1 + self.tail_bytes());
        value.put_u8(self.region());
        self.put_tail(&mut value);
        value.freeze()
    }

    /// Exactly, since bytes with room behind them take another allocation.
    fn tail_bytes(self) -> usize {
        match self {
            JobPosition::Dead { .. } => 8,
            JobPosition::Ready { .. } => 9,
            JobPosition::Timer { .. } | JobPosition::Kept { .. } => 16,
            JobPosition::Grouped { .. } => 21,
        }
    }

    fn put_tail(self, out: &mut BytesMut) {
        match self {
            JobPosition::Ready { priority, seq } => {
                out.put_u8(flip(priority));
                out.put_u64(seq);
            }
            JobPosition::Grouped { priority, cohort, group, seq } => {
                out.put_u8(flip(priority));
                out.put_u32(cohort);
                out.put_u64(group);
                out.put_u64(seq);
            }
            JobPosition::Timer { run_at, seq } => {
                out.put_u64(run_at.0);
                out.put_u64(seq);
            }
            JobPosition::Dead { seq } => out.put_u64(seq),
            JobPosition::Kept { until, seq } => {
                out.put_u64(until.0);
                out.put_u64(seq);
            }
        }
    }

    /// Decodes a value of the index; `None` if it is invalid.
    #[must_use]
    pub fn from_value(value: &[u8]) -> Option<JobPosition> {
        let (region, tail) = value.split_first()?;
        JobPosition::from_tail(*region, tail)
    }

    /// Decodes the key of a job's record; `None` for other keys.
    #[must_use]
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

/// What all jobs of a chunk have in common, so that their positions are adjacent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChunkPosition {
    /// Ready, with this priority.
    Ready {
        /// Priority of the jobs.
        priority: i8,
    },
    /// Ready, of this group and with this priority.
    Grouped {
        /// Priority of the jobs.
        priority: i8,
        /// When the group began to have jobs; see [`cohort`].
        cohort: u32,
        /// The group.
        group: GroupNo,
    },
    /// Due at this time.
    Timer {
        /// When the jobs are due.
        run_at: Timestamp,
    },
}

impl ChunkPosition {
    /// Position of the job with this sequence number.
    #[must_use]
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

/// Size of the region, queue, priority and sequence number.
const READY_CHUNK_KEY_BYTES: usize = 1 + 4 + 1 + 8;
/// The same with a cohort and a group.
const GROUPED_CHUNK_KEY_BYTES: usize = READY_CHUNK_KEY_BYTES + 4 + 8;

/// Identifies a chunk within its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkKey {
    /// What its jobs have in common.
    pub row: ChunkPosition,
    /// Sequence number of its first job; the others follow without gaps.
    pub first: u64,
}

impl ChunkKey {
    /// The chunk that starts with the job at this position; `None` for positions that are never in a chunk.
    #[must_use]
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
    #[must_use]
    pub fn key(self, queue: QueueNo) -> Bytes {
        self.in_region([region::CHUNK, region::GROUPED_CHUNK, region::TIMER_CHUNK], queue)
    }

    /// Key of the bitmap of deleted jobs.
    #[must_use]
    pub fn deleted_key(self, queue: QueueNo) -> Bytes {
        self.in_region([region::HOLES, region::GROUPED_HOLES, region::TIMER_HOLES], queue)
    }

    /// Key of the jobs' ids.
    #[must_use]
    pub fn ids_key(self, queue: QueueNo) -> Bytes {
        self.in_region([region::IDS; 3], queue)
    }

    /// Position of the job with this index.
    #[must_use]
    pub fn place(self, index: usize) -> JobPosition {
        self.row.place(self.first.saturating_add(index as u64))
    }

    /// Builds a key in the region for ready jobs, for those of groups or for scheduled ones.
    fn in_region(self, [ready, grouped, timer]: [u8; 3], queue: QueueNo) -> Bytes {
        let region = match self.row {
            ChunkPosition::Ready { .. } => ready,
            ChunkPosition::Grouped { .. } => grouped,
            ChunkPosition::Timer { .. } => timer,
        };
        self.place(0).key_in(region, queue)
    }

    /// Decodes the key of a chunk, its bitmap or its ids; `None` for other keys.
    #[must_use]
    pub fn from_key(key: &[u8]) -> Option<(QueueNo, ChunkKey)> {
        let jobs = match *key.first()? {
            region::CHUNK | region::HOLES => region::READY,
            region::GROUPED_CHUNK | region::GROUPED_HOLES => region::GROUPED,
            region::TIMER_CHUNK | region::TIMER_HOLES => region::TIMER,
            // The keys of the three have different lengths.
            region::IDS if key.len() == READY_CHUNK_KEY_BYTES => region::READY,
            region::IDS if key.len() == GROUPED_CHUNK_KEY_BYTES => region::GROUPED,
            region::IDS => region::TIMER,
            _ => return None,
        };
        let queue = QueueNo::from_be_bytes(key.get(1..5)?.try_into().ok()?);
        Some((queue, ChunkKey::beginning_at(JobPosition::from_tail(jobs, &key[5..])?)?))
    }
}

/// Whether versions that only know formats up to 2 ignore this key. Such keys sort before all others.
#[must_use]
pub fn is_of_format_3(key: &[u8]) -> bool {
    key.first().is_some_and(|region| matches!(region, b'0'..=b'Z'))
}

/// Key of a batch of leases, identified by the token of its first job.
#[must_use]
pub fn lease_batch_key(queue: QueueNo, first: Token) -> Bytes {
    by_token(queue, first, &[])
}

/// Key of the bitmap of ended leases; it follows directly after that of the batch.
#[must_use]
pub fn ended_key(queue: QueueNo, first: Token) -> Bytes {
    by_token(queue, first, &[1])
}

fn by_token(queue: QueueNo, token: Token, end: &[u8]) -> Bytes {
    of_queue(region::LEASE_BATCH, queue, &[&token.epoch.to_be_bytes(), &token.delivery.to_be_bytes(), end])
}

/// Decodes a key of that region, and whether it is that of the bitmap; `None` for other keys.
#[must_use]
pub fn lease_batch_of(key: &[u8]) -> Option<(Token, bool)> {
    let number = |from: usize| Some(u64::from_be_bytes(key.get(from..from + 8)?.try_into().ok()?));
    let ended = match key.get(21..)? {
        [] => false,
        [1] => true,
        _ => return None,
    };
    (key[0] == region::LEASE_BATCH).then_some((Token { epoch: number(5)?, delivery: number(13)? }, ended))
}

/// The range of chunks that may contain jobs of a key range; `None` if that region has no chunks.
#[must_use]
pub fn chunk_range(from: &[u8], to: &[u8]) -> Option<(Bytes, Bytes)> {
    // Region, queue, and what the jobs of a chunk have in common.
    let (chunks, row_bytes) = match *from.first()? {
        region::READY => (region::CHUNK, 1 + 4 + 1),
        region::GROUPED => (region::GROUPED_CHUNK, 1 + 4 + 1 + 4 + 8),
        region::TIMER => (region::TIMER_CHUNK, 1 + 4 + 8),
        _ => return None,
    };
    let mut first = from.to_vec();
    let mut end = to.to_vec();
    first[0] = chunks;
    end[0] = if end.len() == 1 { chunks + 1 } else { chunks };
    if let Some(seq) = first.get(row_bytes..row_bytes + 8).and_then(|seq| <[u8; 8]>::try_from(seq).ok()) {
        // A chunk that starts before the range may extend into it.
        let earliest = u64::from_be_bytes(seq).saturating_sub(limits::CHUNK_JOBS_MAX as u64 - 1);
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

/// Key of a queue's record.
#[must_use]
pub fn queue_key(name: &QueueName) -> Bytes {
    named(region::QUEUE, name.as_str())
}

/// Key of a schedule.
#[must_use]
pub fn schedule_key(name: &str) -> Bytes {
    named(region::SCHEDULE, name)
}

/// Key of the nominal times that a schedule handled while the clock was wrong.
#[must_use]
pub fn schedule_clock_key(name: &str) -> Bytes {
    [&[region::SCHEDULE_NOTES, b'c'][..], name.as_bytes()].concat().into()
}

/// Key of a store-wide value.
#[must_use]
pub fn meta_key(name: &str) -> Bytes {
    named(region::META, name)
}

/// Key of an access token.
#[must_use]
pub fn token_key(id: AccessTokenId) -> Bytes {
    [&[region::TOKEN][..], &id.0.to_be_bytes()].concat().into()
}

/// Key of an entry of the audit log.
#[must_use]
pub fn audit_key(seq: u64) -> Bytes {
    [&[region::AUDIT][..], &seq.to_be_bytes()].concat().into()
}

/// The number in a key of the audit log; `None` for other keys.
#[must_use]
pub fn audit_seq(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(&[region::AUDIT])?;
    number.try_into().ok().map(u64::from_be_bytes)
}

fn named(region: u8, name: &str) -> Bytes {
    [&[region][..], name.as_bytes()].concat().into()
}

/// Key of the lease record of a job.
#[must_use]
pub fn lease_key(queue: QueueNo, id: &JobId) -> Bytes {
    of_queue(region::LEASE, queue, &[&id.0])
}

/// Key of the limits of a queue.
#[must_use]
pub fn limits_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"l"])
}

/// Key of the state of a queue's rate. It comes after that of the limits.
#[must_use]
pub fn rate_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"r"])
}

/// Key of the ends of jobs that a queue publishes.
#[must_use]
pub fn events_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"e"])
}

/// Key of the index entry of a job.
#[must_use]
pub fn index_key(queue: QueueNo, id: &JobId) -> Bytes {
    of_queue(region::INDEX, queue, &[&id.0])
}

/// Key in a queue's part of a region.
pub(crate) fn of_queue(region: u8, queue: QueueNo, parts: &[&[u8]]) -> Bytes {
    let mut key = Vec::with_capacity(5 + parts.iter().map(|part| part.len()).sum::<usize>());
    key.push(region);
    key.extend_from_slice(&queue.to_be_bytes());
    parts.iter().for_each(|part| key.extend_from_slice(part));
    key.into()
}

/// Start and end (exclusive) of a region.
#[must_use]
pub fn region_range(region: u8) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(&[region]), Bytes::copy_from_slice(&[region + 1]))
}

/// Start and end (exclusive) of a queue's part of a region.
#[must_use]
pub fn queue_range(region: u8, queue: QueueNo) -> (Bytes, Bytes) {
    let bound = |queue: QueueNo| of_queue(region, queue, &[]);
    let end = queue.checked_add(1).map_or_else(|| region_range(region).1, bound);
    (bound(queue), end)
}

/// Start and end (exclusive) of a priority in a queue's ready jobs, from sequence number `seq`.
#[must_use]
pub fn level_range(queue: QueueNo, priority: i8, seq: u64) -> (Bytes, Bytes) {
    let from = JobPosition::Ready { priority, seq }.key(queue);
    let to = match priority.checked_sub(1) {
        Some(lower) => JobPosition::Ready { priority: lower, seq: 0 }.key(queue),
        None => queue_range(region::READY, queue).1,
    };
    (from, to)
}

/// The id in the key of a lease or index entry; `None` for other keys.
#[must_use]
pub fn id_of(key: &[u8]) -> Option<JobId> {
    Some(JobId(key.get(5..)?.try_into().ok()?))
}

#[cfg(test)]
#[path = "keys_test.rs"]
mod tests;
