//! The domain of Windlass: jobs, queues, schedules, leader election, the contract of a store, and the native
//! protocol.
//!
//! This crate is pure. It has no runtime, actors, sockets, threads, clock or randomness. Time and seeds are
//! arguments, and every decision is returned as plain data ([`queue::Effects`]) that the caller carries out.
//! This allows thousands of simulated crashes per second, so all rules of queues belong here.
//!
//! # Modules
//! - [`job`]: what a client submits, what the store keeps, states and transitions; [`retry`]: delays between
//!   attempts.
//! - [`queue`]: the state machine, `apply(now, command) -> effects`.
//! - [`routing`]: exchanges, bindings and declared queues.
//! - [`transfer`]: messages for several queues, which get them all or not at all.
//! - [`schedule`]: cron and intervals, daylight-saving changes.
//! - [`cluster`]: leader election for a shared store, and fencing of former owners.
//! - [`store`]: the contract of a storage engine, the memory engine, the conformance tests.
//! - [`requests`]: requests and responses, the same for the native protocol, HTTP and the dashboard;
//!   [`wire`]: frames, handshake, codec.
//! - [`access`]: roles, access tokens, and what each may do.
//! - [`filter`]: the filter language for jobs.
//! - [`id`], [`time`], [`limits`]: basic types and all limits.
//! - [`text`], [`quantity`], [`pem`], [`suggest`]: tolerant parsing of user input; [`failure`], [`shown`]:
//!   safe display of error and user text.
//!
//! # Invariants
//! - An effect that promises durability is [`queue::Release::Durable`] and is released only after its commit.
//! - A refused command changes nothing.
//! - Nothing here reads a clock or iterates over a randomly ordered map.

pub mod access;
pub mod cluster;
pub mod failure;
pub mod filter;
pub mod id;
pub mod job;
pub mod limits;
mod names;
mod payload_path;
pub mod pem;
pub mod quantity;
pub mod queue;
mod renamed;
pub mod requests;
pub mod retry;
pub mod routing;
pub mod schedule;
pub mod shown;
pub mod store;
pub mod suggest;
pub mod text;
pub mod time;
pub mod transfer;
pub mod unique;
pub mod wire;

#[doc(hidden)]
#[expect(deprecated, reason = "released programs use them")]
pub use renamed::{api, near};
