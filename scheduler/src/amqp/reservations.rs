//! Limits the memory that partly received large bodies use across all connections.
//!
//! Before it reads a body, a connection reserves memory for the announced size. If no memory is available, it
//! stops reading and waits. Two rules ensure that this wait ends:
//!
//! - A connection that has a reservation never waits for a second one. Channels may interleave their frames,
//!   so the connection may have to read past another content header to finish its first body.
//! - A reservation expires, so that slow or stalled senders cannot block other connections. Their bodies are
//!   still accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use windlass_core::limits;

use super::{FRAME_BYTES_MAX, PUBLISH_BYTES_MAX};
use crate::counted_bytes::CountedBytes;

/// Time after which a memory reservation for a message body expires.
const LIFETIME: Duration = Duration::from_secs(2);

/// The memory that one connection has reserved for message bodies that it is receiving.
pub(super) struct Reservations {
    /// Bytes that all connections have reserved.
    reserved: Arc<AtomicUsize>,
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
    pub(super) fn new(reserved: Arc<AtomicUsize>, in_flight: Arc<AtomicUsize>) -> Reservations {
        Reservations { reserved, in_flight, own: BTreeMap::new() }
    }

    /// Whether the connection may begin to read a body of this size.
    pub(super) fn has_room(&self, size: u64) -> bool {
        let used = || self.reserved.load(Ordering::Relaxed) + self.in_flight.load(Ordering::Relaxed);
        needed(size).is_none() || !self.is_empty() || used() < PUBLISH_BYTES_MAX
    }

    /// Reserves memory for the message body that a channel is about to receive.
    pub(super) fn reserve(&mut self, channel: u16, size: u64) {
        if let Some(bytes) = needed(size) {
            self.own.insert(channel, (CountedBytes::new(&self.reserved, bytes), Instant::now() + LIFETIME));
        }
    }

    /// Releases the reservation of a channel, if it has one.
    pub(super) fn release(&mut self, channel: u16) {
        self.own.remove(&channel);
    }

    /// Releases the reservations that have expired.
    pub(super) fn expire(&mut self) {
        if !self.is_empty() {
            let now = Instant::now();
            self.own.retain(|_, (_, expires)| *expires > now);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.own.is_empty()
    }
}
