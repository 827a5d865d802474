//! Saves the failure of a step if the handler goes on after it, so that later runs take the same branch.
//!
//! A failure stays in memory until the run begins new work. If its error then leaves the handler, the record
//! is withdrawn, and the step runs again.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use windlass_protocol::job::{Payload, clip};
use windlass_protocol::requests::StepKind;
use windlass_protocol::requests::ops::SaveValue;

use super::failures::ERROR_BYTES_MAX;
use super::order::Order;
use super::run_state::RunState;
use super::{CURRENT_STEP, is_inside_step, loops};
use crate::context::JobCtx;
use crate::error::Error;
use crate::handler::BoxError;
use crate::verdict::{Verdict, verdict_in};

pub(super) const TYPE_IS_LOST: &str = "a replayed error keeps its text, but not a type of the application";

/// The kinds of I/O errors that a replay restores.
const IO_KINDS: [ErrorKind; 14] = {
    use ErrorKind as K;
    [
        K::NotFound,
        K::PermissionDenied,
        K::ConnectionRefused,
        K::ConnectionReset,
        K::ConnectionAborted,
        K::BrokenPipe,
        K::AlreadyExists,
        K::InvalidInput,
        K::InvalidData,
        K::TimedOut,
        K::StorageFull,
        K::Unsupported,
        K::UnexpectedEof,
        K::Other,
    ]
};

#[derive(Serialize, Deserialize)]
struct Record {
    windlass_failed: Failure,
}

/// A [`StepFailure`](windlass_protocol::step::StepFailure) with the member `caught`.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Failure {
    /// The number of calls in each run that get this error. A later call runs the function.
    failures: u32,
    error: String,
    wait: Option<String>,
    caught: Caught,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Caught {
    /// `dead`, `text` or the kind of an I/O error. It is `None` if a replay cannot restore the error's type.
    rust: Option<String>,
    /// The work that the handler began after an error whose type is lost. A replay must reach it too.
    next: Option<String>,
}

impl Failure {
    /// Returns `None` if the error is a verdict that is no failure, such as a snooze.
    fn new(source: &BoxError, failures: u32) -> Option<Failure> {
        let error = source.to_string();
        let io_kind = source.downcast_ref().map(io::Error::kind).filter(|kind| IO_KINDS.contains(kind));
        let rust = match (verdict_in(Some(&**source)), io_kind) {
            (Some(Verdict::Dead { .. }), _) => Some("dead".to_owned()),
            (Some(Verdict::Done(_) | Verdict::Snooze(_) | Verdict::Cancel { .. }), _) => return None,
            (_, Some(kind)) => Some(format!("{kind:?}")),
            _ => (format!("{source:?}") == format!("{error:?}")).then(|| "text".to_owned()),
        };
        let caught = Caught { rust, next: None };
        Some(Failure { failures, error: clip(error, ERROR_BYTES_MAX), wait: None, caught })
    }

    fn stored(state: &RunState, name: &str) -> Option<Failure> {
        let record: Record = state.get(name, StepKind::Step)?.read()?;
        Some(record.windlass_failed).filter(|failure| failure.failures > 0)
    }

    fn to_error(&self, name: &str) -> Error {
        let (text, form) = (self.error.clone(), self.caught.rust.as_deref());
        let source = match IO_KINDS.into_iter().find(|kind| form == Some(&format!("{kind:?}"))) {
            Some(kind) => io::Error::new(kind, text).into(),
            None if form == Some("dead") => Verdict::dead(text).into_error(),
            None => text.into(),
        };
        Error::Step { name: name.to_owned(), source }
    }
}

/// The last failure that a step has returned in this run.
#[derive(Debug, Clone)]
pub(super) struct Raised {
    failure: Failure,
    /// The step in whose function the failure was returned.
    outer: Option<String>,
    is_saved: bool,
    is_replayed: bool,
    /// The number of calls that the run had made by then.
    calls: u64,
}

impl RunState {
    pub(super) fn has_unsaved_failure(&self) -> bool {
        self.raised.lock().values().any(|raised| !raised.is_saved)
    }

    fn failures_of(&self, name: &str) -> u32 {
        self.raised.lock().get(name).map_or(0, |raised| raised.failure.failures)
    }

    fn raise(&self, name: &str, failure: Failure, is_saved: bool, is_replayed: bool) {
        let (outer, calls) = (CURRENT_STEP.try_with(String::clone).ok(), self.calls.load(Ordering::Acquire));
        self.raised.lock().insert(name.to_owned(), Raised { failure, outer, is_saved, is_replayed, calls });
        loops::record_used_name(name, StepKind::Step);
    }

    /// Returns the error that an earlier run has caught at this call of the step.
    pub(super) fn replay_failure(&self, name: &str) -> Option<Error> {
        let failures = self.failures_of(name) + 1;
        let failure = Failure::stored(self, name).filter(|stored| stored.failures >= failures)?;
        let error = failure.to_error(name);
        self.raise(name, Failure { failures, ..failure }, true, true);
        Some(error)
    }

    /// Returns each replayed failure whose type is lost, with the work that followed it in an earlier run.
    pub(super) fn fallbacks(&self) -> Vec<(String, String)> {
        let with_next =
            |(name, it): (&String, &Raised)| Some((name.clone(), it.failure.caught.next.clone()?));
        self.raised.lock().iter().filter(|(_, it)| it.is_replayed).filter_map(with_next).collect()
    }
}

impl JobCtx {
    /// Remembers the error that a step is about to return.
    pub(super) async fn note_failure(
        &self,
        state: &RunState,
        name: &str,
        error: &Error,
    ) -> Result<(), Error> {
        let Error::Step { source, .. } = error else { return Ok(()) };
        let failure = Failure::new(source, state.failures_of(name) + 1);
        let Some(failure) = failure.filter(|_| self.check_not_stopped_early().is_ok()) else { return Ok(()) };
        // An open wait could suspend the job, or end before a later save and so win in the next run.
        let saves_now = !is_inside_step() && state.activity.with_waits(|waits| waits.has_open());
        let save = self.save_of(name, failure.clone());
        state.raise(name, failure, saves_now, false);
        if saves_now {
            state.activity.run_step(name, false, self.store_in_order(state, save)).await?;
            state.order(Order::tick);
        }
        Ok(())
    }

    /// Saves the failures after which the handler has gone on to the work `next`.
    pub(super) async fn save_failures(&self, state: &RunState, next: &str) -> Result<(), Error> {
        let unsaved = || {
            let raised = state.raised.lock();
            raised.iter().find(|(_, it)| !it.is_saved).map(|(name, it)| (name.clone(), it.failure.clone()))
        };
        while let Some((name, mut failure)) = unsaved() {
            failure.caught.next = failure.caught.rust.is_none().then(|| next.to_owned());
            self.write(state, self.save_of(&name, failure)).await?;
            state.order(Order::tick);
            state.raised.lock().entry(name).and_modify(|raised| raised.is_saved = true);
        }
        Ok(())
    }

    /// Ends the failures inside the step `outer`, or all of them if the handler has returned. If that has
    /// happened with an `error`, withdraws the failures that were not handled.
    ///
    /// Returns [`Error::StepFailed`] for a failure that an earlier run has handled, and this one has not.
    pub(super) async fn end_failures(&self, outer: Option<&str>, error: Option<&str>) -> Result<(), Error> {
        let state = self.running().steps.state();
        let mut ended = Vec::new();
        state.raised.lock().retain(|name, raised| {
            let has_ended = outer.is_none() || raised.outer.as_deref() == outer;
            ended.extend(has_ended.then(|| (name.clone(), raised.clone())));
            !has_ended
        });
        let Some(error) = error else { return Ok(()) };
        let has_left = |name: &str| error.contains(&format!("step {name:?} failed"));
        let is_behind = |it: &Raised| it.is_replayed && state.replay.lock().has_later();
        if let Some((name, raised)) = ended.iter().find(|(name, it)| has_left(name) && is_behind(it)) {
            let error =
                format!("{} (an earlier run has handled this error; {TYPE_IS_LOST})", raised.failure.error);
            let failed = Error::StepFailed { name: name.clone(), error };
            state.misuse(failed.to_string());
            return Err(failed);
        }
        for (name, raised) in &ended {
            let is_last = raised.calls == state.calls.load(Ordering::Acquire) && !is_behind(raised);
            if let Some(stored) = Failure::stored(state, name).filter(|_| is_last || has_left(name)) {
                // If this fails, the next run replays the error and withdraws it.
                let _ = self.write(state, self.save_of(name, Failure { failures: 0, ..stored })).await;
            }
        }
        Ok(())
    }

    fn save_of(&self, name: &str, windlass_failed: Failure) -> SaveValue {
        let json = serde_json::to_vec(&Record { windlass_failed }).expect("a record is JSON");
        let mut save = self.new_save(name, Payload::json(json));
        save.keep_attempts = true;
        save
    }
}
