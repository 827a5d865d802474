//! The options of a schedule, and its binary form. Records and frames hold the options as JSON in a header of
//! the schedule's job, and a view holds its error in another.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{BadSchedule, CatchUp, ScheduleSpec};
use crate::job::header::{SCHEDULE_ERROR, SCHEDULE_OPTIONS};
use crate::job::{JobOptions, clip};
use crate::names::named_enum;
use crate::requests::ScheduleView;
use crate::time::Timestamp;

/// The number of missed times that `catch_up: all` fires for, unless the schedule sets another.
pub const CATCH_UP_DEFAULT: u32 = 100;
/// The largest [`ScheduleOptions::catch_up_max`]. Each firing counts up to this many times.
pub const CATCH_UP_MAX: u32 = 1_000;

named_enum! {
    /// The policy for a time that is due while the schedule's last job or workflow has not ended.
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

/// Further options of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ScheduleOptions {
    /// The policy that applies while the last job has not ended. Defaults to [`Overlap::Allow`].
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
    /// Gives the options one form, however a client has sent them, and removes those that have no effect.
    pub fn settle_options(&mut self) {
        // A client may send a failing schedule back as it has read it.
        self.take_header(SCHEDULE_ERROR);
        self.take_options_header();
        self.options.catch_up_max.take_if(|_| self.catch_up == CatchUp::Skip);
        self.options.starts_retry &= self.options.overlap == Overlap::Skip;
    }

    /// Returns the policy for missed times as users write it: `latest`, `skip` or `all`.
    pub fn catch_up_name(&self) -> &'static str {
        match (self.catch_up, self.options.catch_up_max) {
            (CatchUp::Skip, _) => "skip",
            (CatchUp::Latest, None) => "latest",
            (CatchUp::Latest, Some(_)) => "all",
        }
    }

    /// Returns whether both schedules fire at the same times, provided that they were created together.
    pub fn has_same_times(&self, other: &ScheduleSpec) -> bool {
        let (own, others) = (&self.options, &other.options);
        self.when == other.when
            && self.zone == other.zone
            && (own.from, own.until) == (others.from, others.until)
    }

    /// Parses the header with the options. The job of a decoded schedule has it only if it is invalid.
    ///
    /// # Errors
    /// [`BadSchedule`] if the header is invalid.
    pub fn options_in_header(&self) -> Result<Option<ScheduleOptions>, BadSchedule> {
        self.job.meta().header(SCHEDULE_OPTIONS).map(serde_json::from_str).transpose().map_err(|error| {
            let error = clip(error.to_string(), 256);
            BadSchedule::Options(format!("the header {SCHEDULE_OPTIONS} is invalid: {error}"))
        })
    }

    /// Moves the options from their header into the field. An invalid header stays, and
    /// [`options_in_header`](ScheduleSpec::options_in_header) reports it.
    pub(crate) fn take_options_header(&mut self) {
        if let Ok(Some(options)) = self.options_in_header() {
            self.options = options;
            self.take_header(SCHEDULE_OPTIONS);
        }
    }

    fn take_header(&mut self, wanted: &str) -> Option<String> {
        let value = self.job.meta().header(wanted)?.to_owned();
        self.job.meta_mut().headers.retain(|(name, _)| name != wanted);
        self.job.options.take_if(|options| **options == JobOptions::default());
        Some(value)
    }
}

impl Encode for ScheduleSpec {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let ScheduleSpec { name, when, zone, catch_up, queue, job, options } = self;
        let mut job = job.clone();
        if !is_default(options) {
            let json = serde_json::to_string(options).expect("the options are numbers and names");
            job.meta_mut().headers.push((SCHEDULE_OPTIONS.to_owned(), json));
        }
        (name, when, zone, catch_up, queue, job).encode(encoder)
    }
}

impl<C> Decode<C> for ScheduleSpec {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<ScheduleSpec, DecodeError> {
        let (name, when, zone, catch_up, queue, job) = Decode::decode(decoder)?;
        let mut spec =
            ScheduleSpec { name, when, zone, catch_up, queue, job, options: ScheduleOptions::default() };
        spec.take_options_header();
        Ok(spec)
    }
}

bincode::impl_borrow_decode!(ScheduleSpec);

impl Encode for ScheduleView {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let ScheduleView { spec, paused, last_fired, last_job, fired_total, skipped_total, next, error } =
            self;
        let mut spec = spec.clone();
        if let Some(error) = error {
            spec.job.meta_mut().headers.push((SCHEDULE_ERROR.to_owned(), error.clone()));
        }
        (spec, paused, last_fired, last_job, fired_total, skipped_total, next).encode(encoder)
    }
}

impl<C> Decode<C> for ScheduleView {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<ScheduleView, DecodeError> {
        let mut spec = ScheduleSpec::decode(decoder)?;
        let error = spec.take_header(SCHEDULE_ERROR);
        let (paused, last_fired, last_job, fired_total, skipped_total, next) = Decode::decode(decoder)?;
        Ok(ScheduleView { spec, paused, last_fired, last_job, fired_total, skipped_total, next, error })
    }
}

bincode::impl_borrow_decode!(ScheduleView);
