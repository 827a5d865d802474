//! Records the durable history of jobs and workflows, and checks each entry against the earlier ones.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::id::{JobId, WorkflowId};
use windlass_core::job::{JobState, Membership};
use windlass_core::requests::{
    ApiError, EdgeKind, ErrorCode, NodeWork, Response, WorkflowSpec, WorkflowStarted,
};
use windlass_core::workflow::{NodeJob, WorkflowCommand, read};

use super::{CONSERVATION, COUNTS, Checked, STARTED_ONCE, Situations, ensure, fault};
use crate::disk::Disk;
use crate::queue_host::queue_index;

/// The name of the last node of a workflow that has a failure node.
pub(super) const FAILURE_NODE: &str = "failure";

/// What a queue has done with a job.
#[derive(Debug)]
pub(super) enum Change {
    /// It has taken a job of this kind.
    Enqueued(String),
    Became(JobState),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Status {
    #[default]
    Live,
    Dead,
    Succeeded,
    /// The job was cancelled or deleted, or has expired.
    Cancelled,
}

#[derive(Debug, Default)]
pub(super) struct JobEntry {
    pub(super) queue: usize,
    pub(super) kind: String,
    pub(super) of: Option<Membership>,
    pub(super) status: Status,
    pub(super) is_in_queue: bool,
    pub(super) has_died: bool,
    pub(super) was_retried: bool,
}

impl JobEntry {
    /// Whether the job has ended at some time, even if it runs again.
    pub(super) fn has_ended(&self) -> bool {
        self.has_died || self.status != Status::Live
    }
}

#[derive(Debug, Default)]
pub(super) struct NodeEntry {
    pub(super) jobs: Vec<JobId>,
    pub(super) is_batch: bool,
    pub(super) is_open: bool,
    /// The number of jobs in the accepted additions.
    pub(super) added: usize,
    keys: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Flow {
    pub(super) spec: WorkflowSpec,
    pub(super) nodes: Vec<NodeEntry>,
    /// Whether a request to cancel it was accepted.
    pub(super) is_cancelled: bool,
    /// Whether a job has failed, and its parent waits for that. It cancels the workflow unless the parent has
    /// ended first.
    pub(super) has_first_failure: bool,
    /// Whether its parent ended between the check of its lease and the start, so that no round cancels it.
    /// The real server then cancels it after the start, which is not simulated.
    pub(super) is_orphan: bool,
}

impl Flow {
    pub(super) fn has_failure_node(&self) -> bool {
        self.spec.nodes.last().is_some_and(|node| node.name == FAILURE_NODE)
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) jobs: BTreeMap<JobId, JobEntry>,
    pub(super) flows: BTreeMap<WorkflowId, Flow>,
    names: BTreeMap<String, WorkflowId>,
    pub(super) situations: Situations,
}

impl Ledger {
    pub(super) fn note(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    /// Returns the batches that no handler closes, and whether each is open.
    pub(super) fn batches(&self) -> impl Iterator<Item = ((WorkflowId, u16), bool)> {
        let flows = self.flows.iter().filter(|(_, flow)| flow.spec.parent.is_none() || flow.is_orphan);
        flows.flat_map(|(id, flow)| {
            let batches = (0..).zip(&flow.nodes).filter(|(_, node)| node.is_batch);
            batches.map(move |(at, node)| ((*id, at), node.is_open))
        })
    }

    /// Whether the workflow has a parent that will not run again.
    pub(super) fn has_lost_parent(&self, spec: &WorkflowSpec) -> bool {
        let parent = spec.parent.as_ref().and_then(|parent| self.jobs.get(&parent.lease.id));
        parent.is_some_and(|job| matches!(job.status, Status::Succeeded | Status::Cancelled))
    }

    /// Whether the parent is being ended with its own workflow. One round cancels both the parent and those
    /// of its children that it no longer waits for, so their signal can come before the parent has ended.
    pub(super) fn ends_with_parent(&self, spec: &WorkflowSpec) -> bool {
        let Some(parent) = spec.parent.as_ref().and_then(|it| self.jobs.get(&it.lease.id)) else {
            return false;
        };
        parent.of.and_then(|of| self.flows.get(&of.workflow)).is_some_and(|flow| {
            let may_have_failed = flow.has_failure_node() && parent.has_died;
            may_have_failed
                || flow.has_first_failure
                || flow.is_cancelled
                || self.has_lost_parent(&flow.spec)
                || self.ends_with_parent(&flow.spec)
        })
    }

    /// Returns these jobs and their descendants, as far as the server still knows how they are related.
    pub(super) fn with_descendants(&self, mut jobs: Vec<JobId>) -> Vec<JobId> {
        let mut at = 0;
        while let Some(id) = jobs.get(at).copied() {
            let is_child =
                |flow: &&Flow| flow.spec.parent.as_ref().is_some_and(|parent| parent.lease.id == id);
            let children = self.flows.values().filter(is_child).filter(|flow| !flow.is_orphan);
            // The dead jobs of a workflow can outlive it.
            let kept = children.filter(|flow| flow.spec.retention_ms.is_none());
            jobs.extend(kept.flat_map(|flow| &flow.nodes).flat_map(|node| &node.jobs));
            at += 1;
        }
        jobs
    }

    pub(super) fn change_job(&mut self, queue: usize, id: JobId, change: Change) -> Checked {
        let job = self.jobs.entry(id).or_default();
        let state = match change {
            Change::Enqueued(kind) => {
                (job.queue, job.kind) = (queue, kind);
                let is_new = !std::mem::replace(&mut job.is_in_queue, true);
                return ensure(is_new, STARTED_ONCE, || format!("job {id} was enqueued twice"));
            }
            Change::Became(state) => state,
        };
        let has_ended = matches!(job.status, Status::Succeeded | Status::Cancelled);
        let is_forbidden = state == JobState::Expired || has_ended && !state.is_final();
        ensure(job.of.is_none() || !is_forbidden, CONSERVATION, || format!("{id} became {state}: {job:?}"))?;
        let was_dead = job.status == Status::Dead;
        job.status = match state {
            JobState::Dead => Status::Dead,
            // Deleting the record of a job that has succeeded does not change its outcome.
            _ if has_ended && state.is_final() => job.status,
            JobState::Succeeded => Status::Succeeded,
            JobState::Cancelled | JobState::Expired => Status::Cancelled,
            _ => Status::Live,
        };
        job.has_died |= job.status == Status::Dead;
        let has_failed = matches!(job.status, Status::Dead | Status::Cancelled);
        if let Some(flow) = job.of.filter(|_| has_failed).and_then(|of| self.flows.get_mut(&of.workflow)) {
            flow.has_first_failure =
                flow.spec.parent.as_ref().is_some_and(|it| it.on == EdgeKind::FirstFailure);
        }
        if was_dead && job.status == Status::Live {
            job.was_retried = true;
            self.note("retried job");
        }
        Ok(())
    }

    pub(super) fn record_command(
        &mut self,
        disk: &Disk,
        command: &WorkflowCommand,
        answer: &Result<Response, ApiError>,
    ) -> Checked {
        match (command, answer) {
            // The check of a quiet system shows whether the workflow was rightly deleted.
            (_, Err(error)) if error.code == ErrorCode::NotFound => {}
            (WorkflowCommand::Start(start), Ok(Response::WorkflowStarted(started))) => {
                self.record_start(disk, &start.spec, started)?;
            }
            (
                WorkflowCommand::Add { to: (id, at), jobs, offset: Some(offset), .. },
                Ok(Response::BatchAdded(added)),
            ) => {
                let node = self.node(*id, *at);
                node.added = node.added.max(*offset as usize + jobs.len());
                ensure(added.total == node.added as u64, STARTED_ONCE, || format!("{node:?} has {added:?}"))?;
            }
            (
                WorkflowCommand::Add { to: (id, at), jobs, key, offset: None },
                Ok(Response::BatchAdded(added)),
            ) => {
                let node = self.node(*id, *at);
                let is_repeated = key.clone().is_some_and(|key| !node.keys.insert(key));
                node.added += if is_repeated { 0 } else { jobs.len() };
                ensure((added.duplicate, added.total) == (is_repeated, node.added as u64), COUNTS, || {
                    format!("the addition {key:?} to {node:?} was answered with {added:?}")
                })?;
                self.note(if is_repeated { "repeated addition" } else { "addition" });
            }
            (WorkflowCommand::Add { to: (id, at), key, .. }, Err(error)) => {
                let (flow, at) = (&self.flows[id], usize::from(*at));
                let node = &flow.nodes[at];
                let has_ended = !node.is_open && node.jobs.iter().all(|job| self.jobs[job].has_ended());
                let is_over = has_ended
                    || flow.is_cancelled
                    || flow.has_first_failure
                    || flow.has_failure_node()
                    || self.has_lost_parent(&flow.spec);
                ensure(is_over && key.as_ref().is_none_or(|key| !node.keys.contains(key)), COUNTS, || {
                    format!("the addition {key:?} to {node:?} was refused: {error}")
                })?;
            }
            (WorkflowCommand::Close(id, at), Ok(_)) => self.node(*id, *at).is_open = false,
            (WorkflowCommand::Cancel(id), Ok(_)) => {
                self.flows.entry(*id).and_modify(|flow| flow.is_cancelled = true);
                self.note("cancelled workflow");
            }
            (WorkflowCommand::Cancel(_), Err(_)) | (_, Ok(_)) => {}
            (_, Err(error)) => return Err(fault(error)),
        }
        Ok(())
    }

    fn node(&mut self, id: WorkflowId, at: u16) -> &mut NodeEntry {
        &mut self.flows.get_mut(&id).expect("the workflow was started").nodes[usize::from(at)]
    }

    fn record_start(&mut self, disk: &Disk, spec: &WorkflowSpec, started: &WorkflowStarted) -> Checked {
        let earlier = self.names.insert(started.name.clone(), started.id);
        if started.duplicate {
            self.note("repeated start");
            return ensure(earlier == Some(started.id), STARTED_ONCE, || format!("{started:?} is unknown"));
        }
        let kept = earlier.map(|id| read::by_id(disk, id)).transpose().map_err(fault)?.flatten();
        ensure(kept.is_none(), STARTED_ONCE, || format!("{} was started twice", started.name))?;
        let nodes = spec.nodes.iter().map(|node| {
            let is_batch = matches!(node.work, NodeWork::Batch { .. });
            NodeEntry { is_batch, is_open: is_batch, ..NodeEntry::default() }
        });
        let is_orphan = self.has_lost_parent(spec);
        let flow = Flow {
            spec: spec.clone(),
            nodes: nodes.collect(),
            is_cancelled: false,
            has_first_failure: false,
            is_orphan,
        };
        self.flows.insert(started.id, flow);
        Ok(())
    }

    /// Records a job that a round has committed.
    pub(super) fn record_job(&mut self, new: &NodeJob) -> Checked {
        let (of, id) = (new.membership, new.job.id.expect("the jobs of a round have ids"));
        let node = self.node(of.workflow, of.node);
        let (is_batch, expected) = (node.is_batch, if node.is_batch { node.added } else { 1 });
        let is_next = of.member == node.jobs.len() as u64 && node.jobs.len() < expected;
        ensure(is_next, STARTED_ONCE, || format!("{of:?} was enqueued for {node:?}"))?;
        node.jobs.push(id);
        let (queue, kind) = (queue_index(&new.queue), new.job.kind.clone());
        self.jobs.insert(id, JobEntry { queue, kind, of: Some(of), ..JobEntry::default() });
        if is_batch { Ok(()) } else { self.check_start(of, &new.job.payload) }
    }
}
