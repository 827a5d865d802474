//! Returns outcomes in their [order](super::order), and checks the open waits while steps run.

use std::future::poll_fn;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};
use windlass_protocol::requests::ops::{AwaitAny, OpenWait, SaveValue};
use windlass_protocol::requests::{RetryAdvice, StepKind};
use windlass_protocol::time::Timestamp;

use super::activity::{CHECK_INTERVAL, let_other_branches_run};
use super::order::{Order, Stage};
use super::run_state::RunState;
use super::{is_inside_step, loops};
use crate::context::{JobCtx, RunningJob, lease_of};
use crate::error::Error;

/// How long a queue that holds an outcome may stay unchanged before its calls are [probed](Order::probe).
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Calls its function when it is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl RunState {
    pub(super) fn order<T>(&self, access: impl FnOnce(&mut Order) -> T) -> T {
        self.activity.with_waits(|waits| access(&mut waits.order))
    }

    /// Returns whether the caller's step takes part in the order. A step inside another step does not,
    /// because a later run may skip it.
    pub(super) fn is_ordered_here(&self) -> bool {
        !is_inside_step() && self.order(|order| order.latest.is_some())
    }

    /// Counts a step or loop as unfinished until the guard is dropped. Drop the guard after the claim of the
    /// name, because it checks whether the name is still claimed.
    pub(super) fn begin_call<'a>(&'a self, name: &'a str) -> Option<impl Sized + 'a> {
        self.is_ordered_here().then(|| {
            self.order(|order| {
                order.has_branches |= order.calls > loops::depth();
                order.calls += 1;
            });
            OnDrop(move || {
                self.order(|order| order.calls -= 1);
                // A step that was dropped after losing a race may still have been saved. The turn must delete
                // its record, or it would win the race in the next turn.
                if !self.is_claimed(name, StepKind::Step) {
                    loops::record_used_name(name, StepKind::Step);
                }
            })
        })
    }

    /// Waits until this call is the first in the queue, and the handler's other branches have run without
    /// changing the queue.
    pub(super) async fn become_first(&self, name: &str, kind: StepKind) {
        let version_if_first = |since| self.order(|it| it.is_first(name, kind, since).then_some(it.version));
        while self.order(|order| order.latest.is_some()) {
            // `JobCtx::while_queued` has registered the waker.
            let version =
                poll_fn(|_| version_if_first(Instant::now()).map_or(Poll::Pending, Poll::Ready)).await;
            let since = Instant::now();
            let_other_branches_run().await;
            if version_if_first(since) == Some(version) {
                return;
            }
        }
    }

    /// Holds back a new step until the ended waits and the queued outcomes of earlier runs have returned. The
    /// step may be in a race that one of them has already won.
    pub(super) async fn let_earlier_outcomes_return(&self) {
        while !is_inside_step() && self.order(|order| order.may_have_earlier_outcome()) {
            let_other_branches_run().await;
            if !self.order(|order| order.has_earlier_outcome()) {
                return;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Waits until no request that checks the open waits is in flight.
    pub(super) async fn finish_check(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.is_checking.subscribe().wait_for(|is_checking| !is_checking).await;
    }
}

impl JobCtx {
    /// Awaits `rest` on behalf of a call in the queue, records each poll of it, and finally removes the call
    /// from the queue.
    pub(super) async fn while_queued<F: Future + Unpin>(
        &self,
        name: &str,
        kind: StepKind,
        mut rest: F,
    ) -> F::Output {
        let state = self.running().steps.state();
        let _queued = OnDrop(|| state.order(|order| order.remove(name, kind)));
        poll_fn(|context| {
            let needs_watcher = state.order(|order| {
                order.note_poll(name, kind, context.waker());
                order.latest.is_some() && (kind == StepKind::Wait || order.has_branches)
            });
            if needs_watcher && !state.has_watcher.swap(true, Ordering::AcqRel) {
                let runtime = self.running().client.runtime().unwrap_or_else(tokio::runtime::Handle::current);
                runtime.spawn(watch_order(self.downgrade()));
            }
            std::pin::Pin::new(&mut rest).poll(context)
        })
        .await
    }

    /// Saves the record of a step or loop, and then waits until that record is the next outcome for the
    /// handler.
    pub(super) async fn store_in_order(&self, state: &RunState, save: SaveValue) -> Result<(), Error> {
        if !state.is_ordered_here() {
            return self.store(state, save).await;
        }
        let name = &save.name.clone();
        state.order(|order| order.place(name, Stage::Saving, order.next_save().unwrap_or_default()));
        let rest = Box::pin(async {
            self.store(state, save).await?;
            queue_record(state, name);
            if !state.order(|order| order.is_sequential()) {
                state.become_first(name, StepKind::Step).await;
            }
            Ok(())
        });
        self.while_queued(name, StepKind::Step, rest).await
    }

    /// Waits until the stored record of a step or loop is the next outcome for the handler. Returns at once
    /// if there is no record.
    pub(super) async fn replay_in_order(&self, state: &RunState, name: &str) {
        if state.is_ordered_here() && state.saved(name).is_some() {
            let queued = async {
                queue_record(state, name);
                let rest = Box::pin(state.become_first(name, StepKind::Step));
                self.while_queued(name, StepKind::Step, rest).await;
            };
            Box::pin(state.activity.run_step(name, false, queued)).await;
        }
    }

    async fn check_waits(&self, state: &RunState, waits: Vec<OpenWait>, latest: Timestamp) {
        let call = AwaitAny::new(lease_of(&self.running().delivery), waits.clone());
        let call = AwaitAny { keep_running: true, not_before_ms: Some(latest), ..call };
        match self.note_lost_lease(self.own_client().call(call).await) {
            Ok(checked) => {
                state.is_cancelled.fetch_or(checked.cancelled, Ordering::Release);
                state.record_ended_waits(&waits, checked.ended, Some(latest));
            }
            // Stop checking. If one of the waits is invalid, it gets the error when it sends its own request.
            Err(error) if error.retry() == RetryAdvice::Never => {
                state.activity.change_waits(|open| open.order.stop());
            }
            Err(_) => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}

fn queue_record(state: &RunState, name: &str) {
    if let Some(record) = state.get(name, StepKind::Step) {
        state.activity.change_waits(|open| open.order.place(name, Stage::Saved, record.at));
    }
}

/// Checks the open waits and probes the queue until the run ends. This needs its own task, because the
/// handler can drop or pause any of its futures while the others depend on the response.
async fn watch_order(running: Weak<RunningJob>) -> Option<()> {
    let mut changes = running.upgrade()?.steps.state().activity.changes();
    let (mut checks, mut probes) = (interval(CHECK_INTERVAL), interval(PROBE_INTERVAL));
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut has_outcome, mut version) = (false, 0);
    loop {
        let (mut is_check_due, is_probe_due) = tokio::select! {
            changed = changes.changed() => changed.ok().map(|()| (false, false))?,
            _ = checks.tick() => (true, false),
            _ = probes.tick(), if has_outcome => (false, true),
        };
        let job = JobCtx::new(running.upgrade()?);
        let state = job.running().steps.state();
        while let Some((waits, latest)) =
            state.activity.begin_check(std::mem::take(&mut is_check_due), &state.is_checking)
        {
            job.check_waits(state, waits, latest).await;
            state.is_checking.send_replace(false);
        }
        has_outcome = state.order(|order| {
            if is_probe_due && std::mem::replace(&mut version, order.version) == order.version {
                order.probe();
            }
            order.has_outcome()
        });
    }
}
