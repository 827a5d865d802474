//! Tests how group rules interact with retries, lost workers, throttling, expiry and changed settings.

use super::groups::IN_ORDER;
use super::rules::{ANN, BOB, Rules, retry};
use crate::id::{JobId, RequestId};
use crate::job::{JobState, Payload};
use crate::queue::*;
use crate::requests::{GroupLimits, SettingsChange, StartRate};
use crate::wire::Verdict;

#[test]
fn retried_job_goes_to_the_back_of_an_unordered_group() {
    let mut rules = Rules::new();
    for n in 1..=3 {
        assert!(!rules.enqueue(n, |spec| {
            let options = spec.options_mut();
            options.set_group(Some("a".to_owned()));
            options.backoff = Some(crate::retry::Backoff::Fixed { delay_ms: 300, jitter_percent: 0 });
        }));
    }
    let held = rules.fetch(ANN, 1);
    rules.report(1, held[0].1, retry());
    assert_eq!(rules.order(1), [2]);
    rules.pass(300);
    assert_eq!(rules.order(9), [3, 1]);
}

#[test]
fn job_of_a_lost_worker_is_the_next_to_run_in_its_group() {
    let mut rules = Rules::new();
    rules.limit("a", GroupLimits { at_once: Some(1), ..GroupLimits::default() });
    (1..=2).for_each(|n| rules.grouped(n, "a"));
    assert_eq!(rules.order(9), [1]);
    assert!(rules.fetch(BOB, 9).is_empty());
    rules.apply(Command::Lost { worker: ANN, why: "gone".to_owned() });
    assert_eq!(rules.fetch(BOB, 9).iter().map(|(n, ..)| *n).collect::<Vec<_>>(), [1]);
}

#[test]
fn group_that_becomes_ordered_waits_for_its_running_jobs_and_then_runs_in_order() {
    let mut rules = Rules::new();
    (1..=3).for_each(|n| rules.grouped(n, "a"));
    assert_eq!(rules.order(2), [1, 2]);
    rules.limit("a", IN_ORDER);
    (4..=5).for_each(|n| rules.grouped(n, "a"));
    assert!(rules.order(9).is_empty(), "two jobs are still running");
    rules.apply(Command::Lost { worker: ANN, why: "gone".to_owned() });
    let mut order = Vec::new();
    while let [(n, token, _)] = rules.fetch(BOB, 9)[..] {
        order.push(n);
        rules.report(n, token, Verdict::Done(None));
    }
    assert_eq!(order, [1, 2, 3, 4, 5]);
}

#[test]
fn job_that_throttles_its_ordered_group_stays_first_in_the_group() {
    let mut rules = Rules::new();
    rules.limit("a", IN_ORDER);
    (1..=2).for_each(|n| rules.grouped(n, "a"));
    let held = rules.fetch(ANN, 9);
    rules.report(1, held[0].1, Verdict::Throttle { ms: 700 });
    assert!(rules.order(9).is_empty());
    rules.pass(700);
    assert_eq!(rules.order(9), [1]);
}

#[test]
fn group_throttled_twice_is_paused_until_the_later_deadline() {
    let mut rules = Rules::new();
    (1..=3).for_each(|n| rules.grouped(n, "a"));
    let held = rules.fetch(ANN, 2);
    rules.report(1, held[0].1, Verdict::Throttle { ms: 900 });
    rules.report(2, held[1].1, Verdict::Throttle { ms: 100 });
    rules.pass(899);
    assert!(rules.order(9).is_empty());
    rules.pass(1);
    assert_eq!(rules.order(9).len(), 3);
}

#[test]
fn job_that_expires_in_a_paused_group_never_runs() {
    let mut rules = Rules::new();
    rules.limit("a", GroupLimits { at_once: Some(0), ..GroupLimits::default() });
    let at = rules.now.wall.plus_ms(200);
    assert!(!rules.enqueue(1, |spec| {
        let options = spec.options_mut();
        options.set_group(Some("a".to_owned()));
        options.expires_at = Some(at);
    }));
    rules.pass(200);
    assert_eq!(rules.state(1), Some(JobState::Expired));
    rules.limit("a", GroupLimits::default());
    assert!(rules.order(9).is_empty());
}

#[test]
fn waiting_jobs_keep_their_group_when_the_group_by_path_changes() {
    let mut rules = Rules::new();
    let by = |path: &str| {
        Command::change_settings(
            RequestId(0),
            SettingsChange { group_by: Some(Some(path.to_owned())), ..SettingsChange::default() },
        )
    };
    let pay = |spec: &mut crate::job::JobSpec| spec.payload = Payload::json(r#"{"a":"x","b":"y"}"#);
    rules.apply(by("a"));
    rules.enqueue(1, pay);
    rules.apply(by("b"));
    rules.enqueue(2, pay);
    let groups = rules.queue.groups().groups.into_iter().map(|view| (view.group, view.ready));
    assert_eq!(groups.collect::<Vec<_>>(), [("x".to_owned(), 1), ("y".to_owned(), 1)]);
}

/// Removing a rate limit must free the group's state in memory.
#[test]
fn idle_group_is_dropped_when_its_rate_limit_is_removed() {
    let mut rules = Rules::new();
    let rate = StartRate { starts: 1, per_ms: 30 * 24 * 3_600_000, burst: None };
    rules.limit("*", GroupLimits { rate: Some(rate), ..GroupLimits::default() });
    rules.grouped(1, "a");
    let held = rules.fetch(ANN, 1);
    rules.report(1, held[0].1, Verdict::Done(None));
    assert!(rules.queue.group("a").is_some());
    rules.limit("*", GroupLimits::default());
    assert!(rules.queue.group("a").is_none());
}

#[test]
fn job_without_a_matching_worker_blocks_its_group_only_if_the_group_is_ordered() {
    let mut rules = Rules::new();
    rules.limit("a", IN_ORDER);
    assert!(!rules.enqueue(1, |spec| {
        spec.set_needs(&["gpu"]);
        spec.options_mut().set_group(Some("a".to_owned()));
    }));
    rules.grouped(2, "a");
    assert!(rules.order(9).is_empty());
    rules.limit("a", GroupLimits::default());
    assert_eq!(rules.order(9), [2]);
    assert_eq!(rules.state(1), Some(JobState::Ready));
    assert!(!rules.queue.holds(&JobId([9; 16])));
}
