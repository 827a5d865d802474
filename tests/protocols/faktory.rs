//! Tests the Faktory port: the exact wire format that clients depend on, unmodified clients in several
//! languages, and failures of servers, workers and connections.
//!
//! Third-party clients (Node, Python and the Rust client's own suite) are installed from their registries
//! into a test directory. If that fails, the test is skipped, except in CI.
//!
//! The Rust client and `faktory-client` have tests of their own. Those that use a server run too, except
//! three that need the standard port or start their own server.

#![expect(clippy::unwrap_used, reason = "test helpers may panic like tests")]

mod beats;
mod clients;
mod cross_protocol;
mod kill;
mod malformed;
mod peer;
mod protocol;
mod rate;
mod reservations;
mod rust_client;
mod sets;
