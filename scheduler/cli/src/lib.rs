//! The commands of `windlass` that are only clients of a running server, with one file per command, and the
//! parts that all commands share. The items may change in any version.
//!
//! Commands write data to stdout and messages to stderr, and report the result in the exit code.
//! `docs/reference/cli.md` documents these conventions.

#![expect(missing_docs, reason = "clap turns the doc comments of arguments into help texts")]

pub mod admin;
pub mod budget;
pub mod bulk;
pub mod connect;
pub mod deletion;
pub mod erasure;
pub mod error;
pub mod failure;
pub mod job;
pub mod messaging;
pub mod output;
pub mod process;
pub mod queue;
pub mod runner;
pub mod shell;
pub mod store;
pub mod top;
pub mod value;
pub mod worker;
pub mod workflow;

use windlass_support::{system, telemetry, text_file};
