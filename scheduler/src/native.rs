//! The native protocol port, which runs one session actor per connection. A worker's session represents that
//! worker on the server.
//!
//! ```text
//!   socket ──► reader ──frames, in batches──► SessionActor ──ops per queue──► queue actors
//!   socket ◄── writer ◄── Outgoing ◄── replies, deliveries ◄─────────────────────┘
//! ```
//!
//! A session makes no decisions about jobs. It tracks the worker's credit (`fetcher`) and leases, so that one
//! heartbeat renews all of them, and notifies the table of workers when it ends.
//!
//! Every buffer is bounded. Frame sizes are checked before memory is allocated, frames count in the memory
//! for connections, requests in flight are limited, and a peer that stops reading is disconnected.

mod actor;
mod connection;
mod enqueues;
mod fan_in;
mod handshake;
mod node_updates;
mod outbound;
mod reader;
mod reserve;
mod worker_session;

pub(crate) use enqueues::handshake as upgrade_handshake;
pub(crate) use handshake::{read_login, rejection};
pub use node_updates::ClusterPeers;

pub use outbound::CALLS_IN_FLIGHT_MAX;

use std::sync::Arc;

use windlass_broker::access::Access;
use windlass_broker::clock::Clock;
use windlass_broker::dispatch::{Dispatcher, RequestLimits};
use windlass_broker::listener::Reserve;
use windlass_broker::listener::{Inbox, Listen, Listener, ShutdownPhases};
use windlass_broker::queue::QueueRegistry;
use windlass_broker::workers::WorkerTable;

use self::outbound::Lingering;
use crate::rng::Rng;

/// If more bytes than this are waiting to be sent to a worker, it temporarily gets no more jobs.
pub(crate) const OUTGOING_BYTES_SOFT: usize = 4 * 1024 * 1024;
/// How long a write may stall before the peer is disconnected, in milliseconds.
pub(crate) const WRITE_STALL_MS_MAX: u64 = 10_000;
/// Timeout for receiving the rest of a partial frame, and for waiting for its memory, in milliseconds.
pub(crate) const FRAME_MS_MAX: u64 = 30_000;
/// The maximum number of bytes to read at a time.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Maximum number of frames in one message to the session actor.
pub(crate) const FRAMES_PER_MESSAGE_MAX: usize = 512;
/// The mailbox capacity of a session actor. If the mailbox overflows, the session is closed, and the worker's
/// leases are reconciled when it reconnects.
pub(crate) const MAILBOX_MESSAGES_MAX: usize = 2_048;
/// Size in bytes at which a delivery frame is sent and a new one is started. A single job may be larger.
pub(crate) const DELIVER_BYTES_MAX: usize = 1024 * 1024;

/// The details of this node that are sent to a client in the handshake.
#[derive(Debug, Clone, Default)]
pub struct Greeting {
    /// Server name and version.
    pub server: String,
    /// Stable id of the node.
    pub node: String,
    /// The details for workers that join the gossip, or `None` if gossip is off.
    pub gossip: Option<windlass_core::wire::GossipInvitation>,
    /// The name of the cluster.
    pub cluster: String,
}

/// The dependencies and settings that all sessions share.
#[derive(Clone)]
pub struct SessionParts {
    /// The queues.
    pub registry: QueueRegistry,
    /// The dispatcher, which handles all requests other than enqueues.
    pub api: Dispatcher,
    /// The table of workers.
    pub(crate) workers: WorkerTable,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for the weighted choice between a worker's queues.
    pub rng: Rng,
    /// The details of this node for the handshake.
    pub greeting: Arc<Greeting>,
    /// The cluster nodes to announce to clients, or `None` for a standalone server.
    pub peers: Option<ClusterPeers>,
    /// Authenticates clients.
    pub access: Access,
    /// The limits that all connections share.
    pub budget: Arc<RequestLimits>,
    /// Connections that are briefly holding back frames, to send them together with the next frame.
    pub(crate) lingering: Arc<Lingering>,
    /// Signals the phases of the node's shutdown.
    pub phases: ShutdownPhases,
    /// Set for a connection beyond the limit of its namespace.
    pub(crate) reserve: Option<Reserve>,
}

/// Opens the native port. Must be called on the arbiter.
pub fn open(listener: impl Listen, parts: SessionParts) -> Listener {
    let (connection_limit, phases) = (Arc::clone(&parts.budget.connection_limit), parts.phases.clone());
    Listener::open(listener, parts, connection_limit, phases)
}

/// Starts serving the native connections that the node routes to this namespace. Must be called on the
/// arbiter.
pub(crate) fn open_routed(inbox: Inbox, parts: SessionParts) -> Listener {
    let (open, phases) = (Arc::clone(&parts.budget.connection_limit), parts.phases.clone());
    Listener::routed(inbox, parts, open, phases)
}
