//! Defines the arguments and results of the operations on the clock.

use serde::{Deserialize, Serialize};

use crate::id::QueueName;
use crate::time::Timestamp;

/// Lets a namespace delete old data again, after a jump of the clock or in a paused copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AcceptClock {
    /// Whether to only count. Defaults to `false`.
    pub dry_run: bool,
}

/// The data that a hold has protected.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct HeldData {
    /// The last time that the server has trusted, or `null` if nothing was held.
    pub since: Option<Timestamp>,
    /// Whether the expiries of jobs and the deadlines of workflows were held too.
    pub paused_copy: bool,
    /// An upper bound of the finished and dead jobs that are too old.
    pub jobs: u64,
    /// An upper bound of the messages in streams that are too old.
    pub messages: u64,
    /// The queues that were paused together with the copy, and still are.
    pub paused_queues: Vec<QueueName>,
    /// The same for schedules.
    pub paused_schedules: Vec<String>,
}

/// The time of the server's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServerTime {
    /// The milliseconds since 1970.
    pub now_ms: Timestamp,
}
