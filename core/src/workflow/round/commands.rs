//! Executes the commands that change a workflow. A refused command changes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::{Opened, Round};
use crate::id::{JobId, QueueName, WorkflowId};
use crate::job::{JobSpec, Membership};
use crate::queue::read::Reads;
use crate::requests::{ApiError, BatchAdded, ErrorCode, NodeWork, Response, WorkflowSpec, WorkflowStarted};
use crate::store::versioned::encode;
use crate::store::{ReadError, Write};
use crate::time::Timestamp;
use crate::workflow::keys;
use crate::workflow::record::{ParentSignal, Workflow};

/// A command for the coordinator. The answers are those of the corresponding requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkflowCommand {
    /// Starts a workflow.
    Start {
        /// The [checked](crate::workflow::check_spec) workflow.
        spec: Box<WorkflowSpec>,
        /// When the parent was enqueued, if there is one.
        parent_enqueued_at: Timestamp,
        /// Writes to commit with the start, even if it is a duplicate.
        alongside: Vec<Write>,
    },
    /// Adds jobs to a batch.
    Add {
        /// The workflow and the position of the batch.
        to: (WorkflowId, u16),
        /// The [checked](crate::workflow::check_addition) jobs.
        jobs: Vec<(QueueName, JobSpec)>,
        /// The idempotency key.
        key: Option<String>,
    },
    /// Closes the batch at this position.
    Close(WorkflowId, u16),
    /// Cancels a workflow.
    Cancel(WorkflowId),
    /// Records that the parent has its signal, or has ended.
    ParentSignalled(WorkflowId),
    /// Does nothing. Its answer shows that a round has counted the end records, unless there were too many.
    CountEnds,
    /// Deletes a workflow that has finished, as the end of its retention does.
    Delete(WorkflowId),
}

impl WorkflowCommand {
    /// Whether the command can make a workflow use another queue.
    #[must_use]
    pub fn names_queues(&self) -> bool {
        matches!(self, WorkflowCommand::Start { .. } | WorkflowCommand::Add { .. })
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        1024 + match self {
            WorkflowCommand::Start { spec, .. } => spec.bytes(),
            WorkflowCommand::Add { jobs, .. } => jobs.iter().map(|(_, job)| job.weight()).sum(),
            _ => 0,
        }
    }
}

type Answer = Result<Response, ApiError>;

fn hex(hash: Sha256, bytes: usize) -> String {
    hash.finalize().iter().take(bytes).map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the start of the names of the workflows that a job has started. The hash separates jobs that have
/// the same id.
pub(super) fn children_prefix(queue: &QueueName, job: JobId, enqueued_at: Timestamp) -> String {
    let hash = Sha256::new().chain_update(enqueued_at.0.to_be_bytes()).chain_update(queue.as_str());
    format!("{job}.{}.", hex(hash, 4))
}

/// Returns the name of the workflow that a job starts for its wait `step`.
#[must_use]
pub fn child_name(queue: &QueueName, job: JobId, enqueued_at: Timestamp, step: &str) -> String {
    children_prefix(queue, job, enqueued_at) + &hex(Sha256::new().chain_update(step), 8)
}

impl<S: Reads + ?Sized> Round<'_, S> {
    pub(super) fn execute(&mut self, command: WorkflowCommand) -> Result<Answer, ReadError> {
        let (now, done) = (self.now, |count| Response::Done { count });
        match command {
            WorkflowCommand::Start { spec, parent_enqueued_at, alongside } => {
                let answer = self.start(&spec, parent_enqueued_at)?;
                for write in alongside.into_iter().filter(|_| answer.is_ok()) {
                    match write {
                        Write::Put { key, value } => self.store.put(key, value),
                        Write::Delete { key } => self.store.delete(key),
                    }
                }
                Ok(answer)
            }
            WorkflowCommand::Add { to, jobs, key } => self.add(to, jobs, key.as_deref()),
            WorkflowCommand::Close(id, node) => {
                self.change(id, |workflow| workflow.close(node, now).map(done))
            }
            WorkflowCommand::Cancel(id) => self.change(id, |workflow| match workflow.cancel(now) {
                true => Ok(Response::Workflow(Box::new(workflow.view()))),
                false => {
                    let text = format!("workflow {} has already succeeded", workflow.name);
                    Err(ApiError::new(ErrorCode::Conflict, text))
                }
            }),
            WorkflowCommand::ParentSignalled(id) => self.change(id, |workflow| {
                workflow.set_parent_signal(ParentSignal::Done);
                Ok(done(1))
            }),
            WorkflowCommand::CountEnds => Ok(Ok(done(0))),
            WorkflowCommand::Delete(id) => self.change(id, |workflow| workflow.expire().map(|()| done(1))),
        }
    }

    fn change<T>(
        &mut self,
        id: WorkflowId,
        change: impl FnOnce(&mut Workflow) -> Result<T, ApiError>,
    ) -> Result<Result<T, ApiError>, ReadError> {
        let gone = || Err(ApiError::new(ErrorCode::NotFound, format!("workflow {id} has been deleted")));
        Ok(self.open(id)?.map_or_else(gone, change))
    }

    fn start(&mut self, spec: &WorkflowSpec, parent_enqueued_at: Timestamp) -> Result<Answer, ReadError> {
        let id = WorkflowId(self.new_id());
        let name = match &spec.parent {
            Some(parent) => {
                child_name(&parent.lease.queue, parent.lease.id, parent_enqueued_at, &parent.step)
            }
            None => spec.name.clone().unwrap_or_else(|| id.to_string()),
        };
        if let Some(known) = self.store.get(&keys::name(&name))? {
            let started = WorkflowStarted { id: keys::id_in(&known)?, name, duplicate: true };
            return Ok(Ok(Response::WorkflowStarted(started)));
        }
        let workflow = match Workflow::new(id, name.clone(), spec, self.now) {
            Ok(workflow) => workflow,
            Err(error) => return Ok(Err(error)),
        };
        for (at, node) in (0..).zip(&spec.nodes) {
            if let NodeWork::Job { job, .. } = &node.work {
                self.store.put(keys::node_job(id, at), encode(job));
            }
        }
        self.store.put(keys::name(&name), keys::id_value(id));
        self.bytes += spec.bytes();
        self.opened.insert(id, Opened { workflow, stored: Bytes::new(), index: BTreeSet::new() });
        Ok(Ok(Response::WorkflowStarted(WorkflowStarted { id, name, duplicate: false })))
    }

    /// Counts and enqueues jobs in the same commit, so that none of them can end before it is counted.
    fn add(
        &mut self,
        (id, node): (WorkflowId, u16),
        jobs: Vec<(QueueName, JobSpec)>,
        key: Option<&str>,
    ) -> Result<Answer, ReadError> {
        let (key, now) = (key.map(|key| keys::addition(id, node, key)), self.now);
        if let Some(key) = &key
            && self.store.get(key)?.is_some()
        {
            let added = |total| Response::BatchAdded(BatchAdded { total, duplicate: true });
            return self.change(id, |workflow| Ok(added(workflow.node(node).counts.total)));
        }
        let queues: Vec<_> = jobs.iter().map(|(queue, _)| queue).collect();
        let mut member = match self.change(id, |workflow| workflow.add(node, &queues, now))? {
            Ok(first) => first,
            Err(error) => return Ok(Err(error)),
        };
        for (queue, job) in jobs {
            self.enqueue(queue, job, Membership { workflow: id, node, member });
            member += 1;
        }
        if let Some(key) = key {
            self.store.put(key, Bytes::new());
        }
        Ok(Ok(Response::BatchAdded(BatchAdded { total: member, duplicate: false })))
    }
}
