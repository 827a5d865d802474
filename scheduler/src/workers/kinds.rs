//! Which kinds of jobs a worker on the native port is given.

use windlass_core::queue::Kinds;
use windlass_core::wire::{PROTOCOL_EXPIRY, WorkerHello};

/// The beginning of the name under which the Rust library connects. Its list of kinds has always been complete.
const RUST_CLIENT: &str = "windlass-worker/";

/// The kinds that a worker's greeting restricts it to.
///
/// Version 3 of the protocol promises a worker jobs of every kind, and other implementations may rely on that. They ask for the restriction
/// with an empty string in their list, which is not a valid kind and which older servers ignore.
pub(crate) fn of_greeting(worker: &WorkerHello, client: &str, protocol: u16) -> Kinds {
    if protocol < PROTOCOL_EXPIRY {
        // These workers know no patterns, and would fail a job that only matches one.
        Kinds::exact(&worker.kinds)
    } else if client.starts_with(RUST_CLIENT) || worker.kinds.iter().any(String::is_empty) {
        Kinds::new(&worker.kinds)
    } else {
        Kinds::default()
    }
}
