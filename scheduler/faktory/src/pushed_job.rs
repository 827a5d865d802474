//! Converts a job that a Faktory client pushes into a Windlass job.
//!
//! The arguments become the payload, so that a worker on any port can run the job. The other fields are
//! stored verbatim in the header [`ENVELOPE`]. If they are too large for a header, the whole job becomes the
//! payload, with the content type [`WHOLE`].

use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, Payload, RunAt};
use windlass_core::limits;
use windlass_core::time::Timestamp;
use windlass_core::unique::{Unique, UniqueUntil};

use crate::failure::EarlierFailure;
use crate::jid::{JID_BYTES_MAX, JID_BYTES_MIN, job_id, receipt};
use crate::json::{JsonFields, JsonObject, compact, object};
use crate::retries::{RETRY_DEFAULT, attempts};

/// The header that stores the fields of a pushed job other than its queue, type and arguments.
pub(super) const ENVELOPE: &str = windlass_core::job::FAKTORY;
/// The content type of a payload that contains the entire Faktory job instead of only its arguments.
pub(super) const WHOLE: &str = windlass_core::job::FAKTORY_CONTENT_TYPE;
/// Maximum size of the [`ENVELOPE`] header, which holds the job's Faktory fields. The remaining header space
/// is left for the trace context.
const ENVELOPE_BYTES_MAX: usize = limits::HEADERS_BYTES_MAX - 1_024;
/// The maximum value of `reserve_for`, in seconds.
const RESERVE_FOR_MAX: i64 = 86_400;
/// The minimum reservation time, in seconds.
const RESERVE_FOR_MIN: i64 = 60;
/// The W3C trace context keys, which Windlass workers read from a job's headers.
const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];
/// Maximum length of a trace context value that is copied to the headers, in bytes.
const TRACE_BYTES_MAX: usize = 256;

/// The job fields that the Faktory protocol defines.
const FIELDS: [&str; 13] = [
    "jid",
    "queue",
    "jobtype",
    "args",
    "created_at",
    "enqueued_at",
    "at",
    "reserve_for",
    "retry",
    "backtrace",
    "failure",
    "custom",
    "priority",
];

/// A job from a `PUSH` that has been validated and can be enqueued.
#[derive(Debug)]
pub(super) struct PushedJob {
    pub(super) jid: String,
    pub(super) queue: QueueName,
    pub(super) spec: JobSpec,
    /// The [`receipt`] that identifies a retry of the same `PUSH`.
    pub(super) receipt: JobId,
}

/// A rejected job and the reason for the rejection.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RejectedJob {
    /// The job's jid, or an empty string if it has none.
    pub(super) jid: String,
    pub(super) text: String,
}

/// Parses the array of jobs in a `PUSHB`.
///
/// # Errors
/// Fails if the array is invalid or too long. An invalid job only produces an `Err` entry in the result.
pub(super) fn read_many(text: &str, now: Timestamp) -> Result<Vec<Result<PushedJob, RejectedJob>>, String> {
    let jobs: Vec<&RawValue> =
        serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    if jobs.len() > super::PUSH_JOBS_MAX {
        return Err(format!("PUSHB has {} jobs, but the limit is {}", jobs.len(), super::PUSH_JOBS_MAX));
    }
    Ok(jobs.into_iter().map(|job| PushedJob::read(job.get(), now)).collect())
}

impl PushedJob {
    /// Parses and validates one job.
    ///
    /// # Errors
    /// Returns the first validation error.
    pub(super) fn read(text: &str, now: Timestamp) -> Result<PushedJob, RejectedJob> {
        let fields = object(text, &FIELDS).map_err(|text| RejectedJob { jid: String::new(), text })?;
        let jid = fields.read::<String>("jid").ok().flatten().unwrap_or_default();
        PushedJob::from_fields(&fields, &jid, receipt(text), now).map_err(|text| RejectedJob { jid, text })
    }

    fn from_fields(
        fields: &JsonFields<'_>,
        jid: &str,
        receipt: JobId,
        now: Timestamp,
    ) -> Result<PushedJob, String> {
        let terms = PushedFields::read(fields)?;
        if jid.len() < JID_BYTES_MIN {
            return Err("jobs must have a reasonable jid parameter".to_owned());
        }
        if jid.len() > JID_BYTES_MAX {
            return Err(format!("a jid must not exceed {JID_BYTES_MAX} bytes"));
        }
        if terms.jobtype.is_empty() {
            return Err("jobs must have a jobtype parameter".to_owned());
        }
        let args = terms.args.ok_or("jobs must have an args parameter")?;
        if terms.reserve_for > RESERVE_FOR_MAX {
            return Err("jobs cannot be reserved for more than one day".to_owned());
        }
        let queue = queue_name(terms.queue.as_deref().filter(|name| !name.is_empty()).unwrap_or("default"))?;
        let mut spec = JobSpec::new(terms.jobtype, Payload::default());
        spec.id = Some(job_id(jid, 0));
        spec.run_at = run_at(terms.at.as_deref(), now)?;
        spec.priority = priority(fields.get("priority"));
        let earlier = EarlierFailure::read(fields.get("failure")).map_or(0, |failed| failed.count());
        let envelope = envelope(jid, fields);
        let custom = fields.read::<JsonFields<'_>>("custom").ok().flatten();
        let args = compact(args.get()).into_owned();
        let unique = custom.as_ref().map_or(Ok(None), |custom| unique(custom, &args, spec.run_at, now))?;
        let options = spec.options_mut();
        options.max_attempts = Some(attempts(terms.retry, earlier));
        options.timeout_ms = reserve_ms(terms.reserve_for);
        options.expires_at = custom.as_ref().map_or(Ok(None), |custom| expiry(custom, now))?;
        if let Some(custom) = &custom {
            options.meta.headers = trace_context(custom);
            options.set_group(group(custom));
            spec.set_needs(&needs(custom));
        }
        if envelope.len() <= ENVELOPE_BYTES_MAX {
            spec.meta_mut().headers.push((ENVELOPE.to_owned(), envelope));
            spec.payload = Payload::json(args);
        } else {
            let mut whole = envelope;
            whole.pop();
            whole.push_str(",\"args\":");
            whole.push_str(&args);
            whole.push('}');
            spec.payload = Payload { content_type: WHOLE.to_owned(), data: whole.into() };
            // Without the header, the queue cannot tell that Faktory's counting applies.
            spec.meta_mut().redeliver = Some(false);
        }
        if unique.is_some() {
            spec.set_unique(unique.as_ref());
        }
        spec.validate(now).map_err(|error| error.0)?;
        Ok(PushedJob { jid: jid.to_owned(), queue, spec, receipt })
    }
}

/// The fields of a pushed job that the server interprets.
struct PushedFields<'a> {
    jobtype: String,
    queue: Option<String>,
    args: Option<&'a RawValue>,
    at: Option<String>,
    retry: i64,
    reserve_for: i64,
}

impl<'a> PushedFields<'a> {
    /// Parses the fields. It checks the types of all protocol fields, including those that the server does
    /// not use.
    fn read(fields: &JsonFields<'a>) -> Result<PushedFields<'a>, String> {
        for name in ["jid", "created_at", "enqueued_at"] {
            fields.read::<String>(name)?;
        }
        fields.read::<i64>("backtrace")?;
        for name in ["custom", "failure"] {
            fields.read::<JsonFields<'_>>(name)?;
        }
        let args = fields.get("args").filter(|args| args.get() != "null");
        if let Some(other) = args.filter(|args| !args.get().starts_with('[')) {
            let shown: String = other.get().chars().take(20).collect();
            return Err(format!("invalid JSON: field args: {shown} is not an array"));
        }
        Ok(PushedFields {
            jobtype: fields.read("jobtype")?.unwrap_or_default(),
            queue: fields.read("queue")?,
            args,
            at: fields.read("at")?,
            retry: fields.read("retry")?.unwrap_or(RETRY_DEFAULT),
            reserve_for: fields.read("reserve_for")?.unwrap_or(0),
        })
    }
}

/// Parses a queue name by Faktory's naming rules, which are stricter than those of Windlass.
///
/// # Errors
/// If the name is invalid, returns a message that states the violated rule.
pub(super) fn queue_name(name: &str) -> Result<QueueName, String> {
    let refuse = |rule: &str| Err(format!("cannot get \"{name}\" queue: {rule}"));
    if name.is_empty() || name.contains(|c: char| !(c.is_ascii_alphanumeric() || "._-".contains(c))) {
        return refuse("queue names must match [a-zA-Z0-9._-]+");
    }
    QueueName::new(name).or_else(|error| refuse(&error.0))
}

fn run_at(at: Option<&str>, now: Timestamp) -> Result<RunAt, String> {
    match at {
        None | Some("") => Ok(RunAt::Now),
        Some(text) => {
            let at = timestamp(text).ok_or_else(|| format!("invalid timestamp for 'at': '{text}'"))?;
            Ok(if at > now { RunAt::At(at) } else { RunAt::Now })
        }
    }
}

/// Parses an RFC 3339 time. It is rounded up to a millisecond, so that no job runs early. Times before 1970
/// become 0.
pub(super) fn timestamp(text: &str) -> Option<Timestamp> {
    let at = chrono::DateTime::parse_from_rfc3339(text).ok()?;
    let over = i64::from(at.timestamp_subsec_nanos() % 1_000_000 > 0);
    Some(Timestamp(u64::try_from(at.timestamp_millis() + over).unwrap_or(0)))
}

/// Maps the priorities 1 to 9 of older Faktory versions to -4 to 4. Current versions ignore the field, so an
/// invalid value is not an error.
fn priority(field: Option<&RawValue>) -> i8 {
    match field.and_then(|value| value.get().parse::<i64>().ok()) {
        Some(value @ 1..=9) => i8::try_from(value - 5).unwrap_or(0),
        _ => 0,
    }
}

/// Converts `reserve_for` to milliseconds, or to `None` if it is not set. The result is also the job's
/// timeout on workers of other ports.
fn reserve_ms(seconds: i64) -> Option<u64> {
    let asked = (seconds != 0).then_some(seconds.max(RESERVE_FOR_MIN))?;
    u64::try_from(asked).ok().map(|seconds| seconds * 1_000)
}

/// Parses `expires_at` or `expires_in` from a job's `custom` field.
fn expiry(custom: &JsonFields<'_>, now: Timestamp) -> Result<Option<Timestamp>, String> {
    if let Ok(Some(text)) = custom.read::<String>("expires_at") {
        let at = timestamp(&text).ok_or_else(|| format!("invalid timestamp for 'expires_at': '{text}'"))?;
        return Ok(Some(at));
    }
    let Ok(Some(seconds)) = custom.read::<f64>("expires_in") else { return Ok(None) };
    let ms = (seconds * 1_000.0).max(0.0);
    // The cast saturates, so a huge number means that the job never expires.
    Ok(Some(now.plus_ms(ms as u64)))
}

/// Parses `group`, a string or a number, from a job's `custom` field.
fn group(custom: &JsonFields<'_>) -> Option<String> {
    let number = || custom.read::<i64>("group").ok().flatten().map(|number| number.to_string());
    custom.read::<String>("group").ok().flatten().or_else(number)
}

/// Parses `needs`, a list or comma-separated string of labels, from a job's `custom` field. A value of
/// another type is treated as application data and ignored.
fn needs(custom: &JsonFields<'_>) -> Vec<String> {
    let text = || custom.read::<String>("needs").ok().flatten().map(|labels| vec![labels]);
    custom.read::<Vec<String>>("needs").ok().flatten().or_else(text).unwrap_or_default()
}

/// Parses `unique_for` (in seconds) and `unique_until` from a job's `custom` field. The delay of a scheduled
/// job is added to the period of uniqueness.
fn unique(
    custom: &JsonFields<'_>,
    args: &str,
    run_at: RunAt,
    now: Timestamp,
) -> Result<Option<Unique>, String> {
    let Some(seconds) = custom.read::<u64>("unique_for")?.filter(|seconds| *seconds > 0) else {
        return Ok(None);
    };
    let until = match custom.read::<String>("unique_until")?.as_deref() {
        None | Some("" | "success") => UniqueUntil::Success,
        Some("start") => UniqueUntil::Start,
        Some(other) => {
            return Err(format!("invalid 'unique_until': expected 'success' or 'start', but got '{other}'"));
        }
    };
    let for_ms = seconds.saturating_mul(1_000).saturating_add(run_at.after(now).since_ms(now));
    // Derive the unique key from the job's arguments, not from its payload. The payload of a job with large
    // custom fields includes the jid, so no two such payloads would be equal.
    let key = hex::encode(Sha256::digest(args));
    Ok(Some(Unique { until, for_ms: Some(for_ms.min(limits::DELAY_MS_MAX)), ..Unique::key(key) }))
}

fn trace_context(custom: &JsonFields<'_>) -> Vec<(String, String)> {
    let read = |name: &str| custom.read::<String>(name).ok().flatten();
    let short = |value: &String| value.len() <= TRACE_BYTES_MAX;
    TRACE_HEADERS.iter().filter_map(|name| Some(((*name).to_owned(), read(name).filter(short)?))).collect()
}

/// Serialises the job's fields other than its queue, type and arguments. Empty protocol fields and fields
/// that the server sets are omitted.
fn envelope(jid: &str, fields: &JsonFields<'_>) -> String {
    let mut out = JsonObject::new();
    out.text("jid", jid);
    for (name, value) in &fields.0 {
        let text = value.get();
        let empty = match name.as_str() {
            "jid" | "queue" | "jobtype" | "args" | "enqueued_at" => true,
            "at" | "created_at" => text == "null" || text == "\"\"",
            "retry" | "reserve_for" | "backtrace" | "custom" | "failure" | "priority" => text == "null",
            _ => false,
        };
        if !empty {
            out.raw(name, text);
        }
    }
    out.end()
}

#[cfg(test)]
#[path = "pushed_job_test.rs"]
mod tests;
