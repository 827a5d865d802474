//! Parses cron expressions with the semantics of crontab, and converts them for the `cron` crate.
//!
//! The `cron` crate requires seconds, counts weekdays from Sunday = 1, combines day of month and day of week
//! with "and", and may expand a range before checking its bounds. So this module parses and checks every
//! field, and passes it on as a list of numbers. The crate only searches the calendar. It does not
//! know `L`, `W` and `#`, so with these it searches all days, and [`Days`] selects among them.

use std::collections::BTreeSet;
use std::str::FromStr;

use super::BadSchedule;
use super::days::{DayRule, Days};
use crate::job::clip;
use crate::limits;

/// A field of an expression: its name in errors, its range, and names of its values.
struct CronField {
    name: &'static str,
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MONTHS: &[&str] = &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

const SECOND: CronField = CronField { name: "second", min: 0, max: 59, names: &[] };
const MINUTE: CronField = CronField { name: "minute", min: 0, max: 59, names: &[] };
const HOUR: CronField = CronField { name: "hour", min: 0, max: 23, names: &[] };
const DAY: CronField = CronField { name: "day of month", min: 1, max: 31, names: &[] };
const MONTH: CronField = CronField { name: "month", min: 1, max: 12, names: MONTHS };
/// In crontab, both 0 and 7 are Sunday.
const WEEKDAY: CronField = CronField { name: "day of week", min: 0, max: 7, names: WEEKDAYS };
/// The year field, limited to the range that the `cron` crate supports.
const YEAR: CronField = CronField { name: "year", min: 1970, max: LAST_YEAR.unsigned_abs(), names: &[] };
/// The last year that the `cron` crate supports.
pub(super) const LAST_YEAR: i32 = 2100;

/// The values of one field.
struct CronValues {
    /// Whether the text starts with `*` or `?`.
    wildcard: bool,
    set: BTreeSet<u32>,
    rules: Vec<DayRule>,
}

impl CronValues {
    fn list(&self) -> String {
        let numbers: Vec<String> = self.set.iter().map(u32::to_string).collect();
        numbers.join(",")
    }
}

/// A parsed expression.
#[derive(Debug, Clone)]
pub(super) struct Crontab {
    /// The calendars to search. There are two if both day of month and day of week are restricted, and a time
    /// then needs to match only one of them.
    pub(super) calendars: Vec<cron::Schedule>,
    /// The matching days, if the expression has `L`, `W` or `#`. The calendar then contains every day.
    pub(super) days: Option<Days>,
    /// Whether the second, minute or hour field has a wildcard. Such an expression describes an interval
    /// rather than a time of day.
    pub(super) has_time_wildcard: bool,
    /// Whether the expression matches all 24 hours.
    pub(super) every_hour: bool,
}

/// Parses five fields (second 0), six (seconds first), seven (year last), or a macro such as `@daily`.
pub(super) fn parse(text: &str) -> Result<Crontab, BadSchedule> {
    if text.len() > limits::CRON_BYTES_MAX {
        return Err(BadSchedule::Expression(format!(
            "a cron expression must be at most {} bytes long, but this one has {}",
            limits::CRON_BYTES_MAX,
            text.len()
        )));
    }
    if let Some((name, rest)) =
        text.trim().split_once('=').filter(|(name, _)| matches!(*name, "CRON_TZ" | "TZ"))
    {
        let zone = clip(rest.split_whitespace().next().unwrap_or_default().to_owned(), 64);
        return Err(BadSchedule::Expression(format!(
            "a cron expression cannot contain a time zone: leave out {name}={zone}, and give {zone:?} as the zone"
        )));
    }
    let text = expand_macro(text.trim())?;
    let fields: Vec<&str> = text.split_whitespace().collect();
    let (second, five, year) = match fields.as_slice() {
        five if five.len() == 5 => ("0", five, "*"),
        [second, five @ ..] if five.len() == 5 => (*second, five, "*"),
        [second, five @ .., year] if five.len() == 5 => (*second, five, *year),
        _ => {
            return Err(BadSchedule::Expression(format!(
                "a cron expression has 5 fields (minute hour day month weekday), 6 (second first) or 7 (year last); \
                 this one has {}",
                fields.len()
            )));
        }
    };
    let read = [
        (&SECOND, second),
        (&MINUTE, five[0]),
        (&HOUR, five[1]),
        (&DAY, five[2]),
        (&MONTH, five[3]),
        (&WEEKDAY, five[4]),
        (&YEAR, year),
    ];
    let [second, minute, hour, day, month, weekday, year] = read.map(|(field, text)| field.read(text));
    build(&[second?, minute?, hour?], &day?, &month?, &weekday?, &year?)
}

/// Returns a warning if the expression has numeric weekdays and a `?`, which suggests that it was copied from
/// Quartz. Sunday is 1 in Quartz but 0 in crontab, so such numbers would be off by one day.
///
/// ```
/// use windlass_core::schedule::weekday_note;
/// assert!(weekday_note("0 0 9 ? * 2-6").is_some());
/// assert!(weekday_note("0 0 9 ? * MON-FRI").is_none());
/// ```
pub fn weekday_note(expression: &str) -> Option<&'static str> {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let weekday = fields.get(if fields.len() == 5 { 4 } else { 5 })?;
    let from_quartz = fields.contains(&"?") && weekday.starts_with(|c: char| c.is_ascii_digit());
    from_quartz.then_some(
        "weekday 1 is Monday here, as in crontab, but Sunday in Quartz; to avoid confusion, use names \
         such as Mon-Fri",
    )
}

fn build(
    clock: &[CronValues; 3],
    day: &CronValues,
    month: &CronValues,
    weekday: &CronValues,
    year: &CronValues,
) -> Result<Crontab, BadSchedule> {
    let [second, minute, hour] = clock;
    // The crate counts weekdays from Sunday = 1.
    let weekdays: Vec<String> = weekday.set.iter().map(|day| (day % 7 + 1).to_string()).collect();
    let (days, weekdays) = (day.list(), weekdays.join(","));
    // As in crontab, if both day of month and day of week are restricted, a day needs to match only one of
    // them.
    let needs_both = day.wildcard || weekday.wildcard;
    let selected = (!day.rules.is_empty() || !weekday.rules.is_empty()).then(|| Days {
        of_month: (day.set.clone(), day.rules.clone()),
        of_week: (weekday.set.iter().map(|day| day % 7).collect(), weekday.rules.clone()),
        needs_both,
    });
    let pairs = if selected.is_some() {
        vec![("*", "*")]
    } else if needs_both {
        vec![(days.as_str(), weekdays.as_str())]
    } else {
        vec![(days.as_str(), "*"), ("*", weekdays.as_str())]
    };
    let calendar = |(days, weekdays): (&str, &str)| {
        let text = format!(
            "{} {} {} {days} {} {weekdays} {}",
            second.list(),
            minute.list(),
            hour.list(),
            month.list(),
            year.list()
        );
        cron::Schedule::from_str(&text)
            .map_err(|e| BadSchedule::Expression(format!("invalid cron expression: {e}")))
    };
    Ok(Crontab {
        calendars: pairs.into_iter().map(calendar).collect::<Result<_, _>>()?,
        days: selected,
        has_time_wildcard: clock.iter().any(|values| values.wildcard),
        every_hour: hour.set.len() == 24,
    })
}

fn expand_macro(text: &str) -> Result<&str, BadSchedule> {
    if !text.starts_with('@') {
        return Ok(text);
    }
    match text {
        "@hourly" => Ok("0 * * * *"),
        "@daily" | "@midnight" => Ok("0 0 * * *"),
        "@weekly" => Ok("0 0 * * 0"),
        "@monthly" => Ok("0 0 1 * *"),
        "@yearly" | "@annually" => Ok("0 0 1 1 *"),
        other => Err(BadSchedule::Expression(format!(
            "unknown macro {:?}; use @hourly, @daily, @midnight, @weekly, @monthly, @yearly, @annually, \
             or an interval such as @every 5m",
            clip(other.to_owned(), 32)
        ))),
    }
}

impl CronField {
    fn read(&self, text: &str) -> Result<CronValues, BadSchedule> {
        let (mut set, mut rules) = (BTreeSet::new(), Vec::new());
        for item in text.split(',') {
            if let Some(rule) = self.day_rule(item) {
                rules.push(rule.map_err(|problem| self.refuse(text, problem))?);
                continue;
            }
            let (from, to, step) = self.item(item).map_err(|problem| self.refuse(text, problem))?;
            set.extend((from..=to).step_by(step));
        }
        Ok(CronValues { wildcard: text.starts_with(['*', '?']), set, rules })
    }

    /// Parses an item with `L`, `W` or `#`. Returns `None` for any other item.
    fn day_rule(&self, item: &str) -> Option<Result<DayRule, String>> {
        let number = |text: &str, max: u32, what: &str| {
            let number = text.parse().ok().filter(|number| (1..=max).contains(number));
            number.ok_or_else(|| format!("the number after {what} must be from 1 to {max}"))
        };
        if self.is_weekday() {
            if let Some((weekday, nth)) = item.split_once('#') {
                let rule = |weekday| Ok(DayRule::Nth { weekday: weekday % 7, nth: number(nth, 5, "#")? });
                return Some(self.value(weekday).and_then(rule));
            }
            let weekday = item.strip_suffix(['L', 'l']).filter(|weekday| !weekday.is_empty())?;
            return Some(self.value(weekday).map(|weekday| DayRule::LastOf(weekday % 7)));
        }
        if self.name != DAY.name {
            return None;
        }
        match item.to_ascii_uppercase().as_str() {
            "L" => Some(Ok(DayRule::BeforeLast(0))),
            "LW" => Some(Ok(DayRule::LastWorkday)),
            item => match item.strip_prefix("L-") {
                Some(days) => Some(number(days, DAY.max - 1, "L-").map(DayRule::BeforeLast)),
                None => {
                    let day = item.strip_suffix('W').filter(|day| !day.is_empty())?;
                    Some(self.value(day).map(DayRule::NearestWorkday))
                }
            },
        }
    }

    /// Parses one item of a comma-separated list into its first value, last value and step. The bounds are
    /// checked before any range is expanded.
    fn item(&self, item: &str) -> Result<(u32, u32, usize), String> {
        let (base, step) = match item.split_once('/') {
            Some((base, step)) => (base, Some(self.step(step)?)),
            None => (item, None),
        };
        let full = if self.is_weekday() { self.max - 1 } else { self.max };
        let (from, to) = match base {
            "" => return Err("a value is missing".to_owned()),
            "*" => (self.min, full),
            "?" if self.name.starts_with("day") => (self.min, full),
            _ => match base.split_once('-') {
                Some((from, to)) => (self.value(from)?, self.value(to)?),
                // `5/15` means from 5 to the end in steps of 15, as in Quartz; crontab does not define it.
                None if step.is_some() => self.value(base).map(|from| (from, full.max(from)))?,
                None => self.value(base).map(|value| (value, value))?,
            },
        };
        // In `fri-sun`, Sunday is the end of the week.
        let to = if self.is_weekday() && to == 0 && from > 0 { self.max } else { to };
        if from > to {
            return Err(format!(
                "the range {base} goes backwards; split it into two ranges, separated by a comma"
            ));
        }
        Ok((from, to, step.unwrap_or(1)))
    }

    fn value(&self, text: &str) -> Result<u32, String> {
        let named = self.names.iter().position(|name| name.eq_ignore_ascii_case(text));
        if let Some(position) = named {
            // Names are in the order of the values.
            return Ok(self.min + u32::try_from(position).expect("a cron field has at most 12 names"));
        }
        let number = if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
            return Err(self.not_a_value(text));
        } else {
            // A number too large for the type is out of range anyway.
            text.parse().unwrap_or(u32::MAX)
        };
        if (self.min..=self.max).contains(&number) {
            Ok(number)
        } else {
            Err(format!("{} is not between {} and {}", clip(text.to_owned(), 32), self.min, self.max))
        }
    }

    fn step(&self, text: &str) -> Result<usize, String> {
        let span = self.max - self.min + 1;
        let step = text.parse::<u32>().ok().filter(|step| (1..=span).contains(step));
        step.map(|step| step as usize).ok_or_else(|| {
            format!("the step {:?} is not a number from 1 to {span}", clip(text.to_owned(), 32))
        })
    }

    fn not_a_value(&self, text: &str) -> String {
        let upper = text.to_ascii_uppercase();
        let stem = upper.trim_end_matches(['L', 'W']);
        let quartz = stem.len() < upper.len() && (stem.is_empty() || self.value(stem).is_ok());
        if quartz || upper.starts_with("L-") || text.contains('#') {
            return "write L, L-3, 15W or LW for the day of month, and FriL or Mon#2 for the day of week, \
                    without a range or step"
                .to_owned();
        }
        let names = match self.names {
            [first, .., last] => format!(" or a name from {first} to {last}"),
            _ => String::new(),
        };
        format!("{:?} is not a number from {} to {}{names}", clip(text.to_owned(), 32), self.min, self.max)
    }

    fn is_weekday(&self) -> bool {
        self.names.len() == WEEKDAYS.len()
    }

    fn refuse(&self, text: &str, problem: String) -> BadSchedule {
        BadSchedule::Field { field: self.name, text: clip(text.to_owned(), 64), problem }
    }
}
