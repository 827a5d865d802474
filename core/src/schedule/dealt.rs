//! Tracks which scheduled times have been handled, so that none fires twice after a wrong clock is corrected.
//!
//! ```text
//!   clock right            a year ahead              right again                    a year later
//!   ──── fires ────┐       ┌── fires ──┐             ┌──── fires ────►  …           skipped ──► fires
//!   ───────────────┘ left  └───────────┘             └ dealt_until goes back
//!                    out
//! ```
//!
//! A schedule's position, [`ScheduleRecord::dealt_until`](super::ScheduleRecord::dealt_until), normally moves
//! forward with the clock. If the clock jumps ahead and is later corrected, the scheduled times that it
//! jumped over must still fire, but those that fired while it was ahead must not fire again. To tell them
//! apart, the schedule also stores the periods of time that it has handled.

use bincode::{Decode, Encode};
use bytes::Bytes;

use crate::time::Timestamp;

/// If the clock is set back by more than this many milliseconds, the change counts as a correction and the
/// new time applies immediately. After a smaller change, the schedule waits for the clock to catch up. Cron
/// has the same rule and value. Gaps between handled periods are only recorded if they are at least this
/// long.
pub const CORRECTION_MS: u64 = 3 * 3_600_000;
/// The maximum number of handled periods to keep. One is added for each outage or clock error longer than
/// [`CORRECTION_MS`].
const PERIODS_MAX: usize = 16;
/// Older versions did not store when a schedule's current handled period began. For their schedules, the
/// period is assumed to be this many milliseconds long.
const UNKNOWN_MS: u64 = 24 * 3_600_000;
const LAYOUT: u8 = 1;

/// A period in which all scheduled times have been handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) struct Period {
    /// Start, exclusive.
    pub(super) after: Timestamp,
    /// End, inclusive.
    pub(super) until: Timestamp,
}

impl Period {
    fn has(&self, at: Timestamp) -> bool {
        self.after < at && at <= self.until
    }
}

/// The periods of time whose scheduled times have been handled, meaning fired or skipped. They supplement
/// [`dealt_until`](super::ScheduleRecord::dealt_until).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Dealt {
    /// The start of the current period. All scheduled times from here to `dealt_until` have been handled,
    /// without a long gap.
    since: Timestamp,
    /// The handled periods other than the current one, sorted by start.
    others: Vec<Period>,
}

impl Dealt {
    /// Creates the state of a new schedule.
    pub(super) fn new(now: Timestamp) -> Dealt {
        Dealt { since: now, others: Vec::new() }
    }

    /// Estimates the handled periods for a schedule that was stored without them.
    pub(super) fn unknown(created_at: Timestamp, until: Timestamp) -> Dealt {
        Dealt::new(created_at.max(Timestamp(until.0.saturating_sub(UNKNOWN_MS))))
    }

    /// Encodes the state together with the record's `dealt_until`.
    pub(super) fn to_bytes(&self, until: Timestamp) -> Bytes {
        let mut out = vec![LAYOUT];
        crate::wire::encode_into(&mut out, &(until, self.since, &self.others));
        out.into()
    }

    /// Decodes the handled periods. Returns `None` if the bytes are invalid or were stored with a different
    /// `until`. The latter means that an older version has advanced the schedule without updating the
    /// periods.
    pub(super) fn from_bytes(bytes: &[u8], until: Timestamp) -> Option<Dealt> {
        let body = bytes.strip_prefix(&[LAYOUT])?;
        let (stored_until, since, others): (Timestamp, _, Vec<_>) = crate::wire::decode_exact(body).ok()?;
        (stored_until == until && others.len() <= PERIODS_MAX).then_some(Dealt { since, others })
    }

    /// Advances the schedule from `from` to `to`. The times up to `since` were skipped, and the later ones
    /// were handled.
    pub(super) fn advance(&mut self, from: Timestamp, since: Timestamp, to: Timestamp) {
        if since.since_ms(from) >= CORRECTION_MS {
            self.record_period(Period { after: self.since, until: from }, from);
            self.since = since;
        }
        self.drop_covered_periods(to);
    }

    /// Drops the recorded periods that lie within the current period, now that the schedule has advanced to
    /// `to`.
    pub(super) fn drop_covered_periods(&mut self, to: Timestamp) {
        let since = self.since;
        self.others.retain(|other| other.after < since || other.until > to);
    }

    /// Whether the clock has been set back far enough to count as a correction. `now` must be more than
    /// [`CORRECTION_MS`] before `until`, the time up to which the schedule has been handled, and also before
    /// the start of the current handled period.
    pub(super) fn is_corrected(&self, until: Timestamp, now: Timestamp) -> bool {
        until.since_ms(now) > CORRECTION_MS && now < self.since
    }

    /// Rewinds the schedule from `until` to `now` after a clock correction, and records the period up to
    /// `until` as handled.
    pub(super) fn rewind(&mut self, until: Timestamp, now: Timestamp) {
        self.record_period(Period { after: self.since, until }, now);
        self.since = now;
    }

    /// Returns the first handled period that ends after `until` and has begun by `now`.
    pub(super) fn reached(&self, until: Timestamp, now: Timestamp) -> Option<Period> {
        self.others.iter().copied().find(|other| other.until > until && other.after < now)
    }

    /// The recorded period that contains `at`.
    pub(super) fn period_of(&self, at: Timestamp) -> Option<Period> {
        self.others.iter().copied().find(|other| other.has(at))
    }

    /// Records a handled period. If there are then too many periods, `now` determines whether two past
    /// periods are merged or a future one is dropped.
    fn record_period(&mut self, period: Period, now: Timestamp) {
        if period.after >= period.until {
            return;
        }
        let place = self.others.partition_point(|other| other.after <= period.after);
        self.others.insert(place, period);
        if self.others.len() <= PERIODS_MAX {
            return;
        }
        if self.others[1].until <= now {
            // Merge the two oldest periods. They matter only if the clock is set back, and then skipping a
            // firing is better than repeating one.
            let first = self.others.remove(0);
            self.others[0].after = first.after;
        } else {
            // Drop the period furthest in the future, since the schedule will probably be deleted before that
            // period begins.
            self.others.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn at(hour: u64) -> Timestamp {
        Timestamp(hour * HOUR)
    }

    /// Later versions must be able to read these bytes.
    #[test]
    fn handled_periods_have_a_stable_encoding_and_outdated_ones_are_ignored() {
        let mut dealt = Dealt::new(Timestamp(5));
        dealt.advance(at(1), at(9), at(9));
        let bytes = dealt.to_bytes(at(9));
        let hex = hex::encode(&bytes);
        assert_eq!(hex, "01fc8062ee01fc8062ee010105fc80ee3600");
        assert_eq!(Dealt::from_bytes(&bytes, at(9)), Some(dealt));
        assert_eq!(Dealt::from_bytes(&bytes, at(10)), None, "an older version has fired since");
        for bad in [&[][..], &[2, 0], &bytes[..bytes.len() - 1]] {
            assert_eq!(Dealt::from_bytes(bad, at(9)), None);
        }
    }

    #[test]
    fn handled_period_is_recorded_only_after_a_long_gap() {
        let mut dealt = Dealt::new(at(0));
        dealt.advance(at(1), at(3), at(4));
        assert_eq!((dealt.since, dealt.others.len()), (at(0), 0));
        dealt.advance(at(4), at(8), at(9));
        assert_eq!(
            (dealt.since, dealt.period_of(at(4))),
            (at(8), Some(Period { after: at(0), until: at(4) }))
        );
        assert_eq!(dealt.period_of(at(5)), None);
    }

    /// The list stays bounded however often the clock is wrong, and past periods stay handled.
    #[test]
    fn number_of_handled_periods_per_schedule_is_bounded() {
        let mut dealt = Dealt::new(at(0));
        for outage in 0..50 {
            dealt.advance(at(outage * 10 + 1), at(outage * 10 + 10), at(outage * 10 + 10));
        }
        assert_eq!(dealt.others.len(), PERIODS_MAX);
        assert!((0..50).all(|outage| dealt.period_of(at(outage * 10 + 1)).is_some()));
        let mut until = at(1_000_000);
        for correction in 0..50 {
            let now = at(1_000 + correction);
            dealt.advance(now, until, until.plus_ms(HOUR));
            dealt.rewind(until.plus_ms(HOUR), now);
            until = until.plus_ms(10 * HOUR);
        }
        assert_eq!(dealt.others.len(), PERIODS_MAX);
    }
}
