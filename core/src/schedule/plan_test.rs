//! Examples of the rules, and property tests against a model that checks every minute of local time.

use chrono::{Datelike as _, NaiveDate, TimeZone as _, Timelike as _};
use chrono_tz::TZ_VARIANTS;
use proptest::prelude::*;
use std::collections::BTreeSet;

use super::*;
use crate::schedule::tests::spec;

fn plan(text: &str, zone: &str) -> Plan {
    Plan::parse(&spec(When::Cron(text.to_owned()), zone), Timestamp(0)).expect(text)
}

fn at(text: &str) -> Timestamp {
    let at = DateTime::parse_from_rfc3339(text).expect("rfc 3339");
    Timestamp(u64::try_from(at.timestamp_millis()).expect("after 1970"))
}

/// The next `count` firings after `after` as UTC text, without the zero milliseconds.
fn next(text: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
    plan(text, zone)
        .next_n(at(after), count)
        .iter()
        .map(|t| t.to_rfc3339().replace(":00.000Z", "Z"))
        .collect()
}

fn refusal(text: &str) -> String {
    Plan::parse(&spec(When::Cron(text.to_owned()), "UTC"), Timestamp(0)).expect_err(text).to_string()
}

#[test]
fn cron_fields_have_crontab_semantics() {
    // 2026-01-01 is a Thursday.
    let from = "2026-01-01T00:00:00Z";
    assert_eq!(
        next("*/20 * * * *", "UTC", from, 3),
        ["2026-01-01T00:20Z", "2026-01-01T00:40Z", "2026-01-01T01:00Z"]
    );
    assert_eq!(next("0 0 * * 1", "UTC", from, 1), ["2026-01-05T00:00Z"], "1 is Monday");
    assert_eq!(next("0 0 * * 0", "UTC", from, 1), ["2026-01-04T00:00Z"], "0 is Sunday");
    assert_eq!(next("0 0 * * 7", "UTC", from, 1), ["2026-01-04T00:00Z"], "7 is Sunday too");
    assert_eq!(
        next("0 0 * * 5-7", "UTC", from, 3),
        ["2026-01-02T00:00Z", "2026-01-03T00:00Z", "2026-01-04T00:00Z"]
    );
    assert_eq!(
        next("0 0 * * 1-5/2", "UTC", from, 3),
        ["2026-01-02T00:00Z", "2026-01-05T00:00Z", "2026-01-07T00:00Z"]
    );
    assert_eq!(next("0 0 * * Sat,sun", "UTC", from, 2), ["2026-01-03T00:00Z", "2026-01-04T00:00Z"]);
    assert_eq!(next("0 0 * * fri-sun", "UTC", from, 2), ["2026-01-02T00:00Z", "2026-01-03T00:00Z"]);
    assert_eq!(next("0 0 1 FEB-mar *", "UTC", from, 2), ["2026-02-01T00:00Z", "2026-03-01T00:00Z"]);
    assert_eq!(next("0 12 ? * mon", "UTC", from, 1), ["2026-01-05T12:00Z"]);
    assert_eq!(
        next("30 0 9 * * *", "UTC", from, 1),
        ["2026-01-01T09:00:30.000Z"],
        "six fields: seconds first"
    );
    assert_eq!(next("0 0 0 29 2 * 2028-2040", "UTC", from, 1), ["2028-02-29T00:00Z"], "seven: year last");
    assert_eq!(next("  5   4  *  *  * ", "UTC", from, 1), ["2026-01-01T04:05Z"]);
    for (short, long) in [
        ("@hourly", "0 * * * *"),
        ("@daily", "0 0 * * *"),
        ("@midnight", "0 0 * * *"),
        ("@weekly", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 1 *"),
        ("@annually", "0 0 1 1 *"),
    ] {
        assert_eq!(next(short, "UTC", from, 5), next(long, "UTC", from, 5));
    }
}

/// If both day of month and day of week are restricted, a day needs to match only one of them.
#[test]
fn day_of_month_and_day_of_week_are_combined_with_or() {
    let days = ["2026-02-02T00:00Z", "2026-02-09T00:00Z", "2026-02-13T00:00Z", "2026-02-16T00:00Z"];
    assert_eq!(next("0 0 13 * 1", "UTC", "2026-02-01T00:00:00Z", 4), days);
    // A field that starts with `*` does not count as restricted: the days are then combined with "and".
    assert_eq!(
        next("0 0 */2 * 1", "UTC", "2026-02-01T00:00:00Z", 2),
        ["2026-02-09T00:00Z", "2026-02-23T00:00Z"]
    );
}

#[test]
fn intervals_count_from_the_creation_time() {
    let created = Timestamp(10_000);
    let every = |when| Plan::parse(&spec(when, "UTC"), created).expect("interval");
    for plan in [every(When::EveryMs(300_000)), every(When::Cron("@every 5m".to_owned()))] {
        // The schedule was created while the clock was ahead, and the clock has been corrected.
        assert_eq!(plan.next_after(Timestamp(0)), Some(Timestamp(10_000)));
        assert_eq!(plan.next_n(created, 2), [Timestamp(310_000), Timestamp(610_000)]);
        assert_eq!(plan.next_after(Timestamp(310_000)), Some(Timestamp(610_000)));
        assert_eq!(plan.next_after(Timestamp::MAX), None);
    }
}

/// The days of the first four firings in 2026, as month and day.
fn days_of_2026(day: &str, weekday: &str) -> String {
    let times = next(&format!("0 6 {day} * {weekday}"), "UTC", "2026-01-01T00:00:00Z", 4);
    assert!(times.iter().all(|time| time.ends_with("T06:00Z")), "{times:?}");
    times.iter().map(|time| &time[5..10]).collect::<Vec<_>>().join(" ")
}

#[test]
fn l_counts_from_the_last_day_of_the_month() {
    assert_eq!(days_of_2026("L", "*"), "01-31 02-28 03-31 04-30");
    assert_eq!(days_of_2026("l-3", "?"), "01-28 02-25 03-28 04-27");
    assert_eq!(days_of_2026("15,L", "*"), "01-15 01-31 02-15 02-28");
    assert_eq!(days_of_2026("L-30", "*"), "01-01 03-01 05-01 07-01");
    assert_eq!(next("0 0 L feb *", "UTC", "2027-03-01T00:00:00Z", 1), ["2028-02-29T00:00Z"]);
}

#[test]
fn w_is_the_nearest_day_from_monday_to_friday_and_stays_in_its_month() {
    assert_eq!(days_of_2026("15W", "*"), "01-15 02-16 03-16 04-15");
    assert_eq!(days_of_2026("LW", "*"), "01-30 02-27 03-31 04-30");
    // 31 May is a Sunday, and 1 August a Saturday.
    assert_eq!(days_of_2026("31W", "*"), "01-30 03-31 05-29 07-31");
    assert_eq!(next("0 0 1W aug *", "UTC", "2026-01-01T00:00:00Z", 1), ["2026-08-03T00:00Z"]);
}

#[test]
fn nth_and_last_day_of_the_week_leave_out_months_that_lack_it() {
    assert_eq!(days_of_2026("*", "5L"), "01-30 02-27 03-27 04-24");
    assert_eq!(days_of_2026("*", "7L"), days_of_2026("*", "SunL"));
    assert_eq!(days_of_2026("?", "Mon#2"), "01-12 02-09 03-09 04-13");
    assert_eq!(days_of_2026("*", "Mon#5"), "03-30 06-29 08-31 11-30");
    assert_eq!(days_of_2026("L", "Mon#2"), "01-12 01-31 02-09 02-28", "either field may match");
    assert_eq!(plan("0 0 31W feb *", "UTC").next_after(Timestamp(0)), None);
}

#[test]
fn last_day_of_the_month_is_that_of_the_schedules_zone() {
    assert_eq!(
        next("0 0,23 L * *", "Asia/Tokyo", "2026-01-05T12:34:56Z", 3),
        ["2026-01-30T15:00Z", "2026-01-31T14:00Z", "2026-02-27T15:00Z"]
    );
}

#[test]
fn parse_errors_name_the_invalid_field() {
    assert!(refusal("0 0 1--100000000 * *").starts_with("day of month field \"1--100000000\""));
    assert!(refusal("CRON_TZ=Europe/Berlin 0 9 * * *").ends_with("give \"Europe/Berlin\" as the zone"));
    assert!(refusal("0 0 1-100000000 * *").contains("100000000 is not between 1 and 31"));
    assert!(refusal("60 * * * *").starts_with("minute field \"60\": 60 is not between 0 and 59"));
    assert!(refusal("* 24 * * *").starts_with("hour field"));
    assert!(refusal("* * * 13 *").starts_with("month field"));
    assert!(refusal("* * * * 8").starts_with("day of week field"));
    assert!(refusal("* * * * monday").contains("or a name from sun to sat"));
    assert!(refusal("* * * april *").contains("or a name from jan to dec"));
    assert!(refusal("*/0 * * * *").contains("step \"0\" is not a number from 1 to 60"));
    assert!(refusal("*/99999999999 * * * *").contains("step"));
    assert!(refusal("10-5 * * * *").contains("goes backwards"));
    assert!(refusal("1,,2 * * * *").contains("a value is missing"));
    assert!(refusal("? * * * *").starts_with("minute field"));
    for misplaced in ["L 0 * * *", "0 0 W * *", "0 0 * * L", "0 0 1#2 * *", "0 0 * * 5W", "0 0 L/2 * *"] {
        assert!(refusal(misplaced).contains("for the day of month"), "{misplaced}");
    }
    assert!(refusal("0 0 * * mon#6").contains("after # must be from 1 to 5"));
    assert!(refusal("0 0 L-31 * *").contains("after L- must be from 1 to 30"));
    assert!(refusal("0 0 32W * *").contains("32 is not between 1 and 31"));
    assert!(refusal("* * * *").contains("this one has 4"));
    assert!(refusal("").contains("this one has 0"));
    assert!(refusal("* * * * * * * *").contains("this one has 8"));
    assert!(refusal("@reboot").contains("@daily"));
    assert!(refusal("@every").contains("@every 5m"));
    assert!(refusal(&"1,".repeat(100_000)).contains("at most 256 bytes"));
    assert!(refusal("0 0 0 1 1 * 1969").starts_with("year field"));
}

#[test]
fn schedule_follows_daylight_saving_in_berlin() {
    // The clocks go from 02:00 to 03:00 on 29 March 2026, and from 03:00 back to 02:00 on 25 October.
    let spring = "2026-03-28T12:00:00Z";
    assert_eq!(next("30 2 * * *", "Europe/Berlin", spring, 2), ["2026-03-29T01:00Z", "2026-03-30T00:30Z"]);
    assert_eq!(
        next("*/10 2 * * *", "Europe/Berlin", spring, 2),
        ["2026-03-29T01:00Z", "2026-03-30T00:00Z"],
        "one firing"
    );
    assert_eq!(next("30 2,3 * * *", "Europe/Berlin", spring, 2), ["2026-03-29T01:00Z", "2026-03-29T01:30Z"]);
    assert_eq!(
        next("0 2,3 * * *", "Europe/Berlin", spring, 2),
        ["2026-03-29T01:00Z", "2026-03-30T00:00Z"],
        "merged"
    );
    assert_eq!(
        next("15 30 2 * * *", "Europe/Berlin", spring, 1),
        ["2026-03-29T01:00Z"],
        "the firing is at the end of the gap, whatever its seconds"
    );
    let in_the_gap = "2026-03-29T00:15:00Z";
    assert_eq!(
        next("30 * * * *", "Europe/Berlin", in_the_gap, 2),
        ["2026-03-29T00:30Z", "2026-03-29T01:30Z"]
    );
    let autumn = "2026-10-24T12:00:00Z";
    assert_eq!(next("30 2 * * *", "Europe/Berlin", autumn, 2), ["2026-10-25T00:30Z", "2026-10-26T01:30Z"]);
    assert_eq!(
        next("*/30 2 * * *", "Europe/Berlin", autumn, 5),
        [
            "2026-10-25T00:00Z",
            "2026-10-25T00:30Z",
            "2026-10-25T01:00Z",
            "2026-10-25T01:30Z",
            "2026-10-26T01:00Z"
        ]
    );
}

#[test]
fn schedule_follows_daylight_saving_in_new_york() {
    // The clocks go from 02:00 to 03:00 on 8 March 2026, and from 02:00 back to 01:00 on 1 November.
    assert_eq!(
        next("30 2 * * *", "America/New_York", "2026-03-07T12:00:00Z", 2),
        ["2026-03-08T07:00Z", "2026-03-09T06:30Z"]
    );
    assert_eq!(
        next("30 1 * * *", "America/New_York", "2026-10-31T12:00:00Z", 2),
        ["2026-11-01T05:30Z", "2026-11-02T06:30Z"]
    );
}

#[test]
fn schedule_follows_the_half_hour_change_on_lord_howe_island() {
    // The clocks go from 02:00 back to 01:30 on 5 April 2026, and from 02:00 to 02:30 on 4 October.
    let zone = "Australia/Lord_Howe";
    assert_eq!(
        next("45 1 * * *", zone, "2026-04-04T00:00:00Z", 2),
        ["2026-04-04T14:45Z", "2026-04-05T15:15Z"]
    );
    assert_eq!(
        next("15 2 * * *", zone, "2026-10-03T00:00:00Z", 2),
        ["2026-10-03T15:30Z", "2026-10-04T15:15Z"]
    );
    assert_eq!(
        next("*/15 * * * *", zone, "2026-04-04T14:30:00Z", 4),
        ["2026-04-04T14:45Z", "2026-04-04T15:00Z", "2026-04-04T15:15Z", "2026-04-04T15:30Z"]
    );
}

#[test]
fn schedule_follows_the_ramadan_clock_change_in_casablanca() {
    // The clocks go from 03:00 back to 02:00 on 15 February 2026, and from 02:00 to 03:00 on 22 March.
    let zone = "Africa/Casablanca";
    assert_eq!(
        next("30 2 * * *", zone, "2026-02-14T12:00:00Z", 2),
        ["2026-02-15T01:30Z", "2026-02-16T02:30Z"]
    );
    assert_eq!(
        next("30 2 * * *", zone, "2026-03-21T12:00:00Z", 2),
        ["2026-03-22T02:00Z", "2026-03-23T01:30Z"]
    );
}

#[test]
fn daily_schedule_fires_every_24_hours_in_a_zone_without_daylight_saving() {
    let plan = plan("30 2 * * *", "Asia/Shanghai");
    let times = plan.next_n(at("2026-01-01T00:00:00Z"), 800);
    assert!(times.windows(2).all(|pair| pair[1].0 - pair[0].0 == 24 * 3_600_000));
}

/// Samoa skipped 30 December 2011, so that day's firing is merged with the firing at the start of 31
/// December.
#[test]
fn schedule_handles_the_day_that_samoa_skipped() {
    let times = next("0 0 * * *", "Pacific/Apia", "2011-12-29T00:00:00Z", 3);
    assert_eq!(times, ["2011-12-29T10:00Z", "2011-12-30T10:00Z", "2011-12-31T10:00Z"]);
}

/// No second is missed or fired twice, in the gap or in either pass of the repeated hour.
#[test]
fn per_second_schedule_fires_evenly_across_clock_changes() {
    for (zone, from) in [("Europe/Berlin", "2026-03-29T00:00:00Z"), ("Europe/Berlin", "2026-10-24T23:30:00Z")]
    {
        let plan = plan("* * * * * *", zone);
        let mut last = at(from);
        for _ in 0..3 * 3_600 {
            let next = plan.next_after(last).expect("every second");
            assert_eq!(next, last.plus_ms(1_000));
            last = next;
        }
    }
}

#[test]
fn next_firing_is_strictly_after_the_given_time() {
    let plan = plan("0 * * * *", "Europe/Berlin");
    assert_eq!(
        plan.next_after(Timestamp(at("2026-01-01T01:00:00Z").0 - 1)),
        Some(at("2026-01-01T01:00:00Z"))
    );
    assert_eq!(plan.next_after(at("2026-01-01T00:00:00.001Z")), Some(at("2026-01-01T01:00:00Z")));
    assert_eq!(
        plan.next_after(at("2026-01-01T00:00:00Z")),
        Some(at("2026-01-01T01:00:00Z")),
        "strictly later"
    );
}

#[test]
fn next_firing_is_none_if_no_date_up_to_2100_matches() {
    assert_eq!(plan("0 0 1 1 *", "UTC").next_after(at("2100-01-01T00:00:00Z")), None);
    assert_eq!(plan("0 0 31 2 *", "UTC").next_after(Timestamp(0)), None);
    assert_eq!(plan("* * * * *", "UTC").next_after(Timestamp::MAX), None);
    assert_eq!(
        next("0 0 29 2 *", "UTC", "2026-01-01T00:00:00Z", 2),
        ["2028-02-29T00:00Z", "2032-02-29T00:00Z"]
    );
}

/// A field as text, with its values computed independently of the parser.
#[derive(Debug, Clone)]
struct Values {
    text: String,
    set: BTreeSet<u32>,
}

fn values(min: u32, max: u32) -> impl Strategy<Value = Values> {
    let all = move || (min..=max).collect::<BTreeSet<u32>>();
    prop_oneof![
        2 => Just(Values { text: "*".to_owned(), set: all() }),
        2 => (2u32..=8).prop_map(move |n| Values { text: format!("*/{n}"), set: (min..=max).step_by(n as usize).collect() }),
        3 => (min..=max).prop_map(|n| Values { text: n.to_string(), set: [n].into() }),
        1 => (min..=max, min..=max).prop_map(|(a, b)| {
            let (from, to) = (a.min(b), a.max(b));
            Values { text: format!("{from}-{to}"), set: (from..=to).collect() }
        }),
        1 => (min..=max, min..=max).prop_map(|(a, b)| Values { text: format!("{a},{b}"), set: [a, b].into() }),
    ]
}

/// A reference implementation that checks, minute by minute, whether the local time matches.
struct Model {
    minute: Values,
    hour: Values,
    day: Values,
    weekday: Values,
}

impl Model {
    fn text(&self) -> String {
        format!("{} {} {} * {}", self.minute.text, self.hour.text, self.day.text, self.weekday.text)
    }

    fn matches(&self, local: NaiveDateTime) -> bool {
        let day = self.day.set.contains(&local.day());
        let weekday = self.weekday.set.contains(&local.weekday().num_days_from_sunday());
        let either = !self.day.text.starts_with('*') && !self.weekday.text.starts_with('*');
        self.minute.set.contains(&local.minute())
            && self.hour.set.contains(&local.hour())
            && if either { day || weekday } else { day && weekday }
    }

    /// Checks every minute of `[from, from + minutes)` and applies the rules from the module's documentation.
    fn firings(&self, zone: Tz, from: DateTime<Utc>, minutes: i64) -> Vec<DateTime<Utc>> {
        let has_time_wildcard = [&self.minute, &self.hour].iter().any(|field| field.text.starts_with('*'));
        let shows = |at: DateTime<Utc>| zone.from_utc_datetime(&at.naive_utc()).naive_local();
        let mut fired = Vec::new();
        let mut latest_shown = shows(from - Duration::minutes(1));
        for at in (0..minutes).map(|minute| from + Duration::minutes(minute)) {
            let (before, local) = (shows(at - Duration::minutes(1)), shows(at));
            let skipped = (local - before).num_minutes() - 1;
            let in_gap = (1..=skipped).any(|minute| self.matches(before + Duration::minutes(minute)));
            let repeated = local <= latest_shown;
            let own = self.matches(local) && (has_time_wildcard || !repeated);
            if own || (in_gap && self.hour.set.len() < 24) {
                fired.push(at);
            }
            latest_shown = latest_shown.max(local);
        }
        fired
    }
}

/// The first change of the zone's offset within two years after `from`, to the hour; `from` itself if there
/// is none.
fn change_after(zone: Tz, from: DateTime<Utc>) -> DateTime<Utc> {
    let offset = |at: DateTime<Utc>| zone.from_utc_datetime(&at.naive_utc()).naive_local() - at.naive_utc();
    let hours = (0..2 * 366 * 24).map(|hour| from + Duration::hours(hour));
    hours.clone().zip(hours.skip(1)).find(|(a, b)| offset(*a) != offset(*b)).map_or(from, |(at, _)| at)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(384))]

    /// Around a clock change in any time zone, the schedule fires at the same times as the reference
    /// implementation.
    #[test]
    #[ignore = "long"]
    fn firing_times_agree_with_the_reference_implementation(
        zone in prop::sample::select(TZ_VARIANTS.to_vec()),
        days in 0i64..9_000,
        minute in values(0, 59), hour in values(0, 23), day in values(1, 31), weekday in values(0, 6),
    ) {
        let model = Model { minute, hour, day, weekday };
        // From 1995 on, all offsets change at whole minutes.
        let start = NaiveDate::from_ymd_opt(1995, 1, 1).and_then(|d| d.and_hms_opt(0, 0, 0)).expect("a date").and_utc();
        let from = change_after(zone, start + Duration::days(days)) - Duration::hours(30);
        let minutes = 60 * 60;
        let plan = plan(&model.text(), zone.name());
        let until = from + Duration::minutes(minutes);
        let first = Timestamp(u64::try_from(from.timestamp_millis()).expect("after 1970") - 1);
        let fired: Vec<DateTime<Utc>> = std::iter::successors(plan.next_after(first), |last| plan.next_after(*last))
            .map(|at| at.to_utc().expect("in the calendar"))
            .take_while(|at| *at < until)
            .collect();
        prop_assert_eq!(fired, model.firings(zone, from, minutes), "{} in {}", model.text(), zone);
    }

    /// A daily schedule never skips a day and never fires twice on the same day. Its firings are 24 hours
    /// apart, plus or minus any change of the UTC offset.
    #[test]
    #[ignore = "long"]
    fn daily_schedule_fires_exactly_once_per_day(
        zone in prop::sample::select(TZ_VARIANTS.to_vec()), hour in 0u32..24, minute in 0u32..60,
    ) {
        let times = plan(&format!("{minute} {hour} * * *"), zone.name()).next_n(at("2024-01-01T00:00:00Z"), 3 * 365);
        prop_assert_eq!(times.len(), 3 * 365);
        for pair in times.windows(2) {
            let hours = (pair[1].0 - pair[0].0) as f64 / 3_600_000.0;
            prop_assert!((22.0..=26.0).contains(&hours), "{} h between {:?} in {}", hours, pair, zone);
        }
    }

    /// Parsing any text is quick, and either succeeds or returns a short error.
    #[test]
    fn arbitrary_expressions_parse_or_fail_with_a_short_error(text in "[-0-9*/,?#LWa-z@ ]{0,80}", zone in "[A-Za-z/_]{0,20}") {
        for zone in ["UTC", zone.as_str()] {
            match Plan::parse(&spec(When::Cron(text.clone()), zone), Timestamp(0)) {
                Ok(plan) => drop(plan.next_n(Timestamp(1_780_000_000_000), 3)),
                Err(bad) => prop_assert!(bad.to_string().len() < 600),
            }
        }
    }
}
