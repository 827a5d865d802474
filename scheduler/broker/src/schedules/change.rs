//! Defines the changes to a schedule: how they are requested, which writes they need, and their outcome.

use tokio::sync::oneshot;
use windlass_core::requests::{ApiError, Enqueued, ErrorCode, ScheduleView};
use windlass_core::schedule::{Fire, FiringLog, ScheduleRecord, ScheduleSpec, ScheduleState};
use windlass_core::store::Write;
use windlass_core::time::Timestamp;

/// Receives the result of a request.
pub(super) type Reply<T> = oneshot::Sender<Result<T, ApiError>>;
/// Receives the result of a change.
pub(super) type ChangeReply = Reply<ScheduleChanged>;

/// The result of a requested change.
pub(super) struct ScheduleChanged {
    /// The schedule afterwards, unless it was deleted.
    pub(super) view: Option<ScheduleView>,
    /// The job that was enqueued.
    pub(super) job: Option<Enqueued>,
}

/// A requested change.
pub(super) enum ChangeRequest {
    Put(Box<ScheduleSpec>),
    Pause,
    Resume,
    /// A manual firing, for this past time or else for the current time.
    Trigger(Option<Timestamp>),
    Delete,
}

/// A change that is being committed.
pub(super) struct Change {
    /// The state after the commit; `None` deletes the schedule.
    pub(super) next: Option<ScheduleState>,
    /// A job to be enqueued in the same commit.
    pub(super) fire: Option<Fire>,
    /// Whether the change is allowed while disk space is low; see [`windlass_core::store::Batch::settles`].
    pub(super) settles: bool,
    /// Receives the response. It is `None` if no client requested the change.
    pub(super) reply: Option<ChangeReply>,
    /// The error because of which this change skips a firing. It is shown until the next change.
    pub(super) skipped_because: Option<String>,
}

impl Change {
    /// Creates a change that a client requested and that enqueues no job.
    pub(super) fn requested(next: Option<ScheduleState>, settles: bool, reply: ChangeReply) -> Change {
        Change { next, fire: None, settles, reply: Some(reply), skipped_because: None }
    }

    /// Creates a change that the schedule makes by itself and that enqueues no job.
    pub(super) fn saving(next: ScheduleState) -> Change {
        Change { next: Some(next), fire: None, settles: true, reply: None, skipped_because: None }
    }

    /// Creates the change for a firing. Its job and the schedule's new state are written in one commit.
    pub(super) fn firing(fire: Fire, reply: Option<ChangeReply>) -> Change {
        Change {
            next: Some(fire.fired.clone()),
            fire: Some(fire),
            settles: false,
            reply,
            skipped_because: None,
        }
    }

    /// The writes to commit.
    pub(super) fn writes(&self, name: &str) -> Vec<Write> {
        let removal = || [ScheduleRecord::removal(name), FiringLog::removal(name)].concat();
        self.next.as_ref().map_or_else(removal, ScheduleState::writes)
    }
}

/// Result of a change.
pub(super) enum ChangeOutcome {
    Enqueued(Vec<Enqueued>),
    Committed,
}

/// The error for an unknown schedule.
pub(crate) fn no_schedule(name: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no schedule {name:?}"))
}
