//! Defines the calls that workers make about their running jobs.

use serde::{Deserialize, Serialize};

use crate::requests::leases::LeaseRef;
use crate::time::Timestamp;

/// Gives the reason for the snooze or throttle that the worker is about to report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ExplainDelay {
    /// The job's lease.
    pub lease: LeaseRef,
    /// The reason. The job's history shows its first 512 bytes.
    pub reason: String,
}

impl ExplainDelay {
    /// Creates the call.
    #[must_use]
    pub fn new(lease: LeaseRef, reason: String) -> ExplainDelay {
        ExplainDelay { lease, reason }
    }
}

/// Announces that an HTTP worker is stopping. If it is then killed, its jobs have not crashed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AnnounceStop {
    /// The worker's id.
    pub worker: String,
}

/// The time of the server's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ServerTime {
    /// The milliseconds since 1970.
    pub now_ms: Timestamp,
}
