//! The job types: [`JobSpec`] is submitted by a client, [`Job`] is stored, and [`AttemptRecord`] describes
//! one run.

pub mod amqp;
mod chunk;
pub mod dead_letter;
mod group;
mod hook;
pub mod length;
mod membership;
mod metadata;
mod needs;
pub mod payload_path;
pub(crate) mod payload_values;
mod record;
mod redelivery;
mod returns;
mod state;
mod subject;
pub mod unique;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use chunk::{Chunk, ChunkIds, DeletedBitmap};
pub use group::validate_group;
pub use hook::EndedJob;
pub use membership::{Membership, OnCancel, Stepping, WaitDetail, WaitType};
pub use metadata::{
    Compare, Empty, Envelope, HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER, Json, Metadata, RunState,
    Sparse, header,
};
pub use needs::validate_labels;
pub use record::{BadRecord, decode_job, encode_job, job_id_of};
pub use record::{body_of, encoded_bytes, payload_bytes_of, record_bytes};
pub use state::{JobState, TRANSITIONS};

use crate::id::{InvalidName, JobId, WorkerId};
use crate::limits;
use crate::retry::Backoff;
use crate::time::Timestamp;

/// The default content type of a payload.
pub const JSON: &str = "application/json";
/// The kind of the jobs whose payload is a command line.
#[doc(hidden)]
pub const SHELL_KIND: &str = "shell";

/// The content type of a [note](Payload::note), which explains why a job's result was not stored.
const NOTE: &str = "text/x-windlass-note";

/// Bytes with a content type; cheap to clone.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Payload {
    /// MIME type; empty means [`JSON`].
    pub content_type: String,
    /// The bytes, untouched by the server.
    pub data: Bytes,
}

impl Payload {
    /// A JSON payload from bytes that are already JSON.
    pub fn json(data: impl Into<Bytes>) -> Payload {
        Payload { content_type: String::new(), data: data.into() }
    }

    /// Creates a note, which is stored in place of a successful job's result and explains why the result
    /// could not be stored. A note is plain text rather than JSON, so that a client without support for notes
    /// gets a parse error instead of mistaking the note for the result.
    pub fn note(sentence: impl Into<String>) -> Payload {
        Payload { content_type: NOTE.to_owned(), data: sentence.into().into() }
    }

    /// The text of a [note](Payload::note); `None` for anything else.
    pub fn as_note(&self) -> Option<&str> {
        std::str::from_utf8(&self.data).ok().filter(|_| self.content_type == NOTE)
    }

    /// The content type, [`JSON`] when none was given.
    pub fn mime(&self) -> &str {
        if self.content_type.is_empty() { JSON } else { &self.content_type }
    }

    /// Returns the text if the content type is JSON and the bytes are valid JSON.
    pub fn as_json(&self) -> Option<&str> {
        let json: &serde_json::value::RawValue = serde_json::from_slice(&self.data).ok()?;
        self.is_json().then(|| json.get())
    }

    /// Returns whether two payloads are equal, apart from the spacing of JSON and the order of its keys.
    pub(crate) fn is_equivalent(&self, other: &Payload) -> bool {
        (self.mime(), &self.data) == (other.mime(), &other.data)
            || self.is_json() && other.is_json() && crate::json::is_equivalent(&self.data, &other.data)
    }

    /// Whether the content type is JSON, such as `application/json; charset=utf-8` or
    /// `application/cloudevents+json`.
    pub fn is_json(&self) -> bool {
        self.content_type.is_empty() || self.content_type == JSON || is_json_type(&self.content_type)
    }
}

/// Whether a media type names JSON, whatever its case and parameters.
pub fn is_json_type(media: &str) -> bool {
    let essence = media.split(';').next().unwrap_or_default().trim_end().as_bytes();
    essence
        .last_chunk::<5>()
        .is_some_and(|[sign, name @ ..]| b"/+".contains(sign) && name.eq_ignore_ascii_case(b"json"))
}

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Payload({}, {} bytes)", self.mime(), self.data.len())
    }
}

impl Encode for Payload {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.content_type.encode(encoder)?;
        self.data.as_ref().encode(encoder)
    }
}

impl<C> Decode<C> for Payload {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Payload, DecodeError> {
        Ok(Payload { content_type: String::decode(decoder)?, data: Vec::<u8>::decode(decoder)?.into() })
    }
}

bincode::impl_borrow_decode!(Payload);

/// When a job may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub enum RunAt {
    /// Immediately.
    #[default]
    Now,
    /// Not before this wall-clock instant.
    At(Timestamp),
    /// This many milliseconds after the server has received the job.
    AfterMs(u64),
}

impl RunAt {
    /// Returns the earliest start time of a job that arrives at `now`.
    pub fn after(self, now: Timestamp) -> Timestamp {
        match self {
            RunAt::Now => now,
            RunAt::At(at) => at.max(now),
            RunAt::AfterMs(ms) => now.plus_ms(ms),
        }
    }
}

/// Options that most jobs leave at their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct JobOptions {
    /// The deadline for starting the job. A job that has not started by then never runs. In a request, a
    /// value of up to ten years is interpreted as a duration from the job's arrival rather than as an
    /// absolute time, so that the client's clock does not matter. Defaults to never.
    pub expires_at: Option<Timestamp>,
    /// The time limit for one attempt, in milliseconds. An attempt that exceeds it is cancelled and counts as
    /// failed. Defaults to no limit.
    pub timeout_ms: Option<u64>,
    /// The maximum number of attempts, including the first. Defaults to [`limits::MAX_ATTEMPTS_DEFAULT`].
    pub max_attempts: Option<u32>,
    /// The delay between attempts. Defaults to [`Backoff::default`].
    pub backoff: Option<Backoff>,
    /// How long the job and its result are stored after it succeeded, was cancelled or expired, in
    /// milliseconds. It takes precedence over the retention of the queue. Without either, the job is stored
    /// for a day while there is room.
    pub retention_ms: Option<u64>,
    /// Arbitrary tags.
    pub tags: Vec<String>,
    /// The headers, and the further options such as the group and the unique key.
    pub meta: Metadata,
}

/// A job as submitted by a client.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JobSpec {
    /// Idempotency key: enqueueing the same id again in the same queue creates no second job. Defaults to a
    /// new UUIDv7, generated by the client library or else by the server.
    pub id: Option<JobId>,
    /// The job kind, which selects the handler, such as `send_email`.
    pub kind: String,
    /// The handler's argument.
    pub payload: Payload,
    /// The priority, from -128 to 127. Jobs with a higher priority run first. Defaults to 0.
    pub priority: i8,
    /// When the job may start. Defaults to immediately.
    pub run_at: RunAt,
    /// Further options; `None` if all have their defaults, which keeps frames and records short.
    pub options: Option<Box<JobOptions>>,
}

impl JobSpec {
    /// A job of `kind` with `payload` and every option at its default.
    pub fn new(kind: impl Into<String>, payload: Payload) -> JobSpec {
        JobSpec { id: None, kind: kind.into(), payload, priority: 0, run_at: RunAt::Now, options: None }
    }

    /// The options, created if necessary.
    pub fn options_mut(&mut self) -> &mut JobOptions {
        self.options.get_or_insert_with(Box::default)
    }

    /// The headers and the further options.
    #[inline]
    pub fn meta(&self) -> &Metadata {
        self.options.as_ref().map_or(Metadata::EMPTY, |options| &options.meta)
    }

    /// The headers and the further options, created if necessary.
    pub fn meta_mut(&mut self) -> &mut Metadata {
        &mut self.options_mut().meta
    }

    /// Marks the job as a message to be published to `exchange` with `routing_key`.
    pub fn publish_to(&mut self, exchange: &str, routing_key: &str) {
        let envelope = &mut *self.meta_mut().envelope;
        (envelope.exchange, envelope.routing_key) = (Some(exchange.to_owned()), Some(routing_key.to_owned()));
    }

    /// Returns the exchange and routing key if the job is a message, and `None` otherwise.
    pub fn destination(&self) -> Option<(&str, &str)> {
        let envelope = &*self.meta().envelope;
        Some((envelope.exchange.as_deref()?, envelope.routing_key.as_deref()?))
    }

    /// Returns the approximate size in bytes, in memory and in the store.
    pub fn weight(&self) -> usize {
        let options = self.options.as_deref().map_or(0, JobOptions::weight);
        size_of::<JobSpec>()
            + self.kind.len()
            + self.payload.content_type.len()
            + self.payload.data.len()
            + options
    }

    /// Converts an expiry relative to the job's arrival to an absolute time; see [`JobOptions::expires_at`].
    pub fn settle_expiry(&mut self, now: Timestamp) {
        let expiry = self.options.as_deref_mut().and_then(|options| options.expires_at.as_mut());
        if let Some(at) = expiry.filter(|at| at.0 <= limits::DELAY_MS_MAX) {
            *at = now.plus_ms(at.0);
        }
    }

    /// Checks all limits that do not depend on the queue.
    ///
    /// # Errors
    /// [`InvalidName`] with a message that states the first violated rule.
    pub fn validate(&self, now: Timestamp) -> Result<(), InvalidName> {
        let refuse = |text: String| Err(InvalidName(text));
        validate_kind(&self.kind)?;
        if self.payload.data.len() > limits::PAYLOAD_BYTES_MAX {
            return refuse(format!(
                "the payload has {} bytes, at most {} are allowed; store large data elsewhere and pass a reference",
                self.payload.data.len(),
                limits::PAYLOAD_BYTES_MAX
            ));
        }
        if self.payload.content_type.len() > limits::CONTENT_TYPE_BYTES_MAX {
            return refuse(format!(
                "a content type must be at most {} bytes long",
                limits::CONTENT_TYPE_BYTES_MAX
            ));
        }
        let delay = match self.run_at {
            RunAt::Now => 0,
            RunAt::At(at) => at.since_ms(now),
            RunAt::AfterMs(ms) => ms,
        };
        if delay > limits::DELAY_MS_MAX {
            let latest = now.plus_ms(limits::DELAY_MS_MAX).to_rfc3339();
            return refuse(format!(
                "a job can be delayed by ten years at most; the latest allowed time is {latest}"
            ));
        }
        let Some(options) = &self.options else { return Ok(()) };
        options.validate()?;
        self.validate_unique()
    }
}

/// Checks the name of a job kind.
///
/// # Errors
/// [`InvalidName`] with a message that states the violated rule.
#[inline]
pub fn validate_kind(kind: &str) -> Result<(), InvalidName> {
    if kind.is_empty() || kind.len() > limits::KIND_BYTES_MAX {
        return Err(InvalidName(format!("a job kind must be 1 to {} bytes long", limits::KIND_BYTES_MAX)));
    }
    if kind.chars().any(char::is_control) {
        return Err(InvalidName("the job kind must not contain control characters".to_owned()));
    }
    Ok(())
}

impl JobOptions {
    /// Limits on messages and workflows use this size, so the fields of the metadata count as their headers.
    fn weight(&self) -> usize {
        const FIXED: usize = size_of::<JobOptions>() - size_of::<Metadata>() + size_of::<Vec<()>>();
        FIXED + self.tags.iter().map(|tag| tag.len() + 24).sum::<usize>() + self.meta.bytes(48)
    }

    fn validate(&self) -> Result<(), InvalidName> {
        let refuse = |text: String| Err(InvalidName(text));
        if self.max_attempts.is_some_and(|n| n == 0 || n > limits::ATTEMPTS_MAX) {
            return refuse(format!("max_attempts must be from 1 to {}", limits::ATTEMPTS_MAX));
        }
        if self.timeout_ms == Some(0) {
            return refuse(
                "a timeout of 0 ms would fail every attempt; leave it out for no limit".to_owned(),
            );
        }
        if self.tags.len() > limits::TAGS_MAX || self.tags.iter().any(|t| t.len() > limits::TAG_BYTES_MAX) {
            return refuse(format!(
                "a job may have at most {} tags of {} bytes",
                limits::TAGS_MAX,
                limits::TAG_BYTES_MAX
            ));
        }
        if !self.meta.fits_header_limits() {
            return refuse(format!(
                "a job may have at most {} headers of {} bytes together",
                limits::HEADERS_MAX,
                limits::HEADERS_BYTES_MAX
            ));
        }
        self.group().map_or(Ok(()), validate_group)?;
        self.meta.validate_needs()?;
        self.backoff.as_ref().map_or(Ok(()), Backoff::validate)
    }
}

/// Result of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum AttemptOutcome {
    /// The handler finished.
    Succeeded,
    /// The handler returned an error, panicked or ran out of time.
    Failed,
    /// The handler postponed the job. This does not count as an attempt.
    Snoozed,
    /// The worker returned the job unfinished. This does not count as an attempt.
    Released,
    /// The worker was lost, or its lease expired.
    Lost,
    /// The job was cancelled while it ran, or by its handler.
    Cancelled,
}

/// One run of a job, as kept in its history.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct AttemptRecord {
    /// The attempt number, starting at 1. A run that does not use up an attempt, such as a snoozed one, has
    /// the same number as the next run.
    pub attempt: u32,
    /// The worker process.
    pub worker: WorkerId,
    /// When the job was delivered to the worker.
    pub started_at: Timestamp,
    /// When the end of the run was recorded.
    pub ended_at: Timestamp,
    /// How the run ended.
    pub outcome: AttemptOutcome,
    /// The error text, or an empty string if there was no error.
    pub error: String,
}

/// The maximum length in bytes of the name of an exchange, and of a routing key.
pub const ROUTING_KEY_BYTES_MAX: usize = 255;
/// The exchange of the events about the ends of jobs.
pub const EVENTS_EXCHANGE: &str = "windlass.events";
/// The header of a job that was pushed through the Faktory port.
pub const FAKTORY: &str = "faktory";
/// The content type of a payload that is a whole Faktory job, because its fields do not fit into the header.
pub const FAKTORY_CONTENT_TYPE: &str = "application/vnd.faktory.job+json";

/// A job in a queue: the spec with its defaults resolved, and its history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The job id.
    pub id: JobId,
    /// The job kind, which selects the handler.
    pub kind: String,
    /// The handler's argument.
    pub payload: Payload,
    /// Jobs with a higher priority run first.
    pub priority: i8,
    /// When the server accepted the job.
    pub enqueued_at: Timestamp,
    /// The earliest time of the next attempt. Equal to `enqueued_at` for a job without a delay.
    pub run_at: Timestamp,
    /// Options other than the defaults.
    pub options: Option<Box<JobOptions>>,
    /// Whether the job has the option [`redeliver`](Metadata::redeliver) by default.
    pub redelivers: bool,
    /// The job's history, or `None` until the first attempt has ended.
    pub past: Option<Box<JobHistory>>,
}

/// The history of a job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct JobHistory {
    /// The number of attempts used.
    pub attempts: u32,
    /// How often a worker was lost while running the job.
    pub crashes: u32,
    /// The last attempts, oldest first, at most [`limits::ATTEMPT_HISTORY_MAX`].
    pub history: Vec<AttemptRecord>,
    /// Why the job is in its final state, if that is not obvious ("killed its worker 3 times").
    pub reason: String,
    /// The final state and end time of a stored job, or `None` if it has not ended.
    pub ended: Option<(JobState, Timestamp)>,
    /// The result, if it is kept.
    pub result: Option<Payload>,
}

impl Job {
    /// Attempts used so far.
    pub fn attempts(&self) -> u32 {
        self.past.as_ref().map_or(0, |p| p.attempts)
    }

    /// The maximum number of attempts.
    pub fn max_attempts(&self) -> u32 {
        self.options.as_ref().and_then(|o| o.max_attempts).unwrap_or(limits::MAX_ATTEMPTS_DEFAULT)
    }

    /// When the job expires, or `None` if it never does.
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.options.as_ref().and_then(|o| o.expires_at)
    }

    /// Whether the job's expiry time has been reached.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at().is_some_and(|at| at <= now)
    }

    /// The headers, the further options and the state of steps and workflows.
    #[inline]
    pub fn meta(&self) -> &Metadata {
        self.options.as_ref().map_or(Metadata::EMPTY, |options| &options.meta)
    }

    /// The same, created if necessary.
    pub fn meta_mut(&mut self) -> &mut Metadata {
        &mut self.options.get_or_insert_default().meta
    }

    /// Whether the job becomes dead instead of expiring or being dropped, so that it can be forwarded to a
    /// dead-letter exchange.
    pub fn is_dead_lettered(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.meta.envelope.is_dead_lettered)
    }

    /// Returns the job's history, creating it if necessary.
    pub fn past_mut(&mut self) -> &mut JobHistory {
        self.past.get_or_insert_with(Box::default)
    }

    /// Approximate bytes in memory, for the memory limits.
    pub fn weight(&self) -> usize {
        let options = self.options.as_deref().map_or(0, JobOptions::weight);
        let past = self.past.as_ref().map_or(0, |p| {
            std::mem::size_of::<JobHistory>()
                + p.history.iter().map(|a| a.error.len() + 72).sum::<usize>()
                + p.result.as_ref().map_or(0, |r| r.data.len())
        });
        std::mem::size_of::<Job>() + self.kind.len() + self.payload.data.len() + options + past + 64
    }
}

/// Truncates `text` to at most `max` bytes at a character boundary, and marks it as truncated.
pub fn clip(mut text: String, max: usize) -> String {
    const MARK: &str = " … (cut)";
    if text.len() > max {
        let mut end = max.saturating_sub(MARK.len());
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
        text.push_str(MARK);
    }
    text
}

/// Creates a new job from its specification.
#[inline]
pub fn accepted(now: crate::time::Now, id: JobId, mut spec: JobSpec) -> Job {
    Job {
        redelivers: spec.settle_redeliver(),
        id,
        kind: spec.kind,
        payload: spec.payload,
        priority: spec.priority,
        enqueued_at: now.wall,
        run_at: spec.run_at.after(now.wall),
        options: spec.options,
        past: None,
    }
}
