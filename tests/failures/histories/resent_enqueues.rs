//! Goal: if a crash loses the reply to an enqueue, the client's retry does not run the job twice. Each job
//! represents a shop order that must be charged once.
//!
//! Method: the server is killed between the commit and the reply, with 1,500 other jobs waiting. After the
//! restart all jobs run, so the order's job has finished before the client resends it. The queue's retention
//! time is zero, so the server cannot detect the duplicate by finding the finished job. The tests use the
//! unmodified clients: Python and TypeScript over HTTP, Rust over the native protocol, and a Faktory client.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use windlass_scheduler::fault;
use windlass_tests::clients;
use windlass_tests::process::{Server, cycles};
use windlass_worker::{Client, Error, Job, Worker};

/// The number of jobs ("orders") that the client under test enqueues, one at a time.
const ORDERS: u32 = 12;
/// The number of other jobs that wait in the same queue.
const OTHERS: u32 = 1_500;
/// The first commit at which the server may be killed. Earlier commits are part of its start-up.
const FIRST_KILL: u32 = 4;
/// How long the server stays down. The client's retry backoff grows during this time, so the restarted server
/// runs the waiting jobs before the client resends its enqueue.
const DOWNTIME: Duration = Duration::from_millis(1_500);
/// Timeout for expected events.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A script that enqueues the orders with the single-file Python client.
const PYTHON: &str = "\
import sys
sys.path.insert(0, sys.argv[1])
import windlass
client = windlass.Client(sys.argv[2], patience=60.0)
for number in range(int(sys.argv[3])):
    client.enqueue('order', number, queue='shop', priority=4)
";

/// A script that enqueues the orders with the single-file TypeScript client.
const TYPESCRIPT: &str = "\
const [file, url, orders] = process.argv.slice(1);
const { Client } = await import(file);
const client = new Client(url, { patienceMs: 60_000 });
for (let number = 0; number < Number(orders); number++) {
  await client.enqueue('order', number, { queue: 'shop', priority: 4 });
}
";

/// The client that enqueues the orders.
#[derive(Debug, Clone, Copy)]
enum Shop {
    Python,
    TypeScript,
    Rust,
    Faktory,
}

impl Shop {
    /// Enqueues all orders, one at a time.
    async fn order(self, http: String, native: String, faktory: String) -> Result<()> {
        match self {
            Shop::Python => {
                let (mut python, client) = clients::python().context("Python is no longer available")?;
                python.args(["-c", PYTHON]).arg(client);
                program(python, &http).await?;
            }
            Shop::TypeScript => {
                let (mut node, client) = clients::node().context("Node is no longer available")?;
                node.args(["--input-type=module", "-e", TYPESCRIPT, "--"]).arg(client);
                program(node, &http).await?;
            }
            Shop::Rust => {
                let client = Client::connect(native).await?;
                for number in 0..ORDERS {
                    client.enqueue(Job::new("order", &number)?.queue("shop").priority(4)).await?;
                }
            }
            Shop::Faktory => {
                for number in 0..ORDERS {
                    let job =
                        faktory::Job::builder("order").args(vec![number]).queue("shop").priority(9).build();
                    let begun = Instant::now();
                    // The Faktory client panics if it is dropped after the server has died, so run it in a
                    // separate task to isolate the panic.
                    while !tokio::spawn(push(faktory.clone(), job.clone())).await.unwrap_or(false) {
                        ensure!(begun.elapsed() < TIMEOUT, "order {number} was never accepted");
                        tokio::time::sleep(Duration::from_millis(500)).await;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Runs a client script that enqueues the orders.
async fn program(mut program: Command, http: &str) -> Result<()> {
    program.args([http, &ORDERS.to_string()]);
    let ended = tokio::task::spawn_blocking(move || program.output()).await??;
    ensure!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    Ok(())
}

async fn push(faktory: String, job: faktory::Job) -> bool {
    match faktory::Client::connect_to(&format!("tcp://{faktory}")).await {
        Ok(mut client) => client.enqueue(job).await.is_ok(),
        Err(_) => false,
    }
}

/// How often each order's job has run, by order number.
type Charged = Arc<Mutex<BTreeMap<u32, u32>>>;

fn lock(charged: &Charged) -> MutexGuard<'_, BTreeMap<u32, u32>> {
    charged.lock().expect("no handler panics")
}

/// Runs a worker until all jobs have finished, and returns how often each order's job has run.
async fn serve(server: &Server, ordering: tokio::task::JoinHandle<Result<()>>) -> Result<BTreeMap<u32, u32>> {
    let charged = Charged::default();
    let till = Arc::clone(&charged);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = Worker::builder(server.address())
        .queues(["shop"])
        .concurrency(50)
        .handle("other", |_: u32| async { Ok::<_, String>(()) })
        .handle("order", move |number: serde_json::Value| {
            let till = Arc::clone(&till);
            async move {
                // A Faktory job wraps the order number in a list of arguments.
                let number = number.get(0).unwrap_or(&number).as_u64().ok_or("no number")?;
                let number = u32::try_from(number).map_err(|e| e.to_string())?;
                *lock(&till).entry(number).or_default() += 1;
                Ok::<_, String>(())
            }
        })
        .build();
    let working = tokio::spawn(worker.run_until(async { drop(stopped.await) }));
    tokio::time::timeout(TIMEOUT, ordering).await.context("the client did not finish")???;
    let client = Client::connect(server.address()).await?;
    let begun = Instant::now();
    while client.list_queues().await?.iter().any(|queue| {
        let waits = |state| queue.counts.get(&state).copied().unwrap_or(0) > 0;
        waits(windlass_core::job::JobState::Ready) || waits(windlass_core::job::JobState::Running)
    }) {
        ensure!(begun.elapsed() < TIMEOUT, "some jobs did not finish");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(stop);
    working.await??;
    Ok(lock(&charged).clone())
}

async fn one_crash(shop: Shop, at: u32) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    {
        let client = Client::connect(server.address()).await?;
        let other = |n: u32| Ok::<_, Error>(Job::new("other", &n)?.queue("shop"));
        client.enqueue(other(0)?).await?;
        client.set_retention("shop", 0).await?;
        client.enqueue_many((1..OTHERS).map(other)).await?;
    }
    server.stop()?;
    server.setting.env = vec![(fault::VARIABLE.to_owned(), format!("journal.after_sync=kill@{at}"))];
    server.restart()?;
    server.setting.env.clear();
    let http = format!("http://{}", server.http);
    let mut ordering = tokio::spawn(shop.order(http, server.address(), server.faktory.to_string()));
    while server.process().is_running()? {
        if let Ok(ended) = tokio::time::timeout(Duration::from_millis(10), &mut ordering).await {
            bail!("the client finished, but the server was not killed at commit {at}: {ended:?}");
        }
    }
    tokio::time::sleep(DOWNTIME).await;
    server.restart()?;
    let charged = serve(&server, ordering).await?;
    let once = (0..ORDERS).map(|number| (number, 1)).collect::<BTreeMap<_, _>>();
    ensure!(charged == once, "{shop:?}, killed at commit {at}: charges per order: {charged:?}");
    Ok(())
}

async fn crashes(shop: Shop) -> Result<()> {
    for run in 0..cycles(2) {
        one_crash(shop, FIRST_KILL + run % (ORDERS - 4)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn python_client_retry_does_not_duplicate_a_job() -> Result<()> {
    if clients::python().is_none() {
        return Ok(());
    }
    crashes(Shop::Python).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn typescript_client_retry_does_not_duplicate_a_job() -> Result<()> {
    if clients::node().is_none() {
        return Ok(());
    }
    crashes(Shop::TypeScript).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn rust_client_retry_does_not_duplicate_a_job() -> Result<()> {
    crashes(Shop::Rust).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn faktory_client_retry_does_not_duplicate_a_job() -> Result<()> {
    crashes(Shop::Faktory).await
}
