//! Answers the fake node's requests about workflows and steps, with one workflow that has nodes of every
//! kind.

use windlass_core::id::{JobId, WorkflowId};
use windlass_core::job::Payload;
use windlass_core::requests::{
    ApiError, BatchAdded, BatchCounts, Edge, EdgeKind, ErrorCode, NodeResults, Request, Response, SignalSent,
    StepPage, StepState, StepView, WorkflowCounts, WorkflowNode, WorkflowNodeState, WorkflowPage,
    WorkflowParent, WorkflowStarted, WorkflowState, WorkflowSummary, WorkflowView, ops,
};
use windlass_core::time::Timestamp;

use super::super::made::HOSTILE;
use super::{FakeData, queue};

const ID: WorkflowId = WorkflowId(JobId([9; 16]));
const START: Timestamp = Timestamp(1_780_000_000_000);

/// Answers and records a request, or returns `None` if it is not about workflows, steps or streams.
pub(super) fn respond(data: &mut FakeData, request: &Request) -> Option<Result<Response, ApiError>> {
    let duplicate = data.workflow_requests.contains(request);
    let response = match request {
        Request::GetWorkflow(ops::GetWorkflow { workflow }) if workflow == "missing" => {
            return Some(Err(ApiError::new(ErrorCode::NotFound, "there is no such workflow")));
        }
        Request::CountWorkflows => {
            Response::WorkflowCounts(WorkflowCounts { dead: 1, ..WorkflowCounts::default() })
        }
        Request::StartWorkflow(ops::StartWorkflow { spec, .. }) => {
            let name = spec.name.clone().unwrap_or_else(|| ID.to_string());
            Response::WorkflowStarted(WorkflowStarted { id: ID, name, duplicate })
        }
        Request::ListWorkflows(query) => {
            let matches = query.state.is_none_or(|state| state == WorkflowState::Dead);
            Response::Workflows(WorkflowPage {
                workflows: matches.then(summary).into_iter().collect(),
                next: None,
            })
        }
        Request::GetWorkflow(_)
        | Request::WaitWorkflow(_)
        | Request::CancelWorkflow(_)
        | Request::TerminateWorkflow(_) => Response::Workflow(Box::new(view())),
        Request::RetryWorkflow(_)
        | Request::DeleteWorkflow(_)
        | Request::MeasureWorkflow(_)
        | Request::CloseBatch(_) => Response::Done(ops::Done { count: 2 }),
        Request::ListResults(_) => Response::NodeResults(NodeResults {
            results: vec![Some(value()), None],
            next: Some("2&".to_owned()),
        }),
        Request::AddToBatch(ops::AddToBatch { addition, .. }) => {
            Response::BatchAdded(BatchAdded { total: addition.jobs.len() as u64, duplicate })
        }
        Request::ListSteps(_) => Response::Steps(StepPage {
            steps: StepState::ALL.map(step).to_vec(),
            next: Some("a&b".to_owned()),
        }),
        Request::SaveValue(_) => ops::StepSaved::PLAIN.into(),
        Request::WakeOnCancel(_) | Request::CancelChildren(_) | Request::ResetStep(_) => {
            ops::Done { count: 1 }.into()
        }
        Request::AwaitAny(_) => {
            ops::EndedWaits { suspended: Some(step(StepState::Suspended)), ..Default::default() }.into()
        }
        Request::SendSignal(_) => SignalSent { duplicate }.into(),
        Request::GetStream(ops::GetStream { stream }) if ["none", HOSTILE].contains(&stream.as_str()) => {
            return Some(Err(ApiError::new(ErrorCode::NotFound, "there is no such stream")));
        }
        other => super::streams::respond(other)?,
    };
    data.workflow_requests.push(request.clone());
    Some(Ok(response))
}

fn value() -> Payload {
    Payload::json(serde_json::json!({ "note": HOSTILE, "padding": "x".repeat(100) }).to_string())
}

fn step(state: StepState) -> StepView {
    StepView {
        name: format!("{} {HOSTILE}", state.name()),
        state,
        value: matches!(state, StepState::Saved | StepState::Signalled).then(value),
        at: START,
        deadline: (state == StepState::Suspended).then_some(START.plus_ms(60_000)),
    }
}

fn view() -> WorkflowView {
    use WorkflowNodeState::{Dead, Held, Skipped, Succeeded};
    let node = |name: &str, state, after: &[(&str, EdgeKind)]| {
        let has_run = matches!(state, Succeeded | Dead);
        let edge = |(node, on): &(&str, EdgeKind)| Edge { node: (*node).to_owned(), on: *on, field: None };
        WorkflowNode {
            name: name.to_owned(),
            state,
            reason: if state == Dead { format!("out of paper {HOSTILE}") } else { String::new() },
            after: after.iter().map(edge).collect(),
            queues: vec![queue("default")],
            kind: Some(HOSTILE.to_owned()),
            job: has_run.then_some(JobId([8; 16])),
            batch: None,
            started_at: has_run.then_some(START),
            ended_at: has_run.then_some(START.plus_ms(1_500)),
        }
    };
    let counts = BatchCounts {
        total: 1_200,
        succeeded: 1_190,
        dead: 10,
        added_at: Some(START),
        ..BatchCounts::default()
    };
    let mut nodes = vec![
        node("charge", Succeeded, &[]),
        node(HOSTILE, Dead, &[("charge", EdgeKind::Success)]),
        WorkflowNode { batch: Some(counts), kind: None, job: None, ..node("mails", Dead, &[]) },
        node("refund", Skipped, &[("charge", EdgeKind::Death)]),
        node("report", Succeeded, &[("mails", EdgeKind::End)]),
    ];
    nodes.extend((0..9).map(|n| node(&format!("{HOSTILE}{n}"), Held, &[(HOSTILE, EdgeKind::Success)])));
    WorkflowView {
        id: ID,
        name: "order-42".to_owned(),
        state: WorkflowState::Dead,
        started_at: START,
        ended_at: Some(START.plus_ms(3_000)),
        retention_ms: 86_400_000,
        parent: Some(WorkflowParent {
            queue: queue("default"),
            job: JobId([6; 16]),
            step: HOSTILE.to_owned(),
        }),
        nodes,
    }
}

fn summary() -> WorkflowSummary {
    let WorkflowView { id, name, state, started_at, ended_at, nodes: all, .. } = view();
    let mut nodes = std::collections::BTreeMap::new();
    for node in &all {
        *nodes.entry(node.state).or_default() += 1;
    }
    WorkflowSummary { id, name, state, reason: all[1].reason.clone(), started_at, ended_at, nodes }
}
