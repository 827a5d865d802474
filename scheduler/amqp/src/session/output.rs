//! Limits the memory of a connection's unsent output.
//!
//! A consumer may stop reading for as long as it works on a message. Its deliveries are therefore limited as
//! unacknowledged messages, and a large body is sent from its job without a copy. All other output counts in
//! the memory for connections, and a client that holds some while it is short must keep reading.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::time::Instant;
use windlass_core::connection_memory::{ConnectionMemory, FREE_BYTES, Held};

use super::AmqpSession;
use super::consuming::deliver::DELIVERY_BUFFER_BYTES;
use super::consuming::streams::StreamReads;
use crate::error::{AmqpError, ReplyCode};
use crate::wire::frame::{OVERHEAD, put_body, put_content, put_content_header};

/// How long a client may take none of its counted output while the memory is short.
const STALL: Duration = Duration::from_secs(10);

/// The body of a large delivery, whose frames are encoded as the socket takes them. It precedes any page of a
/// stream.
pub(crate) struct LargeBody {
    /// The number of bytes of the output buffer that are written before the body, since the connection began.
    pub(crate) place: u64,
    channel: u16,
    delivery: u64,
    body: Bytes,
    /// The number of the body's bytes that have been encoded.
    encoded: usize,
    frames: BytesMut,
}

impl LargeBody {
    fn encode_more(&mut self, frame_bytes_max: usize) {
        let part_bytes = frame_bytes_max - OVERHEAD;
        let end = self.body.len().min(self.encoded + DELIVERY_BUFFER_BYTES.next_multiple_of(part_bytes));
        put_body(&mut self.frames, self.channel, &self.body[self.encoded..end], frame_bytes_max);
        self.encoded = end;
    }
}

/// [`AmqpSession::writable`], for a caller that borrows other fields of the session meanwhile.
pub(crate) fn writable<'a>(
    large_body: &'a Option<LargeBody>,
    streams: &'a StreamReads,
    out: &'a [u8],
    written: u64,
) -> &'a [u8] {
    match large_body {
        Some(large) if large.place == written => &large.frames,
        Some(large) => &out[..(large.place - written) as usize],
        None => streams.writable(out, written),
    }
}

/// The counted part of a connection's output.
pub(crate) struct OutputMemory {
    buffer: Held,
    pub(crate) body: Held,
    /// When the client counts as stalled. `None` while nothing is counted.
    pub(crate) check_at: Option<Instant>,
}

impl OutputMemory {
    pub(crate) fn new(memory: &ConnectionMemory) -> OutputMemory {
        OutputMemory { buffer: memory.requests().hold(0), body: memory.deliveries().hold(0), check_at: None }
    }
}

impl AmqpSession {
    /// Appends the content of a delivery to the output.
    pub(crate) fn put_delivered(&mut self, (channel, delivery): (u16, u64), properties: &[u8], body: &Bytes) {
        let frame_bytes_max = self.negotiated.frame_bytes_max;
        if body.len() <= DELIVERY_BUFFER_BYTES || self.has_output_beside_buffer() {
            return put_content(&mut self.out, channel, properties, body, frame_bytes_max);
        }
        put_content_header(&mut self.out, channel, properties, body.len());
        let (place, body, frames) = (self.written + self.out.len() as u64, body.clone(), BytesMut::new());
        let large = self.large_body.insert(LargeBody { place, channel, delivery, body, encoded: 0, frames });
        large.encode_more(frame_bytes_max);
    }

    pub(crate) fn has_output_beside_buffer(&self) -> bool {
        self.large_body.is_some() || self.stream_reads.page.is_some()
    }

    /// Returns the next bytes for the socket.
    pub(crate) fn writable(&self) -> &[u8] {
        writable(&self.large_body, &self.stream_reads, &self.out, self.written)
    }

    /// Records that some of the [writable](AmqpSession::writable) bytes were written.
    pub(crate) fn wrote(&mut self, bytes: usize) {
        self.output_memory.check_at = None;
        match &mut self.large_body {
            Some(large) if large.place == self.written => {
                large.frames.advance(bytes);
                if large.frames.is_empty() {
                    large.encode_more(self.negotiated.frame_bytes_max);
                }
                if self.large_body.take_if(|large| large.frames.is_empty()).is_some() {
                    self.wrote_from_buffer(0);
                }
            }
            _ => self.wrote_from_page(bytes),
        }
    }

    /// Counts the output that no other limit covers.
    ///
    /// # Errors
    /// Fails if the client has stalled with memory that others need.
    pub(crate) fn count_output(&mut self) -> Result<(), AmqpError> {
        let consumes = !(self.consumers.is_empty() && self.stream_consumers.is_empty());
        let deliveries = if consumes || self.unacked_count > 0 { 2 * DELIVERY_BUFFER_BYTES } else { 0 };
        let buffer = if self.out.is_empty() { 0 } else { self.out.len().max(self.buffer_peak) };
        let is_limited = |large: &&LargeBody| {
            self.channels.get(&large.channel).is_some_and(|it| it.unacked.contains_key(&large.delivery))
                || self.unwritten.back().is_some_and(|(_, it)| self.consumers.contains_key(&it.consumer))
        };
        let body = self.large_body.as_ref().filter(|it| !is_limited(it)).map_or(0, |it| it.body.len());
        let memory = &mut self.output_memory;
        memory.buffer.resize(buffer.saturating_sub(deliveries));
        memory.body.resize(body);
        let accounts = [memory.buffer.account(), memory.body.account()];
        let mut counted = accounts.into_iter().filter(|it| it.bytes() > FREE_BYTES).peekable();
        if counted.peek().is_none() {
            memory.check_at = None;
        } else if memory.check_at.is_none_or(|at| at <= Instant::now()) {
            if memory.check_at.is_some() && counted.any(|it| it.is_short()) {
                let text = "the client has stopped reading, and other connections need its memory";
                return Err(AmqpError::connection(ReplyCode::RESOURCE_ERROR, text));
            }
            memory.check_at = Some(Instant::now() + STALL);
        }
        Ok(())
    }
}
