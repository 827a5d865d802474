//! Tests when leases are renewed and when they end.

use super::rules::{ANN, BOB, Rules};
use crate::job::JobState;
use crate::queue::*;
use crate::wire::{ReportResult, Verdict};

#[test]
fn worker_that_renews_its_lease_keeps_its_job() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    let (_, token, _) = rules.fetch(ANN, 1)[0];
    for _ in 0..10 {
        rules.pass(900);
        rules.apply(Command::Renew { worker: ANN });
    }
    assert_eq!(rules.report(1, token, Verdict::Done(None)), ReportResult::Recorded);
}

/// While a queue reads from the store, renewals wait behind earlier operations and may be applied late.
#[test]
fn overdue_lease_survives_if_its_renewal_is_applied_before_the_next_tick() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    let (_, token, _) = rules.fetch(ANN, 1)[0];
    rules.now.mono = rules.now.mono.plus_ms(5_000);
    rules.enqueue(2, |_| {});
    rules.apply(Command::Renew { worker: ANN });
    rules.apply(Command::Tick);
    assert_eq!(rules.report(1, token, Verdict::Done(None)), ReportResult::Recorded);
}

#[test]
fn job_becomes_dead_after_its_worker_is_lost_three_times() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    for _ in 0..3 {
        assert_eq!(rules.fetch(ANN, 1).len(), 1);
        rules.apply(Command::Lost { worker: ANN, why: "killed".to_owned() });
    }
    assert_eq!(rules.fetch(BOB, 1).len(), 0);
    assert_eq!(rules.queue.snapshot(rules.now).counts[&JobState::Dead], 1);
}

/// The worker's session is still open, so it would never fetch again without a wake-up.
#[test]
fn worker_still_gets_wake_ups_after_its_lease_expired() {
    let mut rules = Rules::new();
    rules.enqueue(1, |_| {});
    assert_eq!(rules.order(2), [1]);
    let outs = rules.pass(1_000);
    assert!(outs.iter().any(|out| matches!(out, QueueOutput::LeaseEnded { .. })), "{outs:?}");
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
}

/// The order does not depend on the job ids, and no job is skipped between pages.
#[test]
fn running_jobs_are_listed_by_start_time() {
    let mut rules = Rules::new();
    for n in [5, 3, 4, 1, 2] {
        rules.enqueue(n, |_| {});
        rules.fetch(if n % 2 == 0 { ANN } else { BOB }, 1);
        rules.pass(u64::from(n > 3));
    }
    let (mut after, mut seen) = (None, Vec::new());
    loop {
        let page = rules.queue.longest_running(after, 2);
        let Some(last) = page.last() else { break };
        after = Some((last.attempts[0].started_at, last.id));
        seen.push(page.iter().map(|job| job.id.0[0]).collect::<Vec<_>>());
    }
    assert_eq!(seen, [vec![5, 3], vec![4, 1], vec![2]]);
}
