//! Defines the requests and responses with which an operator watches and manages the server.

pub(super) mod backup;
pub(super) mod choice;
pub(super) mod cluster;
pub(super) mod namespaces;
pub(super) mod outbox;
pub(super) mod series;
pub(super) mod status;
pub(super) mod tokens;
pub(super) mod usage;
