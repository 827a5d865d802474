//! Tests of clients and workers that learn the addresses of other nodes: when they move to the owner, what
//! they carry over, and where they reconnect when all configured servers are down.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use windlass_protocol::requests::ops;
use windlass_protocol::wire::{ClientFrame, NodeAt, Nodes, ServerFrame};

use crate::client::{Client, Connection};
use crate::job::Job;
use crate::peer_test::{MockConnection, MockServer, TIMEOUT, delivery, lease};
use crate::platform::{Conn, SimulatedPlatform};
use crate::worker::Worker;

const CLUSTER: [u8; 16] = [7; 16];
/// A duration that is long enough for the client to probe the owner once. A client that did not back off
/// would probe a second time within this duration.
const A_WHILE: Duration = Duration::from_millis(900);

fn node(native: &str) -> NodeAt {
    NodeAt { name: format!("node at {native}"), native: native.to_owned() }
}

fn nodes(cluster: [u8; 16], owner: &str, others: &[&str]) -> ServerFrame {
    ServerFrame::Nodes(Nodes {
        cluster,
        owner: node(owner),
        others: others.iter().map(|at| node(at)).collect(),
    })
}

/// Accepts the next connection and advertises these nodes.
async fn greet(peer: &MockServer, cluster: [u8; 16], owner: &str, others: &[&str]) -> MockConnection {
    let mut conn = peer.accept().await;
    conn.send(nodes(cluster, owner, others)).await;
    conn
}

async fn connect(servers: &str, first: impl Future<Output = MockConnection>) -> (Client, MockConnection) {
    let (client, conn) = tokio::join!(Client::connect(servers), first);
    (client.expect("connects"), conn)
}

fn job(n: u32) -> Job {
    Job::new("k", &n).expect("a number is JSON")
}

fn enqueue(client: &Client, n: u32) -> tokio::task::JoinHandle<bool> {
    let client = client.clone();
    tokio::spawn(async move { client.enqueue(job(n)).await.expect("taken").duplicate })
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("took too long")
}

/// Enqueues a job and answers the request on this connection.
async fn serves(client: &Client, conn: &mut MockConnection, n: u32) {
    let enqueued = enqueue(client, n);
    let (request, _, jobs) = conn.enqueue().await;
    conn.accept_jobs(request, &jobs).await;
    assert!(!within(enqueued).await.expect("no panic"));
}

async fn is_at(client: &Client, peer: &MockServer) {
    within(async {
        while !matches!(client.connection(), Connection::Up { address, .. } if address.to_string() == peer.address()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn client_moves_from_a_standby_to_the_owner_after_its_pending_requests_are_answered() {
    let (relay, owner) = (MockServer::bind().await, MockServer::bind().await);
    let at = owner.address();
    let (client, mut relayed) = connect(&relay.address(), greet(&relay, CLUSTER, &at, &[])).await;
    let first = enqueue(&client, 1);
    let (request, _, jobs) = relayed.enqueue().await;
    let mut direct = greet(&owner, CLUSTER, &at, &[]).await;
    // New calls wait for the direct connection. The earlier call is answered on the old connection and is not
    // resent.
    let waits = {
        let client = client.clone();
        tokio::spawn(async move { client.wait_end(windlass_protocol::id::JobId([1; 16]), TIMEOUT).await })
    };
    tokio::time::sleep(Duration::from_millis(50)).await;
    let second = enqueue(&client, 2);
    tokio::time::sleep(Duration::from_millis(50)).await;
    relayed.accept_jobs(request, &jobs).await;
    assert!(!within(first).await.expect("no panic"));
    relayed.expect_goodbye().await;
    let mut taken = 0;
    while taken < 1 {
        if let (request, windlass_protocol::requests::Request::Enqueue(ops::Enqueue { jobs, .. })) =
            direct.call().await
        {
            assert_eq!(jobs.len(), 1);
            direct.accept_jobs(request, &jobs).await;
            taken += 1;
        }
    }
    assert!(!within(second).await.expect("no panic"));
    is_at(&client, &owner).await;
    waits.abort();
}

/// A platform that refuses and counts the connections to one address.
struct Firewall {
    closed: SocketAddr,
    attempts: AtomicUsize,
}

impl SimulatedPlatform for Firewall {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Conn>> {
        if address == self.closed {
            self.attempts.fetch_add(1, Ordering::Relaxed);
            return async { Err(io::ErrorKind::ConnectionRefused.into()) }.boxed();
        }
        Conn::open(address).boxed()
    }

    fn random(&self) -> u64 {
        7
    }
}

#[tokio::test]
async fn client_stays_on_the_standby_and_backs_off_if_the_owner_is_unreachable() {
    let (relay, owner) = (MockServer::bind().await, MockServer::bind().await);
    let at = owner.address();
    let machine =
        Arc::new(Firewall { closed: at.parse().expect("an address"), attempts: AtomicUsize::new(0) });
    let connecting = Client::builder(relay.address()).simulated(machine.clone()).connect();
    let (client, mut relayed) = tokio::join!(connecting, greet(&relay, CLUSTER, &at, &[]));
    let client = client.expect("connects");
    serves(&client, &mut relayed, 1).await;
    tokio::time::sleep(A_WHILE).await;
    serves(&client, &mut relayed, 2).await;
    let attempts = machine.attempts.load(Ordering::Relaxed);
    assert_eq!(attempts, 1, "expected exactly one probe so far");
    within(async {
        while machine.attempts.load(Ordering::Relaxed) < 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    is_at(&client, &relay).await;
}

#[tokio::test]
async fn client_does_not_move_to_the_owner_if_node_discovery_is_disabled() {
    let (relay, owner) = (MockServer::bind().await, MockServer::bind().await);
    let at = owner.address();
    let connecting = Client::builder(relay.address()).follow(false).connect();
    let (client, mut relayed) = tokio::join!(connecting, greet(&relay, CLUSTER, &at, &[]));
    let client = client.expect("connects");
    assert!(
        tokio::time::timeout(A_WHILE, owner.accept_silent()).await.is_err(),
        "the client connected to the owner"
    );
    serves(&client, &mut relayed, 1).await;
}

/// The configured address stands for a tunnel, until the owner lists it as a node.
#[tokio::test]
async fn token_is_not_sent_to_the_owner_unless_the_configured_address_is_a_node() {
    let (relay, owner) = (MockServer::bind().await, MockServer::bind().await);
    let at = owner.address();
    let machine =
        Arc::new(Firewall { closed: at.parse().expect("an address"), attempts: AtomicUsize::new(0) });
    let connecting = Client::builder(relay.address()).token("secret").simulated(machine.clone()).connect();
    let (client, mut relayed) = tokio::join!(connecting, greet(&relay, CLUSTER, &at, &[]));
    let client = client.expect("connects");
    serves(&client, &mut relayed, 1).await;
    // A reconnect would try a learnt owner before the configured address.
    drop(relayed);
    let mut relayed = within(greet(&relay, CLUSTER, &at, &[])).await;
    serves(&client, &mut relayed, 2).await;
    assert_eq!(machine.attempts.load(Ordering::Relaxed), 0);
    relayed.send(nodes(CLUSTER, &at, &[&relay.address()])).await;
    within(async {
        while machine.attempts.load(Ordering::Relaxed) == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// The client tries the last known owner, then the configured addresses, then the advertised addresses. It
/// uses an advertised address only if the server there belongs to the same cluster.
#[tokio::test]
async fn client_fails_over_to_an_advertised_address_only_within_the_same_cluster() {
    let (given, stranger, other) =
        (MockServer::bind().await, MockServer::bind().await, MockServer::bind().await);
    let others = [stranger.address(), other.address()];
    let others: Vec<&str> = others.iter().map(String::as_str).collect();
    let at = given.address();
    let (client, mut conn) = connect(&at, greet(&given, CLUSTER, &at, &others)).await;
    serves(&client, &mut conn, 1).await;
    let enqueued = enqueue(&client, 2);
    let (_, _, jobs) = conn.enqueue().await;
    drop((conn, given));
    let _stranger = within(greet(&stranger, [8; 16], "127.0.0.1:1", &[])).await;
    let mut conn = within(greet(&other, CLUSTER, others[1], &[])).await;
    let (request, _, again) = conn.enqueue().await;
    assert_eq!(again, jobs, "the unanswered enqueue is resent within the same cluster");
    conn.accept_jobs(request, &again).await;
    assert!(!within(enqueued).await.expect("no panic"));
    is_at(&client, &other).await;
}

#[tokio::test]
async fn reconnecting_client_tries_the_last_known_owner_first() {
    let (relay, owner, next) = (MockServer::bind().await, MockServer::bind().await, MockServer::bind().await);
    let (at, then) = (owner.address(), next.address());
    let servers = format!("{},{then}", relay.address());
    let (client, relayed) = connect(&servers, greet(&relay, CLUSTER, &at, &[])).await;
    let direct = greet(&owner, CLUSTER, &at, &[&then]).await;
    is_at(&client, &owner).await;
    drop(direct);
    let mut direct = within(greet(&owner, CLUSTER, &at, &[&then])).await;
    is_at(&client, &owner).await;
    direct.send(ServerFrame::Moved { to: relay.address() }).await;
    direct.send(ServerFrame::Draining).await;
    serves(&client, &mut direct, 1).await;
    drop((relayed, direct));
    let _talk = within(greet(&relay, CLUSTER, &relay.address(), &[])).await;
    is_at(&client, &relay).await;
}

#[tokio::test]
async fn worker_moves_from_a_standby_to_the_owner_without_losing_jobs() {
    let (relay, owner) = (MockServer::bind().await, MockServer::bind().await);
    let at = owner.address();
    let (runs, gate) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
    let (counter, opened) = (Arc::clone(&runs), Arc::clone(&gate));
    let worker = Worker::builder(relay.address()).concurrency(4).handle("long", move || {
        let (counter, opened) = (Arc::clone(&counter), Arc::clone(&opened));
        async move {
            counter.fetch_add(1, Ordering::Relaxed);
            let _ = opened.acquire().await;
        }
    });
    let run = tokio::spawn(worker.build().run_until(std::future::pending()));
    let mut relayed = relay.accept().await;
    let id = relayed.hello.worker.as_ref().expect("a worker").id;
    relayed.expect_credit().await;
    let jobs = [delivery(1, "long", "null"), delivery(2, "long", "null")];
    relayed.send(ServerFrame::Deliver(vec![jobs[0].clone()])).await;
    relayed.send(nodes(CLUSTER, &at, &[])).await;
    // The probe uses a client's handshake, so that the worker's session is untouched until the owner is known
    // to be reachable.
    let probe = within(greet(&owner, CLUSTER, &at, &[])).await;
    assert!(probe.hello.worker.is_none());
    while relayed.next_non_heartbeat().await != ClientFrame::Quiet {}
    let ClientFrame::Heartbeat { seq } = relayed.next().await else {
        panic!("expected a heartbeat after Quiet")
    };
    // A delivery that was in flight must not be lost.
    relayed.send(ServerFrame::Deliver(vec![jobs[1].clone()])).await;
    relayed.send(ServerFrame::HeartbeatAck { seq }).await;
    let mut direct = within(greet(&owner, CLUSTER, &at, &[])).await;
    assert_eq!(direct.hello.worker.as_ref().map(|hello| hello.id), Some(id), "the same worker");
    let held: Vec<_> = jobs.iter().map(lease).collect();
    let ClientFrame::Resume(mut leases) = direct.next().await else { panic!("expected a resume") };
    leases.sort_by_key(|lease| lease.id);
    assert_eq!(leases, held);
    direct.send(ServerFrame::Resumed { kept: held, lost: Vec::new() }).await;
    assert!(matches!(direct.next().await, ClientFrame::Subscribe(_)));
    assert_eq!(direct.next().await, ClientFrame::Credit { add: 2 });
    gate.add_permits(2);
    let mut done = direct.record().await.len();
    while done < 2 {
        done += direct.record().await.len();
    }
    assert_eq!(runs.load(Ordering::Relaxed), 2);
    // The worker is now connected to the owner, so it sends no more probes.
    assert!(tokio::time::timeout(A_WHILE, owner.accept_silent()).await.is_err());
    run.abort();
}

#[tokio::test]
async fn worker_stopped_while_moving_to_the_owner_sends_goodbye_on_the_old_connection() {
    let (relay, owner) = (MockServer::bind().await, MockServer::bind().await);
    let at = owner.address();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = Worker::builder(relay.address()).handle("k", async || ());
    let run = tokio::spawn(worker.build().run_until(async move {
        let _ = stopped.await;
    }));
    let mut relayed = relay.accept().await;
    relayed.expect_credit().await;
    relayed.send(nodes(CLUSTER, &at, &[])).await;
    let _probe = within(greet(&owner, CLUSTER, &at, &[])).await;
    while relayed.next_non_heartbeat().await != ClientFrame::Quiet {}
    // Do not acknowledge the heartbeat until the worker has received the stop command, so that the redirect
    // stays pending.
    stop.send(()).expect("runs");
    while relayed.next().await != ClientFrame::Quiet {}
    relayed.expect_goodbye().await;
    within(run).await.expect("no panic").expect("an orderly end");
}
