//! Encodes and decodes values in bincode 2's standard configuration, for frames and for stored records. No
//! other module calls bincode.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bytes::BufMut;

use crate::limits;

/// An invalid frame. The connection is closed after reporting it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is longer than the current limit of the connection.
    #[error("the frame has {bytes} bytes, but at most {bytes_max} are allowed")]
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

/// Decoding a body of up to this size may allocate at most [`SMALL_MEMORY_MAX`] bytes. This limits how much
/// memory an unauthenticated client can make the server allocate.
const SMALL_BODY_MAX: usize = limits::FRAME_BYTES_MAX_UNGREETED;
/// The allocation limit for small bodies. It is several times what any valid small body needs. The worst case
/// is a list of pairs of empty strings.
const SMALL_MEMORY_MAX: usize = 64 * SMALL_BODY_MAX;

/// Refuses, before allocating, any length that would need more memory than the largest frame.
const CONFIG: Configuration<LittleEndian, Varint, Limit<{ limits::FRAME_BYTES_MAX }>> =
    bincode::config::standard().with_limit();

/// A value that may use only [`SMALL_MEMORY_MAX`] bytes of the limit. A second configuration would do the
/// same, but every decoder would be compiled for both.
struct Small<T>(T);

impl<T: bincode::Decode<()>> bincode::Decode<()> for Small<T> {
    fn decode<D: Decoder<Context = ()>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decoder.claim_bytes_read(limits::FRAME_BYTES_MAX - SMALL_MEMORY_MAX)?;
        T::decode(decoder).map(Small)
    }
}

/// A bincode writer that appends to a buffer. `std::io::Write` is several times slower for fields of a few
/// bytes.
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
        .expect("encoding to memory cannot fail");
}

/// Returns the number of bytes that [`encode_into`] appends.
pub fn encoded_len<T: bincode::Encode>(value: &T) -> usize {
    let mut size = bincode::enc::write::SizeWriter::default();
    bincode::encode_into_writer(value, &mut size, bincode::config::standard())
        .expect("counting bytes cannot fail");
    size.bytes_written
}

pub(crate) fn decode_front<T: bincode::Decode<()>>(body: &[u8]) -> Result<(T, usize), DecodeError> {
    if body.len() <= SMALL_BODY_MAX {
        bincode::decode_from_slice(body, CONFIG).map(|(Small(value), used)| (value, used))
    } else {
        bincode::decode_from_slice(body, CONFIG)
    }
}

/// Decodes the first fields of a body without copying them.
pub(crate) fn borrow_front<'a, T: bincode::BorrowDecode<'a, ()>>(body: &'a [u8]) -> Result<T, DecodeError> {
    bincode::borrow_decode_from_slice(body, CONFIG).map(|(value, _)| value)
}

/// Decodes a body that must contain exactly one value.
///
/// # Errors
/// [`FrameError::Garbled`] for bytes that are not exactly one `T`.
pub fn decode_exact<T: bincode::Decode<()>>(body: &[u8]) -> Result<T, FrameError> {
    complete(decode_front(body), body)
}

pub(crate) fn complete<T>(decoded: Result<(T, usize), DecodeError>, body: &[u8]) -> Result<T, FrameError> {
    let (value, used) = decoded.map_err(|e| FrameError::Garbled(e.to_string()))?;
    if used == body.len() {
        Ok(value)
    } else {
        Err(FrameError::Garbled(format!("{} unexpected bytes at the end", body.len() - used)))
    }
}

/// A field that takes no bytes in a record or frame whose layout was released without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub struct Unencoded<T>(pub T);

impl<T> std::ops::Deref for Unencoded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> std::ops::DerefMut for Unencoded<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T> bincode::Encode for Unencoded<T> {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<C, T: Default> bincode::Decode<C> for Unencoded<T> {
    fn decode<D: Decoder<Context = C>>(_: &mut D) -> Result<Unencoded<T>, DecodeError> {
        Ok(Unencoded::default())
    }
}

impl<'de, C, T: Default> bincode::BorrowDecode<'de, C> for Unencoded<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(_: &mut D) -> Result<Unencoded<T>, DecodeError> {
        Ok(Unencoded::default())
    }
}
