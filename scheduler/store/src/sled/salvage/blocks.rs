//! Finds the intact blocks of a damaged store.
//!
//! sled discards intact data after damage in its log. The blocks lie there unchanged, however, and the index
//! has their first keys, ids and checksums, so the log is searched directly. A temporary copy of sled is
//! needed only for blocks that are stored in several parts, and to rebuild a lost index.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tempfile::TempDir;
use windlass_core::repair::Loss;

use super::{numbered_files, read_lossy};
use crate::OpenError;
use crate::cipher::Cipher;
use crate::lsm::{BlockId, BlockIndex, BlockRef, BlockStore, BlocksError, Pairs, file_crc};
use crate::lsm::{decrypted, encrypted_parts};
use crate::sled::block_store::{LOG, SETTINGS, SLED_SEGMENT_BLOCKS, SledBlockStore, dir_name};
use crate::sled::doctor::{CACHE_BYTES, temporary_copy};
use crate::sled::manifest::Manifest;

/// The block size of all stores but those on very small disks.
pub(super) const USUAL_BYTES: usize = 16 * 1024;
/// The part of sled's log that is searched at once.
const WINDOW_BYTES: usize = 1024 * 1024;

/// The blocks of a store, and the places from which they can be read.
pub(super) struct Blocks {
    pub(super) index: BlockIndex,
    logs: Vec<(PathBuf, BTreeMap<BlockId, u64>)>,
    sled: Option<(SledBlockStore, TempDir)>,
    cipher: Cipher,
}

impl Blocks {
    pub(super) fn find(
        dir: &Path,
        manifest: Option<&Manifest>,
        cipher: &Cipher,
        loss: &mut Loss,
    ) -> Result<Blocks, OpenError> {
        let Some(index) = newest_index(dir, manifest, cipher)? else {
            let sled = open_copy(dir, manifest, cipher)?;
            let end = manifest.map_or(BlockId::MAX, |manifest| manifest.next_block);
            let index = sled.as_ref().map(|(sled, _)| rebuild_index(sled, end)).unwrap_or_default();
            if manifest.is_none_or(|it| (it.blocks, it.pairs) != (index.blocks() as u64, index.pairs())) {
                let expected = manifest.map_or("an unknown number".to_owned(), |it| it.pairs.to_string());
                let found = index.pairs();
                loss.doubts.push(format!(
                    "the block index is lost, and the blocks have {found} records of {expected}"
                ));
            }
            return Ok(Blocks { index, logs: Vec::new(), sled, cipher: cipher.clone() });
        };
        let whole = index.iter().filter(|(_, block)| block.name.parts == 1);
        let overlap = whole.map(|(_, block)| u64::from(block.bytes)).max().unwrap_or(0);
        let (mut logs, by_id) = (Vec::new(), by_id(&index));
        for folder in numbered_files(dir, "rest-", "")?.into_values() {
            let (log, mut offsets) = (folder.join(LOG), BTreeMap::new());
            for start in (0..).step_by(WINDOW_BYTES) {
                let window = read_lossy(&log, start, WINDOW_BYTES as u64 + overlap)?;
                if window.is_empty() {
                    break;
                }
                offsets.extend(search(&window, &index, &by_id).map(|(id, at)| (id, start + at as u64)));
            }
            logs.push((log, offsets));
        }
        let has_parts = index.iter().any(|(_, block)| block.name.parts > 1);
        let sled = if has_parts { open_copy(dir, manifest, cipher)? } else { None };
        Ok(Blocks { index, logs, sled, cipher: cipher.clone() })
    }

    /// Returns a verified block, or `None` if it is lost.
    pub(super) fn read(&self, block: &BlockRef) -> Result<Option<Bytes>, OpenError> {
        for (log, offset) in self.logs.iter().filter_map(|(log, all)| Some((log, all.get(&block.name.id)?))) {
            let encoded = read_lossy(log, *offset, block.bytes.into())?;
            if crc32c::crc32c(&encoded) == block.crc {
                return Ok(decrypted(&self.cipher, encoded.into()).ok());
            }
        }
        Ok(self.sled.as_ref().and_then(|(sled, _)| sled.read(block).ok()))
    }
}

pub(in crate::sled) fn by_id(index: &BlockIndex) -> BTreeMap<BlockId, &BlockRef> {
    index.iter().map(|(_, block)| (block.name.id, block)).collect()
}

/// Returns the ids and offsets of the blocks of `index` that are intact in `log`.
pub(in crate::sled) fn search(
    log: &[u8],
    index: &BlockIndex,
    by_id: &BTreeMap<BlockId, &BlockRef>,
) -> impl Iterator<Item = (BlockId, usize)> {
    // A block begins with its format, so most bytes need no closer look.
    (0..log.len()).filter(|at| matches!(log[*at], 1 | 2)).filter_map(|at| {
        let block = match encrypted_parts(&log[at..]) {
            Some((id, _)) => *by_id.get(&id)?,
            None => {
                let (key, _) = Pairs::new(&log[at..])?.next()?;
                index.floor(key).filter(|(first, _)| ***first == *key)?.1
            }
        };
        (crc32c::crc32c(log[at..].get(..block.bytes as usize)?) == block.crc).then_some((block.name.id, at))
    })
}

/// Returns the index that the manifest names, or else the newest valid one. An index that is older than the
/// manifest is useless, because the journal no longer reaches back to it.
fn newest_index(
    dir: &Path,
    manifest: Option<&Manifest>,
    cipher: &Cipher,
) -> Result<Option<BlockIndex>, OpenError> {
    let mut newest = None;
    for (number, path) in
        numbered_files(dir, "directory-", "")?.range(manifest.map_or(0, |it| it.directory)..)
    {
        let (bytes, named) = (read_lossy(path, 0, u64::MAX)?, manifest.filter(|it| it.directory == *number));
        let own_crc = || bytes.get(..16).map_or(0, |_| file_crc(&bytes));
        match BlockIndex::decode(path, &bytes, named.map_or_else(own_crc, |it| it.directory_crc), cipher) {
            Ok((index, _)) if named.is_some() => return Ok(Some(index)),
            Ok((index, _)) => newest = Some(index),
            Err(_) => {}
        }
    }
    Ok(newest)
}

/// Opens a temporary copy of sled. Returns `None` if sled is missing or too damaged.
fn open_copy(
    dir: &Path,
    manifest: Option<&Manifest>,
    cipher: &Cipher,
) -> Result<Option<(SledBlockStore, TempDir)>, OpenError> {
    let mut folders = numbered_files(dir, "rest-", "")?;
    let named = manifest.and_then(|manifest| folders.remove_entry(&manifest.rest));
    let Some((number, folder)) = named.or_else(|| folders.pop_last()) else { return Ok(None) };
    let settings = read_lossy(&folder.join(SETTINGS), 0, u64::MAX)?;
    let configured = |line: &str| line.strip_prefix("segment_size: ")?.parse::<usize>().ok();
    let configured = String::from_utf8_lossy(&settings).lines().find_map(configured);
    let block_bytes =
        manifest.map(|it| it.block_bytes as usize).or(configured.map(|it| it / SLED_SEGMENT_BLOCKS));
    let no_room = || OpenError::Failed(format!("a copy of {} does not fit into TMPDIR", folder.display()));
    let copy = temporary_copy(&folder)?.ok_or_else(no_room)?;
    let open = || {
        SledBlockStore::open(
            copy.path(),
            number,
            block_bytes.unwrap_or(USUAL_BYTES),
            CACHE_BYTES,
            true,
            cipher,
        )
    };
    let opened = open().or_else(|_| {
        // sled can rebuild its settings and its snapshot, which may be the damaged files.
        let entries = std::fs::read_dir(copy.path().join(dir_name(number))).into_iter().flatten().flatten();
        entries.filter(|it| it.file_name() != LOG).for_each(|it| drop(std::fs::remove_file(it.path())));
        open()
    });
    match opened {
        Err(BlocksError::Full(_)) => Err(no_room()),
        opened => Ok(opened.ok().map(|sled| (sled, copy))),
    }
}

/// Indexes the blocks with ids below `end`, which sled's own checksums prove. A block that overlaps a newer
/// one has been replaced.
fn rebuild_index(sled: &SledBlockStore, mut end: BlockId) -> BlockIndex {
    let mut index = BlockIndex::default();
    while let Ok(Some((name, stored))) = sled.last_before(end) {
        end = name.id;
        let (bytes, crc) = (stored.len() as u32, crc32c::crc32c(&stored));
        let Ok(encoded) = decrypted(sled.cipher(), stored.into()) else { continue };
        let keys: Vec<_> = Pairs::new(&encoded).into_iter().flatten().map(|(key, _)| key).collect();
        let (Some(&first), Some(&last)) = (keys.first(), keys.last()) else { continue };
        if index.from(first).is_none_or(|(next, _)| **next > *last) {
            let pairs = keys.len() as u32;
            index.insert(
                first.into(),
                BlockRef { name, pairs, bytes, crc, last: last.into(), held: Box::default() },
            );
        }
    }
    index
}
