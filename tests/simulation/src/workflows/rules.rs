//! Checks workflows against the documented rules, using only the ledger.
//!
//! The coordinator may count the ends from different queues in any order, and some time after they happened.
//! A start therefore needs each edge to have allowed it at some time. A start is required only if every order
//! leads to it.

use serde_json::{Value, json};
use windlass_core::id::{JobId, WorkflowId};
use windlass_core::job::{Membership, Payload};
use windlass_core::requests::EdgeKind::{self, Death, End, Success};
use windlass_core::requests::{
    NodeWork, WorkflowNode, WorkflowNodeState as State, WorkflowState, WorkflowView,
};
use windlass_core::workflow::read;

use super::handlers::result_of;
use super::ledger::{FAILURE_NODE, Flow, JobEntry, Ledger, Status};
use super::{COMPENSATED, CONSERVATION, COUNTS, Checked, DEPENDENCIES, STARTED_ONCE, WOKEN, ensure, fault};
use crate::disk::Disk;

/// A node of a workflow, with the history of its jobs.
#[derive(Clone, Copy)]
struct Node<'a> {
    ledger: &'a Ledger,
    flow: &'a Flow,
    at: usize,
}

impl<'a> Node<'a> {
    fn ids(self) -> &'a [JobId] {
        &self.flow.nodes[self.at].jobs
    }

    fn jobs(self) -> impl Iterator<Item = &'a JobEntry> {
        self.ids().iter().map(move |id| &self.ledger.jobs[id])
    }

    fn count(self, status: Status) -> usize {
        self.jobs().filter(|job| job.status == status).count()
    }

    fn has_started(self) -> bool {
        self.flow.nodes[self.at].is_batch || !self.ids().is_empty()
    }

    fn has_died(self) -> bool {
        self.jobs().any(|job| job.has_died)
    }

    /// Returns the earlier nodes, each with the kind of its edge.
    fn edges(self) -> Vec<(Node<'a>, EdgeKind)> {
        let nodes = &self.flow.spec.nodes;
        let position = |name: &str| nodes.iter().position(|node| node.name == name).expect("the node exists");
        nodes[self.at].after.iter().map(|edge| (Node { at: position(&edge.node), ..self }, edge.on)).collect()
    }

    fn state(self) -> State {
        if self.has_started() {
            return match () {
                () if self.flow.nodes[self.at].is_open || self.count(Status::Live) > 0 => State::Running,
                () if self.count(Status::Dead) > 0 => State::Dead,
                () if self.count(Status::Cancelled) > 0 => State::Cancelled,
                () => State::Succeeded,
            };
        }
        let edges: Vec<_> = self.edges().into_iter().map(|(earlier, on)| (earlier.state(), on)).collect();
        let skipping = [
            (State::Skipped, Success),
            (State::Succeeded, Death),
            (State::Cancelled, Death),
            (State::Skipped, Death),
        ];
        match () {
            () if edges.contains(&(State::Cancelled, Success)) => State::Cancelled,
            () if skipping.iter().any(|edge| edges.contains(edge)) => State::Skipped,
            () => State::Held,
        }
    }

    /// Whether an edge from this node says "go" now.
    fn allows(self, on: EdgeKind) -> bool {
        match on {
            Success | EdgeKind::FirstFailure => self.state() == State::Succeeded,
            End => !matches!(self.state(), State::Held | State::Running),
            Death => self.count(Status::Dead) > 0,
        }
    }

    /// Whether an edge from this node has said "go" at some time, in whichever order the ends were counted.
    fn has_allowed(self, on: EdgeKind) -> bool {
        let is_single = !self.flow.nodes[self.at].is_batch;
        self.allows(on) || self.has_died() && (on == Death || on == End && is_single)
    }

    /// Whether an edge from this node has said "go" in some order of counting.
    fn may_have_allowed(self, on: EdgeKind) -> bool {
        let is_closed = !self.flow.nodes[self.at].is_open;
        self.has_allowed(on) || on == End && is_closed && self.jobs().any(|job| job.was_retried)
    }

    /// Whether an edge from this node may pass on this value.
    fn may_pass(self, on: EdgeKind, value: &Value) -> bool {
        let result = |id: &JobId| match self.ledger.jobs[id].status {
            Status::Succeeded => json!(result_of(*id)),
            _ => Value::Null,
        };
        // The job may have been retried or deleted since the value was read.
        let may_differ = on == End && self.has_died();
        match (&self.flow.spec.nodes[self.at].work, on) {
            (NodeWork::Job { .. }, Death) => {
                value["id"] == self.ids()[0].to_string()
                    && value["error"].as_str().is_some_and(|e| !e.is_empty())
            }
            (NodeWork::Job { .. }, _) => {
                *value == self.ids().first().map_or(Value::Null, result) || may_differ && value.is_null()
            }
            (NodeWork::Batch { .. }, Death) => value["total"].is_u64(),
            (NodeWork::Batch { .. }, _) if may_differ => true,
            (NodeWork::Batch { results: true }, _) => {
                *value == Value::from_iter(self.ids().iter().map(result))
            }
            (NodeWork::Batch { results: false }, _) => {
                let (succeeded, cancelled) = (self.count(Status::Succeeded), self.count(Status::Cancelled));
                *value
                    == json!({ "total": self.ids().len(), "succeeded": succeeded, "dead": 0, "cancelled": cancelled })
            }
        }
    }

    fn check_edge(self, on: EdgeKind, value: Option<&Value>) -> Checked {
        let name = &self.flow.spec.nodes[self.at].name;
        let jobs = || self.ids().iter().zip(self.jobs()).collect::<Vec<_>>();
        ensure(self.may_have_allowed(on), DEPENDENCIES, || format!("{name} had no {on:?}: {:?}", jobs()))?;
        ensure(value.is_none_or(|value| self.may_pass(on, value)), DEPENDENCIES, || {
            format!("{name} passed on {value:?} after {on:?}: {:?}", jobs())
        })
    }
}

impl Ledger {
    /// Checks that a single job may start, and that it has the right input.
    pub(super) fn check_start(&mut self, of: Membership, payload: &Payload) -> Checked {
        let flow = &self.flows[&of.workflow];
        if flow.spec.nodes[usize::from(of.node)].name == FAILURE_NODE {
            let others = flow.nodes[..usize::from(of.node)].iter().flat_map(|node| node.jobs.clone());
            let others = self.with_descendants(others.collect());
            let open = others.iter().find(|id| matches!(self.jobs[id].status, Status::Live | Status::Dead));
            ensure(open.is_none(), COMPENSATED, || {
                format!("{of:?} started although {open:?} can still run")
            })?;
            self.note("start of a failure node");
            return Ok(());
        }
        ensure(!flow.is_cancelled, DEPENDENCIES, || format!("{of:?} started after a cancellation"))?;
        let (node, spec) =
            (Node { ledger: self, flow, at: of.node.into() }, &flow.spec.nodes[usize::from(of.node)]);
        let input: Value = serde_json::from_slice(&payload.data).map_err(fault)?;
        let has_payload = matches!(spec.work, NodeWork::Job { has_payload: true, .. });
        ensure(!has_payload || input["own"] == 1, DEPENDENCIES, || format!("{of:?} lost its payload"))?;
        for ((earlier, on), edge) in node.edges().into_iter().zip(&spec.after) {
            let value = match &edge.field {
                Some(field) => Some(&input[field]),
                None if has_payload => None,
                None if spec.after.len() == 1 => Some(&input),
                None => Some(&input[&edge.node]),
            };
            earlier.check_edge(on, value)?;
        }
        let edges: Vec<_> = spec.after.iter().map(|edge| edge.on).collect();
        for on in edges {
            self.note(match on {
                Success | EdgeKind::FirstFailure => "start after a success",
                End => "start after an end",
                Death => "start after a death",
            });
        }
        Ok(())
    }

    pub(super) fn check_parent_signal(&mut self, child: WorkflowId, value: &Payload) -> Checked {
        self.note("signal for a parent");
        let (flow, value): (_, Value) =
            (&self.flows[&child], serde_json::from_slice(&value.data).map_err(fault)?);
        let node = Node { ledger: self, flow, at: 0 };
        let is_cancelled =
            flow.is_cancelled || self.has_lost_parent(&flow.spec) || self.ends_with_parent(&flow.spec);
        match (value.get("result"), &flow.spec.parent) {
            (Some(result), Some(parent)) => node.check_edge(parent.on, Some(result)),
            _ if value["job"].is_string() => {
                let all = self.with_descendants(node.ids().to_vec());
                let open = all.iter().find(|id| matches!(self.jobs[id].status, Status::Live | Status::Dead));
                let named =
                    node.ids().iter().find(|id| value["job"] == id.to_string()).map(|id| &self.jobs[id]);
                let has_failed = named.is_some_and(|job| job.has_died || job.status == Status::Cancelled);
                ensure(has_failed && open.is_none(), COMPENSATED, || {
                    format!("{child} gave {value} before {open:?}")
                })?;
                self.note("first failure");
                Ok(())
            }
            _ => ensure(is_cancelled || node.state() == State::Cancelled, DEPENDENCIES, || {
                format!("the parent of {child} got {value}")
            }),
        }
    }

    /// Checks all jobs and workflows when nothing more can happen without the operator.
    pub(super) fn check_quiet(&mut self, disk: &Disk) -> Checked {
        // A parent that waits for a dead child may hold up its own parent and its ordered group.
        let needs_operator = self.flows.values().any(|flow| {
            let parent =
                flow.spec.parent.as_ref().filter(|parent| parent.on == Success && !flow.is_cancelled);
            parent.is_some_and(|parent| self.jobs[&parent.lease.id].status == Status::Live)
                && Node { ledger: self, flow, at: 0 }.state() == State::Dead
        });
        for (id, job) in &self.jobs {
            ensure(job.is_in_queue, STARTED_ONCE, || format!("{id} never reached its queue: {job:?}"))?;
            ensure(job.status != Status::Live || needs_operator, WOKEN, || {
                format!("{id} still waits: {job:?}")
            })?;
        }
        let mut has_deleted = false;
        for (id, flow) in &self.flows {
            let view = read::by_id(disk, *id).map_err(fault)?.map(|workflow| workflow.view());
            has_deleted |= view.is_none();
            view.iter().try_for_each(check_explained)?;
            match flow.has_failure_node() {
                true => self.check_failure_node(flow, view.as_ref())?,
                false => self.check_workflow(*id, flow, view.as_ref())?,
            }
        }
        if has_deleted {
            self.note("deleted workflow");
        }
        Ok(())
    }

    /// Checks that a workflow which has stopped has either succeeded or started its failure node.
    fn check_failure_node(&self, flow: &Flow, view: Option<&WorkflowView>) -> Checked {
        let Some((failure, others)) = flow.nodes.split_last() else { return Ok(()) };
        let has = |status| others.iter().flat_map(|node| &node.jobs).any(|id| self.jobs[id].status == status);
        let is_right = match view.map(|view| view.state) {
            None => true,
            // Only a compensation that has failed stays dead.
            Some(WorkflowState::Running) => {
                has(Status::Live)
                    || has(Status::Dead)
                    || self.flows.values().any(|flow| flow.is_orphan)
                    || failure.jobs.iter().any(|id| self.jobs[id].status == Status::Live)
            }
            Some(WorkflowState::Succeeded) => {
                failure.jobs.is_empty() && !has(Status::Cancelled) && !has(Status::Dead)
            }
            Some(WorkflowState::Dead | WorkflowState::Cancelled) => failure.jobs.len() == 1,
        };
        ensure(is_right, COMPENSATED, || format!("the failure node has {failure:?}: {view:?}"))
    }

    fn check_workflow(&self, id: WorkflowId, flow: &Flow, view: Option<&WorkflowView>) -> Checked {
        let nodes: Vec<_> = (0..flow.nodes.len()).map(|at| Node { ledger: self, flow, at }).collect();
        let has = |state| nodes.iter().any(|node| node.state() == state);
        // The end of a parent cancels a child that has not finished when that end is counted.
        let has_died = nodes.iter().any(|node| node.has_died());
        let follows_parent = self.has_lost_parent(&flow.spec)
            && (view.is_none_or(|view| view.state == WorkflowState::Cancelled)
                || !flow.is_orphan && has(State::Running) && !has_died);
        let has_failed = flow.has_first_failure && !self.has_lost_parent(&flow.spec);
        let is_cancelled = flow.is_cancelled || follows_parent || has_failed;
        for node in nodes.iter().filter(|node| !is_cancelled && !node.has_started()) {
            let edges = node.edges();
            let must_start = match edges[..] {
                [(earlier, on)] => earlier.has_allowed(on),
                _ => edges.iter().all(|(earlier, on)| earlier.allows(*on)),
            };
            ensure(!must_start, STARTED_ONCE, || {
                format!("node {} of {id} did not start: {view:?}", node.at)
            })?;
        }
        let state = match () {
            () if is_cancelled => WorkflowState::Cancelled,
            () if has(State::Running) => WorkflowState::Running,
            () if has(State::Dead) => WorkflowState::Dead,
            () if has(State::Cancelled) => WorkflowState::Cancelled,
            () => WorkflowState::Succeeded,
        };
        let Some(view) = view else {
            let has_finished = matches!(state, WorkflowState::Succeeded | WorkflowState::Cancelled);
            return ensure(has_finished && flow.spec.retention_ms.is_some(), CONSERVATION, || {
                format!("{id} was deleted early, in the state {state:?}")
            });
        };
        ensure(view.state == state, COUNTS, || format!("the state should be {state:?}: {view:?}"))?;
        for (node, shown) in nodes.iter().zip(&view.nodes) {
            let counts =
                [Status::Succeeded, Status::Dead, Status::Cancelled].map(|status| node.count(status) as u64);
            let has_counts = shown.batch.is_none_or(|batch| {
                [batch.succeeded, batch.dead, batch.cancelled] == counts
                    && batch.total == node.ids().len() as u64
            });
            let has_state = match (node.state(), shown.state) {
                (_, State::Cancelled) if is_cancelled && (shown.batch.is_some() || !node.has_started()) => {
                    true
                }
                // A node that is skipped first stays skipped when another edge would cancel it later.
                (State::Cancelled, State::Skipped) => !node.has_started(),
                (state, shown) => state == shown,
            };
            ensure(has_counts && has_state, COUNTS, || {
                format!("a node of {id} should be {:?} with {counts:?}: {shown:?}", node.state())
            })?;
        }
        Ok(())
    }
}

/// Checks that a workflow which has not ended says what it waits for. A node's job explains itself.
fn check_explained(view: &WorkflowView) -> Checked {
    let waits = |node: &&WorkflowNode| matches!(node.state, State::Held | State::Running | State::Dead);
    let mut waiting = view.nodes.iter().filter(waits).peekable();
    let has_ended = matches!(view.state, WorkflowState::Succeeded | WorkflowState::Cancelled);
    let has_cause = has_ended || waiting.peek().is_some();
    ensure(has_cause && waiting.all(|node| node.job.is_some() || !node.reason.is_empty()), WOKEN, || {
        format!("the workflow does not say what it waits for: {view:?}")
    })
}
