//! Owns the ended jobs of a queue, which are in three places: in memory only (`finished`), in the store for
//! their own retention (`kept`), and in the store for the queue's retention or as dead jobs (`history`).

use super::effect::Ticket;
use super::finished::{FinishedJobs, state_of};
use super::history::History;
use super::kept::KeptJobs;
use crate::job::{Job, record_bytes};
use crate::store::keys::JobPosition;
use crate::time::Timestamp;

/// The ended jobs of a queue. A stored job is counted only through [`add`](EndedJobs::add) and
/// [`remove`](EndedJobs::remove).
#[derive(Debug)]
pub(super) struct EndedJobs {
    pub(super) finished: FinishedJobs,
    pub(super) kept: KeptJobs,
    pub(super) history: History,
    last_dead: u64,
}

impl EndedJobs {
    pub(super) fn new(seed: u64, finished_max: u32) -> EndedJobs {
        let finished = FinishedJobs::new(seed, finished_max);
        EndedJobs { finished, kept: KeptJobs::default(), history: History::default(), last_dead: 0 }
    }

    /// Counts a job that ends now and is stored at `place`. `step_bytes` is the size of its steps.
    pub(super) fn add(&mut self, place: JobPosition, job: &Job, step_bytes: u64, now: Timestamp) {
        match (place.as_history(), place) {
            (Some((state, _)), _) => self.history.add(state, (record_bytes(job), step_bytes), now),
            (None, JobPosition::Kept { until, .. }) => self.kept.add(state_of(job), until, record_bytes(job)),
            (None, _) => {}
        }
        if let JobPosition::Dead { seq } = place {
            self.last_dead = seq;
        }
    }

    /// Stops counting the job at `place`, because it is deleted or retried.
    pub(super) fn remove(&mut self, place: JobPosition, job: &Job, step_bytes: u64) {
        match place.as_history() {
            Some(position) => self.history.remove(position, (record_bytes(job), step_bytes)),
            None => self.kept.remove(state_of(job), record_bytes(job)),
        }
    }

    /// Returns the number of stored jobs, including the dead ones.
    pub(super) fn stored(&self) -> u64 {
        self.history.count() + self.kept.count()
    }

    /// Returns the size of the stored jobs without their steps, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.history.record_bytes() + self.kept.bytes()
    }

    /// Returns the sequence number of the last job that has died since the server started.
    pub(super) fn last_dead(&self) -> u64 {
        self.last_dead
    }

    /// Returns when to look for stored jobs whose retention has ended.
    pub(super) fn next_scan(&self, durable: Ticket) -> Option<Timestamp> {
        self.history.next_scan(durable).into_iter().chain(self.kept.next_scan()).min()
    }
}
