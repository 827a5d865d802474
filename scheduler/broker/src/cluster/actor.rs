//! Defines the cluster handle and the actor that follows the gossip. The actor notifies the table of workers
//! when members join or die, and the handle returns the current membership.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use actix::{Actor, AsyncContext, Context, StreamHandler};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use windlass_core::time::Mono;
use windlass_core::wire::GossipKey;

use super::facts::Facts;
use super::gossip::{self, GossipConfig, GossipError};
use super::invitations::Invitations;
use super::membership::{Member, Membership};
use crate::clock::Clock;
use crate::workers::WorkerTable;

/// A cheap handle to the cluster's membership.
#[derive(Clone)]
pub struct Cluster {
    name: String,
    addr: Option<SocketAddr>,
    key: Option<GossipKey>,
    membership: watch::Receiver<Membership>,
    facts: watch::Sender<Facts>,
    invitations: Arc<Mutex<Invitations>>,
    stop: CancellationToken,
}

struct ClusterActor {
    workers: WorkerTable,
    membership: watch::Receiver<Membership>,
    known: BTreeMap<String, Member>,
    logs: bool,
}

/// Sent when the gossip reports a change in membership.
struct MembershipChanged(Membership);

impl Cluster {
    /// Joins the gossip. Must be called on the node's actix arbiter.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn open(config: GossipConfig, clock: Clock) -> Result<Cluster, GossipError> {
        let stop = CancellationToken::new();
        let (name, key) = (config.cluster.clone(), Some(config.key));
        let gossip = gossip::start(config, clock, stop.clone()).await?;
        let (addr, membership, facts) = (Some(gossip.addr), gossip.membership, gossip.facts);
        Ok(Cluster { name, addr, key, membership, facts, invitations: Arc::default(), stop })
    }

    /// Starts reporting live members to the table of workers, until the gossip stops. Members that join or
    /// die are logged only if `logs` is set. Must be called on the node's actix arbiter.
    pub fn report_members(&self, workers: WorkerTable, logs: bool) {
        ClusterActor { workers, membership: self.membership.clone(), known: BTreeMap::new(), logs }.start();
    }

    /// Creates the handle for a node without gossip. Such a node detects dead workers only by missed
    /// heartbeats.
    pub fn alone(name: &str, facts: Facts) -> Cluster {
        let membership = watch::channel(Membership::default()).1;
        let facts = watch::Sender::new(facts);
        let (name, stop) = (name.to_owned(), CancellationToken::new());
        Cluster { name, addr: None, key: None, membership, facts, invitations: Arc::default(), stop }
    }

    /// Returns the cluster id. Members with a different id are ignored.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the bound gossip address, or `None` if gossip is off.
    pub fn addr(&self) -> Option<SocketAddr> {
        self.addr
    }

    /// Returns the key of the gossip, or `None` if gossip is off.
    pub fn key(&self) -> Option<GossipKey> {
        self.key
    }

    /// Returns the live members, including this node, ordered by id.
    pub fn members(&self) -> Vec<Member> {
        self.membership.borrow().live.values().cloned().collect()
    }

    /// Returns the live members and the nodes that left recently.
    pub fn membership(&self) -> Membership {
        self.membership.borrow().clone()
    }

    /// Returns whether the worker `id` may join the gossip. At most
    /// [`GOSSIP_WORKERS_MAX`](super::GOSSIP_WORKERS_MAX) workers are admitted.
    pub(crate) fn invite(&self, id: &str, now: Mono) -> bool {
        let mut invitations = self.invitations.lock().unwrap_or_else(PoisonError::into_inner);
        invitations.invite(id, &self.membership.borrow(), now)
    }

    /// Returns the key-value pairs (facts) that this node publishes in the gossip.
    pub fn facts(&self) -> Facts {
        self.facts.borrow().clone()
    }

    /// Publishes a key-value pair (fact) about this node. Changes are sent at most once a second, so other
    /// members receive it within a second or two.
    pub fn set(&self, name: &str, value: impl Into<String>) {
        self.set_all([(name, value.into())]);
    }

    /// Publishes several key-value pairs at once.
    pub fn set_all<const N: usize>(&self, changes: [(&str, String); N]) {
        self.facts.send_if_modified(|facts| {
            let mut changed = false;
            for (name, value) in changes {
                if facts.get(name) != Some(&value) {
                    facts.insert(name.to_owned(), value);
                    changed = true;
                }
            }
            changed
        });
    }

    /// Leaves the gossip.
    pub fn leave(&self) {
        self.stop.cancel();
    }

    /// Leaves the gossip, and waits until the other servers have been told.
    pub async fn leave_in_order(&self) {
        self.leave();
        // The gossip task drops its sender when it ends.
        let _ = self.membership.clone().wait_for(|_| false).await;
    }

    /// Resolves when this node has left the gossip.
    pub(super) async fn left(&self) {
        self.stop.cancelled().await;
    }
}

impl Actor for ClusterActor {
    type Context = Context<ClusterActor>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let changes = futures_util::stream::unfold(self.membership.clone(), |mut membership| async {
            membership.changed().await.ok()?;
            let now = membership.borrow_and_update().clone();
            Some((MembershipChanged(now), membership))
        });
        ctx.add_stream(changes);
    }
}

impl StreamHandler<MembershipChanged> for ClusterActor {
    fn handle(&mut self, MembershipChanged(membership): MembershipChanged, _: &mut Self::Context) {
        let is_same = |a: &Member, b: &Member| (&a.role, a.addr) == (&b.role, b.addr);
        let joined = |known: &BTreeMap<String, Member>, member: &Member| {
            known.get(&member.id).is_none_or(|before| !is_same(before, member))
        };
        let mut changed = false;
        for member in membership.live.values().filter(|member| joined(&self.known, member)) {
            if self.logs {
                tracing::info!(id = member.id, role = member.role, addr = %member.addr, "member joined");
            }
            changed = true;
        }
        for member in self.known.values().filter(|member| joined(&membership.live, member)) {
            if self.logs {
                tracing::info!(id = member.id, role = member.role, addr = %member.addr, "member dead");
            }
            changed = true;
        }
        // The table only needs to know which members are alive, not the values that change every second.
        if changed {
            self.workers.change(|workers, _| workers.gossip(membership.live.keys().cloned().collect()));
        }
        self.known = membership.live;
    }
}
