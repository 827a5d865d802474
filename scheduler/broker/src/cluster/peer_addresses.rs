//! Maintains the addresses of the other servers, which are sent to clients. The list is kept across changes
//! of ownership, so that a new owner has it immediately.

use std::time::Duration;

use tokio::sync::watch;
use windlass_core::cluster::Nonce;
use windlass_core::id::NodeName;
use windlass_core::wire::NodeAt;

use crate::cluster::{AuthenticatedNodes, Cluster, facts, proof};
use crate::store::postgres::SHARD;
use crate::task;

/// Interval at which the membership is read. Published values change at most once a second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A handle to the list of peer addresses. The background task exits when the handle is dropped.
pub struct PeerAddresses {
    nonce: watch::Sender<Option<Nonce>>,
    others: watch::Receiver<Vec<NodeAt>>,
}

impl PeerAddresses {
    /// Starts a task that publishes the HMAC which authenticates this node, and verifies the HMACs of the
    /// other nodes. Must be called on the node's actix arbiter.
    pub fn keep(cluster: Cluster, me: NodeName) -> PeerAddresses {
        let (nonce, mut nonces) = watch::channel(None);
        let (publish, others) = watch::channel(Vec::new());
        task::guarded("authenticate other nodes", async move {
            let mut authenticated = AuthenticatedNodes::default();
            let mut tick = tokio::time::interval(POLL_INTERVAL);
            loop {
                tokio::select! {
                    changed = nonces.changed() => if changed.is_err() { return },
                    _ = tick.tick() => {}
                }
                if let Some(nonce) = *nonces.borrow_and_update() {
                    authenticated.read(nonce);
                    let native = cluster.facts().get(facts::NATIVE).cloned().unwrap_or_default();
                    cluster.set(facts::PROOF, proof(nonce, me.as_str(), &native));
                }
                authenticated.update(&cluster.membership());
                let next = authenticated.others(SHARD, &me);
                publish.send_if_modified(|known| {
                    let changed = *known != next;
                    *known = next;
                    changed
                });
            }
        });
        PeerAddresses { nonce, others }
    }

    /// Sets the nonce read from the leader row.
    pub fn read(&self, nonce: Nonce) {
        // A zero nonce means that there has never been an owner. It is not secret, so it must not be used as
        // a key.
        if nonce == Nonce(0) {
            return;
        }
        self.nonce.send_if_modified(|known| known.replace(nonce) != Some(nonce));
    }

    /// Returns a receiver for the list of other nodes, in the order in which they would take over.
    pub fn others(&self) -> watch::Receiver<Vec<NodeAt>> {
        self.others.clone()
    }
}
