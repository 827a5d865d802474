//! Tests the Rust worker's prefetch against a real server.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use windlass_scheduler::testing::TestServer;
use windlass_tests::wait::until;
use windlass_worker::{Client, Error, Job, Many, WorkerBuilder};

use super::library::{TIMEOUT, client, start, worker};
use super::peer::Peer;

const SLOTS: u32 = 4;

/// Counts the calls of the handler `short`.
#[derive(Default)]
struct Calls {
    running: AtomicU32,
    running_max: AtomicU32,
    finished: AtomicU32,
}

/// Returns a worker with the kinds `short`, and `endless`, which never finishes.
fn prefetching(server: &TestServer, calls: &Arc<Calls>) -> WorkerBuilder {
    let calls = Arc::clone(calls);
    let short = move || {
        let calls = Arc::clone(&calls);
        async move {
            let running = calls.running.fetch_add(1, Ordering::SeqCst) + 1;
            calls.running_max.fetch_max(running, Ordering::SeqCst);
            tokio::task::yield_now().await;
            calls.running.fetch_sub(1, Ordering::SeqCst);
            calls.finished.fetch_add(1, Ordering::SeqCst);
        }
    };
    let builder = worker(server).concurrency(SLOTS).prefetch(true);
    builder.handle("short", short).handle("endless", std::future::pending::<()>)
}

async fn enqueue(client: &Client, kind: &str, queue: &str, count: u32) {
    let jobs = (0..count).map(|n| Job::new(kind, &n).expect("JSON").queue(queue));
    client.enqueue_many(jobs).ids().await.expect("the jobs are stored");
}

async fn finished(calls: &Calls, count: u32) {
    let is_done = async || calls.finished.load(Ordering::SeqCst) >= count;
    until("the short jobs have run", TIMEOUT, is_done).await.expect("in time");
}

/// Waits until the only worker holds `running` jobs and has `credit` left.
async fn settles_at(peer: &mut Peer, running: u32, credit: u32) {
    let is_settled = async || {
        let worker = peer.workers().await.remove(0);
        (worker.running_count, worker.free_slots) == (running, Some(credit)) && worker.status != "quiet"
    };
    until("the worker holds no extra jobs or credit", TIMEOUT, is_settled).await.expect("in time");
}

#[tokio::test]
async fn prefetched_jobs_run_once_and_within_the_concurrency() {
    let (server, calls) = (TestServer::start(), Arc::default());
    enqueue(&client(&server).await, "short", "default", 5_000).await;
    let running = start(prefetching(&server, &calls));
    finished(&calls, 5_000).await;
    running.stop().await.expect("the worker stops cleanly");
    assert_eq!(calls.finished.load(Ordering::SeqCst), 5_000);
    assert_eq!(calls.running_max.load(Ordering::SeqCst), SLOTS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn prefetched_jobs_start_in_order_on_a_runtime_with_several_threads() {
    let server = TestServer::start();
    enqueue(&client(&server).await, "number", "default", 3_000).await;
    let started = Arc::new(Mutex::new(Vec::new()));
    let numbers = Arc::clone(&started);
    let record = move |number: u32| {
        numbers.lock().unwrap().push(number);
        std::future::ready(())
    };
    let _running = start(worker(&server).concurrency(1).prefetch(true).handle("number", record));
    until("the jobs have run", TIMEOUT, async || started.lock().unwrap().len() == 3_000).await.unwrap();
    // If this machine stalls, the waiting jobs are returned, and the next delivery can overtake them once.
    let steps_back = started.lock().unwrap().windows(2).filter(|pair| pair[0] > pair[1]).count();
    assert!(steps_back <= 10, "{steps_back} jobs started before an older one");
}

#[tokio::test]
async fn worker_that_becomes_slow_returns_its_prefetched_jobs_without_using_an_attempt() {
    let (server, calls) = (TestServer::start(), Arc::default());
    let client = client(&server).await;
    enqueue(&client, "short", "default", 3_000).await;
    enqueue(&client, "endless", "default", 200).await;
    let _running = start(prefetching(&server, &calls));
    finished(&calls, 3_000).await;
    settles_at(&mut Peer::client(server.native_addr()).await, SLOTS, 0).await;

    let mut other = Peer::worker_of(server.native_addr(), 1, "default", 1_000).await;
    let returned = other.jobs(200 - SLOTS as usize).await;
    assert!(returned.iter().all(|job| job.attempt == 1));
}

#[tokio::test]
async fn jobs_with_one_attempt_are_not_prefetched() {
    let (server, calls) = (TestServer::start(), Arc::default());
    let client = client(&server).await;
    let jobs = (0..3_000).map(|_| Job::of_kind("count").max_attempts(1));
    client.enqueue_many(jobs).await.expect("the jobs are stored");
    let (held, counted) = (Arc::new(AtomicU32::new(0)), Arc::<Calls>::clone(&calls));
    let most = Arc::clone(&held);
    let count = move |job: windlass_worker::JobCtx| {
        let (most, counted) = (Arc::clone(&most), Arc::clone(&counted));
        async move {
            if counted.finished.fetch_add(1, Ordering::SeqCst) % 100 == 0 {
                let workers = job.client().list_workers().await?;
                most.fetch_max(workers[0].running_count, Ordering::SeqCst);
            }
            Ok::<_, Error>(())
        }
    };
    let _running = start(prefetching(&server, &calls).handle("count", count));
    finished(&calls, 3_000).await;
    // Jobs that have ended count until the server has their reports.
    assert!((1..=2 * SLOTS).contains(&held.load(Ordering::SeqCst)), "{held:?}");
}

#[tokio::test]
async fn idle_worker_revokes_its_extra_credit_and_still_gets_jobs_from_all_its_queues() {
    for queues in [&["a"][..], &["a", "b", "c"]] {
        let (server, calls) = (TestServer::start(), Arc::default());
        let (client, mut peer) = (client(&server).await, Peer::client(server.native_addr()).await);
        let _running = start(prefetching(&server, &calls).queues(queues.iter().copied()));
        for (round, queue) in (1..=4).zip(queues.iter().cycle()) {
            enqueue(&client, "short", queue, 2_000).await;
            finished(&calls, round * 2_000).await;
            settles_at(&mut peer, 0, SLOTS).await;
        }
    }
}

#[tokio::test]
async fn prefetch_is_refused_with_handlers_for_many_jobs_and_with_several_namespaces() {
    let (server, calls) = (TestServer::start(), Arc::default());
    let many = Many::new().max_wait(Duration::from_secs(1));
    for builder in [
        prefetching(&server, &calls).handle_many("many", many, async |_: Vec<u8>| ()),
        prefetching(&server, &calls).spread(["a", "b"]),
    ] {
        let refused = builder.build().start().map(drop);
        assert!(matches!(&refused, Err(Error::Setup(text)) if text.contains("prefetch")), "{refused:?}");
    }
}
