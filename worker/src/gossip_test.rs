//! Tests of the worker's gossip against a real chitchat member.

use windlass_protocol::wire::ServerFrame;

use super::*;
use crate::peer_test::{MockConnection, MockServer, TIMEOUT};
use crate::worker::Worker;

#[test]
fn wildcard_gossip_address_is_replaced_by_the_peer_address() {
    let peer = "10.0.0.7:7421".parse().expect("an address");
    assert_eq!(seed("0.0.0.0:7422", peer), "10.0.0.7:7422");
    assert_eq!(seed("10.0.0.8:7422", peer), "10.0.0.8:7422");
    assert_eq!(seed("node-1:7422", peer), "node-1:7422");
}

const KEY: GossipKey = GossipKey([1; 32]);

/// Starts a gossip member that stands in for the server.
async fn server(id: &str, key: GossipKey) -> (ChitchatHandle, SocketAddr) {
    let config = MemberConfig {
        id: id.to_owned(),
        generation: 1,
        cluster: "test".to_owned(),
        key,
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        advertise: None,
        seeds: Vec::new(),
        facts: Vec::new(),
    };
    join(config).await.expect("gossips")
}

/// Waits until `server` sees the worker as live, and returns the worker's generation.
async fn wait_until_live(server: &ChitchatHandle, id: WorkerId) -> u64 {
    let mut live = server.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
    let seen = live.wait_for(|nodes| {
        nodes.iter().any(|(node, state)| {
            *node.node_id == *gossip_id(id)
                && state.get("role") == Some("worker")
                && state.get("worker") == Some(&hex(id))
        })
    });
    let seen = tokio::time::timeout(TIMEOUT, seen).await.expect("the worker never joined").expect("watches");
    let worker = seen.keys().find(|node| *node.node_id == *gossip_id(id));
    worker.expect("just seen").generation_id
}

/// Accepts the next connection and invites the worker to the gossip at `address`.
async fn invite(peer: &MockServer, address: SocketAddr, key: GossipKey) -> MockConnection {
    let mut conn = peer.accept().await;
    let invitation = GossipInvitation { addr: address.to_string(), cluster: "test".to_owned(), key };
    conn.send(ServerFrame::Gossip(Some(invitation))).await;
    conn
}

#[tokio::test]
async fn server_detects_through_gossip_that_a_worker_joins_and_leaves() {
    let (server, address) = server("server", KEY).await;
    let peer = MockServer::bind().await;
    let worker = Worker::builder(peer.address()).handle("k", async || ()).build();
    let id = worker.id();
    let run = tokio::spawn(worker.run_until(std::future::pending()));
    let conn = invite(&peer, address, KEY).await;
    assert_eq!(conn.hello.worker.as_ref().map(|hello| hello.gossip_id.clone()), Some(gossip_id(id)));
    wait_until_live(&server, id).await;
    run.abort();
    let mut live = server.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
    let gone = live.wait_for(|nodes| nodes.keys().all(|node| *node.node_id != *gossip_id(id)));
    tokio::time::timeout(TIMEOUT, gone).await.expect("the worker was never marked as dead").expect("watches");
}

/// The two servers do not gossip with each other, so the second can only learn about the worker from the
/// worker itself.
#[tokio::test]
async fn worker_gossips_with_the_next_server_after_a_reconnect() {
    let (first, second) = (server("first", KEY).await, server("second", KEY).await);
    let (here, there) = (MockServer::bind().await, MockServer::bind().await);
    let worker = Worker::builder(format!("{},{}", here.address(), there.address()));
    let worker = worker.handle("k", async || ()).build();
    let id = worker.id();
    let run = tokio::spawn(worker.run_until(std::future::pending()));
    let conn = invite(&here, first.1, KEY).await;
    let generation = wait_until_live(&first.0, id).await;
    drop(conn);
    let _talk = invite(&there, second.1, KEY).await;
    assert_eq!(wait_until_live(&second.0, id).await, generation, "it is still the same member");
    assert_eq!(wait_until_live(&first.0, id).await, generation, "the first server still sees the worker");
    run.abort();
}

/// A server with an embedded store has a new key after each restart.
#[tokio::test]
async fn worker_joins_the_gossip_again_if_the_key_has_changed() {
    let new_key = GossipKey([2; 32]);
    let (before, after) = (server("server", KEY).await, server("server", new_key).await);
    let peer = MockServer::bind().await;
    let worker = Worker::builder(peer.address()).handle("k", async || ()).build();
    let id = worker.id();
    let run = tokio::spawn(worker.run_until(std::future::pending()));
    let conn = invite(&peer, before.1, KEY).await;
    wait_until_live(&before.0, id).await;
    drop(conn);
    let _conn = invite(&peer, after.1, new_key).await;
    wait_until_live(&after.0, id).await;
    run.abort();
}
