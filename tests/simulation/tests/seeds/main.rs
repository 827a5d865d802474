//! Runs each simulation with many seeds. `WINDLASS_SEEDS` sets their number, and `WINDLASS_SEED` runs one.

mod backup;
mod budgets;
mod endings;
mod node;
mod ownership;
mod placement;
mod routing;
mod streams;
mod workers;
mod workflows;

/// A simulation spends much of its time on small allocations, for which mimalloc is faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns the seeds to run: `few` in a plain `cargo test`, which is not optimised, and `many` if
/// `WINDLASS_MANY_SEEDS=1` is set, as in CI.
fn seeds(few: u64, many: u64) -> std::ops::Range<u64> {
    let default = if from_environment("WINDLASS_MANY_SEEDS") == Some(1) { many } else { few };
    match from_environment("WINDLASS_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..from_environment("WINDLASS_SEEDS").unwrap_or(default),
    }
}

fn from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}
