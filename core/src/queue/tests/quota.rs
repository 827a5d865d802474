//! Tests rate quotas and blocked groups across restarts.

use super::unique::{Ann, SmallWindowQueue, id};
use crate::id::RequestId;
use crate::job::{JobSpec, Payload};
use crate::queue::driver::Op;
use crate::queue::*;
use crate::requests::{GroupLimits, QueueLimits, StartRate};
use crate::store::Store;
use crate::store::keys::{queue_range, region};
use crate::wire::Verdict;

const WINDOW_MS: u64 = 20_000;

fn job(n: u8) -> JobSpec {
    let mut spec = JobSpec { id: Some(id(n)), ..JobSpec::new("k", Payload::json("1")) };
    spec.options_mut().set_group(Some("g".to_owned()));
    spec
}

/// Returns the commands that set a rate for the queue, the kind and the group of [`job`].
fn commands(rate: Option<StartRate>) -> [Command; 3] {
    let (reply, limits) = (RequestId(1), QueueLimits { at_once: None, rate });
    [
        Command::change_settings(reply, limits),
        Command::SetKindLimits { reply, kind: "k".to_owned(), limits },
        Command::set_group_limits(reply, "g", GroupLimits { rate, ..GroupLimits::default() }),
    ]
}

/// Fetches each ready job, and returns how many have started.
fn start_all(queue: &mut SmallWindowQueue) -> u64 {
    let ready = queue.driver.queue().ready_count();
    for _ in 0..ready {
        queue.driver.take([Op::Fetch { link: Ann, slots: 1 }]);
        queue.pass(0);
    }
    ready - queue.driver.queue().ready_count()
}

fn notes(queue: &SmallWindowQueue) -> usize {
    let ((from, to), mut count) = (queue_range(region::QUEUE_NOTES, 1), 0);
    let mut add = |_: &[u8], _| {
        count += 1;
        true
    };
    Store::scan(&queue.store, &from, &to, &mut add).unwrap();
    count
}

#[test]
fn quota_neither_delays_steady_traffic_nor_is_exceeded_if_the_server_restarts_in_every_window() {
    let quota = StartRate { starts: 20, per_ms: WINDOW_MS, burst: Some(20) };
    for (set, unset) in commands(Some(quota)).into_iter().zip(commands(None)) {
        let (what, mut queue) = (format!("{set:?}"), SmallWindowQueue::new());
        let (before, _) = (notes(&queue), queue.take(Op::Ask(set, ())).unwrap());
        for n in 0..60 {
            queue.one(job(n));
            queue.end(Verdict::Done(None));
            queue.pass(WINDOW_MS / 10);
            queue = if n % 7 == 0 { queue.restarted() } else { queue };
        }
        queue = queue.restarted();
        (100..130).for_each(|n| _ = queue.one(job(n)));
        let started = start_all(&mut queue);
        assert!((9..=11).contains(&started), "{started} with {what}");
        queue.take(Op::Ask(unset, ())).unwrap();
        assert_eq!(notes(&queue), before, "{what}");
    }
}

#[test]
fn jobs_behind_a_dead_job_count_as_waiting_although_they_are_not_in_memory() {
    let (mut queue, limits) = (
        SmallWindowQueue::new(),
        GroupLimits { in_order: true, dead_blocks: true, ..GroupLimits::default() },
    );
    queue.take(Op::Ask(Command::set_group_limits(RequestId(1), "g", limits), ())).unwrap();
    (1..=2).for_each(|n| _ = queue.one(job(n)));
    queue.end(Verdict::Dead { error: "no".to_owned() });
    queue.pass(WINDOW_MS / 2);
    let mut queue = queue.restarted();
    queue.pass(WINDOW_MS / 2);
    let engine = queue.driver.queue();
    assert_eq!(engine.snapshot(queue.now).oldest_wait_ms, WINDOW_MS);
    assert_eq!(engine.oldest_blocked_group().and_then(|group| group.blocked_by), Some(id(1)));
    queue.take(Op::Ask(Command::Delete { reply: RequestId(1), id: id(1), known: None }, ())).unwrap();
    queue.end(Verdict::Done(None));
    assert_eq!(queue.driver.queue().snapshot(queue.now).oldest_wait_ms, 0);
}

#[test]
fn quota_that_is_raised_in_two_steps_keeps_its_starts_across_a_restart_between_them() {
    let rate = |starts, burst| commands(Some(StartRate { starts, per_ms: WINDOW_MS, burst: Some(burst) }));
    for ((first, second), third) in rate(10, 10).into_iter().zip(rate(20, 10)).zip(rate(20, 20)) {
        let (what, mut queue) = (format!("{third:?}"), SmallWindowQueue::new());
        queue.take(Op::Ask(first, ())).unwrap();
        (0..30).for_each(|n| _ = queue.one(job(n)));
        (0..10).for_each(|_| queue.end(Verdict::Done(None)));
        queue.take(Op::Ask(second, ())).unwrap();
        let mut queue = queue.restarted();
        queue.take(Op::Ask(third, ())).unwrap();
        assert_eq!(start_all(&mut queue), 10, "{what}");
    }
}
