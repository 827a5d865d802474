//! A parsed schedule that computes its firings.

use chrono::{DateTime, Duration, LocalResult, NaiveDateTime, NaiveTime, Utc};
#[cfg(test)]
use chrono_tz::Tz;
use jiff::tz::TimeZoneDatabase;

use super::crontab::Crontab;
use super::zone::Zone;
use super::{BadSchedule, ScheduleSpec, When, crontab, every};
use crate::time::Timestamp;

/// The parsed timing of a schedule, which computes when it fires. It reads no clock, since the current time
/// is always an argument.
#[derive(Debug, Clone)]
pub struct Plan {
    rule: Rule,
    /// The first and the last instant at which a firing may be due.
    bounds: (Timestamp, Timestamp),
}

#[derive(Debug, Clone)]
enum Rule {
    /// A fixed interval, counted from the time `anchor`.
    Every { every_ms: u64, anchor: Timestamp },
    /// A cron expression, evaluated in the local time of a zone.
    Cron { crontab: Box<Crontab>, zone: Zone },
}

impl Plan {
    /// Parses the timing of a schedule. Intervals count from its option `from`, or else from `created_at`.
    /// This uses the compiled-in time zone rules, while [`Plan::parse_in`] accepts other rules.
    ///
    /// ```
    /// use windlass_core::schedule::{CatchUp, Plan, ScheduleSpec, When};
    /// use windlass_core::{id::QueueName, job::{JobSpec, Payload}, time::Timestamp};
    /// let spec = ScheduleSpec {
    ///     name: "nightly".into(),
    ///     when: When::Cron("30 2 * * *".into()),
    ///     zone: "Europe/Berlin".into(),
    ///     catch_up: CatchUp::Latest,
    ///     queue: QueueName::default(),
    ///     job: JobSpec::new("report", Payload::json("{}")),
    ///     options: Default::default(),
    /// };
    /// let plan = Plan::parse(&spec, Timestamp(0))?;
    /// // On 29 March 2026 the clocks in Berlin go from 02:00 to 03:00: 02:30 fires right after the gap.
    /// let noon_before = Timestamp(1_774_695_600_000);
    /// let next = plan.next_after(noon_before).expect("daily");
    /// assert_eq!(next.to_rfc3339(), "2026-03-29T01:00:00.000Z");
    /// # Ok::<(), windlass_core::schedule::BadSchedule>(())
    /// ```
    ///
    /// # Errors
    /// [`BadSchedule`] says which part cannot be read and what is allowed there.
    pub fn parse(spec: &ScheduleSpec, created_at: Timestamp) -> Result<Plan, BadSchedule> {
        Plan::parse_in(spec, created_at, &TimeZoneDatabase::none())
    }

    /// Like [`Plan::parse`], but uses the time zone rules in `zones`. A zone that is missing there uses the
    /// compiled-in rules.
    ///
    /// # Errors
    /// The same as for [`Plan::parse`].
    pub fn parse_in(
        spec: &ScheduleSpec,
        created_at: Timestamp,
        zones: &TimeZoneDatabase,
    ) -> Result<Plan, BadSchedule> {
        spec.options_in_header()?;
        let options = &spec.options;
        let bounds = (options.from.unwrap_or(Timestamp(0)), options.until.unwrap_or(Timestamp::MAX));
        let anchor = options.from.unwrap_or(created_at);
        let interval = |every_ms| Plan { rule: Rule::Every { every_ms, anchor }, bounds };
        match &spec.when {
            When::EveryMs(every_ms) => every::check(*every_ms).map(interval),
            When::Cron(text) => match text.trim().strip_prefix("@every ") {
                Some(duration) => every::parse(duration).map(interval),
                None => {
                    let crontab = Box::new(crontab::parse(text)?);
                    Ok(Plan { rule: Rule::Cron { crontab, zone: Zone::find(&spec.zone, zones)? }, bounds })
                }
            },
        }
    }

    /// The first firing strictly after `after`. `None` if there is none up to the option `until`, or until
    /// 2100, where the calendar of the `cron` crate ends. The work is bounded for every expression.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        self.next_ignoring_bounds(self.not_before_start(after)).filter(|next| *next <= self.bounds.1)
    }

    /// Moves the exclusive start of a search to just before the option `from`, if it is earlier.
    fn not_before_start(&self, after: Timestamp) -> Timestamp {
        after.max(Timestamp(self.bounds.0.0.saturating_sub(1)))
    }

    /// Like [`Plan::next_after`], but without the options `from` and `until`.
    pub(super) fn next_ignoring_bounds(&self, after: Timestamp) -> Option<Timestamp> {
        match &self.rule {
            Rule::Every { every_ms, anchor } => {
                if after < *anchor {
                    // `after` can be earlier than the schedule's creation time (`anchor`) if the clock was
                    // ahead when the schedule was created.
                    let whole = (anchor.since_ms(after) - 1) / every_ms;
                    return Some(Timestamp(anchor.0 - every_ms * whole));
                }
                let whole = after.since_ms(*anchor) / every_ms;
                anchor.0.checked_add(every_ms.checked_mul(whole + 1)?).map(Timestamp)
            }
            Rule::Cron { crontab, zone } => {
                let next = crontab.next_after(zone, after.to_utc()?)?;
                u64::try_from(next.timestamp_millis()).ok().map(Timestamp)
            }
        }
    }

    /// The first `count` firings after `after`, or fewer at the end of the calendar.
    pub fn next_n(&self, after: Timestamp, count: usize) -> Vec<Timestamp> {
        std::iter::successors(self.next_after(after), |last| self.next_after(*last)).take(count).collect()
    }

    /// Returns the number of firings in `(after, until]` for an interval schedule, and `None` for a cron
    /// schedule.
    pub(super) fn count_by_arithmetic(&self, after: Timestamp, until: Timestamp) -> Option<u64> {
        match &self.rule {
            Rule::Every { every_ms, anchor } => {
                // `upto` counts the firings between the Unix epoch and `at`.
                let upto = |at: Timestamp| at.0.saturating_add(every_ms - anchor.0 % every_ms) / every_ms;
                let (after, until) = (self.not_before_start(after), until.min(self.bounds.1));
                Some(upto(until) - upto(after.min(until)))
            }
            Rule::Cron { .. } => None,
        }
    }
}

impl Crontab {
    /// Returns the next firing after `after`, following the daylight-saving rules in [`super`]. When the
    /// clocks go back, an hour occurs twice, and a schedule with a wildcard fires during both occurrences.
    /// The firings of the second occurrence come after all those of the first, and before any later firing.
    fn next_after(&self, zone: &Zone, after: DateTime<Utc>) -> Option<DateTime<Utc>> {
        let local = zone.local(after)?;
        let first = || self.first_occurrence(zone, local, after);
        match zone.instants(local) {
            LocalResult::Ambiguous(_, later) if self.has_time_wildcard && after >= later => {
                self.second_occurrence(zone, local, local).or_else(first)
            }
            LocalResult::Ambiguous(earlier, later) if self.has_time_wildcard => match first() {
                Some(first) if is_first_occurrence(zone, first) => Some(first),
                // Search the second occurrence of the repeated hour from the beginning. That hour began no
                // earlier than the current local time minus the size of the clock change.
                first => {
                    let start = local - (later - earlier) - Duration::seconds(1);
                    self.second_occurrence(zone, start, local).or(first)
                }
            },
            _ => first(),
        }
    }

    /// Returns the earliest firing after `after`, ignoring the second occurrence of any repeated local time.
    /// The search starts at `local`, the local time at `after`, since all earlier local times have already
    /// occurred. The loop only repeats if `after` is in the second occurrence of a repeated hour.
    fn first_occurrence(
        &self,
        zone: &Zone,
        local: NaiveDateTime,
        after: DateTime<Utc>,
    ) -> Option<DateTime<Utc>> {
        let mut nominal = local;
        loop {
            nominal = self.nominal_after(nominal)?;
            let instant = match zone.instants(nominal) {
                LocalResult::Single(at) | LocalResult::Ambiguous(at, _) => at,
                LocalResult::None if self.every_hour => continue,
                LocalResult::None => end_of_gap(zone, nominal)?,
            };
            if instant > after {
                return Some(instant);
            }
        }
    }

    /// Finds the first matching local time after `start` within the repeated hour that contains `local`, and
    /// returns the instant at which it occurs for the second time.
    fn second_occurrence(
        &self,
        zone: &Zone,
        start: NaiveDateTime,
        local: NaiveDateTime,
    ) -> Option<DateTime<Utc>> {
        let mut nominal = start;
        loop {
            nominal = self.nominal_after(nominal)?;
            match zone.instants(nominal) {
                LocalResult::Ambiguous(_, later) => return Some(later),
                _ if nominal > local => return None,
                _ => {}
            }
        }
    }

    /// Returns the next local date and time that matches the expression, ignoring daylight saving. The
    /// calendar is searched as if in UTC, which has no gaps or repeated hours.
    fn nominal_after(&self, nominal: NaiveDateTime) -> Option<NaiveDateTime> {
        let mut after = nominal;
        loop {
            let next = |calendar: &cron::Schedule| calendar.after(&after.and_utc()).next();
            let found = self.calendars.iter().filter_map(next).min()?.naive_utc();
            let Some(days) = &self.days else { return Some(found) };
            let day = days.first_from(found.date(), crontab::LAST_YEAR)?;
            if day == found.date() {
                return Some(found);
            }
            after = day.and_time(NaiveTime::MIN) - Duration::seconds(1);
        }
    }
}

/// Whether the local time at `at` will occur a second time, because the clocks are about to go back.
fn is_first_occurrence(zone: &Zone, at: DateTime<Utc>) -> bool {
    let instants = zone.local(at).map_or(LocalResult::None, |local| zone.instants(local));
    matches!(instants, LocalResult::Ambiguous(earlier, _) if earlier == at)
}

/// Returns the first instant after the daylight-saving gap that contains the local time `nominal`.
fn end_of_gap(zone: &Zone, nominal: NaiveDateTime) -> Option<DateTime<Utc>> {
    let shows = |minutes: i64| zone.instants(nominal + Duration::minutes(minutes)).earliest();
    // Gaps last between a quarter of an hour and a day (Samoa in 2011).
    let reached = (1..=2 * 24 * 4).map(|quarter| quarter * 15).find(|minutes| shows(*minutes).is_some())?;
    let first = (reached - 15..=reached).find_map(shows)?;
    // Offsets change at whole minutes of UTC; the nominal time may contain seconds.
    Some(first - Duration::seconds(first.timestamp().rem_euclid(60)))
}

#[cfg(test)]
#[path = "plan_test.rs"]
mod tests;
