//! The types that the Windlass server and its clients share: ids, jobs, operations, frames and errors.
//!
//! Applications use `windlass-worker`, which re-exports the types that they need. The other items may change
//! in any version.
//!
//! Like the engine in `windlass-core`, this crate has no runtime, sockets, threads, clock or randomness. The
//! code map in `ARCHITECTURE.md` lists its modules, and each module uses only those below it.

pub mod access;
pub mod alert;
pub mod attempt_log;
pub mod budget;
pub mod codec;
pub mod connection_memory;
pub mod failure;
pub mod filter;
pub mod hidden;
pub mod id;
pub mod job;
mod json;
pub mod limits;
mod names;
pub mod namespace;
pub mod output;
pub mod pem;
pub mod quantity;
pub mod requests;
pub mod retry;
pub mod routing;
pub mod schedule;
pub mod series;
pub mod shown;
pub mod step;
pub mod store;
pub mod stream;
pub mod suggest;
pub mod text;
pub mod time;
pub mod wire;
pub mod workflow;

pub use job::unique;
