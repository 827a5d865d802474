//! Tests the default retention of finished jobs with a driver and a store, covering the rules in
//! `docs/reference/retention.md`.

use std::time::Duration;

use super::unique::{Ann, SmallWindowQueue, id};
use crate::horizon::Hold;
use crate::id::{JobId, RequestId};
use crate::job::{JobSpec, JobState, Payload};
use crate::queue::driver::Op;
use crate::queue::*;
use crate::requests::{JobView, RetentionChange, SettingsChange};
use crate::store::Store;
use crate::store::keys::{self, region};
use crate::unique::Unique;
use crate::wire::Verdict;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const WEEK: Duration = Duration::from_millis(7 * DAY_MS);
const REPLY: RequestId = RequestId(9);

fn job(n: u8) -> JobSpec {
    JobSpec { id: Some(id(n)), ..JobSpec::new("work", Payload::json(n.to_string())) }
}

fn returns(result: &str) -> Verdict {
    Verdict::Done(Some(Payload::json(result.to_owned())))
}

fn cancelled() -> Verdict {
    Verdict::Cancelled { reason: "no".to_owned() }
}

fn change() -> RetentionChange {
    RetentionChange::default()
}

fn run(queue: &mut SmallWindowQueue, job: JobSpec, verdict: Verdict) {
    assert!(!queue.one(job).1, "the job is no duplicate");
    queue.end(verdict);
}

fn retain(queue: &mut SmallWindowQueue, change: RetentionChange) {
    queue.take(Op::Ask(Command::change_settings(REPLY, change), ())).unwrap();
}

fn wait(queue: &mut SmallWindowQueue, id: JobId) -> Option<JobView> {
    match queue.take(Op::Ask(Command::Watch { reply: REPLY, id, known: None }, ())).ok()? {
        Reply::Job(job) => Some(*job),
        other => panic!("{other:?}"),
    }
}

fn evict_all(queue: &mut SmallWindowQueue) {
    queue.driver.take([Op::Tell(Command::EvictFinished(keys::PAGES_END))]);
    queue.pass(0);
}

/// Returns the numbers of the jobs that a listing finds in the store's archive, sorted.
fn archived(queue: &SmallWindowQueue) -> Vec<u8> {
    let pages = (0..500).map(|no| ended::archive::read::page(&queue.store, 1, no).unwrap());
    let mut numbers: Vec<u8> = pages.flatten().map(|stored| stored.job.id.0[0]).collect();
    assert_eq!(numbers.len() as u64, Archive::of(queue.driver.queue()).count());
    assert_eq!(Ok(queue.driver.queue().stored_bytes()), recount(&queue.store, 1));
    numbers.sort_unstable();
    numbers
}

fn keys_in(queue: &SmallWindowQueue, region: u8) -> usize {
    let (mut count, (from, to)) = (0, keys::region_range(region));
    let each = &mut |_: &[u8]| {
        count += 1;
        true
    };
    queue.store.scan_keys(&from, &to, each).unwrap();
    count
}

#[test]
fn finished_jobs_and_their_results_are_stored_for_a_day_across_a_restart() {
    let mut queue = SmallWindowQueue::new();
    run(&mut queue, job(1), returns("42"));
    run(&mut queue, job(2), cancelled());
    run(&mut queue, job(3), Verdict::Dead { error: "no".to_owned() });
    queue.pass(HOUR_MS);
    run(&mut queue, job(4), returns("43"));
    let (before, size) = (wait(&mut queue, id(1)).unwrap(), queue.driver.queue().retention());
    let mut queue = queue.restarted();
    queue.pass(DAY_MS - HOUR_MS - 1);
    assert_eq!((wait(&mut queue, id(1)), queue.driver.queue().retention()), (Some(before), size));
    assert_eq!(wait(&mut queue, id(4)).unwrap().result, Some(Payload::json("43")));
    assert_eq!(archived(&queue), [1, 2, 4]);
    assert_eq!(queue.driver.next_deadline().wall, Some(queue.now.wall.plus_ms(1)));
    queue.pass(1);
    assert_eq!(archived(&queue), [4]);
    queue.pass(HOUR_MS);
    assert_eq!((keys_in(&queue, region::ENDED_KINDS), queue.driver.queue().dead_count()), (0, 1));
    assert_eq!(keys_in(&queue, region::FEATURES), 0, "the previous version can still open the store");
}

#[test]
fn jobs_of_one_report_share_a_record_and_need_no_index_entry() {
    let mut queue = SmallWindowQueue::new();
    let ids: Vec<_> = (0..8).map(|n| JobId::v7(queue.now.wall, n)).collect();
    let jobs = ids.iter().map(|id| JobSpec { id: Some(*id), ..job(0) }).collect();
    let new = NewJobs { jobs, ..NewJobs::default() };
    queue.driver.queue_mut().unwrap().resize(Window::default());
    queue.take(Op::Ask(Command::Enqueue { reply: REPLY, new }, ())).unwrap();
    queue.driver.take([Op::Fetch { link: Ann, slots: 8 }]);
    queue.pass(0);
    let engine = queue.driver.queue();
    let outcomes =
        engine.running().map(|job| (job.id, job.attempts[0].token.unwrap(), returns("1"))).collect();
    let (batches, _) = engine.tickets();
    queue.take(Op::Ask(Command::Report { reply: REPLY, outcomes }, ())).unwrap();
    assert_eq!(queue.driver.queue().tickets().0, batches + 1);
    assert_eq!((keys_in(&queue, region::ENDED_KINDS), keys_in(&queue, region::INDEX)), (1, 0));
    let mut queue = queue.restarted();
    queue.pass(HOUR_MS);
    assert!(ids.iter().all(|id| wait(&mut queue, *id).is_some_and(|job| job.result.is_some())));
}

#[test]
fn queue_deletes_its_oldest_finished_jobs_beyond_256_mib() {
    let (mut queue, payload) = (SmallWindowQueue::new(), Payload::json("1".repeat(4 << 20)));
    for n in 1..=66 {
        run(&mut queue, JobSpec { payload: payload.clone(), ..job(n) }, returns("1"));
    }
    assert_eq!(archived(&queue), Vec::from_iter(4..=66));
    assert!(
        wait(&mut queue, id(1)).is_some_and(|job| job.lost_result().is_none()),
        "the result is in memory"
    );
    let mut queue = queue.restarted();
    assert!(wait(&mut queue, id(1)).unwrap().lost_result().unwrap().contains("no longer kept"));
}

#[test]
fn eviction_spares_dead_jobs_and_those_that_a_retention_or_a_unique_key_keeps() {
    let mut queue = SmallWindowQueue::new();
    let (mut own, mut unique) = (job(3), job(4));
    own.options_mut().retention_ms = Some(HOUR_MS / 2);
    unique.set_unique(Some(&Unique::key("a").once_per(Duration::from_millis(HOUR_MS))));
    for job in [job(1), own, unique] {
        run(&mut queue, job, returns("1"));
    }
    run(&mut queue, job(2), cancelled());
    run(&mut queue, job(5), Verdict::Dead { error: "no".to_owned() });
    let counted = queue.driver.queue().stored_bytes();
    retain(&mut queue, change().cancelled(WEEK));
    assert!(queue.driver.queue().stored_bytes() > counted, "job 2 now counts against the quota");
    evict_all(&mut queue);
    let mut queue = queue.restarted();
    let is_whole = [1, 2, 3, 4, 5].map(|n| wait(&mut queue, id(n)).unwrap().has_details());
    assert_eq!(is_whole, [false, true, true, true, true]);
    // The default still applies to a job whose unique key has ended, but not after a job's own retention.
    (0..2).for_each(|_| queue.pass(HOUR_MS / 2));
    assert_eq!(archived(&queue), [2, 4]);
    queue.pass(7 * DAY_MS - HOUR_MS - 1);
    assert_eq!(archived(&queue), [2]);
    queue.pass(1);
    assert!(archived(&queue).is_empty());
}

#[test]
fn finished_jobs_stay_only_in_memory_with_a_time_of_zero_or_without_room() {
    let mut queue = SmallWindowQueue::new();
    run(&mut queue, job(1), returns("1"));
    let off = change().succeeded(Duration::ZERO);
    assert_eq!(queue.driver.queue().preview_retention(&off, queue.now.wall).unwrap().unread, 1);
    retain(&mut queue, off);
    run(&mut queue, job(2), returns("2"));
    queue.driver.set_room_for_finished(false);
    run(&mut queue, job(3), cancelled());
    assert_eq!((keys_in(&queue, region::ENDED_KINDS), keys_in(&queue, region::KEPT)), (0, 0));
    assert_eq!(queue.driver.queue().finished().count(), 3);
    assert_eq!(queue.driver.queue().snapshot(queue.now).counts[&JobState::Succeeded], 2);
}

#[test]
fn size_limit_deletes_the_jobs_that_are_stored_by_default_first() {
    let mut queue = SmallWindowQueue::new();
    retain(&mut queue, change().cancelled(WEEK));
    run(&mut queue, job(1), cancelled());
    run(&mut queue, job(2), returns("1"));
    let bytes = queue.driver.queue().retention().bytes;
    retain(&mut queue, change().max_bytes(bytes));
    assert_eq!(archived(&queue), [2]);
    retain(&mut queue, change().max_bytes(bytes - 1));
    queue.pass(1_000);
    assert_eq!((archived(&queue), keys_in(&queue, region::KEPT)), (vec![], 1));
}

#[test]
fn stored_finished_job_can_be_retried_deleted_and_purged_after_a_restart() {
    let mut queue = SmallWindowQueue::new();
    (1..=4).for_each(|n| run(&mut queue, job(n), cancelled()));
    let mut queue = queue.restarted();
    queue.take(Op::Ask(Command::Retry { reply: REPLY, id: id(1), known: None }, ())).unwrap();
    queue.end(returns("1"));
    queue.take(Op::Ask(Command::Delete { reply: REPLY, id: id(2), known: None }, ())).unwrap();
    let mut queue = queue.restarted();
    assert_eq!((archived(&queue), wait(&mut queue, id(2))), (vec![1, 3, 4], None));
    assert_eq!(wait(&mut queue, id(1)).unwrap().state, JobState::Succeeded);
    let mut next = Some(PurgeStep::first(queue.now.wall, true));
    while let Some(step) = next {
        queue
            .take(Op::Ask(Command::Purge { reply: REPLY, step: Box::new(step), found: vec![] }, ()))
            .unwrap();
        next = step.next(&queue.store, 1).unwrap();
    }
    assert_eq!((keys_in(&queue, region::ENDED_KINDS), wait(&mut queue, id(3))), (0, None));
}

#[test]
fn new_job_with_a_forgotten_id_replaces_the_stored_one() {
    let mut queue = SmallWindowQueue::new();
    run(&mut queue, job(1), returns("1"));
    retain(&mut queue, change().succeeded(WEEK).cancelled(Duration::ZERO));
    let mut queue = queue.restarted();
    queue.pass(2 * DAY_MS);
    assert_eq!(archived(&queue), [1]);
    run(&mut queue, job(1), cancelled());
    let mut queue = queue.restarted();
    assert_eq!((archived(&queue), wait(&mut queue, id(1)).unwrap().state), (vec![], JobState::Cancelled));
}

#[test]
fn job_that_a_unique_key_had_kept_is_replaced_once_its_id_is_free() {
    let (mut queue, mut unique) = (SmallWindowQueue::new(), job(1));
    queue.take(Op::Ask(Command::change_settings(REPLY, SettingsChange::keeping_finished(0)), ())).unwrap();
    unique.set_unique(Some(&Unique::key("a").once_per(Duration::from_millis(2 * HOUR_MS))));
    run(&mut queue, unique, returns("1"));
    [2 * HOUR_MS, DAY_MS - HOUR_MS].into_iter().for_each(|ms| queue.pass(ms));
    assert_eq!(archived(&queue), [1]);
    run(&mut queue, job(1), returns("2"));
    assert_eq!(archived(&queue), [1]);
}

#[test]
fn chosen_id_is_free_after_a_day_also_on_a_quiet_queue() {
    for (retention, stays) in [(change(), false), (change().succeeded(Duration::ZERO), true)] {
        let mut queue = SmallWindowQueue::new();
        retain(&mut queue, retention);
        run(&mut queue, job(1), returns("1"));
        queue.pass(DAY_MS - 1);
        assert!(queue.one(job(1)).1, "the id is still remembered");
        queue.pass(1);
        run(&mut queue, job(2), returns("3"));
        let result = wait(&mut queue, id(1)).and_then(|job| job.result);
        assert_eq!(result, stays.then(|| Payload::json("1")), "only the default retention ends after a day");
        run(&mut queue, job(1), returns("2"));
        assert_eq!(wait(&mut queue, id(1)).unwrap().result, Some(Payload::json("2")));
    }
}

#[test]
fn hold_keeps_finished_jobs_beyond_their_day() {
    let mut queue = SmallWindowQueue::new();
    run(&mut queue, job(1), returns("1"));
    for (hold, left) in [(Hold::Deletions, 1), (Hold::Off, 0)] {
        queue.driver.queue_mut().unwrap().set_hold(hold, queue.now.wall);
        queue.pass(2 * DAY_MS);
        assert_eq!(archived(&queue).len(), left);
    }
}
