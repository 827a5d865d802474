//! Defines the phases of a graceful shutdown that the ports observe.

use tokio_util::sync::CancellationToken;

/// Tokens that are cancelled one after the other while the node shuts down.
#[derive(Debug, Clone, Default)]
pub struct ShutdownPhases {
    /// Cancelled when clients should be notified that the server will stop.
    pub draining: CancellationToken,
    /// Cancelled when connections should be closed.
    pub closing: CancellationToken,
}
