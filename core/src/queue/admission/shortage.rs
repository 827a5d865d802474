//! Decides which jobs a queue delivers when the allowance for accepted work is used up.
//!
//! Jobs free their steps only by finishing. A queue whose steps keep growing therefore first stops the jobs
//! that have not begun, and lets the others finish. If these need too much as well, they go on one at a time.
//! Jobs of kinds that save no steps always run, because the others may be waiting for them.
//!
//! The allowance counts from the lowest size since the quota was reached, set, or loaded at a start. Only
//! jobs in memory can overtake others. A job that adds children tries again every 5 s, unless it has saved
//! steps. At a quota, later nodes of workflows start while their queues have grown by less than 8 MiB; their
//! results are not limited. A queue takes 1 MiB of small signals that arrive before their waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::size::StepSizes;
use crate::id::JobId;
use crate::job::Job;
use crate::queue::effect::QueueOutput;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::running::abilities::Abilities;
use crate::queue::waiting::window::WaitingJob;

/// If a queue's steps have grown by more than this during a shortage, no new job with steps begins. In bytes.
const GROWTH_TO_BEGIN_MAX: u64 = 1 << 20;
/// The jobs that have begun may double their steps, or add this many bytes if that is more. Beyond it, a
/// [`Finisher`] may add as much again.
const GROWTH_TO_CONTINUE_MIN: u64 = 16 << 20;
/// A waiting [`Finisher`] gives way to another job until such jobs have added this many bytes.
const GROWTH_TO_SWITCH_MAX: u64 = 4 << 20;
/// If this many kinds save steps, all others are assumed to do so too.
const GROWING_KINDS_MAX: usize = 100;
/// The number of workers that one command wakes for jobs that have begun.
const WAKE_UPS_MAX: usize = 4;

/// The kind of data for which the store has no room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Shortage {
    /// Accepted work goes on.
    #[default]
    None,
    /// There is no room for child jobs. A job that adds some waits, and the other jobs go on.
    Children,
    /// There is no room for steps. Only jobs that have begun are delivered, and only while they add little.
    Steps,
    /// The store has refused the queue's writes, so outcomes cannot be recorded. The queue delivers nothing.
    Outcomes,
}

/// The jobs that a queue may deliver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deliverable {
    All,
    /// Of the jobs that may save steps, only those that have [begun](has_begun).
    Begun,
    /// Of the jobs that may save steps, only the [`Finisher`].
    One,
    Nothing,
}

/// The current shortage, and what the queue has done during it.
#[derive(Debug, Default)]
pub(crate) struct ShortageState {
    shortage: Shortage,
    /// The size of the queue's steps when the shortage began, in bytes.
    step_bytes_before: u64,
    /// The size of the first steps of the jobs that were running when new jobs were stopped, in bytes. It
    /// depends on the number of workers, so it must not use up the room of the jobs that have begun.
    first_step_bytes: u64,
    /// The number of these jobs that have not saved a step yet.
    first_steps_left: usize,
    /// The size of the children that jobs with steps have added, in bytes.
    child_bytes: u64,
    has_delayed_parent: bool,
    /// The kinds whose jobs have saved steps during the shortage.
    growing_kinds: BTreeSet<String>,
    finisher: Option<Finisher>,
    /// The bytes that earlier finishers have added and had not freed when they gave way.
    abandoned_bytes: u64,
}

/// The one job that goes on when the jobs that have begun have used up their room.
#[derive(Debug)]
struct Finisher {
    job: Arc<Job>,
    /// The size of its steps when it was chosen, in bytes.
    step_bytes_before: u64,
}

impl ShortageState {
    pub(crate) fn current(&self) -> Shortage {
        self.shortage
    }

    /// Sets the current shortage. When a shortage begins or ends, the counts start again.
    pub(crate) fn set(&mut self, shortage: Shortage, steps: &StepSizes) {
        if self.shortage == Shortage::None || shortage == Shortage::None {
            *self = ShortageState { step_bytes_before: steps.bytes(), ..ShortageState::default() };
        }
        self.shortage = shortage;
    }

    /// Returns the bytes that the [`Finisher`] has added and still holds.
    fn finisher_growth(&self, steps: &StepSizes) -> u64 {
        let finisher = self.finisher.as_ref();
        finisher.map_or(0, |it| steps.of(&it.job).saturating_sub(it.step_bytes_before))
    }

    fn may_save_steps(&self, job: &Job, steps: &StepSizes) -> bool {
        let kinds = &self.growing_kinds;
        job.has_steps() && steps.of(job) > 0
            || kinds.len() >= GROWING_KINDS_MAX
            || kinds.contains(job.kind.as_str())
    }
}

/// Whether a job has steps, or belongs to a workflow, for which a job with steps may be waiting.
pub(crate) fn has_begun(job: &Job) -> bool {
    job.has_steps() || job.membership().is_some()
}

impl Queue {
    #[inline]
    pub(crate) fn deliverable(&self) -> Deliverable {
        let state = &self.shortage;
        match state.shortage {
            Shortage::None => Deliverable::All,
            Shortage::Outcomes => Deliverable::Nothing,
            _ => {
                let begun_bytes = state.step_bytes_before + state.first_step_bytes;
                let max = begun_bytes + begun_bytes.max(GROWTH_TO_CONTINUE_MIN);
                match self.steps.sizes.bytes() + state.child_bytes {
                    bytes if bytes <= state.step_bytes_before + GROWTH_TO_BEGIN_MAX => Deliverable::All,
                    bytes if bytes <= max => Deliverable::Begun,
                    _ => Deliverable::One,
                }
            }
        }
    }

    /// Returns whether the job may be the [`Finisher`] at the moment.
    fn may_finish(&self, job: &Job) -> bool {
        let Some(finisher) = &self.shortage.finisher else { return true };
        let growth = self.shortage.finisher_growth(&self.steps.sizes);
        if finisher.job.id == job.id {
            return growth <= GROWTH_TO_CONTINUE_MIN;
        }
        self.lease_no(&finisher.job.id).is_none()
            && (growth == 0 || self.shortage.abandoned_bytes + growth <= GROWTH_TO_SWITCH_MAX)
    }

    /// Returns whether the job may run at the moment.
    fn may_run(&self, job: &Job) -> bool {
        match self.deliverable() {
            Deliverable::All => true,
            Deliverable::Begun => has_begun(job) || !self.shortage.may_save_steps(job, &self.steps.sizes),
            Deliverable::One => {
                has_begun(job) && self.may_finish(job)
                    || !self.shortage.may_save_steps(job, &self.steps.sizes)
            }
            Deliverable::Nothing => false,
        }
    }

    /// Returns whether a job may start or go on. It becomes the [`Finisher`] if one is needed.
    pub(crate) fn lets_continue(&mut self, job: &Arc<Job>) -> bool {
        let may_run = self.may_run(job);
        let is_new = self.shortage.finisher.as_ref().is_none_or(|finisher| finisher.job.id != job.id);
        if self.deliverable() == Deliverable::Begun {
            (self.shortage.finisher, self.shortage.abandoned_bytes) = (None, 0);
        } else if may_run
            && is_new
            && self.deliverable() == Deliverable::One
            && self.shortage.may_save_steps(job, &self.steps.sizes)
        {
            self.shortage.abandoned_bytes += self.shortage.finisher_growth(&self.steps.sizes);
            let step_bytes_before = self.steps.sizes.of(job);
            self.shortage.finisher = Some(Finisher { job: Arc::clone(job), step_bytes_before });
        }
        may_run
    }

    /// Notes a step that a running job is about to save during a shortage.
    #[cold]
    pub(crate) fn note_step(&mut self, id: &JobId, bytes: u64) {
        let Some(job) = self.lease_of(id).map(|lease| Arc::clone(&lease.job)) else { return };
        if self.shortage.growing_kinds.len() < GROWING_KINDS_MAX {
            self.shortage.growing_kinds.insert(job.kind.clone());
        }
        if has_begun(&job) {
            return;
        }
        if self.deliverable() == Deliverable::All {
            (self.shortage.first_step_bytes, self.shortage.first_steps_left) = (0, self.leases.count());
        }
        if let Some(left) = self.shortage.first_steps_left.checked_sub(1) {
            self.shortage.first_steps_left = left;
            self.shortage.first_step_bytes += bytes;
        }
    }

    /// Returns whether a running job may add children of this size. During a shortage, only a job that holds
    /// steps may, because its end frees them.
    pub(crate) fn admits_children(&mut self, step_bytes: u64, child_bytes: u64) -> bool {
        if self.shortage.shortage == Shortage::None {
            return true;
        }
        let is_admitted = step_bytes > 0
            && match self.deliverable() {
                Deliverable::All | Deliverable::Begun => true,
                Deliverable::One => self.shortage.child_bytes <= GROWTH_TO_CONTINUE_MIN,
                Deliverable::Nothing => false,
            };
        self.shortage.child_bytes += if is_admitted { child_bytes } else { 0 };
        self.shortage.has_delayed_parent |= !is_admitted;
        is_admitted
    }

    /// Returns the shortage of space because of which jobs of the queue wait, if there is one.
    pub fn held_by_shortage(&self) -> Option<Shortage> {
        let held = (self.deliverable() != Deliverable::All).then_some(self.shortage.shortage);
        held.or(self.shortage.has_delayed_parent.then_some(Shortage::Children))
    }

    /// Removes and returns a job that may run during the shortage and that the worker can run.
    #[cold]
    pub(crate) fn pull_begun(&mut self, worker: &Abilities) -> Option<WaitingJob> {
        let entry = self.ready.find_startable(worker, &|job| self.may_run(job))?;
        self.ready
            .pull_at(entry.place, entry.job.priority)
            .inspect(|entry| _ = self.lets_continue(&entry.job))
    }

    /// Wakes waiting workers that can run a job that has begun.
    #[cold]
    pub(crate) fn wake_for_begun(&mut self, room: usize, fx: &mut EffectsBuilder) {
        // Most workers have the same abilities, and a search reads all jobs in memory.
        let (mut waiting, mut known) = (std::mem::take(&mut self.waiting_workers), BTreeMap::new());
        let has_job = |worker| self.ready.find_startable(worker, &|job| self.may_run(job)).is_some();
        let workers = waiting.take_matching(room.min(WAKE_UPS_MAX), |worker| {
            let abilities = self.ready.groups().classes.abilities_of(worker);
            abilities.is_some_and(|worker| *known.entry(worker).or_insert_with(|| has_job(worker)))
        });
        self.waiting_workers = waiting;
        workers.into_iter().for_each(|worker| fx.now(QueueOutput::WakeUp { worker }));
    }
}
