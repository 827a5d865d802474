//! Defines how far a consumer or a subscription has read a stream.

use bincode::{Decode, Encode};

use super::{StreamNo, keys};
use crate::store::{Write, versioned};
use crate::time::Timestamp;

/// A reader whose position the server stores.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    /// A consumer, with its name.
    Consumer(String),
    /// The subscription of a queue, with its [number](crate::routing::Feed::no).
    Feed(u64),
}

/// The stored state of a [`Reader`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub struct Position {
    /// The offset of the next message to read.
    pub offset: u64,
    /// The number of messages that were deleted before the reader got to them.
    pub missed: u64,
    /// When `missed` last grew.
    pub missed_at: Option<Timestamp>,
}

impl Position {
    /// Returns the position of a new reader.
    pub fn at(offset: u64) -> Position {
        Position { offset, ..Position::default() }
    }

    /// Returns the position after a move to `offset`. The messages that the move passes count as missed if
    /// they are below `first`.
    #[must_use]
    pub fn moved(self, offset: u64, first: u64, now: Timestamp) -> Position {
        let missed = offset.min(first).saturating_sub(self.offset);
        let missed_at = if missed > 0 { Some(now) } else { self.missed_at };
        Position { offset, missed: self.missed.saturating_add(missed), missed_at }
    }
}

impl Reader {
    /// Returns the write that stores this reader's position, or deletes it for `None`.
    #[must_use]
    pub fn write(&self, stream: StreamNo, position: Option<Position>) -> Write {
        let key = keys::position(stream, self);
        match position {
            Some(position) => Write::Put { key, value: versioned::encode(&position) },
            None => Write::Delete { key },
        }
    }
}
