//! Implements the TCP proxy on the public ports of a standby. It forwards every connection to the owner, so
//! that clients can connect to any node with any protocol. In a cluster with several namespaces, only the
//! Faktory port has this proxy, and `forward` connects the other clients to the owner of their namespace.
//!
//! ```text
//!   client ──► Listener (limits)
//!                │
//!                ▼
//!              HTTP health probe? ── yes ──► respond to /healthz, /readyz or /metrics/node
//!                │ no
//!                ▼
//!              owner reachable within OWNER_WAIT? ── no ──► a retryable error (browsers get a page)
//!                │ yes
//!                ▼
//!              copy in both directions until the connection closes or the owner changes
//! ```
//!
//! The proxy parses neither frames nor requests and does not terminate TLS, so the TLS handshake runs between
//! the client and the owner. With TLS, the proxy therefore cannot respond to health probes, and it closes the
//! connection without an error message if there is no owner. If the owner accepts PROXY headers, the proxy
//! sends the client's address in one. Otherwise the owner sees the standby's address.
//!
//! # Limits
//! - The connection limit is half the number of file descriptors granted by the caller. Further connections
//!   get an error, as on any port.
//! - At most [`UNGREETED_MAX`](windlass_broker::listener::UNGREETED_MAX) connections can be waiting to be
//!   forwarded, each for at most [`OWNER_WAIT`] plus [`CONNECT_MAX`]. An HTTP connection may also take up to
//!   [`HANDSHAKE_MS_MAX`](windlass_core::limits::HANDSHAKE_MS_MAX) to send its first bytes.
//! - Each direction of a connection has a 4 KiB buffer. Up to [`LARGE_BUFFERS_MAX`] busy directions get 64
//!   KiB.
//! - Each protocol has its own timeout, so the proxy closes idle connections only on a full HTTP port. TCP
//!   keepalive checks both ends after a minute. A half-closed connection is closed after [`HALF_OPEN_MAX`]
//!   without traffic, and a client that stops reading is disconnected after [`STALL_MAX`].

mod bidirectional_copy;
mod forward;
#[doc(hidden)]
pub mod fuzz;
mod health_probe;
mod responses;

use std::cell::Cell;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::io::{InspectReader, InspectWriter};
use tokio_util::sync::CancellationToken;
use windlass_broker::clock::Clock;
use windlass_broker::listener::{
    ConnectionLimit, ConnectionPermit, Listener, LogLimiter, PeerOrigin, Port, ProxyHeaderKey, Rejection,
    Serve, ShutdownPhases, close_with, is_nearly_full, set_socket_options,
};

use crate::store::postgres::leader_row::NodeAddresses;
use bidirectional_copy::{PortTraffic, copy_bidirectional};
use forward::set_reset_on_close;
use health_probe::{HealthProbe, RequestHead, classify, is_complete, languages_of_page};

pub use bidirectional_copy::{HALF_OPEN_MAX, LARGE_BUFFERS_MAX, STALL_MAX};
pub(crate) use forward::{Peer, PeerStream};
pub use windlass_dashboard::RelayFigures;

/// How long a new connection to a standby waits for an owner to become available. This is longer than most
/// graceful handovers and shorter than client timeouts.
pub const OWNER_WAIT: Duration = Duration::from_secs(2);
/// Timeout for connecting to the owner. It is needed because a machine that is down does not respond.
pub const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of connections per port, regardless of the available file descriptors.
pub const CONNECTIONS_MAX: u32 = 10_000;
/// Delay before connecting to the owner again after a failure.
pub(crate) const REDIAL: Duration = Duration::from_millis(250);
/// Timeout for sending the last error responses when the proxy is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long an HTTP connection may be idle after a response while its port is nearly full.
const CROWDED_IDLE: Duration = Duration::from_secs(2);
/// Maximum number of request header bytes that are read to determine whether the client is a browser.
const HEAD_BYTES_MAX: usize = 16 * 1_024;
/// How long to wait for the rest of an HTTP request header, which usually arrives in one packet.
const HEAD_WAIT: Duration = Duration::from_millis(500);
/// Size of the first read on an HTTP connection. Fewer than twenty bytes are needed to recognise a health
/// probe.
const OPENING_BYTES: usize = 1_024;

const _: () = assert!(
    OWNER_WAIT.as_millis() + CONNECT_MAX.as_millis() < windlass_core::limits::HANDSHAKE_MS_MAX as u128,
    "the proxy must send its error before the client's handshake timeout"
);

/// The protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// The native protocol.
    Native,
    /// Dashboard and HTTP API.
    Http,
    /// The Faktory Work Protocol.
    Faktory,
    /// AMQP 0-9-1.
    Amqp,
}

impl Protocol {
    /// All protocols.
    pub(crate) const ALL: [Protocol; 4] =
        [Protocol::Native, Protocol::Http, Protocol::Faktory, Protocol::Amqp];

    /// The protocol's name in log lines.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Native => "native",
            Protocol::Http => "http",
            Protocol::Faktory => "faktory",
            Protocol::Amqp => "amqp",
        }
    }

    /// Returns the address of a node's port for this protocol, unless that port is off.
    pub(crate) fn address(self, addresses: &NodeAddresses) -> Option<&str> {
        match self {
            Protocol::Native => addresses.native.as_deref(),
            Protocol::Http => addresses.http.as_deref(),
            Protocol::Faktory => addresses.faktory.as_deref(),
            Protocol::Amqp => addresses.amqp.as_deref(),
        }
    }
}

/// The address to which the proxy forwards the connections of one protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayTarget {
    /// The owner's address as `host:port`. A host name is resolved for every connection.
    pub at: Arc<str>,
    /// The key that signs PROXY headers. `None` if the owner does not accept such headers.
    pub key: Option<ProxyHeaderKey>,
}

impl RelayTarget {
    /// Creates a target without PROXY headers. The owner then sees the standby's address instead of the
    /// client's.
    pub fn plain(at: impl Into<Arc<str>>) -> RelayTarget {
        RelayTarget { at: at.into(), key: None }
    }
}

/// Settings of the proxy on one port of a standby.
#[derive(Debug, Clone)]
pub struct RelayConfig {
    /// The protocol of the port.
    pub protocol: Protocol,
    /// Whether the port uses TLS, in which case the proxy cannot read the requests.
    pub tls: bool,
    /// The current owner, or `None` if it is unknown. While it is unknown, existing connections stay open,
    /// because the previous owner may still finish them gracefully. When a different owner appears,
    /// connections to the previous owner are closed, because a suspended process would never close them. Each
    /// change wakes every connection, so do not send the same value twice.
    pub owner: watch::Receiver<Option<RelayTarget>>,
    /// Name of this node, used in the responses that the proxy generates itself.
    pub node: Arc<str>,
    /// The traffic counters to update.
    pub traffic: Traffic,
    /// Clock for the timestamps in PROXY headers.
    pub clock: Clock,
    /// Number of file descriptors available for connections. Each connection needs two, so the connection
    /// limit is half of this, and at most [`CONNECTIONS_MAX`].
    pub descriptors: u32,
}

/// Traffic counters of the node's proxies. They are totals since the node started, and are not reset when it
/// changes between standby and owner.
#[derive(Debug, Clone, Default)]
pub struct Traffic(Arc<[PortTraffic; 4]>);

impl Traffic {
    /// Returns the traffic counters for the port of one protocol.
    pub fn figures(&self, protocol: Protocol) -> RelayFigures {
        self.load(protocol).figures()
    }

    /// Returns the traffic counters of all ports, by protocol name.
    pub fn all(&self) -> Vec<(&'static str, RelayFigures)> {
        Protocol::ALL.into_iter().map(|protocol| (protocol.name(), self.figures(protocol))).collect()
    }

    /// Returns the number of open connections on all ports.
    pub fn connections(&self) -> u32 {
        self.0.iter().map(|load| load.figures().connections).sum()
    }

    fn load(&self, protocol: Protocol) -> &PortTraffic {
        &self.0[protocol as usize]
    }
}

/// The proxy on one port. It stops on [`close`](Relay::close) or when its cancellation token is cancelled.
/// Dropping it does not stop it.
pub struct Relay {
    listener: Listener,
    traffic: Traffic,
    protocol: Protocol,
}

impl Relay {
    /// Starts accepting connections on `listener`, which must be non-blocking, until `stop` is cancelled.
    /// Must be called on the node's actix arbiter.
    ///
    /// # Errors
    /// Returns the I/O error if the listener cannot be registered with the runtime.
    pub fn open(
        listener: TcpListener,
        config: RelayConfig,
        stop: &CancellationToken,
    ) -> std::io::Result<Relay> {
        // Do not verify PROXY headers here. A header from another standby is forwarded, and the owner
        // verifies it.
        let port = Port::adopt(listener, None, None)?;
        let here = port.addr();
        let limit = Arc::new(ConnectionLimit::new((config.descriptors / 2).clamp(1, CONNECTIONS_MAX)));
        let (traffic, protocol) = (config.traffic.clone(), config.protocol);
        let phases = ShutdownPhases { closing: stop.child_token(), ..ShutdownPhases::default() };
        let service = RelayService {
            config,
            here,
            limit: Arc::clone(&limit),
            closing: phases.closing.clone(),
            log_limiter: Arc::default(),
        };
        let listener = Listener::open(port, service, limit, phases);
        Ok(Relay { listener, traffic, protocol })
    }

    /// Stops accepting connections. New connections wait in the kernel's backlog for the next listener, and
    /// existing connections stay open.
    pub fn hold(&self) {
        self.listener.drain();
    }

    /// Closes all connections. Connections that are still waiting for an owner are first sent an error, with
    /// a short timeout.
    pub async fn close(&self) {
        self.listener.close(CLOSE_TIMEOUT).await;
    }

    /// Returns the traffic counters of this port, including the traffic of earlier proxies on it.
    pub fn figures(&self) -> RelayFigures {
        self.traffic.figures(self.protocol)
    }
}

/// Handles the connections of one port.
#[derive(Clone)]
struct RelayService {
    config: RelayConfig,
    here: SocketAddr,
    limit: Arc<ConnectionLimit>,
    closing: CancellationToken,
    log_limiter: Arc<LogLimiter>,
}

/// The proxy's decision about a new connection.
enum RelayOpening {
    /// Forward the connection, starting with these bytes that were already read.
    Forward(Bytes),
    /// Send this response without involving the owner.
    Respond(Bytes),
    /// Close the connection without a response.
    Close,
}

impl Serve for RelayService {
    const NAME: &'static str = "relay";

    async fn serve<R, W>(self, mut reader: R, mut writer: W, origin: PeerOrigin, mut permit: ConnectionPermit)
    where
        R: AsyncRead + Unpin + 'static,
        W: AsyncWrite + Unpin + 'static,
    {
        let load = self.config.traffic.load(self.config.protocol);
        let _open = load.enter();
        let received = match self.opening(&mut reader, &permit).await {
            RelayOpening::Forward(received) => received,
            RelayOpening::Respond(answer) => return close_with(reader, writer, answer).await,
            RelayOpening::Close => return,
        };
        let dialled = tokio::select! {
            biased;
            () = self.closing.cancelled() => Err("this node is changing its role; try again".to_owned()),
            dialled = self.dial(origin.peer()) => dialled,
        };
        let (mut owner, target) = match dialled {
            Ok(dialled) => dialled,
            Err(why) => {
                load.refused();
                self.log_refusal(origin.peer(), &why);
                let page = self.page(&mut reader, received, &permit).await;
                return close_with(reader, writer, responses::unavailable(&self.config, why, page)).await;
            }
        };
        permit.finish_handshake();
        set_reset_on_close(&owner, self.config.protocol, true);
        let unanswered = Cell::new(responses::unanswered(&self.config));
        let (answered_at, protocol) = (Cell::new(None), self.config.protocol);
        let client = (
            InspectReader::new(&mut reader, |_| answered_at.set(None)),
            InspectWriter::new(&mut writer, |_| answered_at.set(Some(Instant::now()))),
        );
        let is_closing = tokio::select! {
            biased;
            // Poll the copying future first, so that bytes already received are still delivered. They may be
            // the last responses of an owner that is shutting down gracefully.
            () = copy_bidirectional(client, owner.split(), received, &unanswered, protocol, load) => false,
            () = self.closing.cancelled() => true,
            () = self.crowded_out(&answered_at), if protocol == Protocol::Http => false,
            () = self.replaced(&target) => {
                load.cut();
                false
            }
        };
        set_reset_on_close(&owner, self.config.protocol, is_closing);
        drop(owner);
        if let Some(response) = unanswered.take() {
            close_with(reader, writer, response).await;
        }
    }

    fn excuse(&self, why: Rejection) -> Bytes {
        let why = match why {
            Rejection::TooMany(max) => format!("the limit of {max} connections has been reached"),
            Rejection::Crowded => {
                "too many connections from your address are waiting to be forwarded".to_owned()
            }
            // Unreachable, because the proxy opens its port without TLS.
            Rejection::SpeaksTls => return Bytes::new(),
        };
        responses::busy(&self.config, format!("{why}; try again in a moment"))
    }
}

impl RelayService {
    /// Resolves when the port is nearly full, and the client has sent nothing since an earlier response.
    async fn crowded_out(&self, answered_at: &Cell<Option<Instant>>) {
        let is_idle = || answered_at.get().is_some_and(|at| at.elapsed() >= CROWDED_IDLE);
        while !(is_idle() && is_nearly_full(self.limit.taken() as usize, self.limit.max() as usize)) {
            tokio::time::sleep(CROWDED_IDLE).await;
        }
    }

    /// Reads enough of an HTTP connection to recognise a health probe. All other traffic is forwarded
    /// unchanged.
    async fn opening(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        permit: &ConnectionPermit,
    ) -> RelayOpening {
        if self.config.protocol != Protocol::Http || self.config.tls {
            return RelayOpening::Forward(Bytes::new());
        }
        let mut received = BytesMut::with_capacity(OPENING_BYTES);
        let reading = async {
            loop {
                match reader.read_buf(&mut received).await {
                    Ok(0) | Err(_) => return RelayOpening::Close,
                    Ok(_) => {}
                }
                match classify(&received) {
                    RequestHead::Unfinished => {}
                    RequestHead::Other => return RelayOpening::Forward(received.split().freeze()),
                    RequestHead::Probe(probe) => return RelayOpening::Respond(self.answer(probe).await),
                }
            }
        };
        match timeout_at(permit.deadline(), reading).await {
            Ok(opening) => opening,
            // Browsers open spare connections without sending anything.
            Err(_) if received.is_empty() => RelayOpening::Close,
            Err(_) => RelayOpening::Respond(Bytes::from_static(responses::REQUEST_TIMEOUT.as_bytes())),
        }
    }

    /// An owner that has died stays in the leader row until another node takes over.
    async fn can_reach_owner(&self) -> bool {
        let Some(owner) = self.config.owner.borrow().clone() else { return false };
        timeout(CONNECT_MAX, TcpStream::connect(&*owner.at)).await.is_ok_and(|connected| connected.is_ok())
    }

    async fn answer(&self, probe: HealthProbe) -> Bytes {
        match probe {
            HealthProbe::Health { body } => responses::probe_ok("ok\n", body),
            HealthProbe::Ready { body } if self.can_reach_owner().await => {
                responses::probe_ok("ready\n", body)
            }
            HealthProbe::Ready { body } => responses::not_ready(body),
            HealthProbe::OwnedMetrics => responses::probe_ok("", true),
            HealthProbe::Metrics { body } => responses::metrics(&self.config, body),
        }
    }

    /// Returns the preferred languages if the client is a browser that should get an HTML error page.
    /// `received` is the part of the request that was already read. Waits briefly for the rest of the header.
    async fn page(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        received: Bytes,
        permit: &ConnectionPermit,
    ) -> Option<String> {
        if self.config.protocol != Protocol::Http || self.config.tls {
            return None;
        }
        let mut head = BytesMut::from(received);
        let reading = async {
            while !is_complete(&head) && head.len() < HEAD_BYTES_MAX {
                if !reader.read_buf(&mut head).await.is_ok_and(|read| read > 0) {
                    break;
                }
            }
        };
        let deadline = permit.deadline().min(Instant::now() + HEAD_WAIT);
        let _ = timeout_at(deadline, reading).await;
        languages_of_page(&head)
    }

    /// Connects to the owner. If the owner is unknown or unreachable, keeps trying for up to [`OWNER_WAIT`].
    async fn dial(&self, peer: SocketAddr) -> Result<(TcpStream, RelayTarget), String> {
        let mut owner = self.config.owner.clone();
        let deadline = Instant::now() + OWNER_WAIT;
        let mut why = "no node owns the queues at this moment; try again".to_owned();
        loop {
            let known = owner.borrow_and_update().clone();
            let again = match known {
                None => deadline,
                Some(target) => match self.connect(&target, peer).await {
                    Ok(stream) => return Ok((stream, target)),
                    Err(error) => {
                        why = format!("the owner at {} cannot be reached ({error}); try again", target.at);
                        deadline.min(Instant::now() + REDIAL)
                    }
                },
            };
            if Instant::now() >= deadline {
                return Err(why);
            }
            tokio::select! {
                changed = owner.changed() => if changed.is_err() { return Err(why) },
                () = sleep_until(again) => {}
            }
        }
    }

    /// Resolves when a node other than `target` becomes the owner.
    async fn replaced(&self, target: &RelayTarget) {
        let mut owner = self.config.owner.clone();
        if owner.wait_for(|owner| owner.as_ref().is_some_and(|owner| owner != target)).await.is_err() {
            // The sender was dropped, which only happens when the proxy is being closed anyway.
            std::future::pending::<()>().await;
        }
    }

    /// Connects to `target` and sends a PROXY header if the owner accepts one.
    async fn connect(&self, target: &RelayTarget, peer: SocketAddr) -> std::io::Result<TcpStream> {
        let connecting = async {
            let mut stream = TcpStream::connect(&*target.at).await?;
            set_socket_options(&stream);
            if let Some(key) = &target.key {
                let (port, now) = (self.config.protocol.name(), self.config.clock.system_wall());
                stream.write_all(&key.header(port, peer, self.here, now)).await?;
            }
            Ok(stream)
        };
        timeout(CONNECT_MAX, connecting)
            .await
            .map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))?
    }

    fn log_refusal(&self, peer: SocketAddr, why: &str) {
        if let Some(left_out) = self.log_limiter.pass() {
            let door = self.config.protocol.name();
            tracing::warn!(door, %peer, why, left_out, "cannot forward the connection to the owner");
        }
    }
}

#[cfg(test)]
#[path = "proxy/proxy_test.rs"]
mod tests;
