//! The Rust programs in `docs/guides` and the README. The tests in the parent folder run them, and compare
//! their output with the pages.

use std::process::ExitCode;

include!(concat!(env!("OUT_DIR"), "/guides.rs"));

/// Runs the program of the guide with this file name, without its extension.
pub fn run(name: &str) -> ExitCode {
    run_program(name).unwrap_or_else(|| {
        eprintln!("no guide named {name:?} has a Rust program");
        ExitCode::FAILURE
    })
}
