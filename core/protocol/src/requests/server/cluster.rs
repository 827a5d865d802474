//! Defines how the cluster is shown to users: its owners, standbys and changes of ownership.

use serde::{Deserialize, Serialize};

use crate::names::named_enum;
use crate::store::Epoch;
use crate::time::Timestamp;

/// The state of the cluster, as seen by the responding node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Cluster))]
pub struct ClusterView {
    /// Id of the cluster.
    pub name: String,
    /// The id of the responding node.
    pub node: String,
    /// The engine of the store, such as `sled`.
    pub store: String,
    /// The reason why the store does not accept new work, or `None` if it does.
    pub trouble: Option<String>,
    /// All shards, sorted by number.
    pub shards: Vec<ShardView>,
    /// All nodes: first the owners, then the standbys, then the nodes that are gone, each sorted by name.
    pub nodes: Vec<ClusterNode>,
    /// The last 100 changes of ownership, newest first.
    pub moves: Vec<MoveView>,
}

/// A shard, which is a set of queues that one node owns.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Shard))]
pub struct ShardView {
    /// The number of the shard.
    pub shard: u16,
    /// The epoch of the current owner. It increases each time a node claims the shard.
    pub epoch: Epoch,
    /// The node that owns the shard. While it is `None`, no jobs of the shard are delivered.
    pub owner: Option<String>,
    /// Time of the last change of ownership.
    pub since: Timestamp,
    /// The number of times that a node has claimed the shard, within the stored history.
    pub moves_total: u64,
    /// The number of queues in the shard.
    pub queues: u32,
    /// The number of ready jobs in the shard.
    pub ready: u64,
    /// The number of running jobs in the shard.
    pub running: u64,
    /// Jobs succeeded per second, over the last ten seconds.
    pub rate: f64,
}

named_enum! {
    /// The role that a node currently has in its cluster.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Deserialize)]
    pub enum NodeState {
        /// The node owns a shard.
        Owner = "owner",
        /// The node is releasing its shards, or must not claim any for a while.
        Draining = "draining",
        /// The node is ready to take over.
        #[default]
        Standby = "standby",
        /// The node has stopped sending heartbeats.
        Gone = "gone",
    }
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterNode {
    /// The node's permanent id.
    pub name: String,
    /// The version of the server, or empty if it is unknown.
    pub version: String,
    /// The node's current role.
    pub state: NodeState,
    /// Time of the last change of state, if known.
    pub since: Option<Timestamp>,
    /// The address of the native port. Empty if the port is off or unknown.
    pub native: String,
    /// The address of the dashboard and HTTP API. Empty if the port is off or unknown.
    pub http: String,
    /// The address of the Faktory port. Empty if the port is off or unknown.
    pub faktory: String,
    /// The address of the gossip port. Empty if the port is off or unknown.
    pub gossip: String,
    /// The epoch of the node's ownership, or 0 if it owns no shard.
    pub epoch: Epoch,
    /// Jobs succeeded per second over the last ten seconds, or 0 if the node owns no shard.
    pub rate: f64,
    /// The number of connected workers.
    pub workers: u32,
    /// The number of open native connections.
    pub connections: u32,
    /// The age of the node's last heartbeat in milliseconds. It is 0 for the responding node.
    pub lag_ms: u64,
    /// How many milliseconds the node's clock is ahead of the responding node's clock, or `None` if that is
    /// unknown. A difference of less than two seconds is reported as 0.
    pub clock_skew_ms: Option<i64>,
}

/// The smallest clock difference that is reported, in milliseconds. Smaller ones cannot be measured, because
/// a node publishes its clock once a second and gossip takes up to another second.
pub const CLOCK_SKEW_MS_MIN: u64 = 2_000;

/// A change of ownership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Move))]
pub struct MoveView {
    /// The time of the change.
    pub at: Timestamp,
    /// The shard.
    pub shard: u16,
    /// The new epoch.
    pub epoch: Epoch,
    /// The previous owner, if there was one.
    pub from: Option<String>,
    /// The new owner, or `None` if the shard was released.
    pub to: Option<String>,
    /// The reason, in a few words.
    pub why: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_state_names_match_their_json() {
        for state in NodeState::ALL {
            assert_eq!(serde_json::to_string(&state).unwrap(), format!("\"{}\"", state.name()));
        }
    }
}
