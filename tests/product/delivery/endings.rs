//! Tests the typed API of the Rust library for failure hooks and signals by key.

use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use windlass_tests::process::Server;
use windlass_worker::{
    Client, Error, Job, JobCtx, JobKind, JobState, Signal, SignalOptions, TooLate, Unique, Verdict, Worker,
};

const TIMEOUT: Duration = Duration::from_secs(30);
const PAID: Signal<u64> = Signal::new("paid");

#[derive(Serialize, Deserialize, Job)]
#[job(queue = "orders", unique = Unique::by(["id"]).per_queue())]
struct Order {
    id: u64,
}

#[tokio::test]
async fn first_worker_starts_a_hook_for_each_job_of_the_backlog() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    Client::connect(server.address()).await?.enqueue_many((0..20).map(|id| Order { id })).await?;
    let (sender, mut hooks) = mpsc::channel(20);
    let release = move |order: Order, job: JobCtx| {
        let sender = sender.clone();
        async move { sender.send((order.id, job.ended().map(|ended| ended.state))).await.map_err(|_| "closed") }
    };
    let worker =
        Worker::builder(server.address()).gossip(false).register(async |_: Order| Verdict::dead("no stock"));
    let worker = worker.on_failure(release).build().start()?;
    let mut ended = Vec::new();
    while ended.len() < 20 {
        ended.extend(tokio::time::timeout(TIMEOUT, hooks.recv()).await?);
    }
    ended.sort_unstable();
    assert_eq!(ended, Vec::from_iter((0..20).map(|id| (id, Some(JobState::Dead)))));
    Ok(worker.stop().await?)
}

#[tokio::test]
async fn typed_signal_reaches_its_job_by_either_key() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &["--test"])?;
    let client = Client::connect(server.address()).await?;
    let order = async |_: Order, job: JobCtx| Ok::<_, Error>(job.wait_for(PAID, Duration::MAX).await?);
    let worker = Worker::builder(server.address()).gossip(false).register(order).build().start()?;

    let unique = Unique::key("order-1").per_queue();
    let first = client.enqueue(Order { id: 1 }.job().unique(unique)).await?.id;
    let second = client.enqueue(Order { id: 2 }.job().idempotency_key("order-2")).await?.id;
    let third = client.enqueue(Order { id: 3 }).await?.id;
    client.by_key::<Order>("order-1")?.signal(PAID, &10).await?;
    client.by_idempotency_key::<Order>("order-2").signal(PAID, &20).await?;
    client.holder_of(Order { id: 3 })?.signal(PAID, &30).await?;
    for (id, cents) in [(first, 10), (second, 20), (third, 30)] {
        assert_eq!(client.job(id).wait::<u64>(TIMEOUT).await?, cents);
    }

    let options = SignalOptions::default().idempotency_key("evt2");
    let late = client.by_idempotency_key::<Order>("order-2").signal_with("refunded", &20, options).await;
    assert_eq!(late.unwrap_err().too_late(), Some(TooLate::Ended));
    Ok(worker.stop().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_of_a_signal_is_that_of_the_other_clients() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &["--test"])?;
    let client = Client::connect(server.address()).await?;
    let order = client.job(client.enqueue(Order { id: 1 }).await?.id);
    // Python and TypeScript send the second key in place of the first.
    for (key, is_duplicate) in [("évt", false), ("2d194a2d-23d7-8b8b-862f-2503219233e0", true)] {
        let sent = order.signal_with(PAID, &10, SignalOptions::default().idempotency_key(key)).await?;
        assert_eq!(sent.duplicate, is_duplicate);
    }
    Ok(())
}
