//! Decides the outcome of a shell job whose command could not be started.

use std::io;
use std::time::Duration;

use rustix::io::Errno;
use windlass_worker::Verdict;

/// How long a job waits if the worker lacks the resources to start it.
const SHORTAGE_DELAY: Duration = Duration::from_secs(2);

/// `place` is empty or names the working directory, as in ` in /srv`.
pub(super) fn not_started(error: &io::Error, place: &str) -> Verdict {
    let text = format!("could not start the command{place}: {error}");
    match Errno::from_io_error(error) {
        Some(Errno::TOOBIG) => Verdict::dead(format!("{text}; put a long command into a script")),
        // The job has not run and is not the cause, so it uses no attempt.
        Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN | Errno::NOMEM) => {
            tracing::warn!("{text}; the job waits; lower --concurrency, or raise the limits of the worker");
            Verdict::Snooze(SHORTAGE_DELAY)
        }
        _ => Verdict::retry(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortage_of_the_worker_uses_no_attempt() {
        let verdict = |errno: Errno| not_started(&errno.into(), "");
        assert_eq!([Errno::MFILE, Errno::AGAIN].map(verdict), [const { Verdict::Snooze(SHORTAGE_DELAY) }; 2]);
        assert!(matches!(verdict(Errno::NOENT), Verdict::Retry { .. }));
    }
}
