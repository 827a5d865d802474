//! Limits the connections of a port: in total, unauthenticated ones, and unauthenticated ones per address.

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
    /// Addresses with unauthenticated connections, at most one per such connection.
    shares: Mutex<HashMap<IpAddr, Shared>>,
}

/// The unauthenticated connections of one address.
#[derive(Debug)]
struct Shared {
    permits: Arc<Semaphore>,
    /// Their number, including waiting ones.
    unauthenticated: usize,
}

impl ConnectionLimit {
    /// Allows `max` connections, of which at most [`UNGREETED_MAX`] may be unauthenticated.
    #[must_use]
    pub fn new(max: u32) -> ConnectionLimit {
        ConnectionLimit {
            open: Arc::new(Semaphore::new(max as usize)),
            max,
            unauthenticated: Arc::new(Semaphore::new(UNGREETED_MAX)),
            queued: Arc::new(Semaphore::new(QUEUED_MAX)),
            shares: Mutex::default(),
        }
    }

    /// Open connections.
    #[must_use]
    pub fn taken(&self) -> u32 {
        self.max - self.open.available_permits() as u32
    }

    /// Most connections.
    #[must_use]
    pub fn max(&self) -> u32 {
        self.max
    }

    /// Waits until another unauthenticated connection is allowed. The semaphore is never closed, so this
    /// always succeeds in the end.
    pub(super) async fn admit_unauthenticated(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.unauthenticated).acquire_owned().await.ok()
    }

    /// Counts a new connection of this address.
    pub(super) fn share(self: &Arc<Self>, peer: IpAddr) -> Share {
        let origin = origin(peer);
        let new =
            || Shared { permits: Arc::new(Semaphore::new(UNGREETED_PER_ADDRESS_MAX)), unauthenticated: 0 };
        let mut shares = lock(&self.shares);
        let shared = shares.entry(origin).or_insert_with(new);
        shared.unauthenticated += 1;
        Share { limit: Arc::clone(self), origin, permits: Arc::clone(&shared.permits), held: None }
    }

    /// A slot for a connection that must wait; `None` if too many are waiting.
    pub(super) fn queue(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.queued).try_acquire_owned().ok()
    }

    /// A slot for a connection; `None` if the limit is reached.
    pub(super) fn take(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.open).try_acquire_owned().ok()
    }
}

/// The address to count for: one IPv6 customer has a whole /64 network.
fn origin(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(addr) => IpAddr::V6(Ipv6Addr::from_bits(addr.to_bits() >> 64 << 64)),
        v4 @ IpAddr::V4(_) => v4,
    }
}

/// One connection's part in the limit of its address.
#[derive(Debug)]
pub(super) struct Share {
    limit: Arc<ConnectionLimit>,
    origin: IpAddr,
    permits: Arc<Semaphore>,
    held: Option<OwnedSemaphorePermit>,
}

impl Share {
    /// Takes a permit; `false` if the address has reached its limit.
    pub(super) fn take(&mut self) -> bool {
        self.held = Arc::clone(&self.permits).try_acquire_owned().ok();
        self.held.is_some()
    }

    /// Waits for a permit.
    pub(super) async fn wait(&mut self) {
        self.held = Arc::clone(&self.permits).acquire_owned().await.ok();
    }
}

impl Drop for Share {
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

/// The permits of a connection: the total limit until it ends, the others until it is authenticated.
#[derive(Debug)]
pub struct ConnectionPermit {
    _place: OwnedSemaphorePermit,
    unauthenticated: Option<(Option<OwnedSemaphorePermit>, Share)>,
    deadline: Instant,
}

impl ConnectionPermit {
    /// Starts the timeout of the handshake.
    pub(super) fn new(
        place: OwnedSemaphorePermit,
        unauthenticated: (Option<OwnedSemaphorePermit>, Share),
    ) -> ConnectionPermit {
        let deadline = Instant::now() + Duration::from_millis(limits::HANDSHAKE_MS_MAX);
        ConnectionPermit { _place: place, unauthenticated: Some(unauthenticated), deadline }
    }

    /// When the handshake must be done.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Marks the connection as authenticated, which frees its place among the others.
    pub fn greeted(&mut self) {
        self.unauthenticated = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unauthenticated_connections_wait_for_a_free_slot() {
        let limit = Arc::new(ConnectionLimit::new(10_000));
        let mut inside = Vec::new();
        for number in 0..UNGREETED_MAX {
            let permit = limit.admit_unauthenticated().await;
            // Each from another address.
            let mut share = limit.share(IpAddr::from(u32::try_from(number).unwrap().to_be_bytes()));
            assert!(share.take());
            inside.push(ConnectionPermit::new(limit.take().expect("a place"), (permit, share)));
        }
        let waits = |limit: Arc<ConnectionLimit>| async move {
            tokio::time::timeout(std::time::Duration::from_millis(20), limit.admit_unauthenticated())
                .await
                .is_err()
        };
        assert!(waits(Arc::clone(&limit)).await, "one more connection waits");
        inside[0].greeted();
        assert!(!waits(Arc::clone(&limit)).await, "an authenticated connection frees its slot");
        assert_eq!(limit.taken() as usize, UNGREETED_MAX, "and still counts as open");
        drop(inside);
        assert_eq!(limit.taken(), 0);
        assert!(lock(&limit.shares).is_empty(), "closed connections leave no entry");
    }

    #[tokio::test]
    async fn an_address_has_a_share_and_leaves_the_rest_to_others() {
        let limit = Arc::new(ConnectionLimit::new(10_000));
        let share = |peer: &str| limit.share(peer.parse().unwrap());
        let mut held = Vec::new();
        for _ in 0..UNGREETED_PER_ADDRESS_MAX {
            let mut share = share("2001:db8::1");
            assert!(share.take());
            held.push(share);
        }
        let mut neighbour = share("2001:db8::ffff:2");
        assert!(!neighbour.take(), "the same network");
        assert!(share("2001:db8:0:1::1").take() && share("192.0.2.1").take(), "others");
        drop(held.pop());
        tokio::time::timeout(std::time::Duration::from_secs(5), neighbour.wait()).await.expect("its turn");
        assert!(!share("2001:db8::3").take(), "and it is held again");
    }

    #[test]
    fn there_are_as_many_places_as_there_are() {
        let limit = Arc::new(ConnectionLimit::new(2));
        let (first, second) = (limit.take(), limit.take());
        assert!(first.is_some() && second.is_some() && limit.take().is_none());
        drop(first);
        assert!(limit.take().is_some());
    }
}
