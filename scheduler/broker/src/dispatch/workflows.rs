//! Handles the requests about workflows. A caller that is limited to some queues sees a workflow only if it
//! may see all of the workflow's queues.

use std::ops::ControlFlow;
use std::time::Duration;

use windlass_core::access::{Caller, Grant, Operation};
use windlass_core::id::WorkflowId;
use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::requests::ops::{Done, SendSignal, SignalMode};
use windlass_core::requests::{
    ApiError, BatchAdded, BatchAddition, ErrorCode, NodeRef, NodeResults, NodeWork, SignalSent, WorkflowNode,
    WorkflowNodeState, WorkflowOptions, WorkflowPage, WorkflowQuery, WorkflowSpec, WorkflowStarted,
    WorkflowState, WorkflowView,
};
use windlass_core::step::StepCommand;
use windlass_core::store::Room;
use windlass_core::workflow::{Workflow, WorkflowStart, read};

use super::DispatcherParts;
use super::jobs::check_timeout;
use super::schedule_runs::forget_runs;
use crate::access::rights::check_queues;
use crate::queue::Wanted;
use crate::workflows::{Workflows, no_workflow};

/// The default number of workflows in a page.
const PAGE_DEFAULT: u32 = 50;
/// The maximum number of running nodes whose jobs are looked up for one response.
const EXPLAINED_MAX: usize = 200;

/// Returns the page size that a request asks for.
pub(super) fn page_size(limit: Option<u32>, default: u32) -> Result<usize, ApiError> {
    match limit.unwrap_or(default) {
        limit @ 1..=limits::PAGE_MAX => Ok(limit as usize),
        _ => Err(ApiError::new(
            ErrorCode::Invalid,
            format!("limit must be between 1 and {}", limits::PAGE_MAX),
        )),
    }
}

fn parse_cursor<T: std::str::FromStr>(cursor: Option<&str>) -> Result<Option<T>, ApiError> {
    let invalid =
        |_| ApiError::new(ErrorCode::Invalid, "the cursor is invalid; send `next` of the previous page");
    cursor.map(|cursor| cursor.parse().map_err(invalid)).transpose()
}

impl DispatcherParts {
    pub(super) fn workflows(&self) -> Workflows {
        Workflows::of(&self.router)
    }

    async fn find_workflow(&self, grant: &Grant, name: &str) -> Result<Workflow, ApiError> {
        let workflow = self.workflows().find(name).await?;
        if workflow.is_visible_to(grant) { Ok(workflow) } else { Err(no_workflow(name)) }
    }

    async fn find_node(&self, grant: &Grant, node: &NodeRef) -> Result<(Workflow, u16), ApiError> {
        let workflow = self.find_workflow(grant, &node.workflow).await?;
        let at = workflow.find_node(&node.node)?;
        Ok((workflow, at))
    }

    pub(super) async fn start_workflow(
        &self,
        caller: &Caller,
        spec: WorkflowSpec,
        options: WorkflowOptions,
    ) -> Result<WorkflowStarted, ApiError> {
        let queues = spec.nodes.iter().filter_map(|node| match &node.work {
            NodeWork::Job { queue, .. } => Some(queue),
            NodeWork::Batch { .. } => None,
        });
        check_queues(caller, Operation::StartWorkflow, queues)?;
        if let Some(parent) = &spec.parent {
            check_queues(caller, Operation::AwaitAny, [&parent.lease.queue])?;
        }
        let mut start = WorkflowStart::new(spec, options);
        start.scope.clone_from(&caller.grant.queues);
        let started = self.workflows().start(start).await?;
        if started.duplicate && caller.grant.is_limited() {
            // Names are unique across all queues, so the other workflow's existence cannot be hidden.
            let text = format!(
                "the workflow name {:?} is not available to this token; choose another",
                started.name
            );
            let found = self.find_workflow(&caller.grant, &started.id.to_string()).await;
            found.map_err(|_| ApiError::new(ErrorCode::Denied, text))?;
        }
        Ok(started)
    }

    pub(super) async fn list_workflows(
        &self,
        grant: &Grant,
        query: WorkflowQuery,
    ) -> Result<WorkflowPage, ApiError> {
        let page =
            (parse_cursor(query.cursor.as_deref())?.map(WorkflowId), page_size(query.limit, PAGE_DEFAULT)?);
        let (workflows, grant) = (self.workflows(), grant.clone());
        let listed = workflows.read(move |store| {
            let is_visible = |found: &Workflow| found.is_visible_to(&grant);
            match query.name {
                Some(name) => read::list_named(store, (&name, query.state), page, is_visible),
                None => read::list(store, query.state, page, is_visible),
            }
        });
        listed.await
    }

    pub(super) async fn get_workflow(&self, grant: &Grant, name: &str) -> Result<WorkflowView, ApiError> {
        let workflow = self.find_workflow(grant, name).await?;
        Ok(self.explained(grant, &workflow).await)
    }

    pub(super) async fn wait_workflow(
        &self,
        grant: &Grant,
        name: &str,
        timeout_ms: u64,
    ) -> Result<WorkflowView, ApiError> {
        let timeout = check_timeout(timeout_ms).map(|()| Duration::from_millis(timeout_ms))?;
        let id = self.find_workflow(grant, name).await?.id();
        let workflow = self.workflows().wait(id, timeout).await?;
        if !workflow.is_visible_to(grant) {
            return Err(no_workflow(name));
        }
        let view = self.explained(grant, &workflow).await;
        if view.state != WorkflowState::Running {
            return Ok(view);
        }
        let running = view.nodes.iter().find(|node| node.state == WorkflowNodeState::Running);
        let status = running.map(|node| format!("; {}: {}", node.name, node.reason)).unwrap_or_default();
        let text = format!("workflow {} has not ended within {timeout_ms} ms{status}", view.name);
        Err(ApiError::new(ErrorCode::Timeout, text))
    }

    pub(super) async fn cancel_workflow(&self, grant: &Grant, name: &str) -> Result<WorkflowView, ApiError> {
        let id = self.find_workflow(grant, name).await?.id();
        self.workflows().cancel(id).await
    }

    pub(super) async fn terminate_workflow(
        &self,
        grant: &Grant,
        name: &str,
    ) -> Result<WorkflowView, ApiError> {
        let id = self.find_workflow(grant, name).await?.id();
        self.workflows().terminate(id).await
    }

    pub(super) async fn signal_node(
        &self,
        grant: &Grant,
        node: &NodeRef,
        signal: &SendSignal,
        step: Box<StepCommand>,
    ) -> Result<SignalSent, ApiError> {
        if signal.mode != SignalMode::Single {
            let text =
                "a node takes only single signals; to replace or append one, send it to the node's job";
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let (workflow, at) = self.find_node(grant, node).await?;
        let mut view = workflow.view();
        if view.nodes[usize::from(at)].job.is_none() {
            if signal.turn.is_some() {
                return Err(ApiError::new(
                    ErrorCode::Conflict,
                    "the node has not begun, so it is in no turn of a loop",
                ));
            }
            match self
                .workflows()
                .signal(workflow.id(), at, signal.name.clone(), signal.value.clone())
                .await?
            {
                ControlFlow::Break(sent) => return Ok(sent),
                ControlFlow::Continue(newer) => view = newer,
            }
        }
        let node = &view.nodes[usize::from(at)];
        let refuse = |code, why: &str| {
            Err(ApiError::new(code, format!("node {} of workflow {} {why}", node.name, view.name)))
        };
        let Some(id) = node.job else {
            return match node.batch {
                Some(_) => refuse(ErrorCode::Conflict, "is a batch; send the signal to one of its jobs"),
                None => refuse(ErrorCode::Conflict, &format!("is {}, and will not run", node.state.name())),
            };
        };
        match self.signal_job(Wanted { id, queue: node.queues.first(), grant }, signal, step).await {
            Err(error) if error.code == ErrorCode::NotFound && node.state == WorkflowNodeState::Running => {
                refuse(ErrorCode::Busy, "has a job that is on its way to or from its queue; try again")
            }
            Err(error) if error.code == ErrorCode::NotFound => refuse(ErrorCode::Conflict, "has ended"),
            answer => answer,
        }
    }

    pub(super) async fn retry_workflow(&self, grant: &Grant, name: &str) -> Result<Done, ApiError> {
        let id = self.find_workflow(grant, name).await?.id();
        let workflows = self.workflows();
        let mut count = workflows.retry(id).await?;
        let descendants = workflows.read(move |store| read::dead_descendants(store, id)).await?;
        for child in descendants.iter().filter(|child| child.is_visible_to(grant)) {
            count += match workflows.retry(child.id()).await {
                Err(error) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Conflict) => 0,
                retried => retried?,
            };
        }
        Ok(Done { count })
    }

    pub(super) async fn delete_workflow(&self, grant: &Grant, name: &str) -> Result<Done, ApiError> {
        let workflow = self.find_workflow(grant, name).await?;
        let done = self.workflows().delete(&workflow).await?;
        forget_runs(self, |run| run.workflow.as_deref() == Some(workflow.name())).await.map(|()| done)
    }

    pub(super) async fn measure_workflow(&self, grant: &Grant, name: &str) -> Result<Done, ApiError> {
        let id = self.find_workflow(grant, name).await?.id();
        self.workflows().read(move |store| read::size(store, id)).await.map(|count| Done { count })
    }

    pub(super) async fn list_results(
        &self,
        grant: &Grant,
        node: &NodeRef,
        cursor: Option<String>,
        limit: Option<u32>,
    ) -> Result<NodeResults, ApiError> {
        let page = (parse_cursor(cursor.as_deref())?.unwrap_or(0), page_size(limit, limits::PAGE_MAX)?);
        let (workflow, at) = self.find_node(grant, node).await?;
        let results = self.workflows().read(move |store| read::results(store, (&workflow, at), page)).await?;
        results.ok_or_else(|| {
            let text = format!("batch {} keeps no results; start it with the option `results`", node.node);
            ApiError::new(ErrorCode::Conflict, text)
        })
    }

    pub(super) async fn add_to_batch(
        &self,
        caller: &Caller,
        addition: BatchAddition,
        offset: Option<u64>,
    ) -> Result<BatchAdded, ApiError> {
        check_queues(caller, Operation::AddToBatch, addition.jobs.iter().map(|(queue, _)| queue))?;
        let (workflow, at) = self.find_node(&caller.grant, &addition.to).await?;
        self.workflows().add(&workflow, at, addition, offset).await
    }

    pub(super) async fn close_batch(&self, grant: &Grant, node: &NodeRef) -> Result<Done, ApiError> {
        let (workflow, at) = self.find_node(grant, node).await?;
        self.workflows().close(workflow.id(), at).await
    }

    /// Returns the view of a workflow, with what the queues know about its running nodes.
    async fn explained(&self, grant: &Grant, workflow: &Workflow) -> WorkflowView {
        let mut view = workflow.view();
        let running = view.nodes.iter_mut().filter(|node| node.state == WorkflowNodeState::Running);
        let mut explanations = Vec::new();
        for node in running.take(EXPLAINED_MAX) {
            explanations.push(self.explain_node(grant, node));
        }
        futures_util::future::join_all(explanations).await;
        view
    }

    async fn explain_node(&self, grant: &Grant, node: &mut WorkflowNode) {
        if let Some(id) = node.job.filter(|_| node.reason.is_empty()) {
            node.reason = match self.get_job(Wanted { id, queue: node.queues.first(), grant }).await {
                Ok(job) if job.state == JobState::Running => "its job is running".to_owned(),
                Ok(job) => format!("its job is {}", job.status_line(self.clock.now().wall)),
                Err(_) => "its job is on its way to or from its queue".to_owned(),
            };
        } else if node.job.is_none() && node.batch.is_none() && !self.router.room().admits(Room::Low) {
            "it waits for free space".clone_into(&mut node.reason);
        } else if node.batch.is_some_and(|counts| counts.pending() > 0) {
            for queue in &node.queues {
                if let Some(why) = self.why_oldest_waits(queue).await {
                    node.reason = format!("{}; {why}", node.reason);
                    return;
                }
            }
        }
    }
}
