//! Generators for the Faktory port.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_core::job::JobState;

use super::burst::{Burst, HOUR_MS, with_member};
use crate::random::ledger::{Mark, Terms};
use crate::random::ports::faktory::{send, worker_id};
use crate::random::tester::{Outcome, RandomTester};

/// A job that was fetched but not yet reported.
pub(super) struct Reservation {
    jid: String,
    queue: String,
    mark: Option<Mark>,
}

fn jid(mark: Mark) -> String {
    format!("job-{mark:08}")
}

pub(super) fn push(tester: &mut RandomTester) -> Result<()> {
    if tester.nodes.shard != 0 {
        return Ok(());
    }
    let (queue, burst) = (tester.queue_text(), Burst::new(tester, 1).without_options());
    let retry = tester.dice.maybe(0.3, &[-1, 0, 1]);
    let at = (burst.delay_ms == Some(HOUR_MS)).then_some("2030-01-01T00:00:00Z");
    let job = |mark: Mark| {
        let fields =
            json!({"jid": jid(mark), "jobtype": burst.kind, "queue": queue, "retry": retry, "at": at});
        with_member(fields, "args", &format!("[{}]", burst.payload(mark)))
    };
    let is_single = tester.dice.chance(0.4);
    let parts = if is_single { burst.clone().first(3).parts(0) } else { burst.parts(12 << 20) };
    for part in parts {
        let jobs = part.marks.clone().map(job).collect::<Vec<_>>().join(",");
        let command = if is_single { format!("PUSH {jobs}") } else { format!("PUSHB [{jobs}]") };
        let refusals: Option<Value> = match tester.checked(|tester| send(tester, &command))? {
            // The reply to `PUSHB` lists the jobs that were refused.
            Outcome::Accepted(answer) => Some(serde_json::from_str(answer.as_str().unwrap_or("{}"))?),
            Outcome::Refused(_) => None,
            Outcome::Unknown => continue,
        };
        for mark in part.marks {
            if refusals.as_ref().is_some_and(|refusals| refusals.get(jid(mark)).is_none()) {
                let terms = Terms { is_short_lived: retry == Some(0), ..Terms::default() };
                tester.ledger.confirm(if queue.is_empty() { "default" } else { &queue }, mark, terms);
            } else {
                tester.ledger.refuse(mark);
            }
        }
    }
    Ok(())
}

/// Fetches a job if the chosen queue has one. Then, with a probability of 70%, acknowledges or fails the most
/// recently fetched job.
pub(super) fn work(tester: &mut RandomTester) -> Result<()> {
    if tester.nodes.shard != 0 {
        return Ok(());
    }
    let queue = tester.queue_with(JobState::Ready)?;
    // A fetch from an empty queue takes two seconds.
    let has_jobs = tester.queues()?.iter().any(|view| {
        view.name == queue
            && !view.paused
            && view.counts.get(&JobState::Ready).is_some_and(|count| *count > 0)
    });
    if has_jobs && let Outcome::Accepted(Value::String(job)) = send(tester, &format!("FETCH {queue}"))? {
        let job: Value = serde_json::from_str(&job)?;
        let jid = job["jid"].as_str().context("a job without jid")?.to_owned();
        let mark = job["args"][0]["mark"].as_u64();
        tester.ledger.check_not_refused(queue.as_str(), mark)?;
        // `FETCH` treats a queue name with spaces as several names, so the job may come from a different
        // queue.
        let queue = job["queue"].as_str().context("a job without queue")?.to_owned();
        tester.sessions.faktory.push(Reservation { jid, queue, mark });
    }
    let Some(job) = tester.sessions.faktory.last().filter(|_| tester.dice.chance(0.7)) else { return Ok(()) };
    let (jid, succeeds) = (job.jid.clone(), tester.dice.chance(0.6));
    let command = if succeeds { format!("ACK {}", json!({"jid": jid})) } else { failure(&jid) };
    let outcome = send(tester, &command)?;
    if succeeds && !outcome.is_refused() {
        // Copies of a message share one jid, so the report may have finished any of them.
        let copies = tester.sessions.faktory.iter().filter(|job| job.jid == jid);
        copies.for_each(|job| tester.ledger.excuse(&job.queue, job.mark));
    }
    if outcome.is_accepted() {
        tester.sessions.faktory.pop();
    }
    Ok(())
}

fn failure(jid: &str) -> String {
    format!("FAIL {}", json!({"jid": jid, "errtype": "Error", "message": "it failed"}))
}

/// Fails all reserved jobs, whose reservations would otherwise last for half an hour.
pub(super) fn fail_all(tester: &mut RandomTester) -> Result<()> {
    tester.token = tester.tokens[0].clone();
    while let Some(job) = tester.sessions.faktory.pop() {
        send(tester, &failure(&job.jid))?;
    }
    Ok(())
}

pub(super) fn administer(tester: &mut RandomTester) -> Result<()> {
    if tester.nodes.shard != 0 {
        return Ok(());
    }
    let queue = tester.queue();
    let commands = [
        "MUTATE",
        "MUTATE",
        "QUEUE REMOVE",
        "QUEUE PAUSE",
        "QUEUE RESUME",
        "QUEUE RESUME",
        "QUEUE LATENCY",
        "BEAT",
        "INFO",
        "BATCH NEW {}",
        "TRACK GET job-1",
        "FLUSH",
    ];
    let name = |command: &&str| format!("Faktory {}", command.split(' ').next().unwrap_or_default());
    let command = match tester.pick_request(&commands, name) {
        "MUTATE" => return mutate(tester),
        "BEAT" => format!("BEAT {}", json!({"wid": worker_id(tester)})),
        command if command.starts_with("QUEUE ") => format!("{command} {queue}"),
        command => command.to_owned(),
    };
    if tester.checked(|tester| send(tester, &command))?.is_refused() {
        return Ok(());
    }
    if let Some(names) = command.strip_prefix("QUEUE REMOVE ") {
        for name in names.split_whitespace() {
            if name == "*" { tester.ledger.excuse_all() } else { tester.ledger.excuse_queue(name) }
        }
    } else if command == "FLUSH" {
        tester.ledger.excuse_all();
    }
    Ok(())
}

fn mutate(tester: &mut RandomTester) -> Result<()> {
    let sets =
        [("scheduled", JobState::Scheduled), ("retries", JobState::Retrying), ("dead", JobState::Dead)];
    let (target, state) = tester.dice.pick(&sets);
    let action = tester.dice.pick(&["clear", "discard", "requeue", "kill"]);
    let jobs =
        if matches!(action, "clear" | "discard") { tester.jobs_near(None, state)? } else { Vec::new() };
    let command = format!("MUTATE {}", json!({"cmd": action, "target": target}));
    if !send(tester, &command)?.is_refused() {
        jobs.iter().for_each(|job| tester.ledger.excuse(&job.queue, job.mark));
        // A subscription may have added jobs since they were listed.
        tester.ledger.excuse_subscribers();
    }
    Ok(())
}
