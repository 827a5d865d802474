//! Decides which jobs a queue delivers when the allowance for accepted work is used up.
//!
//! Jobs free their steps only by finishing. A queue whose steps keep growing therefore first stops the jobs
//! that have not begun, and lets the others finish. It stops completely only if these need too much as well.

use std::collections::BTreeMap;

use super::abilities::Abilities;
use super::effect::QueueOutput;
use super::machine::{EffectsBuilder, Queue};
use super::window::WaitingJob;
use crate::job::Job;

/// If a queue's steps have grown by more than this during a shortage, no new job begins. In bytes.
const GROWTH_TO_BEGIN_MAX: u64 = 1 << 20;
/// The jobs that have begun may double their steps, or add this many bytes if that is more. Beyond it, the
/// queue delivers nothing.
const GROWTH_TO_CONTINUE_MIN: u64 = 16 << 20;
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
pub(super) enum Deliverable {
    All,
    /// Only the jobs that have [begun](has_begun).
    Begun,
    Nothing,
}

/// The current shortage, and what the queue has done during it.
#[derive(Debug, Default)]
pub(super) struct ShortageState {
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
}

impl ShortageState {
    pub(super) fn current(&self) -> Shortage {
        self.shortage
    }
}

/// Whether a job has steps, or belongs to a workflow, for which a job with steps may be waiting.
pub(super) fn has_begun(job: &Job) -> bool {
    job.has_steps() || job.membership().is_some()
}

impl Queue {
    pub(super) fn set_shortage(&mut self, shortage: Shortage) {
        if self.shortage.shortage == Shortage::None || shortage == Shortage::None {
            self.shortage =
                ShortageState { step_bytes_before: self.steps.sizes.bytes(), ..ShortageState::default() };
        }
        self.shortage.shortage = shortage;
    }

    #[inline]
    pub(super) fn deliverable(&self) -> Deliverable {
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
                    _ => Deliverable::Nothing,
                }
            }
        }
    }

    /// Notes a step that is about to be saved by a job that has not begun.
    pub(super) fn note_first_step(&mut self, bytes: u64) {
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
    pub(super) fn admits_children(&mut self, step_bytes: u64, child_bytes: u64) -> bool {
        if self.shortage.shortage == Shortage::None {
            return true;
        }
        let is_admitted = step_bytes > 0 && self.deliverable() != Deliverable::Nothing;
        self.shortage.child_bytes += if is_admitted { child_bytes } else { 0 };
        self.shortage.has_delayed_parent |= !is_admitted;
        is_admitted
    }

    /// Returns the shortage of space because of which jobs of the queue wait, if there is one.
    #[must_use]
    pub fn held_by_shortage(&self) -> Option<Shortage> {
        let held = (self.deliverable() != Deliverable::All).then_some(self.shortage.shortage);
        held.or(self.shortage.has_delayed_parent.then_some(Shortage::Children))
    }

    /// Removes and returns a job that has begun and that the worker can run.
    #[cold]
    pub(super) fn pull_begun(&mut self, worker: &Abilities) -> Option<WaitingJob> {
        let entry = self.ready.find_startable(worker, has_begun)?;
        self.ready.pull_at(entry.place, entry.job.priority)
    }

    /// Wakes waiting workers that can run a job that has begun.
    #[cold]
    pub(super) fn wake_for_begun(&mut self, room: usize, fx: &mut EffectsBuilder) {
        // Most workers have the same abilities, and a search reads all jobs in memory.
        let (ready, mut known) = (&self.ready, BTreeMap::new());
        let workers = self.waiting_workers.take_matching(room.min(WAKE_UPS_MAX), |worker| {
            ready.groups.classes.abilities_of(worker).is_some_and(|worker| {
                *known.entry(worker).or_insert_with(|| ready.find_startable(worker, has_begun).is_some())
            })
        });
        workers.into_iter().for_each(|worker| fx.now(QueueOutput::WakeUp { worker }));
    }
}
