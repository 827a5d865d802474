//! Ensures that a worker gets only jobs of the kinds for which it has a handler.
//!
//! Jobs of all kinds share a lane as long as every worker can run them. When a worker has no handler for the
//! job at the front, that job is set aside: it moves to a separate lane for its kind. It stays ready there,
//! and is offered only to workers that have a handler for it. The first job of an ordered group is not moved,
//! so the whole group waits for such a worker.

use crate::queue::running::abilities::{Abilities, Kinds};

use super::window::WaitingJob;
use crate::id::WorkerId;
use crate::queue::admission::shortage::Deliverable;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::time::Now;

impl Queue {
    /// Removes and returns the next ready job that the worker can run. It may also return an expired job of
    /// any kind, which the caller must end.
    pub(crate) fn pull_for(
        &mut self,
        now: Now,
        worker: &Abilities,
        fx: &mut EffectsBuilder,
    ) -> Option<WaitingJob> {
        if matches!(self.deliverable(), Deliverable::Begun | Deliverable::One) {
            return self.pull_begun(worker);
        }
        loop {
            let entry = self.ready.pull(Some(worker))?;
            let (place, job) = (entry.place, &*entry.job);
            if worker.kinds.has(&job.kind) && !self.ready.groups().would_overtake(place, job)
                || job.is_expired(now.wall)
            {
                return Some(entry);
            }
            self.set_aside(entry, fx);
        }
    }

    #[cold]
    fn set_aside(&mut self, entry: WaitingJob, fx: &mut EffectsBuilder) {
        if self.ready.list_by_kind(entry.place, &entry.job) {
            return self.ready.put(entry);
        }
        self.split_batch(fx);
        self.ready.not_started(entry.place);
        let seq = self.take_seq(fx);
        let place = self.ready.place_by_kind(&entry.job, seq);
        self.move_ready(entry, place, fx);
    }

    /// Returns the job kinds that a worker accepts, or `None` if the worker is unknown to the queue.
    pub fn kinds_of(&self, worker: &WorkerId) -> Option<&Kinds> {
        self.ready.groups().classes.abilities_of(worker).map(|worker| &worker.kinds)
    }

    /// Whether a worker that has fetched from this queue and is still connected has these labels and a
    /// handler for this kind.
    pub fn has_worker(&self, labels: &[String], kind: &str) -> bool {
        self.ready.groups().classes.has_worker(labels, kind)
    }
}
