//! Suspends a job until a time or a signal.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use windlass_core::job::OnCancel;
use windlass_core::limits;
use windlass_core::requests::{ErrorCode, Request, StepKind, StepState, StepView};
use windlass_core::time::millis;

use super::loops::{check_not_older_than_turn, is_older_than_turn, note_taken, note_used};
use super::run_state::{RunState, Stored};
use super::series::{Series, numbered};
use super::{CURRENT_STEP, DROP_WAIT, decode};
use crate::context::{JobCtx, lease_of};
use crate::error::Error;
use crate::job::derived_id;
use crate::stop::StopLevel;

/// The step in which a compensation saves the positions of the series.
const SERIES_STEP: &str = "windlass:series";

/// The signal that has ended a [`JobCtx::wait_for_first`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct FirstSignal<T> {
    /// The name of the signal.
    #[serde(rename = "signal")]
    pub name: String,
    /// Its value.
    pub value: T,
}

/// Lists a wait among those that have not been sent, until it is dropped.
struct Pending<'a>(&'a RunState, &'a str);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.lock().unwrap_or_else(PoisonError::into_inner).remove(self.1);
    }
}

fn timeout_ms(timeout: Duration) -> Option<u64> {
    Some(millis(timeout)).filter(|ms| *ms <= limits::DELAY_MS_MAX)
}

/// The timeout and the signals of a wait.
#[derive(Debug, Clone, Default)]
pub(super) struct Wait {
    pub(super) timeout_ms: Option<u64>,
    /// If it is empty, the signal has the name of the wait.
    pub(super) signals: Vec<String>,
    pub(super) is_for_children: bool,
}

impl Wait {
    pub(super) fn within(timeout: Duration) -> Wait {
        Wait { timeout_ms: timeout_ms(timeout), ..Wait::default() }
    }

    fn signals<'a>(&'a self, name: &'a String) -> &'a [String] {
        if self.signals.is_empty() { std::slice::from_ref(name) } else { &self.signals }
    }
}

/// Lets the other branches of a `select!` or `join!` run until they need the server. A task polls its
/// branches in any order, so one yield is not enough.
async fn let_other_branches_run() {
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }
}

/// Another branch of a `select!` may have its outcome already, and must return before this one suspends the
/// job.
async fn let_ended_waits_return(state: &RunState) {
    let_other_branches_run().await;
    for _ in 0..2 * limits::AWAITED_SIGNALS_MAX + 2 {
        tokio::task::yield_now().await;
        let pending = state.pending.lock().unwrap_or_else(PoisonError::into_inner);
        if pending.keys().all(|name| state.ended_wait(name).is_none()) {
            break;
        }
    }
}

/// A wait lets the running steps finish first, so it would wait for its own step for ever.
pub(super) fn check_outside_step(name: &str) -> Result<(), Error> {
    let refusal = |step: &String| {
        Error::Invalid(format!("the wait {name:?} is inside the step {step:?}; wait between steps instead"))
    };
    CURRENT_STEP.try_with(refusal).map_or(Ok(()), Err)
}

impl JobCtx {
    /// Suspends the job until `duration` has passed since the first call with this name. See
    /// [`wait_for`](JobCtx::wait_for); a signal with this name ends the sleep early.
    ///
    /// # Errors
    /// See [`wait_for`](JobCtx::wait_for).
    pub async fn sleep(&self, name: &str, duration: Duration) -> Result<(), Error> {
        self.wait_for::<IgnoredAny>(name, duration).await.map(drop)
    }

    /// Returns the value of the [signal](crate::JobHandle::signal) `name`, or `None` if it has not arrived
    /// within `timeout` of the first call. `Duration::MAX` means no limit.
    ///
    /// Until then the job is suspended: running steps finish, the handler's future is dropped, and the job
    /// occupies no slot. The handler later runs again from the top, with all its attempts. Each of several
    /// concurrent waits can wake the job, and the one that has ended first returns first.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if it is called inside a step, or beside a step that the handler no longer polls.
    /// - [`Error::Suspended`] if the job was suspended, but the worker cannot drop the caller. That is the
    ///   case in a blocking handler, a spawned task and a handler for many jobs.
    pub async fn wait_for<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Error> {
        check_outside_step(name)?;
        let state = self.run_state().await?;
        let claim = state.claim(name, StepKind::Wait)?;
        let ended = self.wait(state, name, Wait::within(timeout)).await?;
        claim.keep();
        (ended.state == StepState::Signalled).then(|| decode(name, ended.value.as_ref())).transpose()
    }

    /// Like [`wait_for`](JobCtx::wait_for), for the first of up to 16 signals. `name` is the name of the
    /// wait, and must differ from theirs.
    ///
    /// # Errors
    /// See [`wait_for`](JobCtx::wait_for).
    pub async fn wait_for_first<T: DeserializeOwned>(
        &self,
        name: &str,
        signals: &[&str],
        timeout: Duration,
    ) -> Result<Option<FirstSignal<T>>, Error> {
        check_outside_step(name)?;
        let state = self.run_state().await?;
        let claim = state.claim(name, StepKind::Wait)?;
        let signals = signals.iter().map(|signal| (*signal).to_owned()).collect();
        let ended = self.wait(state, name, Wait { signals, ..Wait::within(timeout) }).await?;
        claim.keep();
        let first = (ended.state == StepState::Signalled)
            .then(|| decode::<FirstSignal<T>>(name, ended.value.as_ref()));
        Ok(first.transpose()?.inspect(|first| note_taken(state, &first.name)))
    }

    /// Returns the next signal of a [series](crate::JobHandle::send), or `None` after the timeout.
    ///
    /// # Errors
    /// See [`wait_for`](JobCtx::wait_for).
    pub async fn receive<T: DeserializeOwned>(
        &self,
        series: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Error> {
        let state = self.run_state().await?;
        let skipped = self.series_before_cancellation(state).await?.remove(series);
        let position = state.change_series(|all| all.get(series).copied());
        let (waits, received) = position.max(skipped).unwrap_or_default();
        let name_of = |number: u64| format!("{series}@{number}");
        // Skip the waits that another loop has left behind.
        let mut number = waits + 1;
        while state.get(&name_of(number), StepKind::Wait).as_ref().is_some_and(is_older_than_turn) {
            number += 1;
        }
        let [following, unread] =
            [received + 1, state.next_signal(series, received)].map(|it| format!("{series}#{it}"));
        // The steps are loaded in pages, which can miss a signal and include a later one.
        let may_be_missed = following != unread && state.get(&following, StepKind::Wait).is_none();
        let signals = [&*unread, &following];
        let signals = &signals[..=usize::from(may_be_missed)];
        let first = self.wait_for_first(&name_of(number), signals, timeout).await?;
        let taken = first.as_ref().and_then(|first| numbered(&first.name, '#')).map_or(0, |it| it.1);
        state.change_series(|all| all.insert(series.to_owned(), (number, received.max(taken))));
        Ok(first.map(|first| first.value))
    }

    /// Returns how far each series had come when the job was cancelled. A compensation does not replay the
    /// calls that have led there.
    async fn series_before_cancellation(&self, state: &RunState) -> Result<Series, Error> {
        if OnCancel::of(self.headers()) != Some(OnCancel::Woken)
            || !state.has_on_cancel.load(Ordering::Acquire)
        {
            return Ok(Series::new());
        }
        if let Some(saved) = state.saved(SERIES_STEP) {
            return decode(SERIES_STEP, Some(&saved));
        }
        let series = state.stored_series();
        self.save(SERIES_STEP, &series).await?;
        Ok(series)
    }

    /// Returns the signal or the timeout of a wait, or suspends the job.
    pub(super) async fn wait(&self, state: &RunState, name: &str, wait: Wait) -> Result<Stored, Error> {
        check_not_older_than_turn(state, name)?;
        state.pending.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), wait.clone());
        let _pending = Pending(state, name);
        loop {
            if let Some(ended) = state.ended_wait(name) {
                // Every run must take the same branch of a `select!`, so the earlier waits return first.
                // An earlier wait may learn a turn later that the steps are loaded, hence the factor.
                for _ in 0..2 * state.unread_before(name, &ended, limits::AWAITED_SIGNALS_MAX) {
                    tokio::task::yield_now().await;
                }
                return Ok(ended);
            }
            let _waiting = self.begin_wait(state, name).await?;
            if state.ended_wait(name).is_none() && !self.wait_for_any_pending(state).await? {
                self.send_wait(state, name, wait.signals.clone(), wait.timeout_ms).await?;
            }
        }
    }

    async fn begin_wait<'a>(&self, state: &'a RunState, name: &str) -> Result<impl Sized + use<'a>, Error> {
        self.check_not_cancelled(state, name)?;
        state.check_room(name, 0)?;
        let_ended_waits_return(state).await;
        let waiting = state.activity.begin_wait().await.map_err(|step| {
            state.misuse(format!(
                "the wait {name:?} cannot begin before the step {step:?} has ended, but the handler does not \
                 poll that step meanwhile; collect buffered steps before you wait"
            ))
        })?;
        // A branch whose step has just ended may wait next, and one whose wait has just ended may return.
        let_ended_waits_return(state).await;
        Ok(waiting)
    }

    /// Waits until one of several concurrent waits has ended, so that none of them is ignored. Returns
    /// `false` if they must take turns instead.
    async fn wait_for_any_pending(&self, state: &RunState) -> Result<bool, Error> {
        let mut pending = state.pending.lock().unwrap_or_else(PoisonError::into_inner).clone();
        pending.retain(|name, _| state.ended_wait(name).is_none());
        let has_deadline = |name: &String| state.get(name, StepKind::Wait).is_some();
        let signals: BTreeSet<_> = pending.iter().flat_map(|(name, wait)| wait.signals(name)).collect();
        if pending.len() < 2
            || signals.len() > limits::AWAITED_SIGNALS_MAX
            || pending.values().all(|wait| wait.is_for_children)
            || pending.keys().any(has_deadline)
        {
            return Ok(false);
        }
        let name = format!("first-{}", derived_id(&Vec::from_iter(pending.keys().cloned()).join("\n")));
        note_used(&name, StepKind::Wait);
        let soonest = pending.iter().filter_map(|(name, wait)| Some((wait.timeout_ms?, name))).min();
        let signals = signals.into_iter().cloned().collect();
        let ended = match self.send_wait(state, &name, signals, soonest.map(|(ms, _)| ms)).await {
            Err(error) if error.code() == Some(ErrorCode::Unsupported) => return Ok(false),
            ended => ended?,
        };
        let winner = if ended.state == StepState::TimedOut {
            soonest.map(|(_, name)| name)
        } else {
            let first: FirstSignal<IgnoredAny> = decode(&name, ended.value.as_ref())?;
            pending.iter().find(|(name, wait)| wait.signals(name).contains(&first.name)).map(|(name, _)| name)
        };
        let Some(winner) = winner else { return Ok(false) };
        // The server has the outcome, so it answers at once.
        self.send_wait(state, winner, pending[winner].signals.clone(), Some(0)).await.map(|_| true)
    }

    /// Returns the outcome of a wait if the server has one. Otherwise the job is suspended.
    async fn send_wait(
        &self,
        state: &RunState,
        name: &str,
        signals: Vec<String>,
        timeout_ms: Option<u64>,
    ) -> Result<Stored, Error> {
        let (stop, lease) = (&self.running().stop, lease_of(&self.running().delivery));
        let request = match signals.is_empty() {
            true => Request::AwaitSignal { lease, name: name.to_owned(), timeout_ms },
            false => Request::AwaitFirst { lease, name: name.to_owned(), signals, timeout_ms },
        };
        // The server ends the lease when it suspends the job, so the worker may learn of that before the
        // response arrives. A resent request then finds its lease stale.
        tokio::select! {
            biased;
            _ = stop.raised(Some(StopLevel::Now)) => {}
            answer = self.ask::<Box<StepView>>(request, "wait_for") => match answer {
                Ok(step) if step.state == StepState::Suspended => {}
                Ok(step) => return Ok(state.insert(name, Stored::from(*step))),
                Err(error) if error.code() == Some(ErrorCode::StaleLease) => {}
                Err(error) => return Err(error),
            },
        }
        stop.raise(StopLevel::Suspended);
        tokio::time::sleep(DROP_WAIT).await;
        Err(Error::Suspended)
    }
}
