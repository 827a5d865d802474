//! Ends a workflow that fails, is cancelled or passes its deadline.
//!
//! The failure node starts only when no other job of the workflow or its descendants can run any more, not
//! even by a retry. It can therefore rely on what it finds.

use bincode::{Decode, Encode};
use serde_json::json;

use super::record::DELETED_ERROR;
use super::record::{Node, ParentSignal, Phase, Workflow};
use crate::access::QueuePattern;
use crate::ends::Outcome;
use crate::id::JobId;
use crate::job::Payload;
use crate::queue::CancelMode;
use crate::requests::{
    ChildrenFailed, EdgeKind, FailureCause as Cause, WorkflowNodeState as State, WorkflowState,
};
use crate::time::Timestamp;

/// The part of a workflow's record that most workflows do not need.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub(super) struct Extension {
    pub(super) deadline: Option<Timestamp>,
    /// The position of the failure node.
    pub(super) on_failure: Option<u16>,
    pub(super) failure: Option<Failure>,
    /// Whether the jobs are cancelled without their compensation.
    pub(super) is_terminated: bool,
    /// Whether only dead jobs were left when the workflow was cancelled or its parent ended. They run if
    /// they are retried, and the workflow does not wait for that.
    pub(super) is_detached: bool,
    /// The queues of the token that has started the workflow, if it was limited and named no queue.
    pub(super) scope: Vec<QueuePattern>,
    /// Whether a job has died that had asked for a compensation.
    pub(super) has_compensation: bool,
    /// Whether an ancestor compensates, so that no job may run again.
    pub(super) ends_dead: bool,
    /// Whether it was terminated, if only after its own jobs had ended.
    pub(super) terminates_descendants: bool,
    /// See [`Workflow::must_end_descendants`].
    pub(super) has_ended_descendants: bool,
    /// The state of the signal that lets a woken parent begin its compensation.
    pub(super) end_signal: Option<ParentSignal>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Failure {
    cause: Cause,
    /// The name of the node at fault.
    node: Option<String>,
    error: String,
    pub(super) at: Timestamp,
}

impl Failure {
    /// Returns the input of the failure node.
    pub(super) fn to_payload(&self) -> Payload {
        Payload::json(json!({ "cause": self.cause, "node": self.node, "error": self.error }).to_string())
    }

    pub(super) fn forget_error_of(&mut self, node: &str) {
        if self.node.as_deref() == Some(node) {
            DELETED_ERROR.clone_into(&mut self.error);
        }
    }

    pub(super) fn describe(&self) -> String {
        self.node.as_ref().map_or_else(|| self.error.clone(), |node| format!("{node}: {}", self.error))
    }
}

impl Workflow {
    pub(super) fn is_failure_node(&self, at: usize) -> bool {
        self.extension.on_failure == Some(at as u16)
    }

    /// Returns the nodes other than the failure node.
    pub(super) fn ordinary_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().enumerate().filter(|(at, _)| !self.is_failure_node(*at)).map(|(_, node)| node)
    }

    /// Returns the failure node once the workflow has failed, unless it has been cancelled for good.
    pub(super) fn failing(&self) -> Option<&Node> {
        let at = self.extension.on_failure.filter(|_| self.extension.failure.is_some() && !self.is_cancelled);
        at.map(|at| self.node(at))
    }

    /// Whether the failure node waits for the other jobs to be cancelled.
    pub(super) fn awaits_cancellations(&self) -> bool {
        self.failing().is_some_and(|node| node.phase == Phase::Held)
    }

    /// Returns how the workflow's jobs are cancelled, if that differs from an ordinary cancellation.
    pub fn ending(&self) -> Option<CancelMode> {
        let even_if_dead =
            self.ends_dead().then_some(CancelMode::EvenIfDead { retention_ms: self.retention_ms });
        self.extension.is_terminated.then_some(CancelMode::AtOnce).or(even_if_dead)
    }

    /// Skips the failure node or notes the failure, if the other nodes have come far enough.
    pub(super) fn advance_failure(&mut self, now: Timestamp) {
        let Some(at) = self.extension.on_failure.filter(|at| self.node(*at).phase == Phase::Held) else {
            return;
        };
        if self.extension.failure.is_none() {
            let is_running = self.ordinary_nodes().any(|node| node.state() == State::Running);
            // The nodes that follow from a death or an end are its handlers, and run first.
            let is_handled = |at| {
                let mut edges = self.nodes.iter().flat_map(|node| &node.after);
                is_running && edges.any(|edge| edge.from == at && edge.on != EdgeKind::Success)
            };
            let first = |state| {
                let mut ended =
                    (0..).zip(&self.nodes).filter(|(_, it)| it.state() == state && it.started_at.is_some());
                ended.find(|(at, _)| !is_handled(*at)).map(|(_, node)| node)
            };
            let dead = first(State::Dead).map(|node| (Cause::Dead, node));
            let Some((cause, node)) = dead.or_else(|| Some((Cause::Cancelled, first(State::Cancelled)?)))
            else {
                if !is_running {
                    self.nodes[usize::from(at)].phase = Phase::Skipped;
                }
                return;
            };
            self.fail(Failure { cause, node: Some(node.name.clone()), error: self.reason(node), at: now });
        }
    }

    /// Whether the failure node waits for nothing in this workflow. It may still wait for descendants.
    pub(super) fn can_start_failure_node(&self) -> bool {
        self.awaits_cancellations()
            && self.ordinary_nodes().all(|node| node.counts.pending() + node.counts.dead == 0)
    }

    pub(super) fn release_failure_node(&mut self, now: Timestamp) {
        if let Some(at) = self.extension.on_failure {
            self.nodes[usize::from(at)].phase = Phase::Released;
            self.advance(now);
        }
    }

    fn fail(&mut self, failure: Failure) {
        self.extension.failure = Some(failure);
        self.stop_nodes(self.extension.on_failure);
    }

    /// Cancels the nodes that have not started and closes the batches, apart from the node `spared`.
    fn stop_nodes(&mut self, spared: Option<u16>) {
        (self.ended_at, self.chores_at) = (None, None);
        for (_, node) in (0..).zip(&mut self.nodes).filter(|(at, _)| Some(*at) != spared) {
            if matches!(node.phase, Phase::Held | Phase::Released) || node.counts.open {
                (node.phase, node.counts.open) = (Phase::Cancelled, false);
            }
        }
    }

    /// Cancels the workflow, unless it has finished. Returns `false` if it has succeeded.
    pub(super) fn cancel(&mut self, now: Timestamp) -> bool {
        let error = "the workflow was cancelled".to_owned();
        self.stop(Failure { cause: Cause::Cancelled, node: None, error, at: now })
    }

    /// Like [`cancel`](Workflow::cancel), but nothing compensates.
    pub(super) fn terminate(&mut self, now: Timestamp) -> bool {
        let state = self.state();
        if state != WorkflowState::Succeeded && self.has_jobs() || state == WorkflowState::Dead {
            (self.is_cancelled, self.extension.is_terminated) = (true, true);
            self.stop_nodes(None);
            self.advance(now);
        }
        if state != WorkflowState::Succeeded {
            self.terminate_descendants();
        }
        state != WorkflowState::Succeeded
    }

    pub(super) fn terminate_descendants(&mut self) {
        if !self.extension.terminates_descendants {
            (self.extension.terminates_descendants, self.extension.has_ended_descendants) = (true, false);
        }
    }

    fn stop(&mut self, failure: Failure) -> bool {
        let (state, now) = (self.state(), failure.at);
        match (state, self.failing()) {
            (WorkflowState::Succeeded, _) => return false,
            (WorkflowState::Cancelled, _) | (WorkflowState::Running, Some(_)) => return true,
            (_, None) if self.extension.on_failure.is_some() => self.fail(failure),
            _ => {
                if failure.cause == Cause::Deadline {
                    self.extension.failure = Some(failure);
                }
                (self.is_cancelled, self.extension.is_detached) = (true, false);
                self.stop_nodes(None);
            }
        }
        self.advance(now);
        true
    }

    /// Whether the end of a job of this node is the first failure that the parent waits for.
    pub(super) fn is_first_failure(&self, node: u16, outcome: &Outcome) -> bool {
        matches!(outcome, Outcome::Dead(_) | Outcome::Cancelled)
            && self.extension.failure.is_none()
            && self.is_awaited()
            && self
                .parent
                .as_ref()
                .is_some_and(|it| (it.edge.from, it.edge.on) == (node, EdgeKind::FirstFailure))
    }

    /// Ends the workflow because of its [first failure](Workflow::is_first_failure). The node keeps the job
    /// as its last death, whatever dies afterwards.
    pub(super) fn fail_with(&mut self, at: u16, job: JobId, outcome: &Outcome, now: Timestamp) {
        let (cause, error) = match outcome {
            Outcome::Dead(reason) => (Cause::Dead, reason.clone()),
            _ => (Cause::Cancelled, "the job was cancelled or deleted, or has expired".to_owned()),
        };
        let node = &mut self.nodes[usize::from(at)];
        node.death = Some((Some(job), error.clone()));
        self.extension.failure = Some(Failure { cause, node: Some(node.name.clone()), error, at: now });
        self.end_for_good(now);
        self.advance(now);
    }

    /// Returns the node whose job has ended the workflow as its first failure.
    pub(super) fn first_failed_node(&self) -> Option<u16> {
        let edge = &self.parent.as_ref().filter(|parent| parent.edge.on == EdgeKind::FirstFailure)?.edge;
        let failed = self.extension.failure.as_ref()?.node.as_ref()?;
        (*failed == self.node(edge.from).name).then_some(edge.from)
    }

    /// Describes for the parent why the workflow has no result. `otherwise` describes a plain cancellation.
    pub(super) fn failure_for_parent(&self, otherwise: String) -> ChildrenFailed {
        let job = self.first_failed_node().and_then(|at| self.node(at).death.as_ref()?.0);
        match &self.extension.failure {
            Some(failure) if job.is_some() || failure.cause == Cause::Deadline => {
                ChildrenFailed { cause: failure.cause, job, error: failure.error.clone() }
            }
            _ => ChildrenFailed { cause: Cause::Cancelled, job: None, error: otherwise },
        }
    }

    /// Returns the deadline while it can still end the workflow.
    pub fn deadline(&self) -> Option<Timestamp> {
        let is_open = || matches!(self.state(), WorkflowState::Running | WorkflowState::Dead);
        self.extension.deadline.filter(|_| self.extension.failure.is_none() && is_open())
    }

    pub(super) fn check_deadline(&mut self, now: Timestamp) {
        if let Some(deadline) = self.deadline().filter(|deadline| *deadline <= now) {
            let error = format!("the workflow had not ended by its deadline, {}", deadline.to_rfc3339());
            self.stop(Failure { cause: Cause::Deadline, node: None, error, at: now });
        }
    }
}
