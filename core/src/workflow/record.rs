//! Defines the stored record of a workflow, and the states that follow from it.
//!
//! A node that is a single job is counted like a closed batch with one job, so both have the same rules.

use bincode::{Decode, Encode};
use bytes::Bytes;

use super::failure::Extension;
use crate::access::Grant;
use crate::codec::Unencoded;
use crate::id::{JobId, QueueName, WorkflowId};
use crate::limits;
use crate::requests::{
    ApiError, BatchCounts, EdgeKind, ErrorCode, WorkflowNodeState as State, WorkflowParent, WorkflowState,
};
use crate::store::ReadError;
use crate::store::versioned::{decode_extended, encode_extended};
use crate::time::Timestamp;

/// Stands in the place of the error of a deleted job.
pub const DELETED_ERROR: &str = "the error was deleted with its job";

/// A workflow with the states of its nodes. The jobs of the nodes and their results are separate records.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Workflow {
    pub(super) id: WorkflowId,
    pub(super) name: String,
    pub(super) started_at: Timestamp,
    /// When the workflow last stopped running.
    pub(super) ended_at: Option<Timestamp>,
    pub(super) retention_ms: u64,
    /// Whether the workflow as a whole was cancelled.
    pub(super) is_cancelled: bool,
    /// The queues of all jobs, and of the parent.
    pub(super) queues: Vec<QueueName>,
    pub(super) parent: Option<Parent>,
    pub(super) nodes: Vec<Node>,
    /// When to repeat the chores, if there are any.
    pub(super) chores_at: Option<Timestamp>,
    pub(super) extension: Unencoded<Extension>,
}

/// The job that waits for one node of the workflow.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Parent {
    pub(super) job: WorkflowParent,
    pub(super) edge: Link,
    pub(super) signal: ParentSignal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) enum ParentSignal {
    /// The node does not let the parent go on yet.
    Held,
    Due,
    /// The parent has the signal, or has ended.
    Done,
}

/// An edge, with the earlier node as a position.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Link {
    pub(super) from: u16,
    pub(super) on: EdgeKind,
    pub(super) field: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) enum StoredWork {
    Job { kind: String, has_payload: bool, id: Option<JobId> },
    Batch { keeps_results: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) enum Phase {
    Held,
    /// The edges have let the node go, and its job is enqueued in this round or a later one.
    Released,
    /// The node's state follows from its counts.
    Started,
    /// The node was held, or was an open batch, when it was cancelled.
    Cancelled,
    Skipped,
    /// The node is dead without a job.
    BadInput,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) after: Vec<Link>,
    pub(super) work: StoredWork,
    /// Positions in [`Workflow::queues`].
    pub(super) queues: Vec<u8>,
    pub(super) phase: Phase,
    pub(super) counts: BatchCounts,
    /// The job that died last, and the reason.
    pub(super) death: Option<(Option<JobId>, String)>,
    pub(super) started_at: Option<Timestamp>,
    pub(super) ended_at: Option<Timestamp>,
}

impl Node {
    pub(super) fn state(&self) -> State {
        match self.phase {
            Phase::Held => State::Held,
            Phase::Released => State::Running,
            Phase::Skipped => State::Skipped,
            Phase::BadInput => State::Dead,
            _ if self.counts.open || self.counts.pending() > 0 => State::Running,
            Phase::Started if self.counts.dead > 0 => State::Dead,
            Phase::Started if self.counts.cancelled == 0 => State::Succeeded,
            Phase::Started | Phase::Cancelled => State::Cancelled,
        }
    }

    /// Returns the number of results, or `None` for a batch that keeps none.
    pub(super) fn result_count(&self) -> Option<u64> {
        match self.work {
            StoredWork::Job { .. } => Some(1),
            StoredWork::Batch { keeps_results } => keeps_results.then_some(self.counts.total),
        }
    }
}

/// Jobs of one workflow to cancel or retry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobTargets {
    /// The jobs of nodes that are single jobs.
    pub jobs: Vec<(QueueName, JobId)>,
    /// The queues of the batches that have such jobs. See [`Workflow::batches`].
    pub batch_queues: Vec<QueueName>,
}

impl Workflow {
    pub(super) fn to_bytes(&self) -> Bytes {
        encode_extended(self, &*self.extension)
    }

    /// Decodes a workflow.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the bytes are not a workflow.
    pub fn from_bytes(bytes: &[u8]) -> Result<Workflow, ReadError> {
        let (workflow, extension) = decode_extended::<Workflow, _>("a workflow", bytes)?;
        let workflow = Workflow { extension: Unencoded(extension), ..workflow };
        let edges = workflow.nodes.iter().flat_map(|node| &node.after);
        let mut edges = edges.chain(workflow.parent.iter().map(|parent| &parent.edge));
        let has_queues = |node: &Node| {
            (!node.queues.is_empty() || matches!(node.work, StoredWork::Batch { .. }))
                && node.queues.iter().all(|queue| usize::from(*queue) < workflow.queues.len())
        };
        if workflow.nodes.len() <= limits::WORKFLOW_NODES_MAX
            && edges.all(|edge| usize::from(edge.from) < workflow.nodes.len())
            && workflow.nodes.iter().all(has_queues)
            && workflow.extension.on_failure.is_none_or(|at| usize::from(at) < workflow.nodes.len())
        {
            return Ok(workflow);
        }
        Err(ReadError::Damaged("a workflow refers to a node or queue that it does not have".to_owned()))
    }

    /// The id.
    pub fn id(&self) -> WorkflowId {
        self.id
    }

    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The queues that the workflow uses.
    pub fn queues(&self) -> &[QueueName] {
        &self.queues
    }

    /// Whether a caller may see the workflow. It must cover all its queues, and share queues with the token
    /// that has started it.
    pub fn is_visible_to(&self, grant: &Grant) -> bool {
        let scope = &self.extension.scope;
        let is_related = || scope.iter().any(|own| grant.queues.iter().any(|other| own.overlaps(other)));
        self.queues.iter().all(|queue| grant.covers(queue))
            && (scope.is_empty() || !grant.is_limited() || is_related())
    }

    /// The job that waits for the workflow.
    pub fn parent(&self) -> Option<&WorkflowParent> {
        self.parent.as_ref().map(|parent| &parent.job)
    }

    /// Whether the node at this position is a batch that is still open for its producer. Once it is closed,
    /// only its own jobs add to it.
    pub fn is_open(&self, at: u16) -> bool {
        self.nodes.get(usize::from(at)).is_some_and(|node| node.counts.open)
    }

    /// Whether the workflow is running, or was cancelled and still has jobs that have not ended.
    pub fn is_active(&self) -> bool {
        self.state() == WorkflowState::Running || self.has_jobs_to_cancel()
    }

    /// The state.
    pub fn state(&self) -> WorkflowState {
        let has = |state| self.nodes.iter().any(|node| node.state() == state);
        match () {
            () if self.is_cancelled => WorkflowState::Cancelled,
            () if has(State::Running) || self.awaits_cancellations() => WorkflowState::Running,
            () if self.failing().is_some_and(|node| node.state() != State::Dead) => WorkflowState::Cancelled,
            () if has(State::Dead) => WorkflowState::Dead,
            () if has(State::Cancelled) => WorkflowState::Cancelled,
            () => WorkflowState::Succeeded,
        }
    }

    /// Returns the position of the node with this name or number.
    ///
    /// # Errors
    /// `NotFound` if there is no such node.
    pub fn find_node(&self, node: &str) -> Result<u16, ApiError> {
        let number = node.parse::<u16>().ok();
        let mut nodes = (0..).zip(&self.nodes);
        let found = nodes.find(|(at, known)| known.name == node || number == Some(*at));
        found.map(|(at, _)| at).ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("workflow {} has no node \"{node:.255}\"", self.name))
        })
    }

    pub(super) fn node(&self, at: u16) -> &Node {
        &self.nodes[usize::from(at)]
    }

    pub(super) fn queues_of<'a>(&'a self, node: &'a Node) -> impl Iterator<Item = &'a QueueName> {
        node.queues.iter().map(|at| &self.queues[usize::from(*at)])
    }

    /// Returns the dead jobs, for a retry.
    ///
    /// # Errors
    /// `Conflict` if the workflow was cancelled, which is final, or if it is dead without a dead job.
    pub fn dead_jobs(&self) -> Result<JobTargets, ApiError> {
        let (name, targets) = (&self.name, self.targets(|counts| counts.dead > 0));
        let text = match self.state() {
            // Its compensations may have failed.
            WorkflowState::Cancelled if self.ends_dead() && self.has_jobs_to_cancel() => return Ok(targets),
            WorkflowState::Cancelled if self.extension.failure.is_some() => {
                format!("workflow {name} has ended for good; start a new one. {}", self.summary().reason)
            }
            WorkflowState::Cancelled => format!("workflow {name} was cancelled; start a new one"),
            WorkflowState::Dead if targets == JobTargets::default() => format!(
                "workflow {name} has no job to retry; cancel and delete it, and then start it again. {}",
                self.summary().reason
            ),
            _ => return Ok(targets),
        };
        Err(ApiError::new(ErrorCode::Conflict, text))
    }

    pub(super) fn targets(&self, is_selected: impl Fn(&BatchCounts) -> bool) -> JobTargets {
        let mut targets = JobTargets::default();
        for node in self.nodes.iter().filter(|node| is_selected(&node.counts)) {
            for queue in self.queues_of(node) {
                match node.work {
                    StoredWork::Job { id, .. } => targets.jobs.extend(id.map(|id| (queue.clone(), id))),
                    StoredWork::Batch { .. } if targets.batch_queues.contains(queue) => {}
                    StoredWork::Batch { .. } => targets.batch_queues.push(queue.clone()),
                }
            }
        }
        targets
    }

    /// Returns the position and the counts of each batch.
    pub fn batches(&self) -> impl Iterator<Item = (u16, BatchCounts)> {
        let batches =
            (0..).zip(&self.nodes).filter(|(_, node)| matches!(node.work, StoredWork::Batch { .. }));
        batches.map(|(at, node)| (at, node.counts))
    }

    /// Whether a node with these counts has jobs that must be cancelled.
    pub fn cancels(&self, counts: &BatchCounts) -> bool {
        match self.is_cancelled {
            true => {
                counts.pending() > 0 && !self.extension.is_detached || counts.dead > 0 && self.ends_dead()
            }
            false => counts.pending() + counts.dead > 0 && self.awaits_cancellations(),
        }
    }

    /// Returns the jobs that must be cancelled.
    pub fn jobs_to_cancel(&self) -> JobTargets {
        self.targets(|counts| self.cancels(counts))
    }

    pub(super) fn has_jobs_to_cancel(&self) -> bool {
        self.nodes.iter().any(|node| self.cancels(&node.counts))
    }

    pub(super) fn has_signal_to_send(&self) -> bool {
        self.parent.as_ref().is_some_and(|parent| parent.signal == ParentSignal::Due)
            || self.extension.end_signal == Some(ParentSignal::Due)
    }

    /// Whether the workflow still needs its queues, and must not be deleted.
    pub fn is_unfinished(&self) -> bool {
        let state = self.state();
        state == WorkflowState::Running
            || state == WorkflowState::Dead && !self.extension.is_detached
            || self.has_jobs_to_cancel()
            || self.has_signal_to_send()
            || self.extension.end_signal == Some(ParentSignal::Held)
            || self.delays_its_signal()
    }

    /// Returns the time at which a finished workflow is deleted.
    pub(super) fn expires_at(&self) -> Option<Timestamp> {
        self.ended_at.filter(|_| !self.is_unfinished()).map(|at| at.plus_ms(self.retention_ms))
    }

    /// Ends the retention of a finished workflow.
    pub(super) fn expire(&mut self) -> Result<(), ApiError> {
        let advice = match self.state() {
            WorkflowState::Running => "is running; wait for it, or cancel it first",
            WorkflowState::Dead if self.is_unfinished() => {
                "is dead and can still be retried; cancel it first"
            }
            _ if self.has_jobs_to_cancel() => "is being cancelled; try again when its jobs have ended",
            _ if self.is_unfinished() => "has yet to wake its parent; try again later",
            _ => {
                // The time 0 has passed even if the clock has been set back.
                (self.ended_at, self.retention_ms) = (Some(Timestamp(0)), 0);
                return Ok(());
            }
        };
        Err(ApiError::new(ErrorCode::Conflict, format!("workflow {} {advice}", self.name)))
    }

    /// Returns the time at which the coordinator must look at the workflow again. Nodes that wait to be
    /// enqueued are due at time 0, so that they start even if the clock is set back.
    pub(super) fn due_at(&self) -> Option<Timestamp> {
        let has_released = self.nodes.iter().any(|node| node.phase == Phase::Released);
        let is_behind = self.must_end_descendants().then_some(Timestamp(1));
        let due = has_released
            .then_some(Timestamp(0))
            .or(is_behind)
            .or(self.chores_at)
            .or_else(|| self.expires_at());
        due.into_iter().chain(self.deadline()).min()
    }
}
