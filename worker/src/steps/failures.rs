//! Retries single steps, saves their errors, and compensates after a cancellation.

use std::borrow::Cow;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use windlass_protocol::job::WaitType;
use windlass_protocol::job::{JobState, OnCancel, clip};
use windlass_protocol::limits::DELAY_MS_MAX;
use windlass_protocol::requests::{Forgotten, StepKind, ops};
use windlass_protocol::step::StepFailure;
use windlass_protocol::time::{Timestamp, millis};

use super::loops::{forget_if_older_than_turn, name_in_loop, name_in_turn, name_of_step};
use super::run_state::RunState;
use super::waits::{check_outside_step, within};
use super::{call, is_inside_step, outcome_in};
use crate::budget::Cost;
use crate::context::{JobCtx, RunningJob, lease_of};
use crate::error::Error;
use crate::executor::panicked;
use crate::handler::BoxError;
use crate::job::{now, random_id};
use crate::stop::StopLevel;
use crate::verdict::{Verdict, verdict_in};

/// The delay at which a backoff stops doubling.
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);
/// The maximum length of a saved error, in bytes.
pub(super) const ERROR_BYTES_MAX: usize = 2_000;
/// How often a handler that is in no step asks whether its job was cancelled.
const CANCELLATION_POLL: Duration = Duration::from_secs(1);

/// How often [`JobCtx::try_step`] calls its function. A number of attempts converts into it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepRetries {
    attempts: u32,
    backoff: Duration,
    timeout: Duration,
}

impl StepRetries {
    /// Calls the function up to `attempts` times, and at least once. The job is suspended for `backoff` after
    /// the first failure, and twice as long after each further one, up to an hour. A longer `backoff` stays
    /// the same.
    pub fn new(attempts: u32, backoff: Duration) -> StepRetries {
        StepRetries { attempts, backoff, timeout: Duration::MAX }
    }

    /// Drops a try that takes longer, which then counts as failed. By default there is no limit.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> StepRetries {
        StepRetries { timeout, ..self }
    }

    fn delay_after(self, failures: u32) -> Duration {
        self.backoff
            .saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)))
            .min(BACKOFF_MAX.max(self.backoff))
    }
}

/// Uses a backoff of one second.
impl From<u32> for StepRetries {
    fn from(attempts: u32) -> StepRetries {
        StepRetries::new(attempts, Duration::from_secs(1))
    }
}

/// Returns the record to save after a step's function has failed with `error`. Returns the error itself if it
/// must end the job's attempt instead.
fn next_failure(error: Error, failures: u32, retries: StepRetries) -> Result<StepFailure, Error> {
    let Error::Step { source, .. } = &error else { return Err(error) };
    let delay = match verdict_in(Some(&**source)) {
        Some(Verdict::Dead { .. }) => None,
        Some(Verdict::Retry { retry_in: Some(delay), .. }) => Some(delay),
        Some(Verdict::Retry { .. }) | None => Some(retries.delay_after(failures)),
        Some(_) => return Err(error),
    };
    let due =
        delay.filter(|_| failures < retries.attempts).map(|delay| now().0 + millis(delay).min(DELAY_MS_MAX));
    let wait = due.map(|_| format!("retry-{}", random_id()));
    Ok(StepFailure {
        failures,
        error: clip(source.to_string(), ERROR_BYTES_MAX),
        wait,
        due,
        ..StepFailure::default()
    })
}

impl JobCtx {
    /// Like [`step`](JobCtx::step), but retries `work` without using the job's attempts, and saves its last
    /// error. A handler can therefore act on that error, and gets it again in every later run.
    ///
    /// # Errors
    /// Returns [`Error::StepFailed`] after the last failure. If the handler passes it on, the job is dead.
    /// `Err(Verdict::dead(…).into_error())` ends the retries early, and the delay of a [`Verdict::Retry`]
    /// replaces the backoff. A panic counts as a failure.
    pub async fn try_step<T, E, F>(
        &self,
        name: &str,
        retries: impl Into<StepRetries>,
        work: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        self.call_try_step(name, retries.into(), None, work).await
    }

    /// Like [`try_step`](JobCtx::try_step), but each try draws `cost`, as in
    /// [`step_with_cost`](JobCtx::step_with_cost).
    ///
    /// # Errors
    /// Returns the errors of both methods.
    pub async fn try_step_with_cost<T, E, F>(
        &self,
        name: &str,
        retries: impl Into<StepRetries>,
        cost: &Cost,
        work: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        self.call_try_step(name, retries.into(), Some(cost), work).await
    }

    async fn call_try_step<T, E, F>(
        &self,
        name: &str,
        retries: StepRetries,
        cost: Option<&Cost>,
        work: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        let rank = self.running().steps.state().calls.fetch_add(1, Ordering::Relaxed);
        if retries.attempts > 1 || cost.is_some() {
            check_outside_step(self, name)?;
        }
        let name = self.own_name(name);
        let (state, name) = (self.run_state().await?, &*name_of_step(&name));
        let tries = Box::pin(self.try_until_final(state, name, retries, cost, rank, work));
        self.contend(state, (name, StepKind::Step), tries).await
    }

    async fn try_until_final<T, E, F>(
        &self,
        state: &RunState,
        name: &str,
        retries: StepRetries,
        cost: Option<&Cost>,
        rank: u64,
        mut work: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        let _call = state.begin_call(name);
        let claim = state.claim(name, StepKind::Step)?;
        forget_if_older_than_turn(state, name);
        self.replay_in_order(state, name).await;
        loop {
            let (mut failures, mut forgotten) = (1, None);
            match state.saved(name).map(|value| StepFailure::of(&value).filter(|it| !it.unsaved).ok_or(value))
            {
                None | Some(Ok(StepFailure { failures: 0, .. })) => {}
                Some(Err(value)) => {
                    claim.keep();
                    return outcome_in(state, name, &value);
                }
                Some(Ok(StepFailure { error, wait: None, .. })) => {
                    claim.keep();
                    if !is_inside_step() {
                        state.activity.finish_steps(rank).await;
                    }
                    let failed = Error::StepFailed { name: name.to_owned(), error };
                    state.misuse(failed.to_string());
                    return Err(failed);
                }
                Some(Ok(StepFailure { failures: before, wait: Some(wait), due, .. })) => {
                    // The backoff counts from the failure, so time for which another step has suspended the
                    // job is subtracted.
                    let until = |due: u64| Duration::from_millis(due.saturating_sub(now().0));
                    let left = || due.map_or(retries.delay_after(before), until);
                    // The job cannot be suspended while other steps run, and they may be waiting for this
                    // one. The backoff then passes in the worker.
                    if state.ended_wait(&wait).is_some() || !state.activity.has_steps_for(left()).await {
                        let mut backoff = within(&wait, left());
                        (backoff.purpose, backoff.step) = (WaitType::StepRetry, Some(name.to_owned()));
                        self.wait(state, backoff).await?;
                    }
                    (failures, forgotten) =
                        (before + 1, Some(Forgotten { steps: Vec::new(), waits: vec![wait] }));
                }
            }
            let attempt = pin!(async {
                let called = AssertUnwindSafe(call(self, name, retries.timeout, &mut work)).catch_unwind();
                let outcome = called.await.unwrap_or_else(|panic| {
                    Err(Error::Step { name: name.to_owned(), source: panicked(&*panic).into_error() })
                });
                self.check_not_stopped_early()?;
                let value = match outcome {
                    Ok(value) => value,
                    Err(error) if crate::room::delay_after(&error, self).is_some() => return Err(error),
                    Err(error) => next_failure(error, failures, retries)?.to_value(),
                };
                let mut save = self.new_save(name, value);
                save.forget = forgotten;
                self.store_in_order(state, save).await
            });
            self.run_paid_step(state, name, cost, attempt).await?;
        }
    }

    /// Asks to be woken if the job is cancelled. In the runs after a cancellation, it calls `undo`, and the
    /// job then ends as cancelled. Call it once, before the first step that may have to be undone.
    ///
    /// A cancellation then lets the running steps finish, and takes effect at the next step or wait. It
    /// also [stops](JobCtx::check) a handler that is in no step.
    ///
    /// `undo` may use steps and waits. A step may have had its effect without being saved, so `undo` should
    /// ask the other services what has happened.
    ///
    /// ```
    /// use windlass_worker::{Error, JobCtx};
    ///
    /// # async fn charge(_: u64) -> std::io::Result<()> { Ok(()) }
    /// # use {charge as ship, charge as refund_unless_shipped};
    /// async fn fulfil(order: u64, job: JobCtx) -> Result<(), Error> {
    ///     let undo = || job.step("refund", || refund_unless_shipped(order));
    ///     job.on_cancel(undo).await?;
    ///     job.step("charge", || charge(order)).await?;
    ///     match job.try_step("ship", 5, || ship(order)).await {
    ///         Err(Error::StepFailed { .. }) => undo().await,
    ///         shipped => shipped,
    ///     }
    /// }
    /// # fn main() { let _ = windlass_worker::Worker::builder("127.0.0.1:7421").handle("fulfil", fulfil); }
    /// ```
    ///
    /// # Errors
    /// Returns the error of `undo`, or [`Error::Cancelled`] after `undo` has succeeded. The handler should
    /// return; further steps fail. A second call, or one inside a step or loop, returns [`Error::Invalid`].
    /// [`Error::other`] converts an error of the application.
    pub async fn on_cancel<F>(&self, undo: impl FnOnce() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        let state = self.run_state().await?;
        if state.has_on_cancel.swap(true, Ordering::AcqRel)
            || is_inside_step()
            || !name_in_turn("").is_empty()
        {
            return Err(state.misuse("call on_cancel once, and not inside a step or loop".to_owned()));
        }
        let lease = lease_of(&self.running().delivery);
        let ask = async {
            self.flush_output().await;
            self.note_lost_lease(Box::pin(self.call(ops::WakeOnCancel { lease })).await)
        };
        match self.meta().run.on_cancel {
            None => _ = ask.await?,
            Some(OnCancel::Wake | OnCancel::Requested) => {}
            Some(OnCancel::Woken) => {
                // The server suspends the job until its earlier children have ended.
                ask.await?;
                let cancelled_at = self.meta().run.cancelled_at.map(|at| at.0);
                state.replay.lock().pass_handler(Timestamp(cancelled_at.unwrap_or(0)));
                let outcome = undo().await;
                state.compensation.get_or_init(|| outcome.is_ok());
                return outcome.and(Err(Error::Cancelled));
            }
        }
        let runtime = self.running().client.runtime().unwrap_or_else(tokio::runtime::Handle::current);
        runtime.spawn(stop_when_cancelled(self.downgrade()));
        Ok(())
    }

    /// Returns whether a job with a compensation is known to be cancelled, or `None` if it no longer runs.
    async fn is_cancel_requested(&self) -> Option<bool> {
        let status = self.own_client().job(self.id()).in_queue(self.queue().as_str()).status().await;
        let Ok(view) = status else { return Some(false) };
        let view = view.filter(|view| view.state == JobState::Running)?;
        Some(view.meta.run.on_cancel == Some(OnCancel::Requested))
    }

    /// Asks the server whether a job whose handler has failed was cancelled meanwhile. The server then runs
    /// the compensation instead of a retry, so the failure must not be logged as the job's death.
    pub(crate) async fn notice_cancellation(&self, verdict: &Verdict) {
        if matches!(verdict, Verdict::Retry { .. } | Verdict::Dead { .. })
            && self.running().steps.has_compensation()
            && self.running().stop.reason().is_none()
            && Box::pin(self.is_cancel_requested()).await == Some(true)
        {
            self.running().stop.raise(StopLevel::Cancelled);
        }
    }

    /// Like [`on_cancel`](JobCtx::on_cancel), but the steps, loops, sleeps and children of `undo` have names
    /// of their own, which begin with `undo:`. They run even if the job has used the same names.
    ///
    /// # Errors
    /// See [`on_cancel`](JobCtx::on_cancel).
    pub async fn on_cancel_with_own_names<F>(&self, undo: impl FnOnce() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        self.on_cancel(|| {
            self.running().steps.state().has_own_names.store(true, Ordering::Release);
            undo()
        })
        .await
    }

    pub(super) fn own_name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let has_own_names = self.running().steps.state().has_own_names.load(Ordering::Acquire);
        if has_own_names {
            name_in_loop(&format!("undo:{name}")).into_owned().into()
        } else {
            name_in_loop(name)
        }
    }

    /// Fails if a cancelled job reaches new work before it has called [`on_cancel`](JobCtx::on_cancel). That
    /// happens if a deployment has removed or moved the call.
    pub(super) fn check_not_cancelled(&self, state: &RunState, name: &str) -> Result<(), Error> {
        if state.has_on_cancel.load(Ordering::Acquire) || self.meta().run.on_cancel != Some(OnCancel::Woken) {
            return Ok(());
        }
        Err(state.misuse(format!("the job was cancelled, but its handler reaches {name:?} before on_cancel")))
    }
}

/// Stops a handler that is in no step once its job was cancelled. The server does not interrupt a job with a
/// compensation, because it cannot know whether a step is running.
async fn stop_when_cancelled(running: Weak<RunningJob>) {
    loop {
        tokio::time::sleep(CANCELLATION_POLL).await;
        let Some(job) = running.upgrade().map(JobCtx::new) else { return };
        let (stop, state) = (&job.running().stop, job.running().steps.state());
        if stop.reason().is_some() {
            return;
        }
        if state.activity.has_steps() {
            continue;
        }
        let Some(is_cancelled) = job.is_cancel_requested().await else { return };
        if is_cancelled {
            // The flag is set before the check for running steps, so that no step can begin after that check.
            state.is_cancelled.store(true, Ordering::Release);
            if !state.activity.has_steps() {
                return stop.raise(StopLevel::Cancelled);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_an_hour_and_a_longer_one_is_not_shortened() {
        let delays = |seconds| {
            [1, 2, 9].map(|n| StepRetries::new(9, Duration::from_secs(seconds)).delay_after(n).as_secs())
        };
        assert_eq!([delays(600), delays(86_400)], [[600, 1_200, 3_600], [86_400; 3]]);
    }
}
