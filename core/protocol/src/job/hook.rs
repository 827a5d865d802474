//! Failure hooks: the jobs that a queue enqueues when another job ends without success.

use serde::{Deserialize, Serialize};

use super::{
    FAKTORY, HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER, Job, JobOptions, JobSpec, JobState, Json,
    Metadata, clip,
};
use crate::id::JobId;

/// The maximum length in bytes of the reason in a hook. The job that has ended keeps the whole text.
const REASON_BYTES_MAX: usize = 4 * 1024;
/// An upper bound of the JSON text of an [`EndedJob`], in which one byte can take six.
pub(super) const ENCODED_BYTES_MAX: usize = 8 * REASON_BYTES_MAX;

/// The job whose end has started a failure hook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct EndedJob {
    /// The job's id. The job is in the same queue as its hook.
    pub id: JobId,
    /// The job's kind.
    pub kind: String,
    /// `dead`, `cancelled` or `expired`.
    pub state: JobState,
    /// Why the job has ended, with its last error. It is cut at 4 KiB.
    pub reason: String,
    /// The job's group, or null. The hook itself has none.
    pub group: Option<String>,
}

impl Job {
    /// Returns the hook of this kind for the job, which has ended in `state` for `reason`.
    ///
    /// The hook gets the payload, priority, tags, subject and the application's headers. It gets no group and
    /// needs no labels, because a blocked group or a missing worker may be the reason for the end.
    pub fn hook(&self, kind: &str, state: JobState, reason: String) -> JobSpec {
        // With these headers, the hook would count as a run of the schedule, or have the job's Faktory id.
        let is_passed_on =
            |name: &str| ![HEADER_SCHEDULE, HEADER_NOMINAL, HEADER_TRIGGER, FAKTORY].contains(&name);
        let mut meta = Metadata::default();
        meta.headers.extend(self.meta().headers.iter().filter(|(name, _)| is_passed_on(name)).cloned());
        meta.run.hook = self.meta().run.hook;
        meta.run.ended = Some(Json::new(EndedJob {
            id: self.id,
            kind: self.kind.clone(),
            state,
            reason: clip(reason, REASON_BYTES_MAX),
            group: self.group().map(str::to_owned),
        }));
        let tags = self.options.as_ref().map(|options| options.tags.clone()).unwrap_or_default();
        let options = Some(Box::new(JobOptions { tags, meta, ..JobOptions::default() }));
        JobSpec { priority: self.priority, options, ..JobSpec::new(kind, self.payload.clone()) }
    }
}
