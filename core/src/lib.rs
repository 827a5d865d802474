//! The engine of Windlass: the rules of queues, workers, schedules, routing, workflows and leader election,
//! and the contract of a store.
//!
//! Applications use `windlass-worker` instead. The items of this crate are public because the server uses
//! them, and may change in any version.
//!
//! This crate has no runtime, actors, sockets, threads, clock or randomness. Time and seeds are arguments,
//! and every decision is returned as plain data ([`queue::Effects`]) that the caller carries out. This allows
//! thousands of simulated crashes per second, so all rules of queues belong here.
//!
//! It exports the modules of `windlass-protocol` again, and extends some of them. The code map in
//! `ARCHITECTURE.md` lists the modules of both crates, and each module uses only those below it.
//!
//! # Invariants
//! An effect that tells a client its change is durable is marked [`queue::Release::Durable`], and is carried
//! out only after the commit.
//! - A refused command changes nothing.
//! - Nothing here reads a clock or iterates over a randomly ordered map.

pub mod alert;
mod announcement;
pub mod backup;
pub mod budget;
pub mod catalog;
pub mod cluster;
mod damage;
mod ends;
pub mod erasure;
pub mod horizon;
pub mod output;
pub mod queue;
pub mod repair;
pub mod routing;
pub mod schedule;
pub mod series;
pub mod step;
pub mod store;
pub mod stream;
pub mod transfer;
pub mod workers;
pub mod workflow;

use windlass_protocol::codec;
pub use windlass_protocol::{
    access, attempt_log, connection_memory, failure, filter, hidden, id, job, limits, namespace, pem,
    quantity, requests, retry, shown, suggest, text, time, unique, wire,
};
