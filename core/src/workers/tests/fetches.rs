//! Tests how fetches poll their queues, wait and end.

use super::*;

fn numbers(leases: &[HeldLease]) -> Vec<u8> {
    leases.iter().map(|held| held.lease.id.0[0]).collect()
}

#[test]
fn fetch_without_a_wait_polls_each_queue_once() {
    let mut space = Namespace::new();
    let session = space.connect(1, 1);
    space.fetch(session, request(&["a", "b"], 9, 0));
    assert_eq!(space.take_fetched(), []);
    space.enqueue("b", 1, |_| {});
    space.enqueue("a", 2, |_| {});
    space.fetch(session, request(&["a", "b"], 9, 0));
    assert_eq!(numbers(&space.take_fetched()), [2, 1]);
}

#[test]
fn fetch_waits_at_least_as_long_as_it_has_asked_for() {
    let mut space = Namespace::new();
    let session = space.connect(1, 1);
    space.fetch(session, request(&["a"], 1, 30));
    space.run_until(30);
    assert!(space.fetched.is_empty());
    space.run_until(31);
    assert_eq!(space.take_fetched(), []);
}

/// A queue wakes the worker that has waited longest. If that worker has stopped waiting, the others would
/// miss the job.
#[test]
fn worker_that_stopped_waiting_does_not_consume_the_wake_up_of_another_worker() {
    let mut space = Namespace::new();
    let [ended, cancelled, waiting] = [1, 2, 3].map(|n| space.connect(n, 1));
    space.fetch(ended, request(&["a", "b"], 1, 0));
    assert_eq!(space.take_fetched(), []);
    let fetch = space.fetch(cancelled, request(&["a", "b"], 1, 1_000));
    space.change(|workers, now| workers.cancel_fetch(now.mono, fetch));
    space.fetch(waiting, request(&["a", "b"], 1, 1_000));
    space.enqueue("b", 1, |_| {});
    assert_eq!(space.take_fetched()[0].worker, waiting.holder);
}

#[test]
fn job_on_its_way_to_a_cancelled_fetch_or_a_closed_session_is_released() {
    for closes in [false, true] {
        let mut space = Namespace::new();
        let session = space.connect(1, 1);
        space.enqueue("a", 1, |_| {});
        space.delays_events = true;
        let fetch = space.fetch(session, request(&["a"], 1, 1_000));
        assert_eq!(space.job(1).state, JobState::Running);
        space.change(|workers, now| workers.cancel_fetch(now.mono, fetch));
        if closes {
            space.close(session);
        }
        space.delays_events = false;
        space.change(|_, _| ());
        assert_eq!(
            (space.job(1).state, space.first_run(1)),
            (JobState::Ready, Some(AttemptOutcome::Released))
        );
        assert!(space.fetched.is_empty());
    }
}

#[test]
fn jobs_of_unsupported_kinds_do_not_count_towards_the_requested_number_of_jobs() {
    let mut space = Namespace::new();
    for (n, kind) in [(1, "newer"), (2, "newer"), (3, "work")] {
        space.enqueue("a", n, |job| job.kind = kind.to_owned());
    }
    let session = space.connect(1, 1);
    space.fetch(session, request(&["a"], 1, 0));
    assert_eq!(numbers(&space.take_fetched()), [3]);
}

#[test]
fn fetch_at_a_limit_continues_as_soon_as_another_session_of_the_worker_reports() {
    let mut space = Namespace::new();
    let [first, second] = [1, 2].map(|socket| space.connect(1, socket));
    let change = space.workers.plan_limit(space.now, "w", Some(1)).unwrap();
    space.change(|workers, now| workers.set_limits(now, change.limits));
    (1..=2).for_each(|n| space.enqueue("a", n, |_| {}));
    space.fetch(first, request(&["a"], 9, 1_000));
    space.fetch(second, request(&["a"], 9, 1_000));
    let held = space.take_fetched();
    assert_eq!((numbers(&held), space.fetched.len()), (vec![1], 0));
    assert_eq!(space.report(&held[0], Verdict::Done(None)), ReportResult::Recorded);
    assert_eq!(numbers(&space.take_fetched()), [2]);
}
