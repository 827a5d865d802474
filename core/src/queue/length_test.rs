//! The length of a queue is exact wherever its jobs are, and a limit holds for all of them.

use super::repeats_test::Rig;
use super::*;
use crate::job::{JobState, Payload};
use crate::limits;

/// More than are held in memory.
const JOBS: u64 = 3 * limits::WINDOW_JOBS as u64;

/// A queue of jobs with 10 bytes each, most of them in chunks, after a restart.
fn backlog() -> Rig {
    let mut rig = Rig::new();
    let ids: Vec<_> = (0..JOBS).map(|n| rig.made(n.into())).collect();
    for together in ids.chunks(1_000).flat_map(|ids| [&ids[..1], &ids[1..]]) {
        rig.enqueue(together, |job| job.payload = Payload::json("1234567890"));
    }
    assert_eq!(rig.queue.length(), Length { jobs: JOBS, bytes: 10 * JOBS });
    rig.restart();
    assert_eq!(rig.queue.length(), Length { jobs: JOBS, bytes: 10 * JOBS });
    rig
}

#[test]
fn jobs_in_the_store_are_dropped_too() {
    for max in [Length { jobs: 2, ..Length::MAX }, Length { bytes: 29, ..Length::MAX }] {
        let mut rig = backlog();
        rig.apply(Command::Trim(max));
        assert_eq!(rig.queue.length(), Length { jobs: 2, bytes: 20 }, "{max:?}");
        let state = |n: u64| rig.look(rig.made(n.into())).map(|job| job.state);
        assert_eq!([JOBS - 2, JOBS - 1].map(state), [Some(JobState::Ready); 2], "the last ones stay");
    }
}

#[test]
fn a_limit_ends_when_the_queue_is_within_it() {
    let mut rig = backlog();
    rig.apply(Command::Trim(Length::default()));
    let ids: Vec<_> = (JOBS..2 * JOBS).map(|n| rig.made(n.into())).collect();
    ids.chunks(1_000).for_each(|together| _ = rig.enqueue(together, |_| {}));
    let run = std::iter::repeat_with(|| rig.run(&crate::wire::Verdict::Done(None)));
    assert_eq!(run.take_while(|jobs| *jobs > 0).sum::<usize>() as u64, JOBS);
}
