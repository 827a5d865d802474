//! Starts the Faktory listener and authenticates its clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Bytes, BytesMut};
use windlass_broker::access::{Access, Audit};
use windlass_broker::listener::{Listen, Listener, ShutdownPhases};
use windlass_broker::support::task;
use windlass_core::access::{Caller, Principal};

use crate::greeting::{Challenge, FaktoryHello, Password, greeting_line};
use crate::line_stream::LineBudget;
use crate::reply::FaktoryReply;
use crate::shared_state::FaktoryState;

/// The dependencies that all Faktory connections share.
#[derive(Clone)]
pub struct FaktoryParts {
    pub(super) shared: FaktoryState,
    pub(super) password: Option<Password>,
    pub(super) access: Access,
    pub(super) audit: Audit,
    pub(super) phases: ShutdownPhases,
    pub(super) budget: LineBudget,
    next_connection: Arc<AtomicU32>,
}

impl FaktoryParts {
    /// Creates the shared dependencies. If `password` is set or any token exists, clients must authenticate
    /// with `password` or with the Faktory password of a token.
    pub fn new(
        shared: FaktoryState,
        password: Option<Password>,
        (access, audit): (Access, Audit),
        phases: ShutdownPhases,
    ) -> FaktoryParts {
        // The number is a part of the id under which a connection holds leases. If numbers repeated after a
        // restart, a new connection would inherit the jobs of an old one.
        let next_connection = Arc::new(AtomicU32::new((shared.parts().rng.u64() >> 32) as u32));
        FaktoryParts { shared, password, access, audit, phases, budget: LineBudget::new(), next_connection }
    }

    /// Returns whether clients must send a password.
    pub(super) fn is_closed(&self) -> bool {
        self.password.is_some() || self.access.is_closed()
    }

    /// Returns the caller whose password matches the client's response to the challenge.
    pub(super) fn authenticate(&self, challenge: &Challenge, hello: &FaktoryHello) -> Option<Caller> {
        let tokens = self.access.faktory_words();
        let caller = || Caller::unlimited(Principal::Password, "faktory password");
        let password = self.password.iter().flat_map(Password::forms).map(|password| (caller(), password));
        let tokens = tokens.iter().map(|(caller, password)| (caller.clone(), password.as_str()));
        challenge.verify(hello, password.chain(tokens))
    }

    /// Returns the next connection number. Numbers wrap around after `u32::MAX`.
    pub(super) fn next_connection_number(&self) -> u32 {
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }
}

/// Encodes the error that a rejected client receives.
pub fn refusal(text: &str) -> Bytes {
    // Clients expect the greeting before any error.
    let mut out = BytesMut::from(greeting_line(None).as_str());
    FaktoryReply::error(text).write(&mut out);
    out.freeze()
}

/// Starts accepting connections. Must be called on the arbiter.
pub fn open(listener: impl Listen, parts: FaktoryParts) -> Listener {
    let (closing, expiring) = (parts.phases.closing.clone(), parts.shared.clone().fail_expired());
    task::guarded(
        "fail expired reservations",
        async move { _ = closing.run_until_cancelled(expiring).await },
    );
    let (connection_limit, phases) =
        (Arc::clone(&parts.shared.parts().connection_limit), parts.phases.clone());
    Listener::open(listener, parts, connection_limit, phases)
}
