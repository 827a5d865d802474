//! Goal: memory does not grow with the backlog, and a restart recovers the whole backlog. Method: the test
//! compares the server's resident memory with two backlogs that are both larger than `--memory`. It then
//! kills and restarts the server, counts the jobs and runs some of them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_core::job::{JobState, Payload};
use windlass_tests::ledger::Ledger;
use windlass_tests::process::Server;
use windlass_worker::{Client, Job, JobCtx, RawPayload, State, Worker};

const RESTART_MAX: Duration = Duration::from_secs(30);
const PAYLOAD_BYTES: usize = 4_096;
/// The numbers of jobs in the two backlogs, which have 64 and 256 MiB of payloads.
const SMALL: u64 = 16_384;
const LARGE: u64 = 65_536;
/// A third of the payloads that the larger backlog adds.
const GROWTH_MIB_MAX: u64 = 64;
/// The smallest allowed value of `--memory`.
const MEMORY_MIB: u64 = 32;

async fn record(_payload: RawPayload, job: JobCtx, State(ledger): State<Arc<Ledger>>) {
    ledger.ran(job.id());
    ledger.ended(job.id());
}

fn mib(bytes: u64) -> u64 {
    bytes / (1024 * 1024)
}

async fn ready(client: &Client) -> Result<u64> {
    Ok(client.list_queues().await?.first().map_or(0, |queue| queue.counts[&JobState::Ready]))
}

/// Enqueues the small backlog and then the rest of the large one. Returns the resident MiB after each.
async fn fill(server: &mut Server, client: &Client) -> Result<[u64; 2]> {
    let payload = Payload::json(vec![b'1'; PAYLOAD_BYTES]);
    let mut resident = [0; 2];
    for (jobs, resident) in [SMALL, LARGE - SMALL].into_iter().zip(&mut resident) {
        // Small requests keep the memory for requests in flight out of the comparison.
        for _ in 0..jobs / 512 {
            client.enqueue_many((0..512).map(|_| Job::raw("record", payload.clone()))).await?;
        }
        *resident = mib(server.process().resident_bytes()?);
    }
    println!("{resident:?} MiB resident with {SMALL} and {LARGE} jobs");
    Ok(resident)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn memory_does_not_grow_with_the_backlog() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[&format!("--memory={MEMORY_MIB}MiB")])?;
    let client = Client::connect(server.address()).await?;
    let [small, large] = fill(&mut server, &client).await?;
    ensure!(large < small + GROWTH_MIB_MAX, "memory grew from {small} to {large} MiB");
    ensure!(ready(&client).await? == LARGE, "some jobs are not ready");
    server.kill()?;
    let killed = Instant::now();
    server.restart()?;
    ensure!(killed.elapsed() < RESTART_MAX, "the restart took {:?}", killed.elapsed());
    client.connected().await;
    ensure!(ready(&client).await? == LARGE, "the restart lost jobs");
    drain_some(&server, usize::try_from(LARGE / 2)?).await?;
    let drained = mib(server.process().resident_bytes()?);
    ensure!(drained < small + GROWTH_MIB_MAX, "memory grew from {small} to {drained} MiB after the restart");
    server.stop()
}

/// Shows that the test above can fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn comparison_of_the_backlogs_detects_a_store_that_keeps_them_in_memory() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--store=memory"])?;
    let client = Client::connect(server.address()).await?;
    let [small, large] = fill(&mut server, &client).await?;
    ensure!(large >= small + GROWTH_MIB_MAX, "memory grew only from {small} to {large} MiB");
    server.stop()
}

/// Jobs in groups cause far more allocation than other jobs, because each checkpoint rewrites one block per
/// job group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn memory_stays_within_the_documented_limit_with_a_backlog_in_many_job_groups() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[&format!("--memory={MEMORY_MIB}MiB")])?;
    let client = Client::connect(server.address()).await?;
    let payload = "x".repeat(98);
    let job = |n: u32| Job::new("record", &payload).map(|job| job.group(format!("g{}", n % 1_000)));
    client.enqueue_many((0..250_000).map(job)).await?;
    check_sizing_rule(&mut server)?;
    server.stop()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn memory_stays_within_the_documented_limit_with_large_jobs_in_many_queues() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[&format!("--memory={MEMORY_MIB}MiB")])?;
    let client = Client::connect(server.address()).await?;
    let queues: Vec<_> = (0..90).map(|n| format!("q{n}")).collect();
    let payload = Payload::json(vec![b'1'; 4_000_000]);
    for queue in &queues {
        client.enqueue(Job::raw("record", payload.clone()).queue(queue.as_str())).await?;
    }
    check_sizing_rule(&mut server)?;
    server.kill()?;
    server.restart()?;
    let ledger = Arc::new(Ledger::default());
    let worker = Worker::builder(server.address()).queues(queues.iter().map(String::as_str)).concurrency(2);
    let worker = worker.state(ledger.clone()).handle("record", record).build().start()?;
    let started = Instant::now();
    while ledger.counts().1 < queues.len() {
        ensure!(started.elapsed() < Duration::from_secs(180), "{} jobs ran", ledger.counts().1);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    worker.stop().await?;
    // Finished jobs must not stay in memory either.
    check_sizing_rule(&mut server)?;
    server.stop()
}

fn check_sizing_rule(server: &mut Server) -> Result<()> {
    let resident = mib(server.process().resident_bytes()?);
    ensure!(resident < 2 * MEMORY_MIB + 256, "{resident} MiB resident");
    Ok(())
}

async fn drain_some(server: &Server, jobs: usize) -> Result<()> {
    let ledger = Arc::new(Ledger::default());
    let worker = Worker::builder(server.address())
        .concurrency(1_000)
        .state(ledger.clone())
        .handle("record", record)
        .build();
    let started = Instant::now();
    let worker = worker.start()?;
    while ledger.counts().1 < jobs {
        ensure!(started.elapsed() < Duration::from_secs(120), "{} of {jobs} jobs ran", ledger.counts().1);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    println!("{jobs} jobs ran in {:?}", started.elapsed());
    Ok(worker.stop().await?)
}
