//! Tells the HTTP server whether a connection waits for its client or for the server, which actix does not
//! do. The server closes only connections that wait for their client.

use std::cell::Cell;
use std::rc::Rc;

use actix_web::HttpRequest;

/// The side that must act next on a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ConnectionPhase {
    /// No request has begun.
    #[default]
    Idle,
    /// The client has sent a part of a request's head.
    Head,
    /// The client must send the rest of a body, or take a response.
    Client,
    /// The server is executing a request, or produces its response.
    Server,
}

/// The current [`ConnectionPhase`] of a connection. Put a clone into the connection's data in the HTTP
/// server's `on_connect` hook.
#[derive(Debug, Clone, Default)]
pub struct CurrentPhase(Rc<Cell<ConnectionPhase>>);

/// Sets the next phase when it is dropped.
pub(crate) struct PhaseGuard(CurrentPhase, ConnectionPhase);

impl CurrentPhase {
    /// Returns the current phase.
    pub fn get(&self) -> ConnectionPhase {
        self.0.get()
    }

    /// Records that bytes have arrived, and returns whether they count as progress. Only the first bytes of a
    /// request's head count. Otherwise a client could keep a connection open by sending a head byte by byte,
    /// because actix has a timeout only for the first head of a connection.
    pub fn record_input(&self) -> bool {
        let before = self.get();
        if before == ConnectionPhase::Idle {
            self.0.set(ConnectionPhase::Head);
        }
        before != ConnectionPhase::Head
    }

    /// Begins a phase on the connection of a request. `next` follows when the guard is dropped.
    pub(crate) fn begin(
        req: &HttpRequest,
        phase: ConnectionPhase,
        next: ConnectionPhase,
    ) -> Option<PhaseGuard> {
        let current: &CurrentPhase = req.conn_data()?;
        current.0.set(phase);
        Some(PhaseGuard(current.clone(), next))
    }
}

impl Drop for PhaseGuard {
    fn drop(&mut self) {
        self.0.0.set(self.1);
    }
}
