//! Tests the sled engine with limits so small that checkpoints, segment rotations and rewrites happen all the
//! time.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use tempfile::TempDir;
use windlass_core::store::conformance::{self, Subject, assert_holds, batch, delete, put};
use windlass_core::store::{Batch, CommitError, Space, Store, Write};

use super::SledStore;
use crate::{OpenError, StoreConfig};

/// Returns a configuration with very small limits.
fn tiny(dir: &TempDir) -> StoreConfig {
    StoreConfig {
        segment_bytes: Some(8 * 1024 * 1024),
        overlay_bytes: 100 * 1024,
        block_bytes: Some(2 * 1024),
        low_water_bytes: Some(0),
        rewrite_bytes_min: 2 * 1024 * 1024,
        ..StoreConfig::sled(dir.path())
    }
}

pub(super) struct OnDisk {
    pub(super) config: StoreConfig,
    pub(super) store: Option<SledStore>,
    _dir: TempDir,
}

impl OnDisk {
    pub(super) fn new(change: impl FnOnce(&mut StoreConfig)) -> OnDisk {
        let dir = tempfile::tempdir().unwrap();
        let mut config = tiny(&dir);
        change(&mut config);
        let store = Some(SledStore::open(&config).unwrap());
        OnDisk { config, store, _dir: dir }
    }
}

impl Subject for OnDisk {
    fn store(&self) -> &dyn Store {
        self.store.as_ref().unwrap()
    }

    fn reopen(&mut self, orderly: bool) -> bool {
        let store = self.store.take().unwrap();
        if orderly {
            store.close().unwrap();
        }
        drop(store);
        self.store = Some(SledStore::open(&self.config).unwrap());
        true
    }
}

/// If the store has keys of a newer feature, a Windlass version without that feature must never be able to
/// open the store, even after a crash.
#[test]
fn store_with_data_of_an_unknown_feature_cannot_be_opened() {
    let mut disk = OnDisk::new(|_| {});
    let put_one = |disk: &OnDisk, key: &str| disk.store().commit(vec![batch(vec![put(key, "1")])]);
    assert_eq!(put_one(&disk, "r"), [Ok(())]);
    assert!(disk.reopen(false), "no guarded region was used yet");
    let manifest = disk.config.data_dir.join("MANIFEST");
    let format = || std::fs::read(&manifest).unwrap()[8..12].to_vec();
    assert_eq!(format(), [4, 0, 0, 0]);
    assert_eq!(put_one(&disk, "?later"), [Ok(())]);
    assert_eq!(format(), [4, 0, 0, 0x80], "the region is recorded before the next checkpoint");
    drop(disk.store.take());
    let files = |dir: &std::path::Path| {
        let segments = std::fs::read_dir(dir.join("journal")).unwrap().map(|entry| entry.unwrap().path());
        let paths = segments.chain([manifest.clone()]);
        paths
            .map(|path| (path.clone(), std::fs::read(path).unwrap()))
            .collect::<std::collections::BTreeMap<_, _>>()
    };
    let before = files(&disk.config.data_dir);
    let refusal = SledStore::open(&disk.config).unwrap_err().to_string();
    assert!(refusal.contains("feature \"later\""), "{refusal}");
    assert!(files(&disk.config.data_dir) == before, "the refusal changed the manifest or the journal");
}

#[test]
#[ignore = "long"]
fn engine_passes_the_conformance_suite_with_tiny_limits() {
    conformance::run(&mut || Box::new(OnDisk::new(|_| {})));
}

#[test]
fn engine_passes_the_conformance_suite_with_default_limits() {
    // Keep the small segments, because zeroing default-sized ones would dominate the run time of a debug
    // build.
    let default = |config: &mut StoreConfig| {
        *config = StoreConfig { segment_bytes: config.segment_bytes, ..StoreConfig::sled(&config.data_dir) };
    };
    conformance::run(&mut || Box::new(OnDisk::new(default)));
}

fn count(store: &dyn Store) -> u64 {
    let mut pairs = 0;
    store
        .scan(b"", &[0xff; 8], &mut |_, _| {
            pairs += 1;
            true
        })
        .unwrap();
    pairs
}

fn numbered(n: u64, bytes: usize) -> Batch {
    batch(vec![put(n.to_be_bytes(), vec![n as u8; bytes])])
}

/// Polls until `holds` returns `true`, which depends on a background thread of the store.
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = std::time::Instant::now();
    while !holds() {
        assert!(start.elapsed() < std::time::Duration::from_secs(30), "waited too long until {what}");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
}

#[test]
fn opening_a_locked_store_fails_with_the_process_id_of_the_lock_holder() {
    let subject = OnDisk::new(|_| {});
    let error = SledStore::open(&subject.config).unwrap_err();
    assert!(
        matches!(&error, OpenError::Locked { holder, .. } if *holder == std::process::id().to_string()),
        "{error}"
    );
}

#[test]
#[ignore = "long"]
fn keys_deleted_before_a_checkpoint_are_never_written_to_sled() {
    let subject = OnDisk::new(|config| config.overlay_bytes = 1024 * 1024);
    let store = subject.store();
    for n in 0..20_000_u64 {
        let group = vec![numbered(n, 100), batch(vec![delete(n.to_be_bytes())])];
        store.commit(group).into_iter().for_each(|result| result.unwrap());
    }
    let stats = store.stats();
    assert_eq!((stats.memory_bytes, stats.checkpoints), (0, 0), "{stats:?}");
}

#[test]
fn disk_space_is_reclaimed_after_all_jobs_are_deleted() {
    const JOBS: u64 = 30_000;
    let mut subject = OnDisk::new(|config| config.segment_bytes = Some(256 * 1024));
    let store = subject.store();
    for group in 0..JOBS / 100 {
        let numbers = group * 100..(group + 1) * 100;
        store
            .commit(numbers.map(|n| numbered(n, 300)).collect())
            .into_iter()
            .for_each(|result| result.unwrap());
    }
    until("the journal is released", || store.stats().journal_bytes < 3 * 1024 * 1024);
    assert!(store.stats().checkpoints > 10, "{:?}", store.stats());
    assert_eq!(count(store), JOBS);
    let full = store.stats().disk_bytes;
    assert!(full > JOBS * 300, "{full}");
    for group in 0..JOBS / 100 {
        let numbers = group * 100..(group + 1) * 100;
        let deletes = numbers.map(|n| batch(vec![delete(n.to_be_bytes())])).collect();
        store.commit(deletes).into_iter().for_each(|result| result.unwrap());
    }
    until("the disk space is freed", || store.stats().disk_bytes < full / 3);
    store.commit(vec![numbered(7, 10)]).remove(0).unwrap();
    assert_eq!(count(store), 1);
    subject.reopen(true);
    assert_eq!(count(subject.store()), 1);
}

#[test]
fn batch_larger_than_a_journal_segment_is_committed() {
    let mut subject = OnDisk::new(|config| config.segment_bytes = Some(256 * 1024));
    for (number, bytes) in [(1, 3_000_000), (2, 10), (3, 256 * 1024), (4, 1_000_001)] {
        assert_eq!(subject.store().commit(vec![numbered(number, bytes)]), [Ok(())]);
    }
    for orderly in [false, true] {
        subject.reopen(orderly);
        assert_eq!(count(subject.store()), 4);
    }
}

#[test]
fn large_batch_can_be_committed_after_the_segment_size_is_increased() {
    let mut subject = OnDisk::new(|config| config.segment_bytes = Some(256 * 1024));
    until("segments are prepared", || journal_files(&subject) == 3);
    subject.config.segment_bytes = Some(1024 * 1024);
    subject.reopen(true);
    assert_eq!(subject.store().commit(vec![numbered(1, 512 * 1024)]), [Ok(())]);
    subject.reopen(false);
    assert_eq!(count(subject.store()), 1);
}

/// Returns a store whose segments have room for a dozen large values.
fn small_segments() -> OnDisk {
    OnDisk::new(|config| {
        (config.segment_bytes, config.overlay_bytes) = (Some(256 * 1024), 10 * 1024);
    })
}

/// Returns batches that write large values, in groups of ten.
fn large(numbers: impl Iterator<Item = u64>) -> Vec<Vec<Batch>> {
    let batches = numbers.map(|n| numbered(n, 20_000)).collect::<Vec<_>>();
    batches.chunks(10).map(<[Batch]>::to_vec).collect()
}

/// Returns one group of batches that delete the values. They have `settles` set, so they are written even if
/// disk space is low.
fn gone(numbers: impl Iterator<Item = u64>) -> Vec<Vec<Batch>> {
    let settle = |n: u64| Batch { writes: vec![delete(n.to_be_bytes())], settles: true, queue: None };
    vec![numbers.map(settle).collect()]
}

/// Asserts that of the first `values` large values, exactly those selected by `is_left` still exist.
fn assert_left(store: &dyn Store, values: u64, is_left: impl Fn(&u64) -> bool) {
    for n in 0..values {
        let value = store.get(&n.to_be_bytes()).unwrap();
        assert_eq!(value, is_left(&n).then(|| Bytes::from(vec![n as u8; 20_000])), "{n}");
    }
}

fn commit_all(store: &dyn Store, groups: Vec<Vec<Batch>>) {
    groups.into_iter().flat_map(|group| store.commit(group)).for_each(|result| result.unwrap());
}

fn journal_files(subject: &OnDisk) -> usize {
    std::fs::read_dir(subject.config.data_dir.join("journal")).unwrap().count()
}

#[test]
fn large_values_stay_in_the_journal_until_they_are_deleted() {
    const VALUES: u64 = 300;
    let mut subject = small_segments();
    commit_all(subject.store(), large(0..VALUES));
    until("a checkpoint is done", || subject.store().stats().memory_bytes < 10 * 1024);
    let sled = crate::sled::files::disk_bytes(&subject.config.data_dir.join("rest-000001"));
    assert!(sled < VALUES * 20_000 / 4, "{sled} bytes in sled's files");
    for orderly in [true, false] {
        subject.reopen(orderly);
        let mut read = 0;
        let each = &mut |key: &[u8], value: Bytes| {
            let n = u64::from_be_bytes(key.try_into().unwrap());
            assert_eq!((n, &value[..]), (read, &vec![n as u8; 20_000][..]));
            read += 1;
            true
        };
        subject.store().scan(b"", &[0xff; 9], each).unwrap();
        assert_eq!(read, VALUES);
    }
    assert!(journal_files(&subject) as u64 > VALUES * 20_000 / (256 * 1024));
    // Delete so few values that the memtable does not fill up. The only reason for a checkpoint is then that
    // it can free segments. After reopening, the deletions exist only in the journal.
    let before = journal_files(&subject);
    commit_all(subject.store(), gone(0..50));
    subject.reopen(false);
    until("some segments are released", || journal_files(&subject) < before - 1);
    commit_all(subject.store(), gone(50..VALUES));
    until("the segments are released", || journal_files(&subject) < 8);
}

#[test]
fn nearly_empty_value_log_segments_are_garbage_collected() {
    const VALUES: u64 = 600;
    let mut subject = small_segments();
    commit_all(subject.store(), large(0..VALUES));
    let is_left = |n: &u64| n.is_multiple_of(20);
    commit_all(subject.store(), gone((0..VALUES).filter(|n| !is_left(n))));
    until("most segments are released", || journal_files(&subject) < 12);
    subject.reopen(false);
    assert_left(subject.store(), VALUES, is_left);
}

/// Deletions are written even if the disk is nearly full. Mostly empty value log segments must be released
/// then, or the deletions would fill the disk.
#[test]
#[ignore = "long"]
fn half_empty_value_log_segments_are_released_when_disk_space_is_low() {
    const VALUES: u64 = 200;
    let mut subject = small_segments();
    commit_all(subject.store(), large(0..VALUES));
    subject.config.low_water_bytes = Some(u64::MAX / 2);
    subject.reopen(true);
    let is_left = |n: &u64| n % 5 < 2;
    commit_all(subject.store(), gone((0..VALUES).filter(|n| !is_left(n))));
    until("most segments are released", || journal_files(&subject) < 10);
    assert_left(subject.store(), VALUES, is_left);
}

/// A running scan can still read values whose segments are released in the meantime.
#[test]
fn scan_still_reads_values_whose_journal_segments_are_released_meanwhile() {
    const VALUES: u64 = 200;
    let subject = small_segments();
    let store = subject.store();
    commit_all(store, large(0..VALUES));
    let mut read = 0;
    let each = &mut |_: &[u8], value: Bytes| {
        if read == 0 {
            commit_all(store, gone(0..VALUES));
            let checkpoints = store.stats().checkpoints;
            // Keep writing until the released segments would have been reused many times.
            let mut next = VALUES;
            while store.stats().checkpoints < checkpoints + 5 {
                commit_all(store, large(next..next + 50));
                next += 50;
            }
        }
        assert_eq!(value, vec![read as u8; 20_000]);
        read += 1;
        read < VALUES
    };
    store.scan(b"", &[0xff; 9], each).unwrap();
    assert_eq!(read, VALUES);
}

#[test]
fn value_that_looks_like_a_value_log_reference_is_read_back_unchanged() {
    let mut subject = OnDisk::new(|config| config.overlay_bytes = 10 * 1024);
    let forged = [&b"\xff\xfeWINDLASS-VALUE"[..], &[0; 24]].concat();
    subject.store().commit(vec![batch(vec![put("a", forged.clone())])]).remove(0).unwrap();
    commit_all(subject.store(), vec![(0..200).map(|n| numbered(n, 200)).collect()]);
    until("a checkpoint is done", || subject.store().stats().checkpoints > 0);
    for orderly in [true, false] {
        assert_eq!(subject.store().get(b"a").unwrap().as_deref(), Some(&forged[..]));
        subject.reopen(orderly);
    }
}

#[test]
fn doctor_reports_an_intact_store_and_changes_nothing() {
    let mut subject = OnDisk::new(|_| {});
    for n in 0..3_000 {
        subject.store().commit(vec![numbered(n, 200)]).remove(0).unwrap();
    }
    until("a checkpoint is done", || subject.store().stats().checkpoints > 0);
    // The test needs a write that is only in the journal, but a checkpoint may have covered all writes so
    // far. Reopen with a large memtable, so that the next write triggers no checkpoint.
    subject.config.overlay_bytes = 16 * 1024 * 1024;
    subject.reopen(true);
    subject.store().commit(vec![numbered(3_000, 200)]).remove(0).unwrap();
    assert!(matches!(
        crate::examine(&subject.config.data_dir, &subject.config.keys),
        Err(OpenError::Locked { .. })
    ));
    subject.store.take().unwrap().close().unwrap();
    let before = snapshot(&subject.config.data_dir);
    let report = crate::examine(&subject.config.data_dir, &subject.config.keys).unwrap();
    assert!(report.is_whole(), "{report:?}");
    assert!(
        report.pairs > 0 && report.recent_writes > 0 && report.blocks_checked == report.blocks,
        "{report:?}"
    );
    assert_eq!(snapshot(&subject.config.data_dir), before);
}

/// Returns all files and their contents, except the lock file.
fn snapshot(dir: &std::path::Path) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(snapshot(&path));
        } else if !path.ends_with("LOCK") {
            files.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
    files
}

#[test]
fn missing_store_file_is_either_harmless_or_named_in_the_open_error() {
    let mut subject = OnDisk::new(|_| {});
    for n in 0..3_000 {
        subject.store().commit(vec![numbered(n, 200)]).remove(0).unwrap();
    }
    until("a checkpoint is done", || subject.store().stats().checkpoints > 0);
    subject.store.take().unwrap().close().unwrap();
    let files = snapshot(&subject.config.data_dir);
    let mut refused = 0;
    for path in files.keys() {
        restore(&subject.config.data_dir, &files);
        std::fs::remove_file(path).unwrap();
        match SledStore::open(&subject.config) {
            Ok(store) => assert_eq!(count(&store), 3_000, "after the loss of {}", path.display()),
            Err(OpenError::Damaged(damage)) => {
                assert_eq!(&damage.file, path, "{damage}");
                refused += 1;
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert!(refused >= 4, "the manifest, the block index, sled's log and a segment are all required");
}

#[test]
fn refused_start_changes_no_file() {
    let mut subject = OnDisk::new(|config| config.segment_bytes = Some(1024 * 1024));
    commit_all(
        subject.store(),
        (0..30).map(|n| (0..100).map(|m| numbered(n * 100 + m, 200)).collect()).collect(),
    );
    until("a checkpoint is done", || subject.store().stats().checkpoints > 0);
    subject.store.take().unwrap().close().unwrap();
    let (dir, mut refused) = (&subject.config.data_dir, 0);
    let files = snapshot(dir);
    let (path, log) = files.iter().find(|(path, _)| path.ends_with("db")).unwrap();
    let used = Vec::from_iter((0..log.len()).filter(|at| log[*at] != 0));
    for at in used.iter().step_by(used.len() / 12) {
        let mut damaged = files.clone();
        damaged.get_mut(path).unwrap()[*at] ^= 1;
        restore(dir, &damaged);
        if let Ok(store) = SledStore::open(&subject.config) {
            assert_eq!(count(&store), 3_000);
        } else {
            assert!(snapshot(dir) == damaged, "after damage at byte {at}");
            refused += 1;
        }
    }
    assert!(refused > 0);
}

#[test]
fn invalid_last_record_is_kept_in_a_file() {
    let mut subject = OnDisk::new(|_| {});
    let dir = subject.config.data_dir.clone();
    let manifest = std::fs::read(dir.join("MANIFEST")).unwrap();
    subject.store().commit(vec![batch(vec![put("r", "kept-lost")])]).remove(0).unwrap();
    drop(subject.store.take());
    let path = dir.join("journal").join(super::journal::segment_name(1));
    let mut segment = std::fs::read(&path).unwrap();
    let at = segment.windows(5).position(|bytes| bytes == b"-lost").unwrap();
    segment[at..].fill(0);
    std::fs::write(path, segment).unwrap();
    std::fs::write(dir.join("MANIFEST"), manifest).unwrap();
    assert_eq!(SledStore::open(&subject.config).unwrap().get(b"r").unwrap(), None);
    assert!(std::fs::read(dir.join("DISCARDED")).unwrap().windows(4).any(|bytes| bytes == b"kept"));
}

/// Restores exactly the files of a snapshot.
fn restore(dir: &std::path::Path, files: &BTreeMap<std::path::PathBuf, Vec<u8>>) {
    std::fs::remove_dir_all(dir).unwrap();
    for (path, content) in files {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
}

#[test]
fn only_batches_that_complete_jobs_are_written_when_disk_space_is_low() {
    let subject = OnDisk::new(|config| config.low_water_bytes = Some(u64::MAX));
    let store = subject.store();
    assert_eq!(store.space(), Space::Low);
    let settling = Batch { writes: vec![put("ack", "1")], settles: true, queue: None };
    let results = store.commit(vec![numbered(1, 10), settling, numbered(2, 10)]);
    assert!(matches!(results[0], Err(CommitError::Full(_))));
    assert_eq!(results[1], Ok(()));
    assert!(matches!(results[2], Err(CommitError::Full(_))));
    assert_eq!(count(store), 1);
}

fn write() -> impl Strategy<Value = Write> {
    let key = || (0..300_u32).prop_map(|n| n.to_be_bytes());
    prop_oneof![
        3 => (key(), 0..400_usize).prop_map(|(key, bytes)| put(key, vec![key[3]; bytes])),
        1 => (key(), 2_000..12_000_usize).prop_map(|(key, bytes)| put(key, vec![key[3]; bytes])),
        4 => key().prop_map(delete),
    ]
}

#[derive(Debug, Clone)]
enum Step {
    Commit(Vec<Vec<Write>>),
    Reopen(bool),
    Wait,
}

fn step() -> impl Strategy<Value = Step> {
    let group = proptest::collection::vec(proptest::collection::vec(write(), 0..20), 1..6);
    prop_oneof![
        12 => group.prop_map(Step::Commit),
        1 => any::<bool>().prop_map(Step::Reopen),
        1 => Just(Step::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// The store behaves like a `BTreeMap`.
    #[test]
    #[ignore = "long"]
    fn engine_behaves_like_a_btreemap(steps in proptest::collection::vec(step(), 1..60)) {
        let small = |config: &mut StoreConfig| {
            config.overlay_bytes = 8 * 1024;
            config.segment_bytes = Some(512 * 1024);
            config.rewrite_bytes_min = 256 * 1024;
        };
        let mut subject = OnDisk::new(small);
        let mut model = BTreeMap::<Bytes, Bytes>::new();
        for step in steps {
            match step {
                Step::Commit(batches) => {
                    for write in batches.iter().flatten() {
                        match write.clone() {
                            Write::Put { key, value } => drop(model.insert(key, value)),
                            Write::Delete { key } => drop(model.remove(&key)),
                        }
                    }
                    let results = subject.store().commit(batches.into_iter().map(batch).collect());
                    prop_assert!(results.iter().all(Result::is_ok));
                }
                Step::Reopen(orderly) => drop(subject.reopen(orderly)),
                Step::Wait => {
                    let checkpoints = subject.store().stats().checkpoints;
                    until("a checkpoint is done", || {
                        let stats = subject.store().stats();
                        stats.checkpoints > checkpoints || stats.memory_bytes < 8 * 1024
                    });
                }
            }
            assert_holds(subject.store(), &model, "the engine matches the model");
        }
        for (key, value) in &model {
            prop_assert_eq!(subject.store().get(key).unwrap(), Some(value.clone()));
        }
    }
}

/// The files contain jobs and passwords, and most umasks would make the files readable by all users.
#[test]
fn store_files_are_not_accessible_to_other_users() {
    use std::os::unix::fs::PermissionsExt;
    fn open_to_others(path: &std::path::Path, found: &mut Vec<String>) {
        let mode = path.metadata().unwrap().permissions().mode();
        if mode & 0o077 != 0 {
            found.push(format!("{} {mode:o}", path.display()));
        }
        for entry in std::fs::read_dir(path).into_iter().flatten() {
            open_to_others(&entry.unwrap().path(), found);
        }
    }
    let mut data_dir = std::path::PathBuf::new();
    let mut subject = OnDisk::new(|config| {
        config.data_dir = config.data_dir.join("made/by/it");
        data_dir.clone_from(&config.data_dir);
    });
    let value = Bytes::from(vec![7; 100_000]);
    for key in 0..40_u8 {
        let put = batch(vec![put([key], &value)]);
        assert_eq!(subject.store().commit(vec![put]), [Ok(())]);
    }
    for _ in 0..2 {
        let mut found = Vec::new();
        open_to_others(&data_dir, &mut found);
        assert!(found.is_empty(), "{found:?}");
        // The second round also covers the files created at startup and by a checkpoint.
        subject.reopen(true);
    }
}
