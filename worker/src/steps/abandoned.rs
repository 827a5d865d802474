//! Cancels the children of a `run_all` that the handler has dropped.
//!
//! The handler's future is also dropped when its run ends, and `try_join!` drops a call when another one
//! fails. The next run needs those children, so they are cancelled only once the handler goes on.

use windlass_protocol::requests::ops::CancelChildren;

use super::activity::CHECK_INTERVAL;
use super::run_state::RunState;
use crate::context::{JobCtx, lease_of};
use crate::error::Error;

/// When the children of a dropped call are cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CancelAt {
    /// At the handler's next step, or after a short time.
    NextWork,
    /// Before a suspension or the end of a turn. A step has failed beside the call, so the handler's next
    /// steps may only clean up before it returns that error.
    LastMoment,
}

/// Notes the name of a wait for children if it is dropped before the wait has ended.
pub(super) struct AwaitedChildren<'a> {
    job: &'a JobCtx,
    name: Option<&'a str>,
    /// The number of steps that had failed when the call began.
    failed_steps: usize,
}

impl<'a> AwaitedChildren<'a> {
    pub(super) fn new(job: &'a JobCtx, name: &'a str) -> AwaitedChildren<'a> {
        // A `select!` in a loop may drop the call, and make it again at once.
        job.running().steps.state().abandoned.lock().remove(name);
        let failed_steps = job.running().steps.state().raised.lock().len();
        AwaitedChildren { job, name: Some(name), failed_steps }
    }

    /// Notes that the call has returned, with whatever result.
    pub(super) fn end(mut self) {
        self.name = None;
    }
}

impl Drop for AwaitedChildren<'_> {
    fn drop(&mut self) {
        let Some(name) = self.name else { return };
        let state = self.job.running().steps.state();
        let follows_failure = state.raised.lock().len() > self.failed_steps;
        let at = if follows_failure { CancelAt::LastMoment } else { CancelAt::NextWork };
        state.abandoned.lock().insert(name.to_owned(), at);
        let Some(runtime) = self.job.running().client.runtime().filter(|_| goes_on(self.job)) else { return };
        // The handler may work for long without another step or wait.
        let job = self.job.downgrade();
        runtime.spawn(async move {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some(job) = job.upgrade().map(JobCtx::new).filter(goes_on) {
                // After an error the names stay, and the next step or wait tries again.
                let _ = job.cancel_abandoned(job.running().steps.state(), CancelAt::NextWork).await;
            }
        });
    }
}

fn goes_on(job: &JobCtx) -> bool {
    job.stop_reason().is_none() && job.running().steps.state().error.get().is_none()
}

impl JobCtx {
    /// Cancels the children of the dropped calls. It needs the lease, so it must precede a suspension.
    pub(super) async fn cancel_abandoned(&self, state: &RunState, now: CancelAt) -> Result<(), Error> {
        let due = || state.abandoned.lock().iter().find(|(_, at)| **at <= now).map(|(step, _)| step.clone());
        while let Some(step) = due() {
            if state.ended_wait(&step).is_none() {
                let lease = lease_of(&self.running().delivery);
                self.call(CancelChildren { lease, step: step.clone() }).await?;
            }
            state.abandoned.lock().remove(&step);
        }
        Ok(())
    }
}
