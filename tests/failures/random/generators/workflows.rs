//! Generators that start, fill, run, cancel and retry workflows.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_core::id::QueueName;
use windlass_core::job::Payload;
use windlass_core::limits::{RESULT_BYTES_MAX, WORKFLOW_BYTES_MAX, WORKFLOW_NODES_MAX};
use windlass_core::requests::{
    BatchAddition, Edge, EdgeKind, NodeRef, NodeSpec, NodeWork, Request, WorkflowNodeState, WorkflowOptions,
    WorkflowQuery, WorkflowSpec, WorkflowState, WorkflowView, ops,
};
use windlass_core::wire::Verdict;

use super::burst::{Burst, HOUR_MS};
use super::workers;
use crate::random::ledger::{JobRef, Mark};
use crate::random::ports::http::{self, Call};
use crate::random::ports::{native, send_or};
use crate::random::tester::{Outcome, RandomTester};

/// The kind of most jobs of workflows, by which their worker finds them among other jobs.
pub(super) const KIND: &str = "flow";
/// Queues that mostly workflows use. A queue cannot be deleted while a workflow names it, so the other
/// generators would rarely delete one if all workflows used the usual queues.
const OWN_QUEUES: [&str; 3] = ["shop.flow.a", "shop.flow.b", "flow"];
/// The number of nodes up to which a graph may be a chain and pass its results on freely. A larger one is
/// shallow and has few inputs, so that it ends soon and a result of 1 MiB is not copied a thousand times.
const SMALL_GRAPH_NODES_MAX: usize = 12;
/// The number of jobs of one fetch that may get a large result. Together they exceed the limit of an input.
const LARGE_RESULTS_MAX: usize = 5;

pub(super) fn queue(tester: &mut RandomTester) -> Result<QueueName> {
    if tester.seeks_coverage || tester.dice.chance(0.6) {
        let name = tester.dice.pick(&OWN_QUEUES);
        // Let the other generators set limits on this queue, purge it and try to delete it.
        if !tester.more_queues.iter().any(|known| known == name) {
            tester.more_queues.push(name.to_owned());
        }
        return Ok(name.parse()?);
    }
    Ok(tester.queue())
}

/// Returns a burst whose options a workflow usually accepts.
fn burst(tester: &mut RandomTester) -> Burst {
    let burst = Burst::new(tester, 1);
    if tester.dice.chance(0.05) {
        burst
    } else {
        Burst { kind: KIND.to_owned(), id_salt: None, unique: None, ..burst }
    }
}

/// Returns the name or the id of one of the newest workflows, in this state if there is one.
pub(super) fn some_name(tester: &mut RandomTester, state: Option<WorkflowState>) -> String {
    let query = WorkflowQuery { state, limit: Some(6), ..WorkflowQuery::default() };
    match tester.ask(query) {
        Ok(Ok(page)) if !page.workflows.is_empty() && tester.dice.chance(0.95) => {
            let workflow = tester.dice.pick(&page.workflows);
            if tester.dice.chance(0.7) { workflow.name } else { workflow.id.to_string() }
        }
        _ if state.is_some() && tester.dice.chance(0.8) => some_name(tester, None),
        _ => tester.dice.odd_name(),
    }
}

fn some_running(tester: &mut RandomTester) -> Result<Option<WorkflowView>> {
    let workflow = some_name(tester, Some(WorkflowState::Running));
    Ok(tester.ask(ops::GetWorkflow { workflow })?.ok().filter(|view| view.state == WorkflowState::Running))
}

/// The nodes of a workflow for both protocols.
pub(super) struct Graph {
    pub(super) specs: Vec<NodeSpec>,
    pub(super) json: Value,
    marks: std::ops::Range<Mark>,
}

fn edges(tester: &mut RandomTester, number: usize, is_small: bool) -> Vec<Edge> {
    let dice = &mut tester.dice;
    // In a large graph, the nodes from 10 to 99 wait for the first ten, and the others for the first hundred.
    let earlier =
        if is_small { number } else { [100, 10].into_iter().find(|end| number >= *end).unwrap_or(0) };
    let count = if earlier == 0 { 0 } else { dice.pick(&[0, 1, 1, 1, 2, 3, 10]) };
    let mut names: Vec<String> = (0..count).map(|_| format!("n{}", dice.below(earlier))).collect();
    if is_small && dice.chance(0.01) {
        names.push(dice.pick(&["n0", "n1", "absent"]).to_owned());
    }
    names.sort();
    names.dedup();
    let edge = |node: String| Edge {
        on: dice.pick(&[
            EdgeKind::Success,
            EdgeKind::Success,
            EdgeKind::Success,
            EdgeKind::End,
            EdgeKind::Death,
        ]),
        field: (is_small && dice.chance(0.3)).then(|| format!("result_{node}")),
        node,
    };
    names.into_iter().map(edge).collect()
}

/// Generates a graph. `has_batch` makes its first node a batch.
pub(super) fn graph(tester: &mut RandomTester, has_batch: bool) -> Result<Graph> {
    let sizes = [200, WORKFLOW_NODES_MAX, WORKFLOW_NODES_MAX, WORKFLOW_NODES_MAX + 1];
    let large =
        tester.dice.maybe(0.1, &sizes).filter(|count| !tester.seeks_coverage && *count <= tester.budget.1);
    let count = large.unwrap_or_else(|| tester.dice.size(SMALL_GRAPH_NODES_MAX));
    tester.budget.1 = tester.budget.1.saturating_sub(count);
    let (burst, marks) = (burst(tester), tester.ledger.new_marks(count));
    let with_options = Burst { bytes: burst.bytes.min(WORKFLOW_BYTES_MAX / count), ..burst };
    let plain = Burst { bytes: 10, delay_ms: None, ..with_options.clone().without_options() };
    let queues = [queue(tester)?, queue(tester)?];
    let mut graph = Graph { specs: Vec::new(), json: json!({}), marks: marks.clone() };
    for (number, mark) in marks.enumerate() {
        let name = format!("n{number}");
        if (has_batch && number == 0) || (number < 3 && tester.dice.chance(0.1)) {
            let results = tester.dice.chance(0.5);
            graph.json[&name] = json!({"batch": {"results": results}});
            graph.specs.push(NodeSpec { name, work: NodeWork::Batch { results }, after: Vec::new() });
            continue;
        }
        let (queue, after) = (tester.dice.pick(&queues), edges(tester, number, large.is_none()));
        let burst = if tester.dice.chance(0.25) { &with_options } else { &plain };
        let has_payload = tester.dice.chance(if large.is_some() { 0.995 } else { 0.5 });
        let (mut job, mut fields) =
            (burst.spec(mark), serde_json::from_str::<Value>(&burst.json(queue.as_str(), mark))?);
        if let Some(members) = fields.as_object_mut().filter(|_| !has_payload) {
            members.remove("payload");
            job.payload = Payload::json("null");
        }
        fields["after"] = json!(after);
        graph.json[&name] = fields;
        graph.specs.push(NodeSpec { name, work: NodeWork::Job { queue, job, has_payload }, after });
    }
    Ok(graph)
}

/// Records that none of these jobs may appear if their request was refused or was a duplicate.
fn record(tester: &mut RandomTester, marks: std::ops::Range<Mark>, outcome: &Outcome) {
    if outcome.is_refused() || matches!(outcome, Outcome::Accepted(answer) if answer["duplicate"] == true) {
        marks.for_each(|mark| tester.ledger.refuse(mark));
    }
}

/// Starts a graph. `spec` and `body` have the other fields of the request.
pub(super) fn send_start(
    tester: &mut RandomTester,
    graph: Graph,
    spec: WorkflowSpec,
    mut body: Value,
) -> Result<Outcome> {
    body["nodes"] = graph.json;
    let last = graph.specs.last().filter(|node| node.after.is_empty() && graph.specs.len() > 1);
    let on_failure = last.filter(|_| tester.dice.chance(0.5)).map(|node| node.name.clone());
    let deadline_ms = tester.dice.maybe(0.2, &[200, HOUR_MS]);
    (body["on_failure"], body["deadline_ms"]) = (json!(on_failure), json!(deadline_ms));
    let options = WorkflowOptions { on_failure, deadline_ms, digest: None };
    let spec = Box::new(WorkflowSpec { nodes: graph.specs, ..spec });
    let request = ops::StartWorkflow { spec, options: Box::new(options) };
    let outcome = send_or(tester, &request, [Call::new("POST /api/v1/workflows", &[]).json(&body)])?;
    record(tester, graph.marks, &outcome);
    Ok(outcome)
}

pub(super) fn start(tester: &mut RandomTester) -> Result<()> {
    start_with(tester, false).map(drop)
}

fn start_with(tester: &mut RandomTester, has_batch: bool) -> Result<Outcome> {
    let graph = graph(tester, has_batch)?;
    let name = match tester.dice.below(20) {
        0 => Some(tester.dice.odd_name()),
        1..=5 => None,
        6..=9 => Some("again".to_owned()),
        _ => Some(format!("order-{}", graph.marks.start)),
    };
    let retention_ms = tester.dice.maybe(0.3, &[0, 1, 500, HOUR_MS, u64::MAX]);
    let body = json!({"name": name, "retention_ms": retention_ms});
    send_start(tester, graph, WorkflowSpec { name, retention_ms, ..WorkflowSpec::default() }, body)
}

/// Returns a batch of a running workflow, which is started if necessary, or now and then any node.
fn some_batch(tester: &mut RandomTester) -> Result<NodeRef> {
    if let Some(view) = some_running(tester)? {
        let is_any = tester.dice.chance(0.05);
        if let Some(number) = view.nodes.iter().position(|node| is_any || node.batch.is_some()) {
            let node =
                if tester.dice.chance(0.5) { number.to_string() } else { view.nodes[number].name.clone() };
            return Ok(NodeRef { workflow: view.name, node });
        }
    }
    let workflow = match start_with(tester, true)? {
        Outcome::Accepted(started) => started["name"].as_str().unwrap_or_default().to_owned(),
        _ => some_name(tester, None),
    };
    Ok(NodeRef { workflow, node: "n0".to_owned() })
}

fn node_call(action: &str, node: &NodeRef) -> Call {
    Call::new(
        &format!("POST /api/v1/workflows/{{workflow}}/nodes/{{node}}/{action}"),
        &[&node.workflow, &node.node],
    )
}

pub(super) fn add(tester: &mut RandomTester) -> Result<()> {
    let batch = some_batch(tester)?;
    add_to(tester, &batch)
}

/// Adds a burst to a batch. Checks that a repeated request with an idempotency key adds nothing.
pub(super) fn add_to(tester: &mut RandomTester, batch: &NodeRef) -> Result<()> {
    let (burst, queues) = (burst(tester), [queue(tester)?, queue(tester)?]);
    let queue = |mark: Mark| &queues[mark as usize % queues.len()];
    for part in burst.parts(tester.dice.pick(&[1 << 20, 15 << 20])) {
        let key = tester.dice.chance(0.7).then(|| format!("key-{}", part.marks.start));
        let texts: Vec<String> =
            part.marks.clone().map(|mark| part.json(queue(mark).as_str(), mark)).collect();
        let has_offset = key.is_some() && tester.dice.chance(0.5);
        let at_offset = "PUT /api/v1/workflows/{workflow}/nodes/{node}/jobs/{offset}";
        let call = if has_offset {
            Call::new(at_offset, &[&batch.workflow, &batch.node, "0"])
        } else {
            node_call("jobs", batch)
        };
        let call = call.json(&format!(r#"{{"jobs":[{}]}}"#, texts.join(",")));
        let call = key.iter().fold(call, |call, key| call.header("Idempotency-Key", key));
        let jobs = part.marks.clone().map(|mark| (queue(mark).clone(), part.spec(mark))).collect();
        let addition = Box::new(BatchAddition { to: batch.clone(), jobs, key: key.clone() });
        let request = ops::AddToBatch { addition, offset: has_offset.then_some(0) };
        let outcome = send_or(tester, &request, [call.clone()])?;
        record(tester, part.marks, &outcome);
        if outcome.is_accepted()
            && key.is_some()
            && tester.dice.chance(0.3)
            && let Outcome::Accepted(answer) = send_or(tester, &request, [call])?
        {
            ensure!(answer["duplicate"] == true, "a repeated addition was answered with {answer}");
        }
    }
    Ok(())
}

pub(super) fn close(tester: &mut RandomTester) -> Result<()> {
    let batch = some_batch(tester)?;
    close_batch(tester, batch)
}

pub(super) fn close_batch(tester: &mut RandomTester, batch: NodeRef) -> Result<()> {
    let call = node_call("close", &batch);
    send_or(tester, &ops::CloseBatch { node: batch }, [call]).map(drop)
}

/// Cancels, retries or deletes a workflow.
pub(super) fn steer(tester: &mut RandomTester) -> Result<()> {
    const DELETE: &str = "DELETE /api/v1/workflows/{workflow}";
    let is_sought =
        [DELETE, "native DeleteWorkflow", "button workflow:delete"].iter().any(|it| tester.seeks(it));
    if tester.dice.chance(if is_sought { 0.6 } else { 0.2 }) {
        let state = tester.dice.maybe(0.7, &[WorkflowState::Cancelled, WorkflowState::Succeeded]);
        let name = some_name(tester, state);
        let api = Call::new(DELETE, &[&name]);
        let fields = json!({"do": "workflow:delete", "workflow": name, "confirm": "yes"});
        let calls = [api, Call::new("POST /do", &[]).form(&fields)];
        return send_or(tester, &ops::DeleteWorkflow { workflow: name }, calls).map(drop);
    }
    let state = tester.dice.pick(&[WorkflowState::Dead, WorkflowState::Dead, WorkflowState::Running]);
    let name = some_name(tester, Some(state));
    let (action, request): (_, Request) = match tester.dice.below(6) {
        0 => ("terminate", ops::TerminateWorkflow { workflow: name.clone() }.into()),
        1 | 2 => ("cancel", ops::CancelWorkflow { workflow: name.clone() }.into()),
        _ => ("retry", ops::RetryWorkflow { workflow: name.clone() }.into()),
    };
    let api = Call::new(&format!("POST /api/v1/workflows/{{workflow}}/{action}"), &[&name]);
    let fields = json!({"do": format!("workflow:{action}"), "workflow": name, "confirm": "yes"});
    send_or(tester, &request, [api, Call::new("POST /do", &[]).form(&fields)]).map(drop)
}

pub(super) fn signal(tester: &mut RandomTester) -> Result<()> {
    let workflow = some_name(tester, Some(WorkflowState::Running));
    let node = NodeRef { workflow, node: tester.dice.pick(&["0", "n1", "n2"]).to_owned() };
    let route = "POST /api/v1/workflows/{workflow}/nodes/{node}/signals/{name}";
    let call = Call::new(route, &[&node.workflow, &node.node, "go"]).json(&"1");
    let signal = ops::SendSignal::new(ops::Recipient::Node(node), "go".to_owned(), Payload::json("1"));
    send_or(tester, &signal, [call]).map(drop)
}

pub(super) fn read(tester: &mut RandomTester) -> Result<()> {
    let limit = tester.dice.maybe(0.5, &[0, 1, 1_000, 1_001]);
    let cursor = tester.dice.chance(0.1).then(|| tester.dice.odd_name());
    let (workflow, state) = (some_name(tester, None), tester.dice.maybe(0.5, &WorkflowState::ALL));
    let node = NodeRef { workflow: workflow.clone(), node: tester.dice.pick(&["0", "n1", "n2"]).to_owned() };
    for request in [
        WorkflowQuery { name: None, state, cursor: cursor.clone(), limit }.into(),
        WorkflowQuery { name: Some(workflow.clone()), state, cursor: cursor.clone(), limit }.into(),
        Request::CountWorkflows,
        ops::GetWorkflow { workflow: workflow.clone() }.into(),
        ops::MeasureWorkflow { workflow: workflow.clone() }.into(),
        ops::WaitWorkflow { workflow, timeout_ms: 5 }.into(),
        ops::ListResults { node, cursor, limit }.into(),
    ] {
        let label = format!("{request:?}");
        native::send(tester, request, &label)?;
    }
    Ok(())
}

/// Fetches up to `count` jobs of the kind [`KIND`].
pub(super) fn fetch(
    tester: &mut RandomTester,
    queue: &QueueName,
    count: usize,
) -> Result<Vec<(JobRef, String)>> {
    let body = json!({"queues": [queue], "kinds": [KIND], "labels": ["gpu"], "count": count, "wait_ms": 30});
    let Outcome::Accepted(answer) = http::send(tester, &Call::new("POST /api/v1/fetch", &[]).json(&body))?
    else {
        return Ok(Vec::new());
    };
    answer["jobs"].as_array().into_iter().flatten().map(|job| workers::fetched(tester, job)).collect()
}

/// Reports the same verdict for several jobs with one request.
pub(super) fn report(
    tester: &mut RandomTester,
    jobs: Vec<(JobRef, String)>,
    verdict: &Verdict,
) -> Result<()> {
    if jobs.is_empty() { Ok(()) } else { workers::send_reports(tester, jobs, verdict) }
}

/// Lets up to 100 jobs of a queue succeed, and returns their number.
pub(crate) fn run_jobs(tester: &mut RandomTester, queue: &QueueName) -> Result<usize> {
    let jobs = fetch(tester, queue, 100)?;
    let count = jobs.len();
    report(tester, jobs, &Verdict::Done(Some(Payload::json("1"))))?;
    Ok(count)
}

/// Runs jobs of a running workflow for a few turns. Most succeed, some with the largest result.
pub(super) fn work(tester: &mut RandomTester) -> Result<()> {
    for _ in 0..tester.dice.size(6) {
        let Some(view) = some_running(tester)? else { return start(tester) };
        let running = view.nodes.iter().filter(|node| node.state == WorkflowNodeState::Running);
        let queues: Vec<&QueueName> = running.flat_map(|node| &node.queues).collect();
        let Some(queue) = tester.dice.maybe(if queues.is_empty() { 0.0 } else { 1.0 }, &queues) else {
            continue;
        };
        let mut jobs = fetch(tester, queue, 100)?;
        if !tester.seeks_coverage && tester.budget.0 > 0 && tester.dice.chance(0.2) {
            let large: Vec<_> = jobs.drain(..jobs.len().min(LARGE_RESULTS_MAX)).collect();
            tester.budget.0 = tester.budget.0.saturating_sub(large.len() * RESULT_BYTES_MAX);
            // Leave room for the quotes that each encoding adds.
            let result = Payload::json(format!("\"{}\"", "r".repeat(RESULT_BYTES_MAX - 10)));
            report(tester, large, &Verdict::Done(Some(result)))?;
        }
        if tester.dice.chance(0.4) {
            let count = tester.dice.size(LARGE_RESULTS_MAX).min(jobs.len());
            let (any, dead) = (workers::verdict(tester), Verdict::Dead { error: "broken".to_owned() });
            let verdict = tester.dice.pick(&[any, dead]);
            report(tester, jobs.drain(..count).collect(), &verdict)?;
        }
        let result = tester.dice.maybe(0.7, &["1", "[]"]).map(Payload::json);
        report(tester, jobs, &Verdict::Done(result))?;
    }
    Ok(())
}
