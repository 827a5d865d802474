//! Describes the query parameters of the routes for the OpenAPI document.

use windlass_protocol::limits;

use self::ValueDoc::{Flag, Number, Queue, State, Text, WorkflowState};

/// A query parameter.
pub(crate) struct QueryDoc {
    pub(super) name: &'static str,
    pub(super) value: ValueDoc,
    pub(super) about: &'static str,
}

/// The type of a query parameter.
#[derive(Clone, Copy)]
pub(super) enum ValueDoc {
    Text,
    Queue,
    State,
    WorkflowState,
    /// An integer with its minimum and maximum.
    Number(u64, u64),
    Flag,
}

const fn query(name: &'static str, value: ValueDoc, about: &'static str) -> QueryDoc {
    QueryDoc { name, value, about }
}

const KIND: QueryDoc = query("kind", Text, "select only jobs of this kind");
const EXCHANGE: QueryDoc = query("exchange", Text, "the exchange to publish to; defaults to amq.topic");
const MUST_ROUTE: QueryDoc = query("must_route", Flag, "refuse the message if no queue receives it");
const LIMIT: QueryDoc =
    query("limit", Number(1, limits::PAGE_MAX as u64), "the number of entries per page; defaults to 50");
const QUEUE_OF_JOB: QueryDoc =
    query("queue", Queue, "the job's queue; needed if several queues have a job with this id");
const RESET_ATTEMPTS: QueryDoc = query("reset_attempts", Flag, "give a retried job all its attempts again");

pub(crate) const PUBLISH: &[QueryDoc] = &[
    EXCHANGE,
    MUST_ROUTE,
    query("kind", Text, "the kind of the resulting jobs; defaults to the routing key"),
    query("priority", Text, "-128 to 127; higher priorities run first; defaults to 0"),
    query("tag", Text, "a tag; may be repeated"),
    query("header", Text, "a header as NAME=VALUE; may be repeated"),
];
pub(crate) const MESSAGE: &[QueryDoc] = &[EXCHANGE, MUST_ROUTE];
pub(crate) const READ_STREAM: &[QueryDoc] = &[
    query(
        "from",
        Text,
        "an offset, first, last, next (the default), a time in RFC 3339, or an age such as 2h",
    ),
    query("consumer", Text, "start at the stored position of this consumer, if it has one"),
    query("topic", Text, "select only messages whose topic matches this pattern; may be repeated"),
    query("filter", Text, "select only messages that match this filter"),
    query("limit", Number(1, limits::BATCH_JOBS_MAX as u64), "the number of messages; defaults to 100"),
    query("wait_ms", Number(0, limits::FETCH_WAIT_MS_MAX), "how long to wait for a message; defaults to 0"),
    query("skip_deleted", Flag, "go on at the first offset if the offset in from has been deleted"),
    query("incarnation", Number(0, i64::MAX as u64), "fail unless the stream still has this incarnation"),
];
pub(crate) const ROUTE: &[QueryDoc] = &[query("key", Text, "the routing key of the message"), EXCHANGE];
pub(crate) const EVENTS: &[QueryDoc] = &[
    query("queue", Queue, "the queue for the jobs; defaults to the queue named default"),
    query("exchange", Text, "publish the event to this exchange instead, with its type as the routing key"),
    query("key", Text, "publish the event with this routing key"),
];
pub(crate) const UNBIND: &[QueryDoc] =
    &[query("queue", Queue, "the bound queue"), query("routing_key", Text, "the routing key of the binding")];
pub(crate) const LIST_JOBS: &[QueryDoc] = &[
    query("queue", Queue, "select only jobs of this queue"),
    query("state", State, "select only jobs in this state"),
    KIND,
    query(
        "filter",
        Text,
        "a filter; a job must match all of its terms, such as state:dead error:\"timed out\" \
         args.user.id:123 age>10m",
    ),
    CURSOR,
    LIMIT,
];
pub(crate) const ONE_JOB: &[QueryDoc] = &[QUEUE_OF_JOB];
const TURN: QueryDoc =
    query("turn", Text, "refuse the signal unless the job is in this turn, such as turns:3");
pub(crate) const NODE_SIGNAL: &[QueryDoc] = &[TURN];
pub(crate) const SIGNAL: &[QueryDoc] = &[
    QUEUE_OF_JOB,
    TURN,
    query("replace", Flag, "replace the value of a signal that a waiting or dead job has"),
];
pub(crate) const RETRY: &[QueryDoc] = &[QUEUE_OF_JOB, RESET_ATTEMPTS];
const TIMEOUT: QueryDoc = query(
    "timeout_ms",
    Number(0, limits::WAIT_MS_MAX),
    "the maximum time to wait, in milliseconds; defaults to 30,000",
);
pub(crate) const WAIT: &[QueryDoc] = &[QUEUE_OF_JOB, TIMEOUT];
const CURSOR: QueryDoc = query("cursor", Text, "the value of next from the previous page");
const VALUES_LIMIT: QueryDoc = query(
    "limit",
    Number(1, limits::PAGE_MAX as u64),
    "the number of entries per page; defaults to the maximum; a page with large values has fewer",
);
pub(crate) const WORKFLOWS: &[QueryDoc] = &[
    query(
        "name",
        Text,
        "select only workflows whose names begin with this text, in the order of their names",
    ),
    query("state", WorkflowState, "select only workflows in this state"),
    CURSOR,
    LIMIT,
];
pub(crate) const WAIT_WORKFLOW: &[QueryDoc] = &[TIMEOUT];
pub(crate) const RESULTS: &[QueryDoc] = &[CURSOR, VALUES_LIMIT];
pub(crate) const STEPS: &[QueryDoc] = &[QUEUE_OF_JOB, CURSOR, VALUES_LIMIT];
pub(crate) const OUTPUT: &[QueryDoc] = &[
    QUEUE_OF_JOB,
    query("offset", Number(0, i64::MAX as u64), "begin after the event with this offset; defaults to 0"),
    query("last", Number(0, i64::MAX as u64), "skip all but this number of events"),
];
pub(crate) const DEAD_JOBS: &[QueryDoc] = &[KIND];
pub(crate) const RETRY_DEAD: &[QueryDoc] = &[KIND, RESET_ATTEMPTS];
pub(crate) const READY: &[QueryDoc] =
    &[query("ignore_space", Flag, "stay ready while a quota or a low disk refuses new jobs")];
pub(crate) const DELETE_QUEUE: &[QueryDoc] = &[
    query("if_empty", Flag, "delete the queue only if it contains no jobs"),
    query("running", Flag, "delete the queue even if jobs are running; their workers lose the leases"),
];
pub(crate) const DELETE_NAMESPACE: &[QueryDoc] =
    &[query("force", Flag, "delete the namespace even if it has jobs, workflows or schedules")];
pub(crate) const DELETE_BUDGET: &[QueryDoc] =
    &[query("force", Flag, "delete the budget even if steps wait for it; their attempts fail")];
pub(crate) const DRAIN: &[QueryDoc] = &[query(
    "hold_ms",
    Number(0, limits::DRAIN_HOLD_MS_MAX),
    "the time in milliseconds before the node may become the owner again; defaults to 30,000",
)];
pub(crate) const AUDIT: &[QueryDoc] =
    &[query("before", Number(0, u64::MAX), "return only entries whose seq is smaller than this"), LIMIT];
const RANGE: QueryDoc = query(
    "range_ms",
    Number(1, 30 * windlass_protocol::series::DAY_MS),
    "the time up to now in which attempts are counted, in milliseconds; defaults to one hour, or to the time \
     since the server started if that is less than ten minutes",
);
const WITHIN: QueryDoc = query(
    "within_ms",
    Number(0, limits::WAIT_MS_MAX),
    "how long to wait for the scan of the jobs, in milliseconds; defaults to 2,000",
);
const OF_QUEUE: QueryDoc = query("queue", Queue, "select only this queue");
pub(crate) const FAILURES: &[QueryDoc] = &[OF_QUEUE, RANGE, WITHIN];
pub(crate) const SUMMARY: &[QueryDoc] = &[
    query("filter", Text, "a filter; a job must match all of its terms"),
    CURSOR,
    query("skip_temporary", Flag, "leave out exclusive, auto-delete and expiring queues"),
    WITHIN,
];
pub(crate) const DEMAND: &[QueryDoc] =
    &[query("queues", Text, "the queues, separated by commas; defaults to all")];
pub(crate) const SERIES: &[QueryDoc] = &[
    OF_QUEUE,
    KIND,
    query("failure", Text, "select only the attempts that failed for the cause with this id"),
    RANGE,
    query("compare", Flag, "also sum the period before the range"),
];
