//! Hints that a queue and its host exchange. They cause no writes, so they need no command.

use super::machine::Queue;
use crate::id::{JobId, WorkerId};
use crate::wire::Token;

/// A hint from a worker about its running jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseNote {
    /// The worker is stopping. If it is lost before it resumes, its jobs have not crashed it.
    Stopping(WorkerId),
    /// The reason for the snooze or throttle that will end a run. It is ignored if the token is stale.
    DelayReason(JobId, Token, String),
}

/// Something that is probably not what the author of a job intended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum JobWarning {
    /// A step or wait has removed the job's expiry.
    #[error("the job no longer expires, because it has steps; set keep_expiry to limit them too")]
    ExpiryRemoved,
    /// The job has ended without receiving all signals of a series.
    #[error("the job has ended with unread signals; close its series and read the rest before it returns")]
    UnreadSignals,
}

impl Queue {
    /// Keeps a note with the leases that it concerns.
    pub(super) fn note_leases(&mut self, note: LeaseNote) {
        match note {
            LeaseNote::Stopping(worker) => self.leases.mark_stopping(&worker),
            LeaseNote::DelayReason(id, token, reason) => self.explain_delay(&id, token, reason),
        }
    }

    /// Takes a warning for the host's log, with the latest job that has caused it.
    pub fn take_warning(&mut self) -> Option<(JobWarning, JobId)> {
        self.warnings.pop_first()
    }
}
