//! Implements the block index, which maps key ranges to blocks and records each block's length and checksum.
//! It is kept in memory for reads and persisted for the next start.
//!
//! Blocks are never modified in place. A checkpoint writes new blocks with new ids and then a new index, and
//! the manifest names the current index. A crash during a checkpoint therefore leaves the old state intact.
//!
//! An index entry takes about 150 bytes, which is about half a percent of the data that it describes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use windlass_core::store::keys::is_of_format_3;

use super::block::ENCRYPTION_BYTES;
use super::codec::{ByteReader, file_crc, put_run};
use super::guarded_regions::GuardedRegions;
use crate::Damage;
use crate::cipher::{Cipher, Unit};

const MAGIC: [u8; 8] = *b"WINDLDIR";
/// The newest format version of the stored block index. Format 2 allows scheduled jobs to be stored in
/// chunks, and format 3 allows references into the value log. Format 4 is a header, followed by an encrypted
/// index of format 3. Older releases cannot read these formats, so an index is always written in the oldest
/// format that can represent it.
pub(crate) const FORMAT: u32 = 4;
const FORMAT_ENCRYPTED: u32 = 4;
const FORMAT_CHUNKED_TIMERS: u32 = 2;
const FORMAT_HELD: u32 = 3;
const FORMAT_OLDEST: u32 = 1;
/// Size of the header, which holds the magic bytes, the format and the checksum.
const HEAD_BYTES: usize = 16;

/// The id of a block. Ids are never reused within a store.
pub(crate) type BlockId = u64;

/// A block's id, and the number of values (parts) into which it is split for storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockName {
    pub(crate) id: BlockId,
    pub(crate) parts: u32,
}

impl BlockName {
    /// Returns the size of a part. A full block has one part, also if it is encrypted.
    pub(crate) fn part_bytes(block_bytes: usize) -> usize {
        block_bytes + ENCRYPTION_BYTES
    }

    /// Returns the name of a block of size `bytes` that is split into [parts](BlockName::part_bytes).
    pub(crate) fn cut(id: BlockId, bytes: usize, block_bytes: usize) -> BlockName {
        let parts = bytes.div_ceil(BlockName::part_bytes(block_bytes));
        BlockName { id, parts: u32::try_from(parts).expect("a block has fewer parts than bytes") }
    }
}

/// The number of a journal segment.
pub(crate) type SegmentNo = u64;

/// The number of bytes in one journal segment that are referenced from blocks. The segment is not deleted
/// while any such reference exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueRefs {
    pub(crate) segment: SegmentNo,
    pub(crate) bytes: u64,
}

/// The index entry of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BlockRef {
    pub(crate) name: BlockName,
    pub(crate) pairs: u32,
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
    /// The last key in the block.
    pub(crate) last: Arc<[u8]>,
    /// The block's references into the value log, ordered by journal segment.
    pub(crate) held: Box<[ValueRefs]>,
}

/// All blocks, ordered by their first key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BlockIndex {
    blocks: BTreeMap<Arc<[u8]>, BlockRef>,
    pairs: u64,
    bytes: u64,
    /// For each journal segment, the number of bytes that blocks refer to.
    held: BTreeMap<SegmentNo, u64>,
    /// The key prefixes in use that a Windlass version must support to open the store (guarded regions). Only
    /// the PostgreSQL engine records them here, because it has no manifest.
    pub(crate) guarded: GuardedRegions,
}

impl BlockIndex {
    pub(crate) fn insert(&mut self, first: Arc<[u8]>, block: BlockRef) {
        self.pairs += u64::from(block.pairs);
        self.bytes += u64::from(block.bytes);
        for held in &block.held {
            *self.held.entry(held.segment).or_default() += held.bytes;
        }
        let old = self.blocks.insert(first, block);
        debug_assert!(old.is_none(), "a block is removed before its replacement is inserted");
    }

    pub(crate) fn remove(&mut self, first: &[u8]) -> Option<BlockRef> {
        let block = self.blocks.remove(first)?;
        self.pairs -= u64::from(block.pairs);
        self.bytes -= u64::from(block.bytes);
        for held in &block.held {
            let left = self
                .held
                .get_mut(&held.segment)
                .expect("the segment was counted when the block was inserted");
            *left -= held.bytes;
            if *left == 0 {
                self.held.remove(&held.segment);
            }
        }
        Some(block)
    }

    /// Returns the last block that starts at or before `key`.
    pub(crate) fn floor(&self, key: &[u8]) -> Option<(&Arc<[u8]>, &BlockRef)> {
        self.blocks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    /// Returns the first block that starts after `key`.
    pub(crate) fn after(&self, key: &[u8]) -> Option<(&Arc<[u8]>, &BlockRef)> {
        self.blocks.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next()
    }

    /// Returns the block whose key range includes `key`.
    pub(crate) fn covering(&self, key: &[u8]) -> Option<&BlockRef> {
        self.floor(key).map(|(_, block)| block).filter(|block| &*block.last >= key)
    }

    /// Returns the first block that has keys at or after `key`.
    pub(crate) fn from(&self, key: &[u8]) -> Option<(&Arc<[u8]>, &BlockRef)> {
        self.floor(key).filter(|(_, block)| &*block.last >= key).or_else(|| self.after(key))
    }

    /// Returns the blocks whose first key is in the range `first..until`.
    pub(crate) fn run(&self, first: &[u8], until: &[u8]) -> impl Iterator<Item = &BlockRef> {
        let range = (Bound::Included(first), Bound::Excluded(until));
        self.blocks.range::<[u8], _>(range).map(|(_, block)| block)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<[u8]>, &BlockRef)> {
        self.blocks.iter()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(crate) fn blocks(&self) -> usize {
        self.blocks.len()
    }

    pub(crate) fn pairs(&self) -> u64 {
        self.pairs
    }

    /// Returns the total size of all blocks, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of referenced bytes for each journal segment that is kept as part of the value log.
    pub(crate) fn held(&self) -> &BTreeMap<SegmentNo, u64> {
        &self.held
    }

    /// Returns the oldest format that can represent this index.
    fn format(&self) -> u32 {
        let first = self.blocks.first_key_value();
        if !self.held.is_empty() {
            FORMAT_HELD
        } else if first.is_some_and(|(key, _)| is_of_format_3(key)) {
            FORMAT_CHUNKED_TIMERS
        } else {
            FORMAT_OLDEST
        }
    }

    /// Encodes the index. `retired` lists unused blocks that may not have been deleted from sled yet.
    pub(crate) fn encode(&self, retired: &[BlockName], cipher: &Cipher) -> Vec<u8> {
        let key = cipher.key();
        let format = if key.is_some() { FORMAT_ENCRYPTED } else { self.format() };
        let mut out = Vec::with_capacity(HEAD_BYTES + 16 + self.blocks.len() * 80 + retired.len() * 12);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&self.guarded.mark(format).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&(self.blocks.len() as u64).to_le_bytes());
        out.extend_from_slice(&(retired.len() as u64).to_le_bytes());
        for (first, block) in &self.blocks {
            out.extend_from_slice(&block.name.id.to_le_bytes());
            for number in [block.name.parts, block.pairs, block.bytes, block.crc] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            put_run(&mut out, first);
            put_run(&mut out, &block.last);
            if format >= FORMAT_HELD {
                out.extend_from_slice(&(block.held.len() as u32).to_le_bytes());
                for held in &block.held {
                    out.extend_from_slice(&held.segment.to_le_bytes());
                    out.extend_from_slice(&held.bytes.to_le_bytes());
                }
            }
        }
        for name in retired {
            out.extend_from_slice(&name.id.to_le_bytes());
            out.extend_from_slice(&name.parts.to_le_bytes());
        }
        if let Some(key) = key {
            key.encrypt(Unit::Index, &out.split_off(HEAD_BYTES), &mut out);
        }
        let crc = file_crc(&out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes an index. `expected` is the checksum recorded in the manifest.
    pub(crate) fn decode(
        path: &Path,
        bytes: &[u8],
        expected: u32,
        cipher: &Cipher,
    ) -> Result<(BlockIndex, Vec<BlockName>), Damage> {
        let damage = |what: &str| Damage::new(path, 0, what);
        let head =
            bytes.get(..HEAD_BYTES).ok_or_else(|| damage("the block index is shorter than its header"))?;
        if head[..8] != MAGIC {
            return Err(damage("the file is not a block index"));
        }
        let found = file_crc(bytes);
        if head[12..16] != found.to_le_bytes() {
            return Err(damage("the block index's checksum does not match"));
        }
        if found != expected {
            return Err(damage("the block index does not match the checksum in the manifest"));
        }
        let format = u32::from_le_bytes(head[8..12].try_into().expect("the slice has four bytes"));
        let (format, guarded) = GuardedRegions::split(format, FORMAT)
            .map_err(|refusal| damage(&format!("the block index {refusal}")))?;
        let decrypted =
            (format == FORMAT_ENCRYPTED).then(|| cipher.decrypt(Unit::Index, &bytes[HEAD_BYTES..]));
        let decrypted = decrypted.transpose().map_err(|error| damage(&error.to_string()))?;
        let (index, retired) = (format >= FORMAT_OLDEST)
            .then(|| BlockIndex::decode_body(format, decrypted.as_deref().unwrap_or(&bytes[HEAD_BYTES..])))
            .flatten()
            .ok_or_else(|| damage("the block index has invalid content"))?;
        Ok((BlockIndex { guarded, ..index }, retired))
    }

    fn decode_body(format: u32, bytes: &[u8]) -> Option<(BlockIndex, Vec<BlockName>)> {
        let mut reader = ByteReader::new(bytes);
        let (blocks, names) = (reader.u64()?, reader.u64()?);
        let mut index = BlockIndex::default();
        for _ in 0..blocks {
            let name = BlockName { id: reader.u64()?, parts: reader.u32()? };
            let (pairs, bytes, crc) = (reader.u32()?, reader.u32()?, reader.u32()?);
            let (first, last) = (reader.run()?, reader.run()?);
            // Reject overlapping blocks, because they would hide each other's keys.
            let before = index.blocks.last_key_value().map(|(_, block)| &*block.last);
            if before >= Some(first) || first > last {
                return None;
            }
            let last = Arc::from(last);
            let held = if format >= FORMAT_HELD { decode_held(&mut reader)? } else { Box::default() };
            index.insert(Arc::from(first), BlockRef { name, pairs, bytes, crc, last, held });
        }
        let mut retired = Vec::new();
        for _ in 0..names {
            retired.push(BlockName { id: reader.u64()?, parts: reader.u32()? });
        }
        reader.is_empty().then_some((index, retired))
    }
}

/// Decodes a block's references into the value log. The segments must be in ascending order, and each must
/// have at least one byte.
fn decode_held(reader: &mut ByteReader<'_>) -> Option<Box<[ValueRefs]>> {
    let mut all: Vec<ValueRefs> = Vec::new();
    for _ in 0..reader.u32()? {
        let held = ValueRefs { segment: reader.u64()?, bytes: reader.u64()? };
        if held.bytes == 0
            || held.bytes > u64::from(u32::MAX)
            || all.last().is_some_and(|last| last.segment >= held.segment)
        {
            return None;
        }
        all.push(held);
    }
    Some(all.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(id: u64, last: &str) -> BlockRef {
        BlockRef {
            name: BlockName { id, parts: 1 },
            pairs: 2,
            bytes: 10,
            crc: 7,
            last: Arc::from(last.as_bytes()),
            held: Box::default(),
        }
    }

    fn index() -> BlockIndex {
        let mut index = BlockIndex::default();
        index.insert(Arc::from(&b"b"[..]), block(1, "d"));
        index.insert(Arc::from(&b"f"[..]), block(2, "h"));
        index
    }

    #[test]
    fn block_index_finds_the_block_for_a_key() {
        let index = index();
        let id = |block: Option<&BlockRef>| block.map(|block| block.name.id);
        assert_eq!(id(index.covering(b"a")), None);
        assert_eq!(id(index.covering(b"b")), Some(1));
        assert_eq!(id(index.covering(b"e")), None);
        assert_eq!(id(index.covering(b"h")), Some(2));
        assert_eq!(id(index.from(b"e").map(|(_, block)| block)), Some(2));
        assert_eq!(id(index.from(b"i").map(|(_, block)| block)), None);
    }

    #[test]
    fn block_index_round_trips_and_corruption_is_detected() {
        let path = Path::new("directory");
        let bytes = index().encode(&[BlockName { id: 9, parts: 3 }], &Default::default());
        let (read, retired) =
            BlockIndex::decode(path, &bytes, file_crc(&bytes), &Default::default()).unwrap();
        assert_eq!((read, retired), (index(), vec![BlockName { id: 9, parts: 3 }]));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(
                BlockIndex::decode(path, &damaged, file_crc(&bytes), &Default::default()).is_err(),
                "byte {at}"
            );
        }
    }

    #[test]
    fn block_index_sums_value_log_references_per_journal_segment() {
        let held = |segment, bytes| ValueRefs { segment, bytes };
        let mut index = index();
        let needs = |id, last, held: &[ValueRefs]| BlockRef { held: held.into(), ..block(id, last) };
        index.insert(Arc::from(&b"i"[..]), needs(3, "j", &[held(4, 10), held(6, 1)]));
        index.insert(Arc::from(&b"k"[..]), needs(4, "l", &[held(4, 5)]));
        assert_eq!(index.held(), &BTreeMap::from([(4, 15), (6, 1)]));
        let (path, bytes) = (Path::new("directory"), index.encode(&[], &Default::default()));
        assert_eq!(bytes[8..12], 3u32.to_le_bytes());
        assert_eq!(BlockIndex::decode(path, &bytes, file_crc(&bytes), &Default::default()).unwrap().0, index);
        index.remove(b"i");
        assert_eq!(index.held(), &BTreeMap::from([(4, 5)]));
        let wrong = |held: &[ValueRefs]| {
            let mut index = BlockIndex::default();
            index.insert(Arc::from(&b"i"[..]), needs(3, "j", held));
            let bytes = index.encode(&[], &Default::default());
            BlockIndex::decode(path, &bytes, file_crc(&bytes), &Default::default()).is_err()
        };
        assert!(wrong(&[held(6, 1), held(4, 10)]) && !wrong(&[held(4, 10), held(6, 1)]));
    }

    #[test]
    fn block_index_is_written_in_the_oldest_format_that_can_represent_it() {
        let mut index = index();
        assert_eq!(index.encode(&[], &Default::default())[8..12], 1u32.to_le_bytes());
        index.insert(Arc::from(&b"C"[..]), block(3, "a"));
        let newer = index.encode(&[], &Default::default());
        assert_eq!(newer[8..12], 2u32.to_le_bytes());
        let path = Path::new("directory");
        assert_eq!(BlockIndex::decode(path, &newer, file_crc(&newer), &Default::default()).unwrap().0, index);
        let mut too_new = newer;
        too_new[8] = FORMAT as u8 + 1;
        let checksum = file_crc(&too_new);
        too_new[12..16].copy_from_slice(&checksum.to_le_bytes());
        assert!(BlockIndex::decode(path, &too_new, checksum, &Default::default()).is_err());
    }
}
