//! Runs the [table of workers](windlass_core::workers) of a namespace, and carries out its effects.
//!
//! The table lives on the namespace's thread, like the queues. The native, Faktory and AMQP ports run there
//! too, and call it directly through a [`WorkerTable`]. The HTTP threads and the dispatcher send it messages
//! through a [`WorkerHandle`] (docs/adr/0048).

mod fetch;
mod handle;
mod host;
mod http;
pub(crate) mod outages;
mod table;

pub(crate) use fetch::{Fetched, delivery};
pub(crate) use handle::WorkerHandle;
pub(crate) use host::WorkerConnection;
pub(crate) use http::HttpWorkers;
pub(crate) use table::{WorkerTable, WorkerTableParts};
