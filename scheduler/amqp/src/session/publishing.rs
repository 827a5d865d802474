//! Contains the parts of a session that receive messages from a client and commit them.

pub(crate) mod progress;
pub(crate) mod publish;
pub(crate) mod reservations;
pub(crate) mod transaction;
