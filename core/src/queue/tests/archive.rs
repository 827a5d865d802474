//! Tests the default retention of finished jobs with a driver and a store, covering the rules in
//! `docs/reference/retention.md`.

use std::time::Duration;

use super::unique::{Ann, Bench, id};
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

fn run(bench: &mut Bench, job: JobSpec, verdict: Verdict) {
    assert!(!bench.one(job).1, "the job is no duplicate");
    bench.end(verdict);
}

fn retain(bench: &mut Bench, change: RetentionChange) {
    bench.take(Op::Ask(Command::change_settings(REPLY, change), ())).unwrap();
}

fn wait(bench: &mut Bench, id: JobId) -> Option<JobView> {
    match bench.take(Op::Ask(Command::Watch { reply: REPLY, id, known: None }, ())).ok()? {
        Reply::Job(job) => Some(*job),
        other => panic!("{other:?}"),
    }
}

fn evict_all(bench: &mut Bench) {
    bench.driver.take([Op::Tell(Command::EvictFinished(keys::PAGES_END))]);
    bench.pass(0);
}

/// Returns the numbers of the jobs that a listing finds in the store's archive, sorted.
fn archived(bench: &Bench) -> Vec<u8> {
    let pages = (0..500).map(|no| ended::archive::read::page(&bench.store, 1, no).unwrap());
    let mut numbers: Vec<u8> = pages.flatten().map(|stored| stored.job.id.0[0]).collect();
    assert_eq!(numbers.len() as u64, Archive::of(bench.driver.queue()).count());
    assert_eq!(Ok(bench.driver.queue().stored_bytes()), recount(&bench.store, 1));
    numbers.sort_unstable();
    numbers
}

fn keys_in(bench: &Bench, region: u8) -> usize {
    let (mut count, (from, to)) = (0, keys::region_range(region));
    let each = &mut |_: &[u8]| {
        count += 1;
        true
    };
    bench.store.scan_keys(&from, &to, each).unwrap();
    count
}

#[test]
fn finished_jobs_and_their_results_are_stored_for_a_day_across_a_restart() {
    let mut bench = Bench::new();
    run(&mut bench, job(1), returns("42"));
    run(&mut bench, job(2), cancelled());
    run(&mut bench, job(3), Verdict::Dead { error: "no".to_owned() });
    bench.pass(HOUR_MS);
    run(&mut bench, job(4), returns("43"));
    let (before, size) = (wait(&mut bench, id(1)).unwrap(), bench.driver.queue().retention());
    let mut bench = bench.restarted();
    bench.pass(DAY_MS - HOUR_MS - 1);
    assert_eq!((wait(&mut bench, id(1)), bench.driver.queue().retention()), (Some(before), size));
    assert_eq!(wait(&mut bench, id(4)).unwrap().result, Some(Payload::json("43")));
    assert_eq!(archived(&bench), [1, 2, 4]);
    assert_eq!(bench.driver.next_deadline().wall, Some(bench.now.wall.plus_ms(1)));
    bench.pass(1);
    assert_eq!(archived(&bench), [4]);
    bench.pass(HOUR_MS);
    assert_eq!((keys_in(&bench, region::ENDED_KINDS), bench.driver.queue().dead_count()), (0, 1));
    assert_eq!(keys_in(&bench, region::FEATURES), 0, "the previous version can still open the store");
}

#[test]
fn jobs_of_one_report_share_a_record_and_need_no_index_entry() {
    let mut bench = Bench::new();
    let ids: Vec<_> = (0..8).map(|n| JobId::v7(bench.now.wall, n)).collect();
    let jobs = ids.iter().map(|id| JobSpec { id: Some(*id), ..job(0) }).collect();
    let new = NewJobs { jobs, ..NewJobs::default() };
    bench.driver.queue_mut().unwrap().resize(Window::default());
    bench.take(Op::Ask(Command::Enqueue { reply: REPLY, new }, ())).unwrap();
    bench.driver.take([Op::Fetch { link: Ann, slots: 8 }]);
    bench.pass(0);
    let queue = bench.driver.queue();
    let outcomes =
        queue.running().map(|job| (job.id, job.attempts[0].token.unwrap(), returns("1"))).collect();
    let (batches, _) = queue.tickets();
    bench.take(Op::Ask(Command::Report { reply: REPLY, outcomes }, ())).unwrap();
    assert_eq!(bench.driver.queue().tickets().0, batches + 1);
    assert_eq!((keys_in(&bench, region::ENDED_KINDS), keys_in(&bench, region::INDEX)), (1, 0));
    let mut bench = bench.restarted();
    bench.pass(HOUR_MS);
    assert!(ids.iter().all(|id| wait(&mut bench, *id).is_some_and(|job| job.result.is_some())));
}

#[test]
fn queue_deletes_its_oldest_finished_jobs_beyond_256_mib() {
    let (mut bench, payload) = (Bench::new(), Payload::json("1".repeat(4 << 20)));
    for n in 1..=66 {
        run(&mut bench, JobSpec { payload: payload.clone(), ..job(n) }, returns("1"));
    }
    assert_eq!(archived(&bench), Vec::from_iter(4..=66));
    assert!(
        wait(&mut bench, id(1)).is_some_and(|job| job.lost_result().is_none()),
        "the result is in memory"
    );
    let mut bench = bench.restarted();
    assert!(wait(&mut bench, id(1)).unwrap().lost_result().unwrap().contains("no longer kept"));
}

#[test]
fn eviction_spares_dead_jobs_and_those_that_a_retention_or_a_unique_key_keeps() {
    let mut bench = Bench::new();
    let (mut own, mut unique) = (job(3), job(4));
    own.options_mut().retention_ms = Some(HOUR_MS / 2);
    unique.set_unique(Some(&Unique::key("a").once_per(Duration::from_millis(HOUR_MS))));
    for job in [job(1), own, unique] {
        run(&mut bench, job, returns("1"));
    }
    run(&mut bench, job(2), cancelled());
    run(&mut bench, job(5), Verdict::Dead { error: "no".to_owned() });
    let counted = bench.driver.queue().stored_bytes();
    retain(&mut bench, change().cancelled(WEEK));
    assert!(bench.driver.queue().stored_bytes() > counted, "job 2 now counts against the quota");
    evict_all(&mut bench);
    let mut bench = bench.restarted();
    let is_whole = [1, 2, 3, 4, 5].map(|n| wait(&mut bench, id(n)).unwrap().has_details());
    assert_eq!(is_whole, [false, true, true, true, true]);
    // The default still applies to a job whose unique key has ended, but not after a job's own retention.
    (0..2).for_each(|_| bench.pass(HOUR_MS / 2));
    assert_eq!(archived(&bench), [2, 4]);
    bench.pass(7 * DAY_MS - HOUR_MS - 1);
    assert_eq!(archived(&bench), [2]);
    bench.pass(1);
    assert!(archived(&bench).is_empty());
}

#[test]
fn finished_jobs_stay_only_in_memory_with_a_time_of_zero_or_without_room() {
    let mut bench = Bench::new();
    run(&mut bench, job(1), returns("1"));
    let off = change().succeeded(Duration::ZERO);
    assert_eq!(bench.driver.queue().preview_retention(&off, bench.now.wall).unwrap().unread, 1);
    retain(&mut bench, off);
    run(&mut bench, job(2), returns("2"));
    bench.driver.set_room_for_finished(false);
    run(&mut bench, job(3), cancelled());
    assert_eq!((keys_in(&bench, region::ENDED_KINDS), keys_in(&bench, region::KEPT)), (0, 0));
    assert_eq!(bench.driver.queue().finished().count(), 3);
    assert_eq!(bench.driver.queue().snapshot(bench.now).counts[&JobState::Succeeded], 2);
}

#[test]
fn size_limit_deletes_the_jobs_that_are_stored_by_default_first() {
    let mut bench = Bench::new();
    retain(&mut bench, change().cancelled(WEEK));
    run(&mut bench, job(1), cancelled());
    run(&mut bench, job(2), returns("1"));
    let bytes = bench.driver.queue().retention().bytes;
    retain(&mut bench, change().max_bytes(bytes));
    assert_eq!(archived(&bench), [2]);
    retain(&mut bench, change().max_bytes(bytes - 1));
    bench.pass(1_000);
    assert_eq!((archived(&bench), keys_in(&bench, region::KEPT)), (vec![], 1));
}

#[test]
fn stored_finished_job_can_be_retried_deleted_and_purged_after_a_restart() {
    let mut bench = Bench::new();
    (1..=4).for_each(|n| run(&mut bench, job(n), cancelled()));
    let mut bench = bench.restarted();
    bench.take(Op::Ask(Command::Retry { reply: REPLY, id: id(1), known: None }, ())).unwrap();
    bench.end(returns("1"));
    bench.take(Op::Ask(Command::Delete { reply: REPLY, id: id(2), known: None }, ())).unwrap();
    let mut bench = bench.restarted();
    assert_eq!((archived(&bench), wait(&mut bench, id(2))), (vec![1, 3, 4], None));
    assert_eq!(wait(&mut bench, id(1)).unwrap().state, JobState::Succeeded);
    let mut next = Some(PurgeStep::first(bench.now.wall, true));
    while let Some(step) = next {
        bench
            .take(Op::Ask(Command::Purge { reply: REPLY, step: Box::new(step), found: vec![] }, ()))
            .unwrap();
        next = step.next(&bench.store, 1).unwrap();
    }
    assert_eq!((keys_in(&bench, region::ENDED_KINDS), wait(&mut bench, id(3))), (0, None));
}

#[test]
fn new_job_with_a_forgotten_id_replaces_the_stored_one() {
    let mut bench = Bench::new();
    run(&mut bench, job(1), returns("1"));
    retain(&mut bench, change().succeeded(WEEK).cancelled(Duration::ZERO));
    let mut bench = bench.restarted();
    bench.pass(2 * DAY_MS);
    assert_eq!(archived(&bench), [1]);
    run(&mut bench, job(1), cancelled());
    let mut bench = bench.restarted();
    assert_eq!((archived(&bench), wait(&mut bench, id(1)).unwrap().state), (vec![], JobState::Cancelled));
}

#[test]
fn job_that_a_unique_key_had_kept_is_replaced_once_its_id_is_free() {
    let (mut bench, mut unique) = (Bench::new(), job(1));
    bench.take(Op::Ask(Command::change_settings(REPLY, SettingsChange::keeping_finished(0)), ())).unwrap();
    unique.set_unique(Some(&Unique::key("a").once_per(Duration::from_millis(2 * HOUR_MS))));
    run(&mut bench, unique, returns("1"));
    [2 * HOUR_MS, DAY_MS - HOUR_MS].into_iter().for_each(|ms| bench.pass(ms));
    assert_eq!(archived(&bench), [1]);
    run(&mut bench, job(1), returns("2"));
    assert_eq!(archived(&bench), [1]);
}

#[test]
fn chosen_id_is_free_after_a_day_also_on_a_quiet_queue() {
    for retention in [change(), change().succeeded(Duration::ZERO)] {
        let mut bench = Bench::new();
        retain(&mut bench, retention);
        run(&mut bench, job(1), returns("1"));
        bench.pass(DAY_MS - 1);
        assert!(bench.one(job(1)).1, "the id is still remembered");
        bench.pass(1);
        run(&mut bench, job(2), returns("3"));
        assert_eq!(wait(&mut bench, id(1)).unwrap().result, Some(Payload::json("1")), "only its id is free");
        run(&mut bench, job(1), returns("2"));
        assert_eq!(wait(&mut bench, id(1)).unwrap().result, Some(Payload::json("2")));
    }
}

#[test]
fn hold_keeps_finished_jobs_beyond_their_day() {
    let mut bench = Bench::new();
    run(&mut bench, job(1), returns("1"));
    for (hold, left) in [(Hold::Deletions, 1), (Hold::Off, 0)] {
        bench.driver.queue_mut().unwrap().set_hold(hold, bench.now.wall);
        bench.pass(2 * DAY_MS);
        assert_eq!(archived(&bench).len(), left);
    }
}
