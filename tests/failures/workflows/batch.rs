//! Goal: the counts of a batch are exact and each of its callbacks is enqueued once, whenever the server is
//! killed. Method: a producer fills a batch over three queues while a worker runs its jobs, and the server is
//! killed ten times. Every thousandth job dies. No worker takes the callbacks, so they can be counted.
//!
//! `WINDLASS_JOBS` sets the size of the batch, and `WINDLASS_BINARY` the server.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{BatchAddition, NodeRef, ops};
use windlass_tests::api::{Api, node};
use windlass_tests::process::{Server, job_count};
use windlass_tests::wait::until;
use windlass_worker::{Client, JobCtx, State, Verdict, Worker};

use crate::cluster::fleet::Fleet;

const QUEUES: [&str; 3] = ["a", "b", "c"];
const KILLS: usize = 10;
/// The number of equal parts of the batch. Each kill follows one part and happens while the next is added.
const PARTS: usize = KILLS + 1;
const DEATH_INTERVAL: usize = 1_000;
const ADDITION_JOBS_MAX: usize = 5_000;
/// Timeout for one part. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(300);

struct Progress {
    /// For each number, the id of the job that has run with it.
    ids: Vec<OnceLock<JobId>>,
    ran: AtomicUsize,
    /// The number of runs whose number had already run in a job with another id.
    copies: AtomicUsize,
    /// The number of jobs that the producer may add so far.
    allowed: AtomicUsize,
}

async fn member(number: usize, job: JobCtx, State(progress): State<Arc<Progress>>) -> Verdict {
    if progress.ids[number].set(job.id()).is_ok() {
        progress.ran.fetch_add(1, Relaxed);
    } else if progress.ids[number].get() != Some(&job.id()) {
        progress.copies.fetch_add(1, Relaxed);
    }
    if number.is_multiple_of(DEATH_INTERVAL) { Verdict::dead("bounced") } else { Verdict::done() }
}

async fn produce(client: Client, progress: Arc<Progress>) -> Result<()> {
    let total = progress.ids.len();
    let size = (total / PARTS / 10).clamp(1, ADDITION_JOBS_MAX);
    let to = NodeRef { workflow: "w".to_owned(), node: "mails".to_owned() };
    for (turn, first) in (0..total).step_by(size).enumerate() {
        while first >= progress.allowed.load(Relaxed) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let mut jobs = Vec::new();
        for number in first..total.min(first + size) {
            // Alternate between one queue and all of them, because the server commits these differently.
            let queue = QUEUES[if turn % 2 == 0 { turn } else { number } % QUEUES.len()];
            jobs.push((queue.parse()?, JobSpec::new("member", Payload::json(number.to_string()))));
        }
        // The client resends a request with a key until it is answered.
        let addition = BatchAddition { to: to.clone(), jobs, key: Some(first.to_string()) };
        client.call(ops::AddToBatch { addition: Box::new(addition), offset: None }).await?;
    }
    client.call(ops::CloseBatch { node: to }).await?;
    Ok(())
}

/// Runs the batch. `kill` kills a server and returns when another process serves requests.
async fn run_batch(api: Api, address: String, mut kill: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    let (total, started) = (job_count(20_000)?, Instant::now());
    let callback = |on: &str| json!({"queue": "callbacks", "after": [{"node": "mails", "on": on}]});
    let [party, report, alarm] = ["success", "end", "death"].map(callback);
    api.start("w", json!({"mails": {"batch": {}}, "party": party, "report": report, "alarm": alarm}));
    let ids = std::iter::repeat_with(OnceLock::new).take(total).collect();
    let part = total.div_ceil(PARTS);
    let progress = Arc::new(Progress { ids, ran: 0.into(), copies: 0.into(), allowed: part.into() });
    let worker = Worker::builder(address.clone()).queues(QUEUES).concurrency(500).state(progress.clone());
    let worker = worker.handle("member", member).build().start()?;
    let client = Client::builder(address).give_up_after(TIMEOUT).connect().await?;
    let producer = tokio::spawn(produce(client, progress.clone()));
    for parts in 1..=KILLS {
        let has_run = async |count: usize| {
            until("jobs run", TIMEOUT, async || progress.ran.load(Relaxed) >= count || producer.is_finished())
                .await
        };
        has_run(parts * part).await?;
        progress.allowed.store((parts + 1) * part, Relaxed);
        has_run(parts * part + rand::random_range(0..=part / 4)).await?;
        kill().await?;
    }
    producer.await??;
    until("all jobs run", TIMEOUT, async || progress.ran.load(Relaxed) == total).await?;
    let view = api.until_node("w", "report", "running");
    worker.stop().await?;
    ensure!(progress.copies.load(Relaxed) == 0, "jobs were added twice");
    check_counts(&api, &view, total);
    println!("{total} jobs and {KILLS} kills in {:.1?}", started.elapsed());
    Ok(())
}

fn check_counts(api: &Api, view: &Value, total: usize) {
    let dead = total.div_ceil(DEATH_INTERVAL);
    let counts = json!({"total": total, "succeeded": total - dead, "dead": dead, "cancelled": 0});
    for (key, count) in counts.as_object().into_iter().flatten() {
        assert_eq!(&node(view, "mails")["batch"][key], count, "{key}");
    }
    assert_eq!(node(view, "party")["state"], "held");
    let in_queues = |state: &str| -> u64 {
        let count = |queue| api.get(&format!("/queues/{queue}"))["queue"]["counts"][state].as_u64();
        QUEUES.into_iter().filter_map(count).sum()
    };
    assert_eq!(["ready", "running", "dead"].map(in_queues), [0, 0, dead as u64]);
    let mut callbacks = api.jobs("callbacks", "ready");
    callbacks.sort_by_key(|job| job["kind"].to_string());
    assert_eq!(callbacks.iter().map(|job| &job["kind"]).collect::<Vec<_>>(), ["alarm", "report"]);
    assert_eq!(callbacks[1]["payload"], counts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn counts_and_callbacks_are_exact_after_ten_kills() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--grace", "10s"])?;
    run_batch(Api::new(server.http), server.address(), async || super::crash(&mut server)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn counts_and_callbacks_are_exact_after_ten_fail_overs() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["one", "two"], false)? else { return Ok(()) };
    let (api, address) = (Api::new(fleet.nodes["one"].http), fleet.addresses().join(","));
    let kill = async || {
        let (owner, _) = fleet.owner()?;
        fleet.node(&owner).kill()?;
        fleet.wait_for_new_owner(&owner, TIMEOUT).await?;
        fleet.node(&owner).restart()
    };
    run_batch(api, address, kill).await
}
