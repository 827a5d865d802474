//! Defines the facts about a store that clients see. The contract of a store is in `windlass-core`.

pub mod disk;
pub mod token;

/// The fencing number of a store's writer. It increases every time the store is opened.
pub type Epoch = u64;

/// Statistics of a store.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct StoreStats {
    /// Engine name, such as `sled`.
    pub engine: String,
    /// Bytes on disk in total.
    pub disk_bytes: u64,
    /// Bytes of recently changed keys in memory.
    pub memory_bytes: u64,
    /// Journal bytes that a restart would replay.
    pub journal_bytes: u64,
    /// The number of commit groups that have become durable since the store was opened.
    pub groups: u64,
    /// Completed checkpoints since the start.
    pub checkpoints: u64,
    /// Whether new work is refused because space is low.
    pub space_low: bool,
}
