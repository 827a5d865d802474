//! Goal: a client that is given one address learns the other addresses, connects directly to the owner if it
//! can, and keeps working if it cannot. Method: clients are
//! given the address of one of three nodes, and that node is killed.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::BytesMut;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use windlass_core::limits;
use windlass_core::requests::ops;
use windlass_core::wire::{
    ClientFrame, Hello, Nodes, PROTOCOL, PROTOCOL_OLDEST, ServerFrame, decode_exact, encode_frame, next_frame,
};
use windlass_tests::certs::{Authority, Signed};
use windlass_tests::process::Server;
use windlass_worker::platform::{Conn, SimulatedPlatform};
use windlass_worker::{Client, Connection, ConnectionEvent, Job, Worker};

use crate::cluster::fleet::Fleet;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const TIMEOUT: Duration = Duration::from_secs(20);

/// A raw native protocol connection, on which the test sends and inspects individual frames.
struct Raw {
    stream: TcpStream,
    buffer: BytesMut,
}

impl Raw {
    /// Performs the handshake with this protocol version, and returns the version in the server's reply.
    async fn handshake(at: SocketAddr, protocol: u16) -> Result<(Raw, u16)> {
        let mut raw = Raw { stream: TcpStream::connect(at).await?, buffer: BytesMut::new() };
        let client = "raw/1".to_owned();
        let hello = Hello { magic: *b"WLSS", protocol, client, token: None, worker: None };
        raw.send(&ClientFrame::Hello(hello)).await?;
        match raw.next().await? {
            ServerFrame::Welcome(welcome) => Ok((raw, welcome.protocol)),
            other => bail!("expected Welcome, got {other:?}"),
        }
    }

    async fn send(&mut self, frame: &ClientFrame) -> Result<()> {
        let mut out = BytesMut::new();
        encode_frame(&mut out, frame);
        Ok(self.stream.write_all(&out).await?)
    }

    async fn next(&mut self) -> Result<ServerFrame> {
        let reading = async {
            loop {
                if let Some(body) = next_frame(&mut self.buffer, limits::FRAME_BYTES_MAX)? {
                    return Ok(decode_exact(&body)?);
                }
                ensure!(self.stream.read_buf(&mut self.buffer).await? > 0, "the connection was closed");
            }
        };
        tokio::time::timeout(TIMEOUT, reading).await.context("timed out waiting for a frame")?
    }

    async fn nodes(&mut self) -> Result<Nodes> {
        loop {
            if let ServerFrame::Nodes(nodes) = self.next().await? {
                return Ok(nodes);
            }
        }
    }

    /// Waits for a `Nodes` frame that lists `others` nodes besides the owner.
    async fn wait_for_nodes(&mut self, others: usize) -> Result<Nodes> {
        loop {
            let nodes = self.nodes().await?;
            if nodes.others.len() == others {
                return Ok(nodes);
            }
        }
    }

    /// Sends a heartbeat, and returns all frames that arrive before its acknowledgement.
    async fn frames_before_ack(&mut self) -> Result<Vec<ServerFrame>> {
        self.send(&ClientFrame::Heartbeat { seq: 1 }).await?;
        let mut frames = Vec::new();
        loop {
            match self.next().await? {
                ServerFrame::HeartbeatAck { .. } => return Ok(frames),
                frame => frames.push(frame),
            }
        }
    }
}

impl Fleet {
    /// Returns the names of the owner and of one standby.
    fn owner_and_standby(&self) -> Result<(String, String)> {
        let (owner, _) = self.owner()?;
        let standby = NAMES.iter().find(|name| **name != owner).context("there is no standby")?;
        Ok((owner, (*standby).to_owned()))
    }

    /// Waits until clients receive the addresses of all nodes.
    async fn wait_for_all_addresses(&self, owner: &str) -> Result<Nodes> {
        let (mut raw, _) = Raw::handshake(self.nodes[owner].native, PROTOCOL).await?;
        raw.wait_for_nodes(NAMES.len() - 1).await
    }
}

/// Counts the connection events of a client.
#[derive(Debug, Default)]
struct Seen {
    connected: AtomicU32,
    lost: AtomicU32,
}

impl Seen {
    fn note(&self, event: &ConnectionEvent) {
        match event {
            ConnectionEvent::Connected { .. } => _ = self.connected.fetch_add(1, Ordering::Relaxed),
            ConnectionEvent::Lost { .. } => _ = self.lost.fetch_add(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

async fn wait_until_connected(client: &Client, at: SocketAddr) -> Result<()> {
    let begun = Instant::now();
    while !matches!(client.connection(), Connection::Up { address, .. } if address == at) {
        ensure!(
            begun.elapsed() < TIMEOUT,
            "expected a connection to {at}, but the state is {:?}",
            client.connection()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Enqueues jobs one at a time until `stop` is set. The task returns the number of jobs and the longest
/// latency.
fn enqueues(client: &Client, stop: &Arc<AtomicBool>) -> tokio::task::JoinHandle<Result<(u64, Duration)>> {
    let (client, stop) = (client.clone(), Arc::clone(stop));
    tokio::spawn(async move {
        let (mut count, mut longest) = (0, Duration::ZERO);
        while !stop.load(Ordering::Relaxed) {
            let begun = Instant::now();
            ensure!(!client.enqueue(Job::new("k", &count)?.queue("followed")).await?.duplicate);
            longest = longest.max(begun.elapsed());
            count += 1;
        }
        Ok((count, longest))
    })
}

async fn waiting(client: &Client) -> Result<u64> {
    let queues = client.list_queues().await?;
    Ok(queues.iter().filter(|queue| queue.name.as_str() == "followed").flat_map(|q| q.counts.values()).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_moves_from_a_standby_to_the_owner_and_survives_the_death_of_the_standby() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let (owner, standby) = fleet.owner_and_standby()?;
    fleet.wait_for_all_addresses(&owner).await?;
    let (servers, at) = (fleet.nodes[&standby].address(), fleet.nodes[&owner].native);
    let (seen, runs) = (Arc::new(Seen::default()), Arc::new(AtomicU64::new(0)));
    let (noted, worked, counter) = (Arc::clone(&seen), Arc::new(Seen::default()), Arc::clone(&runs));
    let client = Client::builder(&*servers).on_event(move |event| noted.note(event)).connect().await?;
    let noted = Arc::clone(&worked);
    let worker = Worker::builder(&*servers)
        .queues(["followed"])
        .on_event(move |event| noted.note(event))
        .handle("k", move |_: u64| {
            counter.fetch_add(1, Ordering::Relaxed);
            async {}
        });
    let working = tokio::spawn(worker.build().run_until(std::future::pending()));
    let stop = Arc::new(AtomicBool::new(false));
    let enqueued = enqueues(&client, &stop);
    wait_until_connected(&client, at).await?;
    let begun = Instant::now();
    while worked.connected.load(Ordering::Relaxed) < 2 {
        ensure!(begun.elapsed() < TIMEOUT, "the worker did not move to the owner");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    fleet.node(&standby).kill()?;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    stop.store(true, Ordering::Relaxed);
    let (count, longest) = enqueued.await??;
    let begun = Instant::now();
    while runs.load(Ordering::Relaxed) < count {
        ensure!(begun.elapsed() < TIMEOUT, "{runs:?} of {count} have run");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    working.abort();
    println!("a standby killed: {count} jobs enqueued and run, the longest enqueue took {longest:?}");
    for seen in [&seen, &worked] {
        let (connected, lost) = (seen.connected.load(Ordering::Relaxed), seen.lost.load(Ordering::Relaxed));
        ensure!((connected, lost) == (2, 0), "{connected} connections, {lost} losses");
    }
    ensure!(runs.load(Ordering::Relaxed) == count, "{runs:?} runs of {count} jobs");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_with_only_the_owners_address_finds_the_next_owner() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let (owner, _) = fleet.owner_and_standby()?;
    let announced = fleet.wait_for_all_addresses(&owner).await?;
    ensure!(announced.owner.native == fleet.nodes[&owner].address(), "{announced:?}");
    let client = Client::connect(fleet.nodes[&owner].address()).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let enqueued = enqueues(&client, &stop);
    tokio::time::sleep(Duration::from_millis(500)).await;
    fleet.node(&owner).kill()?;
    let (next, _) = fleet.wait_for_new_owner(&owner, TIMEOUT).await?;
    wait_until_connected(&client, fleet.nodes[&next].native).await?;
    tokio::time::sleep(Duration::from_millis(500)).await;
    stop.store(true, Ordering::Relaxed);
    let (count, longest) = enqueued.await??;
    println!("configured server killed: {count} jobs confirmed, the longest enqueue took {longest:?}");
    ensure!(
        waiting(&client).await? == count,
        "only {} of {count} confirmed jobs exist",
        waiting(&client).await?
    );
    Ok(())
}

/// The certificate is valid only for a host name, but the client discovers other nodes by IP address. It must
/// therefore verify them against the host name that the user gave.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn tls_verifies_discovered_nodes_against_the_configured_host_name() -> Result<()> {
    let authority = Authority::new();
    authority.sign(&Signed { names: &["localhost"], ..Signed::default() });
    let Some(mut fleet) = Fleet::start_with(&NAMES, false, &authority.flags())? else { return Ok(()) };
    let (owner, standby) = fleet.owner_and_standby()?;
    let at = |name: &str| fleet.nodes[name].native;
    let by_address = Client::builder(format!("tls://{}", at(&owner))).tls_ca(authority.ca()).connect().await;
    ensure!(by_address.is_err(), "the certificate must not be valid for an IP address");
    let has_metrics = |name: &str| -> Result<bool> {
        let url = format!("https://localhost:{}/metrics/owned", fleet.nodes[name].http.port());
        let mut curl = std::process::Command::new("curl");
        let output = curl.args(["-fsS", "--noproxy", "*", &url, "--cacert"]).arg(authority.ca()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(!output.stdout.is_empty())
    };
    ensure!(has_metrics(&owner)? && !has_metrics(&standby)?, "only the owner must have owned metrics");
    let given = format!("tls://localhost:{}", at(&standby).port());
    let client = Client::builder(given).tls_ca(authority.ca()).connect().await?;
    let stop = Arc::new(AtomicBool::new(false));
    let enqueued = enqueues(&client, &stop);
    wait_until_connected(&client, at(&owner)).await?;
    // The client discovers the third node once that node has proved its cluster membership through gossip.
    tokio::time::sleep(Duration::from_secs(3)).await;
    // Also kill the node whose address the client was given, so that it has to use an address that it
    // discovered.
    fleet.node(&standby).kill()?;
    fleet.node(&owner).kill()?;
    let (next, _) = fleet.wait_for_new_owner(&owner, TIMEOUT).await?;
    wait_until_connected(&client, fleet.nodes[&next].native).await?;
    stop.store(true, Ordering::Relaxed);
    let (count, longest) = enqueued.await??;
    println!("under TLS: {count} jobs confirmed, the longest enqueue took {longest:?}");
    ensure!(waiting(&client).await? == count, "only {} of {count} jobs exist", waiting(&client).await?);
    Ok(())
}

/// A simulated network in which one address is unreachable.
struct Firewall {
    closed: SocketAddr,
    attempts: AtomicU32,
}

impl SimulatedPlatform for Firewall {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Conn>> {
        if address == self.closed {
            self.attempts.fetch_add(1, Ordering::Relaxed);
            return std::future::pending().boxed();
        }
        Conn::open(address).boxed()
    }

    fn random(&self) -> u64 {
        rand::random()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn client_stays_connected_to_a_standby_if_it_cannot_reach_the_owner() -> Result<()> {
    let Some(fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let (owner, standby) = fleet.owner_and_standby()?;
    let machine = Arc::new(Firewall { closed: fleet.nodes[&owner].native, attempts: AtomicU32::new(0) });
    let client =
        Client::builder(fleet.nodes[&standby].address()).simulated(machine.clone()).connect().await?;
    let stop = Arc::new(AtomicBool::new(false));
    let enqueued = enqueues(&client, &stop);
    // Wait for longer than the connect timeout.
    tokio::time::sleep(Duration::from_secs(5)).await;
    stop.store(true, Ordering::Relaxed);
    let (count, longest) = enqueued.await??;
    println!("behind a firewall: {count} jobs confirmed, the longest enqueue took {longest:?}");
    ensure!(machine.attempts.load(Ordering::Relaxed) >= 1, "the client never tried to reach the owner");
    ensure!(longest < Duration::from_secs(2), "the connection attempt delayed calls by {longest:?}");
    wait_until_connected(&client, fleet.nodes[&standby].native).await?;
    ensure!(waiting(&client).await? == count);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_agree_on_a_version_and_learn_of_nodes_that_leave_or_take_over() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&NAMES, false)? else { return Ok(()) };
    let (owner, standby) = fleet.owner_and_standby()?;
    let (_, version) = Raw::handshake(fleet.nodes[&standby].native, PROTOCOL_OLDEST).await?;
    ensure!(version == PROTOCOL_OLDEST);
    let (mut new, version) = Raw::handshake(fleet.nodes[&standby].native, PROTOCOL + 1).await?;
    ensure!(version == PROTOCOL);
    let announced = new.wait_for_nodes(NAMES.len() - 1).await?;
    fleet.node(&standby).stop()?;
    // Connect directly to the owner, because the standby that proxied the previous connection has stopped.
    let (mut new, _) = Raw::handshake(fleet.nodes[&owner].native, PROTOCOL).await?;
    new.wait_for_nodes(NAMES.len() - 2).await?;
    let client = Client::connect(fleet.nodes[&owner].address()).await?;
    client.call(ops::DrainNode { node: None, hold_ms: 60_000 }).await?;
    let rest = announced
        .others
        .iter()
        .find(|node| node.name != standby)
        .context("the third node is not listed")?
        .native
        .clone();
    ensure!(new.next().await? == ServerFrame::Moved { to: rest });
    ensure!(new.next().await? == ServerFrame::Draining);
    let (next, _) = fleet.wait_for_new_owner(&owner, TIMEOUT).await?;
    // The cluster id stays the same after the owner has changed.
    let (mut new, _) = Raw::handshake(fleet.nodes[&next].native, PROTOCOL).await?;
    let again = new.nodes().await?;
    ensure!(again.cluster == announced.cluster && again.owner.name == next, "{again:?} after {announced:?}");
    Ok(())
}

/// A server with a local store cannot have other nodes, so it sends no addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_server_sends_no_node_list() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path(), &[])?;
    let (mut raw, version) = Raw::handshake(server.native, PROTOCOL).await?;
    ensure!(version == PROTOCOL && raw.frames_before_ack().await?.is_empty());
    Ok(())
}
