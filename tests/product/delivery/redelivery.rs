//! Tests the runs of Rust handlers that use no attempt: interrupted and throttled ones.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use windlass_core::job::JobState;
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Job, JobCtx, JobKind, Schedule, Verdict};

use super::library::{TIMEOUT, client, start, wait_until, worker};

#[tokio::test]
async fn redeliver_is_sent_only_if_the_job_has_chosen() {
    #[derive(serde::Serialize, serde::Deserialize, Job)]
    #[job(redeliver, max_attempts = 1)]
    struct Export;

    let server = TestServer::start();
    let client = client(&server).await;
    for (job, sent, is_shown) in [
        (Job::of_kind("k"), None, false),
        (Job::of_kind("k").redeliver(false), Some("0"), true),
        (Export.job(), Some("1"), true),
        (Export.job().redeliver(false), Some("0"), false),
    ] {
        let id = client.enqueue(job.clone()).await.unwrap().id;
        assert_eq!(client.status(id).await.unwrap().unwrap().meta.redeliver.is_some(), is_shown, "{job:?}");
        let schedule = client.put_schedule(Schedule::cron("s", "@daily", job)).await.unwrap();
        assert_eq!(schedule.spec.job.meta().any_header("windlass-redeliver").as_deref(), sent);
    }
}

#[tokio::test]
async fn throttle_has_a_reason_and_a_count_and_follows_the_test_clock() {
    let server = TestServer::start();
    let client = client(&server).await;
    let _worker = start(worker(&server).handle("k", async |job: JobCtx| {
        if job.throttles() == 1 {
            return Verdict::dead("gave up");
        }
        job.explain_delay("status 429").await;
        job.throttle(Duration::from_secs(3_600))
    }));
    let id = client.enqueue(Job::of_kind("k").group("acme")).await.unwrap().id;
    wait_until(&client, id, |job| job.attempts.iter().any(|run| run.error == "status 429")).await;
    server.advance_ms(3_600_000);
    assert_eq!(client.wait_end(id, TIMEOUT).await.unwrap().state, JobState::Dead);
}

#[test]
fn blocking_work_of_a_released_job_does_not_keep_the_runtime_alive() {
    let (server, runtime) = (TestServer::start(), tokio::runtime::Runtime::new().unwrap());
    let (finish, finished) = std::sync::mpsc::sync_channel::<()>(0);
    let (finished, begun) = (Arc::new(Mutex::new(finished)), Arc::new(Notify::new()));
    let has_begun = Arc::clone(&begun);
    let handler = move |job: JobCtx| {
        let (finished, begun) = (Arc::clone(&finished), Arc::clone(&begun));
        async move {
            let work = move || {
                begun.notify_one();
                let _ = finished.lock().unwrap().recv_timeout(TIMEOUT);
            };
            job.blocking(work).await;
        }
    };
    runtime.block_on(async {
        let running = start(worker(&server).stop_deadline(Duration::ZERO).handle("k", handler));
        client(&server).await.enqueue(Job::of_kind("k")).await.unwrap();
        has_begun.notified().await;
        running.stop().await.unwrap();
    });
    drop(runtime);
    finish.send(()).expect("the work still runs, so the runtime has not waited for it");
}
