//! Tracks what is known about the readers of a stream but is not stored.

use std::collections::BTreeMap;

use super::keys::each_chunk;
use super::{Bounds, Hold, Position, StreamNo};
use crate::requests::StreamLimits;
use crate::store::{ReadError, Store};
use crate::time::Timestamp;

/// The state of a stream's readers since the server has started.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Readers {
    /// The AMQP consumers with their names, by a number of the caller's choice.
    pub connected: BTreeMap<u64, (String, Position)>,
    /// The messages that were missed by readers without a name, and by consumers that have disconnected.
    pub others: Position,
    /// For each subscription that has messages but does not advance, the reason and since when.
    pub holds: BTreeMap<u64, (Hold, Timestamp)>,
    /// The offset of each consumer that has unread messages, and since when it has been there.
    pub(super) idle: BTreeMap<String, (u64, Timestamp)>,
    /// See [`endangered_below`].
    pub endangered_below: u64,
}

impl Readers {
    /// Counts missed messages for a reader that is not listed by itself.
    pub fn add_missed(&mut self, missed: u64, at: Option<Timestamp>) {
        self.others.missed = self.others.missed.saturating_add(missed);
        self.others.missed_at = self.others.missed_at.max(at.filter(|_| missed > 0));
    }
}

/// Returns an offset below which readers are about to miss messages, because their next one has used half of
/// a limit of the stream. `offsets` are those of the slowest readers, in ascending order.
///
/// # Errors
/// [`ReadError`] if the store cannot be read.
pub fn endangered_below(
    store: &dyn Store,
    (stream, bounds): (StreamNo, Bounds),
    (limits, now): (StreamLimits, Timestamp),
    offsets: &[u64],
) -> Result<u64, ReadError> {
    let mut below = 0;
    for offset in offsets {
        let mut first = bounds.end;
        each_chunk(store, stream, *offset..bounds.end.offset, |chunk| {
            (first.offset, first.bytes, first.at) = (chunk.first(), chunk.start_bytes(), chunk.at);
            false
        })?;
        if !super::is_over_limits(Bounds { first, ..bounds }, limits.halved(), now) {
            break;
        }
        below = offset + 1;
    }
    Ok(below)
}
