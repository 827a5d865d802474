//! Does the work that only the main database needs: it reads the catalog and the nodes, sends this node's
//! heartbeat, and orders releases.

use std::sync::Arc;

use litemap::LiteMap;

use windlass_core::catalog::{Catalog, decode_catalog};
use windlass_core::cluster::{ShardNo, ShardSpec};
use windlass_core::limits;
use windlass_core::namespace::{DEFAULT_SHARD, NamespaceRecord};
use windlass_core::store::Epoch;
use windlass_core::time::Mono;

use super::poller::{Rows, Session};
use super::{ClusterView, ShardOrder, Shared};
use crate::mutex::lock;
use crate::store::postgres::catalog::{self, StoredCatalog};
use crate::store::postgres::database::DbError;
use crate::store::postgres::leader_row;
use crate::store::postgres::nodes::{self, Heartbeat, NodeRow};

/// Interval at which the nodes are read while no shard changes its owner, in milliseconds.
const NODES_READ_MS: u64 = limits::NODE_HEARTBEAT_MS / 2;

/// The last results from the main database.
pub(super) struct MainDatabase {
    shared: Arc<Shared>,
    catalog: Arc<StoredCatalog>,
    namespaces: Arc<Catalog>,
    nodes: Arc<[NodeRow]>,
    /// Whether the last read succeeded. After a failure the database may have been replaced by a lagging
    /// replica, in which the same version of the catalog can have other contents.
    is_current: bool,
    /// The epoch of each shard when the nodes were last read.
    epochs: LiteMap<ShardNo, Epoch>,
    nodes_due: Mono,
    /// Until this time only shard 0 is claimed, because the catalog has just been created.
    first_heartbeats_due: Mono,
    heartbeat_due: Mono,
    heartbeat_fails: bool,
}

impl MainDatabase {
    pub(super) fn new(shared: Arc<Shared>) -> MainDatabase {
        MainDatabase {
            shared,
            catalog: Arc::default(),
            namespaces: Arc::default(),
            nodes: Arc::default(),
            is_current: false,
            epochs: LiteMap::new(),
            nodes_due: Mono::default(),
            first_heartbeats_due: Mono::default(),
            heartbeat_due: Mono::default(),
            heartbeat_fails: false,
        }
    }

    /// Reads the leader rows, and the catalog and the nodes if they may have changed.
    pub(super) async fn read(&mut self, session: &Session) -> Result<(Arc<Catalog>, Rows), DbError> {
        let was_current = std::mem::replace(&mut self.is_current, false);
        let read_rows = || session.run(|mut db| async move { leader_row::read_all(&mut db).await });
        let (mut rows, version) = read_rows().await?;
        let is_changed = version != self.catalog.version || !was_current && version > 0;
        if is_changed {
            let stored = session.run(|mut db| async move { catalog::read(&mut db).await }).await?;
            self.namespaces = Arc::new(decode_catalog(&stored.entries).map_err(DbError::Refused)?);
            if stored.version != version {
                // A namespace that has just become active may be missing from the rows.
                (rows, _) = read_rows().await?;
            }
            if was_current && self.catalog.version == 0 {
                // The nodes only now begin to send heartbeats. Without them, the first namespace could go to
                // the node that already owns `default`.
                self.first_heartbeats_due = self.shared.now().plus_ms(NODES_READ_MS);
            }
            self.catalog = Arc::new(stored);
        }
        if !rows.contains_key(&DEFAULT_SHARD) {
            return Err(DbError::Refused("the leader row is missing from the database".to_owned()));
        }
        // A released shard must go to the right node, so a recent drain has to be known by then.
        let epochs = rows.iter().map(|(shard, row)| (*shard, row.leader.epoch)).collect();
        if is_changed || !was_current || epochs != self.epochs || self.shared.now() >= self.nodes_due {
            self.read_nodes(session).await?;
            self.epochs = epochs;
        }
        self.is_current = true;
        Ok((Arc::clone(&self.namespaces), rows))
    }

    /// Reads the nodes, and passes them and the shards to the planner.
    async fn read_nodes(&mut self, session: &Session) -> Result<(), DbError> {
        self.nodes = match self.catalog.version {
            0 => Arc::default(),
            _ => session.run(|mut db| async move { nodes::read(&mut db).await }).await?.into(),
        };
        let now = self.shared.now();
        self.nodes_due = now.plus_ms(NODES_READ_MS);
        let spec = |record: &NamespaceRecord| ShardSpec {
            shard: record.shard,
            pin: record.pin.clone(),
            database: record.database.clone(),
        };
        let mut specs: Vec<ShardSpec> = self.namespaces.active().map(spec).collect();
        specs.retain(|spec| spec.shard == DEFAULT_SHARD || now >= self.first_heartbeats_due);
        let statuses = self.nodes.iter().map(|node| node.status.clone()).collect();
        lock(&self.shared.planner).update(now, &specs, statuses);
        Ok(())
    }

    pub(super) fn publish(&self, view: &mut ClusterView) {
        view.catalog = Arc::clone(&self.catalog);
        view.namespaces = Arc::clone(&self.namespaces);
        view.nodes = Arc::clone(&self.nodes);
    }

    pub(super) async fn order_releases(&self) {
        let releases = lock(&self.shared.planner).releases(self.shared.now());
        for (shard, reason) in releases {
            // The send fails only if the node is stopping.
            let _ = self.shared.orders.send(ShardOrder::Release { shard, why: reason.to_string() }).await;
        }
    }

    /// Sends this node's heartbeat if it is due and the cluster has a catalog.
    pub(super) async fn send_heartbeat(&mut self, session: &Session) {
        let (now, settings) = (self.shared.now(), &self.shared.settings);
        if self.catalog.version == 0 || now < self.heartbeat_due {
            return;
        }
        self.heartbeat_due = now.plus_ms(limits::NODE_HEARTBEAT_MS);
        let heartbeat = Heartbeat {
            name: settings.me.clone(),
            key: settings.key,
            addresses: settings.addresses.clone(),
            rebalance: settings.rebalance,
            databases: settings.databases.names().map(str::to_owned).collect(),
            serves: lock(&self.shared.planner).served(),
            facts: lock(&self.shared.facts).clone(),
        };
        let sent = session.run(|mut db| async move { nodes::beat(&mut db, &heartbeat).await }).await;
        let failed_before = std::mem::replace(&mut self.heartbeat_fails, sent.is_err());
        if let Err(error) = sent
            && !failed_before
        {
            tracing::warn!(%error, "cannot store this node's heartbeat, so other nodes are preferred as owners");
        }
    }
}
