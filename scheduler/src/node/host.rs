//! Holds what a node keeps for its whole life and shares among its namespaces, and stops them all in order.

use std::sync::{Arc, RwLock};

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use windlass_broker::dispatch::Dispatcher;
use windlass_broker::listener::{ConnectionLimit, ProxyHeaders};
use windlass_core::connection_memory::NodeBudget;
use windlass_dashboard::{Gateway, Options};

use super::NodeConfig;
use super::compose::{Addrs, JoinedCluster};
use super::descriptors::ConnectionShares;
use super::front::Front;
use super::ports::Ports;
use super::run::{NodeOrder, StartedNode};
use super::table::Table;

/// The parts of a node that belong to no namespace. They live on the node's thread.
pub(super) struct Host {
    pub(super) config: NodeConfig,
    pub(super) backup: Option<Arc<crate::store::backup::ContinuousBackup>>,
    pub(super) shares: ConnectionShares,
    pub(super) ports: Ports,
    /// Verifies the PROXY headers of other nodes. `None` with an embedded store.
    pub(super) proxy_headers: Option<ProxyHeaders>,
    pub(super) connection_memory: NodeBudget,
    pub(super) native_limit: Arc<ConnectionLimit>,
    pub(super) amqp_limit: Arc<ConnectionLimit>,
    pub(super) table: Table,
    pub(super) gateway: Gateway,
    pub(super) joined: JoinedCluster,
    /// The dispatcher of `default`, for the program that embeds the node.
    pub(super) api: Arc<RwLock<Dispatcher>>,
    /// The order for all namespaces. It follows the node's own order, after the ports have been drained.
    pub(super) orders: watch::Sender<NodeOrder>,
    /// The tasks that start and stop the namespaces.
    pub(super) tasks: TaskTracker,
}

impl Host {
    pub(super) fn new(
        mut config: NodeConfig,
        ports: Ports,
        shares: ConnectionShares,
        table: Table,
        joined: JoinedCluster,
        proxy_headers: Option<ProxyHeaders>,
    ) -> Host {
        let tls = ports.tls.is_some();
        let options = Options {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            hosts: config.hosts.iter().chain(&config.advertise).cloned().collect(),
            read_only: config.read_only_dashboard,
            badge: config.badge.clone(),
            native_addr: ports
                .addrs
                .native
                .map(|addr| if tls { format!("tls://{addr}") } else { addr.to_string() }),
            tls,
        };
        let gateway = Gateway::new(Arc::new(table.clone()), options);
        if let Some(url) = config.trace_url.clone() {
            gateway.link_traces(url);
        }
        let host = config.hosts.first().or(config.advertise.as_ref()).map(String::as_str);
        let own =
            ports.addrs.http.map(|addr| super::compose::advertised_addr(addr, host)).unwrap_or_default();
        config.alerts.dashboard.get_or_insert(format!("{}://{own}", if tls { "https" } else { "http" }));
        Host {
            gateway,
            connection_memory: NodeBudget::new(config.memory.0),
            native_limit: Arc::new(ConnectionLimit::new(shares.native)),
            amqp_limit: Arc::new(ConnectionLimit::new(shares.amqp)),
            api: Arc::default(),
            orders: watch::Sender::new(NodeOrder::Run),
            tasks: TaskTracker::new(),
            config,
            backup: None,
            shares,
            ports,
            proxy_headers,
            table,
            joined,
        }
    }

    pub(super) fn addrs(&self) -> Addrs {
        Addrs { gossip: self.joined.cluster.addr(), ..self.ports.addrs }
    }

    pub(super) fn started(&self) -> StartedNode {
        StartedNode { addrs: self.addrs(), api: Arc::clone(&self.api) }
    }

    /// Resolves when the namespaces must stop.
    pub(super) async fn ordered(&self) -> NodeOrder {
        NodeOrder::next(&mut self.orders.subscribe()).await
    }

    /// Resolves when the namespaces must stop immediately.
    pub(super) async fn killed(&self) {
        NodeOrder::kill(&mut self.orders.subscribe()).await;
    }

    /// Stops all namespaces and the ports, and leaves the gossip. A graceful stop is cut short if `orders`
    /// changes to `Kill`.
    pub(super) async fn shut_down(
        &self,
        order: NodeOrder,
        front: Option<&Front>,
        mut orders: watch::Receiver<NodeOrder>,
    ) {
        self.tasks.close();
        if order == NodeOrder::Stop {
            tokio::select! {
                biased;
                () = NodeOrder::kill(&mut orders) => {}
                () = self.stop_gracefully(front) => {}
            }
        }
        self.orders.send_replace(NodeOrder::Kill);
        self.gateway.stop();
        if let Some(front) = front {
            front.close().await;
        }
        self.tasks.wait().await;
        self.joined.cluster.leave_in_order().await;
    }

    async fn stop_gracefully(&self, front: Option<&Front>) {
        tracing::info!("node stopping");
        front.iter().for_each(|front| front.drain());
        join_all(self.table.all_local().iter().map(|(_, local)| local.drain())).await;
        self.gateway.stop();
        if let Some(front) = front {
            front.finish_http().await;
        }
        self.orders.send_replace(NodeOrder::Stop);
        self.tasks.wait().await;
    }
}
