//! Defines the calls about the capacity of workers.

use serde::{Deserialize, Serialize};

use crate::id::QueueName;

/// Limits the jobs that the server gives to workers. Their running jobs go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LimitWorker {
    /// The id, the name or the host of the workers.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub worker: String,
    /// The most jobs that each may hold. With 0 it gets none, and `null` removes the limit.
    pub concurrency: Option<u32>,
}

impl LimitWorker {
    /// Creates the call.
    #[must_use]
    pub fn new(worker: String, concurrency: Option<u32>) -> LimitWorker {
        LimitWorker { worker, concurrency }
    }
}

/// The workers whose limit was set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LimitedWorkers {
    /// Their number.
    pub count: u64,
}

/// Announces that the event loop of a worker is blocked. The worker repeats it every second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AnnounceBlock {
    /// The worker's id.
    pub worker: String,
}

impl AnnounceBlock {
    /// Creates the call.
    #[must_use]
    pub fn new(worker: String) -> AnnounceBlock {
        AnnounceBlock { worker }
    }
}

/// Asks how many slots of workers some queues could use now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct GetDemand {
    /// Names, or prefixes followed by `*`. By default these are all that the token covers.
    #[serde(default)]
    pub queues: Vec<QueueName>,
}

/// The figure for autoscalers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Demand {
    /// The jobs that are running, and those that another worker could start now.
    pub demand: u64,
}
