//! Parameters, bodies and responses of each route, for the OpenAPI document.

use windlass_core::limits;

/// A route, identified by the key of its description.
pub(crate) struct OperationDoc {
    pub(crate) key: &'static str,
    pub(crate) tag: &'static str,
    pub(crate) query: &'static [QueryDoc],
    pub(crate) body: Option<BodyDoc>,
    pub(crate) answers: &'static [(u16, AnswerDoc)],
    /// Error statuses in addition to those that every route may return.
    pub(crate) problems: &'static [u16],
}

/// A query parameter.
pub(crate) struct QueryDoc {
    pub(crate) name: &'static str,
    pub(crate) value: ValueDoc,
    pub(crate) about: &'static str,
}

/// Type of a query parameter.
#[derive(Clone, Copy)]
pub(crate) enum ValueDoc {
    Text,
    Queue,
    State,
    Number(u64, u64),
    Flag,
}

/// A request body; contains the name of its schema.
pub(crate) enum BodyDoc {
    Json(&'static str),
    Optional(&'static str),
    Event,
    /// Data of any type.
    Data,
}

/// A response; contains the name of its schema.
pub(crate) enum AnswerDoc {
    One(&'static str),
    List(&'static str),
    Any,
    Text,
}

/// The route with this key.
pub(crate) fn of(key: &str) -> Option<&'static OperationDoc> {
    ALL.iter().find(|op| op.key == key)
}

/// Short description of a status.
pub(super) fn meaning(status: u16) -> &'static str {
    match status {
        400 => "the request cannot be read",
        401 => "an access token is needed, or this one is not good",
        403 => "the token does not allow this, the node is read-only, or a page of another site asked",
        404 => "there is no such thing",
        408 => "the body came too slowly",
        409 => "the state does not allow this, or the lease has ended",
        413 => "too large",
        415 => "not a media type that is taken here",
        421 => "the node does not answer to this host name",
        422 => "the request breaks a rule",
        429 => "too much at once; come back later",
        500 => "the store has failed, or the server has a defect",
        503 => {
            "starting, stopping, or the store takes no new jobs, for want of space or of its database; come back later"
        }
        504 => "the wait is over",
        _ => "refused",
    }
}

impl OperationDoc {
    /// All error statuses of the route.
    pub(crate) fn statuses(&self) -> Vec<u16> {
        let mut all = vec![400, 421, 429, 500, 503];
        if !matches!(self.key, "route.metrics_node" | "route.healthz" | "route.readyz") {
            all.extend([401, 403]);
        }
        if self.body.is_some() {
            all.extend([408, 413, 422]);
        }
        all.extend(self.problems);
        all.retain(|status| self.answers.iter().all(|(known, _)| known != status));
        all.sort_unstable();
        all.dedup();
        all
    }
}

const fn query(name: &'static str, value: ValueDoc, about: &'static str) -> QueryDoc {
    QueryDoc { name, value, about }
}

const QUEUE: QueryDoc = query("queue", ValueDoc::Queue, "only this queue");
const KIND: QueryDoc = query("kind", ValueDoc::Text, "only this kind");
const DELETION: &[QueryDoc] = &[
    query("if_empty", ValueDoc::Flag, "only if there is no job in it"),
    query("running", ValueDoc::Flag, "also while jobs run; their workers lose them"),
];
const EXCHANGE: QueryDoc = query("exchange", ValueDoc::Text, "where it is published; amq.topic by default");
const PUBLISH: &[QueryDoc] = &[
    EXCHANGE,
    query("must_route", ValueDoc::Flag, "refuse a message that no queue gets"),
    query("kind", ValueDoc::Text, "the kind of its jobs; the routing key by default"),
    query("priority", ValueDoc::Text, "-128 to 127, higher runs first; 0 by default"),
    query("tag", ValueDoc::Text, "a tag; may be repeated"),
    query("header", ValueDoc::Text, "a header as NAME=VALUE; may be repeated"),
];
const ROUTE: &[QueryDoc] = &[query("key", ValueDoc::Text, "the routing key of the message"), EXCHANGE];
const EVENTS: &[QueryDoc] = &[
    query("queue", ValueDoc::Queue, "the queue for the jobs; default by default"),
    query("exchange", ValueDoc::Text, "publish the event here instead, with its type as routing key"),
    query("key", ValueDoc::Text, "publish it with this routing key"),
];
const UNBIND: &[QueryDoc] = &[
    query("queue", ValueDoc::Queue, "the bound queue"),
    query("routing_key", ValueDoc::Text, "with which it was bound"),
];
const LIST: &[QueryDoc] = &[
    QUEUE,
    query("state", ValueDoc::State, "only this state"),
    KIND,
    query(
        "filter",
        ValueDoc::Text,
        "terms that every job satisfies, such as state:dead error:\"timed out\" args.user.id:123 age>10m",
    ),
    query("cursor", ValueDoc::Text, "where the last page ended"),
    query("limit", ValueDoc::Number(1, limits::PAGE_MAX as u64), "entries; 50 by default"),
];
const OF: QueryDoc =
    query("queue", ValueDoc::Queue, "the queue whose job is meant, where several have one of this id");
const WAIT: &[QueryDoc] =
    &[OF, query("timeout_ms", ValueDoc::Number(0, limits::WAIT_MS_MAX), "longest wait; 30,000 by default")];

const HOLD: &[QueryDoc] = &[query(
    "hold_ms",
    ValueDoc::Number(0, limits::DRAIN_HOLD_MS_MAX),
    "for how long the node claims nothing; 30,000 by default",
)];

const AUDIT: &[QueryDoc] = &[
    query("before", ValueDoc::Number(0, u64::MAX), "only entries with smaller numbers"),
    query("limit", ValueDoc::Number(1, limits::PAGE_MAX as u64), "entries; 50 by default"),
];

macro_rules! op {
    ($tag:literal $key:literal, $answers:expr) => { op!($tag $key, $answers, query &[], body None, problems &[]) };
    ($tag:literal $key:literal, $answers:expr, problems $problems:expr) => {
        op!($tag $key, $answers, query &[], body None, problems $problems)
    };
    ($tag:literal $key:literal, $answers:expr, body $body:expr, problems $problems:expr) => {
        op!($tag $key, $answers, query &[], body Some($body), problems $problems)
    };
    ($tag:literal $key:literal, $answers:expr, query $query:expr, body $body:expr, problems $problems:expr) => {
        OperationDoc { key: $key, tag: $tag, query: $query, body: $body, answers: $answers, problems: $problems }
    };
}

const COUNT: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("Count"))];
const RETENTION: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("Retention"))];
const LIMITS: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("QueueLimitsView"))];
const JOB_EVENTS: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("QueueEvents"))];
const GROUPS: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("Groups"))];
const PUBLISHED: &[(u16, AnswerDoc)] = &[(201, AnswerDoc::One("Published"))];
const BINDINGS: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::List("Binding"))];
const JOB: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("Job"))];
const TAKEN: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("Taken")), (201, AnswerDoc::One("Taken"))];
const TAKEN_ALL: &[(u16, AnswerDoc)] =
    &[(200, AnswerDoc::One("TakenAll")), (201, AnswerDoc::One("TakenAll"))];
const SCHEDULE: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("Schedule"))];
const STANDING: &[(u16, AnswerDoc)] = &[(200, AnswerDoc::One("Standing"))];

/// Every route of the API.
pub(crate) const ALL: &[OperationDoc] = &[
    op!("jobs" "route.enqueue", TAKEN, body BodyDoc::Json("NewJob"), problems &[409]),
    op!("jobs" "route.batch", TAKEN_ALL, body BodyDoc::Json("NewJobs"), problems &[409]),
    op!("messages" "route.publish", PUBLISHED, query PUBLISH, body Some(BodyDoc::Data), problems &[404]),
    op!("messages" "route.subscribe", COUNT, body BodyDoc::Json("Topics"), problems &[409]),
    op!("messages" "route.route", BINDINGS, query ROUTE, body None, problems &[404, 422]),
    op!("messages" "route.exchanges", &[(200, AnswerDoc::List("Exchange"))]),
    op!("messages" "route.exchange_put", COUNT, body BodyDoc::Json("NewExchange"), problems &[409]),
    op!("messages" "route.exchange_delete", COUNT, problems &[404, 422]),
    op!("messages" "route.bind", COUNT, body BodyDoc::Json("NewBinding"), problems &[404, 409]),
    op!("messages" "route.unbind", COUNT, query UNBIND, body None, problems &[404, 422]),
    op!("jobs" "route.events", TAKEN_ALL, query EVENTS, body Some(BodyDoc::Event), problems &[415]),
    op!("jobs" "route.jobs", &[(200, AnswerDoc::One("JobPage"))], query LIST, body None, problems &[404, 422]),
    op!("jobs" "route.job", JOB, query &[OF], body None, problems &[404, 409, 422]),
    op!("jobs" "route.wait", JOB, query WAIT, body None, problems &[404, 409, 422, 504]),
    op!("jobs" "route.cancel", JOB, query &[OF], body None, problems &[404, 409, 422]),
    op!("jobs" "route.retry", JOB, query &[OF], body None, problems &[404, 409, 422]),
    op!("jobs" "route.delete", COUNT, query &[OF], body None, problems &[404, 409, 422]),
    op!("work" "route.fetch", &[(200, AnswerDoc::One("Fetched"))], body BodyDoc::Optional("Fetch"), problems &[]),
    op!("work" "route.heartbeat_all", &[(200, AnswerDoc::One("Standings"))], body BodyDoc::Json("Heartbeat"), problems &[]),
    op!("work" "route.ack", COUNT, body BodyDoc::Json("Ack"), problems &[409]),
    op!("work" "route.fail", COUNT, body BodyDoc::Json("Fail"), problems &[409]),
    op!("work" "route.snooze", COUNT, body BodyDoc::Json("Snooze"), problems &[409]),
    op!("work" "route.release", COUNT, body BodyDoc::Json("Lease"), problems &[409]),
    op!("work" "route.heartbeat", STANDING, body BodyDoc::Json("Lease"), problems &[409]),
    op!("work" "route.progress", STANDING, body BodyDoc::Json("Progress"), problems &[409]),
    op!("bulk" "route.bulk_start", &[(202, AnswerDoc::One("Bulk"))], body BodyDoc::Json("NewBulk"), problems &[]),
    op!("bulk" "route.bulk_list", &[(200, AnswerDoc::List("Bulk"))]),
    op!("bulk" "route.bulk_get", &[(200, AnswerDoc::One("Bulk"))], problems &[404]),
    op!("bulk" "route.bulk_cancel", &[(200, AnswerDoc::One("Bulk"))], problems &[404, 409]),
    op!("queues" "route.queues", &[(200, AnswerDoc::List("Queue"))]),
    op!("queues" "route.pause", COUNT, problems &[404]),
    op!("queues" "route.resume", COUNT, problems &[404]),
    op!("queues" "route.queue_delete", COUNT, query DELETION, body None, problems &[404, 409]),
    op!("queues" "route.retention", RETENTION, problems &[404]),
    op!("queues" "route.retention_put", RETENTION, body BodyDoc::Json("Retention"), problems &[404]),
    op!("queues" "route.limits", LIMITS, problems &[404]),
    op!("queues" "route.limits_put", LIMITS, body BodyDoc::Json("QueueLimits"), problems &[]),
    op!("queues" "route.queue_events", JOB_EVENTS, problems &[404]),
    op!("queues" "route.queue_events_put", JOB_EVENTS, body BodyDoc::Json("QueueEvents"), problems &[]),
    op!("queues" "route.groups", GROUPS, problems &[404]),
    op!("queues" "route.groups_put", GROUPS, body BodyDoc::Json("GroupLimits"), problems &[]),
    op!("queues" "route.kinds_put", GROUPS, body BodyDoc::Json("KindLimits"), problems &[]),
    op!("queues" "route.group_by_put", GROUPS, body BodyDoc::Json("GroupBy"), problems &[]),
    op!("queues" "route.dead_retry", COUNT, query &[KIND], body None, problems &[404]),
    op!("queues" "route.dead_delete", COUNT, query &[KIND], body None, problems &[404]),
    op!("workers" "route.workers", &[(200, AnswerDoc::List("Worker"))]),
    op!("work" "route.leave", COUNT, problems &[404]),
    op!("cluster" "route.cluster", &[(200, AnswerDoc::One("Cluster"))]),
    op!("cluster" "route.node_drain", COUNT, query HOLD, body None, problems &[404, 409, 422, 504]),
    op!("overview" "route.overview", &[(200, AnswerDoc::One("Overview"))]),
    op!("schedules" "route.schedules", &[(200, AnswerDoc::List("Schedule"))]),
    op!("schedules" "route.schedule_put", SCHEDULE, body BodyDoc::Json("NewSchedule"), problems &[404, 409]),
    op!("schedules" "route.schedule", SCHEDULE, problems &[404]),
    op!("schedules" "route.schedule_put_named", SCHEDULE, body BodyDoc::Json("NewSchedule"), problems &[404, 409]),
    op!("schedules" "route.schedule_delete", COUNT, problems &[404]),
    op!("schedules" "route.schedule_pause", SCHEDULE, problems &[404]),
    op!("schedules" "route.schedule_resume", SCHEDULE, problems &[404]),
    op!("schedules" "route.schedule_trigger", &[(201, AnswerDoc::One("Taken"))], problems &[404, 422]),
    op!("access" "route.tokens", &[(200, AnswerDoc::List("AccessToken"))]),
    op!("access" "route.token_create", &[(201, AnswerDoc::One("AccessTokenMade"))], body BodyDoc::Json("NewAccessToken"), problems &[409]),
    op!("access" "route.token_revoke", &[(200, AnswerDoc::One("AccessToken"))], problems &[404, 409]),
    op!("access" "route.audit", &[(200, AnswerDoc::One("AuditPage"))], query AUDIT, body None, problems &[422]),
    op!("health" "route.metrics", &[(200, AnswerDoc::Text)]),
    op!("health" "route.metrics_node", &[(200, AnswerDoc::Text)]),
    op!("health" "route.healthz", &[(200, AnswerDoc::Text)]),
    op!("health" "route.readyz", &[(200, AnswerDoc::Text)]),
    op!("overview" "route.openapi", &[(200, AnswerDoc::Any)]),
];
