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
//! assert_eq!(row.job, r#"{"kind":"send_receipt","queue":"mail","payload":7}"#);
//! // tokio-postgres: tx.execute(outbox::INSERT, &[&row.id, &row.job]).await?;
//! // sqlx:           sqlx::query(outbox::INSERT).bind(&row.id).bind(&row.job).execute(&mut *tx).await?;
//! # Ok::<(), windlass_worker::Error>(())
//! ```

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{GROUP, JobOptions, JobSpec, NEEDS, Payload, RunAt};
use windlass_core::requests::{ROUTING_KEY_BYTES_MAX, body};
use windlass_core::retry::Backoff;
use windlass_core::unique::{self, UniqueOption};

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
        if let Some(client) = client {
            client.prepare_row(&mut spec);
        }
        traced_row(queue.as_str(), &mut spec, |spec| {
            Body { queue: Some(&queue), ..Body::of(spec)? }.to_json()
        })
    }
}

impl IntoRow for Message {
    fn into_row(self, client: Option<&Client>) -> Result<Row, Error> {
        let mut message = self.into_publish(client.map_or(&Hooks::default(), Client::hooks))?;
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
        let to_json = |spec: &JobSpec| Body { publish, exchange, ..Body::of(spec)? }.to_json();
        traced_row(&message.routing_key, &mut message.job, to_json)
    }
}

/// Builds a row inside the job's `enqueue` span. The span cannot cover the insert, which the caller runs.
fn traced_row(
    destination: &str,
    spec: &mut JobSpec,
    to_json: impl FnOnce(&JobSpec) -> Result<String, Error>,
) -> Result<Row, Error> {
    let id = row_id(spec.id)?;
    spec.id = Some(id);
    let span = Span::enqueue(destination, spec);
    let job = to_json(spec);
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

/// The body of `POST /jobs` without `id`, and the destination of a message.
#[derive(Serialize)]
struct Body<'a> {
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<&'a QueueName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    publish: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exchange: Option<&'a str>,
    payload: Box<RawValue>,
    #[serde(skip_serializing_if = "str::is_empty")]
    content_type: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<i8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_at: Option<String>,
    #[serde(flatten)]
    options: Option<Options<'a>>,
}

#[derive(Serialize)]
struct Options<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_attempts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff: Option<&'a Backoff>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention_ms: Option<u64>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    tags: &'a [String],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    needs: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique: Option<UniqueOption>,
}

impl<'a> Body<'a> {
    fn of(spec: &'a JobSpec) -> Result<Body<'a>, Error> {
        // The patterns name every field, so that a new option does not compile until it is added here.
        let JobSpec { id: _, kind, payload, priority, run_at, options } = spec;
        let (delay_ms, run_at) = match *run_at {
            RunAt::Now => (None, None),
            RunAt::AfterMs(ms) => (Some(ms), None),
            RunAt::At(at) => (None, Some(at.to_rfc3339())),
        };
        Ok(Body {
            kind,
            queue: None,
            publish: None,
            exchange: None,
            payload: payload_json(payload)?,
            content_type: &payload.content_type,
            priority: Some(*priority).filter(|priority| *priority != 0),
            delay_ms,
            run_at,
            options: options.as_deref().map(Options::of).transpose()?,
        })
    }

    /// Returns the JSON if the server's parser accepts it. The server reads the row after the commit, when
    /// its refusal would no longer reach the application.
    fn to_json(&self) -> Result<String, Error> {
        let json = serde_json::to_string(self).map_err(Error::Encode)?;
        body::job_or_message(json.as_bytes(), now()).map_err(|e| Error::Invalid(e.to_string()))?;
        Ok(json)
    }
}

impl<'a> Options<'a> {
    fn of(options: &'a JobOptions) -> Result<Options<'a>, Error> {
        let JobOptions { expires_at, timeout_ms, max_attempts, backoff, retention_ms, tags, headers } =
            options;
        let mut by_name = BTreeMap::new();
        for (name, value) in headers {
            if by_name.insert(name.as_str(), value.as_str()).is_some() {
                return Err(inexpressible(&format!("two headers with the name {name:?}")));
            }
        }
        // These headers store options that have their own keys in JSON.
        by_name.retain(|name, _| ![GROUP, NEEDS, unique::HEADER].contains(name));
        Ok(Options {
            // `Job::expires_in` stores a duration in this field.
            expires_in_ms: expires_at.map(|within| within.0),
            timeout_ms: *timeout_ms,
            max_attempts: *max_attempts,
            backoff: backoff.as_ref(),
            retention_ms: *retention_ms,
            tags,
            headers: by_name,
            group: options.group(),
            needs: options.needs().collect(),
            unique: UniqueOption::of(headers),
        })
    }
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
