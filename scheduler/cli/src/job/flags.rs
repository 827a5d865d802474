//! This module defines the flags for job options, which `job enqueue` and `schedule add` share.

use std::time::Duration;

use clap::value_parser;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::{JobOptions, JobSpec, validate_labels};
use windlass_protocol::limits;
use windlass_protocol::retry::Backoff;
use windlass_protocol::time::millis;

use super::unique_flags::UniqueFlags;
use crate::error::CliError;
use crate::value;

/// The maximum number of attempts, as the `i64` that clap's range check needs.
const ATTEMPTS_MAX: i64 = limits::ATTEMPTS_MAX as i64;

/// The flags that describe a job, apart from its kind, id and start time.
#[derive(Debug, Clone, clap::Args)]
pub struct JobFlags {
    /// The job's payload: JSON, @FILE to read a file, or - to read stdin
    #[arg(long, value_name = "JSON|@FILE|-", default_value = "null", allow_negative_numbers = true)]
    pub payload: String,
    /// Content type of a payload that is not JSON
    #[arg(long, value_name = "MIME")]
    pub(crate) content_type: Option<String>,
    /// Name of the queue, which is created on first use
    #[arg(long, short, default_value = "default")]
    pub queue: QueueName,
    /// The job's group, such as a customer; the groups of a queue take turns and can have their own limits
    #[arg(long)]
    pub group: Option<String>,
    /// Comma-separated labels that a worker must have to run the job
    #[arg(long, value_name = "LABEL,…", value_delimiter = ',')]
    pub(crate) needs: Vec<String>,
    /// Priority from -128 to 127; higher priorities run first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub priority: i8,
    /// Time limit for each attempt [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    pub timeout: Option<Duration>,
    /// Maximum number of attempts, including the first [default: 20]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=ATTEMPTS_MAX), allow_negative_numbers = true)]
    pub max_attempts: Option<u32>,
    /// Run the job again without using an attempt if its worker is lost or stopped; turn it off with
    /// --redeliver=false [default: true, unless the job has only one attempt]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) redeliver: Option<bool>,
    /// Add the handler's log lines, or the stdout and stderr of a shell job, to the job's output
    #[arg(long)]
    pub(crate) live_log: bool,
    /// Delay between attempts: fixed:5s, list:1s,5s,1m, or exp:1s:2:1h (first delay, factor, maximum); append
    /// ~20 for up to 20 % jitter [default: exp:2s:2:2days~20]
    #[arg(long, value_name = "POLICY", value_parser = value::backoff)]
    pub backoff: Option<Backoff>,
    /// Keep the finished job and its result on disk for this long
    /// [default: the retention of the queue, or else a day while there is room]
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    pub retention: Option<Duration>,
    /// Add a tag that filters can search for; may be repeated
    #[arg(long = "tag", value_name = "TAG", value_parser = value::name)]
    pub tags: Vec<String>,
    /// Add a header, such as traceparent=…; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = value::header)]
    pub headers: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) unique: UniqueFlags,
}

impl JobFlags {
    /// Builds the job that the flags describe, without an id or start time.
    ///
    /// # Errors
    /// Returns a usage error if the payload or an option is invalid.
    pub fn spec(&self, kind: &str) -> Result<JobSpec, CliError> {
        let spec = self.template(kind)?;
        // The server also validates the job, but checking it here reports errors before anything is sent.
        spec.validate(value::now())?;
        Ok(spec)
    }

    /// Builds the job without validating it. The paths of a unique key can only be checked once the caller
    /// has set the final payload.
    pub(crate) fn template(&self, kind: &str) -> Result<JobSpec, CliError> {
        let payload = value::payload(&self.payload, self.content_type.as_deref())?;
        let mut spec = JobSpec::new(kind, payload);
        spec.priority = self.priority;
        let options = JobOptions {
            expires_at: None,
            timeout_ms: self.timeout.map(millis),
            max_attempts: self.max_attempts,
            backoff: self.backoff.clone(),
            retention_ms: self.retention.map(millis),
            // Ignore empty tags, which result from unset variables in scripts.
            tags: self.tags.iter().filter(|tag| !tag.is_empty()).cloned().collect(),
            meta: self.headers.clone().into(),
        };
        spec.options = (options != JobOptions::default()).then(|| Box::new(options));
        if self.live_log {
            spec.meta_mut().live_log = true;
        }
        if let Some(redeliver) = self.redeliver {
            spec.meta_mut().redeliver = Some(redeliver);
        }
        if let Some(group) = &self.group {
            spec.options_mut().set_group(Some(group.clone()));
        }
        if !self.needs.is_empty() {
            // Reject an empty label. Otherwise an unset variable in a script would let any worker run the
            // job.
            let needs: Vec<String> = self.needs.iter().map(|label| label.trim().to_owned()).collect();
            validate_labels(&needs)?;
            spec.set_needs(&needs);
        }
        if let Some(unique) = self.unique.read() {
            spec.set_unique_option(Some(&unique));
        }
        Ok(spec)
    }
}
