//! Builds the views of a workflow, with the reason for the state of each node.

use std::collections::BTreeMap;

use super::failure::Failure;
use super::graph::Decision;
use super::record::{Node, Phase, StoredWork, Workflow};
use crate::requests::{Edge, WorkflowNode, WorkflowNodeState as State, WorkflowSummary, WorkflowView};

/// The maximum number of nodes that a reason names.
const NAMED_MAX: usize = 5;

impl Workflow {
    /// Returns the workflow with its nodes.
    pub fn view(&self) -> WorkflowView {
        WorkflowView {
            id: self.id,
            name: self.name.clone(),
            state: self.state(),
            started_at: self.started_at,
            ended_at: self.ended_at,
            retention_ms: self.retention_ms,
            parent: self.parent.as_ref().map(|parent| parent.job.clone()),
            nodes: self.nodes.iter().map(|node| self.node_view(node)).collect(),
        }
    }

    /// Returns the workflow without its nodes.
    pub fn summary(&self) -> WorkflowSummary {
        let mut nodes = BTreeMap::new();
        self.nodes.iter().for_each(|node| *nodes.entry(node.state()).or_default() += 1);
        let dead = self.nodes.iter().find(|node| node.state() == State::Dead);
        let failure = self.extension.failure.as_ref().map(Failure::describe);
        WorkflowSummary {
            id: self.id,
            name: self.name.clone(),
            state: self.state(),
            reason: dead
                .map(|node| format!("{}: {}", node.name, self.reason(node)))
                .or(failure)
                .unwrap_or_default(),
            started_at: self.started_at,
            ended_at: self.ended_at,
            nodes,
        }
    }

    fn node_view(&self, node: &Node) -> WorkflowNode {
        let (kind, job, batch) = match &node.work {
            StoredWork::Job { kind, id, .. } => (Some(kind.clone()), *id, None),
            StoredWork::Batch { .. } => (None, None, Some(node.counts)),
        };
        let after = node.after.iter().map(|edge| Edge {
            node: self.node(edge.from).name.clone(),
            on: edge.on,
            field: edge.field.clone(),
        });
        WorkflowNode {
            name: node.name.clone(),
            state: node.state(),
            reason: self.reason(node),
            after: after.collect(),
            queues: self.queues_of(node).cloned().collect(),
            kind,
            job,
            batch,
            started_at: node.started_at,
            ended_at: node.ended_at,
        }
    }

    pub(super) fn reason(&self, node: &Node) -> String {
        let (counts, is_batch) = (&node.counts, matches!(node.work, StoredWork::Batch { .. }));
        let error = node.death.as_ref().map_or("", |(_, error)| error);
        let deciding = |decision| {
            node.after
                .iter()
                .filter(move |edge| self.decide(edge) == decision)
                .map(|edge| self.node(edge.from))
        };
        let failure = self.extension.failure.as_ref().map(Failure::describe);
        // Only the failure node is held or skipped without an edge.
        match node.state() {
            State::Held if self.awaits_cancellations() => {
                let left = self.ordinary_nodes().filter(|node| self.cancels(&node.counts));
                let left = Some(names(left)).filter(|names| !names.is_empty());
                format!(
                    "waits for the cancellation of {}",
                    left.as_deref().unwrap_or("the children of its jobs")
                )
            }
            State::Held if node.after.is_empty() => "runs if the workflow fails".to_owned(),
            State::Skipped if node.after.is_empty() => "the workflow has not failed".to_owned(),
            State::Cancelled if failure.is_some() => failure.unwrap_or_default(),
            State::Held => format!("waits for {}", names(deciding(Decision::Wait))),
            State::Running if node.phase == Phase::Released => "its job is about to be enqueued".to_owned(),
            State::Running if self.cancels(counts) && counts.dead > 0 => {
                format!("it is being cancelled; dead: {}; last error: {error}", counts.dead)
            }
            State::Running if self.cancels(counts) => "it is being cancelled".to_owned(),
            State::Running if counts.open => {
                "the batch is open, and cannot end until it is closed".to_owned()
            }
            State::Running if is_batch && counts.dead > 0 => {
                let (pending, total, dead) = (counts.pending(), counts.total, counts.dead);
                format!("{pending} of {total} jobs have not ended; dead: {dead}; last error: {error}")
            }
            State::Running if is_batch => {
                format!("{} of {} jobs have not ended", counts.pending(), counts.total)
            }
            State::Running | State::Succeeded => String::new(),
            State::Dead if is_batch => {
                format!("{} of {} jobs are dead; last error: {error}", counts.dead, counts.total)
            }
            State::Dead => error.to_owned(),
            State::Cancelled if self.is_cancelled => "the workflow was cancelled".to_owned(),
            State::Cancelled if is_batch => {
                format!("{} of {} jobs were cancelled or deleted", counts.cancelled, counts.total)
            }
            State::Cancelled if node.phase == Phase::Started => "its job was cancelled or deleted".to_owned(),
            State::Cancelled => format!("cancelled together with {}", names(deciding(Decision::Cancel))),
            State::Skipped => match deciding(Decision::Skip).next() {
                Some(earlier) if earlier.state() == State::Skipped => format!("{} was skipped", earlier.name),
                Some(earlier) => format!("{} did not end as dead", earlier.name),
                None => String::new(),
            },
        }
    }
}

fn names<'a>(nodes: impl Iterator<Item = &'a Node>) -> String {
    let mut names: Vec<_> = nodes.map(|node| node.name.as_str()).collect();
    names.dedup();
    match names.split_at_checked(NAMED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
