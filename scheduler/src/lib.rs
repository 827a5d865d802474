//! The Windlass server and its command line.
//!
//! # Modules for applications
//! Only the names that the manual shows are stable.
//!
//! - [`node`]: starts and stops a server inside your own process.
//! - [`config`]: the settings of a server.
//! - [`store`]: the storage engines and group commit.
//! - [`testing`]: a server for the tests of your handlers.
//!
//! # Internal modules
//! Enable the feature `internal-docs` to see the documentation of these modules. They are listed in the order
//! in which a request passes through them.
//!
//! - [`listener`]: accepts TCP connections, limits their number and handles TLS.
//! - [`native`], [`faktory`], [`amqp`], `http`: one module per protocol.
//! - `workers`: runs the table of workers from `windlass_core::workers`.
//! - [`dispatch`]: executes the requests of the native and HTTP ports.
//! - [`access`]: authentication and the audit log.
//! - `namespaces`: the catalog that the namespaces of a node share.
//! - `definitions`: interprets the declarations and policies of RabbitMQ.
//! - [`routing`]: applies changes of exchanges and bindings, and publishes messages.
//! - [`queue`]: one actor per queue, around the state machine in `windlass_core::queue`.
//! - [`schedules`]: the actor that fires schedules.
//! - `outbox`: turns rows in applications' databases into jobs.
//! - [`cluster`]: membership and leadership.
//! - [`proxy`]: forwards the connections of a standby to the owner.
//! - [`cli`]: the list of commands, and those that need the engine, a store or the settings.
//! - [`fault`]: injects failures for tests.
//! - [`panic_guard`]: exits the process when an essential part panics.

#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod access;
mod alerts;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod amqp;
mod background;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod cli;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod clock;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod cluster;
pub mod config;
mod dead_letter;
mod definitions;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod dispatch;
mod dropped;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod faktory;
mod http;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod listener;
mod message;
mod namespaces;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod native;
pub mod node;
mod outbox;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod proxy;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod queue;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod routing;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod schedules;
mod series;
mod support;
pub mod testing;
mod workers;
mod workflows;

use support::{counted_bytes, mailbox, poll, task};
#[doc(inline)]
pub use windlass_store as store;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub use windlass_store::support::{fault, panic_guard, rng};
use windlass_support::{mutex, system, telemetry, text_file};
