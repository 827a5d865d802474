//! Runs other jobs as children of a job.

use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use windlass_protocol::id::JobId;
use windlass_protocol::requests::ops::StartWorkflow;
use windlass_protocol::requests::{
    ApiError, ChildrenFailed, EdgeKind, ErrorCode, FailureCause, NodeRef, NodeSpec, NodeWork, ParentSpec,
    StepKind, WorkflowOptions, WorkflowSpec,
};
use windlass_protocol::time::millis;
use windlass_protocol::workflow::digests_agree;

use super::abandoned::AwaitedChildren;
use super::decode;
use super::digest::digest_of;
use super::loops::name_in_turn;
use super::waits::{check_outside_step, within};
use crate::client::BatchHandle;
use crate::context::{JobCtx, lease_of};
use crate::error::Error;
use crate::job::IntoJob;

/// The name of the batch in the workflow that [`JobCtx::run_all`] starts.
const CHILDREN: &str = "jobs";

/// The options of [`JobCtx::run_all_with`]. By default it waits like [`JobCtx::run_all`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use]
pub struct RunAllOptions {
    on: EdgeKind,
    timeout: Option<Duration>,
}

impl RunAllOptions {
    /// Fails if the jobs have not ended within this time from their start.
    pub fn timeout(self, timeout: Duration) -> RunAllOptions {
        RunAllOptions { timeout: Some(timeout).filter(|timeout| *timeout < Duration::MAX), ..self }
    }

    /// Fails as soon as one job is dead or cancelled.
    pub fn first_failure(self) -> RunAllOptions {
        RunAllOptions { on: EdgeKind::FirstFailure, ..self }
    }

    /// Waits only until all jobs have ended, like [`JobCtx::run_all_to_end`]. The type of the results must
    /// then be an `Option`.
    pub fn to_end(self) -> RunAllOptions {
        RunAllOptions { on: EdgeKind::End, ..self }
    }
}

/// Says why the children of [`JobCtx::run_all`] have no results. All of them have stopped.
/// [`Error::child_failed`] returns it. If the handler passes the error on, its job is dead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct ChildFailed {
    /// The cause.
    pub cause: FailureCause,
    /// The child at fault, if it has ended the others as the first failure.
    pub job_id: Option<JobId>,
    /// The error of a dead child, or else a description of the cause.
    pub error: String,
}

impl std::fmt::Display for ChildFailed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(id) = self.job_id {
            write!(f, "the child {id} is {}: ", self.cause.name())?;
        }
        write!(f, "{}; to run all children again, reset the wait and retry the job", self.error)
    }
}

/// The value of the signal with which the server ends a [`JobCtx::run_all`].
#[derive(Deserialize)]
struct ChildrenOutcome<R> {
    result: Option<Vec<R>>,
    error: Option<String>,
}

/// The member of [`ChildrenOutcome`]'s JSON that identifies the started jobs. Batches that older versions
/// have started have no digest.
#[derive(Deserialize)]
struct StartedChildren {
    digest: Option<String>,
}

impl JobCtx {
    /// Runs jobs as a batch, suspends this job until all have succeeded, and returns their results in order.
    /// Every run of the handler must pass the same jobs in the same order; they are started only once.
    ///
    /// A dead job keeps this one waiting until it is retried or deleted. Cancelling this job cancels the
    /// others, and so does dropping this future while the handler goes on. They inherit its subject and its
    /// group, unless their queue orders that group or has `group_by`. Their results must not exceed 4 MiB in
    /// total.
    ///
    /// # Errors
    /// Returns [`Error::Step`] if one of the jobs was cancelled or deleted, the results are too large or
    /// the jobs differ from those of an earlier run, [`Error::Invalid`] if a job is invalid, and the other
    /// errors of [`wait_for`](JobCtx::wait_for) and [`BatchHandle::add`].
    pub fn run_all<R, I>(&self, name: &str, jobs: I) -> impl Future<Output = Result<Vec<R>, Error>> + Send
    where
        R: DeserializeOwned,
        I: IntoIterator<IntoIter: Send, Item: IntoJob>,
    {
        self.run_all_with(name, jobs, RunAllOptions::default())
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
        self.run_all_with(name, jobs, RunAllOptions::default().to_end())
    }

    /// Like [`run_all`](JobCtx::run_all), with a timeout or until the first failure. Both cancel the
    /// remaining jobs, including dead ones, and fail when these have stopped.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use windlass_worker::{Error, Job, JobCtx, RunAllOptions};
    /// async fn book(job: JobCtx, pages: Vec<Job>) -> Result<Vec<String>, Error> {
    ///     let options = RunAllOptions::default().timeout(Duration::from_secs(600)).first_failure();
    ///     match job.run_all_with("pages", pages, options).await {
    ///         Err(error) if error.child_failed().is_some() => Ok(Vec::new()),
    ///         texts => texts,
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// See [`run_all`](JobCtx::run_all) and [`ChildFailed`].
    pub fn run_all_with<R, I>(
        &self,
        name: &str,
        jobs: I,
        options: RunAllOptions,
    ) -> impl Future<Output = Result<Vec<R>, Error>> + Send
    where
        R: DeserializeOwned,
        I: IntoIterator<IntoIter: Send, Item: IntoJob>,
    {
        let jobs = jobs.into_iter();
        async move {
            check_outside_step(self, name)?;
            // The server names the children after the wait, and keeps them after the turn of a loop has
            // ended. Each turn therefore needs a different name.
            let name = name_in_turn(&self.own_name(name));
            let awaited = AwaitedChildren::new(self, &name);
            let results = self.run_children(&name, options, jobs).await;
            awaited.end();
            results
        }
    }

    async fn run_children<R: DeserializeOwned>(
        &self,
        name: &str,
        options: RunAllOptions,
        jobs: impl Iterator<Item: IntoJob> + Send,
    ) -> Result<Vec<R>, Error> {
        let state = self.run_state().await?;
        // Every attempt would pass the same invalid job.
        let refused = |error: Error| match error {
            Error::Invalid(_)
            | Error::Encode(_)
            | Error::Server(ApiError { code: ErrorCode::Invalid | ErrorCode::TooLarge, .. }) => {
                state.misuse(format!("the jobs of {name:?} cannot be started: {error}"))
            }
            error => error,
        };
        let jobs = jobs.map(IntoJob::into_job).collect::<Result<Vec<_>, _>>().map_err(refused)?;
        let digest = digest_of(&jobs);
        let claim = state.claim(name, StepKind::Wait)?;
        if state.ended_wait(name).is_none() {
            self.check_not_cancelled(state, name)?;
            // Another wait must not suspend the job while the batch is half filled.
            let start = state.activity.run_step(name, false, async {
                state.let_earlier_outcomes_return().await;
                self.commit_branch(state, name).await?;
                state.check_room(name, 0)?;
                let batch = self.start_children(name, options, &digest).await.map_err(refused)?;
                match batch.add_once(CHILDREN, jobs).await {
                    Ok(_) => self.outlast_outage(|| batch.close()).await.map(drop),
                    // The batch was cancelled. The wait below gets a signal that reports this.
                    Err(error) if error.code() == Some(ErrorCode::Conflict) => Ok(()),
                    Err(error) => Err(refused(error)),
                }
            });
            self.contend(state, (name, StepKind::Wait), Box::pin(start)).await?;
        }
        let ended = self.wait(state, within(name, Duration::MAX)).await?;
        claim.keep();
        if let Some(ChildrenFailed { cause, job, error }) = ended.read() {
            let source = Box::new(ChildFailed { cause, job_id: job, error });
            // Every attempt would read the same outcome.
            state.misuse(source.to_string());
            return Err(Error::Step { name: name.to_owned(), source });
        }
        let failed = |why: String| Error::Step { name: name.to_owned(), source: why.into() };
        if decode::<StartedChildren>(name, ended.value.as_ref())?
            .digest
            .is_some_and(|first| !digests_agree(&first, &digest))
        {
            return Err(failed(
                "an earlier run has started other jobs, or a deployment has changed their values; pass the same \
                 jobs in the same order in every run, for example by computing them in a step"
                    .to_owned(),
            ));
        }
        let ChildrenOutcome { result, error } = decode(name, ended.value.as_ref())?;
        result.ok_or_else(|| failed(error.unwrap_or_else(|| "its signal has no results".to_owned())))
    }

    async fn start_children(
        &self,
        name: &str,
        RunAllOptions { on, timeout }: RunAllOptions,
        digest: &str,
    ) -> Result<BatchHandle, Error> {
        self.flush_output().await;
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
        // A timeout that is computed from a deadline may have passed already.
        let deadline_ms = timeout.map(|timeout| millis(timeout).max(1));
        let options = WorkflowOptions { digest: Some(digest.to_owned()), deadline_ms, on_failure: None };
        let started = self.call(StartWorkflow { spec: Box::new(spec), options: Box::new(options) }).await?;
        Ok(BatchHandle::of_parent(self, NodeRef { workflow: started.id.to_string(), node }))
    }
}
