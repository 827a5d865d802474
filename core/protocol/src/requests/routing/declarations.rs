//! Defines the declarations of exchanges, queues and bindings that an import sends.

use bincode::{Decode, Encode};
use serde::Serialize;

/// The maximum number of declarations in one request.
pub const DECLARATIONS_MAX: usize = 100_000;

/// An exchange, queue or binding, with the fields of the AMQP method that declares it.
///
/// `arguments` and `policy` are encoded [field tables](crate::job::amqp::FieldTable). The entries of `policy`
/// override the arguments with the same names, but clients keep declaring the object with `arguments` alone.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Declaration {
    /// An exchange.
    Exchange {
        /// The name.
        name: String,
        /// The type, such as `topic`.
        kind: String,
        /// Whether it survives a restart.
        durable: bool,
        /// Whether it is deleted with its last binding.
        auto_delete: bool,
        /// Whether clients are not allowed to publish to it.
        internal: bool,
        /// The arguments that clients declare.
        arguments: Vec<u8>,
        /// The arguments that override them.
        policy: Vec<u8>,
    },
    /// A queue.
    Queue {
        /// The name.
        name: String,
        /// Whether it survives a restart even if it is auto-delete.
        durable: bool,
        /// Whether it is deleted when its last consumer leaves.
        auto_delete: bool,
        /// The arguments that clients declare.
        arguments: Vec<u8>,
        /// The arguments that override them.
        policy: Vec<u8>,
    },
    /// A binding. Its source and its destination must exist.
    Binding {
        /// The source exchange.
        source: String,
        /// The name of the destination.
        destination: String,
        /// Whether the destination is an exchange instead of a queue.
        to_exchange: bool,
        /// The routing key or pattern.
        routing_key: String,
        /// The arguments, which are the required headers for a headers exchange.
        arguments: Vec<u8>,
    },
    /// The policies for the queues and exchanges that clients declare later. A dry run with this declaration
    /// [describes](Declared::Described) its changes.
    Policies {
        /// The lists `policies` and `operator_policies` as JSON, or `None` to keep the stored ones, which a
        /// dry run then [returns](Declared::Policies).
        json: Option<String>,
        /// Whether to delete the stored policies whose names are not in `json`.
        replace: bool,
    },
}

/// What a [`Declaration`] has done, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Declared {
    /// The object is new.
    Created,
    /// The object existed with another policy.
    Changed,
    /// The object existed with these settings.
    Unchanged,
    /// The declaration was refused for this reason.
    Refused(String),
    /// The object existed.
    Described {
        /// Whether it changes.
        is_changed: bool,
        /// Its old and new values, and those that stay because an operator has set them.
        text: String,
        /// The streams whose limits change, with their new limits.
        streams: Vec<(crate::id::QueueName, crate::requests::StreamLimits)>,
        /// One sentence for each queue that would lose jobs, with their number.
        deletions: Vec<String>,
    },
    /// The stored policies as JSON. They are unchanged.
    Policies(String),
}
