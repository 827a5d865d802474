//! Measures the memory of suspended jobs beside that of delayed jobs, and checks that they use no slot.
//!
//! `WINDLASS_JOBS` sets the number of jobs, and `WINDLASS_BINARY` the server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_core::requests::ops::{AwaitAny, OpenWait};
use windlass_core::wire::LeaseRef;
use windlass_tests::api::Api;
use windlass_tests::process::{Server, job_count};
use windlass_tests::wait::until;
use windlass_worker::{Client, Job, JobCtx, State, Worker};

const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The number of jobs that the queue lets run at once.
const SLOTS: u32 = 1_000;
const TIMEOUT: Duration = Duration::from_secs(3_600);

async fn suspend(_: u64, job: JobCtx, State(client): State<Arc<Client>>) {
    let lease = LeaseRef { queue: job.queue().clone(), id: job.id(), token: job.token() };
    let wait = OpenWait::new("confirmed".to_owned(), Vec::new(), Some(WEEK.as_secs() * 1_000));
    // The test waits for the count of scheduled jobs, which shows a failure.
    let _ = client.call(AwaitAny::new(lease, vec![wait])).await;
}

/// Makes `count` jobs wait for a week, and prints the server's resident memory then and after a restart.
async fn measure(count: usize, are_suspended: bool) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut server = Server::start(dir.path(), &[])?;
    let (api, client) = (Api::new(server.http), Client::connect(server.address()).await?);
    api.ok("PUT /queues/default/limits", &json!({"at_once": SLOTS}));
    let worker = Worker::builder(server.address()).concurrency(SLOTS).state(Arc::new(client.clone()));
    let (worker, started) = (worker.handle("wait", suspend).build().start()?, Instant::now());
    let delay = if are_suspended { Duration::ZERO } else { WEEK };
    for first in (0..count).step_by(10_000) {
        let numbers = first..count.min(first + 10_000);
        client
            .enqueue_many(numbers.map(|number| Job::new("wait", &number).map(|job| job.delay(delay))))
            .await?;
    }
    let counts = || api.get("/queues/default")["queue"]["counts"].take();
    until("all jobs wait", TIMEOUT, async || counts()["scheduled"] == count).await?;
    let (time, resident) = (started.elapsed(), server.process().resident_bytes()? >> 20);
    worker.stop().await?;
    api.ok("PUT /queues/default/limits", &json!({"at_once": 1}));
    api.ok("POST /jobs", &json!({"kind": "other"}));
    api.take("other").ack(Value::Null);
    server.stop()?;
    server.restart()?;
    ensure!(counts()["scheduled"] == count && counts()["running"] == 0, "{}", counts());
    let (kind, restarted) =
        (if are_suspended { "suspended" } else { "delayed" }, server.process().resident_bytes()? >> 20);
    println!("{count} {kind} jobs in {time:.1?}: {resident} MiB resident, {restarted} MiB after a restart");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn manual_memory_of_suspended_and_delayed_jobs() -> Result<()> {
    let count = job_count(1_000_000)?;
    measure(count, false).await?;
    measure(count, true).await
}
