//! Workers, by whatever protocol they come: who is connected, the jobs they ask for, and the leases of those without a connection.
//!
//! - `worker_registry`: who is connected, away or lost.
//! - `inbox`: one `take` for peers that ask now and then.
//! - `leases`, `keeper`: leases that the server renews for peers without a living connection, until their time is over.
//! - `outbound`: frames to send, calls in flight and leases of one connection.
//! - `http_workers`: workers that come by HTTP requests; `kinds`: the kinds that a native worker is given; `labels`: jobs that need certain workers.

pub(crate) mod http_workers;
pub(crate) mod inbox;
pub(crate) mod keeper;
pub(crate) mod kinds;
pub(crate) mod labels;
pub(crate) mod leases;
pub(crate) mod outbound;
pub(crate) mod worker_registry;

pub use http_workers::{HttpWorkers, HttpWorkersParts};
pub use outbound::{CALLS_IN_FLIGHT_MAX, OUTGOING_BYTES_MAX};
pub use windlass_core::queue::fetcher::FETCH_JOBS_MAX;
pub use worker_registry::{ListedWorker, WorkerRegistry, WorkerRegistryParts};
