//! Tests the retention of a queue with a driver and a store, covering the rules in
//! `docs/reference/retention.md`.

use std::time::Duration;

use super::unique::{SmallWindowQueue, id};
use crate::id::RequestId;
use crate::job::{JobSpec, JobState, Payload};
use crate::queue::driver::Op;
use crate::queue::*;
use crate::requests::{GroupLimits, RetentionChange, RetentionView};
use crate::store::Store;
use crate::store::keys::{self, region};
use crate::time::Timestamp;
use crate::unique::Unique;
use crate::wire::Verdict;

const MINUTE: Duration = Duration::from_secs(60);
const MINUTE_MS: u64 = 60_000;

fn change() -> RetentionChange {
    RetentionChange::default()
}

fn done() -> Verdict {
    Verdict::Done(None)
}

fn dead() -> Verdict {
    Verdict::Dead { error: "no".to_owned() }
}

fn cancelled() -> Verdict {
    Verdict::Cancelled { reason: "no".to_owned() }
}

fn job(n: u8) -> JobSpec {
    JobSpec { id: Some(id(n)), ..JobSpec::new("work", Payload::json("1".repeat(1_000))) }
}

impl SmallWindowQueue {
    fn with_retention(change: RetentionChange) -> SmallWindowQueue {
        let mut queue = SmallWindowQueue::new();
        queue.retain(change);
        queue
    }

    fn retain(&mut self, change: RetentionChange) {
        let command = Command::change_settings(RequestId(9), change);
        self.take(Op::Ask(command, ())).unwrap();
    }

    fn run_job(&mut self, job: JobSpec, verdict: Verdict) {
        self.one(job);
        self.end(verdict);
    }

    fn retention(&self) -> RetentionView {
        self.driver.queue().retention()
    }

    /// Returns the numbers of the ended jobs that have a record in the store, sorted.
    fn ended_on_disk(&self) -> Vec<u8> {
        let ranges = [region::KEPT, region::DEAD].map(|region| keys::queue_range(region, 1));
        let found =
            ranges.iter().flat_map(|(from, to)| read::scan(&self.store, from, to, 999).unwrap().stored);
        let mut numbers: Vec<u8> = found.map(|stored| stored.job.id.0[0]).collect();
        numbers.sort_unstable();
        numbers
    }
}

#[test]
fn each_state_is_stored_for_its_own_time_across_a_restart() {
    let mut queue = SmallWindowQueue::with_retention(
        change().succeeded(MINUTE).cancelled(Duration::ZERO).dead(3 * MINUTE),
    );
    queue.run_job(job(1), done());
    queue.run_job(job(2), dead());
    queue.run_job(job(3), cancelled());
    let before = queue.retention();
    assert_eq!(before.jobs, 2);
    let mut queue = queue.restarted();
    assert_eq!(queue.retention(), before);
    queue.pass(MINUTE_MS - 1);
    assert_eq!(queue.ended_on_disk(), [1, 2]);
    queue.pass(1);
    assert_eq!(queue.ended_on_disk(), [2]);
    assert!(queue.one(job(1)).1, "the id of the deleted job is still a duplicate");
    queue.pass(2 * MINUTE_MS);
    assert_eq!((queue.ended_on_disk(), queue.retention().jobs, queue.retention().bytes), (vec![], 0, 0));
    assert_eq!(queue.driver.queue().dead_count(), 0);
}

#[test]
fn changed_retention_applies_to_the_stored_jobs() {
    let mut queue = SmallWindowQueue::with_retention(change().succeeded(MINUTE));
    queue.run_job(job(1), done());
    queue.run_job(job(2), dead());
    queue.retain(change().succeeded(10 * MINUTE));
    queue.pass(5 * MINUTE_MS);
    queue.run_job(job(3), done());
    assert_eq!(queue.ended_on_disk(), [1, 2, 3]);
    queue.retain(change().succeeded(MINUTE).dead(MINUTE));
    assert_eq!(queue.ended_on_disk(), [3]);
    queue.retain(change().succeeded(None));
    assert!(queue.ended_on_disk().is_empty());
}

#[test]
fn retention_is_stored_only_while_it_differs_from_the_default() {
    let mut count_only = change().dead(None);
    count_only.finished_max = Some(Some(5));
    let mut queue = SmallWindowQueue::with_retention(count_only);
    let has = |queue: &SmallWindowQueue, key: &[u8]| Store::get(&queue.store, key).unwrap().is_some();
    assert!(!has(&queue, &keys::retention_key(1)) && queue.retention().finished_max == 5);
    queue.retain(change().dead(MINUTE));
    assert!(has(&queue, &keys::retention_key(1)));
    queue.retain(change().dead(None));
    assert!(!has(&queue, &keys::retention_key(1)));
}

#[test]
fn size_limit_deletes_the_oldest_finished_jobs_first_and_dead_jobs_last() {
    let mut queue =
        SmallWindowQueue::with_retention(change().succeeded(MINUTE).cancelled(MINUTE).dead(MINUTE));
    (1..=2).for_each(|n| queue.run_job(job(n), dead()));
    (3..=10).for_each(|n| queue.run_job(job(n), if n % 3 == 0 { cancelled() } else { done() }));
    let job_bytes = queue.retention().bytes / 10;
    let room_for = |jobs: u64| change().max_bytes(jobs * job_bytes + job_bytes / 2);
    queue.retain(room_for(5));
    assert_eq!(queue.ended_on_disk(), [1, 2, 8, 9, 10]);
    (11..=12).for_each(|n| queue.run_job(job(n), done()));
    queue.pass(1_000);
    assert_eq!(queue.ended_on_disk(), [1, 2, 10, 11, 12]);
    queue.retain(room_for(2));
    assert_eq!(queue.ended_on_disk(), [1, 2]);
    queue.retain(room_for(1));
    assert_eq!(queue.ended_on_disk(), [2]);
    queue.retain(change().dead(None).max_bytes(1));
    queue.pass(10 * MINUTE_MS);
    assert_eq!((queue.ended_on_disk(), queue.retention().bytes), (vec![2], 0));
}

#[test]
fn own_retention_of_a_job_takes_precedence() {
    let mut queue = SmallWindowQueue::with_retention(change().succeeded(2 * MINUTE).dead(MINUTE));
    for (n, minutes, verdict) in [(1, 0, done()), (2, 1, done()), (3, 20, done()), (4, 20, dead())] {
        let mut job = job(n);
        job.options_mut().retention_ms = Some(minutes * MINUTE_MS);
        queue.run_job(job, verdict);
    }
    queue.retain(change().max_bytes(1));
    assert_eq!(queue.ended_on_disk(), [2, 3, 4]);
    queue.pass(MINUTE_MS);
    assert_eq!(queue.ended_on_disk(), [3, 4]);
    queue.pass(19 * MINUTE_MS);
    assert!(queue.ended_on_disk().is_empty());
}

#[test]
fn unique_key_for_a_fixed_time_outlasts_a_shorter_retention() {
    let unique = |n: u8, key: &str| {
        let unique = Unique::key(key).once_per(30 * MINUTE);
        let mut job = job(n);
        job.set_unique(Some(&unique));
        job
    };
    let mut queue = SmallWindowQueue::with_retention(change().succeeded(60 * MINUTE).dead(MINUTE));
    queue.run_job(unique(1, "a"), done());
    queue.run_job(unique(2, "b"), dead());
    queue.run_job(job(3), done());
    queue.retain(change().succeeded(MINUTE));
    queue.run_job(unique(4, "c"), done());
    queue.pass(29 * MINUTE_MS);
    assert_eq!(queue.ended_on_disk(), [1, 2, 4]);
    for (n, key, holder) in [(5, "a", 1), (6, "b", 2), (7, "c", 4)] {
        assert_eq!(queue.one(unique(n, key)), (id(holder), true));
    }
    queue.pass(10 * MINUTE_MS);
    assert_eq!((queue.ended_on_disk(), queue.records()), (vec![], 0));
}

#[test]
fn dead_letters_and_dead_jobs_that_block_a_group_are_not_deleted() {
    let mut queue = SmallWindowQueue::with_retention(change().dead(MINUTE));
    let limits = GroupLimits { in_order: true, dead_blocks: true, ..GroupLimits::default() };
    let command = Command::set_group_limits(RequestId(9), "a", limits);
    queue.take(Op::Ask(command, ())).unwrap();
    let (mut blocking, mut letter) = (job(1), job(2));
    blocking.options_mut().set_group(Some("a".to_owned()));
    letter.meta_mut().envelope.is_dead_lettered = true;
    for job in [blocking, letter, job(3)] {
        queue.run_job(job, dead());
    }
    queue.pass(MINUTE_MS);
    assert_eq!(queue.ended_on_disk(), [1, 2]);
    assert_eq!(queue.restarted().ended_on_disk(), [1, 2]);
}

#[test]
fn dead_jobs_that_cannot_be_deleted_do_not_displace_newer_jobs() {
    let mut queue = SmallWindowQueue::with_retention(change().dead(60 * MINUTE).max_bytes(3_000));
    for n in 1..=5 {
        let mut protected = job(n);
        protected.options_mut().retention_ms = Some(60 * MINUTE_MS);
        queue.run_job(protected, dead());
    }
    queue.pass(1_000);
    (6..=7).for_each(|n| queue.run_job(job(n), dead()));
    queue.pass(1_000);
    assert_eq!(queue.ended_on_disk(), [1, 2, 3, 4, 5, 6, 7]);
    // The protected jobs are checked again after ten minutes, and after a restart.
    queue.pass(11 * MINUTE_MS);
    let mut queue = queue.restarted();
    queue.pass(1_000);
    assert_eq!(queue.ended_on_disk(), [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn job_that_ended_while_the_clock_was_ahead_does_not_delay_other_deletions() {
    let mut queue = SmallWindowQueue::with_retention(change().succeeded(MINUTE));
    let true_time = queue.now.wall;
    queue.now.wall = Timestamp(true_time.0 + 10_000 * MINUTE_MS);
    queue.run_job(job(1), done());
    queue.now.wall = true_time;
    queue.run_job(job(2), done());
    queue.pass(MINUTE_MS);
    assert_eq!(queue.ended_on_disk(), [1]);
}

#[test]
fn history_is_listed_newest_first_despite_gaps_in_the_sequence_numbers() {
    let mut queue = SmallWindowQueue::with_retention(change().succeeded(MINUTE).cancelled(MINUTE));
    let is_cancelled = |n: &u8| n % 7 < 2;
    for n in 1..=60 {
        queue.run_job(job(n), if is_cancelled(&n) { cancelled() } else { done() });
        if n % 25 == 0 {
            // A restart skips a large block of sequence numbers.
            queue = queue.restarted();
        }
    }
    for limit in [1, 4, 100] {
        let mut before = queue.driver.queue().history_end(JobState::Succeeded);
        let mut listed = Vec::new();
        while let Some(end) = before {
            let page = read::newest_in_history(&queue.store, 1, JobState::Succeeded, end, limit).unwrap();
            assert!(page.stored.len() <= limit && (page.exhausted || !page.stored.is_empty()));
            listed.extend(page.stored.iter().map(|stored| stored.job.id.0[0]));
            let last = page.stored.last().filter(|_| !page.exhausted);
            before = last.and_then(|stored| stored.place.as_history()).map(|(_, seq)| seq);
        }
        assert_eq!(listed, (1..=60).rev().filter(|n| !is_cancelled(n)).collect::<Vec<u8>>(), "{limit}");
    }
    assert_eq!(queue.driver.queue().history_end(JobState::Expired), None);
}
