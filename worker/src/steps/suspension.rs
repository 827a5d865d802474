//! Sends the open waits of a run to the server, and ends the run if that suspends the job.

use windlass_protocol::id::JobId;
use windlass_protocol::requests::ops::{AwaitAny, OpenWait};
use windlass_protocol::requests::{ErrorCode, StepKind, StepView};
use windlass_protocol::time::Timestamp;

use super::DROP_WAIT;
use super::abandoned::CancelAt;
use super::activity::run_wait;
use super::loops::{note_opened, record_used_name};
use super::run_state::{RunState, Stored};
use crate::context::{JobCtx, lease_of};
use crate::error::Error;
use crate::stop::StopLevel;

/// Keeps a wait open until it is dropped.
struct OpenWaitGuard<'a>(&'a RunState, &'a str);

impl Drop for OpenWaitGuard<'_> {
    fn drop(&mut self) {
        self.0.activity.change_waits(|open| open.close(self.1));
    }
}

impl RunState {
    /// Records the server's response to a request about `waits`. `latest` is the `not_before` time of that
    /// request.
    pub(super) fn record_ended_waits(
        &self,
        waits: &[OpenWait],
        ended: Vec<StepView>,
        latest: Option<Timestamp>,
    ) {
        // The response may omit later ends, so the other waits are only known to be open until the last end
        // in it.
        let checked = ended.last().map(|last| last.at).or(latest).unwrap_or_default();
        if ended.is_empty() {
            // Do not notify the waiting calls, because that would restart their timer for detecting a
            // neglected step.
            return self.activity.with_waits(|open| open.record_checked(waits, checked));
        }
        self.activity.change_waits(|open| {
            for step in ended {
                // Ignore a wait that the turn of a loop has abandoned while the check was in flight.
                if latest.is_none() || open.is_undecided(&step.name) {
                    let name = step.name.clone();
                    open.end(&name, &self.insert(&name, step.into()));
                }
            }
            open.record_checked(waits, checked);
        });
    }
}

impl JobCtx {
    /// Returns the signal or the timeout of a wait, or suspends the job.
    pub(super) async fn wait(&self, state: &RunState, wait: OpenWait) -> Result<Stored, Error> {
        self.contend(state, (&wait.name.clone(), StepKind::Wait), Box::pin(self.open_wait(state, wait))).await
    }

    pub(super) async fn open_wait(&self, state: &RunState, mut wait: OpenWait) -> Result<Stored, Error> {
        let name = &wait.name.clone();
        let ended = state.ended_wait(name);
        if ended.is_none() {
            self.check_not_cancelled(state, name)?;
            state.check_room(name, 0)?;
        }
        if let Some(begun) = state.get(name, StepKind::Wait) {
            (wait.timeout_ms, wait.until_ms) = (None, begun.deadline);
        }
        if ended.is_none() && state.has_unsaved_failure() {
            // The failure must be stored before the wait can end.
            Box::pin(self.commit_branch(state, name)).await?;
        }
        note_opened(&wait);
        state.replay.lock().visit(name, StepKind::Wait);
        state.activity.change_waits(|open| {
            open.open(wait);
            ended.inspect(|ended| open.end(name, ended));
        });
        let _opened = OpenWaitGuard(state, name);
        let neglected = |step| {
            state.misuse(format!(
                "the wait {name:?} cannot begin before the step {step:?} has ended, but the handler does not \
                 poll that step meanwhile; collect buffered steps before you wait"
            ))
        };
        let rest = Box::pin(async {
            while let Some((waits, _in_flight)) =
                state.activity.next_request(name).await.map_err(neglected)?
            {
                Box::pin(self.send_waits(state, waits)).await?;
            }
            state.become_first(name, StepKind::Wait).await;
            Ok::<_, Error>(())
        });
        run_wait(std::pin::pin!(self.while_queued(name, StepKind::Wait, rest))).await?;
        state.replay.lock().pass_wait(name);
        state.ended_wait(name).ok_or(Error::UnexpectedAnswer("wait_for"))
    }

    async fn send_waits(&self, state: &RunState, mut waits: Vec<OpenWait>) -> Result<(), Error> {
        self.warn_of_new_wait(state, &waits);
        Box::pin(self.commit_branch(state, &waits[0].name)).await?;
        Box::pin(self.cancel_abandoned(state, CancelAt::LastMoment)).await?;
        self.flush_output().await;
        state.finish_check().await;
        let latest = state.order(|order| order.latest);
        if latest.is_none() {
            continue_joint_wait(state, &mut waits);
        }
        // The server ends the lease when it suspends the job, and the worker may learn of that before the
        // response arrives. A request that was sent again then fails with a stale lease. Both count as a
        // suspension.
        let stop = &self.running().stop;
        let ended = tokio::select! {
            biased;
            _ = stop.raised(Some(StopLevel::Now)) => Vec::new(),
            answer = self.ended_among(state, &waits, latest) => match answer {
                Err(error) if error.code() == Some(ErrorCode::StaleLease) => Vec::new(),
                answer => answer?,
            },
        };
        if ended.is_empty() {
            stop.raise(StopLevel::Suspended);
            tokio::time::sleep(DROP_WAIT).await;
            return Err(Error::Suspended);
        }
        state.record_ended_waits(&waits, ended, latest);
        Ok(())
    }

    async fn ended_among(
        &self,
        state: &RunState,
        waits: &[OpenWait],
        latest: Option<Timestamp>,
    ) -> Result<Vec<StepView>, Error> {
        let mut call = AwaitAny::new(lease_of(&self.running().delivery), waits.to_vec());
        call.keep_attempts = state.keeps_attempts.get() == Some(&true);
        call.not_before_ms = latest;
        Ok(self.call(call).await?.ended)
    }
}

/// Version 0.1.2 stored concurrent waits as one joint wait. If the job has such a record, this makes the
/// timeouts of `waits` count from the start of the joint wait.
fn continue_joint_wait(state: &RunState, waits: &mut [OpenWait]) {
    let mut names = Vec::from_iter(waits.iter().map(|wait| wait.name.as_str()));
    names.sort_unstable();
    let name = format!("first-{}", JobId::derived(names.join("\n")));
    if let Some(joint) = state.get(&name, StepKind::Wait) {
        record_used_name(&name, StepKind::Wait);
        waits.iter_mut().for_each(|wait| wait.until_ms = wait.deadline(joint.at));
    }
}
