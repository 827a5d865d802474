//! The methods with which a handler saves steps and waits for signals, time and other jobs.

mod run_state;

use std::any::Any;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use windlass_core::id::JobId;
use windlass_core::job::{Payload, steps_in};
use windlass_core::limits;
use windlass_core::requests::{
    EdgeKind, ErrorCode, NodeRef, NodeSpec, NodeWork, ParentSpec, Request, StepState, StepView, WorkflowSpec,
    WorkflowStarted,
};
use windlass_core::time::millis;

pub(crate) use run_state::Steps;
use run_state::{RunState, Stored};

use crate::client::{BatchHandle, Client};
use crate::context::{JobCtx, lease_of};
use crate::error::Error;
use crate::handler::BoxError;
use crate::job::{IntoJob, derived_id};
use crate::json;
use crate::stop::StopLevel;

/// How long a wait stays pending after the job was suspended. The executor drops the handler's future long
/// before that. Only a caller that it cannot drop, such as a blocking handler, gets [`Error::Suspended`].
const DROP_WAIT: Duration = Duration::from_millis(20);
/// The name of the batch in the workflow that [`JobCtx::run_all`] starts.
const CHILDREN: &str = "jobs";

tokio::task_local! {
    /// The name of the step whose function is being polled.
    static CURRENT_STEP: String;
}

/// The value of the signal with which the server ends a [`JobCtx::run_all`].
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ChildrenOutcome<R> {
    Result(Vec<R>),
    Error(String),
}

/// Steps and waits. After a failed attempt, a crash or a wait, the handler runs again from the top, and these
/// methods return what they returned before. So any code with an effect belongs into a step.
///
/// A name has 1 to 128 bytes without control characters, and can be used once in a run. A job can have 10,000
/// steps and waits with 64 MiB in total, and 4 MiB in one value. All methods return [`Error::Invalid`] if one
/// of these rules is broken, [`Error::Value`] if a stored value does not have the requested type, and the
/// errors of [`Client::call`]. If the handler passes on an error for a broken rule, the job becomes dead.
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
    /// [`on_error`](crate::WorkerBuilder::on_error) can match. Errors are not saved, and the name can be used
    /// again. A value that is itself a `Result::Err`, or a list with one, counts as such an error. To end the
    /// job from a step, return [`Verdict::into_error`](crate::Verdict::into_error).
    pub async fn step<T, E, F>(&self, name: &str, work: impl FnOnce() -> F) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        E: Into<BoxError> + 'static,
        F: Future<Output = Result<T, E>>,
    {
        let state = self.run_state().await?;
        let claim = state.claim(name)?;
        let value = match state.saved(name)? {
            Some(value) => value,
            None => {
                self.yield_if_stopping(state).await?;
                let _running = state.begin_step().await;
                self.check_lease()?;
                state.check_room(name, 0)?;
                let value = match CURRENT_STEP.scope(name.to_owned(), async { work().await }).await {
                    Ok(value) => encode_outcome(state, name, &value)?,
                    Err(error) => return Err(Error::Step { name: name.to_owned(), source: boxed(error) }),
                };
                self.store(state, name, value.clone()).await?;
                value
            }
        };
        claim.keep();
        // The first run also gets the value through JSON, so that it sees the same as all later runs.
        decode(name, Some(&value))
    }

    /// Saves a value durably, and replaces any earlier value with this name. Use it for the cursor of a long
    /// loop. Unlike a step, it can be called many times with one name.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if a step or a wait has this name.
    pub async fn save<T: Serialize + ?Sized>(&self, name: &str, value: &T) -> Result<(), Error> {
        let state = self.run_state().await?;
        let value = encode(state, name, value)?;
        let _claim = state.claim(name)?;
        state.saved(name)?;
        let _running = state.begin_step().await;
        self.store(state, name, value).await
    }

    /// Returns the value that this run or an earlier one has saved under `name`, or `None` if there is none.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if a wait has this name.
    pub async fn saved<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        self.run_state().await?.saved(name)?.map(|value| decode(name, Some(&value))).transpose()
    }

    /// Suspends the job until `duration` has passed since the first call with this name. See
    /// [`wait_for`](JobCtx::wait_for); a signal with this name ends the sleep early.
    ///
    /// # Errors
    /// See [`wait_for`](JobCtx::wait_for).
    pub async fn sleep(&self, name: &str, duration: Duration) -> Result<(), Error> {
        self.wait_for::<serde::de::IgnoredAny>(name, duration).await.map(drop)
    }

    /// Returns the value of the [signal](crate::JobHandle::signal) `name`, or `None` if it has not arrived
    /// within `timeout` of the first call. `Duration::MAX` means no limit.
    ///
    /// Until then the job is suspended: running steps finish, the handler's future is dropped, and the job
    /// occupies no slot. The handler later runs again from the top, with all its attempts.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if it is called inside a step.
    /// - [`Error::Suspended`] if the job was suspended, but the worker cannot drop the caller. That is the
    ///   case in a blocking handler, a spawned task and a handler for many jobs.
    pub async fn wait_for<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Error> {
        check_outside_step(name)?;
        let state = self.run_state().await?;
        let claim = state.claim(name)?;
        let timeout_ms = Some(millis(timeout)).filter(|ms| *ms <= limits::DELAY_MS_MAX);
        let ended = self.wait(state, name, timeout_ms).await?;
        claim.keep();
        (ended.state == StepState::Signalled).then(|| decode(name, ended.value.as_ref())).transpose()
    }

    /// Runs jobs as a batch, suspends this job until all have succeeded, and returns their results in order.
    /// Every run of the handler must pass the same jobs; they are started only once.
    ///
    /// A dead job keeps this one waiting until it is retried or deleted. Cancelling this job cancels the
    /// others. They inherit none of its options. Their results must not exceed 4 MiB in total.
    ///
    /// # Errors
    /// Returns [`Error::Step`] if one of the jobs was cancelled or deleted or the results are too large, and
    /// the errors of [`wait_for`](JobCtx::wait_for) and [`BatchHandle::add`].
    pub fn run_all<R, I>(&self, name: &str, jobs: I) -> impl Future<Output = Result<Vec<R>, Error>> + Send
    where
        R: DeserializeOwned,
        I: IntoIterator<IntoIter: Send, Item: IntoJob>,
    {
        self.run_children(name, EdgeKind::Success, jobs.into_iter())
    }

    /// Like [`run_all`](JobCtx::run_all), but waits only until all jobs have ended. The result is `None` for
    /// a job that has not succeeded or has no result.
    ///
    /// # Errors
    /// See [`run_all`](JobCtx::run_all).
    pub fn run_all_to_end<R, I>(
        &self,
        name: &str,
        jobs: I,
    ) -> impl Future<Output = Result<Vec<Option<R>>, Error>> + Send
    where
        R: DeserializeOwned,
        I: IntoIterator<IntoIter: Send, Item: IntoJob>,
    {
        self.run_children(name, EdgeKind::End, jobs.into_iter())
    }

    async fn run_children<R: DeserializeOwned>(
        &self,
        name: &str,
        on: EdgeKind,
        jobs: impl Iterator<Item: IntoJob> + Send,
    ) -> Result<Vec<R>, Error> {
        check_outside_step(name)?;
        let state = self.run_state().await?;
        let claim = state.claim(name)?;
        if state.ended_wait(name)?.is_none() {
            // Another wait must not suspend the job while the batch is half filled.
            let _running = state.begin_step().await;
            state.check_room(name, 0)?;
            let batch = self.start_children(name, on).await?;
            match batch.add_once(CHILDREN, jobs).await {
                Ok(_) => _ = self.outlast_outage(|| batch.close()).await?,
                // The batch was cancelled, and the signal will say so.
                Err(error) if error.code() == Some(ErrorCode::Conflict) => {}
                Err(error) => return Err(error),
            }
        }
        let ended = self.wait(state, name, None).await?;
        claim.keep();
        match decode(name, ended.value.as_ref())? {
            ChildrenOutcome::Result(results) => Ok(results),
            ChildrenOutcome::Error(why) => Err(Error::Step { name: name.to_owned(), source: why.into() }),
        }
    }

    async fn start_children(&self, name: &str, on: EdgeKind) -> Result<BatchHandle, Error> {
        let node = CHILDREN.to_owned();
        let lease = lease_of(&self.running().delivery);
        let spec = WorkflowSpec {
            parent: Some(ParentSpec { lease, step: name.to_owned(), node: node.clone(), on }),
            nodes: vec![NodeSpec {
                name: node.clone(),
                work: NodeWork::Batch { results: true },
                after: vec![],
            }],
            ..WorkflowSpec::default()
        };
        let request = Request::StartWorkflow(Box::new(spec));
        let started: WorkflowStarted = self.ask(request, "run_all").await?;
        Ok(BatchHandle::of_parent(self, NodeRef { workflow: started.id.to_string(), node }))
    }

    /// Returns the signal or the timeout of a wait, or suspends the job.
    async fn wait(&self, state: &RunState, name: &str, timeout_ms: Option<u64>) -> Result<Stored, Error> {
        if let Some(ended) = state.ended_wait(name)? {
            return Ok(ended);
        }
        state.check_room(name, 0)?;
        let _waiting = state.begin_wait().await;
        let stop = &self.running().stop;
        let lease = lease_of(&self.running().delivery);
        let request = Request::AwaitSignal { lease, name: name.to_owned(), timeout_ms };
        // The server ends the lease when it suspends the job, so the worker may learn of that before the
        // response arrives. A resent request then finds its lease stale.
        tokio::select! {
            biased;
            _ = stop.raised(Some(StopLevel::Now)) => {}
            answer = self.ask::<Box<StepView>>(request, "wait_for") => match answer {
                Ok(step) if step.state == StepState::Suspended => {}
                Ok(step) => return Ok(state.insert(name, Stored { state: step.state, value: step.value })),
                Err(error) if error.code() == Some(ErrorCode::StaleLease) => {}
                Err(error) => return Err(error),
            },
        }
        stop.raise(StopLevel::Suspended);
        tokio::time::sleep(DROP_WAIT).await;
        Err(Error::Suspended)
    }

    /// Returns the job to its queue if the worker is stopping, because the stop might interrupt another step.
    /// Steps that are running finish first.
    async fn yield_if_stopping(&self, state: &RunState) -> Result<(), Error> {
        let stop = &self.running().stop;
        if !stop.is_draining.load(Ordering::Acquire) || CURRENT_STEP.try_with(|_| ()).is_ok() {
            return Ok(());
        }
        let _alone = state.begin_wait().await;
        stop.is_between_steps.store(true, Ordering::Release);
        stop.raise(StopLevel::Now);
        tokio::time::sleep(DROP_WAIT).await;
        Err(Error::Suspended)
    }

    async fn store(&self, state: &RunState, name: &str, value: Payload) -> Result<(), Error> {
        self.check_lease()?;
        state.check_room(name, value.data.len())?;
        let lease = lease_of(&self.running().delivery);
        let request = Request::SaveStep { lease, name: name.to_owned(), value: value.clone() };
        if let Err(error) = self.ask::<u64>(request, "save").await {
            if error.code() == Some(ErrorCode::StaleLease) {
                self.running().stop.raise(StopLevel::LeaseLost);
            }
            return Err(error);
        }
        state.insert(name, Stored { state: StepState::Saved, value: Some(value) });
        Ok(())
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
        let load = async {
            if steps_in(self.headers()).is_none() {
                return Ok(Vec::new());
            }
            let client = self.own_client();
            let job = client.job(self.id()).in_queue(self.queue().as_str());
            self.outlast_outage(|| job.steps()).await
        };
        state.load_once(load).await?;
        Ok(state)
    }

    /// Returns a client for the namespace of this job.
    pub(crate) fn own_client(&self) -> Client {
        self.client().member(self.running().steps.member)
    }

    /// Returns the idempotency key for an addition to a batch. It is the same in every run in which the same
    /// step makes an addition with this `content` for the same time.
    pub(crate) fn addition_key(&self, content: String) -> JobId {
        let step = CURRENT_STEP.try_with(String::clone).unwrap_or_default();
        let addition = derived_id(&format!("{} {} {step:?} {content}", self.queue(), self.id()));
        derived_id(&format!("{addition} {}", self.running().steps.state().count_addition(addition)))
    }
}

/// A wait lets the running steps finish first, so it would wait for its own step for ever.
fn check_outside_step(name: &str) -> Result<(), Error> {
    let refusal = |step: &String| {
        Error::Invalid(format!("the wait {name:?} is inside the step {step:?}; wait between steps instead"))
    };
    CURRENT_STEP.try_with(refusal).map_or(Ok(()), Err)
}

fn encode<T: Serialize + ?Sized>(state: &RunState, name: &str, value: &T) -> Result<Payload, Error> {
    let json = json::to_vec(value)
        .map_err(|e| state.misuse(format!("the value of step {name:?} cannot be written as JSON: {e}")))?;
    Ok(Payload::json(json))
}

/// Encodes the value of a step's function. A value that no run could read is not saved.
fn encode_outcome<T>(state: &RunState, name: &str, value: &T) -> Result<Payload, Error>
where
    T: Serialize + DeserializeOwned,
{
    let encoded = encode(state, name, value)?;
    if let Some(error) = json::hidden_error(value, &encoded.data) {
        return Err(Error::Step { name: name.to_owned(), source: error.into() });
    }
    decode::<T>(name, Some(&encoded)).map_err(|error| state.misuse(error.to_string()))?;
    Ok(encoded)
}

fn decode<T: DeserializeOwned>(name: &str, value: Option<&Payload>) -> Result<T, Error> {
    serde_json::from_slice(value.map_or(&b"null"[..], |value| &value.data))
        .map_err(|source| Error::Value { what: format!("the value of step {name:?}"), source })
}

/// Boxes an error so that `on_error` can still find its type, which `anyhow`'s own conversion would hide.
fn boxed<E: Into<BoxError> + 'static>(error: E) -> BoxError {
    let mut error = Some(error);
    match (&mut error as &mut dyn Any).downcast_mut::<Option<anyhow::Error>>().and_then(Option::take) {
        Some(error) => error.reallocate_into_boxed_dyn_error_without_backtrace(),
        None => error.expect("the error was not taken").into(),
    }
}
