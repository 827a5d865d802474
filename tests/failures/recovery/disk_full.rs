//! Tests the store on a full disk. It refuses new jobs with `CommitError::Full`, lets existing jobs finish,
//! and recovers when there is space.

use std::time::Duration;

use bytes::Bytes;
use windlass_core::store::{Batch, CommitError, Space, Store, Write};
use windlass_scheduler::store::{StoreConfig, open};
use windlass_tests::probe::run;
use windlass_tests::wait::until_blocking;

use crate::recovery::support::Mount;

/// Jobs per batch.
const JOBS: u64 = 20;

fn key(job: u64) -> Bytes {
    Bytes::copy_from_slice(&job.to_be_bytes())
}

fn enqueue(batch: u64) -> Batch {
    let put = |job: u64| Write::Put { key: key(job), value: Bytes::from(vec![job as u8; 1_000]) };
    Batch { writes: (batch * JOBS..(batch + 1) * JOBS).map(put).collect(), ..Batch::default() }
}

fn count(store: &dyn Store) -> u64 {
    let mut jobs = 0;
    let each = &mut |_: &[u8], _: Bytes| {
        jobs += 1;
        true
    };
    store.scan(b"", &[0xff; 9], each).unwrap();
    jobs
}

#[test]
#[ignore = "long"]
fn full_disk_refuses_new_jobs_but_accepts_acks() {
    let dir = tempfile::tempdir().unwrap();
    let disk = match Mount::new(&dir.path().join("disk"), &["-t", "tmpfs", "-o", "size=64m", "windlass-test"])
    {
        Ok(disk) => disk,
        Err(reason) => {
            windlass_tests::skip(format_args!("no small disk: {reason}"));
            return;
        }
    };
    let config = StoreConfig::sled(disk.dir.join("data"));
    let store = open(&config).unwrap();
    let mut taken = 0;
    let refusal = loop {
        match store.commit(vec![enqueue(taken)]).remove(0) {
            Ok(()) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken * JOBS * 1_000 < 64 << 20, "the store accepted more data than fits on the disk");
    };
    assert!(matches!(refusal, CommitError::Full(_)), "{refusal}");
    assert_eq!(store.space(), Space::Low);
    assert!(taken > 500, "the store refused writes too early, after {taken} batches");
    fill(&disk);
    finish_some(store.as_ref(), taken, &disk);
    // The store must open even on a completely full disk.
    drop(store);
    let store = open(&config).unwrap();
    assert_eq!(count(store.as_ref()), taken * JOBS - FINISHED);
    remove_filler(&disk);
    match store.commit(vec![enqueue(taken)]).remove(0) {
        Err(error) => assert!(matches!(error, CommitError::Full(_)), "{error}"),
        // The commit may succeed, if a checkpoint has freed space since the store was opened.
        Ok(()) => {
            assert_eq!(store.space(), Space::Ample, "a new job was accepted while space was low");
            taken += 1;
        }
    }
    let text = disk.dir.to_str().unwrap();
    run("mount", &["-o", "remount,size=256m", text]).unwrap();
    until_blocking("new jobs are accepted again", Duration::from_secs(5), || {
        (store.space() == Space::Ample).then_some(())
    });
    for batch in taken..taken + 2_000 {
        assert_eq!(store.commit(vec![enqueue(batch)]).remove(0), Ok(()));
    }
    store.close().unwrap();
    drop(store);
    let store = open(&config).unwrap();
    assert_eq!(count(store.as_ref()), (taken + 2_000) * JOBS - FINISHED);
}

/// The number of jobs that finish while the disk is full.
const FINISHED: u64 = 3_000;

/// Acknowledges jobs while the disk is full. This must succeed, because the store reserves space for acks.
fn finish_some(store: &dyn Store, taken: u64, disk: &Mount) {
    for job in 0..FINISHED {
        let ack = Batch { writes: vec![Write::Delete { key: key(job) }], settles: true, queue: None };
        let results = store.commit(vec![ack, enqueue(taken)]);
        assert_eq!(results[0], Ok(()), "ack {job}");
        match &results[1] {
            Err(CommitError::Full(_)) => {}
            // An earlier checkpoint has just freed space. Delete the new jobs and fill the disk again.
            Ok(()) => {
                let new = (taken * JOBS..(taken + 1) * JOBS).map(|job| Write::Delete { key: key(job) });
                let gone = Batch { writes: new.collect(), settles: true, queue: None };
                assert_eq!(store.commit(vec![gone]).remove(0), Ok(()));
                fill(disk);
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(count(store), taken * JOBS - FINISHED);
}

/// Fills the rest of the disk.
fn fill(disk: &Mount) {
    let filled = std::fs::write(disk.dir.join("filler"), vec![7_u8; 300 << 20]);
    assert!(filled.is_err(), "the filler file did not fill the disk");
}

fn remove_filler(disk: &Mount) {
    std::fs::remove_file(disk.dir.join("filler")).unwrap();
}
