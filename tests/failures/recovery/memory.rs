//! Tests that a server with many queues needs about as much memory for a restart as it did before.

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::ops;
use windlass_tests::process::{Server, job_count};
use windlass_worker::Client;

/// The number of requests in flight.
const REQUESTS: usize = 32;

/// Enqueues `jobs` small jobs in each queue. A recovered queue has read the store before it confirms them.
async fn fill(server: &Server, queues: usize, jobs: usize) -> Result<()> {
    let client = Client::connect(server.address()).await?;
    let enqueue = async |number| {
        let jobs = vec![JobSpec::new("k", Payload::json("1")); jobs];
        client.call(ops::Enqueue { queue: format!("q{number}").parse()?, jobs }).await?;
        anyhow::Ok(())
    };
    stream::iter(0..queues).map(enqueue).buffer_unordered(REQUESTS).try_collect().await
}

/// Returns the peak memory in bytes of an empty server, with the queues, and after a kill and a restart.
async fn peaks(queues: usize, jobs: usize) -> Result<[u64; 3]> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--log", "warn"])?;
    let empty = server.process().peak_bytes()?;
    fill(&server, queues, jobs).await?;
    let before = server.process().peak_bytes()?;
    server.kill()?;
    server.restart()?;
    fill(&server, queues, 1).await?;
    Ok([empty, before, server.process().peak_bytes()?])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_queue_needs_about_as_much_memory_as_a_new_one() -> Result<()> {
    let [empty, before, after] = peaks(4_000, 1).await?;
    // Opening the store takes up to 35 MiB whatever it holds. The margin is about 50 MiB.
    ensure!(
        after < before + (before - empty) / 4 * 3,
        "bytes: {empty} empty, {before} before, {after} after"
    );
    Ok(())
}

/// `WINDLASS_JOBS` sets the number of jobs in each queue, and `WINDLASS_BINARY` the server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn manual_memory_of_many_queues() -> Result<()> {
    for queues in [2_000, 20_000] {
        let [empty, before, after] = peaks(queues, job_count(1)?).await?.map(|bytes| bytes >> 20);
        println!(
            "{queues} queues: peaks of {empty} MiB empty, {before} MiB filled, {after} MiB after a restart"
        );
    }
    Ok(())
}
