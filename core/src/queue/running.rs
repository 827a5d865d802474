//! Starts jobs within the limits of the queue, tracks their leases, and ends their attempts.

pub(super) mod abilities;
pub(super) mod attempts;
pub(super) mod cancel;
pub(super) mod fetch;
pub(super) mod lease_batches;
pub(super) mod leases;
pub(super) mod limiter;
pub(super) mod lost_workers;
pub(super) mod report;
pub(super) mod stats;
pub(super) mod suspects;
pub(super) mod wake_ups;
