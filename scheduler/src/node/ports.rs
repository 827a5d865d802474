//! Binds the ports of a node. With a shared store, they are bound once and then used alternately by the
//! standby's proxy and by the owner's services.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use windlass_broker::clock::Clock;
use windlass_broker::listener::{Port, ProxyHeaderKey, ProxyHeaders, Tls};
use windlass_broker::support::task;
use windlass_core::id::NodeName;

use super::compose::{Addrs, advertised_addr};
use super::descriptors::ConnectionShares;
use super::{NodeConfig, StartError};
use crate::http::HTTP_THREADS;
use crate::proxy::{Protocol, Relay, RelayConfig, RelayTarget, Traffic};
use crate::store::postgres::leader_row::{NodeAddresses, ShardRow};

/// Size of the kernel's backlog of connections that wait for `accept`.
const BACKLOG: i32 = 1_024;

/// The bound ports. Clients can already connect, and wait in the backlog.
pub(super) struct Ports {
    http: Option<TcpListener>,
    native: Option<TcpListener>,
    faktory: Option<TcpListener>,
    amqp: Option<TcpListener>,
    pub(super) tls: Option<Tls>,
    pub(super) addrs: Addrs,
}

impl Ports {
    /// Binds the configured addresses. Must be called on the node's actix arbiter.
    pub(super) fn bind(config: &NodeConfig) -> Result<Ports, StartError> {
        let tls = config.tls.as_ref().map(Tls::load).transpose()?;
        if let Some(tls) = &tls {
            task::guarded("reload the certificate", Arc::clone(&tls.identity).follow());
        }
        let http = bind("HTTP", config.http)?;
        let native = bind("the native port", config.native)?;
        let faktory = bind("the Faktory port", config.faktory)?;
        let amqp = bind("the AMQP port", config.amqp)?;
        let addr = |port: &Option<TcpListener>| port.as_ref().map(TcpListener::local_addr).transpose();
        let addrs = Addrs {
            http: addr(&http)?,
            native: addr(&native)?,
            faktory: addr(&faktory)?,
            amqp: addr(&amqp)?,
            gossip: None,
        };
        Ok(Ports { http, native, faktory, amqp, tls, addrs })
    }

    /// Duplicates the socket of a port, unless the port is off. The port stays bound when the duplicate is
    /// closed.
    pub(super) fn duplicate(&self, protocol: Protocol) -> std::io::Result<Option<TcpListener>> {
        let port = match protocol {
            Protocol::Native => &self.native,
            Protocol::Http => &self.http,
            Protocol::Faktory => &self.faktory,
            Protocol::Amqp => &self.amqp,
        };
        port.as_ref().map(TcpListener::try_clone).transpose()
    }

    /// Returns a listener for a port, unless the port is off. Must be called on the arbiter that will accept
    /// its connections.
    pub(super) fn adopt(
        &self,
        protocol: Protocol,
        headers: Option<&ProxyHeaders>,
    ) -> std::io::Result<Option<Port>> {
        let headers = headers.map(|headers| headers.at(protocol.name()));
        self.duplicate(protocol)?.map(|port| Port::adopt(port, self.tls.clone(), headers)).transpose()
    }
}

/// Returns the addresses at which other machines reach the ports. If `host` is given, it replaces the IP
/// address.
pub(super) fn advertised_addresses(addrs: Addrs, host: Option<&str>) -> NodeAddresses {
    let at = |addr: Option<SocketAddr>| addr.map(|addr| advertised_addr(addr, host));
    let Addrs { http, native, faktory, amqp, gossip: _ } = addrs;
    NodeAddresses { native: at(native), http: at(http), faktory: at(faktory), amqp: at(amqp) }
}

/// Binds a port if an address is configured for it.
fn bind(door: &'static str, addr: Option<SocketAddr>) -> Result<Option<TcpListener>, StartError> {
    let Some(addr) = addr else { return Ok(None) };
    listen(addr).map(Some).map_err(|source| StartError::Bind { door, addr, source })
}

fn listen(addr: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = socket2::Socket::new(socket2::Domain::for_address(addr), socket2::Type::STREAM, None)?;
    // Lets a restarted node bind immediately, even while connections of the previous run are in `TIME_WAIT`.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// The state shared by the proxies of all ports.
pub(super) struct RelayShared {
    pub(super) node: Arc<str>,
    pub(super) traffic: Traffic,
    pub(super) clock: Clock,
}

/// The proxies at a standby's ports.
pub(super) struct Relays {
    relays: Vec<(Relay, Protocol, watch::Sender<Option<RelayTarget>>)>,
    stop: CancellationToken,
}

impl Relays {
    /// Opens a proxy on the port of each protocol. If one fails to open, logs the error and continues with
    /// the other ports.
    pub(super) fn open(
        ports: &Ports,
        protocols: &[Protocol],
        shares: ConnectionShares,
        shared: &RelayShared,
    ) -> Relays {
        let stop = CancellationToken::new();
        let tls = ports.tls.is_some();
        let relays = protocols.iter().filter_map(|&protocol| {
            let descriptors = match protocol {
                Protocol::Native => shares.native,
                Protocol::Http => u32::try_from(shares.http.saturating_mul(HTTP_THREADS)).unwrap_or(u32::MAX),
                Protocol::Faktory => shares.faktory,
                Protocol::Amqp => shares.amqp,
            };
            let (owner_sender, owner) = watch::channel(None);
            let RelayShared { node, traffic, clock } = shared;
            let (node, traffic, clock) = (Arc::clone(node), traffic.clone(), clock.clone());
            let config = RelayConfig { protocol, tls, owner, node, traffic, clock, descriptors };
            let opened =
                ports.duplicate(protocol).transpose()?.and_then(|port| Relay::open(port, config, &stop));
            let relay = opened.inspect_err(|error| {
                tracing::error!(%error, port = protocol.name(), "cannot start the proxy on a port");
            });
            Some((relay.ok()?, protocol, owner_sender))
        });
        Relays { relays: relays.collect(), stop: stop.clone() }
    }

    /// Points the proxies at the owner named in `row`.
    pub(super) fn follow(&self, row: &ShardRow, me: &NodeName) {
        let owned = row.leader.owner.as_ref().is_some_and(|owner| owner != me);
        let key = row.introduced_with.map(ProxyHeaderKey::from);
        for (_, protocol, owner_sender) in &self.relays {
            let target = protocol
                .address(&row.addresses)
                .filter(|_| owned)
                .map(|at| RelayTarget { key, ..RelayTarget::plain(at) });
            owner_sender.send_if_modified(|known| {
                let changed = *known != target;
                *known = target;
                changed
            });
        }
    }

    /// Stops accepting connections. The existing ones stay open.
    pub(super) fn hold(&self) {
        self.relays.iter().for_each(|(relay, ..)| relay.hold());
    }

    /// Stops accepting connections and closes the existing ones. New connections wait in the backlog until
    /// the next listener takes over the port.
    pub(super) async fn close(self) {
        self.hold();
        futures_util::future::join_all(self.relays.iter().map(|(relay, ..)| relay.close())).await;
        self.stop.cancel();
    }
}
