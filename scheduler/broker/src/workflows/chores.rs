//! Cancels and retries the jobs of a workflow, and signals its parent. These are ordinary requests to the
//! queues, and can be repeated without harm.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::{Semaphore, SemaphorePermit};
use windlass_core::filter::Filter;
use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::JobState;
use windlass_core::queue::{CancelMode, Command};
use windlass_core::requests::ops::Done;
use windlass_core::requests::{ApiError, ErrorCode, JobQuery, JobView};
use windlass_core::step::StepAction;
use windlass_core::workflow::{Chore, Workflow, WorkflowCommand, read};

use super::Workflows;
use crate::mutex::lock;
use crate::queue::{Act, Op, next_request, retry_while_busy, step_command};

/// The maximum number of chores that are running or waiting. Further ones are dropped, and the coordinator
/// requests them again later.
const STARTED_MAX: usize = 20_000;
/// The maximum number of cancellations that run at once.
const CANCELS_MAX: usize = 16;
/// The maximum number of large batches that are cancelled at once. They hold no other permit meanwhile.
const LARGE_CANCELS_MAX: usize = 4;
/// A batch with more jobs than this is large.
const SMALL_BATCH_JOBS_MAX: u64 = 1_000;
/// The maximum number of signals that are sent at once. Each may have 4 MiB.
const SIGNALS_MAX: usize = 16;
/// The number of jobs that are changed at once.
const JOBS_AT_ONCE: usize = 128;

/// The states in which a scan looks for jobs to cancel. Waiting jobs are cancelled first, because the workers
/// of cancelled running jobs would otherwise start them.
const SCANNED_STATES: [JobState; 5] =
    [JobState::Scheduled, JobState::Retrying, JobState::Ready, JobState::Running, JobState::Dead];

/// Runs the chores of the coordinator in the background.
pub(super) struct Chores {
    workflows: Workflows,
    cancels: Arc<Semaphore>,
    large_cancels: Arc<Semaphore>,
    signals: Arc<Semaphore>,
}

impl Chores {
    pub(super) fn new(workflows: Workflows) -> Chores {
        let [cancels, large_cancels, signals] =
            [CANCELS_MAX, LARGE_CANCELS_MAX, SIGNALS_MAX].map(|max| Arc::new(Semaphore::new(max)));
        Chores { workflows, cancels, large_cancels, signals }
    }

    /// Starts a chore, unless the same one is still running.
    pub(super) fn start(&self, chore: Chore) {
        let (key, permits) = match &chore {
            Chore::CancelJobs(id, _) => ((*id, true), Arc::clone(&self.cancels)),
            Chore::SignalParent(id) => ((*id, false), Arc::clone(&self.signals)),
        };
        let mut started = lock(&self.workflows.inbox().chores);
        if started.len() >= STARTED_MAX || !started.insert(key) {
            return;
        }
        let (workflows, large_cancels) = (self.workflows.clone(), Arc::clone(&self.large_cancels));
        crate::task::guarded("cancel jobs or signal a parent", async move {
            let permit = permits.acquire().await.ok();
            let result = match chore {
                Chore::CancelJobs(id, _) => workflows.cancel_jobs(id, permit, &large_cancels).await,
                Chore::SignalParent(id) => workflows.signal_parent(id).await,
            };
            if let Err(error) = result {
                tracing::warn!(workflow = %key.0, %error, "cannot cancel jobs or signal a parent; will retry");
            }
            lock(&workflows.inbox().chores).remove(&key);
        });
    }
}

fn cancellation(id: JobId, ending: Option<CancelMode>) -> Command {
    ending.map_or_else(
        || Act::Cancel.command(id),
        |how| Command::End { reply: next_request(), id, known: None, how },
    )
}

/// Returns whether a request had an effect. It has none if the job has ended or changed in the meantime.
pub(crate) fn had_effect<T>(answer: Result<T, ApiError>) -> Result<bool, ApiError> {
    match answer {
        Err(error) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Conflict) => Ok(false),
        answer => answer.map(|_| true),
    }
}

impl Workflows {
    /// Retries the dead jobs of a workflow, and returns their number.
    pub(crate) async fn retry(&self, id: WorkflowId) -> Result<u64, ApiError> {
        let (dead, began) = (self.counted(id).await?.dead_jobs()?, Some(self.now()));
        let mut count = self.send_to_each(&dead.jobs, |job| Act::Retry.command(job)).await?;
        // A job that dies again at once must not be retried for ever.
        let is_selected = |job: &JobView| {
            job.meta.run.membership.is_some_and(|of| of.workflow == id) && job.ended_at <= began
        };
        for queue in dead.batch_queues.iter().filter_map(|name| self.registry().find(name)) {
            retry_while_busy(|| queue.ask::<u64>(Op::Flush)).await?;
            count += self.registry().act_on_all(&queue, Act::Retry, JobState::Dead, &is_selected).await?;
        }
        self.call::<Done>(WorkflowCommand::CountEnds).await?;
        Ok(count)
    }

    /// Cancels the single jobs and the small batches of a workflow, and then its large batches.
    async fn cancel_jobs(
        &self,
        id: WorkflowId,
        permit: Option<SemaphorePermit<'_>>,
        large: &Semaphore,
    ) -> Result<(), ApiError> {
        let Some(workflow) = self.get(id).await?.map(Arc::new) else { return Ok(()) };
        let (targets, ending) = (workflow.jobs_to_cancel(), workflow.ending());
        self.send_to_each(&targets.jobs, |job| cancellation(job, ending)).await?;
        let mut left = Vec::new();
        for (node, counts) in workflow.batches().filter(|(_, counts)| workflow.cancels(counts)) {
            if counts.total > SMALL_BATCH_JOBS_MAX || !self.cancel_members(&workflow, node).await? {
                left.push((node, counts.total));
            }
        }
        if left.is_empty() {
            return Ok(());
        }
        drop(permit);
        let _permit = large.acquire().await;
        let queued = self.count_jobs_in(&targets.batch_queues).await?;
        let mut scanned = Vec::new();
        for (node, total) in left {
            // A scan costs less than a lookup of each member if most of them have ended.
            if queued <= total || !self.cancel_members(&workflow, node).await? {
                scanned.push(node);
            }
        }
        for queue in targets.batch_queues.iter().filter(|_| !scanned.is_empty()) {
            self.cancel_by_scan(queue, &workflow, &scanned).await?;
        }
        Ok(())
    }

    /// Cancels the members of a batch by their ids. Returns `false` if an older version has added some.
    async fn cancel_members(&self, workflow: &Arc<Workflow>, node: u16) -> Result<bool, ApiError> {
        let (mut from, ending) = (0, workflow.ending());
        loop {
            let workflow = Arc::clone(workflow);
            let mut page = self.read(move |store| read::members(store, (&workflow, node), from)).await?;
            if page.jobs.is_empty() {
                return Ok(!page.is_unknown);
            }
            from += page.jobs.len() as u64;
            // Cancel the later jobs first. The first ones are likely to be running, and their workers would
            // otherwise start the later ones.
            page.jobs.reverse();
            self.send_to_each(&page.jobs, |job| cancellation(job, ending)).await?;
        }
    }

    /// Returns the number of jobs that a scan of these queues reads.
    async fn count_jobs_in(&self, queues: &[QueueName]) -> Result<u64, ApiError> {
        let mut count = 0;
        for queue in queues.iter().filter_map(|name| self.registry().find(name)) {
            let counts = queue.read(|queue, now| queue.snapshot(now).counts).await?;
            count += SCANNED_STATES.iter().filter_map(|state| counts.get(state)).sum::<u64>();
        }
        Ok(count)
    }

    async fn cancel_by_scan(
        &self,
        name: &QueueName,
        workflow: &Workflow,
        nodes: &[u16],
    ) -> Result<(), ApiError> {
        let Some(queue) = self.registry().find(name) else { return Ok(()) };
        retry_while_busy(|| queue.ask::<u64>(Op::Flush)).await?;
        let ending = workflow.ending();
        let is_member = |job: &&JobView| {
            job.meta.run.membership.is_some_and(|of| of.workflow == workflow.id() && nodes.contains(&of.node))
        };
        for state in SCANNED_STATES.into_iter().filter(|state| ending.is_some() || *state != JobState::Dead) {
            let query = JobQuery { queue: Some(name.clone()), state: Some(state), ..JobQuery::default() };
            let (filter, now) = (Filter::of_query(&query), self.now());
            let mut pages = self.registry().pages(&filter);
            while let Some(page) = pages.next(now).await? {
                let jobs: Vec<_> =
                    page.jobs.iter().filter(is_member).map(|job| (name.clone(), job.id)).collect();
                self.send_to_each(&jobs, |job| cancellation(job, ending)).await?;
            }
        }
        Ok(())
    }

    /// Sends a command for each job, and returns the number of those that had an effect.
    async fn send_to_each(
        &self,
        jobs: &[(QueueName, JobId)],
        command: impl Fn(JobId) -> Command,
    ) -> Result<u64, ApiError> {
        let mut count = 0;
        for some in jobs.chunks(JOBS_AT_ONCE) {
            let jobs: Vec<_> =
                some.iter().filter_map(|(queue, job)| Some((self.registry().find(queue)?, *job))).collect();
            let requests: Vec<_> =
                jobs.iter().map(|(queue, job)| retry_while_busy(|| queue.ask_job(command(*job)))).collect();
            for answer in join_all(requests).await {
                count += u64::from(had_effect(answer)?);
            }
        }
        Ok(count)
    }

    async fn signal_parent(&self, id: WorkflowId) -> Result<(), ApiError> {
        let Some((parent, value)) = self.read(move |store| read::parent_signal(store, id)).await? else {
            return Ok(());
        };
        let done = WorkflowCommand::after_signal(id, &parent.step);
        let step = step_command(parent.step, StepAction::Signal { value, is_from_children: true })?;
        if let Some(queue) = self.registry().find(&parent.queue) {
            let signal =
                || Command::Step { reply: next_request(), id: parent.job, known: None, step: step.clone() };
            if !had_effect(retry_while_busy(|| queue.ask_job(signal())).await)? {
                // A refusal does not wait for a commit, so a crash could still undo the end of the parent.
                retry_while_busy(|| queue.ask::<u64>(Op::Flush)).await?;
            }
        }
        had_effect(self.call::<Done>(done).await).map(drop)
    }
}
