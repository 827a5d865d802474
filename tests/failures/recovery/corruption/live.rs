//! Damages sled's log or the journal while the store is open. Every read must return the correct value or an
//! error.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use windlass_core::store::{Batch, Store, Write};
use windlass_scheduler::store::{StoreConfig, open};
use windlass_tests::wait::until_blocking;

use crate::recovery::support::Random;

/// The number of keys. Their values exceed sled's cache, so that reads access the file.
const KEYS: u64 = 28_000;
/// A value size that is small enough for checkpoints to copy the value into sled. Values of size
/// [`LEFT_BYTES`] stay in the journal.
const MOVED_BYTES: usize = 2_000;
const LEFT_BYTES: usize = 4_000;
const PAGE: u64 = 4096;

fn key(n: u64) -> Bytes {
    Bytes::copy_from_slice(&n.to_be_bytes())
}

/// Returns a part of a random text, which begins at another place for each key.
fn value(n: u64, bytes: usize) -> Bytes {
    static TEXT: LazyLock<Bytes> = LazyLock::new(|| {
        let mut random = Random::of_trial(0, 0);
        (0..KEYS as usize + LEFT_BYTES).map(|_| random.below(256) as u8).collect()
    });
    TEXT.slice(n as usize..n as usize + bytes)
}

/// Reads every key, and returns the number of errors. Each error must name `place`.
fn read_all(store: &dyn Store, bytes: usize, place: &Path) -> u64 {
    let mut errors = 0;
    for n in 0..KEYS {
        match store.get(&key(n)) {
            Ok(found) => assert!(found == Some(value(n, bytes)), "key {n} was silently lost or changed"),
            Err(error) => {
                let text = error.to_string();
                assert!(text.contains(&*place.to_string_lossy()), "the error must name the file: {text}");
                errors += 1;
            }
        }
    }
    errors
}

fn log_of(dir: &Path) -> PathBuf {
    let rest = std::fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path());
    rest.map(|path| path.join("db")).find(|path| path.exists()).unwrap()
}

/// Opens a store and fills it with values of `bytes` bytes.
fn filled(dir: &Path, bytes: usize) -> (StoreConfig, Arc<dyn Store>) {
    let config = StoreConfig {
        overlay_bytes: 4_000_000,
        block_bytes: Some(8 * 1024),
        low_water_bytes: Some(0),
        ..StoreConfig::sled(dir)
    };
    let store = open(&config).unwrap();
    for first in (0..KEYS).step_by(250) {
        let write = |n| Write::Put { key: key(n), value: value(n, bytes) };
        let writes = (first..first + 250).map(write).collect();
        store.commit(vec![Batch { writes, ..Batch::default() }]).remove(0).unwrap();
    }
    until_blocking("most data has been checkpointed", Duration::from_secs(60), || {
        (store.stats().memory_bytes < 8_000_000).then_some(())
    });
    (config, store)
}

/// Asserts that opening the store fails with an error that names `place`.
fn is_refused(config: &StoreConfig, place: &Path) {
    let refused = open(config).map(|_| ()).expect_err("a damaged store must not open").to_string();
    assert!(
        refused.contains("the store is damaged") && refused.contains(&*place.to_string_lossy()),
        "{refused}"
    );
}

#[test]
#[ignore = "long"]
fn corrupting_the_journal_of_an_open_store_causes_errors_but_never_wrong_data() {
    let mut random = Random::new("live values");
    let dir = tempfile::tempdir().unwrap();
    let (config, store) = filled(dir.path(), LEFT_BYTES);
    let journal = dir.path().join("journal");
    assert_eq!(read_all(store.as_ref(), LEFT_BYTES, &journal), 0);
    for entry in std::fs::read_dir(&journal).unwrap() {
        let file = File::options().read(true).write(true).open(entry.unwrap().path()).unwrap();
        for page in (1..file.metadata().unwrap().len() / PAGE).step_by(100) {
            let at = page * PAGE + random.below(PAGE);
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at).unwrap();
        }
    }
    let errors = read_all(store.as_ref(), LEFT_BYTES, &journal);
    println!("live damage: {errors} of {KEYS} reads of the journal were errors; none was wrong");
    assert!(
        (1..KEYS / 10).contains(&errors),
        "each flipped bit should affect one value, got {errors} errors"
    );
    drop(store);
    is_refused(&config, &journal);
}

#[test]
#[ignore = "long"]
fn corrupting_the_sled_log_of_an_open_store_causes_errors_but_never_wrong_data() {
    let mut random = Random::new("live damage");
    let dir = tempfile::tempdir().unwrap();
    let (config, store) = filled(dir.path(), MOVED_BYTES);
    let log = log_of(dir.path());
    assert_eq!(read_all(store.as_ref(), MOVED_BYTES, &log), 0);
    let file = File::options().read(true).write(true).open(&log).unwrap();
    let pages = file.metadata().unwrap().len() / PAGE;
    // Flip a bit in each page in the first half of the file, and overwrite every second page in the second
    // half.
    for page in 0..pages {
        let at = page * PAGE + random.below(PAGE - 1);
        if page < pages / 2 {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at).unwrap();
        } else if page % 2 == 0 {
            file.write_all_at(&[if page % 4 == 0 { 0 } else { 0xff }; PAGE as usize], page * PAGE).unwrap();
        }
    }
    let errors = read_all(store.as_ref(), MOVED_BYTES, &log);
    assert!(errors > 0, "the reads never reached the file");
    file.set_len(pages / 2 * PAGE).unwrap();
    let cut = read_all(store.as_ref(), MOVED_BYTES, &log);
    println!(
        "live damage: {errors} of {KEYS} reads were errors, {cut} after half of the log was cut off; none was wrong"
    );
    drop(store);
    is_refused(&config, &log);
}
