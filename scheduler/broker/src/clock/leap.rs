//! Delays a large forward step of the system clock. A wrong time is usually corrected within minutes, and
//! following it would delete every job and message whose retention or expiry ends by that time.

use windlass_core::horizon::STEP_MS_MAX;
use windlass_core::quantity::duration_text;

/// How long a larger step is ignored, in milliseconds.
const DELAY_MS: u64 = 10 * 60_000;
/// The start of 2026. A clock that shows an earlier time has not been set yet, so its step is a correction.
const PLAUSIBLE_FROM_MS: u64 = 1_767_225_600_000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Leaps {
    /// The wall time at which the monotonic clock began, by the last reading that was followed.
    origin: u64,
    /// The monotonic time at which the ignored step was noticed, and its size.
    ignored: Option<(u64, u64)>,
}

impl Leaps {
    /// Returns the wall time for a reading of the system clock and the monotonic clock, in milliseconds.
    pub(super) fn wall(&mut self, system: u64, elapsed: u64) -> u64 {
        let expected = self.origin + elapsed;
        let step = system.saturating_sub(expected);
        if step > STEP_MS_MAX && expected >= PLAUSIBLE_FROM_MS {
            if self.ignored.is_none() {
                self.ignored = Some((elapsed, step));
                tracing::warn!("{}", self.trouble().unwrap_or_default());
            }
            if self.ignored.is_some_and(|(since, _)| elapsed < since + DELAY_MS) {
                return expected;
            }
            tracing::warn!(ms = step, "the system clock is still ahead, so the server now follows it");
        }
        *self = Leaps { origin: system.saturating_sub(elapsed), ignored: None };
        system
    }

    pub(super) fn trouble(&self) -> Option<String> {
        let (step, delay) = (duration_text(self.ignored?.1), duration_text(DELAY_MS));
        Some(format!(
            "the system clock has jumped ahead by {step}, which the server ignores for {delay}; correct the \
             clock, or restart the server if the new time is right"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = PLAUSIBLE_FROM_MS + 1;
    const YEAR: u64 = 365 * STEP_MS_MAX;

    #[test]
    fn large_step_is_followed_only_if_it_lasts() {
        let mut leaps = Leaps::default();
        for (ahead, elapsed, followed) in [
            (0, 0, 0),
            (YEAR, 10, 0),
            (0, 20, 0),
            (YEAR, DELAY_MS, 0),
            (YEAR, 2 * DELAY_MS - 1, 0),
            (YEAR, 2 * DELAY_MS, YEAR),
            (YEAR + STEP_MS_MAX, 2 * DELAY_MS, YEAR + STEP_MS_MAX),
        ] {
            assert_eq!(leaps.wall(NOW + elapsed + ahead, elapsed), NOW + elapsed + followed, "at {elapsed}");
            assert_eq!(leaps.trouble().is_some(), ahead != followed);
        }
    }

    #[test]
    fn first_setting_of_the_clock_is_followed_at_once() {
        let mut leaps = Leaps::default();
        assert_eq!([leaps.wall(5_000, 0), leaps.wall(NOW, 10)], [5_000, NOW]);
    }
}
