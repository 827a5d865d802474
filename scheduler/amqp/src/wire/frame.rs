//! Reads and writes AMQP frames. A frame consists of a type, a channel, a size, a payload and an end octet. A
//! message is sent as a method frame, a content header frame and body frames.

use bytes::{BufMut, Bytes, BytesMut};

use crate::error::{AmqpError, ReplyCode};

/// Frame types.
pub(crate) const METHOD: u8 = 1;
pub(crate) const HEADER: u8 = 2;
pub(crate) const BODY: u8 = 3;
pub(crate) const HEARTBEAT: u8 = 8;

/// The size of a frame without its payload, in bytes.
pub(crate) const OVERHEAD: usize = 8;
const HEAD: usize = 7;
const END: u8 = 0xce;
/// The id of the `basic` class, the only class whose methods carry content.
const BASIC: u16 = 60;
/// Maximum bytes of buffer space reserved at a time for an incomplete frame.
const RESERVED: usize = 64 * 1024;

/// A received frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) channel: u16,
    pub(crate) payload: Bytes,
}

/// Removes the next frame from `buffer` and returns it, or returns `None` if the frame is incomplete.
///
/// # Errors
/// Returns `FRAME_ERROR` if the end octet is wrong or the payload exceeds `bytes_max`. The size is checked
/// before memory is allocated.
pub(crate) fn next_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Frame>, AmqpError> {
    let Some(&[kind, c1, c0, s3, s2, s1, s0]) = buffer.first_chunk::<HEAD>() else { return Ok(None) };
    let size = u32::from_be_bytes([s3, s2, s1, s0]) as usize;
    let refuse = |text: String| Err(AmqpError::connection(ReplyCode::FRAME_ERROR, text));
    if size > bytes_max {
        return refuse(format!("a frame of {size} bytes exceeds the limit of {bytes_max}"));
    }
    let whole = HEAD + size + 1;
    if buffer.len() < whole {
        buffer.reserve((whole - buffer.len()).min(RESERVED));
        return Ok(None);
    }
    let frame = buffer.split_to(whole).freeze();
    if frame[whole - 1] != END {
        return refuse("a frame does not end with the frame-end octet".to_owned());
    }
    let payload = frame.slice(HEAD..whole - 1);
    Ok(Some(Frame { kind, channel: u16::from_be_bytes([c1, c0]), payload }))
}

/// Whether the next frame begins a publish.
pub(crate) fn is_publish(buffer: &[u8]) -> bool {
    const PUBLISH: [u8; 4] = [0, 60, 0, 40];
    buffer.first() == Some(&METHOD) && buffer.get(HEAD..HEAD + PUBLISH.len()) == Some(&PUBLISH)
}

/// Returns a copy of the next frame's payload, if it is complete.
pub(crate) fn peek_payload(buffer: &[u8]) -> Option<Bytes> {
    let size = u32::from_be_bytes(buffer.get(3..HEAD)?.try_into().ok()?);
    buffer.get(HEAD..)?.get(..size as usize).map(Bytes::copy_from_slice)
}

/// Whether the next frame is `basic.ack`, `basic.reject` or `basic.nack`.
pub(crate) fn is_settlement(buffer: &[u8]) -> bool {
    buffer.first() == Some(&METHOD) && matches!(buffer.get(HEAD..), Some([0, 60, 0, 80 | 90 | 120, ..]))
}

/// Returns the announced body size if the next frame is a content header.
pub(crate) fn announced_size(buffer: &[u8]) -> Option<u64> {
    if buffer.first() != Some(&HEADER) {
        return None;
    }
    // In a content header, the body size follows the two-byte `class` and `weight` fields.
    buffer.get(HEAD + 4..)?.first_chunk().map(|size| u64::from_be_bytes(*size))
}

/// Whether the next frame is a method whose result depends on which messages a queue contains, such as
/// `basic.get`.
pub(crate) fn looks_into_queue(buffer: &[u8]) -> bool {
    // The ids below are those of `queue.declare`, `queue.purge`, `queue.delete` and `basic.get`.
    let id = buffer.get(HEAD..HEAD + 4);
    buffer.first() == Some(&METHOD) && matches!(id, Some([0, 50, 0, 10 | 30 | 40] | [0, 60, 0, 70]))
}

/// Appends a frame; `write` appends its payload.
pub(crate) fn put_frame(out: &mut BytesMut, kind: u8, channel: u16, write: impl FnOnce(&mut BytesMut)) {
    out.put_u8(kind);
    out.put_u16(channel);
    let size_at = out.len();
    out.put_u32(0);
    write(out);
    // The cast is safe, because job payloads are limited to far less than 4 GiB.
    let size = (out.len() - size_at - 4) as u32;
    out[size_at..size_at + 4].copy_from_slice(&size.to_be_bytes());
    out.put_u8(END);
}

/// Appends the content header and body frames of a message. `properties` holds the encoded property flags and
/// values.
pub(crate) fn put_content(
    out: &mut BytesMut,
    channel: u16,
    properties: &[u8],
    body: &[u8],
    frame_bytes_max: usize,
) {
    put_content_header(out, channel, properties, body.len());
    put_body(out, channel, body, frame_bytes_max);
}

pub(crate) fn put_content_header(out: &mut BytesMut, channel: u16, properties: &[u8], size: usize) {
    put_frame(out, HEADER, channel, |out| {
        out.put_u16(BASIC);
        out.put_u16(0);
        out.put_u64(size as u64);
        out.extend_from_slice(properties);
    });
}

pub(crate) fn put_body(out: &mut BytesMut, channel: u16, body: &[u8], frame_bytes_max: usize) {
    for part in body.chunks(frame_bytes_max - OVERHEAD) {
        put_frame(out, BODY, channel, |out| out.extend_from_slice(part));
    }
}

/// Parses a content header into the body size and the encoded properties.
pub(crate) fn read_header(payload: &Bytes) -> Result<(u64, Bytes), AmqpError> {
    let broken = || AmqpError::connection(ReplyCode::SYNTAX_ERROR, "a content header is truncated");
    let head: [u8; 12] = *payload.first_chunk().ok_or_else(broken)?;
    if u16::from_be_bytes([head[0], head[1]]) != BASIC {
        let text = "the class of a content header does not match its method";
        return Err(AmqpError::connection(ReplyCode::UNEXPECTED_FRAME, text));
    }
    let size = head[4..].iter().fold(0, |size, byte| size << 8 | u64::from(*byte));
    Ok((size, payload.slice(12..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_returned_only_if_it_is_complete_and_valid() {
        let mut sent = BytesMut::new();
        put_frame(&mut sent, METHOD, 0x0102, |out| out.extend_from_slice(b"abc"));
        assert_eq!(&sent[..], b"\x01\x01\x02\0\0\0\x03abc\xce");
        for cut in 0..sent.len() {
            assert_eq!(next_frame(&mut BytesMut::from(&sent[..cut]), 3), Ok(None), "{cut}");
        }
        let frame = Frame { kind: METHOD, channel: 0x0102, payload: Bytes::from_static(b"abc") };
        assert_eq!(next_frame(&mut sent.clone(), 3), Ok(Some(frame)));
        assert!(next_frame(&mut sent.clone(), 2).is_err(), "too long");
        assert!(!is_publish(&sent) && is_publish(b"\x01\0\x01\0\0\0\x09\0\x3c\0\x28"));
        *sent.last_mut().unwrap() = 0;
        assert!(next_frame(&mut sent, 3).is_err(), "wrong end octet");
    }

    #[test]
    fn message_body_is_split_into_frames_and_an_empty_body_needs_none() {
        let sizes = |body: &[u8]| {
            let mut sent = BytesMut::new();
            put_content(&mut sent, 1, &[0, 0], body, OVERHEAD + 4);
            let header = next_frame(&mut sent, 100).unwrap().unwrap();
            assert_eq!(read_header(&header.payload), Ok((body.len() as u64, Bytes::from_static(&[0, 0]))));
            let bodies = std::iter::from_fn(|| next_frame(&mut sent, 100).unwrap());
            bodies.map(|frame| (frame.kind, frame.payload.len())).collect::<Vec<_>>()
        };
        assert_eq!(sizes(b""), []);
        assert_eq!(sizes(b"1234"), [(BODY, 4)]);
        assert_eq!(sizes(b"123456789"), [(BODY, 4), (BODY, 4), (BODY, 1)]);
    }
}
