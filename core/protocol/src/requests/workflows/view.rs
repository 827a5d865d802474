//! Defines the responses about workflows.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize, Serializer};

use super::Edge;
use crate::id::{JobId, QueueName, WorkflowId};
use crate::job::Payload;
use crate::names::named_enum;
use crate::requests::PayloadJson;
use crate::time::Timestamp;

named_enum! {
    /// The state of a workflow.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Deserialize)]
    pub enum WorkflowState {
        /// At least one node is running.
        Running = "running",
        /// All nodes have succeeded or were skipped.
        Succeeded = "succeeded",
        /// No node is running, and at least one is dead. The workflow is kept until it is retried or
        /// cancelled.
        Dead = "dead",
        /// The workflow or one of its nodes was cancelled, or its failure node has ended.
        Cancelled = "cancelled",
    }
}

named_enum! {
    /// The state of a node of a workflow.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Deserialize)]
    pub enum WorkflowNodeState {
        /// The node waits for other nodes. Its job is in no queue yet.
        Held = "held",
        /// The node's job has not ended, or its batch is open or has jobs that have not ended.
        Running = "running",
        /// All jobs of the node have succeeded.
        Succeeded = "succeeded",
        /// A job of the node is dead, or the node's input could not be built.
        Dead = "dead",
        /// The node or one of its jobs was cancelled.
        Cancelled = "cancelled",
        /// The node was not needed.
        Skipped = "skipped",
    }
}

/// The result of starting a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkflowStarted {
    /// The workflow's id.
    pub id: WorkflowId,
    /// The workflow's name.
    pub name: String,
    /// Whether a workflow with this name already existed, so that nothing was started.
    pub duplicate: bool,
}

/// A workflow with its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Workflow))]
pub struct WorkflowView {
    /// The id, which every request accepts in place of the name.
    pub id: WorkflowId,
    /// The name.
    pub name: String,
    /// The state.
    pub state: WorkflowState,
    /// When the workflow was started.
    pub started_at: Timestamp,
    /// When it stopped running, or null while it runs.
    pub ended_at: Option<Timestamp>,
    /// How long it is kept after it has succeeded or was cancelled.
    pub retention_ms: u64,
    /// The job that waits for the workflow, or null.
    pub parent: Option<WorkflowParent>,
    /// The nodes, in the order in which they were given.
    pub nodes: Vec<WorkflowNode>,
}

/// The job that waits for a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkflowParent {
    /// The job's queue.
    pub queue: QueueName,
    /// The job's id.
    pub job: JobId,
    /// The name of the signal that the job waits for.
    pub step: String,
}

/// A node of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkflowNode {
    /// The name.
    pub name: String,
    /// The state.
    pub state: WorkflowNodeState,
    /// Why the node is in its state, such as the nodes that it waits for or its job's error. May be empty.
    pub reason: String,
    /// The nodes that it depends on.
    pub after: Vec<Edge>,
    /// The queue of the node's job, or the queues to which jobs of the batch were added.
    pub queues: Vec<QueueName>,
    /// The kind of the node's job. Null for a batch.
    pub kind: Option<String>,
    /// The id of the node's job. Null for a batch, and until the job is enqueued.
    pub job: Option<JobId>,
    /// The counts of a batch. Null for a job.
    pub batch: Option<BatchCounts>,
    /// When the job was enqueued or the batch was opened.
    pub started_at: Option<Timestamp>,
    /// When the node ended, or null while it is held or running.
    pub ended_at: Option<Timestamp>,
}

/// The progress of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BatchCounts {
    /// The number of jobs that were added.
    pub total: u64,
    /// The number of jobs that have succeeded.
    pub succeeded: u64,
    /// The number of jobs that are dead.
    pub dead: u64,
    /// The number of jobs that were cancelled or deleted.
    pub cancelled: u64,
    /// Whether the batch has not been closed yet.
    // The counts that a later node gets as its payload lack this field.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub open: bool,
    /// When jobs were last added, or null if there are none.
    pub added_at: Option<Timestamp>,
}

impl BatchCounts {
    /// Returns the number of jobs that have not ended.
    pub fn pending(&self) -> u64 {
        self.total.saturating_sub(self.succeeded).saturating_sub(self.dead).saturating_sub(self.cancelled)
    }
}

/// A workflow in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkflowSummary {
    /// The id.
    pub id: WorkflowId,
    /// The name.
    pub name: String,
    /// The state.
    pub state: WorkflowState,
    /// The name of the first dead node and its error, or why the workflow has failed. May be empty.
    pub reason: String,
    /// When the workflow was started.
    pub started_at: Timestamp,
    /// When it stopped running, or null while it runs.
    pub ended_at: Option<Timestamp>,
    /// The number of nodes in each state that occurs.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u64>))]
    pub nodes: BTreeMap<WorkflowNodeState, u64>,
}

/// One page of workflows, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkflowPage {
    /// The workflows. A page may be short or empty although more pages follow.
    pub workflows: Vec<WorkflowSummary>,
    /// The cursor for the next page, or null if this is the last page.
    pub next: Option<String>,
}

/// The numbers of the workflows that a namespace keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkflowCounts {
    /// The number of running workflows.
    pub running: u64,
    /// The number of workflows that have succeeded.
    pub succeeded: u64,
    /// The number of dead workflows.
    pub dead: u64,
    /// The number of cancelled workflows.
    pub cancelled: u64,
    /// The number of workflows that need an operator: they are dead, have an open batch that has got no job
    /// for an hour, or have been waiting for their jobs to be cancelled for five minutes.
    pub stalled: u64,
}

impl WorkflowCounts {
    /// Returns the number of workflows in a state.
    pub fn of(mut self, state: WorkflowState) -> u64 {
        *self.count_mut(state)
    }

    /// Returns the counter of a state.
    pub fn count_mut(&mut self, state: WorkflowState) -> &mut u64 {
        match state {
            WorkflowState::Running => &mut self.running,
            WorkflowState::Succeeded => &mut self.succeeded,
            WorkflowState::Dead => &mut self.dead,
            WorkflowState::Cancelled => &mut self.cancelled,
        }
    }
}

/// The result of adding jobs to a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BatchAdded {
    /// The number of jobs in the batch after the request.
    pub total: u64,
    /// Whether the idempotency key was already known, so that nothing was added.
    pub duplicate: bool,
}

/// One page of the results of a node. A job has one result. A batch has one for each job, in the order of
/// adding, if it keeps results.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeResults {
    /// The results. An entry is null if its job has not succeeded or has no result. A result that is not JSON
    /// is returned as `{"content_type", "base64"}`.
    #[serde(serialize_with = "results_json")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<serde_json::Value>))]
    pub results: Vec<Option<Payload>>,
    /// The cursor for the next page, or null if this is the last page.
    pub next: Option<String>,
}

fn results_json<S: Serializer>(results: &[Option<Payload>], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(results.iter().map(|result| result.as_ref().map(PayloadJson)))
}

impl WorkflowNode {
    /// Whether the node has died, and was then cancelled so that the failure node could run. The reason of
    /// every cancelled node then begins with its name, by which the libraries find it too.
    pub fn has_failed_workflow(&self) -> bool {
        let error = self.reason.strip_prefix(&self.name).and_then(|rest| rest.strip_prefix(": "));
        self.state == WorkflowNodeState::Cancelled
            && error.is_some_and(|error| !error.ends_with("cancelled or deleted"))
    }
}
