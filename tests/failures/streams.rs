//! Goal: every confirmed message is once in its stream and its queues, in one order, whenever the server is
//! killed. Method: a producer publishes numbered messages in batches, and resends a batch whose answer was
//! lost. Three readers and a subscribed queue follow the stream while the server is killed.
//!
//! `WINDLASS_JOBS` sets the number of messages, `WINDLASS_CHAOS` that of the kills, and `WINDLASS_BINARY` the
//! server.

mod damage;
mod memory;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_tests::process::{Server, cycles, job_count};
use windlass_tests::wait::until;
use windlass_worker::{Client, JobCtx, JobId, Message, State, StreamChange, StreamStart, Worker};

use crate::cluster::fleet::Fleet;

/// Timeout for the messages between two kills. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(300);
/// One in this many messages also goes to a queue that is bound to its topic.
const BOUND_INTERVAL: u64 = 100;

/// For each number, the job that has run with it.
struct Runs {
    ids: Vec<std::sync::OnceLock<JobId>>,
    distinct: AtomicU64,
    copies: AtomicU64,
}

async fn record(number: usize, job: JobCtx, State(runs): State<Arc<Runs>>) {
    if runs.ids[number].set(job.id()).is_ok() {
        runs.distinct.fetch_add(1, Relaxed);
    } else if runs.ids[number].get() != Some(&job.id()) {
        runs.copies.fetch_add(1, Relaxed);
    }
}

async fn produce(
    client: Client,
    total: u64,
    (published, allowed): (Arc<AtomicU64>, Arc<AtomicU64>),
) -> Result<()> {
    let mut first = 0;
    while first < total {
        while first >= allowed.load(Relaxed) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let end = total.min(first + rand::random_range(1..=(total / 300).clamp(1, 2_000)));
        let topic = |number: u64| if number.is_multiple_of(BOUND_INTERVAL) { "n.round" } else { "n.other" };
        let messages: Result<Vec<_>, _> =
            (first..end).map(|number| Message::new(topic(number), &number)).collect();
        client.publish_many(messages?).await?;
        first = end;
        published.store(end, Relaxed);
    }
    Ok(())
}

/// Checks that the stream has exactly the numbers in order, and returns the sum of their offsets.
async fn read(client: Client, consumer: Option<&'static str>, total: u64) -> Result<u64> {
    let stream = client.stream("log").from(StreamStart::First);
    let mut reader = consumer.into_iter().fold(stream, windlass_worker::StreamHandle::consumer).read();
    let mut offsets = 0;
    for expected in 0..total {
        let message = reader.next().await?;
        let number = message.as_ref().map(windlass_worker::StreamMessage::json::<u64>).transpose()?;
        ensure!(number == Some(expected), "read {message:?} instead of {expected}");
        offsets += message.map_or(0, |message| message.offset);
    }
    Ok(offsets)
}

/// `kill` kills a server and returns when another process serves requests.
async fn run(address: String, kills: u64, mut kill: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    let (total, started) = (job_count(30_000)? as u64, Instant::now());
    let connect = || Client::builder(address.clone()).give_up_after(TIMEOUT).connect();
    let client = connect().await?;
    client.stream("log").set(StreamChange::default().topics(["n.*"]).max_bytes(None)).await?;
    client.stream("log").from(StreamStart::First).subscribe("fed").await?;
    client.subscribe("bound", ["n.round"]).await?;
    let ids = std::iter::repeat_with(Default::default).take(total as usize).collect();
    let runs = Arc::new(Runs { ids, distinct: 0.into(), copies: 0.into() });
    let worker = Worker::builder(address.clone()).queues(["fed"]).concurrency(2_000).state(runs.clone());
    let worker = worker.handle("n.*", record).build().start()?;
    let mut readers = Vec::new();
    for consumer in [None, None, Some("audit")] {
        readers.push(tokio::spawn(read(connect().await?, consumer, total)));
    }
    let (published, allowed, part) = (Arc::default(), Arc::<AtomicU64>::default(), total.div_ceil(kills + 1));
    let producer = tokio::spawn(produce(client.clone(), total, (Arc::clone(&published), allowed.clone())));
    for parts in 0..kills {
        allowed.store((parts + 1) * part, Relaxed);
        let count = total.min(parts * part + rand::random_range(1..=part / 2));
        until("a publish", TIMEOUT, async || published.load(Relaxed) >= count || producer.is_finished())
            .await?;
        kill().await?;
    }
    allowed.store(total, Relaxed);
    producer.await??;
    let sums = tokio::time::timeout(TIMEOUT, futures_util::future::try_join_all(readers)).await??;
    let sums = sums.into_iter().collect::<Result<Vec<_>>>()?;
    ensure!(sums.iter().all(|sum| *sum == sums[0]), "the readers saw different offsets");
    until("all jobs run", TIMEOUT, async || runs.distinct.load(Relaxed) == total).await?;
    let is_drained = async || {
        client
            .stream("log")
            .get()
            .await
            .is_ok_and(|view| view.consumers.iter().all(|it| !it.is_queue || it.lag == 0))
    };
    until("the subscription is at the end", TIMEOUT, is_drained).await?;
    worker.stop().await?;
    ensure!(runs.copies.load(Relaxed) == 0, "a message became two jobs");
    ensure!(
        client.stream("log").get().await?.end == total,
        "the stream has more messages than were published"
    );
    let bound = client.list_queues().await?.into_iter().find(|queue| queue.name.as_str() == "bound");
    let bound = bound.map(|queue| queue.counts.values().sum::<u64>());
    ensure!(bound == Some(total.div_ceil(BOUND_INTERVAL)), "the bound queue has {bound:?} jobs");
    println!("{total} messages and {kills} kills in {:.1?}", started.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn readers_and_a_subscription_see_each_message_once_after_kills() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--grace", "10s"])?;
    run(server.address(), cycles(10).into(), async || crate::workflows::crash(&mut server)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn readers_and_a_subscription_see_each_message_once_after_fail_overs() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["one", "two"], false)? else { return Ok(()) };
    let address = fleet.addresses().join(",");
    let kill = async || {
        let (owner, _) = fleet.owner()?;
        fleet.node(&owner).kill()?;
        fleet.wait_for_new_owner(&owner, TIMEOUT).await?;
        fleet.node(&owner).restart()
    };
    run(address, cycles(3).into(), kill).await
}
