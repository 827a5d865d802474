//! Defines the keys of the region [`STREAMS`](region::STREAMS). The second byte is the type of the record,
//! and numbers are big-endian.
//!
//! | key | value |
//! |---|---|
//! | `n` | the last number that was given to a stream or subscription |
//! | `s` name | a [`StreamRecord`](crate::routing::StreamRecord) as JSON |
//! | `q` queue | a [`Feed`](crate::routing::Feed) as JSON |
//! | `h` stream | the [`Mark`](super::Mark) after the newest chunk |
//! | `f` stream | the [`Mark`](super::Mark) after the last deleted chunk |
//! | `c` stream, and the other fields of [`ChunkKey`] | a [`Chunk`](crate::job::Chunk) of messages |
//! | `r` stream, time, id | nothing; a request with a chosen id whose messages have been deleted |
//! | `p` stream, `c` name, or `p` stream, `f` number | the [`Position`](super::Position) of a reader |

use bytes::{Buf, BufMut, Bytes};

use super::{Reader, StreamNo};
use crate::id::JobId;
pub(super) use crate::routing::streams::{FEEDS, LAST_NUMBER, RECORDS};
use crate::store::keys::region;
use crate::store::{ReadError, Store};
use crate::time::Timestamp;

pub(super) const HEADS: [u8; 2] = [region::STREAMS, b'h'];
pub(super) const FLOORS: [u8; 2] = [region::STREAMS, b'f'];
pub(super) const POSITIONS: [u8; 2] = [region::STREAMS, b'p'];
pub(super) const REQUESTS: [u8; 2] = [region::STREAMS, b'r'];
/// The prefix of the records that hold messages.
pub const CHUNKS: [u8; 2] = region::STREAM_CHUNKS;

/// Returns the key of the random number that is added to a stream's number to give its incarnation. Backups
/// omit this record, because a restored stream uses some offsets again.
pub fn incarnation_base() -> Bytes {
    crate::store::keys::meta_key("incarnations")
}

/// Returns the key or key prefix of a stream's records of one type.
pub(super) fn of_stream(prefix: [u8; 2], stream: StreamNo) -> Bytes {
    [&prefix[..], &stream.to_be_bytes()].concat().into()
}

/// Returns the key from which a scan finds the chunk with this offset, or else the next chunk.
pub(super) fn chunks_from(stream: StreamNo, offset: u64) -> Vec<u8> {
    [&CHUNKS[..], &stream.to_be_bytes(), &offset.to_be_bytes()].concat()
}

pub(super) fn position(stream: StreamNo, reader: &Reader) -> Bytes {
    let prefix = of_stream(POSITIONS, stream);
    match reader {
        Reader::Consumer(name) => [&prefix[..], b"c", name.as_bytes()].concat().into(),
        Reader::Feed(number) => [&prefix[..], b"f", &number.to_be_bytes()].concat().into(),
    }
}

pub(super) fn request(stream: StreamNo, at: Timestamp, id: JobId) -> Bytes {
    [&REQUESTS[..], &stream.to_be_bytes(), &at.0.to_be_bytes(), &id.0].concat().into()
}

/// Reverses [`request`].
pub(super) fn request_of(key: &[u8]) -> Option<(Timestamp, JobId)> {
    let (at, id) = key.get(REQUESTS.len() + size_of::<StreamNo>()..)?.split_first_chunk()?;
    Some((Timestamp(u64::from_be_bytes(*at)), JobId(id.try_into().ok()?)))
}

/// Reverses [`position`].
pub(super) fn reader_of(key: &[u8]) -> Option<Reader> {
    match key.get(POSITIONS.len() + size_of::<StreamNo>()..)?.split_first()? {
        (b'c', name) => Some(Reader::Consumer(str::from_utf8(name).ok()?.to_owned())),
        (b'f', number) => Some(Reader::Feed(u64::from_be_bytes(number.try_into().ok()?))),
        _ => None,
    }
}

/// The key of a chunk. It has everything that retention, the search for a time and the recovery of request
/// ids need, so that they read no values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkKey {
    pub(super) stream: StreamNo,
    /// The offset of the last message, so that a forward scan from any offset finds its chunk.
    pub(super) last: u64,
    pub(super) count: u16,
    pub(super) at: Timestamp,
    /// The total size of the stream's chunks up to and including this one.
    pub(super) end_bytes: u64,
    pub(super) bytes: u32,
    /// The id of the request, in its first chunk.
    pub(super) request: Option<JobId>,
}

impl ChunkKey {
    /// The length of a key without a request id.
    const SHORT_BYTES: usize = 2 + 8 + 8 + 2 + 8 + 8 + 4;
    /// The length of a key with a request id.
    pub(super) const BYTES_MAX: usize = ChunkKey::SHORT_BYTES + size_of::<JobId>();

    pub(super) fn first(&self) -> u64 {
        self.last - u64::from(self.count - 1)
    }

    pub(super) fn start_bytes(&self) -> u64 {
        self.end_bytes - u64::from(self.bytes)
    }

    /// Encodes the key.
    pub fn encode(&self) -> Bytes {
        let mut key = Vec::with_capacity(ChunkKey::BYTES_MAX);
        key.put_slice(&CHUNKS);
        key.put_u64(self.stream);
        key.put_u64(self.last);
        key.put_u16(self.count);
        key.put_u64(self.at.0);
        key.put_u64(self.end_bytes);
        key.put_u32(self.bytes);
        key.put_slice(self.request.as_ref().map_or(&[], |id| &id.0[..]));
        key.into()
    }

    /// Decodes a key.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the bytes are not the key of a chunk.
    pub fn decode(key: &[u8]) -> Result<ChunkKey, ReadError> {
        let damaged = || ReadError::Damaged("a chunk of a stream has an invalid key".to_owned());
        let fits = [ChunkKey::SHORT_BYTES, ChunkKey::BYTES_MAX].contains(&key.len());
        let mut rest = key.strip_prefix(&CHUNKS).filter(|_| fits).ok_or_else(damaged)?;
        let key = ChunkKey {
            stream: rest.get_u64(),
            last: rest.get_u64(),
            count: rest.get_u16(),
            at: Timestamp(rest.get_u64()),
            end_bytes: rest.get_u64(),
            bytes: rest.get_u32(),
            request: rest.try_into().ok().map(JobId),
        };
        let has_offsets = key.count > 0 && (u64::from(key.count - 1)..u64::MAX).contains(&key.last);
        if has_offsets && key.end_bytes >= u64::from(key.bytes) { Ok(key) } else { Err(damaged()) }
    }
}

/// Calls `each` for the chunks whose last offset is in `offsets`, until it returns `false`.
pub(super) fn each_chunk(
    store: &dyn Store,
    stream: StreamNo,
    offsets: std::ops::Range<u64>,
    mut each: impl FnMut(ChunkKey) -> bool,
) -> Result<(), ReadError> {
    let mut outcome = Ok(true);
    store.scan_keys(&chunks_from(stream, offsets.start), &chunks_from(stream, offsets.end), &mut |key| {
        outcome = ChunkKey::decode(key).map(&mut each);
        outcome == Ok(true)
    })?;
    outcome.map(drop)
}
