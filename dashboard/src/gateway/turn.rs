//! Tells the HTTP server whether a connection waits for its client or for the server, which actix does not
//! do. The server closes only connections that wait for their client.

use std::cell::Cell;
use std::rc::Rc;

use actix_web::HttpRequest;

/// The side that must act next on a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Turn {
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

/// The current [`Turn`] of a connection. Put a clone into the connection's data in the HTTP server's
/// `on_connect` hook.
#[derive(Debug, Clone, Default)]
pub struct CurrentTurn(Rc<Cell<Turn>>);

/// Sets the next turn when it is dropped.
pub(crate) struct TurnGuard(CurrentTurn, Turn);

impl CurrentTurn {
    /// Returns the current turn.
    pub fn get(&self) -> Turn {
        self.0.get()
    }

    /// Reports that bytes have arrived. Returns whether they count as progress, which the later parts of a
    /// head do not, because actix has a timeout only for the first head of a connection.
    pub fn note_input(&self) -> bool {
        let before = self.get();
        if before == Turn::Idle {
            self.0.set(Turn::Head);
        }
        before != Turn::Head
    }

    /// Begins a turn on the connection of a request. `next` follows when the guard is dropped.
    pub(crate) fn begin(req: &HttpRequest, turn: Turn, next: Turn) -> Option<TurnGuard> {
        let current: &CurrentTurn = req.conn_data()?;
        current.0.set(turn);
        Some(TurnGuard(current.clone(), next))
    }
}

impl Drop for TurnGuard {
    fn drop(&mut self) {
        self.0.0.set(self.1);
    }
}
