//! Decides whether a server may continue a target.

use serde::{Deserialize, Serialize};

use super::objects::{Origin, Run};
use super::{Contents, TargetError};
use crate::time::Timestamp;

/// The number of unconfirmed runs that a claim remembers.
const ATTEMPTS_MAX: usize = 16;

/// The runs that a data directory may continue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Claim {
    target: String,
    /// The last run that is known to be in the target, or an empty string.
    run: String,
    /// In a restored copy, the last log object at the time of the restore.
    restored_end: Option<u64>,
    /// The time that was chosen for that restore.
    restored_to: Option<Timestamp>,
    /// Later runs, whose first request may or may not have arrived.
    attempts: Vec<String>,
}

/// Returns the refusal of a target that `run` identifies.
pub(super) fn foreign(why: &str, run: &str) -> TargetError {
    TargetError::Foreign(format!(
        "{why}; if this server has the data that you want, and no other uses the target, start it with \
         --backup-take-over {run}"
    ))
}

impl Claim {
    /// Returns the claim of a restored copy. It holds unless the original writes again.
    pub fn of_copy(target: &str, contents: &Contents) -> Claim {
        Claim { restored_end: Some(contents.end), ..Claim::of_run(target, contents.newest_run()) }
    }

    /// Records the time to which the copy was restored, or `None` for the last state.
    #[must_use]
    pub fn restored_to(self, at: Option<Timestamp>) -> Claim {
        Claim { restored_to: at, ..self }
    }

    pub(super) fn is_copy_of(&self, run: &str) -> bool {
        self.restored_end.is_some() && !run.is_empty() && self.run == run
    }

    pub(super) fn origin(&self, parent: &str, is_take_over: bool) -> Origin {
        let (is_restored, restored_to) = (self.restored_end.is_some(), self.restored_to);
        Origin { parent: parent.to_owned(), is_take_over, is_restored, restored_to }
    }

    pub(super) fn of_run(target: &str, run: &str) -> Claim {
        Claim { target: target.to_owned(), run: run.to_owned(), ..Claim::default() }
    }

    /// Returns why the claim does not hold, and the run with which an operator can override that.
    pub(super) fn objection<'a>(
        &'a self,
        target: &str,
        contents: &'a Contents,
    ) -> Option<(&'static str, &'a str)> {
        match contents.newest_run() {
            "" if self.target == target && !self.run.is_empty() => Some((
                "the target is empty although it had a backup; check that its disk is mounted",
                &self.run,
            )),
            "" => None,
            newest if newest == self.run => self
                .restored_end
                .filter(|end| *end != contents.end)
                .map(|_| ("the original has written to the target since this copy was restored", newest)),
            newest if self.attempts.iter().any(|attempt| attempt == newest) => None,
            newest => Some(("the target was last written from another data directory", newest)),
        }
    }

    /// Adds an attempt to continue the target. The claim must be durable before the run is written.
    pub(super) fn next_run(&mut self, contents: &Contents, random: u32) -> Run {
        let parent = contents.newest_run().to_owned();
        // An earlier attempt may still arrive, and must not be newer then.
        let id = Run::id_after(self.attempts.last().map_or(&parent, |last| last.max(&parent)), random);
        if self.attempts.len() >= ATTEMPTS_MAX {
            self.attempts.remove(usize::from(self.attempts[0] == parent));
        }
        self.attempts.push(id.clone());
        Run { id, parent, first: contents.end + 1 }
    }
}
