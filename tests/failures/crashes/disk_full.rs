//! Goal: when the disk is full, enqueues fail with `StoreFull`, running jobs can still be acknowledged, and
//! the server recovers by itself once there is space. Method: the data directory is on a small tmpfs, which
//! the test fills with a file. The test is skipped if no tmpfs can be mounted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use windlass_tests::disk::Disk;
use windlass_tests::ledger::Ledger;
use windlass_tests::process::Server;
use windlass_worker::{Client, ErrorCode, Job, JobCtx, State, Worker};

async fn hold(
    _payload: u64,
    job: JobCtx,
    State((ledger, gate)): State<(Arc<Ledger>, Arc<tokio::sync::Semaphore>)>,
) {
    ledger.ran(job.id());
    let _permit = gate.acquire().await;
    ledger.ended(job.id());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enqueue_fails_while_the_disk_is_full_and_then_recovers() -> Result<()> {
    let disk = match Disk::mount(192) {
        Ok(disk) => disk,
        Err(why) => {
            windlass_tests::skip(format_args!("no small disk: {why}"));
            return Ok(());
        }
    };
    let mut server = Server::start(&disk.path().join("data"), &[])?;
    let client = Client::connect(server.address()).await?;
    let (ledger, gate) = (Arc::new(Ledger::default()), Arc::new(tokio::sync::Semaphore::new(0)));
    let worker = Worker::builder(server.address())
        .concurrency(32)
        .state((ledger.clone(), gate.clone()))
        .handle("hold", hold)
        .build();
    let worker = worker.start()?;
    for n in 0..32u64 {
        ledger.confirmed(client.enqueue(Job::new("hold", &n)?).await?.id);
    }
    while ledger.counts().1 < 32 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let api = windlass_tests::api::Api::new(server.http);
    api.ok("PUT /schedules/clean", &serde_json::json!({"cron": "@yearly", "kind": "clean", "queue": "tidy"}));
    disk.fill()?;
    let refused = refusal(&client).await?;
    ensure!(refused == ErrorCode::StoreFull, "expected StoreFull, got {refused:?}");
    // A schedule may have one job in the reserve.
    api.post("/schedules/clean/trigger");
    api.refused("POST /schedules/clean/trigger", &serde_json::json!({}), "store_full");
    api.take_from("tidy", "clean").ack(serde_json::Value::Null);
    // The running jobs finish, and the server accepts their acknowledgements.
    gate.add_permits(32);
    ledger.settled(Duration::from_secs(10)).await?;
    let running = async || {
        client.list_queues().await.map(|queues| queues[0].counts[&windlass_core::job::JobState::Running])
    };
    let waiting = Instant::now();
    while running().await? > 0 {
        ensure!(waiting.elapsed() < Duration::from_secs(10), "acks are not accepted while the disk is full");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    disk.free()?;
    let freed = Instant::now();
    while client.enqueue(Job::new("hold", &0)?).await.is_err() {
        ensure!(
            freed.elapsed() < Duration::from_secs(10),
            "the server still refuses jobs after space was freed"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    println!("service resumed {:?} after space came back", freed.elapsed());
    worker.stop().await?;
    server.stop()?;
    server.restart()
}

/// Enqueues jobs until the server refuses one, and returns the error code.
async fn refusal(client: &Client) -> Result<ErrorCode> {
    for n in 0..100_000u64 {
        let job = Job::new("never", &"x".repeat(4_000))?.queue("backlog").tag(n.to_string());
        if let Err(error) = client.enqueue(job).await {
            return match error.code() {
                Some(code) => Ok(code),
                None => bail!("the error has no code: {error}"),
            };
        }
    }
    bail!("the server keeps accepting jobs although the disk is full")
}
