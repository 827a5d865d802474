//! Tests of the client against a mock server.

use std::sync::Mutex;

use super::*;
use crate::job::Job;
use crate::peer_test::{MockServer, TIMEOUT};
use windlass_protocol::job::{JobState, Payload};
use windlass_protocol::requests::ApiError;

fn job(n: u32) -> Job {
    Job::new("k", &n).expect("a number is JSON")
}

async fn connect_to(peer: &MockServer) -> (Client, crate::peer_test::MockConnection) {
    let (client, conn) = tokio::join!(Client::connect(peer.address()), peer.accept());
    (client.expect("connects"), conn)
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("took too long")
}

#[tokio::test]
async fn connect_fails_after_the_timeout_if_no_server_listens() {
    let free = MockServer::bind().await.address();
    let builder = Client::builder(free.clone()).give_up_after(Duration::ZERO);
    let error = within(builder.connect()).await.expect_err("no server listens");
    assert!(matches!(&error, Error::Unreachable { addresses, .. } if *addresses == free), "{error}");
}

/// The client has a single address, such as that of a load balancer, and the server behind it is being
/// replaced.
#[tokio::test]
async fn client_keeps_trying_to_connect_until_the_server_is_ready() {
    let address = MockServer::bind().await.address();
    let connecting = tokio::spawn(Client::connect(address.clone()));
    tokio::time::sleep(Duration::from_millis(200)).await;
    let peer = MockServer::bind_at(&address).await;
    // The first connection is closed before the handshake, and the second is refused as unavailable.
    drop(peer.accept_silent().await);
    let mut conn = peer.accept_silent().await;
    let later = ApiError::new(ErrorCode::Unavailable, "try again");
    conn.send(windlass_protocol::wire::ServerFrame::Refused(later)).await;
    let _talk = peer.accept().await;
    within(connecting).await.expect("no panic").expect("connected in the end");
}

#[tokio::test]
async fn connect_returns_the_error_code_if_the_server_refuses_the_client() {
    let peer = MockServer::bind().await;
    let refuse = async {
        let mut conn = peer.accept_silent().await;
        let error = ApiError::new(ErrorCode::Denied, "no token");
        conn.send(windlass_protocol::wire::ServerFrame::Refused(error)).await;
    };
    let (client, ()) = tokio::join!(Client::connect(peer.address()), refuse);
    assert_eq!(client.expect_err("refused").code(), Some(ErrorCode::Denied));
}

#[tokio::test]
async fn concurrent_enqueues_are_combined_into_fewer_requests() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let callers: Vec<_> = (0..100)
        .map(|n| {
            let client = client.clone();
            tokio::spawn(async move { client.enqueue(job(n)).await })
        })
        .collect();
    let (mut frames, mut jobs) = (0, 0);
    while jobs < 100 {
        let (request, _, specs) = conn.enqueue().await;
        conn.accept_jobs(request, &specs).await;
        frames += 1;
        jobs += specs.len();
    }
    assert!(frames <= 10, "100 concurrent calls took {frames} frames");
    for caller in callers {
        assert!(!caller.await.expect("no panic").expect("taken").duplicate);
    }
}

#[tokio::test]
async fn unanswered_enqueue_is_resent_with_the_same_job_id_after_a_reconnect() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let caller = tokio::spawn({
        let client = client.clone();
        async move { client.enqueue(job(1)).await }
    });
    let (_, _, first) = conn.enqueue().await;
    drop(conn);
    let mut conn = peer.accept().await;
    let (request, _, again) = conn.enqueue().await;
    assert_eq!(first, again);
    // The server stored the job the first time, so it reports the resend as a duplicate. The client must hide
    // this from the caller.
    let answer = EnqueueOutcome::new(again[0].id.expect("the client generates an id"), true);
    conn.reply(request, Ok(Response::Enqueued(vec![answer]))).await;
    assert!(!within(caller).await.expect("no panic").expect("taken").duplicate);
}

#[tokio::test]
async fn enqueue_many_returns_ids_in_input_order() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let jobs = (1..=4_u8).map(|n| job(u32::from(n)).id(JobId([n; 16])).queue(["a", "b"][usize::from(n % 2)]));
    let serve = async {
        for _ in 0..2 {
            let (request, _, jobs) = conn.enqueue().await;
            conn.accept_jobs(request, &jobs).await;
        }
    };
    let (ids, ()) = tokio::join!(client.enqueue_many(jobs).ids(), serve);
    assert_eq!(ids.expect("taken"), [1, 2, 3, 4].map(|n| JobId([n; 16])));
}

#[tokio::test]
async fn enqueue_reports_a_duplicate_if_the_caller_reuses_a_job_id() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let id = JobId([7; 16]);
    let serve = async {
        let (request, _, _) = conn.enqueue().await;
        conn.reply(request, Ok(Response::Enqueued(vec![EnqueueOutcome::new(id, true)]))).await;
    };
    let (enqueued, ()) = tokio::join!(client.enqueue(job(1).id(id)), serve);
    assert!(enqueued.expect("taken").duplicate);
}

#[tokio::test]
async fn client_buffers_a_limited_number_of_jobs_while_the_server_is_unreachable() {
    let peer = MockServer::bind().await;
    let client = Client::builder(peer.address()).buffer(2, 1 << 20).connect();
    let (client, conn) = tokio::join!(client, peer.accept());
    let client = client.expect("connects");
    drop(conn);
    within(async {
        let mut watcher = client.shared.connection.subscribe();
        watcher.wait_for(|c| !c.is_up()).await.expect("lives");
    })
    .await;
    // The mock does not answer the handshake of the reconnect yet, so the client stays disconnected.
    let waiting: Vec<_> = (0..2)
        .map(|n| {
            let client = client.clone();
            tokio::spawn(async move { client.enqueue(job(n)).await })
        })
        .collect();
    while client.buffered().0 < 2 {
        tokio::task::yield_now().await;
    }
    let error = within(client.enqueue(job(9))).await.expect_err("the buffer is full");
    assert!(matches!(error, Error::BufferFull { jobs: 2, .. }), "{error}");

    let mut conn = peer.accept().await;
    let (request, _, jobs) = conn.enqueue().await;
    assert_eq!(jobs.len(), 2, "both were buffered, in one frame");
    conn.accept_jobs(request, &jobs).await;
    for caller in waiting {
        within(caller).await.expect("no panic").expect("enqueued after the reconnect");
    }
    assert_eq!(client.buffered(), (0, 0));
}

#[tokio::test]
async fn enqueue_times_out_while_the_server_is_down_and_succeeds_once_it_is_back() {
    let peer = MockServer::bind().await;
    let builder = Client::builder(peer.address()).give_up_after(Duration::from_millis(30));
    let (client, mut conn) = tokio::join!(builder.connect(), peer.accept());
    let client = client.expect("connects");
    let serve = async {
        conn.enqueue().await;
        drop(conn);
    };
    let (enqueued, ()) = within(async { tokio::join!(client.enqueue(job(1)), serve) }).await;
    assert!(matches!(enqueued, Err(Error::Unreachable { .. })), "{enqueued:?}");
    assert!(matches!(within(client.enqueue(job(2))).await, Err(Error::Unreachable { .. })));
    // The client reconnects when the server is back.
    let mut conn = peer.accept().await;
    let serve = async {
        let (request, _, jobs) = conn.enqueue().await;
        conn.accept_jobs(request, &jobs).await;
    };
    let (enqueued, ()) = within(async { tokio::join!(enqueue_when_up(&client), serve) }).await;
    enqueued.expect("taken");
}

/// Three enqueues time out while the server is unreachable. Only the fourth, whose caller still waits, may be
/// sent after the reconnect.
#[tokio::test]
async fn timed_out_enqueue_is_not_sent_after_a_reconnect() {
    let peer = MockServer::bind().await;
    let (client, conn) = connect_to(&peer).await;
    drop(conn);
    // Leave the handshake of the reconnect unanswered.
    let mut silent = peer.accept_silent().await;
    for n in 0..3 {
        let late = tokio::time::timeout(Duration::from_millis(20), client.enqueue(job(n))).await;
        late.expect_err("the server does not respond");
    }
    let last = tokio::spawn({
        let client = client.clone();
        async move { client.enqueue(job(3)).await }
    });
    while client.buffered().0 == 0 {
        tokio::task::yield_now().await;
    }
    silent.send(windlass_protocol::wire::ServerFrame::Welcome(crate::peer_test::welcome())).await;
    let (request, _, jobs) = silent.enqueue().await;
    assert_eq!(jobs.iter().map(|job| &job.payload.data[..]).collect::<Vec<_>>(), [b"3"]);
    silent.accept_jobs(request, &jobs).await;
    within(last).await.expect("no panic").expect("taken");
    client.close().await;
    assert_eq!(
        silent.next().await,
        windlass_protocol::wire::ClientFrame::Goodbye,
        "no other request may be sent"
    );
}

#[tokio::test]
async fn close_does_not_wait_for_a_wait_that_was_dropped() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = tokio::join!(Client::connect(peer.address()), peer.accept());
    let client = client.expect("connected");
    tokio::select! {
        _ = client.wait_end(windlass_protocol::id::JobId([1; 16]), Duration::from_secs(60)) => panic!("no answer was sent"),
        _ = conn.call() => {}
    }
    // Without the check, closing lasts for ten seconds.
    tokio::time::timeout(Duration::from_secs(8), client.close()).await.expect("closed");
}

/// Uses tokio's paused clock, which skips ahead whenever all tasks are idle.
#[tokio::test(start_paused = true)]
async fn request_to_an_unresponsive_server_fails_on_timeout_or_when_the_client_closes() {
    // This server accepts connections but never responds.
    let silent = MockServer::bind().await;
    let begun = Instant::now();
    let client =
        Client::builder(silent.address()).lazy().connect().await.expect("a lazy connect does not wait");
    let error = client.enqueue(job(1)).await.expect_err("the server does not respond");
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    let waited = begun.elapsed();
    assert!(
        waited >= Duration::from_secs(31),
        "a restart takes up to 30 s, but the client gave up after {waited:?}"
    );
    assert!(waited <= GIVE_UP_AFTER_DEFAULT + Duration::from_secs(1), "{waited:?}");

    let unlimited =
        Client::builder(silent.address()).lazy().give_up_after(Duration::MAX).connect().await.expect("lazy");
    let caller = tokio::spawn({
        let unlimited = unlimited.clone();
        async move { unlimited.enqueue(job(2)).await }
    });
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    assert!(!caller.is_finished(), "`Duration::MAX` must wait forever");
    let begun = Instant::now();
    unlimited.close().await;
    assert!(begun.elapsed() <= CLOSE_MAX + Duration::from_secs(1), "{:?}", begun.elapsed());
    assert!(matches!(caller.await.expect("no panic"), Err(Error::Closed)));
}

#[test]
fn enqueue_fails_if_the_runtime_of_the_client_has_shut_down() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let first = runtime();
    let client = first.block_on(async {
        let peer = MockServer::bind().await;
        connect_to(&peer).await.0
    });
    drop(first);
    let error = runtime().block_on(client.enqueue(job(1))).expect_err("the connection task is gone");
    assert!(matches!(error, Error::RuntimeEnded), "{error}");
}

async fn enqueue_when_up(client: &Client) -> Result<Enqueued, Error> {
    client.connected().await;
    client.enqueue(job(3)).await
}

#[tokio::test]
async fn client_emits_events_when_it_disconnects_and_reconnects() {
    crate::log_test::listen();
    let peer = MockServer::bind().await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&seen);
    let builder = Client::builder(peer.address()).on_event(move |event| {
        let word = match event {
            ConnectionEvent::Connected { .. } => "connected",
            ConnectionEvent::Lost { .. } => "lost",
            ConnectionEvent::Unreachable { .. } => "unreachable",
            ConnectionEvent::Reported { .. } => "reported",
        };
        sink.lock().expect("no panic").push(word);
    });
    let (client, conn) = tokio::join!(builder.connect(), peer.accept());
    let client = client.expect("connects");
    drop(conn);
    let _talk = peer.accept().await;
    within(async {
        while seen.lock().expect("no panic").len() < 3 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(*seen.lock().expect("no panic"), ["connected", "lost", "connected"]);
    crate::log_test::line("the windlass server is back");
    assert!(client.connection().is_up());
}

#[tokio::test]
async fn enqueue_many_batches_jobs_by_queue_and_reports_which_job_is_invalid() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let jobs = (0..2_500).map(|n| match n {
        17 => Job::new("", &n),
        _ => Ok(job(n).queue(if n % 2 == 0 { "even" } else { "odd" })),
    });
    let serve = async {
        let mut taken = 0;
        let mut largest = 0;
        while taken < 2_499 {
            let (request, queue, jobs) = conn.enqueue().await;
            let parity = u32::from(queue.as_str() == "odd");
            for spec in &jobs {
                let n: u32 = serde_json::from_slice(&spec.payload.data).expect("a number");
                assert_eq!(n % 2, parity, "job {n} went to {queue}");
            }
            conn.accept_jobs(request, &jobs).await;
            taken += jobs.len();
            largest = largest.max(jobs.len());
        }
        assert!((100..=1_000).contains(&largest), "the largest frame had {largest} jobs");
    };
    let mut logged = Vec::new();
    let bulk = async {
        client.enqueue_many(jobs).on_result(|index, result| logged.push((index, result.is_ok()))).await
    };
    let (result, ()) = within(async { tokio::join!(bulk, serve) }).await;
    let error = result.expect_err("job 17 has no kind");
    assert_eq!((error.summary.enqueued, error.summary.refused, error.index), (2_499, 1, 17));
    logged.sort_unstable();
    assert_eq!(logged.len(), 2_500);
    assert!(logged.iter().enumerate().all(|(n, (index, ok))| n as u64 == *index && *ok == (n != 17)));
}

/// Resending the jobs one after the other would wait for a commit each time, which takes seconds for a
/// thousand jobs.
#[tokio::test]
async fn jobs_of_a_rejected_batch_are_resent_individually_without_waiting_for_each_other() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let serve = async {
        let mut alone = Vec::new();
        while alone.len() < 10 {
            let (request, _, jobs) = conn.enqueue().await;
            match jobs.len() {
                1 => alone.push((request, jobs)),
                _ => conn.reply(request, Err(ApiError::new(ErrorCode::Invalid, "one is bad"))).await,
            }
        }
        for (request, jobs) in alone {
            conn.accept_jobs(request, &jobs).await;
        }
    };
    let (summary, ()) = within(async { tokio::join!(client.enqueue_many((0..10).map(job)), serve) }).await;
    assert_eq!(summary.expect("all are good now").enqueued, 10);
}

#[tokio::test]
async fn waiting_for_a_job_returns_its_result_or_an_error_that_explains_why_there_is_none() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let id = JobId([1; 16]);
    let serve = async {
        let (request, asked) = conn.call().await;
        assert!(matches!(asked, Request::WaitJob(_)), "{asked:?}");
        conn.reply(request, Ok(Response::Job(Box::new(view(id, JobState::Succeeded, Some(b"[1,2]")))))).await;
        let (request, _) = conn.call().await;
        conn.reply(request, Ok(Response::Job(Box::new(view(id, JobState::Dead, None))))).await;
        let (request, _) = conn.call().await;
        let noted =
            JobView { result: Some(Payload::note("too large")), ..view(id, JobState::Succeeded, None) };
        conn.reply(request, Ok(Response::Job(Box::new(noted)))).await;
        let (request, _) = conn.call().await;
        conn.reply(request, Err(ApiError::new(ErrorCode::Timeout, "not yet"))).await;
        let (request, asked) = conn.call().await;
        assert!(matches!(asked, Request::GetJob(_)), "{asked:?}");
        let retrying = JobView { reason: "a missing field".to_owned(), ..view(id, JobState::Retrying, None) };
        conn.reply(request, Ok(Response::Job(Box::new(retrying)))).await;
    };
    let ask = async {
        let list: Vec<u8> = client.wait(id, TIMEOUT).await.expect("succeeded");
        assert_eq!(list, [1, 2]);
        let failed = client.wait::<()>(id, TIMEOUT).await.expect_err("dead");
        assert!(
            matches!(&failed, Error::JobFailed { state: JobState::Dead, reason, .. } if reason == "no luck")
        );
        let lost = client.wait::<Vec<u8>>(id, TIMEOUT).await.expect_err("only a note");
        assert!(matches!(&lost, Error::ResultLost { reason, .. } if reason == "too large"), "{lost}");
        let late = client.wait::<()>(id, Duration::ZERO).await.expect_err("not yet");
        assert!(matches!(late, Error::Timeout(Duration::ZERO)), "{late}");
        let logged = crate::log_test::line("a missing field");
        assert!(logged.contains("WARN") && logged.contains("state=retrying"), "{logged}");
    };
    crate::log_test::listen();
    within(async { tokio::join!(serve, ask) }).await;
}

#[tokio::test]
async fn closing_the_client_waits_for_pending_responses_before_it_disconnects() {
    let peer = MockServer::bind().await;
    let (client, mut conn) = connect_to(&peer).await;
    let caller = tokio::spawn({
        let client = client.clone();
        async move { client.enqueue(job(1)).await }
    });
    let (request, _, jobs) = conn.enqueue().await;
    let other = client.clone();
    let close = tokio::spawn(client.close());
    conn.accept_jobs(request, &jobs).await;
    assert_eq!(conn.next().await, windlass_protocol::wire::ClientFrame::Goodbye);
    within(close).await.expect("no panic");
    within(caller).await.expect("no panic").expect("taken");
    assert!(matches!(other.enqueue(job(2)).await, Err(Error::Closed | Error::BufferFull { .. })));
}

fn view(id: JobId, state: JobState, result: Option<&'static [u8]>) -> JobView {
    JobView {
        id,
        queue: QueueName::default(),
        kind: "k".to_owned(),
        state,
        priority: 0,
        payload: windlass_protocol::job::Payload::json(&b"1"[..]),
        enqueued_at: windlass_protocol::time::Timestamp(1),
        run_at: windlass_protocol::time::Timestamp(1),
        ended_at: None,
        expires_at: None,
        timeout_ms: None,
        attempt: 1,
        max_attempts: 1,
        backoff: windlass_protocol::retry::Backoff::default(),
        retention_ms: None,
        crashes: 0,
        attempts: Vec::new(),
        result: result.map(windlass_protocol::job::Payload::json),
        reason: "no luck".to_owned(),
        progress: None,
        cancel_requested: false,
        tags: Vec::new(),
        meta: Vec::new().into(),
    }
}

#[tokio::test]
async fn first_outbox_row_warns_if_the_server_reads_no_outbox() {
    crate::log_test::listen();
    let peer = MockServer::bind().await;
    let (client, mut conn) = tokio::join!(Client::connect(peer.address()), peer.accept());
    let _row = client.as_ref().unwrap().outbox_row(job(1)).unwrap();
    let (request, _) = conn.call().await;
    conn.reply(request, Ok(Response::Names(Vec::new()))).await;
    within(async {
        while crate::log_test::lines("reads no outbox").is_empty() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
