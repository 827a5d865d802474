//! Reads the lines of a connection and writes its replies, within limits of memory and time.
//!
//! Of the lines over 64 KiB, 64 of up to 1 MiB and 4 of up to 16 MiB may arrive at a time. Others wait.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use windlass_core::connection_memory::Account;

use crate::line::{Lines, TooLong};
use crate::reply::FaktoryReply;
use crate::{
    ARRIVING_BYTES_MAX, LINE_BYTES_MAX, LINE_BYTES_MAX_UNGREETED, LINE_TIMEOUT, READ_BUFFER_BYTES,
    RESET_WAIT, WRITE_TIMEOUT,
};

/// The number of bytes to read from the socket at a time.
const READ_BYTES: usize = 8 * 1024;
/// Replies to pipelined commands are buffered up to this many bytes before they are sent.
const WRITE_BYTES: usize = 64 * 1024;
/// The maximum length of a line that needs only a permit from [`LineBudget::medium`], in bytes. Longer lines
/// also need a `long` permit.
const MEDIUM_BYTES: usize = 1024 * 1024;

/// Limits the memory of lines that exceed a connection's read buffer, across all connections. Medium and long
/// lines have separate semaphores, so that a connection never waits on a semaphore whose permit it already
/// holds.
#[derive(Clone)]
pub(super) struct LineBudget {
    medium: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

impl LineBudget {
    pub(super) fn new() -> LineBudget {
        let half = ARRIVING_BYTES_MAX / 2;
        LineBudget {
            medium: Arc::new(Semaphore::new(half / MEDIUM_BYTES)),
            long: Arc::new(Semaphore::new(half / LINE_BYTES_MAX)),
        }
    }
}

/// The reason why a connection ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The client closed the connection normally, or the server is shutting down.
    Orderly,
    /// The connection broke before the client had read everything, so a reply in flight was lost.
    Reset,
    /// The server closed the connection after a protocol or authentication error.
    Refused,
}

/// The buffered reader and writer of a connection.
pub(super) struct LineStream<R, W> {
    pub(super) reader: R,
    writer: W,
    pub(super) buffer: BytesMut,
    pub(super) lines: Lines,
    pub(super) out: BytesMut,
    /// Counts the replies while they are sent.
    memory: Account,
    budget: LineBudget,
    shares: Vec<OwnedSemaphorePermit>,
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> LineStream<R, W> {
    pub(super) fn new(reader: R, writer: W, budget: LineBudget, memory: Account) -> LineStream<R, W> {
        let lines = Lines::new(LINE_BYTES_MAX_UNGREETED);
        LineStream {
            reader,
            writer,
            buffer: BytesMut::new(),
            lines,
            out: BytesMut::new(),
            memory,
            budget,
            shares: Vec::new(),
        }
    }

    pub(super) fn memory(&self) -> &Account {
        &self.memory
    }

    /// Reads the next line. An idle client may wait indefinitely, but a partial line must be completed within
    /// `LINE_TIMEOUT`.
    pub(super) async fn line(&mut self) -> Result<Result<Bytes, TooLong>, CloseReason> {
        self.shares.clear();
        if let Some(line) = self.lines.next(&mut self.buffer).transpose() {
            return Ok(line);
        }
        self.flush().await?;
        if self.buffer.is_empty() {
            // Free a buffer that grew for a long line, because there may be many idle connections.
            if self.buffer.capacity() > READ_BUFFER_BYTES {
                self.buffer = BytesMut::new();
            }
            self.read().await?;
        }
        timeout(LINE_TIMEOUT, self.rest_of_line()).await.unwrap_or(Err(CloseReason::Orderly))
    }

    async fn rest_of_line(&mut self) -> Result<Result<Bytes, TooLong>, CloseReason> {
        loop {
            if let Some(line) = self.lines.next(&mut self.buffer).transpose() {
                return Ok(line);
            }
            let long = [(READ_BUFFER_BYTES, &self.budget.medium), (MEDIUM_BYTES, &self.budget.long)];
            if let Some((bytes, share)) = long.get(self.shares.len())
                && self.buffer.len() > *bytes
            {
                let share = Arc::clone(share).acquire_owned().await.map_err(|_| CloseReason::Orderly)?;
                self.shares.push(share);
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> Result<(), CloseReason> {
        self.buffer.reserve(READ_BYTES);
        match self.reader.read_buf(&mut self.buffer).await {
            Ok(1..) => Ok(()),
            Ok(0) => Err(CloseReason::Orderly),
            Err(_) => Err(CloseReason::Reset),
        }
    }

    /// Returns whether the client closed its socket before the last reply arrived. In that case the client's
    /// host responds with a TCP reset shortly afterwards, and only a write can detect the reset.
    pub(super) async fn is_reset_soon(&mut self) -> bool {
        tokio::time::sleep(RESET_WAIT).await;
        matches!(self.writer.write(&[]).now_or_never(), Some(Err(_)))
    }

    /// Waits until the client disconnects. Used while a reply is pending; data received in the meantime is
    /// buffered.
    pub(super) async fn gone(&mut self) -> CloseReason {
        while self.buffer.len() < READ_BUFFER_BYTES {
            if let Err(end) = self.read().await {
                return end;
            }
        }
        std::future::pending().await
    }

    /// Buffers a reply. It is sent when the buffer is full or no further command can be handled without
    /// waiting.
    pub(super) async fn answer(&mut self, reply: FaktoryReply) -> Result<(), CloseReason> {
        reply.write(&mut self.out);
        drop(reply);
        if self.out.len() >= WRITE_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Sends the buffered replies.
    pub(super) async fn flush(&mut self) -> Result<(), CloseReason> {
        if self.out.is_empty() {
            return Ok(());
        }
        // A buffer that grew for a long reply is not kept, because there may be many idle connections.
        let is_long = self.out.capacity() > READ_BUFFER_BYTES;
        let out = if is_long { std::mem::take(&mut self.out) } else { self.out.split() };
        let _memory = self.memory.hold(out.len());
        for part in out.chunks(WRITE_BYTES) {
            let sending = async {
                self.writer.write_all(part).await?;
                // TLS may buffer written bytes until they are flushed.
                self.writer.flush().await
            };
            timeout(WRITE_TIMEOUT, sending).await.ok().and_then(Result::ok).ok_or(CloseReason::Reset)?;
        }
        Ok(())
    }

    /// Buffers a final error for a client that is being disconnected.
    pub(super) fn refuse(&mut self, text: &str) {
        FaktoryReply::error(text).write(&mut self.out);
    }

    pub(super) async fn close(mut self) {
        let _ = self.flush().await;
        let _ = timeout(WRITE_TIMEOUT, self.writer.shutdown()).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufWriter;
    use windlass_core::connection_memory::ConnectionMemory;

    use super::*;

    /// `BufWriter` holds back data until it is flushed, as a TLS stream may.
    #[tokio::test]
    async fn reply_reaches_the_client_even_if_the_writer_buffers_data() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut wire = LineStream::new(
            tokio::io::empty(),
            BufWriter::new(ours),
            LineBudget::new(),
            ConnectionMemory::default().deliveries(),
        );
        wire.answer(FaktoryReply::Ok).await.expect("taken");
        wire.flush().await.expect("sent");
        let mut got = [0; 5];
        let read = timeout(WRITE_TIMEOUT, theirs.read_exact(&mut got)).await;
        read.expect("the reply arrives in time").expect("the read succeeds");
        assert_eq!(&got, b"+OK\r\n");
    }

    /// The server must detect a lost reply, because the job in it is requeued immediately. The job in a reply
    /// that the client has read stays reserved.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn reply_to_a_closed_socket_is_detected_as_lost() -> std::io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        for reads in [false, true] {
            let theirs = tokio::net::TcpStream::connect(listener.local_addr()?).await?;
            let (reader, writer) = listener.accept().await?.0.into_split();
            let mut wire =
                LineStream::new(reader, writer, LineBudget::new(), ConnectionMemory::default().deliveries());
            let theirs = reads.then_some(theirs);
            wire.answer(FaktoryReply::Ok).await.expect("taken");
            wire.flush().await.expect("sent");
            if let Some(mut theirs) = theirs {
                theirs.read_exact(&mut [0; 5]).await?;
            }
            assert_eq!(wire.gone().await, CloseReason::Orderly, "a read does not show the reset");
            assert_eq!(wire.is_reset_soon().await, !reads);
        }
        Ok(())
    }
}
