//! Decides which dead jobs stay in their queue although it has a dead-letter exchange.

use super::machine::Queue;
use crate::job::Job;

/// Whether this dead job blocks the other jobs of its group. A blocking job is not forwarded, because that
/// would let the other jobs run out of order.
#[must_use]
pub fn blocks_group(queue: &Queue, dead: &Job) -> bool {
    dead.group().and_then(|name| queue.group(name)).is_some_and(|group| group.blocked_by == Some(dead.id))
}
