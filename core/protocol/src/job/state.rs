//! Defines the states of a job and all transitions between them. `docs/reference/states.md` lists them.
//!
//! ```text
//!   enqueue ──► scheduled ──due──► ready ──lease──► running ──ack──► succeeded
//!      └───────────────────────────►│ ▲               │ │ └─fail──► retrying ──due──► ready
//!                                   │ └──snooze, release, worker lost (attempts left)
//!                                   │                 ├─out of attempts, poison, refused──► dead ──retry──► ready
//!                 expires ◄─────────┴── cancel ──► cancelled ◄──────┘
//! ```

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::Deserialize;

use crate::id::InvalidName;
use crate::names::named_enum;

named_enum! {
    /// State of a job.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Deserialize)]
    pub enum JobState {
        /// The job waits for its start time and has not run yet.
        Scheduled = "scheduled",
        /// The job waits for a worker.
        Ready = "ready",
        /// The job is blocked by its group, a limit, a dependency or a pause.
        Held = "held",
        /// Leased to a worker.
        Running = "running",
        /// The job failed and waits for its next attempt.
        Retrying = "retrying",
        /// The job finished successfully.
        Succeeded = "succeeded",
        /// The job used all its attempts or failed permanently. It is kept until an operator retries or
        /// deletes it, or the queue's retention for dead jobs ends.
        Dead = "dead",
        /// The job was cancelled before it finished.
        Cancelled = "cancelled",
        /// The job expired before a worker started it.
        Expired = "expired",
    }
}

impl JobState {
    /// Whether this is a final state. A job leaves a final state only on an explicit request.
    pub fn is_final(self) -> bool {
        matches!(self, JobState::Succeeded | JobState::Dead | JobState::Cancelled | JobState::Expired)
    }

    /// Whether a job in this state is waiting or dead, so that it can be changed before it runs again.
    pub fn can_be_corrected(self) -> bool {
        self == JobState::Dead || !self.is_final() && self != JobState::Running
    }

    /// Whether a job may go from this state to `next` in one step.
    pub fn may_become(self, next: JobState) -> bool {
        TRANSITIONS.contains(&(self, next))
    }
}

/// All allowed state transitions. Any other transition is a bug.
pub const TRANSITIONS: &[(JobState, JobState)] = {
    use JobState::{Cancelled, Dead, Expired, Held, Ready, Retrying, Running, Scheduled, Succeeded};
    &[
        (Scheduled, Ready),
        (Scheduled, Cancelled),
        (Scheduled, Expired),
        (Scheduled, Dead),
        (Ready, Running),
        (Ready, Held),
        (Ready, Scheduled),
        (Ready, Retrying),
        (Ready, Cancelled),
        (Ready, Expired),
        (Ready, Dead),
        (Held, Ready),
        (Held, Cancelled),
        (Held, Expired),
        (Running, Succeeded),
        (Running, Retrying),
        (Running, Ready),
        (Running, Scheduled),
        (Running, Dead),
        (Running, Cancelled),
        (Retrying, Ready),
        (Retrying, Cancelled),
        (Retrying, Expired),
        (Retrying, Dead),
        (Dead, Ready),
        (Dead, Cancelled),
        (Cancelled, Ready),
        (Expired, Ready),
    ]
};

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for JobState {
    type Err = InvalidName;

    fn from_str(s: &str) -> Result<JobState, InvalidName> {
        JobState::ALL.into_iter().find(|state| state.name().eq_ignore_ascii_case(s.trim())).ok_or_else(|| {
            let names: Vec<_> = JobState::ALL.iter().map(|state| state.name()).collect();
            let said = super::clip(s.to_owned(), 32);
            InvalidName(format!("there is no state {said:?}; the states are {}", names.join(", ")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every state can be reached, and every state except `Succeeded` can be left.
    #[test]
    fn every_state_has_transitions_and_parses_from_its_name() {
        for state in JobState::ALL {
            let reached = TRANSITIONS.iter().any(|(_, to)| *to == state);
            let left = TRANSITIONS.iter().any(|(from, _)| *from == state);
            assert!(reached, "{state} is never reached");
            assert!(left || state == JobState::Succeeded, "{state} is never left");
            assert_eq!(state.name().parse::<JobState>(), Ok(state));
        }
    }
}
