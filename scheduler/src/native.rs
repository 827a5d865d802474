//! The native door: an actor per connection. The session of a worker is the worker's actor on the server.
//!
//! ```text
//!   socket ──► reader ──frames, in batches──► SessionActor ──ops per queue──► queue actors
//!   socket ◄── writer ◄── Outgoing ◄── replies, deliveries ◄─────────────────────┘
//! ```
//!
//! A session decides nothing about jobs. It keeps a worker's credit (`fetcher`), remembers which leases it holds so that one
//! heartbeat renews them all, and tells the `worker_registry` when it ends.
//!
//! Every buffer has a bound: frames are limited before memory is taken for them, large frames share one budget, requests under
//! way are counted, and a peer that does not read what it is sent is closed.

mod actor;
mod connection;
mod fan_in;
mod node_updates;
mod reader;
mod worker_session;

pub(crate) use connection::refusal;
pub use node_updates::ClusterPeers;

pub use crate::workers::outbound::CALLS_IN_FLIGHT_MAX;

use std::sync::Arc;

use crate::access::Access;
use crate::clock::Clock;
use crate::dispatch::{Dispatcher, RequestLimits};
use crate::listener::{Listen, Listener, ShutdownPhases};
use crate::queue::QueueRegistry;
use crate::rng::Rng;
use crate::workers::WorkerRegistry;
use crate::workers::outbound::Lingering;

/// Bytes that wait to be sent to a worker, above which it is given no more jobs for the moment.
pub const OUTGOING_BYTES_SOFT: usize = 4 * 1024 * 1024;
/// Time without any progress after which a peer that does not read is closed.
pub const WRITE_STALL_MS_MAX: u64 = 10_000;
/// Time that a started frame may take to arrive.
pub const FRAME_MS_MAX: u64 = 30_000;
/// Buffer of a connection that costs nobody a share of the budget.
pub const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Frames that the session actor gets at a time.
pub const FRAMES_PER_MESSAGE_MAX: usize = 512;
/// Messages that wait for one session; a session that is further behind is closed and settles with its leases.
pub const MAILBOX_MESSAGES_MAX: usize = 2_048;
/// Bytes of jobs in one delivery frame, unless a single job is larger.
pub const DELIVER_BYTES_MAX: usize = 1024 * 1024;

/// What the node says about itself to a peer.
#[derive(Debug, Clone, Default)]
pub struct Greeting {
    /// Server name and version.
    pub server: String,
    /// Stable id of the node.
    pub node: String,
    /// Gossip address, empty without gossip.
    pub gossip_addr: String,
    /// Gossip cluster id.
    pub cluster: String,
}

/// What all sessions share.
#[derive(Clone)]
pub struct SessionParts {
    /// The queues.
    pub registry: QueueRegistry,
    /// Everything else that can be asked.
    pub api: Dispatcher,
    /// The workers.
    pub hub: WorkerRegistry,
    /// The node's clock.
    pub clock: Clock,
    /// Where draws between queues come from.
    pub chance: Rng,
    /// What peers are told.
    pub greeting: Arc<Greeting>,
    /// The nodes that clients are told of; `None` where there can be no others.
    pub peers: Option<ClusterPeers>,
    /// Who is let in.
    pub access: Access,
    /// Interval of heartbeats.
    pub heartbeat_ms: u64,
    /// Silence after which a worker is lost.
    pub lease_ms: u64,
    /// Time a lost session has to come back.
    pub resume_grace_ms: u64,
    /// Shared bounds.
    pub budget: Arc<RequestLimits>,
    /// Connections with frames that wait for the next one.
    pub(crate) lingering: Arc<Lingering>,
    /// How far the node's stop has come.
    pub phases: ShutdownPhases,
}

/// Opens the native port. Must run on the arbiter.
#[must_use]
pub fn open(listener: impl Listen, parts: SessionParts) -> Listener {
    let (places, phases) = (Arc::clone(&parts.budget.places), parts.phases.clone());
    Listener::open(listener, parts, places, phases)
}
