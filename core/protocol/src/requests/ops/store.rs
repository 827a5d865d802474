//! Defines the result of the operations on a namespace's store.

use serde::{Deserialize, Serialize};

/// The encryption of a namespace's store, and the progress of its rewrite.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreStatus {
    /// The fingerprints of the keys that the store needs. Empty if it is not encrypted.
    pub keys: Vec<String>,
    /// Whether an encrypted store still has data from before its first key.
    pub has_plain_data: bool,
    /// Whether a rewrite is running or waiting.
    pub is_rewriting: bool,
    /// Why the rewrite cannot go on at the moment.
    pub obstacle: Option<String>,
    /// Changes when the store is opened again, which ends a rewrite.
    pub epoch: u64,
}
