//! Defines the catalog's record of one namespace.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::NamespaceName;
use crate::id::NodeName;
use crate::names::named_enum;

/// The number of a shard. Shard 0 always exists and holds the namespace `default`. Each further namespace has
/// its own shard, whose number is never reused.
pub type ShardNo = u16;

/// The shard of the namespace `default`.
pub const DEFAULT_SHARD: ShardNo = 0;

/// The name by which users refer to the main store. No additional database can have it.
pub const MAIN_DATABASE: &str = "main";

/// 128 random bits that identify a namespace. Its store contains them too, so that a directory or database
/// that was mixed up is refused. The id of `default` is all zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Encode, Decode, Serialize, Deserialize)]
pub struct NamespaceId(pub [u8; 16]);

named_enum! {
    /// The stage of a namespace's life. A namespace only moves forward through this list. The target of a
    /// restore or a move to another database is `Deleting` until it is complete, so that a partial copy is
    /// removed.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode, Deserialize)]
    #[non_exhaustive]
    pub enum NamespaceState {
        /// The name is reserved, and the store is being created.
        Creating = "creating",
        /// The namespace accepts clients.
        #[default]
        Active = "active",
        /// The namespace refuses clients, and its data is being removed.
        Deleting = "deleting",
        /// The data is gone and the name is free. The record stays, so that its shard number is never reused.
        Deleted = "deleted",
    }
}

/// The quotas of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NamespaceSettings {
    /// The memory for the namespace's jobs, in bytes. Defaults to the server's `--memory`.
    pub memory_bytes: Option<u64>,
    /// The stored size of the queues, streams and workflows, in bytes, at which new work is refused.
    /// By default there is no limit.
    pub max_bytes: Option<u64>,
    /// The maximum number of native and AMQP connections together. By default only the server's limits apply.
    pub max_connections: Option<u32>,
}

/// A namespace in the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct NamespaceRecord {
    /// The shard that stores the namespace. No other namespace ever has this number.
    pub shard: ShardNo,
    /// The name, which is unique among the namespaces that are not deleted.
    pub name: NamespaceName,
    /// The random id.
    pub id: NamespaceId,
    /// The name of the namespace's own database in the servers' settings, or `None` for the main store.
    pub database: Option<String>,
    /// The stage of its life.
    pub state: NamespaceState,
    /// The node that should own the namespace while that node is available.
    pub pin: Option<NodeName>,
    /// The quotas.
    pub settings: NamespaceSettings,
    /// Whether the namespace is to be deleted if it is empty. It refuses new jobs and schedules until the
    /// owner of `default` has counted them, so that none can arrive between the count and the deletion.
    pub is_closing: bool,
}

impl NamespaceRecord {
    /// Returns the record of a namespace that is being created, with no pin, no quotas and no database of its
    /// own. [`NamespaceRecord::default`] returns the initial record of `default`.
    pub fn new(shard: ShardNo, name: NamespaceName, id: NamespaceId) -> NamespaceRecord {
        NamespaceRecord { shard, name, id, state: NamespaceState::Creating, ..NamespaceRecord::default() }
    }

    /// Returns a copy of the record in another state.
    pub fn in_state(&self, state: NamespaceState) -> NamespaceRecord {
        NamespaceRecord { state, ..self.clone() }
    }
}
