//! Starts the AMQP listener and its background tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use windlass_broker::access::{Access, Audit};
use windlass_broker::listener::{ConnectionLimit, Inbox, Listener, Reserve, ShutdownPhases};

use crate::state::AmqpState;

/// How often the room on disk and in memory is checked.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The dependencies that all AMQP connections share.
#[derive(Clone)]
pub struct AmqpParts {
    pub(super) state: AmqpState,
    pub(super) access: Access,
    pub(super) audit: Audit,
    pub(super) phases: ShutdownPhases,
    /// Total bytes that connections have reserved for partly received message bodies.
    pub(super) reserved_bytes: Arc<AtomicUsize>,
    /// Set if the connection is beyond the limit of its namespace.
    pub(super) reserve: Option<Reserve>,
}

impl AmqpParts {
    /// Creates the shared dependencies. `access` checks each client's password as an access token.
    pub fn new(state: AmqpState, (access, audit): (Access, Audit), phases: ShutdownPhases) -> AmqpParts {
        AmqpParts { state, access, audit, phases, reserved_bytes: Arc::default(), reserve: None }
    }
}

/// Starts serving the AMQP connections that the node routes to this namespace. Must be called on the arbiter.
pub fn open_routed(inbox: Inbox, parts: AmqpParts) -> Listener {
    let open = start_tasks(&parts);
    let phases = parts.phases.clone();
    Listener::routed(inbox, parts, open, phases)
}

/// Starts the background tasks, and returns the counter of connections.
fn start_tasks(parts: &AmqpParts) -> Arc<ConnectionLimit> {
    let (state, closing) = (parts.state.clone(), parts.phases.closing.clone());
    windlass_broker::support::task::guarded("check the room for AMQP clients", async move {
        while closing.run_until_cancelled(tokio::time::sleep(ROOM_CHECK_INTERVAL)).await.is_some() {
            state.check_room();
        }
    });
    parts.state.connection_limit()
}
