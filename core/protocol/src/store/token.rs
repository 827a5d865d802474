//! Defines the token of a lease, which extends the fencing of the store to workers.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::Epoch;

/// A fencing token that identifies one lease.
///
/// The token increases with every delivery of the same job, even across restarts, when compared by epoch and
/// then by delivery. A queue never reuses a token, so a late report about an earlier job with the same id is
/// refused.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize,
)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Token {
    /// The epoch of the owner that delivered the job.
    pub epoch: Epoch,
    /// The sequence number of the delivery within its queue and epoch, starting at 1.
    pub delivery: u64,
}

impl Token {
    /// Given the token of one job in a delivered batch, returns the token of the job `index` positions after
    /// it.
    #[must_use]
    pub fn behind(self, index: usize) -> Token {
        Token { delivery: self.delivery.saturating_add(index as u64), ..self }
    }
}
