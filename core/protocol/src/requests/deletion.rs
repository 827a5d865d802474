//! Describes a deletion before it happens, so that a person can be asked with numbers.

use serde::{Deserialize, Serialize};

use super::{ApiError, ErrorCode, Request, RetentionChange};
use crate::id::{JobId, QueueName};
use crate::job::JobState;
use crate::quantity::grouped;
use crate::requests::ops;

/// A confirmed deletion may grow by one job for this many that were counted.
const JOBS_PER_ARRIVAL: u64 = 10;

/// An action that deletes jobs of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deletion {
    /// [`Request::DeleteQueue`].
    Queue,
    /// [`Request::PurgeQueue`].
    Purge {
        /// Whether dead and finished jobs are deleted too.
        all: bool,
    },
    /// [`Request::DeleteDead`].
    Dead {
        /// The only kind to delete.
        kind: Option<String>,
    },
    /// [`Request::ChangeQueueSettings`] with a retention.
    Retention(Box<RetentionChange>),
    /// [`Request::DeleteJob`] or [`Request::CancelJob`] for each of these jobs.
    Jobs(Vec<JobId>),
}

impl Deletion {
    /// Returns the queue and the deletion of a request, if it deletes or cancels jobs of a named queue.
    pub fn of(request: &Request) -> Option<(&QueueName, Deletion)> {
        Some(match request {
            Request::DeleteQueue(it) => (&it.queue, Deletion::Queue),
            Request::PurgeQueue(it) => (&it.queue, Deletion::Purge { all: it.all }),
            Request::DeleteDead(it) => (&it.queue, Deletion::Dead { kind: it.kind.clone() }),
            Request::ChangeQueueSettings(it) if it.change.retention.is_some() => {
                (&it.queue, Deletion::Retention(Box::new(it.change.retention_change())))
            }
            Request::DeleteJob(ops::DeleteJob { id, queue: Some(queue) })
            | Request::CancelJob(ops::CancelJob { id, queue: Some(queue) }) => {
                (queue, Deletion::Jobs(vec![*id]))
            }
            _ => return None,
        })
    }
}

/// The counts of the items that a [`Deletion`] would remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeletionCount {
    /// The jobs that have not ended.
    pub unfinished: u64,
    /// The dead jobs.
    pub dead: u64,
    /// The succeeded, cancelled and expired jobs that are stored on disk.
    pub stored: u64,
    /// The unfinished workflows in which a job would count as cancelled, or which a job has started.
    pub workflows: u64,
    /// Whether the numbers may be higher, because the queue has too many jobs to look at all.
    pub is_partial: bool,
}

impl DeletionCount {
    /// Adds jobs in this state.
    pub fn add_jobs(&mut self, state: JobState, jobs: u64) {
        *match state {
            JobState::Dead => &mut self.dead,
            _ if state.is_final() => &mut self.stored,
            _ => &mut self.unfinished,
        } += jobs;
    }

    /// Adds the count of another queue.
    pub fn include(&mut self, other: DeletionCount) {
        self.unfinished += other.unfinished;
        self.dead += other.dead;
        self.stored += other.stored;
        self.workflows += other.workflows;
        self.is_partial |= other.is_partial;
    }

    /// Returns the number of all jobs.
    pub fn jobs(&self) -> u64 {
        self.unfinished + self.dead + self.stored
    }

    /// Checks this new count against the number of jobs that a person has agreed to delete.
    ///
    /// # Errors
    /// `Conflict` if it has grown by more than a tenth.
    pub fn check_agreed(&self, agreed: u64) -> Result<(), ApiError> {
        if self.jobs() <= agreed.saturating_add(agreed / JOBS_PER_ARRIVAL) {
            return Ok(());
        }
        let (now, then) = (grouped(self.jobs()), grouped(agreed));
        let text = format!("nothing was deleted, because the number of jobs has risen from {then} to {now}");
        Err(ApiError::new(ErrorCode::Conflict, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_may_grow_by_a_tenth_and_an_empty_one_not_at_all() {
        let is_agreed =
            |(agreed, dead)| DeletionCount { dead, ..DeletionCount::default() }.check_agreed(agreed).is_ok();
        assert_eq!(
            [(0, 0), (0, 1), (100, 3), (100, 110), (100, 111)].map(is_agreed),
            [true, false, true, true, false]
        );
    }
}
