//! The types and rules of Windlass: jobs, queues, schedules, routing, leader election, the contract of a
//! store, and the native protocol.
//!
//! Applications normally use `windlass-worker`, which re-exports the types that they need.
//!
//! This crate has no runtime, actors, sockets, threads, clock or randomness. Time and seeds are arguments,
//! and every decision is returned as plain data ([`queue::Effects`]) that the caller carries out. This allows
//! thousands of simulated crashes per second, so all rules of queues belong here.
//!
//! The crate has two layers: the types and the protocol, and above them the engine that the server runs. The
//! code map in `ARCHITECTURE.md` lists the modules of both, and each module uses only those below it.
//!
//! # Modules for applications
//! - [`job`]: new and stored jobs, their states and transitions.
//! - [`retry`], [`unique`]: delays between attempts, and unique jobs.
//! - [`routing`]: exchanges, bindings and declared queues.
//! - [`schedule`]: cron expressions and intervals, including daylight-saving changes.
//! - [`requests`]: requests and responses, shared by the native protocol, HTTP and the dashboard.
//! - [`access`]: roles, access tokens and permissions.
//! - [`namespace`]: names and settings of namespaces.
//! - [`filter`]: the filter language for jobs.
//! - [`store`]: the contract of a storage engine, the memory engine and the conformance tests.
//! - [`id`], [`time`], [`limits`]: basic types and all limits.
//!
//! # Internal modules
//! These modules are public because the server uses them. The feature `internal-docs` shows their
//! documentation.
//!
//! - [`queue`]: the state machine of a queue, `apply(now, command) -> effects`.
//! - [`transfer`]: stores a message in all of its queues or in none.
//! - [`workflow`], [`step`]: the coordinator of workflows, and the stored steps and signals of jobs.
//! - [`cluster`]: leader election for a shared store, and fencing of former owners.
//! - [`backup`]: the rules of the continuous backup.
//! - [`connection_memory`]: divides the memory for requests, responses and deliveries among connections.
//! - [`repair`]: makes the records that were saved from a damaged store consistent.
//! - [`horizon`]: suspends deletions after a jump of the clock, and in a paused copy.
//! - [`series`]: the history of counters and histograms that the dashboard charts.
//! - [`wire`]: frames, handshake and codec of the native protocol.
//! - [`text`], [`quantity`], [`pem`], [`suggest`]: tolerant parsing of user input.
//! - [`failure`], [`shown`]: safe display of errors and of text from users.
//! - [`attempt_log`]: the log lines at the end of an attempt's error.
//!
//! # Invariants
//! An effect that tells a client its change is durable is marked [`queue::Release::Durable`], and is carried
//! out only after the commit.
//! - A refused command changes nothing.
//! - Nothing here reads a clock or iterates over a randomly ordered map.

pub mod access;
pub mod alert;
mod announcement;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod attempt_log;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod backup;
pub mod catalog;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod cluster;
mod codec;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod connection_memory;
mod damage;
mod ends;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod failure;
pub mod filter;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod horizon;
pub mod id;
pub mod job;
mod json;
pub mod limits;
mod names;
pub mod namespace;
pub mod output;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod pem;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod quantity;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod queue;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod repair;
pub mod requests;
pub mod retry;
pub mod routing;
pub mod schedule;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod series;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod shown;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod step;
pub mod store;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod stream;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod suggest;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod text;
pub mod time;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod transfer;
pub mod unique;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod wire;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod workflow;
