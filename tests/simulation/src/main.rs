//! Runs seeds of the simulation and ends in a verdict.

mod command;

/// A run mostly allocates and frees small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    command::main()
}
