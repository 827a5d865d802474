//! Defines the headers that link a job to its workflow and to its steps. Only the server sets them.

use super::{Job, JobOptions, JobSpec};
use crate::id::WorkflowId;

/// The header of a job that belongs to a workflow. See [`Membership`].
pub const WORKFLOW: &str = "windlass-workflow";
/// The header of a job that has steps or signals. While the job is suspended, its value is the name that the
/// job waits for.
pub const STEPS: &str = "windlass-steps";

/// The place of a job in a workflow. The header [`WORKFLOW`] has the three fields, separated by `/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
pub struct Membership {
    /// The workflow.
    pub workflow: WorkflowId,
    /// The position of the job's node in the workflow, starting at 0.
    pub node: u16,
    /// The position of the job in its batch, starting at 0. It is 0 if the node is a single job.
    pub member: u64,
}

impl Membership {
    /// The maximum length of the header's value in bytes.
    pub(super) const BYTES_MAX: usize = 64;

    /// Reads the membership from a job's headers. Returns `None` if the job is not part of a workflow.
    #[must_use]
    pub fn of(headers: &[(String, String)]) -> Option<Membership> {
        let mut parts = headers.iter().find(|(name, _)| name == WORKFLOW)?.1.splitn(3, '/');
        let workflow = WorkflowId(parts.next()?.parse().ok()?);
        Some(Membership { workflow, node: parts.next()?.parse().ok()?, member: parts.next()?.parse().ok()? })
    }

    /// Returns the header's name and value.
    #[must_use]
    pub fn header(self) -> (String, String) {
        (WORKFLOW.to_owned(), format!("{}/{}/{}", self.workflow, self.node, self.member))
    }
}

/// Returns the value of the header [`STEPS`], or `None` if the job has no steps and no signals.
#[must_use]
pub fn steps_in(headers: &[(String, String)]) -> Option<&str> {
    headers.iter().find(|(name, _)| name == STEPS).map(|(_, value)| value.as_str())
}

impl Job {
    /// Returns the job's place in its workflow, if it has one.
    #[must_use]
    #[inline]
    pub fn membership(&self) -> Option<Membership> {
        Membership::of(&self.options.as_ref()?.headers)
    }

    /// Whether the job has steps or signals.
    #[must_use]
    #[inline]
    pub fn has_steps(&self) -> bool {
        self.options.as_ref().is_some_and(|options| steps_in(&options.headers).is_some())
    }
}

impl JobOptions {
    /// Sets the header [`STEPS`]. `awaited` is empty unless the job is suspended.
    pub(crate) fn set_steps(&mut self, awaited: &str) {
        self.headers.retain(|(name, _)| name != STEPS);
        self.headers.push((STEPS.to_owned(), awaited.to_owned()));
    }
}

impl JobSpec {
    /// Removes the headers [`WORKFLOW`] and [`STEPS`] from a job that a client has sent. They are not
    /// refused, because handlers copy the headers of their job to new jobs.
    #[inline]
    pub(crate) fn remove_membership(&mut self) {
        if let Some(options) = &mut self.options {
            options.headers.retain(|(name, _)| name != WORKFLOW && name != STEPS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::JobId;

    #[test]
    fn longest_membership_fits_its_allowance_and_is_read_back() {
        let longest = Membership { workflow: WorkflowId(JobId([7; 16])), node: u16::MAX, member: u64::MAX };
        assert!(longest.header().1.len() <= Membership::BYTES_MAX);
        assert_eq!(Membership::of(&[longest.header()]), Some(longest));
        assert_eq!(Membership::of(&[(WORKFLOW.to_owned(), "order/1/2".to_owned())]), None);
    }
}
