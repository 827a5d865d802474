//! Schemas of responses. Their doc comments are the descriptions in the OpenAPI document.

use std::collections::BTreeMap;

use utoipa::ToSchema;

use super::{AttemptOutcome, Backoff, JobState, StartRate, Token};

/// One job with its history.
#[derive(ToSchema)]
pub(super) struct Job {
    #[schema(format = Uuid)]
    id: String,
    queue: String,
    kind: String,
    state: JobState,
    priority: i8,
    /// JSON as it came; other content as `{"content_type", "base64"}`.
    payload: serde_json::Value,
    enqueued_at: u64,
    run_at: u64,
    ended_at: Option<u64>,
    expires_at: Option<u64>,
    timeout_ms: Option<u64>,
    /// Attempts used, the running one included.
    attempt: u32,
    max_attempts: u32,
    backoff: Backoff,
    retention_ms: Option<u64>,
    crashes: u32,
    attempts: Vec<Attempt>,
    result: serde_json::Value,
    reason: String,
    /// Percent and message of the running attempt.
    #[schema(value_type = Option<Vec<serde_json::Value>>)]
    progress: Option<Vec<serde_json::Value>>,
    cancel_requested: bool,
    tags: Vec<String>,
    /// Pairs of name and value.
    headers: Vec<Vec<String>>,
    /// Only for an AMQP message: its headers and properties as pairs of name and text.
    #[schema(nullable = false)]
    message_headers: Option<Vec<Vec<String>>>,
}

/// One attempt; the running one has no end.
#[derive(ToSchema)]
pub(super) struct Attempt {
    attempt: u32,
    worker: String,
    worker_name: String,
    started_at: u64,
    ended_at: Option<u64>,
    outcome: Option<AttemptOutcome>,
    error: String,
    token: Option<Token>,
}

/// One page. `scanned` says how many jobs were looked at, `next` where the next page begins.
#[derive(ToSchema)]
pub(super) struct JobPage {
    jobs: Vec<Job>,
    next: Option<String>,
    scanned: u64,
}

#[derive(ToSchema)]
pub(super) struct Queue {
    name: String,
    paused: bool,
    paused_at: Option<u64>,
    /// Jobs by state.
    counts: BTreeMap<String, u64>,
    /// Age of the oldest ready job.
    oldest_wait_ms: u64,
    enqueued_total: u64,
    succeeded_total: u64,
    failed_total: u64,
    dead_total: u64,
    enqueue_rate: f64,
    done_rate: f64,
    workers: u32,
    finished_max: u32,
}

/// The limits of a queue, and what is used of them.
#[derive(ToSchema)]
pub(super) struct QueueLimitsView {
    at_once: Option<u32>,
    rate: Option<StartRate>,
    running: u32,
    /// When the rate allows the next start; null if it does now.
    next_start_at: Option<u64>,
}

/// The groups of a queue.
#[derive(ToSchema)]
pub(super) struct Groups {
    /// How many groups have ready or running jobs.
    count: u64,
    /// The limits that were set.
    limits: Vec<LimitsOfGroups>,
    /// Groups with jobs, those with the most ready jobs first, at most 1,000.
    groups: Vec<Group>,
    /// Kinds with limits of their own.
    kinds: Vec<LimitsOfKind>,
    /// Where payloads name the group of their job.
    group_by: Option<String>,
}

#[derive(ToSchema)]
pub(super) struct LimitsOfKind {
    kind: String,
    at_once: Option<u32>,
    rate: Option<StartRate>,
    running: u32,
    /// When the rate allows the next start; null if it does now.
    next_start_at: Option<u64>,
}

#[derive(ToSchema)]
pub(super) struct LimitsOfGroups {
    /// A group or a pattern.
    groups: String,
    at_once: Option<u32>,
    rate: Option<StartRate>,
    weight: Option<u32>,
    in_order: bool,
    dead_blocks: bool,
}

#[derive(ToSchema)]
pub(super) struct Group {
    group: String,
    ready: u64,
    running: u32,
    at_once: Option<u32>,
    rate: Option<StartRate>,
    weight: Option<u32>,
    in_order: bool,
    dead_blocks: bool,
    /// When the rate allows the next start, or an ordered group retries its first job; null if that does not hold it back.
    next_start_at: Option<u64>,
    /// The dead job that holds up the others.
    #[schema(format = Uuid)]
    blocked_by: Option<String>,
    /// Until then a worker has put the group off.
    throttled_until: Option<u64>,
}

#[derive(ToSchema)]
pub(super) struct Worker {
    id: String,
    name: String,
    host: String,
    pid: u32,
    client: String,
    /// Pairs of queue and weight.
    queues: Vec<Vec<serde_json::Value>>,
    strict: bool,
    kinds: Vec<String>,
    free_slots: u32,
    running: Vec<WorkerJob>,
    running_count: u32,
    connected_at: u64,
    heartbeat_age_ms: u64,
    status: String,
    gossip: String,
}

#[derive(ToSchema)]
pub(super) struct WorkerJob {
    queue: String,
    #[schema(format = Uuid)]
    id: String,
    kind: String,
    attempt: u32,
    started_at: u64,
}

/// A schedule: what was asked for, and what has happened.
#[derive(ToSchema)]
pub(super) struct Schedule {
    name: String,
    cron: Option<String>,
    every_ms: Option<u64>,
    zone: String,
    catch_up: String,
    queue: String,
    /// Routing key of the messages that it publishes.
    publish: Option<String>,
    exchange: Option<String>,
    kind: String,
    paused: bool,
    #[schema(required)]
    last_fired: Option<u64>,
    #[schema(required)]
    last_job: Option<String>,
    fired_total: u64,
    skipped_total: u64,
    /// The next times, at most five.
    next: Vec<u64>,
}

/// Totals, rates and history of this node.
#[derive(ToSchema)]
pub(super) struct Overview {
    node: Node,
    store: Store,
    counts: BTreeMap<String, u64>,
    queues: u32,
    workers: u32,
    oldest_wait_ms: u64,
    enqueue_rate: f64,
    done_rate: f64,
    fail_rate: f64,
    /// Enqueued, succeeded, failed attempts, gone dead.
    totals: Vec<u64>,
    history: Vec<HistoryPoint>,
    history_step_ms: u64,
    problems: Vec<String>,
}

#[derive(ToSchema)]
pub(super) struct Node {
    started_at: u64,
    epoch: u64,
    rss_bytes: u64,
    connections: u32,
    members: Vec<Member>,
}

/// Id, role and address.
#[derive(ToSchema)]
pub(super) struct Member(Vec<String>);

/// Figures of the store, which depend on its kind.
#[derive(ToSchema)]
pub(super) struct Store {}

#[derive(ToSchema)]
pub(super) struct HistoryPoint {
    at: u64,
    enqueued: u64,
    succeeded: u64,
    failed: u64,
    ready: u64,
}

/// An operation on many jobs. `state` is `counting`, `running`, `done`, `cancelled` or `failed`.
#[derive(ToSchema)]
pub(super) struct Bulk {
    id: u64,
    act: String,
    filter: String,
    reason: String,
    pace: Option<u32>,
    dry_run: bool,
    state: String,
    /// Jobs looked at while counting.
    scanned: u64,
    /// Jobs found while counting.
    matched: u64,
    done: u64,
    /// Jobs that had changed before their turn came.
    skipped: u64,
    error: String,
    started_at: u64,
    ended_at: Option<u64>,
}

/// A message was published.
#[derive(ToSchema)]
pub(super) struct Published {
    /// Id of the job, the same in every queue.
    #[schema(format = Uuid)]
    id: String,
    /// How many queues have it.
    queues: u32,
}

/// An exchange with its bindings.
#[derive(ToSchema)]
pub(super) struct Exchange {
    name: String,
    /// topic, direct, fanout or headers
    kind: String,
    bindings: Vec<Binding>,
}

/// What is bound to an exchange, and how.
#[derive(ToSchema)]
pub(super) struct Binding {
    /// The queue that gets messages, if it is one.
    queue: Option<String>,
    /// The exchange that gets them otherwise.
    to_exchange: Option<String>,
    exchange: String,
    routing_key: String,
    /// With these headers, as JSON; empty without any.
    headers: String,
    /// Only messages that match this filter; empty for all.
    filter: String,
}
