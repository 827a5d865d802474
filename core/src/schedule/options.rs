//! Applies and checks the [options](super::ScheduleOptions) of a schedule.

use super::{BadSchedule, CATCH_UP_MAX, Overlap, ScheduleSpec};
use crate::limits;

/// Checks the ranges of the options, and their combination with the job.
pub(super) fn validate_options(spec: &ScheduleSpec) -> Result<(), BadSchedule> {
    let options = &spec.options;
    let overlap = options.overlap_name();
    let problem = if options.catch_up_max.is_some_and(|max| !(1..=CATCH_UP_MAX).contains(&max)) {
        format!("catch_up_max must be from 1 to {CATCH_UP_MAX}")
    } else if options.spread_ms > limits::DELAY_MS_MAX / 2 {
        "the spread must be at most five years".to_owned()
    } else if options.workflow && options.starts_retry {
        "overlap retry applies to a job; use skip for a workflow".to_owned()
    } else if options.workflow && (spec.job.destination().is_some() || spec.job.unique_option().is_some()) {
        "a schedule with a workflow cannot publish a message or have a unique key".to_owned()
    } else if options.overlap != Overlap::Allow && spec.job.destination().is_some() {
        format!(
            "overlap {overlap} cannot be combined with publish, because a message has a job in each of \
             its queues; use a unique key instead"
        )
    } else if options.overlap != Overlap::Allow && spec.job.unique_option().is_some() {
        format!("overlap {overlap} cannot be combined with a unique key; remove one of them")
    } else {
        return Ok(());
    };
    Err(BadSchedule::Options(problem))
}
