//! Limits the memory of large bodies that are arriving, over all connections.
//!
//! A connection reserves the announced size of a body before it reads the body, and reads nothing while there is no room. Two rules keep
//! that wait finite:
//!
//! - A connection that has a reservation never waits for another. Channels may interleave their frames, so the rest of its first body
//!   may be behind the next header.
//! - A reservation expires, so that slow or stalled senders cannot stop the others. Their bodies are still accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use windlass_core::limits;

use super::{FRAME_BYTES_MAX, PUBLISH_BYTES_MAX};
use crate::dispatch::CountedBytes;

/// Time after which a reservation expires.
const LIFETIME: Duration = Duration::from_secs(2);

/// The reservations of one connection.
pub(super) struct Reservations {
    /// Bytes that all connections have reserved.
    reserved: Arc<AtomicUsize>,
    /// Bytes of complete messages that are on their way to the store.
    in_flight: Arc<AtomicUsize>,
    /// By channel, each with the time at which it expires.
    own: BTreeMap<u16, (CountedBytes, Instant)>,
}

/// The bytes to reserve for a body. A small body takes no more than the read buffer, and one over the limit is refused unread.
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

    /// Reserves room for the body that begins on a channel.
    pub(super) fn reserve(&mut self, channel: u16, size: u64) {
        if let Some(bytes) = needed(size) {
            self.own.insert(channel, (CountedBytes::new(&self.reserved, bytes), Instant::now() + LIFETIME));
        }
    }

    /// Ends the reservation of a channel, if it has one.
    pub(super) fn release(&mut self, channel: u16) {
        self.own.remove(&channel);
    }

    /// Ends the reservations that have expired.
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
