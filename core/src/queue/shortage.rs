//! Decides which jobs a queue delivers when the allowance for accepted work is used up.
//!
//! Jobs free their steps only by finishing. A queue whose steps keep growing therefore first stops the jobs
//! that have not begun, and lets the others finish. It stops completely only if these need too much as well.

use super::abilities::Abilities;
use super::effect::QueueOutput;
use super::machine::{EffectsBuilder, Queue};
use super::window::WaitingJob;
use crate::job::Job;

/// If a queue's steps have grown by more than this during a shortage, no new job begins. In bytes.
const GROWTH_TO_BEGIN_MAX: u64 = 1 << 20;
/// If the jobs that had begun have added more than this, the queue delivers nothing. In bytes.
const GROWTH_TO_CONTINUE_MAX: u64 = 16 << 20;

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
    has_delayed_parent: bool,
}

impl ShortageState {
    pub(super) fn current(&self) -> Shortage {
        self.shortage
    }

    /// Returns whether a running job that adds child jobs must be delayed.
    pub(super) fn delays_parent(&mut self) -> bool {
        self.has_delayed_parent = self.shortage != Shortage::None;
        self.has_delayed_parent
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
        match (state.shortage, self.steps.sizes.bytes().saturating_sub(state.step_bytes_before)) {
            (Shortage::Outcomes, _) => Deliverable::Nothing,
            (Shortage::None, _) | (_, ..=GROWTH_TO_BEGIN_MAX) => Deliverable::All,
            (_, growth) if growth <= GROWTH_TO_CONTINUE_MAX + state.first_step_bytes => Deliverable::Begun,
            _ => Deliverable::Nothing,
        }
    }

    /// Notes a step that is about to be saved by a job that has not begun.
    pub(super) fn note_first_step(&mut self, bytes: u64) {
        let earlier = if self.deliverable() == Deliverable::All { 0 } else { self.shortage.first_step_bytes };
        self.shortage.first_step_bytes = earlier + bytes;
    }

    /// Returns the shortage of space because of which jobs of the queue wait, if there is one.
    #[must_use]
    pub fn held_by_shortage(&self) -> Option<Shortage> {
        let held = (self.deliverable() != Deliverable::All).then_some(self.shortage.shortage);
        held.or(self.shortage.has_delayed_parent.then_some(Shortage::Children))
    }

    /// Returns the ready jobs in memory that have begun, and that their groups and kinds allow to start.
    fn begun_jobs(&self) -> impl Iterator<Item = &WaitingJob> {
        self.ready.overtakers().filter(|entry| has_begun(&entry.job))
    }

    /// Removes and returns a job that has begun and that the worker can run.
    #[cold]
    pub(super) fn pull_begun(&mut self, worker: &Abilities) -> Option<WaitingJob> {
        let entry = self.begun_jobs().find(|entry| worker.kinds.has(&entry.job.kind))?;
        self.ready.pull_at(entry.place, entry.job.priority)
    }

    /// Wakes the waiting workers that can run a job that has begun.
    #[cold]
    pub(super) fn wake_for_begun(&mut self, room: usize, fx: &mut EffectsBuilder) {
        let begun: Vec<_> = self.begun_jobs().map(|entry| entry.job.clone()).collect();
        let classes = &self.ready.groups.classes;
        let can_run = |worker: &Abilities| begun.iter().any(|job| worker.kinds.has(&job.kind));
        let workers = self
            .waiting_workers
            .take_matching(begun.len().min(room), |worker| classes.abilities_of(worker).is_some_and(can_run));
        workers.into_iter().for_each(|worker| fx.now(QueueOutput::WakeUp { worker }));
    }
}
