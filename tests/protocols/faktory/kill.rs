//! Tests that killing the server under load loses no job that was confirmed to a Faktory client. Four
//! producers and four workers of the Rust client reconnect after each kill, and record which jobs were
//! confirmed and which ran.

use std::collections::HashSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use faktory::{Client, Job, Worker};
use windlass_tests::process::{Server, cycles};

const PRODUCERS: usize = 4;
const WORKERS: usize = 4;
/// The timeout for all jobs to run. It exceeds the time for which a restarted server keeps jobs reserved for
/// a worker that has not reconnected.
const TIMEOUT: Duration = Duration::from_secs(120);
const RECONNECT: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Tally {
    confirmed: Mutex<HashSet<String>>,
    ran: Mutex<HashSet<String>>,
    stop: AtomicBool,
    settled: AtomicBool,
}

impl Tally {
    fn missing(&self) -> usize {
        let ran = self.ran.lock().unwrap();
        self.confirmed.lock().unwrap().iter().filter(|jid| !ran.contains(*jid)).count()
    }
}

/// Pushes jobs on one connection until it fails or the test stops.
async fn produce_once(url: String, tally: Arc<Tally>) {
    let Ok(mut client) = Client::connect_to(&url).await else { return };
    while !tally.stop.load(Ordering::Relaxed) {
        let job = Job::new("record", vec!["x".repeat(100)]);
        let jid = job.id().to_string();
        // A failed push is not confirmed, so its job may be lost.
        if client.enqueue(job).await.is_err() {
            break;
        }
        tally.confirmed.lock().unwrap().insert(jid);
    }
}

async fn produce(url: String, tally: Arc<Tally>) {
    while !tally.stop.load(Ordering::Relaxed) {
        // The client panics if it is dropped after the server has died. A separate task confines the panic to
        // this connection.
        let _ = tokio::spawn(produce_once(url.clone(), tally.clone())).await;
        tokio::time::sleep(RECONNECT).await;
    }
}

/// Runs a worker until its connections fail.
async fn work_once(url: String, tally: Arc<Tally>) {
    let record = move |job: Job| {
        let tally = Arc::clone(&tally);
        async move {
            tally.ran.lock().unwrap().insert(job.id().to_string());
            Ok::<(), io::Error>(())
        }
    };
    let worker = Worker::builder().workers(2).register_fn("record", record).connect_to(&url).await;
    if let Ok(mut worker) = worker {
        let _ = worker.run(&["default"]).await;
    }
}

async fn work(url: String, tally: Arc<Tally>) {
    while !tally.settled.load(Ordering::Relaxed) {
        let _ = tokio::spawn(work_once(url.clone(), tally.clone())).await;
        tokio::time::sleep(RECONNECT).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn no_confirmed_job_is_lost_when_the_server_is_killed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let url = format!("tcp://{}", server.faktory);
    let tally = Arc::new(Tally::default());
    let producers: Vec<_> =
        (0..PRODUCERS).map(|_| tokio::spawn(produce(url.clone(), tally.clone()))).collect();
    let workers: Vec<_> = (0..WORKERS).map(|_| tokio::spawn(work(url.clone(), tally.clone()))).collect();
    let kills = cycles(10);
    for cycle in 0..kills {
        tokio::time::sleep(Duration::from_millis(150 + u64::from(cycle * 37 % 240))).await;
        server.kill()?;
        server.restart()?;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    tally.stop.store(true, Ordering::Relaxed);
    for producer in producers {
        producer.await?;
    }
    let begun = Instant::now();
    while tally.missing() > 0 && begun.elapsed() < TIMEOUT {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let missing = tally.missing();
    let confirmed = tally.confirmed.lock().unwrap().len();
    println!("{kills} kills: {confirmed} jobs confirmed, {missing} missing after {:?}", begun.elapsed());
    tally.settled.store(true, Ordering::Relaxed);
    // The workers exit when their connections close.
    server.stop()?;
    for worker in workers {
        tokio::time::timeout(Duration::from_secs(20), worker).await??;
    }
    ensure!(missing == 0, "{missing} confirmed jobs never ran");
    ensure!(
        confirmed > 20 * kills as usize,
        "only {confirmed} jobs were confirmed, too few for a meaningful test"
    );
    Ok(())
}
