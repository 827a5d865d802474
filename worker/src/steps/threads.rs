//! Ties the work of [`JobCtx::blocking`](crate::JobCtx::blocking) to the step that has started it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{CURRENT_STEP, loops};
use crate::context::JobCtx;
use crate::log::{self, WarnedKinds};
use crate::many::jobs_of_call;
use crate::stop::ThreadGuard;
use crate::worker::BLOCKING_GRACE_DEFAULT;

tokio::task_local! {
    /// The step and loop that have started the blocking work on this thread.
    static INHERITED: StepScope;
    /// The channel of a step with a timeout. It closes once the time is over and all threads have ended.
    static THREADS: mpsc::WeakSender<()>;
}

/// The step and loop in which code runs.
#[derive(Clone)]
pub(crate) struct StepScope {
    pub(crate) step: Option<String>,
    /// The innermost loop, if there is no step.
    pub(crate) in_loop: Option<String>,
    /// The step's name without that of its loop, followed by the loops and their turns.
    pub(super) key: Option<String>,
}

impl StepScope {
    /// Returns the step and loop in which the caller runs. Warns if the caller may be a task that a running
    /// step has spawned, because a spawned task does not inherit the task-local name of the step.
    pub(crate) fn of(job: &JobCtx) -> StepScope {
        static WARNED: WarnedKinds = WarnedKinds::new();
        let place = StepScope::current();
        if place.step.is_none()
            && !crate::room::is_in_handler()
            && !is_in_blocking_work()
            && job.running().steps.has_running()
            && WARNED.is_first(job.kind())
        {
            log::warning!(
                in job,
                "a spawned task does not belong to the running step, so it has no step key and a later run \
                 discards its output; call emit and step_key in the step's future or in `job.blocking`"
            );
        }
        place
    }

    fn current() -> StepScope {
        let step = CURRENT_STEP.try_with(String::clone).ok();
        let in_loop = loops::current_name().filter(|_| step.is_none());
        let inherited =
            INHERITED.try_with(StepScope::clone).ok().filter(|_| step.is_none() && in_loop.is_none());
        inherited.unwrap_or_else(|| StepScope { key: step.as_deref().map(loops::key_of), step, in_loop })
    }
}

/// Keeps the job from being suspended or retried, and its step from timing out, while blocking work runs.
pub(crate) struct Working {
    job: JobCtx,
    _step: Option<mpsc::Sender<()>>,
    /// In a call for many jobs, the work may be for any of them.
    _attempts: Vec<ThreadGuard>,
}

impl Working {
    /// Never returns in a step that has timed out, because that step is about to be dropped.
    pub(crate) async fn begin(job: &JobCtx) -> Arc<Working> {
        let step = match THREADS.try_with(mpsc::WeakSender::upgrade) {
            Ok(None) => std::future::pending().await,
            step => step.ok().flatten(),
        };
        job.running().steps.state().activity.count_threads(1);
        let attempts = jobs_of_call(job).into_iter().map(ThreadGuard::new).collect();
        Arc::new(Working { job: job.clone(), _step: step, _attempts: attempts })
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        self.job.running().steps.state().activity.count_threads(-1);
    }
}

pub(crate) fn is_in_blocking_work() -> bool {
    INHERITED.try_with(|_| ()).is_ok()
}

/// Makes work on another thread a part of the current step.
pub(crate) fn inherit<R>(work: impl FnOnce() -> R) -> impl FnOnce() -> R {
    let place = StepScope::current();
    move || INHERITED.sync_scope(place, work)
}

/// Drops `work` after `limit`. If its threads are running, it goes on until they have ended, because they can
/// still succeed, and must not run beside the next try or a compensation.
pub(super) async fn with_timeout<F: Future>(limit: Duration, work: F) -> Option<F::Output> {
    if limit == Duration::MAX {
        return Some(work.await);
    }
    let (running, mut ended) = mpsc::channel(1);
    let mut work = pin!(THREADS.scope(running.downgrade(), work));
    if let Ok(output) = timeout(limit, &mut work).await {
        return Some(output);
    }
    drop(running);
    tokio::select! {
        biased;
        _ = timeout(BLOCKING_GRACE_DEFAULT, ended.recv()) => None,
        output = work => Some(output),
    }
}
