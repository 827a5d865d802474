//! Draws the cost of a step before its function is called, and corrects it afterwards.

use std::collections::HashSet;
use std::pin::Pin;
use std::sync::atomic::Ordering;

use windlass_protocol::budget::Amounts;
use windlass_protocol::requests::ErrorCode;
use windlass_protocol::requests::ops::{CorrectDraw, DrawFromBudget, OpenWait};

use super::CURRENT_STEP;
use super::run_state::RunState;
use super::threads::StepScope;
use crate::budget::{Cost, add};
use crate::context::{JobCtx, lease_of};
use crate::error::Error;

/// The draw of a step whose function is running.
#[derive(Debug)]
pub(super) struct Draw {
    id: String,
    estimates: Amounts,
    used: Amounts,
    /// The step, and those that it has called.
    steps: HashSet<String>,
}

impl RunState {
    /// Lets a step inside another one report to the draw of that one.
    pub(super) fn inherit_draw(&self, step: &str) {
        let _ = CURRENT_STEP.try_with(|outer| {
            let mut draws = self.draws.lock();
            draws
                .values_mut()
                .find(|draw| draw.steps.contains(outer))
                .map(|draw| draw.steps.insert(step.to_owned()))
        });
    }
}

impl JobCtx {
    /// Reports how much of a unit the running step has used, which then replaces its estimate. The amounts of
    /// several calls are added. Without a call, the estimate counts.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] outside a step whose [`Cost`] has this unit, and for a negative or infinite
    /// amount.
    pub fn used(&self, unit: &str, amount: impl Into<f64>) -> Result<(), Error> {
        let step = StepScope::of(self).step;
        let mut draws = self.running().steps.state().draws.lock();
        let own = step.and_then(|step| draws.values_mut().find(|draw| draw.steps.contains(&step)));
        match own.filter(|draw| draw.estimates.contains_key(unit)) {
            Some(draw) => add(&mut draw.used, unit, amount.into()).map_err(Error::Invalid),
            None => Err(Error::Invalid(format!("call used inside a step whose cost has the unit {unit:?}"))),
        }
    }

    /// Like [`run_step`](JobCtx::run_step), but first waits until the cost is drawn. That wait is no running
    /// step, so it can suspend the job.
    pub(super) async fn run_paid_step<T>(
        &self,
        state: &RunState,
        name: &str,
        cost: Option<&Cost>,
        mut work: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        loop {
            let attempt = async {
                if let Some(cost) = cost
                    && let Some(wait) = Box::pin(self.draw(state, name, cost)).await?
                {
                    return Ok(Err(wait));
                }
                work.as_mut().await.map(Ok)
            };
            let wait = match self.run_step(state, name, attempt).await? {
                Ok(value) => return Ok(value),
                Err(wait) => wait,
            };
            // The draw has deleted the end of an earlier wait with this name.
            let wait_name = wait.name.clone();
            state.abandon(&wait_name);
            Box::pin(self.open_wait(state, wait)).await?;
            state.abandon(&wait_name);
        }
    }

    /// Returns the wait to begin if the budget has no room.
    async fn draw(&self, state: &RunState, step: &str, cost: &Cost) -> Result<Option<OpenWait>, Error> {
        let mut estimates = Amounts::new();
        for (unit, amount) in &cost.amounts {
            add(&mut estimates, unit, *amount).map_err(|why| state.misuse(why))?;
        }
        let call = DrawFromBudget {
            lease: lease_of(&self.running().delivery),
            step: step.to_owned(),
            number: state.draw_count.fetch_add(1, Ordering::Relaxed),
            budget: cost.budget.clone(),
            amounts: estimates.clone(),
        };
        let drawn = self.note_lost_lease(self.call(call).await).map_err(|error| match error {
            Error::Server(error) if error.code == ErrorCode::TooLarge => state.misuse(error.message),
            other => other,
        })?;
        let (used, steps) = (Amounts::new(), HashSet::from([step.to_owned()]));
        let draw = drawn.draw.map(|id| (step.to_owned(), Draw { id, estimates, used, steps }));
        state.draws.lock().extend(draw);
        Ok(drawn.wait)
    }

    /// Sends the amounts that the function of a step has reported, if any.
    pub(super) async fn correct_draw(&self, step: &str) -> Result<(), Error> {
        let draw = self.running().steps.state().draws.lock().remove(step);
        let Some(Draw { id, used, .. }) = draw.filter(|draw| !draw.used.is_empty()) else { return Ok(()) };
        let call = CorrectDraw { lease: lease_of(&self.running().delivery), draw: id, used };
        Box::pin(self.call(call)).await.map(drop)
    }
}
