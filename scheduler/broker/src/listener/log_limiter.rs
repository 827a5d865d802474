//! Rate-limits log lines that any network client can trigger, so that they cannot fill the disk. Suppressed
//! lines are counted.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of log lines per [`WINDOW`].
const LINES_MAX: u32 = 10;
/// Length of the rate limit's time window.
const WINDOW: Duration = Duration::from_secs(10);

/// Counts written and suppressed lines.
#[derive(Debug, Default)]
pub struct LogLimiter {
    state: Mutex<LogWindow>,
}

#[derive(Debug, Default)]
struct LogWindow {
    began: Option<Instant>,
    logged: u32,
    left_out: u64,
}

impl LogLimiter {
    /// Returns `None` if the line must be suppressed. Otherwise returns the number of lines suppressed since
    /// the last one that was logged.
    pub fn pass(&self) -> Option<u64> {
        self.pass_at(Instant::now())
    }

    fn pass_at(&self, now: Instant) -> Option<u64> {
        // Lock poisoning is harmless here, because the counters are consistent after every step.
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.began.is_none_or(|began| now.duration_since(began) >= WINDOW) {
            state.began = Some(now);
            state.logged = 0;
        }
        if state.logged >= LINES_MAX {
            state.left_out += 1;
            return None;
        }
        state.logged += 1;
        Some(std::mem::take(&mut state.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_over_the_rate_limit_are_suppressed_and_counted() {
        let limiter = LogLimiter::default();
        let start = Instant::now();
        let logged = (0..1_000).filter(|_| limiter.pass_at(start).is_some()).count();
        assert_eq!(logged, LINES_MAX as usize);
        assert_eq!(limiter.pass_at(start + WINDOW), Some(1_000 - u64::from(LINES_MAX)));
        assert_eq!(limiter.pass_at(start + WINDOW), Some(0));
    }
}
