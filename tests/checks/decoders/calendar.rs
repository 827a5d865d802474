//! Fuzz targets for cron expressions, intervals and time zones.

use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::schedule::{
    BadSchedule, CatchUp, EVERY_MS_MAX, EVERY_MS_MIN, Plan, ScheduleOptions, ScheduleSpec, When,
};
use windlass_core::time::Timestamp;

/// The maximum length of an error message. Messages truncate the input that they quote.
const ERROR_BYTES_MAX: usize = 600;
/// The number of firing times checked after each start time.
const TIMES: usize = 50;
/// The times from which firing times are computed: 2026-03-28 and 2026-10-24 (the days before Europe's clocks
/// change), the Unix epoch, the end of the supported calendar, and almost the largest timestamp.
const STARTS: [u64; 5] = [1_774_656_000_000, 1_792_800_000_000, 0, 4_133_894_400_000, u64::MAX - 1];

fn spec(when: When, zone: &str) -> ScheduleSpec {
    ScheduleSpec {
        name: "fuzz".to_owned(),
        when,
        zone: zone.to_owned(),
        catch_up: CatchUp::Latest,
        queue: QueueName::default(),
        job: JobSpec::new("k", Payload::json("1")),
        options: ScheduleOptions::default(),
    }
}

fn check_error(error: &BadSchedule) {
    let message = error.to_string();
    assert!(
        !message.is_empty() && message.len() <= ERROR_BYTES_MAX,
        "the error message has {} bytes",
        message.len()
    );
}

/// Parses a cron expression, with an optional time zone on the second line. An accepted expression must fire
/// at increasing times, and `next_n` must agree with `next_after`.
pub fn cron(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let (text, zone) = text.split_once('\n').unwrap_or((text, "Europe/Berlin"));
    let spec = spec(When::Cron(text.to_owned()), zone);
    let plan = match Plan::parse(&spec, Timestamp(STARTS[0])) {
        Ok(plan) => plan,
        Err(error) => return check_error(&error),
    };
    if let Err(error) = windlass_core::schedule::validate(&spec, Timestamp(STARTS[0])) {
        check_error(&error);
        assert!(
            plan.next_after(Timestamp(STARTS[0])).is_none(),
            "the schedule was refused although it has a next firing: {error}"
        );
    }
    for start in STARTS.map(Timestamp) {
        let mut last = start;
        let times = plan.next_n(start, TIMES);
        for (at, time) in times.iter().enumerate() {
            assert!(*time > last, "time {at} of {text:?} in {zone} after {start:?}: {time:?} after {last:?}");
            // Searching from 1 ms before a firing time must find that same firing time.
            assert_eq!(plan.next_after(Timestamp(time.0 - 1)), Some(*time), "{text:?} in {zone}");
            last = *time;
        }
    }
}

/// Parses the argument of `@every`. An accepted interval must be within the limits and fire regularly.
pub fn every(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let anchor = Timestamp(STARTS[0]);
    match Plan::parse(&spec(When::Cron(format!("@every {text}")), "UTC"), anchor) {
        Ok(plan) => {
            let times = plan.next_n(anchor, 3);
            let every_ms = times[0].since_ms(anchor);
            assert!((EVERY_MS_MIN..=EVERY_MS_MAX).contains(&every_ms), "{text:?} is {every_ms} ms");
            assert!(times.windows(2).all(|pair| pair[1].since_ms(pair[0]) == every_ms));
            // The same interval given in milliseconds must fire at the same times.
            let number = Plan::parse(&spec(When::EveryMs(every_ms), "UTC"), anchor)
                .expect("the interval is within the limits");
            assert_eq!(number.next_n(anchor, 3), times);
        }
        Err(error) => check_error(&error),
    }
    if let Ok(bytes) = data.try_into() {
        let plan = Plan::parse(&spec(When::EveryMs(u64::from_le_bytes(bytes)), "UTC"), anchor);
        plan.map_or_else(|error| check_error(&error), |plan| assert!(plan.next_after(anchor) > Some(anchor)));
    }
}

/// Parses a time zone name. An accepted zone must be usable in a schedule, and any other name must give a
/// short error.
pub fn zone(data: &[u8]) {
    let Ok(name) = std::str::from_utf8(data) else { return };
    match Plan::parse(&spec(When::Cron("30 2 * * *".to_owned()), name), Timestamp(0)) {
        Ok(plan) => assert_eq!(plan.next_n(Timestamp(STARTS[0]), 5).len(), 5, "{name}"),
        Err(error) => check_error(&error),
    }
}
