//! Contains the commands for messages, and for the exchanges and streams that they are published to.

pub(super) mod exchange;
pub(super) mod message;
pub(super) mod stream;
