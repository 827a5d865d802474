//! Requests about workflows: starting and listing them, and following one by its name.

use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::Instant;
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::requests::ops::Recipient;
use windlass_protocol::requests::{
    BatchCounts, ErrorCode, NodeRef, NodeResults, NodeWork, PayloadJson, SignalSent, WorkflowNode,
    WorkflowNodeState, WorkflowPage, WorkflowQuery, WorkflowStarted, WorkflowState, WorkflowView, ops,
};
use windlass_protocol::time::millis;

use super::job_handle::if_found;
use super::{BatchHandle, Client, LOOKUP_TIMEOUT, WAIT_SLACK};
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::{IntoJob, random_id};
use crate::spans::Span;
use crate::workflow::Workflow;

/// A handle to one workflow on the server, returned by [`Client::start`] and [`Client::workflow`].
///
/// Its requests fail with [`Error::Server`] if the server rejects them, for example because the workflow does
/// not exist or is no longer kept.
#[derive(Debug, Clone)]
pub struct WorkflowHandle<'a> {
    client: &'a Client,
    name: String,
    is_duplicate: bool,
    /// The job whose handler uses this handle.
    caller: Option<&'a JobCtx>,
}

impl Client {
    /// Starts a workflow, completely or not at all, and returns once the server has stored it durably. The
    /// [hooks](Client::before_enqueue) run for each of its jobs.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use windlass_worker::{Client, Error, Job, Workflow};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let chain = Workflow::new().then(Job::new("resize", "cat.jpg")).then(Job::of_kind("upload"));
    /// let url: String = client.start(chain).await?.result("upload", Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Client::enqueue`]. The server refuses cycles, unknown nodes and more than
    /// 1,000 nodes with [`Error::Server`].
    pub async fn start(&self, workflow: Workflow) -> Result<WorkflowHandle<'_>, Error> {
        let (mut spec, options) = workflow.into_spec_with(&self.hooks)?;
        // The name lets the server recognise a resent request.
        let is_named = spec.name.is_some();
        spec.name.get_or_insert_with(|| random_id().to_string());
        let mut spans = Vec::new();
        for node in &mut spec.nodes {
            if let NodeWork::Job { queue, job, .. } = &mut node.work {
                spans.push(Span::enqueue(queue.as_str(), job));
            }
        }
        let start = ops::StartWorkflow { spec: Box::new(spec), options: Box::new(options) };
        let started = self.call_with_retries(start).await;
        spans.into_iter().for_each(|span| span.end(started.as_ref().err()));
        let WorkflowStarted { name, duplicate, .. } = started?;
        Ok(WorkflowHandle { is_duplicate: duplicate && is_named, ..self.workflow(name) })
    }

    /// Returns a handle for requests about the workflow with this name or id.
    pub fn workflow(&self, name: impl Into<String>) -> WorkflowHandle<'_> {
        WorkflowHandle { client: self, name: name.into(), is_duplicate: false, caller: None }
    }

    /// Lists one page of workflows, newest first.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the cursor or the limit is invalid.
    pub async fn list_workflows(&self, query: WorkflowQuery) -> Result<WorkflowPage, Error> {
        self.call(query).await
    }
}

impl JobCtx {
    /// Like [`Client::workflow`], but jobs that are added to a batch through this handle are not added again
    /// when this job runs again. See [`JobCtx::batch`].
    pub fn workflow(&self, name: impl Into<String>) -> WorkflowHandle<'_> {
        WorkflowHandle { caller: Some(self), ..self.client().workflow(name) }
    }
}

impl WorkflowHandle<'_> {
    /// Returns the workflow's name, or the id with which this handle was created.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns `true` if [`Client::start`] found a workflow with this name, and so started nothing.
    pub fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }

    /// Returns a handle to one of the workflow's batches.
    pub fn batch(&self, node: &str) -> BatchHandle {
        BatchHandle::new(self.client.clone(), self.node(node), self.caller.cloned())
    }

    /// Adds jobs to a batch like [`BatchHandle::add`], closes it, and returns the number of its jobs.
    ///
    /// # Errors
    /// See [`BatchHandle::add`]. After an error the batch stays open.
    pub fn fill<I>(&self, node: &str, jobs: I) -> impl Future<Output = Result<u64, Error>> + Send
    where
        I: IntoIterator<IntoIter: Send, Item: IntoJob>,
    {
        let (batch, jobs) = (self.batch(node), jobs.into_iter());
        async move {
            batch.add(jobs).await?;
            batch.close().await
        }
    }

    /// Returns the workflow with all its nodes, or `None` if it does not exist or is no longer kept.
    ///
    /// # Errors
    /// Returns an [`Error`] if the server is unreachable or rejects the request.
    pub async fn status(&self) -> Result<Option<WorkflowView>, Error> {
        if_found(self.client.call(ops::GetWorkflow { workflow: self.name.clone() }).await)
    }

    /// Cancels the workflow for good. Its jobs are cancelled in the background, and then only its failure
    /// node starts.
    ///
    /// # Errors
    /// Returns [`Error::Server`] with the code `conflict` if the workflow has succeeded.
    pub async fn cancel(&self) -> Result<WorkflowView, Error> {
        self.client.call(ops::CancelWorkflow { workflow: self.name.clone() }).await
    }

    /// Like [`cancel`](WorkflowHandle::cancel), but neither the failure node nor the compensation of a job
    /// runs.
    ///
    /// # Errors
    /// The same.
    pub async fn terminate(&self) -> Result<WorkflowView, Error> {
        self.client.call(ops::TerminateWorkflow { workflow: self.name.clone() }).await
    }

    /// Sends a [signal](crate::JobHandle::signal) to the job of a node. While the node is held, its signals
    /// may have about 8 KiB together.
    ///
    /// # Errors
    /// Returns [`Error::Server`] with the code `conflict` if the node is a batch or cannot run.
    pub async fn signal<T: Serialize + ?Sized>(
        &self,
        node: &str,
        name: impl crate::SignalName<T>,
        value: &T,
    ) -> Result<SignalSent, Error> {
        let (to, options) = (Recipient::Node(self.node(node)), super::SignalOptions::default());
        self.client.send_signal(to, ops::SignalMode::Single, name.as_name(), value, options).await
    }

    /// Retries the workflow's dead jobs, and returns their number.
    ///
    /// # Errors
    /// Returns [`Error::Server`] with the code `conflict` if the workflow was cancelled.
    pub async fn retry(&self) -> Result<u64, Error> {
        Ok(self.client.call(ops::RetryWorkflow { workflow: self.name.clone() }).await?.count)
    }

    /// Deletes the workflow and its results before its retention ends. Its name can then be used again.
    ///
    /// # Errors
    /// Returns [`Error::Server`] with the code `conflict` if the workflow is running or dead, or if its
    /// parent can still run.
    pub async fn delete(&self) -> Result<(), Error> {
        self.client.call(ops::DeleteWorkflow { workflow: self.name.clone() }).await.map(drop)
    }

    /// Waits until the workflow has succeeded, is dead or was cancelled, and returns it.
    ///
    /// # Errors
    /// - [`Error::WorkflowRunning`], which names a running node, if it still runs after `timeout`.
    /// - [`Error::Timeout`] if the server does not respond in time.
    pub async fn wait(&self, timeout: Duration) -> Result<WorkflowView, Error> {
        let began = Instant::now();
        loop {
            let timeout_ms = millis(timeout.saturating_sub(began.elapsed())).clamp(1, limits::WAIT_MS_MAX);
            let limit = Duration::from_millis(timeout_ms).saturating_add(WAIT_SLACK);
            let asked = self.client.call(ops::WaitWorkflow { workflow: self.name.clone(), timeout_ms });
            match tokio::time::timeout(limit, asked).await {
                Ok(Ok(workflow)) => return Ok(workflow),
                Ok(Err(e)) if e.code() != Some(ErrorCode::Timeout) => return Err(e),
                Ok(Err(_)) | Err(_) if began.elapsed() < timeout => {}
                Ok(Err(_)) | Err(_) => break,
            }
        }
        match tokio::time::timeout(LOOKUP_TIMEOUT, self.status()).await {
            Ok(Ok(Some(workflow))) if workflow.state != WorkflowState::Running => Ok(workflow),
            Ok(Ok(Some(workflow))) => {
                let node = first_in(&workflow, WorkflowNodeState::Running);
                let status = node.map_or_else(|| "its next node is about to start".to_owned(), describe);
                Err(Error::WorkflowRunning { workflow: Box::new(workflow), timeout, status })
            }
            _ => Err(Error::Timeout(timeout)),
        }
    }

    /// Waits until the workflow stops running, and returns the result of a node.
    ///
    /// # Errors
    /// - [`Error::WorkflowFailed`] if the node has not succeeded. It names the node that is the cause.
    /// - [`Error::Invalid`] if the workflow has no such node.
    /// - [`Error::ResultLost`] if the job's result was too large to be stored.
    /// - [`Error::Value`] if the result cannot be deserialised as `R`.
    /// - The errors of [`wait`](WorkflowHandle::wait).
    pub async fn result<R: DeserializeOwned>(&self, node: &str, timeout: Duration) -> Result<R, Error> {
        let workflow = self.wait(timeout).await?;
        let Some(found) = workflow.nodes.iter().find(|found| found.name == node) else {
            return Err(Error::Invalid(format!("workflow {} has no node {node:?}", workflow.name)));
        };
        if found.state != WorkflowNodeState::Succeeded {
            let cause = cause_of(&workflow, found);
            let (node, status) = (cause.name.clone(), describe(cause));
            return Err(Error::WorkflowFailed { workflow: Box::new(workflow), node, status });
        }
        let json = match (self.payloads(node).try_collect::<Vec<_>>().await, found.batch) {
            (Ok(results), None) => {
                let result = results.first().and_then(Option::as_ref);
                if let Some((id, note)) = found.job.zip(result.and_then(Payload::as_note)) {
                    return Err(Error::ResultLost { id, reason: note.to_owned() });
                }
                serde_json::to_vec(&result.map(PayloadJson))
            }
            (Ok(results), Some(_)) => serde_json::to_vec(
                &results.iter().map(|result| result.as_ref().map(PayloadJson)).collect::<Vec<_>>(),
            ),
            // The batch keeps no results.
            (Err(e), Some(counts)) if e.code() == Some(ErrorCode::Conflict) => {
                let BatchCounts { total, succeeded, dead, cancelled, .. } = counts;
                let counts =
                    json!({"total": total, "succeeded": succeeded, "dead": dead, "cancelled": cancelled});
                serde_json::to_vec(&counts)
            }
            (Err(e), _) => return Err(e),
        };
        decode(node, json)
    }

    /// Returns the results that a batch has so far, in the order of adding, and reads them page by page. An
    /// item is `None` if its job has not succeeded or has no result.
    ///
    /// The stream yields [`Error::Server`] with the code `conflict` if the batch keeps no results, and
    /// [`Error::Value`] for a result that cannot be deserialised as `R`.
    pub fn results<R: DeserializeOwned>(
        &self,
        node: &str,
    ) -> impl Stream<Item = Result<Option<R>, Error>> + Send + Unpin {
        self.payloads(node)
            .map(move |result| decode(node, serde_json::to_vec(&result?.as_ref().map(PayloadJson))))
    }

    fn payloads(&self, node: &str) -> stream::BoxStream<'_, Result<Option<Payload>, Error>> {
        let first = ops::ListResults { node: self.node(node), cursor: None, limit: None };
        let pages = stream::try_unfold(Some(first), move |list| async move {
            let Some(list) = list else { return Ok::<_, Error>(None) };
            let NodeResults { results, next } = self.client.call(list.clone()).await?;
            let next = next.map(|next| ops::ListResults { cursor: Some(next), ..list });
            Ok(Some((stream::iter(results).map(Ok::<_, Error>), next)))
        });
        pages.try_flatten().boxed()
    }

    fn node(&self, node: &str) -> NodeRef {
        NodeRef { workflow: self.name.clone(), node: node.to_owned() }
    }
}

fn decode<R: DeserializeOwned>(node: &str, json: serde_json::Result<Vec<u8>>) -> Result<R, Error> {
    json.and_then(|json| crate::json::from_slice(&json))
        .map_err(|source| Error::Value { what: format!("the result of node {node:?}"), source })
}

fn first_in(workflow: &WorkflowView, state: WorkflowNodeState) -> Option<&WorkflowNode> {
    workflow.nodes.iter().find(|node| node.state == state)
}

/// Follows the edges back from a node that never started, to the dead or cancelled node that stopped it.
fn cause_of<'w>(workflow: &'w WorkflowView, mut node: &'w WorkflowNode) -> &'w WorkflowNode {
    use WorkflowNodeState::{Cancelled, Dead, Held};
    // A path without a cycle has at most this many edges.
    for _ in 0..workflow.nodes.len() {
        let causes: &[WorkflowNodeState] = match node.state {
            Held => &[Dead, Held],
            Cancelled if node.started_at.is_none() => &[Cancelled],
            _ => &[],
        };
        let is_cause = |earlier: &&WorkflowNode| {
            causes.contains(&earlier.state) && node.after.iter().any(|edge| edge.node == earlier.name)
        };
        let Some(earlier) = workflow.nodes.iter().find(is_cause) else { break };
        node = earlier;
    }
    node
}

fn describe(node: &WorkflowNode) -> String {
    let colon = if node.reason.is_empty() { "" } else { ": " };
    format!("node {:?} is {}{colon}{}", node.name, node.state.name(), node.reason)
}
