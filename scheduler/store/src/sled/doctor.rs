//! Implements `windlass doctor`, which verifies every checksum of a closed store without modifying it.
//!
//! sled writes to its files when it opens them, so the doctor opens a temporary copy.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bytes::Bytes;
use tempfile::TempDir;
use windlass_core::store::Write;
use windlass_core::store::keys::region;

use super::block_store::{SledBlockStore, dir_name};
use super::files;
use super::journal;
use super::lock::Lock;
use super::manifest::{FILE, Manifest};
use super::opening::{JOURNAL_DIR, read_index, read_manifest};
use super::value_log::{ValueLog, ValuePointer};
use crate::cipher::{Cipher, Fingerprints, Keys};
use crate::lsm::{
    BlockIndex, BlockName, BlockStore, BlocksError, INCOMPLETE_COPY, INCOMPLETE_COPY_REFUSAL, Pairs,
};
use crate::{Damage, OpenError, namespaces};

/// Size of sled's page cache while the copy is read.
pub(super) const CACHE_BYTES: u64 = 32 * 1024 * 1024;

/// Result of examining a store.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct StoreReport {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The damage that was found. The store cannot be opened unless this is empty.
    pub damage: Vec<Damage>,
    /// Findings that are not damage, such as a torn last record or a part that could not be checked.
    pub notes: Vec<String>,
    /// Epoch of the last owner, if known.
    pub epoch: u64,
    /// Sequence number of the last commit group that has been checkpointed into blocks.
    pub checkpoint_lsn: u64,
    /// Sequence number of the last commit group in the journal.
    pub last_lsn: u64,
    /// The journal segments that contain records, in order.
    pub segments: Vec<SegmentReport>,
    /// Number of writes in the journal that the next start will replay.
    pub recent_writes: u64,
    /// Number of blocks in sled.
    pub blocks: u64,
    /// Number of key-value pairs in the blocks.
    pub pairs: u64,
    /// Total size of the blocks, in bytes.
    pub block_bytes: u64,
    /// Total size of the values in the journal that blocks refer to, in bytes.
    pub value_bytes: u64,
    /// Older journal segments that are kept only because blocks refer to values in them.
    pub kept_segments: Vec<PathBuf>,
    /// Number of blocks that were read and verified, together with the values that they refer to.
    pub blocks_checked: u64,
    /// The encryption keys that the store may need.
    #[serde(skip)]
    pub keys: Fingerprints,
}

/// One journal segment.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct SegmentReport {
    /// The segment's file.
    pub file: PathBuf,
    /// Sequence number of the first commit group in the segment.
    pub(crate) first_lsn: u64,
    /// Sequence number of the last commit group in the segment. Less than `first_lsn` if the segment is
    /// empty.
    pub last_lsn: u64,
}

impl StoreReport {
    /// Returns whether the store is undamaged and could be opened.
    pub fn is_whole(&self) -> bool {
        self.damage.is_empty()
    }
}

/// Examines the store in a data directory without modifying it.
///
/// # Errors
/// Fails if there is no store, a server has it open, a key is missing, or its files cannot be read. Damage
/// *in* the store is not an error and is listed in the report.
pub fn examine(data_dir: &Path, keys: &Keys) -> Result<StoreReport, OpenError> {
    examine_into(data_dir, keys, &mut CatalogEntries::default())
}

/// Like [`examine`], but also returns the entries of the catalog and the id of the namespace, as far as they
/// could be read.
pub fn examine_with_catalog(
    data_dir: &Path,
    keys: &Keys,
) -> Result<(StoreReport, BTreeMap<Bytes, Bytes>), OpenError> {
    let mut catalog = CatalogEntries::default();
    let report = examine_into(data_dir, keys, &mut catalog)?;
    Ok((report, catalog.0.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()))
}

/// The newest value of each key of the catalog, or `None` if the key was deleted.
#[derive(Default)]
struct CatalogEntries(BTreeMap<Bytes, Option<Bytes>>);

impl CatalogEntries {
    fn is_wanted(key: &[u8]) -> bool {
        static ID: LazyLock<Bytes> = LazyLock::new(namespaces::id_key);
        key.first() == Some(&region::NAMESPACES) || key == &ID[..] || key == INCOMPLETE_COPY
    }

    fn add_write(&mut self, write: Write) {
        let (key, value) = match write {
            Write::Put { key, value } => (key, Some(value)),
            Write::Delete { key } => (key, None),
        };
        if Self::is_wanted(&key) {
            self.0.insert(key, value.filter(|value| ValuePointer::decode(value).is_none()));
        }
    }

    /// Must be called after the journal has been read, whose writes are newer.
    fn add_block(&mut self, encoded: &[u8]) {
        let pairs = Pairs::new(encoded).into_iter().flatten();
        // Only tokens can be large enough to be stored as references, and the doctor does not need them.
        for (key, value) in
            pairs.filter(|(key, value)| Self::is_wanted(key) && ValuePointer::decode(value).is_none())
        {
            self.0.entry(Bytes::copy_from_slice(key)).or_insert_with(|| Some(Bytes::copy_from_slice(value)));
        }
    }
}

fn examine_into(
    data_dir: &Path,
    keys: &Keys,
    catalog: &mut CatalogEntries,
) -> Result<StoreReport, OpenError> {
    let _lock = Lock::take_read_only(data_dir)?;
    let mut report = StoreReport { data_dir: data_dir.to_owned(), ..StoreReport::default() };
    let Some(found) = report.note(read_manifest(data_dir))? else { return Ok(report) };
    let Some(manifest) = found else {
        return Err(OpenError::Failed(format!("{} holds no store ({FILE} is missing)", data_dir.display())));
    };
    report.epoch = manifest.epoch;
    report.checkpoint_lsn = manifest.checkpoint_lsn;
    report.keys.clone_from(&manifest.keys);
    let cipher = Cipher::new(keys, &manifest.keys, false)?;
    let journal = report.journal(data_dir, (&manifest, &cipher), catalog);
    report.note(journal)?;
    if let Some((index, retired)) = report.note(read_index(data_dir, &manifest, &cipher))? {
        report.blocks = index.blocks() as u64;
        report.pairs = index.pairs();
        report.block_bytes = index.bytes();
        report.value_bytes = index.held().values().sum();
        let kept = index.held().keys().filter(|number| **number < manifest.start.segment);
        report.kept_segments =
            kept.map(|number| data_dir.join(JOURNAL_DIR).join(journal::segment_name(*number))).collect();
        let blocks = report.read_blocks(data_dir, (&manifest, &cipher), &index, &retired, catalog);
        report.note(blocks)?;
    }
    if catalog.0.remove(INCOMPLETE_COPY).flatten().is_some() {
        report.damage.push(Damage::new(data_dir, 0, INCOMPLETE_COPY_REFUSAL));
    }
    Ok(report)
}

impl StoreReport {
    /// Adds a damage error to the report and returns `None` for it. Other errors are passed on.
    fn note<T>(&mut self, outcome: Result<T, OpenError>) -> Result<Option<T>, OpenError> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(OpenError::Damaged(damage)) => {
                self.damage.push(damage);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn journal(
        &mut self,
        data_dir: &Path,
        (manifest, cipher): (&Manifest, &Cipher),
        catalog: &mut CatalogEntries,
    ) -> Result<(), OpenError> {
        let list = journal::segments(&data_dir.join(JOURNAL_DIR), manifest.start.segment, |_| false)?;
        let end = (manifest.end_lsn > 0).then_some(manifest.end_lsn);
        let mut writes = 0;
        let mut count = |write, _| {
            writes += 1;
            catalog.add_write(write);
        };
        let replayed = journal::replay(
            manifest.salt,
            manifest.start,
            &list,
            manifest.checkpoint_lsn,
            end,
            cipher,
            &mut count,
        );
        self.recent_writes = writes;
        let replayed = replayed?;
        self.epoch = self.epoch.max(replayed.epoch);
        self.last_lsn = replayed.last_lsn;
        self.notes
            .extend(replayed.harmless.iter().map(|damage| format!("{damage}; {}", super::opening::HARMLESS)));
        if replayed.torn {
            let (file, offset) = &replayed.tail;
            let torn = format!(
                "{} at byte {offset}: {}; the next start discards it",
                file.display(),
                super::opening::INVALID_TAIL
            );
            self.notes.push(torn);
        }
        for (number, first_lsn, last_lsn) in replayed.segments() {
            let file = list.needed.iter().find(|(other, _)| *other == number);
            let file = file.map(|(_, path)| path.clone()).unwrap_or_default();
            self.segments.push(SegmentReport { file, first_lsn, last_lsn });
        }
        Ok(())
    }

    fn read_blocks(
        &mut self,
        data_dir: &Path,
        (manifest, cipher): (&Manifest, &Cipher),
        index: &BlockIndex,
        retired: &[BlockName],
        catalog: &mut CatalogEntries,
    ) -> Result<(), OpenError> {
        let original = data_dir.join(dir_name(manifest.rest));
        let Some(copy) = temporary_copy(&original)? else {
            let bytes = files::disk_bytes(&original);
            self.notes.push(format!(
                "the blocks were not checked, because a temporary copy of {} ({bytes} bytes) does \
                 not fit into {}; set TMPDIR to a directory with more free space",
                original.display(),
                std::env::temp_dir().display(),
            ));
            return Ok(());
        };
        let here = |error: BlocksError| match OpenError::from(error) {
            OpenError::Damaged(mut damage) => {
                // Name the original file in the report, not the copy.
                if let Ok(below) = damage.file.strip_prefix(copy.path()) {
                    damage.file = data_dir.join(below);
                }
                OpenError::Damaged(damage)
            }
            OpenError::Failed(text) => {
                let (copy, original) = (copy.path().to_string_lossy(), data_dir.to_string_lossy());
                OpenError::Failed(text.replace(&*copy, &original))
            }
            error => error,
        };
        let block_bytes = manifest.block_bytes as usize;
        let blocks = SledBlockStore::open(
            copy.path(),
            manifest.rest,
            block_bytes,
            CACHE_BYTES,
            !index.is_empty(),
            cipher,
        );
        let blocks = blocks.map_err(here)?;
        let values = ValueLog::new(&data_dir.join(JOURNAL_DIR), block_bytes, cipher);
        for (_, block) in index.iter() {
            let read = blocks.read(block).and_then(|encoded| {
                catalog.add_block(&encoded);
                values.verify_except(&encoded, None)
            });
            if self.note(read.map_err(here))?.is_some() {
                self.blocks_checked += 1;
            }
        }
        if self.is_whole() {
            // Also remove the unused blocks from the copy, as the server does at startup. This makes sled
            // read pages that contain no live block, which may be damaged too.
            let removed = blocks.remove_from(manifest.next_block);
            let removed = removed.and_then(|_| blocks.remove(retired)).and_then(|()| blocks.sync());
            self.note(removed.map_err(here))?;
        }
        Ok(())
    }
}

/// Copies a sled directory into the system's temporary directory. Returns `None` if there is not enough
/// space.
pub(super) fn temporary_copy(original: &Path) -> Result<Option<TempDir>, OpenError> {
    /// Free space to leave on the disk.
    const SPARE_BYTES: u64 = 64 * 1024 * 1024;
    let temporary = std::env::temp_dir();
    let at = |source| OpenError::io(original, source);
    let free = files::file_system(&temporary).map_err(at)?.free;
    if free < files::disk_bytes(original) + SPARE_BYTES {
        return Ok(None);
    }
    // Restrict the copy to this user, because other users can read the temporary directory.
    let own = Permissions::from_mode(files::DIR_MODE);
    let copy = tempfile::Builder::new().prefix("windlass-doctor-").permissions(own).tempdir().map_err(at)?;
    let name = original.file_name().expect("sled's directory is inside the data directory");
    files::copy_dir(original, &copy.path().join(name)).map_err(at)?;
    Ok(Some(copy))
}
