//! The actors of the Windlass server, and the execution of its requests. The ports are in the crates above,
//! and this crate uses none of them. Its items may change in any version.
//!
//! The main modules, in the order in which a request passes through them:
//!
//! - [`listener`]: accepts TCP connections, limits their number and handles TLS.
//! - [`access`]: authentication and the audit log.
//! - [`dispatch`]: executes the requests of the native and HTTP ports.
//! - [`workers`]: tracks connected workers and their leases, and fetches jobs for them.
//! - [`definitions`]: interprets the declarations and policies of RabbitMQ.
//! - [`message`] and [`dead_letter`]: convert AMQP messages to jobs, and publish those that died.
//! - [`routing`]: applies changes of exchanges and bindings, and publishes messages.
//! - [`queue`]: one actor per queue, around the state machine in `windlass_core::queue`.
//!
//! These work in the background:
//!
//! - [`schedules`]: the actor that fires schedules.
//! - [`budgets`]: commits draws, and wakes the jobs that wait for room.
//! - [`outbox`]: turns rows in applications' databases into jobs.
//! - [`cluster`]: membership and leadership.
//! - [`namespaces`]: the catalog that the namespaces of a node share.

pub mod access;
pub mod alerts;
pub mod background;
pub mod budgets;
pub mod clock;
pub mod cluster;
pub mod dead_letter;
pub mod definitions;
pub mod dispatch;
pub mod dropped;
pub mod listener;
pub mod message;
pub mod namespaces;
pub mod outbox;
pub mod queue;
pub mod routing;
pub mod schedules;
mod series;
pub mod support;
pub mod workers;
pub mod workflows;

use support::{counted_bytes, mailbox, poll, task};
use windlass_store as store;
use windlass_store::support::{fault, panic_guard, rng};
use windlass_support::{mutex, system, text_file};
