//! Goal: the owner sees a client's real address even through a standby, and accepts PROXY headers only from
//! nodes of its cluster. Method: raw clients of three protocols each connect from their own loopback address,
//! and the test looks for that address in the audit log.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use windlass_broker::clock::Clock;
use windlass_broker::listener::ProxyHeaderKey;
use windlass_core::cluster::Nonce;
use windlass_core::id::QueueName;
use windlass_core::requests::{Request, ops};
use windlass_tests::http;
use windlass_tests::process::Server;
use windlass_tests::upgraded::Upgraded;

use crate::cluster::fleet::Fleet;
use crate::cluster::raw::{Native, dial};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Drains the owner at this address. Retries until the owner has discovered a standby through gossip.
fn drain(at: SocketAddr) -> Result<()> {
    let begun = Instant::now();
    loop {
        let order = Request::from(ops::DrainNode { node: None, hold_ms: 60_000 });
        match Native::open(dial("127.0.0.1", at)?, b"").and_then(|mut native| native.call(order)) {
            Err(error) if begun.elapsed() > TIMEOUT => return Err(error),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
            Ok(_) => return Ok(()),
        }
    }
}

/// Sends the prefix `before`, such as a PROXY header, and then pauses a queue over the native protocol.
fn native(from: &str, to: SocketAddr, before: &[u8]) -> Result<()> {
    let queue = QueueName::new("native").expect("a name");
    Native::open(dial(from, to)?, before)?.call(ops::PauseQueue { queue })?;
    Ok(())
}

/// Sends the prefix `before`, such as a PROXY header, and then pauses a queue over HTTP.
fn http(from: &str, to: SocketAddr, before: &[u8]) -> Result<()> {
    let mut stream = dial(from, to)?;
    let request = "POST /api/v1/queues/http/pause HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(&[before, request.as_bytes()].concat())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.starts_with("HTTP/1.1 20"), "{answer:?}");
    Ok(())
}

/// Sends the prefix `before`, such as a PROXY header, and then deletes all jobs with Faktory's `FLUSH`.
fn faktory(from: &str, to: SocketAddr, before: &[u8]) -> Result<()> {
    let mut stream = dial(from, to)?;
    stream.write_all(before)?;
    let line = |stream: &mut TcpStream| -> Result<String> {
        let (mut line, mut byte) = (Vec::new(), [0]);
        while byte != *b"\n" {
            ensure!(windlass_tests::wait::read_some(stream, &mut byte)? > 0, "the connection was closed");
            line.push(byte[0]);
        }
        Ok(String::from_utf8(line)?)
    };
    ensure!(line(&mut stream)?.starts_with("+HI"));
    stream.write_all(b"HELLO {\"v\":2}\r\n")?;
    ensure!(line(&mut stream)?.starts_with("+OK"));
    stream.write_all(b"FLUSH\r\n")?;
    ensure!(line(&mut stream)?.starts_with("+OK"));
    Ok(())
}

type SendRequest = fn(&str, SocketAddr, &[u8]) -> Result<()>;

/// Returns the name and address of each port of a node, with a function that sends it a request that appears
/// in the audit log.
fn ports(node: &Server) -> [(&'static str, SocketAddr, SendRequest); 3] {
    [("native", node.native, native), ("http", node.http, http), ("faktory", node.faktory, faktory)]
}

/// Creates the queues that the test's requests pause.
fn make_queues(node: &Server) -> Result<()> {
    for queue in ["native", "http"] {
        let body = format!(r#"{{"queue":"{queue}","kind":"any","payload":1}}"#);
        let (status, answer) = http::post(node.http, "/api/v1/jobs", &body)?;
        ensure!(status == 201, "{status} {answer}");
    }
    Ok(())
}

/// Returns the client hosts of the latest audit entries, newest first.
fn audited(fleet: &Fleet, node: &str) -> Result<Vec<String>> {
    let answer = http::send(fleet.nodes[node].http, "GET", "/api/v1/audit?limit=100", &[], &[])?;
    let entries = answer.json()["entries"].as_array().context("entries")?.clone();
    let host = |entry: &serde_json::Value| {
        let from = entry["from"].as_str().unwrap_or_default();
        from.rsplit_once(':').map_or(from, |(host, _)| host).to_owned()
    };
    Ok(entries.iter().map(host).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn owner_sees_the_address_of_a_client_behind_a_standby() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    make_queues(&fleet.nodes["n1"])?;
    for (round, owner, standby) in [(1, "n1", "n2"), (2, "n2", "n1")] {
        for (at, (protocol, to, send)) in ports(&fleet.nodes[standby]).into_iter().enumerate() {
            let from = format!("127.0.{round}.{}", 10 + at);
            send(&from, to, b"").with_context(|| format!("{protocol} through {standby}"))?;
            ensure!(audited(&fleet, owner)?[0] == from, "{protocol}: {:?}", audited(&fleet, owner)?);
        }
        for (at, (protocol, to, send)) in ports(&fleet.nodes[owner]).into_iter().enumerate() {
            let from = format!("127.0.{round}.{}", 20 + at);
            send(&from, to, b"").with_context(|| format!("{protocol} of {owner}"))?;
            ensure!(audited(&fleet, standby)?[0] == from, "{protocol}: {:?}", audited(&fleet, standby)?);
        }
        if round == 1 {
            // Swap the roles of the nodes. The new owner uses a different key for PROXY headers.
            fleet.node(owner).kill()?;
            fleet.wait_for_new_owner(owner, TIMEOUT).await?;
            fleet.node(owner).restart()?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgraded_connection_enqueues_through_a_standby_until_the_owner_is_lost() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    let mut connection = Upgraded::open(fleet.nodes["n2"].http, "", "Host: localhost\r\n")?;
    let (status, job) = connection.send(r#"{"kind":"k"}"#)?;
    let path = format!("/api/v1/jobs/{}", job["id"].as_str().context("an id")?);
    ensure!(status == 201 && fleet.get("n1", &path)?.0 == 200, "{status} {job}");
    fleet.node("n1").kill()?;
    ensure!(connection.is_closed());
    Ok(())
}

/// The key that signs PROXY headers comes from the database. A client without database access therefore
/// cannot forge its address, either at the owner or through a standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_proxy_header_is_rejected() -> Result<()> {
    let Some(fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    make_queues(&fleet.nodes["n1"])?;
    let right = fleet.postgres.sql("SELECT encode(nonce, 'hex') FROM windlass.shard WHERE id = 0")?;
    let right = Nonce(u128::from_str_radix(&right[..32], 16)?);
    let now = Clock::system().now().wall;
    // The headers name an open socket of this user, so that only their signature can be at fault.
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let at = listener.local_addr()?;
    let socket = std::net::TcpStream::connect(at)?;
    let victim = socket.local_addr()?;
    for node in ["n1", "n2"] {
        for (protocol, to, send) in ports(&fleet.nodes[node]) {
            let forged = ProxyHeaderKey::from(Nonce(right.0 ^ 1)).header(protocol, victim, at, now);
            // An ordinary, unsigned PROXY header, as a load balancer would send it.
            let plain = [&forged[..14], &[0, 12], &forged[16..28]].concat();
            let elsewhere = ProxyHeaderKey::from(right).header("elsewhere", victim, at, now);
            for before in [forged, plain, elsewhere] {
                let result = send("127.0.0.30", to, &before);
                ensure!(result.is_err(), "{protocol} of {node} accepted a forged header");
            }
        }
    }
    ensure!(audited(&fleet, "n1")?.is_empty(), "{:?}", audited(&fleet, "n1")?);
    // Check that a correctly signed header is accepted. This proves that the forged headers were refused
    // because of their signature.
    let (protocol, to, send) = ports(&fleet.nodes["n1"])[1];
    send("127.0.0.30", to, &ProxyHeaderKey::from(right).header(protocol, victim, at, now))?;
    ensure!(audited(&fleet, "n1")?[0] == "127.0.0.1", "{:?}", audited(&fleet, "n1")?);
    Ok(())
}

/// A worker that connects through a standby must receive the owner's advertised gossip address. That address
/// may differ from both the address that the worker connected to and the owner's listen address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_invitation_contains_the_advertised_host_and_the_key_of_the_cluster() -> Result<()> {
    let Some(fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let (url, seed) = (
        fleet.postgres.url(),
        fleet.nodes["n1"].gossip.context("the node has no gossip address")?.to_string(),
    );
    let args = ["--store", &url, "--name", "n3", "--seed", &seed, "--advertise", "localhost"];
    let third = Server::start(dir.path(), &args)?;
    let port = third.gossip.context("the node has no gossip address")?.port();
    let key = Native::gossip_invitation(fleet.nodes["n1"].native)?.key;
    drain(fleet.nodes["n1"].native)?;
    let (mut owner, _) = fleet.wait_for_new_owner("n1", TIMEOUT).await?;
    if owner == "n2" {
        drain(fleet.nodes["n2"].native)?;
        owner = fleet.wait_for_new_owner("n2", TIMEOUT).await?.0;
    }
    ensure!(owner == "n3", "{owner}");
    // A standby closes its connections when it learns of the new owner.
    let reaches_third = async || {
        let through = dial("127.0.0.1", fleet.nodes["n1"].native).and_then(|to| Native::open(to, b""));
        through.is_ok_and(|it| it.welcome.node == "n3")
    };
    windlass_tests::wait::until("the standby forwards to n3", TIMEOUT, reaches_third).await?;
    let invitation = Native::gossip_invitation(fleet.nodes["n1"].native)?;
    ensure!(invitation.addr == format!("localhost:{port}") && invitation.key == key, "{invitation:?}");
    Ok(())
}

/// The stranger starts first and has the same seed, so it would be listed by the time that the standby is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_without_access_to_the_database_cannot_join_the_gossip() -> Result<()> {
    let Some(fleet) = Fleet::start(&["n1"], false)? else { return Ok(()) };
    let (owner, dir) = (&fleet.nodes["n1"], tempfile::tempdir()?);
    let (url, seed) = (fleet.postgres.url(), owner.gossip.context("no gossip address")?.to_string());
    let _stranger = Server::start(&dir.path().join("own"), &["--name", "stranger", "--seed", &seed])?;
    let _standby = Server::start(dir.path(), &["--store", &url, "--name", "n2", "--seed", &seed])?;
    let client = windlass_worker::Client::connect(owner.address()).await?;
    let members = async || {
        let members = client.overview().await.map(|overview| overview.node.members).unwrap_or_default();
        members.into_iter().map(|(id, ..)| id).collect::<Vec<_>>()
    };
    let has_standby = async || members().await.iter().any(|id| id == "n2");
    windlass_tests::wait::until("the standby joins", TIMEOUT, has_standby).await?;
    assert_eq!(members().await, ["n1", "n2"]);
    Ok(())
}

/// Starts an AMQP handshake and checks that a server replies.
fn amqp(to: SocketAddr) -> Result<()> {
    let mut stream = dial("127.0.0.1", to)?;
    stream.write_all(b"AMQP\x00\x00\x09\x01")?;
    let mut answer = [0; 11];
    stream.read_exact(&mut answer)?;
    // Expect the method `connection.start` on channel 0.
    ensure!(answer[0] == 1 && answer[7..] == [0, 10, 0, 10], "{answer:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn amqp_clients_reach_the_owner_through_a_standby() -> Result<()> {
    let flags = ["--amqp".to_owned(), "127.0.0.1:0".to_owned()];
    let Some(mut fleet) = Fleet::start_with(&["n1", "n2"], false, &flags)? else { return Ok(()) };
    for (owner, standby) in [("n1", "n2"), ("n2", "n1")] {
        for node in [owner, standby] {
            amqp(fleet.nodes[node].amqp.context("the node has no AMQP port")?).context(node)?;
        }
        fleet.node(owner).kill()?;
        fleet.wait_for_new_owner(owner, TIMEOUT).await?;
        fleet.node(owner).restart()?;
    }
    Ok(())
}
