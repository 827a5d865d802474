//! Builds and checks the workflow that a firing starts.

use super::{BadSchedule, Firing, ScheduleSpec};
use crate::job::RunAt;
use crate::requests::schedules::workflow::{bad, delay_ms, parse};
use crate::requests::{NodeWork, WorkflowOptions, WorkflowSpec};
use crate::time::Timestamp;
use crate::workflow::{check_options, check_spec};

/// Checks the workflow as a firing would start it.
pub(super) fn validate_workflow(
    spec: &ScheduleSpec,
    firing: &Firing,
    now: Timestamp,
) -> Result<(), BadSchedule> {
    let (mut workflow, options) = firing.workflow_with_options(spec, now)?;
    let checked = check_spec(&mut workflow, now).and_then(|()| check_options(&workflow, &options));
    checked.map_err(|error| bad(error.message))
}

impl Firing {
    /// Returns the name of the workflow that this firing starts, such as `nightly@2026-01-01T03:00:00.000Z`.
    pub(crate) fn workflow_name(&self, schedule: &str) -> String {
        let name = format!("{}@{}", schedule.replace('/', "."), self.nominal.to_rfc3339());
        // The end of the id separates two triggers within a millisecond, and the schedules `a/b` and `a.b`.
        let is_for_scheduled_time = self.id.0[6] >> 4 == 8;
        if is_for_scheduled_time && !schedule.contains('/') {
            return name;
        }
        format!("{name}-{}", hex::encode(&self.id.0[13..]))
    }

    /// Returns the workflow to start. Its jobs have the headers that identify the schedule, and the spread
    /// delays those that wait for no other node.
    ///
    /// # Errors
    /// [`BadSchedule`] if the schedule has no valid workflow.
    pub fn workflow(&self, spec: &ScheduleSpec, now: Timestamp) -> Result<WorkflowSpec, BadSchedule> {
        self.workflow_with_options(spec, now).map(|(workflow, _)| workflow)
    }

    /// Like [`workflow`](Firing::workflow), with the workflow's deadline and failure node.
    ///
    /// # Errors
    /// The same.
    pub fn workflow_with_options(
        &self,
        spec: &ScheduleSpec,
        now: Timestamp,
    ) -> Result<(WorkflowSpec, WorkflowOptions), BadSchedule> {
        let (mut workflow, options) = parse(&spec.job.payload.data, now)?;
        workflow.name = Some(self.workflow_name(&spec.name));
        let start = self.spread_start(spec);
        for node in &mut workflow.nodes {
            let NodeWork::Job { job, .. } = &mut node.work else { continue };
            self.add_headers(job, &spec.name);
            if let Some(start) =
                start.filter(|_| node.after.is_empty() && options.on_failure.as_ref() != Some(&node.name))
            {
                job.run_at = RunAt::AfterMs(delay_ms(job).unwrap_or(0).saturating_add(start.since_ms(now)));
            }
        }
        Ok((workflow, options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{JobId, QueueName};
    use crate::limits;
    use crate::requests::body;
    use crate::schedule::When;
    use crate::schedule::tests::spec;

    const NOW: Timestamp = Timestamp(1_767_225_600_000);

    #[test]
    fn workflow_of_a_native_client_is_stored_without_loss() {
        let text = r#"{"retention_ms":5000,"nodes":{
            "z":{"kind":"a","queue":"q","payload":{"n":1},"priority":3,"delay_ms":5,"expires_in_ms":9000,
                "timeout_ms":7,"max_attempts":2,"backoff":"exp:1s:2:1h~20","tags":["t"],"group":"g"},
            "m":{"batch":{"results":true}},
            "b":{"kind":"b","content_type":"text/plain","payload":"hi \"you\"","max_attempts":1},
            "a":{"kind":"c","max_attempts":1,"after":["z",{"node":"m","on":"death","as":"counts"}]}}}"#;
        let workflow = body::workflow(text.as_bytes(), NOW).unwrap();
        let mut schedule = spec(When::EveryMs(60_000), "UTC");
        schedule.set_workflow(&workflow, NOW).unwrap();
        assert_eq!(parse(&schedule.job.payload.data, NOW), Ok((workflow, WorkflowOptions::default())));
        assert_eq!(schedule.queues(NOW).iter().map(QueueName::as_str).collect::<Vec<_>>(), ["default", "q"]);
    }

    #[test]
    fn workflow_names_differ_by_schedule_and_firing_and_fit_their_limit() {
        let name = |schedule: &str| Firing::planned(schedule, NOW, NOW).workflow_name(schedule);
        assert_eq!(name("a.b"), "a.b@2026-01-01T00:00:00.000Z");
        assert_ne!(name("a/b"), name("a.b"));
        let manual = |random| Firing { id: JobId::v7(NOW, random), nominal: NOW, manual: true };
        assert_ne!(manual(1).workflow_name("a"), manual(2).workflow_name("a"));
        let longest = "/".repeat(limits::SCHEDULE_NAME_BYTES_MAX);
        assert!(name(&longest).len() <= limits::WORKFLOW_NAME_BYTES_MAX);
    }
}
