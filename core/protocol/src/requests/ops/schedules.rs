//! Defines the lists of the runs of schedules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::requests::schedules::{RunState, ScheduleRun};

/// The last runs of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RunList {
    /// Up to ten runs, newest first.
    pub runs: Vec<ScheduleRun>,
}

/// The last outcome of every schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LastRuns {
    /// For each schedule with runs, the newest that has succeeded or failed, or else the newest.
    pub runs: BTreeMap<String, ScheduleRun>,
    /// For each schedule with runs that have not ended: the longest-running job, or else the oldest run that
    /// waits, or else the oldest.
    #[serde(default)]
    pub open: BTreeMap<String, ScheduleRun>,
}

impl LastRuns {
    /// Returns the runs that a list shows for a schedule: a failure, after the run that is running meanwhile.
    /// Otherwise a run that has not ended, because an earlier success would hide that the schedule is stuck.
    pub fn most_relevant(&self, schedule: &str) -> Vec<&ScheduleRun> {
        match (self.open.get(schedule), self.runs.get(schedule)) {
            (Some(open), Some(last)) if last.error.is_some() => {
                let is_other = open.state == RunState::Running && last.state != RunState::Running;
                is_other.then_some(open).into_iter().chain([last]).collect()
            }
            (open, last) => open.or(last).into_iter().collect(),
        }
    }
}
