//! Defines the limits that the connections of a namespace share: the number of native connections, and the
//! memory of requests in flight.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use tokio::sync::{Semaphore, SemaphorePermit};
use windlass_core::connection_memory::ConnectionMemory;
use windlass_core::quantity::size_text;
use windlass_core::requests::{ApiError, ErrorCode};

use crate::counted_bytes::CountedBytes;
use crate::listener::{ConnectionLimit, LogLimiter};

/// The maximum number of requests that read payloads at a time. Each may load about 8 MiB before its response
/// can be counted.
const LARGE_READS_MAX: usize = 8;

/// The limits that the connections of a namespace share.
#[derive(Debug)]
pub struct RequestLimits {
    /// The limits on the number of connections.
    pub connection_limit: Arc<ConnectionLimit>,
    /// Rate-limits the log lines about clients that violate the protocol.
    pub violation_log: LogLimiter,
    enqueue_bytes: Arc<AtomicUsize>,
    enqueue_bytes_max: usize,
    /// The namespace's memory for requests, responses and deliveries.
    pub memory: ConnectionMemory,
    large_reads: Semaphore,
}

impl RequestLimits {
    /// Creates limits that allow `connections_max` connections and `enqueue_bytes_max` bytes of enqueue
    /// requests in flight.
    pub fn new(connections_max: u32, enqueue_bytes_max: usize, memory: ConnectionMemory) -> RequestLimits {
        RequestLimits {
            connection_limit: Arc::new(ConnectionLimit::new(connections_max)),
            violation_log: LogLimiter::default(),
            enqueue_bytes: Arc::default(),
            enqueue_bytes_max,
            memory,
            large_reads: Semaphore::new(LARGE_READS_MAX),
        }
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> u32 {
        self.connection_limit.taken()
    }

    /// Waits until another request may read payloads. Always returns `Some`, because the semaphore is never
    /// closed.
    pub(super) async fn large_read(&self) -> Option<SemaphorePermit<'_>> {
        self.large_reads.acquire().await.ok()
    }

    /// Reserves bytes for an enqueue request until the result is dropped. Fails with `Busy` if the limit is
    /// reached.
    pub fn take(&self, bytes: usize) -> Result<CountedBytes, ApiError> {
        let (share, before) = CountedBytes::with_previous_total(&self.enqueue_bytes, bytes);
        // A request is always admitted if no other is in flight. Otherwise a request larger than the limit
        // could never succeed.
        if before == 0 || before.saturating_add(bytes) <= self.enqueue_bytes_max {
            return Ok(share);
        }
        let max = size_text(self.enqueue_bytes_max as u64);
        let text =
            format!("the jobs that wait to be stored have reached {max}, a quarter of --memory; retry later");
        Err(ApiError::new(ErrorCode::Busy, text))
    }
}
