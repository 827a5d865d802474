//! The rules of streams. A stream is an ordered log of messages, which it keeps by age and size.
//!
//! ```text
//!   Appends ──► Logs::append ──► writes, in the batch of the publish ──durable──► Logs::settle ──► readers
//! ```
//!
//! The [routing table](crate::routing) has the names, limits and bindings of streams. This module has their
//! content:
//!
//! - `append` collects the messages of a batch, and `logs` gives them their offsets and tracks what is
//!   durable.
//! - `recent` recognises repeated publishes, and `bound` the messages that a subscribed queue already has.
//! - `read` finds and reads messages through the `cache`, and `retention` finds what is to be deleted.
//! - `position` tracks how far consumers and subscriptions have read, and `readers` what is not stored.
//! - `feed` decides how many messages a subscribed queue gets, and `unsent` holds the page of a client.
//! - `erase` replaces messages by blanks.
//! - `keys` has the layout of the records, and `views` describes a stream and its readers to clients.

mod append;
mod bound;
mod cache;
mod erase;
mod feed;
pub mod keys;
mod logs;
mod position;
mod read;
mod readers;
mod recent;
pub(crate) mod repair;
mod retention;
mod views;

use bincode::{Decode, Encode};

pub(crate) use append::Beside;
pub use append::{Appends, keyed_request_id, request_id};
pub use cache::ChunkCache;
pub use erase::{Erased, erase};
pub use feed::{FeedRoom, StallReason};
pub use logs::{Appended, Logs};
pub use position::{Position, Reader};
pub use read::{Entry, Page, PageSize, Selection, offset_at, read_cached_page, read_cached_tail, read_page};
pub use readers::{LateReaders, Readers, endangered_below};
pub use retention::{StreamRetention, Trim, expired, is_over_limits, leftovers};
pub use views::consumer_view;
pub use windlass_protocol::stream::UnsentPage;

pub use crate::job::length::QueueLoad;
pub use crate::routing::streams::StreamNo;
use crate::time::Timestamp;

/// A place between two chunks of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub struct Mark {
    /// The offset of the message after this place.
    pub offset: u64,
    /// The total size of all chunks before this place, including deleted ones.
    pub bytes: u64,
    /// The time of the oldest message for [`Bounds::first`], and of the newest for [`Bounds::end`].
    pub at: Timestamp,
}

/// The part of a stream that readers can see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bounds {
    /// Everything before this place has been deleted, or is about to be.
    pub first: Mark,
    /// Everything before this place is durable.
    pub end: Mark,
}

impl Bounds {
    /// Returns the number of retained messages. It includes the offsets that a refused commit has left
    /// unused.
    pub fn messages(&self) -> u64 {
        self.end.offset.saturating_sub(self.first.offset)
    }

    /// Returns the stored size of the retained messages, in bytes.
    pub fn bytes(&self) -> u64 {
        self.end.bytes.saturating_sub(self.first.bytes)
    }
}
