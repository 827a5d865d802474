//! Tests the rules for overlap, missed times, bounds and the list of firings.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::job::RunAt;
use crate::requests::body;
use crate::schedule::{
    FIRINGS_MAX, ScheduleOptions, ScheduleSpec, decode_schedule, encode_schedule, validate,
};
use crate::store::{Write, keys};

const HOUR: u64 = 3_600_000;
/// 2026-01-01T00:00:00Z.
const START: Timestamp = Timestamp(1_767_225_600_000);

fn hour(hour: u64) -> Timestamp {
    START.plus_ms(hour * HOUR)
}

/// Parses an hourly schedule with these further keys.
fn hourly(keys: &str) -> ScheduleSpec {
    let json = format!(r#"{{"name":"s","kind":"k","cron":"@hourly",{keys}}}"#);
    body::schedule(json.as_bytes()).unwrap().into_spec(None, START).unwrap()
}

/// A schedule with its store, and a job that runs until the test ends it.
struct StoredSchedule {
    state: ScheduleState,
    plan: Plan,
    store: BTreeMap<Bytes, Bytes>,
    now: Timestamp,
    serving_since: Timestamp,
    is_running: bool,
    fired: Vec<u64>,
}

impl StoredSchedule {
    fn new(keys: &str) -> StoredSchedule {
        StoredSchedule::of(hourly(keys))
    }

    fn of(spec: ScheduleSpec) -> StoredSchedule {
        validate(&spec, START).unwrap();
        StoredSchedule {
            plan: Plan::parse(&spec, START).unwrap(),
            state: ScheduleState { record: ScheduleRecord::new(spec, START), log: FiringLog::default() },
            store: BTreeMap::new(),
            now: START,
            serving_since: START,
            is_running: false,
            fired: Vec::new(),
        }
    }

    fn evaluation(&self) -> Evaluation<'_> {
        let StoredSchedule { state, plan, now, serving_since, .. } = self;
        Evaluation { record: &state.record, log: &state.log, plan, now: *now, serving_since: *serving_since }
    }

    /// Stores a state, and continues with the log that a restarted server would read.
    fn commit(&mut self, state: ScheduleState) {
        for write in state.writes() {
            let Write::Put { key, value } = write else { panic!("{write:?}") };
            self.store.insert(key, value);
        }
        let log = FiringLog::recalled(&state.record, &self.store[&keys::firing_note_key("s")]);
        self.state = ScheduleState { log, ..state };
    }

    fn settle(&mut self) {
        loop {
            match self.evaluation().decide(self.is_running && self.evaluation().run_to_check().is_some()) {
                Decision::Fire(fire) => {
                    self.fired.push(fire.firing.nominal.since_ms(START) / HOUR);
                    self.is_running = true;
                    self.commit(fire.fired);
                }
                Decision::Save(state) => self.commit(*state),
                Decision::Wait | Decision::Idle(_) => return,
            }
        }
    }

    /// Runs the server through each full hour up to `last`, and half an hour further.
    fn run_until(&mut self, last: u64) {
        for at in self.now.since_ms(START) / HOUR + 1..=last {
            self.now = hour(at);
            self.settle();
        }
        self.now = hour(last).plus_ms(HOUR / 2);
    }

    /// Starts the server half an hour after the full hour `at`.
    fn restart_after(&mut self, at: u64) {
        self.now = hour(at).plus_ms(HOUR / 2);
        self.serving_since = self.now;
        self.settle();
    }

    fn end_job(&mut self) {
        self.is_running = false;
        self.settle();
    }

    /// Returns the lines, oldest first, as `1 fired` or `2-4 overlap`.
    fn lines(&self) -> Vec<String> {
        let (from, to) = FiringLog::key_range("s");
        let stored: Vec<Bytes> = self.store.range(from..to).map(|(_, line)| line.clone()).collect();
        let list = self.state.log.list(&self.state.record, &stored, self.now);
        let text = |line: &crate::requests::FiringLine| {
            let [first, last] = [line.nominal, line.last_nominal].map(|at| at.since_ms(START) / HOUR);
            assert_eq!(line.count, last - first + 1, "{line:?}");
            let what = line.reason.map_or("fired", SkipReason::name);
            if first == last { format!("{first} {what}") } else { format!("{first}-{last} {what}") }
        };
        list.firings.iter().rev().map(text).collect()
    }
}

#[test]
fn overlap_allow_fires_while_the_last_job_runs() {
    let mut schedule = StoredSchedule::new(r#""overlap":"allow""#);
    schedule.run_until(3);
    assert_eq!(schedule.fired, [1, 2, 3]);
}

#[test]
fn overlap_skip_drops_the_times_at_which_the_last_job_has_not_ended() {
    let mut schedule = StoredSchedule::new(r#""overlap":"skip""#);
    schedule.run_until(4);
    schedule.end_job();
    schedule.run_until(5);
    assert_eq!(schedule.lines(), ["1 fired", "2-4 overlap", "5 fired"]);
    assert_eq!((schedule.state.record.fired_total, schedule.state.record.skipped_total), (2, 3));
}

#[test]
fn single_skipped_time_is_reported_from_an_hour_until_a_day_later() {
    let mut schedule = StoredSchedule::new(r#""overlap":"skip""#);
    schedule.run_until(2);
    let is_reported = |at| schedule.state.log.blockage(&schedule.state.record, hour(at)).is_some();
    assert_eq!([2, 3, 25, 26].map(is_reported), [false, true, true, false]);
}

#[test]
fn overlap_queue_and_cancel_fire_for_the_latest_time_when_the_last_job_has_ended() {
    for keys in [r#""overlap":"queue""#, r#""overlap":"queue","catch_up":"skip""#, r#""overlap":"cancel""#] {
        let mut schedule = StoredSchedule::new(keys);
        schedule.run_until(4);
        assert_eq!(schedule.state.log.held(&schedule.state.record, schedule.now), Some(hour(2)));
        schedule.restart_after(4);
        assert_eq!(schedule.fired, [1], "{keys}");
        schedule.end_job();
        assert_eq!(schedule.lines(), ["1 fired", "2-3 overlap", "4 fired"], "{keys}");
        assert_eq!((schedule.state.record.fired_total, schedule.state.record.skipped_total), (2, 2));
    }
}

#[test]
fn catch_up_all_fires_for_the_latest_missed_times_oldest_first() {
    let mut schedule = StoredSchedule::new(r#""catch_up":"all","catch_up_max":3"#);
    schedule.restart_after(2);
    schedule.restart_after(10);
    assert_eq!(schedule.lines(), ["1 fired", "2 fired", "3-7 missed", "8 fired", "9 fired", "10 fired"]);
    assert_eq!(schedule.state.record.skipped_total, 5);

    let mut by_default = StoredSchedule::new(r#""catch_up":"all""#);
    by_default.restart_after(150);
    assert_eq!(by_default.fired, (51..=150).collect::<Vec<u64>>());
}

#[test]
fn time_during_a_restart_fires_only_with_the_flag_and_within_a_minute() {
    for (fires_late, late_ms, is_fired) in
        [(true, 59_000, true), (true, 61_000, false), (false, 1_000, false)]
    {
        let mut schedule = StoredSchedule::new(r#""catch_up":"skip""#);
        schedule.state.record.spec.job.meta_mut().fire_late = fires_late;
        let start = hour(1).plus_ms(late_ms);
        assert_eq!(schedule.state.record.due(&schedule.plan, start, start).fire, is_fired.then(|| hour(1)));
    }
}

#[test]
fn catch_up_all_with_overlap_queue_runs_the_times_one_after_the_other() {
    let mut schedule = StoredSchedule::new(r#""catch_up":"all","overlap":"queue""#);
    schedule.restart_after(3);
    schedule.run_until(4);
    for last in 1..=4 {
        assert_eq!(schedule.fired, (1..=last).collect::<Vec<u64>>());
        schedule.end_job();
    }
}

#[test]
fn missed_and_paused_times_are_listed_with_their_reason() {
    let mut schedule = StoredSchedule::new(r#""catch_up":"skip""#);
    schedule.restart_after(2);
    schedule.restart_after(4);
    let paused = schedule.state.record.paused(schedule.now);
    let log = schedule.state.log.dropped(&paused, &schedule.plan, hour(7), hour(7));
    schedule.now = hour(7);
    schedule.commit(ScheduleState { record: paused.resumed(hour(7)), log });
    schedule.run_until(8);
    assert_eq!(schedule.lines(), ["1-4 missed", "5-7 paused", "8 fired"]);
}

#[test]
fn firing_that_a_unique_key_suppresses_is_listed_as_skipped() {
    let mut schedule = StoredSchedule::new(r#""unique":{"key":"a"}"#);
    schedule.run_until(1);
    let holder = schedule.state.record.last_job.unwrap();
    for at in [2, 3] {
        schedule.now = hour(at);
        let Decision::Fire(fire) = schedule.evaluation().decide(false) else { panic!("hour {at} is due") };
        schedule.commit(fire.fired.clone());
        schedule.commit(fire.blocked(holder, schedule.now));
    }
    assert_eq!(schedule.lines(), ["1 fired", "2-3 unique"]);
    let record = &schedule.state.record;
    assert_eq!((record.fired_total, record.skipped_total, record.last_job), (1, 2, Some(holder)));
}

#[test]
fn list_keeps_the_latest_200_lines() {
    let mut schedule = StoredSchedule::new(r#""zone":"UTC""#);
    schedule.run_until(450);
    assert_eq!(schedule.lines(), (251..=450).map(|at| format!("{at} fired")).collect::<Vec<_>>());
    assert_eq!(schedule.store.keys().filter(|key| key[0] == b'y').count(), usize::from(FIRINGS_MAX));
}

/// Later versions must be able to read these bytes.
#[test]
fn list_of_firings_has_a_stable_encoding() {
    let mut schedule = StoredSchedule::new(r#""overlap":"skip""#);
    schedule.run_until(2);
    let hex = |key: Bytes| hex::encode(&schedule.store[&key]);
    let (time, id) = ("fd008548779b010000", "b7b2ed62445f84fab34f5430848dbebb");
    let line = format!("{time}{time}01{time}0101000001{id}00");
    assert_eq!(hex(keys::firing_key("s", 1)), format!("0101{line}"));
    let note = format!("01fd00a8da769b0100000201{line}01000764656661756c74{id}00");
    assert_eq!(hex(keys::firing_note_key("s")), note);
}

#[test]
fn schedule_that_an_older_version_created_again_starts_with_an_empty_list() {
    let mut schedule = StoredSchedule::new(r#""zone":"UTC""#);
    schedule.run_until(2);
    let again = ScheduleRecord::new(schedule.state.record.spec.clone(), schedule.now);
    assert_eq!(
        FiringLog::recalled(&again, &schedule.store[&keys::firing_note_key("s")]),
        FiringLog::default()
    );
}

#[test]
fn last_job_is_looked_up_in_the_queue_that_it_was_enqueued_into() {
    let mut schedule = StoredSchedule::new(r#""overlap":"skip","queue":"old""#);
    schedule.run_until(1);
    let moved = schedule.state.record.replaced(hourly(r#""overlap":"skip","queue":"new""#), schedule.now);
    let last = schedule.state.log.last_run(&moved);
    assert!(matches!(&last, Some(Run::Job { queue, .. }) if queue.as_str() == "old"), "{last:?}");
}

#[test]
fn nothing_is_due_before_from_or_after_until() {
    let bounds = format!(r#""from":{},"until":{}"#, hour(3).0, hour(5).0);
    let mut schedule = StoredSchedule::new(&bounds);
    schedule.run_until(4);
    assert!(!schedule.state.record.view(Some(&schedule.plan), schedule.now).is_finished());
    schedule.run_until(9);
    assert_eq!(schedule.lines(), ["3 fired", "4 fired", "5 fired"]);
    assert!(schedule.state.record.view(Some(&schedule.plan), schedule.now).is_finished());
    assert_eq!(validate(&hourly(&bounds), schedule.now), Ok(()), "an application may store it again");

    let extended =
        schedule.state.record.replaced(hourly(&format!(r#""until":{}"#, hour(20).0)), schedule.now);
    assert_eq!(extended.dealt_until, schedule.now, "the times after the old end are not caught up");
}

#[test]
fn interval_is_counted_from_the_option_from() {
    let mut spec = hourly(&format!(r#""catch_up":"skip","from":{},"until":{}"#, hour(3).0 + 7, hour(6).0));
    spec.when = crate::schedule::When::EveryMs(HOUR);
    let mut schedule = StoredSchedule::of(spec);
    assert_eq!(schedule.plan.next_after(START), Some(hour(3).plus_ms(7)));
    schedule.restart_after(50);
    assert_eq!(schedule.lines(), ["3-5 missed"]);
}

#[test]
fn spread_delays_the_jobs_of_a_schedule_by_the_same_time_and_others_differently() {
    let mut spec = hourly(r#""spread_ms":600000"#);
    let run_at = |spec: &ScheduleSpec, at| Firing::planned("s", START, at).job(spec).run_at;
    let delay = spec.spread_delay_ms();
    assert_eq!([1, 2].map(|at| run_at(&spec, hour(at))), [1, 2].map(|at| RunAt::At(hour(at).plus_ms(delay))));
    let manual = Firing { manual: true, ..Firing::planned("s", START, hour(1)) };
    assert_eq!(manual.job(&spec).run_at, RunAt::Now);

    let mut minutes = std::collections::BTreeSet::new();
    for number in 0..200 {
        spec.name = format!("tenant-{number}");
        minutes.insert(spec.spread_delay_ms() / 60_000);
    }
    assert_eq!(minutes, (0..10).collect());
}

#[test]
fn backfill_has_the_id_of_the_planned_firing_and_needs_a_past_time_of_the_schedule() {
    let mut schedule = StoredSchedule::new(r#""overlap":"queue""#);
    schedule.run_until(2);
    let before_creation = Timestamp(START.0 - 5 * HOUR);
    let firing = schedule.evaluation().backfill(before_creation).unwrap();
    assert_eq!(firing, Firing { manual: true, ..Firing::planned("s", START, before_creation) });
    let code = |at| schedule.evaluation().backfill(at).unwrap_err().code;
    assert_eq!([code(hour(1).plus_ms(1)), code(hour(3))], [ErrorCode::Invalid; 2]);
    assert_eq!(code(hour(2)), ErrorCode::Conflict, "this time is still waiting");
}

#[test]
fn invalid_options_are_refused() {
    let refusal = |keys: &str| validate(&hourly(keys), START).unwrap_err().to_string();
    assert!(refusal(r#""overlap":"skip","publish":"a""#).contains("publish"));
    assert!(refusal(r#""overlap":"queue","unique":{"key":"a"}"#).contains("unique"));
    assert!(refusal(r#""catch_up":"all","catch_up_max":0"#).contains("1 to 1000"));
    assert!(refusal(r#""spread_ms":9000000000000"#).contains("five years"));
    assert!(refusal(r#""from":"2027-01-01T00:10Z","until":"2027-01-01T00:20Z""#).contains("never fires"));
    let mut spec = hourly(r#""zone":"UTC""#);
    spec.job.meta_mut().headers.push(("windlass-schedule-options".to_owned(), r#"{"jitter":1}"#.to_owned()));
    assert!(validate(&spec, START).unwrap_err().to_string().contains("jitter"));
}

#[test]
fn view_keeps_its_options_and_its_error_in_a_frame() {
    let record = ScheduleRecord::new(hourly(r#""overlap":"skip""#), START);
    let mut view = record.view(None, START);
    view.error = Some("no exchange".to_owned());
    let mut frame = Vec::new();
    crate::wire::encode_into(&mut frame, &view);
    assert_eq!(crate::wire::decode_exact(&frame), Ok(view));
}

#[test]
fn options_are_stored_as_a_header_and_stay_out_of_the_jobs() {
    let mut spec = hourly(r#""catch_up":"all","overlap":"skip","group":"a""#);
    let mut released = ScheduleSpec { options: ScheduleOptions::default(), ..spec.clone() };
    let header =
        ("windlass-schedule-options".to_owned(), r#"{"overlap":"skip","catch_up_max":100}"#.to_owned());
    released.job.meta_mut().headers.push(header.clone());
    let stored = |spec: &ScheduleSpec| encode_schedule(&ScheduleRecord::new(spec.clone(), START));
    assert_eq!(stored(&spec), stored(&released));
    let read = decode_schedule(&stored(&released)).unwrap().spec;
    assert_eq!(read, spec);
    assert_eq!(Firing::planned("s", START, hour(1)).job(&read).meta().header(&header.0), None);
    spec.catch_up = CatchUp::Skip;
    spec.settle_options();
    assert_eq!((spec.options.catch_up_max, spec.options.overlap), (None, Overlap::Skip));
}
