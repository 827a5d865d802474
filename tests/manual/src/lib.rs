//! The Rust programs in `docs/guides`. `test_guides.py` runs them, and compares their output with the pages.

use std::process::{ExitCode, Termination};

include!(concat!(env!("OUT_DIR"), "/guides.rs"));

/// Runs the program of the guide with this file name, without its extension.
#[must_use]
pub fn run(name: &str) -> ExitCode {
    run_guide(name).unwrap_or_else(|| {
        eprintln!("no guide named {name:?} has a Rust program");
        ExitCode::FAILURE
    })
}
