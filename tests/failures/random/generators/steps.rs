//! Generators for handlers that save steps, wait for signals and start workflows, and for signals.

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::limits::STEP_VALUE_BYTES_MAX;
use windlass_core::requests::ops::{AwaitAny, OpenWait, Recipient, SaveValue, SendSignal, SignalMode};
use windlass_core::requests::{
    EdgeKind, Forgotten, HeldLease, NodeRef, ParentSpec, StepKind, StepState, WorkflowSpec, ops,
};
use windlass_core::wire::{LeaseRef, Verdict};

use super::burst::HOUR_MS;
use super::{workers, workflows};
use crate::random::ledger::JobRef;
use crate::random::ports::http::{self, Call};
use crate::random::ports::send_or;
use crate::random::tester::{Outcome, RandomTester};

const SIGNALS: [&str; 3] = ["go", "go", "stop/now"];
const RESET_STEP: &str = "DELETE /api/v1/jobs/{id}/steps/{name}";

/// A running job with its lease in the forms of both protocols.
pub(super) struct Run {
    pub(super) id: String,
    pub(super) text: String,
    pub(super) lease: LeaseRef,
}

fn name(tester: &mut RandomTester, usual: &[&str]) -> String {
    match tester.dice.below(20) {
        0 => tester.dice.odd_name(),
        1 => tester.dice.pick(&["a", "go", "all"]).to_owned(),
        _ => tester.dice.pick(usual).to_owned(),
    }
}

/// Returns a JSON string that no other request uses.
fn value(tester: &mut RandomTester) -> String {
    let room = tester.budget.0.clamp(100, STEP_VALUE_BYTES_MAX + 100);
    let bytes = tester.dice.size(tester.sizes.payload).min(room);
    tester.budget.0 = tester.budget.0.saturating_sub(bytes);
    format!("\"{}{}\"", tester.ledger.request, "v".repeat(bytes))
}

/// The fetched jobs, each with its lease as text.
type Fetched = Vec<(JobRef, String)>;

/// Fetches a job, which may belong to a workflow.
pub(super) fn begin_run(tester: &mut RandomTester) -> Result<Option<(Fetched, Run)>> {
    let queue = workflows::queue(tester)?;
    let mut jobs = workflows::fetch(tester, &queue, 1)?;
    if jobs.is_empty() {
        let mut job = JobSpec::new(workflows::KIND, Payload::json("null"));
        job.options_mut().set_group(tester.dice.maybe(0.3, &["g0", "g1"]).map(str::to_owned));
        // The queue may be full.
        let _ = tester.ask(ops::Enqueue { queue: queue.clone(), jobs: vec![job] })?;
        jobs = workflows::fetch(tester, &queue, 1)?;
    }
    let Some((job, text)) = jobs.first() else { return Ok(None) };
    let run =
        Run { id: job.id.to_string(), text: text.clone(), lease: HeldLease::from_text(job.id, text)?.lease };
    Ok(Some((jobs, run)))
}

/// Acts as the handler of a job until it ends or is suspended.
pub(super) fn run_handler(tester: &mut RandomTester) -> Result<()> {
    let Some((jobs, run)) = begin_run(tester)? else { return Ok(()) };
    let job = &jobs[0].0;
    if tester.seeks("POST /api/v1/jobs/{id}/series/{name}") {
        append_signal(tester, job.id)?;
    }
    if [RESET_STEP, "button step:reset"].iter().any(|it| tester.seeks(it)) && tester.dice.chance(0.5) {
        save(tester, &run)?;
        wait(tester, &run, "go".to_owned())?;
        return repair(tester, job.id);
    }
    for _ in 0..tester.dice.size(6) {
        let is_suspended = match tester.dice.below(10) {
            7 => end_turn(tester, &run).map(|()| false)?,
            8 => wake_on_cancel(tester, &run).map(|()| false)?,
            9 => wait_for_first(tester, &run)?,
            0..=2 => save(tester, &run).map(|()| false)?,
            3 => send_signal(tester, job).map(|()| false)?,
            4 => start_children(tester, &run)?,
            _ => {
                let name = name(tester, &SIGNALS);
                wait(tester, &run, name)?
            }
        };
        // Now and then go on, like a handler that ignores its suspension.
        if is_suspended && tester.dice.chance(0.8) {
            return match tester.dice.below(4) {
                0 => repair(tester, job.id),
                1 => Ok(()),
                _ => send_signal(tester, job),
            };
        }
    }
    let verdict = if tester.dice.chance(0.5) { workers::verdict(tester) } else { Verdict::Done(None) };
    workflows::report(tester, jobs, &verdict)
}

/// Saves a step. Checks that the value is listed if and only if the request was accepted.
fn save(tester: &mut RandomTester, run: &Run) -> Result<()> {
    let (name, text) = (name(tester, &["a", "b", "page/1"]), value(tester));
    let call = Call::new("PUT /api/v1/jobs/{id}/steps/{name}", &[&run.id, &name])
        .json(&format!(r#"{{"lease":{},"value":{text}}}"#, json!(run.text)));
    let value = Payload::json(text);
    let request = SaveValue::new(run.lease.clone(), name.clone(), value.clone());
    let outcome = send_or(tester, &request, [call])?;
    let (mut cursor, mut is_listed) = (None, false);
    loop {
        let list =
            ops::ListSteps { id: run.lease.id, queue: Some(run.lease.queue.clone()), cursor, limit: None };
        let Ok(page) = tester.ask(list)? else { return Ok(()) };
        is_listed |= page.steps.iter().any(|step| {
            step.name == name && step.state == StepState::Saved && step.value.as_ref() == Some(&value)
        });
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    ensure!(!(is_listed && outcome.is_refused()), "the refused step {name:?} of job {} is stored", run.id);
    if outcome.is_accepted() && !is_listed {
        // The steps are gone if the job has lost its lease and ended meanwhile.
        let heartbeat =
            Call::new("POST /api/v1/jobs/{id}/heartbeat", &[&run.id]).json(&json!({"lease": run.text}));
        ensure!(
            !http::send(tester, &heartbeat)?.is_accepted(),
            "the step {name:?} of job {} is lost",
            run.id
        );
    }
    Ok(())
}

/// Waits for a signal, and returns whether the job was suspended.
pub(super) fn wait(tester: &mut RandomTester, run: &Run, name: String) -> Result<bool> {
    let timeout_ms = tester.dice.maybe(0.7, &[0, 1, 200, HOUR_MS, u64::MAX]);
    let call = Call::new("POST /api/v1/jobs/{id}/steps/{name}/wait", &[&run.id, &name])
        .json(&json!({"lease": run.text, "timeout_ms": timeout_ms}));
    send_wait(tester, run, OpenWait::new(name, Vec::new(), timeout_ms), call)
}

/// Sends one wait, natively or as `call`, and returns whether the job was suspended.
fn send_wait(tester: &mut RandomTester, run: &Run, wait: OpenWait, call: Call) -> Result<bool> {
    let outcome = send_or(tester, &AwaitAny::new(run.lease.clone(), vec![wait]), [call])?;
    Ok(matches!(outcome, Outcome::Accepted(it) if it["state"] == "suspended" || it["ended"] == json!([])))
}

fn wait_for_first(tester: &mut RandomTester, run: &Run) -> Result<bool> {
    let mut output = json!({"lease": run.text, "events": [{"value": tester.dice.odd_name()}, {"log": "a"}]});
    let events = serde_json::from_str(&output["events"].to_string())?;
    let emit = ops::EmitOutput { lease: run.lease.clone(), index: None, events };
    send_or(tester, &emit, [Call::new("POST /api/v1/jobs/{id}/output", &[&run.id]).json(&output)])?;
    let explain = ops::ExplainDelay { lease: run.lease.clone(), reason: tester.dice.odd_name() };
    send_or(tester, &explain, [])?;
    output["id"] = json!(run.id);
    http::send(tester, &Call::new("POST /api/v1/output", &[]).json(&json!({"jobs": [output]})))?;
    let (signals, name) = (vec![name(tester, &SIGNALS), "notes#1".to_owned()], name(tester, &["first"]));
    let timeout_ms = tester.dice.maybe(0.7, &[0, 200, HOUR_MS]);
    let call = Call::new("POST /api/v1/jobs/{id}/steps/{name}/wait", &[&run.id, &name])
        .json(&json!({"lease": run.text, "timeout_ms": timeout_ms, "signals": signals}));
    if tester.dice.chance(0.4) {
        let waits = json!([{"name": name, "signals": signals, "timeout_ms": timeout_ms}, {"name": "other"}]);
        let check = json!({"lease": run.text, "waits": waits, "suspend": false, "not_before_ms": 1});
        http::send(tester, &Call::new("POST /api/v1/jobs/{id}/waits", &[&run.id]).json(&check))?;
        // The job is running, so this changes nothing.
        let late = json!({"lease": run.text, "name": name});
        let late = Call::new("POST /api/v1/jobs/{id}/wake", &[&run.id]).json(&late);
        send_or(tester, &ops::ReportLateCall { lease: run.lease.clone(), name }, [late])?;
        let call = Call::new("POST /api/v1/jobs/{id}/waits", &[&run.id])
            .json(&json!({"lease": run.text, "waits": waits}));
        return Ok(
            matches!(http::send(tester, &call)?, Outcome::Accepted(answer) if answer["ended"] == json!([])),
        );
    }
    send_wait(tester, run, OpenWait::new(name, signals, timeout_ms), call)
}

/// Acts like the end of a turn of a loop.
fn end_turn(tester: &mut RandomTester, run: &Run) -> Result<()> {
    let (steps, waits) = (vec![name(tester, &["a", "b"])], vec![name(tester, &SIGNALS)]);
    let turn = tester.ledger.request;
    let call = Call::new("PUT /api/v1/jobs/{id}/steps/{name}", &[&run.id, "loop"])
        .json(&json!({"lease": run.text, "value": turn, "forget": {"steps": steps, "waits": waits}}));
    let save = SaveValue::new(run.lease.clone(), "loop".to_owned(), Payload::json(turn.to_string()));
    send_or(tester, &SaveValue { forget: Some(Forgotten { steps, waits }), ..save }, [call]).map(drop)
}

fn wake_on_cancel(tester: &mut RandomTester, run: &Run) -> Result<()> {
    let step = name(tester, &["all"]);
    let call = Call::new("POST /api/v1/jobs/{id}/children/{name}/cancel", &[&run.id, &step]);
    let request = ops::CancelChildren { lease: run.lease.clone(), step };
    send_or(tester, &request, [call.json(&json!({"lease": run.text}))])?;
    let call =
        Call::new("POST /api/v1/jobs/{id}/wake-on-cancel", &[&run.id]).json(&json!({"lease": run.text}));
    send_or(tester, &ops::WakeOnCancel { lease: run.lease.clone() }, [call]).map(drop)
}

/// Appends a signal to a series of a job in any state, or repairs that job.
pub(super) fn steer(tester: &mut RandomTester) -> Result<()> {
    let id = tester.some_job()?.id;
    if tester.dice.chance(0.5) { repair(tester, id) } else { append_signal(tester, id) }
}

fn append_signal(tester: &mut RandomTester, id: JobId) -> Result<()> {
    let (name, text, key) =
        (name(tester, &["a", "go", "notes"]), value(tester), tester.dice.pick(&["k0", "k1", "k2"]));
    let call = Call::new("POST /api/v1/jobs/{id}/series/{name}", &[&id.to_string(), &name]).json(&text);
    let (value, call) = (Payload::json(text), call.header("Idempotency-Key", key));
    let signal = SendSignal::new(Recipient::Job(id, None), name, value);
    let request = SendSignal { mode: SignalMode::Append, key: Some(key.to_owned()), ..signal };
    send_or(tester, &request, [call]).map(drop)
}

/// Resets some steps and waits of a job, and may terminate it.
fn repair(tester: &mut RandomTester, id: JobId) -> Result<()> {
    let mut steps =
        vec![(name(tester, &["a", "go", "notes#1"]), tester.dice.pick(&[StepKind::Step, StepKind::Wait]))];
    if let Ok(page) = tester.ask(ops::ListSteps { id, queue: None, cursor: None, limit: Some(4) })? {
        steps.extend(page.steps.into_iter().map(|step| (step.name, step.state.kind())));
    }
    for (name, kind) in steps {
        let (route, action) = match kind {
            StepKind::Step => (RESET_STEP, "step:reset"),
            StepKind::Wait => ("DELETE /api/v1/jobs/{id}/signals/{name}", "signal:reset"),
        };
        let form =
            Call::new("POST /do", &[]).form(&json!({"do": action, "id": id, "name": name, "confirm": "yes"}));
        let calls = [Call::new(route, &[&id.to_string(), &name]), form];
        send_or(tester, &ops::ResetStep { id, queue: None, name, kind }, calls)?;
    }
    if tester.dice.chance(0.5) {
        let form =
            Call::new("POST /do", &[]).form(&json!({"do": "job:terminate", "id": id, "confirm": "yes"}));
        let calls = [Call::new("POST /api/v1/jobs/{id}/terminate", &[&id.to_string()]), form];
        send_or(tester, &ops::TerminateJob { id, queue: None }, calls)?;
    }
    Ok(())
}

/// Acts like `run_all` in the libraries, and returns whether the job was suspended.
fn start_children(tester: &mut RandomTester, run: &Run) -> Result<bool> {
    let (graph, step) = (workflows::graph(tester, true)?, name(tester, &["all"]));
    let (node, on) =
        (tester.dice.pick(&graph.specs).name, tester.dice.pick(&[EdgeKind::Success, EdgeKind::End]));
    let body = json!({"parent": {"job": run.id, "lease": run.text, "step": step, "node": node, "on": on}});
    let parent = Some(ParentSpec { lease: run.lease.clone(), step: step.clone(), node, on });
    let spec = WorkflowSpec { parent, ..WorkflowSpec::default() };
    let Outcome::Accepted(started) = workflows::send_start(tester, graph, spec, body)? else {
        return Ok(false);
    };
    let batch =
        NodeRef { workflow: started["id"].as_str().unwrap_or_default().to_owned(), node: "0".to_owned() };
    workflows::add_to(tester, &batch)?;
    workflows::close_batch(tester, batch)?;
    wait(tester, run, step)
}

fn send_signal(tester: &mut RandomTester, job: &JobRef) -> Result<()> {
    let (name, text) = (name(tester, &SIGNALS), value(tester));
    let queue = tester.dice.chance(0.5).then(|| job.queue.parse()).transpose()?;
    let replace = tester.dice.chance(0.1);
    let call = Call::new("POST /api/v1/jobs/{id}/signals/{name}", &[&job.id.to_string(), &name])
        .query(&json!({"queue": queue, "replace": replace}))
        .json(&text);
    let fields = json!({"do": "signal:send", "id": job.id, "queue": queue, "name": name, "value": text, "confirm": "yes"});
    let mode = if replace { SignalMode::Replace } else { SignalMode::Single };
    let request =
        SendSignal { mode, ..SendSignal::new(Recipient::Job(job.id, queue), name, Payload::json(text)) };
    send_or(tester, &request, [call, Call::new("POST /do", &[]).form(&fields)]).map(drop)
}

/// Sends a signal to a job in any state, reads its steps and output, and resets failed steps.
pub(super) fn signal(tester: &mut RandomTester) -> Result<()> {
    let job = tester.some_job()?;
    send_signal(tester, &job)?;
    let cursor = tester.dice.chance(0.1).then(|| tester.dice.odd_name());
    let limit = tester.dice.maybe(0.5, &[0, 1, 1_000]);
    let follow = ops::FollowJobs::from(ops::FollowedJob::new(job.id, None, 0));
    send_or(tester, &ops::FollowJobs { timeout_ms: Some(5), ..follow }, [])?;
    let (filter, hooks) = (format!("kind:{}", workflows::KIND), tester.dice.chance(0.5));
    send_or(tester, &ops::ResetFailures { filter, cursor: None, hooks }, [])?;
    send_or(tester, &ops::GetTime, [])?;
    send_or(tester, &ops::ListSteps { id: job.id, queue: None, cursor, limit }, []).map(drop)
}
