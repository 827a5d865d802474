//! Damages random files of a store. The store must either open with exactly the same data or report the
//! damage, and `windlass doctor` must agree. It must never panic or lose data silently.
//!
//! - [`base`] creates the stores, [`damage`] damages them, and [`table`] counts the outcomes.
//! - [`faulty_engines`] has engines that lose data silently, which the checks must detect.
//! - [`live`] damages files while the store is open.
//! - [`program`] checks the exit codes and messages of the real binary, and [`repair`] its repairs.
//!
//! A trial is identified by its seed and number. Set `WINDLASS_SEED` and `WINDLASS_CORRUPTION_TRIAL` to
//! reproduce it.

mod base;
mod damage;
mod faulty_engines;
mod live;
mod program;
mod repair;
mod table;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::TempDir;
use windlass_core::store::{Batch, CommitError, Space, Store, Write};
use windlass_scheduler::store::{OpenError, examine, open};
use windlass_tests::wait::until_blocking;

use self::base::{Base, Pairs, config};
use self::damage::{Damaged, damage};
use self::table::{Outcome, Table};
use crate::recovery::support::{Random, from_env};

/// Every error message must contain one of these instructions for the operator.
const ADVICE: &[&str] = &[
    "restore the directory from a backup",
    "check that the path is right",
    "free some space",
    "and start again",
];
/// Progress is printed after this many trials.
const PROGRESS: u64 = 1_000;

/// A function that opens the engine under test.
type Opener = dyn Fn(&Path) -> Result<Arc<dyn Store>, String> + Sync;

/// Opens the real engine.
fn open_engine(dir: &Path) -> Result<Arc<dyn Store>, String> {
    open(&config(dir)).map_err(|error: OpenError| error.to_string())
}

/// Returns a directory for one trial. It is in memory if possible, because these tests do not cut the power.
fn place() -> TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

/// Opens a damaged store, reads everything, and writes to it. Returns an error if the store returns wrong
/// data, cannot be written or panics.
fn check_store(dir: &Path, pairs: &Pairs, opener: &Opener) -> Result<Outcome, String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let store = match opener(dir) {
            Ok(store) => store,
            Err(text) => return Ok(Outcome::Refused(text)),
        };
        let mut found = Pairs::new();
        let each = &mut |key: &[u8], value: Bytes| {
            found.insert(Bytes::copy_from_slice(key), value);
            true
        };
        if let Err(error) = store.scan(b"", &[0xff; 9], each) {
            return Ok(Outcome::Refused(error.to_string()));
        }
        if found != *pairs {
            return Err(format!("data was silently lost or changed: {}", difference(pairs, &found)));
        }
        let write = Write::Put { key: Bytes::from_static(b"\0new"), value: Bytes::from_static(b"1") };
        let wrote = store.commit(vec![Batch { writes: vec![write], ..Batch::default() }]).remove(0);
        wrote.map_err(|error| format!("the store opened but refuses writes: {error}"))?;
        match store.get(b"\0new") {
            Ok(Some(_)) => Ok(Outcome::Same),
            other => Err(format!("the store opened but does not return a new write: {other:?}")),
        }
    }));
    outcome.unwrap_or_else(|_| Err("the store panicked".to_owned()))
}

fn difference(wanted: &Pairs, found: &Pairs) -> String {
    let missing = wanted.keys().filter(|key| !found.contains_key(*key)).count();
    let added = found.keys().filter(|key| !wanted.contains_key(*key)).count();
    let changed = wanted.iter().filter(|(key, value)| found.get(*key).is_some_and(|v| v != *value)).count();
    format!("{missing} missing, {added} added, {changed} changed of {}", wanted.len())
}

/// Checks that `windlass doctor` agrees with the outcome, and that an error names a file and gives advice.
fn check_messages(
    dir: &Path,
    doctor: &Result<Option<String>, String>,
    outcome: &Outcome,
) -> Result<(), String> {
    match (outcome, doctor) {
        (Outcome::Same, Ok(None)) => Ok(()),
        (Outcome::Same, found) => Err(format!("the store is intact, but the doctor reports {found:?}")),
        (Outcome::Refused(text), Ok(None)) => {
            Err(format!("the doctor finds nothing, but the store reports {text}"))
        }
        (Outcome::Refused(text), Ok(Some(found)) | Err(found)) => {
            if !ADVICE.iter().any(|advice| text.contains(advice)) {
                return Err(format!("the error gives no advice: {text}"));
            }
            let names_a_file = |text: &str| text.contains(&*dir.to_string_lossy());
            if names_a_file(text) && names_a_file(found) {
                Ok(())
            } else {
                Err(format!("no file is named: {text}; the doctor: {found}"))
            }
        }
    }
}

/// Runs the check of `windlass doctor`. Returns the damage that it found, if any, or an error if it cannot
/// examine the store.
fn ask_doctor(dir: &Path) -> Result<Option<String>, String> {
    let report = catch_unwind(AssertUnwindSafe(|| examine(dir, &Default::default())));
    let report =
        report.unwrap_or_else(|_| panic!("the doctor panicked")).map_err(|error| error.to_string())?;
    Ok((!report.is_whole()).then(|| report.damage.iter().map(|d| format!("{d}; ")).collect()))
}

/// Runs one trial, determined by seed and number.
fn trial(bases: &[Base; 3], seed: u64, number: u64) -> (Damaged, &Base, Result<Outcome, String>) {
    let mut random = Random::of_trial(seed, number);
    let [orderly, dropped, foreign] = bases;
    let base = if number.is_multiple_of(2) { orderly } else { dropped };
    let damaged = damage(base, foreign, &mut random);
    let dir = place();
    damaged.write(dir.path());
    let doctor = ask_doctor(dir.path());
    let outcome = check_store(dir.path(), &base.pairs, &open_engine);
    let outcome = outcome.and_then(|outcome| {
        check_messages(dir.path(), &doctor, &outcome)?;
        Ok(outcome)
    });
    (damaged, base, outcome)
}

#[test]
#[ignore = "long"]
fn store_corruption_is_either_harmless_or_reported() {
    let mut random = Random::new("corruption");
    let seed = random.next();
    let bases = [true, false, true].map(|orderly| Base::new(&mut random, orderly));
    let trials = from_env("WINDLASS_CORRUPTION_TRIALS").unwrap_or(1_000);
    let only = from_env("WINDLASS_CORRUPTION_TRIAL");
    let next = AtomicU64::new(only.unwrap_or(0));
    let end = only.map_or(trials, |only| only + 1);
    let (table, violations) = (Mutex::new(Table::default()), Mutex::new(Vec::new()));
    let started = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= end {
                        return;
                    }
                    let (damaged, base, outcome) = trial(&bases, seed, number);
                    match outcome {
                        Ok(outcome) => {
                            let class = base.class(&damaged.file);
                            table.lock().unwrap().add(class, damaged.kind, &outcome);
                        }
                        Err(violation) => violations
                            .lock()
                            .unwrap()
                            .push(format!("trial {number}: {}: {violation}", damaged.what)),
                    }
                    if number % PROGRESS == PROGRESS - 1 {
                        println!("corruption: {} of {trials} trials in {:?}", number + 1, started.elapsed());
                    }
                }
            });
        }
    });
    let table = table.into_inner().unwrap_or_else(PoisonError::into_inner);
    let violations = violations.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!("corruption: {trials} trials in {:?}; {table}", started.elapsed());
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
    if only.is_none() {
        assert!(table.refused() > trials / 10, "too few trials detected any damage");
        assert!(
            trials < 1_000 || table.classes().len() >= 8,
            "some files were never damaged: {:?}",
            table.classes()
        );
    }
}

/// An emptied journal segment file is kept only for reuse. If it cannot be reused, the store creates a new
/// file.
#[test]
fn store_accepts_writes_if_a_recycled_journal_segment_is_unusable() {
    let mut random = Random::new("free segment");
    // Write no large values, because the store does not free a journal segment that contains one.
    let base = Base::with(&mut random, true, u64::MAX);
    let dir = place();
    base::write_files(dir.path(), &base.files);
    for file in base.files.keys().filter(|file| base.class(file) == "journal, free") {
        std::fs::remove_file(dir.path().join(file)).unwrap();
    }
    // The store may not have left any free segments, so add an unusable one. Its number is below those of all
    // segments in use.
    let unusable = dir.path().join("journal/0000000000000000.journal");
    std::fs::create_dir(&unusable).unwrap();
    let store = open_engine(dir.path()).unwrap();
    let groups = store.stats().groups;
    let timeout = Duration::from_secs(60);
    // Fill several segments, so that the store tries to reuse the unusable one.
    until_blocking("enough groups are committed", timeout, || {
        let value = Bytes::from(vec![7; 20_000]);
        let writes = vec![Write::Put { key: Bytes::from_static(b"k"), value }];
        let wrote = store.commit(vec![Batch { writes, ..Batch::default() }]).remove(0);
        assert!(wrote.is_ok() || matches!(wrote, Err(CommitError::Full(_))), "{wrote:?}");
        (store.stats().groups > groups + 30).then_some(())
    });
    until_blocking("new writes are accepted", timeout, || (store.space() == Space::Ample).then_some(()));
}
