//! Contains the commands that administer a running server: its tokens, nodes, clock and alerts.

pub mod alert;
pub mod annotation;
pub mod audit;
pub mod clock;
pub mod cluster;
pub mod node;
pub mod token;
