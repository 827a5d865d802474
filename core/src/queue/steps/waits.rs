//! Decides which waits of a running job have ended, and suspends the job if none has.
//!
//! An ended wait has the time of its signal or deadline, and not that of the request which finds it ended.
//! Every run therefore sees the waits end in the same order.

use std::sync::Arc;

use windlass_protocol::budget::WAIT_PREFIX;

use super::step_records::{Records, Steps};
use crate::id::JobId;
use crate::limits;
use crate::queue::effect::{QueueOutput, Reply};
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::waiting::window::seq_of;
use crate::requests::ops::{EndedWaits, OpenWait};
use crate::requests::{StepKind, StepState, StepView};
use crate::step::{StepOptions, StepRecord, first_signal, names};
use crate::time::{Now, Timestamp};
use crate::wire::Verdict;

/// The end of a wait. The fields are in the order by which ends are sorted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct End<'a> {
    /// The time by which the end is ordered. It is before `at` if the wait was over when it began.
    place: Timestamp,
    is_signalled: bool,
    name: &'a str,
    /// The time at which the end is stored. A library takes an earlier one for the end of an earlier wait.
    at: Timestamp,
    /// The first of several signals, whose value the wait must copy.
    first: Option<&'a str>,
}

impl Steps {
    /// Returns the end of a wait, or `None` if the wait is still open. With `has_passed_deadline`, it is
    /// ordered by the real time of its signal or deadline, even if that is before its beginning.
    fn end_of<'a>(
        &self,
        now: Timestamp,
        records: &Records,
        wait: &'a OpenWait,
        has_passed_deadline: bool,
    ) -> Option<End<'a>> {
        let name = &wait.name;
        let (began, deadline, latest) = match self.find_step(records, &wait.name, StepKind::Wait) {
            Some(StepRecord { state: StepState::Suspended, at, deadline, .. }) => (at, deadline, deadline),
            Some(StepRecord { state, at, deadline, .. }) => {
                let (place, is_signalled) = (deadline.unwrap_or(at), state == StepState::Signalled);
                return Some(End { place, is_signalled, name, at, first: None });
            }
            // A wait that begins now takes every signal that is stored.
            None => (records.time(now), wait.deadline(now), None),
        };
        let end = |time: Timestamp, is_signalled, first| {
            let at = time.max(began);
            End { place: if has_passed_deadline { time } else { at }, is_signalled, name, at, first }
        };
        let arrived =
            wait.signals.iter().filter_map(|it| Some((it, self.find_step(records, it, StepKind::Wait)?)));
        let in_time =
            arrived.filter(|(_, it)| it.state == StepState::Signalled && latest.is_none_or(|at| it.at <= at));
        match in_time.min_by_key(|(_, signal)| signal.at) {
            Some((first, signal)) => Some(end(signal.at, true, Some(first))),
            None => {
                // No further signal can arrive in a closed series.
                let closed_at = |signal: &String| {
                    Some(self.step_record(records, &names::closed_for(signal)?)?.at.max(began))
                };
                let closed = wait.signals.iter().map(closed_at).min().flatten();
                deadline.filter(|at| *at <= now).or(closed).map(|at| end(at, false, None))
            }
        }
    }
}

impl Queue {
    /// Replies with the waits that have ended, in the order of their ends. If there is none, suspends the job
    /// unless it keeps running.
    pub(super) fn wait(
        &mut self,
        now: Now,
        records: &Records,
        waits: &[OpenWait],
        options: &StepOptions,
        fx: &mut EffectsBuilder,
    ) -> Reply {
        let id = records.owner.job;
        if !options.keep_running
            && let Some(stop) = self.yield_to_cancellation(now, id, fx)
        {
            return stop;
        }
        // The waits are counted first, because a job whose cancellation was requested ends when it is
        // suspended.
        let (ended, deadlines) = self.check_waits(now.wall, records, waits, fx);
        let mut result = EndedWaits { ended, cancelled: self.is_cancel_requested(&id), suspended: None };
        if result.ended.is_empty() && !options.keep_running {
            let first = self.steps.find_step(records, &waits[0].name, StepKind::Wait);
            result.suspended = first.map(|wait| wait.into_view(waits[0].name.clone()));
            self.suspend(now, &id, waits, options, &deadlines, fx);
        } else {
            self.mark_running(&id, fx);
        }
        Reply::Waits(Box::new(result))
    }

    /// Stores the waits, and returns those that have ended and the deadline of each.
    fn check_waits(
        &mut self,
        now: Timestamp,
        records: &Records,
        waits: &[OpenWait],
        fx: &mut EffectsBuilder,
    ) -> (Vec<StepView>, Vec<Option<Timestamp>>) {
        let id = records.owner.job;
        // A signal that came after a deadline must lose against it, also if the job waits only after both.
        let has_passed = waits.iter().any(|wait| wait.until_ms.is_some_and(|until| until < now));
        let mut ends: Vec<_> =
            waits.iter().filter_map(|wait| self.steps.end_of(now, records, wait, has_passed)).collect();
        ends.sort_unstable();
        let (mut ended, mut bytes) = (Vec::new(), 0);
        for end in ends {
            if bytes < limits::PAGE_VALUE_BYTES_MAX {
                let step = self.store_end(records, &end, fx);
                bytes += step.value.as_ref().map_or(0, |value| value.data.len());
                ended.push(step.into_view(end.name.to_owned()));
            }
        }
        // The worker will return everything up to this time, so the other waits must end later.
        let passed = ended.iter().map(|step| step.at).max().max(records.not_before);
        if let Some(passed) = passed {
            self.steps.order_signals_after(id, passed, now);
        }
        let passed = records.not_before.and(passed).unwrap_or(now);
        (ended, waits.iter().map(|wait| self.begin_wait(now, passed, records, wait, fx)).collect())
    }

    fn store_end(&mut self, records: &Records, end: &End<'_>, fx: &mut EffectsBuilder) -> StepRecord {
        let stored = self.steps.find_step(records, end.name, StepKind::Wait);
        stored.filter(|step| step.state != StepState::Suspended).unwrap_or_else(|| {
            let copy = |first| {
                Some(first_signal(first, &self.steps.find_step(records, first, StepKind::Wait)?.value?))
            };
            let state = if end.is_signalled { StepState::Signalled } else { StepState::TimedOut };
            let deadline = (end.place < end.at).then_some(end.place);
            let step = StepRecord { deadline, ..StepRecord::new(state, end.first.and_then(copy), end.at) };
            self.put_step(records, end.name, step.clone(), fx);
            step
        })
    }

    /// Stores a wait unless it is already stored, and returns its deadline. `passed` is the latest time that
    /// the worker has seen, which fast steps can move ahead of the clock. A deadline between `now` and
    /// `passed` is moved to just after `passed`, so that the wait ends after those steps.
    fn begin_wait(
        &mut self,
        now: Timestamp,
        passed: Timestamp,
        records: &Records,
        wait: &OpenWait,
        fx: &mut EffectsBuilder,
    ) -> Option<Timestamp> {
        let is_passed = |deadline: &Timestamp| now < *deadline && *deadline <= passed;
        let mut step = match self.steps.find_step(records, &wait.name, StepKind::Wait) {
            Some(known)
                if known.state != StepState::Suspended || !known.deadline.as_ref().is_some_and(is_passed) =>
            {
                return known.deadline;
            }
            Some(known) => known,
            None => StepRecord {
                deadline: wait.deadline(now),
                ..StepRecord::new(StepState::Suspended, None, records.time(now))
            },
        };
        let deadline = step.deadline.map(|at| if is_passed(&at) { passed.plus_ms(1) } else { at });
        step.deadline = deadline;
        self.put_step(records, &wait.name, step, fx);
        deadline
    }

    /// Deletes a wait that has lost a race. If its signal has arrived, the signal stays for the next turn of
    /// the loop, unless it was sent for the current turn only.
    pub(super) fn abandon_wait(&mut self, records: &Records, name: &str, fx: &mut EffectsBuilder) {
        let wait = self.steps.find_step(records, name, StepKind::Wait);
        if wait.is_some_and(|wait| wait.state != StepState::Signalled || wait.deadline.is_some()) {
            self.delete_step(records, name, StepKind::Wait, fx);
        }
    }

    fn suspend(
        &mut self,
        now: Now,
        id: &JobId,
        waits: &[OpenWait],
        options: &StepOptions,
        deadlines: &[Option<Timestamp>],
        fx: &mut EffectsBuilder,
    ) {
        let is_for_budget = waits.iter().any(|wait| wait.name.starts_with(WAIT_PREFIX));
        if !is_for_budget {
            self.remove_expiry(id, fx);
        }
        let Some(lease) = self.lease_no(id).map(|no| self.leases.get_mut(no)) else { return };
        let job = Arc::make_mut(&mut lease.job);
        job.options.get_or_insert_default().set_awaited(waits, deadlines);
        job.meta_mut().run.position = seq_of(lease.place).filter(|_| is_for_budget);
        if let Some(past) = job.past.as_mut().filter(|_| !is_for_budget) {
            past.crashes = 0;
            past.attempts = if options.keep_attempts { past.attempts } else { 0 };
        }
        // A job that is only on disk expires when it is loaded, so it must be due by then.
        let due = deadlines.iter().flatten().copied().chain(job.expires_at()).min();
        fx.now(QueueOutput::LeaseEnded { worker: lease.worker, id: *id, token: lease.token });
        let ms = due.map_or(limits::DELAY_MS_MAX, |due| due.since_ms(now.wall));
        self.end_attempt(now, id, Verdict::Snooze { ms }, fx);
    }
}
