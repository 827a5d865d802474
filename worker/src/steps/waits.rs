//! Suspends a job until a time or a signal.

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use windlass_protocol::job::{OnCancel, Payload, WaitType};
use windlass_protocol::limits;
use windlass_protocol::requests::ops::{GetTime, OpenWait};
use windlass_protocol::requests::{StepKind, StepState};
use windlass_protocol::time::millis;

use super::loops::{is_older_than_turn, name_in_loop, record_taken_signal};
use super::run_state::RunState;
use super::series::{Series, numbered};
use super::{CURRENT_STEP, decode};
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::timestamp;
use crate::signal::SignalName;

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

/// Returns a wait for the signal that has the same name as the wait. A timeout beyond the server's limit
/// means no limit.
pub(super) fn within(name: &str, timeout: Duration) -> OpenWait {
    OpenWait::new(name.to_owned(), Vec::new(), Some(millis(timeout)).filter(|ms| *ms <= limits::DELAY_MS_MAX))
}

/// Refuses a wait inside a step. A wait lets the running steps finish first, so it would wait for the
/// enclosing step for ever.
pub(super) fn check_outside_step(job: &JobCtx, name: &str) -> Result<(), Error> {
    let refusal = |step: &String| {
        let text = format!("the wait {name:?} is inside the step {step:?}; wait between steps instead");
        job.running().steps.state().misuse(text)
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
        let wait = OpenWait { purpose: WaitType::Sleep, ..within(&self.own_name(name), duration) };
        self.value_of::<IgnoredAny>(wait, false).await.map(drop)
    }

    /// Like [`sleep`](JobCtx::sleep), until a time of the server's clock.
    ///
    /// # Errors
    /// See [`wait_for`](JobCtx::wait_for).
    pub async fn sleep_until(&self, name: &str, time: SystemTime) -> Result<(), Error> {
        let mut wait = within(&self.own_name(name), Duration::MAX);
        (wait.purpose, wait.until_ms) = (WaitType::Sleep, Some(timestamp(time)));
        self.value_of::<IgnoredAny>(wait, false).await.map(drop)
    }

    /// Returns the time of the server's clock, which a test can move. To get the same time in every run, call
    /// it in a step.
    ///
    /// # Errors
    /// Returns the errors of [`Client::call`](crate::Client::call).
    pub async fn now(&self) -> Result<SystemTime, Error> {
        Ok(UNIX_EPOCH + Duration::from_millis(self.call(GetTime).await?.now_ms.0))
    }

    /// Returns the value of the [signal](crate::JobHandle::signal) `name`, or `None` if it has not arrived
    /// within `timeout` of the first call. `Duration::MAX` means no limit.
    ///
    /// Until then the job is suspended: running steps finish, the handler's future is dropped, and the job
    /// occupies no slot. The handler later runs again from the top, with all its attempts. Each of several
    /// concurrent waits can wake the job, and they return in the order of their ends in every run.
    ///
    /// A wait also begins while steps run, and then returns within about 500 ms of its end.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if it is called inside a step, or beside a step that the handler no longer polls.
    /// - [`Error::Suspended`] if the job was suspended, but the worker cannot drop the caller. That is the
    ///   case in a blocking handler, a spawned task and a handler for many jobs.
    pub async fn wait_for<T: DeserializeOwned>(
        &self,
        name: impl SignalName<T>,
        timeout: Duration,
    ) -> Result<Option<T>, Error> {
        self.value_of(within(name.as_name(), timeout), true).await
    }

    /// Waits, and returns the value of the signal, or `None` after the timeout. `is_signal` says whether
    /// applications send signals to the name of the wait itself.
    async fn value_of<T: DeserializeOwned>(
        &self,
        wait: OpenWait,
        is_signal: bool,
    ) -> Result<Option<T>, Error> {
        let name = &wait.name.clone();
        check_outside_step(self, name)?;
        let state = self.run_state().await?;
        self.delete_left_over_wait(state, name, is_signal).await?;
        let claim = state.claim(name, StepKind::Wait)?;
        let ended = self.wait(state, wait).await?;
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
        self.first_of(&name_in_loop(name), signals, timeout).await
    }

    async fn first_of<T: DeserializeOwned>(
        &self,
        name: &str,
        signals: &[&str],
        timeout: Duration,
    ) -> Result<Option<FirstSignal<T>>, Error> {
        let mut wait = within(name, timeout);
        wait.signals = signals.iter().map(|signal| (*signal).to_owned()).collect();
        let first: Option<FirstSignal<T>> = self.value_of(wait, false).await?;
        Ok(first.inspect(|first| record_taken_signal(self.running().steps.state(), &first.name)))
    }

    /// Returns the next signal of a [series](crate::JobHandle::send), or `None` after the timeout.
    ///
    /// # Errors
    /// See [`wait_for`](JobCtx::wait_for).
    pub async fn receive<T: DeserializeOwned>(
        &self,
        series: impl SignalName<T>,
        timeout: Duration,
    ) -> Result<Option<T>, Error> {
        let (state, series) = (self.run_state().await?, series.as_name());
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
        // The records are loaded in pages while signals arrive, so a signal can be missing although a later
        // one was loaded. The wait then asks for both.
        let may_be_missed = following != unread && state.get(&following, StepKind::Wait).is_none();
        let signals = [&*unread, &following];
        let signals = &signals[..=usize::from(may_be_missed)];
        let first = self.first_of(&name_of(number), signals, timeout).await?;
        let taken = first.as_ref().and_then(|first| numbered(&first.name, '#')).map_or(0, |it| it.1);
        state.change_series(|all| all.insert(series.to_owned(), (number, received.max(taken))));
        Ok(first.map(|first| first.value))
    }

    /// Returns the position of each series at the time of the job's cancellation, or nothing outside a
    /// compensation. A compensation needs these positions because it does not replay the handler's calls of
    /// `receive`.
    async fn series_before_cancellation(&self, state: &RunState) -> Result<Series, Error> {
        if self.meta().run.on_cancel != Some(OnCancel::Woken) || !state.has_on_cancel.load(Ordering::Acquire)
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

    /// Makes the server refuse further signals of a series. [`receive`](JobCtx::receive) returns those that
    /// have arrived, and then `None` at once. Read them before the job ends, so that each is read or refused.
    ///
    /// # Errors
    /// Fails like a step.
    pub async fn close_series(&self, series: &str) -> Result<(), Error> {
        let (state, name) = (self.run_state().await?, format!("windlass:close:{series}"));
        let _claim = state.claim(&name, StepKind::Step)?;
        if state.saved(&name).is_some() {
            return Ok(());
        }
        let mut save = self.new_save(&name, Payload::json("true"));
        save.close = Some(series.to_owned());
        self.store_as_step(state, save).await
    }
}
