//! Parses jobs, messages and schedules from JSON, for bodies of the HTTP API and for lines of a batch file.
//! Parsing is strict, and errors name the location and suggest a correction.

pub(super) mod backoff;
mod explain;
mod message;
mod moment;
mod object;
mod outbox;
mod schedule_options;
mod update;
mod workflow;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use self::backoff::BackoffBody;
use self::schedule_options::CatchUpBody;
use super::TOPIC_EXCHANGE;
use crate::id::{InvalidName, JobId, QueueName};
use crate::job::{JobSpec, Payload, RunAt, validate_labels};
use crate::json::{self, Millis};
use crate::requests::schedules::{CatchUp, ScheduleOptions, ScheduleSpec, When};
use crate::time::Timestamp;
use crate::unique::UniqueOption;
use crate::{limits, text};

pub use explain::explain;
pub use message::{JobOrMessage, job_or_message, messages};
pub(super) use moment::Moment;
pub use object::Object;
pub use outbox::outbox_row;
pub use schedule_options::TriggerBody;
pub use update::UpdateBody;
pub use workflow::{batch_members, workflow, workflow_with_options};

/// Why a body is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body is not valid JSON.
    #[error("{0}")]
    Malformed(String),
    /// The body is valid JSON, but has an unknown key or an invalid value.
    #[error("{0}")]
    Invalid(String),
}

impl BodyError {
    fn malformed(text: impl Into<String>) -> BodyError {
        BodyError::Malformed(text.into())
    }

    pub(super) fn invalid(text: impl Into<String>) -> BodyError {
        BodyError::Invalid(text.into())
    }
}

impl From<InvalidName> for BodyError {
    fn from(error: InvalidName) -> BodyError {
        BodyError::Invalid(error.0)
    }
}

/// Defines [`JobBody`] and [`ScheduleBody`], each with its own fields followed by the `common` fields, and
/// `JobOrMessageBody`, `TopicBody` and `NodeBody`, which add a destination or edges to the fields of a job.
/// `#[serde(flatten)]` would be simpler, but it supports neither `deny_unknown_fields` nor [`RawValue`].
macro_rules! with_common_fields {
    (
        $(#[$job_attribute:meta])* pub struct JobBody<'a> {
            $($(#[$own_attribute:meta])* $own_field:ident: $own_type:ty,)+
        }
        $(#[$schedule_attribute:meta])* pub struct ScheduleBody<'a> { $($schedule_fields:tt)* }
        common { $($(#[$attribute:meta])* $field:ident: $type:ty,)+ }
    ) => {
        $(#[$job_attribute])*
        pub struct JobBody<'a> {
            $($(#[$own_attribute])* $own_field: $own_type,)+
            $($(#[$attribute])* $field: $type,)+
        }

        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        // The schema is not used, but the attributes of the fields do not compile without it.
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        struct JobOrMessageBody<'a> {
            publish: Option<String>,
            exchange: Option<String>,
            $($(#[$own_attribute])* $own_field: $own_type,)+
            $($(#[$attribute])* $field: $type,)+
        }

        impl<'a> JobOrMessageBody<'a> {
            /// Returns the fields of the job, without the destination.
            fn into_job(self) -> JobBody<'a> {
                JobBody { $($own_field: self.$own_field,)+ $($field: self.$field,)+ }
            }
        }

        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        struct NodeBody<'a> {
            #[cfg_attr(feature = "openapi", schema(value_type = Object))]
            after: Option<Vec<workflow::EdgeBody>>,
            #[cfg_attr(feature = "openapi", schema(value_type = Object))]
            batch: Option<Object<workflow::BatchOptions>>,
            $($(#[$own_attribute])* $own_field: $own_type,)+
            $($(#[$attribute])* $field: $type,)+
        }

        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        struct TopicBody<'a> {
            topic: String,
            $($(#[$own_attribute])* $own_field: $own_type,)+
            $($(#[$attribute])* $field: $type,)+
        }

        impl<'a> TopicBody<'a> {
            fn into_parts(self) -> (String, JobBody<'a>) {
                (self.topic, JobBody { $($own_field: self.$own_field,)+ $($field: self.$field,)+ })
            }
        }

        impl<'a> NodeBody<'a> {
            /// Returns the fields of the job, without the edges.
            fn into_job(self) -> JobBody<'a> {
                JobBody { $($own_field: self.$own_field,)+ $($field: self.$field,)+ }
            }
        }

        $(#[$schedule_attribute])*
        pub struct ScheduleBody<'a> { $($schedule_fields)* $($(#[$attribute])* $field: $type,)+ }

        impl<'a> ScheduleBody<'a> {
            /// Moves the options that jobs and schedules share into a new, otherwise empty [`JobBody`].
            fn take_common_fields(&mut self) -> JobBody<'a> {
                JobBody { $($field: self.$field.take(),)+ ..JobBody::default() }
            }
        }
    };
}

with_common_fields! {
    /// A job to enqueue.
    #[derive(Debug, Default, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = NewJob))]
    pub struct JobBody<'a> {
        /// The queue, which is created on first use. Defaults to `default`.
        #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
        #[cfg_attr(feature = "openapi", schema(min_length = 1, max_length = 255))]
        #[serde(default, deserialize_with = "crate::id::typed_queue")]
        queue: Option<QueueName>,
        /// The name of the handler that runs the job.
        #[cfg_attr(feature = "openapi", schema(value_type = String, min_length = 1, max_length = 255))]
        #[cfg_attr(feature = "openapi", schema(pattern = "^[^\\x00-\\x1F\\x7F]+$"))]
        kind: Option<String>,
        /// The job's id. Enqueueing the same id again in the same queue does not create a second job.
        id: Option<JobId>,
        /// Delays the job by this many milliseconds. Cannot be combined with `run_at`.
        delay_ms: Option<Millis>,
        /// Delays the job until this time, given in milliseconds since the epoch or as RFC 3339.
        #[cfg_attr(feature = "openapi", schema(inline))]
        run_at: Option<Moment>,
        /// Expires the job if it has not started within this many milliseconds. Cannot be combined with
        /// `expires_at`.
        expires_in_ms: Option<Millis>,
        /// Expires the job if it has not started by this time.
        #[cfg_attr(feature = "openapi", schema(inline))]
        expires_at: Option<Moment>,
    }

    /// A schedule, with the job that it enqueues each time it fires. Give either `cron` or `every_ms`.
    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = NewSchedule))]
    pub struct ScheduleBody<'a> {
        /// The name of the schedule. Required unless the path of the URL contains it.
        name: Option<String>,
        /// A cron expression with five fields, six (seconds first) or seven (year last), or a macro such as
        /// `@daily`.
        cron: Option<String>,
        /// The interval between firings, in milliseconds.
        every_ms: Option<Millis>,
        /// The name of a time zone. Defaults to UTC.
        zone: Option<String>,
        /// How to handle firings that were missed while no server was running: `latest` fires once, `skip`
        /// does not fire, and `all` fires for each, oldest first.
        #[cfg_attr(feature = "openapi", schema(value_type = Option<String>, pattern = "^(latest|skip|all)$"))]
        catch_up: Option<CatchUpBody>,
        /// With `all`: the number of missed times to fire for. Earlier ones are skipped. Defaults to 100.
        #[serde(default, deserialize_with = "json::whole")]
        #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>, minimum = 1, maximum = 1_000))]
        catch_up_max: Option<i64>,
        /// What to do while the last job has not ended: `allow` (the default) fires anyway, `skip` drops the
        /// time, `retry` also starts a job that waits for its next attempt, `queue` fires when the job has
        /// ended, and `cancel` cancels the job first.
        #[cfg_attr(feature = "openapi", schema(pattern = "^(allow|skip|retry|queue|cancel)$"))]
        overlap: Option<String>,
        /// Delays the jobs by less than this many milliseconds. The delay depends only on the name.
        spread_ms: Option<Millis>,
        /// No earlier time is due. An interval is counted from this time.
        #[cfg_attr(feature = "openapi", schema(inline))]
        from: Option<Moment>,
        /// No later time is due.
        #[cfg_attr(feature = "openapi", schema(inline))]
        until: Option<Moment>,
        /// The queue for the jobs. Defaults to `default`.
        #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
        #[cfg_attr(feature = "openapi", schema(min_length = 1, max_length = 255))]
        #[serde(default, deserialize_with = "crate::id::typed_queue")]
        queue: Option<QueueName>,
        /// Publishes each job as a message with this routing key.
        #[cfg_attr(feature = "openapi", schema(max_length = 255))]
        publish: Option<String>,
        /// The exchange for `publish`. Defaults to `amq.topic`.
        #[cfg_attr(feature = "openapi", schema(max_length = 255))]
        exchange: Option<String>,
        /// The name of the handler that runs the jobs. Required without `publish` or `workflow`.
        #[cfg_attr(feature = "openapi", schema(min_length = 1, max_length = 255))]
        kind: Option<String>,
        /// A workflow without a name, to start instead of a job. The keys of a job are then not allowed.
        #[serde(borrow)]
        #[cfg_attr(feature = "openapi", schema(value_type = Option<Object>))]
        workflow: Option<&'a RawValue>,
    }

    // The options that both jobs and schedules accept. `JobBody::apply_options` copies them into the job.
    common {
        /// The handler's argument, which may be any JSON value.
        #[serde(borrow, default, deserialize_with = "object::present")]
        #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
        payload: Option<&'a RawValue>,
        /// The media type of a payload that is not JSON. If `payload` is then a string, its text is stored.
        #[cfg_attr(feature = "openapi", schema(max_length = 128))]
        content_type: Option<String>,
        /// Jobs with a higher priority run first. Defaults to 0.
        #[serde(default, deserialize_with = "json::whole")]
        #[cfg_attr(feature = "openapi", schema(minimum = -128, maximum = 127))]
        priority: Option<i64>,
        /// The time limit for one attempt, in milliseconds.
        #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, minimum = 1))]
        timeout_ms: Option<Millis>,
        /// The maximum number of attempts, including the first. Defaults to 20.
        #[serde(default, deserialize_with = "json::whole")]
        #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>, minimum = 1, maximum = 10_000))]
        max_attempts: Option<i64>,
        /// Whether the job runs again without using an attempt if its worker is lost or stopped. Defaults to
        /// `true`, unless the job has only one attempt.
        redeliver: Option<bool>,
        /// Whether the expiry is a deadline for all steps and waits. By default the first one removes it.
        keep_expiry: Option<bool>,
        /// Whether the worker adds the log lines of the handler to the job's output. Defaults to `false`.
        live_log: Option<bool>,
        /// The delay before a retry: an object, or a string such as `fixed:5s`, `exp:1s:2:1h~20` or
        /// `list:1s,5s,1m`.
        #[cfg_attr(feature = "openapi", schema(inline))]
        backoff: Option<BackoffBody>,
        /// How long the job and its result are kept after the job has ended, in milliseconds.
        retention_ms: Option<Millis>,
        /// Tags by which the job can be found.
        #[cfg_attr(feature = "openapi", schema(max_items = 32))]
        tags: Option<Vec<String>>,
        /// Names and values that are passed to the handler.
        #[serde(default, deserialize_with = "object::headers")]
        headers: Option<BTreeMap<String, String>>,
        /// The job's group, such as a customer. Groups share the workers fairly and can have their own
        /// limits.
        #[cfg_attr(feature = "openapi", schema(max_length = 128))]
        group: Option<String>,
        /// An id of the person whom the job's data is about, for an erasure. It is stored as the header
        /// `windlass-subject`.
        subject: Option<String>,
        /// The labels that a worker must have to receive the job.
        #[cfg_attr(feature = "openapi", schema(max_items = 8))]
        needs: Option<Vec<String>>,
        /// Prevents duplicates of the job.
        #[cfg_attr(feature = "openapi", schema(value_type = Option<UniqueOption>))]
        unique: Option<Object<UniqueOption>>,
    }
}

/// A batch in the form of an object that contains the list of jobs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchBody<'a> {
    #[serde(borrow)]
    jobs: Vec<Object<JobBody<'a>>>,
}

impl JobBody<'_> {
    /// Converts the body to a job. Fields that the body omits are taken from `base`. Also returns the queue
    /// if the body names one.
    ///
    /// # Errors
    /// [`BodyError::Invalid`] for the first invalid value.
    pub fn into_spec(
        mut self,
        base: JobSpec,
        now: Timestamp,
    ) -> Result<(Option<QueueName>, JobSpec), BodyError> {
        let run_at = match (self.delay_ms, self.run_at.take()) {
            (Some(_), Some(_)) => return Err(BodyError::invalid("give delay_ms or run_at, not both")),
            (Some(Millis(ms)), None) if ms > limits::DELAY_MS_MAX => {
                let most = limits::DELAY_MS_MAX;
                return Err(BodyError::invalid(format!(
                    "delay_ms is {ms}, which is more than ten years; it must be at most {most} milliseconds"
                )));
            }
            (Some(Millis(ms)), None) => Some(RunAt::AfterMs(ms)),
            (None, Some(at)) => Some(RunAt::At(at.read("run_at")?)),
            (None, None) => None,
        };
        let expires_at = match (self.expires_in_ms, self.expires_at.take()) {
            (Some(_), Some(_)) => {
                return Err(BodyError::invalid("give expires_in_ms or expires_at, not both"));
            }
            (Some(Millis(ms)), None) => Some(now.plus_ms(ms)),
            (None, Some(at)) => Some(at.read("expires_at")?),
            (None, None) => None,
        };
        let (queue, id) = (self.queue.take(), self.id);
        let mut spec = self.apply_options(base)?;
        spec.id = id.or(spec.id);
        spec.run_at = run_at.unwrap_or(spec.run_at);
        if expires_at.is_some() {
            spec.options_mut().expires_at = expires_at;
        }
        spec.validate(now)?;
        Ok((queue, spec))
    }
}

/// Returns an empty job, which has no kind and the payload `null`.
pub fn blank() -> JobSpec {
    JobSpec::new("", Payload::json("null"))
}

impl ScheduleBody<'_> {
    /// Converts the body to a schedule. `name` is the name from the URL's path, if the path contains one.
    ///
    /// # Errors
    /// [`BodyError::Invalid`] for the first invalid value.
    pub fn into_spec(mut self, name: Option<String>, now: Timestamp) -> Result<ScheduleSpec, BodyError> {
        let mut fields = self.take_common_fields();
        let named = self.name.as_deref().map(|name| text::name("name", name).map(str::to_owned)).transpose();
        let name = match (name, named.map_err(BodyError::Invalid)?) {
            (Some(path), Some(body)) if path != body => {
                return Err(BodyError::invalid(format!(
                    "the schedule is named {path:?} in the URL but {body:?} in the body"
                )));
            }
            (Some(name), _) | (None, Some(name)) => name,
            (None, None) => return Err(BodyError::invalid("a schedule needs a name")),
        };
        let when = read_when(self.cron.take(), self.every_ms.map(|ms| ms.0))?;
        // The kind of a message defaults to its routing key.
        fields.kind = self.kind.take().or_else(|| self.publish.clone());
        if self.workflow.is_some() {
            self.check_has_no_job(std::mem::take(&mut fields))?;
            // `apply_schedule_options` replaces this job.
            fields.kind = Some("workflow".to_owned());
        }
        let mut job = fields.apply_options(blank())?;
        match (&self.publish, &self.exchange) {
            (Some(routing_key), exchange) => {
                job.publish_to(exchange.as_deref().unwrap_or(TOPIC_EXCHANGE), routing_key);
            }
            (None, Some(_)) => return Err(message::exchange_without_publish()),
            (None, None) => {}
        }
        job.validate(now)?;
        let mut spec = ScheduleSpec {
            name,
            when,
            zone: self.zone.take().unwrap_or_else(|| "UTC".to_owned()),
            catch_up: CatchUp::default(),
            queue: self.queue.take().unwrap_or_default(),
            job,
            options: ScheduleOptions::default(),
        };
        self.apply_schedule_options(&mut spec, now)?;
        Ok(spec)
    }
}

/// Builds a schedule's timing from either a cron expression or an interval.
///
/// # Errors
/// [`BodyError::Invalid`] unless exactly one of `cron` and `every_ms` is given.
pub fn read_when(cron: Option<String>, every_ms: Option<u64>) -> Result<When, BodyError> {
    match (cron, every_ms) {
        (Some(cron), None) => Ok(When::Cron(cron)),
        (None, Some(ms)) => Ok(When::EveryMs(ms)),
        (None, None) => Err(BodyError::invalid("a schedule needs cron or every_ms")),
        (Some(_), Some(_)) => Err(BodyError::invalid("give cron or every_ms, not both")),
    }
}

impl JobBody<'_> {
    /// Copies the kind and the common fields into `spec`. Only fields that are present are set, so that a job
    /// without options does not allocate them.
    fn apply_options(self, mut spec: JobSpec) -> Result<JobSpec, BodyError> {
        let name =
            |what: &str, text: &str| text::name(what, text).map(str::to_owned).map_err(BodyError::Invalid);
        if let Some(kind) = self.kind {
            spec.kind = name("kind", &kind)?;
        } else if spec.kind.is_empty() {
            return Err(BodyError::invalid("a job needs a kind: the name of its handler"));
        }
        if let Some(content_type) = self.content_type {
            spec.payload.content_type = content_type;
        }
        if let Some(data) = self.payload {
            spec.payload.data = unquoted(&spec.payload.content_type, data);
        }
        if let Some(priority) = self.priority {
            let outside = || BodyError::invalid(format!("priority must be from -128 to 127, not {priority}"));
            spec.priority = i8::try_from(priority).map_err(|_| outside())?;
        }
        if let Some(Millis(ms)) = self.timeout_ms {
            spec.options_mut().timeout_ms = Some(ms);
        }
        if let Some(most) = self.max_attempts {
            // A number that does not fit into `u32` becomes 0, which validation refuses with a message that
            // states the allowed range.
            spec.options_mut().max_attempts = Some(u32::try_from(most).unwrap_or(0));
        }
        if let Some(backoff) = self.backoff {
            spec.options_mut().backoff = Some(backoff.read()?);
        }
        if let Some(Millis(ms)) = self.retention_ms {
            spec.options_mut().retention_ms = Some(ms);
        }
        if let Some(tags) = self.tags {
            let named = tags.iter().map(|tag| name("tag", tag)).collect::<Result<Vec<_>, _>>()?;
            // Empty tags are dropped, because they usually come from an unset shell variable.
            spec.options_mut().tags = named.into_iter().filter(|tag| !tag.is_empty()).collect();
        }
        if let Some(headers) = self.headers {
            let header = |(key, value): (String, String)| Ok((name("name of the header", &key)?, value));
            let headers = headers.into_iter().map(header).collect::<Result<Vec<_>, BodyError>>()?;
            spec.meta_mut().headers.clear();
            spec.meta_mut().merge(headers.into());
        }
        if let Some(keep) = self.keep_expiry.filter(|keep| *keep != spec.meta().keep_expiry) {
            spec.meta_mut().keep_expiry = keep;
        }
        if let Some(is_on) = self.live_log.filter(|is_on| *is_on != spec.meta().live_log) {
            spec.meta_mut().live_log = is_on;
        }
        if self.redeliver.is_some() {
            spec.meta_mut().redeliver = self.redeliver;
        }
        if let Some(group) = self.group {
            let group = name("group", &group)?;
            spec.options_mut().set_group(Some(group).filter(|group| !group.is_empty()));
        }
        if let Some(subject) = self.subject {
            spec.set_subject(name("subject", &subject)?);
        }
        if let Some(needs) = self.needs {
            let labels = needs.iter().map(|label| name("label", label)).collect::<Result<Vec<_>, _>>()?;
            validate_labels(&labels)?;
            spec.set_needs(&labels);
        }
        if let Some(Object(unique)) = self.unique {
            spec.set_unique_option(Some(&unique));
        }
        Ok(spec)
    }
}

/// Returns whether a payload of this content type is JSON and can be embedded unchanged. This includes types
/// such as `application/vnd.acme+json`.
pub(crate) fn is_json(content_type: &str) -> bool {
    content_type.is_empty() || content_type.to_ascii_lowercase().contains("json")
}

/// Returns the bytes of a payload. JSON is kept unchanged. A payload of another content type is sent as a
/// JSON string, and the contents of that string are returned.
fn unquoted(content_type: &str, value: &RawValue) -> Bytes {
    let text = if is_json(content_type) { None } else { serde_json::from_str::<String>(value.get()).ok() };
    text.map_or_else(|| Bytes::copy_from_slice(value.get().as_bytes()), Bytes::from)
}

/// Parses one job.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value.
pub fn one(bytes: &[u8]) -> Result<JobBody<'_>, BodyError> {
    if is_list(bytes) {
        return Err(BodyError::invalid(
            "the body is a list; send one job as an object, or send the list to /api/v1/jobs/batch",
        ));
    }
    object(bytes)
}

/// Parses a batch, which is either a list of jobs or an object that contains the list.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value.
pub fn many(bytes: &[u8]) -> Result<Vec<JobBody<'_>>, BodyError> {
    let jobs = if is_list(bytes) {
        read(bytes)?
    } else {
        object::<BatchBody<'_>>(bytes).map_err(|error| one_or_lines(bytes).unwrap_or(error))?.jobs
    };
    Ok(jobs.into_iter().map(|Object(job)| job).collect())
}

fn is_list(bytes: &[u8]) -> bool {
    text::unmarked(bytes).trim_ascii_start().first() == Some(&b'[')
}

/// Returns a specific error if a batch is a single job or has one job per line, instead of being a list.
fn one_or_lines(bytes: &[u8]) -> Option<BodyError> {
    let text = text::utf8(bytes).ok()?;
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<BTreeMap<&str, &RawValue>>();
    let is_job = values.next()?.ok()?.contains_key("kind");
    is_job.then(|| match values.next() {
        None => {
            BodyError::invalid("the body is a single job; send it to /api/v1/jobs, or send a list, [{…},{…}]")
        }
        Some(_) => BodyError::malformed(
            "the body is JSON Lines, but a batch must be a list; convert it with `jq -s . FILE`",
        ),
    })
}

/// Parses a schedule.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value.
pub fn schedule(bytes: &[u8]) -> Result<ScheduleBody<'_>, BodyError> {
    object(bytes)
}

/// Parses a JSON object into a type that refuses unknown keys. Unlike plain serde, it does not accept a list
/// of the field values.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value.
pub fn object<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, BodyError> {
    read(bytes).map(|Object(read)| read)
}

/// Parses any body whose type refuses unknown keys.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value.
pub fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, BodyError> {
    let text = text::utf8(bytes).map_err(|error| BodyError::Malformed(format!("the body {error}")))?;
    serde_json::from_str(text).map_err(|error| match error.classify() {
        serde_json::error::Category::Data => BodyError::Invalid(explain::data::<T>(text, &error)),
        _ if text.trim().is_empty() => BodyError::malformed("the request body is empty; send a JSON body"),
        _ => BodyError::malformed(format!("the body is not JSON: {}", json::syntax(text, &error))),
    })
}

#[cfg(test)]
mod body_test;
