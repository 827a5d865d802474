//! Which kinds of jobs a worker on the native port is given.

use std::sync::LazyLock;

use windlass_core::queue::Kinds;
use windlass_core::wire::{PROTOCOL_EXPIRY, WorkerHello};

use crate::listener::LogLimiter;

/// The beginning of the name under which the Rust library connects. Its list of kinds has always been complete.
const RUST_CLIENT: &str = "windlass-worker/";

/// Warns of a kind such as `send_*`, which matches only itself. It is not refused, because the worker's other kinds work.
pub(super) fn warn_of_false_pattern(worker: &WorkerHello) {
    static WARNINGS: LazyLock<LogLimiter> = LazyLock::new(LogLimiter::default);
    let is_false_pattern = |kind: &&String| kind.split('.').any(|word| word != "*" && word.contains('*'));
    if let Some(kind) = worker.kinds.iter().find(is_false_pattern)
        && let Some(suppressed) = WARNINGS.pass()
    {
        tracing::warn!(
            worker = ?worker.name,
            ?kind,
            suppressed,
            "a kind of this worker is not a pattern: * is a wildcard only as a whole word between dots, as in send.*"
        );
    }
}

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
