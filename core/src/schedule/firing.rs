//! Builds the job that a schedule enqueues when it fires.

use crate::id::JobId;
use crate::job::{JobSpec, RunAt};
use crate::schedule::{HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER, ScheduleSpec, firing_id};
use crate::time::Timestamp;

/// One firing of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Firing {
    /// The id of the enqueued job: [`firing_id`] for a scheduled time, and otherwise a random id.
    pub id: JobId,
    /// The scheduled time, or the time of the request for a manual firing without one.
    pub nominal: Timestamp,
    /// Whether the firing was requested manually.
    pub manual: bool,
}

impl Firing {
    /// Creates the regular (not manual) firing for a scheduled time.
    pub fn planned(name: &str, created_at: Timestamp, nominal: Timestamp) -> Firing {
        Firing { id: firing_id(name, created_at, nominal), nominal, manual: false }
    }

    /// Returns the job to enqueue, which is the schedule's job with this firing's id and with headers that
    /// identify the schedule.
    pub fn job(&self, spec: &ScheduleSpec) -> JobSpec {
        let run_at = self.spread_start(spec).map_or(RunAt::Now, RunAt::At);
        let mut job = JobSpec { id: Some(self.id), run_at, ..spec.job.clone() };
        self.add_headers(&mut job, &spec.name);
        job
    }

    /// Returns the time to which the option `spread_ms` delays this firing's jobs, if it delays them.
    pub(super) fn spread_start(&self, spec: &ScheduleSpec) -> Option<Timestamp> {
        let delay_ms = spec.spread_delay_ms();
        (delay_ms > 0 && !self.manual).then(|| self.nominal.plus_ms(delay_ms))
    }

    /// Adds the headers that identify the schedule and the firing.
    pub(super) fn add_headers(&self, job: &mut JobSpec, schedule: &str) {
        let trigger = if self.manual { "manual" } else { "plan" };
        let ours = [
            (HEADER_SCHEDULE, schedule.to_owned()),
            (HEADER_NOMINAL, self.nominal.0.to_string()),
            (HEADER_TRIGGER, trigger.to_owned()),
        ];
        let headers = &mut job.meta_mut().headers;
        headers.retain(|(name, _)| ours.iter().all(|(own, _)| own != name));
        headers.extend(ours.map(|(name, value)| (name.to_owned(), value)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// If the hash changed, a firing made by an older server would not be recognised as a duplicate after an
    /// upgrade.
    #[test]
    fn firing_ids_match_the_golden_values() {
        let id = |name: &str, created: u64, nominal: u64| {
            firing_id(name, Timestamp(created), Timestamp(nominal)).to_string()
        };
        assert_eq!(
            id("nightly", 1_780_000_000_000, 1_780_012_800_000),
            "18d75b5b-f576-8e2e-84d4-19dc0717c065"
        );
        assert_eq!(id("a", 0, 0), "65a4cec2-b52a-8d65-a551-c5b40a28cc93");
    }

    #[test]
    fn firings_that_differ_only_in_name_or_time_get_distinct_valid_uuids() {
        let mut seen = BTreeSet::new();
        for name in ["a", "b", "ab", "nightly"] {
            for created in 0..5 {
                for minute in 0..2_000 {
                    let id = firing_id(name, Timestamp(created), Timestamp(minute * 60_000));
                    assert_eq!((id.0[6] >> 4, id.0[8] >> 6), (8, 2), "version and variant");
                    assert!(seen.insert(id), "two firings share {id}");
                }
            }
        }
    }
}
