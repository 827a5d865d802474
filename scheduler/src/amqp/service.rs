//! What stands behind the AMQP port.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use super::dead_letter::publish_dead_letters;
use super::state::AmqpState;
use crate::access::{Access, Audit};
use crate::listener::{Listen, Listener, ShutdownPhases};
use crate::workers::keeper::keep;

/// What all connections are served with.
#[derive(Clone)]
pub struct AmqpParts {
    pub(super) state: AmqpState,
    pub(super) access: Access,
    pub(super) audit: Audit,
    pub(super) phases: ShutdownPhases,
    /// Bytes that connections have reserved for bodies that are arriving.
    pub(super) reserved_bytes: Arc<AtomicUsize>,
}

impl AmqpParts {
    /// Connections that share `state`; the password of a client is an access token.
    #[must_use]
    pub fn new(state: AmqpState, (access, audit): (Access, Audit), phases: ShutdownPhases) -> AmqpParts {
        AmqpParts { state, access, audit, phases, reserved_bytes: Arc::default() }
    }
}

/// Starts to accept. Must run on the arbiter.
#[must_use]
pub fn open(listener: impl Listen, parts: AmqpParts) -> Listener {
    let (owner, closing) = (parts.state.clone(), parts.phases.closing.clone());
    let (clock, lease_ms) = (owner.parts().clock.clone(), owner.parts().lease_ms);
    actix_rt::spawn(async move {
        tokio::select! {
            biased;
            () = closing.cancelled() => {}
            () = keep(|| Some(owner.clone()), clock, lease_ms) => {}
            () = publish_dead_letters(owner.clone()) => {}
        }
    });
    let (places, phases) = (Arc::clone(&parts.state.inner.places), parts.phases.clone());
    Listener::open(listener, parts, places, phases)
}
