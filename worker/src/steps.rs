//! The methods with which a handler saves steps and waits for signals, time and other jobs.
//!
//! A *run* is one call of the handler, and a *turn* is one call of a loop's function. The server stores a
//! *record* for each step, wait and signal of a job. A wait is *open* until a signal or its timeout *ends*
//! it. In an *ordered* run, steps and waits return in the order of the times of their records.

mod abandoned;
mod activity;
mod caught;
mod children;
mod costs;
mod digest;
mod failures;
mod loops;
mod open_waits;
mod order;
mod ordered;
mod races;
mod replay;
mod run_state;
mod series;
mod suspension;
pub(crate) mod threads;
mod waits;

use std::any::Any;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use windlass_protocol::id::JobId;
use windlass_protocol::job::Payload;
use windlass_protocol::requests::ops::SaveValue;
use windlass_protocol::requests::{ErrorCode, Forgotten, StepKind, StepState};
use windlass_protocol::step::StepFailure;

pub use children::{ChildFailed, RunAllOptions};
pub use failures::StepRetries;
pub(crate) use run_state::Steps;
use run_state::{RunState, Stored};
pub use waits::FirstSignal;

use crate::budget::Cost;
use crate::client::Client;
use crate::context::{JobCtx, lease_of};
use crate::error::Error;
use crate::handler::BoxError;
use crate::job::now;
use crate::json;
use crate::stop::StopLevel;
use crate::verdict::{Verdict, explain};

/// How long a wait stays pending after the job was suspended. The executor drops the handler's future long
/// before that. Only a caller that it cannot drop, such as a blocking handler, gets [`Error::Suspended`].
const DROP_WAIT: Duration = Duration::from_millis(20);

tokio::task_local! {
    /// The name of the step whose function is being polled.
    static CURRENT_STEP: String;
}

/// Steps and waits. After a failed attempt, a crash or a wait, the handler runs again from the top, and these
/// methods return what they returned before. So any code with an effect belongs in a step.
///
/// A name has 1 to 128 bytes without control characters, and a run can use it for one step and one wait. A
/// job can have 10,000 steps and waits with 64 MiB in total, and 4 MiB in one value. All methods return
/// [`Error::Invalid`] if one of these rules is broken, [`Error::Value`] if a stored value does not have the
/// requested type, and the errors of [`Client::call`]. If the handler passes on an error for a broken rule,
/// the job becomes dead.
///
/// Concurrent steps, loops and waits return one at a time, in the order in which the server has stored their
/// outcomes. A `select!` or `FuturesUnordered` of them therefore has the same winner in every run. A step
/// that loses is dropped, and does not start again in later runs.
impl JobCtx {
    /// Returns the value that is saved under `name`. If there is none, runs `work`, saves its value durably
    /// as JSON and returns it. If the worker crashes before the value is saved, `work` runs again. A worker
    /// that is stopping returns the job to its queue instead of beginning a step.
    ///
    /// ```
    /// use std::time::Duration;
    /// use windlass_worker::{Error, JobCtx};
    ///
    /// # async fn create_account(_: &str) -> std::io::Result<u64> { Ok(7) }
    /// # async fn send_tips(_: u64) -> std::io::Result<()> { Ok(()) }
    /// async fn onboard(user: String, job: JobCtx) -> Result<(), Error> {
    ///     let account = job.step("account", || create_account(&user)).await?;
    ///     job.sleep("first day", Duration::from_secs(24 * 3600)).await?;
    ///     job.step("tips", || send_tips(account)).await
    /// }
    /// # let _ = windlass_worker::Worker::builder("127.0.0.1:7421").handle("onboard", onboard);
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Step`] if `work` fails. Its source is the error of `work`, which
    /// [`on_error`](crate::WorkerBuilder::on_error) can match. A value that is itself a `Result::Err`, or a
    /// list with one, counts as such an error. Concurrent steps can finish before the error is returned. To
    /// end the job from a step, return [`Verdict::into_error`].
    ///
    /// If the handler passes the error on, the step runs again in the next attempt. If it goes on to other
    /// steps or waits, later runs get the error again, with its text and its [`std::io::ErrorKind`] but not
    /// with a type of the application. The handler can call a failed step again under the same name.
    ///
    /// Returns [`Error::ValueNotSaved`] if `work` has succeeded with a value that is too large or is not
    /// JSON.
    pub async fn step<T, E, F>(&self, name: &str, work: impl FnOnce() -> F) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        self.step_with_timeout(name, Duration::MAX, work).await
    }

    /// Like [`step`](JobCtx::step), but drops `work` if it takes longer than `timeout`. Its running
    /// [blocking work](JobCtx::blocking) first gets 30 s more, and a value that `work` then returns is saved.
    ///
    /// # Errors
    /// See [`step`](JobCtx::step). The timeout is an [`Error::Step`].
    pub async fn step_with_timeout<T, E, F>(
        &self,
        name: &str,
        timeout: Duration,
        work: impl FnOnce() -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        self.call_step(name, timeout, None, work).await
    }

    /// Like [`step`](JobCtx::step), but draws `cost` from its [`Budget`](crate::Budget) each time `work` is
    /// called. While the budget has no room, the job is suspended without using an attempt.
    ///
    /// # Errors
    /// See [`step`](JobCtx::step). A cost that can never fit, or a call inside another step, is an
    /// [`Error::Invalid`]. An unknown budget or unit is an [`Error::Server`].
    pub async fn step_with_cost<T, E, F>(
        &self,
        name: &str,
        cost: &Cost,
        work: impl FnOnce() -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        waits::check_outside_step(self, name)?;
        self.call_step(name, Duration::MAX, Some(cost), work).await
    }

    async fn call_step<T, E, F>(
        &self,
        name: &str,
        timeout: Duration,
        cost: Option<&Cost>,
        work: impl FnOnce() -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        let name = self.own_name(name);
        let (state, name) = (self.run_state().await?, &*loops::name_of_step(&name));
        let call = async {
            let _call = state.begin_call(name);
            let claim = state.claim(name, StepKind::Step)?;
            loops::forget_if_older_than_turn(state, name);
            let value = if let Some(replayed) =
                state.finished(name).map(Ok).or_else(|| state.replay_failure(name).map(Err))
            {
                self.replay_in_order(state, name).await;
                replayed?
            } else {
                let work = pin!(async {
                    let value = call(self, name, timeout, work).await?;
                    self.check_not_stopped_early()?;
                    let mut save = self.new_save(name, value.clone());
                    // A value that replaces a failure is progress.
                    save.forget = state.saved(name).map(|_| Forgotten::default());
                    self.store_in_order(state, save).await.map(|()| value)
                });
                let outcome = self.run_paid_step(state, name, cost, work).await;
                if let Err(error) = &outcome {
                    Box::pin(self.note_failure(state, name, error)).await?;
                }
                outcome?
            };
            claim.keep();
            // The first run also decodes the value from JSON, so that it gets the same value as later runs.
            outcome_in(state, name, &value)
        };
        self.contend(state, (name, StepKind::Step), Box::pin(call)).await
    }

    /// Returns an idempotency key for the service that the current step calls, or `None` outside a step. It
    /// is `JOB_ID:NAME`, followed by `@LOOP:TURN` for each enclosing loop, and is the same in every try and
    /// run.
    pub fn step_key(&self) -> Option<String> {
        threads::StepScope::of(self).key.map(|key| format!("{}:{key}", self.id()))
    }

    /// Runs the work of a step, including its save.
    async fn run_step<T>(
        &self,
        state: &RunState,
        name: &str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.check_not_cancelled(state, name)?;
        state.replay.lock().is_over = true;
        self.yield_if(state, &state.is_cancelled).await?;
        // A stopping worker returns the job instead of beginning a step that it might have to interrupt.
        self.yield_if(state, &self.running().stop.is_draining).await?;
        let outcome = state.activity.run_step(name, is_inside_step(), async {
            state.let_earlier_outcomes_return().await;
            Box::pin(self.commit_branch(state, name)).await?;
            self.check_lease()?;
            state.check_room(name, 0)?;
            work.await
        });
        let outcome = outcome.await;
        if outcome.is_err() && !is_inside_step() {
            state.activity.finish_steps(0).await;
        }
        self.yield_after_last_step(state).await.and(outcome)
    }

    /// Saves a value that no step function has produced. The save counts as a running step, so that the job
    /// is not suspended during it.
    async fn store_as_step(&self, state: &RunState, save: SaveValue) -> Result<(), Error> {
        state.activity.run_step(&save.name.clone(), is_inside_step(), self.store(state, save)).await?;
        self.yield_after_last_step(state).await
    }

    /// Saves a value durably, and replaces any earlier value with this name. Use it for the cursor of a long
    /// loop. Unlike a step, it can be called many times with one name.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if a step of this run has this name.
    pub async fn save<T: Serialize + ?Sized>(&self, name: &str, value: &T) -> Result<(), Error> {
        let state = self.run_state().await?;
        let value = encode(state, name, value)?;
        let _claim = state.claim(name, StepKind::Step)?;
        self.store_as_step(state, self.new_save(name, value)).await
    }

    /// Returns the value that this run or an earlier one has saved under `name`, or `None` if there is none.
    /// For a [loop](JobCtx::repeat), that is its state.
    ///
    /// # Errors
    /// Returns [`Error::Value`] if the value does not have this type.
    pub async fn saved<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        let state = self.run_state().await?;
        state.replay.lock().is_over = true;
        let value = state.finished(&loops::name_in_loop(name)).or_else(|| state.finished(name));
        value.map(|value| outcome_in(state, name, &loops::without_cursor(value))).transpose()
    }

    /// Returns a cancelled job to its queue, but only if no step is running. A running step may need the
    /// value of the step that has just ended, or a lock that its caller holds.
    async fn yield_after_last_step(&self, state: &RunState) -> Result<(), Error> {
        if state.activity.has_steps() { Ok(()) } else { self.yield_if(state, &state.is_cancelled).await }
    }

    /// If `condition` is set, waits for the running steps to finish and then returns the job to its queue. It
    /// does nothing inside a step.
    async fn yield_if(&self, state: &RunState, condition: &AtomicBool) -> Result<(), Error> {
        let stop = &self.running().stop;
        if !condition.load(Ordering::Acquire) || is_inside_step() {
            return Ok(());
        }
        let _alone = state.activity.begin_wait().await;
        Box::pin(self.commit_branch(state, "")).await?;
        stop.is_between_steps.store(true, Ordering::Release);
        stop.raise(StopLevel::Now);
        tokio::time::sleep(DROP_WAIT).await;
        Err(Error::Suspended)
    }

    fn new_save(&self, name: &str, value: Payload) -> SaveValue {
        SaveValue::new(lease_of(&self.running().delivery), name.to_owned(), value)
    }

    async fn store(&self, state: &RunState, save: SaveValue) -> Result<(), Error> {
        Box::pin(self.commit_branch(state, &save.name)).await?;
        self.write(state, save).await
    }

    async fn write(&self, state: &RunState, mut save: SaveValue) -> Result<(), Error> {
        self.check_lease()?;
        state.check_room(&save.name, save.value.data.len())?;
        state.replay.lock().is_over = true;
        let is_progress = !save.keep_attempts && (save.forget.is_some() || state.saved(&save.name).is_none());
        save.keep_attempts |= is_progress && *state.keeps_attempts.get_or_init(|| false);
        if save.forget.is_some() {
            // A check of the open waits that is in flight could register a wait again after this save has
            // deleted it.
            Box::pin(state.finish_check()).await;
        }
        // The connection's thread can deliver the response before this task polls for it. The other branches
        // of a race would then never be called, and so not be saved as its losers.
        tokio::task::yield_now().await;
        save.not_before_ms = state.order(|order| order.next_save());
        self.flush_output().await;
        let saved = self.note_lost_lease(Box::pin(self.call(save.clone())).await)?;
        state.order(|order| order.latest = order.latest.map(|latest| latest.max(saved.at.unwrap_or(latest))));
        state.is_cancelled.fetch_or(saved.cancelled, Ordering::Release);
        self.running().stop.is_draining.fetch_or(saved.expired, Ordering::Release);
        if is_progress {
            crate::room::set_has_enqueued(Some(self), false);
        }
        save.forget.iter().for_each(|forgotten| state.forget(forgotten));
        let (value, at) = (Some(save.value), saved.at.unwrap_or_else(now));
        state.insert(
            &save.name,
            Stored { state: StepState::Saved, value, at, deadline: None, is_loaded: false },
        );
        Ok(())
    }

    fn note_lost_lease<T>(&self, answer: Result<T, Error>) -> Result<T, Error> {
        if answer.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::StaleLease)) {
            self.running().stop.raise(StopLevel::LeaseLost);
        }
        answer
    }

    /// Fails if the handler has seen a stop request. A step or turn that it ended for that reason may be
    /// incomplete, and saving it would make the next run skip the rest.
    fn check_not_stopped_early(&self) -> Result<(), Error> {
        self.check_lease()?;
        if self.running().stop.may_have_stopped_early() { Err(Error::Suspended) } else { Ok(()) }
    }

    /// Fails if another run of the job may have begun, so that this run starts no further step.
    fn check_lease(&self) -> Result<(), Error> {
        match self.running().stop.reason() {
            Some(StopLevel::Suspended) => Err(Error::Suspended),
            Some(StopLevel::LeaseLost) => Err(Error::Server(crate::ApiError::new(
                ErrorCode::StaleLease,
                "the worker has lost the job's lease",
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the state of this run. The first call loads the steps of earlier runs, if there are any.
    async fn run_state(&self) -> Result<&RunState, Error> {
        let state = self.running().steps.state();
        if state.compensation.get().is_some() {
            return Err(Error::Cancelled);
        }
        let load = async {
            let mut records = Vec::new();
            if self.meta().run.steps.is_some() {
                let client = self.own_client();
                let job = client.job(self.id()).in_queue(self.queue().as_str());
                records = Box::pin(self.outlast_outage(|| job.steps())).await?;
            }
            // A job that has stored steps or waits without an order could take other branches with one.
            if self.meta().run.has_step_order
                || records.iter().all(|record| record.state == StepState::Signalled)
            {
                state.order(|order| order.start(&records));
            }
            Ok(records)
        };
        state.load_once(self.meta().run.woken_by.as_deref(), load).await?;
        Ok(state)
    }

    /// Corrects a handler's verdict, and withdraws the failures of steps that it has passed on.
    pub(crate) async fn review(&self, verdict: Verdict) -> Verdict {
        let Some(state) = self.running().steps.used() else { return verdict };
        let checks = async {
            let branch = self.check_branch(state, false).await;
            let error = match &verdict {
                Verdict::Done(_) => None,
                Verdict::Retry { error, .. } | Verdict::Dead { error } => Some(error.as_str()),
                Verdict::Snooze(_) | Verdict::Cancel { .. } => Some(""),
            };
            let error = error.map(|text| format!("{text} {}", state.error.get().map_or("", String::as_str)));
            self.end_failures(None, error.as_deref()).await.and(branch)
        };
        let checked = Box::pin(checks).await;
        state.review(checked.map_or_else(Verdict::retry, |()| verdict)).await
    }

    /// Returns a client for the namespace of this job.
    pub(crate) fn own_client(&self) -> Client {
        self.running().client.member(self.running().steps.member)
    }

    /// Returns the idempotency key for an addition to a batch. The key is derived from the job, the step, the
    /// `content` and the number of equal earlier additions, so a replay gets the same key.
    pub(crate) fn addition_key(&self, content: String) -> JobId {
        let step = CURRENT_STEP.try_with(String::clone).unwrap_or_default();
        let addition = JobId::derived(format!("{} {} {step:?} {content}", self.queue(), self.id()));
        JobId::derived(format!("{addition} {}", self.running().steps.state().count_addition(addition)))
    }
}

fn is_inside_step() -> bool {
    CURRENT_STEP.try_with(|_| ()).is_ok()
}

/// Calls the function of a step, and encodes its value.
async fn call<T, E, F>(
    job: &JobCtx,
    name: &str,
    timeout: Duration,
    work: impl FnOnce() -> F,
) -> Result<Payload, Error>
where
    T: Serialize + DeserializeOwned,
    E: Into<BoxError> + 'static,
    F: Future<Output = Result<T, E>>,
{
    job.running().steps.state().free_nested(name);
    job.running().steps.state().inherit_draw(name);
    // The function's future is boxed. Otherwise each enclosing future would hold a copy of it, and nested
    // steps would overflow the stack.
    let work = CURRENT_STEP.scope(name.to_owned(), async { Box::pin(work()).await });
    let outcome = match threads::with_timeout(timeout, work).await {
        Some(Ok(value)) => encode_outcome(job, name, &value),
        Some(Err(error)) => Err(boxed(error)),
        None => Err(format!("the step took longer than its timeout of {timeout:?}").into()),
    };
    job.correct_draw(name).await?;
    let error = outcome.as_ref().err().map(|error| explain(&**error));
    Box::pin(job.end_failures(Some(name), error.as_deref())).await?;
    outcome.map_err(|source| {
        job.discard_output(name);
        Error::Step { name: name.to_owned(), source }
    })
}

fn encode<T: Serialize + ?Sized>(state: &RunState, name: &str, value: &T) -> Result<Payload, Error> {
    let json = json::to_vec(value)
        .map_err(|e| state.misuse(format!("the value of step {name:?} cannot be written as JSON: {e}")))?;
    Ok(Payload::json(json))
}

/// Encodes the value of a step's function. A value that cannot be saved or read is replaced with the
/// reason, because the function has had its effect and must not run again.
fn encode_outcome<T>(job: &JobCtx, name: &str, value: &T) -> Result<Payload, BoxError>
where
    T: Serialize + DeserializeOwned,
{
    let state = job.running().steps.state();
    let encoded = encode(state, name, value);
    if let Some(error) = encoded.as_ref().ok().and_then(|it| json::hidden_error(value, &it.data)) {
        return Err(error.into());
    }
    let checked = encoded.and_then(|encoded| {
        state.check_room(name, encoded.data.len())?;
        decode::<T>(name, Some(&encoded)).map(|_| encoded)
    });
    Ok(checked.unwrap_or_else(|error| {
        StepFailure { failures: 1, error: error.to_string(), unsaved: true, ..StepFailure::default() }
            .to_value()
    }))
}

/// Decodes the stored value of a step whose function has succeeded.
fn outcome_in<T: DeserializeOwned>(state: &RunState, name: &str, value: &Payload) -> Result<T, Error> {
    let Some(StepFailure { error, .. }) = StepFailure::of(value) else { return decode(name, Some(value)) };
    let lost = Error::ValueNotSaved { name: name.to_owned(), error };
    state.misuse(lost.to_string());
    Err(lost)
}

fn decode<T: DeserializeOwned>(name: &str, value: Option<&Payload>) -> Result<T, Error> {
    json::from_slice(value.map_or(&b"null"[..], |value| &value.data))
        .map_err(|source| Error::Value { what: format!("the value of step {name:?}"), source })
}

/// Boxes an error so that `on_error` can still find its type, which `anyhow`'s own conversion would hide.
pub(crate) fn boxed<E: Into<BoxError> + 'static>(error: E) -> BoxError {
    let mut error = Some(error);
    match (&mut error as &mut dyn Any).downcast_mut::<Option<anyhow::Error>>().and_then(Option::take) {
        Some(error) => error.reallocate_into_boxed_dyn_error_without_backtrace(),
        None => error.expect("the error was not taken").into(),
    }
}
