//! The sled engine, with limits so small that checkpoints, segment rotations and rewrites happen all the
//! time.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use tempfile::TempDir;
use windlass_core::store::conformance::{self, Subject, assert_holds, batch, delete, put};
use windlass_core::store::{Batch, CommitError, Space, Store, Write};

use super::SledStore;
use crate::store::{OpenError, StoreConfig};

/// A configuration with the smallest limits.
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

struct OnDisk {
    config: StoreConfig,
    store: Option<SledStore>,
    _dir: TempDir,
}

impl OnDisk {
    fn new(change: impl FnOnce(&mut StoreConfig)) -> OnDisk {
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

/// A program that does not know a guarded region must not get a chance to open the store, whatever a crash leaves.
#[test]
fn a_guarded_region_keeps_programs_out_that_do_not_know_it() {
    let mut disk = OnDisk::new(|_| {});
    let put_one = |disk: &OnDisk, key: &str| disk.store().commit(vec![batch(vec![put(key, "1")])]);
    assert_eq!(put_one(&disk, "r"), [Ok(())]);
    assert!(disk.reopen(false), "nothing new was used");
    let manifest = disk.config.data_dir.join("MANIFEST");
    let format = || std::fs::read(&manifest).unwrap()[8..12].to_vec();
    assert_eq!(format(), [4, 0, 0, 0]);
    assert_eq!(put_one(&disk, "8"), [Ok(())]);
    assert_eq!(format(), [4, 0, 0, 1], "before the next checkpoint");
    drop(disk.store.take());
    let refusal = SledStore::open(&disk.config).unwrap_err().to_string();
    assert!(refusal.contains("(regions 8)"), "{refusal}");
}

#[test]
fn the_engine_keeps_the_contract() {
    conformance::run(&mut || Box::new(OnDisk::new(|_| {})));
}

#[test]
fn the_engine_keeps_the_contract_with_its_own_bounds() {
    // Default segments are left out: filling them takes most of the time in a debug build.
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

/// Waits until a background thread of the store has done something.
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = std::time::Instant::now();
    while !holds() {
        assert!(start.elapsed() < std::time::Duration::from_secs(30), "waited too long until {what}");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
}

#[test]
fn a_second_process_is_refused_with_the_id_of_the_first() {
    let subject = OnDisk::new(|_| {});
    let error = SledStore::open(&subject.config).unwrap_err();
    assert!(
        matches!(&error, OpenError::Locked { holder, .. } if *holder == std::process::id().to_string()),
        "{error}"
    );
}

#[test]
fn what_dies_young_never_reaches_sled() {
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
fn checkpoints_give_the_journal_and_a_rewrite_gives_the_disk_back() {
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
    until("the disk is given back", || store.stats().disk_bytes < full / 3);
    store.commit(vec![numbered(7, 10)]).remove(0).unwrap();
    assert_eq!(count(store), 1);
    subject.reopen(true);
    assert_eq!(count(subject.store()), 1);
}

#[test]
fn a_batch_may_be_larger_than_a_segment() {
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
fn a_batch_may_be_as_large_as_segments_are_since_the_start() {
    let mut subject = OnDisk::new(|config| config.segment_bytes = Some(256 * 1024));
    until("segments are prepared", || journal_files(&subject) == 3);
    subject.config.segment_bytes = Some(1024 * 1024);
    subject.reopen(true);
    assert_eq!(subject.store().commit(vec![numbered(1, 512 * 1024)]), [Ok(())]);
    subject.reopen(false);
    assert_eq!(count(subject.store()), 1);
}

/// A store whose segments have room for a dozen large values.
fn small_segments() -> OnDisk {
    OnDisk::new(|config| {
        (config.segment_bytes, config.overlay_bytes) = (Some(256 * 1024), 10 * 1024);
    })
}

/// Writes large values, in groups of ten.
fn large(numbers: impl Iterator<Item = u64>) -> Vec<Vec<Batch>> {
    let batches = numbers.map(|n| numbered(n, 20_000)).collect::<Vec<_>>();
    batches.chunks(10).map(<[Batch]>::to_vec).collect()
}

/// Deletes large values in one group that ends earlier work, as the end of a job does.
fn gone(numbers: impl Iterator<Item = u64>) -> Vec<Vec<Batch>> {
    let settle = |n: u64| Batch { writes: vec![delete(n.to_be_bytes())], settles: true, queue: None };
    vec![numbers.map(settle).collect()]
}

/// Asserts that exactly the expected ones of `values` large values are left.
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
fn large_values_stay_in_the_journal_until_they_are_gone() {
    const VALUES: u64 = 300;
    let mut subject = small_segments();
    commit_all(subject.store(), large(0..VALUES));
    until("a checkpoint is done", || subject.store().stats().memory_bytes < 10 * 1024);
    let sled = crate::store::sled::files::disk_bytes(&subject.config.data_dir.join("rest-000001"));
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
    // So few that only their segments are a reason for a checkpoint, and the next owner finds the deletions
    // in the journal alone.
    let before = journal_files(&subject);
    commit_all(subject.store(), gone(0..50));
    subject.reopen(false);
    until("the segments of some are given back", || journal_files(&subject) < before - 1);
    commit_all(subject.store(), gone(50..VALUES));
    until("the segments are given back", || journal_files(&subject) < 8);
}

#[test]
fn a_few_values_do_not_keep_much() {
    const VALUES: u64 = 600;
    let mut subject = small_segments();
    commit_all(subject.store(), large(0..VALUES));
    let is_left = |n: &u64| n.is_multiple_of(20);
    commit_all(subject.store(), gone((0..VALUES).filter(|n| !is_left(n))));
    until("most segments are given back", || journal_files(&subject) < 12);
    subject.reopen(false);
    assert_left(subject.store(), VALUES, is_left);
}

/// Deletions are written even on a nearly full disk. They must not fill it while segments are kept for
/// little.
#[test]
fn a_low_disk_keeps_no_segment_for_half_of_it() {
    const VALUES: u64 = 200;
    let mut subject = small_segments();
    commit_all(subject.store(), large(0..VALUES));
    subject.config.low_water_bytes = Some(u64::MAX / 2);
    subject.reopen(true);
    let is_left = |n: &u64| n % 5 < 2;
    commit_all(subject.store(), gone((0..VALUES).filter(|n| !is_left(n))));
    until("most segments are given back", || journal_files(&subject) < 10);
    assert_left(subject.store(), VALUES, is_left);
}

/// A scan still reads values whose segments are released meanwhile.
#[test]
fn a_scan_reads_values_whose_segments_are_given_up() {
    const VALUES: u64 = 200;
    let subject = small_segments();
    let store = subject.store();
    commit_all(store, large(0..VALUES));
    let mut read = 0;
    let each = &mut |_: &[u8], value: Bytes| {
        if read == 0 {
            commit_all(store, gone(0..VALUES));
            let checkpoints = store.stats().checkpoints;
            // Until the segments released by the first deletion have been reused many times.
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
fn a_value_that_looks_like_a_reference_is_none() {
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
fn the_doctor_finds_a_whole_store_whole_and_changes_nothing() {
    let mut subject = OnDisk::new(|_| {});
    for n in 0..3_000 {
        subject.store().commit(vec![numbered(n, 200)]).remove(0).unwrap();
    }
    until("a checkpoint is done", || subject.store().stats().checkpoints > 0);
    // A late checkpoint may have taken all writes. With a large memtable, none takes this one.
    subject.config.overlay_bytes = 16 * 1024 * 1024;
    subject.reopen(true);
    subject.store().commit(vec![numbered(3_000, 200)]).remove(0).unwrap();
    assert!(matches!(crate::store::examine(&subject.config.data_dir), Err(OpenError::Locked { .. })));
    subject.store.take().unwrap().close().unwrap();
    let before = snapshot(&subject.config.data_dir);
    let report = crate::store::examine(&subject.config.data_dir).unwrap();
    assert!(report.is_whole(), "{report:?}");
    assert!(
        report.pairs > 0 && report.recent_writes > 0 && report.blocks_checked == report.blocks,
        "{report:?}"
    );
    assert_eq!(snapshot(&subject.config.data_dir), before);
}

/// All files and their contents, except the lock.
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
fn every_kind_of_lost_file_is_an_error_that_names_it() {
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
    assert!(refused >= 4, "the manifest, the directory, sled's log, a segment");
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
fn a_low_disk_takes_only_what_settles() {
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
    fn the_engine_is_a_map(steps in proptest::collection::vec(step(), 1..60)) {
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
            assert_holds(subject.store(), &model, "the engine is a map");
        }
        for (key, value) in &model {
            prop_assert_eq!(subject.store().get(key).unwrap(), Some(value.clone()));
        }
    }
}

/// The files contain jobs and passwords, and with most umasks everybody could read them.
#[test]
fn what_a_store_makes_is_for_its_user_alone() {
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
        // Files created at start and by a checkpoint.
        subject.reopen(true);
    }
}
