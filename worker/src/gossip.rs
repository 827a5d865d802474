//! Makes the worker a member of the cluster's gossip, so that the server detects a dead worker within about a
//! second. Gossip is best effort and never causes an error: if UDP is blocked, the connection's heartbeats
//! are enough.
//!
//! The module is public only because servers start their own member with [`join`].

mod member;
mod socket;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatHandle, ChitchatId};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use windlass_protocol::id::WorkerId;
use windlass_protocol::wire::{GossipInvitation, GossipKey};

pub use self::member::{MemberConfig, join};
use crate::job::now;
use crate::log;
use crate::worker::{WorkerSettings, gossip_id, hex};

/// Interval at which the worker sends gossip messages to a new server, until it sees that server as live.
const CONTACT_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of gossip messages sent to a new server. If all of them are lost, the worker relies on its
/// heartbeats alone.
const CONTACTS_MAX: u32 = 20;

/// The cluster to gossip with, and the local address to bind.
#[derive(Debug, Clone, PartialEq, Eq)]
struct GossipTarget {
    cluster: String,
    key: GossipKey,
    local: SocketAddr,
}

/// A running gossip member. Dropping it stops the gossip.
#[derive(Debug)]
struct GossipMembership {
    target: GossipTarget,
    /// The gossip address of the server that the worker is connected to.
    server: watch::Sender<String>,
    task: JoinHandle<()>,
}

impl Drop for GossipMembership {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The gossip state of a worker, across all its connections.
#[derive(Debug)]
pub(crate) struct WorkerGossip {
    id: Option<WorkerId>,
    member: Option<GossipMembership>,
    /// The local and the remote address of the current connection.
    connection: Option<(SocketAddr, SocketAddr)>,
}

impl WorkerGossip {
    /// Creates the state. An `id` of `None` disables gossip.
    pub(crate) fn new(id: Option<WorkerId>) -> WorkerGossip {
        WorkerGossip { id, member: None, connection: None }
    }

    /// Records the addresses of a new connection.
    pub(crate) fn connected(&mut self, local: SocketAddr, peer: SocketAddr) {
        self.connection = Some((local, peer));
    }

    /// Joins the gossip of the server that the worker is connected to. If the worker is already a gossip
    /// member of that cluster, it keeps its membership and only contacts the new server, so that the other
    /// members do not notice the reconnect.
    pub(crate) fn follow(&mut self, settings: &WorkerSettings, invitation: Option<GossipInvitation>) {
        let Some((id, (local, peer))) = self.id.zip(self.connection) else { return };
        let Some(GossipInvitation { addr, cluster, key }) = invitation else {
            self.member = None;
            return;
        };
        let target = GossipTarget { cluster, key, local: SocketAddr::new(local.ip(), 0) };
        let server = seed(&addr, peer);
        if let Some(member) = self.member.as_ref()
            && member.target == target
            && !member.task.is_finished()
        {
            // Notify the gossip task even if the address is unchanged, because the server may have restarted
            // and lost its list of members.
            member.server.send_replace(server);
            return;
        }
        let name = settings.hello().name;
        let (server, servers) = watch::channel(server);
        let joining = member(id, name, target.clone(), servers);
        let task = tokio::spawn(async move {
            if let Err(e) = joining.await {
                log::warning!(
                    error = %format!("{e:#}"),
                    "gossip has failed; the server can now detect the loss of this worker only by its \
                     missing heartbeats"
                );
            }
        });
        self.member = Some(GossipMembership { target, server, task });
    }
}

/// Returns the server's gossip address. A wildcard IP address is replaced by the IP address of the
/// connection's peer.
fn seed(address: &str, peer: SocketAddr) -> String {
    match address.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => {
            SocketAddr::new(peer.ip(), address.port()).to_string()
        }
        _ => address.to_owned(),
    }
}

async fn member(
    id: WorkerId,
    name: String,
    target: GossipTarget,
    mut servers: watch::Receiver<String>,
) -> anyhow::Result<()> {
    let facts = [
        ("role", "worker".to_owned()),
        ("worker", hex(id)),
        ("name", name),
        ("pid", std::process::id().to_string()),
    ];
    let config = MemberConfig {
        id: gossip_id(id),
        generation: now().0,
        cluster: target.cluster,
        key: target.key,
        listen: target.local,
        advertise: None,
        seeds: vec![servers.borrow_and_update().clone()],
        facts: facts.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
    };
    let (handle, _) = join(config).await?;
    // This task owns the handle, so aborting the task stops the gossip.
    tokio::select! {
        ended = handle.termination_watcher() => ended,
        never = contact_servers(&handle, servers) => match never {},
    }
}

/// Sends gossip messages to each server that the worker reconnects to, until that server is seen as live.
/// This is needed because the chitchat library only contacts the initial seed by itself.
async fn contact_servers(handle: &ChitchatHandle, mut servers: watch::Receiver<String>) -> Infallible {
    while servers.changed().await.is_ok() {
        let server = servers.borrow_and_update().clone();
        for _ in 0..CONTACTS_MAX {
            if servers.has_changed().unwrap_or(false) {
                break;
            }
            // Errors from the lookup and from `gossip` are ignored, because the next try may succeed.
            if let Ok(mut found) = tokio::net::lookup_host(&server).await
                && let Some(address) = found.next()
            {
                let is_server = |node: &ChitchatId| node.gossip_advertise_addr == address;
                if handle.with_chitchat(|chitchat| chitchat.live_nodes().any(is_server)).await {
                    break;
                }
                let _ = handle.gossip(address);
            }
            tokio::time::sleep(CONTACT_INTERVAL).await;
        }
    }
    // This point is only reached when the `GossipMembership` is dropped, which also aborts this task.
    std::future::pending().await
}

#[cfg(test)]
#[path = "gossip_test.rs"]
mod tests;
