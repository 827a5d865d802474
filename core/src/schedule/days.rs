//! The days that `L`, `W` and `#` select in a cron expression. The `cron` crate cannot search for them.

use std::collections::BTreeSet;

use chrono::{Datelike as _, NaiveDate};

const SUNDAY: u32 = 0;
const MONDAY: u32 = 1;
const FRIDAY: u32 = 5;
const SATURDAY: u32 = 6;

/// An item of the field for the day of month or the day of week. Days of the week count from Sunday = 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DayRule {
    /// `L`, `L-3`: this many days before the last day of the month.
    BeforeLast(u32),
    /// `15W`: the day from Monday to Friday that is nearest to this day, within the same month.
    NearestWorkday(u32),
    /// `LW`: the last day from Monday to Friday.
    LastWorkday,
    /// `5L`: the last such day of the week in the month.
    LastOf(u32),
    /// `Mon#2`: the nth such day of the week in the month.
    Nth { weekday: u32, nth: u32 },
}

impl DayRule {
    fn matches(self, date: NaiveDate) -> bool {
        let (day, last) = (date.day(), u32::from(date.num_days_in_month()));
        let weekday = date.weekday().num_days_from_sunday();
        match self {
            DayRule::BeforeLast(days) => day + days == last,
            DayRule::LastWorkday => DayRule::NearestWorkday(last).matches(date),
            DayRule::NearestWorkday(wanted) if wanted > last => false,
            DayRule::NearestWorkday(wanted) => match weekday {
                SATURDAY | SUNDAY => false,
                _ if day == wanted => true,
                // A Saturday moves to Friday, and so does a Sunday that ends the month.
                FRIDAY => wanted == day + 1 || wanted == day + 2 && wanted == last,
                // A Sunday moves to Monday, and so does a Saturday that begins the month.
                MONDAY => wanted + 1 == day || wanted == 1 && day == 3,
                _ => false,
            },
            DayRule::LastOf(wanted) => weekday == wanted && day + 7 > last,
            DayRule::Nth { weekday: wanted, nth } => weekday == wanted && day.div_ceil(7) == nth,
        }
    }
}

/// The days that an expression with a [`DayRule`] matches.
#[derive(Debug, Clone)]
pub(super) struct Days {
    /// The numbers and rules of the field for the day of month.
    pub(super) of_month: (BTreeSet<u32>, Vec<DayRule>),
    /// The numbers and rules of the field for the day of week.
    pub(super) of_week: (BTreeSet<u32>, Vec<DayRule>),
    /// Whether a day must match both fields, and not just one.
    pub(super) needs_both: bool,
}

impl Days {
    /// Returns the first matching day from `start` to the end of `last_year`.
    pub(super) fn first_from(&self, start: NaiveDate, last_year: i32) -> Option<NaiveDate> {
        start.iter_days().take_while(|date| date.year() <= last_year).find(|date| self.matches(*date))
    }

    fn matches(&self, date: NaiveDate) -> bool {
        let has = |(numbers, rules): &(BTreeSet<u32>, Vec<DayRule>), number| {
            numbers.contains(&number) || rules.iter().any(|rule| rule.matches(date))
        };
        let of_month = has(&self.of_month, date.day());
        let of_week = has(&self.of_week, date.weekday().num_days_from_sunday());
        if self.needs_both { of_month && of_week } else { of_month || of_week }
    }
}
