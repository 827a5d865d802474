//! Keeps the chunks that were read last, so that readers at the same place share them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::StreamNo;
use super::keys::ChunkKey;

/// The memory of an entry without its chunk, in bytes.
const ENTRY_BYTES: usize = 256;

/// The chunks of all streams that were read last. Only an erasure changes a chunk.
#[derive(Debug, Default)]
pub struct ChunkCache {
    /// The chunks by stream and last offset.
    chunks: BTreeMap<(StreamNo, u64), (ChunkKey, Bytes)>,
    order: VecDeque<(StreamNo, u64)>,
    bytes: usize,
    bytes_max: usize,
}

impl ChunkCache {
    /// Creates a cache of about this many bytes. It keeps the newest chunk whatever its size.
    pub fn new(bytes_max: usize) -> ChunkCache {
        ChunkCache { bytes_max, ..ChunkCache::default() }
    }

    /// Drops all chunks.
    pub fn clear(&mut self) {
        *self = ChunkCache::new(self.bytes_max);
    }

    /// Returns the chunk that has this offset.
    pub(super) fn get(&self, stream: StreamNo, offset: u64) -> Option<(ChunkKey, Bytes)> {
        let (_, found) = self.chunks.range((stream, offset)..=(stream, u64::MAX)).next()?;
        (found.0.first() <= offset).then(|| found.clone())
    }

    /// Adds a chunk, and returns the bytes that all its readers share.
    pub(super) fn insert(&mut self, key: ChunkKey, chunk: &[u8]) -> Bytes {
        if let Some((_, known)) = self.get(key.stream, key.last) {
            return known;
        }
        self.bytes += chunk.len() + ENTRY_BYTES;
        while self.bytes > self.bytes_max
            && let Some((_, oldest)) = self.order.pop_front().and_then(|key| self.chunks.remove(&key))
        {
            self.bytes -= oldest.len() + ENTRY_BYTES;
        }
        // The store's value may be a part of a much larger buffer.
        let chunk = Bytes::copy_from_slice(chunk);
        self.chunks.insert((key.stream, key.last), (key, chunk.clone()));
        self.order.push_back((key.stream, key.last));
        chunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;

    #[test]
    fn readers_share_a_chunk_until_newer_ones_exceed_the_limit() {
        let key = |last| ChunkKey {
            stream: 1,
            last,
            count: 2,
            at: Timestamp(0),
            end_bytes: 0,
            bytes: 0,
            request: None,
        };
        let mut cache = ChunkCache::new(3_000);
        let first = cache.insert(key(1), &[1; 1_000]);
        cache.insert(key(5), &[2; 1_000]);
        assert_eq!(cache.get(1, 0).unwrap().1.as_ptr(), first.as_ptr());
        assert!(cache.get(1, 3).is_none() && cache.get(0, 0).is_none());
        cache.insert(key(7), &[3; 9_000]);
        assert_eq!([1, 5, 7].map(|offset| cache.get(1, offset).is_some()), [false, false, true]);
    }
}
