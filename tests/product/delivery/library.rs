//! Tests the Rust library against a real server, for example when a worker is redeployed, has no handler for
//! a job, or cannot report its result.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::requests::{JobView, QueueLimits};
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Client, Error, Job, JobCtx, JobId, RunningWorker, Verdict, Worker, WorkerBuilder};

/// The timeout for every wait. Only a failing test reaches it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn worker(server: &TestServer) -> WorkerBuilder {
    Worker::builder(server.native_addr().to_string()).gossip(false).stop_deadline(Duration::from_millis(50))
}

pub(super) fn start(builder: WorkerBuilder) -> RunningWorker {
    builder.build().start().expect("the worker starts")
}

pub(super) async fn client(server: &TestServer) -> Client {
    Client::connect(server.native_addr().to_string()).await.expect("the client connects")
}

/// Waits until the job satisfies `is`, and returns it.
pub(super) async fn wait_until(client: &Client, id: JobId, is: impl Fn(&JobView) -> bool) -> JobView {
    let seen = async {
        loop {
            match client.status(id).await.expect("the server responds") {
                Some(job) if is(&job) => return job,
                _ => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, seen).await.expect("the job reaches the expected state in time")
}

/// During a deployment, a job of a new kind can be enqueued before all workers are updated.
#[tokio::test]
async fn job_waits_for_a_worker_with_a_matching_handler_without_consuming_an_attempt() {
    let server = TestServer::start();
    let client = client(&server).await;
    let id = client
        .enqueue(Job::new("resize", &7).expect("JSON").max_attempts(2))
        .await
        .expect("the request succeeds")
        .id;
    let old = start(worker(&server).handle("other", async || ()));
    let job = wait_until(&client, id, |job| job.reason.ends_with("has a handler for the kind resize")).await;
    assert_eq!((job.state, job.attempts.len()), (JobState::Ready, 0));

    let new = start(worker(&server).handle("resize", async |n: u32, job: JobCtx| match job.attempt() {
        1 => Err("the first attempt fails"),
        attempt => Ok((n, attempt)),
    }));
    wait_until(&client, id, |job| job.state == JobState::Retrying).await;
    server.advance_ms(60_000);
    assert_eq!(client.wait::<(u32, u32)>(id, TIMEOUT).await.expect("the second attempt succeeds"), (7, 2));
    old.stop().await.expect("the worker stops cleanly");
    new.stop().await.expect("the worker stops cleanly");
}

#[tokio::test]
async fn worker_shutdown_requeues_the_job_without_consuming_an_attempt() {
    async fn import(rows: u32, job: JobCtx) -> Result<u32, Verdict> {
        job.progress(1, "begun").await;
        for row in 0..rows {
            if job.is_cancelled() {
                return Ok(row);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(rows)
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let id = client
        .enqueue(Job::new("import", &1_000).expect("JSON").max_attempts(1))
        .await
        .expect("the request succeeds")
        .id;
    for deployment in 1..=2 {
        let running = start(worker(&server).release_on_stop(true).handle("import", import));
        wait_until(&client, id, |job| job.progress.is_some()).await;
        running.stop().await.expect("the worker stops cleanly");
        let job = client.status(id).await.expect("the server responds").expect("the job exists");
        assert_eq!((job.state, job.attempt, job.attempts.len()), (JobState::Ready, 0, deployment));
    }
    let running = start(worker(&server).handle("import", import));
    assert_eq!(client.wait::<u32>(id, TIMEOUT).await.expect("done"), 1_000);
    running.stop().await.expect("the worker stops cleanly");
}

#[tokio::test]
async fn job_whose_result_cannot_be_stored_is_dead_without_a_retry() {
    let server = TestServer::start();
    let client = client(&server).await;
    let running = start(
        worker(&server)
            .handle("large", async || Ok::<_, String>("x".repeat(limits::RESULT_BYTES_MAX)))
            .handle("no_json", async || Ok::<_, String>(std::collections::BTreeMap::from([((1, 2), 3)]))),
    );
    for (kind, reason) in [("large", "1048576"), ("no_json", "cannot be written as JSON")] {
        let id = client.enqueue(Job::new(kind, &())).await.expect("the request succeeds").id;
        let lost = client.wait::<String>(id, TIMEOUT).await.expect_err("there is no result");
        assert!(
            matches!(&lost, Error::JobFailed { state: JobState::Dead, reason: text, .. } if text.contains(reason)),
            "{lost}"
        );
        assert_eq!(client.wait_end(id, TIMEOUT).await.expect("the job ends").attempt, 1);
    }
    running.stop().await.expect("the worker stops cleanly");
}

#[tokio::test]
async fn job_errors_with_long_text_or_control_characters_reach_the_server() {
    let server = TestServer::start();
    let client = client(&server).await;
    let running =
        start(worker(&server).handle("fail", async |text: String| Err::<(), _>(Verdict::dead(text))));
    let odd = "\0 \u{1b}[31m \u{202e} \u{10ffff} \r\n".to_owned();
    for text in [odd, "é".repeat(2 * limits::ERROR_BYTES_MAX)] {
        let id = client.enqueue(Job::new("fail", &text)).await.expect("the request succeeds").id;
        let job = client.wait_end(id, TIMEOUT).await.expect("the job ends");
        assert_eq!(job.state, JobState::Dead);
        let received = job.reason;
        // A long error is truncated in the middle, keeping its start and its end.
        let is_cut = || {
            received.len() > limits::ERROR_BYTES_MAX - 16
                && text.starts_with(&received[..4_000])
                && text.ends_with(&received[received.len() - 12_000..])
        };
        assert!(received == text || is_cut(), "{received:?}");
    }
    running.stop().await.expect("the worker stops cleanly");
}

/// The server's manual clock is at the start of 2026, while the client uses the real time.
#[tokio::test]
async fn job_expiry_and_run_time_are_measured_by_the_server_clock() {
    let server = TestServer::start();
    let client = client(&server).await;
    let job = || Job::new("k", &()).expect("JSON");
    let minute = Duration::from_secs(60);
    let short = client.enqueue(job().expires_in(minute)).await.expect("the request succeeds").id;
    let long = client.enqueue(job().expires_in(3 * minute)).await.expect("the request succeeds").id;
    let at = server.now().expect("the server has a manual clock").plus_ms(60_000);
    let later = client.enqueue(job().run_at(at.into())).await.expect("the request succeeds").id;
    let state =
        async |id| client.status(id).await.expect("the server responds").expect("the job exists").state;
    assert_eq!(
        [state(short).await, state(long).await, state(later).await],
        [JobState::Ready, JobState::Ready, JobState::Scheduled]
    );
    server.advance_ms(61_000);
    wait_until(&client, short, |job| job.state == JobState::Expired).await;
    wait_until(&client, later, |job| job.state == JobState::Ready).await;
    assert_eq!(state(long).await, JobState::Ready);
}

/// The throttle runs on the real monotonic clock, so the test does not advance the server's manual clock.
#[tokio::test]
async fn throttling_a_job_delays_its_group_but_not_other_groups() {
    let server = TestServer::start();
    let client = client(&server).await;
    // The priorities decide which job runs first.
    let jobs = [("acme", 1), ("acme", 0), ("other", 0)];
    let jobs =
        jobs.map(|(group, priority)| Job::new("call", &()).expect("JSON").group(group).priority(priority));
    let ids = client.enqueue_many(jobs).ids().await.expect("the request succeeds");
    let wait = Duration::from_secs(2);
    let starts = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&starts);
    let running = start(worker(&server).concurrency(1).handle("call", async move |job: JobCtx| {
        let mut noted = noted.lock().expect("the task does not panic");
        noted.push((job.id(), Instant::now()));
        if noted.len() == 1 { job.throttle(wait) } else { Verdict::done() }
    }));
    for id in &ids {
        assert_eq!(client.wait_end(*id, TIMEOUT).await.expect("the job ends").attempt, 1);
    }
    running.stop().await.expect("the worker stops cleanly");
    let starts = starts.lock().expect("the task does not panic").clone();
    assert_eq!((starts.len(), starts[0].0, starts[1].0), (4, ids[0], ids[2]));
    assert!(starts[2].1 - starts[0].1 >= wait, "{starts:?}");
}

#[tokio::test]
async fn job_is_delivered_only_to_a_worker_that_has_its_required_labels() {
    let server = TestServer::start();
    let client = client(&server).await;
    let job = |needs: &[&str]| Job::new("render", &()).expect("JSON").needs(needs);
    let needy = client.enqueue(job(&["gpu", "eu"])).await.expect("the request succeeds").id;
    let handler = async || ();
    let partly = start(worker(&server).label("eu").handle("render", handler));
    let id = client.enqueue(job(&["eu"])).await.expect("the request succeeds").id;
    client.wait_end(id, TIMEOUT).await.expect("the worker has the label that this job needs");
    assert!(
        client.status(needy).await.expect("the server responds").expect("the job exists").attempts.is_empty()
    );
    let fully = start(worker(&server).label("gpu").label("eu").handle("render", handler));
    assert_eq!(client.wait_end(needy, TIMEOUT).await.expect("the job ends").state, JobState::Succeeded);
    partly.stop().await.expect("the worker stops cleanly");
    fully.stop().await.expect("the worker stops cleanly");
}

#[tokio::test]
async fn client_can_set_limits_per_job_kind_and_group_jobs_by_a_payload_field() {
    let server = TestServer::start();
    let client = client(&server).await;
    let none = QueueLimits { at_once: Some(0), rate: None };
    let view = client.set_kind_limits("default", "slow", none).await.expect("the setting is accepted");
    assert_eq!((view.kinds[0].kind.as_str(), view.kinds[0].limits), ("slow", none));
    let view = client.set_group_by("default", Some("customer.id")).await.expect("the setting is accepted");
    assert_eq!(view.group_by.as_deref(), Some("customer.id"));
    let payload = serde_json::json!({ "customer": { "id": 7 } });
    let slow =
        client.enqueue(Job::new("slow", &payload).expect("JSON")).await.expect("the request succeeds").id;
    let fast =
        client.enqueue(Job::new("fast", &payload).expect("JSON")).await.expect("the request succeeds").id;
    assert_eq!(client.groups("default").await.expect("the server responds").groups[0].group, "7");
    let running = start(worker(&server).handle("slow", async || ()).handle("fast", async || ()));
    client.wait_end(fast, TIMEOUT).await.expect("a job of another kind still runs");
    assert_eq!(
        client.status(slow).await.expect("the server responds").expect("the job exists").state,
        JobState::Ready
    );
    client.set_kind_limits("default", "slow", QueueLimits::default()).await.expect("removed");
    client.wait_end(slow, TIMEOUT).await.expect("the job runs once the limit is removed");
    assert_eq!(client.set_group_by("default", None).await.expect("removed").group_by, None);
    running.stop().await.expect("the worker stops cleanly");
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_concurrent_waits_get_their_own_results() {
    let server = TestServer::start();
    let client = client(&server).await;
    let jobs = (0..5_000_u32).map(|n| Job::new("echo", &n).unwrap().retention(Duration::from_secs(3_600)));
    let mut waits = Vec::new();
    for id in client.enqueue_many(jobs).ids().await.unwrap() {
        let client = client.clone();
        waits.push(tokio::spawn(async move { client.wait::<u32>(id, 10 * TIMEOUT).await }));
    }
    let _running = start(worker(&server).handle("echo", async |n: u32| Ok::<_, String>(n)));
    for (n, wait) in (0..).zip(waits) {
        assert_eq!(wait.await.unwrap().unwrap(), n);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long"]
async fn twenty_thousand_tasks_enqueue_and_await_their_results() {
    let server = TestServer::start();
    let client = client(&server).await;
    let (enqueued, mut counted) = tokio::sync::mpsc::channel(1);
    let call = |n: u32| {
        let (client, enqueued) = (client.clone(), enqueued.clone());
        tokio::spawn(async move {
            let job = Job::new("echo", &n).unwrap().retention(Duration::from_secs(3_600));
            let id = client.enqueue(job).await.unwrap().id;
            // The channel makes the waits begin one after the other.
            enqueued.send(()).await.unwrap();
            drop(enqueued);
            client.wait::<u32>(id, 20 * TIMEOUT).await
        })
    };
    let calls: Vec<_> = (0..20_000).map(call).collect();
    drop(enqueued);
    // The worker starts last, so that most of the awaited jobs are not in memory.
    while counted.recv().await.is_some() {}
    let _running = start(worker(&server).handle("echo", async |n: u32| Ok::<_, String>(n)));
    for (n, call) in (0..).zip(calls) {
        assert_eq!(call.await.unwrap().unwrap(), n);
    }
}

async fn store_no_succeeded_jobs(client: &windlass_worker::Client) {
    let change = windlass_worker::RetentionChange::default().succeeded(std::time::Duration::ZERO);
    client.change_retention("default", change).await.expect("the retention is valid");
}

#[tokio::test(flavor = "multi_thread")]
async fn results_of_a_burst_are_kept_until_the_first_wait() {
    for (jobs, payload_bytes) in [(2_000, 1), (12, 1_000_000)] {
        let server = TestServer::start();
        let client = client(&server).await;
        store_no_succeeded_jobs(&client).await;
        let burst = (0..jobs).map(|_| Job::new("size", &"x".repeat(payload_bytes)).unwrap());
        let ids = client.enqueue_many(burst).ids().await.unwrap();
        let _running = start(
            worker(&server).concurrency(1).handle("size", async |text: String| Ok::<_, String>(text.len())),
        );
        let is_unlisted = async || !client.status(ids[0]).await.unwrap().unwrap().has_details();
        windlass_tests::wait::until("the first job is no longer listed", TIMEOUT, is_unlisted).await.unwrap();
        assert_eq!(client.wait::<usize>(ids[0], TIMEOUT).await.unwrap(), payload_bytes);
        let result = client.status(ids[0]).await.unwrap().unwrap().result;
        assert_eq!(result.expect("a lookup has the result too").data, payload_bytes.to_string().as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_without_a_result_can_be_awaited_after_many_others_have_ended() {
    let server = TestServer::start();
    let client = client(&server).await;
    store_no_succeeded_jobs(&client).await;
    let ids = client.enqueue_many((0..2_000).map(|_| Job::of_kind("k"))).ids().await.unwrap();
    let _running = start(worker(&server).concurrency(1).handle("k", async || Ok::<_, String>(())));
    let is_unlisted = async || !client.status(ids[0]).await.unwrap().unwrap().has_details();
    windlass_tests::wait::until("the first job is no longer listed", TIMEOUT, is_unlisted).await.unwrap();
    assert!(client.wait_end(ids[0], TIMEOUT).await.unwrap().has_details());
}
