//! Saves the steps of running jobs, suspends jobs, and wakes them when their signals arrive.
//!
//! Waits and signals are commands of the same queue, so they never overlap and no wake-up is lost. A
//! suspended job is an ordinary delayed job whose start time is the deadline.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::admin::{Attempts, RemovedJob};
use super::command::Known;
use super::driver::StoreQuery;
use super::effect::{QueueOutput, Refusal, Reply, Ticket};
use super::machine::{EffectsBuilder, Queue};
use super::shortage::{Deliverable, Shortage};
use super::size::StepSizes;
use crate::id::{JobId, RequestId, WorkerId};
use crate::job::{AttemptOutcome, Job, JobState, Payload, steps_in};
use crate::limits;
use crate::requests::StepState;
use crate::step::{StepAction, StepCommand, StepOwner, StepRecord};
use crate::time::{Now, Timestamp};
use crate::wire::{Token, Verdict};

const NAME_OF_A_STEP: &str = "it has saved a step with this name; give the signal another name";

/// How long a parent waits before it tries again to add children for which there was no room.
const PARENT_DELAY_MS: u64 = 5_000;

/// The sizes of all steps, and the records of recent ones.
#[derive(Debug)]
pub(super) struct Steps {
    pub(super) sizes: StepSizes,
    /// The steps that were written in batches that are not durable yet, so that the store does not show them.
    records: BTreeMap<Bytes, (Ticket, StepRecord)>,
    order: VecDeque<(Ticket, Bytes)>,
}

impl Steps {
    pub(super) fn new(seed: u64) -> Steps {
        Steps { sizes: StepSizes::new(seed), records: BTreeMap::new(), order: VecDeque::new() }
    }

    pub(super) fn drop_durable(&mut self, durable: Ticket) {
        while self.order.front().is_some_and(|(ticket, _)| *ticket <= durable)
            && let Some((_, key)) = self.order.pop_front()
        {
            if self.records.get(&key).is_some_and(|(latest, _)| *latest <= durable) {
                self.records.remove(&key);
            }
        }
    }
}

/// Returns the name that a waiting job is suspended on. A job that waits for a retry is not suspended.
pub(super) fn awaited(job: &Job) -> Option<&str> {
    let last = job.past.as_ref()?.history.last()?;
    let name = steps_in(&job.options.as_ref()?.headers)?;
    (last.outcome == AttemptOutcome::Snoozed && !name.is_empty()).then_some(name)
}

impl Queue {
    /// Returns the read from the store that a command about a step needs, if any.
    pub(super) fn step_query(&self, id: JobId, step: &StepCommand) -> Option<StoreQuery> {
        let enqueued_at = match (&step.action, self.in_memory(&id)) {
            // A step that is saved again replaces the old one, whose size must be known.
            (StepAction::Save(..), Some((job, _))) if self.steps.sizes.may_have(job, &step.name) => {
                Some(job.enqueued_at)
            }
            (StepAction::Save(..) | StepAction::Attach(_) | StepAction::AwaitRoom { .. }, _)
            | (StepAction::Wait { .. }, None) => return None,
            (_, Some((job, _))) if job.has_steps() => Some(job.enqueued_at),
            (_, None) if self.may_store(&id) => None,
            _ => return None,
        };
        Some(StoreQuery::Step { job: self.lookup(id), enqueued_at, name: step.name.clone() })
    }

    pub(super) fn step(
        &mut self,
        now: Now,
        (id, known): (JobId, Known),
        reply: RequestId,
        step: StepCommand,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let StepCommand { name, action, stored } = step;
        let answer = match action {
            StepAction::Save(token, value) => {
                let job = self.leased(id, token)?;
                let key = self.step_key(job, &name);
                if self.shortage.current() != Shortage::None {
                    self.note_step(&id, value.data.len() as u64);
                }
                self.mark_running(&id, fx);
                let old = self.latest_step(&key, stored);
                self.put_step(key, old.as_ref(), record(StepState::Saved, Some(value), now.wall), fx);
                self.release_without_room(now, id, fx).unwrap_or(Reply::Done(1))
            }
            StepAction::AwaitRoom { .. } if self.lease_no(&id).is_none() => Reply::Done(0),
            StepAction::AwaitRoom { bytes } => {
                self.delay_without_room(now, id, bytes, fx).unwrap_or(Reply::Done(1))
            }
            StepAction::Wait { token, timeout_ms } => {
                let key = self.step_key(self.leased(id, token)?, &name);
                let known = self.latest_step(&key, stored);
                let step = self.wait(now, (id, &name), (key, known), timeout_ms, fx)?;
                Reply::Step(Box::new(step.into_view(name)))
            }
            StepAction::Signal { value, even_if_dead } => {
                let is_new = self.signal(now, (id, known), (&name, stored), (value, even_if_dead), fx)?;
                Reply::Done(is_new.into())
            }
            StepAction::Replace(value) => {
                self.replace_signal(now, (id, known), (&name, stored), value, fx)?;
                Reply::Done(1)
            }
            StepAction::Attach(token) => {
                let job = self.show(self.leased(id, token)?, JobState::Running);
                self.mark_running(&id, fx);
                self.delay_without_room(now, id, 0, fx).unwrap_or(Reply::Job(Box::new(job)))
            }
        };
        fx.reply(reply, answer);
        Ok(())
    }

    /// Makes a running job ready again without using an attempt, if the store has no room for its progress.
    /// Returns the reply that stops its handler.
    fn release_without_room(&mut self, now: Now, id: JobId, fx: &mut EffectsBuilder) -> Option<Reply> {
        let lease = self.lease_of(&id).filter(|_| self.deliverable() != Deliverable::All)?;
        let (job, holder) = (Arc::clone(&lease.job), (lease.worker, lease.token));
        (!self.lets_continue(&job)).then(|| self.interrupt(now, id, holder, Verdict::Released, fx))
    }

    /// Delays a parent without using an attempt, if the store has no room for its children. It has stored
    /// nothing, so the other jobs go on, and the children that were accepted can free space.
    fn delay_without_room(
        &mut self,
        now: Now,
        id: JobId,
        bytes: u64,
        fx: &mut EffectsBuilder,
    ) -> Option<Reply> {
        let lease = self.lease_of(&id)?;
        let (holder, step_bytes) = ((lease.worker, lease.token), self.steps.sizes.of(&lease.job));
        let verdict = Verdict::Snooze { ms: PARENT_DELAY_MS };
        (!self.admits_children(step_bytes, bytes)).then(|| self.interrupt(now, id, holder, verdict, fx))
    }

    fn interrupt(
        &mut self,
        now: Now,
        id: JobId,
        (worker, token): (WorkerId, Token),
        verdict: Verdict,
        fx: &mut EffectsBuilder,
    ) -> Reply {
        fx.now(QueueOutput::LeaseEnded { worker, id, token });
        self.end_attempt(now, &id, verdict, fx);
        Reply::Refused(Refusal::StaleLease(id))
    }

    fn leased(&self, id: JobId, token: Token) -> Result<&Job, Refusal> {
        let lease = self.lease_of(&id).filter(|lease| lease.token == token);
        lease.map(|lease| &*lease.job).ok_or(Refusal::StaleLease(id))
    }

    fn step_key(&self, job: &Job, name: &str) -> Bytes {
        StepOwner { queue: self.record.no, job: job.id, enqueued_at: job.enqueued_at }.key(name)
    }

    fn latest_step(&self, key: &Bytes, stored: Option<StepRecord>) -> Option<StepRecord> {
        self.steps.records.get(key).map(|(_, recent)| recent.clone()).or(stored)
    }

    /// Stores a step in place of `old`. Returns the sizes of both, in bytes.
    fn put_step(
        &mut self,
        key: Bytes,
        old: Option<&StepRecord>,
        step: StepRecord,
        fx: &mut EffectsBuilder,
    ) -> (u64, u64) {
        let (ticket, value) = (self.commits.current(), step.to_bytes());
        let size = |value: &Bytes| (key.len() + value.len()) as u64;
        let (old, new) = (old.map_or(0, |old| size(&old.to_bytes())), size(&value));
        if let Some((owner, name)) = StepOwner::of_key(&key) {
            self.steps.sizes.put((owner.job, owner.enqueued_at), name, old, new);
        }
        fx.put(key.clone(), value);
        self.steps.order.push_back((ticket, key.clone()));
        self.steps.records.insert(key, (ticket, step));
        (old, new)
    }

    fn put_signal(
        &mut self,
        (key, state): (Bytes, JobState),
        old: Option<&StepRecord>,
        signal: StepRecord,
        fx: &mut EffectsBuilder,
    ) {
        let (old, new) = self.put_step(key, old, signal, fx);
        if state == JobState::Dead {
            self.ended.history.count_signal(old, new);
        }
    }

    /// Gives a running job the header which says that it has steps and is not suspended.
    fn mark_running(&mut self, id: &JobId, fx: &mut EffectsBuilder) {
        let Some(lease) = self.lease_no(id).map(|no| self.leases.get_mut(no)) else { return };
        if lease.job.options.as_ref().and_then(|options| steps_in(&options.headers)) == Some("") {
            return;
        }
        Arc::make_mut(&mut lease.job).options.get_or_insert_default().set_steps("");
        let (place, job) = (lease.place, Arc::clone(&lease.job));
        self.rewrite(place, &job, fx);
    }

    /// Removes the name of an earlier wait from a job that is snoozed, which would otherwise count as
    /// suspended on that name.
    pub(super) fn forget_wait(&mut self, id: &JobId, fx: &mut EffectsBuilder) {
        if self.lease_of(id).is_some_and(|lease| lease.job.has_steps()) {
            self.mark_running(id, fx);
        }
    }

    /// Returns the outcome of a wait if it is known, and suspends the job otherwise.
    fn wait(
        &mut self,
        now: Now,
        (id, name): (JobId, &str),
        (key, known): (Bytes, Option<StepRecord>),
        timeout_ms: Option<u64>,
        fx: &mut EffectsBuilder,
    ) -> Result<StepRecord, Refusal> {
        let deadline = timeout_ms.map(|ms| now.wall.plus_ms(ms));
        let mut step =
            known.clone().unwrap_or(StepRecord { deadline, ..record(StepState::Suspended, None, now.wall) });
        match step.state {
            StepState::Signalled | StepState::TimedOut => return Ok(step),
            StepState::Saved => {
                return Err(Refusal::WrongState { id, state: JobState::Running, advice: NAME_OF_A_STEP });
            }
            StepState::Suspended if step.deadline.is_some_and(|deadline| deadline <= now.wall) => {
                step = record(StepState::TimedOut, None, now.wall);
                self.mark_running(&id, fx);
            }
            StepState::Suspended => {}
        }
        // The step is counted first, because a job whose cancellation was requested ends when it is
        // suspended.
        self.put_step(key, known.as_ref(), step.clone(), fx);
        if step.state == StepState::Suspended {
            self.suspend(now, &id, name, step.deadline, fx);
        }
        Ok(step)
    }

    fn suspend(
        &mut self,
        now: Now,
        id: &JobId,
        name: &str,
        deadline: Option<Timestamp>,
        fx: &mut EffectsBuilder,
    ) {
        let Some(lease) = self.lease_no(id).map(|no| self.leases.get_mut(no)) else { return };
        let job = Arc::make_mut(&mut lease.job);
        let options = job.options.get_or_insert_default();
        options.set_steps(name);
        options.expires_at = None;
        // The job has made progress, so failures before this point do not count against the rest of it.
        let past = job.past_mut();
        (past.attempts, past.crashes) = (0, 0);
        fx.now(QueueOutput::LeaseEnded { worker: lease.worker, id: *id, token: lease.token });
        let ms = deadline.map_or(limits::DELAY_MS_MAX, |deadline| deadline.since_ms(now.wall));
        self.end_attempt(now, id, Verdict::Snooze { ms }, fx);
    }

    /// Stores a signal. Returns `false` if the job already has it.
    fn signal(
        &mut self,
        now: Now,
        (id, known): (JobId, Known),
        (name, stored): (&str, Option<StepRecord>),
        (value, even_if_dead): (Payload, bool),
        fx: &mut EffectsBuilder,
    ) -> Result<bool, Refusal> {
        let state = self.state_in_store(&id, known.as_deref())?;
        let job = self.in_memory(&id).map(|(job, _)| job).or(known.as_ref().map(|stored| &stored.job));
        let job = job.ok_or(Refusal::NoJob(id))?;
        let (key, has_steps) = (self.step_key(job, name), job.has_steps());
        let is_suspended = awaited(job) == Some(name) && job.run_at > now.wall;
        let step = self.latest_step(&key, stored);
        let is_late =
            step.as_ref().and_then(|step| step.deadline).is_some_and(|deadline| deadline <= now.wall);
        let refuse = |advice| Err(Refusal::WrongState { id, state, advice });
        match step.as_ref().map(|step| step.state) {
            Some(StepState::Signalled) => return Ok(false),
            _ if state.is_final() && !(even_if_dead && state == JobState::Dead) => {
                return refuse("a job that has ended takes no new signals");
            }
            Some(StepState::Saved) => return refuse(NAME_OF_A_STEP),
            found if is_late || found == Some(StepState::TimedOut) => {
                return refuse("its wait for this signal has timed out");
            }
            _ => {}
        }
        if state == JobState::Running {
            self.mark_running(&id, fx);
        } else if state != JobState::Dead && (is_suspended || !has_steps) {
            self.mark_waiting(now, (id, known), is_suspended, fx)?;
        }
        self.put_signal((key, state), step.as_ref(), record(StepState::Signalled, Some(value), now.wall), fx);
        Ok(true)
    }

    fn replace_signal(
        &mut self,
        now: Now,
        (id, known): (JobId, Known),
        (name, stored): (&str, Option<StepRecord>),
        value: Payload,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let state = self.state_in_store(&id, known.as_deref())?;
        let refuse = |advice| Err(Refusal::WrongState { id, state, advice });
        if state == JobState::Running || state.is_final() && state != JobState::Dead {
            return refuse("only a signal of a waiting or dead job can be replaced");
        }
        let job = self.in_memory(&id).map(|(job, _)| job).or(known.as_ref().map(|stored| &stored.job));
        let key = self.step_key(job.ok_or(Refusal::NoJob(id))?, name);
        let step = self.latest_step(&key, stored);
        if step.as_ref().is_none_or(|step| step.state != StepState::Signalled) {
            return refuse("it has no signal with this name that could be replaced");
        }
        self.put_signal((key, state), step.as_ref(), record(StepState::Signalled, Some(value), now.wall), fx);
        Ok(())
    }

    /// Gives a waiting job the header which says that it has steps. With `wake`, it also becomes ready.
    fn mark_waiting(
        &mut self,
        now: Now,
        (id, known): (JobId, Known),
        wake: bool,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let Some(RemovedJob { place: Some(place), job: old }) = self.remove_job(&id, known) else {
            return Err(Refusal::NoJob(id));
        };
        let mut job = Job::clone(&old);
        job.options.get_or_insert_default().set_steps("");
        if wake {
            self.revive(now, RemovedJob { place: Some(place), job: Arc::new(job) }, None, Attempts::Keep, fx);
        } else {
            self.put_back(now.wall, place, &old, job, false, fx);
        }
        Ok(())
    }
}

fn record(state: StepState, value: Option<Payload>, at: Timestamp) -> StepRecord {
    StepRecord { state, value, at, deadline: None }
}
