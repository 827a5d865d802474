//! Cancels and retries the jobs of a workflow, and signals its parent. These are ordinary requests to the
//! queues, and can be repeated without harm.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use windlass_core::id::WorkflowId;
use windlass_core::job::{JobState, Membership};
use windlass_core::queue::Command;
use windlass_core::requests::{ApiError, ErrorCode, JobView};
use windlass_core::step::StepAction;
use windlass_core::workflow::{Chore, JobTargets, WorkflowCommand, read};

use super::{Workflows, step_command};
use crate::mutex::lock;
use crate::queue::{Act, Op, next_request, retry_while_busy};

/// The maximum number of chores that are running or waiting. Others are dropped, and come back later.
const STARTED_MAX: usize = 20_000;
/// The maximum number of cancellations that run at once. Each may scan whole queues.
const CANCELS_MAX: usize = 4;
/// The maximum number of signals that are sent at once. Each may have 4 MiB.
const SIGNALS_MAX: usize = 16;
/// The number of single jobs that are changed at once.
const JOBS_AT_ONCE: usize = 64;

/// Runs the chores of the coordinator in the background.
pub(super) struct Chores {
    workflows: Workflows,
    cancels: Arc<Semaphore>,
    signals: Arc<Semaphore>,
}

impl Chores {
    pub(super) fn new(workflows: Workflows) -> Chores {
        let [cancels, signals] = [CANCELS_MAX, SIGNALS_MAX].map(|max| Arc::new(Semaphore::new(max)));
        Chores { workflows, cancels, signals }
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
        let workflows = self.workflows.clone();
        self.workflows.registry().background().spawn("cancel jobs or signal a parent", async move {
            let _permit = permits.acquire().await;
            let result = match chore {
                Chore::CancelJobs(id, jobs) => workflows.cancel_jobs(id, &jobs).await,
                Chore::SignalParent(id) => workflows.signal_parent(id).await,
            };
            if let Err(error) = result {
                tracing::warn!(workflow = %key.0, %error, "cannot cancel jobs or signal a parent; will retry");
            }
            lock(&workflows.inbox().chores).remove(&key);
        });
    }
}

/// Returns whether a request had an effect. It has none if the job has ended or changed in the meantime.
fn had_effect<T>(answer: Result<T, ApiError>) -> Result<bool, ApiError> {
    match answer {
        Err(error) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Conflict) => Ok(false),
        answer => answer.map(|_| true),
    }
}

impl Workflows {
    /// Retries the dead jobs of a workflow, and returns their number.
    pub(crate) async fn retry(&self, id: WorkflowId) -> Result<u64, ApiError> {
        let (dead, began) = (self.counted(id).await?.dead_jobs()?, Some(self.now()));
        // A job that dies again at once must not be retried for ever.
        let count =
            self.act_on(id, &dead, (Act::Retry, &[JobState::Dead]), |job| job.ended_at <= began).await?;
        self.call::<u64>(WorkflowCommand::CountEnds).await?;
        Ok(count)
    }

    async fn cancel_jobs(&self, id: WorkflowId, jobs: &JobTargets) -> Result<(), ApiError> {
        // Running jobs come last, because their workers would otherwise go on to the waiting jobs.
        let states = [JobState::Scheduled, JobState::Retrying, JobState::Ready, JobState::Running];
        self.act_on(id, jobs, (Act::Cancel, &states), |job| !job.cancel_requested).await.map(drop)
    }

    /// Applies `act` to the single jobs, and to the members of batches that are in one of `states` and match.
    async fn act_on(
        &self,
        id: WorkflowId,
        targets: &JobTargets,
        (act, states): (Act, &[JobState]),
        matches: impl Fn(&JobView) -> bool,
    ) -> Result<u64, ApiError> {
        let mut count = 0;
        for some in targets.jobs.chunks(JOBS_AT_ONCE) {
            let jobs: Vec<_> =
                some.iter().filter_map(|(queue, job)| Some((self.registry().find(queue)?, *job))).collect();
            let requests: Vec<_> = jobs
                .iter()
                .map(|(queue, job)| retry_while_busy(|| queue.ask_job(act.command(*job))))
                .collect();
            for answer in join_all(requests).await {
                count += u64::from(had_effect(answer)?);
            }
        }
        let is_selected =
            |job: &JobView| Membership::of(&job.headers).is_some_and(|of| of.workflow == id) && matches(job);
        for name in &targets.batch_queues {
            let Some(queue) = self.registry().find(name) else { continue };
            retry_while_busy(|| queue.ask::<u64>(Op::Flush)).await?;
            for state in states {
                count += self.registry().act_on_all(&queue, (act, *state), &is_selected).await?;
            }
        }
        Ok(count)
    }

    async fn signal_parent(&self, id: WorkflowId) -> Result<(), ApiError> {
        let Some((parent, value)) = self.read(move |store| read::parent_signal(store, id)).await? else {
            return Ok(());
        };
        let step = step_command(parent.step, StepAction::Signal { value, even_if_dead: true })?;
        if let Some(queue) = self.registry().find(&parent.queue) {
            let signal =
                || Command::Step { reply: next_request(), id: parent.job, known: None, step: step.clone() };
            if !had_effect(retry_while_busy(|| queue.ask_job(signal())).await)? {
                // A refusal does not wait for a commit, so a crash could still undo the end of the parent.
                retry_while_busy(|| queue.ask::<u64>(Op::Flush)).await?;
            }
        }
        had_effect(self.call::<u64>(WorkflowCommand::ParentSignalled(id)).await).map(drop)
    }
}
