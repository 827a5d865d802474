//! Defines the calls about the capacity of workers.

use serde::{Deserialize, Serialize};

/// Limits the jobs that the server gives to workers. Their running jobs go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LimitWorker {
    /// The id, the name or the host of the workers.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub worker: String,
    /// The most jobs that each may hold. With 0 it gets none, and `null` removes the limit.
    pub concurrency: Option<u32>,
}

/// The workers whose limit was set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LimitedWorkers {
    /// Their number.
    pub count: u64,
}

/// The figure for autoscalers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Demand {
    /// The jobs that are running, and those that another worker could start now.
    pub demand: u64,
}
