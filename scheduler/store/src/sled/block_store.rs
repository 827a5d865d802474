//! Stores blocks as values in sled. An oversized block is split into several values, so that sled keeps each
//! of them in its log. The key is the block id (8 bytes) followed by the part number (4 bytes), both
//! big-endian.
//!
//! # Workarounds for sled 0.34.7
//! - sled's `flush` does not call `fdatasync`, so the store does that itself. sled reuses a segment of its
//!   log once two later segments are full. The store therefore also syncs at least once per segment.
//!   Otherwise a power cut could lose a page whose only durable copy was overwritten.
//! - sled writes a page larger than a quarter of a segment to a separate file that it never syncs. The
//!   segment size is derived from the block size, so that no page (sixteen entries, briefly twenty) gets that
//!   large.
//! - Damaged files make sled panic or start empty. The store catches the panics and checks every result
//!   against the block index.
//! - sled cannot open if the process died while it was writing a snapshot. The store deletes unfinished
//!   snapshots first.
//! - After one failed write, all further operations in sled fail. The store then reopens it.
//! - sled evicts pages only after 64 accesses to one of its 256 cache shards. The store therefore accesses
//!   each page several times to trigger eviction sooner (see [`ACCESSES`]).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use ::sled::{Db, IVec};
use bytes::Bytes;

use super::catch_panic;
use super::files;
use super::value_log::ValuePointer;
use crate::Damage;
use crate::cipher::Cipher;
use crate::lsm::{BlockId, BlockName, BlockRef, BlockStore, BlocksError, ValueRefs};
use crate::support::mutex::lock;

/// Names of sled's log and settings file.
pub(super) const LOG: &str = "db";
pub(super) const SETTINGS: &str = "conf";
/// sled's segment size, in blocks. The module documentation explains why it depends on the block size.
pub(super) const SLED_SEGMENT_BLOCKS: usize = 256;
/// The largest segment size that sled accepts.
const SLED_SEGMENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Approximate number of blocks that are written to sled at once. See [`UnwrittenBlocks`].
const PUT_BLOCKS: usize = 256;
/// Upper bound on the bytes that sled writes per byte of a new block. It writes the block once, and again
/// when a full page is split.
const SLED_WRITE_FACTOR: usize = 2;
/// Upper bound on the data that sled writes for each new key, measured in blocks. Every eighth key splits a
/// page, and for each replaced page sled relocates another page to free an old log segment.
const SLED_PLACE_BLOCKS: usize = 2;
/// Upper bound on the data that sled writes for each removed block, measured in blocks. On the second removal
/// from a page, sled rewrites that page and relocates another page to free an old log segment. It also merges
/// pages that have shrunk.
const SLED_REMOVE_BLOCKS: usize = 4;
/// Upper bound on the space amplification of sled's log, in bytes per byte of a new block. It covers the
/// block itself and the rewrites of its page when other blocks are removed from that page. The space of
/// replaced pages is reused.
pub(super) const SLED_SPACE_FACTOR: u64 = 3;
/// Number of times each read or write accesses a page, so that sled evicts pages from its cache sooner. sled
/// evicts only after 64 accesses to a cache shard, so each shard could otherwise hold 64 pages of half a
/// mebibyte.
const ACCESSES: usize = 8;
/// A range scan makes the extra page accesses that trigger eviction (see [`ACCESSES`]) once for every
/// `RUN_TOUCH` block parts that it reads.
const RUN_TOUCH: usize = 2;

/// The block storage in one sled database.
#[derive(Debug)]
pub(super) struct SledBlockStore {
    pub(super) number: u64,
    pub(super) dir: PathBuf,
    block_bytes: usize,
    cache_bytes: u64,
    cipher: Cipher,
    /// The open database. `None` while sled is being reopened, or if reopening failed.
    db: RwLock<Option<OpenedSled>>,
    /// Approximate number of bytes that sled has written since the last `fdatasync`.
    unsynced: AtomicUsize,
    waiting: Mutex<UnwrittenBlocks>,
}

/// Blocks that are buffered and have not been written to sled yet.
///
/// sled splits a page when it gets its seventeenth entry, and rewrites both halves. Blocks appended one by
/// one would therefore be written three times, and a fourth time when sled compacts its segments. To avoid
/// this, the keys of many blocks are inserted first with empty values. The pages are then split while they
/// are small, and each block is written once.
#[derive(Debug, Default)]
struct UnwrittenBlocks {
    blocks: Vec<(BlockId, Vec<u8>)>,
    bytes: usize,
}

#[derive(Debug)]
struct OpenedSled {
    db: Db,
    /// A second file handle for sled's log, used to call `fdatasync`.
    log: File,
}

/// How long to wait for sled's background threads to close a database that this process had open before.
const CLOSING_MAX: Duration = Duration::from_secs(5);

/// Opens sled, retrying while its background threads still hold the file lock from an earlier use. The holder
/// cannot be another process, because the data directory has its own lock.
fn open_when_closed(config: &::sled::Config) -> ::sled::Result<::sled::Db> {
    let deadline = Instant::now() + CLOSING_MAX;
    loop {
        match config.open() {
            Err(error)
                if error.to_string().contains("could not acquire lock") && Instant::now() < deadline =>
            {
                std::thread::sleep(Duration::from_millis(10));
            }
            opened => return opened,
        }
    }
}

impl SledBlockStore {
    /// Opens or creates the sled database with the given `number` in `dir`. If `has_blocks` is set, an empty
    /// database is reported as damage.
    pub(super) fn open(
        dir: &Path,
        number: u64,
        block_bytes: usize,
        cache_bytes: u64,
        has_blocks: bool,
        cipher: &Cipher,
    ) -> Result<SledBlockStore, BlocksError> {
        let blocks = SledBlockStore {
            number,
            dir: dir.join(dir_name(number)),
            block_bytes,
            cache_bytes,
            cipher: cipher.clone(),
            db: RwLock::new(None),
            unsynced: AtomicUsize::new(0),
            waiting: Mutex::default(),
        };
        let opened = blocks.open_sled(has_blocks)?;
        *blocks.db.write().unwrap_or_else(PoisonError::into_inner) = Some(opened);
        Ok(blocks)
    }

    /// Returns the path of sled's log, for use in error messages about corruption.
    pub(super) fn log_path(&self) -> PathBuf {
        self.dir.join(LOG)
    }

    fn open_sled(&self, has_blocks: bool) -> Result<OpenedSled, BlocksError> {
        let path = self.log_path();
        let io = |error| files::io_error(&path, &error);
        if has_blocks {
            // Check this here, because sled would silently start with an empty tree.
            let length = path.metadata().map_or(0, |metadata| metadata.len());
            if length == 0 {
                return Err(Damage::new(&path, 0, "sled's log is missing or empty").into());
            }
            // On opening, sled writes a snapshot of the log's contents, so the log must be durable first.
            File::open(&path).and_then(|log| log.sync_all()).map_err(io)?;
        }
        self.refuse_blobs()?;
        self.refuse_folders()?;
        self.remove_unfinished_snapshots().map_err(io)?;
        let segment_bytes = (self.block_bytes * SLED_SEGMENT_BLOCKS).next_power_of_two();
        let config = ::sled::Config::new()
            .path(&self.dir)
            .cache_capacity(self.cache_bytes)
            .segment_size(segment_bytes.min(SLED_SEGMENT_BYTES_MAX))
            .flush_every_ms(None);
        if !self.dir.exists() {
            files::create_dir(&self.dir).map_err(io)?;
        }
        let db = self.guard(|| open_when_closed(&config))?;
        files::restrict_permissions(&self.dir);
        if has_blocks && !db.was_recovered() {
            return Err(Damage::new(
                &path,
                0,
                "sled's log should contain blocks, but sled recovered no data from it",
            )
            .into());
        }
        self.guard(|| db.flush())?;
        let log = File::open(&path).map_err(io)?;
        log.sync_all().map_err(io)?;
        // Make the files that sled has just created, and their directory entries, durable.
        for file in [SETTINGS, "blobs", "."] {
            File::open(self.dir.join(file)).and_then(|file| file.sync_all()).map_err(io)?;
        }
        files::sync_dir(self.dir.parent().expect("sled's directory is inside the data directory"))
            .map_err(io)?;
        Ok(OpenedSled { db, log })
    }

    /// Deletes unfinished snapshots. sled would try to load one as the newest snapshot and then report
    /// corruption.
    fn remove_unfinished_snapshots(&self) -> std::io::Result<()> {
        for entry in std::fs::read_dir(&self.dir).into_iter().flatten() {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with("snap.") && name.ends_with(".generating") {
                std::fs::remove_file(&path)?;
            }
        }
        Ok(())
    }

    /// Returns whether sled is open. It is closed after a failed [`reopen`](SledBlockStore::reopen).
    pub(super) fn is_open(&self) -> bool {
        self.db.read().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Reopens sled, which otherwise keeps returning its first error for ever.
    pub(super) fn reopen(&self) -> Result<(), BlocksError> {
        let mut slot = self.db.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(old) = slot.take() {
            // Dropping a failed sled instance may panic. That is harmless, because all data is either durable
            // in sled or still in the journal.
            let _ = catch_panic::run(|| drop(old));
        }
        *slot = Some(self.open_sled(true)?);
        self.unsynced.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Removes blocks. It is not an error if a block does not exist.
    pub(super) fn remove(&self, names: &[BlockName]) -> Result<(), BlocksError> {
        self.with(|opened| {
            for name in names {
                for part in 0..name.parts {
                    opened.db.remove(part_key(name.id, part))?;
                    self.wrote(opened, SLED_REMOVE_BLOCKS * self.block_bytes)?;
                }
            }
            Ok(())
        })
    }

    /// Removes all blocks with an id of `id` or higher, which were left by an unfinished checkpoint. Returns
    /// the number of sled values removed.
    pub(super) fn remove_from(&self, id: BlockId) -> Result<usize, BlocksError> {
        self.with(|opened| {
            let mut removed = 0;
            while let Some((key, _)) = opened.db.range(part_key(id, 0)..).next().transpose()? {
                opened.db.remove(key)?;
                removed += 1;
                self.wrote(opened, SLED_REMOVE_BLOCKS * self.block_bytes)?;
            }
            Ok(removed)
        })
    }

    /// Returns the block with the highest id below `end`.
    pub(super) fn last_before(&self, end: BlockId) -> Result<Option<(BlockName, Vec<u8>)>, BlocksError> {
        self.with(|opened| {
            let last = opened.db.get_lt(part_key(end, 0))?;
            let Some(id) = last.and_then(|(key, _)| key.first_chunk().copied()) else { return Ok(None) };
            let parts = opened.db.scan_prefix(id).values().collect::<Result<Vec<_>, _>>()?;
            let name = BlockName { id: BlockId::from_be_bytes(id), parts: parts.len() as u32 };
            Ok(Some((name, parts.concat())))
        })
    }

    /// Discards the buffered blocks after a failed checkpoint.
    pub(super) fn discard_buffered(&self) {
        *lock(&self.waiting) = UnwrittenBlocks::default();
    }

    fn write_waiting(&self) -> Result<(), BlocksError> {
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        self.with(|opened| {
            let parts = || waiting.blocks.iter().flat_map(|(id, encoded)| self.parts(*id, encoded));
            for (key, _) in parts() {
                opened.db.insert(key, &[])?;
                self.wrote(opened, SLED_PLACE_BLOCKS * self.block_bytes)?;
            }
            for (key, part) in parts() {
                opened.db.insert(key, part)?;
                touch(&opened.db, &key)?;
                self.wrote(opened, part.len() * SLED_WRITE_FACTOR)?;
            }
            Ok(())
        })
    }

    /// Splits a block into parts and returns each with its sled key.
    fn parts<'a>(&self, id: BlockId, encoded: &'a [u8]) -> impl Iterator<Item = ([u8; 12], &'a [u8])> {
        (0..).map(move |part| part_key(id, part)).zip(encoded.chunks(BlockName::part_bytes(self.block_bytes)))
    }

    fn wrote(&self, opened: &OpenedSled, bytes: usize) -> ::sled::Result<()> {
        let total = self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total < self.block_bytes * SLED_SEGMENT_BLOCKS / 2 {
            return Ok(());
        }
        self.sync_opened(opened)
    }

    fn sync_opened(&self, opened: &OpenedSled) -> ::sled::Result<()> {
        opened.db.flush()?;
        opened.log.sync_data()?;
        self.unsynced.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if sled's `blobs` directory contains a file. Such a file holds a page that did not fit into the
    /// log, and sled never syncs it.
    fn refuse_blobs(&self) -> Result<(), BlocksError> {
        let mut blobs = std::fs::read_dir(self.dir.join("blobs")).into_iter().flatten().flatten();
        let Some(blob) = blobs.next() else { return Ok(()) };
        Err(Damage::new(&blob.path(), 0, "sled has unexpectedly stored a page outside its log").into())
    }

    /// Fails if a directory has replaced one of sled's files. sled's own error for this does not name the
    /// path.
    fn refuse_folders(&self) -> Result<(), BlocksError> {
        for name in [LOG, SETTINGS] {
            let path = self.dir.join(name);
            if path.is_dir() {
                return Err(Damage::new(&path, 0, "this path is a directory, but sled expects a file").into());
            }
        }
        Ok(())
    }

    fn with<T>(&self, work: impl FnOnce(&OpenedSled) -> ::sled::Result<T>) -> Result<T, BlocksError> {
        let slot = self.db.read().unwrap_or_else(PoisonError::into_inner);
        let opened = slot.as_ref().ok_or_else(|| BlocksError::Failed("sled is not open".to_owned()))?;
        self.guard(|| work(opened))
    }

    /// Calls into sled and converts its errors and panics into [`BlocksError`].
    fn guard<T>(&self, work: impl FnOnce() -> ::sled::Result<T>) -> Result<T, BlocksError> {
        let path = self.log_path();
        match catch_panic::run(work) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(::sled::Error::Corruption { at, .. })) => {
                let what = at.map_or_else(
                    || "sled reports corruption".to_owned(),
                    |at| format!("sled reports corruption at {at:?}"),
                );
                Err(Damage::new(&path, 0, what).into())
            }
            // sled reports `Unsupported` only if its settings file differs from what it wrote.
            Ok(Err(::sled::Error::Unsupported(what))) => {
                let what = format!("sled's settings file is invalid: {what}");
                Err(Damage::new(&self.dir.join(SETTINGS), 0, what).into())
            }
            Ok(Err(::sled::Error::Io(error))) => Err(files::io_error(&path, &error)),
            Ok(Err(error)) => Err(BlocksError::Failed(format!("{}: {error}", path.display()))),
            Err(text) => Err(Damage::new(&path, 0, format!("sled has panicked: {text}")).into()),
        }
    }
}

impl BlockStore for SledBlockStore {
    fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    fn place(&self) -> PathBuf {
        self.log_path()
    }

    fn cipher(&self) -> &Cipher {
        &self.cipher
    }

    fn put(&self, id: BlockId, encoded: Vec<u8>) -> Result<BlockName, BlocksError> {
        let name = BlockName::cut(id, encoded.len(), self.block_bytes);
        let mut waiting = lock(&self.waiting);
        waiting.bytes += encoded.len();
        waiting.blocks.push((id, encoded));
        let due = waiting.bytes >= PUT_BLOCKS * self.block_bytes;
        drop(waiting);
        if due {
            self.write_waiting()?;
        }
        Ok(name)
    }

    fn fetch(&self, block: &BlockRef) -> Result<Option<Bytes>, BlocksError> {
        self.with(|opened| {
            let mut parts = Vec::new();
            for part in 0..block.name.parts {
                let key = part_key(block.name.id, part);
                parts.extend(opened.db.get(key)?);
                touch(&opened.db, &key)?;
            }
            Ok(joined(block, parts))
        })
    }

    /// Uses one range scan if the block ids are consecutive, as they are within one checkpoint. Such blocks
    /// share pages, and the scan reads each page only once.
    fn fetch_run(&self, run: &[&BlockRef]) -> Result<Vec<Option<Bytes>>, BlocksError> {
        let in_line = run.windows(2).all(|two| two[0].name.id + 1 == two[1].name.id);
        let (Some(first), Some(last), true) = (run.first(), run.last(), in_line) else {
            return run.iter().map(|block| self.fetch(block)).collect();
        };
        let range = part_key(first.name.id, 0)..part_key(last.name.id, last.name.parts);
        self.with(|opened| {
            let mut parts = vec![Vec::new(); run.len()];
            for (number, pair) in opened.db.range(range).enumerate() {
                let (key, part) = pair?;
                if number.is_multiple_of(RUN_TOUCH) {
                    touch(&opened.db, &key)?;
                }
                let of = run.iter().position(|block| key.starts_with(&block.name.id.to_be_bytes()));
                if let Some(of) = of {
                    parts[of].push(part);
                }
            }
            Ok(run.iter().zip(parts).map(|(block, parts)| joined(block, parts)).collect())
        })
    }

    fn held(&self, value: &[u8]) -> Option<ValueRefs> {
        ValuePointer::decode(value).map(ValuePointer::held)
    }

    fn sync(&self) -> Result<(), BlocksError> {
        self.write_waiting()?;
        self.with(|opened| self.sync_opened(opened))?;
        self.refuse_blobs()
    }
}

impl Drop for SledBlockStore {
    fn drop(&mut self) {
        let opened = self.db.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        // sled flushes when it is dropped and panics if that fails. No data depends on this flush.
        let _ = catch_panic::run(|| drop(opened));
    }
}

/// Estimates the disk space that a checkpoint needs to write `bytes` of keys and values.
pub(super) fn disk_bytes_for(bytes: u64, block_bytes: usize) -> u64 {
    bytes * SLED_SPACE_FACTOR + 2 * (block_bytes * SLED_SEGMENT_BLOCKS) as u64
}

/// Returns the directory name of the sled database with the given number.
pub(super) fn dir_name(number: u64) -> String {
    format!("rest-{number:06}")
}

fn part_key(id: BlockId, part: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&id.to_be_bytes());
    key[8..].copy_from_slice(&part.to_be_bytes());
    key
}

/// Concatenates the parts of a block. Returns `None` if a part is missing.
fn joined(block: &BlockRef, mut parts: Vec<IVec>) -> Option<Bytes> {
    if parts.len() != block.name.parts as usize {
        return None;
    }
    if parts.len() == 1 {
        return parts.pop().map(Bytes::from_owner);
    }
    let mut joined = Vec::with_capacity(block.bytes as usize);
    parts.iter().for_each(|part| joined.extend_from_slice(part));
    Some(joined.into())
}

fn touch(db: &Db, key: &[u8]) -> ::sled::Result<()> {
    for _ in 1..ACCESSES {
        db.contains_key(key)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lsm::{BlockBuilder, Pairs};

    #[test]
    fn fetching_a_range_of_blocks_returns_the_same_as_fetching_them_one_by_one() {
        let dir = tempfile::tempdir().unwrap();
        let blocks =
            SledBlockStore::open(dir.path(), 1, 64, 1024 * 1024, false, &Default::default()).unwrap();
        let mut builder = BlockBuilder::default();
        let mut put = |id, bytes| {
            builder.push(b"key", &vec![b'x'; bytes]);
            builder.finish(&blocks, id).unwrap().1
        };
        // The test covers consecutive block ids, an id after a gap, an id lower than all earlier ones, and a
        // block that is split into two sled values.
        let written = [(3, 1), (4, 2), (5, 3), (9, 4), (2, 5), (6, 70)].map(|(id, bytes)| put(id, bytes));
        let [a, b, c, behind, before, cut] = &written;
        blocks.sync().unwrap();
        blocks.remove(&[b.name]).unwrap();
        for run in [vec![a, b, c], vec![a, behind], vec![a, before], vec![c, cut], vec![cut], vec![]] {
            let one_by_one = run.iter().map(|block| blocks.fetch(block).unwrap()).collect::<Vec<_>>();
            assert_eq!(blocks.fetch_run(&run).unwrap(), one_by_one);
            let is_there = run.iter().map(|block| block.name.id != b.name.id).collect::<Vec<_>>();
            assert_eq!(one_by_one.iter().map(Option::is_some).collect::<Vec<_>>(), is_there);
        }
    }

    #[test]
    fn opening_sled_waits_until_the_previous_instance_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let open = || SledBlockStore::open(dir.path(), 1, 4_096, 1024 * 1024, false, &Default::default());
        let earlier = open().unwrap();
        let closing = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(200));
            drop(earlier);
        });
        open().unwrap();
        closing.join().unwrap();
    }

    /// If sled split its pages after they were filled with blocks, it would write four times as much data and
    /// use twice as much disk space.
    #[test]
    fn sled_writes_each_block_only_once() {
        const BLOCK_BYTES: usize = 4 * 1024;
        const BLOCKS: u64 = 8 * 1024;
        let dir = tempfile::tempdir().unwrap();
        let blocks =
            SledBlockStore::open(dir.path(), 1, BLOCK_BYTES, 1024 * 1024, false, &Default::default())
                .unwrap();
        for id in 1..=BLOCKS {
            blocks.put(id, vec![b'x'; BLOCK_BYTES]).unwrap();
        }
        blocks.sync().unwrap();
        let bytes = BLOCKS * BLOCK_BYTES as u64;
        let log_bytes = blocks.log_path().metadata().unwrap().len();
        assert!(log_bytes < bytes * 5 / 4, "{log_bytes} bytes of log for {bytes} of blocks");
    }

    #[test]
    fn buffered_blocks_of_a_failed_checkpoint_are_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let blocks =
            SledBlockStore::open(dir.path(), 1, 64, 1024 * 1024, false, &Default::default()).unwrap();
        blocks.put(1, b"forgotten".to_vec()).unwrap();
        blocks.discard_buffered();
        blocks.put(2, b"written".to_vec()).unwrap();
        blocks.sync().unwrap();
        assert_eq!(blocks.remove_from(1).unwrap(), 1, "only the second block was written");
    }

    /// Existing files must stay readable, so any change to these bytes needs a new format number.
    #[test]
    fn block_format_matches_the_golden_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let blocks =
            SledBlockStore::open(dir.path(), 1, 16, 1024 * 1024, false, &Default::default()).unwrap();
        let mut builder = BlockBuilder::default();
        builder.push(b"a", b"one");
        builder.push(b"b", &[b'x'; 70]);
        let (first, block) = builder.finish(&blocks, 9).unwrap();
        assert_eq!((&first[..], &block.last[..], block.pairs), (&b"a"[..], &b"b"[..], 2));
        assert_eq!(block.name, BlockName { id: 9, parts: 2 }, "an oversized block is split in two");
        blocks.sync().unwrap();
        let encoded = blocks.read(&block).unwrap();
        let golden = [&b"\x01\0\0\0\x02\0\0\0\x01\0\0\0a\x03\0\0\0one\x01\0\0\0b\x46\0\0\0"[..], &[b'x'; 70]];
        assert_eq!(&encoded[..], golden.concat());
        assert_eq!(Pairs::new(&encoded).unwrap().count(), 2);
        assert_eq!(part_key(9, 1), [0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 1]);
        blocks.remove(&[block.name]).unwrap();
        assert!(matches!(blocks.read(&block), Err(BlocksError::Damaged(_))));
    }
}
