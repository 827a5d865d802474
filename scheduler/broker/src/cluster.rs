//! Runs several servers on one shared store. Tracks which nodes are alive and which node is the owner.
//!
//! - `membership` and `gossip` track live servers and workers by gossip (the chitchat library).
//!   `ClusterActor` notifies the table of workers of workers that died.
//! - `facts` and `heartbeat` define the values that each node publishes in the gossip: addresses, state,
//!   clock and load.
//! - `leadership_view` publishes the current owner for API requests and dashboard pages, and receives drain
//!   requests. The owner is chosen in [`windlass_core::cluster`], and `node/leadership.rs` carries out that
//!   decision.
//! - `node_list` builds the list of nodes that operators see.
//! - `peer_addresses` and `node_auth` collect the node addresses that are sent to clients, and verify that
//!   those nodes belong to the cluster.
//! - [`shard_watch`] reads the leader rows of all shards, and tells the node which to claim and to release.
//! - `port_probe` checks whether an owner that has stopped sending heartbeats still accepts connections.
//! - `takeovers` notifies a replaced owner that cannot reach the database.
//! - `invitations` limits the number of workers in the gossip.
//!
//! Gossip data is only advisory. The store decides which node is the owner. The unit of ownership is called a
//! shard. Each namespace is one shard.

mod actor;
pub mod facts;
#[doc(hidden)]
pub mod fuzz;
mod gossip;
mod heartbeat;
mod invitations;
pub mod leadership_view;
mod membership;
mod node_auth;
mod node_list;
pub mod peer_addresses;
pub(crate) mod port_probe;
pub mod shard_watch;
pub mod takeovers;

pub use actor::Cluster;
pub use gossip::{GossipConfig, GossipError};
pub use heartbeat::{NodeLoad, keep_heartbeat};
pub use invitations::GOSSIP_WORKERS_MAX;
pub use leadership_view::{DrainOrder, Leadership, no_other_node};
pub(crate) use leadership_view::{LeadershipView, ShardOwner};
pub use membership::{Departed, Member, Membership};
pub(crate) use node_auth::{AuthenticatedNodes, proof};
pub(crate) use node_list::{node_from_facts, node_list};
