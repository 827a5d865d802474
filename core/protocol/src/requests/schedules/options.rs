//! The options of a schedule that have no field in [`ScheduleSpec`].
//!
//! The bytes of a `ScheduleSpec` cannot change, so these options are JSON in a header of the schedule's job.
//! A client that does not know them keeps the header when it reads a schedule and stores it again.

use serde::{Deserialize, Serialize};

use super::{BadSchedule, CatchUp, ScheduleSpec};
use crate::job::clip;
use crate::names::named_enum;
use crate::time::Timestamp;

/// The header of a schedule's job that holds its [`ScheduleOptions`]. The enqueued jobs do not have it.
pub const HEADER_OPTIONS: &str = "windlass-schedule-options";
/// The number of missed times that `catch_up: all` fires for, unless the schedule sets another.
pub const CATCH_UP_DEFAULT: u32 = 100;
/// The largest [`ScheduleOptions::catch_up_max`]. Each firing counts up to this many times.
pub const CATCH_UP_MAX: u32 = 1_000;

named_enum! {
    /// What a schedule does if a time is due while its last job or workflow has not ended.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
    pub enum Overlap {
        /// Fires anyway.
        #[default]
        Allow = "allow",
        /// Skips the time.
        Skip = "skip",
        /// Fires when the job has ended, for the latest time that is due then.
        Queue = "queue",
        /// Cancels the job, and then continues like `Queue`.
        Cancel = "cancel",
    }
}

/// Further options of a schedule. See [`ScheduleSpec::options`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ScheduleOptions {
    /// What happens while the last job has not ended. Defaults to [`Overlap::Allow`].
    #[serde(skip_serializing_if = "is_default")]
    pub overlap: Overlap,
    /// Fires for up to this many of the latest missed times, oldest first. This is `catch_up: all` in JSON.
    /// It is ignored with [`CatchUp::Skip`].
    #[serde(skip_serializing_if = "is_default")]
    pub catch_up_max: Option<u32>,
    /// Delays the jobs by less than this many milliseconds. The delay depends only on the schedule's name.
    #[serde(skip_serializing_if = "is_default")]
    pub spread_ms: u64,
    /// No earlier time is due. An interval is counted from this time.
    #[serde(skip_serializing_if = "is_default")]
    pub from: Option<Timestamp>,
    /// No later time is due.
    #[serde(skip_serializing_if = "is_default")]
    pub until: Option<Timestamp>,
    /// Whether the job's payload is a workflow to start. See [`ScheduleSpec::set_workflow_json`].
    #[serde(skip_serializing_if = "is_default")]
    pub workflow: bool,
    /// With [`Overlap::Skip`], a skipped time starts the last job if that waits for its next attempt. This is
    /// `overlap: retry` in JSON.
    #[serde(skip_serializing_if = "is_default")]
    pub starts_retry: bool,
}

impl ScheduleOptions {
    /// Returns the overlap as users write it.
    #[must_use]
    pub fn overlap_name(&self) -> &'static str {
        if self.starts_retry { "retry" } else { self.overlap.name() }
    }

    /// Sets the overlap by its [name](ScheduleOptions::overlap_name).
    ///
    /// # Errors
    /// Returns a message if the name is unknown.
    pub fn set_overlap(&mut self, name: &str) -> Result<(), &'static str> {
        let overlap = Overlap::named(if name == "retry" { "skip" } else { name });
        self.overlap = overlap.ok_or("overlap must be allow, skip, retry, queue or cancel")?;
        self.starts_retry = name == "retry";
        Ok(())
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl ScheduleSpec {
    /// Returns the schedule's further options, or the defaults if their header is invalid. The server does
    /// not accept a schedule with an invalid header.
    #[must_use]
    pub fn options(&self) -> ScheduleOptions {
        self.read_options().unwrap_or_default()
    }

    /// Replaces the schedule's further options.
    pub fn set_options(&mut self, options: ScheduleOptions) {
        if let Some(job) = &mut self.job.options {
            job.headers.retain(|(name, _)| name != HEADER_OPTIONS);
        }
        if !is_default(&options) {
            let json = serde_json::to_string(&options).expect("the options are numbers and names");
            self.job.options_mut().headers.push((HEADER_OPTIONS.to_owned(), json));
        }
    }

    /// Returns the policy for missed times as users write it: `latest`, `skip` or `all`.
    #[must_use]
    pub fn catch_up_name(&self) -> &'static str {
        match (self.catch_up, self.options().catch_up_max) {
            (CatchUp::Skip, _) => "skip",
            (CatchUp::Latest, None) => "latest",
            (CatchUp::Latest, Some(_)) => "all",
        }
    }

    /// Returns whether both schedules fire at the same times, provided that they were created together.
    #[must_use]
    pub fn has_same_times(&self, other: &ScheduleSpec) -> bool {
        let (own, others) = (self.options(), other.options());
        self.when == other.when
            && self.zone == other.zone
            && (own.from, own.until) == (others.from, others.until)
    }

    /// Returns the text of the header with the options.
    pub fn options_header(&self) -> Option<&str> {
        let headers = &self.job.options.as_ref()?.headers;
        headers.iter().find(|(name, _)| name == HEADER_OPTIONS).map(|(_, json)| json.as_str())
    }

    /// Returns the options, or an error if their header is malformed.
    pub fn read_options(&self) -> Result<ScheduleOptions, BadSchedule> {
        let Some(json) = self.options_header() else { return Ok(ScheduleOptions::default()) };
        let mut options: ScheduleOptions = serde_json::from_str(json).map_err(|error| {
            let error = clip(error.to_string(), 256);
            BadSchedule::Options(format!("the header {HEADER_OPTIONS} is invalid: {error}"))
        })?;
        // An older client can switch to `skip` without knowing the header.
        options.catch_up_max.take_if(|_| self.catch_up == CatchUp::Skip);
        options.starts_retry &= options.overlap == Overlap::Skip;
        Ok(options)
    }
}
