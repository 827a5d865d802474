//! Defines the keys of all records, which are the same in every engine. The first byte of a key is its
//! region. Numbers are big-endian, so that they sort correctly.
//!
//! | key | value |
//! |---|---|
//! | `m` name | store-wide values: layout version, node id |
//! | `q` queue name | [`QueueRecord`](crate::queue::QueueRecord): its number, settings, reserved sequence
//! numbers |
//! | `s` schedule name | a schedule |
//! | `n` `c`, schedule name | which scheduled times were handled while the clock was wrong; may be missing |
//! | `r` queue, priority (highest first), seq | a ready job |
//! | `c` queue, priority (highest first), first seq | a [chunk](crate::job::Chunk): ready jobs that were
//! enqueued together |
//! | `h` queue, priority (highest first), first seq | bitmap of the chunk's deleted jobs |
//! | `t` queue, run_at, seq | a scheduled or retrying job |
//! | `C` queue, run_at, first seq | a chunk of scheduled jobs that were enqueued together and are due at the
//! same time |
//! | `H` queue, run_at, first seq | bitmap of that chunk's deleted jobs |
//! | `d` queue, seq | a dead job |
//! | `k` queue, until, seq | a finished job whose result is kept until then |
//! | `k` queue, a reserved time for the state, seq | a finished job in the queue's
//! [history](JobPosition::as_history) |
//! | `l` queue, id | lease record of one job: its worker and token |
//! | `o` queue, epoch, delivery | [lease record](crate::queue::LeaseBatch) of jobs that were delivered
//! together; the next key has a bitmap of the ended leases |
//! | `a` token id | an [access token](crate::access::AccessTokenRecord), hashed |
//! | `u` number | an entry of the [audit log](crate::access::AuditRecord) |
//! | `v` tier, start of the interval | a [row](crate::series::Row) of the history of the queues; may be
//! missing |
//! | `i` queue, id | the [`JobPosition`] of the job; for an ended job, [its final state and when this entry
//! expires](JobPosition::ended) |
//! | `0` `q` queue name, `00`, epoch, number | a [transfer](crate::transfer): jobs that the queue has yet to
//! enqueue |
//! | `0` `m` epoch, number | large messages that the transfers with this epoch and number refer to |
//! | `0` `p` queue, epoch, ticket, part | job events that have yet to be
//! [published](crate::transfer::announce) |
//! | `1` queue, priority (highest first), [`cohort`], group, seq | a ready job of a group |
//! | `2` queue, priority (highest first), cohort, group, first seq | a chunk of ready jobs of a group |
//! | `3` queue, priority (highest first), cohort, group, first seq | bitmap of that chunk's deleted jobs |
//! | `5` queue, `l`, group or pattern; `5` queue, `r`, group | the limits of groups, as JSON; a group's name
//! and the state that currently holds back its jobs |
//! | `5` queue, `k`, kind; `5` queue, `q`, kind | the limits of a job kind, as JSON; the time at which the
//! token bucket of its rate limit is full again |
//! | `5` queue, `g` | the payload path from which jobs get their group |
//! | `4` queue, [unique key](crate::unique::UniqueKey), id | the [`JobPosition`] at which the latest holder
//! of the key was enqueued |
//! | `4` queue, id | for a new job with this id whose unique key was already held: the job that held the key,
//! and when this entry expires |
//! | `6` queue, `l`; `6` queue, `r` | the limits of a queue, as JSON; the time at which the token bucket of
//! its rate limit is full again |
//! | `6` queue, `e` | which job events a queue publishes, as JSON |
//! | `6` queue, `n` | the length limits of a queue, as JSON |
//! | `6` queue, `h` | the [retention](crate::requests::Retention) of a queue, as JSON |
//! | `j` queue, id | the index entry and the kind of an ended job that had an idempotency key |
//! | `j` queue, page, index; `j` queue, page | finished jobs in the [archive](crate::queue::Archive); bitmap
//! of the page's deleted jobs |
//! | `p` queue, `s` | empty; marks that the size limit of the retention includes steps |
//! | `7` `x` exchange, `q` queue, `b` binding | declared exchanges, queues and bindings, as JSON |
//! | `:`, `;`, `>` | empty; markers that versions up to 0.1.4 have written, and that nothing reads |
//! | `?` name | empty; marks that the store has used a [feature](super::features) |
//! | `e` queue, then the same fields as a `c`, `C` or `2` key | the time-based ids of a chunk's jobs; kept
//! longer than the chunk, since these jobs have no index entries |
//!
//! Older versions ignore regions that they do not know, except the *guarded* regions from `0` to `?`. A
//! version refuses to open a store that contains a guarded region it does not know. All sixteen are taken, so
//! a new feature whose data is needed for correctness stores its name in `?`.
//!
//! A job's record keeps its key until the job changes its state or is deleted; leasing the job does not move
//! it. Ready and scheduled jobs are stored alone or in a chunk. Jobs in a chunk have no index entry if their
//! id contains their enqueue time (see [`JobId::is_timed`]).

mod archive;
mod groups;
mod history;
mod positions;
pub mod region;
mod short;

use bytes::Bytes;

use self::short::ShortBytes;

pub use super::ended::{End, Ended};
use super::token::Token;
use crate::access::AccessTokenId;
use crate::id::{JobId, QueueName};
pub(crate) use archive::ArchiveKey;
pub(crate) use archive::archive_range;
pub use archive::{ArchivePosition, PAGES_END, PageNo};
pub(crate) use groups::GROUP_PART;
pub(crate) use groups::starts_key;
pub use groups::{
    GroupNo, cohort, group_by_key, group_limits_key, group_no, group_state_key, kind_limits_key,
    kind_rate_key,
};
pub use history::kept_range;
pub(crate) use history::{counts_steps_key, declared_settings_key, retention_key};
pub use positions::{ChunkKey, ChunkPosition, JobPosition};
pub(crate) use positions::{chunk_range, level_range};

/// The numeric id that identifies a queue in keys. It is assigned when the queue is created.
pub type QueueNo = u32;

/// Whether this key was introduced with format 3, so that versions which only know formats up to 2 ignore it.
/// Such keys sort before all others.
pub fn is_of_format_3(key: &[u8]) -> bool {
    key.first().is_some_and(|region| matches!(region, b'0'..=b'Z'))
}

/// Returns the key of the lease record for jobs that were delivered together. The record is identified by the
/// token of its first job.
pub fn lease_batch_key(queue: QueueNo, first: Token) -> Bytes {
    by_token(queue, first, &[])
}

/// Returns the key of the bitmap that marks which leases of a batch have ended. It sorts directly after the
/// batch's own key.
pub fn ended_key(queue: QueueNo, first: Token) -> Bytes {
    by_token(queue, first, &[1])
}

fn by_token(queue: QueueNo, token: Token, end: &[u8]) -> Bytes {
    of_queue(region::LEASE_BATCH, queue, &[&token.epoch.to_be_bytes(), &token.delivery.to_be_bytes(), end])
}

/// Decodes the key of a lease batch or of its bitmap of ended leases. Returns the token of the batch's first
/// job, and `true` for a bitmap key. Returns `None` for other keys.
pub fn lease_batch_of(key: &[u8]) -> Option<(Token, bool)> {
    let number = |from: usize| Some(u64::from_be_bytes(key.get(from..from + 8)?.try_into().ok()?));
    let ended = match key.get(21..)? {
        [] => false,
        [1] => true,
        _ => return None,
    };
    (key[0] == region::LEASE_BATCH).then_some((Token { epoch: number(5)?, delivery: number(13)? }, ended))
}

/// Key of a queue's record.
pub fn queue_key(name: &QueueName) -> Bytes {
    named(region::QUEUE, name.as_str())
}

/// Key of a schedule.
pub fn schedule_key(name: &str) -> Bytes {
    named(region::SCHEDULE, name)
}

/// Returns the key of a schedule's handled periods, which prevent double firings after a clock correction.
pub fn schedule_clock_key(name: &str) -> Bytes {
    [&[region::SCHEDULE_NOTES, b'c'][..], name.as_bytes()].concat().into()
}

/// Returns the key of the note that says where a schedule's list of firings ends.
pub fn firing_note_key(name: &str) -> Bytes {
    [&[region::SCHEDULE_NOTES, b'f'][..], name.as_bytes()].concat().into()
}

/// Returns the key of a line in a schedule's list of firings. Names contain no zero byte.
pub fn firing_key(name: &str, slot: u8) -> Bytes {
    [&[region::FIRINGS][..], name.as_bytes(), &[0, slot]].concat().into()
}

/// Returns the key of a run of a schedule. No name of a schedule is empty, so it is no [`firing_key`].
pub fn run_key(name: &str, slot: u8) -> Bytes {
    firing_key(&format!("\0{name}"), slot)
}

/// Returns the range of the runs of one schedule, or of all.
pub fn run_range(name: Option<&str>) -> (Bytes, Bytes) {
    let key = |slot| name.map_or_else(|| firing_key("", slot), |name| run_key(name, slot));
    (key(0), key(u8::MAX))
}

/// Key of a store-wide value.
pub fn meta_key(name: &str) -> Bytes {
    named(region::META, name)
}

/// Key of an access token.
pub fn token_key(id: AccessTokenId) -> Bytes {
    [&[region::TOKEN][..], &id.0.to_be_bytes()].concat().into()
}

/// Key of an entry of the audit log.
pub fn audit_key(seq: u64) -> Bytes {
    [&[region::AUDIT][..], &seq.to_be_bytes()].concat().into()
}

/// The number in a key of the audit log; `None` for other keys.
pub fn audit_seq(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(&[region::AUDIT])?;
    number.try_into().ok().map(u64::from_be_bytes)
}

fn named(region: u8, name: &str) -> Bytes {
    [&[region][..], name.as_bytes()].concat().into()
}

/// Key of the lease record of a job.
pub fn lease_key(queue: QueueNo, id: &JobId) -> Bytes {
    of_queue(region::LEASE, queue, &[&id.0])
}

/// Key of the limits of a queue.
pub fn limits_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"l"])
}

/// Returns the key of a queue's rate limiter state. It sorts after the key of the queue's limits.
pub fn rate_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"r"])
}

/// Returns the key of the setting that says which job events a queue publishes.
pub(crate) fn events_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"e"])
}

/// Returns the key of a queue's failure hooks.
pub fn hooks_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"f"])
}

/// Returns the key of a queue's length limits.
pub fn length_limits_key(queue: QueueNo) -> Bytes {
    of_queue(region::LIMITS, queue, &[b"n"])
}

/// Key of the index entry of a job.
pub fn index_key(queue: QueueNo, id: &JobId) -> Bytes {
    of_queue(region::INDEX, queue, &[&id.0])
}

/// Key of the kind of an ended job.
pub(crate) fn ended_kind_key(queue: QueueNo, id: &JobId) -> Bytes {
    of_queue(region::ENDED_KINDS, queue, &[&id.0])
}

/// Builds a key from a prefix byte (`region`), a queue number and further parts.
#[inline]
pub(crate) fn of_queue(region: u8, queue: QueueNo, parts: &[&[u8]]) -> Bytes {
    let [a, b, c, d] = queue.to_be_bytes();
    let prefix = [region, a, b, c, d];
    if prefix.len() + parts.iter().map(|part| part.len()).sum::<usize>() > ShortBytes::CAPACITY {
        return [&prefix, &parts.concat()[..]].concat().into();
    }
    let mut key = ShortBytes::default();
    key.put(&prefix);
    parts.iter().for_each(|part| key.put(part));
    key.freeze()
}

/// Returns the start and exclusive end of the keys whose first byte is `region`.
pub fn region_range(region: u8) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(&[region]), Bytes::copy_from_slice(&[region + 1]))
}

/// Returns the start and exclusive end of the keys of a queue whose first byte is `region`.
pub fn queue_range(region: u8, queue: QueueNo) -> (Bytes, Bytes) {
    let bound = |queue: QueueNo| of_queue(region, queue, &[]);
    let end = queue.checked_add(1).map_or_else(|| region_range(region).1, bound);
    (bound(queue), end)
}

/// The id in the key of a lease or index entry; `None` for other keys.
pub fn id_of(key: &[u8]) -> Option<JobId> {
    Some(JobId(key.get(5..)?.try_into().ok()?))
}

#[cfg(test)]
#[path = "keys_test.rs"]
mod tests;
