//! Runs the scenarios that all libraries share, with a real worker and with the fake. The README of
//! `worker/conformance` describes their format.

mod fake;
mod handler;
mod scenarios;
mod server;
