//! Tests the unique setting `rerun`: at most one job with the key runs, and at most one waits.

use super::*;
use crate::requests::ops::OpenWait;
use crate::step::{StepAction, StepCommand};
use crate::unique::UniqueOption;

impl SmallWindowQueue {
    fn fetches_nothing(&mut self) -> bool {
        self.driver.take([Op::Fetch { link: Ann, slots: 8 }]);
        self.settle();
        self.delivered.is_empty()
    }

    fn find(&mut self, spec: &JobSpec) -> Option<JobId> {
        let key = spec.unique().unwrap().key_of(&spec.kind, &spec.payload);
        match self.take(Op::Ask(Command::FindByKey { reply: RequestId(5), key }, ())).unwrap() {
            Reply::Job(job) => Some(job.id),
            _ => None,
        }
    }
}

fn rerun(n: u8, unique: Unique, group: Option<&str>) -> JobSpec {
    let mut spec = job(n, &unique);
    spec.set_unique_option(Some(&UniqueOption::rerun(unique)));
    spec.options_mut().set_group(group.map(str::to_owned));
    spec
}

fn plain(n: u8) -> JobSpec {
    rerun(n, Unique::key("a"), None)
}

#[test]
fn waiting_job_starts_only_after_the_running_job_has_ended_in_any_way() {
    let dead = Verdict::Dead { error: "no".to_owned() };
    let ends = [Verdict::Done(None), failed(), dead, Verdict::Released, Verdict::Snooze { ms: 1 }];
    for verdict in ends.map(Some).into_iter().chain([None]) {
        for (group, restart) in [(None, false), (None, true), (Some("g"), false), (Some("g"), true)] {
            let what = format!("{verdict:?}, group {group:?}, restart {restart}");
            let (mut queue, spec) = (SmallWindowQueue::new(), |n| rerun(n, Unique::key("a"), group));
            queue.one(spec(1));
            let (_, token, _) = queue.fetch();
            assert_eq!([queue.one(spec(2)), queue.one(spec(3))], [(id(2), false), (id(2), true)], "{what}");
            assert!(queue.fetches_nothing(), "{what}");
            let mut queue = if restart { queue.restarted() } else { queue };
            assert!(queue.fetches_nothing(), "{what}");
            assert_eq!(queue.driver.queue().running_before(&queue.view(2)), Some(id(1)), "{what}");
            assert_eq!((queue.view(2).state, queue.driver.queue().ready_count()), (JobState::Ready, 1));
            if let Some(verdict) = verdict.clone() {
                queue.report(id(1), token, verdict);
            } else {
                queue.driver.take([Op::Tell(Command::Lost { worker: ANN, why: "killed".to_owned() })]);
                queue.settle();
            }
            assert!(queue.view(1).state.is_final(), "{what}");
            assert_eq!(queue.drain(), ["2"], "{what}");
        }
    }
}

#[test]
fn blocked_job_does_not_delay_other_jobs_of_its_queue_or_group() {
    for group in [None, Some("g")] {
        let mut queue = SmallWindowQueue::new();
        queue.one(rerun(1, Unique::key("a"), group));
        queue.fetch();
        queue.one(rerun(2, Unique::key("a"), group));
        (3..=6).for_each(|n| _ = queue.one(rerun(n, Unique::key(n.to_string()), group)));
        // A fetch returns only the jobs that are in memory.
        (0..4).for_each(|_| _ = queue.fetches_nothing());
        let started: Vec<JobId> = queue.delivered.drain(..).map(|(id, ..)| id).collect();
        assert_eq!(started, [3, 4, 5, 6].map(id), "{group:?}");
        assert!(queue.fetches_nothing());
    }
}

#[test]
fn failed_job_is_retried_and_holds_the_key_if_no_other_job_waits() {
    let mut queue = SmallWindowQueue::new();
    queue.one(plain(1));
    queue.end(failed());
    assert_eq!((queue.view(1).state, queue.one(plain(2))), (JobState::Retrying, (id(1), true)));
    assert_eq!(queue.drain(), ["1"]);
}

#[test]
fn blocked_job_can_be_replaced_and_cancelled_and_can_expire() {
    let (mut queue, spec) = (SmallWindowQueue::new(), |n| rerun(n, Unique::key("a").or_replace(), None));
    queue.one(spec(1));
    let (_, token, _) = queue.fetch();
    queue.one(spec(2));
    assert!(queue.fetches_nothing());
    queue.act(cancel, 2).unwrap();
    let mut expiring = spec(3);
    expiring.options_mut().expires_at = Some(queue.now.wall.plus_ms(10));
    queue.one(expiring);
    assert!(queue.fetches_nothing());
    queue.pass(10);
    assert_eq!((queue.view(3).state, queue.one(spec(4))), (JobState::Expired, (id(4), false)));
    assert!(queue.fetches_nothing());
    assert_eq!(queue.one(spec(5)), (id(4), true));
    assert!(queue.fetches_nothing());
    queue.report(id(1), token, Verdict::Done(None));
    assert_eq!(queue.drain(), ["5"]);
}

#[test]
fn dead_job_is_not_retried_on_request_while_a_newer_job_waits_or_runs() {
    let mut queue = SmallWindowQueue::new();
    queue.one(plain(1));
    queue.end(Verdict::Dead { error: "no".to_owned() });
    queue.one(plain(2));
    assert_eq!(queue.act(retry, 1).unwrap_err().code, ErrorCode::Conflict, "job 2 is the waiting job");
    let (_, token, _) = queue.fetch();
    assert_eq!(queue.act(retry, 1).unwrap_err().code, ErrorCode::Conflict, "job 2 is running");
    queue.report(id(2), token, failed());
    assert_eq!(queue.drain(), ["2"]);
    queue.act(retry, 1).unwrap();
}

#[test]
fn running_job_is_retried_if_the_job_that_waited_for_it_has_ended() {
    let ends: [fn(&mut SmallWindowQueue); 3] = [
        |queue| _ = queue.act(cancel, 2).unwrap(),
        |queue| {
            let delete = Command::Delete { reply: RequestId(3), id: id(2), known: None };
            queue.take(Op::Ask(delete, ())).unwrap();
        },
        |queue| queue.pass(10),
    ];
    for (end, restart) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let (mut queue, mut waiting) = (SmallWindowQueue::new(), plain(2));
        queue.one(plain(1));
        let (_, token, _) = queue.fetch();
        waiting.options_mut().expires_at = Some(queue.now.wall.plus_ms(10));
        queue.one(waiting);
        end(&mut queue);
        let mut queue = if restart { queue.restarted() } else { queue };
        queue.report(id(1), token, failed());
        assert_eq!((queue.view(1).state, queue.one(plain(3))), (JobState::Retrying, (id(1), true)));
        assert_eq!(queue.drain(), ["1"]);
    }
}

#[test]
fn lookup_by_key_finds_the_holder_also_if_it_is_only_on_disk() {
    let (mut queue, spec) = (SmallWindowQueue::new(), |n| job(n, &Unique::payload()));
    queue.enqueue((1..=9).map(spec).collect()).unwrap();
    let mut queue = queue.restarted();
    assert_eq!((queue.find(&spec(9)), queue.find(&spec(10))), (Some(id(9)), None));
    queue.end(Verdict::Dead { error: "no".to_owned() });
    assert_eq!(queue.find(&spec(1)), None, "a dead job has released its key");
}

#[test]
fn lookup_by_key_prefers_the_waiting_job_to_the_running_one() {
    let mut queue = SmallWindowQueue::new();
    queue.one(plain(1));
    queue.fetch();
    assert_eq!(queue.find(&plain(0)), Some(id(1)));
    queue.one(plain(2));
    assert_eq!(queue.find(&plain(0)), Some(id(2)));
}

impl SmallWindowQueue {
    /// Makes the running job 1 wait for a signal.
    fn suspend(&mut self, token: Token) {
        let wait = OpenWait::new("children".to_owned(), Vec::new(), None);
        let step = StepCommand::unnamed(StepAction::Wait(token, vec![wait]));
        let step = Box::new(step.unwrap());
        self.take(Op::Ask(Command::Step { reply: RequestId(6), id: id(1), known: None, step }, ())).unwrap();
    }
}

#[test]
fn newer_job_waits_until_a_job_with_steps_has_ended_in_any_way() {
    let cases = [None, Some("g")].into_iter().flat_map(|group| [(group, false), (group, true)]);
    for ((group, arrives_early), end) in
        cases.flat_map(|case| ["finish", "cancel", "delete"].map(|end| (case, end)))
    {
        let what = format!("group {group:?}, early {arrives_early}, {end}");
        let (mut queue, spec) = (SmallWindowQueue::new(), |n| rerun(n, Unique::key("a"), group));
        queue.one(spec(1));
        let (_, token, _) = queue.fetch();
        if arrives_early {
            queue.one(spec(2));
            assert!(queue.fetches_nothing(), "{what}");
        }
        queue.suspend(token);
        assert_eq!([queue.one(spec(2)).0, queue.one(spec(3)).0], [id(2); 2], "{what}");
        assert!(queue.fetches_nothing(), "{what}");
        let mut queue = queue.restarted();
        queue.pass(60_000);
        assert!(queue.fetches_nothing(), "{what}");
        assert_eq!(queue.view(1).state, JobState::Scheduled, "{what}");
        assert!(queue.view(1).reason.starts_with("suspended"), "{what}");
        assert_eq!(queue.driver.queue().running_before(&queue.view(2)), Some(id(1)), "{what}");
        if end == "finish" {
            queue.act(retry, 1).unwrap();
            queue.end(Verdict::Done(None));
            assert_eq!(queue.view(1).state, JobState::Succeeded, "{what}");
        } else {
            queue.act(if end == "cancel" { cancel } else { delete }, 1).unwrap();
        }
        assert_eq!(queue.drain(), ["2"], "{what}");
    }
}
