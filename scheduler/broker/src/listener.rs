//! Provides the TCP listener that the protocols share. It accepts connections, enforces connection limits,
//! handles TLS, and finds the real address of a client behind a proxy.
//!
//! ```text
//!   Port ──accept──► within the limits? ──► TLS, if enabled ──► Serve: protocol handshake, then requests
//!                           │ no                  │ client does not use TLS
//!                           └─────────────────────┴──► an error in the format of the protocol, then close
//! ```
//!
//! The native, Faktory and AMQP ports use this accept loop. The HTTP port has its own server and threads
//! (`http.rs`), and uses only the TLS and PROXY header support of this module.
//!
//! The native and AMQP ports belong to the node, and not to a namespace. Their handler is the node's router,
//! which passes each connection to the thread of its namespace (`hand_over`).
//!
//! # Limits for clients that are not authenticated yet
//! - The caller sets the total number of connections, by dividing the file descriptors among the ports.
//! - At most [`UNGREETED_MAX`] connections may be unauthenticated. Further connections wait in the kernel's
//!   backlog.
//! - At most [`UNGREETED_PER_ADDRESS_MAX`] unauthenticated connections may come from one address. Up to
//!   [`QUEUED_MAX`] more wait for a slot, and further connections get a retryable error.
//! - The TLS and protocol handshakes must finish within [`limits::HANDSHAKE_MS_MAX`].
//! - Before authentication, a client may send [`limits::FRAME_BYTES_MAX_UNGREETED`] bytes, plus 64 KiB for
//!   the TLS handshake.
//!
//! # PROXY headers
//! A standby that forwards a connection first sends the client's address in a PROXY header
//! (`proxy_protocol`). On a TLS port, this module reads the header before the handshake. Without TLS, the
//! protocol handler reads it (`PeerOrigin::read_header`), because in some protocols the server sends the
//! first message.

mod accept;
mod certificate;
mod client_socket;
mod connection_limit;
#[doc(hidden)]
pub mod fuzz;
mod hand_over;
mod log_limiter;
mod port;
mod proxy_protocol;
mod reserve;
mod shutdown;
mod stream;
mod tls;

pub use accept::{Listener, Rejection, Serve};
pub use certificate::{CertificateHash, TlsError, TlsFiles, certificate_hash, pinned_name};
pub use connection_limit::{ConnectionLimit, ConnectionPermit};
pub use port::{AcceptedStream, Listen, Port};
pub use proxy_protocol::{PeerOrigin, ProxyHeaderKey, ProxyHeaders};
pub use shutdown::ShutdownPhases;
pub use stream::{MaybeTls, PeerReader, PeerWriter, Stream};
pub use tls::Tls;

pub use accept::{Handle, close_with, native_refusal, not_http};
pub use connection_limit::is_nearly_full;
pub use hand_over::{Inbox, QuotaCheck, RoutedConnection};
pub use log_limiter::LogLimiter;
pub use port::set_socket_options;
pub use reserve::{RESERVE_MAX, Reserve};
pub use tls::{is_gone, read_origin};

use windlass_core::limits;

/// Maximum number of unauthenticated connections per port. Each may need 64 KiB for a TLS handshake, so
/// together they need at most 64 MiB.
pub const UNGREETED_MAX: usize = 1_024;

/// Maximum number of unauthenticated connections per IPv4 address or IPv6 network. This leaves a quarter of
/// the total for other addresses.
pub const UNGREETED_PER_ADDRESS_MAX: usize = UNGREETED_MAX / 4 * 3;
/// Maximum number of connections that wait because their address has reached its limit. They are queued
/// rather than refused because all workers behind one address connect at once after a restart. A waiting
/// connection uses a file descriptor, but nothing is read from it.
pub const QUEUED_MAX: usize = 1_024;

const _: () = assert!(
    UNGREETED_MAX + QUEUED_MAX < limits::CONNECTIONS_MAX,
    "unauthenticated connections alone must not be able to fill the native port"
);
