//! Tests of a complete worker against a mock server.

use std::future::Future;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use windlass_protocol::requests::{ApiError, ErrorCode, Request, Response, ops};
use windlass_protocol::wire::{ClientFrame, PROTOCOL, ServerFrame, Verdict as WireVerdict, Welcome};

use super::*;
use crate::context::JobCtx;
use crate::job::Job;
use crate::peer_test::{MockConnection, MockServer, TIMEOUT, delivery, lease, welcome};
use crate::worker::{Worker, WorkerBuilder};

struct Started {
    conn: MockConnection,
    credit: u32,
    stop: oneshot::Sender<()>,
    run: JoinHandle<Result<(), Error>>,
}

fn builder(peer: &MockServer) -> WorkerBuilder {
    Worker::builder(peer.address()).concurrency(4).stop_deadline(TIMEOUT)
}

async fn start(peer: &MockServer, builder: WorkerBuilder) -> Started {
    let (stop, stopped) = oneshot::channel::<()>();
    let run = tokio::spawn(builder.build().run_until(async move {
        // Dropping the sender also stops the worker.
        let _ = stopped.await;
    }));
    let mut conn = peer.accept().await;
    let credit = conn.expect_credit().await;
    Started { conn, credit, stop, run }
}

async fn hang(job: JobCtx) {
    job.progress(0, "begun").await;
    std::future::pending::<()>().await;
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("took too long")
}

#[tokio::test]
async fn worker_connects_runs_the_delivered_jobs_and_stops_gracefully() {
    let peer = MockServer::bind().await;
    let builder =
        builder(&peer).name("w1").queues(["a", "b"]).handle("double", async |n: u64| Ok::<_, String>(n * 2));
    let mut started = start(&peer, builder).await;
    let hello = started.conn.hello.worker.clone().expect("the hello identifies a worker");
    assert_eq!((hello.name.as_str(), hello.kinds), ("w1", vec!["double".to_owned()]));
    assert_eq!(started.credit, 4);

    let jobs = vec![delivery(1, "double", "21"), delivery(2, "nope", "1")];
    started.conn.send(ServerFrame::Deliver(jobs)).await;
    let mut outcomes = started.conn.record().await;
    while outcomes.len() < 2 {
        outcomes.extend(started.conn.record().await);
    }
    outcomes.sort_by_key(|outcome| outcome.id);
    assert!(matches!(&outcomes[0].verdict, WireVerdict::Done(Some(result)) if &result.data[..] == b"42"));
    assert_eq!(outcomes[1].verdict, WireVerdict::Snooze { ms: 5_000 }, "an unknown kind uses no attempt");

    while started.conn.credit < 6 {
        let frame = started.conn.next_non_heartbeat().await;
        assert!(matches!(frame, ClientFrame::Credit { .. }), "{frame:?}");
    }
    assert_eq!(started.conn.credit, 6, "each finished job returns one credit");

    started.stop.send(()).expect("runs");
    assert_eq!(started.conn.next_non_heartbeat().await, ClientFrame::Quiet);
    assert_eq!(started.conn.next_non_heartbeat().await, ClientFrame::Goodbye);
    within(started.run).await.expect("no panic").expect("an orderly end");
}

#[tokio::test]
async fn worker_sends_its_labels_and_throttle_outcomes() {
    let peer = MockServer::bind().await;
    let busy = async move |job: JobCtx| job.throttle(Duration::from_secs(9));
    let _running = builder(&peer).label("eu").label("gpu").handle("busy", busy).build().start();
    let mut conn = peer.accept().await;
    let labels = vec!["eu".to_owned(), "gpu".to_owned()];
    assert_eq!(conn.next().await, ClientFrame::Labels(labels), "before the subscription");
    conn.expect_credit().await;
    conn.send(ServerFrame::Deliver(vec![delivery(1, "busy", "null")])).await;
    assert_eq!(conn.record().await[0].verdict, WireVerdict::Throttle { ms: 9_000 });
}

#[tokio::test]
async fn server_with_an_older_protocol_is_refused() {
    let peer = MockServer::bind().await;
    let older = peer.accept_with(Welcome { protocol: PROTOCOL - 1, ..welcome() });
    let (client, _conn) = tokio::join!(crate::Client::connect(peer.address()), older);
    let error = client.expect_err("it is refused");
    assert_eq!(error.code(), Some(ErrorCode::Unsupported));
    assert!(error.to_string().contains("upgrade the server first"), "{error}");
}

#[tokio::test]
async fn fast_worker_with_prefetch_grants_extra_credit_and_revokes_it_when_it_is_idle() {
    let peer = MockServer::bind().await;
    let _running = builder(&peer).concurrency(1).prefetch(true).handle("short", async || ()).build().start();
    let mut conn = peer.accept().await;
    let mut credit = conn.expect_credit().await;
    within(async {
        while credit <= 1 {
            if std::mem::take(&mut credit) == 1 {
                conn.send(ServerFrame::Deliver(vec![delivery(1, "short", "null")])).await;
            }
            if let ClientFrame::Credit { add } = conn.next_non_heartbeat().await {
                credit += add;
            }
        }
        while conn.next_non_heartbeat().await != ClientFrame::Quiet {}
    })
    .await;
    assert_eq!(conn.next_non_heartbeat().await, ClientFrame::Credit { add: 1 });
}

/// Without the retry, the queue would miss messages until the worker is restarted.
#[tokio::test]
async fn topic_subscription_is_retried_if_the_server_is_unavailable() {
    let peer = MockServer::bind().await;
    let builder = builder(&peer).subscription("bills", ["orders.*"]).handle("orders.*", async || ());
    let _running = builder.build().start();
    let mut conn = peer.accept().await;
    conn.expect_credit().await;
    for answer in [
        Err(ApiError::new(ErrorCode::Unavailable, "shutting down")),
        Ok(Response::Done(ops::Done { count: 1 })),
    ] {
        let (request, asked) = conn.call().await;
        assert!(matches!(asked, Request::Subscribe(_)), "{asked:?}");
        conn.reply(request, answer).await;
    }
}

#[tokio::test]
async fn reconnected_worker_resumes_its_leases_and_resends_unacknowledged_outcomes() {
    let peer = MockServer::bind().await;
    let (release, released) = oneshot::channel::<()>();
    let gate = std::sync::Arc::new(std::sync::Mutex::new(Some(released)));
    let builder = builder(&peer).handle("quick", async || ()).handle("slow", async move || {
        let gate = gate.lock().expect("no panic").take();
        let _ = gate.expect("runs once").await;
    });
    let mut started = start(&peer, builder).await;
    let (quick, slow) = (delivery(1, "quick", "null"), delivery(2, "slow", "null"));
    started.conn.send(ServerFrame::Deliver(vec![quick.clone(), slow.clone()])).await;
    let report = started.conn.report().await;
    assert_eq!(report.outcomes.len(), 1);
    drop(started.conn);

    let mut conn = peer.accept().await;
    let ClientFrame::Resume(mut leases) = conn.next().await else { panic!("expected a resume") };
    leases.sort_by_key(|lease| lease.id);
    assert_eq!(leases, [lease(&quick), lease(&slow)]);
    assert_eq!(conn.record().await, report.outcomes, "the unanswered report is resent");
    assert_eq!(conn.expect_credit().await, 3, "the running job keeps its slot");
    conn.send(ServerFrame::Resumed { kept: vec![lease(&slow)], lost: vec![lease(&quick)] }).await;

    release.send(()).expect("the handler still runs");
    assert_eq!(conn.record().await[0].id, slow.id);
    started.stop.send(()).expect("runs");
    conn.expect_goodbye().await;
    within(started.run).await.expect("no panic").expect("an orderly end");
}

/// If the worker discarded a job that arrives just before the connection closes, it would renew the job's
/// lease forever without running it.
#[tokio::test]
async fn job_that_arrives_just_before_the_server_closes_the_connection_still_runs() {
    let peer = MockServer::bind().await;
    let mut started = start(&peer, builder(&peer).handle("quick", async || ())).await;
    let job = delivery(1, "quick", "null");
    let refusal = ServerFrame::Refused(ApiError::new(ErrorCode::Timeout, "too slow"));
    started.conn.send_all(&[ServerFrame::Deliver(vec![job.clone()]), refusal]).await;

    let mut conn = peer.accept().await;
    assert_eq!(conn.next().await, ClientFrame::Resume(vec![lease(&job)]));
    assert_eq!(conn.record().await[0].id, job.id);
}

#[tokio::test]
async fn handler_is_stopped_if_its_job_is_cancelled_or_its_lease_is_lost() {
    let peer = MockServer::bind().await;
    let builder = builder(&peer).handle("wait", async |job: JobCtx| {
        job.progress(1, "waits").await;
        job.cancelled().await;
        Err::<(), _>("stopped on request")
    });
    let mut started = start(&peer, builder).await;
    let (one, two) = (delivery(1, "wait", "null"), delivery(2, "wait", "null"));
    started.conn.send(ServerFrame::Deliver(vec![one.clone(), two.clone()])).await;
    started.conn.expect_begun().await;
    started.conn.expect_begun().await;
    started.conn.send(ServerFrame::LeaseLost(lease(&one))).await;
    let frame = started.conn.next_non_heartbeat().await;
    assert_eq!(frame, ClientFrame::Credit { add: 1 }, "a lost lease frees its slot and is not reported");

    started.conn.send(ServerFrame::CancelJob(lease(&two))).await;
    let outcomes = started.conn.record().await;
    assert_eq!(outcomes[0].id, two.id);
    assert!(matches!(&outcomes[0].verdict, WireVerdict::Cancelled { .. }), "{outcomes:?}");
}

#[tokio::test]
async fn job_still_running_at_the_shutdown_deadline_is_returned_to_the_queue() {
    let peer = MockServer::bind().await;
    let builder = builder(&peer).stop_deadline(Duration::from_millis(20)).handle("hang", hang);
    let mut started = start(&peer, builder).await;
    started.conn.send(ServerFrame::Deliver(vec![delivery(1, "hang", "null")])).await;
    started.conn.expect_begun().await;
    started.stop.send(()).expect("runs");
    let outcomes = started.conn.record().await;
    assert_eq!(outcomes[0].verdict, WireVerdict::Released);
    started.conn.expect_goodbye().await;
    within(started.run).await.expect("no panic").expect("an orderly end");
}

#[tokio::test]
async fn job_delivered_to_a_stopping_worker_is_returned_to_the_queue_without_running() {
    let peer = MockServer::bind().await;
    let (release, released) = oneshot::channel::<()>();
    let gate = std::sync::Arc::new(std::sync::Mutex::new(Some(released)));
    let builder = builder(&peer).handle("k", async move |job: JobCtx| {
        job.progress(0, "begun").await;
        let gate = gate.lock().expect("no panic").take();
        let _ = gate.expect("runs once").await;
    });
    let mut started = start(&peer, builder).await;
    started.conn.send(ServerFrame::Deliver(vec![delivery(1, "k", "null")])).await;
    started.conn.expect_begun().await;
    started.stop.send(()).expect("runs");
    assert_eq!(started.conn.next_non_heartbeat().await, ClientFrame::Quiet);
    started.conn.send(ServerFrame::Deliver(vec![delivery(2, "k", "null")])).await;
    let outcomes = started.conn.record().await;
    assert_eq!((outcomes[0].id, &outcomes[0].verdict), (delivery(2, "k", "null").id, &WireVerdict::Released));
    release.send(()).expect("the first job is still running");
    assert_eq!(started.conn.record().await[0].verdict, WireVerdict::Done(None));
    assert_eq!(started.conn.next_non_heartbeat().await, ClientFrame::Goodbye);
    within(started.run).await.expect("no panic").expect("an orderly end");
}

#[tokio::test]
async fn dropping_the_worker_future_returns_running_jobs_to_the_queue() {
    let peer = MockServer::bind().await;
    let builder = builder(&peer).handle("hang", hang);
    let mut started = start(&peer, builder).await;
    started.conn.send(ServerFrame::Deliver(vec![delivery(1, "hang", "null")])).await;
    started.conn.expect_begun().await;
    started.run.abort();
    assert_eq!(started.conn.record().await[0].verdict, WireVerdict::Released);
    started.conn.expect_goodbye().await;
}

#[tokio::test]
async fn heartbeats_continue_while_a_handler_blocks_the_runtime() {
    let peer = MockServer::bind().await;
    let address = peer.address();
    // The worker gets a single-threaded runtime, which the handler blocks.
    let (stop, stopped) = oneshot::channel::<()>();
    let (unblock, blocked) = std::sync::mpsc::sync_channel::<()>(1);
    let blocked = std::sync::Arc::new(std::sync::Mutex::new(blocked));
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let worker = Worker::builder(address).handle("block", async move || {
            let gate = blocked.lock().expect("no panic");
            let _ = gate.recv_timeout(TIMEOUT);
        });
        runtime.block_on(worker.build().run_until(async move {
            let _ = stopped.await;
        }))
    });
    let mut conn = peer.accept_with(Welcome { heartbeat_ms: 50, ..welcome() }).await;
    conn.expect_credit().await;
    conn.send(ServerFrame::Deliver(vec![delivery(1, "block", "null")])).await;
    for _ in 0..5 {
        let frame = conn.next().await;
        let ClientFrame::Heartbeat { seq } = frame else { panic!("expected a heartbeat, got {frame:?}") };
        conn.send(ServerFrame::HeartbeatAck { seq }).await;
    }
    unblock.send(()).expect("the handler waits");
    assert_eq!(conn.record().await.len(), 1);
    stop.send(()).expect("runs");
    conn.expect_goodbye().await;
    thread.join().expect("no panic").expect("an orderly end");
}

#[tokio::test]
async fn worker_reconnects_if_the_server_stops_responding() {
    let peer = MockServer::bind().await;
    let run = tokio::spawn(builder(&peer).handle("k", async || ()).build().run_until(std::future::pending()));
    let mut conn = peer.accept_with(Welcome { heartbeat_ms: 50, ..welcome() }).await;
    while conn.try_next().await.is_some() {}
    let mut again = peer.accept().await;
    assert_eq!(again.next().await, ClientFrame::Resume(Vec::new()));
    run.abort();
}

#[tokio::test]
async fn worker_exits_if_the_server_denies_access() {
    let peer = MockServer::bind().await;
    let run = tokio::spawn(builder(&peer).handle("k", async || ()).build().run_until(std::future::pending()));
    let mut conn = peer.accept_silent().await;
    conn.send(ServerFrame::Refused(ApiError::new(ErrorCode::Denied, "no token"))).await;
    let error = within(run).await.expect("no panic").expect_err("refused");
    assert_eq!(error.code(), Some(ErrorCode::Denied));
}

#[tokio::test]
async fn stopping_worker_does_not_disconnect_while_a_delivery_is_in_flight() {
    let peer = MockServer::bind().await;
    let mut started = start(&peer, builder(&peer).handle("k", async || ())).await;
    started.stop.send(()).expect("runs");
    assert_eq!(started.conn.next().await, ClientFrame::Quiet);
    let ClientFrame::Heartbeat { seq } = started.conn.next().await else { panic!("expected a heartbeat") };
    // Simulate a job that was already in flight when the server received the worker's `Quiet` frame.
    started.conn.send(ServerFrame::Deliver(vec![delivery(1, "k", "null")])).await;
    started.conn.send(ServerFrame::HeartbeatAck { seq }).await;
    assert_eq!(started.conn.record().await[0].verdict, WireVerdict::Released);
    assert_eq!(started.conn.next_non_heartbeat().await, ClientFrame::Goodbye);
    within(started.run).await.expect("no panic").expect("an orderly end");
}

#[tokio::test]
async fn background_worker_can_be_stopped_through_its_handle() {
    let peer = MockServer::bind().await;
    let worker = builder(&peer).stop_deadline(Duration::from_millis(20)).handle("hang", hang).build();
    let id = worker.id();
    let mut running = worker.start().expect("a good worker");
    assert_eq!(running.id(), id);
    let mut conn = peer.accept().await;
    conn.expect_credit().await;
    conn.send(ServerFrame::Deliver(vec![delivery(1, "hang", "null")])).await;
    conn.expect_begun().await;
    assert!(running.ended().now_or_never().is_none(), "the worker runs until it is stopped");
    let serve = async {
        assert_eq!(conn.record().await[0].verdict, WireVerdict::Released);
        conn.expect_goodbye().await;
    };
    let (ended, ()) = within(async { tokio::join!(running.stop(), serve) }).await;
    ended.expect("an orderly end");
}

#[tokio::test]
async fn refusal_by_the_server_is_logged_and_returned_to_only_the_first_caller() {
    let peer = MockServer::bind().await;
    let mut running = builder(&peer).handle("k", async || ()).build().start().expect("a good worker");
    let mut conn = peer.accept_silent().await;
    crate::log_test::listen();
    conn.send(ServerFrame::Refused(ApiError::new(ErrorCode::Denied, "no-such-token"))).await;
    assert_eq!(within(running.ended()).await.expect_err("refused").code(), Some(ErrorCode::Denied));
    running.ended().await.expect("the error is returned only once");
    within(running.stop()).await.expect("nothing is left to stop");
    assert!(crate::log_test::line("no-such-token").contains("ERROR"), "the refusal must be logged");
}

#[tokio::test]
async fn handler_enqueues_jobs_over_the_connection_of_its_worker() {
    let peer = MockServer::bind().await;
    let builder = builder(&peer).handle("parent", async |n: u32, job: JobCtx| {
        let child = job.enqueue(Job::new("child", &n)).await?;
        Ok::<_, Error>(child.id)
    });
    let mut started = start(&peer, builder).await;
    started.conn.send(ServerFrame::Deliver(vec![delivery(1, "parent", "7")])).await;
    let (_, _, jobs) = started.conn.enqueue().await;
    assert_eq!((jobs[0].kind.as_str(), &jobs[0].payload.data[..]), ("child", &b"7"[..]));
    drop(started.conn);

    // The enqueue got no response, so it is resent with the same id.
    let mut conn = peer.accept().await;
    assert!(matches!(conn.next_non_heartbeat().await, ClientFrame::Resume(_)));
    assert_eq!(conn.expect_credit().await, 3);
    let (request, _, again) = conn.enqueue().await;
    assert_eq!(again, jobs);
    // A stopping worker still completes the calls of its running handlers.
    started.stop.send(()).expect("runs");
    assert_eq!(conn.next_non_heartbeat().await, ClientFrame::Quiet);
    conn.accept_jobs(request, &again).await;
    assert!(matches!(conn.record().await[0].verdict, WireVerdict::Done(Some(_))));
    conn.expect_goodbye().await;
    within(started.run).await.expect("no panic").expect("an orderly end");
}

#[tokio::test]
async fn client_used_by_handlers_closes_with_the_worker_and_does_not_delay_shutdown() {
    let peer = MockServer::bind().await;
    let (sender, mut receiver) = mpsc::channel(1);
    let builder = builder(&peer).handle("k", async move |job: JobCtx| {
        job.client().clone().close().await;
        let _ = sender.send(job.client().clone()).await;
    });
    let mut started = start(&peer, builder).await;
    started.conn.send(ServerFrame::Deliver(vec![delivery(1, "k", "null")])).await;
    let client = within(receiver.recv()).await.expect("the handler runs");
    assert!(client.connection().is_up());
    assert_eq!(started.conn.record().await.len(), 1);
    // Start a request that waits a long time for a job. It must not delay the worker's shutdown.
    let waits = {
        let client = client.clone();
        tokio::spawn(async move { client.wait_end(windlass_protocol::id::JobId([1; 16]), TIMEOUT).await })
    };
    while !matches!(started.conn.next_non_heartbeat().await, ClientFrame::Call { .. }) {}
    started.stop.send(()).expect("runs");
    started.conn.expect_goodbye().await;
    within(started.run).await.expect("no panic").expect("an orderly end");
    assert!(matches!(within(waits).await.expect("no panic"), Err(Error::Closed)));
    assert!(matches!(client.enqueue(Job::new("k", &1)).await, Err(Error::Closed)));
}

/// Measures the worker's throughput against a mock server that only delivers jobs. Run it in an optimised
/// build: `cargo test --release -p windlass-worker manual_worker_throughput -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement, not a test"]
async fn manual_worker_throughput_with_noop_jobs() {
    const JOBS: u64 = 500_000;
    for slots in [1, 64, 10_000] {
        let peer = MockServer::bind().await;
        let worker = builder(&peer).concurrency(slots).handle("noop", async || ());
        let mut started = start(&peer, worker).await;
        let jobs = if slots == 1 { JOBS / 50 } else { JOBS };
        let begin = Instant::now();
        let (mut sent, mut done) = (0, 0);
        while done < jobs {
            let open = u64::from(started.conn.credit).saturating_sub(sent).min(jobs - sent);
            for at in (0..open).step_by(1_000) {
                let batch = (at..open.min(at + 1_000)).map(|n| {
                    let mut job = delivery(1, "noop", "null");
                    job.token.delivery = sent + n;
                    job
                });
                started.conn.send(ServerFrame::Deliver(batch.collect())).await;
            }
            sent += open;
            match started.conn.next_non_heartbeat().await {
                ClientFrame::Report(report) => {
                    done += report.outcomes.len() as u64;
                    let results =
                        vec![windlass_protocol::wire::ReportResult::Recorded; report.outcomes.len()];
                    started.conn.send(ServerFrame::Reported { request: report.request, results }).await;
                }
                ClientFrame::Credit { .. } => {}
                other => panic!("expected a report, got {other:?}"),
            }
        }
        let rate = f64::from(u32::try_from(jobs).expect("fits")) / begin.elapsed().as_secs_f64();
        println!("{slots} slots: {rate:.0} no-op jobs per second");
        started.run.abort();
    }
}

/// The test's runtime is single-threaded, so a connection that shares it runs on the test's thread.
#[tokio::test]
async fn worker_runs_its_connection_on_the_runtime_passed_to_connect_on() {
    let here = std::thread::current().id();
    for is_shared in [false, true] {
        let peer = MockServer::bind().await;
        let (sender, mut receiver) = mpsc::channel(1);
        let builder = builder(&peer).handle("work", async || ()).on_event(move |_| {
            let _ = sender.try_send(std::thread::current().id());
        });
        let builder = if is_shared { builder.connect_on(Handle::current()) } else { builder };
        let mut started = start(&peer, builder).await;
        assert_eq!(within(receiver.recv()).await == Some(here), is_shared);
        started.conn.send(ServerFrame::Deliver(vec![delivery(1, "work", "null")])).await;
        assert_eq!(started.conn.record().await.len(), 1);
    }
}
