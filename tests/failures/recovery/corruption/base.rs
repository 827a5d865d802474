//! Creates the stores that the tests damage, and records their files and expected content.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use windlass_core::store::{Batch, Store, Write};
use windlass_scheduler::store::{StoreConfig, examine, open};
use windlass_tests::wait::until_blocking;

use crate::recovery::support::Random;

/// The contents of a store's files, by relative path.
pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;
/// The key-value pairs of a store.
pub(super) type Pairs = BTreeMap<Bytes, Bytes>;

/// Returns a configuration with limits so small that the store has many short files.
pub(super) fn config(dir: &Path) -> StoreConfig {
    StoreConfig {
        segment_bytes: Some(64 * 1024),
        overlay_bytes: 60_000,
        block_bytes: Some(2 * 1024),
        low_water_bytes: Some(0),
        ..StoreConfig::sled(dir)
    }
}

/// An intact store, from which damaged copies are made.
pub(super) struct Base {
    pub(super) files: Files,
    /// A snapshot of the store's files from an earlier time, for simulating a stale copy.
    pub(super) earlier: Files,
    pub(super) pairs: Pairs,
    /// The journal segments that are replayed at start-up.
    live: BTreeSet<PathBuf>,
    /// Older journal segments that are retained because they contain large values.
    kept: BTreeSet<PathBuf>,
}

impl Base {
    /// Fills a store. Then closes it if `orderly` is set, or else drops it to simulate a crash.
    pub(super) fn new(random: &mut Random, orderly: bool) -> Base {
        Base::with(random, orderly, 50)
    }

    /// Like [`Base::new`], where about one in `large` values is large.
    pub(super) fn with(random: &mut Random, orderly: bool, large: u64) -> Base {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&config(dir.path())).unwrap();
        let mut pairs = Pairs::new();
        let mut earlier = Files::new();
        for round in 0..120_u64 {
            fill(store.as_ref(), round, random, large, &mut pairs);
            if round == 80 {
                until_blocking("a checkpoint is done", Duration::from_secs(20), || {
                    (store.stats().checkpoints > 0).then_some(())
                });
                earlier = read_files(dir.path());
            }
        }
        if orderly {
            store.close().unwrap();
        } else {
            // Wait until the idle store has sealed the journal by appending one more commit group. Until
            // then, damage to the last commit group would look like an interrupted write.
            let groups = store.stats().groups;
            until_blocking("the journal is sealed", Duration::from_secs(20), || {
                (store.stats().groups > groups).then_some(())
            });
        }
        drop(store);
        Base { earlier, pairs, ..Base::of_files(read_files(dir.path()), dir.path()) }
    }

    /// Describes an existing store in `dir`.
    pub(super) fn of_files(files: Files, dir: &Path) -> Base {
        let report = examine(dir, &Default::default()).unwrap();
        assert!(report.is_whole() && report.blocks > 10, "{report:?}");
        let live = report.segments.iter().map(|segment| relative(&segment.file, dir)).collect();
        let kept = report.kept_segments.iter().map(|file| relative(file, dir)).collect();
        Base { files, earlier: Files::new(), pairs: Pairs::new(), live, kept }
    }

    /// Returns the type of a file, for the table of results.
    pub(super) fn class(&self, file: &Path) -> &'static str {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        match &*name {
            "MANIFEST" => "manifest",
            "LOCK" => "lock",
            "db" => "sled's log",
            "conf" => "sled's settings",
            name if name.starts_with("snap.") => "sled's snapshot",
            name if name.starts_with("directory-") => "directory",
            _ if self.live.contains(file) => "journal with groups",
            _ if self.kept.contains(file) => "journal, kept for values",
            name if name.ends_with(".journal") && self.live.iter().any(|live| live.as_path() > file) => {
                "journal, free"
            }
            name if name.ends_with(".journal") => "journal, prepared",
            _ => "other",
        }
    }
}

/// Commits a batch that writes, overwrites and deletes random keys.
fn fill(store: &dyn Store, round: u64, random: &mut Random, large: u64, pairs: &mut Pairs) {
    let mut writes = Vec::new();
    for _ in 0..20 {
        let key = Bytes::copy_from_slice(&random.below(1_500).to_be_bytes());
        if random.below(4) == 0 {
            pairs.remove(&key);
            writes.push(Write::Delete { key });
        } else {
            let bytes = if random.below(large) == 0 { 6_000 } else { random.below(300) };
            let value = Bytes::from(vec![round as u8; bytes as usize]);
            pairs.insert(key.clone(), value.clone());
            writes.push(Write::Put { key, value });
        }
    }
    store.commit(vec![Batch { writes, ..Batch::default() }]).remove(0).unwrap();
}

fn relative(path: &Path, root: &Path) -> PathBuf {
    path.strip_prefix(root).unwrap().to_owned()
}

pub(super) fn read_files(dir: &Path) -> Files {
    fn walk(dir: &Path, root: &Path, files: &mut Files) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, root, files);
            } else if let Ok(content) = std::fs::read(&path) {
                files.insert(relative(&path, root), content);
            }
        }
    }
    let mut files = Files::new();
    walk(dir, dir, &mut files);
    files
}

pub(super) fn write_files(dir: &Path, files: &Files) {
    for (path, content) in files {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
}
