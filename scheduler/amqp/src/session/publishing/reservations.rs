//! Limits the memory that partly received large bodies use across all connections.
//!
//! Before it reads a body, a connection reserves memory for the announced size. If no memory is available, it
//! stops reading and waits. Two rules ensure that this wait ends:
//!
//! - A connection that has a reservation never waits for a second one. Channels may interleave their frames,
//!   so the connection may have to read past another content header to finish its first body.
//! - A reservation expires, so that slow or stalled senders cannot block other connections. Their bodies are
//!   still accepted.
//!
//! The bodies that get past these rules count in the memory for connections. When it is short, connections
//! wait too, those that interleave messages are refused, and those that have stalled are closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use windlass_broker::support::counted_bytes::CountedBytes;
use windlass_core::connection_memory::{Account, FREE_BYTES, Held, Priority};
use windlass_core::limits;

use crate::error::{AmqpError, ReplyCode};
use crate::{AmqpParts, FRAME_BYTES_MAX, PUBLISH_BYTES_MAX};

/// Time after which a memory reservation for a message body expires.
const LIFETIME: Duration = Duration::from_secs(2);

/// The time without a part of a body after which a connection has stalled.
const STALL: Duration = Duration::from_secs(10);

/// The memory that one connection has reserved for message bodies that it is receiving.
pub(crate) struct Reservations {
    /// The bytes that all connections have reserved.
    reserved: Arc<AtomicUsize>,
    /// The bytes of this connection's unfinished bodies, and when the last part of one arrived.
    unfinished: Account,
    progress_at: Instant,
    /// Bytes of complete messages that have not been committed yet.
    in_flight: Arc<AtomicUsize>,
    /// This connection's reservations and their expiry times, by channel.
    own: BTreeMap<u16, (CountedBytes, Instant)>,
}

/// Returns the bytes to reserve for a body. Returns `None` for a small body, which fits into the read buffer,
/// and for an oversized body, which is refused without being read.
fn needed(size: u64) -> Option<usize> {
    usize::try_from(size).ok().filter(|size| (FRAME_BYTES_MAX + 1..=limits::PAYLOAD_BYTES_MAX).contains(size))
}

impl Reservations {
    pub(crate) fn new(parts: &AmqpParts) -> Reservations {
        Reservations {
            reserved: Arc::clone(&parts.reserved_bytes),
            unfinished: parts.state.parts().memory.requests(),
            progress_at: Instant::now(),
            in_flight: Arc::clone(&parts.state.inner.publish_bytes),
            own: BTreeMap::new(),
        }
    }

    /// Whether the connection may begin to read a body of this size.
    pub(crate) fn has_room(&self, size: u64) -> bool {
        let used = || self.reserved.load(Ordering::Relaxed) + self.in_flight.load(Ordering::Relaxed);
        let Ok(bytes @ ..=limits::PAYLOAD_BYTES_MAX) = usize::try_from(size) else { return true };
        self.is_receiving()
            || (needed(size).is_none() || used() < PUBLISH_BYTES_MAX)
                && self.unfinished.has_room(bytes, Priority::Enqueue)
    }

    fn is_receiving(&self) -> bool {
        self.unfinished.bytes() > 0
    }

    /// Reserves memory for the message body that a channel is about to receive.
    ///
    /// # Errors
    /// Fails if there is none, and the connection cannot wait because it has another unfinished message.
    pub(crate) fn reserve(&mut self, channel: u16, size: u64) -> Result<Held, AmqpError> {
        let bytes = usize::try_from(size).unwrap_or(limits::PAYLOAD_BYTES_MAX);
        if self.is_receiving() && !self.unfinished.has_room(bytes, Priority::Enqueue) {
            let text =
                "too many messages are unfinished; send the body of a message before the next one begins";
            return Err(AmqpError::channel(ReplyCode::RESOURCE_ERROR, text));
        }
        if let Some(bytes) = needed(size) {
            self.own.insert(channel, (CountedBytes::new(&self.reserved, bytes), Instant::now() + LIFETIME));
        }
        if self.unfinished.bytes() + bytes > FREE_BYTES {
            self.note_progress();
        }
        Ok(self.unfinished.hold(bytes))
    }

    pub(crate) fn note_progress(&mut self) {
        self.progress_at = Instant::now();
    }

    /// Releases the reservation of a channel, if it has one.
    pub(crate) fn release(&mut self, channel: u16) {
        self.own.remove(&channel);
    }

    /// Releases the reservations that have expired.
    ///
    /// # Errors
    /// Fails if the connection has stalled with memory that others need.
    pub(crate) fn expire(&mut self) -> Result<(), AmqpError> {
        if !self.needs_timer() {
            return Ok(());
        }
        let now = Instant::now();
        self.own.retain(|_, (_, expires)| *expires > now);
        if self.unfinished.is_short() && now > self.progress_at + STALL {
            let text = "the body of a message has stopped arriving, and other connections need its memory";
            return Err(AmqpError::connection(ReplyCode::RESOURCE_ERROR, text));
        }
        Ok(())
    }

    /// Whether the connection holds enough memory to be checked with [`expire`](Reservations::expire).
    pub(crate) fn needs_timer(&self) -> bool {
        !self.own.is_empty() || self.unfinished.bytes() > FREE_BYTES
    }
}
