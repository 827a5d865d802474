//! Limits the connections of a port. There is a limit on all connections, one on unauthenticated connections,
//! and one on unauthenticated connections per address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use windlass_core::limits;

use super::{QUEUED_MAX, UNGREETED_MAX, UNGREETED_PER_ADDRESS_MAX};
use crate::mutex::lock;

/// The limits of one port and the connections that count against them.
#[derive(Debug)]
pub struct ConnectionLimit {
    open: Arc<Semaphore>,
    max: u32,
    unauthenticated: Arc<Semaphore>,
    /// Slots for connections that wait because their address has reached its limit.
    queued: Arc<Semaphore>,
    /// The unauthenticated connections by address. The map is bounded, because every entry has at least one
    /// such connection.
    shares: Mutex<HashMap<IpAddr, Shared>>,
}

/// The unauthenticated connections of one address.
#[derive(Debug)]
struct Shared {
    permits: Arc<Semaphore>,
    /// Number of unauthenticated connections from the address, including those that wait for a permit.
    unauthenticated: usize,
}

impl ConnectionLimit {
    /// Allows `max` connections, of which at most [`UNGREETED_MAX`] may be unauthenticated.
    pub fn new(max: u32) -> ConnectionLimit {
        ConnectionLimit {
            open: Arc::new(Semaphore::new(max as usize)),
            max,
            unauthenticated: Arc::new(Semaphore::new(UNGREETED_MAX)),
            queued: Arc::new(Semaphore::new(QUEUED_MAX)),
            shares: Mutex::default(),
        }
    }

    /// Returns the number of open connections.
    pub fn taken(&self) -> u32 {
        self.max - self.open.available_permits() as u32
    }

    /// Returns the maximum number of connections.
    pub fn max(&self) -> u32 {
        self.max
    }

    /// Waits until another unauthenticated connection is allowed. Always returns `Some`, because the
    /// semaphore is never closed.
    pub(super) async fn admit_unauthenticated(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.unauthenticated).acquire_owned().await.ok()
    }

    /// Counts a new connection from `peer` against the per-address limit.
    pub(super) fn share(self: &Arc<Self>, peer: IpAddr) -> AddressPermit {
        let origin = origin(peer);
        let new =
            || Shared { permits: Arc::new(Semaphore::new(UNGREETED_PER_ADDRESS_MAX)), unauthenticated: 0 };
        let mut shares = lock(&self.shares);
        let shared = shares.entry(origin).or_insert_with(new);
        shared.unauthenticated += 1;
        AddressPermit { limit: Arc::clone(self), origin, permits: Arc::clone(&shared.permits), held: None }
    }

    /// Returns a slot for a connection that must wait, or `None` if too many are already waiting.
    pub(super) fn queue(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.queued).try_acquire_owned().ok()
    }

    /// Returns a slot for a connection, or `None` if the limit is reached.
    pub(super) fn take(&self) -> Option<OwnedSemaphorePermit> {
        self.reserve(1)
    }

    /// Admits a connection that its client can do without, if half of the slots are free. It never waits.
    pub fn admit_optional(self: &Arc<Self>, peer: IpAddr) -> Option<ConnectionPermit> {
        let place = self.take().filter(|_| self.taken() <= self.max / 2)?;
        let unauthenticated = Arc::clone(&self.unauthenticated).try_acquire_owned().ok()?;
        let mut share = self.share(peer);
        share.take().then(|| ConnectionPermit::new(place, Some(unauthenticated), share))
    }

    /// Takes `count` slots, for file descriptors that are used otherwise. Returns `None` if fewer are free.
    pub fn reserve(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.open).try_acquire_many_owned(count).ok()
    }
}

/// Whether an HTTP port must close idle connections, so that new clients need not wait for their timeout.
pub fn is_nearly_full(open: usize, max: usize) -> bool {
    open > max - max.div_ceil(16)
}

/// Returns the key for the per-address connection limit. IPv6 addresses are grouped by /64 prefix, because a
/// single client usually controls a whole /64.
fn origin(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(addr) => IpAddr::V6(Ipv6Addr::from_bits(addr.to_bits() >> 64 << 64)),
        v4 @ IpAddr::V4(_) => v4,
    }
}

/// A guard that counts one connection against the per-address limit until it is dropped.
#[derive(Debug)]
pub(super) struct AddressPermit {
    limit: Arc<ConnectionLimit>,
    origin: IpAddr,
    permits: Arc<Semaphore>,
    held: Option<OwnedSemaphorePermit>,
}

impl AddressPermit {
    /// Tries to take a permit. Returns `false` if the address has reached its limit.
    pub(super) fn take(&mut self) -> bool {
        self.held = Arc::clone(&self.permits).try_acquire_owned().ok();
        self.held.is_some()
    }

    /// Waits for a permit.
    pub(super) async fn wait(&mut self) {
        self.held = Arc::clone(&self.permits).acquire_owned().await.ok();
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut shares = lock(&self.limit.shares);
        if let Some(shared) = shares.get_mut(&self.origin) {
            shared.unauthenticated -= 1;
            if shared.unauthenticated == 0 {
                shares.remove(&self.origin);
            }
        }
    }
}

/// The semaphore permits of one connection. The permit for the port's connection limit is held until the
/// connection closes. The permits for the limits on unauthenticated connections are released when the client
/// has authenticated.
#[derive(Debug)]
pub struct ConnectionPermit {
    place: OwnedSemaphorePermit,
    unauthenticated: Option<(Option<OwnedSemaphorePermit>, AddressPermit)>,
    deadline: Instant,
}

impl ConnectionPermit {
    /// Creates the permit and starts the handshake timeout.
    pub(super) fn new(
        place: OwnedSemaphorePermit,
        unauthenticated: Option<OwnedSemaphorePermit>,
        share: AddressPermit,
    ) -> ConnectionPermit {
        let deadline = Instant::now() + Duration::from_millis(limits::HANDSHAKE_MS_MAX);
        ConnectionPermit { place, unauthenticated: Some((unauthenticated, share)), deadline }
    }

    /// Returns the deadline for completing the handshake.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns how many further connections the port can take.
    pub(super) fn free_places(&self) -> u32 {
        self.place.semaphore().available_permits() as u32
    }

    /// Marks the connection as authenticated, so that it no longer counts against the limits for
    /// unauthenticated connections.
    pub fn finish_handshake(&mut self) {
        self.unauthenticated = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn new_connection_waits_while_too_many_connections_are_unauthenticated() {
        let limit = Arc::new(ConnectionLimit::new(10_000));
        let mut inside = Vec::new();
        for number in 0..UNGREETED_MAX {
            let permit = limit.admit_unauthenticated().await;
            // Each connection comes from a different address.
            let mut share = limit.share(IpAddr::from(u32::try_from(number).unwrap().to_be_bytes()));
            assert!(share.take());
            inside.push(ConnectionPermit::new(limit.take().expect("a place"), permit, share));
        }
        let waits = |limit: Arc<ConnectionLimit>| async move {
            tokio::time::timeout(std::time::Duration::from_millis(20), limit.admit_unauthenticated())
                .await
                .is_err()
        };
        assert!(waits(Arc::clone(&limit)).await, "one more connection waits");
        inside[0].finish_handshake();
        assert!(!waits(Arc::clone(&limit)).await, "an authenticated connection frees its slot");
        assert_eq!(limit.taken() as usize, UNGREETED_MAX, "an authenticated connection still counts as open");
        drop(inside);
        assert_eq!(limit.taken(), 0);
        assert!(lock(&limit.shares).is_empty(), "closed connections leave no entry");
    }

    #[tokio::test]
    async fn per_address_connection_limit_does_not_affect_other_addresses() {
        let limit = Arc::new(ConnectionLimit::new(10_000));
        let share = |peer: &str| limit.share(peer.parse().unwrap());
        let mut held = Vec::new();
        for _ in 0..UNGREETED_PER_ADDRESS_MAX {
            let mut share = share("2001:db8::1");
            assert!(share.take());
            held.push(share);
        }
        let mut neighbour = share("2001:db8::ffff:2");
        assert!(!neighbour.take(), "addresses in one /64 network share a limit");
        assert!(share("2001:db8:0:1::1").take() && share("192.0.2.1").take(), "others");
        drop(held.pop());
        tokio::time::timeout(std::time::Duration::from_secs(5), neighbour.wait())
            .await
            .expect("the waiting connection gets the free permit");
        assert!(!share("2001:db8::3").take(), "the address is at its limit again");
    }

    #[test]
    fn connection_limit_is_enforced_and_slots_are_reused() {
        let limit = Arc::new(ConnectionLimit::new(2));
        let (first, second) = (limit.take(), limit.take());
        assert!(first.is_some() && second.is_some() && limit.take().is_none());
        drop(first);
        assert!(limit.take().is_some());
    }
}
