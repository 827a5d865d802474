//! Checks the job kinds that a worker declares.

use std::sync::LazyLock;

use windlass_core::wire::WorkerHello;

use crate::listener::LogLimiter;

/// Warns about a kind such as `send_*`, which looks like a pattern but matches only itself. The worker is not
/// refused, because its other kinds work.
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
            "a job kind of this worker contains * but is matched literally; * is a wildcard \
             only as a whole dot-separated word, as in send.*"
        );
    }
}
