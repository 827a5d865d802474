//! Reads a connection's frames after the handshake, as a stream for its session actor.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::stream::{self, Stream};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};
use windlass_core::connection_memory::{Account, Held, Priority};
use windlass_core::limits;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::wire::{ClientFrame, FrameError, PREFIX_BYTES, decode_known, next_frame};

use super::connection::ConnectionEnd;
use super::outbound::Outbound;
use super::{FRAME_MS_MAX, FRAMES_PER_MESSAGE_MAX, READ_BUFFER_BYTES};

/// The smallest read buffer, used for connections with little traffic.
const READ_BUFFER_BYTES_MIN: usize = 4 * 1024;
/// Delay before the memory for a frame is checked again.
const MEMORY_PAUSE: Duration = Duration::from_millis(50);

/// A batch of frames with their sizes, in order of arrival, or the reason why the stream has ended. An empty
/// batch means that the server is not reading because it lacks memory.
pub(super) type Frames = Result<Vec<(ClientFrame, usize)>, ConnectionEnd>;

/// Returns a stream of frame batches, which ends after the first error. `buffer` holds any bytes received
/// after `Hello`. `memory` counts a frame while it arrives.
pub(super) fn frames(
    socket: impl AsyncRead + Unpin,
    buffer: BytesMut,
    link: Arc<Outbound>,
    memory: (Account, Priority),
) -> impl Stream<Item = Frames> {
    let read_bytes = READ_BUFFER_BYTES_MIN;
    let reader = FrameReader {
        socket,
        buffer,
        read_bytes,
        turn_bytes: 0,
        failed: None,
        link,
        memory,
        waits_since: None,
    };
    stream::unfold(Some(Box::new(reader)), |reader| async {
        let mut reader = reader?;
        let frames = reader.next().await;
        let rest = frames.is_ok().then_some(reader);
        Some((frames, rest))
    })
}

struct FrameReader<R> {
    socket: R,
    buffer: BytesMut,
    /// The buffer space to reserve for the next read.
    read_bytes: usize,
    /// Bytes of frames decoded since this task last yielded.
    turn_bytes: usize,
    /// A decoding error, which is returned after the valid frames before it.
    failed: Option<FrameError>,
    link: Arc<Outbound>,
    memory: (Account, Priority),
    /// Since when the reader has been waiting for memory.
    waits_since: Option<Instant>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    async fn next(&mut self) -> Frames {
        if self.turn_bytes >= READ_BUFFER_BYTES_MIN {
            // Yield so that queue actors can run before a peer that sends continuously fills their mailboxes.
            self.turn_bytes = 0;
            yield_now().await;
        }
        let mut frames = Vec::new();
        loop {
            while frames.len() < FRAMES_PER_MESSAGE_MAX && self.failed.is_none() {
                match self.buffered() {
                    Ok(Some(frame)) => frames.push(frame),
                    Ok(None) => break,
                    Err(error) => self.failed = Some(error),
                }
            }
            if !frames.is_empty() {
                return Ok(frames);
            }
            if let Some(error) = self.failed.take() {
                return Err(error.into());
            }
            let Some(_memory) = self.reserve().await? else { return Ok(frames) };
            self.read_more().await?;
        }
    }

    /// Decodes the next buffered frame. Unknown frames are skipped.
    fn buffered(&mut self) -> Result<Option<(ClientFrame, usize)>, FrameError> {
        while let Some(body) = next_frame(&mut self.buffer, limits::FRAME_BYTES_MAX)? {
            self.turn_bytes += PREFIX_BYTES + body.len();
            if let Some(frame) = decode_known(&body)? {
                return Ok(Some((frame, body.len())));
            }
        }
        Ok(None)
    }

    /// Returns the size of the partial frame, if its prefix has arrived.
    fn announced_bytes(&self) -> Option<usize> {
        self.buffer.first_chunk::<PREFIX_BYTES>().map(|it| PREFIX_BYTES + u32::from_le_bytes(*it) as usize)
    }

    /// Reserves the memory for the whole partial frame, so that no two frames wait for each other. Returns
    /// `None` after a pause if there is none, or if the peer must first take its replies.
    async fn reserve(&mut self) -> Result<Option<Held>, ConnectionEnd> {
        let ((memory, priority), bytes) = (&self.memory, self.announced_bytes().unwrap_or(0));
        let short = match &self.link.memory {
            unsent if !unsent.has_room(0, Priority::Work) => unsent,
            _ if !memory.has_room(bytes, *priority) => memory,
            _ => {
                self.waits_since = None;
                return Ok(Some(memory.hold(bytes)));
            }
        };
        if self.waits_since.get_or_insert_with(Instant::now).elapsed() > Duration::from_millis(FRAME_MS_MAX) {
            return Err(ConnectionEnd::Refused(short.refusal()));
        }
        sleep(MEMORY_PAUSE).await;
        Ok(None)
    }

    /// Reads more bytes. A partial frame must be completed within a timeout, so that a slow peer cannot hold
    /// its share of the memory budget indefinitely.
    async fn read_more(&mut self) -> Result<(), ConnectionEnd> {
        if !self.buffer.is_empty() {
            let slow = |_| {
                let text = format!("the frame was not received completely within {FRAME_MS_MAX} ms");
                ConnectionEnd::Refused(ApiError::new(ErrorCode::Timeout, text))
            };
            return timeout(Duration::from_millis(FRAME_MS_MAX), self.finish_frame()).await.map_err(slow)?;
        }
        // Free a buffer that grew for a large frame or a burst.
        if self.buffer.capacity() > 2 * self.read_bytes {
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(self.read_bytes);
        let room = self.buffer.capacity();
        // Adapt the buffer size to the traffic, since many connections are idle and need little memory.
        self.read_bytes = match self.read().await? {
            read if read == room => (self.read_bytes * 4).min(READ_BUFFER_BYTES),
            read if read < self.read_bytes / 4 => (self.read_bytes / 2).max(READ_BUFFER_BYTES_MIN),
            _ => self.read_bytes,
        };
        Ok(())
    }

    /// Reads the rest of a partial frame, or more of its prefix.
    async fn finish_frame(&mut self) -> Result<(), ConnectionEnd> {
        let Some(whole) = self.announced_bytes() else { return self.read().await.map(drop) };
        while self.buffer.len() < whole {
            self.buffer.reserve((whole - self.buffer.len()).min(READ_BUFFER_BYTES));
            self.read().await?;
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<usize, ConnectionEnd> {
        match self.socket.read_buf(&mut self.buffer).await? {
            0 => Err(ConnectionEnd::Gone),
            read => Ok(read),
        }
    }
}
