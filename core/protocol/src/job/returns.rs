//! Counts how often a job was given back, which can be more often than its history shows.

use super::{AttemptOutcome, AttemptRecord, Job};

impl AttemptRecord {
    /// Whether the job was given back to its queue.
    pub fn is_return(&self) -> bool {
        self.outcome == AttemptOutcome::Released
    }
}

impl Job {
    /// Returns how often the job was given back to its queue.
    pub fn returns(&self) -> u64 {
        let Some(past) = &self.past else { return 0 };
        u64::from(self.meta().run.earlier_returns)
            + past.history.iter().filter(|attempt| attempt.is_return()).count() as u64
    }
}
