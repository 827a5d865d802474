//! Implements AMQP 0-9-1 for RabbitMQ clients. Each message is stored as a job, so it can be inspected and
//! managed through every other protocol. AMQP clients can also consume jobs that other protocols enqueued.
//!
//! ```text
//!   socket ──frames──► connection ──► session ──publishes──► routing ───► queue actors
//!                          ▲             │                                    │
//!                          └── deliver ◄─┴── queue::consumers (credit) ◄──────┘
//! ```
//!
//! - `wire` implements the wire format, and `error` the reply codes. `windlass_broker::message` converts
//!   between messages and jobs.
//! - [`routing`](windlass_broker::routing) manages exchanges, bindings and declared queues.
//!   `windlass_broker::definitions` parses the arguments of their declarations, and applies policies.
//! - `connection` does the socket I/O, `handshake` authenticates clients, and `session` handles frames.
//! - `windlass_broker::dead_letter` publishes expired, rejected and dropped messages to their dead-letter
//!   exchange.
//! - [`AmqpState`] holds the state that all connections share. `worker` registers a connection in the table
//!   of workers, which renews the leases of its messages until it closes.

mod connection;
mod delivered_tasks;
mod error;
pub mod fuzz;
mod handshake;
mod reply_addresses;
mod service;
mod session;
mod state;
mod wire;
mod worker;

pub use connection::{login_refusal, read_login, rejection};
pub use service::{AmqpParts, open_routed};
pub use state::{AmqpState, AmqpStateParts};

/// Maximum number of channels per connection.
pub(crate) const CHANNELS_MAX: u16 = 2_047;
/// Maximum frame size, in bytes.
pub(crate) const FRAME_BYTES_MAX: usize = 128 * 1024;
/// The lowest value of `frame_max` that a client may negotiate, in bytes.
pub(crate) const FRAME_BYTES_MIN: usize = 4 * 1024;
/// Maximum number of uncommitted publishes per connection. At this limit the connection stops reading.
pub(crate) const PUBLISHES_IN_FLIGHT_MAX: usize = 16_384;
/// Maximum bytes of uncommitted messages across all connections. At this limit the server stops reading from
/// publishing clients.
pub(crate) const PUBLISH_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum bytes of bodies and properties in one transaction.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum bytes of memory for the open transactions of all connections together.
pub(crate) const TRANSACTIONS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Size of the output buffer, in bytes, at which a connection stops reading.
pub(crate) const OUT_BYTES_HIGH: usize = 1024 * 1024;
/// Maximum number of connections.
pub const CONNECTIONS_MAX: u32 = 4_000;
/// How long a node keeps a forwarded connection after the owner has closed it. An owner that sees no
/// close in this time knows that the node has failed, and not the client.
pub const HALF_OPEN_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// The heartbeat interval that the server proposes, in seconds. It is long because some client libraries send
/// heartbeats only while the application is calling them.
const HEARTBEAT_S: u16 = 60;
