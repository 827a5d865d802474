//! Tests each rule of groups in memory. The simulations cover grouped jobs that are only in the store.

use super::rules::{ANN, Rules, retry};
use crate::id::{JobId, RequestId};
use crate::job::{JobState, RunAt};
use crate::queue::*;
use crate::requests::{GroupLimits, StartRate};
use crate::wire::{Token, Verdict};

impl Rules {
    pub(crate) fn grouped(&mut self, n: u8, group: &str) {
        assert!(!self.enqueue(n, |spec| spec.options_mut().set_group(Some(group.to_owned()))));
    }

    pub(super) fn limit(&mut self, groups: &str, limits: GroupLimits) {
        self.apply(Command::set_group_limits(RequestId(0), groups, limits));
    }

    /// Runs up to `jobs` jobs one after another, each for `ms` milliseconds, and returns their numbers.
    fn run(&mut self, jobs: usize, ms: u64) -> Vec<u8> {
        let one = |_| {
            let held = self.fetch(ANN, 1);
            let (n, token, _) = *held.first()?;
            self.pass(ms);
            self.report(n, token, Verdict::Done(None));
            Some(n)
        };
        (0..jobs).map_while(one).collect()
    }
}

fn at_once(max: u32) -> GroupLimits {
    GroupLimits { at_once: Some(max), ..GroupLimits::default() }
}

pub(super) const IN_ORDER: GroupLimits =
    GroupLimits { at_once: None, rate: None, weight: None, in_order: true, dead_blocks: false };

#[test]
fn job_of_a_new_group_starts_before_the_backlog_of_another_group() {
    let mut rules = Rules::new();
    (1..=6).for_each(|n| rules.grouped(n, "a"));
    assert_eq!(rules.run(2, 10), [1, 2]);
    rules.grouped(7, "b");
    assert_eq!(rules.run(3, 10), [7, 3, 4]);
}

#[test]
fn grouped_and_ungrouped_jobs_take_turns() {
    let mut rules = Rules::new();
    (1..=3).for_each(|n| rules.grouped(n, "a"));
    (4..=6).for_each(|n| assert!(!rules.enqueue(n, |_| {})));
    let order = rules.run(6, 10);
    let of_a = |upto: usize| order[..upto].iter().filter(|n| **n <= 3).count();
    assert!(of_a(2) == 1 && of_a(4) == 2, "{order:?}");
}

#[test]
fn groups_share_working_time_by_weight() {
    let mut rules = Rules::new();
    rules.limit("heavy", GroupLimits { weight: Some(3), ..GroupLimits::default() });
    let (mut next, mut starts) = (0, [0, 0]);
    for round in 0..80 {
        // Keep one ready job in each group.
        for group in ["heavy", "light"] {
            let waits = rules.queue.groups().groups.iter().any(|view| view.group == group && view.ready > 0);
            if !waits {
                next += 2;
                rules.grouped(next + u8::from(group == "light"), group);
            }
        }
        let held = rules.fetch(ANN, 1);
        let (n, token, _) = held[0];
        rules.pass(20);
        rules.report(n, token, Verdict::Done(None));
        if round >= 20 {
            starts[usize::from(n % 2)] += 1;
        }
    }
    assert!(
        (40..=50).contains(&starts[0]),
        "{starts:?}: the heavy group should get three quarters of the starts"
    );
}

#[test]
fn higher_priority_job_starts_first_regardless_of_its_group() {
    let mut rules = Rules::new();
    rules.grouped(1, "a");
    assert!(!rules.enqueue(2, |spec| spec.priority = 1));
    assert!(!rules.enqueue(3, |spec| {
        spec.priority = 2;
        spec.options_mut().set_group(Some("b".to_owned()));
    }));
    assert_eq!(rules.order(3), [3, 2, 1]);
}

#[test]
fn group_at_its_limit_does_not_block_other_groups() {
    let mut rules = Rules::new();
    rules.limit("*", at_once(2));
    (1..=6).for_each(|n| rules.grouped(n, "a"));
    rules.grouped(7, "b");
    let held = rules.fetch(ANN, 9);
    let mut started: Vec<u8> = held.iter().map(|(n, ..)| *n).collect();
    started.sort_unstable();
    assert_eq!(started, [1, 2, 7]);
    // The end of a lease frees its slot.
    let (n, token, _) = held.into_iter().find(|(n, ..)| *n == 2).unwrap();
    rules.report(n, token, Verdict::Done(None));
    assert_eq!(rules.order(9), [3]);
}

#[test]
fn group_limit_can_change_while_jobs_run_and_a_limit_of_zero_pauses_the_group() {
    let mut rules = Rules::new();
    (1..=6).for_each(|n| rules.grouped(n, "a"));
    assert_eq!(rules.order(2).len(), 2);
    rules.limit("a", at_once(1));
    assert!(rules.order(9).is_empty());
    rules.limit("a", at_once(3));
    assert_eq!(rules.order(9), [3]);
    rules.limit("a", at_once(0));
    assert!(rules.order(9).is_empty());
    rules.limit("a", GroupLimits::default());
    assert_eq!(rules.order(9), [4, 5, 6]);
}

#[test]
fn rate_limits_apply_per_group_and_workers_are_woken_when_a_job_may_start() {
    let mut rules = Rules::new();
    let rate = StartRate { starts: 1, per_ms: 500, burst: None };
    rules.limit("*", GroupLimits { rate: Some(rate), ..GroupLimits::default() });
    for (n, group) in [(1, "a"), (2, "a"), (3, "b")] {
        rules.grouped(n, group);
    }
    let mut started = rules.order(9);
    started.sort_unstable();
    assert_eq!((started, rules.order(9)), (vec![1, 3], vec![]));
    let outs = rules.pass(501);
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
    assert_eq!(rules.order(9), [2]);
}

#[test]
fn ordered_jobs_run_one_at_a_time_even_across_a_retry() {
    let mut rules = Rules::new();
    rules.limit("ledger", IN_ORDER);
    for n in 1..=3 {
        // Priorities have no effect in an ordered group.
        assert!(!rules.enqueue(n, |spec| {
            spec.priority = n as i8;
            let options = spec.options_mut();
            options.set_group(Some("ledger".to_owned()));
            options.backoff = Some(crate::retry::Backoff::Fixed { delay_ms: 300, jitter_percent: 0 });
        }));
    }
    rules.grouped(9, "other");
    let held: Vec<(u8, Token, u32)> = rules.fetch(ANN, 9);
    let first = held.iter().find(|(n, ..)| *n == 1).copied().unwrap();
    assert_eq!(held.len(), 2);
    rules.report(1, first.1, retry());
    assert!(rules.order(9).is_empty(), "the later jobs wait for the retry of the first job");
    let outs = rules.pass(300);
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
    let again = rules.fetch(ANN, 9);
    assert_eq!(again.iter().map(|(n, _, attempt)| (*n, *attempt)).collect::<Vec<_>>(), [(1, 2)]);
    rules.report(1, again[0].1, Verdict::Dead { error: "no use".to_owned() });
    assert_eq!(rules.order(9), [2], "a dead job does not block the group");
}

#[test]
fn delayed_job_joins_its_ordered_group_only_when_it_is_due() {
    let mut rules = Rules::new();
    rules.limit("a", IN_ORDER);
    assert!(!rules.enqueue(1, |spec| {
        spec.run_at = RunAt::AfterMs(500);
        spec.options_mut().set_group(Some("a".to_owned()));
    }));
    rules.grouped(2, "a");
    rules.grouped(3, "a");
    assert_eq!(rules.run(1, 10), [2]);
    rules.pass(500);
    assert_eq!(rules.state(1), Some(JobState::Ready));
    assert_eq!(rules.run(9, 10), [3, 1]);
}

#[test]
fn released_job_returns_to_the_front_of_its_group() {
    let mut rules = Rules::new();
    (1..=3).for_each(|n| rules.grouped(n, "a"));
    let held = rules.fetch(ANN, 1);
    rules.report(1, held[0].1, Verdict::Released);
    assert_eq!(rules.order(9), [1, 2, 3]);
}

#[test]
fn idle_group_is_dropped_from_memory_once_its_rate_limit_has_refilled() {
    let mut rules = Rules::new();
    let rate = StartRate { starts: 1, per_ms: 500, burst: None };
    rules.limit("b", GroupLimits { rate: Some(rate), ..GroupLimits::default() });
    rules.grouped(1, "a");
    rules.grouped(2, "b");
    assert_eq!(rules.run(9, 10).len(), 2);
    let view = rules.queue.groups();
    assert_eq!((view.count, view.groups.len(), view.limits.len()), (0, 0, 1));
    assert!(
        rules.queue.next_deadline().mono.is_some(),
        "the start still counts against the group's rate limit"
    );
    rules.pass(1_000);
    assert_eq!(rules.queue.next_deadline().mono, None);
}

#[test]
fn invalid_group_name_is_refused() {
    let mut rules = Rules::new();
    for groups in ["", "a\nb", &"x".repeat(129)] {
        let limits = at_once(1);
        let command = Command::set_group_limits(RequestId(0), groups, limits);
        assert!(matches!(rules.queue.apply(rules.now, command), Err(Refusal::BadGroups(_))), "{groups:?}");
    }
    let mut spec = crate::job::JobSpec::new("work", crate::job::Payload::json("1"));
    spec.id = Some(JobId([1; 16]));
    spec.options_mut().set_group(Some("a\tb".to_owned()));
    assert!(spec.validate(rules.now.wall).is_err());
    spec.options_mut().set_group(Some("  ".to_owned()));
    assert!(spec.validate(rules.now.wall).is_ok(), "a blank name means no group");
}

/// In this test, memory holds eight jobs and each load reads four.
#[test]
fn job_of_a_small_group_starts_even_if_a_large_group_fills_the_memory() {
    let mut rules = Rules::new();
    (1..=20).for_each(|n| rules.grouped(n, "big"));
    rules.grouped(21, "small");
    assert_eq!(rules.run(2, 10), [1, 21]);
    assert!(rules.queue.held().1.jobs == 8);
}

#[test]
fn length_limit_drops_jobs_of_the_largest_group() {
    let mut rules = Rules::new();
    (1..=5).for_each(|n| rules.grouped(n, "big"));
    rules.grouped(6, "small");
    rules.apply(Command::Trim(Length { jobs: 4, ..Length::MAX }));
    assert_eq!([1, 2, 3, 6].map(|n| rules.state(n).unwrap()), {
        use JobState::{Cancelled, Ready};
        [Cancelled, Cancelled, Ready, Ready]
    });
}

#[test]
fn job_retried_without_delay_stays_first_in_its_ordered_group() {
    let mut rules = Rules::new();
    rules.limit("a", IN_ORDER);
    (1..=3).for_each(|n| rules.grouped(n, "a"));
    let held = rules.fetch(ANN, 1);
    rules.report(1, held[0].1, Verdict::Retry { error: "no".to_owned(), retry_in_ms: Some(60_000) });
    assert!(rules.order(9).is_empty());
    rules.apply(Command::Retry { reply: RequestId(0), id: JobId([1; 16]), known: None });
    assert_eq!(rules.run(9, 10), [1, 2, 3]);
}

#[test]
fn deleting_a_retrying_job_unblocks_its_ordered_group() {
    let mut rules = Rules::new();
    rules.limit("a", IN_ORDER);
    (1..=2).for_each(|n| rules.grouped(n, "a"));
    let held = rules.fetch(ANN, 1);
    rules.report(1, held[0].1, Verdict::Retry { error: "no".to_owned(), retry_in_ms: Some(60_000) });
    rules.apply(Command::Delete { reply: RequestId(0), id: JobId([1; 16]), known: None });
    assert_eq!(rules.order(9), [2]);
}
