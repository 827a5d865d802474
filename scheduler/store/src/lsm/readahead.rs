//! Implements readahead, which fetches blocks before a scan needs them.

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, Scope};

use bytes::Bytes;
use windlass_core::store::ReadError;

use super::block::BlockStore;
use super::block_index::{BlockId, BlockRef};
use super::merged_view::{BlockSnapshot, unreadable};

/// Number of blocks to fetch at once, except at the start of a scan. Fetching several is cheap, because
/// sled loads sixteen blocks per read anyway and PostgreSQL needs only one round trip.
const RUN_BLOCKS: usize = 8;
/// Number of blocks in the first fetches. Many scans need only a few pairs, such as the next jobs of one
/// group, and these may lie on both sides of a block's end.
const FIRST_RUN_BLOCKS: [usize; 3] = [1, 2, 6];
/// Maximum number of bytes per fetch, unless a single block is larger.
const RUN_BYTES: usize = 1024 * 1024;
/// Number of fetches after which a scan starts a separate readahead thread. In practice only the long scans
/// at startup reach this number. The scans that load a queue's next jobs are shorter.
const LONG_RUNS: usize = 65;
/// Number of completed fetches that the readahead thread buffers.
const RUNS_READY: usize = 2;

/// The ids and contents of consecutive blocks.
type BlockRun = Vec<(BlockId, Bytes)>;

/// Fetches the blocks for one scan.
pub(super) struct Readahead<'scope, 'env, S> {
    scope: &'scope Scope<'scope, 'env>,
    snapshot: &'env BlockSnapshot<S>,
    /// The scan ends before this key.
    until: &'env [u8],
    fetched: VecDeque<(BlockId, Bytes)>,
    runs: usize,
    thread: Option<Receiver<Result<BlockRun, ReadError>>>,
}

impl<'scope, 'env, S: BlockStore> Readahead<'scope, 'env, S> {
    pub(super) fn new(
        scope: &'scope Scope<'scope, 'env>,
        snapshot: &'env BlockSnapshot<S>,
        until: &'env [u8],
    ) -> Readahead<'scope, 'env, S> {
        Readahead { scope, snapshot, until, fetched: VecDeque::new(), runs: 0, thread: None }
    }

    /// Returns the next block, which starts with `first`.
    pub(super) fn read(&mut self, first: &'env [u8], block: &BlockRef) -> Result<Bytes, ReadError> {
        if self.fetched.is_empty() {
            self.fetched = self.next_run(first)?.into();
        }
        let (id, encoded) = self.fetched.pop_front().expect("a fetch returns at least one block");
        debug_assert_eq!(id, block.name.id, "the block index of a scan does not change");
        Ok(encoded)
    }

    fn next_run(&mut self, first: &'env [u8]) -> Result<BlockRun, ReadError> {
        self.runs += 1;
        if self.runs > LONG_RUNS && self.thread.is_none() {
            self.start_thread(first);
        }
        if let Some(thread) = &self.thread {
            return thread.recv().expect("the thread ends after the last block, an error, or a panic");
        }
        let most = FIRST_RUN_BLOCKS.get(self.runs - 1).copied().unwrap_or(RUN_BLOCKS);
        let mut blocks = self.snapshot.index.run(first, self.until).take(most).peekable();
        fetch(self.snapshot, &next_run(&mut blocks))
    }

    /// Starts the readahead thread at the block that begins with `first`. If the thread cannot be started,
    /// the scan reads its blocks itself.
    fn start_thread(&mut self, first: &'env [u8]) {
        let (sender, receiver) = sync_channel(RUNS_READY);
        let (snapshot, until) = (self.snapshot, self.until);
        let thread = Builder::new().name("store-read-ahead".to_owned());
        let started = thread.spawn_scoped(self.scope, move || fetch_all(snapshot, first, until, &sender));
        self.thread = started.is_ok().then_some(receiver);
    }
}

/// Fetches blocks until the last block is reached, an error occurs or the scan is dropped.
fn fetch_all<S: BlockStore>(
    snapshot: &BlockSnapshot<S>,
    first: &[u8],
    until: &[u8],
    sender: &SyncSender<Result<BlockRun, ReadError>>,
) {
    let mut blocks = snapshot.index.run(first, until).peekable();
    loop {
        let run = next_run(&mut blocks);
        if run.is_empty() {
            return;
        }
        let fetched = fetch(snapshot, &run);
        let failed = fetched.is_err();
        if sender.send(fetched).is_err() || failed {
            return;
        }
    }
}

/// Takes the blocks for the next fetch. The result is empty only if no blocks are left.
pub(crate) fn next_run<'b>(blocks: &mut Peekable<impl Iterator<Item = &'b BlockRef>>) -> Vec<&'b BlockRef> {
    let mut run = Vec::with_capacity(RUN_BLOCKS);
    let mut bytes = 0;
    while run.len() < RUN_BLOCKS
        && let Some(block) =
            blocks.next_if(|block| run.is_empty() || bytes + block.bytes as usize <= RUN_BYTES)
    {
        bytes += block.bytes as usize;
        run.push(block);
    }
    run
}

fn fetch<S: BlockStore>(snapshot: &BlockSnapshot<S>, run: &[&BlockRef]) -> Result<BlockRun, ReadError> {
    snapshot.blocks.read_run(run).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::PathBuf;
    use std::sync::Mutex;

    use super::super::{BlockBuilder, BlockIndex, BlockName, BlocksError, LsmTree, MergedView};
    use super::*;

    const BLOCKS: u64 = 800;

    /// An in-memory block store that counts the fetches per thread.
    #[derive(Debug, Default)]
    struct Memory {
        blocks: Mutex<BTreeMap<BlockId, Bytes>>,
        runs: Mutex<BTreeMap<Option<String>, usize>>,
        cipher: crate::cipher::Cipher,
    }

    impl BlockStore for Memory {
        fn cipher(&self) -> &crate::cipher::Cipher {
            &self.cipher
        }

        fn block_bytes(&self) -> usize {
            16
        }

        fn place(&self) -> PathBuf {
            "memory".into()
        }

        fn put(&self, id: BlockId, encoded: Vec<u8>) -> Result<BlockName, BlocksError> {
            self.blocks.lock().unwrap().insert(id, encoded.into());
            Ok(BlockName { id, parts: 1 })
        }

        fn fetch(&self, block: &BlockRef) -> Result<Option<Bytes>, BlocksError> {
            Ok(self.blocks.lock().unwrap().get(&block.name.id).cloned())
        }

        fn fetch_run(&self, run: &[&BlockRef]) -> Result<Vec<Option<Bytes>>, BlocksError> {
            let thread = std::thread::current().name().map(str::to_owned);
            *self.runs.lock().unwrap().entry(thread).or_default() += 1;
            run.iter().map(|block| self.fetch(block)).collect()
        }

        fn sync(&self) -> Result<(), BlocksError> {
            Ok(())
        }
    }

    /// Returns a store in which each block holds one key-value pair, with the block id as its key.
    fn filled() -> LsmTree<Memory> {
        let (store, mut index) = (Memory::default(), BlockIndex::default());
        let mut builder = BlockBuilder::default();
        for id in 0..BLOCKS {
            builder.push(&id.to_be_bytes(), b"value");
            let (first, block) = builder.finish(&store, id).unwrap();
            index.insert(first.into(), block);
        }
        LsmTree::new(MergedView::new(index, store), 0)
    }

    /// Scans from `from` until `wanted` pairs have been read. Returns their keys as numbers and the result of
    /// the scan.
    fn numbers(tree: &LsmTree<Memory>, from: u64, wanted: u64) -> (Vec<u64>, Result<(), ReadError>) {
        let mut seen = Vec::new();
        let outcome = tree.scan(&from.to_be_bytes(), &[255; 9], &mut |key, value| {
            assert_eq!(value, &b"value"[..]);
            seen.push(u64::from_be_bytes(key.try_into().unwrap()));
            (seen.len() as u64) < wanted
        });
        (seen, outcome)
    }

    #[test]
    fn long_scan_uses_a_readahead_thread_and_returns_all_pairs_in_order() {
        let tree = filled();
        for wanted in [1, 2, 504, 505, 506, 600, BLOCKS - 1, BLOCKS] {
            assert_eq!(numbers(&tree, 0, wanted), ((0..wanted).collect(), Ok(())), "{wanted} pairs");
        }
        assert_eq!(numbers(&tree, 700, BLOCKS), ((700..BLOCKS).collect(), Ok(())));
        let snapshot = tree.snapshot();
        let runs = snapshot.blocks.runs.lock().unwrap();
        assert!(runs.get(&Some("store-read-ahead".to_owned())) > Some(&25), "{runs:?}");
    }

    #[test]
    fn readahead_fetches_fewer_blocks_at_once_if_they_are_large() {
        let snapshot = filled().snapshot();
        let mut blocks = snapshot.index.iter().map(|(_, block)| block.clone()).take(8).collect::<Vec<_>>();
        for (block, kib) in blocks.iter_mut().zip([1, 900, 200, 4_000, 600, 424, 1, 1]) {
            block.bytes = kib * 1024;
        }
        let mut left = blocks.iter().peekable();
        let runs = std::iter::from_fn(|| Some(next_run(&mut left).len()).filter(|blocks| *blocks > 0));
        assert_eq!(runs.collect::<Vec<_>>(), [2, 1, 1, 2, 2]);
    }

    #[test]
    fn scan_fails_when_it_reaches_a_missing_block() {
        for lost in [0, 5, 504, 505, 600, BLOCKS - 1] {
            let tree = filled();
            tree.snapshot().blocks.blocks.lock().unwrap().remove(&lost);
            let (seen, outcome) = numbers(&tree, 0, BLOCKS);
            assert!(matches!(outcome, Err(ReadError::Damaged(_))), "{lost}: {outcome:?}");
            assert!(seen.iter().copied().eq(0..seen.len() as u64), "{lost}: in order");
            assert!((lost.saturating_sub(RUN_BLOCKS as u64)..=lost).contains(&(seen.len() as u64)), "{lost}");
        }
    }
}
