//! Defines the calls that workers make about their running jobs.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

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
