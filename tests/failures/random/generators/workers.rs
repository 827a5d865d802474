//! Generators for workers of the native protocol and of HTTP. They hold jobs, stop reading, and disappear.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_core::id::WorkerId;
use windlass_core::job::{JobState, Payload};
use windlass_core::limits::RESULT_BYTES_MAX;
use windlass_core::requests::{ApiError, ops};
use windlass_core::wire::{
    self, ClientFrame, Delivery, LeaseRef, Report, ReportResult, ServerFrame, Subscription, Verdict,
    WorkerHello,
};

use super::burst::{HOUR_MS, KINDS};
use crate::random::ledger::{JobRef, mark_of};
use crate::random::ports::http::{self, Call};
use crate::random::ports::native::{self, NativeClient, outcome_of_error};
use crate::random::world::{Outcome, Token, World};

/// The maximum number of workers per protocol.
const WORKERS_MAX: usize = 3;

pub(super) struct NativeWorker {
    client: NativeClient,
    hello: WorkerHello,
    token: Token,
}

pub(super) struct HttpWorker {
    id: String,
    token: Token,
    /// The jobs that the worker holds, each with its lease token.
    held: Vec<(JobRef, String)>,
}

pub(super) fn verdict(world: &mut World) -> Verdict {
    let dice = &mut world.dice;
    let text = "e".repeat(dice.size(world.sizes.payload.min(RESULT_BYTES_MAX + 100)));
    let ms = dice.pick(&[0, 100, HOUR_MS]);
    match dice.below(10) {
        0 | 1 => Verdict::Retry { error: text, retry_in_ms: Some(ms) },
        2 => Verdict::Dead { error: text },
        3 => Verdict::Cancelled { reason: text },
        4 => Verdict::Snooze { ms },
        5 => Verdict::Throttle { ms: 100 },
        6 => Verdict::Released,
        7 => Verdict::Done(Some(Payload::json(format!("\"{text}\"")))),
        _ => Verdict::Done(None),
    }
}

/// Updates the ledger after workers have reported the same `verdict` for several jobs, including the job
/// events that must now be published.
fn record(world: &mut World, verdict: &Verdict, reports: &[(JobRef, Outcome)]) -> Result<()> {
    let state = match verdict {
        Verdict::Done(_) => JobState::Succeeded,
        Verdict::Cancelled { .. } => JobState::Cancelled,
        _ => return Ok(()),
    };
    for reports in reports.chunk_by(|(one, _), (other, _)| one.queue == other.queue) {
        let events = world.ask(ops::GetQueueSettings { queue: reports[0].0.queue.parse()? })?;
        let is_published = matches!(events, Ok(it) if it.settings.events.contains(&state));
        for (job, outcome) in reports.iter().filter(|(_, outcome)| !outcome.is_refused()) {
            world.ledger.excuse(&job.queue, job.mark);
            // Expect an event only for jobs that the test created. Any other job may itself carry an event,
            // and the server publishes no event when such a job finishes.
            if is_published && outcome.is_accepted() && job.mark.is_some() {
                world.ledger.events.insert((job.queue.clone(), job.id), world.ledger.request);
            }
        }
    }
    Ok(())
}

fn lease(job: &Delivery) -> LeaseRef {
    LeaseRef { queue: job.queue.clone(), id: job.id, token: job.token }
}

/// Starts a worker that asks for jobs and does not read them yet.
pub(super) fn connect(world: &mut World) -> Result<()> {
    if world.sessions.native.len() >= WORKERS_MAX {
        leave(world)?;
    }
    let hello = WorkerHello {
        id: WorkerId(world.dice.bytes()),
        name: world.dice.odd_name(),
        host: "test".to_owned(),
        pid: 1,
        kinds: world.dice.maybe(0.3, &KINDS).map(str::to_owned).into_iter().collect(),
        gossip_id: String::new(),
    };
    let token = world.token.clone();
    start(world, hello, token, Vec::new())
}

fn start(world: &mut World, hello: WorkerHello, token: Token, held: Vec<Delivery>) -> Result<()> {
    let mut client = NativeClient::connect(world.server().native, &token.secret, Some(hello.clone()))?;
    let mut queues = vec![(world.queue_with(JobState::Ready)?, 1), (world.queue(), 3)];
    queues.dedup_by(|one, other| one.0 == other.0);
    let subscription = Subscription { queues, strict: world.dice.chance(0.5) };
    let add = world.dice.size(world.sizes.count * 2) as u32;
    let text = format!("native worker {} resumes {} jobs, asks for {add}", hello.id, held.len());
    world.note(format!("[{}] {text}: {subscription:?}", token.name));
    client.send(&ClientFrame::Resume(held.iter().map(lease).collect()))?;
    client.deliveries = held;
    if world.dice.chance(0.5) {
        client.send(&ClientFrame::Labels(vec!["gpu".to_owned()]))?;
    }
    client.send(&ClientFrame::Subscribe(subscription))?;
    client.send(&ClientFrame::Credit { add })?;
    client.send(&ClientFrame::Heartbeat { seq: 1 })?;
    client.wait_for(|frame| matches!(frame, ServerFrame::HeartbeatAck { .. }).then_some(()))?;
    world.sessions.native.push(NativeWorker { client, hello, token });
    Ok(())
}

fn take_any<T>(dice: &mut crate::random::dice::Dice, items: &mut Vec<T>) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(dice.below(items.len())))
}

/// Makes a native worker read its deliveries and then either report some of the jobs, or reconnect and resume
/// their leases.
pub(super) fn report(world: &mut World) -> Result<()> {
    let Some(mut worker) = take_any(&mut world.dice, &mut world.sessions.native) else {
        return connect(world);
    };
    let client = &mut worker.client;
    client.send(&ClientFrame::Heartbeat { seq: 2 })?;
    client.read_available()?;
    if client.is_closed() || world.dice.chance(0.1) {
        return start(world, worker.hello, worker.token, worker.client.deliveries);
    }
    if let Some(first) = client.deliveries.first() {
        client.send(&ClientFrame::Progress {
            lease: lease(first),
            percent: 50,
            message: world.dice.odd_name(),
        })?;
        let verdict = verdict(world);
        // The whole report must fit into a frame.
        let mut encoded = Vec::new();
        wire::encode_into(&mut encoded, &verdict);
        let count = world.dice.size(client.deliveries.len()).min((15 << 20) / (encoded.len() + 300));
        let jobs: Vec<Delivery> = client.deliveries.drain(..count).collect();
        let text = format!("native worker {} reports {count} jobs", worker.hello.id);
        world.note(format!(
            "[{}] {text} with {} bytes each: {verdict:.60?}",
            worker.token.name,
            encoded.len()
        ));
        send_report(world, client, &jobs, &verdict)?;
        client.send(&ClientFrame::Credit { add: count as u32 })?;
    }
    world.covered.append(&mut client.covered);
    world.sessions.native.push(worker);
    Ok(())
}

fn send_report(
    world: &mut World,
    client: &mut NativeClient,
    jobs: &[Delivery],
    verdict: &Verdict,
) -> Result<()> {
    let outcome = |job: &Delivery| wire::Outcome {
        queue: job.queue.clone(),
        id: job.id,
        token: job.token,
        verdict: verdict.clone(),
    };
    client.send(&ClientFrame::Report(Report { request: 1, outcomes: jobs.iter().map(outcome).collect() }))?;
    let results = client.wait_for(|frame| match frame {
        ServerFrame::Reported { results, .. } => Some(results),
        _ => None,
    })?;
    let mut reports = Vec::new();
    for (index, job) in jobs.iter().enumerate() {
        let outcome = match results.as_ref().and_then(|results| results.get(index)) {
            Some(ReportResult::Recorded) => Outcome::Accepted(Value::Null),
            Some(ReportResult::Refused(code)) => outcome_of_error(&ApiError::new(*code, "to a report"))?,
            None => Outcome::Unknown,
        };
        let job = JobRef { queue: job.queue.to_string(), id: job.id, mark: mark_of(&job.payload.data) };
        world.ledger.check_not_refused(&job.queue, job.mark)?;
        reports.push((job, outcome));
    }
    reports.sort_by(|(one, _), (other, _)| one.queue.cmp(&other.queue));
    record(world, verdict, &reports)
}

/// Disconnects a worker that may still hold jobs, with or without a `Goodbye` frame.
pub(super) fn leave(world: &mut World) -> Result<()> {
    let Some(mut worker) = take_any(&mut world.dice, &mut world.sessions.native) else { return Ok(()) };
    let is_polite = world.dice.chance(0.6);
    world.note(format!("native worker {} leaves, with goodbye: {is_polite}", worker.hello.id));
    if is_polite {
        worker.client.send(&ClientFrame::Quiet)?;
        worker.client.send(&ClientFrame::Goodbye)?;
        worker.client.read_available()?;
    }
    world.covered.append(&mut worker.client.covered);
    Ok(())
}

/// Starts an HTTP worker that fetches a random number of jobs, with several requests if necessary.
pub(super) fn fetch(world: &mut World) -> Result<()> {
    if world.sessions.http.len() >= WORKERS_MAX {
        leave_over_http(world)?;
    }
    let id = uuid::Uuid::from_bytes(world.dice.bytes()).to_string();
    let mut worker = HttpWorker { id, token: world.token.clone(), held: Vec::new() };
    let wanted = world.dice.size(world.sizes.count.min(400));
    let queue = if world.dice.chance(0.1) {
        world.queue_text()
    } else {
        world.queue_with(JobState::Ready)?.to_string()
    };
    let body = json!({
        "worker": worker.id, "queues": [queue], "count": wanted.min(100), "wait_ms": 20,
        "kinds": Vec::from_iter(world.dice.maybe(0.2, &KINDS)), "labels": Vec::from_iter(world.dice.maybe(0.5, &["gpu"])),
    });
    let call = Call::new("POST /api/v1/fetch", &[]).json(&body);
    while worker.held.len() < wanted
        && let Outcome::Accepted(answer) = http::send(world, &call)?
        && let Some(jobs) = answer["jobs"].as_array().filter(|jobs| !jobs.is_empty())
    {
        for job in jobs {
            worker.held.push(fetched(world, job)?);
        }
    }
    world.sessions.http.push(worker);
    Ok(())
}

/// Returns a job from the response to a fetch with its lease. Fails if the job had been refused.
pub(super) fn fetched(world: &World, job: &Value) -> Result<(JobRef, String)> {
    let text = |name: &str| job[name].as_str().with_context(|| format!("a job without {name}"));
    let payload = job["payload"].get(0).unwrap_or(&job["payload"]);
    let held =
        JobRef { queue: text("queue")?.to_owned(), id: text("id")?.parse()?, mark: payload["mark"].as_u64() };
    world.ledger.check_not_refused(&held.queue, held.mark)?;
    Ok((held, text("lease")?.to_owned()))
}

pub(super) fn report_over_http(world: &mut World) -> Result<()> {
    let Some(mut worker) = take_any(&mut world.dice, &mut world.sessions.http) else { return fetch(world) };
    if world.dice.chance(0.9) {
        world.token = worker.token.clone();
    }
    if !worker.held.is_empty() {
        let leases: Vec<Value> =
            worker.held.iter().map(|(job, lease)| json!({"id": job.id, "lease": lease})).collect();
        http::send(world, &Call::new("POST /api/v1/heartbeat", &[]).json(&json!({"leases": leases})))?;
    }
    for _ in 0..world.dice.size(10) {
        let Some((job, lease)) = worker.held.pop() else { break };
        let call = |action: &str, mut body: Value| {
            body["lease"] = json!(lease);
            Call::new(&format!("POST /api/v1/jobs/{{id}}/{action}"), &[&job.id.to_string()]).json(&body)
        };
        let signs = [call("heartbeat", json!({})), call("progress", json!({"percent": 5, "message": "a"}))];
        if let Some(call) = world.dice.maybe(0.3, &signs) {
            http::send(world, &call)?;
        }
        let verdict = verdict(world);
        let (action, body) = http_report(&verdict);
        let outcome = http::send(world, &call(action, body))?;
        record(world, &verdict, &[(job, outcome)])?;
    }
    world.sessions.http.push(worker);
    Ok(())
}

/// Makes an HTTP worker report the same outcome for several jobs with one request.
pub(super) fn report_many_over_http(world: &mut World) -> Result<()> {
    let Some(mut worker) = take_any(&mut world.dice, &mut world.sessions.http) else { return fetch(world) };
    if world.dice.chance(0.9) {
        world.token = worker.token.clone();
    }
    let verdict = verdict(world);
    // The whole request must stay below the limit of 16 MiB.
    let fitting = (15 << 20) / (http_report(&verdict).1.to_string().len() + 500);
    let count = world.dice.size(worker.held.len().max(1)).min(fitting).min(worker.held.len());
    let jobs: Vec<(JobRef, String)> = worker.held.drain(..count).collect();
    world.sessions.http.push(worker);
    send_reports(world, jobs, &verdict)
}

/// Reports `verdict` for these jobs with one HTTP request, and updates the ledger.
pub(super) fn send_reports(world: &mut World, jobs: Vec<(JobRef, String)>, verdict: &Verdict) -> Result<()> {
    let (action, body) = http_report(verdict);
    let entries: Value =
        jobs.iter().map(|(job, lease)| json!({"id": job.id, "lease": lease, action: body})).collect();
    let answer =
        http::send(world, &Call::new("POST /api/v1/reports", &[]).json(&json!({"reports": entries})))?;
    let mut reports = Vec::new();
    for (index, (job, _)) in jobs.into_iter().enumerate() {
        let outcome = match &answer {
            Outcome::Accepted(answer) => match &answer["reports"][index]["code"] {
                code if code == "recorded" => Outcome::Accepted(Value::Null),
                code => {
                    outcome_of_error(&ApiError::new(serde_json::from_value(code.clone())?, "to a report"))?
                }
            },
            Outcome::Refused(why) => Outcome::Refused(why.clone()),
            Outcome::Unknown => Outcome::Unknown,
        };
        reports.push((job, outcome));
    }
    record(world, verdict, &reports)
}

fn http_report(verdict: &Verdict) -> (&'static str, Value) {
    match verdict {
        Verdict::Done(result) => {
            ("ack", json!({"result": result.as_ref().map(|result| String::from_utf8_lossy(&result.data))}))
        }
        Verdict::Retry { error, retry_in_ms } => {
            ("fail", json!({"error": error, "retry_in_ms": retry_in_ms}))
        }
        Verdict::Dead { error } => ("fail", json!({"error": error, "outcome": "dead"})),
        Verdict::Cancelled { reason } => ("fail", json!({"error": reason, "outcome": "cancelled"})),
        Verdict::Snooze { ms } => ("snooze", json!({"delay_ms": ms})),
        Verdict::Throttle { ms } => ("snooze", json!({"delay_ms": ms, "throttle": true})),
        _ => ("release", json!({})),
    }
}

/// Removes an HTTP worker. It releases its jobs, is reported as lost, or lets its leases expire.
pub(super) fn leave_over_http(world: &mut World) -> Result<()> {
    let Some(worker) = take_any(&mut world.dice, &mut world.sessions.http) else { return Ok(()) };
    if world.dice.chance(0.8) {
        let token = std::mem::replace(&mut world.token, worker.token);
        if world.dice.chance(0.5) {
            http::send(world, &Call::new("POST /api/v1/workers/{worker}/blocked", &[&worker.id]))?;
            let limit = Call::new("PUT /api/v1/workers/{worker}/limit", &[&worker.id]);
            http::send(world, &limit.json(&json!({"concurrency": 0})))?;
            http::send(
                world,
                &Call::new("POST /do", &[]).form(&json!({"do": "worker:limit", "name": worker.id})),
            )?;
            http::send(world, &Call::new("POST /api/v1/workers/{worker}/stopping", &[&worker.id]))?;
            let id = || worker.id.clone();
            native::send(world, ops::AnnounceBlock { worker: id() }, "AnnounceBlock")?;
            native::send(world, ops::LimitWorker { worker: id(), concurrency: None }, "LimitWorker")?;
            native::send(world, ops::AnnounceStop { worker: id() }, "AnnounceStop")?;
        }
        let call = match world.dice.chance(0.3) {
            true => Call::new("POST /api/v1/workers/{worker}/lost", &[&worker.id])
                .json(&json!({"reason": "killed"})),
            false => Call::new("DELETE /api/v1/workers/{worker}", &[&worker.id]),
        };
        http::send(world, &call)?;
        world.token = token;
    }
    Ok(())
}
