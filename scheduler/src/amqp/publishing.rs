//! Contains the parts of a session that receive messages from a client and commit them.

pub(super) mod progress;
pub(super) mod publish;
pub(super) mod reservations;
pub(super) mod transaction;
