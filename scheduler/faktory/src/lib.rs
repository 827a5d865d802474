//! The Faktory port, which serves unmodified clients and workers of the Faktory Work Protocol. A job pushed
//! here is an ordinary job that can be inspected and managed through every other port. Faktory workers can
//! also fetch jobs that other ports enqueued.
//!
//! ```text
//!   socket ──lines──► connection ──pushes──────────────────────────► queue actors
//!                         └──fetches, reports──► table of workers ──► queue actors
//! ```
//!
//! - These modules do no I/O: `line`, `parse` and `reply` implement the wire format. `json`, `jid`,
//!   `pushed_job`, `fetched_job`, `failure`, `glob` and `greeting` handle command arguments.
//! - [`FaktoryState`] holds the state that all connections share, and `connection` serves one client.
//! - The [table of workers](windlass_core::workers) keeps the reservations, and decides when a process is
//!   lost.
//!
//! A session makes no decisions about jobs: each command becomes operations on queue actors. Additional
//! guarantees of the protocol, such as reservations that outlive their connection, are built on top of
//! leases (docs/adr/0014). The implementation follows the behaviour that real clients rely on.
//! docs/reference/faktory.md describes the mapping.

mod ack;
mod admin;
mod arguments;
mod connection;
mod execute;
mod failure;
mod fetched_job;
pub mod fuzz;
mod glob;
mod greeting;
mod info;
mod jid;
mod json;
mod line;
mod line_stream;
mod mutate;
mod parse;
mod permissions;
mod process;
mod push;
mod pushed_job;
mod reply;
mod retries;
mod service;
mod shared_state;

pub use greeting::Password;
pub use service::{FaktoryParts, open, refusal};
pub use shared_state::{FaktoryState, FaktoryStateParts};

use std::time::Duration;

use windlass_core::limits;

/// Maximum line length, in bytes. It easily fits a `PUSHB` of a thousand jobs or one job with the largest
/// payload.
pub(crate) const LINE_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
/// Maximum line length before `HELLO`, which limits the memory that an unauthenticated client can use.
pub(crate) const LINE_BYTES_MAX_UNGREETED: usize = limits::FRAME_BYTES_MAX_UNGREETED;
/// The number of bytes that a connection may buffer before it must reserve memory from the shared
/// [`ARRIVING_BYTES_MAX`] budget.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Maximum bytes of long lines that are being received or processed, across all connections.
pub(crate) const ARRIVING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of connections. The Faktory server allows 2,000.
pub const CONNECTIONS_MAX: u32 = 4_000;
/// Maximum number of reserved jobs. It stops clients that keep fetching and never acknowledge.
pub(crate) const RESERVATIONS_MAX: usize = 100_000;
/// Maximum number of queues in one `FETCH`.
pub(crate) const FETCH_QUEUES_MAX: usize = limits::WORKER_QUEUES_MAX;
/// Maximum number of jobs in one `PUSHB`.
pub(crate) const PUSH_JOBS_MAX: usize = limits::BATCH_JOBS_MAX;

/// How long a `FETCH` waits for a job, in milliseconds. Clients time out after 5 s.
const FETCH_WAIT_MS: u64 = 2_000;
/// How long to wait for a TCP reset after a client disconnects. A reset shows that the client closed its
/// socket before the last job reached it.
const RESET_WAIT: Duration = Duration::from_millis(200);
/// Timeout for receiving the rest of a partial line.
const LINE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for writing a part of a reply to a client.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

const _: () =
    assert!(ARRIVING_BYTES_MAX >= 2 * LINE_BYTES_MAX, "the budget must fit two lines of maximum length");
const _: () = assert!(
    LINE_BYTES_MAX > 2 * limits::PAYLOAD_BYTES_MAX,
    "a job with the largest payload must fit into a line"
);
