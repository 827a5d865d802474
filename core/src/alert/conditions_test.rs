//! Tests each alert, and the text with which it ends.

use super::facts::*;
use super::outcome::Outcome::{Repaired, Unrepaired};
use super::*;
use crate::failure::Cause;
use crate::horizon::{Hold, Horizon};
use crate::id::{JobId, QueueName};
use crate::job::JobState;
use crate::requests::{AccessTokenView, DiskSpace, QueueView, StreamConsumer, StreamView, Usage};
use crate::series::{DAY_MS, HOUR_MS, MINUTE_MS};
use crate::time::Timestamp;
use crate::workflow::Stall;

const NOW: Timestamp = Timestamp(100 * DAY_MS);
const JOB: JobId = JobId([7; 16]);

fn ago(ms: u64) -> Timestamp {
    Timestamp(NOW.0 - ms)
}

fn mail() -> QueueName {
    "mail".parse().unwrap()
}

fn facts(change: impl FnOnce(&mut Facts)) -> Facts {
    let mut facts = Facts { now: NOW, ..Facts::default() };
    change(&mut facts);
    facts
}

/// Checks that the facts give exactly one alert, and returns it.
#[track_caller]
fn only(facts: &Facts, key: &str, words: &str) -> KeyedAlert {
    let mut alerts = facts.alerts(&AlertRules::default());
    assert!(
        alerts.len() == 1 && alerts[0].key.starts_with(key) && alerts[0].text.contains(words),
        "{alerts:?}"
    );
    alerts.remove(0)
}

#[track_caller]
fn none(facts: &Facts) {
    assert_eq!(facts.alerts(&AlertRules::default()), []);
}

fn waiting(workers: u32, minutes: u64, change: impl FnOnce(&mut WaitingQueue)) -> Facts {
    let view = QueueView {
        name: mail(),
        paused: false,
        paused_at: None,
        counts: [(JobState::Ready, 3)].into(),
        oldest_wait_ms: minutes * MINUTE_MS,
        enqueued_total: 0,
        succeeded_total: 0,
        failed_total: 0,
        dead_total: 0,
        enqueue_rate: 0.0,
        done_rate: 0.0,
        workers,
        finished_max: 0,
    };
    let mut queue = WaitingQueue { view, holds_letters: false, delay_ms: None, cause: None };
    change(&mut queue);
    facts(|it| it.waiting.push(queue))
}

fn running(minutes: u64, schedule: Option<&str>) -> RunningJob {
    let (started_at, schedule) = (ago(minutes * MINUTE_MS), schedule.map(str::to_owned));
    RunningJob { id: JOB, queue: mail(), started_at, has_timeout: false, is_amqp: false, schedule }
}

#[test]
fn ready_jobs_raise_the_alert_that_fits_their_queue() {
    let unserved = only(&waiting(0, 0, |_| {}), "no_worker:mail", "waiting jobs: 3");
    let paused = waiting(1, 0, |it| it.view.paused = true);
    only(&paused, "paused:mail", "is paused");
    only(&waiting(0, 0, |it| it.holds_letters = true), "failure:mail", "dead letters: 3");
    only(&waiting(1, 5, |it| it.cause = Some(WaitCause::default())), "wait:mail", "5 minutes; add workers");
    none(&waiting(1, 4, |_| {}));
    none(&waiting(0, 9, |it| it.delay_ms = Some(HOUR_MS)));
    let rules = AlertRules::default();
    assert!(matches!(paused.outcome(&unserved, &rules), Unrepaired(text) if text.contains("is paused")));
    assert!(matches!(waiting(1, 0, |_| {}).outcome(&unserved, &rules), Repaired(_)));
}

#[test]
fn hanging_schedule_is_named_only_if_it_holds_the_job_back() {
    let late = |obstacle: Option<&str>, schedule: &str| {
        let (obstacle, schedule) = (obstacle.map(str::to_owned), Some(schedule.to_owned()));
        let running = vec![running(30, None), running(9, Some("sync"))];
        waiting(1, 6, |it| it.cause = Some(WaitCause { obstacle, dead_job: None, schedule, running }))
    };
    let named = "a job of schedule sync has run for 9 minutes, and ";
    assert_eq!(only(&late(None, "other"), "wait:mail", named).job, Some(JOB));
    only(&late(Some("a limit"), "sync"), "wait:mail", named);
    only(&late(Some("a limit"), "other"), "wait:mail", "6 minutes; a limit");
}

#[test]
fn long_run_raises_an_alert_that_is_no_problem() {
    let with = |job| facts(|it| it.running.push(job));
    only(&with(running(720, None)), "wait:mail:running", "12 hours");
    only(&with(RunningJob { is_amqp: true, ..running(30, None) }), "wait:mail:running", "AMQP consumer");
    none(&with(running(719, None)));
    none(&with(RunningJob { has_timeout: true, ..running(720, None) }));
    assert_eq!(with(running(720, None)).problems(&AlertRules::default()), []);
}

#[test]
fn dead_jobs_are_counted_by_kind_and_do_not_end_as_repaired() {
    let dead = |hours, kinds: &[(&str, u64)]| {
        let mut deaths = Deaths::default();
        let death = (Cause::new("send", "\x1b[31mrefused\x1b[0m"), ago(hours * HOUR_MS));
        deaths.update((302, 302), [death], false, NOW);
        deaths.kinds = (!kinds.is_empty()).then(|| kinds.iter().map(|it| (it.0.to_owned(), it.1)).collect());
        facts(|it| drop(it.deaths.insert(mail(), deaths)))
    };
    let kinds = [("send", 1), ("print", 301)];
    let alert =
        only(&dead(24, &kinds), "failure:mail:send", ": refused; dead jobs of this kind, with any error: 1");
    only(&dead(24, &[]), "failure:mail:send", "all kinds in this queue: 302");
    none(&dead(25, &kinds));
    let rules = AlertRules::default();
    assert!(matches!(dead(25, &kinds).outcome(&alert, &rules), Unrepaired(it) if it.contains("dead: 1;")));
    assert!(matches!(dead(25, &[("print", 302)]).outcome(&alert, &rules), Repaired(_)));
}

#[test]
fn failed_schedule_ends_as_repaired_only_after_a_success() {
    let with = |is_paused, outcome: Result<(), &str>| {
        let schedule = ScheduleFacts { is_paused, outcome: Some(outcome.map_err(str::to_owned)) };
        facts(|it| drop(it.schedules.insert("s".to_owned(), schedule)))
    };
    let alert = only(&with(false, Err("no disk")), "schedule:s", "has failed: no disk");
    for (facts, outcome) in [
        (with(false, Ok(())), Repaired("the last run of schedule s has succeeded".to_owned())),
        (with(true, Err("no disk")), Unrepaired("schedule s is paused, and does not run".to_owned())),
        (facts(|_| {}), Unrepaired("schedule s has been deleted".to_owned())),
    ] {
        none(&facts);
        assert_eq!(facts.outcome(&alert, &AlertRules::default()), outcome);
    }
}

#[test]
fn server_has_alerts_for_its_clock_its_tokens_and_missing_facts() {
    let held = |hold| facts(|it| it.hold = Some((Horizon { at: NOW, hold, held_ms: 0 }, 5, 6)));
    only(&held(Hold::Deletions), "server:clock:held", "up to 5 ended jobs and 6 messages");
    only(&held(Hold::PausedCopy), "paused:clock:held", "--resume`");
    none(&held(Hold::Off));
    only(&facts(|it| it.is_incomplete = true), "server:store", "may be missing");
    let token = |days: u64| AccessTokenView {
        id: crate::access::AccessTokenId(Default::default()),
        name: "ci".to_owned(),
        role: crate::access::Role::Viewer,
        queues: Vec::new(),
        topics: Vec::new(),
        created_at: Timestamp(0),
        expires_at: Some(NOW.plus_ms(days * DAY_MS)),
        faktory: false,
    };
    only(&facts(|it| it.tokens = vec![token(2), token(8)]), "server:token:", "ci expires within 48 h");
}

#[test]
fn lack_of_room_is_reported_before_and_when_jobs_are_refused() {
    let with = |bytes, free_bytes| {
        let disk = Some(DiskSpace::new(100 << 20, free_bytes, 0));
        facts(|it| it.space = Some((Usage { bytes, max_bytes: Some(100), disk, ..Usage::default() }, bytes)))
    };
    only(&with(80, 50 << 20), "full:(space)", "80 % of its size limit of 100");
    only(&with(50, 9 << 20), "full:(space)", "`windlass stream list`");
    none(&with(79, 10 << 20));
    only(&facts(|it| it.full_queues.push(mail())), "full:mail", "refuses new jobs");
}

#[test]
fn messages_that_reach_no_queue_raise_an_alert() {
    let dropped = |minutes| {
        let (exchange, routing_key) = ("e".to_owned(), "k".to_owned());
        facts(|it| it.dropped.push(DroppedMessage { exchange, routing_key, at: ago(minutes * MINUTE_MS) }))
    };
    only(&dropped(9), "unrouted:exchange:e", "for 'k'");
    none(&dropped(10));
    only(&facts(|it| it.unrouted_letters.push((mail(), "e".to_owned(), 2))), "unrouted:mail", "waiting: 2");
}

#[test]
fn streams_have_alerts_for_their_readers_and_their_size() {
    let with = |bytes, reader| {
        let stream = StreamView { name: mail(), bytes, consumers: vec![reader], ..StreamView::default() };
        facts(|it| it.streams.push(stream))
    };
    let reader = StreamConsumer::default;
    only(
        &with(0, StreamConsumer { missed: 4, missed_at: Some(NOW), ..reader() }),
        "stream:mail",
        "missed: 4",
    );
    only(&with(0, StreamConsumer { offset: 9, ..reader() }), "stream:mail", "waits for offset 9");
    only(&with(u64::MAX, reader()), "stream:(size)", "lower their limits");
    only(&facts(|it| it.has_starved_readers = true), "stream:(memory)", "readers of streams");
    none(&with(0, StreamConsumer { missed: 4, missed_at: Some(ago(2 * DAY_MS)), ..reader() }));
}

#[test]
fn workflows_that_cannot_end_raise_an_alert() {
    for (stall, words) in [(Stall::Dead, "retry or cancel it. why"), (Stall::Cancellation, "do not end")] {
        let stalled =
            StalledWorkflow { name: "w".to_owned(), stall, nodes: Vec::new(), reason: "why".to_owned() };
        only(&facts(|it| it.stalled.push(stalled)), "workflow:w", words);
    }
    only(&facts(|it| it.other_stalled = 2), "workflow:", "operator: 2");
    let (name, group) = ("w".to_owned(), "g".to_owned());
    let blocked = BlockedWorkflow { name, queue: mail(), group, blocker: JOB, is_blocker_dead: true };
    only(&facts(|it| it.blocked.push(blocked)), "workflow:", "which is dead");
}
