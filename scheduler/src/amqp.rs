//! AMQP 0-9-1, for the clients of RabbitMQ. A message is a job: visible and steerable by every other protocol, and jobs of other
//! protocols can be consumed here.
//!
//! ```text
//!   socket ──frames──► connection ──► session ──publishes──► routing ───► queue actors
//!                          ▲             │                                    │
//!                          └── deliver ◄─┴── queue::consumers (credit) ◄──────┘
//! ```
//!
//! - The wire: `frame`, `method`, `arguments`, `field_table`, `message` (what a job and a message have in common), `error`.
//! - [`routing`](crate::routing) has exchanges, bindings and declared queues; `declare` translates arguments and errors.
//! - `connection` reads and writes, `greeting` lets clients in, `session` handles frames; `execute`, `publish`, `transaction`, `consume`,
//!   `deliver`, `settle`, `direct_reply`, `events`, `reservations` and `channel` are its parts.
//! - `dead_letter` publishes what expires, is rejected or dropped where somebody looks at it.
//! - [`AmqpState`] is what all connections share. Leases of messages are renewed until their connection ends (`workers::keeper`).

mod arguments;
mod channel;
mod connection;
mod consume;
mod dead_letter;
mod declare;
mod deliver;
mod direct_reply;
mod error;
mod events;
mod execute;
mod field_table;
mod frame;
mod greeting;
mod message;
mod method;
mod publish;
mod purge;
mod reservations;
mod rights;
mod service;
mod session;
mod settle;
mod state;
mod transaction;

pub use service::{AmqpParts, open};
pub use state::{AmqpState, AmqpStateParts};

/// Most channels of a connection.
pub const CHANNELS_MAX: u16 = 2_047;
/// Largest frame.
pub const FRAME_BYTES_MAX: usize = 128 * 1024;
/// Smallest limit that a client may set for frames.
pub const FRAME_BYTES_MIN: usize = 4 * 1024;
/// Messages that a channel may hold without acknowledging them, whatever it asked for.
pub const UNACKED_MAX: u32 = crate::queue::consumers::UNACKED_MAX;
/// Publishes of a connection that wait for the store; then nothing more is read.
pub const PUBLISHES_IN_FLIGHT_MAX: usize = 16_384;
/// Bytes of messages on their way to the store, of all connections, after which nothing more is read.
pub const PUBLISH_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Bytes of bodies and properties that a transaction may hold.
pub const TRANSACTION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of memory that the transactions of all connections may hold together.
pub const TRANSACTIONS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes to be sent, after which nothing more is read.
pub const OUT_BYTES_HIGH: usize = 1024 * 1024;
/// Most connections.
pub const CONNECTIONS_MAX: u32 = 4_000;

/// Proposed interval of heartbeats, in seconds. Some clients only send them while the program calls them.
const HEARTBEAT_S: u16 = 60;

/// The decoders, for suites that feed them arbitrary bytes.
pub mod fuzz {
    use bytes::BytesMut;
    use windlass_core::job::amqp::values;

    use super::field_table::FieldTable;
    use super::frame::{METHOD, next_frame};
    use super::method::Method;

    /// Frames, then the methods in them. Returns how many frames there were.
    #[must_use]
    pub fn conversation(bytes: &[u8]) -> usize {
        let mut buffer = BytesMut::from(bytes);
        let mut seen = 0;
        while let Ok(Some(frame)) = next_frame(&mut buffer, super::FRAME_BYTES_MAX) {
            seen += 1;
            if frame.kind == METHOD
                && let Ok(method) = Method::read(frame.payload.clone())
            {
                let mut again = BytesMut::new();
                method.put(&mut again, frame.channel);
            }
            values(&frame.payload).for_each(drop);
            FieldTable(frame.payload).pairs().for_each(|(_, value)| drop(value.to_text()));
        }
        seen
    }
}
