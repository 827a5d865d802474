//! Executes the commands that change a workflow. A refused command changes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::{OpenWorkflow, Round};
use crate::access::QueuePattern;
use crate::id::{QueueName, WorkflowId};
use crate::job::Membership;
use crate::job::{JobSpec, Payload};
use crate::limits;
use crate::requests::{
    ApiError, EdgeKind, ErrorCode, NodeWork, Response, SignalSent, WorkflowOptions, WorkflowSpec,
    WorkflowStarted, ops,
};
use crate::store::features::Feature;
use crate::store::reads::Reads;
use crate::store::versioned::{decode, encode};
use crate::store::{ReadError, Write};
use crate::time::Timestamp;
use crate::workflow::record::{ParentSignal, Phase, Workflow};
use crate::workflow::{child_name, end_signal_name, keys};

/// A command for the coordinator. The answers are those of the corresponding requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkflowCommand {
    /// Starts a workflow.
    Start(Box<WorkflowStart>),
    /// Adds jobs to a batch.
    Add {
        /// The workflow and the position of the batch.
        to: (WorkflowId, u16),
        /// The [checked](crate::workflow::check_addition) jobs.
        jobs: Vec<(QueueName, JobSpec)>,
        /// The idempotency key.
        key: Option<String>,
        /// The position of the first job: among the jobs with this key, or else in the batch. The jobs that
        /// the batch already has are then skipped.
        offset: Option<u64>,
    },
    /// Closes the batch at this position.
    Close(WorkflowId, u16),
    /// Cancels a workflow.
    Cancel(WorkflowId),
    /// Records that the parent has its signal, or has ended.
    ParentSignalled(WorkflowId),
    /// Does nothing. Its answer is 0 if a round has counted the end records, and 1 if there were too many.
    CountEnds,
    /// Deletes a workflow that has finished, as the end of its retention does.
    Delete(WorkflowId),
    /// Cancels a workflow without compensation.
    Terminate(WorkflowId),
    /// Stores a signal for a node whose job has not been enqueued. Otherwise the answer is the workflow.
    Signal {
        /// The workflow and the position of the node.
        to: (WorkflowId, u16),
        /// The name of the signal.
        name: String,
        /// The value.
        value: Payload,
    },
    /// Records that a woken parent has been told of the end of the workflow.
    EndSignalled(WorkflowId),
    /// Terminates a workflow, and deletes it as soon as its jobs have ended.
    Erase(WorkflowId),
    /// Deletes the results, errors and held jobs of these members.
    Forget(Vec<Membership>),
    /// Cancels a workflow with its dead jobs, because its parent no longer needs the results. The parent
    /// still gets its signal. The answer is 0 if the workflow had already ended for the parent.
    Abandon(WorkflowId),
}

/// A workflow to start. See [`WorkflowCommand::Start`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WorkflowStart {
    /// The [checked](crate::workflow::check_spec) workflow.
    pub spec: WorkflowSpec,
    /// The [checked](crate::workflow::check_options) options.
    pub options: WorkflowOptions,
    /// The queues to which the caller is limited.
    pub scope: Vec<QueuePattern>,
    /// When the parent was enqueued, if there is one.
    pub parent_enqueued_at: Timestamp,
    /// Writes to commit with the start, even if it is a duplicate.
    pub alongside: Vec<Write>,
    /// The workflow to which the parent belongs.
    pub ancestor: Option<WorkflowId>,
}

impl WorkflowStart {
    /// Creates a start for a caller that may use all queues.
    pub fn new(spec: WorkflowSpec, options: WorkflowOptions) -> WorkflowStart {
        WorkflowStart { spec, options, ..WorkflowStart::default() }
    }
}

impl WorkflowCommand {
    /// Returns the command which records that a parent has got the signal `name` from this workflow.
    pub fn after_signal(id: WorkflowId, name: &str) -> WorkflowCommand {
        match name == end_signal_name(id) {
            true => WorkflowCommand::EndSignalled(id),
            false => WorkflowCommand::ParentSignalled(id),
        }
    }

    /// Whether the command can make a workflow use another queue.
    pub fn names_queues(&self) -> bool {
        matches!(self, WorkflowCommand::Start(_) | WorkflowCommand::Add { .. })
    }

    /// Returns the approximate size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        1024 + match self {
            WorkflowCommand::Start(start) => start.spec.bytes(),
            WorkflowCommand::Signal { value, .. } => value.data.len(),
            WorkflowCommand::Add { jobs, .. } => jobs.iter().map(|(_, job)| job.weight()).sum(),
            _ => 0,
        }
    }
}

pub(super) type Answer = Result<Response, ApiError>;

impl<S: Reads + ?Sized> Round<'_, S> {
    pub(super) fn execute(&mut self, command: WorkflowCommand) -> Result<Answer, ReadError> {
        let (now, done) = (self.now, |count| Response::Done(ops::Done { count }));
        match command {
            WorkflowCommand::Start(start) => self.start(*start),
            WorkflowCommand::Add { to: (id, node), jobs, key, offset } => {
                self.add(id, node, jobs, key.as_deref(), offset)
            }
            WorkflowCommand::Cancel(id) => self.stop(id, Workflow::cancel),
            WorkflowCommand::Terminate(id) => self.stop(id, Workflow::terminate),
            WorkflowCommand::Signal { to: (id, node), name, value } => self.signal(id, node, &name, &value),
            WorkflowCommand::Close(id, node) => {
                self.change(id, |workflow| workflow.close(node, now).map(done))
            }
            WorkflowCommand::ParentSignalled(id) => self.change(id, |workflow| {
                workflow.set_parent_signal(ParentSignal::Done);
                Ok(done(1))
            }),
            WorkflowCommand::CountEnds => Ok(Ok(done(self.has_uncounted_ends.into()))),
            WorkflowCommand::EndSignalled(id) => self.change(id, |workflow| {
                workflow.extension.end_signal = Some(ParentSignal::Done);
                Ok(done(1))
            }),
            WorkflowCommand::Abandon(id) => self.change(id, |workflow| {
                let is_awaited = workflow.is_awaited();
                if is_awaited {
                    workflow.end_for_good(now);
                }
                Ok(done(is_awaited.into()))
            }),
            WorkflowCommand::Erase(id) => self.erase(id),
            WorkflowCommand::Forget(members) => self.forget(&members),
            WorkflowCommand::Delete(id) => self.change(id, |workflow| workflow.expire().map(|()| done(1))),
        }
    }

    pub(super) fn change<T>(
        &mut self,
        id: WorkflowId,
        change: impl FnOnce(&mut Workflow) -> Result<T, ApiError>,
    ) -> Result<Result<T, ApiError>, ReadError> {
        let gone = || Err(ApiError::new(ErrorCode::NotFound, format!("workflow {id} has been deleted")));
        Ok(self.open(id)?.map_or_else(gone, change))
    }

    fn stop(
        &mut self,
        id: WorkflowId,
        how: fn(&mut Workflow, Timestamp) -> bool,
    ) -> Result<Answer, ReadError> {
        let now = self.now;
        self.change(id, |workflow| match how(workflow, now) {
            true => Ok(Response::Workflow(Box::new(workflow.view()))),
            false => Err(conflict(format!("workflow {} has already succeeded", workflow.name))),
        })
    }

    fn start(&mut self, start: WorkflowStart) -> Result<Answer, ReadError> {
        let answer = self.create(&start)?;
        for write in start.alongside.into_iter().filter(|_| answer.is_ok()) {
            match write {
                Write::Put { key, value } => self.store.put(key, value),
                Write::Delete { key } => self.store.delete(key),
            }
        }
        Ok(answer)
    }

    fn create(&mut self, start: &WorkflowStart) -> Result<Answer, ReadError> {
        let (id, spec, digest) = (WorkflowId(self.new_id()), &start.spec, start.options.digest.as_ref());
        let name = match &spec.parent {
            Some(parent) => {
                child_name(&parent.lease.queue, parent.lease.id, start.parent_enqueued_at, &parent.step)
            }
            None => spec.name.clone().unwrap_or_else(|| id.to_string()),
        };
        if let Some(id) = self.holder_of(&name, spec.parent.is_some())? {
            if let Some(digest) = digest
                && let Some(first) = self.store.get(&keys::digest(id))?
                && !crate::workflow::digests_agree(&String::from_utf8_lossy(&first), digest)
            {
                return Ok(Err(conflict(format!(
                    "the job has started workflow {id} with other children, whose digest differs; pass the \
                     same jobs in the same order in every run, for example by computing them in a step"
                ))));
            }
            // The parent may have lost its signal, because an operator has reset the loop around its wait.
            if spec.parent.is_some()
                && let Some(parent) = self.open(id)?.and_then(|workflow| workflow.parent.as_mut())
                && parent.signal == ParentSignal::Done
            {
                parent.signal = ParentSignal::Due;
            }
            return Ok(Ok(Response::WorkflowStarted(WorkflowStarted { id, name, duplicate: true })));
        }
        let workflow = match Workflow::new(id, name.clone(), start, self.now) {
            Ok(workflow) => workflow,
            Err(error) => return Ok(Err(error)),
        };
        for (at, node) in (0..).zip(&spec.nodes) {
            if let NodeWork::Job { job, .. } = &node.work {
                self.store.put(keys::node_job(id, at), encode(job));
            }
        }
        digest.into_iter().for_each(|digest| self.store.put(keys::digest(id), digest.clone().into()));
        if spec.parent.as_ref().is_some_and(|parent| parent.on == EdgeKind::FirstFailure) {
            self.store.put(Feature::FirstFailure.marker().key().clone(), Bytes::new());
        }
        self.store.put(keys::name(&name), keys::id_value(id));
        start.ancestor.into_iter().try_for_each(|ancestor| self.link(ancestor, id))?;
        self.bytes += spec.bytes();
        self.opened.insert(
            id,
            OpenWorkflow { workflow, stored: Bytes::new(), index: BTreeSet::new(), standing: None },
        );
        Ok(Ok(Response::WorkflowStarted(WorkflowStarted { id, name, duplicate: false })))
    }

    /// Returns the workflow with this name. Children that were cancelled for a compensation give up their
    /// name, because the compensation may run the same jobs, such as a refund that had already begun.
    fn holder_of(&mut self, name: &str, is_child: bool) -> Result<Option<WorkflowId>, ReadError> {
        let Some(id) = self.store.get(&keys::name(name))?.map(|id| keys::id_in(&id)).transpose()? else {
            return Ok(None);
        };
        if is_child && let Some(old) = self.open(id)?.filter(|old| old.was_interrupted()) {
            old.name = format!("{name}.{id}");
            let key = keys::name(&old.name);
            self.store.put(key, keys::id_value(id));
            return Ok(None);
        }
        Ok(Some(id))
    }

    /// Puts a signal into a header of the node's job, so that the job cannot begin without it.
    fn signal(&mut self, id: WorkflowId, at: u16, name: &str, value: &Payload) -> Result<Answer, ReadError> {
        let view_unless_held = |workflow: &mut Workflow| {
            let is_held = matches!(workflow.node(at).phase, Phase::Held | Phase::Released);
            Ok((!is_held).then(|| Response::Workflow(Box::new(workflow.view()))))
        };
        if let Some(answer) = self.change(id, view_unless_held)?.transpose() {
            return Ok(answer);
        }
        let key = keys::node_job(id, at);
        let mut job: JobSpec = decode("the job of a node", &self.store.get(&key)?.unwrap_or_default())?;
        let Ok(value) = serde_json::from_slice::<&RawValue>(&value.data) else {
            return Ok(Err(ApiError::new(ErrorCode::Invalid, "the value of a signal must be JSON")));
        };
        let is_new = job.meta_mut().run.add_early_signal(name, value);
        if job.validate(self.now).is_err() {
            let text = format!(
                "the signals and headers of a held node may have {} bytes together; send a reference instead",
                limits::HEADERS_BYTES_MAX
            );
            return Ok(Err(ApiError::new(ErrorCode::TooLarge, text)));
        }
        self.store.put(key, encode(&job));
        Ok(Ok(Response::SignalSent(SignalSent { duplicate: !is_new })))
    }
}

pub(super) fn conflict(text: String) -> ApiError {
    ApiError::new(ErrorCode::Conflict, text)
}
