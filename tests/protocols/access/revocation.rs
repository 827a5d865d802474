//! Tests tokens that expire or are revoked while clients are connected, and the audit log.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_core::id::{JobId, WorkerId};
use windlass_core::job::JobState;
use windlass_core::requests::{
    AccessTokenSpec, AuditEntry, BulkAct, BulkSpec, BulkState, ErrorCode, JobView, ops, worker_from_text,
};
use windlass_core::wire::{
    ClientFrame, Hello, PREFIX_BYTES, PROTOCOL, ServerFrame, WorkerHello, decode_exact, encode_frame,
};
use windlass_scheduler::testing::TestServer;
use windlass_tests::http::{Answer, send};
use windlass_tests::wait::until;
use windlass_worker::{Error, JobCtx, Worker};

use crate::access::support::{connect, is_denied, job, limited, make, queue, server_with_tokens, spec};

/// A waiting worker gets no more jobs and is disconnected; another worker runs the next job.
#[tokio::test]
async fn revoking_a_token_closes_its_connections_at_once() {
    let (server, _) = server_with_tokens(false).await;
    let token = make(&server, spec("gone", Role::Worker)).await.expect("the token is created");
    let client = connect(&server, &token.secret).await.expect("the token is accepted");
    let worker = |secret: &str| {
        Worker::builder(server.native_addr().to_string())
            .token(secret)
            .gossip(false)
            .queues(["a"])
            .handle("k", |_job: JobCtx| async {})
            .build()
    };
    let revoked = tokio::spawn(worker(&token.secret).run_until(std::future::pending()));
    client.call(ops::Enqueue { queue: queue("a"), jobs: vec![job()] }).await.expect("the request is allowed");
    let api = server.api();
    api.call(ops::RevokeToken { token: token.view.id.to_string() }).await.expect("revoked");
    let denied = client.call(ops::Enqueue { queue: queue("a"), jobs: vec![job()] }).await;
    assert!(denied.is_err(), "{denied:?}");
    let ended = tokio::time::timeout(Duration::from_secs(5), revoked)
        .await
        .expect("the worker exits promptly")
        .expect("the task does not panic");
    assert!(is_denied(&ended), "{ended:?}");
    let made = api.call(ops::Enqueue { queue: queue("a"), jobs: vec![job()] }).await;
    let made = made.expect("the embedded API needs no token");
    let successor = make(&server, spec("heir", Role::Worker)).await.expect("the token is created");
    let working = tokio::spawn(worker(&successor.secret).run_until(std::future::pending()));
    let waited = api.call(ops::WaitJob { id: made[0].id, queue: None, timeout_ms: 20_000 }).await;
    assert!(waited.is_ok(), "{waited:?}");
    working.abort();
}

#[tokio::test]
async fn expired_token_is_refused() {
    let (server, _) = server_with_tokens(false).await;
    let short = AccessTokenSpec { expires_in_ms: Some(400), ..spec("short", Role::Producer) };
    let token = make(&server, short).await.expect("the token is created");
    let client = connect(&server, &token.secret).await.expect("the token has not expired yet");
    client
        .call(ops::Enqueue { queue: queue("a"), jobs: vec![job()] })
        .await
        .expect("the token has not expired yet");
    tokio::time::sleep(Duration::from_millis(700)).await;
    let late = client.call(ops::Enqueue { queue: queue("a"), jobs: vec![job()] }).await;
    assert!(late.is_err(), "{late:?}");
    let again = connect(&server, &token.secret).await.map(|_| ());
    assert!(is_denied(&again), "{again:?}");
}

/// Sends an HTTP request on a separate thread, since the response takes time.
fn send_in_background(
    server: &TestServer,
    token: Option<&str>,
    method: &'static str,
    path: String,
    body: Value,
) -> JoinHandle<(Answer, Duration)> {
    let at = server.node().http_addr().expect("the port is enabled");
    let token = token.map(|token| format!("Bearer {token}"));
    std::thread::spawn(move || {
        let mut headers = vec![("Content-Type", "application/json")];
        headers.extend(token.as_deref().map(|token| ("Authorization", token)));
        let (begun, body) = (Instant::now(), if body.is_null() { String::new() } else { body.to_string() });
        let answer = send(at, method, &path, &headers, body.as_bytes()).expect("the server responds");
        (answer, begun.elapsed())
    })
}

/// Waits until a worker serves this queue.
async fn has_worker(server: &TestServer, name: &str) {
    until("a worker is connected", Duration::from_secs(20), async || {
        let queues = server.api().call(ops::ListQueues).await.expect("the queues are listed");
        queues.iter().any(|view| view.name.as_str() == name && view.workers > 0)
    })
    .await
    .expect("the condition holds in time");
}

async fn get_job(server: &TestServer, id: JobId) -> JobView {
    server.api().call(ops::GetJob { id, queue: None }).await.expect("the job exists")
}

async fn enqueue(server: &TestServer, name: &str) -> JobId {
    server.api().call(ops::Enqueue { queue: queue(name), jobs: vec![job()] }).await.expect("enqueued")[0].id
}

/// A pending response is not sent if the token has been revoked or has expired meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn pending_http_requests_fail_when_their_token_becomes_invalid() {
    let (server, _) = server_with_tokens(false).await;
    let id = enqueue(&server, "a").await;
    let fetch = json!({ "queues": ["late"], "wait_ms": 50_000 });
    for expires_in_ms in [None, Some(1_500)] {
        let spec = |name, role| AccessTokenSpec { expires_in_ms, ..spec(name, role) };
        let worker = make(&server, spec("w", Role::Worker)).await.expect("the token is created");
        let producer = make(&server, spec("p", Role::Producer)).await.expect("the token is created");
        let fetching = send_in_background(
            &server,
            Some(&worker.secret),
            "POST",
            "/api/v1/fetch".to_owned(),
            fetch.clone(),
        );
        let wait = format!("/api/v1/jobs/{id}/wait?timeout_ms=60000");
        let waiting = send_in_background(&server, Some(&producer.secret), "GET", wait, Value::Null);
        has_worker(&server, "late").await;
        if expires_in_ms.is_none() {
            for token in ["w", "p"] {
                server.api().call(ops::RevokeToken { token: token.to_owned() }).await.expect("revoked");
            }
        }
        for asked in [fetching, waiting] {
            let (answer, took) = asked.join().expect("the task does not panic");
            assert!(answer.status == 403 && answer.body.contains("expired or was revoked"), "{answer:?}");
            assert!(took < Duration::from_secs(20), "{took:?}");
        }
        let late = enqueue(&server, "late").await;
        assert_eq!(get_job(&server, late).await.state, JobState::Ready, "the job must not have been fetched");
        server.api().call(ops::DeleteJob { id: late, queue: None }).await.expect("deleted");
        for token in ["w", "p"] {
            // Revoke the tokens to clean up, because an expired token is not deleted automatically.
            let _ = server.api().call(ops::RevokeToken { token: token.to_owned() }).await;
        }
    }
}

/// Pending requests without a token fail when the first token is created.
#[tokio::test(flavor = "multi_thread")]
async fn creating_the_first_token_fails_pending_anonymous_requests() {
    let server = TestServer::with(TestServer::config()).expect("the server starts");
    let fetch = json!({ "queues": ["late"], "wait_ms": 50_000 });
    let fetching = send_in_background(&server, None, "POST", "/api/v1/fetch".to_owned(), fetch);
    has_worker(&server, "late").await;
    make(&server, spec("first", Role::Admin)).await.expect("the token is created");
    let (answer, _) = fetching.join().expect("the task does not panic");
    assert_eq!(answer.status, 403, "{answer:?}");
    let late = enqueue(&server, "late").await;
    assert_eq!(get_job(&server, late).await.state, JobState::Ready);
}

/// The jobs are requeued without waiting for their leases to expire, because the worker can no longer report.
#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_workers_token_requeues_its_jobs_without_counting_a_crash() {
    let (server, _) = server_with_tokens(false).await;
    let worker = make(&server, spec("w", Role::Worker)).await.expect("the token is created");
    let over_http = enqueue(&server, "http").await;
    let fetch = json!({ "queues": ["http"], "lease_ms": 3_600_000, "wait_ms": 0 });
    let (answer, _) =
        send_in_background(&server, Some(&worker.secret), "POST", "/api/v1/fetch".to_owned(), fetch)
            .join()
            .expect("the task does not panic");
    assert_eq!(answer.json()["jobs"][0]["id"], over_http.to_string());
    let native = enqueue(&server, "native").await;
    let running = Worker::builder(server.native_addr().to_string())
        .token(&worker.secret)
        .gossip(false)
        .queues(["native"])
        .handle("k", |_job: JobCtx| std::future::pending::<()>())
        .build();
    let running = tokio::spawn(running.run_until(std::future::pending()));
    for id in [over_http, native] {
        until("the job is running", Duration::from_secs(20), async || {
            get_job(&server, id).await.state == JobState::Running
        })
        .await
        .expect("the condition holds in time");
    }
    server.api().call(ops::RevokeToken { token: "w".to_owned() }).await.expect("revoked");
    for id in [over_http, native] {
        until("the job is ready again", Duration::from_secs(20), async || {
            get_job(&server, id).await.state == JobState::Ready
        })
        .await
        .expect("the condition holds in time");
        let view = get_job(&server, id).await;
        assert_eq!((view.crashes, view.attempt), (0, 0), "{view:?}");
    }
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn job_with_one_attempt_is_dead_when_the_token_of_its_worker_is_revoked() -> anyhow::Result<()> {
    let (server, _) = server_with_tokens(false).await;
    let token = make(&server, spec("w", Role::Worker)).await?.secret;
    let client =
        windlass_worker::Client::builder(server.native_addr().to_string()).token(&token).connect().await?;
    let job = |queue| windlass_worker::Job::of_kind("k").queue(queue).max_attempts(1);
    let ids = [client.enqueue(job("http")).await?.id, client.enqueue(job("native")).await?.id];
    let fetch = json!({ "queues": ["http"], "lease_ms": 3_600_000, "wait_ms": 0 });
    let fetching = send_in_background(&server, Some(&token), "POST", "/api/v1/fetch".to_owned(), fetch);
    let worker = Worker::builder(server.native_addr().to_string()).token(&token).gossip(false);
    let worker = worker.queues(["native"]).handle("k", |_job: JobCtx| std::future::pending::<()>()).build();
    let running = tokio::spawn(worker.run_until(std::future::pending()));
    for state in [JobState::Running, JobState::Dead] {
        if state == JobState::Dead {
            server.api().call(ops::RevokeToken { token: "w".to_owned() }).await?;
        }
        for id in ids {
            let has_state = async || get_job(&server, id).await.state == state;
            until("the job has the state", Duration::from_secs(20), has_state).await?;
        }
    }
    running.abort();
    fetching.join().map(drop).map_err(|_| anyhow::anyhow!("the fetch has panicked"))
}

/// A bulk operation may run only as long as the token that started it is valid.
#[tokio::test]
async fn bulk_operation_is_cancelled_when_its_token_is_revoked() {
    let (server, tokens) = server_with_tokens(false).await;
    let jobs = (0..200).map(|_| job()).collect();
    server.api().call(ops::Enqueue { queue: queue("a"), jobs }).await.expect("enqueued");
    let operator =
        &tokens.iter().find(|(role, _)| *role == Role::Operator).expect("every role has a token").1;
    let client = connect(&server, &operator.secret).await.expect("the token is accepted");
    let (filter, reason) = ("queue:a".to_owned(), String::new());
    let spec = BulkSpec { act: BulkAct::Delete, filter, reason, pace: Some(5), dry_run: false };
    let begun = client.call(spec).await.expect("the operator may start a bulk operation");
    let bulk = async || server.api().call(ops::GetBulk { id: begun.id }).await.expect("it is known");
    until("the bulk operation has started", Duration::from_secs(20), async || bulk().await.done > 0)
        .await
        .expect("the condition holds in time");
    server.api().call(ops::RevokeToken { token: "operator".to_owned() }).await.expect("revoked");
    until("the bulk operation has ended", Duration::from_secs(20), async || bulk().await.state.is_over())
        .await
        .expect("the condition holds in time");
    let view = bulk().await;
    assert!(view.state == BulkState::Cancelled && view.done < 100, "{view:?}");
}

/// Sends the hello of a worker with this id to the native port, and returns the reply.
fn greet(server: &TestServer, token: &str, id: WorkerId) -> ServerFrame {
    let text = String::new;
    let worker = WorkerHello { id, name: text(), host: text(), pid: 1, kinds: Vec::new(), gossip_id: text() };
    let (client, token, worker) = ("test/1".to_owned(), Some(token.to_owned()), Some(worker));
    let hello = Hello { magic: *b"WLSS", protocol: PROTOCOL, client, token, worker };
    let mut out = BytesMut::new();
    encode_frame(&mut out, &ClientFrame::Hello(hello));
    let mut stream = TcpStream::connect(server.native_addr()).expect("the port is open");
    stream.write_all(&out).expect("sent");
    let mut length = [0; PREFIX_BYTES];
    stream.read_exact(&mut length).expect("the server responds");
    let mut body = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut body).expect("the whole answer");
    decode_exact(&body).expect("a frame")
}

/// Knowing a worker's id must not allow another token to act as that worker, over either HTTP or the native
/// protocol.
#[tokio::test(flavor = "multi_thread")]
async fn worker_id_cannot_be_used_with_another_token() {
    let (server, tokens) = server_with_tokens(false).await;
    let id = enqueue(&server, "a").await;
    let worker = "00000000-0000-4000-8000-000000000001";
    let theirs =
        make(&server, limited("theirs", Role::Worker, &["a"])).await.expect("the token is created").secret;
    let other = make(&server, limited("other", Role::Worker, &["a", "b"]))
        .await
        .expect("the token is created")
        .secret;
    let ask = |token: &str, method, path: String, body| {
        send_in_background(&server, Some(token), method, path, body)
            .join()
            .expect("the task does not panic")
            .0
    };
    let fetch = json!({ "queues": ["a"], "worker": worker, "wait_ms": 0 });
    let fetched = ask(&theirs, "POST", "/api/v1/fetch".to_owned(), fetch.clone()).json();
    let lease = json!({ "lease": fetched["jobs"][0]["lease"] });
    assert_eq!(ask(&other, "POST", "/api/v1/fetch".to_owned(), fetch).status, 403);
    assert_eq!(ask(&other, "DELETE", format!("/api/v1/workers/{worker}"), Value::Null).status, 404);
    assert_eq!(ask(&other, "POST", format!("/api/v1/jobs/{id}/ack"), lease.clone()).status, 409);
    assert_eq!(ask(&other, "POST", format!("/api/v1/jobs/{id}/release"), lease.clone()).status, 409);
    let known = worker_from_text(worker).expect("an id");
    let response = greet(&server, &other, known);
    assert!(
        matches!(&response, ServerFrame::Refused(error) if error.code == ErrorCode::Denied),
        "{response:?}"
    );
    assert_eq!(get_job(&server, id).await.state, JobState::Running);
    // An admin may act for the worker, and the worker's own token still works.
    let admin = &tokens.last().expect("every role has a token").1.secret;
    assert_eq!(ask(admin, "POST", format!("/api/v1/jobs/{id}/heartbeat"), lease.clone()).status, 200);
    assert_eq!(ask(&theirs, "POST", format!("/api/v1/jobs/{id}/ack"), lease).status, 200);
}

/// If several queues contain the same job id, a caller whose token covers only one of them gets the job in
/// that queue. A caller who can see several of them must name the queue.
#[tokio::test]
async fn job_id_that_exists_in_two_queues_is_resolved_by_token_scope_or_queue_name() {
    let (server, _) = server_with_tokens(false).await;
    let id = crate::access::support::job_id(7);
    let api = server.api();
    for name in ["foreign", "mail"] {
        let mut spec = job();
        spec.id = Some(id);
        api.call(ops::Enqueue { queue: queue(name), jobs: vec![spec] }).await.expect("enqueued");
    }
    let error = api.call(ops::CancelJob { id, queue: None }).await.expect_err("the id is ambiguous");
    assert!(error.code == ErrorCode::Conflict && error.message.contains("foreign, mail"), "{error}");
    let limited =
        make(&server, limited("mail", Role::Operator, &["mail*"])).await.expect("the token is created");
    let client = connect(&server, &limited.secret).await.expect("the token is accepted");
    let of = |job: Result<JobView, Error>| match job {
        Ok(view) => (view.queue.to_string(), view.state),
        other => panic!("{other:?}"),
    };
    assert_eq!(of(client.call(ops::GetJob { id, queue: None }).await), ("mail".to_owned(), JobState::Ready));
    assert_eq!(
        of(client.call(ops::CancelJob { id, queue: None }).await),
        ("mail".to_owned(), JobState::Cancelled)
    );
    // The copy in `mail` is cancelled, so the id is no longer ambiguous and refers to the unfinished copy.
    assert_eq!(
        of(api.call(ops::GetJob { id, queue: None }).await.map_err(Error::Server)),
        ("foreign".to_owned(), JobState::Ready)
    );
    assert_eq!(
        of(api.call(ops::GetJob { id, queue: Some(queue("mail")) }).await.map_err(Error::Server)),
        ("mail".to_owned(), JobState::Cancelled)
    );
    let foreign = ops::DeleteJob { id, queue: Some(queue("foreign")) };
    assert!(client.call(foreign).await.is_err_and(|error| error.code() == Some(ErrorCode::NotFound)));
    api.call(ops::DeleteJob { id, queue: Some(queue("mail")) }).await.expect("deleted");
    assert_eq!(
        of(api.call(ops::CancelJob { id, queue: None }).await.map_err(Error::Server)),
        ("foreign".to_owned(), JobState::Cancelled)
    );
}

async fn audit(server: &TestServer) -> Vec<AuditEntry> {
    server
        .api()
        .call(ops::ListAudit { before: None, limit: Some(100) })
        .await
        .expect("the log is read")
        .entries
}

/// The audit log records the caller, operation, target and result. It omits reads, enqueues and unauthorised
/// requests.
#[tokio::test]
async fn operator_actions_are_recorded_in_the_audit_log() {
    let (server, tokens) = server_with_tokens(false).await;
    let before = audit(&server).await.len();
    let of = |role: Role| &tokens.iter().find(|(r, _)| *r == role).expect("every role has a token").1;
    let operator = connect(&server, &of(Role::Operator).secret).await.expect("the token is accepted");
    let viewer = connect(&server, &of(Role::Viewer).secret).await.expect("the token is accepted");
    operator
        .call(ops::Enqueue { queue: queue("a"), jobs: vec![job()] })
        .await
        .expect("the request is allowed");
    operator.call(ops::ListQueues).await.expect("the request is allowed");
    operator.call(ops::PauseQueue { queue: queue("a") }).await.expect("the request is allowed");
    operator.call(ops::PauseQueue { queue: queue("absent") }).await.expect_err("the queue does not exist");
    viewer.call(ops::PauseQueue { queue: queue("a") }).await.expect_err("the request is denied");
    let entries = audit(&server).await;
    assert_eq!(entries.len() - before, 2, "{entries:?}");
    let [failed, paused] = &entries[..2] else { panic!("expected two entries, newest first") };
    assert!(failed.seq > paused.seq && failed.error.as_deref().is_some_and(|e| e.contains("absent")));
    assert_eq!(
        (paused.who.as_str(), paused.operation.as_str(), paused.target.as_str(), paused.count, &paused.error),
        ("operator", "queue.pause", "queue a", 1, &None)
    );
    assert_eq!(paused.token, Some(of(Role::Operator).view.id));
    assert!(paused.from.starts_with("127.0.0.1:"), "{paused:?}");
}
