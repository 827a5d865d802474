//! Contains no code. Its manifest enables features of dependencies, so that `cargo run` and `cargo test`
//! compile the same crates.
