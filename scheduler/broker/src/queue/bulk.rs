//! Changes many jobs page by page, for bulk operations, purges, a queue's dead jobs and Faktory's `MUTATE`.
//! Each step is durable before the next begins, so the queue can do other work in between and memory use
//! stays low.

use std::time::Duration;

use futures_util::future::join_all;
use windlass_core::filter::Filter;
use windlass_core::job::JobState;
use windlass_core::queue::{Command, PurgeStep};
use windlass_core::requests::{ApiError, ErrorCode, JobQuery, JobView};

use super::{Act, DeadAct, Op, QueueHandle, QueueRegistry, unreadable};

/// The number of jobs to change per step. It does not apply to dead jobs. It is small because each job may
/// need a store read, which blocks the job's queue.
const STEP_JOBS: usize = 64;
/// Delay before a request to a busy queue is retried.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Maximum number of retries while a queue is busy.
const BUSY_RETRIES: u32 = 500;

impl QueueRegistry {
    /// Deletes the jobs that are waiting in a queue, and returns their number. With `all`, dead and finished
    /// jobs are deleted too. The purge ends early if `is_stopping` returns `true`.
    ///
    /// # Errors
    /// Returns the store's error, `Unavailable` if the purge ended early, or `Busy` after ten seconds of
    /// retries. Earlier steps are not undone.
    pub async fn purge(
        &self,
        queue: &QueueHandle,
        all: bool,
        is_stopping: impl Fn() -> bool,
    ) -> Result<u64, ApiError> {
        let began = retry_while_busy(|| queue.read(|_, now| now.wall)).await?;
        let (mut next, mut deleted) = (Some(PurgeStep::first(began, all)), 0);
        while let Some(step) = next {
            if is_stopping() {
                let text = format!("the server is stopping after {deleted} jobs were deleted; purge again");
                return Err(ApiError::new(ErrorCode::Unavailable, text));
            }
            let command = move |reply| Command::Purge { reply, step: Box::new(step), found: Vec::new() };
            deleted += retry_while_busy(|| queue.request::<u64>(command)).await?;
            let no = queue.keys_no();
            next = self.writer().read(move |store| step.next(store, no)).await.map_err(unreadable)?;
        }
        Ok(deleted)
    }

    /// Applies `act` to the jobs of a queue that are in `state` and match `predicate`. Returns the number of
    /// changed jobs.
    ///
    /// # Errors
    /// See [`QueueHandle::act_on`]. Changes to earlier pages are not undone.
    pub async fn act_on_all(
        &self,
        queue: &QueueHandle,
        act: Act,
        state: JobState,
        predicate: impl Fn(&JobView) -> bool,
    ) -> Result<u64, ApiError> {
        let (name, state) = (Some(queue.name().clone()), Some(state));
        let filter = Filter::of_query(&JobQuery { queue: name, state, ..JobQuery::default() });
        let (mut pages, mut changed) = (self.pages(&filter), 0);
        let now = queue.read(|_, now| now.wall).await?;
        while let Some(mut page) = pages.next(now).await? {
            page.jobs.retain(&predicate);
            queue.act_on(act, &page.jobs, &mut changed).await?;
        }
        Ok(changed)
    }
}

impl QueueHandle {
    /// Applies `act` to at most one page of jobs, and adds the number of changed jobs to `changed`. A job is
    /// skipped if it no longer exists or its state does not allow the change.
    ///
    /// # Errors
    /// Returns the store's error, or `Busy` after ten seconds of retries. `changed` is still accurate.
    pub async fn act_on(&self, act: Act, jobs: &[JobView], changed: &mut u64) -> Result<(), ApiError> {
        let on_dead = match act {
            Act::Retry => Some(DeadAct::Retry),
            Act::ResetAndRetry => Some(DeadAct::ResetAndRetry),
            Act::Delete => Some(DeadAct::Delete),
            Act::Cancel | Act::Bury => None,
        };
        let (dead, others): (Vec<_>, Vec<_>) =
            jobs.iter().partition(|job| on_dead.is_some() && job.state == JobState::Dead);
        if let Some(act) = on_dead.filter(|_| !dead.is_empty()) {
            let op = |then| Op::Dead { act, ids: dead.iter().map(|job| job.id).collect(), then };
            *changed += retry_while_busy(|| self.ask::<u64>(op)).await?;
        }
        for step in others.chunks(STEP_JOBS) {
            let ids: Vec<_> = step.iter().map(|job| job.id).collect();
            let ask = |id| retry_while_busy(move || self.ask_job(act.command(id)));
            let mut outcome = Ok(());
            for answer in join_all(ids.into_iter().map(ask)).await {
                match answer {
                    Ok(_) => *changed += 1,
                    Err(error) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Conflict) => {}
                    Err(error) => outcome = Err(error),
                }
            }
            outcome?;
        }
        Ok(())
    }
}

/// Repeats a request to a queue while it is refused with `Busy`, for up to ten seconds.
pub(crate) async fn retry_while_busy<T, F: Future<Output = Result<T, ApiError>>>(
    ask: impl Fn() -> F,
) -> F::Output {
    for _ in 0..BUSY_RETRIES {
        match ask().await {
            Err(error) if error.code == ErrorCode::Busy => tokio::time::sleep(BUSY_PAUSE).await,
            answer => return answer,
        }
    }
    ask().await
}
