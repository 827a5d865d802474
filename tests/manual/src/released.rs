//! Runs the Rust program of the last release's README, or one of its examples, with today's crates.
//!
//! `WINDLASS_EXAMPLE=hello_world cargo run -p windlass-manual --example released`
//!
//! The name is not an argument, because some examples start themselves again with arguments of their own.

use std::process::ExitCode;

#[expect(clippy::allow_attributes, reason = "the lints that fire depend on the release")]
#[allow(warnings, clippy::all, reason = "released code cannot change")]
mod programs {
    include!(concat!(env!("OUT_DIR"), "/released.rs"));
}

fn main() -> ExitCode {
    let name = std::env::var("WINDLASS_EXAMPLE").unwrap_or_default();
    programs::run_program(&name).unwrap_or_else(|| {
        eprintln!("no program is named {name:?}; the build needs the commit of the last release in git");
        ExitCode::FAILURE
    })
}
