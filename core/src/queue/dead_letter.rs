//! Decides which dead jobs stay in their queue although it has a dead-letter exchange.

use super::admission::unique;
use super::machine::Queue;
use crate::job::{Job, JobState};
use crate::time::Timestamp;

/// Whether this dead job blocks the other jobs of its group. A blocking job is not forwarded, because that
/// would let the other jobs run out of order.
pub(crate) fn blocks_group(queue: &Queue, dead: &Job) -> bool {
    dead.group().and_then(|name| queue.group(name)).is_some_and(|group| group.blocked_by == Some(dead.id))
}

/// Whether this dead job is not forwarded, and stays until an operator retries or deletes it. That holds if
/// it blocks its group, if a workflow waits for it, or if its consumer has acknowledged it.
pub fn stays(queue: &Queue, dead: &Job) -> bool {
    blocks_group(queue, dead) || dead.membership().is_some() || dead.meta().run.is_failed_task
}

/// Whether the queue's time for dead jobs has passed for a dead letter. The queue itself never deletes a dead
/// letter, because it does not know whether the letter can still be forwarded.
pub fn is_past_retention(queue: &Queue, letter: &Job, now: Timestamp) -> bool {
    let (Some(ms), Some((_, died_at))) = (
        queue.retention().retention.time_ms(JobState::Dead),
        letter.past.as_ref().and_then(|past| past.ended),
    ) else {
        return false;
    };
    let own_ms = letter.options.as_ref().and_then(|options| options.retention_ms).unwrap_or(0);
    !queue.hold.is_on()
        && died_at.plus_ms(ms.max(own_ms)) <= now
        && unique::held_ms(letter, now).is_none_or(|ms| ms == 0)
}
