//! Tests what a job keeps while it waits for a budget.

use super::rules::{ANN, Rules};
use crate::id::{JobId, RequestId};
use crate::job::{JobSpec, JobState, Payload, RunAt};
use crate::queue::Presence;
use crate::queue::{Command, QueueOutput, Reply};
use crate::requests::ops::OpenWait;
use crate::step::{StepAction, StepCommand};
use crate::time::Timestamp;
use crate::wire::{Token, Verdict};

const WAIT: &str = "windlass-budget:b:1";

fn step(rules: &mut Rules, n: u8, action: StepAction) -> Reply {
    let step = Box::new(StepCommand::new(WAIT.to_owned(), action).unwrap());
    let outs = rules.apply(Command::Step { reply: RequestId(0), id: JobId([n; 16]), known: None, step });
    outs.into_iter()
        .find_map(|out| if let QueueOutput::Reply(_, reply) = out { Some(reply) } else { None })
        .unwrap()
}

fn suspend(rules: &mut Rules, n: u8, token: Token) {
    step(rules, n, StepAction::Wait(token, vec![OpenWait::new(WAIT.to_owned(), Vec::new(), None)]));
    assert_eq!(rules.state(n), Some(JobState::Scheduled));
}

fn wake(rules: &mut Rules, n: u8) -> Reply {
    step(rules, n, StepAction::EndBudgetWait(Some(Payload::json("1"))))
}

#[test]
fn woken_job_is_ahead_of_the_backlog_and_of_due_timers() {
    for group in [None, Some("a")] {
        let mut rules = Rules::new();
        let grouped = |job: &mut JobSpec| job.options_mut().set_group(group.map(str::to_owned));
        (1..=4).for_each(|n| _ = rules.enqueue(n, grouped));
        rules.fetch(ANN, 2).into_iter().for_each(|(n, token, _)| suspend(&mut rules, n, token));
        rules.enqueue(5, |job| {
            grouped(job);
            job.run_at = RunAt::AfterMs(10);
        });
        rules.pass(100);
        assert_eq!(
            [2, 1].map(|n| wake(&mut rules, n)),
            [(); 2].map(|()| Reply::Presence(Presence::Expected))
        );
        assert_eq!(rules.order(9), [1, 2, 3, 4, 5]);
    }
}

#[test]
fn job_keeps_its_attempts_and_its_expiry() {
    let mut rules = Rules::new();
    rules.enqueue(1, |job| job.options_mut().expires_at = Some(Timestamp(9_000)));
    let (_, token, _) = rules.fetch(ANN, 1)[0];
    rules.report(1, token, Verdict::Retry { error: "no".to_owned(), retry_in_ms: Some(0) });
    rules.pass(1);
    let (_, token, _) = rules.fetch(ANN, 1)[0];
    suspend(&mut rules, 1, token);
    wake(&mut rules, 1);
    let (_, token, attempt) = rules.fetch(ANN, 1)[0];
    suspend(&mut rules, 1, token);
    rules.pass(8_000);
    assert_eq!((attempt, rules.state(1)), (2, Some(JobState::Expired)));
    assert_eq!(wake(&mut rules, 1), Reply::Presence(Presence::Gone));
}
