//! Enqueues a job inside the application's own PostgreSQL transaction, so that the job exists if and only if
//! the transaction commits.
//!
//! [`row`] returns the two values for [`INSERT`], which the application executes with any driver. A server
//! that was started with `--outbox URL` reads the committed rows, enqueues them and deletes them. The command
//! `windlass outbox sql` prints the table.
//!
//! ```
//! use windlass_worker::{Job, outbox};
//!
//! let row = outbox::row(Job::new("send_receipt", &7)?.queue("mail"))?;
//! assert!(row.job.contains(r#""kind":"send_receipt""#));
//! // tokio-postgres: tx.execute(outbox::INSERT, &[&row.id, &row.job]).await?;
//! // sqlx:           sqlx::query(outbox::INSERT).bind(&row.id).bind(&row.job).execute(&mut *tx).await?;
//! # Ok::<(), windlass_worker::Error>(())
//! ```

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value, json};
use windlass_protocol::id::JobId;
use windlass_protocol::job::{JobOptions, JobSpec, Payload, RunAt, header};
use windlass_protocol::requests::{ROUTING_KEY_BYTES_MAX, body};

use crate::client::{Client, Hooks};
use crate::error::Error;
use crate::job::{IntoJob, now, random_id};
use crate::message::Message;
use crate::spans::Span;

/// The statement that inserts a [`Row`]. Its parameters are [`Row::id`] and [`Row::job`], both as text.
pub const INSERT: &str = "INSERT INTO windlass_outbox (id, job) VALUES ($1::text::uuid, $2::text::json)";

/// The values of one row of the table `windlass_outbox`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "a row does nothing until it is inserted"]
pub struct Row {
    /// The job's id, which can be parsed as a [`JobId`]. It is random unless the job has an id or an
    /// idempotency key. If a unique key makes the server skip the job, no job ever has this id.
    pub id: String,
    /// The job or message as JSON.
    pub job: String,
}

/// Returns the outbox row for a job or a [`Message`]. To apply the hooks of a client, use
/// [`Client::outbox_row`].
///
/// A delay and an expiry count from the insertion of the row. [`or_refuse`](crate::Unique::or_refuse) skips
/// the job, because there is no caller to whom the server could return the refusal.
///
/// # Errors
/// Returns [`Error::Encode`] or [`Error::Invalid`] if the job is invalid, and [`Error::Invalid`] if a row
/// cannot express it:
///
/// - a payload that is not UTF-8, or that has a JSON content type but is not JSON
/// - two headers with the same name
/// - a time-ordered id (UUID version 7), which the server does not remember long enough to recognise a row
///   that it reads twice
/// - [`Message::must_route`]
pub fn row(job: impl IntoRow) -> Result<Row, Error> {
    job.into_row(None)
}

impl Client {
    /// Like [`outbox::row`](row), but runs this client's [hooks](Client::before_enqueue) first, and names
    /// its namespace in the row. It does not wait for the server, but a warning is logged later if that reads
    /// no outbox.
    ///
    /// # Errors
    /// Returns [`Error::Hook`] if a hook refuses the job, and the errors of [`outbox::row`](row).
    pub fn outbox_row(&self, job: impl IntoRow) -> Result<Row, Error> {
        job.into_row(Some(self))
    }
}

/// A value that can become an outbox row: a [`Message`], or anything that can be [enqueued](IntoJob).
pub trait IntoRow {
    #[doc(hidden)]
    fn into_row(self, client: Option<&Client>) -> Result<Row, Error>;
}

impl<J: IntoJob> IntoRow for J {
    fn into_row(self, client: Option<&Client>) -> Result<Row, Error> {
        let (queue, mut spec) = client.map_or(&Hooks::default(), Client::hooks).apply(self)?.into_parts()?;
        Client::allow_other_payload(client, &mut spec);
        if let Some(client) = client {
            client.prepare_row(&mut spec);
        }
        traced_row(queue.as_str(), &mut spec, json!({"queue": queue}))
    }
}

impl IntoRow for Message {
    fn into_row(self, client: Option<&Client>) -> Result<Row, Error> {
        let mut message = self.into_publish(client)?;
        if message.must_route {
            return Err(inexpressible("must_route, because the message is routed after the commit"));
        }
        if let Some(client) = client {
            client.prepare_row(&mut message.job);
        }
        let (publish, exchange) = (Some(message.routing_key.as_str()), message.exchange.as_deref());
        if publish.into_iter().chain(exchange).any(|name| name.len() > ROUTING_KEY_BYTES_MAX) {
            let text = format!("a topic or exchange must be at most {ROUTING_KEY_BYTES_MAX} bytes long");
            return Err(Error::Invalid(text));
        }
        traced_row(&message.routing_key, &mut message.job, json!({"publish": publish, "exchange": exchange}))
    }
}

/// Builds a row inside the job's `enqueue` span. The span cannot cover the insert, which the caller runs.
fn traced_row(destination: &str, spec: &mut JobSpec, members: Value) -> Result<Row, Error> {
    let id = row_id(spec.id)?;
    spec.id = Some(id);
    let span = Span::enqueue(destination, spec);
    let job = row_json(spec, members);
    span.end(job.as_ref().err());
    Ok(Row { id: id.to_string(), job: job? })
}

fn row_id(given: Option<JobId>) -> Result<JobId, Error> {
    if given.is_some_and(|id| id.time().is_some()) {
        return Err(inexpressible("an id of UUID version 7; leave the id out, or use an idempotency key"));
    }
    Ok(given.unwrap_or_else(random_id))
}

fn inexpressible(what: &str) -> Error {
    Error::Invalid(format!("an outbox row cannot have {what}"))
}

/// The JSON of a row, which has the form of a request to the HTTP API.
#[derive(Serialize)]
struct Body {
    #[serde(flatten)]
    members: Map<String, Value>,
    payload: Box<RawValue>,
}

/// Returns the JSON of a job that goes to the queue or topic in `destination`.
fn row_json(spec: &JobSpec, destination: Value) -> Result<String, Error> {
    // The patterns name every field, so that a new one cannot be forgotten here.
    let JobSpec { id: _, kind, payload, priority, run_at, options } = spec;
    let options = options.as_deref().cloned().unwrap_or_default();
    let JobOptions { expires_at, timeout_ms, max_attempts, backoff, retention_ms, tags, meta } = &options;
    let headers = meta.to_headers();
    let mut by_name = BTreeMap::new();
    for (name, value) in &headers {
        if by_name.insert(name.as_str(), value).is_some() {
            return Err(inexpressible(&format!("two headers with the name {name:?}")));
        }
    }
    by_name.retain(|name, _| ![header::GROUP, header::NEEDS, header::UNIQUE].contains(name));
    let start = match *run_at {
        RunAt::Now => Value::Null,
        RunAt::AfterMs(ms) => json!({"delay_ms": ms}),
        RunAt::At(at) => json!({"run_at": at.to_rfc3339()}),
    };
    let job = json!({
        "kind": kind, "content_type": Some(&*payload.content_type).filter(|it| !it.is_empty()),
        "priority": Some(priority).filter(|it| **it != 0), "expires_in_ms": expires_at.map(|within| within.0),
        "timeout_ms": timeout_ms, "max_attempts": max_attempts, "backoff": backoff, "retention_ms": retention_ms,
        "tags": tags, "headers": Some(by_name).filter(|it| !it.is_empty()), "group": meta.group(), "needs": Vec::from_iter(meta.needs()),
        "unique": meta.unique.as_deref(),
    });
    let parts = [job, destination, start].into_iter().filter_map(|part| part.as_object().cloned());
    let is_set = |(_, value): &(String, Value)| ![Value::Null, json!([])].contains(value);
    let body = Body { members: parts.flatten().filter(is_set).collect(), payload: payload_json(payload)? };
    let json = serde_json::to_string(&body).map_err(Error::Encode)?;
    // The server reads the row after the commit, when the caller can no longer get an error.
    body::job_or_message(json.as_bytes(), now()).map_err(|e| Error::Invalid(e.to_string()))?;
    Ok(json)
}

/// Returns a JSON payload unchanged, and any other payload as a string.
fn payload_json(payload: &Payload) -> Result<Box<RawValue>, Error> {
    let text = std::str::from_utf8(&payload.data)
        .map_err(|_| inexpressible("a payload that is not UTF-8; encode it, for example in Base64"))?;
    // The server reads types such as `application/vnd.acme+json` as JSON too.
    if payload.mime().to_ascii_lowercase().contains("json") {
        let invalid = |e| Error::Invalid(format!("the payload is not valid {}: {e}", payload.mime()));
        RawValue::from_string(text.to_owned()).map_err(invalid)
    } else {
        to_raw_value(text).map_err(Error::Encode)
    }
}

#[cfg(test)]
#[path = "outbox_test.rs"]
mod tests;
