//! Opens or creates the store in a data directory. Everything that the manifest refers to is verified before
//! anything is written, except for the messages of streams.

use std::fs;
use std::num::NonZero;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;

use windlass_core::stream::keys::CHUNKS;

use super::block_store::{self, SledBlockStore};
use super::checkpoint::directory_name;
use super::engine::SledEngine;
use super::files;
use super::journal::{self, Journal, JournalGroup, ReplayStart, SegmentLayout};
use super::lock::Lock;
use super::manifest::{self, Manifest, WriteError};
use super::tail::UnsentSegments;
use super::undo::Undo;
use super::value_log::ValueLog;
use super::{SledLimits, segment_allocator};
use crate::cipher::{Cipher, Fingerprints, MissingKey};
use crate::lsm::{
    BlockIndex, BlockName, BlockRef, BlockStore, BlocksError, GuardedRegions, Memtable, MergedView, file_crc,
    next_run,
};
use crate::namespaces;
use crate::support::fault::{self, Point};
use crate::support::mutex::lock;
use crate::{Damage, OpenError, StoreConfig};

/// Name of the journal's directory.
pub(super) const JOURNAL_DIR: &str = "journal";
/// A marker file that exists while a new store is being created. If it is present, store files without a
/// manifest are an unfinished attempt and not a damaged store.
const MAKING: &str = "MAKING";
/// The file with the last invalid record that a start has discarded.
pub(super) const DISCARDED: &str = "DISCARDED";
pub(super) const INVALID_TAIL: &str = "the last record is invalid, which is normal after a power cut; if \
    the disk has damaged it instead, its changes may have been confirmed";
pub(super) const HARMLESS: &str = "the store does not need these bytes, but check the disk";
/// Maximum number of threads that verify blocks at startup. More threads would only contend for sled's locks.
const VERIFY_THREADS_MAX: usize = 8;

impl From<BlocksError> for OpenError {
    fn from(error: BlocksError) -> OpenError {
        match error {
            BlocksError::Damaged(damage) => OpenError::Damaged(damage),
            BlocksError::Full(text) => OpenError::Full(text),
            BlocksError::Failed(_) | BlocksError::Stopped => OpenError::Failed(format!(
                "{error}; check the disk and this user's permissions on the data directory, and start again"
            )),
        }
    }
}

/// Opens the store in a data directory, or creates it.
pub(super) fn open(
    config: &StoreConfig,
    unsent: Option<Arc<UnsentSegments>>,
) -> Result<SledEngine, OpenError> {
    let dir = &config.data_dir;
    let at = |source| OpenError::io(dir, source);
    check_keys(config)?;
    files::enter_data_dir(dir).map_err(at)?;
    let lock = Lock::take(dir)?;
    let limits = SledLimits::derive(config, files::file_system(dir).map_err(at)?.total);
    let manifest = read_manifest(dir)?;
    // Only the target of a copy begins with a later epoch. It must be marked as incomplete at once, so its
    // segments are prepared in the background.
    let is_new_copy = manifest.is_none() && config.epoch_min > 1;
    let mut engine = match manifest {
        Some(manifest) => reopen(config, limits, lock, manifest, unsent.as_deref())?,
        None => make(config, limits, lock)?,
    };
    engine.unsent = unsent;
    let followed = engine.follow_key_file();
    followed.map_err(|(WriteError::Untouched(source) | WriteError::Unknown(source))| at(source))?;
    if engine.values.cipher.is_converting() {
        engine.tree.start_rewrite();
    }
    if !is_new_copy {
        segment_allocator::prepare_all(&engine);
    }
    files::share_owner(dir).map_err(at)?;
    Ok(engine)
}

/// Fails if a key of this store or of one of its namespaces is missing, before even the lock file changes.
/// Other errors are reported when their store is opened.
fn check_keys(config: &StoreConfig) -> Result<(), MissingKey> {
    let others = namespaces::directories(&config.data_dir).unwrap_or_default();
    let manifests =
        [&config.data_dir].into_iter().chain(&others).filter_map(|dir| read_manifest(dir).ok()?);
    config.keys.check(manifests.flat_map(|manifest| manifest.keys))
}

/// Reads the manifest, or returns `None` if there is no store yet. It is an error if store files exist
/// without a manifest.
pub(super) fn read_manifest(dir: &Path) -> Result<Option<Manifest>, OpenError> {
    let path = dir.join(manifest::FILE);
    match fs::read(&path) {
        Ok(bytes) => Ok(Some(Manifest::decode(&path, &bytes)?)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            if !dir.join(MAKING).exists() && !leftovers(dir)?.is_empty() {
                return Err(Damage::new(
                    &path,
                    0,
                    "the manifest is missing, although other files of a store exist",
                )
                .into());
            }
            Ok(None)
        }
        Err(error) => Err(OpenError::io(&path, error)),
    }
}

/// Whether the creation of a store was interrupted, so that its files contain nothing.
pub(crate) fn is_unmade(dir: &Path) -> bool {
    dir.join(MAKING).exists() && !dir.join(manifest::FILE).exists()
}

/// Lists the files and directories of a store, except the manifest and the lock file.
fn leftovers(dir: &Path) -> Result<Vec<std::path::PathBuf>, OpenError> {
    let at = |source| OpenError::io(dir, source);
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(at)? {
        let entry = entry.map_err(at)?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name == JOURNAL_DIR || name.starts_with("rest-") || name.starts_with("directory-") {
            found.push(entry.path());
        }
    }
    Ok(found)
}

fn remove(path: &Path) -> Result<(), OpenError> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.map_err(|source| OpenError::io(path, source))
}

/// Creates a store. After a crash, the marker file remains and the next start begins again.
fn make(config: &StoreConfig, limits: SledLimits, lock: Lock) -> Result<SledEngine, OpenError> {
    let dir = &config.data_dir;
    let at = |source| OpenError::io(dir, source);
    let mark = dir.join(MAKING);
    files::replace(&mark, b"a store is being made here\n").map_err(at)?;
    for path in leftovers(dir)? {
        remove(&path)?;
    }
    let shape = limits.layout(dir, rand::random());
    files::create_dir(&shape.dir).map_err(at)?;
    files::sync_dir(dir).map_err(at)?;
    let epoch = config.epoch_min.max(1);
    let start = ReplayStart { segment: 1, lsn: 1 };
    let mut journal = Journal::create(shape.clone(), epoch, start).map_err(at)?;
    journal.write(&mut JournalGroup::default()).map_err(at)?;
    let cipher = Cipher::new(&config.keys, &Fingerprints::new(), true)?;
    let blocks = SledBlockStore::open(dir, 1, limits.block_bytes, limits.sled_cache_bytes, false, &cipher)?;
    let index = BlockIndex::default();
    let encoded = index.encode(&[], &cipher);
    files::replace(&dir.join(directory_name(1)), &encoded).map_err(at)?;
    let manifest = Manifest {
        format: manifest::FORMAT,
        guarded: GuardedRegions::default(),
        salt: shape.salt,
        epoch,
        checkpoint_lsn: 0,
        start,
        end_lsn: 0,
        directory: 1,
        directory_bytes: encoded.len() as u64,
        directory_crc: file_crc(&encoded),
        rest: 1,
        block_bytes: u32::try_from(limits.block_bytes).expect("blocks are far below 4 GiB"),
        next_block: 1,
        blocks: 0,
        pairs: 0,
        keys: Fingerprints::new(),
    };
    manifest
        .write(dir)
        .map_err(|(WriteError::Untouched(source) | WriteError::Unknown(source))| at(source))?;
    fs::remove_file(&mark).map_err(at)?;
    let view = MergedView::new(index, blocks);
    Ok(SledEngine::new(config, limits, epoch, journal, view, manifest, lock))
}

fn reopen(
    config: &StoreConfig,
    mut limits: SledLimits,
    lock: Lock,
    mut manifest: Manifest,
    unsent: Option<&UnsentSegments>,
) -> Result<SledEngine, OpenError> {
    let dir = &config.data_dir;
    let at = |source| OpenError::io(dir, source);
    let cipher = Cipher::new(&config.keys, &manifest.keys, false)?;
    let (index, retired) = read_index(dir, &manifest, &cipher)?;
    limits.block_bytes = manifest.block_bytes as usize;
    let shape = limits.layout(dir, manifest.salt);
    let values = ValueLog::new(&shape.dir, limits.block_bytes, &cipher);
    let needed = |segment| index.held().contains_key(&segment);
    let mut list = journal::segments(&shape.dir, manifest.start.segment, needed)?;
    let end = (manifest.end_lsn > 0).then_some(manifest.end_lsn);
    let mut active = Memtable::default();
    let mut apply = |mut write, end| {
        values.replace_with_reference(&mut write, end);
        active.apply_over(None, &index, write);
    };
    let Manifest { salt, start, checkpoint_lsn, rest, .. } = manifest;
    let mut replayed = journal::replay(salt, start, &list, checkpoint_lsn, end, &cipher, &mut apply)?;
    fault::pass_or_fail(Point::OpenReplayed).map_err(at)?;
    let spare_bytes = block_store::disk_bytes_for(limits.segment_bytes, limits.block_bytes);
    let undo = Undo::prepare(dir.join(block_store::dir_name(manifest.rest)), spare_bytes).map_err(at)?;
    let (block_bytes, cache_bytes) = (limits.block_bytes, limits.sled_cache_bytes);
    let open_blocks =
        || SledBlockStore::open(dir, rest, block_bytes, cache_bytes, !index.is_empty(), &cipher);
    let blocks = match open_blocks() {
        // sled needs some free disk space to open, so delete spare journal segments and retry.
        Err(BlocksError::Full(_)) if replayed.remove_reserve(&mut list).map_err(at)? => open_blocks(),
        outcome => outcome,
    };
    let view =
        blocks.map_err(OpenError::from).and_then(|blocks| verified_view(index, blocks, active, &values));
    if let Some(undo) = undo {
        undo.finish(view.is_err());
    }
    let view = view?;
    for damage in &replayed.harmless {
        tracing::warn!(%damage, "the journal is damaged; {HARMLESS}");
    }
    if replayed.torn {
        let (path, offset) = &replayed.tail;
        keep_invalid_tail(dir, path, *offset);
    }
    // The store has been verified, so writing can begin. Upgrade the format number first, so that older
    // versions refuse to open the store.
    if manifest.format < manifest::FORMAT {
        manifest.format = manifest::FORMAT;
        manifest
            .write(dir)
            .map_err(|error| OpenError::Failed(format!("failed to upgrade the store's format: {error}")))?;
    }
    let epoch = (manifest.epoch.max(replayed.epoch) + 1).max(config.epoch_min);
    unsent.iter().for_each(|unsent| unsent.keep(&mut list.free));
    let mut journal = replayed.into_journal(shape.clone(), epoch, list).map_err(at)?;
    persist_epoch(&mut journal, &shape).map_err(at)?;
    fault::pass_or_fail(Point::OpenAnnounced).map_err(at)?;
    remove_leftovers(dir, &manifest, &view.blocks.blocks, &retired)?;
    Ok(SledEngine::new(config, limits, epoch, journal, view, manifest, lock))
}

fn verified_view(
    index: BlockIndex,
    blocks: SledBlockStore,
    active: Memtable,
    values: &ValueLog,
) -> Result<MergedView<SledBlockStore>, OpenError> {
    verify(&index, &blocks, values)?;
    let view = MergedView { active, ..MergedView::new(index, blocks) };
    let failed = |error: windlass_core::store::ReadError| OpenError::Failed(error.to_string());
    let refusal = view.unknown_feature().map_err(failed)?.or(view.incomplete_copy().map_err(failed)?);
    refusal.map_or(Ok(view), |refusal| Err(OpenError::Failed(refusal)))
}

/// Saves the bytes that the next record overwrites. A failure is only logged, because the disk may be full.
fn keep_invalid_tail(dir: &Path, path: &Path, offset: u64) {
    const KEPT_BYTES_MAX: usize = 1024 * 1024;
    let file = dir.join(DISCARDED);
    let saved = fs::read(path).and_then(|segment| {
        let tail = segment.get(usize::try_from(offset).unwrap_or(usize::MAX)..).unwrap_or_default();
        files::replace(&file, &tail[..tail.len().min(KEPT_BYTES_MAX)])
    });
    let copy = saved.map_or_else(|error| format!("none: {error}"), |()| file.display().to_string());
    tracing::warn!(path = %path.display(), offset, copy, "{INVALID_TAIL}; discarding it");
}

/// Makes the new epoch durable by writing an empty journal record. Prefers journal space that is already
/// allocated.
fn persist_epoch(journal: &mut Journal, shape: &SegmentLayout) -> std::io::Result<()> {
    if journal.seal_room() {
        return journal.seal().map(drop);
    }
    if !journal.rotate() {
        let (number, free) = journal.next_to_prepare().expect("no segment is prepared, so one is needed");
        journal.adopt(shape.prepare(number, free, false)?);
        journal.rotate();
    }
    journal.write(&mut JournalGroup::default()).map(drop)
}

/// Reads the block index that the manifest names, and checks that the two agree.
pub(super) fn read_index(
    dir: &Path,
    manifest: &Manifest,
    cipher: &Cipher,
) -> Result<(BlockIndex, Vec<BlockName>), OpenError> {
    let path = dir.join(directory_name(manifest.directory));
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(Damage::new(&path, 0, "the block index is missing").into());
        }
        Err(error) => return Err(OpenError::io(&path, error)),
    };
    if bytes.len() as u64 != manifest.directory_bytes {
        let what =
            format!("the block index has {} bytes instead of {}", bytes.len(), manifest.directory_bytes);
        return Err(Damage::new(&path, manifest.directory_bytes.min(bytes.len() as u64), what).into());
    }
    let (index, retired) = BlockIndex::decode(&path, &bytes, manifest.directory_crc, cipher)?;
    if (index.blocks() as u64, index.pairs()) != (manifest.blocks, manifest.pairs) {
        return Err(Damage::new(
            &path,
            0,
            "the manifest's block count or pair count does not match the block index",
        )
        .into());
    }
    Ok((index, retired))
}

/// Verifies the checksum of every block, and of every journal value that a block refers to. Uses several
/// threads.
///
/// The messages of streams are left out, because gigabytes of them would delay every start. Their readers
/// verify them instead.
fn verify(index: &BlockIndex, blocks: &SledBlockStore, values: &ValueLog) -> Result<(), OpenError> {
    index.held().keys().try_for_each(|segment| values.check_exists(*segment))?;
    let has_only_messages =
        |first: &[u8], block: &BlockRef| first.starts_with(&CHUNKS) && block.last.starts_with(&CHUNKS);
    let checked = index.iter().filter(|(first, block)| !has_only_messages(first, block));
    let left = Mutex::new(checked.map(|(_, block)| block).peekable());
    let read_run =
        |run: &[&BlockRef]| {
            let refers = |block: &BlockRef| !block.held.is_empty();
            let mut read = blocks.read_run(run)?.into_iter().zip(run);
            read.try_for_each(|((_, encoded), block)| {
                if refers(block) { values.verify_except(&encoded, Some(&CHUNKS)) } else { Ok(()) }
            })
        };
    let read = || {
        loop {
            let run = next_run(&mut *lock(&left));
            if run.is_empty() {
                return Ok(());
            }
            // On an error, drain the shared iterator so that the other threads stop too.
            read_run(&run).inspect_err(|_| lock(&left).by_ref().for_each(drop))?;
        }
    };
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        // If a thread cannot be started, verification merely takes longer.
        let start = |_| thread::Builder::new().spawn_scoped(scope, read).ok();
        let others = (1..processors.min(VERIFY_THREADS_MAX)).filter_map(start).collect::<Vec<_>>();
        let own = read();
        let others = others.into_iter().map(|thread| thread.join().expect("sled's panics are caught"));
        others.fold(own, Result::and).map_err(BlocksError::into)
    })
}

/// Removes unused blocks and files that earlier runs left behind. Only deletes files whose names match the
/// store's naming scheme. Must be called only after the store has been verified.
fn remove_leftovers(
    dir: &Path,
    manifest: &Manifest,
    blocks: &SledBlockStore,
    retired: &[BlockName],
) -> Result<(), OpenError> {
    let unfinished = blocks.remove_from(manifest.next_block)?;
    blocks.remove(retired)?;
    if unfinished + retired.len() > 0 {
        blocks.sync()?;
        tracing::info!(unfinished, retired = retired.len(), "removed unused blocks");
    }
    let keep =
        [directory_name(manifest.directory), block_store::dir_name(manifest.rest), JOURNAL_DIR.to_owned()];
    for path in leftovers(dir)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !keep.contains(&name) {
            tracing::info!(path = %path.display(), "removed a file left by an unfinished checkpoint");
            remove(&path)?;
        }
    }
    if dir.join(MAKING).exists() {
        remove(&dir.join(MAKING))?;
    }
    Ok(())
}
