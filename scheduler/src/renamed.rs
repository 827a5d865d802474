//! Keeps the public names of released versions available as deprecated aliases.

#![expect(missing_docs, reason = "each item is documented under its current name")]

use std::net::SocketAddr;

use windlass_core::time::Timestamp;

pub(crate) mod access {
    #[deprecated(note = "renamed to ConfiguredTokens")]
    pub type Roots = crate::access::ConfiguredTokens;
}

#[deprecated(note = "renamed to dispatch")]
pub mod api {
    pub use crate::dispatch::Dispatcher as ApiHandle;
    pub use crate::dispatch::DispatcherParts as ApiParts;
    pub use crate::dispatch::*;
}

#[deprecated(note = "renamed to dispatch")]
pub mod bulk {
    pub use crate::dispatch::BulkOperations as Bulks;
}

#[deprecated(note = "renamed to rng")]
pub mod chance {
    pub use crate::rng::Rng as Chance;
    pub use crate::rng::*;
}

pub(crate) mod cluster {
    #[deprecated(note = "renamed to Membership")]
    pub type Circle = crate::cluster::Membership;
    #[deprecated(note = "renamed to NodeLoad")]
    pub type Load = crate::cluster::NodeLoad;
    #[deprecated(note = "renamed to ShardOwner")]
    pub type Seat = crate::cluster::ShardOwner;
    #[deprecated(note = "renamed to Leadership")]
    pub type Seats = crate::cluster::Leadership;
    #[deprecated(note = "renamed to LeadershipView")]
    pub type SeatsView = crate::cluster::LeadershipView;
    pub use crate::cluster::keep_heartbeat as keep_pulse;
    pub use crate::cluster::node_list as roster;
}

#[deprecated(note = "renamed to listener")]
pub mod door {
    pub use crate::listener::AcceptedStream as Begun;
    pub use crate::listener::ConnectionLimit as Places;
    pub use crate::listener::ConnectionPermit as Pass;
    pub use crate::listener::Listener as Door;
    pub use crate::listener::PeerOrigin as Origin;
    pub use crate::listener::PeerReader as Reader;
    pub use crate::listener::PeerWriter as Writer;
    pub use crate::listener::ProxyHeaderKey as IntroductionKey;
    pub use crate::listener::ProxyHeaders as Introductions;
    pub use crate::listener::Rejection as Excuse;
    pub use crate::listener::*;
}

pub(crate) mod faktory {
    #[deprecated(note = "renamed to FaktoryState")]
    pub type Desk = crate::faktory::FaktoryState;
    #[deprecated(note = "renamed to FaktoryStateParts")]
    pub type DeskParts = crate::faktory::FaktoryStateParts;
}

#[deprecated(note = "renamed to panic_guard")]
pub mod lifeline {
    pub use crate::panic_guard::PanicGuard as Lifeline;
    pub use crate::panic_guard::PanicGuards as Lifelines;
    pub use crate::panic_guard::*;
}

pub(crate) mod node {
    pub use crate::node::NodeMemory as Memory;
}

pub(crate) mod queue {
    #[deprecated(note = "renamed to QueueFigures")]
    pub type Figures = crate::queue::QueueFigures;
    #[deprecated(note = "renamed to RejectedOps")]
    pub type NotTaken = crate::queue::RejectedOps;
    #[deprecated(note = "renamed to QueueRecoverError")]
    pub type RecoverError = crate::queue::QueueRecoverError;
    #[deprecated(note = "renamed to QueueRegistry")]
    pub type Registry = crate::queue::QueueRegistry;
    #[deprecated(note = "renamed to QueueRegistryParts")]
    pub type RegistryParts = crate::queue::QueueRegistryParts;
    #[deprecated(note = "renamed to MemoryBudget")]
    pub type Shared = crate::queue::MemoryBudget;
}

#[deprecated(note = "renamed to cluster::proxy")]
pub mod relay {
    pub use crate::cluster::proxy::RelayTarget as Target;
    pub use crate::cluster::proxy::*;
}

pub(crate) mod schedules {
    #[deprecated(note = "renamed to ScheduleHandle")]
    pub type Handle = crate::schedules::ScheduleHandle;
    #[deprecated(note = "renamed to ScheduleLoadError")]
    pub type LoadError = crate::schedules::ScheduleLoadError;
}

#[deprecated(note = "renamed to native")]
pub mod session {
    pub use crate::dispatch::RequestLimits as Budget;
    pub use crate::listener::ShutdownPhases as Phases;
    pub use crate::native::ClusterPeers as Peers;
    pub use crate::native::*;
    pub use crate::workers::HttpWorkers as Polls;
    pub use crate::workers::HttpWorkersParts as PollParts;
    pub use crate::workers::ListedWorker as Listed;
    pub use crate::workers::WorkerRegistry as Hub;
    pub use crate::workers::WorkerRegistryParts as HubParts;
    pub use crate::workers::{CALLS_IN_FLIGHT_MAX, FETCH_JOBS_MAX, OUTGOING_BYTES_MAX};
}

pub(crate) mod cluster_facts {
    #[deprecated(note = "renamed to PROOF")]
    pub const VOUCH: &str = crate::cluster::facts::PROOF;
    #[deprecated(note = "renamed to STATE")]
    pub const SEAT: &str = crate::cluster::facts::STATE;
}

impl crate::cluster::Cluster {
    #[deprecated(note = "renamed to membership")]
    #[must_use]
    pub fn circle(&self) -> crate::cluster::Membership {
        self.membership()
    }
}

impl crate::listener::ProxyHeaderKey {
    #[deprecated(note = "renamed to header")]
    #[must_use]
    pub fn introduce(&self, port: &str, peer: SocketAddr, at: SocketAddr, now: Timestamp) -> Vec<u8> {
        self.header(port, peer, at, now)
    }
}
