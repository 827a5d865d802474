//! Ties the work of [`JobCtx::blocking`](crate::JobCtx::blocking) to the step that has started it.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::{CURRENT_STEP, loops};
use crate::context::JobCtx;
use crate::log::{self, WarnedKinds};
use crate::worker::BLOCKING_GRACE_DEFAULT;

tokio::task_local! {
    /// The step and loop that have started the blocking work on this thread.
    static INHERITED: Place;
    /// Each thread that a step with a timeout starts holds a clone, so the channel closes when all of them
    /// have ended.
    static THREADS: mpsc::Sender<()>;
}

/// The step and loop in which code runs.
#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) step: Option<String>,
    /// The innermost loop, if there is no step.
    pub(crate) in_loop: Option<String>,
    /// The loops and their turns, as in a step's key.
    pub(super) turns: String,
}

impl Place {
    /// Returns the step and loop in which the caller runs. Warns if the caller may be a task that a running
    /// step has spawned, because a spawned task does not inherit the task-local name of the step.
    pub(crate) fn of(job: &JobCtx) -> Place {
        static WARNED: WarnedKinds = WarnedKinds::new();
        let place = Place::current();
        if place.step.is_none()
            && !crate::room::is_in_handler()
            && INHERITED.try_with(|_| ()).is_err()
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

    fn current() -> Place {
        let step = CURRENT_STEP.try_with(String::clone).ok();
        let in_loop = loops::current_name().filter(|_| step.is_none());
        let inherited = INHERITED.try_with(Place::clone).ok().filter(|_| step.is_none() && in_loop.is_none());
        inherited.unwrap_or_else(|| Place { step, in_loop, turns: loops::suffix() })
    }
}

/// Makes work on another thread a part of the current step.
pub(crate) fn inherit<R>(work: impl FnOnce() -> R) -> impl FnOnce() -> R {
    let (place, running) = (Place::current(), THREADS.try_with(Clone::clone));
    move || {
        let _running = running;
        INHERITED.sync_scope(place, work)
    }
}

/// Drops `work` after `limit`, and then waits for its threads, so that they do not run beside the next try or
/// a compensation.
pub(super) async fn with_timeout<F: Future>(limit: Duration, work: F) -> Result<F::Output, Elapsed> {
    if limit == Duration::MAX {
        return Ok(work.await);
    }
    let (running, mut ended) = mpsc::channel(1);
    let elapsed = match timeout(limit, THREADS.scope(running, work)).await {
        Ok(output) => return Ok(output),
        Err(elapsed) => elapsed,
    };
    timeout(BLOCKING_GRACE_DEFAULT, ended.recv()).await.and(Err(elapsed))
}
