//! Goal: a delayed job never starts early, and starts only slightly late. Method: one request enqueues a
//! thousand delayed jobs on an idle server, and the handler compares each due time with its clock. An early
//! start fails the test. Lateness is printed and has only a loose bound, because the test machine may be
//! busy.
//!
//! `WINDLASS_BINARY=target/release/windlass cargo test -p windlass-tests --test failures crashes::delays --
//! --include-ignored --nocapture`

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use windlass_tests::process::{Server, cycles};
use windlass_worker::{Client, Job, State, Worker};

const JOBS: u64 = 1_000;

fn now_us() -> i128 {
    i128::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_micros())
        .expect("fits")
}

async fn note(due_us: i64, State(lateness): State<Arc<Mutex<Vec<i128>>>>) {
    lateness.lock().expect("the lock is not poisoned").push(now_us() - i128::from(due_us));
}

/// The due times are so far apart that each job gets its own record in the store. The tight bound on lateness
/// needs an idle machine, so it applies only when `WINDLASS_CHAOS` is set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn delayed_job_never_starts_early() -> Result<()> {
    never_early(8, if cycles(0) > 0 { 50 } else { 1_000 }).await
}

/// The server may start these jobs up to 20 ms late, because it stores jobs with close due times in one
/// record. The allowed lateness is generous, because a debug build on a busy machine cannot run a thousand
/// jobs per second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closely_spaced_delayed_jobs_never_start_early() -> Result<()> {
    never_early(1, 1_000).await
}

async fn never_early(apart_ms: u64, late_ms_max: i128) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let client = Client::connect(server.address()).await?;
    let lateness = Arc::new(Mutex::new(Vec::<i128>::new()));
    let worker = Worker::builder(server.address())
        .concurrency(16)
        .state(lateness.clone())
        .handle("note", note)
        .build();
    let worker = worker.start()?;
    let base = SystemTime::now() + Duration::from_millis(1_500);
    let jobs = (0..JOBS).map(|n| {
        let due = base + Duration::from_millis(n * apart_ms);
        let due_us = due.duration_since(UNIX_EPOCH).expect("after 1970").as_micros();
        Job::new("note", &(due_us as i64 / 1_000 * 1_000)).map(|job| job.run_at(due))
    });
    client.enqueue_many(jobs).await?;
    let full = || lateness.lock().expect("the lock is not poisoned").len() as u64 == JOBS;
    for _ in 0..600 {
        if full() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ensure!(full(), "not all delayed jobs ran");
    let mut late = lateness.lock().expect("the lock is not poisoned").clone();
    late.sort_unstable();
    let at = |p: usize| late[late.len() * p / 1_000];
    println!(
        "lateness of {JOBS} delayed jobs, {apart_ms} ms apart: p50 {} µs, p99 {} µs, max {} µs",
        at(500),
        at(990),
        late[late.len() - 1]
    );
    ensure!(late[0] >= 0, "a job started {} µs early", -late[0]);
    ensure!(at(500) < late_ms_max * 1_000, "half of the jobs started more than {late_ms_max} ms late");
    worker.stop().await?;
    server.stop()
}
