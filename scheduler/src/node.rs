//! Implements a node, which is one running server. This module creates and connects all components, and
//! starts and stops them in the orders listed below.
//!
//! Each namespace runs all its actors on one actix arbiter on a dedicated thread, and has one more for its
//! store writer. The node's own thread accepts connections, takes part in the gossip, and starts and stops
//! the namespaces. HTTP uses two more threads.
//!
//! - `embedded` drives a node with an embedded store. `leadership`, `claim` and `port_roles` drive a node
//!   with a shared store. `host` holds what they have in common.
//! - `term` runs one namespace, `compose` builds its components, and `quota` enforces its limits.
//! - `front` serves the ports, and `router` passes each connection to its namespace. `table` knows where the
//!   namespaces run, `directory` describes them, and `reports` exchanges their state with the other nodes.
//! - `keeper` changes the catalog of namespaces, which `pg_catalog` stores in PostgreSQL.
//!
//! # Start order
//! 1. The ports are bound first, so that a port in use is detected before anything else happens. Clients can
//!    connect, and wait in the backlog.
//! 2. The store is opened, its writer is started, and the node joins the gossip.
//! 3. The queues and their leases are recovered.
//! 4. The table of workers, the schedules, the dispatcher and the relays of the outboxes are started.
//! 5. The ports start accepting connections. The Faktory port first recovers the job reservations of the
//!    previous run.
//! 6. Steps 2 to 4 are repeated for each further namespace.
//!
//! # Stop order
//! 1. The ports stop accepting connections. Pending operator requests, such as a drain, are completed and
//!    their responses are sent.
//! 2. Clients are asked to reconnect elsewhere or later, and the dashboard's event streams are closed.
//! 3. HTTP requests in progress are completed.
//! 4. Schedules stop firing, and outboxes are no longer read.
//! 5. The queues commit pending changes, and the responses are sent.
//! 6. Faktory, AMQP and native connections are closed. Workers keep running their jobs and resume the leases
//!    when they reconnect.
//! 7. The writers commit the remaining batches and close the stores.
//! 8. The gossip stops.
//!
//! It is safe to stop a node twice, or after it has exited because of a failure.

mod claim;
mod clock_check;
mod compose;
mod config;
mod descriptors;
mod differences;
mod directory;
mod embedded;
mod front;
mod handle;
mod host;
#[cfg(test)]
mod idle_queues_test;
mod keeper;
mod leadership;
mod maintenance;
mod pg_catalog;
mod port_roles;
mod ports;
mod quota;
mod reports;
mod router;
mod run;
mod table;
mod term;

pub use compose::LocalNode;
pub use config::{NodeConfig, NodeMemory};
pub use handle::{Node, RunningNode};

use std::net::SocketAddr;

use windlass_broker::access::AccessLoadError;
use windlass_broker::cluster::GossipError;
use windlass_broker::listener::TlsError;
use windlass_broker::queue::QueueRecoverError;
use windlass_broker::schedules::ScheduleLoadError;

use crate::store::OpenError;

impl From<AccessLoadError> for StartError {
    fn from(error: AccessLoadError) -> StartError {
        StartError::Failed(error.to_string())
    }
}

/// The error returned when a node fails to start. No part of the node is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A port would be reachable from other machines without authentication.
    #[error(
        "{door} would listen on {addr}, which other machines can reach, and there is no \
         access token. To create one, start the server on 127.0.0.1, run `windlass token \
         create NAME --role admin` and start again. Alternatively, pass --admin-token-file, \
         or pass --insecure-bind to run without authentication"
    )]
    Exposed {
        /// The protocol of the port.
        door: &'static str,
        /// The address of the port.
        addr: SocketAddr,
    },
    /// An address cannot be bound.
    #[error("{door} cannot listen on {addr}: {source}")]
    Bind {
        /// The protocol of the port.
        door: &'static str,
        /// The address of the port.
        addr: SocketAddr,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The certificate or the key cannot be used.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    /// The configured timeouts are inconsistent with each other.
    #[error("{0}")]
    Timing(String),
    /// The shared database cannot be used.
    #[error("{0}")]
    Database(String),
    /// The database has no store, but must have one.
    #[error(
        "there is no store in {0}, but require_store is set; check the URL, restore a backup, or begin without \
         data with `windlass store migrate`"
    )]
    NoTables(String),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The queues cannot be recovered from the store.
    #[error("the store cannot be read: {0}")]
    Recover(#[from] QueueRecoverError),
    /// The schedules cannot be loaded.
    #[error("the schedules cannot be loaded: {0}")]
    Schedules(#[from] ScheduleLoadError),
    /// The gossip cannot start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
    /// The system could not start a thread or runtime.
    #[error("cannot start a thread: {0}")]
    System(#[from] std::io::Error),
    /// Any other, unexpected failure.
    #[error("the node did not start: {0}")]
    Failed(String),
}
