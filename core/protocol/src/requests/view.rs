//! Defines snapshots of jobs, queues, workers and schedules, which the HTTP API, the dashboard and the
//! command line show to users.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bincode::{Decode, Encode};
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use super::StateCounts;
use super::body::is_json;
use super::jobs::read;
use crate::attempt_log::without_log;
use crate::failure::headline;
use crate::id::{JobId, QueueName, WorkerId};
use crate::job::{AttemptOutcome, EndedJob, JobState, Metadata, Payload, header};
use crate::requests::schedules::{Overlap, ScheduleOptions, ScheduleSpec, When};
use crate::retry::Backoff;
use crate::shown::shell_word;
use crate::store::StoreStats;
use crate::store::token::Token;
use crate::time::Timestamp;
use crate::unique::Unique;

/// The maximum number of characters of an error in [`JobView::status_line`].
const STATUS_ERROR_CHARS_MAX: usize = 400;

/// Serialises a payload as described for [`PayloadJson`].
fn payload_json<S: Serializer>(payload: &Payload, s: S) -> Result<S::Ok, S::Error> {
    if payload.is_json()
        && let Ok(text) = std::str::from_utf8(&payload.data)
        && let Ok(raw) = serde_json::from_str::<&RawValue>(text)
    {
        return raw.serialize(s);
    }
    let mut map = s.serialize_map(Some(2))?;
    map.serialize_entry("content_type", payload.mime())?;
    map.serialize_entry("base64", &base64(&payload.data))?;
    map.end()
}

/// A payload as the API returns it. JSON is embedded unchanged, and other content becomes
/// `{"content_type", "base64"}`.
pub struct PayloadJson<'a>(pub &'a Payload);

impl Serialize for PayloadJson<'_> {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        payload_json(self.0, s)
    }
}

/// Encodes data as Base64 with padding (RFC 4648 §4), as used for payloads that are not JSON.
pub fn base64(data: &[u8]) -> String {
    STANDARD.encode(data)
}

/// A job with its history.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Deserialize)]
pub struct JobView {
    /// The job's id.
    pub id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The name of the handler that runs the job. Empty if
    /// [only the job's final state is known](JobView::has_details).
    pub kind: String,
    /// The job's state.
    pub state: JobState,
    /// Jobs with a higher priority run first.
    pub priority: i8,
    /// The handler's argument.
    #[serde(deserialize_with = "read::payload")]
    pub payload: Payload,
    /// When the job was enqueued.
    pub enqueued_at: Timestamp,
    /// The earliest start of the next attempt.
    pub run_at: Timestamp,
    /// When the job reached a final state, or `None` if it has not ended.
    pub ended_at: Option<Timestamp>,
    /// The job expires if it has not started by this time.
    pub expires_at: Option<Timestamp>,
    /// The time limit for one attempt, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// The number of attempts used, including a running one.
    pub attempt: u32,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// The delay between attempts.
    pub backoff: Backoff,
    /// How long the job and its result are kept after the job has ended, in milliseconds.
    pub retention_ms: Option<u64>,
    /// How often a worker was lost while it was running the job.
    pub crashes: u32,
    /// The most recent attempts, oldest first. A running attempt comes last and has no end time.
    pub attempts: Vec<AttemptView>,
    /// The handler's result, as long as it is kept.
    #[serde(deserialize_with = "read::optional_payload")]
    pub result: Option<Payload>,
    /// Why the job is in its state, such as its last error or the reason for its cancellation.
    pub reason: String,
    /// The progress of the running attempt, as a percentage and a message.
    pub progress: Option<(u8, String)>,
    /// Whether a running job was asked to stop.
    pub cancel_requested: bool,
    /// Tags by which the job can be found.
    pub tags: Vec<String>,
    /// The headers, the further options and the state of steps and workflows.
    #[serde(rename = "headers")]
    pub meta: Metadata,
}

impl JobView {
    /// Returns how long the job's last run has taken, in milliseconds, or `None` if it has not ended.
    pub fn took_ms(&self) -> Option<u64> {
        self.attempts.last().and_then(|run| Some(run.ended_at?.since_ms(run.started_at)))
    }

    /// Returns the job's group.
    pub fn group(&self) -> Option<&str> {
        self.meta.group()
    }

    /// If the job is a failure hook, returns the job whose end has started it.
    pub fn ended(&self) -> Option<&EndedJob> {
        self.meta.run.ended.as_deref()
    }

    /// Returns the id of the job's latest failure hook, which is in the same queue.
    pub fn hook(&self) -> Option<JobId> {
        self.meta.run.hook()
    }

    /// Returns whether this is a failure hook that waits for the children of its job to stop.
    pub fn awaits_children(&self) -> bool {
        self.state == JobState::Scheduled && self.meta.run.ended.is_some() && self.attempts.is_empty()
    }

    /// Returns the value of one of the [application's headers](Metadata::headers).
    pub fn header(&self, name: &str) -> Option<&str> {
        self.meta.header(name)
    }

    /// Returns when the job last ended, ran or was enqueued.
    pub fn active_at(&self) -> Timestamp {
        let attempt = self.attempts.last().map(|attempt| attempt.ended_at.unwrap_or(attempt.started_at));
        self.ended_at.or(attempt).unwrap_or(self.enqueued_at)
    }

    /// Returns the labels that a worker must have to receive the job.
    pub fn needs(&self) -> impl Iterator<Item = &str> {
        self.meta.needs()
    }

    /// Returns the `unique` option that the job was enqueued with.
    pub fn unique(&self) -> Option<&Unique> {
        Some(&self.meta.unique.as_ref()?.unique)
    }

    /// The stored headers, followed by the decoded headers and properties of an AMQP message.
    pub fn readable_headers(&self) -> Vec<(String, String)> {
        self.meta.readable_headers()
    }

    /// Returns whether the job's full data is available. For a job that ended a while ago, only the id, queue
    /// and final state are kept, and its kind is empty.
    pub fn has_details(&self) -> bool {
        !self.kind.is_empty()
    }

    /// If the job has succeeded but its result could not be stored or is no longer kept, returns a message
    /// that says so. [`result`](JobView::result) is then not the handler's result.
    pub fn lost_result(&self) -> Option<String> {
        let cause = match self.result.as_ref().and_then(Payload::as_note) {
            _ if self.state != JobState::Succeeded => return None,
            Some(note) => note,
            None if self.has_details() || self.result.is_some() => return None,
            None => {
                "its result is no longer kept; set a retention on the job or its queue to keep results longer"
            }
        };
        Some(format!("job {} succeeded, but {cause}", self.id))
    }

    /// Returns whether an attempt started or ended after `then`, or the job ended after `then`.
    pub fn has_run_since(&self, then: Timestamp) -> bool {
        let later = |at: Option<Timestamp>| at.is_some_and(|at| at > then);
        let runs = || self.attempts.iter().any(|run| run.started_at > then || later(run.ended_at));
        later(self.ended_at) || runs()
    }

    /// Returns whether the job's state may have changed since `then`, because it has run or has become ready
    /// since.
    pub fn has_changed_since(&self, then: Timestamp) -> bool {
        self.has_run_since(then) || self.state == JobState::Ready && self.run_at > then
    }

    /// Summarises the state, the attempts, the reason for waiting and the last error in one line, such as
    /// `retrying after attempt 1 of 20, next in 59m 57s: exit status 1`.
    pub fn status_line(&self, now: Timestamp) -> String {
        let mut line = self.state.to_string();
        if self.attempt > 0 {
            let word = if self.state == JobState::Running { "in" } else { "after" };
            line += &format!(" {word} attempt {} of {}", self.attempt, self.max_attempts);
        }
        if matches!(self.state, JobState::Scheduled | JobState::Retrying) && !self.has_no_deadline(now) {
            let wait = Duration::from_secs(self.run_at.since_ms(now).div_ceil(1_000));
            let word = if self.attempt > 0 { "next" } else { "due" };
            line += &format!(", {word} in {}", humantime::format_duration(wait));
        }
        let error =
            self.attempts.iter().rev().map(|run| without_log(&run.error)).find(|error| !error.is_empty());
        // `reason` often just repeats the last error, which should be shown only once.
        let reason = Some(self.reason.as_str()).filter(|reason| !reason.is_empty() && Some(*reason) != error);
        let brief = |text: &str| headline(text).chars().take(STATUS_ERROR_CHARS_MAX).collect::<String>();
        match (reason.map(brief), error.map(brief)) {
            (Some(reason), Some(error)) => format!("{line}: {reason}; last error: {error}"),
            (None, Some(error)) if self.state == JobState::Running => format!("{line}; last error: {error}"),
            (Some(text), None) | (None, Some(text)) => format!("{line}: {text}"),
            (None, None) => line,
        }
    }

    /// Returns the shell command that shows this job. The command names the queue, because the copies of a
    /// message in different queues share an id.
    pub fn get_command(&self) -> String {
        let queue = self.queue.as_str();
        // A name that begins with `-` would be read as a flag if it were a separate argument.
        let separator = if queue.starts_with('-') { '=' } else { ' ' };
        format!("windlass job get {} --queue{separator}{}", self.id, shell_word(queue))
    }
}

/// One attempt in a job's history.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Attempt))]
pub struct AttemptView {
    /// The number of the attempt, starting at 1.
    pub attempt: u32,
    /// The id of the worker that ran the attempt.
    pub worker: WorkerId,
    /// The worker's name, if it is still known.
    pub worker_name: String,
    /// When the attempt started.
    pub started_at: Timestamp,
    /// When the attempt ended, or `None` while it is running.
    pub ended_at: Option<Timestamp>,
    /// How the attempt ended, or `None` while it is running.
    pub outcome: Option<AttemptOutcome>,
    /// The error message, or empty if there was no error.
    pub error: String,
    /// The lease token while the attempt is running.
    pub token: Option<Token>,
}

/// A queue with its statistics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Queue))]
pub struct QueueView {
    /// The name of the queue.
    pub name: QueueName,
    /// Whether deliveries are paused.
    pub paused: bool,
    /// When the queue was paused, or `None` if it is not paused.
    pub paused_at: Option<Timestamp>,
    /// The number of jobs in each state. For final states other than dead, only jobs that are still kept are
    /// counted.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, u64>))]
    pub counts: StateCounts,
    /// The age of the oldest ready job in milliseconds. It shows how far behind the workers are.
    pub oldest_wait_ms: u64,
    /// The number of jobs enqueued since the server started.
    pub enqueued_total: u64,
    /// The number of jobs that succeeded since the server started.
    pub succeeded_total: u64,
    /// The number of attempts that failed or were lost since the server started.
    pub failed_total: u64,
    /// The number of jobs that became dead since the server started.
    pub dead_total: u64,
    /// Jobs enqueued per second, over the last ten seconds.
    pub enqueue_rate: f64,
    /// Jobs succeeded per second, over the last ten seconds.
    pub done_rate: f64,
    /// The number of workers that serve the queue.
    pub workers: u32,
    /// The maximum number of finished jobs that the queue keeps.
    pub finished_max: u32,
}

/// A job that a worker is running.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkerJob {
    /// The job's queue.
    pub queue: QueueName,
    /// The job's id.
    pub id: JobId,
    /// The job's kind.
    pub kind: String,
    /// Number of the attempt.
    pub attempt: u32,
    /// When the job was delivered to the worker.
    pub started_at: Timestamp,
}

/// One worker process.
#[derive(Debug, Clone, PartialEq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Worker))]
pub struct WorkerView {
    /// The worker's id.
    pub id: WorkerId,
    /// A human-readable name.
    pub name: String,
    /// The host that the worker runs on.
    pub host: String,
    /// The worker's process id.
    pub pid: u32,
    /// The name and version of the worker's client library.
    pub client: String,
    /// The queues that the worker serves, as pairs of name and weight.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<serde_json::Value>>))]
    pub queues: Vec<(QueueName, u32)>,
    /// Whether queues are served in strict order.
    pub strict: bool,
    /// The job kinds that the worker has handlers for.
    pub kinds: Vec<String>,
    /// The number of free slots that the worker has reported. It is unknown (null) for a Faktory worker, and
    /// for a worker that also serves queues which the caller may not see.
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub free_slots: Option<u32>,
    /// The jobs that the worker is running. At most 100 are listed.
    pub running: Vec<WorkerJob>,
    /// The number of jobs that the worker is running.
    pub running_count: u32,
    /// When the worker connected.
    pub connected_at: Timestamp,
    /// The time since the worker's last heartbeat, in milliseconds.
    pub heartbeat_age_ms: u64,
    /// `connected`, `away` (disconnected, but may reconnect within the grace period), `quiet` (takes no new
    /// jobs), `limited to N` (by an operator) or `blocked` (its event loop does not advance).
    pub status: String,
    /// The worker's state according to gossip: `alive`, `dead`, or `unknown` if the worker does not use
    /// gossip.
    pub gossip: String,
}

/// The job counts for one interval of the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HistoryPoint {
    /// The start of the interval.
    pub at: Timestamp,
    /// The number of jobs enqueued during the interval.
    pub enqueued: u64,
    /// The number of jobs that succeeded during the interval.
    pub succeeded: u64,
    /// The number of attempts that failed during the interval.
    pub failed: u64,
    /// The number of ready jobs at the end of the interval.
    pub ready: u64,
}

/// The node that answers the request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Node))]
pub struct NodeView {
    /// The node's permanent id.
    pub id: String,
    /// The version of the server.
    pub version: String,
    /// When the node started.
    pub started_at: Timestamp,
    /// The epoch of the node's store.
    pub epoch: u64,
    /// The resident memory in bytes, or 0 if it is unknown.
    pub rss_bytes: u64,
    /// The number of open native connections.
    pub connections: u32,
    /// The live gossip members including this node, each as id, role and address.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<super::openapi::Member>))]
    pub members: Vec<(String, String, String)>,
}

/// The totals, rates and history of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Overview {
    /// The node.
    pub node: NodeView,
    /// Statistics of the node's store.
    pub store: StoreStats,
    /// The number of jobs in each state, across all queues.
    #[cfg_attr(feature = "openapi", schema(value_type = std::collections::BTreeMap<String, u64>))]
    pub counts: StateCounts,
    /// Number of queues.
    pub queues: u32,
    /// Number of connected workers.
    pub workers: u32,
    /// The age of the oldest ready job in any queue, in milliseconds.
    pub oldest_wait_ms: u64,
    /// Jobs enqueued per second, over the last ten seconds.
    pub enqueue_rate: f64,
    /// Jobs succeeded per second, over the last ten seconds.
    pub done_rate: f64,
    /// Failed attempts per second, over the last ten seconds.
    pub fail_rate: f64,
    /// The numbers of enqueued jobs, succeeded jobs, failed attempts and dead jobs since the server started.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u64>))]
    pub totals: [u64; 4],
    /// One point per interval, oldest first.
    pub history: Vec<HistoryPoint>,
    /// Length of an interval in milliseconds.
    pub history_step_ms: u64,
    /// Warnings for operators, such as "the disk is nearly full".
    pub problems: Vec<String>,
}

/// A schedule with its history. Its JSON is one flat object with the settings, the job's fields and the
/// history.
#[derive(Debug, Clone, PartialEq)]
pub struct ScheduleView {
    /// The settings of the schedule.
    pub spec: ScheduleSpec,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// The scheduled time of the last firing.
    pub last_fired: Option<Timestamp>,
    /// The job that the last firing enqueued.
    pub last_job: Option<JobId>,
    /// The number of firings since the schedule was created, not counting manual ones.
    pub fired_total: u64,
    /// The number of firings that were skipped for any reason but a pause.
    pub skipped_total: u64,
    /// The times of the next firings, at most five.
    pub next: Vec<Timestamp>,
    /// Why the schedule cannot fire, or why it has skipped its last time.
    pub error: Option<String>,
}

impl ScheduleView {
    /// Returns whether the schedule is not paused and has no time left before its option `until`.
    pub fn is_finished(&self) -> bool {
        !self.paused && self.next.is_empty() && self.spec.options.until.is_some()
    }

    fn serialize_workflow<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        let job = &self.spec.job;
        map.serialize_entry("workflow", &serde_json::from_slice::<&RawValue>(&job.payload.data).ok())?;
        map.serialize_entry("headers", &serde_json::Map::new())
    }

    fn serialize_job<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        let spec = &self.spec;
        map.serialize_entry("queue", &spec.queue)?;
        if let Some((exchange, routing_key)) = spec.job.destination() {
            map.serialize_entry("publish", routing_key)?;
            map.serialize_entry("exchange", exchange)?;
        }
        map.serialize_entry("kind", &spec.job.kind)?;
        // A payload that is not JSON is written as a string, as in a request body, so that the output can be
        // sent back in a request.
        match std::str::from_utf8(&spec.job.payload.data) {
            Ok(text) if !is_json(&spec.job.payload.content_type) => map.serialize_entry("payload", text)?,
            Ok(text) => {
                if let Ok(raw) = serde_json::from_str::<&RawValue>(text) {
                    map.serialize_entry("payload", raw)?;
                }
            }
            Err(_) => {}
        }
        if !spec.job.payload.is_json() {
            map.serialize_entry("content_type", spec.job.payload.mime())?;
        }
        map.serialize_entry("priority", &spec.job.priority)?;
        if spec.job.options.is_some() || spec.options != ScheduleOptions::default() {
            let options = spec.job.options.as_deref().cloned().unwrap_or_default();
            map.serialize_entry("timeout_ms", &options.timeout_ms)?;
            map.serialize_entry("max_attempts", &options.max_attempts)?;
            map.serialize_entry("backoff", &options.backoff)?;
            map.serialize_entry("retention_ms", &options.retention_ms)?;
            map.serialize_entry("tags", &options.tags)?;
            let shown_above = [header::EXCHANGE, header::ROUTING_KEY];
            let headers = options
                .meta
                .to_headers()
                .into_iter()
                .filter(|(name, _)| !shown_above.contains(&name.as_str()));
            let headers: std::collections::BTreeMap<_, _> = headers.collect();
            map.serialize_entry("headers", &headers)?;
        }
        let meta = spec.job.meta();
        let is_on = |flag: bool| flag.then_some(true);
        let flags = [
            ("redeliver", meta.redeliver),
            ("keep_expiry", is_on(meta.keep_expiry)),
            ("live_log", is_on(meta.live_log)),
        ];
        for (key, flag) in flags.into_iter().filter(|(_, flag)| flag.is_some()) {
            map.serialize_entry(key, &flag)?;
        }
        map.serialize_entry("group", &meta.group())?;
        map.serialize_entry("needs", &meta.needs().collect::<Vec<_>>())?;
        map.serialize_entry("unique", &spec.job.unique_option())?;
        Ok(())
    }

    /// Writes the further options. Those with their default value are left out.
    fn serialize_options<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        let options = self.spec.options;
        if options.overlap != Overlap::Allow {
            map.serialize_entry("overlap", options.overlap_name())?;
        }
        let numbers = [
            ("catch_up_max", options.catch_up_max.map(u64::from)),
            ("spread_ms", Some(options.spread_ms).filter(|ms| *ms > 0)),
            ("from", options.from.map(|at| at.0)),
            ("until", options.until.map(|at| at.0)),
        ];
        for (key, number) in numbers.into_iter().filter(|(_, number)| number.is_some()) {
            map.serialize_entry(key, &number)?;
        }
        Ok(())
    }
}

impl Serialize for ScheduleView {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let ScheduleView { spec, .. } = self;
        let mut map = s.serialize_map(None)?;
        map.serialize_entry("name", &spec.name)?;
        match &spec.when {
            When::Cron(cron) => map.serialize_entry("cron", cron)?,
            When::EveryMs(ms) => map.serialize_entry("every_ms", ms)?,
        }
        map.serialize_entry("zone", &spec.zone)?;
        map.serialize_entry("catch_up", spec.catch_up_name())?;
        self.serialize_options(&mut map)?;
        if spec.options.workflow {
            self.serialize_workflow(&mut map)?;
        } else {
            self.serialize_job(&mut map)?;
        }
        map.serialize_entry("paused", &self.paused)?;
        if self.is_finished() {
            map.serialize_entry("finished", &true)?;
        }
        if let Some(error) = &self.error {
            map.serialize_entry("error", error)?;
        }
        map.serialize_entry("last_fired", &self.last_fired)?;
        map.serialize_entry("last_job", &self.last_job)?;
        map.serialize_entry("fired_total", &self.fired_total)?;
        map.serialize_entry("skipped_total", &self.skipped_total)?;
        map.serialize_entry("next", &self.next)?;
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::base64;

    /// The vectors of RFC 4648 §10.
    #[test]
    fn base64_follows_the_rfc() {
        let cases = [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("foobar", "Zm9vYmFy"),
        ];
        for (plain, coded) in cases {
            assert_eq!(base64(plain.as_bytes()), coded);
        }
    }
}
