//! A job before it is enqueued: a builder over the wire's [`JobSpec`].

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, Payload, RunAt, validate_labels};
use windlass_core::limits;
use windlass_core::retry::Backoff;
use windlass_core::time::{Timestamp, millis};
use windlass_core::unique::Unique;

use crate::error::Error;

/// A job to be enqueued. Every option has a default; a rule that an option breaks is reported when the job is enqueued.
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
    /// In words; the id is made of it and the queue.
    key: Option<String>,
    /// The first thing that was wrong; builders do not fail, enqueueing does.
    problem: Option<String>,
}

impl Job {
    /// A job of `kind` with `payload` as JSON.
    ///
    /// # Errors
    /// [`Error::Encode`] when the payload cannot be written as JSON.
    pub fn new<T: Serialize + ?Sized>(kind: impl Into<String>, payload: &T) -> Result<Job, Error> {
        let data = serde_json::to_vec(payload).map_err(Error::Encode)?;
        Ok(Job::raw(kind, Payload::json(data)))
    }

    /// A job of `kind` with a payload of any content type.
    pub fn raw(kind: impl Into<String>, payload: Payload) -> Job {
        Job { queue: QueueName::default(), spec: JobSpec::new(kind, payload), key: None, problem: None }
    }

    /// A job whose making may have failed, which is then told when it is enqueued.
    pub(crate) fn of(job: impl IntoJob) -> Job {
        job.into_job().unwrap_or_else(|e| {
            let mut job = Job::raw("", Payload::default());
            job.wrong(e.to_string());
            job
        })
    }

    /// Which queue it waits in. The name must be [plain](QueueName::check_plain). Defaults to `default`.
    pub fn queue(mut self, name: impl AsRef<str>) -> Job {
        match QueueName::new(name.as_ref()).and_then(|name| name.check_plain().map(|()| name)) {
            Ok(name) => self.queue = name,
            Err(e) => self.wrong(e.0),
        }
        self
    }

    /// Like [`queue`](Job::queue), for a queue that an AMQP client has declared under any name. The server refuses
    /// the job if the name is not plain and the queue does not exist.
    pub fn declared_queue(mut self, name: QueueName) -> Job {
        self.queue = name;
        self
    }

    /// Idempotency key: the same id again in the same queue is not a second job. Defaults to a new UUIDv7.
    pub fn id(mut self, id: JobId) -> Job {
        (self.spec.id, self.key) = (Some(id), None);
        self
    }

    /// The same in words, such as `order-42`: the same key again in the same queue is not a second job, and
    /// [`Enqueued::duplicate`](crate::Enqueued) says so. The id is the one that the HTTP API makes of the header `Idempotency-Key`. Defaults
    /// to none.
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Job {
        let key = key.into();
        if key.is_empty() {
            self.wrong("an idempotency key has at least one character".to_owned());
        }
        (self.spec.id, self.key) = (None, Some(key));
        self
    }

    /// Whose job it is, such as a customer. The groups of a queue take turns, and each may have
    /// [limits](crate::Client::set_group_limits) of its own. Defaults to none.
    pub fn group(mut self, group: impl Into<String>) -> Job {
        self.spec.options_mut().set_group(Some(group.into()));
        self
    }

    /// Only workers with all of these [labels](crate::WorkerBuilder::label) get the job. Defaults to none.
    pub fn needs<L: AsRef<str>>(mut self, labels: impl IntoIterator<Item = L>) -> Job {
        let labels: Vec<L> = labels.into_iter().collect();
        match validate_labels(&labels) {
            Ok(()) => self.spec.set_needs(&labels),
            Err(e) => self.wrong(e.0),
        }
        self
    }

    /// Higher runs first within the queue. Defaults to 0.
    pub fn priority(mut self, priority: i8) -> Job {
        self.spec.priority = priority;
        self
    }

    /// Starts no sooner than so long after the server took it. Defaults to no delay.
    pub fn delay(mut self, delay: Duration) -> Job {
        self.spec.run_at = RunAt::AfterMs(millis(delay));
        self
    }

    /// Starts no sooner than this. Defaults to at once.
    pub fn run_at(mut self, at: SystemTime) -> Job {
        self.spec.run_at = RunAt::At(timestamp(at));
        self
    }

    /// A job that no worker has taken by then never runs; counted from when the server took it, by the server's clock. Defaults to never.
    pub fn expires_in(mut self, within: Duration) -> Job {
        self.spec.options_mut().expires_at = Some(Timestamp(millis(within).min(limits::DELAY_MS_MAX)));
        self
    }

    /// Longest run of one attempt; then it is cancelled and has failed. Defaults to no limit.
    pub fn timeout(mut self, timeout: Duration) -> Job {
        self.spec.options_mut().timeout_ms = Some(millis(timeout));
        self
    }

    /// Attempts, the first included. Defaults to 20.
    pub fn max_attempts(mut self, attempts: u32) -> Job {
        self.spec.options_mut().max_attempts = Some(attempts);
        self
    }

    /// Wait between attempts. Defaults to exponential from 2 s, doubling, at most 2 days, 20 % jitter.
    pub fn backoff(mut self, backoff: Backoff) -> Job {
        self.spec.options_mut().backoff = Some(backoff);
        self
    }

    /// Keeps the result durably for so long. Defaults to the queue's memory of its last finished jobs.
    pub fn retention(mut self, keep: Duration) -> Job {
        self.spec.options_mut().retention_ms = Some(millis(keep));
        self
    }

    /// Adds a tag, to find the job by.
    pub fn tag(mut self, tag: impl Into<String>) -> Job {
        self.spec.options_mut().tags.push(tag.into());
        self
    }

    /// Of several jobs with the same key the queue takes one; see [`Unique`]. Defaults to no key.
    ///
    /// ```
    /// use windlass_worker::{Job, Unique};
    /// let job = Job::new("reindex", &serde_json::json!({"shop": 7}))?.unique(Unique::by(["shop"]).until_start());
    /// # Ok::<(), windlass_worker::Error>(())
    /// ```
    pub fn unique(mut self, unique: Unique) -> Job {
        self.spec.set_unique(Some(&unique));
        self
    }

    /// Adds a header; `traceparent` and `tracestate` carry the W3C trace context.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Job {
        self.spec.options_mut().headers.push((name.into(), value.into()));
        self
    }

    /// Which handler runs it.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.spec.kind
    }

    /// Its id, when one was given, or a key.
    #[must_use]
    pub fn given_id(&self) -> Option<JobId> {
        // As the HTTP API does it for the first job of a request.
        let by_key = || Some(derived_id(&format!("key {} 0 {}", self.queue, self.key.as_ref()?)));
        self.spec.id.or_else(by_key)
    }

    pub(crate) fn from_parts(queue: QueueName, spec: JobSpec) -> Job {
        Job { queue, spec, key: None, problem: None }
    }

    /// Queue and wire form, checked.
    ///
    /// # Errors
    /// [`Error::Invalid`] with the first rule that the job breaks.
    pub fn into_parts(mut self) -> Result<(QueueName, JobSpec), Error> {
        self.spec.id = self.given_id();
        if let Some(problem) = self.problem {
            return Err(Error::Invalid(problem));
        }
        self.spec.validate(now())?;
        Ok((self.queue, self.spec))
    }

    fn wrong(&mut self, problem: String) {
        self.problem.get_or_insert(problem);
    }
}

/// A payload type that knows its kind, so that producers and handlers cannot disagree. `#[derive(windlass_worker::Job)]` writes this; by
/// hand it is:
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
    /// Which handler runs it.
    const KIND: &'static str;
    /// The queue it waits in.
    const QUEUE: &'static str = "default";
    /// Earlier kinds of the same payload, which [`register`](crate::WorkerBuilder::register) takes as well.
    const ALIASES: &'static [&'static str] = &[];

    /// Gives a new job the options that all jobs of this type have. Defaults to none.
    fn with_defaults(job: Job) -> Job {
        job
    }

    /// A job with this payload. A payload that cannot be written as JSON is reported when the job is enqueued.
    fn job(&self) -> Job {
        Self::with_defaults(Job::of(Job::new(Self::KIND, self)).queue(Self::QUEUE))
    }
}

/// What can be enqueued: a [`Job`](struct@Job), the result of [`Job::new`] without a question mark in between, or a value of a type with
/// `#[derive(windlass_worker::Job)]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be enqueued",
    note = "a payload type has `#[derive(serde::Serialize, serde::Deserialize, windlass_worker::Job)]`",
    note = "where `JobKind` is implemented by hand, write `payload.job()`; anything else is put into `Job::new(kind, &payload)`"
)]
pub trait IntoJob {
    /// The job.
    ///
    /// # Errors
    /// What went wrong while it was made.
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

/// The wall clock.
pub(crate) fn now() -> Timestamp {
    timestamp(SystemTime::now())
}

/// A new id, ordered by time.
pub(crate) fn new_id() -> JobId {
    JobId::v7(now(), rand::random())
}

/// A UUID version 8 (RFC 9562 §5.8): 122 bits of the SHA-256 of a text that names the job.
fn derived_id(name: &str) -> JobId {
    let mut id = [0; 16];
    id.copy_from_slice(&Sha256::digest(name)[..16]);
    id[6] = (id[6] & 0x0f) | 0x80;
    id[8] = (id[8] & 0x3f) | 0x80;
    JobId(id)
}

fn timestamp(at: SystemTime) -> Timestamp {
    Timestamp(at.duration_since(UNIX_EPOCH).map_or(0, millis))
}

/// Roughly the bytes that a job takes on the wire.
pub(crate) fn wire_bytes(spec: &JobSpec) -> usize {
    let options = spec.options.as_ref().map_or(0, |o| {
        32 + o.tags.iter().map(|t| t.len() + 4).sum::<usize>()
            + o.headers.iter().map(|(k, v)| k.len() + v.len() + 8).sum::<usize>()
    });
    40 + spec.kind.len() + spec.payload.content_type.len() + spec.payload.data.len() + options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_rule_is_told_when_the_job_is_enqueued() {
        let job = Job::new("k", &1).expect("a number is JSON").queue("two words").queue("fine");
        let error = job.into_parts().expect_err("the first queue name was bad");
        assert!(error.to_string().contains("' '"), "{error}");

        let job = Job::new("", &1).expect("a number is JSON");
        assert!(matches!(job.into_parts(), Err(Error::Invalid(_))), "an empty kind was taken");
    }

    #[test]
    fn a_key_names_one_job_of_a_queue() {
        let id = |queue: &str, key: &str| {
            let job = Job::new("k", &1).expect("a number is JSON").idempotency_key(key).queue(queue);
            job.into_parts().expect("a good job").1.id.expect("made of the key")
        };
        assert_eq!(id("mail", "order-42"), id("mail", "order-42"));
        assert_ne!(id("mail", "order-42"), id("mail", "order-43"));
        assert_ne!(id("mail", "order-42"), id("other", "order-42"));
        let job = Job::new("k", &1).expect("a number is JSON").idempotency_key("");
        assert!(matches!(job.into_parts(), Err(Error::Invalid(_))));
    }

    #[test]
    fn options_reach_the_wire_form() {
        let job = Job::new("k", &1)
            .expect("a number is JSON")
            .queue("mail")
            .delay(Duration::from_millis(1_500))
            .timeout(Duration::from_secs(2))
            .header("traceparent", "00-1-2-01");
        let (queue, spec) = job.into_parts().expect("a good job");
        let options = spec.options.expect("options were set");
        assert_eq!((queue.as_str(), spec.run_at), ("mail", RunAt::AfterMs(1_500)));
        assert_eq!((options.timeout_ms, options.headers.len()), (Some(2_000), 1));
    }
}
