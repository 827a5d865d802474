//! Defines the option by which a job loses no attempt to its workers. It is stored in a header, which older
//! servers keep and ignore.

use super::{Job, JobSpec};

/// The header of a job for which a lost worker and an interrupted run use no attempt. Its value is `1`.
pub const REDELIVER: &str = "windlass-redeliver";

/// Returns whether these headers have [`REDELIVER`].
#[must_use]
pub fn redeliver_in(headers: &[(String, String)]) -> bool {
    headers.iter().any(|(name, value)| name == REDELIVER && value == "1")
}

impl JobSpec {
    /// Sets whether the job runs again without using an attempt if its worker is lost or stopped.
    pub fn set_redeliver(&mut self, redeliver: bool) {
        if let Some(options) = &mut self.options {
            options.headers.retain(|(name, _)| name != REDELIVER);
        }
        if redeliver {
            self.options_mut().headers.push((REDELIVER.to_owned(), "1".to_owned()));
        }
    }
}

impl Job {
    pub(crate) fn has_redeliver(&self) -> bool {
        self.options.as_ref().is_some_and(|options| redeliver_in(&options.headers))
    }

    /// Whether the job must not run a second time, even if its worker is at fault.
    #[inline]
    pub(crate) fn runs_at_most_once(&self) -> bool {
        self.max_attempts() == 1 && !self.has_redeliver()
    }
}
