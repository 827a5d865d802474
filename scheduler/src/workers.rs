//! Tracks the workers of all protocols, fetches jobs for them, and renews the leases of workers that have no
//! persistent connection.
//!
//! - `worker_registry` tracks which workers are connected, temporarily disconnected or lost.
//! - `inbox` fetches jobs for workers that poll.
//! - `leases` and `keeper` renew leases on behalf of workers until they expire.
//! - `outbound` holds the outgoing frames, calls in flight and leases of one connection.
//! - `http_workers` serves workers that use the HTTP API.
//! - `kinds` and `labels` check what a worker declares about the jobs that it may receive.

pub(crate) mod http_workers;
pub(crate) mod inbox;
pub(crate) mod keeper;
mod kinds;
pub(crate) mod labels;
pub(crate) mod leases;
pub(crate) mod outages;
pub(crate) mod outbound;
pub(crate) mod worker_registry;

pub(crate) use http_workers::{HttpWorkers, HttpWorkersParts};
pub use outbound::CALLS_IN_FLIGHT_MAX;
pub(crate) use worker_registry::{WorkerRegistry, WorkerRegistryParts};
