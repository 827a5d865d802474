//! Backs up a server while jobs arrive and run, and checks the copy job by job.
//!
//! One producer numbers the jobs of the queue `backlog`, which has no worker. A consistent copy therefore has
//! exactly the numbers below some limit, and the limit includes every job that was confirmed before the
//! backup. The queue `load` runs as many jobs as it can.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_core::job::JobState;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until;
use windlass_worker::{Client, Job, RawPayload, Worker};

use super::{TIMEOUT, backup, expect};

/// The number of jobs that the queue `load` holds at most.
const LOAD_JOBS_MAX: u64 = 20_000;

#[derive(Default)]
struct Counters {
    /// The confirmed jobs of the queue `backlog`.
    confirmed: AtomicU64,
    /// The jobs of the queue `load` that have run.
    ran: AtomicU64,
}

/// Enqueues jobs with payloads of about 100 bytes.
async fn enqueue(client: &Client, queue: &str, numbers: Range<u64>) -> Result<()> {
    let padding = "x".repeat(90);
    let jobs = numbers.map(|number| Ok(Job::new("numbered", &(number, &padding))?.queue(queue)));
    client.enqueue_many(jobs.collect::<Result<Vec<_>>>()?).await?;
    Ok(())
}

/// Keeps both queues busy. Returns only after an error.
async fn produce(client: &Client, counters: &Counters) -> Result<()> {
    let load = async {
        for first in (0..).step_by(2_000) {
            until("jobs run", TIMEOUT, async || first < counters.ran.load(Relaxed) + LOAD_JOBS_MAX).await?;
            enqueue(client, "load", first..first + 2_000).await?;
        }
        anyhow::Ok(())
    };
    let backlog = async {
        for number in counters.confirmed.load(Relaxed).. {
            enqueue(client, "backlog", number..number + 1).await?;
            counters.confirmed.store(number + 1, Relaxed);
        }
        anyhow::Ok(())
    };
    tokio::try_join!(load, backlog).map(drop)
}

/// Fills the backlog, and runs `windlass backup` through `address` under load. Returns the number of jobs
/// that were confirmed before the command began. The usual rate is measured for `baseline`.
async fn back_up_under_load(address: &str, copy: &Path, jobs: u64, baseline: Duration) -> Result<u64> {
    let client = Client::connect(address).await?;
    for first in (0..jobs).step_by(100_000) {
        enqueue(&client, "backlog", first..jobs.min(first + 100_000)).await?;
    }
    let counters = Arc::new(Counters { confirmed: jobs.into(), ..Counters::default() });
    let theirs = Arc::clone(&counters);
    let count = move |_: RawPayload| {
        theirs.ran.fetch_add(1, Relaxed);
        async {}
    };
    let worker =
        Worker::builder(address).queues(["load"]).concurrency(8_000).handle("numbered", count).build();
    let mut command = tokio::process::Command::from(backup(copy, &["--server", address, "--no-follow"]));
    let measure = async {
        until("the load starts", TIMEOUT, async || counters.ran.load(Relaxed) > 0).await?;
        let mark = || (Instant::now(), counters.ran.load(Relaxed));
        let rate = |(since, ran): (Instant, u64)| (mark().1 - ran) as f64 / since.elapsed().as_secs_f64();
        let before = mark();
        tokio::time::sleep(baseline).await;
        let (usual, confirmed, begun) = (rate(before), counters.confirmed.load(Relaxed), mark());
        let output = command.kill_on_drop(true).output().await?;
        let (meanwhile, took) = (rate(begun), begun.0.elapsed());
        expect(&output, 0, "copied and verified")?;
        print!("{}", String::from_utf8_lossy(&output.stdout));
        println!(
            "backup of {confirmed} jobs: {took:.1?}; {usual:.0} jobs/s before, {meanwhile:.0} meanwhile"
        );
        Ok(confirmed)
    };
    tokio::select! {
        confirmed = measure => confirmed,
        ended = produce(&client, &counters) => anyhow::bail!("the producers have stopped: {ended:?}"),
        ended = worker.run_until(std::future::pending()) => anyhow::bail!("the worker has stopped: {ended:?}"),
    }
}

/// Runs all jobs of the restored backlog, and checks that their numbers have no gap and reach `confirmed`.
async fn check_backlog(server: &Server, confirmed: u64) -> Result<()> {
    let queues = Client::connect(server.address()).await?.list_queues().await?;
    let backlog = queues.iter().filter(|queue| queue.name.as_str() == "backlog");
    let stored: u64 = backlog.filter_map(|queue| queue.counts.get(&JobState::Ready)).sum();
    ensure!(stored >= confirmed, "the copy has {stored} of {confirmed} confirmed jobs");
    let numbers = Arc::new(Mutex::new(Vec::new()));
    let theirs = Arc::clone(&numbers);
    let record = move |(number, _): (u64, String)| {
        theirs.lock().expect("not poisoned").push(number);
        async {}
    };
    let worker = Worker::builder(server.address()).queues(["backlog"]).concurrency(8_000);
    let all_ran = async || numbers.lock().expect("not poisoned").len() as u64 >= stored;
    // After a timeout, the comparison below fails.
    let done = async { drop(until("all jobs run", 5 * TIMEOUT, all_ran).await) };
    worker.handle("numbered", record).build().run_until(done).await?;
    let mut numbers = numbers.lock().expect("not poisoned");
    numbers.sort_unstable();
    ensure!(numbers.iter().copied().eq(0..stored), "the copy does not have exactly the first {stored} jobs");
    Ok(())
}

async fn embedded_store(jobs: u64, baseline: Duration) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (server, copy) = (Server::start(&dir.path().join("data"), &[])?, dir.path().join("copy"));
    let confirmed = back_up_under_load(&server.address(), &copy, jobs, baseline).await?;
    drop(server);
    expect(&Command::new(binary()).args(["doctor", "--data-dir"]).arg(&copy).output()?, 0, "intact")?;
    check_backlog(&Server::start(&copy, &[])?, confirmed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn backup_under_load_has_every_job_that_was_confirmed_before() -> Result<()> {
    embedded_store(20_000, Duration::from_millis(200)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement; run by hand on a release build"]
async fn manual_backup_of_ten_million_jobs_under_load() -> Result<()> {
    embedded_store(10_000_000, Duration::from_secs(10)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn postgres_store_is_backed_up_through_a_standby_and_restored_into_an_empty_database() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let (url, copy) = (postgres.url(), dir.path().join("copy"));
    let owner = Server::start(dir.path(), &["--store", &url, "--name", "owner"])?;
    let standby = Server::start(dir.path(), &["--store", &url, "--name", "standby"])?;
    let confirmed = back_up_under_load(&standby.address(), &copy, 20_000, Duration::from_millis(200)).await?;
    drop((standby, owner));
    postgres.sql("DROP SCHEMA windlass CASCADE")?;
    expect(&Command::new(binary()).args(["store", "copy"]).arg(&copy).arg(&url).output()?, 0, "copied")?;
    check_backlog(&Server::start(dir.path(), &["--store", &url, "--name", "restored"])?, confirmed).await
}
