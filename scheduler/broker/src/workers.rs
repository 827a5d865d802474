//! Runs the [table of workers](windlass_core::workers) of a namespace, and carries out its effects.
//!
//! The table lives on the namespace's thread, like the queues. The native, Faktory and AMQP ports run there
//! too, and call it directly through a [`WorkerTable`]. The HTTP threads and the dispatcher send it messages
//! through a [`WorkerHandle`] (docs/adr/0048).

mod fetch;
mod handle;
mod host;
mod http;
pub mod outages;
mod table;

pub use fetch::delivery;
pub use handle::WorkerHandle;
pub use host::WorkerConnection;
pub use http::HttpWorkers;
pub use table::{WorkerTable, WorkerTableParts};
