//! Contains the commands that administer a running server: its namespaces, tokens, nodes, clock and alerts.

pub(super) mod alert;
pub(super) mod annotation;
pub(super) mod audit;
pub(super) mod clock;
pub(super) mod cluster;
pub(super) mod namespace;
pub(super) mod node;
pub(super) mod token;
