//! Begins and ends the maintenance of a node. It is stored as a drain without an end, in the node's row.
//!
//! A node in maintenance still forwards clients, and is ready while no other node is in service. The HTTP
//! routes do not wait for the hand-over. The command does, but only warns about a namespace that no node can
//! open.

use std::time::Duration;

use tokio::time::timeout;
use windlass_broker::cluster::no_other_node;
use windlass_broker::cluster::shard_watch::ClusterView;
use windlass_core::cluster::NodeStatus;
use windlass_core::requests::{ApiError, ErrorCode};

use super::table::Table;
use crate::store::postgres::database::DbConnection;
use crate::store::postgres::nodes;

/// How long to wait for the rows of the nodes. They may only just have begun to send heartbeats.
const ROWS_TIMEOUT: Duration = Duration::from_secs(4);

fn find<'a>(view: &'a ClusterView, name: &str) -> Option<&'a NodeStatus> {
    view.nodes.iter().map(|node| &node.status).find(|status| status.name.as_str() == name)
}

pub(super) fn has_other_candidate(nodes: &[nodes::NodeRow], name: &str) -> bool {
    nodes.iter().any(|node| node.status.name.as_str() != name && node.status.is_candidate())
}

impl Table {
    /// Returns the names of the nodes in maintenance.
    pub(super) fn list_maintenance(&self) -> Vec<String> {
        let Some(watch) = self.watch.get() else { return Vec::new() };
        let view = watch.view().borrow().clone();
        let nodes = view.nodes.iter().filter(|node| node.status.is_in_maintenance());
        nodes.map(|node| node.status.name.to_string()).collect()
    }

    /// Returns whether this node is in maintenance, and another one can serve its clients.
    pub(super) fn yields_to_other_nodes(&self) -> bool {
        self.watch.get().is_some_and(|watch| {
            let view = watch.view().borrow().clone();
            find(&view, &self.node).is_some_and(NodeStatus::is_in_maintenance)
                && has_other_candidate(&view.nodes, &self.node)
        })
    }

    /// Stores the beginning or end of a maintenance, and waits until this node has read it.
    pub(super) async fn store_maintenance(&self, name: &str, is_on: bool) -> Result<(), ApiError> {
        let watch = self.watch.get().ok_or_else(no_other_node)?;
        let _turn = self.maintenance.lock().await;
        let mut views = watch.view();
        let is_possible = |view: &ClusterView| {
            find(view, name).is_some_and(|node| {
                !is_on || node.is_in_maintenance() || has_other_candidate(&view.nodes, name)
            })
        };
        let is_ready = timeout(ROWS_TIMEOUT, views.wait_for(|view| is_possible(view))).await.is_ok();
        let view = views.borrow().clone();
        let Some(node) = find(&view, name).map(|status| status.name.clone()) else {
            let names: Vec<&str> = view.nodes.iter().map(|node| node.status.name.as_str()).collect();
            let text = format!("there is no node {name:?}; the nodes are {}", names.join(", "));
            return Err(ApiError::new(ErrorCode::NotFound, text));
        };
        if !is_ready {
            let text = "no other node can take over, because all are gone, drained or in maintenance";
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let database = watch.databases().main();
        let mut session = DbConnection::new(database.clone());
        let stored = database.run(async move { nodes::set_maintenance(&mut session, &node, is_on).await });
        stored.await.map_err(|error| {
            ApiError::new(ErrorCode::Unavailable, format!("the maintenance cannot be stored: {error}"))
        })?;
        let is_read =
            views.wait_for(|view| find(view, name).is_some_and(NodeStatus::is_in_maintenance) == is_on);
        // The change is stored, whether or not it can be read now.
        let _ = timeout(ROWS_TIMEOUT, is_read).await;
        Ok(())
    }
}
