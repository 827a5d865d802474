//! Fuzz targets for the frames of the native protocol.

use bytes::{Buf, BytesMut};
use windlass_core::limits;
use windlass_core::wire::{ClientFrame, PREFIX_BYTES, ServerFrame, decode_exact, encode_into, next_frame};

/// A decoded client or server frame must survive a round trip.
pub fn frame(data: &[u8]) {
    round_trip::<ClientFrame>(data);
    round_trip::<ServerFrame>(data);
}

fn round_trip<T: bincode::Encode + bincode::Decode<()> + std::fmt::Debug>(data: &[u8]) {
    let Ok(first) = decode_exact::<T>(data) else { return };
    let mut once = Vec::new();
    encode_into(&mut once, &first);
    // A request can grow, because a twin becomes its general form and JSON gains its default members.
    let is_request = data.first() == Some(&1) && once.first() == Some(&1);
    assert!(is_request || once.len() <= data.len(), "the encoding of {first:?} is longer than the input");
    let second = decode_exact::<T>(&once).expect("an encoded frame can be decoded");
    let mut twice = Vec::new();
    encode_into(&mut twice, &second);
    // Compare the bytes, because NaN does not equal itself.
    assert_eq!(once, twice, "{first:?} became {second:?}");
}

/// The decoded frames must not depend on how the stream is split into reads. The first byte of the input sets
/// the read size.
pub fn frame_stream(data: &[u8]) {
    let Some((&pieces, stream)) = data.split_first() else { return };
    let bytes_max = if pieces % 2 == 0 { limits::FRAME_BYTES_MAX_UNGREETED } else { limits::FRAME_BYTES_MAX };
    let whole = read(stream, bytes_max, stream.len());
    let split = read(stream, bytes_max, usize::from(pieces / 2));
    assert_eq!(whole, split, "in pieces of {}", pieces / 2);
    let (frames, _) = whole;
    let taken: usize = frames.iter().map(|frame| frame.len() + PREFIX_BYTES).sum();
    assert!(taken <= stream.len() && frames.iter().all(|frame| frame.len() <= bytes_max));
    let written: Vec<u8> =
        frames.iter().flat_map(|f| [&(f.len() as u32).to_le_bytes(), &f[..]].concat()).collect();
    assert!(stream.starts_with(&written), "the frames match the stream, in order");
    frames.iter().for_each(|body| frame(body));
}

/// Decodes a stream that arrives in reads of about `piece` bytes. Returns the frames and the final error, if
/// any.
fn read(mut stream: &[u8], bytes_max: usize, piece: usize) -> (Vec<Vec<u8>>, Option<String>) {
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    let mut round = 0;
    loop {
        match next_frame(&mut buffer, bytes_max) {
            Ok(Some(body)) => frames.push(body.to_vec()),
            Ok(None) if stream.has_remaining() => {
                // Mix in one-byte reads, so that length prefixes are split too.
                round += 1;
                let length = if round % 3 == 0 { 1 } else { piece.max(1) }.min(stream.len());
                buffer.extend_from_slice(&stream[..length]);
                stream.advance(length);
            }
            Ok(None) => return (frames, None),
            Err(error) => return (frames, Some(error.to_string())),
        }
    }
}
