//! Faktory's defaults for retries and reservations.

use windlass_core::limits;

/// The number of retries of a job without a `retry` field.
pub(super) const RETRY_DEFAULT: i64 = 25;
/// The reservation time of a job without `reserve_for`, in milliseconds.
pub(super) const RESERVE_MS_DEFAULT: u64 = 1_800_000;
/// The shortest reservation, in milliseconds.
pub(super) const RESERVE_MS_MIN: u64 = 60_000;

/// Converts Faktory's `retry` to a maximum number of attempts. `earlier` is the number of times that the job
/// failed before it was pushed.
pub(super) fn attempts(retry: i64, earlier: u32) -> u32 {
    let runs = u32::try_from(retry.saturating_add(1)).unwrap_or(if retry > 0 { u32::MAX } else { 1 });
    runs.saturating_sub(earlier).clamp(1, limits::ATTEMPTS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_converted_to_max_attempts() {
        let cases = [(25, 0, 26), (0, 0, 1), (-1, 0, 1), (-9, 5, 1), (2, 1, 2), (2, 9, 1)];
        for (retry, earlier, expected) in cases {
            assert_eq!(attempts(retry, earlier), expected, "{retry} {earlier}");
        }
        assert_eq!(attempts(i64::MAX, 0), limits::ATTEMPTS_MAX);
        assert_eq!(attempts(i64::MIN, 0), 1);
    }
}
