//! Serialises jobs for Faktory workers. A pushed job is returned with its original fields and its failure
//! history. A job from another port is converted to Faktory's format.

use std::borrow::Cow;

use serde_json::value::RawValue;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{AttemptOutcome, Job, JobState, Metadata, Payload};
use windlass_core::requests::JobView;
use windlass_core::time::Timestamp;
use windlass_core::workers::RetryTerms;

use crate::failure::{EarlierFailure, from_error};
use crate::jid::job_id;
use crate::json::{JsonFields, JsonObject, quote};
use crate::pushed_job::{ENVELOPE, PushedJob, WHOLE};
use crate::retries::{RESERVE_MS_DEFAULT, RESERVE_MS_MIN, RETRY_DEFAULT};

impl PushedJob {
    /// Returns the JSON that `FETCH` would return for this job if it were enqueued at `now`.
    pub(super) fn round_trip(self, now: Timestamp) -> String {
        let job = Job {
            id: job_id(&self.jid, 0),
            kind: self.spec.kind,
            payload: self.spec.payload,
            priority: self.spec.priority,
            enqueued_at: now,
            run_at: now,
            options: self.spec.options,
            redelivers: false,
            past: None,
        };
        FetchedJob::of_job(&self.queue, &job).serialise().json
    }
}

/// The fields needed to serialise a job, borrowed from a `Job` or a `JobView`.
pub(super) struct FetchedJob<'a> {
    id: JobId,
    queue: &'a QueueName,
    kind: &'a str,
    payload: &'a Payload,
    meta: &'a Metadata,
    enqueued_at: Timestamp,
    run_at: Timestamp,
    max_attempts: u32,
    timeout_ms: Option<u64>,
    /// The number of attempts that failed or were lost.
    failures: u32,
    first_failed_at: Option<Timestamp>,
    last_error: Option<(AttemptOutcome, &'a str)>,
    waits: bool,
}

/// A serialised job with the jid and retry settings that its reservation needs.
pub(super) struct ReservedJob {
    pub(super) json: String,
    pub(super) jid: String,
    pub(super) terms: RetryTerms,
}

impl<'a> FetchedJob<'a> {
    pub(super) fn of_job(queue: &'a QueueName, job: &'a Job) -> FetchedJob<'a> {
        let options = job.options.as_deref();
        let history = job.past.as_deref().map_or(&[][..], |past| &past.history);
        let failed = || history.iter().filter(|record| is_failure(record.outcome));
        FetchedJob {
            id: job.id,
            queue,
            kind: &job.kind,
            payload: &job.payload,
            meta: job.meta(),
            enqueued_at: job.enqueued_at,
            run_at: job.run_at,
            max_attempts: job.max_attempts(),
            timeout_ms: options.and_then(|options| options.timeout_ms),
            failures: job.attempts(),
            first_failed_at: failed().next().map(|record| record.ended_at),
            last_error: failed().next_back().map(|record| (record.outcome, record.error.as_str())),
            waits: true,
        }
    }

    pub(super) fn of_view(job: &'a JobView) -> FetchedJob<'a> {
        let failed = || job.attempts.iter().filter(|attempt| attempt.outcome.is_some_and(is_failure));
        let last = failed().next_back();
        FetchedJob {
            id: job.id,
            queue: &job.queue,
            kind: &job.kind,
            payload: &job.payload,
            meta: &job.meta,
            enqueued_at: job.enqueued_at,
            run_at: job.run_at,
            max_attempts: job.max_attempts,
            timeout_ms: job.timeout_ms,
            failures: job.attempt.saturating_sub(u32::from(job.state == JobState::Running)),
            first_failed_at: failed().next().and_then(|attempt| attempt.ended_at),
            last_error: last.and_then(|attempt| Some((attempt.outcome?, attempt.error.as_str()))),
            waits: job.state != JobState::Dead,
        }
    }

    /// Serialises the job as Faktory JSON.
    pub(super) fn serialise(&self) -> ReservedJob {
        match self.envelope() {
            Some((fields, args)) => self.as_pushed(&fields, &args),
            None => self.as_foreign(self.id.to_string()),
        }
    }

    /// Serialises the job for a process that is already running a job with the same jid, such as another copy
    /// of the same message. `ACK` and `FAIL` identify a job only by its jid, so the queue name is appended to
    /// the jid to make it unique. A jid that a client pushed is never changed.
    pub(super) fn serialise_as_copy(&self) -> ReservedJob {
        match self.envelope() {
            Some((fields, args)) => self.as_pushed(&fields, &args),
            None => self.as_foreign(format!("{}@{}", self.id, self.queue.to_word())),
        }
    }

    /// Returns the job's original fields and arguments, or `None` if it was not pushed through Faktory.
    fn envelope(&self) -> Option<(JsonFields<'a>, Cow<'a, str>)> {
        let payload = std::str::from_utf8(&self.payload.data).ok()?;
        let (fields, args) = if self.payload.content_type == WHOLE {
            let fields: JsonFields<'a> = serde_json::from_str(payload).ok()?;
            let args = fields.get("args")?.get();
            (fields, Cow::Borrowed(args))
        } else {
            let envelope = self.meta.header(ENVELOPE)?;
            (serde_json::from_str(envelope).ok()?, arguments(self.payload))
        };
        fields.read::<String>("jid").ok().flatten()?;
        Some((fields, args))
    }

    fn as_pushed(&self, fields: &JsonFields<'_>, args: &str) -> ReservedJob {
        let jid = fields.read::<String>("jid").ok().flatten().unwrap_or_default();
        let retry = fields.read("retry").ok().flatten();
        let earlier = EarlierFailure::read(fields.get("failure"));
        let terms = RetryTerms {
            retry: retry.unwrap_or(RETRY_DEFAULT),
            failures: earlier.as_ref().map_or(0, EarlierFailure::count).saturating_add(self.failures),
            reserve_ms: self.timeout_ms.unwrap_or(RESERVE_MS_DEFAULT),
        };
        let mut out = self.head(&jid, args);
        for (name, value) in &fields.0 {
            // A failure recorded by this server replaces the `failure` field that was pushed with the job.
            let is_replaced =
                matches!(name.as_str(), "jid" | "args") || (name == "failure" && self.failures > 0);
            if !is_replaced {
                out.raw(name, value.get());
            }
        }
        if retry.is_none() {
            out.raw("retry", &RETRY_DEFAULT.to_string());
        }
        if fields.get("created_at").is_none() {
            out.text("created_at", &self.enqueued_at.to_rfc3339());
        }
        self.tail(out, jid, terms, earlier.and_then(|failed| failed.failed_at))
    }

    fn as_foreign(&self, jid: String) -> ReservedJob {
        let terms = RetryTerms {
            retry: match i64::from(self.max_attempts) - 1 {
                0 => -1,
                retry => retry,
            },
            failures: self.failures,
            reserve_ms: self.timeout_ms.map_or(RESERVE_MS_DEFAULT, |ms| ms.max(RESERVE_MS_MIN)),
        };
        let mut out = self.head(&jid, &arguments(self.payload));
        out.raw("retry", &terms.retry.to_string());
        out.raw("reserve_for", &terms.reserve_ms.div_ceil(1_000).to_string());
        out.text("created_at", &self.enqueued_at.to_rfc3339());
        let headers = self.meta.readable_headers();
        if !headers.is_empty() {
            let mut custom = JsonObject::new();
            for (name, value) in &headers {
                custom.text(name, value);
            }
            out.raw("custom", &custom.end());
        }
        self.tail(out, jid, terms, None)
    }

    fn head(&self, jid: &str, args: &str) -> JsonObject {
        let mut out = JsonObject::new();
        out.text("jid", jid).text("queue", self.queue.as_str()).text("jobtype", self.kind).raw("args", args);
        out
    }

    fn tail(
        &self,
        mut out: JsonObject,
        jid: String,
        terms: RetryTerms,
        failed_at: Option<String>,
    ) -> ReservedJob {
        out.text("enqueued_at", &self.run_at.max(self.enqueued_at).to_rfc3339());
        if self.failures > 0 {
            out.raw("failure", &self.failure(&terms, failed_at));
        }
        ReservedJob { json: out.end(), jid, terms }
    }

    fn failure(&self, terms: &RetryTerms, failed_at: Option<String>) -> String {
        let (outcome, error) = self.last_error.unwrap_or((AttemptOutcome::Failed, ""));
        let (errtype, message, backtrace) = match outcome {
            AttemptOutcome::Lost => ("WorkerLost", error, Vec::new()),
            _ => from_error(error),
        };
        let retry_count = terms.failures.saturating_sub(1);
        // Never send a negative number of remaining retries, because clients parse the field as unsigned.
        let remaining = (terms.retry - i64::from(retry_count)).max(0);
        let ours = || self.first_failed_at.unwrap_or(self.enqueued_at).to_rfc3339();
        let mut out = JsonObject::new();
        out.raw("retry_count", &retry_count.to_string()).raw("remaining", &remaining.to_string());
        out.text("failed_at", &failed_at.unwrap_or_else(ours));
        if self.waits {
            // After a manual requeue, Faktory still reports the originally planned retry time. Windlass
            // reports the time of the requeue, because a job has only one `run_at`.
            out.text("next_at", &self.run_at.to_rfc3339());
        }
        out.text("message", message).text("errtype", errtype);
        if !backtrace.is_empty() {
            let lines: Vec<_> = backtrace.into_iter().map(quote).collect();
            out.raw("backtrace", &format!("[{}]", lines.join(",")));
        }
        out.end()
    }

    /// Returns the job's id as Faktory clients see it.
    pub(super) fn jid(&self) -> String {
        let pushed = self.envelope().and_then(|(fields, _)| fields.read("jid").ok().flatten());
        pushed.unwrap_or_else(|| self.id.to_string())
    }
}

fn is_failure(outcome: AttemptOutcome) -> bool {
    matches!(outcome, AttemptOutcome::Failed | AttemptOutcome::Lost)
}

/// Converts a payload to Faktory's `args` array. A JSON array is used as it is, and other JSON becomes the
/// only element. Other data is encoded in base64, as in the HTTP API.
fn arguments(payload: &Payload) -> Cow<'_, str> {
    let text = std::str::from_utf8(&payload.data).ok().filter(|_| payload.is_json());
    let is_json = |text: &&str| serde_json::from_str::<&RawValue>(text).is_ok();
    match text.map(str::trim).filter(is_json) {
        Some(array) if array.starts_with('[') => Cow::Borrowed(array),
        Some(value) => Cow::Owned(format!("[{value}]")),
        None if payload.data.is_empty() && payload.is_json() => Cow::Borrowed("[]"),
        None => {
            let base64 = windlass_core::requests::base64(&payload.data);
            Cow::Owned(format!("[{{\"content_type\":{},\"base64\":\"{base64}\"}}]", quote(payload.mime())))
        }
    }
}

#[cfg(test)]
#[path = "fetched_job_test.rs"]
mod tests;
