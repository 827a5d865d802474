//! Keeps a replay on the branches that earlier runs have taken.
//!
//! The stored order decides a race only if the replay calls the winner, and a busy lock can keep it from
//! doing so. A run therefore saves which calls have lost to a step, and a replay holds them back.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use windlass_protocol::job::Payload;
use windlass_protocol::requests::StepKind;
use windlass_protocol::time::Timestamp;

use super::abandoned::CancelAt;
use super::activity::let_other_branches_run;
use super::caught::TYPE_IS_LOST;
use super::is_inside_step;
use super::order::Order;
use super::run_state::RunState;
use crate::context::JobCtx;
use crate::error::Error;

/// The step in which the losses are saved.
pub(super) const RACED_STEP: &str = "windlass:raced";
/// The number of the latest losses that are saved.
const LOSSES_MAX: usize = 1_000;
/// How long the first attempt waits to reach a stored step. Each further attempt waits that much longer.
const REACH_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, Serialize, Deserialize)]
struct Loss {
    loser: String,
    is_wait: bool,
    winner: String,
    /// The time of the winner's record, because a later turn of a loop can use the same name.
    at: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(super) struct Races {
    losses: Vec<Loss>,
    /// The number of steps and loops that have returned, and the name of the last one.
    returned: (u64, String),
    /// The error of a run that has left the stored branch. It holds even if the handler catches it.
    divergence: Option<String>,
}

impl Races {
    /// Removes the losses to steps that the end of a turn deletes.
    pub(super) fn forget(&mut self, steps: &[String]) {
        self.losses.retain(|loss| !steps.contains(&loss.winner));
    }

    fn lose(&mut self, loser: &str, kind: StepKind) {
        let (loser, is_wait, winner) = (loser.to_owned(), kind == StepKind::Wait, self.returned.1.clone());
        // A replay drops the same losers again.
        if !self.losses.iter().any(|it| (&it.loser, it.is_wait, &it.winner) == (&loser, is_wait, &winner)) {
            self.losses.push(Loss { loser, is_wait, winner, at: None });
        }
    }
}

/// A call that has lost a race if it is dropped after a step has overtaken it.
struct Contender<'a> {
    state: &'a RunState,
    name: &'a str,
    kind: StepKind,
    /// The number of steps that had returned before the call, or `None` if the call cannot lose.
    began: Option<u64>,
}

impl Drop for Contender<'_> {
    fn drop(&mut self) {
        let mut races = self.state.races.lock();
        if self.began.is_some_and(|began| began < races.returned.0) {
            races.lose(self.name, self.kind);
        }
    }
}

impl RunState {
    /// Reads the losses of earlier runs, except those whose winner has been deleted or saved again.
    pub(super) fn load_losses(&self) {
        let mut losses: Vec<Loss> =
            self.get(RACED_STEP, StepKind::Step).and_then(|it| it.read()).unwrap_or_default();
        losses.retain(|loss| loss.at == self.time_of(&loss.winner));
        self.races.lock().losses = losses;
    }

    /// Waits until this run has reached a stored step or wait, and stops the run if `limit` ends first.
    async fn reach(&self, name: &str, limit: impl Future, why: String) -> Result<(), Error> {
        let mut limit = std::pin::pin!(limit);
        while let (claimed, true) = (self.claimed.notified(), { self.replay.lock().is_ahead(name) }) {
            tokio::select! {
                biased;
                () = claimed => {}
                _ = &mut limit => {
                    let text = format!("the run is stopped, because it has not reached {name:?}, {why}");
                    return Err(Error::Invalid(self.races.lock().divergence.get_or_insert(text).clone()));
                }
            }
        }
        Ok(())
    }

    fn time_of(&self, step: &str) -> Option<Timestamp> {
        self.get(step, StepKind::Step).map(|record| record.at)
    }
}

impl JobCtx {
    /// Awaits a call. If it has lost a race in an earlier run, it first waits until the winner was called.
    pub(super) async fn contend<T>(
        &self,
        state: &RunState,
        (name, kind): (&str, StepKind),
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let began = state.is_ordered_here().then(|| state.races.lock().returned.0);
        let mut contender = Contender { state, name, kind, began };
        let is_own = |it: &&Loss| it.loser == name && it.is_wait == (kind == StepKind::Wait);
        let winners =
            Vec::from_iter(state.races.lock().losses.iter().filter(is_own).map(|it| it.winner.clone()));
        // The call that has lost may be a later try of a failed step.
        for winner in winners.iter().filter(|_| state.saved(name).is_some() == state.finished(name).is_some())
        {
            // A running step may be the winner under a new name.
            let idle = async {
                sleep(REACH_WAIT * self.attempt()).await;
                state.activity.has_steps_for(Duration::MAX).await;
                sleep(REACH_WAIT).await;
            };
            let why = format!("which has won a race against {name:?}; is it behind a lock or limiter?");
            Box::pin(state.reach(winner, idle, why)).await?;
        }
        let outcome = call.await;
        if contender.began.take().is_some() && kind == StepKind::Step {
            let returned = &mut state.races.lock().returned;
            *returned = (returned.0 + 1, name.to_owned());
        }
        outcome
    }

    /// Fails if this run has left the branches of earlier runs. `may_wait` gives it time to reach them.
    pub(super) async fn check_branch(&self, state: &RunState, may_wait: bool) -> Result<(), Error> {
        for (step, next) in state.fallbacks() {
            let why = format!("which an earlier run began after step {step:?} had failed; {TYPE_IS_LOST}");
            state.reach(&next, sleep(REACH_WAIT * if may_wait { self.attempt() } else { 0 }), why).await?;
        }
        state.races.lock().divergence.clone().map_or(Ok(()), |text| Err(Error::Invalid(text)))
    }

    /// Checks and saves the branch that the run has taken, before it begins or stores the new work `next`.
    pub(super) async fn commit_branch(&self, state: &RunState, next: &str) -> Result<(), Error> {
        self.check_branch(state, true).await?;
        // The loser of `select!(&mut wait, step)` is not dropped, but no longer polled.
        if !is_inside_step() && state.races.lock().returned.0 > 0 && state.order(Order::probe_open_waits) {
            let_other_branches_run().await;
            for wait in state.order(|order| order.paused_waits()) {
                let mut races = state.races.lock();
                if !races.losses.iter().any(|it| it.is_wait && it.loser == wait) {
                    races.lose(&wait, StepKind::Wait);
                }
            }
        }
        let _alone = state.committing.lock().await;
        Box::pin(self.cancel_abandoned(state, CancelAt::NextWork)).await?;
        self.save_failures(state, next).await?;
        let Some(value) = new_losses(state) else { return Ok(()) };
        let mut save = self.new_save(RACED_STEP, value);
        save.keep_attempts = true;
        self.write(state, save).await
    }
}

/// Returns the value to save if a call has lost since the last save.
fn new_losses(state: &RunState) -> Option<Payload> {
    let losses = &mut state.races.lock().losses;
    losses.last().filter(|last| last.at.is_none())?;
    let mut has_new = false;
    losses.retain_mut(|loss| {
        let stored = state.time_of(&loss.winner);
        has_new |= loss.at.is_none() && stored.is_some();
        loss.at = loss.at.or(stored);
        stored.is_some() && loss.at == stored
    });
    losses.drain(..losses.len().saturating_sub(LOSSES_MAX));
    has_new.then(|| Payload::json(serde_json::to_vec(losses).expect("losses are JSON")))
}
