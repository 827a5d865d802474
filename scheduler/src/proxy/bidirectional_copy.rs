//! Copies bytes in both directions between a client and the owner, counts the traffic, and times out stalled
//! connections.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::RelayFigures;

/// Buffer size for a direction with little traffic.
const SMALL_BYTES: usize = 4 * 1024;
/// Buffer size for a direction with heavy traffic. The larger buffer saves system calls.
const LARGE_BYTES: usize = 64 * 1024;
/// Maximum number of large buffers per proxy, which amounts to 16 MiB.
pub const LARGE_BUFFERS_MAX: usize = 256;
/// A half-closed connection is closed after this time without traffic.
pub const HALF_OPEN_MAX: Duration = Duration::from_secs(30);
/// A client that stops reading is disconnected after this time without progress. This is longer than the
/// owner's corresponding timeout. The proxy needs its own timeout, because the owner can only see whether the
/// proxy reads, not whether the client does.
pub const STALL_MAX: Duration = Duration::from_secs(60);
/// The same for AMQP, whose consumers may stop reading while they work on a message.
const AMQP_STALL_MAX: Duration = Duration::from_secs(60 * 60);

/// Counters and buffer permits shared by all connections of a port. They are kept when the node changes
/// between standby and owner.
#[derive(Debug)]
pub(super) struct PortTraffic {
    open: AtomicU32,
    up_bytes: AtomicU64,
    down_bytes: AtomicU64,
    refused: AtomicU64,
    cut: AtomicU64,
    large: Arc<Semaphore>,
}

impl Default for PortTraffic {
    fn default() -> PortTraffic {
        PortTraffic {
            open: AtomicU32::new(0),
            up_bytes: AtomicU64::new(0),
            down_bytes: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            cut: AtomicU64::new(0),
            large: Arc::new(Semaphore::new(LARGE_BUFFERS_MAX)),
        }
    }
}

/// A guard that counts one open connection until it is dropped.
pub(super) struct OpenConnection<'a>(&'a PortTraffic);

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PortTraffic {
    pub(super) fn enter(&self) -> OpenConnection<'_> {
        self.open.fetch_add(1, Ordering::Relaxed);
        OpenConnection(self)
    }

    pub(super) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn cut(&self) {
        self.cut.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn figures(&self) -> RelayFigures {
        RelayFigures {
            connections: self.open.load(Ordering::Relaxed),
            up_bytes: self.up_bytes.load(Ordering::Relaxed),
            down_bytes: self.down_bytes.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
            cut: self.cut.load(Ordering::Relaxed),
        }
    }
}

/// Copies in both directions until both are closed or one stalls. `received` was already read from the client
/// and is sent first. `unanswered` is cleared by the owner's first byte, and is sent in its place if the
/// owner closes the connection without one.
pub(super) async fn copy_bidirectional<R, W>(
    (reader, writer): (R, W),
    (from_owner, to_owner): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    received: Bytes,
    unanswered: &Cell<Option<Bytes>>,
    protocol: super::Protocol,
    load: &PortTraffic,
) where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let passed = Cell::new(0_u64);
    let up = Direction {
        passed: &passed,
        total: &load.up_bytes,
        large: &load.large,
        if_silent: None,
        stall_max: STALL_MAX,
    };
    let down = Direction {
        passed: &passed,
        total: &load.down_bytes,
        large: &load.large,
        if_silent: Some(unanswered),
        stall_max: if protocol == super::Protocol::Amqp { AMQP_STALL_MAX } else { STALL_MAX },
    };
    let mut up = pin!(up.go(reader, to_owner, received));
    let mut down = pin!(down.go(from_owner, writer, Bytes::new()));
    let after_owner =
        if protocol == super::Protocol::Amqp { windlass_amqp::HALF_OPEN_MAX } else { HALF_OPEN_MAX };
    // After an error in one direction, the remaining bytes in the other direction are still delivered.
    tokio::select! {
        ended = &mut up => if ended.is_ok() { linger(down, &passed, HALF_OPEN_MAX).await },
        ended = &mut down => if ended.is_ok() { linger(up, &passed, after_owner).await },
    }
}

/// After one direction has closed, waits for the other direction to finish, for as long as it keeps
/// transferring data.
async fn linger(mut rest: impl Future<Output = io::Result<()>> + Unpin, passed: &Cell<u64>, idle: Duration) {
    let mut before = passed.get();
    while timeout(idle, &mut rest).await.is_err() {
        let now = passed.get();
        if now == before {
            return;
        }
        before = now;
    }
}

/// The state for copying data in one direction of a connection.
struct Direction<'a> {
    passed: &'a Cell<u64>,
    total: &'a AtomicU64,
    large: &'a Arc<Semaphore>,
    if_silent: Option<&'a Cell<Option<Bytes>>>,
    stall_max: Duration,
}

impl Direction<'_> {
    /// Copies until `from` reaches end of file or an error occurs, then shuts down `to`. Returns an error
    /// only on a timeout, which means that the receiver has stopped reading.
    async fn go(
        self,
        from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        received: Bytes,
    ) -> io::Result<()> {
        let passed = self.pass(from, &mut to, received).await;
        if passed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            return passed;
        }
        // An error here only means that the peer has already disconnected.
        let _ = self.push(&mut to, &self.if_silent.and_then(Cell::take).unwrap_or_default()).await;
        let _ = to.shutdown().await;
        Ok(())
    }

    async fn pass(
        &self,
        mut from: impl AsyncRead + Unpin,
        to: &mut (impl AsyncWrite + Unpin),
        received: Bytes,
    ) -> io::Result<()> {
        self.push(to, &received).await?;
        drop(received);
        let mut buffer = Buffer::default();
        loop {
            let read = from.read_buf(buffer.empty()).await?;
            if read == 0 {
                return Ok(());
            }
            self.if_silent.inspect(|bytes| bytes.set(None));
            self.push(to, &buffer.bytes).await?;
            buffer.fit(read, self.large);
        }
    }

    async fn push(&self, to: &mut (impl AsyncWrite + Unpin), mut rest: &[u8]) -> io::Result<()> {
        while !rest.is_empty() {
            let written =
                timeout(self.stall_max, to.write(rest)).await.map_err(|_| io::ErrorKind::TimedOut)??;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.passed.set(self.passed.get() + written as u64);
            self.total.fetch_add(written as u64, Ordering::Relaxed);
            rest = &rest[written..];
        }
        // A TLS stream may still hold the last record.
        timeout(self.stall_max, to.flush()).await.map_err(|_| io::ErrorKind::TimedOut)?
    }
}

/// The buffer for one direction of a connection. It is small unless traffic is heavy and a permit for a large
/// buffer is available.
struct Buffer {
    bytes: Vec<u8>,
    large: Option<OwnedSemaphorePermit>,
}

impl Default for Buffer {
    fn default() -> Buffer {
        Buffer { bytes: Vec::with_capacity(SMALL_BYTES), large: None }
    }
}

impl Buffer {
    fn empty(&mut self) -> &mut Vec<u8> {
        self.bytes.clear();
        &mut self.bytes
    }

    /// Grows the buffer after a read that filled it, and shrinks it again after a small read.
    fn fit(&mut self, read: usize, large: &Arc<Semaphore>) {
        if self.large.is_some() {
            if read <= SMALL_BYTES {
                *self = Buffer::default();
            }
        } else if read >= SMALL_BYTES
            && let Ok(permit) = Arc::clone(large).try_acquire_owned()
        {
            *self = Buffer { bytes: Vec::with_capacity(LARGE_BYTES), large: Some(permit) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_connection_gets_a_large_buffer_only_if_one_is_free() {
        let large = Arc::new(Semaphore::new(1));
        let (mut first, mut second) = (Buffer::default(), Buffer::default());
        first.fit(SMALL_BYTES, &large);
        second.fit(SMALL_BYTES, &large);
        assert_eq!((first.bytes.capacity(), second.bytes.capacity()), (LARGE_BYTES, SMALL_BYTES));
        first.fit(10, &large);
        second.fit(SMALL_BYTES, &large);
        assert_eq!((first.bytes.capacity(), second.bytes.capacity()), (SMALL_BYTES, LARGE_BYTES));
    }
}
