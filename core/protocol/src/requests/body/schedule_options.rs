//! Reads the further options of a schedule from its JSON, and the body of a trigger.

use serde::Deserialize;

use super::{BodyError, JobBody, Moment, ScheduleBody, blank};
use crate::job::JobSpec;
use crate::requests::schedules::{CATCH_UP_DEFAULT, CatchUp, ScheduleSpec};
use crate::time::Timestamp;

/// The values of the key `catch_up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CatchUpBody {
    Latest,
    Skip,
    All,
}

impl ScheduleBody<'_> {
    /// Checks that a schedule with a workflow has none of the keys of a job, which would have no effect.
    pub(super) fn check_has_no_job(&self, mut job: JobBody<'_>) -> Result<(), BodyError> {
        // A client may send a schedule back as it has read it.
        job.headers.take_if(|headers| headers.is_empty());
        let plain = JobSpec { kind: "workflow".to_owned(), ..blank() };
        if self.queue.is_none() && job.kind.is_none() && job.apply_options(plain.clone())? == plain {
            return Ok(());
        }
        Err(BodyError::invalid(
            "a schedule with a workflow cannot have the keys of a job; give them to its nodes",
        ))
    }

    /// Copies the policy for missed times and the further options into `spec`. They replace those that the
    /// client has sent as the header in which they are stored.
    pub(super) fn apply_schedule_options(
        self,
        spec: &mut ScheduleSpec,
        now: Timestamp,
    ) -> Result<(), BodyError> {
        if self.catch_up == Some(CatchUpBody::Skip) {
            spec.catch_up = CatchUp::Skip;
        }
        spec.take_options_header();
        let options = &mut spec.options;
        if self.catch_up == Some(CatchUpBody::All) {
            // A number that does not fit becomes 0, which validation refuses with the allowed range.
            let max = self.catch_up_max.map(|max| u32::try_from(max).unwrap_or(0));
            options.catch_up_max = Some(max.unwrap_or(CATCH_UP_DEFAULT));
        } else if self.catch_up_max.is_some() {
            return Err(BodyError::invalid("catch_up_max applies only if catch_up is \"all\""));
        }
        self.overlap.map_or(Ok(()), |name| options.set_overlap(&name)).map_err(BodyError::invalid)?;
        options.spread_ms = self.spread_ms.map_or(options.spread_ms, |ms| ms.0);
        options.from = self.from.map(|at| at.read("from")).transpose()?.or(options.from);
        options.until = self.until.map(|at| at.read("until")).transpose()?.or(options.until);
        let Some(workflow) = self.workflow else { return Ok(()) };
        spec.set_workflow_json(workflow.get(), now).map_err(|error| BodyError::invalid(error.to_string()))
    }
}

/// The options of a manual firing.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Trigger))]
pub struct TriggerBody {
    /// A past time of the schedule to fire for, in milliseconds since the epoch or as RFC 3339. The job gets
    /// the id of the planned firing.
    #[cfg_attr(feature = "openapi", schema(inline))]
    nominal: Option<Moment>,
}

impl TriggerBody {
    /// Returns the time to fire for, if the body has one.
    ///
    /// # Errors
    /// [`BodyError::Invalid`] for an invalid time.
    pub fn nominal(self) -> Result<Option<Timestamp>, BodyError> {
        self.nominal.map(|at| at.read("nominal")).transpose()
    }
}
