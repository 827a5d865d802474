//! Defines a workflow as a client submits it.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::id::{JobId, QueueName};
use crate::job::JobSpec;
use crate::names::named_enum;
use crate::requests::leases::LeaseRef;

/// A workflow to start.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct WorkflowSpec {
    /// The name, of up to 160 letters, digits and `_ - . : @`. While a workflow with this name is kept,
    /// starting another one does nothing. Defaults to the workflow's id.
    pub name: Option<String>,
    /// 1 to [`crate::limits::WORKFLOW_NODES_MAX`] nodes.
    pub nodes: Vec<NodeSpec>,
    /// How long the workflow and its results are kept after it has succeeded or was cancelled, in
    /// milliseconds. Defaults to [`crate::limits::WORKFLOW_RETENTION_MS_DEFAULT`].
    pub retention_ms: Option<u64>,
    /// The running job that waits for this workflow. The server then chooses the name.
    pub parent: Option<ParentSpec>,
}

/// The further options of a workflow to start.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct WorkflowOptions {
    /// The node that starts if the workflow fails, is cancelled or passes its deadline. It must be a job
    /// without edges.
    pub on_failure: Option<String>,
    /// The time from the start after which the workflow fails, in milliseconds. Defaults to none.
    pub deadline_ms: Option<u64>,
    /// A hash of the jobs that the parent is going to add, of up to 2 KiB. A repeated start with another
    /// digest is refused, and the parent's signal has it in the member `digest`.
    pub digest: Option<String>,
}

/// A node of a workflow to start.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeSpec {
    /// The name: up to [`crate::limits::WORKFLOW_NODE_NAME_BYTES_MAX`] bytes without `/` and control
    /// characters, and not only digits.
    pub name: String,
    /// What the node runs.
    pub work: NodeWork,
    /// The nodes that it waits for. A batch has none.
    pub after: Vec<Edge>,
}

/// What a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum NodeWork {
    /// One job.
    Job {
        /// The job's queue.
        queue: QueueName,
        /// The job, without an id and a unique key. A delay and a relative expiry count from the start of the
        /// node.
        job: JobSpec,
        /// Whether the job has a payload of its own. If not, it gets the result of the node before it, or an
        /// object with the results of several nodes.
        has_payload: bool,
    },
    /// Any number of jobs, which are added after the start.
    Batch {
        /// Whether the batch's result is the list of its jobs' results instead of its counts.
        results: bool,
    },
}

named_enum! {
    /// The outcome of the earlier node that lets a node start.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Deserialize)]
    pub enum EdgeKind {
        /// The earlier node has succeeded.
        #[default]
        Success = "success",
        /// The earlier node has ended in any way.
        End = "end",
        /// The earlier node's job is dead, or one job of its batch.
        Death = "death",
        /// Only for a parent: like `success`, but the first dead or cancelled job ends the workflow.
        FirstFailure = "first_failure",
    }
}

/// A dependency of a node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Edge {
    /// The name of the earlier node.
    pub node: String,
    /// The outcome that lets the node start. Defaults to `success`.
    #[serde(default)]
    pub on: EdgeKind,
    /// The field of the payload that receives the earlier node's result.
    #[serde(default, rename = "as")]
    pub field: Option<String>,
}

/// The running job that starts a workflow and waits for one of its nodes.
///
/// When the node lets it go on, the job gets the signal `step` with the value `{"result": …}`. If there will
/// be no result, the value is `{"error": "…"}`, with a [`cause`](ChildrenFailed) if jobs have failed. The
/// workflow is cancelled when the job ends, unless the job
/// is dead.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ParentSpec {
    /// The job's lease.
    pub lease: LeaseRef,
    /// The name of the signal. Starting a workflow for the same job and name again does nothing.
    pub step: String,
    /// The node that the job waits for.
    pub node: String,
    /// [`EdgeKind::Success`], [`EdgeKind::FirstFailure`] or [`EdgeKind::End`].
    pub on: EdgeKind,
}

named_enum! {
    /// Why a workflow, or the children of a job, have failed.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Deserialize)]
    pub enum FailureCause {
        /// A job is dead.
        Dead = "dead",
        /// A job or the whole workflow was cancelled, or a job was deleted.
        Cancelled = "cancelled",
        /// The deadline has passed.
        Deadline = "deadline",
    }
}

/// The value of a parent's signal if its children have failed. All of them have stopped by then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildrenFailed {
    /// The cause.
    pub cause: FailureCause,
    /// The child at fault, if the failure began with one.
    pub job: Option<JobId>,
    /// The error of a dead child, or else a description of the cause.
    pub error: String,
}

impl WorkflowSpec {
    /// Gives the jobs without a subject the one that all first nodes have, because later nodes get their
    /// input from these. Without such a subject, they get that of the parent.
    pub fn pass_on_subject(&mut self, options: &WorkflowOptions, of_parent: Option<&str>) {
        let first = self
            .nodes
            .iter()
            .filter(|it| it.after.is_empty() && Some(&it.name) != options.on_failure.as_ref());
        let mut subjects = std::collections::BTreeSet::from_iter(first.map(|node| match &node.work {
            NodeWork::Job { job, .. } => job.meta().subject(),
            NodeWork::Batch { .. } => None,
        }));
        let common = subjects.pop_first().flatten().filter(|_| subjects.is_empty());
        let subject = common.or(of_parent).map(str::to_owned);
        for node in &mut self.nodes {
            if let NodeWork::Job { job, .. } = &mut node.work {
                job.inherit_subject(subject.as_deref());
            }
        }
    }

    /// Returns the approximate size of the nodes in bytes.
    pub fn bytes(&self) -> usize {
        let node_bytes = |node: &NodeSpec| {
            let edges = node.after.iter().map(|edge| 8 + edge.field.as_ref().map_or(0, String::len));
            let job = if let NodeWork::Job { job, .. } = &node.work { job.weight() } else { 0 };
            node.name.len() + job + edges.sum::<usize>()
        };
        self.nodes.iter().map(node_bytes).sum()
    }
}
