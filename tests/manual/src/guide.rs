//! Runs the Rust program of one guide against the server in `WINDLASS_SERVER`.
//!
//! `cargo run -p windlass-manual --example guide retries`

fn main() -> std::process::ExitCode {
    windlass_manual::run(&std::env::args().nth(1).unwrap_or_default())
}
