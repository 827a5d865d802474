//! Tests the Rust worker with handlers that block, outlast their timeouts, or are interrupted by a stop.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use windlass_core::job::{AttemptOutcome, JobState};
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Error, Job, JobCtx, Verdict};

use super::library::{TIMEOUT, client, start, wait_until, worker};

fn job(kind: &str) -> Job {
    Job::new(kind, &()).expect("JSON").max_attempts(1)
}

#[tokio::test]
async fn stop_makes_an_interrupted_job_with_one_attempt_dead_unless_it_is_to_be_released() {
    for (release, state) in [(false, JobState::Dead), (true, JobState::Ready)] {
        let server = TestServer::start();
        let (client, (started, mut starts)) = (client(&server).await, mpsc::channel(1));
        let id = client.enqueue(job("long")).await.unwrap().id;
        let running = start(worker(&server).release_on_stop(release).handle("long", async move || {
            started.send(()).await.unwrap();
            std::future::pending::<()>().await;
        }));
        starts.recv().await;
        running.stop().await.unwrap();
        let view = wait_until(&client, id, |job| job.state == state).await;
        assert_eq!(view.reason.contains("only one attempt"), !release, "{}", view.reason);
    }
}

#[tokio::test]
async fn stopping_worker_finishes_its_step_and_begins_no_other() {
    let server = TestServer::start();
    let (client, steps, begun) =
        (client(&server).await, Arc::new(AtomicU32::new(0)), Arc::new(Notify::new()));
    let id = client.enqueue(job("loop")).await.unwrap().id;
    let (count, begins) = (Arc::clone(&steps), Arc::clone(&begun));
    let handler = async move |job: JobCtx| {
        for turn in 0..5_000 {
            let work = async || {
                count.fetch_add(1, Ordering::SeqCst);
                begins.notify_one();
                tokio::time::sleep(Duration::from_millis(20)).await;
                Ok::<_, Error>(())
            };
            job.step(&turn.to_string(), work).await?;
        }
        Ok::<_, Error>(())
    };
    let running = start(worker(&server).stop_deadline(Duration::MAX).handle("loop", handler));
    begun.notified().await;
    tokio::time::timeout(TIMEOUT, running.stop()).await.unwrap().unwrap();
    assert_eq!(wait_until(&client, id, |job| job.state == JobState::Ready).await.attempt, 0);
    assert_eq!(client.job(id).steps().await.unwrap().len(), steps.load(Ordering::SeqCst) as usize);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handler_that_blocks_beyond_its_timeout_has_failed() {
    let server = TestServer::start();
    let client = client(&server).await;
    let id = client.enqueue(job("late").timeout(Duration::from_millis(10))).await.unwrap().id;
    let _running =
        start(worker(&server).handle("late", async || std::thread::sleep(Duration::from_millis(50))));
    let view = wait_until(&client, id, |job| job.state.is_final()).await;
    assert_eq!(view.state, JobState::Dead);
}

#[tokio::test]
async fn timed_out_job_keeps_its_lease_until_its_blocking_work_has_ended() {
    let server = TestServer::start();
    let (client, gate) = (client(&server).await, Arc::new(Barrier::new(2)));
    let id = client.enqueue(job("slow").timeout(Duration::from_millis(10))).await.unwrap().id;
    let waits = Arc::clone(&gate);
    let handler = async move |job: JobCtx| job.blocking(move || _ = waits.wait()).await;
    let _running = start(worker(&server).handle("slow", handler));
    wait_until(&client, id, |job| job.state != JobState::Ready).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let state = client.status(id).await.unwrap().unwrap().state;
    tokio::task::spawn_blocking(move || gate.wait()).await.unwrap();
    assert_eq!(state, JobState::Running);
    let view = wait_until(&client, id, |job| job.state == JobState::Dead).await;
    assert!(!view.attempts[0].error.contains("abandoned"), "{view:?}");
}

#[tokio::test]
async fn cancelled_job_keeps_its_lease_until_its_blocking_work_has_ended() {
    let server = TestServer::start();
    let (client, gate) = (client(&server).await, Arc::new(Barrier::new(2)));
    let id = client.enqueue(job("slow")).await.unwrap().id;
    let ((returned, mut returns), waits) = (mpsc::channel(1), Arc::clone(&gate));
    let _running = start(worker(&server).handle("slow", async move |job: JobCtx| {
        job.client().cancel(job.id()).await.unwrap();
        tokio::select! {
            biased;
            _ = job.blocking(move || waits.wait()) => {}
            () = job.cancelled() => returned.send(()).await.unwrap(),
        }
    }));
    returns.recv().await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let state = client.status(id).await.unwrap().unwrap().state;
    tokio::task::spawn_blocking(move || gate.wait()).await.unwrap();
    assert_eq!(state, JobState::Running);
    wait_until(&client, id, |job| job.state == JobState::Cancelled).await;
}

#[tokio::test]
async fn blocked_runtime_returns_the_jobs_that_cannot_start_and_takes_them_again_later() {
    let server = TestServer::start();
    let (client, gate) = (client(&server).await, Arc::new(Barrier::new(2)));
    client.enqueue(job("stuck")).await.unwrap();
    let ((started, mut starts), waits) = (mpsc::channel(1), Arc::clone(&gate));
    let builder = worker(&server).handle("healthy", async || ()).handle("stuck", async move || {
        started.try_send(()).unwrap();
        waits.wait();
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let running = runtime.spawn(async { start(builder) });
    starts.recv().await;
    let healthy = client.enqueue(job("healthy")).await.unwrap().id;
    let is_released = |outcome| outcome == Some(AttemptOutcome::Released);
    wait_until(&client, healthy, |job| job.attempts.iter().any(|run| is_released(run.outcome))).await;
    gate.wait();
    wait_until(&client, healthy, |job| job.state == JobState::Succeeded).await;
    drop(running);
    runtime.shutdown_background();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_a_blocking_thread_does_not_count_towards_the_timeout() {
    let server = TestServer::start();
    let client = client(&server).await;
    let handler = |job: JobCtx| {
        let left = job.deadline().map(|deadline| deadline - std::time::Instant::now());
        std::thread::sleep(Duration::from_secs(1));
        anyhow::Ok(left)
    };
    let job = || Job::of_kind("k").timeout(Duration::from_secs(100));
    let ids = client.enqueue_many([job(), job()]).ids().await.unwrap();
    let _worker = start(worker(&server).blocking_threads(1).handle_blocking("k", handler));
    for id in ids {
        assert!(client.wait::<Duration>(id, TIMEOUT).await.unwrap() > Duration::from_millis(99_100));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_waits_for_blocking_work_whose_future_was_dropped() {
    static HAS_ENDED: AtomicBool = AtomicBool::new(false);
    let server = TestServer::start();
    let client = client(&server).await;
    let handler = async |job: JobCtx| {
        if job.attempt() == 2 {
            return Verdict::result(&HAS_ENDED.load(Ordering::SeqCst));
        }
        let work = job.blocking(|| {
            std::thread::sleep(Duration::from_secs(1));
            HAS_ENDED.store(true, Ordering::SeqCst);
        });
        let _ = tokio::time::timeout(Duration::from_millis(10), work).await;
        Verdict::retry_in(Duration::ZERO, "too slow")
    };
    let _worker = start(worker(&server).handle("k", handler));
    let id = client.enqueue(Job::of_kind("k")).await.unwrap().id;
    assert!(client.wait::<bool>(id, TIMEOUT).await.unwrap());
}

#[tokio::test]
async fn attempt_fails_if_a_spawned_step_is_still_running_unless_it_was_aborted() {
    let server = TestServer::start();
    let handler = async |aborts: bool, job: JobCtx| {
        let (begins, begun) = tokio::sync::oneshot::channel();
        let work = move || {
            begins.send(()).unwrap();
            std::future::pending::<Result<(), Error>>()
        };
        let task = tokio::spawn(async move { job.step("pay", work).await });
        begun.await.unwrap();
        if aborts {
            task.abort();
        }
    };
    let (client, _running) = (client(&server).await, start(worker(&server).handle("order", handler)));
    for (aborts, state) in [(false, JobState::Dead), (true, JobState::Succeeded)] {
        let id = client.enqueue(Job::new("order", &aborts).unwrap().max_attempts(1)).await.unwrap().id;
        assert_eq!(wait_until(&client, id, |job| job.state.is_final()).await.state, state);
    }
}
