//! Runs other jobs as children of a job.

use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use windlass_protocol::requests::ops::StartWorkflow;
use windlass_protocol::requests::{
    ApiError, EdgeKind, ErrorCode, NodeRef, NodeSpec, NodeWork, ParentSpec, StepKind, WorkflowOptions,
    WorkflowSpec,
};
use windlass_protocol::workflow::digests_agree;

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
    /// others. They inherit none of its options. Their results must not exceed 4 MiB in total.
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
        check_outside_step(self, name)?;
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
        // The server names the children after the wait, and keeps them after the turn of a loop has ended.
        // Each turn therefore needs a different name.
        let (name, digest) = (&name_in_turn(&self.own_name(name)), digest_of(&jobs));
        let claim = state.claim(name, StepKind::Wait)?;
        if state.ended_wait(name).is_none() {
            self.check_not_cancelled(state, name)?;
            // Another wait must not suspend the job while the batch is half filled.
            let start = state.activity.run_step(name, false, async {
                state.let_earlier_outcomes_return().await;
                self.commit_branch(state, name).await?;
                state.check_room(name, 0)?;
                let batch = self.start_children(name, on, &digest).await?;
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

    async fn start_children(&self, name: &str, on: EdgeKind, digest: &str) -> Result<BatchHandle, Error> {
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
        let options = WorkflowOptions { digest: Some(digest.to_owned()), ..WorkflowOptions::default() };
        let started = self.call(StartWorkflow { spec: Box::new(spec), options: Box::new(options) }).await?;
        Ok(BatchHandle::of_parent(self, NodeRef { workflow: started.id.to_string(), node }))
    }
}
