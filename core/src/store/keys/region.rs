//! Defines the regions of the store. A region consists of all keys with the same first byte. The regions `0`
//! to `?` are *guarded*: a version that does not know such a region refuses to open a store that contains it.

/// Store-wide values.
pub const META: u8 = b'm';
/// Queue records.
pub const QUEUE: u8 = b'q';
/// Additional data of queues, which older versions ignore. It is deleted with a queue.
pub(crate) const QUEUE_NOTES: u8 = b'p';
/// Schedules.
pub const SCHEDULE: u8 = b's';
/// Additional data of schedules, which older versions ignore.
pub const SCHEDULE_NOTES: u8 = b'n';
/// The lists of the firings of schedules. Older versions ignore this region.
pub(crate) const FIRINGS: u8 = b'y';
/// Ready jobs.
pub const READY: u8 = b'r';
/// Chunks of ready jobs.
pub const CHUNK: u8 = b'c';
/// Bitmaps of deleted jobs in chunks of ready jobs.
pub const HOLES: u8 = b'h';
/// Scheduled and retrying jobs.
pub const TIMER: u8 = b't';
/// Chunks of scheduled jobs. The key prefixes that are capital letters were added in store format 3; see
/// [`is_of_format_3`](super::is_of_format_3).
pub const TIMER_CHUNK: u8 = b'C';
/// Bitmaps of deleted jobs in chunks of scheduled jobs.
pub const TIMER_HOLES: u8 = b'H';
/// Dead jobs.
pub const DEAD: u8 = b'd';
/// Finished jobs whose results are retained.
pub const KEPT: u8 = b'k';
/// Lease records of single jobs.
pub(crate) const LEASE: u8 = b'l';
/// Lease records of jobs that were delivered together.
pub(crate) const LEASE_BATCH: u8 = b'o';
/// Index from job ids to positions.
pub const INDEX: u8 = b'i';
/// The kinds of ended jobs that had an idempotency key, and the [archive](crate::queue::Archive). Older
/// versions ignore this region. It is deleted with a queue.
pub const ENDED_KINDS: u8 = b'j';
/// Ids of the jobs in chunks. Older versions ignore this region.
pub(crate) const IDS: u8 = b'e';
/// Budgets with their use, waiters and recent draws. The feature `budgets` guards this region.
pub(crate) const BUDGETS: u8 = b'b';
/// Access tokens.
pub const TOKEN: u8 = b'a';
/// The audit log.
pub const AUDIT: u8 = b'u';
/// The history of the queues. Older versions ignore this region.
pub const SERIES: u8 = b'v';
/// Messages that have yet to be enqueued in their queues. Older versions refuse to open a store with such
/// keys, because ignoring them would lose confirmed messages.
pub const TRANSFER: u8 = b'0';
/// Ready jobs that belong to a group. Older versions refuse to open a store with keys in this region or the
/// next three, because they would neither find these jobs nor enforce their limits.
pub const GROUPED: u8 = b'1';
/// Chunks of ready jobs of groups.
pub const GROUPED_CHUNK: u8 = b'2';
/// Bitmaps of deleted jobs in chunks of grouped jobs.
pub const GROUPED_HOLES: u8 = b'3';
/// Limits of groups, and the state of their rate limiters.
pub const GROUP_LIMITS: u8 = b'5';
/// Unique keys of jobs. Older versions refuse to open a store with such keys, because ignoring them would
/// allow duplicate jobs.
pub const UNIQUE: u8 = b'4';
/// Settings of queues, such as limits. Older versions refuse to open a store with such keys, because ignoring
/// them would deliver too many jobs.
pub const LIMITS: u8 = b'6';
/// Exchanges, their bindings and declared queues. Older versions refuse to open a store with such keys,
/// because ignoring them would lose messages.
pub(crate) const ROUTING: u8 = b'7';
/// Workflows, and the ends of their jobs that have not been counted yet. Older versions refuse to open a
/// store with such keys, because the workflows would never go on.
pub const WORKFLOWS: u8 = b'8';
/// Steps and signals of jobs. Like the regions in [`OF_QUEUES`], it is deleted with a queue. Older versions
/// refuse to open a store with such keys, because they would run saved steps again.
pub const STEPS: u8 = b'9';
/// Streams with their messages and readers. Older versions refuse to open a store with such keys, because
/// they would drop the messages for these streams.
pub const STREAMS: u8 = b'<';
/// The prefix of the records in [`STREAMS`] that hold messages.
pub(crate) const STREAM_CHUNKS: [u8; 2] = [STREAMS, b'c'];
/// The catalog of namespaces, in the store of `default`. Older versions refuse to open a store with such
/// keys, because they would accept the clients of other namespaces as their own.
pub const NAMESPACES: u8 = b'=';
/// The names of the [features](crate::store::features) that the store has used.
pub const FEATURES: u8 = b'?';

/// The key prefixes that are followed by a queue number. Such keys are deleted with their queue.
pub const OF_QUEUES: [u8; 18] = [
    GROUPED,
    GROUPED_CHUNK,
    GROUPED_HOLES,
    GROUP_LIMITS,
    READY,
    CHUNK,
    HOLES,
    TIMER,
    TIMER_CHUNK,
    TIMER_HOLES,
    DEAD,
    KEPT,
    LEASE,
    LEASE_BATCH,
    INDEX,
    IDS,
    LIMITS,
    UNIQUE,
];
