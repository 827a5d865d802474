//! Defines the limits that all native connections share: the number of connections, and the bytes of requests
//! in flight.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use tokio::sync::Semaphore;
use windlass_core::limits;

use crate::counted_bytes::CountedBytes;
use crate::listener::{ConnectionLimit, LogLimiter};

/// The default limit for the total size of enqueue requests in flight, in bytes. Beyond it, requests fail
/// with `Busy`.
pub const ENQUEUE_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// The maximum total size of the large frames that are being received at the same time.
pub const ARRIVING_BYTES_MAX: usize = 32 * 1024 * 1024;

const _: () = assert!(
    ARRIVING_BYTES_MAX >= 2 * windlass_core::limits::FRAME_BYTES_MAX,
    "the budget must fit two frames of maximum size"
);

/// Limits shared by all native connections.
#[derive(Debug)]
pub struct RequestLimits {
    /// The limits on the number of connections.
    pub(crate) connection_limit: Arc<ConnectionLimit>,
    /// Rate-limits the log lines about clients that violate the protocol.
    pub(crate) violation_log: LogLimiter,
    enqueue_bytes: Arc<AtomicUsize>,
    enqueue_bytes_max: usize,
    /// The memory budget for large frames that are being received. Each permit stands for one KiB.
    pub(crate) arriving: Arc<Semaphore>,
}

impl Default for RequestLimits {
    fn default() -> RequestLimits {
        RequestLimits::new(u32::try_from(limits::CONNECTIONS_MAX).unwrap_or(u32::MAX), ENQUEUE_BYTES_DEFAULT)
    }
}

impl RequestLimits {
    /// Creates limits that allow `connections_max` connections and `enqueue_bytes_max` bytes of enqueue
    /// requests in flight.
    #[must_use]
    pub fn new(connections_max: u32, enqueue_bytes_max: usize) -> RequestLimits {
        RequestLimits {
            connection_limit: Arc::new(ConnectionLimit::new(connections_max)),
            violation_log: LogLimiter::default(),
            enqueue_bytes: Arc::default(),
            enqueue_bytes_max,
            arriving: Arc::new(Semaphore::new(ARRIVING_BYTES_MAX / 1024)),
        }
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn connections(&self) -> u32 {
        self.connection_limit.taken()
    }

    /// Reserves bytes for an enqueue request until the result is dropped. Returns `None` if the limit is
    /// reached.
    pub(crate) fn take(&self, bytes: usize) -> Option<CountedBytes> {
        let (share, before) = CountedBytes::with_previous_total(&self.enqueue_bytes, bytes);
        // A request is always admitted if no other is in flight. Otherwise a request larger than the limit
        // could never succeed.
        (before == 0 || before.saturating_add(bytes) <= self.enqueue_bytes_max).then_some(share)
    }
}
