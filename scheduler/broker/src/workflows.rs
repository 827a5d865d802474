//! Runs the workflows of a namespace. [`windlass_core::workflow`] has the rules, and this module does the
//! I/O.
//!
//! - `coordinator` is the task that plans and commits one round at a time.
//! - `chores` cancels and retries the jobs of a workflow, and signals its parent.
//! - `groups` passes groups on to children, and refuses jobs that an ordered group would block for ever.
//! - `hooks` starts the failure hooks that have waited for children.

mod chores;
mod coordinator;
mod groups;
mod hooks;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Notify;
use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::{JobSpec, JobState, Membership, Metadata, Payload};
use windlass_core::queue::{Command, Length, Queue};
use windlass_core::requests::ops::{Done, Output};
use windlass_core::requests::{
    ApiError, BatchAdded, BatchAddition, ErrorCode, JobView, NodeWork, Response, SignalSent, WorkflowParent,
    WorkflowSpec, WorkflowStarted, WorkflowState, WorkflowView,
};
use windlass_core::routing::QueueSettings;
use windlass_core::step::NOT_RUNNING;
use windlass_core::step::StepAction;
use windlass_core::store::{ReadError, Room, Store};
use windlass_core::time::Timestamp;
use windlass_core::wire::LeaseRef;
use windlass_core::workflow::{self, Census, Workflow, WorkflowCommand, WorkflowStart, child_name, read};

use crate::mutex::lock;
use crate::queue::{Permit, QueueRegistry, next_request, stale_lease, step_command, store_full, unreadable};
use crate::routing::Router;
use crate::routing::workflow_inbox::WorkflowInbox;

pub(crate) use self::chores::had_effect;

/// The maximum number of members whose results one command deletes.
const FORGOTTEN_AT_ONCE: usize = 1_000;

/// A cheap handle to the workflows of a namespace.
#[derive(Clone)]
pub struct Workflows {
    router: Router,
}

/// Returns the error for an unknown workflow.
pub(crate) fn no_workflow(name: &str) -> ApiError {
    let text = format!(
        "there is no workflow \"{name:.160}\": it never existed, was deleted, or its retention has ended"
    );
    ApiError::new(ErrorCode::NotFound, text)
}

impl Workflows {
    /// Returns a handle to the workflows of the router's namespace.
    pub fn of(router: &Router) -> Workflows {
        Workflows { router: router.clone() }
    }

    fn registry(&self) -> &QueueRegistry {
        self.router.registry()
    }

    fn inbox(&self) -> &WorkflowInbox {
        self.router.workflow_inbox()
    }

    /// Returns the signal that wakes the coordinator.
    fn wake(&self) -> &Notify {
        &self.registry().notices().workflows
    }

    fn now(&self) -> Timestamp {
        self.router.clock().now().wall
    }

    /// Runs a read of [`read`] on a blocking thread.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.registry().writer().read(work).await.map_err(unreadable)
    }

    /// Returns the workflow with this name or id, or `NotFound`.
    pub(crate) async fn find(&self, name: &str) -> Result<Workflow, ApiError> {
        let wanted = name.to_owned();
        self.read(move |store| read::find(store, &wanted)).await?.ok_or_else(|| no_workflow(name))
    }

    /// Returns the workflow with this id, unless it has been deleted.
    pub(crate) async fn get(&self, id: WorkflowId) -> Result<Option<Workflow>, ApiError> {
        self.read(move |store| read::by_id(store, id)).await
    }

    /// Returns the workflow that a job has started for one of its waits.
    pub(crate) async fn children_of(&self, job: &JobView, step: &str) -> Option<Workflow> {
        job.meta.run.steps.as_ref()?;
        self.find(&child_name(&job.queue, job.id, job.enqueued_at, step)).await.ok()
    }

    /// Sends a command to the coordinator, and waits until its round is durable.
    async fn call<T: Output>(&self, command: WorkflowCommand) -> Result<T, ApiError> {
        self.call_with(command, Vec::new()).await
    }

    async fn call_with<T: Output>(
        &self,
        command: WorkflowCommand,
        permits: Vec<Permit>,
    ) -> Result<T, ApiError> {
        self.inbox().send(command, permits, self.wake()).await?.output()
    }

    /// Checks and starts a workflow.
    pub(crate) async fn start(&self, mut start: WorkflowStart) -> Result<WorkflowStarted, ApiError> {
        let parent = start.spec.parent.as_ref().map(|parent| (&parent.lease.queue, parent.lease.id));
        let inherited = self.metadata_of(parent).await?;
        start.spec.pass_on_subject(&start.options, inherited.subject());
        let children = start.spec.nodes.iter_mut().filter_map(|node| match &mut node.work {
            NodeWork::Job { queue, job, .. } => Some((&*queue, job)),
            NodeWork::Batch { .. } => None,
        });
        self.pass_on_group(inherited.group(), children.collect()).await?;
        workflow::check_spec(&mut start.spec, self.now())?;
        workflow::check_options(&start.spec, &start.options)?;
        let spec = &start.spec;
        let jobs = spec.nodes.iter().filter_map(|node| match &node.work {
            NodeWork::Job { queue, job, .. } => Some((queue, node.after.is_empty().then_some(job))),
            NodeWork::Batch { .. } => None,
        });
        let room = spec.parent.as_ref().map_or(Room::Ample, |_| Room::Exhausted);
        let mut checked = self.check_queues(lengths(jobs), room).await;
        if checked.is_ok() {
            checked = self.check_groups(spec).await.and(checked);
        }
        if let Err(error) = &checked {
            // A repeated request adds nothing, so it succeeds even if a queue is full.
            let Some(name) = &spec.name else { return Err(error.clone()) };
            self.find(name).await.map_err(|_| error.clone())?;
        }
        let parent = spec.parent.as_ref().map(|parent| parent.lease.clone());
        if let Some(parent) = self.attach_parent(spec).await? {
            start.parent_enqueued_at = parent.enqueued_at;
            start.ancestor = parent.meta.run.membership.map(|of| of.workflow);
        }
        let started: WorkflowStarted =
            self.call_with(WorkflowCommand::Start(Box::new(start)), checked.unwrap_or_default()).await?;
        if let Some(parent) = parent.filter(|_| !started.duplicate)
            && self.has_ended(&parent.queue, parent.id).await?
        {
            // The coordinator may have counted the parent's end before this workflow existed.
            self.cancel(started.id).await?;
            return Err(stale_lease(parent.id));
        }
        Ok(started)
    }

    /// Returns the metadata of a parent, which is empty if there is none.
    async fn metadata_of(&self, job: Option<(&QueueName, JobId)>) -> Result<Metadata, ApiError> {
        let Some((queue, id)) = job.and_then(|(name, id)| Some((self.registry().find(name)?, id))) else {
            return Ok(Metadata::default());
        };
        Ok(queue.job(id).await?.map(|job| job.meta).unwrap_or_default())
    }

    /// Returns whether a job will never run again. A dead job can still be retried.
    async fn has_ended(&self, queue: &QueueName, id: JobId) -> Result<bool, ApiError> {
        let Some(queue) = self.registry().find(queue) else { return Ok(true) };
        Ok(queue.job(id).await?.is_none_or(|job| job.state.is_final() && job.state != JobState::Dead))
    }

    /// Checks the lease of the workflow's parent, and returns that job.
    async fn attach_parent(&self, spec: &WorkflowSpec) -> Result<Option<Box<JobView>>, ApiError> {
        let Some(parent) = &spec.parent else { return Ok(None) };
        let (lease, id) = (&parent.lease, parent.lease.id);
        self.check_lasting(&lease.queue)?;
        let step = step_command(parent.step.clone(), StepAction::Attach(lease.token))?;
        let queue = self.registry().find(&lease.queue).ok_or_else(|| stale_lease(id))?;
        let job: Option<Box<JobView>> =
            queue.ask_job(Command::Step { reply: next_request(), id, known: None, step }).await?;
        job.map(Some).ok_or_else(|| stale_lease(id))
    }

    /// Returns children of a woken job that were cancelled with it and have not ended yet.
    pub(crate) async fn ending_children(&self, job: &JobView) -> Result<Option<WorkflowId>, ApiError> {
        let (mut is_counted, id, enqueued_at) = (false, job.id, job.enqueued_at);
        loop {
            let queue = job.queue.clone();
            match self.read(move |store| read::live_children(store, (&queue, id, enqueued_at))).await? {
                read::LiveChildren::Ending(children) => return Ok(Some(children)),
                read::LiveChildren::Others if !is_counted => {}
                _ => return Ok(None),
            }
            if !self.has_counted_ends().await? {
                return Err(ApiError::new(ErrorCode::Busy, "the coordinator is behind; try again"));
            }
            is_counted = true;
        }
    }

    /// Adds jobs to the batch at position `node`.
    pub(crate) async fn add(
        &self,
        workflow: &workflow::Workflow,
        node: u16,
        mut addition: BatchAddition,
        offset: Option<u64>,
    ) -> Result<BatchAdded, ApiError> {
        let (to, parent) = ((workflow.id(), node), workflow.parent());
        let inherited = self.metadata_of(parent.map(|parent| (&parent.queue, parent.job))).await?;
        addition.jobs.iter_mut().for_each(|(_, job)| job.inherit_subject(inherited.subject()));
        let children = addition.jobs.iter_mut().map(|(queue, job)| (&*queue, job));
        self.pass_on_group(inherited.group(), children.collect()).await?;
        workflow::check_addition(&mut addition, self.now())?;
        let BatchAddition { jobs, key, .. } = addition;
        if let Some(parent) = parent {
            self.check_ancestors(
                &parent.queue,
                parent.job,
                &jobs.iter().map(|(q, job)| (q, job)).collect::<Vec<_>>(),
            )
            .await?;
        }
        let lengths = lengths(jobs.iter().map(|(queue, job)| (queue, Some(job))));
        let room = match parent {
            Some(_) => Room::Exhausted,
            None if workflow.is_open(node) => Room::Ample,
            None => Room::Low,
        };
        let mut checked = self.check_queues(lengths, room).await;
        if let Some(parent) = parent.filter(|_| checked.is_ok()) {
            checked = self
                .await_room(parent, jobs.iter().map(|(_, job)| job.weight() as u64).sum())
                .await
                .and(checked);
        }
        if let Err(error) = &checked {
            // A repeated request adds nothing, so it succeeds even if its own jobs have filled the queue.
            let total = workflow.batches().find(|(at, _)| *at == node).map(|(_, counts)| counts.total);
            let known = match key.clone() {
                Some(key) => self.read(move |store| read::added_with(store, to, &key)).await?,
                None => offset.and(total).unwrap_or(0),
            };
            if known < offset.unwrap_or(0).saturating_add(jobs.len() as u64) {
                return Err(error.clone());
            }
        }
        self.call_with(WorkflowCommand::Add { to, jobs, key, offset }, checked.unwrap_or_default()).await
    }

    /// Makes a parent wait without using an attempt if there is no room for more of its children.
    async fn await_room(&self, parent: &WorkflowParent, bytes: u64) -> Result<(), ApiError> {
        if self.router.room().admits(Room::Low) {
            return Ok(());
        }
        if let Some(queue) = self.registry().find(&parent.queue) {
            let step = step_command(parent.step.clone(), StepAction::AwaitRoom { bytes })?;
            let command = |reply| Command::Step { reply, id: parent.job, known: None, step };
            if queue.request::<u64>(command).await? != NOT_RUNNING {
                return Ok(());
            }
        }
        Err(store_full(self.registry().writer()))
    }

    /// Checks that the queues can be part of a workflow, and have room for the jobs that are enqueued at
    /// once. Accepted work needs less than ample `room`, and ignores length limits. The children of a job
    /// need none, because their parent is made to wait by its queue.
    async fn check_queues(
        &self,
        lengths: BTreeMap<QueueName, Length>,
        room: Room,
    ) -> Result<Vec<Permit>, ApiError> {
        if !self.router.room().admits(room) {
            return Err(store_full(self.registry().writer()));
        }
        let mut permits = Vec::new();
        for (name, length) in lengths {
            self.check_lasting(&name)?;
            self.registry().check_name(&name).map_err(|error| {
                ApiError::new(error.code, format!("queue {:?}: {}", name.as_str(), error.message))
            })?;
            if length.jobs > 0 {
                for queue in self.registry().open(&[name]).await?.iter().filter(|_| room == Room::Ample) {
                    permits.extend(self.registry().reserve(queue, &QueueSettings::default(), length)?);
                }
            }
        }
        Ok(permits)
    }

    fn check_lasting(&self, queue: &QueueName) -> Result<(), ApiError> {
        if !self.router.is_temporary(queue) {
            return Ok(());
        }
        let text =
            format!("queue {queue} is temporary, so a workflow could lose its jobs; use another queue");
        Err(ApiError::new(ErrorCode::Conflict, text))
    }

    /// Closes a batch, and returns the number of its jobs.
    pub(crate) async fn close(&self, id: WorkflowId, node: u16) -> Result<Done, ApiError> {
        self.call(WorkflowCommand::Close(id, node)).await
    }

    /// Cancels a workflow. Its jobs are cancelled in the background.
    pub(crate) async fn cancel(&self, id: WorkflowId) -> Result<WorkflowView, ApiError> {
        self.call(WorkflowCommand::Cancel(id)).await
    }

    /// Cancels the children that a running job has started for its wait `step`.
    pub(crate) async fn cancel_children(&self, lease: &LeaseRef, step: &str) -> Result<Done, ApiError> {
        let queue = self.registry().find(&lease.queue).ok_or_else(|| stale_lease(lease.id))?;
        let (id, token) = (lease.id, lease.token);
        let read = move |queue: &Queue, _| queue.view(&id).filter(|_| queue.is_leased(&id, token));
        let job = queue.read(read).await?.ok_or_else(|| stale_lease(id))?;
        let name = child_name(&job.queue, id, job.enqueued_at, step);
        match self.read(move |store| read::find(store, &name)).await? {
            Some(children) => self.call(WorkflowCommand::Abandon(children.id())).await,
            None => Ok(Done { count: 0 }),
        }
    }

    /// Like [`cancel`](Workflows::cancel), without compensation.
    pub(crate) async fn terminate(&self, id: WorkflowId) -> Result<WorkflowView, ApiError> {
        self.call(WorkflowCommand::Terminate(id)).await
    }

    /// Stores a signal for a held node. For any other node, the caller continues with the workflow.
    pub(crate) async fn signal(
        &self,
        id: WorkflowId,
        node: u16,
        name: String,
        value: Payload,
    ) -> Result<ControlFlow<SignalSent, WorkflowView>, ApiError> {
        match self.call::<Response>(WorkflowCommand::Signal { to: (id, node), name, value }).await? {
            Response::SignalSent(sent) => Ok(ControlFlow::Break(sent)),
            workflow => workflow.output().map(ControlFlow::Continue),
        }
    }

    /// Reads the counts and the stalled workflows, as of the last round.
    pub(crate) fn census<T>(&self, read: impl FnOnce(&Census, Timestamp) -> T) -> T {
        read(&lock(&self.inbox().census), self.now())
    }

    /// Deletes a workflow whose parent is going to start its children again.
    pub(crate) async fn discard(&self, id: WorkflowId) -> Result<Done, ApiError> {
        self.call(WorkflowCommand::Delete(id)).await
    }

    /// Deletes a finished workflow. Its results are deleted in the background.
    pub(crate) async fn delete(&self, workflow: &Workflow) -> Result<Done, ApiError> {
        // A parent that does not find its children would start them again.
        if let Some(WorkflowParent { job, .. }) = workflow.parent()
            && self.is_needed_by_parent(workflow).await?
        {
            let text = format!(
                "workflow {} has results for job {job}, which can still run; cancel or delete that job first",
                workflow.name()
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        self.discard(workflow.id()).await
    }

    /// Whether the workflow has a parent that can still run.
    pub(crate) async fn is_needed_by_parent(&self, workflow: &Workflow) -> Result<bool, ApiError> {
        let Some(parent) = workflow.parent() else { return Ok(false) };
        Ok(!self.has_ended(&parent.queue, parent.job).await?)
    }

    /// Terminates a workflow, which is deleted once its jobs have ended.
    pub(crate) async fn erase(&self, id: WorkflowId) -> Result<Done, ApiError> {
        self.call(WorkflowCommand::Erase(id)).await
    }

    /// Deletes what workflows store about these members, including the results that they have just reported.
    pub(crate) async fn forget(&self, members: &[Membership]) -> Result<(), ApiError> {
        for some in members.chunks(FORGOTTEN_AT_ONCE) {
            while !self.has_counted_ends().await? {}
            self.call::<Done>(WorkflowCommand::Forget(some.to_vec())).await?;
        }
        Ok(())
    }

    /// Runs a round, and returns whether it has counted all that has happened in the queues so far.
    pub(crate) async fn has_counted_ends(&self) -> Result<bool, ApiError> {
        Ok(self.call::<Done>(WorkflowCommand::CountEnds).await?.count == 0)
    }

    /// Reads a workflow after the coordinator has counted what has happened in the queues so far.
    pub(crate) async fn counted(&self, id: WorkflowId) -> Result<Workflow, ApiError> {
        self.call::<Done>(WorkflowCommand::CountEnds).await?;
        self.find(&id.to_string()).await
    }

    /// Runs a round, and returns whether the workflows had no work left: no end to count, no node or hook to
    /// start, and no chore.
    pub(crate) async fn is_idle(&self) -> Result<bool, ApiError> {
        let commits = || self.inbox().commits.load(Ordering::SeqCst);
        // In this order, a chore is seen either here or as the commit that has started it.
        let (before, had_chores) = (commits(), !lock(&self.inbox().chores).is_empty());
        self.call::<Done>(WorkflowCommand::CountEnds).await?;
        let has_started_hooks = self.release_hooks().await?.has_started;
        Ok(!had_chores && !has_started_hooks && commits() == before)
    }

    /// Waits until a workflow stops running or the timeout has passed, and returns it in either case.
    pub(crate) async fn wait(&self, id: WorkflowId, timeout: Duration) -> Result<Workflow, ApiError> {
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let mut watch = self.inbox().watch(id)?;
            let mut workflow = self.find(&id.to_string()).await?;
            if workflow.state() == WorkflowState::Dead {
                // The caller may just have retried a job.
                workflow = self.counted(id).await?;
            }
            if workflow.state() != WorkflowState::Running || tokio::time::Instant::now() >= deadline {
                return Ok(workflow);
            }
            // After a timeout, the loop reads the latest state once more.
            let _ = tokio::time::timeout_at(deadline, watch.stopped()).await;
        }
    }
}

/// Sums up jobs by queue. A queue without a job is listed too.
fn lengths<'a>(
    jobs: impl Iterator<Item = (&'a QueueName, Option<&'a JobSpec>)>,
) -> BTreeMap<QueueName, Length> {
    let mut lengths = BTreeMap::<QueueName, Length>::new();
    for (queue, job) in jobs {
        let length = lengths.entry(queue.clone()).or_default();
        *length = *length + job.map(Length::of).unwrap_or_default();
    }
    lengths
}
