//! Generators that change waiting jobs, reset attempts and find jobs by their unique key.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, JobState, Payload};
use windlass_core::requests::{JobUpdate, JobView, Request, ops};
use windlass_core::unique::{Unique, UniqueOption};

use super::burst::{HOUR_MS, KINDS};
use crate::random::ports::http::{self, Call};
use crate::random::ports::send;
use crate::random::tester::{Outcome, RandomTester};

/// Returns the job that a request finds, if its details are still stored.
fn look(tester: &mut RandomTester, call: impl ops::Call<Output = JobView>) -> Result<Option<JobView>> {
    Ok(tester.ask(call)?.ok().filter(JobView::has_details))
}

/// Updates a job, and checks that it has changed if and only if the request was accepted.
pub(super) fn update(tester: &mut RandomTester) -> Result<()> {
    let job = tester.some_job()?;
    let (id, queue): (JobId, Option<QueueName>) = (job.id, Some(job.queue.parse()?));
    let before = look(tester, ops::GetJob { id, queue: queue.clone() })?;
    let (dice, priority) = (&mut tester.dice, before.as_ref().map_or(0, |job| job.priority).wrapping_add(1));
    let mut update = JobUpdate::default().priority(priority);
    if let Some(ms) = dice.maybe(0.4, &[0, 1_000, HOUR_MS]) {
        update = update.delay(Duration::from_millis(ms));
    }
    // The payload keeps its mark, but its customer may put the job into another group.
    let payload = |mark| Payload::json(format!(r#"{{"mark":{mark},"customer":9}}"#));
    update.payload = job.mark.filter(|_| dice.chance(0.5)).map(payload);
    update.max_attempts = dice.maybe(0.2, &[0, 1, 5]);
    let outcome = send(tester, &ops::UpdateJob { id, queue: queue.clone(), update: Box::new(update) })?;
    if let (Some(before), Some(after)) = (before, look(tester, ops::GetJob { id, queue })?)
        && outcome != Outcome::Unknown
    {
        let expected = if outcome.is_accepted() { priority } else { before.priority };
        ensure!(after.priority == expected, "job {id} has priority {} after {outcome:?}", after.priority);
    }
    Ok(())
}

/// Copies a job, and checks that the copy has the change and the kind of the original.
pub(super) fn copy(tester: &mut RandomTester) -> Result<()> {
    let job = tester.some_job()?;
    let (id, of_queue) = (job.id.to_string(), json!({ "queue": job.queue }));
    let original = look(tester, ops::GetJob { id: job.id, queue: Some(job.queue.parse()?) })?;
    // The copy gets another payload and queue, so that the ledger does not take it for the original.
    let call = if tester.dice.chance(0.5) {
        let changes = json!({"changes": {"queue": "test.copies", "payload": "copy", "priority": 7}});
        Call::new("POST /api/v1/jobs/{id}/copy", &[&id]).query(&of_queue).json(&changes)
    } else {
        let fields = json!({"queue": "test.copies", "payload": "\"copy\"", "priority": "7"});
        Call::new("POST /jobs/{id}/copy", &[&id]).query(&of_queue).form(&fields)
    };
    if let (Outcome::Accepted(reply), Some(original)) = (http::send(tester, &call)?, original)
        && let Some(id) = reply["id"].as_str()
        && let Some(copy) = look(tester, ops::GetJob { id: id.parse()?, queue: None })?
    {
        ensure!(copy.priority == 7 && copy.kind == original.kind, "{copy:?} is no copy of {original:?}");
    }
    Ok(())
}

pub(super) fn reset_attempts(tester: &mut RandomTester) -> Result<()> {
    let request = if tester.dice.chance(0.6) {
        let job = tester.some_job()?;
        Request::from(ops::RetryJob { id: job.id, queue: Some(job.queue.parse()?), reset_attempts: true })
    } else {
        let kind = tester.dice.maybe(0.3, &KINDS).map(str::to_owned);
        Request::from(ops::RetryDead {
            queue: tester.queue_with(JobState::Dead)?,
            kind,
            reset_attempts: true,
        })
    };
    send(tester, &request).map(drop)
}

/// Looks up a key of the generated jobs, and checks that a job which is found has that key. Then checks that
/// a new job is found by its key until it is cancelled.
pub(super) fn find(tester: &mut RandomTester) -> Result<()> {
    let keyed = |kind: &str, key: &str| {
        let mut job = JobSpec::new(kind, Payload::json("null"));
        job.set_unique_option(Some(&UniqueOption::rerun(Unique::key(key))));
        Box::new(job)
    };
    let (kind, key) = (tester.dice.pick(&KINDS), tester.dice.pick(&["k0", "k1", "r0"]));
    let request = ops::FindJob { queue: tester.queue_with(JobState::Ready)?, job: keyed(kind, key) };
    if let Some(found) = look(tester, request)? {
        let has_key = found.unique().is_some_and(|unique| unique.key.as_deref() == Some(key));
        ensure!(has_key && found.kind == kind, "the key {key} of {kind} finds {found:?}");
    }
    let (queue, job): (QueueName, _) = ("test.keys".parse()?, keyed("probe", "probe"));
    let request = ops::FindJob { queue: queue.clone(), job: job.clone() };
    let Ok(jobs) = tester.ask(ops::Enqueue { queue: queue.clone(), jobs: vec![*job] })? else {
        return Ok(());
    };
    send(tester, &request)?;
    ensure!(
        look(tester, request.clone())?.map(|job| job.id) == Some(jobs[0].id),
        "the key does not find its job"
    );
    let signal = json!({"queue": queue, "kind": "probe", "unique": {"key": "probe"}, "name": "go"});
    let call = Call::new("POST /api/v1/jobs/signal", &[]).json(&signal);
    http::send(tester, &call.header("Idempotency-Key", key))?;
    // A request that is repeated after a fail-over finds the job cancelled already.
    let _ = tester.ask(ops::CancelJob { id: jobs[0].id, queue: Some(queue) })?;
    ensure!(look(tester, request)?.is_none(), "a cancelled job still holds its key");
    Ok(())
}
