//! Defines the requests and responses about messages, exchanges, bindings and streams.

pub(super) mod declarations;
pub(super) mod messages;
pub(super) mod streams;
