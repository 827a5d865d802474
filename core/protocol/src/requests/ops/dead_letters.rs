//! Defines the return of dead letters to the queues that they came from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::QueueName;

/// Returns the ready dead letters of a queue to the queues that they came from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Default, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReturnDeadLetters {
    /// The queue that holds the dead letters.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub queue: QueueName,
    /// Selects the dead letters, such as `kind:mail age<1h`. By default all are returned.
    #[serde(default)]
    pub filter: String,
    /// The maximum number to return. By default there is no limit.
    pub limit: Option<u64>,
    /// Whether to only count them. Defaults to `false`.
    #[serde(default)]
    pub dry_run: bool,
}

/// The dead letters that were returned, or would be.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ReturnedLetters {
    /// Their number.
    pub count: u64,
    /// Their number for each queue that received some.
    pub queues: BTreeMap<String, u64>,
    /// The number of matching jobs that stay where they are, for each reason.
    pub skipped: BTreeMap<String, u64>,
}
