//! Defines all limits, each with its reason. Every buffer, name and batch must have a limit.

/// How much a namespace that has reached its quota may grow through the progress of accepted work, in bytes.
/// If a quarter of the quota is more, that applies.
pub const QUOTA_ALLOWANCE_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// The maximum length of a queue name in bytes. Queue names appear in URLs, export file names and metric
/// labels.
pub const QUEUE_NAME_BYTES_MAX: usize = 128;
/// The maximum length of a job kind in bytes. A message's kind is its topic, which can have 255 bytes.
pub const KIND_BYTES_MAX: usize = 255;
/// The maximum payload size of a job in bytes. Put larger data in an object store and its address in the
/// payload.
pub const PAYLOAD_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum size of an attempt's result in bytes. Results are kept in memory with the finished jobs.
pub const RESULT_BYTES_MAX: usize = 1024 * 1024;
/// The maximum length of an attempt's error text in bytes. Longer text is truncated.
pub const ERROR_BYTES_MAX: usize = 16 * 1024;
/// The maximum length of a payload's content type in bytes.
pub const CONTENT_TYPE_BYTES_MAX: usize = 128;
/// The maximum number of jobs per enqueue request. Clients split larger batches into several requests.
pub const BATCH_JOBS_MAX: usize = 10_000;
/// The batch size in bytes that every store must accept. Callers must never commit a larger batch, so larger
/// work is split or refused before it is written.
pub const COMMIT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum size of a native protocol frame in bytes, without its length prefix.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum frame size in bytes before the handshake is complete. It bounds the memory that
/// unauthenticated clients can use.
pub const FRAME_BYTES_MAX_UNGREETED: usize = 4 * 1024;
/// The timeout of the handshake in milliseconds.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// The maximum number of connections on the native port.
pub const CONNECTIONS_MAX: usize = 12_000;
/// The longest period of a queue's rate limit, in milliseconds (30 days).
pub const RATE_WINDOW_MS_MAX: u64 = 30 * 24 * 3600 * 1000;
/// The maximum number of queues per node.
pub const QUEUES_MAX: usize = 20_000;
/// The maximum number of queues that a worker may subscribe to.
pub const WORKER_QUEUES_MAX: usize = 256;
/// The maximum number of slots that a worker may report, including those of its running jobs.
pub const WORKER_SLOTS_MAX: u32 = 100_000;
/// The maximum number of tags per job.
pub(crate) const TAGS_MAX: usize = 32;
/// The maximum length of a tag in bytes.
pub(crate) const TAG_BYTES_MAX: usize = 128;
/// The maximum number of headers per job.
pub const HEADERS_MAX: usize = 32;
/// The maximum length of a group name in bytes.
pub(crate) const GROUP_BYTES_MAX: usize = 128;
/// The maximum number of labels that a job may require or a worker may have.
pub const LABELS_MAX: usize = 8;
/// The maximum length of a label in bytes.
pub(crate) const LABEL_BYTES_MAX: usize = 64;
/// The longest time for which a worker can throttle a group, in milliseconds (one day).
pub const THROTTLE_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// The maximum number of job kinds with their own limits in one queue.
pub const KIND_LIMITS_MAX: usize = 1_000;
/// The maximum number of job kinds with a failure hook in one queue.
pub const HOOKS_MAX: usize = 1_000;
/// The longest time for which a failure hook waits for the children of its job, in milliseconds.
pub const HOOK_WAIT_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The maximum number of groups with waiting jobs in one queue. Each takes about 100 bytes of memory. While
/// the limit is reached, jobs for new groups are refused.
pub const GROUPS_MAX: usize = 2_000_000;
/// The maximum number of groups and group patterns with their own limits in one queue.
pub const GROUP_LIMITS_MAX: usize = 10_000;
/// The maximum total size in bytes of a job's header names and values.
pub const HEADERS_BYTES_MAX: usize = 8 * 1024;
/// The maximum length of a unique key in bytes. To use longer values, derive the key from the payload.
pub(crate) const UNIQUE_KEY_BYTES_MAX: usize = 1_024;
/// The maximum length of the HTTP header `Idempotency-Key` in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// The maximum number of delays in a list backoff.
pub(crate) const BACKOFF_LIST_MAX: usize = 64;
/// The highest `max_attempts` that a job may have.
pub const ATTEMPTS_MAX: u32 = 10_000;
/// The number of attempt records kept per job. Older attempts are only counted.
pub const ATTEMPT_HISTORY_MAX: usize = 50;
/// A job becomes dead after this many workers were lost while running it, since the job may be what crashes
/// them.
pub const CRASHES_MAX: u32 = 3;
/// How long a job that was lost twice waits if the worker that fetches it already runs such a job, in
/// milliseconds.
pub const SUSPECT_WAIT_MS: u64 = 1_000;
/// The server takes a job back from a live worker when the attempt has exceeded its timeout by this many
/// milliseconds, or by the timeout itself if that is longer.
pub const TIMEOUT_OVERRUN_MS: u64 = 60_000;
/// The maximum delay of a job in milliseconds (ten years). A longer delay is probably given in the wrong
/// unit.
pub const DELAY_MS_MAX: u64 = 10 * 366 * 24 * 3600 * 1000;
/// The number of ready jobs that a queue holds in memory. The same limit applies separately to its delayed
/// and retrying jobs. The rest of the backlog is only in the store.
pub const WINDOW_JOBS: usize = 8_192;
/// The bytes of ready jobs that a queue holds in memory. The same limit applies separately to its delayed and
/// retrying jobs.
pub const WINDOW_BYTES: usize = 16 * 1024 * 1024;
/// The number of jobs loaded from the store at a time.
pub const WINDOW_LOAD_JOBS: usize = 4_096;
/// The maximum number of bytes loaded from the store at a time. The limit prevents large payloads from
/// filling the memory, and lets the loaded data stay in the CPU cache until it is decoded.
pub const LOAD_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of jobs in a chunk, which is one store record for jobs that were enqueued in the same
/// request.
pub const CHUNK_JOBS_MAX: usize = 1_024;
/// The maximum number of jobs in a chunk of a group. It is lower because only a few jobs of a group are read
/// at a time. It must never be lowered, because a read looks only this far back for the start of a chunk.
pub const GROUP_CHUNK_JOBS_MAX: usize = 64;
/// The minimum number of jobs in a chunk. Fewer jobs get one record each, because a chunk uses memory for as
/// long as any of its jobs exists.
pub const CHUNK_JOBS_MIN: usize = 16;
/// The approximate maximum size of a chunk in bytes. Reading one job of a chunk reads the whole record.
pub const CHUNK_BYTES_MAX: usize = 128 * 1024;
/// The longest time in milliseconds by which a scheduled job may be postponed, so that it can be stored in
/// one chunk with other jobs of the same request. Jobs are only postponed in batches that are so large that
/// starting all their jobs takes longer than this anyway. See the engine's `ChunkShape`.
pub const CHUNK_WAIT_MS_MAX: u64 = 20;
/// Limits how long a scheduled job may be postponed to share a chunk with other jobs: at most the job's delay
/// divided by this number.
pub const CHUNK_WAIT_PART: u64 = 50;
/// If a request has at least this many scheduled jobs, their start times may be rounded up so that the jobs
/// can share chunks.
pub const CHUNK_CROWD_MIN: usize = 256;
/// The maximum number of jobs that share a lease record. A larger delivery uses several records.
pub const LEASE_BATCH_JOBS_MAX: usize = CHUNK_JOBS_MAX;
/// The maximum difference in milliseconds between the timestamp in a job's id and the job's arrival time.
/// Within this range the store can find the job without an index entry. Clocks within a data centre differ by
/// less.
pub const ID_SKEW_MS_MAX: u64 = 2_000;
/// How many sequence numbers are reserved at a time. A restart skips at most this many.
pub const SEQ_BLOCK: u64 = 1 << 20;
/// How long a finished job is stored if its state has no retention time, in milliseconds.
pub const FINISHED_MS_DEFAULT: u64 = 24 * 60 * 60 * 1000;
/// The size in bytes up to which a queue without a size limit stores such jobs. It suffices for about a
/// million small ones.
pub const FINISHED_QUEUE_BYTES_DEFAULT: u64 = 256 << 20;
/// The size in bytes up to which the queues of a namespace together store such jobs.
pub const FINISHED_NAMESPACE_BYTES_MAX: u64 = 1 << 30;
/// The default number of finished jobs that a queue keeps in memory.
pub const FINISHED_JOBS_DEFAULT: u32 = 1_000;
/// The maximum size in bytes of the finished jobs (payloads and results) that a queue keeps in memory.
pub const FINISHED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The default deduplication window for a client-chosen job id, in milliseconds after the job has ended. One
/// day covers requests that are repeated manually.
pub const ID_MEMORY_MS_DEFAULT: u64 = 24 * 60 * 60 * 1000;
/// The default deduplication window for a job id generated by a client library or the server, in milliseconds
/// after the job has ended. The window is short, because such an id is only resent by the process that
/// generated it, within seconds.
pub const MADE_ID_MEMORY_MS_DEFAULT: u64 = 10 * 60 * 1000;
/// The longest allowed deduplication window for job ids, in milliseconds.
pub const ID_MEMORY_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
/// The maximum number of client-chosen ids of ended jobs that a node keeps for deduplication. Beyond it, the
/// oldest ids are dropped early. Each id needs 2 bytes of memory and about 40 bytes on disk. The limit is
/// enough to keep the ids of 100 jobs per second for a day.
pub const CHOSEN_IDS_MAX: usize = 8 << 20;
/// The maximum number of generated ids of ended jobs that a node keeps for deduplication. This limit applies
/// to jobs that were enqueued alone or in small batches.
pub const MADE_IDS_MAX: usize = 1 << 20;
/// The maximum number of generated ids of ended jobs that a node keeps for deduplication. This limit applies
/// to jobs that were enqueued in large batches. Each id needs 2.5 bytes of memory and 16 bytes on disk.
pub const BULK_IDS_MAX: usize = 8 << 20;
/// The number of ids read at a time when a queue scans all its jobs.
pub const ID_PAGE: usize = 4_096;
/// The maximum number of requests that may wait for the same job to end.
pub const WATCHERS_PER_JOB_MAX: usize = 64;
/// The maximum number of jobs that one request waits for. A queue registers them all in one turn.
pub const WAIT_JOBS_MAX: usize = 1_000;
/// The maximum number of requests that may wait for jobs of one queue to end.
pub const WATCHERS_PER_QUEUE_MAX: usize = 100_000;
/// The longest time that a request may wait for a result, in milliseconds.
pub const WAIT_MS_MAX: u64 = 10 * 60 * 1000;
/// The maximum number of entries per page of a list.
pub const PAGE_MAX: u32 = 1_000;
/// The maximum number of records scanned for one page of a filtered list. If it is reached, the page reports
/// where the scan stopped.
pub const PAGE_SCAN_MAX: usize = 20_000;
/// The maximum length of a schedule name in bytes.
pub const SCHEDULE_NAME_BYTES_MAX: usize = 128;
/// The maximum length of a cron expression in bytes.
pub const CRON_BYTES_MAX: usize = 256;
/// The maximum number of nodes in a workflow. Their states are one record, which is rewritten whenever one of
/// them changes. More jobs belong in a batch.
pub const WORKFLOW_NODES_MAX: usize = 1_000;
/// The maximum number of edges in a workflow.
pub const WORKFLOW_EDGES_MAX: usize = 10_000;
/// The maximum number of queues that the jobs of one workflow use.
pub const WORKFLOW_QUEUES_MAX: usize = 64;
/// The maximum total size in bytes of the nodes of a workflow, which are stored in one commit.
pub const WORKFLOW_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum length of a workflow's name in bytes. It has room for a schedule's name and a time.
pub const WORKFLOW_NAME_BYTES_MAX: usize = 160;
/// The maximum length in bytes of a node's name, which defaults to the kind of its job in the libraries, and
/// of the field that an edge sets.
pub const WORKFLOW_NODE_NAME_BYTES_MAX: usize = KIND_BYTES_MAX;
/// How long a workflow is kept by default after it has succeeded or was cancelled, in milliseconds.
pub const WORKFLOW_RETENTION_MS_DEFAULT: u64 = 24 * 60 * 60 * 1000;
/// The maximum length of the name of a step or signal in bytes.
pub const STEP_NAME_BYTES_MAX: usize = 128;
/// The maximum length of the name of a series of signals, in bytes. It leaves room for a number.
pub const SERIES_NAME_BYTES_MAX: usize = 100;
/// The maximum number of signals of which a wait takes the first.
pub const AWAITED_SIGNALS_MAX: usize = 16;
/// The maximum number of waits at which a job is suspended at once.
pub const OPEN_WAITS_MAX: usize = 256;
/// The maximum number of steps, waits and signals that one request deletes.
pub const FORGOTTEN_STEPS_MAX: usize = 1_000;
/// The maximum size of the value of a step or signal in bytes.
pub const STEP_VALUE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX;
/// The number of steps above which the libraries fail a job, because every run loads all its steps.
pub const JOB_STEPS_MAX: usize = 10_000;
/// The total size of a job's steps in bytes above which the libraries fail the job.
pub const JOB_STEP_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The size in bytes at which a page of steps or results is full.
pub const PAGE_VALUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of streams. Retention checks each of them once a second.
pub const STREAMS_MAX: usize = 1_000;
/// The maximum number of consumers of a stream, and of its subscribed queues. Their positions are in memory.
pub const STREAM_CONSUMERS_MAX: usize = 1_000;
/// The maximum length of a consumer's name, in bytes.
pub const STREAM_CONSUMER_NAME_BYTES_MAX: usize = 128;
/// The maximum number of requests that wait for messages of streams, and of AMQP consumers of streams. Each
/// can hold a page in memory.
pub const STREAM_READERS_MAX: usize = 2_000;
/// The maximum number of topic patterns of one reader.
pub const STREAM_READ_TOPICS_MAX: usize = 100;
/// The maximum stored size of the messages in a page of a stream, unless it has only one.
pub const STREAM_PAGE_BYTES_MAX: usize = 1024 * 1024;
/// The number of bytes after which a read of a stream ends even if no message has matched.
pub const STREAM_SCAN_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The maximum size of a message times the number of its streams. All copies are in one commit.
pub const STREAM_MESSAGE_BYTES_MAX: usize = 24 * 1024 * 1024;
/// How long a stream recognises a repeated publish with a generated id, in milliseconds. It covers the
/// retries of clients.
pub const STREAM_REQUEST_MEMORY_MS: u64 = 10 * 60 * 1000;
/// The maximum number of publishes that all streams together recognise. Each takes about 80 bytes of memory.
pub const STREAM_REQUESTS_MAX: usize = 250_000;
/// A stream feeds a subscribed queue only while fewer jobs wait in it, so that a replay does not copy the
/// whole stream.
pub const STREAM_FED_JOBS_MAX: u64 = 10_000;
/// The total size of the streams of a namespace above which there is an alert. Each checkpoint writes the
/// whole block index, so larger stores write noticeably more.
pub const STREAMS_BYTES_ADVISED: u64 = 10 << 30;
/// The maximum length of a progress message in bytes.
pub const PROGRESS_BYTES_MAX: usize = 512;
/// Maximum size of the JSON value of a progress report, in bytes.
pub(crate) const PROGRESS_DATA_BYTES_MAX: usize = 1_024;
/// Maximum size of the values that a job emits in all of its runs, in bytes. Its log lines may take as much.
pub const OUTPUT_BYTES_MAX: usize = 8 << 20;
/// Maximum size of one emitted value or log line, in bytes.
pub(crate) const OUTPUT_VALUE_BYTES_MAX: usize = 64 * 1024;
/// The size with which an event counts beyond its content, in bytes.
pub(crate) const OUTPUT_EVENT_BYTES: usize = 16;
/// Maximum number of events that a job emits in one request.
pub const OUTPUT_EVENTS_MAX: usize = 10_000;
/// Minimum time for which a finished job with output is kept, in milliseconds.
pub const OUTPUT_RETENTION_MS: u64 = 60 * 60 * 1000;
/// Maximum number of jobs that one request follows.
pub const FOLLOWED_JOBS_MAX: usize = 256;

/// The default lease time in milliseconds. A worker that sends no heartbeat for this long loses its leases.
pub const LEASE_MS_DEFAULT: u64 = 8_000;
/// Heartbeat interval of a worker session, in milliseconds.
pub const HEARTBEAT_MS_DEFAULT: u64 = 1_000;
/// A worker leaves a server that has not answered for this many heartbeat intervals.
pub const SILENT_HEARTBEATS_MAX: u32 = 4;
/// How long a worker may take to reconnect and keep its leases, in milliseconds.
pub const RESUME_GRACE_MS_DEFAULT: u64 = 3_000;
/// The longest time that an HTTP fetch may wait for a job, in milliseconds. Proxies close connections that
/// are idle for a minute.
pub const FETCH_WAIT_MS_MAX: u64 = 50_000;
/// The maximum number of jobs per HTTP fetch. A worker that can run more jobs fetches again.
pub const FETCH_JOBS_MAX: u32 = 100;
/// The size in bytes at which a queue stops adding jobs to a fetch response. It bounds the memory used by a
/// worker that does not read its responses.
pub const FETCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of waiting fetches per HTTP worker.
pub const FETCHES_WAITING_MAX: usize = 32;
/// The maximum number of leases per HTTP heartbeat.
pub const HEARTBEAT_LEASES_MAX: usize = 1_000;
/// The maximum number of reports per HTTP request, which is enough for all leases of one heartbeat.
pub const HTTP_REPORTS_MAX: usize = HEARTBEAT_LEASES_MAX;
/// The maximum number of HTTP workers. Each has an actor and an entry in the list of workers.
pub const HTTP_WORKERS_MAX: usize = 10_000;
/// The shortest lease that an HTTP worker may request, in milliseconds. A shorter lease could expire just
/// because the network is slow.
pub const LEASE_MS_ASKED_MIN: u64 = 1_000;
/// The longest lease that an HTTP worker may request, in milliseconds. If the worker dies, its jobs wait this
/// long.
pub const LEASE_MS_ASKED_MAX: u64 = 60 * 60 * 1000;
/// Default limit of attempts, including the first. With the default backoff they span about eight days.
pub const MAX_ATTEMPTS_DEFAULT: u32 = 20;

const _: () = assert!(
    LEASE_MS_DEFAULT >= (SILENT_HEARTBEATS_MAX as u64 + 1) * HEARTBEAT_MS_DEFAULT + RESUME_GRACE_MS_DEFAULT,
    "after a takeover, a lease must last until its worker has noticed the silence and has reconnected"
);
const _: () =
    assert!(LEASE_MS_DEFAULT >= 4 * HEARTBEAT_MS_DEFAULT, "a lease must survive three lost heartbeats");
const _: () = assert!(PAYLOAD_BYTES_MAX < FRAME_BYTES_MAX, "a job of the largest size must fit into a frame");
const _: () =
    assert!(WINDOW_LOAD_JOBS < WINDOW_JOBS, "the jobs loaded at a time must fit into the in-memory window");
/// The maximum number of access tokens, all of which are held in memory. This is ample for one token per
/// application and per person.
pub const TOKENS_MAX: usize = 1_000;
/// The maximum number of access tokens for the Faktory port. Every connection is checked against each token,
/// which takes thousands of hashes.
pub const FAKTORY_TOKENS_MAX: usize = 16;
/// The maximum length of an access token's name in bytes. The name is part of every audit entry.
pub(crate) const TOKEN_NAME_BYTES_MAX: usize = 64;
/// The maximum number of queue patterns per access token, and of its topic patterns.
pub const TOKEN_QUEUES_MAX: usize = 64;
/// The maximum number of entries of operators in the audit log, and of applications. Beyond it, the oldest
/// entry of that kind is deleted.
pub const AUDIT_ENTRIES_MAX: usize = 10_000;
/// The maximum length in bytes of one field of an audit entry.
pub const AUDIT_TEXT_BYTES_MAX: usize = 512;
/// Backups in progress on one server. Each keeps a copy of the store's memtables.
pub const BACKUPS_MAX: usize = 2;
/// Bytes of an archive in one response. Sending them delays the server's other work only briefly.
pub const BACKUP_PART_BYTES_MAX: usize = 1024 * 1024;
/// How long a backup may go unread before the server ends it, because it keeps deleted data on disk.
pub const BACKUP_IDLE_MS_MAX: u64 = 60_000;

/// The maximum number of namespaces, including `default`. Each has its own threads, memory and files or
/// database connections, so namespaces are for applications. Thousands of tenants should be groups.
pub const NAMESPACES_MAX: usize = 64;
/// The maximum length of a namespace name in bytes, which is that of one label of a host name.
pub(crate) const NAMESPACE_NAME_BYTES_MAX: usize = 63;
/// The highest shard number. PostgreSQL stores it as a `smallint`, and numbers are never reused.
pub const SHARD_NO_MAX: u16 = i16::MAX as u16;
/// The smallest size limit of a namespace. A smaller value is almost certainly a mistake in the unit.
pub(crate) const NAMESPACE_QUOTA_BYTES_MIN: u64 = 1024 * 1024;
/// The smallest memory limit of a server or namespace, which leaves room for the largest request.
pub const MEMORY_BYTES_MIN: u64 = 32 * 1024 * 1024;
/// The largest memory limit. A larger value is almost certainly a mistake in the unit.
pub const MEMORY_BYTES_MAX: u64 = 64 << 40;

/// The maximum length of a node name in bytes. Node names appear in the history of owners, in lists and in
/// metric labels. One label of a host name has at most 63 bytes.
pub(crate) const NODE_NAME_BYTES_MAX: usize = 64;
/// The heartbeat interval of an idle owner, in milliseconds. This costs four small statements per second, and
/// three heartbeats may be lost before a standby suspects the owner.
pub const OWNER_HEARTBEAT_MS: u64 = 250;
/// The maximum number of commits that an owner has in flight. Sending commits without waiting for earlier
/// results hides the network latency. A higher limit would only make commits wait in the database.
pub const COMMITS_IN_FLIGHT_MAX: usize = 4;
/// The interval at which a standby reads the leader row, in milliseconds. It adds at most this much to an
/// outage. Each standby reads one row ten times per second, which is a negligible load for a database.
pub const LEADER_ROW_READ_MS: u64 = 100;
/// How many milliseconds a standby waits without a heartbeat before it takes over, if gossip reports the
/// owner as dead or the owner's port is closed. With that additional evidence, three missed heartbeats are
/// enough.
pub const DEAD_SILENCE_MS: u64 = 800;
/// How many milliseconds a standby waits without a heartbeat before it takes over, if gossip reports the
/// owner as alive or does not know it. This is longer than a slow database flush or a reconnect.
pub const SILENCE_MS: u64 = 3_000;
/// The time in milliseconds between the attempts of successive standbys to claim the shard. It is long enough
/// for all nodes to see a successful claim, so usually only one node tries.
pub const TURN_MS: u64 = 400;
/// The interval at which a node of a cluster with several shards reports that it is alive, in milliseconds.
pub const NODE_HEARTBEAT_MS: u64 = 1_000;
/// How many milliseconds after its last heartbeat a node is still preferred as the owner of a shard. One lost
/// heartbeat does not exclude it.
pub const NODE_SILENCE_MS: u64 = 3 * NODE_HEARTBEAT_MS;
/// How many milliseconds a node must have been available before shards are moved to it to even out the load.
/// A node that keeps restarting therefore causes no moves.
pub const NODE_STEADY_MS: u64 = 30_000;
/// How many milliseconds a shard may be without a serving owner before placement treats it as failed and
/// ignores it. Until then no other shard is moved. It is longer than a fail-over with a full journal takes.
pub const SHARD_SETTLE_MS: u64 = 30_000;
/// The minimum time in milliseconds between two moves of shards away from one node, since each move
/// interrupts the shard's clients. It doubles each time the same move fails.
pub const MOVE_INTERVAL_MS: u64 = 10_000;
/// The longest time in milliseconds before a failed move is tried again.
pub const MOVE_INTERVAL_MS_MAX: u64 = 10 * 60 * 1000;

const _: () = assert!(
    DEAD_SILENCE_MS >= 3 * OWNER_HEARTBEAT_MS,
    "two lost heartbeats in a row must not cause a fail-over"
);
const _: () = assert!(
    SILENCE_MS >= 10 * OWNER_HEARTBEAT_MS,
    "unless the owner is reported dead, a fail-over must wait for ten missed heartbeats"
);
const _: () = assert!(
    TURN_MS >= 3 * LEADER_ROW_READ_MS,
    "each standby must have time to see the previous standby's claim on the shard"
);

/// The maximum number of ownership changes that are kept and shown.
pub const MOVES_MAX: usize = 100;
/// The maximum number of cluster nodes that are shown. Any member of the gossip could announce more.
pub const CLUSTER_NODES_MAX: usize = 64;
/// The maximum number of standby addresses that the owner sends to a client, and that the client stores for
/// fail-over.
pub const NODES_TOLD_MAX: usize = 16;
/// The maximum length in bytes of a node address that is sent to clients: the longest host name plus a port.
pub const NODE_ADDRESS_BYTES_MAX: usize = 253 + 6;
/// The default time for which a drained node does not claim a shard, in milliseconds. It is longer than a
/// restart takes.
pub const DRAIN_HOLD_MS_DEFAULT: u64 = 30_000;
/// The longest time for which a drained node does not claim a shard, in milliseconds. The limit keeps one
/// command from removing a node permanently.
pub const DRAIN_HOLD_MS_MAX: u64 = 60 * 60 * 1000;
/// A stored drain that lasts longer than this is a maintenance, which older versions thus take for a drain.
/// It is a hundred years, so that a step of the database's clock cannot turn one into the other.
pub const MAINTENANCE_MS_MIN: u64 = 100 * 365 * 24 * 60 * 60 * 1000;
/// How long a transient auto-delete queue waits for its consumers after a change of its namespace's owner.
pub const AUTO_DELETE_GRACE_MS: u64 = 5 * 60 * 1000;
/// The maximum length of an annotation in bytes. It is shown as one line in a chart.
pub const ANNOTATION_BYTES_MAX: usize = 200;
/// The maximum number of annotations that users can add within an hour, so that four hours of them fit into
/// one row of the history.
pub const ANNOTATIONS_PER_HOUR_MAX: usize = 10;
