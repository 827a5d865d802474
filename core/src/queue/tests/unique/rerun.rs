//! Tests the unique setting `rerun`: at most one job with the key runs, and at most one waits.

use super::*;
use crate::requests::ops::OpenWait;
use crate::step::{StepAction, StepCommand};
use crate::unique::UniqueOption;

impl Bench {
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
            let (mut bench, spec) = (Bench::new(), |n| rerun(n, Unique::key("a"), group));
            bench.one(spec(1));
            let (_, token, _) = bench.fetch();
            assert_eq!([bench.one(spec(2)), bench.one(spec(3))], [(id(2), false), (id(2), true)], "{what}");
            assert!(bench.fetches_nothing(), "{what}");
            let mut bench = if restart { bench.restarted() } else { bench };
            assert!(bench.fetches_nothing(), "{what}");
            assert_eq!(bench.driver.queue().running_before(&bench.view(2)), Some(id(1)), "{what}");
            assert_eq!((bench.view(2).state, bench.driver.queue().ready_count()), (JobState::Ready, 1));
            if let Some(verdict) = verdict.clone() {
                bench.report(id(1), token, verdict);
            } else {
                bench.driver.take([Op::Tell(Command::Lost { worker: ANN, why: "killed".to_owned() })]);
                bench.settle();
            }
            assert!(bench.view(1).state.is_final(), "{what}");
            assert_eq!(bench.drain(), ["2"], "{what}");
        }
    }
}

#[test]
fn blocked_job_does_not_delay_other_jobs_of_its_queue_or_group() {
    for group in [None, Some("g")] {
        let mut bench = Bench::new();
        bench.one(rerun(1, Unique::key("a"), group));
        bench.fetch();
        bench.one(rerun(2, Unique::key("a"), group));
        (3..=6).for_each(|n| _ = bench.one(rerun(n, Unique::key(n.to_string()), group)));
        // A fetch returns only the jobs that are in memory.
        (0..4).for_each(|_| _ = bench.fetches_nothing());
        let started: Vec<JobId> = bench.delivered.drain(..).map(|(id, ..)| id).collect();
        assert_eq!(started, [3, 4, 5, 6].map(id), "{group:?}");
        assert!(bench.fetches_nothing());
    }
}

#[test]
fn failed_job_is_retried_and_holds_the_key_if_no_other_job_waits() {
    let mut bench = Bench::new();
    bench.one(plain(1));
    bench.end(failed());
    assert_eq!((bench.view(1).state, bench.one(plain(2))), (JobState::Retrying, (id(1), true)));
    assert_eq!(bench.drain(), ["1"]);
}

#[test]
fn blocked_job_can_be_replaced_and_cancelled_and_can_expire() {
    let (mut bench, spec) = (Bench::new(), |n| rerun(n, Unique::key("a").or_replace(), None));
    bench.one(spec(1));
    let (_, token, _) = bench.fetch();
    bench.one(spec(2));
    assert!(bench.fetches_nothing());
    bench.act(cancel, 2).unwrap();
    let mut expiring = spec(3);
    expiring.options_mut().expires_at = Some(bench.now.wall.plus_ms(10));
    bench.one(expiring);
    assert!(bench.fetches_nothing());
    bench.pass(10);
    assert_eq!((bench.view(3).state, bench.one(spec(4))), (JobState::Expired, (id(4), false)));
    assert!(bench.fetches_nothing());
    assert_eq!(bench.one(spec(5)), (id(4), true));
    assert!(bench.fetches_nothing());
    bench.report(id(1), token, Verdict::Done(None));
    assert_eq!(bench.drain(), ["5"]);
}

#[test]
fn dead_job_is_not_retried_on_request_while_a_newer_job_waits_or_runs() {
    let mut bench = Bench::new();
    bench.one(plain(1));
    bench.end(Verdict::Dead { error: "no".to_owned() });
    bench.one(plain(2));
    assert_eq!(bench.act(retry, 1).unwrap_err().code, ErrorCode::Conflict, "job 2 is the waiting job");
    let (_, token, _) = bench.fetch();
    assert_eq!(bench.act(retry, 1).unwrap_err().code, ErrorCode::Conflict, "job 2 is running");
    bench.report(id(2), token, failed());
    assert_eq!(bench.drain(), ["2"]);
    bench.act(retry, 1).unwrap();
}

#[test]
fn running_job_is_retried_if_the_job_that_waited_for_it_has_ended() {
    let ends: [fn(&mut Bench); 3] = [
        |bench| _ = bench.act(cancel, 2).unwrap(),
        |bench| {
            let delete = Command::Delete { reply: RequestId(3), id: id(2), known: None };
            bench.take(Op::Ask(delete, ())).unwrap();
        },
        |bench| bench.pass(10),
    ];
    for (end, restart) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let (mut bench, mut waiting) = (Bench::new(), plain(2));
        bench.one(plain(1));
        let (_, token, _) = bench.fetch();
        waiting.options_mut().expires_at = Some(bench.now.wall.plus_ms(10));
        bench.one(waiting);
        end(&mut bench);
        let mut bench = if restart { bench.restarted() } else { bench };
        bench.report(id(1), token, failed());
        assert_eq!((bench.view(1).state, bench.one(plain(3))), (JobState::Retrying, (id(1), true)));
        assert_eq!(bench.drain(), ["1"]);
    }
}

#[test]
fn lookup_by_key_finds_the_holder_also_if_it_is_only_on_disk() {
    let (mut bench, spec) = (Bench::new(), |n| job(n, &Unique::payload()));
    bench.enqueue((1..=9).map(spec).collect()).unwrap();
    let mut bench = bench.restarted();
    assert_eq!((bench.find(&spec(9)), bench.find(&spec(10))), (Some(id(9)), None));
    bench.end(Verdict::Dead { error: "no".to_owned() });
    assert_eq!(bench.find(&spec(1)), None, "a dead job has released its key");
}

#[test]
fn lookup_by_key_prefers_the_waiting_job_to_the_running_one() {
    let mut bench = Bench::new();
    bench.one(plain(1));
    bench.fetch();
    assert_eq!(bench.find(&plain(0)), Some(id(1)));
    bench.one(plain(2));
    assert_eq!(bench.find(&plain(0)), Some(id(2)));
}

impl Bench {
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
        let (mut bench, spec) = (Bench::new(), |n| rerun(n, Unique::key("a"), group));
        bench.one(spec(1));
        let (_, token, _) = bench.fetch();
        if arrives_early {
            bench.one(spec(2));
            assert!(bench.fetches_nothing(), "{what}");
        }
        bench.suspend(token);
        assert_eq!([bench.one(spec(2)).0, bench.one(spec(3)).0], [id(2); 2], "{what}");
        assert!(bench.fetches_nothing(), "{what}");
        let mut bench = bench.restarted();
        bench.pass(60_000);
        assert!(bench.fetches_nothing(), "{what}");
        assert_eq!(bench.view(1).state, JobState::Scheduled, "{what}");
        assert!(bench.view(1).reason.starts_with("suspended"), "{what}");
        assert_eq!(bench.driver.queue().running_before(&bench.view(2)), Some(id(1)), "{what}");
        if end == "finish" {
            bench.act(retry, 1).unwrap();
            bench.end(Verdict::Done(None));
            assert_eq!(bench.view(1).state, JobState::Succeeded, "{what}");
        } else {
            bench.act(if end == "cancel" { cancel } else { delete }, 1).unwrap();
        }
        assert_eq!(bench.drain(), ["2"], "{what}");
    }
}
