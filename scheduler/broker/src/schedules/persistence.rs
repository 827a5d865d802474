//! Stores schedules. A firing is committed through its job's queue, and all other changes directly through
//! the writer.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, JobState};
use windlass_core::queue::{NewJobs, Origin};
use windlass_core::requests::{ApiError, EnqueueOutcome, Enqueued, ErrorCode, WorkflowState};
use windlass_core::schedule::{FiringLog, Run};
use windlass_core::store::{CommitError, Room, Space, Write};
use windlass_core::workflow::WorkflowStart;

use crate::panic_guard::PanicGuard;
use crate::queue::{Act, Op, QueueHandle, unreadable, unwritten};
use crate::routing::Router;
use crate::store::writer::StoreWriter;
use crate::workflows::Workflows;

/// The largest payload with which a schedule fires on a low disk.
const RESERVE_PAYLOAD_BYTES_MAX: usize = 16 * 1024;

/// What the schedule actor needs from the rest of the node. A write resolves when it is durable.
pub(super) trait Persistence: 'static {
    /// Enqueues one job, or publishes it if it has a destination, with additional writes in the same commit.
    /// `is_alone` says that the schedule's last run has ended, so that the job may use the reserve of a low
    /// disk.
    fn enqueue(
        &self,
        queue: QueueName,
        job: JobSpec,
        alongside: Vec<Write>,
        is_alone: bool,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>>;

    /// Starts a workflow. The answer has the workflow's id.
    fn start_workflow(
        &self,
        start: WorkflowStart,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>>;

    /// Commits writes atomically. Set `settles` if the writes do not make the store larger. Such writes are
    /// allowed even when disk space is low.
    fn commit(&self, writes: Vec<Write>, settles: bool) -> LocalBoxFuture<'static, Result<(), ApiError>>;

    /// Returns whether a job or workflow has ended, after cancelling it or starting its retry. One that is
    /// dead or unknown has ended.
    fn has_ended(&self, run: Run, act: Option<Act>) -> LocalBoxFuture<'static, Result<bool, ApiError>>;

    /// Reads the stored lines of a schedule's list of firings.
    fn read_firings(&self, name: &str) -> LocalBoxFuture<'static, Result<Vec<Bytes>, ApiError>>;

    /// Checks that the exchange of a job exists, if the job is a message.
    fn check_destination(&self, job: &JobSpec) -> Result<(), ApiError>;
}

/// The [`Persistence`] implementation of a real node.
pub(super) struct NodePersistence {
    pub(super) router: Router,
    pub(super) writer: StoreWriter,
    /// Exits the process if the schedule actor panics. The actor owns this struct, so its panic drops the
    /// guard.
    pub(super) _guard: PanicGuard,
}

impl Persistence for NodePersistence {
    fn enqueue(
        &self,
        queue: QueueName,
        job: JobSpec,
        alongside: Vec<Write>,
        is_alone: bool,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>> {
        let router = self.router.clone();
        let is_low = self.writer.store().room() == Room::Low && self.writer.room() == Room::Low;
        let uses_reserve = is_low && is_alone && job.payload.data.len() <= RESERVE_PAYLOAD_BYTES_MAX;
        Box::pin(async move {
            let Some(id) = job.id.filter(|_| job.destination().is_some()) else {
                let outcomes: Vec<EnqueueOutcome> = if uses_reserve {
                    let queue =
                        router.registry().open(&[queue]).await?.pop().ok_or_else(crate::queue::stopping)?;
                    let new = NewJobs { jobs: vec![job], alongside, ..NewJobs::default() };
                    queue.ask(|then| Op::Admit(Origin::Firing, new, then)).await?
                } else {
                    router.registry().enqueue(&queue, vec![job], alongside).await?
                };
                return Ok(outcomes.into_iter().map(Enqueued::from).collect());
            };
            router.publish_job(&job, alongside).await?;
            Ok(vec![Enqueued { id, duplicate: false }])
        })
    }

    fn start_workflow(
        &self,
        start: WorkflowStart,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>> {
        let workflows = Workflows::of(&self.router);
        Box::pin(async move {
            let started = workflows.start(start).await?;
            Ok(vec![Enqueued { id: started.id.0, duplicate: started.duplicate }])
        })
    }

    fn commit(&self, writes: Vec<Write>, settles: bool) -> LocalBoxFuture<'static, Result<(), ApiError>> {
        if !settles && self.writer.space() == Space::Low {
            let full = CommitError::Full(self.writer.trouble().unwrap_or_else(|| {
                "the disk is full; new schedules are refused until there is space".to_owned()
            }));
            return Box::pin(std::future::ready(Err(unwritten(full.into()))));
        }
        let written = self.writer.write(writes, settles);
        Box::pin(async move { written.await.map_err(unwritten) })
    }

    fn has_ended(&self, run: Run, act: Option<Act>) -> LocalBoxFuture<'static, Result<bool, ApiError>> {
        let router = self.router.clone();
        Box::pin(async move {
            match run {
                Run::Job { queue, id } => match router.registry().find(&queue) {
                    Some(queue) => job_has_ended(&queue, id, act).await,
                    None => Ok(true),
                },
                Run::Workflow(name) => {
                    match workflow_has_ended(&Workflows::of(&router), &name, matches!(act, Some(Act::Cancel)))
                        .await
                    {
                        Err(error) if error.code == ErrorCode::NotFound => Ok(true),
                        other => other,
                    }
                }
            }
        })
    }

    fn read_firings(&self, name: &str) -> LocalBoxFuture<'static, Result<Vec<Bytes>, ApiError>> {
        let (from, to) = FiringLog::key_range(name);
        let reading = self.writer.read(move |store| {
            let mut lines = Vec::new();
            store.scan(&from, &to, &mut |_, line| {
                lines.push(line);
                true
            })?;
            Ok(lines)
        });
        Box::pin(async move { reading.await.map_err(unreadable) })
    }

    fn check_destination(&self, job: &JobSpec) -> Result<(), ApiError> {
        self.router.check_destination(job)
    }
}

async fn workflow_has_ended(workflows: &Workflows, name: &str, cancel: bool) -> Result<bool, ApiError> {
    let mut workflow = workflows.find(name).await?;
    if workflow.is_active() {
        // Its last job may just have ended.
        workflow = workflows.counted(workflow.id()).await?;
    }
    if workflow.state() != WorkflowState::Running || !cancel {
        return Ok(!workflow.is_active());
    }
    match workflows.cancel(workflow.id()).await {
        // Its jobs are cancelled in the background, and a running one ends only when its worker has stopped
        // it.
        Ok(_) => Ok(false),
        // The workflow has succeeded since the lookup.
        Err(error) if error.code == ErrorCode::Conflict => Ok(true),
        Err(error) => Err(error),
    }
}

async fn job_has_ended(queue: &QueueHandle, id: JobId, act: Option<Act>) -> Result<bool, ApiError> {
    let Some(job) = queue.job(id).await?.filter(|job| !job.state.is_final()) else { return Ok(true) };
    let cancels = matches!(act, Some(Act::Cancel));
    let Some(act) = act.filter(|_| cancels || job.state == JobState::Retrying) else { return Ok(false) };
    match queue.ask_job(act.command(id)).await {
        // A running job ends only when its worker has stopped it.
        Ok(job) => Ok(job.is_none_or(|job| job.state.is_final())),
        // Since the lookup, the job has ended or its retry has begun.
        Err(error) if matches!(error.code, ErrorCode::Conflict | ErrorCode::NotFound) => Ok(cancels),
        Err(error) => Err(error),
    }
}
