//! Interprets the definitions of queues, exchanges and policies in RabbitMQ's terms. The AMQP port, the
//! dispatcher and `windlass import rabbitmq` all use it, so that a declaration means the same in each.
//!
//! - `arguments` parses the flags and arguments of a declaration.
//! - `policies` finds the policy of an object, and `policy_changes` applies changed policies to existing
//!   objects.
//! - `import` turns declarations into changes of the routing table, and `import_diff` describes them.

pub mod arguments;
pub mod import;
mod import_diff;
pub mod policies;
pub(crate) mod policy_changes;
