//! Tests the length limits that operators set, and purges.

use super::duplicates::Rig;
use crate::id::{JobId, RequestId};
use crate::job::{JobSpec, JobState, Payload, RunAt};
use crate::limits;
use crate::queue::*;
use crate::requests::{ApiError, GroupLimits, JobUpdate, LengthLimit, LengthLimits, QueueFull};
use crate::unique::Unique;
use crate::wire::Verdict;

const REPLY: RequestId = RequestId(0);

fn limit(rig: &mut Rig, max_length: Option<u64>, max_bytes: Option<u64>) {
    rig.apply(Command::change_settings(REPLY, LengthLimits::new(max_length, max_bytes)));
}

/// Enqueues a job that must be refused, and returns the limit that the error names.
fn refused(rig: &mut Rig) -> LengthLimit {
    let job = JobSpec { id: Some(rig.made(u64::MAX.into())), ..JobSpec::new("work", Payload::json("1")) };
    let new = NewJobs { jobs: vec![job], ..NewJobs::default() };
    let refusal = rig.queue.apply(rig.now, Command::Enqueue { reply: REPLY, new }).unwrap_err();
    QueueFull::of(&ApiError::from(refusal)).unwrap().limit
}

fn ids(rig: &Rig, numbers: std::ops::Range<u64>) -> Vec<JobId> {
    numbers.map(|n| rig.made(n.into())).collect()
}

/// Runs a purge, and calls `between` after each step. Returns the number of deleted jobs.
fn purge(rig: &mut Rig, all: bool, mut between: impl FnMut(&mut Rig)) -> u64 {
    let (mut next, mut deleted, no) = (Some(PurgeStep::first(rig.now.wall, all)), 0, rig.queue.no());
    while let Some(step) = next {
        let found = step.read(&rig.store, no).unwrap();
        for out in rig.apply(Command::Purge { reply: REPLY, step: Box::new(step), found }) {
            if let QueueOutput::Reply(_, Reply::Done(count)) = out {
                deleted += count;
            }
        }
        between(rig);
        next = step.next(&rig.store, no).unwrap();
    }
    deleted
}

#[test]
fn length_limits_count_delayed_jobs_on_disk_and_survive_a_restart() {
    let (mut rig, jobs) = (Rig::new(), limits::WINDOW_JOBS as u64 + 2_000);
    for together in ids(&rig, 0..jobs).chunks(1_000).flat_map(|ids| [&ids[..1], &ids[1..]]) {
        rig.enqueue(together, |job| (job.run_at, job.payload) = (RunAt::AfterMs(500), Payload::json("10")));
    }
    limit(&mut rig, Some(jobs), None);
    assert_eq!(refused(&mut rig), LengthLimit::MaxLength);
    limit(&mut rig, None, Some(2 * jobs));
    rig.restart();
    assert_eq!(rig.queue.length_view().waiting(), Length { jobs, bytes: 2 * jobs });
    assert_eq!(refused(&mut rig), LengthLimit::MaxBytes);
    rig.pass(1_000);
    while rig.run(&Verdict::Done(None)) > 0 {}
    assert_eq!(rig.queue.length_view().waiting(), Length::default());
}

#[test]
fn full_queue_accepts_retries_and_requests_that_add_no_job() {
    let mut rig = Rig::new();
    let ids = ids(&rig, 0..3);
    rig.enqueue(&ids[..1], |_| {});
    limit(&mut rig, Some(2), None);
    let unique = |job: &mut JobSpec| job.set_unique(Some(&Unique::key("k")));
    assert_eq!(rig.enqueue(&ids[1..], unique), 1, "only one of the two jobs needs room");
    limit(&mut rig, Some(0), None);
    assert_eq!(rig.enqueue(&ids[..1], |_| {}), 1);
    assert_eq!(rig.run(&Verdict::Retry { error: String::new(), retry_in_ms: Some(100) }), 2);
    assert_eq!(rig.queue.length_view().length, 2);
}

#[test]
fn payload_of_a_waiting_job_cannot_grow_beyond_the_size_limit() {
    let mut rig = Rig::new();
    let ids = ids(&rig, 0..3);
    let replacing = |id, payload: &'static str| {
        let mut job = JobSpec { id: Some(id), ..JobSpec::new("work", Payload::json(payload)) };
        job.set_unique(Some(&Unique::key("k").or_replace()));
        Command::Enqueue { reply: REPLY, new: NewJobs { jobs: vec![job], ..NewJobs::default() } }
    };
    let updating = |payload: &'static str| {
        let update = Box::new(JobUpdate::default().payload(Payload::json(payload)));
        Command::Update { reply: REPLY, id: ids[0], known: None, update, only_unstarted: false }
    };
    limit(&mut rig, Some(1), Some(3));
    // The commands are not made durable, so that the queue needs no lookup of the key in the store.
    let mut apply = |command| rig.queue.apply(rig.now, command).map(drop).map_err(ApiError::from);
    assert_eq!(apply(replacing(ids[0], "1")), Ok(()));
    assert_eq!(apply(replacing(ids[1], "12")), Ok(()));
    assert_eq!(apply(updating("123")), Ok(()));
    for command in [replacing(ids[2], "1234"), updating("1234")] {
        assert_eq!(QueueFull::of(&apply(command).unwrap_err()).unwrap().limit, LengthLimit::MaxBytes);
    }
    assert_eq!(rig.queue.length_view().waiting(), Length { jobs: 1, bytes: 3 });
}

#[test]
#[ignore = "long"]
fn purge_finishes_while_producers_add_more_than_a_page_per_step() {
    let mut rig = Rig::new();
    let later = |job: &mut JobSpec| job.run_at = RunAt::AfterMs(60_000);
    let old = ids(&rig, 0..12_000);
    old[..10_000].chunks(1_000).for_each(|together| _ = rig.enqueue(together, |_| {}));
    rig.enqueue(&old[10_000..11_000], later);
    rig.enqueue(&old[11_000..], |job| job.options_mut().set_group(Some("a".to_owned())));
    let mut added = 0;
    let deleted = purge(&mut rig, false, |rig| {
        assert!(added < 100_000, "the purge does not end");
        rig.pass(1);
        rig.enqueue(&ids(rig, added..added + 1_100), later);
        added += 1_100;
    });
    rig.restart();
    assert_eq!((deleted, rig.queue.length_view().length), (12_000, added));
}

#[test]
fn purge_does_not_start_the_jobs_behind_the_retrying_head_of_an_ordered_group() {
    let mut rig = Rig::new();
    let limits = GroupLimits { in_order: true, ..GroupLimits::default() };
    rig.apply(Command::set_group_limits(REPLY, "a", limits));
    rig.enqueue(&ids(&rig, 0..2_500), |job| job.options_mut().set_group(Some("a".to_owned())));
    assert_eq!(rig.run(&Verdict::Retry { error: String::new(), retry_in_ms: Some(60_000) }), 1);
    assert_eq!(purge(&mut rig, false, |rig| assert_eq!(rig.run(&Verdict::Done(None)), 0)), 2_500);
}

#[test]
fn purge_deletes_dead_jobs_only_on_request() {
    let mut rig = Rig::new();
    let ids = ids(&rig, 0..1);
    rig.enqueue(&ids, |_| {});
    rig.run(&Verdict::Dead { error: String::new() });
    assert_eq!(purge(&mut rig, false, |_| {}), 0);
    assert_eq!(rig.look(ids[0]).map(|job| job.state), Some(JobState::Dead));
    assert_eq!(purge(&mut rig, true, |_| {}), 1);
    assert_eq!(rig.look(ids[0]), None);
}
