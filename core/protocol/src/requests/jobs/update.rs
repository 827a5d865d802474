//! Defines the changes that can be made to a waiting job.

use std::time::Duration;

use bincode::{Decode, Encode};

use crate::id::InvalidName;
use crate::job::{JobSpec, Payload, RunAt};
use crate::time::{Timestamp, millis};

/// Changes to a waiting job. A field that is `None` stays unchanged.
///
/// ```
/// use std::time::Duration;
/// use windlass_protocol::requests::JobUpdate;
/// let update = JobUpdate::default().priority(7).delay(Duration::from_secs(60));
/// assert_eq!(update.priority, Some(7));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[non_exhaustive]
#[must_use]
pub struct JobUpdate {
    /// The new priority.
    pub priority: Option<i8>,
    /// The new start time. A delay counts from the arrival of the request.
    pub run_at: Option<RunAt>,
    /// The new payload. It must have the job's content type, and must not change the job's unique key.
    pub payload: Option<Payload>,
    /// The new maximum number of attempts. It must exceed the number of attempts that the job has used.
    pub max_attempts: Option<u32>,
}

impl JobUpdate {
    /// Sets the priority. Jobs with a higher priority run first.
    pub fn priority(self, priority: i8) -> JobUpdate {
        JobUpdate { priority: Some(priority), ..self }
    }

    /// Lets the job start after this delay, counted from the arrival of the request.
    pub fn delay(self, delay: Duration) -> JobUpdate {
        JobUpdate { run_at: Some(RunAt::AfterMs(millis(delay))), ..self }
    }

    /// Sets the earliest time at which the job may start.
    pub fn run_at(self, at: Timestamp) -> JobUpdate {
        JobUpdate { run_at: Some(RunAt::At(at)), ..self }
    }

    /// Sets the payload.
    pub fn payload(self, payload: Payload) -> JobUpdate {
        JobUpdate { payload: Some(payload), ..self }
    }

    /// Sets the maximum number of attempts, including those already used.
    pub fn max_attempts(self, max_attempts: u32) -> JobUpdate {
        JobUpdate { max_attempts: Some(max_attempts), ..self }
    }

    /// Checks all limits that do not depend on the job. They are the same as for a new job.
    ///
    /// # Errors
    /// [`InvalidName`] if the update is empty or a value is out of range.
    pub fn validate(&self, now: Timestamp) -> Result<(), InvalidName> {
        if *self == JobUpdate::default() {
            let text = "the update is empty; give a priority, a start time, a payload or max_attempts";
            return Err(InvalidName(text.to_owned()));
        }
        let mut job = JobSpec::new("update", self.payload.clone().unwrap_or_default());
        job.run_at = self.run_at.unwrap_or_default();
        job.options_mut().max_attempts = self.max_attempts;
        job.validate(now)
    }
}
