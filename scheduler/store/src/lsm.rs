//! Implements the LSM tree that both durable engines use. Recent changes are kept in a memtable and older
//! data in immutable sorted blocks, with a journal (write-ahead log) for recovery. Each engine provides the
//! journal and the storage for the blocks.
//!
//! ```text
//!            commit                         get, scan
//!              │                               │
//!   ┌──────────▼─────────┐  applied  ┌─────────▼─────────┐
//!   │ journal            │──────────▶│ memtable          │
//!   │ sled: segments     │           ├───────────────────┤  checkpoint
//!   │ PostgreSQL: rows   │           │ immutable memtable│──────────────┐
//!   └────────────────────┘           ├───────────────────┤   ┌──────────▼──────────┐
//!                                    │ block index       │──▶│ blocks              │
//!                                    └───────────────────┘   └─────────────────────┘
//! ```
//!
//! - [`memtable`] holds the keys changed since the last checkpoint.
//! - [`compaction`] merges a memtable into the blocks.
//! - [`block`] defines the block format, and [`block_index`] maps keys to blocks.
//! - [`guarded_regions`] prevents an older version of Windlass from opening a store with data that it does
//!   not understand.
//! - [`merged_view`] and [`readahead`] implement reads and scans over the memtables and blocks.
//! - [`snapshot`] keeps an unchanging view of all data, for backups.
//! - [`tree`] holds the state shared by the threads of a store.
//! - [`codec`] encodes length-prefixed bytes for the journal, the blocks and the index.

mod block;
mod block_index;
mod codec;
mod compaction;
mod guarded_regions;
mod memtable;
mod merged_view;
mod readahead;
mod snapshot;
mod tree;

pub(super) use self::block::{BlockBuilder, BlockStore, BlocksError, Pairs, decrypted, encrypted_parts};
pub(super) use self::block_index::{
    BlockId, BlockIndex, BlockName, BlockRef, FORMAT as DIRECTORY_FORMAT, SegmentNo, ValueRefs,
};
pub(super) use self::codec::{
    ByteReader, batch_bytes, decode_batches, encode_batch, encode_count, encode_write, file_crc, put_run,
};
pub(super) use self::compaction::Compaction;
pub(super) use self::guarded_regions::{GuardedRegions, newest_format};
pub(super) use self::memtable::Memtable;
pub(super) use self::merged_view::{
    BlockSnapshot, INCOMPLETE_COPY, INCOMPLETE_COPY_REFUSAL, MergedView, unreadable,
};
pub(super) use self::readahead::next_run;
pub(super) use self::tree::LsmTree;
