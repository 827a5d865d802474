//! Tests gossip membership and how it interacts with heartbeats.

use std::time::{Duration, Instant};

use windlass_broker::cluster::GOSSIP_WORKERS_MAX;
use windlass_core::wire::{GossipInvitation, ServerFrame};
use windlass_scheduler::testing::TestServer;

use crate::delivery::peer::{Peer, hello, job, worker_hello};

fn gossiping() -> TestServer {
    let mut config = TestServer::config();
    config.gossip = Some(([127, 0, 0, 1], 0).into());
    TestServer::with(config).expect("the server starts")
}

/// Connects a worker that wants to join the gossip, and returns the server's response.
async fn invitation(server: &TestServer, number: usize) -> (Peer, Option<GossipInvitation>) {
    let mut hello_body = worker_hello(1);
    hello_body.id.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
    hello_body.gossip_id = format!("worker-{number}");
    let mut peer = Peer::greeted(server.native_addr(), hello(Some(hello_body))).await;
    let invitation = peer.pick(|frame| match frame {
        ServerFrame::Gossip(invitation) => Some(invitation.clone()),
        _ => None,
    });
    let invitation = invitation.await;
    (peer, invitation)
}

/// Workers of 0.1.4 would send unencrypted gossip to an address in `Welcome`.
#[tokio::test]
async fn only_workers_that_want_to_gossip_get_the_servers_own_key() {
    let (server, other) = (gossiping(), gossiping());
    let (worker, invited) = invitation(&server, 1).await;
    assert_eq!(worker.welcome.as_ref().map(|welcome| welcome.gossip_addr.as_str()), Some(""));
    assert_ne!(invited.expect("invited").key, invitation(&other, 1).await.1.expect("invited").key);
    for worker in [None, Some(worker_hello(2))] {
        let mut peer = Peer::greeted(server.native_addr(), hello(worker)).await;
        peer.send(windlass_core::wire::ClientFrame::Heartbeat { seq: 1 }).await;
        assert_eq!(peer.next().await, Some(ServerFrame::HeartbeatAck { seq: 1 }));
    }
}

/// The server is a gossip member, and sends its gossip address after the handshake.
#[tokio::test]
async fn server_is_a_gossip_member() {
    let server = gossiping();
    let addr = server.node().gossip_addr().expect("gossip is on");
    assert_ne!(addr.port(), 0);
    let mut client = Peer::client(server.native_addr()).await;
    let welcome = client.welcome.clone().expect("the handshake is complete");
    let invited = invitation(&server, 1).await.1.expect("invited");
    assert_eq!((invited.addr, invited.cluster.as_str()), (addr.to_string(), "windlass"));
    let started = Instant::now();
    loop {
        let overview = client.call(windlass_core::requests::ops::GetOverview).await.expect("an overview");
        if overview.node.members.iter().any(|(id, role, _)| *id == welcome.node && role == "server") {
            break;
        }
        assert!(started.elapsed() < Duration::from_secs(10), "{:?}", overview.node.members);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A worker that announces a gossip id but never gossips stays alive as long as it sends heartbeats.
#[tokio::test]
async fn heartbeats_keep_a_worker_alive_without_gossip() {
    let server = gossiping();
    let mut client = Peer::client(server.native_addr()).await;
    client.enqueue("q", vec![job("a")]).await;
    let mut hello_body = worker_hello(1);
    hello_body.gossip_id = "worker-unheard-of".to_owned();
    let mut worker = Peer::greeted(server.native_addr(), hello(Some(hello_body))).await;
    worker.subscribe(&[("q", 1)], true).await;
    worker.credit(1).await;
    let held = worker.jobs(1).await;
    let until = Instant::now() + Duration::from_secs(4);
    while Instant::now() < until {
        worker.heartbeat().await;
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    assert_eq!(client.workers().await[0].gossip, "unknown");
    worker.ack(&held[0]).await;
}

/// A gossip digest lists all members in one datagram, so their number is limited. Additional workers get no
/// gossip address.
#[tokio::test]
async fn number_of_workers_in_the_gossip_cluster_is_limited() {
    let server = gossiping();
    let (mut peers, mut invited) = (Vec::new(), 0);
    for n in 0..GOSSIP_WORKERS_MAX + 10 {
        let (peer, invitation) = invitation(&server, n).await;
        invited += usize::from(invitation.is_some());
        peers.push(peer);
    }
    assert_eq!(invited, GOSSIP_WORKERS_MAX);
}
