//! Describes the bodies that are parsed or written by hand, and so have no type to derive a schema from.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use std::collections::BTreeMap;

use utoipa::openapi::schema::OneOfBuilder;
use utoipa::openapi::{Ref, RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};
use windlass_protocol::requests::body::JobBody;
use windlass_protocol::unique::Unique;

type NewJob = JobBody<'static>;

/// The body of a batch.
pub(crate) enum NewJobs {}

impl PartialSchema for NewJobs {
    fn schema() -> RefOr<Schema> {
        OneOfBuilder::new()
            .item(Ref::from_schema_name(NewJob::name()).to_array_builder())
            .item(Ref::from_schema_name(NewJobsObject::name()))
            .description(Some("A batch: either a list of jobs, or an object that contains the list."))
            .into()
    }
}

impl ToSchema for NewJobs {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        schemas.push((NewJobsObject::name().into_owned(), NewJobsObject::schema()));
        NewJobsObject::schemas(schemas);
    }
}

/// A batch in the form of an object.
#[derive(ToSchema)]
struct NewJobsObject {
    #[schema(min_items = 1, max_items = 10_000)]
    jobs: Vec<NewJob>,
}

/// The body of a message.
pub(crate) enum NewMessage {}

impl PartialSchema for NewMessage {
    fn schema() -> RefOr<Schema> {
        let mut schema = NewJob::schema();
        if let RefOr::T(Schema::Object(job)) = &mut schema {
            job.properties.retain(|name, _| name != "queue");
            job.required.retain(|name| name != "kind");
            let about =
                "A message to publish, with the options of a job. Its kind defaults to the routing key.";
            job.description = Some(about.to_owned());
        }
        schema
    }
}

impl ToSchema for NewMessage {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        NewJob::schemas(schemas);
    }
}

/// A message among several.
enum NewTopicMessage {}

impl PartialSchema for NewTopicMessage {
    fn schema() -> RefOr<Schema> {
        let mut schema = NewMessage::schema();
        if let RefOr::T(Schema::Object(message)) = &mut schema {
            message.properties.insert("topic".to_owned(), String::schema());
            message.required.push("topic".to_owned());
        }
        schema
    }
}

impl ToSchema for NewTopicMessage {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        NewJob::schemas(schemas);
    }
}

/// Messages to publish together. The body may also be the list itself.
#[derive(ToSchema)]
pub(crate) struct NewMessages {
    #[schema(min_items = 1, max_items = 10_000)]
    messages: Vec<NewTopicMessage>,
}

/// An event in the JSON format of CloudEvents 1.0. Its type becomes the kind of the job.
#[derive(ToSchema)]
pub(super) struct CloudEvent {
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

/// A schedule with its settings and its history.
#[derive(ToSchema)]
pub(crate) struct Schedule {
    name: String,
    cron: Option<String>,
    every_ms: Option<u64>,
    zone: String,
    catch_up: String,
    /// The number of missed times to fire for. Omitted unless `catch_up` is `all`.
    catch_up_max: u32,
    /// `skip`, `retry`, `queue` or `cancel`. Omitted for `allow`.
    overlap: String,
    /// The jobs are delayed by less than this. Omitted if they are not delayed.
    spread_ms: u64,
    /// No earlier time is due. Omitted if not set.
    from: u64,
    /// No later time is due. Omitted if not set.
    until: u64,
    /// The workflow that the schedule starts. If it has one, the keys of a job are omitted.
    workflow: serde_json::Value,
    queue: String,
    /// The routing key of the messages that the schedule publishes.
    publish: Option<String>,
    exchange: Option<String>,
    kind: String,
    /// The payload of the jobs. Text that is not JSON is returned as a string, and binary data is omitted.
    payload: serde_json::Value,
    /// The media type of the payload. Omitted for JSON.
    content_type: String,
    priority: i8,
    timeout_ms: Option<u64>,
    max_attempts: Option<u32>,
    /// Omitted if the jobs have the default.
    redeliver: bool,
    /// Omitted unless it is `true`.
    keep_expiry: bool,
    /// Omitted unless it is `true`.
    live_log: bool,
    /// The delay before a retry, in the same form as in a job.
    backoff: Option<serde_json::Value>,
    retention_ms: Option<u64>,
    tags: Vec<String>,
    headers: BTreeMap<String, String>,
    group: Option<String>,
    /// The labels that a worker must have to receive the jobs.
    needs: Vec<String>,
    unique: Option<Unique>,
    paused: bool,
    /// True if no time is left before `until`, and otherwise omitted.
    finished: bool,
    /// Why the schedule cannot fire, or why it has skipped its last time. Omitted if there is no error.
    error: String,
    /// The scheduled time of the last firing.
    last_fired: Option<u64>,
    /// The id of the job that the last firing enqueued.
    last_job: Option<String>,
    /// The number of firings, not counting manual ones.
    fired_total: u64,
    /// The number of firings that were skipped for any reason but a pause.
    skipped_total: u64,
    /// The times of the next firings, at most five.
    next: Vec<u64>,
}
