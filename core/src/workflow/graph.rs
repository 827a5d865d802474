//! Changes the state of a workflow: counts the ends of jobs, and decides which nodes start.

use super::WorkflowStart;
use super::failure::Extension;
use super::record::DELETED_ERROR;
use super::record::{Link, Node, Parent, ParentSignal, Phase, StoredWork, Workflow};
use crate::codec::Unencoded;
use crate::ends::Outcome;
use crate::id::{JobId, QueueName, WorkflowId};
use crate::limits;
use crate::requests::{
    ApiError, BatchCounts, EdgeKind, ErrorCode, NodeSpec, NodeWork, WorkflowNodeState as State,
    WorkflowParent, WorkflowState,
};
use crate::time::Timestamp;

/// What an edge says about the node that it leads to. If edges disagree, the greatest value applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Decision {
    Go,
    Wait,
    Skip,
    Cancel,
}

impl Workflow {
    /// Creates a workflow from a [checked](super::check_spec) specification, and releases its first nodes.
    pub(super) fn new(
        id: WorkflowId,
        name: String,
        start: &WorkflowStart,
        now: Timestamp,
    ) -> Result<Workflow, ApiError> {
        let WorkflowStart { spec, options, scope, .. } = start;
        let positions = super::validate::positions(&spec.nodes)?;
        let link = |node: &str, on, field| {
            let unknown = || ApiError::new(ErrorCode::Invalid, format!("there is no node {node:?}"));
            Ok::<_, ApiError>(Link { from: *positions.get(node).ok_or_else(unknown)?, on, field })
        };
        let mut workflow = Workflow {
            id,
            name,
            started_at: now,
            ended_at: None,
            retention_ms: spec.retention_ms.unwrap_or(limits::WORKFLOW_RETENTION_MS_DEFAULT),
            is_cancelled: false,
            queues: Vec::new(),
            parent: None,
            nodes: Vec::new(),
            chores_at: None,
            extension: Unencoded(Extension {
                deadline: options.deadline_ms.map(|ms| now.plus_ms(ms)),
                on_failure: options.on_failure.as_deref().and_then(|node| positions.get(node).copied()),
                ..Extension::default()
            }),
        };
        if let Some(parent) = &spec.parent {
            let (queue, step) = (parent.lease.queue.clone(), parent.step.clone());
            workflow.queue_position(&queue)?;
            let job = WorkflowParent { queue, job: parent.lease.id, step };
            let edge = link(&parent.node, parent.on, None)?;
            workflow.parent = Some(Parent { job, edge, signal: ParentSignal::Held });
        }
        for node in &spec.nodes {
            let after = node.after.iter().map(|edge| link(&edge.node, edge.on, edge.field.clone()));
            workflow.push_node(node, after.collect::<Result<_, _>>()?, now)?;
        }
        if workflow.queues.is_empty() {
            workflow.extension.scope.clone_from(scope);
        }
        workflow.advance(now);
        Ok(workflow)
    }

    fn push_node(&mut self, spec: &NodeSpec, after: Vec<Link>, now: Timestamp) -> Result<(), ApiError> {
        let (work, queues, is_batch) = match &spec.work {
            NodeWork::Job { queue, job, has_payload } => {
                let work = StoredWork::Job { kind: job.kind.clone(), has_payload: *has_payload, id: None };
                (work, vec![self.queue_position(queue)?], false)
            }
            NodeWork::Batch { results } => (StoredWork::Batch { keeps_results: *results }, Vec::new(), true),
        };
        self.nodes.push(Node {
            name: spec.name.clone(),
            after,
            work,
            queues,
            phase: if is_batch { Phase::Started } else { Phase::Held },
            counts: BatchCounts { open: is_batch, ..BatchCounts::default() },
            death: None,
            started_at: is_batch.then_some(now),
            ended_at: None,
        });
        Ok(())
    }

    /// Returns the position of a queue in the workflow's list, to which it is added if necessary.
    fn queue_position(&mut self, queue: &QueueName) -> Result<u8, ApiError> {
        let at = self.queues.iter().position(|known| known == queue).unwrap_or(self.queues.len());
        if at >= limits::WORKFLOW_QUEUES_MAX {
            let text = format!("a workflow may use at most {} queues", limits::WORKFLOW_QUEUES_MAX);
            return Err(ApiError::new(ErrorCode::TooLarge, text));
        }
        if at == self.queues.len() {
            self.queues.push(queue.clone());
        }
        Ok(at as u8)
    }

    pub(super) fn decide(&self, edge: &Link) -> Decision {
        let earlier = self.node(edge.from);
        match (earlier.state(), edge.on) {
            // The workflow is cancelled at the first failure, which decides for the parent.
            (State::Succeeded, EdgeKind::FirstFailure) => Decision::Go,
            (State::Cancelled, EdgeKind::FirstFailure) => Decision::Cancel,
            (State::Skipped, EdgeKind::FirstFailure) => Decision::Skip,
            (_, EdgeKind::FirstFailure) => Decision::Wait,
            // A batch does not have to end for its first death to count.
            (State::Running, EdgeKind::Death) if earlier.counts.dead > 0 => Decision::Go,
            (State::Held | State::Running, _) | (State::Dead, EdgeKind::Success) => Decision::Wait,
            (_, EdgeKind::End) | (State::Succeeded, EdgeKind::Success) | (State::Dead, EdgeKind::Death) => {
                Decision::Go
            }
            (State::Cancelled, EdgeKind::Success) => Decision::Cancel,
            (State::Skipped, EdgeKind::Success) | (_, EdgeKind::Death) => Decision::Skip,
        }
    }

    /// Releases, skips or cancels the held nodes whose edges have decided, and updates the end times.
    pub(super) fn advance(&mut self, now: Timestamp) {
        // Skipping or cancelling a node can decide nodes that come earlier in the list.
        // Cancellations go first, because they take precedence over skips.
        while self.decide_held(Decision::Cancel) {}
        while self.decide_held(Decision::Go) {}
        self.advance_failure(now);
        for node in &mut self.nodes {
            let has_ended = !matches!(node.state(), State::Held | State::Running);
            node.ended_at = has_ended.then(|| node.ended_at.unwrap_or(now));
        }
        let has_ended = self.state() != WorkflowState::Running;
        self.ended_at = has_ended.then(|| self.ended_at.unwrap_or(now));
        let is_decided = |parent: &Parent| self.is_cancelled || self.decide(&parent.edge) != Decision::Wait;
        if self
            .parent
            .as_ref()
            .is_some_and(|parent| parent.signal == ParentSignal::Held && is_decided(parent))
        {
            // The parent may react to a cancellation by undoing the work, so all of it must end first.
            match self.state() == WorkflowState::Cancelled {
                true => self.extension.ends_dead = true,
                false => self.set_parent_signal(ParentSignal::Due),
            }
        }
    }

    /// Makes one pass over the held nodes, and applies the decisions from `least` on. Returns whether a node
    /// was skipped or cancelled.
    fn decide_held(&mut self, least: Decision) -> bool {
        let mut has_ended_one = false;
        for at in 0..self.nodes.len() {
            if self.nodes[at].phase != Phase::Held || self.is_failure_node(at) {
                continue;
            }
            let decision = self.nodes[at].after.iter().map(|edge| self.decide(edge)).max();
            let Some(decision) = decision.or(Some(Decision::Go)).filter(|decision| *decision >= least) else {
                continue;
            };
            self.nodes[at].phase = match decision {
                Decision::Go => Phase::Released,
                Decision::Wait => Phase::Held,
                Decision::Skip => Phase::Skipped,
                Decision::Cancel => Phase::Cancelled,
            };
            has_ended_one |= decision > Decision::Wait;
        }
        has_ended_one
    }

    pub(super) fn set_parent_signal(&mut self, signal: ParentSignal) {
        if let Some(parent) = &mut self.parent {
            parent.signal = signal;
        }
    }

    /// Counts what has become of a job. The edges are checked after every change, so that a death is noticed
    /// even if the job is retried in the same round.
    pub(super) fn count(&mut self, at: u16, job: JobId, was_dead: bool, outcome: &Outcome, now: Timestamp) {
        if *outcome == Outcome::Retried && self.is_cancelled && !self.has_jobs_to_cancel() {
            self.extension.is_detached = true;
        }
        let (is_first_failure, has_failed) =
            (self.is_first_failure(at, outcome), self.first_failed_node() == Some(at));
        let Some(node) = self.nodes.get_mut(usize::from(at)) else { return };
        let before = (node.state(), node.counts.dead > 0);
        if was_dead {
            node.counts.dead = node.counts.dead.saturating_sub(1);
            let death =
                node.death.as_mut().filter(|(id, _)| *id == Some(job) && *outcome == Outcome::Cancelled);
            death.into_iter().for_each(|(_, error)| DELETED_ERROR.clone_into(error));
        }
        match outcome {
            Outcome::Succeeded(_) => node.counts.succeeded += 1,
            Outcome::Cancelled => node.counts.cancelled += 1,
            Outcome::Dead(reason) => {
                node.counts.dead += 1;
                if !has_failed {
                    node.death = Some((Some(job), reason.clone()));
                }
            }
            Outcome::Retried => {}
        }
        if is_first_failure {
            self.fail_with(at, job, outcome, now);
        } else if before != (node.state(), node.counts.dead > 0) {
            // A dead workflow whose job is deleted is kept for its retention from now on.
            self.ended_at = self.ended_at.filter(|_| self.is_cancelled);
            self.advance(now);
        }
    }

    fn batch(&mut self, at: u16) -> Result<&mut Node, ApiError> {
        let name = &self.name;
        match self.nodes.get_mut(usize::from(at)) {
            Some(node) if matches!(node.work, StoredWork::Batch { .. }) => Ok(node),
            Some(node) => {
                let text = format!("node {} of workflow {name} is a job, not a batch", node.name);
                Err(ApiError::new(ErrorCode::Conflict, text))
            }
            None => Err(ApiError::new(ErrorCode::NotFound, format!("workflow {name} has no node {at}"))),
        }
    }

    /// Closes a batch, and returns the number of its jobs.
    pub(super) fn close(&mut self, at: u16, now: Timestamp) -> Result<u64, ApiError> {
        let counts = &mut self.batch(at)?.counts;
        counts.open = false;
        let total = counts.total;
        self.advance(now);
        Ok(total)
    }

    /// Counts new jobs of a batch, given by their queues. Returns the positions of these queues.
    pub(super) fn add(&mut self, at: u16, jobs: &[&QueueName], now: Timestamp) -> Result<Vec<u8>, ApiError> {
        let has_ended = self.batch(at)?.state() != State::Running;
        if self.is_cancelled || self.failing().is_some() || has_ended {
            let why = match self.is_cancelled {
                true => "the workflow was cancelled",
                false if has_ended => "it has ended",
                false => "the workflow has failed",
            };
            let text =
                format!("batch {} of workflow {} takes no more jobs: {why}", self.node(at).name, self.name);
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let scope = &self.extension.scope;
        if let Some(queue) =
            jobs.iter().find(|queue| !scope.is_empty() && !scope.iter().any(|it| it.covers(queue)))
        {
            let text =
                format!("the token that has started workflow {} does not cover queue {queue}", self.name);
            return Err(ApiError::new(ErrorCode::Denied, text));
        }
        let known = self.queues.len();
        let positions: Result<Vec<u8>, _> = jobs.iter().map(|queue| self.queue_position(queue)).collect();
        let positions = positions.inspect_err(|_| self.queues.truncate(known))?;
        let node = self.batch(at)?;
        node.queues.extend(&positions);
        node.queues.sort_unstable();
        node.queues.dedup();
        node.counts.total += jobs.len() as u64;
        node.counts.added_at = Some(now);
        Ok(positions)
    }
}
