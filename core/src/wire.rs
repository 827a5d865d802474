//! The native protocol: frames, handshake, codec. `docs/protocol.md` describes it for authors of clients in
//! other languages.
//!
//! A frame is a little-endian `u32` length, then that many bytes: one [`ClientFrame`] or [`ServerFrame`] in
//! bincode 2's standard configuration (variable-length integers, little-endian).

mod message;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use message::{
    ClientFrame, Delivery, Hello, LeaseRef, NodeAt, Nodes, Outcome, PROTOCOL, PROTOCOL_EXPIRY,
    PROTOCOL_JOB_OF, PROTOCOL_LABELS, PROTOCOL_NODES, PROTOCOL_OLDEST, PROTOCOL_QUEUE_NAMES, Report,
    ReportResult, ServerFrame, Subscription, Token, Verdict, Welcome, WorkerHello,
};

use crate::limits;

/// Bytes before a frame's body.
pub const PREFIX_BYTES: usize = 4;

/// An invalid frame. The connection is closed after reporting it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Longer than allowed at this point.
    #[error("a frame of {bytes} bytes was announced, at most {bytes_max} are taken here")]
    TooLong {
        /// Length in the prefix.
        bytes: usize,
        /// Allowed length.
        bytes_max: usize,
    },
    /// The body cannot be decoded.
    #[error("the frame cannot be decoded: {0}")]
    Garbled(String),
}

/// Decoding a body up to this size may allocate [`SMALL_MEMORY_MAX`] bytes, which bounds the memory that an
/// unauthenticated client can cause.
const SMALL_BODY_MAX: usize = limits::FRAME_BYTES_MAX_UNGREETED;
/// Several times what any valid small body needs; lists of pairs of empty texts need the most.
const SMALL_MEMORY_MAX: usize = 64 * SMALL_BODY_MAX;

/// Decoding refuses lengths that would need more than `MEMORY_MAX` bytes, before it allocates them.
fn config<const MEMORY_MAX: usize>() -> Configuration<LittleEndian, Varint, Limit<MEMORY_MAX>> {
    bincode::config::standard().with_limit::<MEMORY_MAX>()
}

/// Appends to a buffer. `std::io::Write` costs several times as much for fields of a few bytes.
struct Appender<'a, B>(&'a mut B);

impl<B: BufMut> Writer for Appender<'_, B> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.put_slice(bytes);
        Ok(())
    }
}

/// Appends the encoding of `value`, without a length prefix.
pub fn encode_into<T: bincode::Encode>(out: &mut impl BufMut, value: &T) {
    // Writing to memory fails only for types that refuse to be encoded, which ours do not.
    bincode::encode_into_writer(value, Appender(out), bincode::config::standard())
        .expect("plain data encodes");
}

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

/// End of the text of [`other_port`].
pub const NATIVE_PORT_IS: &str = "the native one is 7421 by default";

/// Recognises a port of another protocol by the server's first bytes, and returns an explanation.
#[must_use]
pub fn other_port(words: &[u8]) -> Option<String> {
    let name = [(&b"HTTP"[..], "HTTP"), (b"+HI ", "Faktory"), (b"-ERR", "Faktory")]
        .into_iter()
        .find(|(first, _)| words.starts_with(first));
    name.map(|(_, name)| format!("this is the {name} port; {NATIVE_PORT_IS}"))
}

/// Whether a client speaks HTTP.
#[must_use]
pub fn is_http(words: &[u8]) -> bool {
    const METHODS: [&[u8]; 7] = [b"GET ", b"POST ", b"PUT ", b"HEAD ", b"DELETE ", b"OPTIONS ", b"PATCH "];
    METHODS.iter().any(|method| words.starts_with(method))
}

/// Takes the next complete frame body from the buffer; `None` if bytes are missing.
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
        // Reserves a bounded amount: for large frames the buffer grows with the bytes that really arrive.
        buffer.reserve((PREFIX_BYTES + bytes - buffer.len()).min(256 * 1024));
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(bytes).freeze()))
}

fn decode_front<T: bincode::Decode<()>>(body: &[u8]) -> Result<(T, usize), DecodeError> {
    if body.len() <= SMALL_BODY_MAX {
        bincode::decode_from_slice(body, config::<SMALL_MEMORY_MAX>())
    } else {
        bincode::decode_from_slice(body, config::<{ limits::FRAME_BYTES_MAX }>())
    }
}

/// Decodes the first fields of a body without copying them.
pub(crate) fn borrow_front<'a, T: bincode::BorrowDecode<'a, ()>>(body: &'a [u8]) -> Result<T, DecodeError> {
    bincode::borrow_decode_from_slice(body, config::<{ limits::FRAME_BYTES_MAX }>()).map(|(value, _)| value)
}

/// Decodes a body; left-over bytes are an error.
///
/// # Errors
/// [`FrameError::Garbled`] for bytes that are not exactly one `T`.
pub fn decode_exact<T: bincode::Decode<()>>(body: &[u8]) -> Result<T, FrameError> {
    complete(decode_front(body), body)
}

fn complete<T>(decoded: Result<(T, usize), DecodeError>, body: &[u8]) -> Result<T, FrameError> {
    let (value, used) = decoded.map_err(|e| FrameError::Garbled(e.to_string()))?;
    if used == body.len() {
        Ok(value)
    } else {
        Err(FrameError::Garbled(format!("{} bytes are left over", body.len() - used)))
    }
}

/// Decodes a [`ClientFrame`] or [`ServerFrame`]; `None` for a frame that a later version has added, which is to
/// be ignored.
///
/// # Errors
/// [`FrameError::Garbled`] as from [`decode_exact`].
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

/// The number of a [`ClientFrame::Call`] that cannot be decoded because a later version has added its request, or
/// an option in it. Such a call is to be refused as [`Unsupported`](crate::requests::ErrorCode::Unsupported).
#[must_use]
pub fn unknown_request(body: &[u8]) -> Option<u64> {
    const CALL: u32 = 1;
    let Err(DecodeError::UnexpectedVariant { .. }) = decode_front::<ClientFrame>(body) else { return None };
    let ((frame, request), _) = decode_front::<(u32, u64)>(body).ok()?;
    (frame == CALL).then_some(request)
}
