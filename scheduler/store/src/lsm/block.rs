//! Defines the block format and the trait for storing blocks. A block contains consecutive key-value pairs.
//! It is immutable, so compaction replaces it instead of changing it.
//!
//! ```text
//!   format (4) | pairs (4) | { key length (4) | key | value length (4) | value } …
//!   encrypted: 2 (4) | block id (8) | unit with a block of the first format
//! ```

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;

use bytes::Bytes;

use super::block_index::{BlockId, BlockName, BlockRef, SegmentNo, ValueRefs};
use super::codec::{ByteReader, put_run};
use crate::Damage;
use crate::cipher::{Cipher, DecryptError, UNIT_OVERHEAD, Unit};

/// Version of the block format.
const FORMAT: u32 = 1;
/// Size of a block's header, in bytes.
const HEAD_BYTES: usize = 8;
const FORMAT_ENCRYPTED: u32 = 2;
/// The bytes by which encryption enlarges a block.
pub(crate) const ENCRYPTION_BYTES: usize = 12 + UNIT_OVERHEAD;

/// The error returned when blocks cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BlocksError {
    #[error(transparent)]
    Damaged(#[from] Damage),
    #[error("no space left: {0}")]
    Full(String),
    #[error("{0}")]
    Failed(String),
    #[error("the store is being closed")]
    Stopped,
}

/// An engine's storage for blocks.
pub(crate) trait BlockStore: Debug + Send + Sync + 'static {
    /// Returns the target size of a block. Only a block with a single oversized key-value pair is larger.
    fn block_bytes(&self) -> usize;

    /// Returns the location of the blocks, for use in error messages about corruption.
    fn place(&self) -> PathBuf;

    /// Returns the encryption of the store.
    fn cipher(&self) -> &Cipher;

    /// Writes a block, or buffers it to be written with later blocks. It is durable after the next
    /// [`sync`](BlockStore::sync).
    fn put(&self, id: BlockId, encoded: Vec<u8>) -> Result<BlockName, BlocksError>;

    /// Returns the bytes of a block without verifying them, or `None` if the block is missing.
    fn fetch(&self, block: &BlockRef) -> Result<Option<Bytes>, BlocksError>;

    /// Like [`fetch`](BlockStore::fetch), but for several consecutive blocks of the index. The results are in
    /// the same order.
    fn fetch_run(&self, run: &[&BlockRef]) -> Result<Vec<Option<Bytes>>, BlocksError>;

    /// If `value` is a reference into the value log, returns the journal segment and the size of the
    /// referenced value. Otherwise returns `None`.
    fn held(&self, _value: &[u8]) -> Option<ValueRefs> {
        None
    }

    /// Makes all written blocks durable.
    fn sync(&self) -> Result<(), BlocksError>;

    /// Reads and verifies a block.
    fn read(&self, block: &BlockRef) -> Result<Bytes, BlocksError> {
        self.checked(block, self.fetch(block)?)
    }

    /// Reads and verifies several consecutive blocks of the index, and returns each with its id.
    fn read_run(&self, run: &[&BlockRef]) -> Result<Vec<(BlockId, Bytes)>, BlocksError> {
        let fetched = run.iter().zip(self.fetch_run(run)?);
        fetched.map(|(block, fetched)| Ok((block.name.id, self.checked(block, fetched)?))).collect()
    }

    /// Encrypts a block if the store has a key, and [puts](BlockStore::put) it. Returns `entry` with the
    /// new name, length and checksum.
    fn write(&self, id: BlockId, mut encoded: Vec<u8>, entry: BlockRef) -> Result<BlockRef, BlocksError> {
        if let Some(key) = self.cipher().key() {
            let head = [&FORMAT_ENCRYPTED.to_le_bytes()[..], &id.to_le_bytes()].concat();
            key.encrypt(Unit::Block { id }, &std::mem::replace(&mut encoded, head), &mut encoded);
        }
        let bytes =
            u32::try_from(encoded.len()).expect("a pair is bounded by the batch limit, far below 4 GiB");
        Ok(BlockRef { bytes, crc: crc32c::crc32c(&encoded), name: self.put(id, encoded)?, ..entry })
    }

    /// Verifies the length and checksum of the bytes that were read for a block, and decrypts them.
    fn checked(&self, block: &BlockRef, fetched: Option<Bytes>) -> Result<Bytes, BlocksError> {
        let damage = |what: &str| {
            let what = format!("{what}: block {} with {} pairs", block.name.id, block.pairs);
            BlocksError::Damaged(Damage::new(&self.place(), 0, what))
        };
        let encoded = fetched.ok_or_else(|| damage("a block is missing"))?;
        if encoded.len() != block.bytes as usize || crc32c::crc32c(&encoded) != block.crc {
            return Err(damage("a block's length or checksum does not match"));
        }
        decrypted(self.cipher(), encoded).map_err(|error| damage(&error.to_string()))
    }
}

/// Returns the id and the unit of an encrypted block.
pub(crate) fn encrypted_parts(stored: &[u8]) -> Option<(BlockId, &[u8])> {
    let (id, unit) = stored.strip_prefix(&FORMAT_ENCRYPTED.to_le_bytes())?.split_first_chunk()?;
    Some((BlockId::from_le_bytes(*id), unit))
}

/// Returns a stored block in the form that [`Pairs`] reads.
pub(crate) fn decrypted(cipher: &Cipher, stored: Bytes) -> Result<Bytes, DecryptError> {
    match encrypted_parts(&stored) {
        Some((id, unit)) => cipher.decrypt(Unit::Block { id }, unit).map(Bytes::from),
        None => Ok(stored),
    }
}

/// Builds a block from pairs that are added in key order.
#[derive(Debug, Default)]
pub(crate) struct BlockBuilder {
    bytes: Vec<u8>,
    pairs: u32,
    first: Vec<u8>,
    last: Vec<u8>,
    held: BTreeMap<SegmentNo, u64>,
}

impl BlockBuilder {
    /// Returns the encoded size of a key-value pair in a block.
    pub(crate) fn pair_bytes(key: &[u8], value: &[u8]) -> usize {
        8 + key.len() + value.len()
    }

    /// Returns whether a pair of `pair_bytes` fits without exceeding `block_bytes`. An empty block accepts a
    /// pair of any size.
    pub(crate) fn takes(&self, pair_bytes: usize, block_bytes: usize) -> bool {
        self.pairs == 0 || self.bytes.len() + pair_bytes <= block_bytes
    }

    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        if self.pairs == 0 {
            self.bytes.reserve(HEAD_BYTES + BlockBuilder::pair_bytes(key, value));
            self.bytes.extend_from_slice(&FORMAT.to_le_bytes());
            self.bytes.extend_from_slice(&[0; 4]);
            self.first.extend_from_slice(key);
        }
        debug_assert!(self.pairs == 0 || self.last.as_slice() < key, "pairs are added in key order");
        put_run(&mut self.bytes, key);
        put_run(&mut self.bytes, value);
        self.last.clear();
        self.last.extend_from_slice(key);
        self.pairs += 1;
    }

    /// Records that the value added last is a reference into the value log.
    pub(crate) fn hold(&mut self, held: ValueRefs) {
        *self.held.entry(held.segment).or_default() += held.bytes;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pairs == 0
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Writes the block and resets the builder. Returns the block's first key and its entry for the index.
    pub(crate) fn finish(
        &mut self,
        store: &impl BlockStore,
        id: BlockId,
    ) -> Result<(Vec<u8>, BlockRef), BlocksError> {
        self.bytes[4..HEAD_BYTES].copy_from_slice(&self.pairs.to_le_bytes());
        let encoded = std::mem::take(&mut self.bytes);
        let (name, last) = (BlockName { id, parts: 0 }, self.last.as_slice().into());
        let held = std::mem::take(&mut self.held);
        let held = held.into_iter().map(|(segment, bytes)| ValueRefs { segment, bytes }).collect();
        let block =
            store.write(id, encoded, BlockRef { name, pairs: self.pairs, bytes: 0, crc: 0, last, held })?;
        self.last.clear();
        self.pairs = 0;
        Ok((std::mem::take(&mut self.first), block))
    }
}

/// Iterates over the pairs of a block in key order. It stops early if the bytes are invalid, which the caller
/// detects by counting the pairs.
pub(crate) struct Pairs<'a> {
    reader: ByteReader<'a>,
    left: u32,
}

impl<'a> Pairs<'a> {
    /// Starts reading `encoded`. Returns `None` if the block has an unknown format.
    pub(crate) fn new(encoded: &'a [u8]) -> Option<Pairs<'a>> {
        let mut reader = ByteReader::new(encoded);
        (reader.u32()? == FORMAT).then_some(())?;
        let left = reader.u32()?;
        Some(Pairs { reader, left })
    }
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        Some((self.reader.run()?, self.reader.run()?))
    }
}

/// Copies a value, so that the caller does not keep the whole block in memory.
pub(crate) fn copied(value: &[u8]) -> Bytes {
    Bytes::copy_from_slice(value)
}
