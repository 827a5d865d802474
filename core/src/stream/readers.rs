//! Tracks what is known about the readers of a stream but is not stored.

use std::collections::BTreeMap;

use super::keys::each_chunk;
use super::{Bounds, Position, StallReason, StreamNo};
use crate::requests::StreamLimits;
use crate::store::{ReadError, Store};
use crate::time::Timestamp;

/// The number of gaps that a stream remembers, so that repeated requests do not count them again.
const GAPS_MAX: usize = 256;

/// The state of a stream's readers since the server has started.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Readers {
    /// The AMQP and event readers with their names, by a number of the caller's choice.
    pub connected: BTreeMap<u64, (String, Position)>,
    /// The consumers that these readers have named, by the same numbers. They do not expire.
    pub in_use: BTreeMap<u64, String>,
    /// The messages that were missed by readers without a name, and by consumers that have disconnected.
    pub others: Position,
    /// For each subscription that has messages but does not advance, the reason and since when.
    pub holds: BTreeMap<u64, (StallReason, Timestamp)>,
    /// The offset of each consumer that has unread messages, and since when it has been there.
    pub(super) idle: BTreeMap<String, (u64, Timestamp)>,
    /// The start and the end of the latest gaps that have been counted.
    gaps: BTreeMap<u64, u64>,
    /// The readers that are close to a limit.
    pub late: LateReaders,
    /// Whether the stream refuses publishers. See [`Trim::is_full`](super::Trim::is_full).
    pub is_full: bool,
}

/// The offsets below which readers are close to a limit. See [`endangered_below`].
#[derive(Debug, Clone, Copy, Default)]
pub struct LateReaders {
    /// For consumers, and any limit.
    pub consumers: u64,
    /// For subscribed queues, and a limit that deletes their messages.
    pub queues: u64,
    /// For subscribed queues, and the limit at which the stream becomes full.
    pub filling: u64,
}

impl Readers {
    /// Restarts the time after which a consumer expires.
    pub fn postpone_expiry(&mut self, consumer: &str) {
        self.idle.remove(consumer);
    }

    /// Counts the messages from `offset` up to `first` as missed, unless an earlier call for this offset has.
    pub fn add_gap(&mut self, offset: u64, first: u64, now: Timestamp) {
        let counted = self.gaps.get(&offset).copied().unwrap_or(offset);
        if counted < first {
            if self.gaps.len() >= GAPS_MAX {
                self.gaps.pop_first();
            }
            self.gaps.insert(offset, first);
            self.add_missed(first - counted, Some(now));
        }
    }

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
