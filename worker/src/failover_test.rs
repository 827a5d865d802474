//! Tests of clients and workers with several server addresses: the order in which they try the servers, and
//! the requests and leases that they carry over.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use windlass_protocol::requests::{ApiError, EnqueueOutcome, ErrorCode, Request, Response, ops};
use windlass_protocol::wire::{ClientFrame, ServerFrame, Verdict as WireVerdict};

use crate::client::{Client, Connection};
use crate::error::Error;
use crate::job::Job;
use crate::peer_test::{MockConnection, MockServer, TIMEOUT, delivery, lease};
use crate::platform::{Conn, SimulatedPlatform};
use crate::worker::Worker;

fn job(n: u32) -> Job {
    Job::new("k", &n).expect("a number is JSON")
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("took too long")
}

/// Accepts a client's reconnect, which must arrive soon. If the client tried the previous server first, it
/// would wait there for [`HANDSHAKE_MS_MAX`](windlass_protocol::limits::HANDSHAKE_MS_MAX), because that
/// server accepts connections but does not answer.
async fn accept_soon(peer: &MockServer) -> MockConnection {
    let soon = Duration::from_millis(windlass_protocol::limits::HANDSHAKE_MS_MAX - 1_500);
    tokio::time::timeout(soon, peer.accept()).await.expect("another server was tried first")
}

/// Connects a client to `servers`, and accepts the connection at `expected`.
async fn connect_to(servers: &str, expected: &MockServer) -> (Client, MockConnection) {
    let (client, conn) = tokio::join!(Client::connect(servers), expected.accept());
    (client.expect("connects"), conn)
}

fn address_of(client: &Client) -> Option<String> {
    match client.connection() {
        Connection::Up { address, .. } => Some(address.to_string()),
        Connection::Away { .. } => None,
    }
}

/// Reads a client's `Hello` frame and refuses the connection with `code`.
async fn refuse(peer: &MockServer, code: ErrorCode) {
    peer.accept_silent().await.send(ServerFrame::Refused(ApiError::new(code, "no"))).await;
}

#[tokio::test]
async fn closed_port_does_not_delay_the_connection_to_the_next_address() {
    let (dead, alive) = (MockServer::bind().await.address(), MockServer::bind().await);
    let begun = Instant::now();
    let (client, _talk) = connect_to(&format!("{dead}, {}", alive.address()), &alive).await;
    assert_eq!(address_of(&client), Some(alive.address()));
    assert!(begun.elapsed() < Duration::from_millis(900), "{:?}", begun.elapsed());
}

/// A platform that drops all packets to one address.
struct BlackHole(SocketAddr);

impl SimulatedPlatform for BlackHole {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Conn>> {
        if address == self.0 {
            return std::future::pending().boxed();
        }
        Conn::open(address).boxed()
    }

    fn random(&self) -> u64 {
        7
    }
}

#[tokio::test]
async fn next_address_is_tried_one_second_after_an_unresponsive_address() {
    let (black_hole, alive) = (MockServer::bind().await.address(), MockServer::bind().await);
    let machine = Arc::new(BlackHole(black_hole.parse().expect("an address")));
    let begun = Instant::now();
    let client = Client::builder(format!("{black_hole},{}", alive.address())).simulated(machine).connect();
    let (client, _talk) = within(async { tokio::join!(client, alive.accept()) }).await;
    client.expect("connects");
    let took = begun.elapsed();
    assert!((900..2_500).contains(&took.as_millis()), "{took:?}");
}

/// `Unavailable` is the response of a standby without an owner, and of a server that is shutting down.
#[tokio::test]
async fn client_skips_an_unavailable_server_and_connects_to_the_next() {
    let (stops, serves) = (MockServer::bind().await, MockServer::bind().await);
    let servers = format!("{},{}", stops.address(), serves.address());
    let (first, (client, _talk)) =
        within(async { tokio::join!(refuse(&stops, ErrorCode::Unavailable), connect_to(&servers, &serves)) })
            .await;
    assert_eq!((first, address_of(&client)), ((), Some(serves.address())));
}

#[tokio::test]
async fn connect_returns_the_most_significant_error_if_all_servers_fail() {
    let (away, there) = (MockServer::bind().await.address(), MockServer::bind().await);
    for (code, is_refused) in [(ErrorCode::Denied, true), (ErrorCode::Unsupported, false)] {
        for servers in [format!("{away},{}", there.address()), format!("{},{away}", there.address())] {
            let once = Client::builder(servers).give_up_after(Duration::ZERO).connect();
            let (error, ()) = within(async { tokio::join!(once, refuse(&there, code)) }).await;
            let error = error.expect_err("no server accepts");
            assert_eq!(matches!(error, Error::Refused(_)), is_refused, "{error}");
        }
    }
}

#[tokio::test]
async fn unanswered_enqueue_is_resent_to_the_next_server_after_a_disconnect() {
    let (first, second) = (MockServer::bind().await, MockServer::bind().await);
    let servers = format!("{},{}", first.address(), second.address());
    let (client, mut conn) = connect_to(&servers, &first).await;
    let caller = tokio::spawn({
        let client = client.clone();
        async move { client.enqueue(job(1)).await }
    });
    let trigger = tokio::spawn({
        let client = client.clone();
        async move { client.trigger_schedule("daily").await }
    });
    let (mut jobs, mut triggered) = (None, false);
    while jobs.is_none() || !triggered {
        match conn.call().await {
            (_, Request::Enqueue(ops::Enqueue { jobs: specs, .. })) => jobs = Some(specs),
            (_, Request::TriggerSchedule(_)) => triggered = true,
            (_, other) => panic!("{other:?}"),
        }
    }
    // The first server still accepts connections, but the client must try the second server first.
    drop(conn);
    let mut conn = accept_soon(&second).await;
    let (request, _, again) = conn.enqueue().await;
    assert_eq!(jobs, Some(again.clone()), "the same jobs with the same ids");
    conn.accept_jobs(request, &again).await;
    assert!(!within(caller).await.expect("no panic").expect("taken").duplicate);
    let lost = within(trigger).await.expect("no panic");
    assert!(matches!(lost, Err(Error::AnswerLost)), "a trigger must not be resent: {lost:?}");
    assert_eq!(address_of(&client), Some(second.address()));
    drop(conn);
    let _talk = accept_soon(&first).await;
}

#[tokio::test]
async fn client_reconnects_to_the_first_server_that_comes_back() {
    let (first, second) = (MockServer::bind().await, MockServer::bind().await);
    let addresses = [first.address(), second.address()];
    let (client, conn) = connect_to(&addresses.join(","), &first).await;
    drop((conn, first, second));
    let caller = tokio::spawn({
        let client = client.clone();
        async move { client.enqueue(job(1)).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!caller.is_finished() && !client.connection().is_up());
    let back = MockServer::bind_at(&addresses[1]).await;
    let mut conn = back.accept().await;
    let (request, _, jobs) = conn.enqueue().await;
    conn.accept_jobs(request, &jobs).await;
    within(caller).await.expect("no panic").expect("taken");
}

#[tokio::test]
async fn worker_keeps_its_running_jobs_after_a_failover_and_does_not_restart_them() {
    let (first, second) = (MockServer::bind().await, MockServer::bind().await);
    let (runs, gate) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
    let (counter, opened) = (Arc::clone(&runs), Arc::clone(&gate));
    let worker = Worker::builder(format!("{},{}", first.address(), second.address()));
    let worker = worker.concurrency(4).handle("long", move || {
        let (counter, opened) = (Arc::clone(&counter), Arc::clone(&opened));
        async move {
            counter.fetch_add(1, Ordering::Relaxed);
            let _ = opened.acquire().await;
        }
    });
    let run = tokio::spawn(worker.build().run_until(std::future::pending()));
    let mut conn = first.accept().await;
    let id = conn.hello.worker.as_ref().expect("a worker").id;
    conn.expect_credit().await;
    let delivered = delivery(1, "long", "null");
    conn.send(ServerFrame::Deliver(vec![delivered.clone()])).await;
    within(async {
        while runs.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    drop(conn);
    // Each server refuses the worker once, as it would if the cluster had no owner yet or the server were
    // shutting down. The worker must then try the servers again.
    let refused = refuse(&second, ErrorCode::Unavailable);
    tokio::time::timeout(Duration::from_secs(3), refused).await.expect("the second server is tried first");
    refuse(&first, ErrorCode::Unavailable).await;
    let mut conn = second.accept().await;
    assert_eq!(conn.hello.worker.as_ref().map(|hello| hello.id), Some(id), "the same worker");
    let held = vec![lease(&delivered)];
    assert_eq!(conn.next().await, ClientFrame::Resume(held.clone()));
    conn.send(ServerFrame::Resumed { kept: held, lost: Vec::new() }).await;
    assert!(matches!(conn.next().await, ClientFrame::Subscribe(_)));
    assert_eq!(conn.next().await, ClientFrame::Credit { add: 3 });
    gate.add_permits(1);
    let outcomes = conn.record().await;
    assert_eq!((outcomes[0].id, &outcomes[0].verdict), (delivered.id, &WireVerdict::Done(None)));
    assert_eq!(runs.load(Ordering::Relaxed), 1);
    run.abort();
}

/// The client does not disconnect when the server announces its shutdown with `Draining`, because the server
/// still answers the requests that it has received.
#[tokio::test]
async fn client_waits_for_pending_responses_from_a_server_that_is_shutting_down() {
    let (first, second) = (MockServer::bind().await, MockServer::bind().await);
    let (client, mut conn) = connect_to(&format!("{},{}", first.address(), second.address()), &first).await;
    let caller = tokio::spawn({
        let client = client.clone();
        async move { client.call(ops::ListQueues).await }
    });
    let (request, _) = conn.call().await;
    conn.send(ServerFrame::Draining).await;
    conn.reply(request, Ok(Response::Queues(Vec::new()))).await;
    assert_eq!(within(caller).await.expect("no panic").expect("answered"), []);
    drop(conn);
    let _talk = accept_soon(&second).await;
}

#[tokio::test]
async fn call_leaves_a_silent_connection_at_a_single_address() {
    let server = MockServer::bind().await;
    let (client, mut silent) = connect_to(&server.address(), &server).await;
    let enqueuing = tokio::spawn(async move { client.enqueue(job(1)).await });
    let (.., first) = silent.enqueue().await;
    let _silent_too = server.accept_silent().await;
    let mut working = accept_soon(&server).await;
    let (request, _, again) = working.enqueue().await;
    assert_eq!(first, again);
    let stored = vec![EnqueueOutcome::new(again[0].id.unwrap(), true)];
    working.send(ServerFrame::Reply { request, result: Ok(Response::Enqueued(stored)) }).await;
    assert!(!within(enqueuing).await.unwrap().unwrap().duplicate);
}

#[tokio::test]
async fn slow_response_counts_while_a_second_connection_is_being_opened() {
    let server = MockServer::bind().await;
    let (client, mut slow) = connect_to(&server.address(), &server).await;
    let enqueuing = tokio::spawn(async move { client.enqueue(job(1)).await });
    let (request, _, jobs) = slow.enqueue().await;
    let mut spare = server.accept_silent().await;
    let stored = vec![EnqueueOutcome::new(jobs[0].id.unwrap(), false)];
    slow.send(ServerFrame::Reply { request, result: Ok(Response::Enqueued(stored)) }).await;
    within(enqueuing).await.unwrap().unwrap();
    assert_eq!(spare.try_next().await, None);
}
