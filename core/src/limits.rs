//! All limits, each with its reason. Every buffer, name and batch needs one.

#[doc(hidden)]
pub use crate::renamed::limits::*;

/// Longest queue name, in bytes: it stands in URLs, file names of exports and metric labels.
pub const QUEUE_NAME_BYTES_MAX: usize = 128;
/// Longest job kind, in bytes: the kind of a message is its topic, which can have 255.
pub const KIND_BYTES_MAX: usize = 255;
/// Largest payload of one job, in bytes. Store larger data in an object store, and its address in the
/// payload.
pub const PAYLOAD_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest payload in which filters of bindings look, in bytes: each message is read while its publisher waits.
pub const FILTERED_BYTES_MAX: usize = 64 * 1024;
/// Largest result of one attempt, in bytes; kept in memory with the finished jobs.
pub const RESULT_BYTES_MAX: usize = 1024 * 1024;
/// Longest error text kept per attempt, in bytes; longer text is truncated.
pub const ERROR_BYTES_MAX: usize = 16 * 1024;
/// Longest content type of a payload, in bytes.
pub const CONTENT_TYPE_BYTES_MAX: usize = 128;
/// Most jobs per enqueue request. Clients send larger sets as several requests.
pub const BATCH_JOBS_MAX: usize = 10_000;
/// Largest batch that every store accepts, in bytes. No step may build a larger one: work is split or refused before it is written.
pub const COMMIT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Largest native frame in bytes, without its length prefix.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Largest frame before the handshake is complete, which bounds the memory that unauthenticated clients can
/// use.
pub const FRAME_BYTES_MAX_UNGREETED: usize = 4 * 1024;
/// Timeout of the handshake.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Most connections on the native port.
pub const CONNECTIONS_MAX: usize = 12_000;
/// Longest window of a queue's rate, in milliseconds: 30 days.
pub const RATE_WINDOW_MS_MAX: u64 = 30 * 24 * 3600 * 1000;
/// Most queues of one node.
pub const QUEUES_MAX: usize = 20_000;
/// Most queues that one worker may subscribe to.
pub const WORKER_QUEUES_MAX: usize = 256;
/// Most free slots that one worker may report, including its running jobs.
pub const WORKER_SLOTS_MAX: u32 = 100_000;
/// Most tags of one job.
pub const TAGS_MAX: usize = 32;
/// Longest tag, in bytes.
pub const TAG_BYTES_MAX: usize = 128;
/// Most headers of one job.
pub const HEADERS_MAX: usize = 32;
/// Longest name of a group, in bytes.
pub const GROUP_BYTES_MAX: usize = 128;
/// Most labels that a job needs, or that a worker has.
pub const LABELS_MAX: usize = 8;
/// Longest label, in bytes.
pub const LABEL_BYTES_MAX: usize = 64;
/// Longest time, in milliseconds, for which a worker can throttle a group: a day.
pub const THROTTLE_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// Most kinds of jobs with limits of their own in one queue.
pub const KIND_LIMITS_MAX: usize = 1_000;
/// Most groups of one queue with waiting jobs; each takes about 100 bytes of memory. Jobs of further groups are refused until then.
pub const GROUPS_MAX: usize = 2_000_000;
/// Most groups, and patterns of groups, with limits of their own in one queue.
pub const GROUP_LIMITS_MAX: usize = 10_000;
/// Most bytes of all header names and values of one job.
pub const HEADERS_BYTES_MAX: usize = 8 * 1024;
/// Longest unique key, in bytes; longer ones are made of the payload.
pub const UNIQUE_KEY_BYTES_MAX: usize = 1_024;
/// Most entries of a list backoff.
pub const BACKOFF_LIST_MAX: usize = 64;
/// Most attempts that a job may ask for.
pub const ATTEMPTS_MAX: u32 = 10_000;
/// Attempt records kept per job; older ones are summarised by the attempt counter.
pub const ATTEMPT_HISTORY_MAX: usize = 50;
/// A job becomes dead after it was running this many times when its worker was lost: it may be killing the
/// worker.
pub const CRASHES_MAX: u32 = 3;
/// Longest delay of a job: ten years, in milliseconds. More is probably a wrong unit.
pub const DELAY_MS_MAX: u64 = 10 * 366 * 24 * 3600 * 1000;
/// Ready jobs of one queue held in memory, and as many delayed or retrying ones. The rest of the backlog is
/// only in the store.
pub const WINDOW_JOBS: usize = 8_192;
/// Bytes of ready jobs of one queue held in memory, and as many of delayed or retrying ones.
pub const WINDOW_BYTES: usize = 16 * 1024 * 1024;
/// Jobs loaded from the store at a time.
pub const WINDOW_LOAD_JOBS: usize = 4_096;
/// Most bytes loaded at a time, so that large payloads do not fill the memory, and what is read still lies in the processor's caches when it is decoded.
pub const LOAD_BYTES_MAX: usize = 1024 * 1024;
/// Most jobs in a chunk: jobs that are enqueued in one request are stored in one record.
pub const CHUNK_JOBS_MAX: usize = 1_024;
/// The same for jobs of a group, of which a few are read at a time.
pub const GROUP_CHUNK_JOBS_MAX: usize = 64;
/// Fewer jobs get a record each, because a chunk needs memory as long as one of its jobs exists.
pub const CHUNK_JOBS_MIN: usize = 16;
/// Approximate size of a chunk: reading one of its jobs reads the whole record.
pub const CHUNK_BYTES_MAX: usize = 128 * 1024;
/// How long a scheduled job may be delayed so that it shares a chunk with others of its request, in
/// milliseconds. With that many jobs, starting them takes longer anyway. See
/// [`ChunkShape`](crate::queue::ChunkShape).
pub const CHUNK_WAIT_MS_MAX: u64 = 20;
/// A job is delayed by at most this fraction of its delay.
pub const CHUNK_WAIT_PART: u64 = 50;
/// Jobs are only delayed like this if there are at least this many of them.
pub const CHUNK_CROWD_MIN: usize = 256;
/// Most jobs that share a lease record; a larger delivery has several.
pub const LEASE_BATCH_JOBS_MAX: usize = CHUNK_JOBS_MAX;
/// Largest difference between the time in a job's id and its arrival, in milliseconds, for which the job is
/// found without an index entry. Clocks within a data centre are closer.
pub const ID_SKEW_MS_MAX: u64 = 2_000;
/// Sequence numbers reserved at a time; a restart skips at most this many.
pub const SEQ_BLOCK: u64 = 1 << 20;
/// Finished jobs that a queue keeps in memory by default.
pub const FINISHED_JOBS_DEFAULT: u32 = 1_000;
/// Most bytes of finished jobs (payloads and results) that a queue keeps in memory.
pub const FINISHED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long an id chosen by a client is remembered after the job has ended, in milliseconds: people repeat a
/// request within a day.
pub const ID_MEMORY_MS_DEFAULT: u64 = 24 * 60 * 60 * 1000;
/// The same for ids generated by a client library or the server, which only the same process repeats, within
/// seconds.
pub const MADE_ID_MEMORY_MS_DEFAULT: u64 = 10 * 60 * 1000;
/// Longest time that ids may be remembered.
pub const ID_MEMORY_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
/// Most chosen ids of ended jobs that a node remembers; beyond it, the oldest are forgotten early. Each needs
/// two bytes of memory and about forty on disk. This is enough for a hundred such jobs per second for a day.
pub const CHOSEN_IDS_MAX: usize = 8 << 20;
/// The same for generated ids of jobs that were enqueued alone or among few.
pub const MADE_IDS_MAX: usize = 1 << 20;
/// The same for generated ids of jobs that were enqueued in large batches. These need two and a half bytes of
/// memory and sixteen on disk.
pub const BULK_IDS_MAX: usize = 8 << 20;
/// Ids read at a time when a queue scans all its jobs.
pub const ID_PAGE: usize = 4_096;
/// Requests that may wait for the end of the same job.
pub const WATCHERS_PER_JOB_MAX: usize = 64;
/// Requests that may wait for jobs of one queue.
pub const WATCHERS_PER_QUEUE_MAX: usize = 10_000;
/// Longest time that one request may wait for a result.
pub const WAIT_MS_MAX: u64 = 10 * 60 * 1000;
/// Most entries per page of a list.
pub const PAGE_MAX: u32 = 1_000;
/// Most records scanned for one page of a filtered list. The page then says how far the scan came.
pub const PAGE_SCAN_MAX: usize = 20_000;
/// Schedules of one node.
pub const SCHEDULES_MAX: usize = 10_000;
/// Longest schedule name, in bytes.
pub const SCHEDULE_NAME_BYTES_MAX: usize = 128;
/// Longest cron expression, in bytes.
pub const CRON_BYTES_MAX: usize = 256;
/// Longest progress message, in bytes.
pub const PROGRESS_BYTES_MAX: usize = 512;

/// A worker that sends no heartbeat for this long loses its leases, in milliseconds.
pub const LEASE_MS_DEFAULT: u64 = 8_000;
/// Heartbeat interval of a worker session, in milliseconds.
pub const HEARTBEAT_MS_DEFAULT: u64 = 1_000;
/// How long a worker may take to reconnect and keep its leases, in milliseconds.
pub const RESUME_GRACE_MS_DEFAULT: u64 = 3_000;
/// Longest wait for a job in one HTTP request: proxies close connections that are idle for a minute.
pub const FETCH_WAIT_MS_MAX: u64 = 50_000;
/// Most jobs per fetch over HTTP. A worker that runs more at once fetches again.
pub const FETCH_JOBS_MAX: u32 = 100;
/// A queue's answer to one fetch ends with the job that reaches this size, so that a worker that does not read holds little.
pub const FETCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Most waiting fetches per HTTP worker.
pub const FETCHES_WAITING_MAX: usize = 32;
/// Most leases per heartbeat over HTTP.
pub const HEARTBEAT_LEASES_MAX: usize = 1_000;
/// Most HTTP workers: each has an actor and an entry in the list.
pub const HTTP_WORKERS_MAX: usize = 10_000;
/// Shortest lease that an HTTP worker may request; with less, a slow network alone would end leases.
pub const LEASE_MS_ASKED_MIN: u64 = 1_000;
/// Longest lease that an HTTP worker may request. If the worker dies, its jobs wait this long.
pub const LEASE_MS_ASKED_MAX: u64 = 60 * 60 * 1000;
/// Default limit of attempts, including the first. With the default backoff they span about three weeks.
pub const MAX_ATTEMPTS_DEFAULT: u32 = 20;

const _: () = assert!(LEASE_MS_DEFAULT >= 4 * HEARTBEAT_MS_DEFAULT, "a lease survives three lost heartbeats");
const _: () = assert!(PAYLOAD_BYTES_MAX < FRAME_BYTES_MAX, "a job of the largest size fits into a frame");
const _: () = assert!(WINDOW_LOAD_JOBS < WINDOW_JOBS, "a load fits into the window");
/// Most access tokens. One per application and person is far less, and all are held in memory.
pub const TOKENS_MAX: usize = 1_000;
/// Most access tokens for the Faktory port. Each is tried for every connection, which takes thousands of
/// hashes.
pub const FAKTORY_TOKENS_MAX: usize = 16;
/// Longest name of an access token, in bytes; it is part of every audit entry.
pub const TOKEN_NAME_BYTES_MAX: usize = 64;
/// Most queue patterns of one access token.
pub const TOKEN_QUEUES_MAX: usize = 64;
/// Most entries of the audit log; the oldest is then deleted.
pub const AUDIT_ENTRIES_MAX: u64 = 10_000;
/// Longest text of one field of an audit entry, in bytes.
pub const AUDIT_TEXT_BYTES_MAX: usize = 512;

/// Longest name of a node, in bytes; it is part of the history of owners, lists and metric labels. The label
/// of a host name has at most 63.
pub const NODE_NAME_BYTES_MAX: usize = 64;
/// Interval of the heartbeats of an owner that commits nothing, in milliseconds. They are four tiny
/// statements per second, and three may be lost before a standby suspects the owner.
pub const OWNER_HEARTBEAT_MS: u64 = 250;
/// Most commits of an owner in flight. Later ones need not wait for the result of the first, which hides the
/// latency of the connection. More would only wait in the database.
pub const COMMITS_IN_FLIGHT_MAX: usize = 4;
/// Interval at which a standby reads the leader row, in milliseconds. An outage lasts longer by at most this
/// time. Ten reads of a single row per second and standby are no load for a database.
pub const LEADER_ROW_READ_MS: u64 = 100;
/// How long an owner must be silent if the gossip also reports it dead or its port is closed, in
/// milliseconds. With two independent signs, three missed heartbeats are enough.
pub const DEAD_SILENCE_MS: u64 = 800;
/// How long an owner must be silent if the gossip reports it alive or does not know it, in milliseconds.
/// Longer than a slow flush of the database or a reconnect.
pub const SILENCE_MS: u64 = 3_000;
/// Delay of each standby after the previous one, in milliseconds. It is long enough for a claim to become
/// visible to all, so that usually only one node claims.
pub const TURN_MS: u64 = 400;

const _: () = assert!(DEAD_SILENCE_MS >= 3 * OWNER_HEARTBEAT_MS, "two lost beats in a row change no owner");
const _: () = assert!(SILENCE_MS >= 10 * OWNER_HEARTBEAT_MS, "gossip that is wrong makes nobody hasty");
const _: () = assert!(
    TURN_MS >= 3 * LEADER_ROW_READ_MS,
    "the next in turn has read the claim before its own turn comes"
);

/// Most changes of ownership that are kept and shown.
pub const MOVES_MAX: usize = 100;
/// Most nodes of a cluster that are shown. Anybody who reaches the gossip port could invent more.
pub const CLUSTER_NODES_MAX: usize = 64;
/// Most nodes in addition to the owner whose addresses clients receive and remember.
pub const NODES_TOLD_MAX: usize = 16;
/// Longest address of a node that is sent to clients, in bytes: the longest host name, and a port.
pub const NODE_ADDRESS_BYTES_MAX: usize = 253 + 6;
/// How long a drained node claims no shard by default, in milliseconds; longer than a restart takes.
pub const DRAIN_HOLD_MS_DEFAULT: u64 = 30_000;
/// Longest such time, so that one command cannot remove a node from the cluster for good.
pub const DRAIN_HOLD_MS_MAX: u64 = 60 * 60 * 1000;
