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
use crate::random::tester::{Outcome, RandomTester, Token};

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

pub(super) fn verdict(tester: &mut RandomTester) -> Verdict {
    let dice = &mut tester.dice;
    let text = "e".repeat(dice.size(tester.sizes.payload.min(RESULT_BYTES_MAX + 100)));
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
fn record(tester: &mut RandomTester, verdict: &Verdict, reports: &[(JobRef, Outcome)]) -> Result<()> {
    let state = match verdict {
        Verdict::Done(_) => JobState::Succeeded,
        Verdict::Cancelled { .. } => JobState::Cancelled,
        _ => return Ok(()),
    };
    for reports in reports.chunk_by(|(one, _), (other, _)| one.queue == other.queue) {
        let events = tester.ask(ops::GetQueueSettings { queue: reports[0].0.queue.parse()? })?;
        let is_published = matches!(events, Ok(it) if it.settings.events.contains(&state));
        for (job, outcome) in reports.iter().filter(|(_, outcome)| !outcome.is_refused()) {
            tester.ledger.excuse(&job.queue, job.mark);
            // Expect an event only for jobs that the test created. Any other job may itself carry an event,
            // and the server publishes no event when such a job finishes.
            if is_published && outcome.is_accepted() && job.mark.is_some() {
                tester.ledger.events.insert((job.queue.clone(), job.id), tester.ledger.request);
            }
        }
    }
    Ok(())
}

fn lease(job: &Delivery) -> LeaseRef {
    LeaseRef { queue: job.queue.clone(), id: job.id, token: job.token }
}

/// Starts a worker that asks for jobs and does not read them yet.
pub(super) fn connect(tester: &mut RandomTester) -> Result<()> {
    if tester.sessions.native.len() >= WORKERS_MAX {
        leave(tester)?;
    }
    let hello = WorkerHello {
        id: WorkerId(tester.dice.bytes()),
        name: tester.dice.odd_name(),
        host: "test".to_owned(),
        pid: 1,
        kinds: tester.dice.maybe(0.3, &KINDS).map(str::to_owned).into_iter().collect(),
        gossip_id: String::new(),
    };
    let token = tester.token.clone();
    start(tester, hello, token, Vec::new())
}

fn start(tester: &mut RandomTester, hello: WorkerHello, token: Token, held: Vec<Delivery>) -> Result<()> {
    let mut client = NativeClient::connect(tester.server().native, &token.secret, Some(hello.clone()))?;
    let mut queues = vec![(tester.queue_with(JobState::Ready)?, 1), (tester.queue(), 3)];
    queues.dedup_by(|one, other| one.0 == other.0);
    let subscription = Subscription { queues, strict: tester.dice.chance(0.5) };
    let add = tester.dice.size(tester.sizes.count * 2) as u32;
    let text = format!("native worker {} resumes {} jobs, asks for {add}", hello.id, held.len());
    tester.note(format!("[{}] {text}: {subscription:?}", token.name));
    client.send(&ClientFrame::Resume(held.iter().map(lease).collect()))?;
    client.deliveries = held;
    if tester.dice.chance(0.5) {
        client.send(&ClientFrame::Labels(vec!["gpu".to_owned()]))?;
    }
    client.send(&ClientFrame::Subscribe(subscription))?;
    client.send(&ClientFrame::Credit { add })?;
    client.send(&ClientFrame::Heartbeat { seq: 1 })?;
    client.wait_for(|frame| matches!(frame, ServerFrame::HeartbeatAck { .. }).then_some(()))?;
    tester.sessions.native.push(NativeWorker { client, hello, token });
    Ok(())
}

fn take_any<T>(dice: &mut crate::random::dice::Dice, items: &mut Vec<T>) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(dice.below(items.len())))
}

/// Makes a native worker read its deliveries and then either report some of the jobs, or reconnect and resume
/// their leases.
pub(super) fn report(tester: &mut RandomTester) -> Result<()> {
    let Some(mut worker) = take_any(&mut tester.dice, &mut tester.sessions.native) else {
        return connect(tester);
    };
    let client = &mut worker.client;
    client.send(&ClientFrame::Heartbeat { seq: 2 })?;
    client.read_available()?;
    if client.is_closed() || tester.dice.chance(0.1) {
        return start(tester, worker.hello, worker.token, worker.client.deliveries);
    }
    if let Some(first) = client.deliveries.first() {
        client.send(&ClientFrame::Progress {
            lease: lease(first),
            percent: 50,
            message: tester.dice.odd_name(),
        })?;
        let verdict = verdict(tester);
        // The whole report must fit into a frame.
        let mut encoded = Vec::new();
        wire::encode_into(&mut encoded, &verdict);
        let count = tester.dice.size(client.deliveries.len()).min((15 << 20) / (encoded.len() + 300));
        let jobs: Vec<Delivery> = client.deliveries.drain(..count).collect();
        let text = format!("native worker {} reports {count} jobs", worker.hello.id);
        tester.note(format!(
            "[{}] {text} with {} bytes each: {verdict:.60?}",
            worker.token.name,
            encoded.len()
        ));
        send_report(tester, client, &jobs, &verdict)?;
        client.send(&ClientFrame::Credit { add: count as u32 })?;
    }
    tester.covered.append(&mut client.covered);
    tester.sessions.native.push(worker);
    Ok(())
}

fn send_report(
    tester: &mut RandomTester,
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
        tester.ledger.check_not_refused(&job.queue, job.mark)?;
        reports.push((job, outcome));
    }
    reports.sort_by(|(one, _), (other, _)| one.queue.cmp(&other.queue));
    record(tester, verdict, &reports)
}

/// Disconnects a worker that may still hold jobs, with or without a `Goodbye` frame.
pub(super) fn leave(tester: &mut RandomTester) -> Result<()> {
    let Some(mut worker) = take_any(&mut tester.dice, &mut tester.sessions.native) else { return Ok(()) };
    let is_polite = tester.dice.chance(0.6);
    tester.note(format!("native worker {} leaves, with goodbye: {is_polite}", worker.hello.id));
    if is_polite {
        worker.client.send(&ClientFrame::Quiet)?;
        worker.client.send(&ClientFrame::Goodbye)?;
        worker.client.read_available()?;
    }
    tester.covered.append(&mut worker.client.covered);
    Ok(())
}

/// Starts an HTTP worker that fetches a random number of jobs, with several requests if necessary.
pub(super) fn fetch(tester: &mut RandomTester) -> Result<()> {
    if tester.sessions.http.len() >= WORKERS_MAX {
        leave_over_http(tester)?;
    }
    let id = uuid::Uuid::from_bytes(tester.dice.bytes()).to_string();
    let mut worker = HttpWorker { id, token: tester.token.clone(), held: Vec::new() };
    let wanted = tester.dice.size(tester.sizes.count.min(400));
    let queue = if tester.dice.chance(0.1) {
        tester.queue_text()
    } else {
        tester.queue_with(JobState::Ready)?.to_string()
    };
    let body = json!({
        "worker": worker.id, "queues": [queue], "count": wanted.min(100), "wait_ms": 20,
        "kinds": Vec::from_iter(tester.dice.maybe(0.2, &KINDS)), "labels": Vec::from_iter(tester.dice.maybe(0.5, &["gpu"])),
    });
    let call = Call::new("POST /api/v1/fetch", &[]).json(&body);
    while worker.held.len() < wanted
        && let Outcome::Accepted(answer) = http::send(tester, &call)?
        && let Some(jobs) = answer["jobs"].as_array().filter(|jobs| !jobs.is_empty())
    {
        for job in jobs {
            worker.held.push(fetched(tester, job)?);
        }
    }
    tester.sessions.http.push(worker);
    Ok(())
}

/// Returns a job from the response to a fetch with its lease. Fails if the job had been refused.
pub(super) fn fetched(tester: &RandomTester, job: &Value) -> Result<(JobRef, String)> {
    let text = |name: &str| job[name].as_str().with_context(|| format!("a job without {name}"));
    let payload = job["payload"].get(0).unwrap_or(&job["payload"]);
    let held =
        JobRef { queue: text("queue")?.to_owned(), id: text("id")?.parse()?, mark: payload["mark"].as_u64() };
    tester.ledger.check_not_refused(&held.queue, held.mark)?;
    Ok((held, text("lease")?.to_owned()))
}

pub(super) fn report_over_http(tester: &mut RandomTester) -> Result<()> {
    let Some(mut worker) = take_any(&mut tester.dice, &mut tester.sessions.http) else {
        return fetch(tester);
    };
    if tester.dice.chance(0.9) {
        tester.token = worker.token.clone();
    }
    if !worker.held.is_empty() {
        let leases: Vec<Value> =
            worker.held.iter().map(|(job, lease)| json!({"id": job.id, "lease": lease})).collect();
        http::send(tester, &Call::new("POST /api/v1/heartbeat", &[]).json(&json!({"leases": leases})))?;
    }
    for _ in 0..tester.dice.size(10) {
        let Some((job, lease)) = worker.held.pop() else { break };
        let call = |action: &str, mut body: Value| {
            body["lease"] = json!(lease);
            Call::new(&format!("POST /api/v1/jobs/{{id}}/{action}"), &[&job.id.to_string()]).json(&body)
        };
        let signs = [call("heartbeat", json!({})), call("progress", json!({"percent": 5, "message": "a"}))];
        if let Some(call) = tester.dice.maybe(0.3, &signs) {
            http::send(tester, &call)?;
        }
        let verdict = verdict(tester);
        let (action, body) = http_report(&verdict);
        let outcome = http::send(tester, &call(action, body))?;
        record(tester, &verdict, &[(job, outcome)])?;
    }
    tester.sessions.http.push(worker);
    Ok(())
}

/// Makes an HTTP worker report the same outcome for several jobs with one request.
pub(super) fn report_many_over_http(tester: &mut RandomTester) -> Result<()> {
    let Some(mut worker) = take_any(&mut tester.dice, &mut tester.sessions.http) else {
        return fetch(tester);
    };
    if tester.dice.chance(0.9) {
        tester.token = worker.token.clone();
    }
    let verdict = verdict(tester);
    // The whole request must stay below the limit of 16 MiB.
    let fitting = (15 << 20) / (http_report(&verdict).1.to_string().len() + 500);
    let count = tester.dice.size(worker.held.len().max(1)).min(fitting).min(worker.held.len());
    let jobs: Vec<(JobRef, String)> = worker.held.drain(..count).collect();
    tester.sessions.http.push(worker);
    send_reports(tester, jobs, &verdict)
}

/// Reports `verdict` for these jobs with one HTTP request, and updates the ledger.
pub(super) fn send_reports(
    tester: &mut RandomTester,
    jobs: Vec<(JobRef, String)>,
    verdict: &Verdict,
) -> Result<()> {
    let (action, body) = http_report(verdict);
    let entries: Value =
        jobs.iter().map(|(job, lease)| json!({"id": job.id, "lease": lease, action: body})).collect();
    let answer =
        http::send(tester, &Call::new("POST /api/v1/reports", &[]).json(&json!({"reports": entries})))?;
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
    record(tester, verdict, &reports)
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
pub(super) fn leave_over_http(tester: &mut RandomTester) -> Result<()> {
    let Some(worker) = take_any(&mut tester.dice, &mut tester.sessions.http) else { return Ok(()) };
    if tester.dice.chance(0.8) {
        let token = std::mem::replace(&mut tester.token, worker.token);
        if tester.dice.chance(0.5) {
            http::send(tester, &Call::new("POST /api/v1/workers/{worker}/blocked", &[&worker.id]))?;
            let limit = Call::new("PUT /api/v1/workers/{worker}/limit", &[&worker.id]);
            http::send(tester, &limit.json(&json!({"concurrency": 0})))?;
            http::send(
                tester,
                &Call::new("POST /do", &[]).form(&json!({"do": "worker:limit", "name": worker.id})),
            )?;
            http::send(tester, &Call::new("POST /api/v1/workers/{worker}/stopping", &[&worker.id]))?;
            let id = || worker.id.clone();
            native::send(tester, ops::AnnounceBlock { worker: id() }, "AnnounceBlock")?;
            native::send(tester, ops::LimitWorker { worker: id(), concurrency: None }, "LimitWorker")?;
            native::send(tester, ops::AnnounceStop { worker: id() }, "AnnounceStop")?;
        }
        let call = match tester.dice.chance(0.3) {
            true => Call::new("POST /api/v1/workers/{worker}/lost", &[&worker.id])
                .json(&json!({"reason": "killed"})),
            false => Call::new("DELETE /api/v1/workers/{worker}", &[&worker.id]),
        };
        http::send(tester, &call)?;
        tester.token = token;
    }
    Ok(())
}
