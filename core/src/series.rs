//! The history of the queues: counters and histograms for each interval of time, kept for 30 days.
//!
//! A [`Row`] has the statistics of all queues for one interval. Rows can be added, so each minute is added to
//! one row of every [`Tier`], and there is no separate step that condenses old data. A missing row means that
//! no server was running, and is shown as a gap. [`SeriesBuilder`] turns rows into the answer to a query.

mod builder;
mod row;

use bytes::Bytes;

pub use builder::SeriesBuilder;
pub(crate) use row::{CAUSES_MAX, KINDS_MAX};
pub use row::{QueueStats, ROW_BYTES_MAX, Row};
pub use windlass_protocol::series::*;

use crate::store::keys::region;
use crate::time::Timestamp;

/// Returns the key of the row whose interval contains `at`.
pub fn row_key(tier: Tier, at: Timestamp) -> Bytes {
    [&[region::SERIES, tier.number][..], &tier.start_of(at).0.to_be_bytes()].concat().into()
}
