//! The builder for jobs, which wraps the protocol's [`JobSpec`].

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use serde::de::DeserializeOwned;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, Metadata, Payload, RunAt, validate_labels};
use windlass_protocol::limits;
use windlass_protocol::retry::Backoff;
use windlass_protocol::time::{Timestamp, millis};
use windlass_protocol::unique::{Unique, UniqueOption};

use crate::error::Error;

/// A job to be enqueued. Every option has a default. Invalid options are reported when the job is enqueued.
///
/// ```
/// use std::time::Duration;
/// use windlass_worker::Job;
/// let job = Job::new("send_email", &serde_json::json!({"to": "ada@example.org"}))?
///     .queue("mail")
///     .priority(5)
///     .delay(Duration::from_secs(60))
///     .max_attempts(3)
///     .tag("welcome");
/// assert_eq!(job.kind(), "send_email");
/// # Ok::<(), windlass_worker::Error>(())
/// ```
#[derive(Debug, Clone)]
#[must_use = "a job does nothing until it is enqueued"]
pub struct Job {
    queue: QueueName,
    spec: JobSpec,
    /// The idempotency key. The id is derived from this key and the queue name.
    pub(crate) key: Option<String>,
    /// The first validation error. Builder methods cannot fail, so it is returned when the job is enqueued.
    pub(crate) problem: Option<String>,
    /// Whether the caller gave a payload. If not, a job in a workflow gets the results of earlier nodes.
    pub(crate) has_payload: bool,
    /// A second encoding of the payload, if a handler has created the job and the two differ.
    pub(crate) other_encoding: Option<Box<[u8]>>,
}

impl Job {
    /// Creates a job of `kind` whose payload is serialised as JSON.
    ///
    /// A `HashMap` or `HashSet` is written sorted, unless serde flattens it, so equal payloads have the same
    /// unique key. An untagged enum arrives as the first variant that fits.
    ///
    /// # Errors
    /// Returns [`Error::Encode`] if the payload cannot be serialised as JSON, or contains NaN, infinity or
    /// `Some(None)`.
    pub fn new<T: Serialize + ?Sized>(kind: impl Into<String>, payload: &T) -> Result<Job, Error> {
        let data = crate::json::to_vec(payload).map_err(Error::Encode)?;
        // `run_all` compares its jobs between runs, and must know which fields a serialiser randomises.
        let again = crate::room::is_in_handler().then(|| crate::json::to_vec(payload).ok()).flatten();
        let other_encoding = again.filter(|again| *again != data).map(Vec::into_boxed_slice);
        Ok(Job { other_encoding, ..Job::raw(kind, Payload::json(data)) })
    }

    /// Like [`new`](Job::new), but reads the JSON back to check that a handler would get an equal value.
    ///
    /// # Errors
    /// Returns [`Error::Encode`] if the payload cannot be written, or would be unreadable or different.
    pub fn strict<T>(kind: impl Into<String>, payload: &T) -> Result<Job, Error>
    where
        T: Serialize + DeserializeOwned + PartialEq,
    {
        let job = Job::new(kind, payload)?;
        crate::json::strict::check_unchanged(payload, &job.payload().data).map_err(Error::Encode)?;
        Ok(job)
    }

    /// Creates a job of `kind` with a payload of any content type.
    pub fn raw(kind: impl Into<String>, payload: Payload) -> Job {
        Job::from_parts(QueueName::default(), JobSpec::new(kind, payload))
    }

    /// Creates a job of `kind` without a payload. In a [workflow](crate::Workflow), it gets the results of
    /// the nodes before it. Anywhere else its payload is `null`.
    pub fn of_kind(kind: impl Into<String>) -> Job {
        Job { has_payload: false, ..Job::raw(kind, Payload::json("null")) }
    }

    /// Like [`of_kind`](Job::of_kind), with the kind, the queue and the options of the payload type `J`.
    pub fn of_type<J: JobKind>() -> Job {
        J::with_defaults(Job::of_kind(J::KIND).queue(J::QUEUE))
    }

    /// Converts a value into a `Job`. If the conversion fails, the error is stored and returned when the job
    /// is enqueued.
    pub(crate) fn of(job: impl IntoJob) -> Job {
        job.into_job().unwrap_or_else(|e| {
            let mut job = Job::raw("", Payload::default());
            job.set_problem(e.to_string());
            job
        })
    }

    /// Sets the job's queue. The name must follow the
    /// [rules for ordinary queue names](QueueName::check_plain). Defaults to `default`.
    pub fn queue(mut self, name: impl AsRef<str>) -> Job {
        match QueueName::new(name.as_ref()).and_then(|name| name.check_plain().map(|()| name)) {
            Ok(name) => self.queue = name,
            Err(e) => self.set_problem(e.0),
        }
        self
    }

    /// Like [`queue`](Job::queue), but also accepts queues that AMQP clients have declared, whose names need
    /// not follow the rules for ordinary queue names. A queue with such a name must already exist, or the
    /// server refuses the job.
    pub fn declared_queue(mut self, name: QueueName) -> Job {
        self.queue = name;
        self
    }

    /// Sets the job's id. Enqueuing the same id again in the same queue does not create a second job.
    /// Defaults to a new UUIDv7.
    pub fn id(mut self, id: JobId) -> Job {
        (self.spec.id, self.key) = (Some(id), None);
        self
    }

    /// Derives the job's id from a key such as `order-42`. Enqueuing the same key again in the same queue
    /// does not create a second job, and sets [`Enqueued::duplicate`](crate::Enqueued). The HTTP API derives
    /// the same id from its `Idempotency-Key` header. By default a job has no key.
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Job {
        let key = key.into();
        if key.is_empty() {
            self.set_problem("an idempotency key must not be empty".to_owned());
        }
        (self.spec.id, self.key) = (None, Some(key));
        self
    }

    /// Puts the job into a group, such as a customer or tenant. The groups of a queue take turns, and each
    /// can have its own [limits](crate::Client::set_group_limits). By default a job has no group, and a
    /// [child](crate::JobCtx::run_all) has that of its parent; an empty group prevents that.
    pub fn group(mut self, group: impl Into<String>) -> Job {
        self.spec.options_mut().set_group(Some(group.into()));
        self
    }

    /// Names the person whom the job's data is about, so that [`Client::erase`](crate::Client::erase) finds
    /// it. Use an opaque id, because support staff see it. By default, a job that a handler enqueues has the
    /// subject of the handler's job; an empty subject prevents that.
    pub fn subject(mut self, subject: impl Into<String>) -> Job {
        self.spec.set_subject(subject.into());
        self
    }

    pub(crate) fn inherit_subject(&mut self, subject: Option<&str>) {
        self.spec.inherit_subject(subject);
    }

    /// Restricts the job to workers that have all of these [labels](crate::WorkerBuilder::label). By default
    /// no labels are required.
    pub fn needs<L: AsRef<str>>(mut self, labels: impl IntoIterator<Item = L>) -> Job {
        let labels: Vec<L> = labels.into_iter().collect();
        match validate_labels(&labels) {
            Ok(()) => self.spec.set_needs(&labels),
            Err(e) => self.set_problem(e.0),
        }
        self
    }

    /// Sets the priority within the queue. Jobs with a higher priority run first. Defaults to 0.
    pub fn priority(mut self, priority: i8) -> Job {
        self.spec.priority = priority;
        self
    }

    /// Delays the first attempt, counted from when the server accepts the job. By default there is no delay.
    pub fn delay(mut self, delay: Duration) -> Job {
        self.spec.run_at = RunAt::AfterMs(millis(delay));
        self
    }

    /// Sets the earliest time at which the job may start. By default it may start immediately.
    pub fn run_at(mut self, at: SystemTime) -> Job {
        self.spec.run_at = RunAt::At(timestamp(at));
        self
    }

    /// Expires the job if no worker has started it within this time. The time is counted on the server's
    /// clock, from when the server accepts the job. By default a job never expires.
    pub fn expires_in(mut self, within: Duration) -> Job {
        self.spec.options_mut().expires_at = Some(Timestamp(millis(within).min(limits::DELAY_MS_MAX)));
        self
    }

    /// Sets whether the [expiry](Job::expires_in) is a deadline for all steps and waits. After it, the job
    /// begins no further run and becomes dead. By default the first step or wait removes the expiry.
    pub fn keep_expiry(mut self, keep: bool) -> Job {
        self.spec.meta_mut().keep_expiry = keep;
        self
    }

    /// Sets whether the [log lines](crate::JobCtx::log) of the handler are added to the job's output, where
    /// they can be read while it runs and after it has succeeded. Defaults to `false`.
    pub fn live_log(mut self, is_on: bool) -> Job {
        self.spec.meta_mut().live_log = is_on;
        self
    }

    /// Limits the duration of each attempt. An attempt that takes longer is stopped and counts as failed. By
    /// default there is no limit.
    pub fn timeout(mut self, timeout: Duration) -> Job {
        self.spec.options_mut().timeout_ms = Some(millis(timeout));
        self
    }

    /// Sets the maximum number of attempts, including the first. Defaults to 20.
    pub fn max_attempts(mut self, attempts: u32) -> Job {
        self.spec.options_mut().max_attempts = Some(attempts);
        self
    }

    /// Sets whether the job runs again without using an attempt if its worker is lost, or a stop interrupts
    /// it. A job with one attempt then survives a deployment, but can run twice. A job that crashes three
    /// workers still becomes dead. On by default, unless the job has only one attempt.
    pub fn redeliver(mut self, redeliver: bool) -> Job {
        self.spec.meta_mut().redeliver = Some(redeliver);
        self
    }

    /// Sets the delay between attempts. By default it starts at 2 s and doubles up to 2 days, with 20 %
    /// jitter.
    pub fn backoff(mut self, backoff: Backoff) -> Job {
        self.spec.options_mut().backoff = Some(backoff);
        self
    }

    /// Stores the finished job and its result durably for this long. By default a queue keeps only its most
    /// recent finished jobs, in memory.
    pub fn retention(mut self, keep: Duration) -> Job {
        self.spec.options_mut().retention_ms = Some(millis(keep));
        self
    }

    /// Adds a tag by which the job can be searched.
    pub fn tag(mut self, tag: impl Into<String>) -> Job {
        self.spec.options_mut().tags.push(tag.into());
        self
    }

    /// Sets a unique key, so that the queue has at most one job with this key. See [`Unique`]. By default a
    /// job has no unique key.
    ///
    /// ```
    /// use windlass_worker::{Job, Unique};
    /// let job = Job::new("reindex", &serde_json::json!({"shop": 7}))?
    ///     .unique(Unique::by(["shop"]).until_start());
    /// # Ok::<(), windlass_worker::Error>(())
    /// ```
    pub fn unique(mut self, unique: Unique) -> Job {
        self.spec.set_unique(Some(&unique));
        self
    }

    /// Sets a unique key with which at most one job runs and at most one waits. A job that is enqueued during
    /// a run starts when that run has ended. If the run fails while such a job waits, it is not retried.
    ///
    /// The job is refused if `unique` lasts until success or for a time.
    ///
    /// ```
    /// use windlass_worker::{Job, Unique};
    /// let job = Job::new("reindex", &serde_json::json!({"shop": 7}))?.unique_rerun(Unique::by(["shop"]));
    /// # Ok::<(), windlass_worker::Error>(())
    /// ```
    pub fn unique_rerun(mut self, unique: Unique) -> Job {
        self.spec.set_unique_option(Some(&UniqueOption::rerun(unique)));
        self
    }

    /// Adds a header; `traceparent` and `tracestate` carry the W3C trace context.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Job {
        self.spec.meta_mut().add_header(name.into(), value.into());
        self
    }

    /// Returns the job's kind, which selects its handler.
    pub fn kind(&self) -> &str {
        &self.spec.kind
    }

    /// Returns the name of the job's queue.
    pub fn queue_name(&self) -> &QueueName {
        &self.queue
    }

    /// Returns the job's payload.
    pub fn payload(&self) -> &Payload {
        &self.spec.payload
    }

    /// Returns the application's headers as pairs of name and value, without those that set an option.
    pub fn headers(&self) -> &[(String, String)] {
        &self.meta().headers
    }

    pub(crate) fn spec(&self) -> &JobSpec {
        &self.spec
    }

    pub(crate) fn meta(&self) -> &Metadata {
        self.spec.meta()
    }

    /// Returns the id that was set or derived from the idempotency key, or `None` if the job has neither.
    pub fn given_id(&self) -> Option<JobId> {
        // This must match how the HTTP API derives the id of the first job in a request.
        let by_key = || Some(JobId::of_key(&self.queue, 0, self.key.as_ref()?));
        self.spec.id.or_else(by_key)
    }

    pub(crate) fn from_parts(queue: QueueName, spec: JobSpec) -> Job {
        Job { queue, spec, key: None, problem: None, has_payload: true, other_encoding: None }
    }

    /// Validates the job, and returns its queue and the form that is sent to the server.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] with the first validation error.
    pub fn into_parts(mut self) -> Result<(QueueName, JobSpec), Error> {
        self.spec.id = self.given_id();
        if let Some(problem) = self.problem {
            return Err(Error::Invalid(problem));
        }
        self.spec.validate(now())?;
        Ok((self.queue, self.spec))
    }

    pub(crate) fn set_problem(&mut self, problem: String) {
        self.problem.get_or_insert(problem);
    }
}

/// A payload type with a fixed job kind, so that producers and handlers always agree on it. It is usually
/// implemented with `#[derive(windlass_worker::Job)]`. A manual implementation looks like this:
///
/// ```
/// use windlass_worker::JobKind;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct SendEmail { to: String }
///
/// impl JobKind for SendEmail {
///     const KIND: &'static str = "send_email";
///     const QUEUE: &'static str = "mail";
/// }
///
/// let job = SendEmail { to: "ada@example.org".into() }.job().priority(3);
/// assert_eq!(job.kind(), "send_email");
/// ```
pub trait JobKind: Serialize + DeserializeOwned {
    /// The job kind, which selects the handler.
    const KIND: &'static str;
    /// The queue for jobs of this type. Defaults to `default`.
    const QUEUE: &'static str = "default";
    /// Former names of this job kind. [`register`](crate::WorkerBuilder::register) registers the handler
    /// under these names too.
    const ALIASES: &'static [&'static str] = &[];

    /// Applies the default options of this type to a new job. The provided implementation sets none.
    fn with_defaults(job: Job) -> Job {
        job
    }

    /// Encodes the payload. `#[job(strict)]` replaces this method.
    #[doc(hidden)]
    fn job_without_defaults(&self) -> Result<Job, Error> {
        Job::new(Self::KIND, self)
    }

    /// Creates a job with this payload. A serialisation error is reported when the job is enqueued.
    fn job(&self) -> Job {
        Self::with_defaults(Job::of(self.job_without_defaults()).queue(Self::QUEUE))
    }
}

/// A kind of job whose result has a known type, for [`Client::result_of`](crate::Client::result_of).
/// `#[job(result = T)]` implements it.
#[diagnostic::on_unimplemented(note = "add `#[job(result = T)]` to the type")]
pub trait HasResult: JobKind {
    /// The value that the handler returns.
    type Result: DeserializeOwned;
}

/// A value that can be enqueued: a [`Job`](struct@Job), the `Result` of [`Job::new`], or a value of a type
/// with `#[derive(windlass_worker::Job)]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be enqueued",
    note = "a payload type needs `#[derive(serde::Serialize, serde::Deserialize, windlass_worker::Job)]`",
    note = "if `JobKind` is implemented by hand, write `payload.job()`; for any other type, use \
        `Job::new(kind, &payload)`"
)]
pub trait IntoJob {
    /// Converts this value into a job.
    ///
    /// # Errors
    /// Returns the error that occurred while the job was created, such as [`Error::Encode`].
    fn into_job(self) -> Result<Job, Error>;
}

impl IntoJob for Job {
    fn into_job(self) -> Result<Job, Error> {
        Ok(self)
    }
}

impl IntoJob for Result<Job, Error> {
    fn into_job(self) -> Result<Job, Error> {
        self
    }
}

/// Returns the current wall-clock time.
pub(crate) fn now() -> Timestamp {
    timestamp(SystemTime::now())
}

/// Generates a time-ordered job id (UUIDv7).
pub(crate) fn new_id() -> JobId {
    JobId::v7(now(), rand::random())
}

/// Generates a random job id (UUIDv4).
pub(crate) fn random_id() -> JobId {
    uuid_of(4, rand::random())
}

/// Sets the version and variant bits of a UUID.
fn uuid_of(version: u8, mut id: [u8; 16]) -> JobId {
    id[6] = (id[6] & 0x0f) | (version << 4);
    id[8] = (id[8] & 0x3f) | 0x80;
    JobId(id)
}

pub(crate) fn timestamp(at: SystemTime) -> Timestamp {
    Timestamp(at.duration_since(UNIX_EPOCH).map_or(0, millis))
}

/// Estimates the encoded size of a job in bytes.
pub(crate) fn wire_bytes(spec: &JobSpec) -> usize {
    let options = spec
        .options
        .as_ref()
        .map_or(0, |o| 32 + o.tags.iter().map(|t| t.len() + 4).sum::<usize>() + o.meta.bytes(8));
    40 + spec.kind.len() + spec.payload.content_type.len() + spec.payload.data.len() + options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_job_option_is_reported_when_the_job_is_enqueued() {
        let job = Job::new("k", &1).expect("a number is JSON").queue("two words").queue("fine");
        let error = job.into_parts().expect_err("the first queue name was bad");
        assert!(error.to_string().contains("' '"), "{error}");

        let job = Job::new("", &1).expect("a number is JSON");
        assert!(matches!(job.into_parts(), Err(Error::Invalid(_))), "an empty kind was accepted");
    }

    #[test]
    fn job_id_is_derived_from_the_idempotency_key_and_the_queue_name() {
        let id = |queue: &str, key: &str| {
            let job = Job::new("k", &1).expect("a number is JSON").idempotency_key(key).queue(queue);
            job.into_parts().expect("a good job").1.id.expect("derived from the key")
        };
        // The clients for other languages derive the same ids.
        assert_eq!(id("mail", "order-42").to_string(), "a878cecb-7fdf-8497-a684-6a958265f504");
        assert_eq!(id("default", "订单-7").to_string(), "27201159-39f0-8da8-ba9a-8539e7e929aa");
        assert_ne!(id("mail", "order-42"), id("mail", "order-43"));
        assert_ne!(id("mail", "order-42"), id("other", "order-42"));
        let job = Job::new("k", &1).expect("a number is JSON").idempotency_key("");
        assert!(matches!(job.into_parts(), Err(Error::Invalid(_))));
    }

    #[test]
    fn job_builder_options_are_included_in_the_job_sent_to_the_server() {
        let job = Job::new("k", &1)
            .expect("a number is JSON")
            .queue("mail")
            .delay(Duration::from_millis(1_500))
            .timeout(Duration::from_secs(2))
            .header("traceparent", "00-1-2-01");
        let (queue, spec) = job.into_parts().expect("a good job");
        let options = spec.options.expect("options were set");
        assert_eq!((queue.as_str(), spec.run_at), ("mail", RunAt::AfterMs(1_500)));
        assert_eq!((options.timeout_ms, options.meta.headers.len()), (Some(2_000), 1));
    }
}
