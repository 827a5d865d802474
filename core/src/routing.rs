//! The rules of exchanges, bindings and declared queues, for every protocol.
//!
//! ```text
//!   Change + Context ──► Topology::plan ──► Err(RoutingError)    nothing is written
//!                                      └──► Ok(Plan) ──► delete jobs ──► commit batches ──► Topology::apply
//! ```
//!
//! [`Topology::plan`] validates a [`Change`] and checks the caller's rights without modifying anything. It
//! returns a [`Plan`], which lists the steps to execute. The server executes one plan at a time, and updates
//! the routing table only when the plan's writes are durable.
//!
//! - `topology` has the routing table and routes messages. `patterns`, `headers` and `filter` match messages
//!   against bindings.
//! - `change` defines requests and plans. `queues`, `streams`, `feeds`, `exchanges`, `subscriptions` and
//!   `imports` validate them, and `rights` authorises them.
//! - `records` has the stored form and recovery.
//! - `views` converts the routing table to the form that clients see.

mod change;
mod error;
mod exchanges;
mod feeds;
mod filter;
mod headers;
mod imports;
mod options;
mod patterns;
mod queues;
mod records;
mod rights;
#[cfg(test)]
mod rules_test;
pub(crate) mod streams;
mod subscriptions;
mod topology;
mod views;

pub use change::{Change, Context, DeleteConditions, DeletionReason, Plan, QueueFacts, TopologyLimits};
pub use error::RoutingError;
pub use feeds::BindingConflict;
pub use filter::{MessageFacts, MessageFilter};
pub use headers::{HeaderRule, HeaderValue};
pub use options::{DeclaredOptions, DelayedRetry, OptionArguments, QueueDeclaration, RetriedReturns};
pub use patterns::TopicSet;
pub use records::{RecoverError, Recovered};
pub use rights::{ConnectionNo, Requester};
pub use streams::{Feed, StreamRecord, no_stream, not_a_queue};
pub use topology::{Binding, DeclaredQueue, Destination, ExchangeRecord, Topology};
pub use windlass_protocol::routing::*;
