//! Runs the [state machine of budgets](windlass_core::budget) for one namespace.
//!
//! Requests change the state on their own threads, and then wait for its commit. One task commits, so the
//! draws that arrive during a commit share the next one. It also sends the calls to the queues.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use windlass_core::access::{Caller, Grant, Operation};
use windlass_core::budget::{Budgets, Call, Pending, Presence, wait_name};
use windlass_core::queue::Command;
use windlass_core::requests::ops::{
    BudgetView, CorrectDraw, DeclareBudget, Done, DrawFromBudget, Drawn, QueueDeclared, SetBudget,
};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::step::{StepAction, StepCommand};
use windlass_core::store::{ReadError, Write};
use windlass_core::time::Timestamp;

use crate::background::Next;
use crate::clock::Clock;
use crate::mutex::lock;
use crate::queue::{QueueRegistry, step_command, stopping, unwritten};
use crate::task;

/// The pause before a call that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The longest time for which the server of a test waits until the due jobs are woken.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(2);

/// A cheap handle to the budgets of a namespace, which any thread can use.
#[derive(Clone)]
pub struct BudgetHandle(Arc<Shared>);

struct Shared {
    state: Mutex<Budgets>,
    registry: QueueRegistry,
    clock: Clock,
    has_work: Notify,
    /// The number of the last durable batch, and the error of the next one if it has failed.
    durable: watch::Sender<(u64, Option<ApiError>)>,
}

impl BudgetHandle {
    /// Reads the budgets from the store, and starts their task on the current arbiter.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or is damaged.
    pub fn start(registry: QueueRegistry, clock: Clock) -> Result<BudgetHandle, ReadError> {
        let state = Budgets::recover(&**registry.writer().store(), clock.now().wall)?;
        let state = Mutex::new(if clock.is_for_tests() { state.without_margin() } else { state });
        let (has_work, durable) = (Notify::new(), watch::Sender::new((0, None)));
        let handle = BudgetHandle(Arc::new(Shared { state, registry, clock, has_work, durable }));
        let (budgets, mut unwritten) = (handle.clone(), Vec::new());
        let background = handle.0.registry.background();
        background.repeat("store the draws of budgets", async move || budgets.work(&mut unwritten).await);
        Ok(handle)
    }

    /// Runs a function with the current time, which is read under the lock so that it never goes back.
    fn with<T>(&self, run: impl FnOnce(&mut Budgets, Timestamp) -> T) -> T {
        let mut state = lock(&self.0.state);
        run(&mut state, self.0.clock.now().wall)
    }

    /// Commits the next batch. `writes` keeps a batch that has failed, because later ones depend on it.
    async fn work(&self, writes: &mut Vec<Write>) -> Result<Next, ApiError> {
        let (calls, (batch, new), due_at) = self.with(|state, now| {
            state.tick(now);
            (Vec::from_iter(std::iter::from_fn(|| state.take_call())), state.take_writes(), state.due_at())
        });
        for call in calls {
            task::guarded("wake a job for a budget", self.clone().send(call));
        }
        writes.extend(new);
        if !writes.is_empty()
            && let Err(error) = self.0.registry.writer().write_when_space(writes).await.map_err(unwritten)
        {
            self.0.durable.send_modify(|(_, failure)| *failure = Some(error.clone()));
            return Err(error);
        }
        writes.clear();
        self.0.durable.send_replace((batch, None));
        let shared = Arc::clone(&self.0);
        Ok(Next::after(async move {
            // Without this, a tick that is due at once would never let the other tasks run.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                () = shared.has_work.notified() => {}
                () = shared.clock.sleep_until(due_at, None) => {}
            }
        }))
    }

    async fn send(self, call: Call) {
        let answer = match self.ask_queue(&call).await {
            Ok(presence) => Some(presence),
            Err(error) if error.code == ErrorCode::NotFound => Some(Presence::Gone),
            Err(error) => {
                tracing::debug!(job_id = %call.job, %error, "cannot wake a job for a budget; will retry");
                tokio::time::sleep(RETRY_PAUSE).await;
                None
            }
        };
        self.with(|state, now| state.answered(now, &call, answer));
        self.0.has_work.notify_one();
    }

    async fn ask_queue(&self, call: &Call) -> Result<Presence, ApiError> {
        let Some(queue) = self.0.registry.find(&call.queue) else { return Ok(Presence::Gone) };
        let step = step_command(call.wait.clone(), StepAction::EndBudgetWait(call.signal.clone()))?;
        queue.request(|reply| Command::Step { reply, id: call.job, known: None, step }).await
    }

    /// Makes a change, and returns its result once that is durable.
    async fn change<T>(
        &self,
        change: impl FnOnce(&mut Budgets, Timestamp) -> Result<Pending<T>, ApiError>,
    ) -> Result<T, ApiError> {
        let mut durable = self.0.durable.subscribe();
        if let Some(failure) = durable.borrow().1.clone() {
            return Err(failure);
        }
        let Pending { result, batch } = self.with(change)?;
        self.0.has_work.notify_one();
        let ended = durable.wait_for(|(last, failure)| *last >= batch || failure.is_some()).await;
        if let (last, Some(failure)) = ended.map_err(|_| stopping())?.clone()
            && last < batch
        {
            return Err(failure);
        }
        if self.0.clock.is_for_tests() {
            self.settle().await;
        }
        Ok(result)
    }

    /// Waits until the jobs that have room are woken, so that a test can fetch them with its next request.
    pub(crate) async fn settle(&self) {
        let deadline = Instant::now() + SETTLE_TIME_MAX;
        while !self.with(|state, now| state.is_idle(now)) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    pub(crate) fn list(&self, grant: &Grant) -> Vec<BudgetView> {
        self.with(|state, now| state.list(now, grant))
    }

    pub(crate) fn get(&self, grant: &Grant, name: &str) -> Result<BudgetView, ApiError> {
        self.with(|state, now| state.get(now, grant, name))
    }

    pub(crate) fn explain(&self, wait: &str) -> Option<String> {
        self.with(|state, now| state.explain(now, wait))
    }

    pub(crate) async fn set(&self, grant: &Grant, change: &SetBudget) -> Result<BudgetView, ApiError> {
        self.change(|state, now| state.set(now, change)).await?;
        self.get(grant, &change.budget)
    }

    pub(crate) async fn declare(
        &self,
        caller: &Caller,
        call: &DeclareBudget,
    ) -> Result<QueueDeclared, ApiError> {
        // A budget limits the jobs of all queues.
        let may_store =
            caller.grant.role.allows(Operation::DeclareBudget.need()) && !caller.grant.is_limited();
        self.change(|state, now| state.declare(now, call, may_store)).await
    }

    pub(crate) async fn delete(&self, name: &str, force: bool) -> Result<Done, ApiError> {
        self.change(|state, now| state.delete(now, name, force)).await.map(|count| Done { count })
    }

    pub(crate) async fn draw(&self, call: DrawFromBudget) -> Result<Drawn, ApiError> {
        let step = StepCommand::new(wait_name(&call)?, StepAction::BeginDraw(call.lease.token));
        let job = self.0.registry.ask_leased(&call.lease, step).await?;
        self.change(|state, now| state.draw(now, call, job)).await
    }

    pub(crate) async fn correct(&self, call: &CorrectDraw) -> Result<Done, ApiError> {
        self.change(|state, now| state.correct(now, call))
            .await
            .map(|is_known| Done { count: is_known.into() })
    }
}
