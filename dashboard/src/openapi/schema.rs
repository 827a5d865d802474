//! The schemas of the OpenAPI document; their doc comments are its descriptions. Most describe a type that
//! is parsed or written elsewhere; tests compare them with real requests and responses.
#![expect(dead_code, reason = "the fields are read by the derives alone")]

mod answers;
mod cluster;
mod tokens;

use std::collections::BTreeMap;

use serde::Deserialize;
use utoipa::openapi::schema::AdditionalProperties;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::api::http_workers::{Count, DeliveryJson, FetchedJson, LeaseStanding, Standing, Standings};
use crate::api::http_workers::{
    FailBody as Fail, FetchBody as Fetch, HeartbeatBody as Heartbeat, LeaseBody as Lease, NamedLease,
    ProgressBody as Progress, SnoozeBody as Snooze,
};
use crate::api::jobs::{Taken, TakenAll};
use crate::api::messages::{Bound as NewBinding, NewExchange, Topics};
use crate::api::queues::{GroupBy, LimitsOfGroups as GroupLimits, LimitsOfKind as KindLimits, Retention};
use crate::problem::ProblemBody;
use answers::*;
use cluster::*;
use tokens::*;

type Delivery = DeliveryJson<'static>;
type Fetched = FetchedJson<'static>;
type Problem = ProblemBody<'static>;

/// Objects that have, or may get, more fields than are described.
const OPEN: [&str; 8] =
    ["CloudEvent", "Count", "HistoryPoint", "Node", "Schedule", "Store", "Taken", "TakenAll"];

/// Fields that a response omits when they do not apply. All its other fields are always present.
const OMITTED: [&str; 1] = ["message_headers"];

macro_rules! schemas {
    ($list:ident: $($name:ident),* $(,)?) => {
        fn $list() -> Vec<(&'static str, RefOr<Schema>)> {
            vec![$((stringify!($name), <$name as PartialSchema>::schema())),*]
        }
    };
}

/// All schemas with their names.
pub(super) fn all() -> Vec<(&'static str, RefOr<Schema>)> {
    let mut all = answers();
    for (_, schema) in &mut all {
        if let RefOr::T(Schema::Object(object)) = schema {
            let required = object.properties.keys().filter(|field| !OMITTED.contains(&field.as_str()));
            object.required = required.cloned().collect();
        }
    }
    all.extend(others());
    for (name, schema) in &mut all {
        if let RefOr::T(Schema::Object(object)) = schema
            && !object.properties.is_empty()
            && !OPEN.contains(name)
        {
            object.additional_properties = Some(Box::new(AdditionalProperties::FreeForm(false)));
        }
    }
    all
}

// Answers in which every field is always there.
schemas!(
    answers:
    AccessToken,
    AccessTokenMade,
    Attempt,
    AuditEntry,
    AuditPage,
    Binding,
    Bulk,
    Cluster,
    ClusterNode,
    Count,
    Delivery,
    Exchange,
    Fetched,
    Group,
    Groups,
    HistoryPoint,
    Job,
    JobPage,
    LeaseStanding,
    LimitsOfGroups,
    LimitsOfKind,
    Move,
    Overview,
    Published,
    Queue,
    QueueLimitsView,
    Shard,
    Standing,
    Standings,
    TakenAll,
    Worker,
    WorkerJob,
);

schemas!(
    others:
    Ack,
    AttemptOutcome,
    Backoff,
    CloudEvent,
    Fail,
    Fetch,
    GroupBy,
    GroupLimits,
    Heartbeat,
    JobState,
    KindLimits,
    Lease,
    Member,
    NamedLease,
    NewAccessToken,
    NewBinding,
    NewBulk,
    NewExchange,
    NewJob,
    NewJobs,
    NewJobsObject,
    NewSchedule,
    Node,
    NodeState,
    Problem,
    Progress,
    QueueEvents,
    QueueLimits,
    Retention,
    Role,
    Schedule,
    Snooze,
    StartRate,
    Store,
    Taken,
    Token,
    Topics,
    Unique,
);

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum JobState {
    Scheduled,
    Ready,
    Held,
    Running,
    Retrying,
    Succeeded,
    Dead,
    Cancelled,
    Expired,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum AttemptOutcome {
    Succeeded,
    Failed,
    Snoozed,
    Released,
    Lost,
    Cancelled,
}

/// The wait before the next attempt. Which fields it has depends on the policy.
#[derive(Deserialize, ToSchema)]
struct Backoff {
    #[schema(pattern = "^(fixed|exponential|list)$")]
    policy: String,
    #[schema(nullable = false)]
    delay_ms: Option<u64>,
    #[schema(nullable = false)]
    base_ms: Option<u64>,
    #[schema(nullable = false)]
    factor_tenths: Option<u32>,
    #[schema(nullable = false)]
    max_ms: Option<u64>,
    #[schema(nullable = false)]
    delays_ms: Option<Vec<u64>>,
    #[schema(nullable = false, maximum = 100)]
    jitter_percent: Option<u8>,
}

/// The wait before the next attempt: an object, or a text such as `fixed:5s`, `exp:1s:2:1h~20` or `list:1s,5s,1m`.
#[derive(Deserialize, ToSchema)]
#[serde(untagged)]
enum NewBackoff {
    Object(Backoff),
    Text(String),
}

/// A job to enqueue.
#[derive(Deserialize, ToSchema)]
struct NewJob {
    /// The queue; made on first use. Defaults to `default`.
    #[schema(min_length = 1, max_length = 255)]
    queue: Option<String>,
    /// Which handler runs it.
    #[schema(min_length = 1, max_length = 255, pattern = "^[^\\x00-\\x1F\\x7F]+$")]
    kind: String,
    /// The handler's argument: any JSON.
    payload: Option<serde_json::Value>,
    /// What the payload is, when it is not JSON; a string then stands for its text.
    #[schema(max_length = 128)]
    content_type: Option<String>,
    /// The same id again in the same queue makes no second job.
    #[schema(format = Uuid)]
    id: Option<String>,
    /// Higher runs first.
    #[schema(minimum = -128, maximum = 127)]
    priority: Option<i64>,
    /// Not before so many milliseconds; not beside `run_at`.
    delay_ms: Option<u64>,
    /// Not before this instant: milliseconds since the epoch, or RFC 3339.
    #[schema(value_type = Option<Instant>, inline)]
    run_at: Option<Instant>,
    /// Never, if no worker took it within so many milliseconds.
    expires_in_ms: Option<u64>,
    /// Never, if no worker took it by then.
    #[schema(value_type = Option<Instant>, inline)]
    expires_at: Option<Instant>,
    /// Longest run of one attempt.
    #[schema(minimum = 1)]
    timeout_ms: Option<u64>,
    /// Attempts, the first included. Defaults to 20.
    #[schema(minimum = 1, maximum = 10_000)]
    max_attempts: Option<u32>,
    #[schema(inline)]
    backoff: Option<NewBackoff>,
    /// How long the job and its result are kept once it has ended.
    retention_ms: Option<u64>,
    #[schema(max_items = 32)]
    tags: Option<Vec<String>>,
    headers: Option<BTreeMap<String, String>>,
    /// Whose job it is; see the groups of a queue.
    #[schema(max_length = 128)]
    group: Option<String>,
    /// Labels that a worker must have to get the job.
    #[schema(max_items = 8)]
    needs: Option<Vec<String>>,
    unique: Option<Unique>,
}

/// At most one job with the same key.
#[derive(Deserialize, ToSchema)]
struct Unique {
    /// The key. Defaults to the values at the paths `by`.
    #[schema(min_length = 1, max_length = 1_024)]
    key: Option<String>,
    /// Paths of the payload, such as `customer.id`. Defaults to the whole payload.
    #[schema(nullable = false)]
    by: Option<Vec<String>>,
    /// Among which jobs. Defaults to `kind`.
    #[schema(nullable = false, pattern = "^(kind|queue)$")]
    per: Option<String>,
    /// How long the job holds its key. Defaults to `end`.
    #[schema(nullable = false, pattern = "^(start|end|success|time)$")]
    until: Option<String>,
    /// The longest time; required with `time`.
    #[schema(minimum = 1)]
    for_ms: Option<u64>,
    /// What happens to another job with the key. Defaults to `skip`.
    #[schema(nullable = false, pattern = "^(skip|refuse|replace|reschedule|debounce)$")]
    on_conflict: Option<String>,
}

/// An instant.
#[derive(Deserialize, ToSchema)]
#[serde(untagged)]
enum Instant {
    #[schema(title = "milliseconds since the epoch")]
    Millis(u64),
    #[schema(title = "RFC 3339")]
    Text(String),
}

/// A batch: a list of jobs, or an object with the list.
#[derive(Deserialize, ToSchema)]
#[serde(untagged)]
enum NewJobs {
    List(Vec<NewJob>),
    Object(NewJobsObject),
}

#[derive(Deserialize, ToSchema)]
struct NewJobsObject {
    #[schema(min_items = 1, max_items = 10_000)]
    jobs: Vec<NewJob>,
}

/// A schedule with the job of each firing: `cron` or `every_ms`.
#[derive(ToSchema)]
struct NewSchedule {
    name: Option<String>,
    /// Five fields as crontab has them, or six with seconds first.
    cron: Option<String>,
    every_ms: Option<u64>,
    /// Name of a time zone. Defaults to UTC.
    zone: Option<String>,
    /// What happens to times that passed while no server ran: `latest` (once) or `skip`.
    #[schema(pattern = "^(latest|skip)$")]
    catch_up: Option<String>,
    #[schema(min_length = 1, max_length = 255)]
    queue: Option<String>,
    /// Publishes each job as a message with this routing key.
    #[schema(max_length = 255)]
    publish: Option<String>,
    /// Where it is published. Defaults to `amq.topic`.
    #[schema(max_length = 255)]
    exchange: Option<String>,
    /// Required without `publish`.
    #[schema(min_length = 1, max_length = 255)]
    kind: Option<String>,
    payload: Option<serde_json::Value>,
    content_type: Option<String>,
    #[schema(minimum = -128, maximum = 127)]
    priority: Option<i64>,
    timeout_ms: Option<u64>,
    #[schema(minimum = 1, maximum = 10_000)]
    max_attempts: Option<u32>,
    #[schema(inline)]
    backoff: Option<NewBackoff>,
    retention_ms: Option<u64>,
    tags: Option<Vec<String>>,
    headers: Option<BTreeMap<String, String>>,
    #[schema(max_length = 128)]
    group: Option<String>,
    #[schema(max_items = 8)]
    needs: Option<Vec<String>>,
    unique: Option<Unique>,
}

/// An event in the JSON form of CloudEvents 1.0. Its type becomes the kind of the job.
#[derive(ToSchema)]
struct CloudEvent {
    #[schema(pattern = "^1[.]0$")]
    specversion: String,
    #[schema(min_length = 1)]
    id: String,
    #[schema(min_length = 1)]
    source: String,
    #[schema(min_length = 1, max_length = 255)]
    r#type: String,
    datacontenttype: Option<String>,
    data: Option<serde_json::Value>,
    data_base64: Option<String>,
}

#[derive(ToSchema)]
struct Ack {
    lease: String,
    /// Any JSON. Of more than 1 MiB only a note is kept.
    result: Option<serde_json::Value>,
    /// Why there is no result; not beside one.
    note: Option<String>,
}

/// Proves a lease; larger with every hand-out of the same job.
#[derive(ToSchema)]
pub(crate) struct Token {
    epoch: u64,
    delivery: u64,
}

/// Which ends of its jobs a queue publishes on the exchange `windlass.events`.
#[derive(ToSchema)]
struct QueueEvents {
    #[schema(inline)]
    states: Vec<EndState>,
}

/// How a job ends.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum EndState {
    Succeeded,
    Dead,
    Cancelled,
    Expired,
}

/// How many jobs of a queue run at once, and how many start within a time; without values there is no limit.
#[derive(ToSchema)]
struct QueueLimits {
    #[schema(minimum = 1)]
    at_once: Option<u32>,
    rate: Option<StartRate>,
}

/// At most so many starts within any window of this length.
#[derive(ToSchema)]
pub(crate) struct StartRate {
    #[schema(minimum = 1)]
    starts: u32,
    #[schema(minimum = 1, maximum = 2_592_000_000_u64)]
    per_ms: u64,
    /// How many may start at the same time after a pause, at most `starts`; by default a tenth of them.
    #[schema(minimum = 1)]
    burst: Option<u32>,
}

/// An operation on all jobs that satisfy a filter.
#[derive(ToSchema)]
struct NewBulk {
    #[schema(pattern = "^(retry|cancel|delete)$")]
    act: String,
    /// Not empty.
    #[schema(min_length = 1)]
    filter: String,
    /// Why, for the log and the list.
    #[schema(nullable = false)]
    reason: Option<String>,
    /// Jobs per second at most.
    #[schema(minimum = 1)]
    pace: Option<u32>,
    /// Only count.
    #[schema(nullable = false)]
    dry_run: Option<bool>,
}
