//! Defines namespaces. A namespace has its own queues, jobs, exchanges, schedules, workers, tokens and audit
//! log, and is the virtual host of AMQP clients. It is stored as one shard, which one node owns at a time.
//!
//! The catalog lists the namespaces and the tokens that are valid in all of them. The namespace `default`
//! always exists. Until the catalog is first changed, nothing about namespaces is stored.

mod name;
pub mod record;

pub use name::NamespaceName;
pub use record::{
    DEFAULT_SHARD, MAIN_DATABASE, NamespaceId, NamespaceRecord, NamespaceSettings, NamespaceState,
};
