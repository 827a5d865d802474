//! Runs each simulation with many seeds. `WINDLASS_SEEDS` sets their number, and `WINDLASS_SEED` runs one.

mod node;
mod ownership;
mod placement;
mod routing;
mod streams;
mod workflows;

/// A simulation spends much of its time on small allocations, for which mimalloc is faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}
