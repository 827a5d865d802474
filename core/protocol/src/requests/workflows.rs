//! Defines the requests about workflows. A workflow is a fixed graph whose nodes are jobs or batches of jobs.

mod spec;
mod view;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

pub use spec::{
    ChildrenFailed, Edge, EdgeKind, FailureCause, NodeSpec, NodeWork, ParentSpec, WorkflowOptions,
    WorkflowSpec,
};
pub use view::{
    BatchAdded, BatchCounts, NodeResults, WorkflowCounts, WorkflowNode, WorkflowNodeState, WorkflowPage,
    WorkflowParent, WorkflowStarted, WorkflowState, WorkflowSummary, WorkflowView,
};

use crate::id::QueueName;
use crate::job::JobSpec;

/// Selects a page of workflows, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WorkflowQuery {
    /// Selects only workflows whose names begin with this text, and orders them by their names.
    pub name: Option<String>,
    /// Selects only workflows in this state.
    pub state: Option<WorkflowState>,
    /// The value of [`WorkflowPage::next`] from the previous page.
    pub cursor: Option<String>,
    /// The page size, from 1 to [`crate::limits::PAGE_MAX`]. Defaults to 50.
    pub limit: Option<u32>,
}

/// Identifies a node of a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct NodeRef {
    /// The workflow's name or id.
    pub workflow: String,
    /// The node's name, or its position in the workflow, starting at 0.
    pub node: String,
}

/// Jobs to add to a batch, all or none.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BatchAddition {
    /// The batch.
    pub to: NodeRef,
    /// 1 to [`crate::limits::BATCH_JOBS_MAX`] jobs with their queues. They must have no id and no unique key.
    pub jobs: Vec<(QueueName, JobSpec)>,
    /// An idempotency key. If the batch has seen it before, nothing is added.
    pub key: Option<String>,
}
