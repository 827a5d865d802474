//! Defines the values of steps and waits that the server and the libraries must agree on.

mod failure;

pub use failure::StepFailure;
use serde_json::Value;

use crate::job::{JobOptions, JobState, Json, Payload, Stepping, WaitDetail};
use crate::limits;
use crate::requests::JobView;
use crate::requests::ops::OpenWait;
use crate::time::Timestamp;

/// Returns the outcome of a wait for the first of several signals.
pub fn first_signal(name: &str, value: &Payload) -> Payload {
    let (name, value) = (Value::from(name), String::from_utf8_lossy(&value.data));
    Payload::json(format!(r#"{{"signal":{name},"value":{value}}}"#))
}

impl JobOptions {
    /// Marks the job as suspended at these waits, which have these deadlines.
    pub fn set_awaited(&mut self, waits: &[OpenWait], deadlines: &[Option<Timestamp>]) {
        let Some((first, others)) = waits.split_first() else { return };
        let others: Vec<_> = others.iter().map(|wait| (wait.name.clone(), wait.signals.to_vec())).collect();
        let run = &mut *self.meta.run;
        run.steps = Some(Stepping::Suspended(first.name.clone()));
        run.awaits = (!first.signals.is_empty()).then(|| Json::new(first.signals.to_vec()));
        run.other_waits = (!others.is_empty()).then(|| Json::new(others));
        let details = waits.iter().zip(deadlines).map(|(wait, until)| {
            (wait.name.clone(), WaitDetail { purpose: wait.purpose, step: wait.step.clone(), until: *until })
        });
        run.wait_details = Some(Json::new(details.collect()));
    }
}

impl JobView {
    /// Returns the name of the wait at which the job is suspended.
    pub fn awaited(&self, now: Timestamp) -> Option<&str> {
        // In an ordered group, a suspended job keeps its place among the ready jobs.
        let waits = matches!(self.state, JobState::Scheduled | JobState::Ready) && self.run_at > now;
        self.meta.run.steps.as_ref()?.awaited().filter(|_| waits)
    }

    /// Returns the facts about a wait at which the job is suspended. Older versions have stored none.
    pub fn wait_detail(&self, name: &str, now: Timestamp) -> WaitDetail {
        let run = &self.meta.run;
        run.wait_details.as_ref().and_then(|details| details.get(name).cloned()).unwrap_or_else(|| {
            let is_known = run.other_waits.is_none() && !self.has_no_deadline(now);
            WaitDetail { until: is_known.then_some(self.run_at), ..WaitDetail::default() }
        })
    }

    /// Whether the job is suspended without a deadline. Its `run_at` then has no meaning for users.
    pub fn has_no_deadline(&self, now: Timestamp) -> bool {
        let suspended_at = self.attempts.last().and_then(|run| run.ended_at);
        // The timeout of a wait for a budget is only a safeguard.
        let is_for_budget =
            || self.meta.run.waits().iter().all(|(name, _)| name.starts_with(crate::budget::WAIT_PREFIX));
        self.awaited(now)
            .and(suspended_at)
            .is_some_and(|at| self.run_at >= at.plus_ms(limits::DELAY_MS_MAX) || is_for_budget())
    }
}
