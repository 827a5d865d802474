//! Checks that the space of jobs is freed when their retention ends, and measures disk and memory under a
//! steady load.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;
use windlass_tests::wait::until_blocking;
use windlass_worker::{Client, Job, JobState, RetentionChange, Worker};

const MIB: u64 = 1024 * 1024;
const MINUTE: Duration = Duration::from_secs(60);

/// The deletions are far too few to fill the memtable or the journal, so only the amount of deleted data can
/// start the checkpoint that frees the blocks.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn idle_server_frees_the_blocks_of_deleted_jobs() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path(), &["--store", &postgres.url()])?;
    let client = Client::connect(server.address()).await?;
    client.change_retention("default", RetentionChange::default().cancelled(60 * MINUTE)).await?;
    let payload = "x".repeat(MIB as usize);
    for _ in 0..30 {
        let job = client.enqueue(Job::new("k", &payload)?).await?;
        client.cancel(job.id).await?;
    }
    let wait_for_blocks = |what: &str, is_reached: fn(u64) -> bool| {
        until_blocking(what, 2 * MINUTE, || {
            // Each query starts a process, so poll less often than usual.
            std::thread::sleep(Duration::from_millis(200));
            let bytes = postgres.sql("SELECT coalesce(sum(length(data)), 0) FROM windlass.block").ok()?;
            is_reached(bytes.parse().ok()?).then_some(())
        });
    };
    wait_for_blocks("a checkpoint has written the history", |bytes| bytes > 10 * MIB);
    client.change_retention("default", RetentionChange::default().cancelled(None)).await?;
    wait_for_blocks("the blocks are deleted", |bytes| bytes < MIB);
    Ok(())
}

/// Runs `WINDLASS_RATE` jobs a second for `WINDLASS_MINUTES` with a retention of one minute, and then stays
/// idle for two minutes. Run it with `--release`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn manual_retention_under_steady_load() -> Result<()> {
    const BATCHES_PER_SECOND: u64 = 10;
    let setting = |name, default: u64| std::env::var(name).map_or(Ok(default), |value| value.trim().parse());
    let (minutes, rate) = (setting("WINDLASS_MINUTES", 20)?, setting("WINDLASS_RATE", 5_000)?);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut server = Server::start(dir.path(), &[])?;
    let client = Client::connect(server.address()).await?;
    client.change_retention("default", RetentionChange::default().succeeded(MINUTE)).await?;
    let worker = Worker::builder(server.address()).concurrency(1_000);
    let _worker = worker.handle("k", |_: String| async {}).build().start()?;
    let payload = "x".repeat(100);
    let mut ticks = tokio::time::interval(Duration::from_millis(1_000 / BATCHES_PER_SECOND));
    println!("minute  succeeded    waiting     stored  stored MiB  disk MiB  memory MiB");
    for minute in 1..=minutes + 2 {
        for _ in 0..60 * BATCHES_PER_SECOND {
            ticks.tick().await;
            if minute <= minutes {
                client.enqueue_many((0..rate / BATCHES_PER_SECOND).map(|_| Job::new("k", &payload))).await?;
            }
        }
        let (queue, kept) = (client.list_queues().await?.remove(0), client.retention("default").await?);
        let (done, waiting, stored) = (queue.succeeded_total, queue.counts[&JobState::Ready], kept.jobs);
        let sizes = [kept.bytes, disk_bytes(dir.path())?, server.process().resident_bytes()?];
        let [size, disk, memory] = sizes.map(|bytes| bytes / MIB);
        println!("{minute:6} {done:10} {waiting:10} {stored:10} {size:11} {disk:9} {memory:11}");
    }
    ensure!(client.retention("default").await?.jobs == 0, "jobs are left after their retention");
    Ok(())
}

/// Returns the space that the files below a directory use. Files that are deleted meanwhile are left out.
fn disk_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)?.flatten() {
        bytes += match entry.metadata() {
            Ok(about) if about.is_dir() => disk_bytes(&entry.path()).unwrap_or(0),
            Ok(about) => std::os::unix::fs::MetadataExt::blocks(&about) * 512,
            Err(_) => 0,
        };
    }
    Ok(bytes)
}
