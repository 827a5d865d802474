//! Schedules: cron expressions and intervals, and when they fire.
//!
//! ```text
//!   ScheduleSpec ──parse──► Plan ──next_after(t)──► the next instant, strictly later
//!   Record (stored) + Plan + now ──due──► the nominal time to fire, and how many were skipped
//!   Evaluation: the same, and whether the last job has ended ──decide──► fire, skip or wait
//!   name, created_at, nominal ──firing_id──► the id of the firing's job: a repetition is a duplicate
//! ```
//!
//! Cron expressions have the semantics of crontab: weekdays are numbered from Sunday = 0, and day of month
//! and day of week are combined with "or". The `cron` crate searches the calendar in *nominal* time, which is
//! local time without daylight-saving changes. [`Plan`] converts nominal times to instants by these rules:
//!
//! # Daylight-saving changes
//! - **Forward** (a gap): a nominal time within the gap fires once, at the first instant after the gap.
//!   Several such times of one schedule, and a nominal time at that very instant, are merged into one firing.
//!   Hourly schedules skip the gap, since their next time is at most an hour away.
//! - **Back** (a repeated hour): a schedule with a fixed second, minute and hour ("02:30 every day") fires
//!   only at the first occurrence of that time. A schedule with a wildcard (`*` or `*/n`) in one of these
//!   fields fires at both occurrences, since it means an interval and not a time of day.
//! - Intervals count elapsed time and are not affected.
//!
//! # Wrong clocks
//! If the clock is set back by up to [`CORRECTION_MS`], the schedule waits until the clock has caught up. A
//! larger step counts as a correction, and the new time applies immediately. In neither case does a nominal
//! time fire twice. See [`ScheduleRecord::corrected`].

mod crontab;
mod days;
mod dealt;
mod due;
mod evaluation;
mod every;
mod firing;
mod log;
mod options;
mod plan;
mod record;
mod workflow;
mod zone;

use jiff::tz::TimeZoneDatabase;

pub use crontab::weekday_note;
pub use dealt::CORRECTION_MS;
pub use due::{Due, LATE_MS_MAX, MISSED_COUNT_MAX};
pub use evaluation::{Decision, Evaluation, Fire, ScheduleState};
pub use firing::Firing;
#[cfg(test)]
pub(crate) use log::FIRINGS_MAX;
pub use log::FiringLog;
pub use plan::Plan;
pub use record::{ScheduleRecord, decode_schedule, encode_schedule};
pub use windlass_protocol::schedule::*;
pub use zone::local_time;

use crate::id::{JobId, NAME_SIGNS, check_name};
use crate::limits;
use crate::time::Timestamp;

/// The shortest interval in milliseconds. For anything faster, use a loop in a worker.
pub const EVERY_MS_MIN: u64 = 1_000;
/// The longest interval in milliseconds, which equals the longest delay of a job.
pub const EVERY_MS_MAX: u64 = limits::DELAY_MS_MAX;

/// Validates the schedule's name, timing and job.
///
/// # Errors
/// [`BadSchedule`] with a message that states the first violated rule.
pub fn validate(spec: &ScheduleSpec, now: Timestamp) -> Result<(), BadSchedule> {
    validate_in(spec, now, &TimeZoneDatabase::none())
}

/// Validates the schedule with the time zone rules in `zones`. See [`Plan::parse_in`].
///
/// # Errors
/// The same as for [`validate`].
pub fn validate_in(spec: &ScheduleSpec, now: Timestamp, zones: &TimeZoneDatabase) -> Result<(), BadSchedule> {
    check_name("schedule name", &spec.name, limits::SCHEDULE_NAME_BYTES_MAX, NAME_SIGNS)
        .map_err(|error| BadSchedule::Name(error.0))?;
    let plan = Plan::parse_in(spec, now, zones)?;
    // An `until` in the past is accepted, because applications store their schedules at every start.
    if plan.next_ignoring_bounds(now).is_none() {
        return Err(BadSchedule::Never);
    }
    options::validate_options(spec)?;
    if spec.options.from.is_some() && plan.next_after(Timestamp(0)).is_none() {
        let text = "the schedule never fires: none of its times lies between from and until";
        return Err(BadSchedule::Options(text.to_owned()));
    }
    if spec.job.options.as_ref().is_some_and(|options| options.expires_at.is_some()) {
        return Err(BadSchedule::Job(
            "the job has a fixed expiry time, so every job enqueued after that time would expire; \
             remove the expiry"
                .to_owned(),
        ));
    }
    // Validate the job including the headers that a firing adds.
    let firing = Firing { id: JobId([0; 16]), nominal: now, manual: true };
    if spec.options.workflow {
        workflow::validate_workflow(spec, &firing, now)?;
    }
    firing.job(spec).validate(now).map_err(|e| BadSchedule::Job(e.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::QueueName;
    use crate::job::{JobSpec, Payload};

    pub(super) fn spec(when: When, zone: &str) -> ScheduleSpec {
        ScheduleSpec {
            name: "nightly".to_owned(),
            when,
            zone: zone.to_owned(),
            catch_up: CatchUp::Latest,
            queue: QueueName::default(),
            job: JobSpec::new("report", Payload::json("{}")),
            options: ScheduleOptions::default(),
        }
    }

    #[test]
    fn validation_checks_the_name_zone_job_and_timing() {
        let now = Timestamp(1_780_000_000_000);
        let good = spec(When::Cron("0 3 * * *".to_owned()), "Europe/Berlin");
        assert_eq!(validate(&good, now), Ok(()));

        let refused = |change: fn(&mut ScheduleSpec)| {
            let mut bad = good.clone();
            change(&mut bad);
            validate(&bad, now).expect_err("must be refused").to_string()
        };
        assert!(refused(|s| s.name.clear()).contains("1 to 128 bytes"));
        assert!(refused(|s| s.name = "two words".to_owned()).contains("' '"));
        assert!(refused(|s| s.zone = "Europe/Belrin".to_owned()).contains("Europe/Berlin"));
        assert!(refused(|s| s.job.kind.clear()).contains("job kind"));
        assert!(refused(|s| s.when = When::EveryMs(999)).contains("1 s"));
        assert!(refused(|s| s.when = When::EveryMs(u64::MAX)).contains("ten years"));
        assert!(refused(|s| s.when = When::Cron("0 0 30 2 *".to_owned())).contains("never fires"));
        assert!(refused(|s| s.when = When::Cron("0 0 0 1 1 * 2020".to_owned())).contains("never fires"));
        assert!(
            refused(|s| s.job.meta_mut().headers = vec![("a".to_owned(), String::new()); 30])
                .contains("32 headers")
        );
    }
}
