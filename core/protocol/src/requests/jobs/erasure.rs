//! Defines erasures, which remove the data that matches a filter from the API, the store and the backup.

use serde::{Deserialize, Serialize};

use crate::id::WorkflowId;
use crate::names::named_enum;
use crate::time::Timestamp;

named_enum! {
    /// Where the data of an erasure still is.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
    pub enum ErasureState {
        /// Some of it can still be read.
        Deleting = "deleting",
        /// Nothing can be read any more, but the store has copies until its next rewrite.
        InStore = "in_store",
        /// Only the continuous backup has copies.
        InBackup = "in_backup",
        /// The server has no copy.
        Done = "done",
    }
}

/// The counts of the items that an erasure deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ErasureCounts {
    /// Jobs in any state. A count does not include the children that are erased with a matching parent.
    pub jobs: u64,
    /// Messages in streams.
    pub messages: u64,
    /// Schedules.
    pub schedules: u64,
    /// Workflows of which every job matches.
    pub workflows: u64,
    /// Workflows that also have other jobs. They stay, and may have copies of the data.
    pub shared_workflows: u64,
    /// Whether the counting has ended early, so that there may be more.
    pub is_partial: bool,
}

/// An erasure and its progress. It does not contain the filter, which usually names a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Erasure {
    /// The number of the erasure.
    pub id: u64,
    /// `deleting`, `in_store`, `in_backup` or `done`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub state: ErasureState,
    /// The counts of the items deleted so far.
    pub counts: ErasureCounts,
    /// The ids of the first hundred shared workflows. Their later jobs and their parents may have copies.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub shared: Vec<WorkflowId>,
    /// When the erasure was started.
    pub started_at: Timestamp,
    /// Since when nothing can be read.
    pub deleted_at: Option<Timestamp>,
    /// Since when the store has no copy.
    pub rewritten_at: Option<Timestamp>,
    /// The time by which the store has no copy.
    pub store_deadline: Timestamp,
    /// The time by which the continuous backup has no copy either. Once the erasure is done, it is the time
    /// at which the last copy went.
    pub last_copy_at: Timestamp,
    /// Why the erasure cannot go on at the moment.
    pub obstacle: Option<String>,
}

impl Erasure {
    /// Creates an erasure that has not deleted anything yet.
    pub fn new(id: u64, started_at: Timestamp, store_deadline: Timestamp) -> Erasure {
        Erasure {
            id,
            state: ErasureState::Deleting,
            counts: ErasureCounts::default(),
            shared: Vec::new(),
            started_at,
            deleted_at: None,
            rewritten_at: None,
            store_deadline,
            last_copy_at: store_deadline,
            obstacle: None,
        }
    }
}
