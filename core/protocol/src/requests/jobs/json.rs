//! Defines the JSON form of a job. It has the fields of [`JobView`], and the options among its
//! metadata.

use serde::{Serialize, Serializer};

use crate::id::{JobId, QueueName};
use crate::job::{EndedJob, JobState, Metadata};
use crate::requests::{AttemptView, JobView, PayloadJson, WaitingFor};
use crate::retry::Backoff;
use crate::time::Timestamp;
use crate::unique::UniqueOption;

/// A job with its history.
#[derive(Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Job))]
pub(crate) struct JobJson<'a> {
    id: JobId,
    queue: &'a QueueName,
    /// The name of the handler. It is empty for an old job of which only the final state is still known.
    kind: &'a str,
    state: JobState,
    /// Jobs with a higher priority run first.
    priority: i8,
    /// A JSON payload is returned unchanged. Other content is returned as `{"content_type", "base64"}`.
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    payload: PayloadJson<'a>,
    /// The bytes of a JSON payload in Base64. Present only if `payload` could be taken for other content, or
    /// is the body of an AMQP message with line breaks.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    payload_base64: Option<String>,
    enqueued_at: Timestamp,
    /// The earliest start of the next attempt.
    run_at: Timestamp,
    ended_at: Option<Timestamp>,
    /// The job expires if it has not started by this time.
    expires_at: Option<Timestamp>,
    /// The time limit for one attempt.
    timeout_ms: Option<u64>,
    /// The number of attempts used, including a running one.
    attempt: u32,
    max_attempts: u32,
    /// `false` if a lost worker uses an attempt, although the default for this job is that it does not.
    /// Otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    redeliver: Option<bool>,
    /// Whether the expiry is a deadline for all steps and waits. Omitted unless it is `true`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keep_expiry: bool,
    /// Whether the log lines of the handler are added to the job's output. Omitted unless it is `true`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    live_log: bool,
    #[cfg_attr(feature = "openapi", schema(value_type = crate::requests::body::backoff::BackoffFields))]
    backoff: &'a Backoff,
    /// How long the job and its result are kept after the job has ended.
    retention_ms: Option<u64>,
    /// How often a worker was lost while it was running the job.
    crashes: u32,
    /// The most recent attempts, oldest first.
    attempts: &'a [AttemptView],
    /// The handler's result in the same form as `payload`, or null if no result is stored.
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    result: Option<PayloadJson<'a>>,
    /// Why the job is in its state, for example its last error.
    reason: &'a str,
    /// The waits at which the job is suspended. Omitted if there is none, and in lists of jobs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    waiting_for: Vec<WaitingFor>,
    /// The id of the job's latest failure hook, which is in the same queue. Omitted if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    hook: Option<JobId>,
    /// In a failure hook: the job that has ended. Omitted for other jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    ended: Option<&'a EndedJob>,
    /// The progress of the running attempt, as a percentage and a message.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<serde_json::Value>>))]
    progress: &'a Option<(u8, String)>,
    /// The last progress of any run. Omitted if the job has reported none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    last_progress: Option<super::output::JobProgress>,
    /// Whether the running job has been asked to stop.
    cancel_requested: bool,
    tags: &'a [String],
    /// The job's group, or null if it has none.
    group: Option<&'a str>,
    /// The labels that a worker must have to receive the job.
    needs: Vec<&'a str>,
    /// The `unique` option that the job was enqueued with, or null. Fields with default values are omitted.
    unique: Option<&'a UniqueOption>,
    /// The stored headers, as pairs of name and value.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<String>>))]
    headers: &'a Metadata,
    /// The headers and properties of an AMQP message, as pairs of name and text. Omitted for other jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<Vec<String>>>, nullable = false))]
    message_headers: Option<Vec<(String, String)>>,
}

impl JobView {
    /// Whether the job is a Celery task.
    pub fn is_celery_task(&self) -> bool {
        if self.meta.envelope.amqp_properties.is_none() {
            return false;
        }
        let headers = self.readable_headers();
        ["task", "id"].into_iter().all(|wanted| headers.iter().any(|(name, _)| name == wanted))
    }

    /// Whether the job is a Celery task that its worker has acknowledged. Celery does so before it runs the
    /// task, and also after an exception, so the state `succeeded` says nothing about the outcome.
    pub fn is_only_acknowledged(&self) -> bool {
        self.state == JobState::Succeeded && self.is_celery_task()
    }

    /// Returns [`reason`](JobView::reason), or a note that the outcome of the job is unknown.
    pub fn shown_reason(&self) -> &str {
        if self.reason.is_empty() && self.is_only_acknowledged() {
            "outcome unknown: Celery also acknowledges failed tasks, which become dead only if its worker has -E"
        } else {
            &self.reason
        }
    }

    fn needs_exact_payload(&self) -> bool {
        let data = &self.payload.data;
        let is_message = self.meta.envelope.amqp_properties.is_some();
        let has_outer_space = data.trim_ascii().len() < data.len();
        self.payload.is_json()
            && (super::read::looks_coded(data)
                || is_message && (has_outer_space || data.contains(&b'\n') || data.contains(&b'\r')))
    }
}

impl Serialize for JobView {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json = JobJson {
            id: self.id,
            queue: &self.queue,
            kind: &self.kind,
            state: self.state,
            priority: self.priority,
            payload: PayloadJson(&self.payload),
            payload_base64: self
                .needs_exact_payload()
                .then(|| crate::requests::view::base64(&self.payload.data)),
            enqueued_at: self.enqueued_at,
            run_at: self.run_at,
            ended_at: self.ended_at,
            expires_at: self.expires_at,
            timeout_ms: self.timeout_ms,
            attempt: self.attempt,
            max_attempts: self.max_attempts,
            redeliver: self.meta.redeliver.filter(|is_on| !is_on),
            keep_expiry: self.meta.keep_expiry,
            live_log: self.meta.live_log,
            backoff: &self.backoff,
            retention_ms: self.retention_ms,
            crashes: self.crashes,
            attempts: &self.attempts,
            // If the result is only a note that explains why it was not stored, show that note in `reason`
            // instead.
            result: self.result.as_ref().filter(|result| result.as_note().is_none()).map(PayloadJson),
            reason: self.shown_reason(),
            waiting_for: self.waiting_for(),
            hook: self.hook(),
            ended: self.ended(),
            progress: &self.progress,
            last_progress: self.last_progress(),
            cancel_requested: self.cancel_requested,
            tags: &self.tags,
            group: self.group(),
            needs: self.needs().collect(),
            unique: self.meta.unique.as_deref(),
            headers: &self.meta,
            message_headers: self.meta.message_headers(),
        };
        json.serialize(serializer)
    }
}
