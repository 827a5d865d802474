//! Answers the questions that the HTTP gateway and the dispatcher ask about the node's [`Table`].

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};
use windlass_broker::cluster::shard_watch::ClusterView;
use windlass_broker::namespaces::{NamespaceLocator, Restores};
use windlass_core::cluster::ShardNo;
use windlass_core::limits::NODE_SILENCE_MS;
use windlass_core::namespace::{NamespaceName, NamespaceRecord, NamespaceState};
use windlass_core::requests::{
    ApiError, ErrorCode, NamespaceChange, NamespaceFigures, NamespaceView, NodeState,
};
use windlass_dashboard::{
    ConnectFuture, Directory, Location, LocationFuture, NodeFigures, Owner, OwnerStream,
};

use super::table::{NamespaceLookup, Table};
use crate::proxy::{OWNER_WAIT, Peer, Protocol};
use crate::store::StoreConfig;

/// A report that arrives this many rounds after the last known one was measured after that one became known.
/// A report waits for the next heartbeat of its node, and then for the next read by this node.
const FRESH_ROUNDS: u64 = 3;
/// How long to wait for such a report.
const FRESH_TIMEOUT: Duration = Duration::from_secs(6);

impl Directory for Table {
    fn names(&self) -> Vec<NamespaceName> {
        self.catalog.get().active().map(|record| record.name.clone()).collect()
    }

    fn locate(&self, name: &NamespaceName) -> LocationFuture {
        let (table, name) = (self.clone(), name.clone());
        Box::pin(async move {
            match Table::locate(&table, &name, Instant::now() + OWNER_WAIT).await {
                NamespaceLookup::Local(_) => Location::Here,
                NamespaceLookup::Remote(shard, peer) => {
                    Location::Remote(Arc::new(RemoteOwner { table, shard, peer }))
                }
                NamespaceLookup::Unavailable(why) => Location::Unavailable(why),
                NamespaceLookup::Unknown => Location::Unknown,
            }
        })
    }

    fn has_remote_owner(&self) -> bool {
        // An owner that has died stays in its leader row until another node takes over.
        let Some(view) = self.watch.get().map(|watch| watch.view().borrow().clone()) else { return false };
        let silent = view.nodes.iter().map(|row| &row.status).filter(|row| row.silent_ms >= NODE_SILENCE_MS);
        let silent: Vec<&str> = silent.map(|row| row.name.as_str()).collect();
        let places = self.places.borrow();
        // A node that is cut off from the database does not learn of new owners.
        let is_cut_off = self.catalog.is_outdated();
        !is_cut_off && places.remote.values().any(|owner| !silent.contains(&owner.name.as_str()))
    }

    fn is_in_maintenance(&self) -> bool {
        self.yields_to_other_nodes()
    }

    fn figures(&self) -> NodeFigures {
        let is_owner = !self.places.borrow().local.is_empty();
        NodeFigures {
            name: self.node.clone(),
            state: if is_owner { NodeState::Owner } else { NodeState::Standby },
            has_owner: is_owner || self.has_remote_owner(),
            rss_bytes: crate::system::resident_bytes(),
            relays: self.traffic.all(),
            refused: Vec::new(),
            tls_ends_at: self.tls.as_ref().and_then(|tls| tls.identity.ends_at()),
        }
    }
}

/// The node to which the HTTP requests for a namespace are forwarded.
#[derive(Clone)]
struct RemoteOwner {
    table: Table,
    shard: ShardNo,
    peer: Arc<Peer>,
}

impl Owner for RemoteOwner {
    fn node(&self) -> &str {
        &self.peer.name
    }

    fn connect(&self, client: SocketAddr, server: SocketAddr) -> ConnectFuture {
        let RemoteOwner { table, peer, .. } = self.clone();
        Box::pin(async move {
            let connected =
                peer.connect(Protocol::Http, (client, server), table.tls.is_some(), &table.clock).await;
            let stream = connected.inspect_err(|_| table.traffic.count_refusal(Protocol::Http))?;
            Ok(Box::new(stream) as Box<dyn OwnerStream>)
        })
    }

    fn replaced(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let RemoteOwner { table, shard, peer } = self.clone();
        Box::pin(async move { table.replaced(shard, &peer).await })
    }
}

impl NamespaceLocator for Table {
    fn problems(&self, shard: ShardNo) -> Vec<String> {
        let catalog = self.catalog.get();
        let (Some(record), Some(local)) = (catalog.of_shard(shard), self.local(shard)) else {
            return Vec::new();
        };
        let reached =
            record.settings.max_connections.filter(|max| (1..=local.connection_count()).contains(max));
        let at_limit = reached.map(|max| {
            format!(
                "the limit of {max} connections is reached, so further clients are refused; raise it with \
                 `windlass namespace set {} --max-connections`",
                record.name
            )
        });
        // A failed namespace cannot raise an alert itself. The users of `default` may not see its name.
        let has_failed = |other: &NamespaceRecord| {
            if self.local(other.shard).is_some() {
                return false;
            }
            let mut view = NamespaceView::of(other);
            self.describe_elsewhere(&mut view);
            view.owner.is_none() && view.error.is_some() && !view.is_unknown()
        };
        let failed = (record.name.is_default() && catalog.active().any(has_failed))
            .then(|| "another namespace cannot be opened; `windlass namespace list` says why".to_owned());
        at_limit
            .into_iter()
            .chain(failed)
            .chain(self.missing_services(&record.name))
            .chain(self.clock_difference())
            .chain(self.other_certificates())
            .collect()
    }

    fn describe<'a>(&'a self, record: &'a NamespaceRecord) -> BoxFuture<'a, NamespaceView> {
        Box::pin(async move {
            let mut view = NamespaceView::of(record);
            match self.local(record.shard) {
                Some(local) => {
                    view.owner = Some(self.node.clone());
                    view.error = local.trouble();
                    view.figures = local.figures().await.unwrap_or_default();
                }
                None if self.restores.is_running(record.id) => view.state = NamespaceState::Creating,
                None => self.describe_elsewhere(&mut view),
            }
            view
        })
    }

    fn measure(&self, shard: ShardNo) -> BoxFuture<'_, Option<NamespaceFigures>> {
        Box::pin(async move {
            if let Some(local) = self.local(shard) {
                return local.figures().await;
            }
            let owner = self.places.borrow().remote.get(&shard)?.name.clone();
            let mut reports = self.reports.subscribe();
            let known = reports.borrow().get(&owner)?.round;
            let fresh = reports.wait_for(|reports| {
                reports.get(&owner).is_some_and(|report| report.round >= known + FRESH_ROUNDS)
            });
            let reports = timeout(FRESH_TIMEOUT, fresh).await.ok()?.ok()?;
            reports.get(&owner)?.namespaces.get(&shard)?.figures
        })
    }

    fn restores(&self) -> &Restores {
        &self.restores
    }

    fn store_in(&self, database: Option<&str>) -> StoreConfig {
        let url =
            self.watch.get().and_then(|watch| watch.databases().get(database)).map(|it| it.url().clone());
        StoreConfig { database: url, ..self.store.clone() }
    }

    fn maintenance(&self) -> Vec<String> {
        self.list_maintenance()
    }

    fn set_maintenance<'a>(&'a self, node: &'a str, is_on: bool) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(self.store_maintenance(node, is_on))
    }

    fn check(&self, change: &NamespaceChange) -> Result<(), ApiError> {
        let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        let (pin, is_shared) = (change.pin.as_ref().and_then(Option::as_ref), self.watch.get().is_some());
        if !is_shared && (pin.is_some() || change.database_name().is_some()) {
            return invalid(
                "a pin or a database needs a cluster, but this server does not use PostgreSQL".to_owned(),
            );
        }
        if let Some(name) = change.database_name().filter(|name| !self.databases.contains(name)) {
            let known = if self.databases.is_empty() { "none".to_owned() } else { self.databases.join(", ") };
            return invalid(format!(
                "node {} has no database {name:?} (it has: {known}); add it to the database_file of every node",
                self.node
            ));
        }
        // The other nodes are only known once the catalog exists. A pin to an absent node is harmless.
        let reports = self.reports.borrow();
        let is_known = |name: &str| name == self.node || reports.contains_key(name) || reports.len() < 2;
        match pin {
            Some(pin) if !is_known(pin.as_str()) => {
                let names: Vec<&str> = reports.keys().map(String::as_str).collect();
                invalid(format!("there is no node {pin}; the nodes are {}", names.join(", ")))
            }
            _ => Ok(()),
        }
    }
}

/// Reports travel through the main database, so they stop when it cannot be read or written.
fn has_recent_report(cluster: &ClusterView, node: &str) -> bool {
    cluster.nodes.iter().any(|row| row.status.name.as_str() == node && row.status.silent_ms < NODE_SILENCE_MS)
}

impl Table {
    /// Completes the view of a namespace that this node does not serve, from the reports of the other nodes.
    fn describe_elsewhere(&self, view: &mut NamespaceView) {
        let own_error = self.places.borrow().errors.get(&view.shard).cloned();
        let Some(cluster) = self.watch.get().map(|watch| watch.view().borrow().clone()) else {
            view.error = own_error;
            return;
        };
        let owner = super::reports::owner_of(&cluster, &self.reports.borrow(), view.shard);
        let owner = owner.map(ToString::to_string).filter(|owner| *owner != self.node);
        let problem = cluster.problems.get(&view.shard).copied();
        let reports = self.reports.borrow();
        let of_owner = owner.as_ref().and_then(|owner| reports.get(owner)?.namespaces.get(&view.shard));
        match of_owner {
            _ if self.catalog.is_outdated() && (owner.is_some() || problem.is_none())
                || owner.as_ref().is_some_and(|owner| !has_recent_report(&cluster, owner)) =>
            {
                view.set_unknown(owner);
            }
            Some(report) if report.is_served => {
                (view.owner, view.error) = (owner, report.error.clone());
                view.figures = report.figures.unwrap_or_default();
            }
            // The owner has claimed the namespace since its last report.
            None if owner.is_some() && problem.is_none() => view.owner = owner,
            _ => {
                let others = reports.iter().filter(|(node, _)| **node != self.node);
                let mut errors =
                    others.filter_map(|(_, report)| report.namespaces.get(&view.shard)?.error.clone());
                view.error = problem.map(str::to_owned).or(own_error).or_else(|| errors.next());
            }
        }
    }
}
