//! Sends the list of cluster nodes to clients.

use std::convert::Infallible;

use tokio::sync::watch;
use windlass_core::wire::{NodeAt, Nodes, ServerFrame};

use super::SessionParts;
use super::outbound::Outbound;

/// The nodes of the cluster, as seen by this node while it is the owner.
#[derive(Debug, Clone)]
pub struct ClusterPeers {
    /// The cluster's random id.
    pub cluster: [u8; 16],
    /// This node.
    pub owner: NodeAt,
    /// The standbys, in the order in which they would take over.
    pub others: watch::Receiver<Vec<NodeAt>>,
}

impl ClusterPeers {
    fn frame(&mut self) -> ServerFrame {
        let others = self.others.borrow_and_update().clone();
        ServerFrame::Nodes(Nodes { cluster: self.cluster, owner: self.owner.clone(), others })
    }
}

/// The source of node updates for one client. It holds `None` if the server is standalone.
pub(super) struct NodeUpdates(Option<ClusterPeers>);

impl NodeUpdates {
    /// Sends the initial node list. Called right after `Welcome` is sent.
    pub(super) fn begin(link: &Outbound, parts: &SessionParts) -> NodeUpdates {
        let mut peers = parts.peers.clone();
        if let Some(peers) = &mut peers {
            link.send(&peers.frame());
        }
        NodeUpdates(peers)
    }

    /// Sends the node list to the client whenever it changes. At shutdown, sends the address of the node that
    /// is expected to take over, followed by `Draining`.
    pub(super) async fn follow(mut self, link: &Outbound, parts: &SessionParts) -> Infallible {
        loop {
            tokio::select! {
                biased;
                () = parts.phases.draining.cancelled() => break,
                frame = self.changed() => link.send(&frame),
            }
        }
        let next = self.0.as_ref().and_then(|peers| peers.others.borrow().first().cloned());
        if let Some(next) = next {
            link.send(&ServerFrame::Moved { to: next.native });
        }
        link.send(&ServerFrame::Draining);
        std::future::pending().await
    }

    async fn changed(&mut self) -> ServerFrame {
        if let Some(peers) = &mut self.0
            && peers.others.changed().await.is_ok()
        {
            return peers.frame();
        }
        // There is nothing more to send: the node list can no longer change, or the server is standalone.
        std::future::pending().await
    }
}
