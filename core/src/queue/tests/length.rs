//! Tests that the queue length and the length limit include the jobs that are only in the store.

use super::duplicates::Rig;
use crate::job::{JobState, Payload};
use crate::limits;
use crate::queue::*;

/// More jobs than fit into the window.
const JOBS: u64 = 3 * limits::WINDOW_JOBS as u64;

/// Returns a restarted queue whose jobs have 10 bytes each. Most of them are stored in chunks.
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
#[ignore = "long"]
fn length_limit_also_drops_jobs_that_are_only_in_the_store() {
    for max in [Length { jobs: 2, ..Length::MAX }, Length { bytes: 29, ..Length::MAX }] {
        let mut rig = backlog();
        rig.apply(Command::Trim(max));
        assert_eq!(rig.queue.length(), Length { jobs: 2, bytes: 20 }, "{max:?}");
        let state = |n: u64| rig.look(rig.made(n.into())).map(|job| job.state);
        assert_eq!([JOBS - 2, JOBS - 1].map(state), [Some(JobState::Ready); 2], "the newest jobs remain");
    }
}

#[test]
#[ignore = "long"]
fn length_limit_stops_dropping_jobs_once_the_queue_is_short_enough() {
    let mut rig = backlog();
    rig.apply(Command::Trim(Length::default()));
    let ids: Vec<_> = (JOBS..2 * JOBS).map(|n| rig.made(n.into())).collect();
    ids.chunks(1_000).for_each(|together| _ = rig.enqueue(together, |_| {}));
    let run = std::iter::repeat_with(|| rig.run(&crate::wire::Verdict::Done(None)));
    assert_eq!(run.take_while(|jobs| *jobs > 0).sum::<usize>() as u64, JOBS);
}
