//! The options of a schedule that have no field in [`ScheduleSpec`].
//!
//! The bytes of a `ScheduleSpec` cannot change, so these options are JSON in a header of the schedule's job.
//! A client that does not know them keeps the header when it reads a schedule and stores it again.

use serde::{Deserialize, Serialize};

use super::{BadSchedule, CatchUp, ScheduleSpec, When, crontab, firing_id};
use crate::job::clip;
use crate::limits;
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

    /// Returns the number of milliseconds by which `spread_ms` delays the jobs of this schedule.
    #[must_use]
    pub fn spread_delay_ms(&self) -> u64 {
        let hash = u128::from_be_bytes(firing_id(&self.name, Timestamp(0), Timestamp(0)).0);
        let delay = hash.checked_rem(self.options().spread_ms.into()).unwrap_or(0);
        u64::try_from(delay).expect("the remainder is less than a u64")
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
    pub(crate) fn options_header(&self) -> Option<&str> {
        let headers = &self.job.options.as_ref()?.headers;
        headers.iter().find(|(name, _)| name == HEADER_OPTIONS).map(|(_, json)| json.as_str())
    }

    pub(crate) fn read_options(&self) -> Result<ScheduleOptions, BadSchedule> {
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

    /// Whether versions without these options and without `L`, `W` and `#` would run the schedule wrongly.
    pub(super) fn needs_new_version(&self) -> bool {
        self.options_header().is_some()
            || matches!(&self.when, When::Cron(text) if crontab::has_day_rules(text))
    }

    /// Checks the ranges of the options, and their combination with the job.
    pub(super) fn validate_options(&self) -> Result<(), BadSchedule> {
        let options = self.read_options()?;
        let overlap = options.overlap_name();
        let problem = if options.catch_up_max.is_some_and(|max| !(1..=CATCH_UP_MAX).contains(&max)) {
            format!("catch_up_max must be from 1 to {CATCH_UP_MAX}")
        } else if options.spread_ms > limits::DELAY_MS_MAX / 2 {
            "the spread must be at most five years".to_owned()
        } else if options.workflow && options.starts_retry {
            "overlap retry applies to a job; use skip for a workflow".to_owned()
        } else if options.workflow && (self.job.destination().is_some() || self.job.unique_option().is_some())
        {
            "a schedule with a workflow cannot publish a message or have a unique key".to_owned()
        } else if options.overlap != Overlap::Allow && self.job.destination().is_some() {
            format!(
                "overlap {overlap} cannot be combined with publish, because a message has a job in each of \
                 its queues; use a unique key instead"
            )
        } else if options.overlap != Overlap::Allow && self.job.unique_option().is_some() {
            format!("overlap {overlap} cannot be combined with a unique key; remove one of them")
        } else {
            return Ok(());
        };
        Err(BadSchedule::Options(problem))
    }
}
