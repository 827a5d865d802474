//! Contains the commands for messages, and for the exchanges and streams that they are published to.

pub mod exchange;
pub mod message;
pub mod stream;
