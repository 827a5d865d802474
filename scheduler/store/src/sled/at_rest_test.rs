//! Tests what the embedded store leaves on its disk: encryption, the rotation of keys, and rewrites.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use windlass_core::store::conformance::{self, Subject, assert_holds, batch, delete};
use windlass_core::store::{Store, Write};

use super::SledStore;
use super::salvage::Salvage;
use super::tests::OnDisk;
use crate::cipher::tests::{TestKeys, fingerprint};
use crate::cipher::{Keys, new_key};
use crate::{OpenError, StoreConfig, examine};

type Model = BTreeMap<Bytes, Bytes>;

fn on_disk(keys: &Keys) -> OnDisk {
    OnDisk::new(|config| (config.keys, config.segment_bytes) = (keys.clone(), Some(256 * 1024)))
}

/// Stores small values and values for the value log, each of which has `word` in its key and its content.
fn fill(store: &dyn Store, model: &mut Model, word: &str, count: usize) {
    for numbers in Vec::from_iter(0..count).chunks(20) {
        let pair = |n: &usize| {
            (format!("r{n:04}{word}").into(), word.repeat(if n.is_multiple_of(5) { 300 } else { 20 }).into())
        };
        let pairs = Vec::<(Bytes, Bytes)>::from_iter(numbers.iter().map(pair));
        model.extend(pairs.clone());
        let writes = pairs.into_iter().map(|(key, value)| Write::Put { key, value }).collect();
        assert_eq!(store.commit(vec![batch(writes)]), [Ok(())]);
    }
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let read = |path: PathBuf| match std::fs::read(&path) {
        Ok(bytes) => [(path, bytes)].into(),
        Err(_) => files(&path),
    };
    paths.flat_map(read).collect()
}

fn is_on_disk(disk: &OnDisk, word: &str) -> bool {
    files(&disk.config.data_dir).values().any(|bytes| String::from_utf8_lossy(bytes).contains(word))
}

/// Runs `meanwhile` until no rewrite is pending.
fn await_rewrite(store: &dyn Store, mut meanwhile: impl FnMut()) {
    let started = Instant::now();
    while store.rewrites().is_pending() {
        assert!(started.elapsed() < Duration::from_secs(120), "{:?}", store.rewrites());
        meanwhile();
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn encrypted_engine_passes_the_conformance_suite() {
    let file = TestKeys::new(&[&new_key()]);
    conformance::run(&mut || Box::new(on_disk(&file.read())));
}

#[test]
fn files_of_an_encrypted_store_have_no_key_or_value_and_a_wrong_key_changes_none_of_them() {
    let (key, mut model) = (new_key(), Model::new());
    let mut disk = on_disk(&TestKeys::new(&[&key]).read());
    fill(disk.store(), &mut model, "secret", 2_000);
    disk.reopen(false);
    assert_holds(disk.store(), &model, "after a restart");
    drop(disk.store.take());
    let (dir, keys) = (&disk.config.data_dir, &disk.config.keys);
    let report = examine(dir, keys).unwrap();
    assert!(report.is_whole() && report.blocks > 0 && report.value_bytes > 0, "{report:?}");
    assert!(!is_on_disk(&disk, "secret"));
    let before = files(dir);
    for wrong in [Keys::default(), TestKeys::new(&[&new_key()]).read()] {
        let error = SledStore::open(&disk.config.clone().with_keys(&wrong)).unwrap_err();
        assert!(
            matches!(error, OpenError::Key(_)) && error.to_string().contains(&fingerprint(&key)),
            "{error}"
        );
        assert!(matches!(examine(dir, &wrong), Err(OpenError::Key(_))));
    }
    assert!(files(dir) == before);
}

#[test]
fn repair_reads_an_encrypted_store_and_takes_no_missing_key_for_a_loss() {
    let (keys, mut model) = (TestKeys::new(&[&new_key()]).read(), Model::new());
    let mut disk = on_disk(&keys);
    fill(disk.store(), &mut model, "secret", 2_000);
    disk.store.take().unwrap().close().unwrap();
    let dir = &disk.config.data_dir;
    for lost in ["nothing", "MANIFEST"] {
        let _ = std::fs::remove_file(dir.join(lost));
        let mut found = Model::new();
        let loss = Salvage::open(dir, &keys).unwrap().read::<OpenError>(|key, value| {
            found.insert(key, value);
            Ok(())
        });
        assert!(found == model && loss.unwrap().ranges.is_empty(), "{lost}");
        assert!(matches!(Salvage::open(dir, &Keys::default()), Err(OpenError::Key(_))), "{lost}");
    }
}

#[test]
fn rewrite_removes_deleted_data_while_commits_continue() {
    let (mut disk, mut model) = (on_disk(&Keys::default()), Model::new());
    fill(disk.store(), &mut model, "kept", 1_500);
    fill(disk.store(), &mut model, "erased", 1_500);
    model.retain(|key, _| !key.ends_with(b"erased"));
    let writes = (0..1_500).map(|n| delete(format!("r{n:04}erased"))).collect();
    assert_eq!(disk.store().commit(vec![batch(writes)]), [Ok(())]);
    assert!(is_on_disk(&disk, "erased"));
    let mut round = 0;
    disk.store().start_rewrite();
    await_rewrite(disk.store(), || {
        round += 1;
        fill(disk.store(), &mut model, &format!("new{}", round % 7), 100);
    });
    // The deletions themselves contain the keys, but are older than the rewrite.
    assert!(!is_on_disk(&disk, "erased") && is_on_disk(&disk, "kept"));
    disk.reopen(false);
    assert_holds(disk.store(), &model, "after a restart");
}

#[test]
fn plain_store_is_converted_and_its_key_is_retired_without_a_restart() {
    let (mut disk, mut model, old, new) = (on_disk(&Keys::default()), Model::new(), new_key(), new_key());
    fill(disk.store(), &mut model, "secret", 2_000);
    let file = TestKeys::new(&[&old]);
    disk.config.keys = file.read().without_conversion();
    disk.reopen(true);
    assert!(disk.store().encryption().keys.is_empty(), "a tool leaves the store plain");
    disk.config.keys = file.read();
    // The first conversion is interrupted.
    disk.reopen(true);
    disk.reopen(false);
    await_rewrite(disk.store(), || ());
    assert!(!is_on_disk(&disk, "secret") && !disk.store().encryption().has_plain_data);
    file.write(&[&new, &old]);
    disk.store().start_rewrite();
    await_rewrite(disk.store(), || fill(disk.store(), &mut model, "later", 40));
    assert_eq!(disk.store().encryption().keys, [fingerprint(&new)]);
    disk.config.keys = TestKeys::new(&[&new]).read();
    disk.reopen(false);
    assert_holds(disk.store(), &model, "after a restart");
}

#[test]
fn rewrite_without_room_says_so_and_changes_nothing() {
    let disk =
        OnDisk::new(|config| *config = StoreConfig { low_water_bytes: Some(1 << 60), ..config.clone() });
    let started = (Instant::now(), disk.store().start_rewrite()).0;
    while disk.store().rewrites().obstacle.is_none() {
        assert!(started.elapsed() < Duration::from_secs(60));
        std::thread::sleep(Duration::from_millis(20));
    }
    let rewrites = disk.store().rewrites();
    assert!(rewrites.is_pending() && rewrites.obstacle.unwrap().contains("of free space in"));
}
