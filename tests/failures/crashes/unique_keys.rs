//! Goal: after `kill -9` of the server, two jobs with the same unique key never run at once, and no key stays
//! held. Method: producers enqueue jobs with a few keys while the server is killed repeatedly, and the
//! handler records which jobs overlap.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use windlass_tests::process::{Server, cycles};
use windlass_tests::runs::Runs;
use windlass_worker::{Client, Job, JobCtx, State, Unique, Worker};

const ACCOUNTS: u8 = 4;
/// The number of job runs to wait for between two kills, so that every server process does some work.
const RUNS_BETWEEN_KILLS: usize = 8;

async fn import(account: u8, job: JobCtx, State(runs): State<Arc<Runs>>) {
    runs.run(account.to_string(), &job, Duration::from_millis(3)).await;
}

/// A builder method that gives a job its unique key.
type MakeUnique = fn(Job, Unique) -> Job;

fn job_for(account: u8, unique: MakeUnique) -> Job {
    unique(Job::new("import", &account).expect("a number is JSON"), Unique::payload())
}

async fn produce(client: Client, account: u8, unique: MakeUnique, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        if client.enqueue(job_for(account, unique)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn jobs_with_the_same_unique_key_never_overlap_when_the_server_is_killed() -> Result<()> {
    check_no_overlap(Job::unique).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn jobs_with_rerun_never_overlap_when_the_server_is_killed() -> Result<()> {
    check_no_overlap(Job::unique_rerun).await
}

async fn check_no_overlap(unique: MakeUnique) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let (runs, stop) = (Arc::new(Runs::at_once(1)), Arc::new(AtomicBool::new(false)));
    let client = Client::connect(server.address()).await?;
    let producers =
        (0..2 * ACCOUNTS).map(|n| tokio::spawn(produce(client.clone(), n % ACCOUNTS, unique, stop.clone())));
    let producers: Vec<_> = producers.collect();
    let worker = Worker::builder(server.address())
        .queues(["default"])
        .concurrency(16)
        .state(runs.clone())
        .handle("import", import)
        .build();
    let worker = worker.start()?;
    let kills = cycles(10);
    for cycle in 0..kills {
        runs.more(RUNS_BETWEEN_KILLS).await?;
        tokio::time::sleep(Duration::from_millis(u64::from(cycle * 37 % 240))).await;
        server.kill()?;
        server.restart()?;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    stop.store(true, Ordering::Relaxed);
    for producer in producers {
        producer.await?;
    }
    // Check that no unique key was leaked: a new job must be able to run for each key.
    for account in 0..ACCOUNTS {
        let id = client.enqueue(job_for(account, unique)).await?.id;
        client.wait::<()>(id, Duration::from_secs(30)).await?;
        anyhow::ensure!(
            !client.enqueue(job_for(account, unique)).await?.duplicate,
            "the key of {id} was not free"
        );
    }
    println!("{kills} kills: {} runs for {ACCOUNTS} accounts", runs.count());
    runs.check()?;
    worker.stop().await?;
    server.stop()
}
