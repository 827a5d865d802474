//! Handles the requests that show the cluster's state and drain a node.

use windlass_core::access::{Caller, Grant};
use windlass_core::catalog::{Catalog, CatalogWrite};
use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::requests::{
    ApiError, ClusterNode, ClusterView, ErrorCode, NamespaceFigures, NodeState, ShardView, ops,
};

use super::history::TotalsSample;
use super::{Dispatcher, DispatcherParts, namespaces};
use crate::access::Access;
use crate::cluster::{self, NodeLoad, ShardOwner};

impl Dispatcher {
    /// Returns the load of the namespace, or `None` if it has stopped.
    pub async fn load(&self) -> Option<NodeLoad> {
        self.parts.upgrade()?.load().await.ok()
    }

    /// Adds `gossip_id` to the workers that are allowed to join the gossip. Returns whether the worker may
    /// join.
    pub fn invites(&self, gossip_id: &str) -> bool {
        self.parts.upgrade().is_some_and(|parts| parts.cluster.invite(gossip_id, parts.clock.now().mono))
    }
}

impl DispatcherParts {
    /// Returns the cluster's state. The load of the nodes is only included if the caller may see all queues,
    /// and the shards of other namespaces only if it may see these.
    pub(super) async fn cluster_view(&self, caller: &Caller) -> Result<ClusterView, ApiError> {
        let (grant, scope) = (&caller.grant, self.access.scope());
        let mut view = self.leadership.view();
        let mut nodes = self.nodes(&view).await?;
        let is_confined =
            scope.catalog.get().has_several() && (grant.is_limited() || !self.access.sees_namespaces(caller));
        if is_confined {
            view.shards.retain(|owner| owner.shard == scope.record.shard);
            view.moves.retain(|change| change.shard == scope.record.shard);
        }
        if grant.is_limited() || is_confined {
            nodes.iter_mut().for_each(|node| (node.rate, node.workers, node.connections) = (0.0, 0, 0));
        }
        let stats = self.writer.store().stats();
        let mut moves = view.moves;
        moves.truncate(limits::MOVES_MAX);
        Ok(ClusterView {
            name: self.cluster.name().to_owned(),
            node: self.node.clone(),
            store: stats.engine,
            trouble: self.writer.trouble(),
            shards: self.shards(grant, view.shards).await?,
            nodes,
            moves,
        })
    }

    /// Returns the names of the other nodes that cannot reach the database although this one can.
    pub(super) fn cut_off_nodes(&self) -> Vec<String> {
        let members =
            if self.writer.store().trouble().is_none() { self.cluster.members() } else { Vec::new() };
        let is_cut_off = |node: &cluster::Member| {
            node.id != self.node
                && node.facts.get(cluster::facts::CUT_OFF).is_some_and(|value| value == "true")
        };
        members.into_iter().filter(is_cut_off).map(|node| node.id).collect()
    }

    /// Drains a node, so that another node takes over its shards.
    pub(super) async fn drain(&self, node: Option<String>, hold_ms: u64) -> Result<ops::Done, ApiError> {
        if let Some(trouble) = self.writer.store().trouble().filter(|_| !self.leadership.is_alone()) {
            return Err(ApiError::new(ErrorCode::Conflict, format!("no node can take over now: {trouble}")));
        }
        let nodes = self.nodes(&self.leadership.view()).await?;
        if let Some(wanted) = &node {
            let known = nodes.iter().find(|known| known.name == *wanted);
            let known = known.ok_or_else(|| {
                let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
                let text = format!("there is no node {wanted:?}; the nodes are {}", names.join(", "));
                ApiError::new(ErrorCode::NotFound, text)
            })?;
            if known.state == NodeState::Gone {
                let text =
                    format!("the node {wanted} cannot be drained because it has stopped sending heartbeats");
                return Err(ApiError::new(ErrorCode::Conflict, text));
            }
        }
        // Without another live node, draining would leave the store without an owner.
        let cut_off = self.cut_off_nodes();
        let other = |known: &&ClusterNode| {
            known.state != NodeState::Gone
                && !cut_off.contains(&known.name)
                && known.name != *node.as_ref().unwrap_or(&self.node)
        };
        if !nodes.iter().any(|known| other(&known)) {
            return Err(cluster::no_other_node());
        }
        self.leadership.drain(node, hold_ms).await.map(|()| ops::Done { count: 1 })
    }

    pub(super) async fn set_maintenance(&self, node: &str, is_on: bool) -> Result<ops::Done, ApiError> {
        if self.leadership.is_alone() {
            return Err(cluster::no_other_node());
        }
        let scope = self.access.scope();
        if *scope.catalog.get() == Catalog::default() {
            // Nodes have no rows in the database until there is a catalog.
            let rewrite = |catalog: &Catalog| {
                Ok(Vec::from_iter(catalog.active().next().cloned().map(CatalogWrite::Namespace)))
            };
            scope.editor()?.edit(rewrite).await?;
        }
        scope.places()?.set_maintenance(node, is_on).await.map(|()| ops::Done { count: 1 })
    }

    async fn nodes(&self, view: &cluster::LeadershipView) -> Result<Vec<ClusterNode>, ApiError> {
        let load = self.load().await?;
        let own = ClusterNode {
            gossip: self.cluster.addr().map(|addr| addr.to_string()).unwrap_or_default(),
            rate: load.rate,
            workers: load.workers,
            connections: load.connections,
            ..cluster::node_from_facts(&self.node, &self.cluster.facts())
        };
        Ok(cluster::node_list(view, &self.cluster.membership(), own, self.clock.now()))
    }

    /// This node's current load.
    pub(crate) async fn load(&self) -> Result<NodeLoad, ApiError> {
        let workers = self.workers_connected(&Grant::ALL).await?;
        Ok(NodeLoad {
            rate: self.rate(&Grant::ALL),
            workers: u32::try_from(workers).unwrap_or(u32::MAX),
            connections: self.connection_count(),
        })
    }

    /// Returns the current totals of the queues that the caller may see.
    pub(super) fn total(&self, grant: &Grant) -> TotalsSample {
        let now = self.clock.now();
        let mut total = TotalsSample::at(now.mono);
        for queue in self.registry.visible_to(grant) {
            total.add(&TotalsSample::of(queue.figures(), now.mono));
        }
        total
    }

    /// Returns the shards with their statistics.
    async fn shards(&self, grant: &Grant, shards: Vec<ShardOwner>) -> Result<Vec<ShardView>, ApiError> {
        let queues = self.list_queues(grant).await?;
        let sum = |state: JobState| queues.iter().filter_map(|queue| queue.counts.get(&state)).sum();
        let (ready, running) = (sum(JobState::Ready), sum(JobState::Running));
        let (number, rate) = (u32::try_from(queues.len()).unwrap_or(u32::MAX), self.rate(grant));
        let others = if shards.len() > 1 { namespaces::list(&self.access).await? } else { Vec::new() };
        let view = |ShardOwner { shard, epoch, owner, since, moves_total }: ShardOwner| {
            let empty = ShardView { shard, epoch, owner, since, moves_total, ..ShardView::default() };
            if shard == self.access.scope().record.shard {
                return ShardView { queues: number, ready, running, rate, ..empty };
            }
            let Some(other) = others.iter().find(|other| other.shard == shard) else { return empty };
            let NamespaceFigures { queues, ready, running, rate, .. } = other.figures;
            ShardView { queues, ready, running, rate, ..empty }
        };
        Ok(shards.into_iter().map(view).collect())
    }

    /// Returns the number of jobs that succeed per second in the queues that the caller may see.
    pub(super) fn rate(&self, grant: &Grant) -> f64 {
        self.history.rates(grant, &self.total(grant)).succeeded
    }
}

pub(super) fn nodes_in_maintenance(access: &Access) -> Vec<String> {
    access.scope().places.as_ref().map(|places| places.maintenance()).unwrap_or_default()
}

/// Returns the names of the nodes that have vanished recently without having been stopped.
pub(super) fn dead_nodes(parts: &DispatcherParts) -> Vec<String> {
    let (membership, own) =
        (parts.cluster.membership(), cluster::node_from_facts(&parts.node, &parts.cluster.facts()));
    // The list also considers the heartbeats in the database.
    let nodes = cluster::node_list(&parts.leadership.view(), &membership, own, parts.clock.now()).into_iter();
    let gone = nodes.filter(|node| node.state == NodeState::Gone).map(|node| node.name);
    gone.filter(|name| membership.has_died(name, parts.clock.system_wall())).collect()
}
