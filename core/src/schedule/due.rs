//! Decides which scheduled times are due to fire, applying the catch-up policy to those that were missed.

use super::{CatchUp, Plan};
use crate::time::Timestamp;

/// The maximum count of missed times for a cron schedule. A longer outage is reported as this many. Missed
/// times of an interval schedule are always counted exactly.
pub const MISSED_COUNT_MAX: u64 = 10_000;

/// How late a firing may be and still count as on time, in milliseconds. A slow store or a suspended process
/// must not make [`CatchUp::Skip`] drop a firing, or [`CatchUp::Latest`] merge several.
pub const LATE_MS_MAX: u64 = 60_000;

/// Result of [`Plan::due`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    /// The scheduled time to fire, if any. After firing, call [`Plan::due`] again from this time, since more
    /// may be due.
    pub fire: Option<Timestamp>,
    /// The number of scheduled times that the catch-up policy skipped.
    pub skipped: u64,
    /// After the firing in `fire`, all scheduled times up to this one count as handled.
    pub until: Timestamp,
}

/// Returns the latest instant at which a time that has not fired counts as missed.
fn missed_until(now: Timestamp, serving_since: Timestamp) -> Timestamp {
    let on_time_from = serving_since.0.max(now.0.saturating_sub(LATE_MS_MAX));
    Timestamp(on_time_from.saturating_sub(1).min(now.0))
}

impl Plan {
    /// Returns the next firing that is due in `(after, now]`. Scheduled times since `serving_since` (the
    /// start of this server) that are less than [`LATE_MS_MAX`] late are fired one by one. Older times count
    /// as missed and are handled according to `catch_up`.
    ///
    /// The work is bounded, even after years of downtime. It takes a binary search to find the latest missed
    /// time, and at most [`MISSED_COUNT_MAX`] steps to count the missed times.
    pub fn due(&self, after: Timestamp, now: Timestamp, serving_since: Timestamp, catch_up: CatchUp) -> Due {
        let missed = self.latest_in(after, missed_until(now, serving_since));
        match (missed, catch_up) {
            (Some(latest), CatchUp::Latest) => {
                let skipped = self.count_in(after, latest) - 1;
                Due { fire: Some(latest), skipped, until: latest }
            }
            (missed, _) => {
                let skipped = missed.map_or(0, |latest| self.count_in(after, latest));
                let from = missed.unwrap_or(after);
                let fire = self.next_after(from).filter(|next| *next <= now);
                Due { fire, skipped, until: fire.unwrap_or(from) }
            }
        }
    }

    /// Like [`Plan::due`], but fires for each of the latest `max` missed times, oldest first.
    pub(super) fn due_all(
        &self,
        after: Timestamp,
        now: Timestamp,
        serving_since: Timestamp,
        max: u32,
    ) -> Due {
        let missed_until = missed_until(now, serving_since);
        let has_too_many = |from: u64| {
            let times = std::iter::successors(self.next_after(Timestamp(from)), |at| self.next_after(*at));
            times.take_while(|at| *at <= missed_until).nth(max as usize).is_some()
        };
        let (mut start, mut skipped) = (after, 0);
        if has_too_many(after.0) {
            start = Timestamp(first_without(after.0, missed_until.0, has_too_many));
            skipped = self.count_in(after, start);
        }
        let fire = self.next_after(start).filter(|at| *at <= now);
        Due { fire, skipped, until: fire.unwrap_or(start) }
    }

    /// The latest scheduled time in `(after, until]`, by binary search.
    pub(super) fn latest_in(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        let another = |from: u64| self.next_after(Timestamp(from)).is_some_and(|next| next <= until);
        if after >= until || !another(after.0) {
            return None;
        }
        Some(Timestamp(first_without(after.0, until.0, another)))
    }

    /// Counts the scheduled times in `(after, until]`, which must contain at least one. For a cron schedule
    /// the count is capped at [`MISSED_COUNT_MAX`].
    pub(super) fn count_in(&self, after: Timestamp, until: Timestamp) -> u64 {
        self.count_by_arithmetic(after, until)
            .unwrap_or_else(|| {
                let mut next = self.next_after(after);
                let mut count = 0;
                while let Some(at) = next.filter(|at| *at <= until && count < MISSED_COUNT_MAX) {
                    count += 1;
                    next = self.next_after(at);
                }
                count
            })
            .max(1)
    }
}

/// Returns the smallest number for which `has` is false. It must be true for `with` and false for `without`.
fn first_without(mut with: u64, mut without: u64, has: impl Fn(u64) -> bool) -> u64 {
    while without - with > 1 {
        let middle = with + (without - with) / 2;
        if has(middle) { with = middle } else { without = middle }
    }
    without
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::When;
    use crate::schedule::tests::spec;
    use proptest::prelude::*;

    const DAY: u64 = 24 * 3_600_000;
    /// 2026-01-01T00:00:00Z.
    const START: Timestamp = Timestamp(1_767_225_600_000);

    fn plan(when: When) -> Plan {
        Plan::parse(&spec(when, "UTC"), START).expect("plan")
    }

    fn cron(text: &str) -> Plan {
        plan(When::Cron(text.to_owned()))
    }

    #[test]
    fn missed_times_follow_the_catch_up_policy() {
        let hourly = cron("@hourly");
        // The server was down from 00:30 to 10:15 and missed the times 01:00 to 10:00.
        let (after, now) = (START.plus_ms(DAY / 48), START.plus_ms(DAY / 24 * 41 / 4));
        let ten = START.plus_ms(DAY / 24 * 10);
        assert_eq!(
            hourly.due(after, now, now, CatchUp::Latest),
            Due { fire: Some(ten), skipped: 9, until: ten }
        );
        assert_eq!(hourly.due(after, now, now, CatchUp::Skip), Due { fire: None, skipped: 10, until: ten });
        assert_eq!(hourly.due(ten, now, now, CatchUp::Latest), Due { fire: None, skipped: 0, until: ten });
    }

    /// If the server starts one millisecond after a scheduled time, that time counts as missed.
    #[test]
    fn firing_due_just_before_the_server_starts_counts_as_missed() {
        let (hourly, one) = (cron("@hourly"), START.plus_ms(DAY / 24));
        for (since, skip) in [(one, Some(one)), (one.plus_ms(1), None)] {
            let fire = |policy| hourly.due(START, one.plus_ms(1), since, policy).fire;
            assert_eq!((fire(CatchUp::Latest), fire(CatchUp::Skip)), (Some(one), skip));
        }
    }

    /// A slow server still fires every scheduled time, with either policy.
    #[test]
    fn slow_server_skips_no_firing() {
        let every = plan(When::EveryMs(1_000));
        for policy in [CatchUp::Latest, CatchUp::Skip] {
            let (now, mut after) = (START.plus_ms(30_500), START.plus_ms(20_000));
            for second in 21..=30 {
                let due = every.due(after, now, START, policy);
                assert_eq!(
                    due,
                    Due {
                        fire: Some(START.plus_ms(second * 1_000)),
                        skipped: 0,
                        until: START.plus_ms(second * 1_000)
                    }
                );
                after = due.until;
            }
            assert_eq!(every.due(after, now, START, policy).fire, None);
        }
    }

    /// The schedule has missed one firing per second for ten years. The result must be computed quickly, and
    /// the count must be exact for an interval schedule.
    #[test]
    fn catching_up_after_years_of_downtime_takes_bounded_work() {
        let now = START.plus_ms(10 * 365 * DAY);
        let due = cron("* * * * * *").due(START, now, now, CatchUp::Latest);
        assert_eq!((due.fire, due.skipped), (Some(Timestamp(now.0 - 1_000)), MISSED_COUNT_MAX - 1));
        let due = plan(When::EveryMs(1_000)).due(START, now, now, CatchUp::Skip);
        assert_eq!((due.fire, due.skipped), (Some(now), 10 * 365 * DAY / 1_000 - 1));
    }

    #[test]
    fn schedule_does_not_fire_while_the_clock_is_behind_its_last_firing() {
        let due = cron("@hourly").due(START.plus_ms(DAY), START, START, CatchUp::Latest);
        assert_eq!(due, Due { fire: None, skipped: 0, until: START.plus_ms(DAY) });
    }

    proptest! {
        /// Regardless of when `due` is called, every scheduled time is fired or skipped exactly once, in
        /// order.
        #[test]
        #[ignore = "long"]
        fn every_scheduled_time_is_fired_or_skipped_exactly_once(
            text in prop::sample::select(vec!["*/7 * * * *", "0 */3 * * *", "30 2 * * *", "0 0 1 * 1", "@every 11m"]),
            steps in prop::collection::vec((0u64..3 * DAY, any::<bool>()), 1..12),
            skip: bool,
        ) {
            let plan = cron(text);
            let policy = if skip { CatchUp::Skip } else { CatchUp::Latest };
            let (mut now, mut after, mut serving) = (START, START, START);
            let (mut fired, mut skipped) = (Vec::new(), 0);
            for (step, restart) in steps {
                now = now.plus_ms(step);
                if restart {
                    serving = now;
                }
                loop {
                    let due = plan.due(after, now, serving, policy);
                    prop_assert!(due.until >= after);
                    (after, skipped) = (due.until, skipped + due.skipped);
                    match due.fire {
                        Some(at) => fired.push(at),
                        None => break,
                    }
                }
            }
            prop_assert!(fired.windows(2).all(|pair| pair[0] < pair[1]));
            let mut all = Vec::new();
            let mut at = START;
            while let Some(next) = plan.next_after(at).filter(|next| *next <= now) {
                all.push(next);
                at = next;
            }
            prop_assert_eq!(all.len() as u64, fired.len() as u64 + skipped);
            prop_assert!(fired.iter().all(|at| all.contains(at)));
        }
    }
}
