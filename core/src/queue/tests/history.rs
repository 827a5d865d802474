//! Tests the retention of a queue with a driver and a store, covering the rules in
//! `docs/reference/retention.md`.

use std::time::Duration;

use super::unique::{Bench, id};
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

impl Bench {
    fn with_retention(change: RetentionChange) -> Bench {
        let mut bench = Bench::new();
        bench.retain(change);
        bench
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
    let mut bench =
        Bench::with_retention(change().succeeded(MINUTE).cancelled(Duration::ZERO).dead(3 * MINUTE));
    bench.run_job(job(1), done());
    bench.run_job(job(2), dead());
    bench.run_job(job(3), cancelled());
    let before = bench.retention();
    assert_eq!(before.jobs, 2);
    let mut bench = bench.restarted();
    assert_eq!(bench.retention(), before);
    bench.pass(MINUTE_MS - 1);
    assert_eq!(bench.ended_on_disk(), [1, 2]);
    bench.pass(1);
    assert_eq!(bench.ended_on_disk(), [2]);
    assert!(bench.one(job(1)).1, "the id of the deleted job is still a duplicate");
    bench.pass(2 * MINUTE_MS);
    assert_eq!((bench.ended_on_disk(), bench.retention().jobs, bench.retention().bytes), (vec![], 0, 0));
    assert_eq!(bench.driver.queue().dead_count(), 0);
}

#[test]
fn changed_retention_applies_to_the_stored_jobs() {
    let mut bench = Bench::with_retention(change().succeeded(MINUTE));
    bench.run_job(job(1), done());
    bench.run_job(job(2), dead());
    bench.retain(change().succeeded(10 * MINUTE));
    bench.pass(5 * MINUTE_MS);
    bench.run_job(job(3), done());
    assert_eq!(bench.ended_on_disk(), [1, 2, 3]);
    bench.retain(change().succeeded(MINUTE).dead(MINUTE));
    assert_eq!(bench.ended_on_disk(), [3]);
    bench.retain(change().succeeded(None));
    assert!(bench.ended_on_disk().is_empty());
}

#[test]
fn retention_is_stored_only_while_it_differs_from_the_default() {
    let mut count_only = change().dead(None);
    count_only.finished_max = Some(Some(5));
    let mut bench = Bench::with_retention(count_only);
    let has = |bench: &Bench, key: &[u8]| Store::get(&bench.store, key).unwrap().is_some();
    assert!(!has(&bench, &keys::retention_key(1)) && bench.retention().finished_max == 5);
    bench.retain(change().dead(MINUTE));
    assert!(has(&bench, &keys::retention_key(1)));
    bench.retain(change().dead(None));
    assert!(!has(&bench, &keys::retention_key(1)));
}

#[test]
fn size_limit_deletes_the_oldest_finished_jobs_first_and_dead_jobs_last() {
    let mut bench = Bench::with_retention(change().succeeded(MINUTE).cancelled(MINUTE).dead(MINUTE));
    (1..=2).for_each(|n| bench.run_job(job(n), dead()));
    (3..=10).for_each(|n| bench.run_job(job(n), if n % 3 == 0 { cancelled() } else { done() }));
    let job_bytes = bench.retention().bytes / 10;
    let room_for = |jobs: u64| change().max_bytes(jobs * job_bytes + job_bytes / 2);
    bench.retain(room_for(5));
    assert_eq!(bench.ended_on_disk(), [1, 2, 8, 9, 10]);
    (11..=12).for_each(|n| bench.run_job(job(n), done()));
    bench.pass(1_000);
    assert_eq!(bench.ended_on_disk(), [1, 2, 10, 11, 12]);
    bench.retain(room_for(2));
    assert_eq!(bench.ended_on_disk(), [1, 2]);
    bench.retain(room_for(1));
    assert_eq!(bench.ended_on_disk(), [2]);
    bench.retain(change().dead(None).max_bytes(1));
    bench.pass(10 * MINUTE_MS);
    assert_eq!((bench.ended_on_disk(), bench.retention().bytes), (vec![2], 0));
}

#[test]
fn own_retention_of_a_job_takes_precedence() {
    let mut bench = Bench::with_retention(change().succeeded(2 * MINUTE).dead(MINUTE));
    for (n, minutes, verdict) in [(1, 0, done()), (2, 1, done()), (3, 20, done()), (4, 20, dead())] {
        let mut job = job(n);
        job.options_mut().retention_ms = Some(minutes * MINUTE_MS);
        bench.run_job(job, verdict);
    }
    bench.retain(change().max_bytes(1));
    assert_eq!(bench.ended_on_disk(), [2, 3, 4]);
    bench.pass(MINUTE_MS);
    assert_eq!(bench.ended_on_disk(), [3, 4]);
    bench.pass(19 * MINUTE_MS);
    assert!(bench.ended_on_disk().is_empty());
}

#[test]
fn unique_key_for_a_fixed_time_outlasts_a_shorter_retention() {
    let unique = |n: u8, key: &str| {
        let unique = Unique::key(key).once_per(30 * MINUTE);
        let mut job = job(n);
        job.set_unique(Some(&unique));
        job
    };
    let mut bench = Bench::with_retention(change().succeeded(60 * MINUTE).dead(MINUTE));
    bench.run_job(unique(1, "a"), done());
    bench.run_job(unique(2, "b"), dead());
    bench.run_job(job(3), done());
    bench.retain(change().succeeded(MINUTE));
    bench.run_job(unique(4, "c"), done());
    bench.pass(29 * MINUTE_MS);
    assert_eq!(bench.ended_on_disk(), [1, 2, 4]);
    for (n, key, holder) in [(5, "a", 1), (6, "b", 2), (7, "c", 4)] {
        assert_eq!(bench.one(unique(n, key)), (id(holder), true));
    }
    bench.pass(10 * MINUTE_MS);
    assert_eq!((bench.ended_on_disk(), bench.records()), (vec![], 0));
}

#[test]
fn dead_letters_and_dead_jobs_that_block_a_group_are_not_deleted() {
    let mut bench = Bench::with_retention(change().dead(MINUTE));
    let limits = GroupLimits { in_order: true, dead_blocks: true, ..GroupLimits::default() };
    let command = Command::set_group_limits(RequestId(9), "a", limits);
    bench.take(Op::Ask(command, ())).unwrap();
    let (mut blocking, mut letter) = (job(1), job(2));
    blocking.options_mut().set_group(Some("a".to_owned()));
    letter.meta_mut().envelope.is_dead_lettered = true;
    for job in [blocking, letter, job(3)] {
        bench.run_job(job, dead());
    }
    bench.pass(MINUTE_MS);
    assert_eq!(bench.ended_on_disk(), [1, 2]);
    assert_eq!(bench.restarted().ended_on_disk(), [1, 2]);
}

#[test]
fn dead_jobs_that_cannot_be_deleted_do_not_displace_newer_jobs() {
    let mut bench = Bench::with_retention(change().dead(60 * MINUTE).max_bytes(3_000));
    for n in 1..=5 {
        let mut protected = job(n);
        protected.options_mut().retention_ms = Some(60 * MINUTE_MS);
        bench.run_job(protected, dead());
    }
    bench.pass(1_000);
    (6..=7).for_each(|n| bench.run_job(job(n), dead()));
    bench.pass(1_000);
    assert_eq!(bench.ended_on_disk(), [1, 2, 3, 4, 5, 6, 7]);
    // The protected jobs are checked again after ten minutes, and after a restart.
    bench.pass(11 * MINUTE_MS);
    let mut bench = bench.restarted();
    bench.pass(1_000);
    assert_eq!(bench.ended_on_disk(), [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn job_that_ended_while_the_clock_was_ahead_does_not_delay_other_deletions() {
    let mut bench = Bench::with_retention(change().succeeded(MINUTE));
    let true_time = bench.now.wall;
    bench.now.wall = Timestamp(true_time.0 + 10_000 * MINUTE_MS);
    bench.run_job(job(1), done());
    bench.now.wall = true_time;
    bench.run_job(job(2), done());
    bench.pass(MINUTE_MS);
    assert_eq!(bench.ended_on_disk(), [1]);
}

#[test]
fn history_is_listed_newest_first_despite_gaps_in_the_sequence_numbers() {
    let mut bench = Bench::with_retention(change().succeeded(MINUTE).cancelled(MINUTE));
    let is_cancelled = |n: &u8| n % 7 < 2;
    for n in 1..=60 {
        bench.run_job(job(n), if is_cancelled(&n) { cancelled() } else { done() });
        if n % 25 == 0 {
            // A restart skips a large block of sequence numbers.
            bench = bench.restarted();
        }
    }
    for limit in [1, 4, 100] {
        let mut before = bench.driver.queue().history_end(JobState::Succeeded);
        let mut listed = Vec::new();
        while let Some(end) = before {
            let page = read::newest_in_history(&bench.store, 1, JobState::Succeeded, end, limit).unwrap();
            assert!(page.stored.len() <= limit && (page.exhausted || !page.stored.is_empty()));
            listed.extend(page.stored.iter().map(|stored| stored.job.id.0[0]));
            let last = page.stored.last().filter(|_| !page.exhausted);
            before = last.and_then(|stored| stored.place.as_history()).map(|(_, seq)| seq);
        }
        assert_eq!(listed, (1..=60).rev().filter(|n| !is_cancelled(n)).collect::<Vec<u8>>(), "{limit}");
    }
    assert_eq!(bench.driver.queue().history_end(JobState::Expired), None);
}
