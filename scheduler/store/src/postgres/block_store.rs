//! Stores blocks as table rows. Blocks are written in bulk and cached for reads.

use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use windlass_core::cluster::ShardNo;

use super::database::{Database, DbConnection, DbError, Param};
use super::leader_row::{column, shard_column};
use crate::cipher::Cipher;
use crate::lsm::{BlockId, BlockName, BlockRef, BlockStore, BlocksError};
use crate::support::mutex::lock;

/// Approximate size of a statement that writes blocks.
const PUT_BYTES: usize = 4 * 1024 * 1024;
/// Number of blocks deleted per statement.
const REMOVE_BLOCKS: usize = 1_024;

/// The block storage of the PostgreSQL engine.
#[derive(Debug)]
pub(super) struct PgBlockStore {
    shard: ShardNo,
    database: Database,
    block_bytes: usize,
    cipher: Cipher,
    /// A separate connection for reads, so that readers do not wait for a checkpoint.
    pub(super) reader: Arc<tokio::sync::Mutex<DbConnection>>,
    /// The connection for writing blocks. A checkpoint also uses it for its other statements.
    pub(super) writer: Arc<tokio::sync::Mutex<DbConnection>>,
    /// Buffered blocks, which are written with the next `INSERT`.
    waiting: Mutex<UnwrittenBlocks>,
    cache: Mutex<BlockCache>,
}

#[derive(Debug, Default)]
struct UnwrittenBlocks {
    ids: Vec<i64>,
    data: Vec<Vec<u8>>,
    bytes: usize,
}

/// A cache of recently read blocks that evicts the oldest entry first. Blocks are immutable, so entries never
/// become stale.
#[derive(Debug)]
struct BlockCache {
    blocks: HashMap<BlockId, Bytes>,
    order: VecDeque<BlockId>,
    bytes: usize,
    bytes_max: usize,
}

impl BlockCache {
    fn put(&mut self, id: BlockId, block: Bytes) {
        self.bytes += block.len();
        if let Some(old) = self.blocks.insert(id, block) {
            self.bytes -= old.len();
        } else {
            self.order.push_back(id);
        }
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.evict(oldest);
        }
    }

    fn remove(&mut self, ids: &[BlockId]) {
        ids.iter().for_each(|id| self.evict(*id));
        // Drop the removed ids from `order` too. Otherwise they would stay there until the cache fills up,
        // which may never happen.
        self.order.retain(|id| self.blocks.contains_key(id));
    }

    fn evict(&mut self, id: BlockId) {
        if let Some(block) = self.blocks.remove(&id) {
            self.bytes -= block.len();
        }
    }
}

impl From<DbError> for BlocksError {
    fn from(error: DbError) -> BlocksError {
        match error {
            DbError::Full(text) => BlocksError::Full(text),
            other => BlocksError::Failed(other.to_string()),
        }
    }
}

impl PgBlockStore {
    pub(super) fn new(
        database: Database,
        shard: ShardNo,
        block_bytes: usize,
        cache_bytes: usize,
        cipher: Cipher,
    ) -> PgBlockStore {
        let session = || Arc::new(tokio::sync::Mutex::new(DbConnection::new(database.clone())));
        PgBlockStore {
            shard,
            block_bytes,
            cipher,
            reader: session(),
            writer: session(),
            waiting: Mutex::default(),
            cache: Mutex::new(BlockCache {
                blocks: HashMap::new(),
                order: VecDeque::new(),
                bytes: 0,
                bytes_max: cache_bytes,
            }),
            database,
        }
    }

    /// Deletes blocks. It is not an error if a block does not exist.
    pub(super) fn remove(&self, ids: Vec<BlockId>) -> Result<(), DbError> {
        const SQL: &str = "DELETE FROM windlass.block WHERE shard = $1 AND id = ANY($2)";
        lock(&self.cache).remove(&ids);
        let (writer, shard) = (Arc::clone(&self.writer), shard_column(self.shard));
        self.database.wait(async move {
            let mut writer = writer.lock().await;
            for some in ids.chunks(REMOVE_BLOCKS) {
                let some: Vec<i64> = some.iter().copied().map(column).collect();
                writer.query(SQL, &[(&shard, Type::INT2), (&some, Type::INT8_ARRAY)]).await?;
            }
            Ok(())
        })
    }

    /// Returns the ids of all stored blocks.
    pub(super) fn ids(&self) -> Result<Vec<BlockId>, DbError> {
        const SQL: &str = "SELECT id FROM windlass.block WHERE shard = $1";
        let (reader, shard) = (Arc::clone(&self.reader), shard_column(self.shard));
        self.database.wait(async move {
            let rows = reader.lock().await.query(SQL, &[(&shard, Type::INT2)]).await?;
            Ok(rows.iter().filter_map(|row| u64::try_from(row.get::<_, i64>(0)).ok()).collect())
        })
    }

    fn write_waiting(&self) -> Result<(), DbError> {
        // Ignoring conflicts is safe, because an insert that is retried after a lost response writes the same
        // bytes. Without a leader row the shard has been deleted, and nobody would remove new blocks.
        const SQL: &str = "INSERT INTO windlass.block (shard, id, data) \
            SELECT $1, new.id, new.data FROM unnest($2::int8[], $3::bytea[]) AS new (id, data) \
            WHERE EXISTS (SELECT 1 FROM windlass.shard WHERE id = $1) ON CONFLICT DO NOTHING";
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        if waiting.ids.is_empty() {
            return Ok(());
        }
        let (writer, shard) = (Arc::clone(&self.writer), shard_column(self.shard));
        self.database.wait(async move {
            let params: &[Param<'_>] =
                &[(&shard, Type::INT2), (&waiting.ids, Type::INT8_ARRAY), (&waiting.data, Type::BYTEA_ARRAY)];
            writer.lock().await.query(SQL, params).await.map(drop)
        })
    }

    /// Discards the buffered blocks after a failed checkpoint.
    pub(super) fn discard_buffered(&self) {
        *lock(&self.waiting) = UnwrittenBlocks::default();
    }
}

impl BlockStore for PgBlockStore {
    fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    fn place(&self) -> PathBuf {
        format!("{}: table windlass.block, shard {}", self.database.place(), self.shard).into()
    }

    fn cipher(&self) -> &Cipher {
        &self.cipher
    }

    fn put(&self, id: BlockId, encoded: Vec<u8>) -> Result<BlockName, BlocksError> {
        let mut waiting = lock(&self.waiting);
        waiting.ids.push(column(id));
        waiting.bytes += encoded.len();
        waiting.data.push(encoded);
        let due = waiting.bytes >= PUT_BYTES;
        drop(waiting);
        if due {
            self.write_waiting()?;
        }
        Ok(BlockName { id, parts: 1 })
    }

    fn fetch(&self, block: &BlockRef) -> Result<Option<Bytes>, BlocksError> {
        Ok(self.fetch_run(&[block])?.pop().flatten())
    }

    fn fetch_run(&self, run: &[&BlockRef]) -> Result<Vec<Option<Bytes>>, BlocksError> {
        const SQL: &str = "SELECT id, data FROM windlass.block WHERE shard = $1 AND id = ANY($2)";
        let cache = lock(&self.cache);
        let mut found = run.iter().map(|block| cache.blocks.get(&block.name.id).cloned()).collect::<Vec<_>>();
        drop(cache);
        let missing = run.iter().zip(&found).filter(|(_, found)| found.is_none());
        let missing = missing.map(|(block, _)| column(block.name.id)).collect::<Vec<i64>>();
        if missing.is_empty() {
            return Ok(found);
        }
        let (reader, shard) = (Arc::clone(&self.reader), shard_column(self.shard));
        let rows = self.database.wait(async move {
            let params: &[Param<'_>] = &[(&shard, Type::INT2), (&missing, Type::INT8_ARRAY)];
            let rows = reader.lock().await.query(SQL, params).await?;
            let read = |row: &Row| (row.get::<_, i64>(0), Bytes::copy_from_slice(row.get(1)));
            Ok::<_, DbError>(rows.iter().map(read).collect::<HashMap<_, _>>())
        })?;
        let mut cache = lock(&self.cache);
        for (block, slot) in run.iter().zip(&mut found) {
            if slot.is_none()
                && let Some(data) = rows.get(&column(block.name.id))
            {
                cache.put(block.name.id, data.clone());
                *slot = Some(data.clone());
            }
        }
        Ok(found)
    }

    fn sync(&self) -> Result<(), BlocksError> {
        // Every statement is its own transaction, so blocks are durable once it has returned.
        Ok(self.write_waiting()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_blocks_are_removed_from_the_block_cache() {
        let (blocks, order) = (HashMap::new(), VecDeque::new());
        let mut cache = BlockCache { blocks, order, bytes: 0, bytes_max: 1_000_000 };
        for id in 0..100 {
            cache.put(id, Bytes::from_static(b"block"));
            cache.remove(&[id]);
        }
        assert_eq!((cache.blocks.len(), cache.order.len(), cache.bytes), (0, 0, 0));
    }
}
