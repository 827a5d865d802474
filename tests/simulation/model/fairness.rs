//! Tests that no group starves, even if new groups keep arriving or a rate limit allows few starts.

use std::collections::BTreeSet;

use windlass_core::job::{JobSpec, Payload};
use windlass_core::queue::{Command, Window};
use windlass_core::requests::{GroupLimits, QueueLimits, StartRate};

use crate::stored_queue::{Leased, REPLY, StoredQueue, job};

fn order(n: usize) -> JobSpec {
    job("work", &format!("order-{n}"), &[])
}

#[test]
fn groups_that_used_equal_worker_time_start_in_order_of_arrival() {
    let mut queue = StoredQueue::new(Window::default());
    (0..20).for_each(|n| _ = queue.enqueue([order(n)]));
    queue.enqueue((20..40).map(order));
    assert!(std::iter::from_fn(|| queue.run(1)).eq(0..40));
}

#[test]
#[ignore = "long"]
fn new_groups_overtake_a_waiting_group_a_bounded_number_of_times() {
    for (backlog_group, arrivals_per_start) in [("acme", 1), ("acme", 3), ("", 1), ("", 3)] {
        let mut queue = StoredQueue::new(Window::default());
        queue.enqueue((0..200).map(|_| job("work", backlog_group, &[])));
        (0..10).for_each(|_| _ = queue.run(1));
        let (mut started, mut arrived, mut latest_to_pass) = (Vec::new(), 200, 200);
        let mut passes = 0;
        for _ in 0..400 {
            arrived = queue.enqueue((arrived..arrived + arrivals_per_start).map(order)) + arrivals_per_start;
            let number = queue.run(1).expect("jobs are waiting");
            if number < 200 {
                (passes, latest_to_pass) = (0, arrived);
            } else {
                passes += usize::from(number >= latest_to_pass);
                started.push(number);
            }
            assert!(passes <= 20, "{backlog_group:?} was overtaken {passes} times");
        }
        assert!(started.len() > 200 && started.is_sorted(), "{started:?}");
    }
}

#[test]
fn groups_whose_jobs_are_on_disk_are_not_starved_by_new_groups() {
    let mut queue = StoredQueue::new(Window { jobs: 8, bytes: 1 << 20, load: 4 });
    (0..30).for_each(|n| _ = queue.enqueue([order(n)]));
    let mut early = 0;
    for n in 30..300 {
        queue.enqueue([order(n)]);
        early += usize::from(queue.run(1).expect("jobs are waiting") < 30);
    }
    assert_eq!(early, 30);
}

/// Returns a queue whose jobs are all on disk. Job `n` belongs to group `n / each`.
fn stored_backlog(groups: usize, each: usize, payload_bytes: usize) -> StoredQueue {
    let mut queue = StoredQueue::new(Window::default());
    queue.checks = false;
    let payload = Payload::json("1".repeat(payload_bytes));
    for group in 0..groups {
        queue.enqueue((0..each).map(|_| JobSpec { payload: payload.clone(), ..order(group) }));
    }
    queue.restart();
    queue
}

/// Runs jobs at a fixed rate, and returns how many groups of `each` jobs they belong to.
fn groups_served(queue: &mut StoredQueue, each: usize, jobs: usize, jobs_per_10_ms: usize) -> usize {
    let mut served = BTreeSet::new();
    for n in 0..jobs {
        let leased = queue.fetch_within(1, 60_000).expect("jobs are waiting");
        served.insert(leased.0 / each);
        queue.finish(leased);
        if n % jobs_per_10_ms == 0 {
            queue.pass(10);
        }
    }
    served.len()
}

#[test]
fn every_group_gets_a_turn_if_a_load_has_room_for_the_jobs_of_only_a_few() {
    for (groups, each, payload_bytes) in [(100, 60, 20_000), (20, 60, 100_000)] {
        let mut queue = stored_backlog(groups, each, payload_bytes);
        assert_eq!(groups_served(&mut queue, each, groups * 20, 1), groups, "{payload_bytes} bytes");
    }
}

#[test]
#[ignore = "long"]
fn fast_queue_reads_more_jobs_of_a_group_at_a_time_unless_the_group_has_a_limit() {
    // The fast queue starts all 35,000 jobs within the time of one round, which allows 87 for each group.
    for (jobs_per_10_ms, at_once, expected) in
        [(1, None, 16..=16), (1_000, None, 33..=87), (1_000, Some(5), 16..=16)]
    {
        let mut queue = stored_backlog(400, 128, 1);
        queue.limit("*", GroupLimits { at_once, ..GroupLimits::default() });
        queue.longest_group_read = 0;
        assert_eq!(groups_served(&mut queue, 128, 35_000, jobs_per_10_ms), 400);
        let longest = queue.longest_group_read;
        assert!(expected.contains(&longest), "{longest} at {jobs_per_10_ms}, {at_once:?}");
    }
}

#[test]
fn group_gains_no_extra_share_while_no_worker_can_run_its_jobs() {
    let mut queue = StoredQueue::new(Window::default());
    queue.enqueue((0..50).map(|_| job("work", "a", &["gpu"])));
    queue.enqueue((0..100).map(|_| job("work", "b", &[])));
    (0..50).for_each(|_| _ = queue.run(1));
    queue.connect(1, &[], &["gpu"]);
    let of_b = (0..20).filter(|_| queue.run(1) >= Some(50)).count();
    assert!((8..=12).contains(&of_b), "{of_b} of 20");
}

/// Runs 50 ms jobs in one group and 3 s jobs in another for 30 s, and returns the number of starts per group.
fn starts(queue: &mut StoredQueue, slots: usize) -> [usize; 2] {
    queue.checks = false;
    queue.enqueue((0..1_000).map(|_| job("work", "fast", &[])));
    queue.enqueue((0..1_000).map(|_| job("work", "slow", &[])));
    let (mut running, mut starts) = (Vec::<(u64, Leased)>::new(), [0, 0]);
    for _ in 0..3_000 {
        let now = queue.now.mono.0;
        running.extract_if(.., |(until, _)| *until <= now).for_each(|(_, leased)| queue.finish(leased));
        while running.len() < slots
            && let Some(leased) = queue.fetch(1)
        {
            let group = leased.0 / 1_000;
            starts[group] += 1;
            running.push((now + [50, 3_000][group], leased));
        }
        queue.pass(10);
    }
    starts
}

fn rate(starts: u32) -> QueueLimits {
    QueueLimits { at_once: None, rate: Some(StartRate { starts, per_ms: 1_000, burst: Some(1) }) }
}

#[test]
fn groups_share_the_rate_limit_in_proportion_to_their_weights() {
    let of_kind = Command::SetKindLimits { reply: REPLY, kind: "work".to_owned(), limits: rate(10) };
    for command in [Command::change_settings(REPLY, rate(10)), of_kind] {
        for weight in [1, 3] {
            let mut queue = StoredQueue::new(Window::default());
            queue.apply(command.clone());
            queue.limit("slow", GroupLimits { weight: Some(weight), ..GroupLimits::default() });
            let [fast, slow] = starts(&mut queue, 64);
            assert!(
                fast > 50 && slow.abs_diff(fast * weight as usize) < 30,
                "{fast} and {slow}, weight {weight}"
            );
        }
    }
}

#[test]
fn groups_get_equal_worker_time_if_workers_are_the_bottleneck() {
    let mut queue = StoredQueue::new(Window::default());
    queue.apply(Command::change_settings(REPLY, rate(1_000)));
    let [fast, slow] = starts(&mut queue, 1);
    assert!((4..=6).contains(&slow) && fast > 200, "{fast} and {slow}");
}
