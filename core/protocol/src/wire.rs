//! Defines the frames, handshake and codec of the native protocol. `docs/contributing/protocol.md` describes
//! the protocol for authors of clients in other languages.
//!
//! A frame is a little-endian `u32` length, then that many bytes: one [`ClientFrame`] or [`ServerFrame`] in
//! bincode 2's standard configuration (variable-length integers, little-endian).

mod access;
mod message;

use bincode::error::DecodeError;
use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use message::{
    ClientFrame, GossipInvitation, GossipKey, Hello, NodeAt, Nodes, Outcome, Report, ServerFrame,
    Subscription, Welcome, WorkerHello,
};

pub use crate::codec::{FrameError, decode_exact, encode_into};
use crate::codec::{complete, decode_front};
pub use crate::requests::leases::{Delivery, LeaseRef, ReportResult, Verdict};
pub use crate::store::token::Token;

/// The protocol version that this crate speaks. A client refuses a server with a lower version.
pub const PROTOCOL: u16 = 7;
/// The oldest version that a server accepts, so that servers can be upgraded before their clients.
pub const PROTOCOL_OLDEST: u16 = 6;
/// The size in bytes of the length prefix before a frame's body.
pub const PREFIX_BYTES: usize = 4;

/// Appends one frame with its length prefix.
pub fn encode_frame<T: bincode::Encode>(out: &mut BytesMut, frame: &T) {
    let start = out.len();
    out.put_u32_le(0);
    encode_into(out, frame);
    let length = out.len() - start - PREFIX_BYTES;
    // Senders keep frames below the limit, which is far below 4 GiB.
    let prefix = u32::try_from(length).unwrap_or(u32::MAX);
    out[start..start + PREFIX_BYTES].copy_from_slice(&prefix.to_le_bytes());
}

/// Default address of the native port.
pub const NATIVE_DEFAULT: &str = "127.0.0.1:7421";

/// The hint at the end of the message that [`other_port`] returns.
pub const NATIVE_PORT_IS: &str = "the native one is 7421 by default";

/// Returns an error message if the first bytes from a server show that the client has connected to an HTTP,
/// Faktory or AMQP port.
///
/// ```
/// let error = windlass_protocol::wire::other_port(b"AMQP\0\0\x09\x01").unwrap();
/// assert!(error.starts_with("this is the AMQP port"));
/// ```
pub fn other_port(words: &[u8]) -> Option<String> {
    let name = [(&b"HTTP"[..], "HTTP"), (b"+HI ", "Faktory"), (b"-ERR", "Faktory"), (b"AMQP", "AMQP")]
        .into_iter()
        .find(|(first, _)| words.starts_with(first));
    name.map(|(_, name)| format!("this is the {name} port; {NATIVE_PORT_IS}"))
}

/// Returns whether the first bytes from a client are an HTTP request.
pub fn is_http(words: &[u8]) -> bool {
    const METHODS: [&[u8]; 7] = [b"GET ", b"POST ", b"PUT ", b"HEAD ", b"DELETE ", b"OPTIONS ", b"PATCH "];
    METHODS.iter().any(|method| words.starts_with(method))
}

/// Removes the next complete frame from the buffer and returns its body. Returns `None` if the frame is still
/// incomplete.
///
/// # Errors
/// [`FrameError::TooLong`] as soon as the prefix is complete, before memory for the body is allocated.
pub fn next_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
    let Some(prefix) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let bytes = u32::from_le_bytes(*prefix) as usize;
    if bytes > bytes_max {
        return Err(FrameError::TooLong { bytes, bytes_max });
    }
    if buffer.len() < PREFIX_BYTES + bytes {
        // Reserves only a limited amount, so that the buffer for a large frame grows with the bytes that
        // actually arrive.
        buffer.reserve((PREFIX_BYTES + bytes - buffer.len()).min(256 * 1024));
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(bytes).freeze()))
}

/// Decodes a [`ClientFrame`] or [`ServerFrame`]. Returns `None` for a frame type from a later protocol
/// version, which the caller should ignore.
///
/// # Errors
/// [`FrameError::Garbled`] in the same cases as [`decode_exact`].
pub fn decode_known<T: bincode::Decode<()>>(body: &[u8]) -> Result<Option<T>, FrameError> {
    match decode_front::<T>(body) {
        Err(DecodeError::UnexpectedVariant { type_name, .. })
            if std::any::type_name::<T>().rsplit("::").next() == Some(type_name) =>
        {
            Ok(None)
        }
        decoded => complete(decoded, body).map(Some),
    }
}
