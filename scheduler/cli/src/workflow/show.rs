//! This module prints workflows in human-readable form.

use windlass_protocol::failure::headline;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::WorkflowNodeState::{
    self, Cancelled, Dead, Held, Running, Skipped, Succeeded,
};
use windlass_protocol::requests::{WorkflowNode, WorkflowState, WorkflowSummary, WorkflowView};
use windlass_protocol::shown::shell_word;

use crate::error::CliError;
use crate::output::{self, Output, TableCell, cell, count, one_line, relative, span, state_colour};
use crate::value::now;

/// The number of nodes up to which all are shown. It keeps the output on one screen.
const NODES_SHOWN_MAX: usize = 30;
/// The number of nodes of each state that are shown for a larger workflow.
const NODES_PER_STATE: usize = 8;
/// Maximum length of a node's reason, in characters.
const REASON_CHARS_MAX: usize = 200;
/// The states of nodes, beginning with those that need attention.
const BY_URGENCY: [WorkflowNodeState; 6] = [Dead, Running, Cancelled, Held, Skipped, Succeeded];

/// Prints workflows as a table.
pub(super) fn rows(workflows: &[WorkflowSummary], out: Output) -> Result<(), CliError> {
    let now = now();
    let row = |workflow: &WorkflowSummary| {
        vec![
            workflow.name.as_str().into(),
            TableCell::coloured(colour(workflow.state), workflow.state.name()),
            relative(workflow.started_at, now).into(),
            counts(|state| workflow.nodes.get(&state).copied().unwrap_or(0)).into(),
            cell(headline(&workflow.reason)).into(),
        ]
    };
    out.table(&["NAME", "STATE", "STARTED", "NODES", "REASON"], workflows.iter().map(row).collect())
}

/// Prints a workflow with its nodes. Unless `all` is set, a large workflow shows only some nodes of each
/// state.
pub(super) fn workflow(
    workflow: &WorkflowView,
    bytes: Option<u64>,
    all: bool,
    out: Output,
) -> Result<(), CliError> {
    let in_state = |state| workflow.nodes.iter().filter(move |node| node.state == state);
    let (now, started) = (now(), workflow.started_at);
    let time = match workflow.ended_at {
        Some(ended) if workflow.state != WorkflowState::Dead => {
            format!("{}, after {}", relative(ended, now), span(ended.since_ms(started)))
        }
        ended => format!("for {}", span(now.since_ms(ended.unwrap_or(started)))),
    };
    let size = bytes.map(|bytes| format!("; stores {}", output::bytes(bytes))).unwrap_or_default();
    out.line(format!(
        "{}  {} {time}{size}",
        workflow.name,
        out.paint(colour(workflow.state), workflow.state.name())
    ))?;
    out.line(format!("nodes: {}", counts(|state| in_state(state).count() as u64)))?;
    if let Some(parent) = &workflow.parent {
        out.line(format!("parent: step {} of job {}", cell(&parent.step), parent.job))?;
    }
    let shown: Vec<_> = if all || workflow.nodes.len() <= NODES_SHOWN_MAX {
        workflow.nodes.iter().collect()
    } else {
        BY_URGENCY.into_iter().flat_map(|state| in_state(state).take(NODES_PER_STATE)).collect()
    };
    let mut headers = vec!["NODE", "STATE", "QUEUE", "TOOK"];
    headers.extend(all.then_some("JOB").into_iter().chain(["REASON"]));
    out.line("")?;
    out.table(&headers, shown.iter().map(|node| node_row(node, all)).collect())?;
    if shown.len() < workflow.nodes.len() {
        out.line(format!("… and {} more; --all shows every node", workflow.nodes.len() - shown.len()))?;
    }
    if let Some(node) = in_state(Dead).chain(in_state(Running)).find(|node| node.job.is_some())
        && let Some(id) = node.job
    {
        out.hint(format!("\nfor the job of {}, run `windlass job get {id}`", cell(&shell_word(&node.name))));
    }
    Ok(())
}

fn node_row(node: &WorkflowNode, with_job: bool) -> Vec<TableCell> {
    let queues: Vec<_> = node.queues.iter().map(|queue| queue.as_str()).collect();
    let took = node.started_at.map(|started| span(node.ended_at.unwrap_or_else(now).since_ms(started)));
    let mut row = vec![
        cell(&node.name).into(),
        TableCell::coloured(node_colour(node.state), node.state.name()),
        cell(&queues.join(",")).into(),
        took.unwrap_or_default().into(),
    ];
    row.extend(with_job.then(|| node.job.map(|id| id.to_string()).unwrap_or_default().into()));
    row.push(reason(node).into());
    row
}

/// Returns the reason for a node's state on one line, after the progress of a batch.
pub(super) fn reason(node: &WorkflowNode) -> String {
    let reason = one_line(headline(&node.reason), REASON_CHARS_MAX);
    let Some(batch) = node.batch else { return reason };
    let mut text = format!("{} of {} jobs succeeded", count(batch.succeeded), count(batch.total));
    // The reason of a running batch does not mention its dead jobs.
    if batch.dead > 0 && node.state == Running {
        text = format!("{text}, {} dead", count(batch.dead));
    }
    if reason.is_empty() { text } else { format!("{text}; {reason}") }
}

/// Formats the numbers of nodes, such as `1 dead, 2 held`.
fn counts(count_of: impl Fn(WorkflowNodeState) -> u64) -> String {
    let present = BY_URGENCY.into_iter().filter(|state| count_of(*state) > 0);
    present.map(|state| format!("{} {}", count(count_of(state)), state.name())).collect::<Vec<_>>().join(", ")
}

fn colour(state: WorkflowState) -> u8 {
    node_colour(match state {
        WorkflowState::Running => Running,
        WorkflowState::Succeeded => Succeeded,
        WorkflowState::Dead => Dead,
        WorkflowState::Cancelled => Cancelled,
    })
}

fn node_colour(state: WorkflowNodeState) -> u8 {
    state_colour(match state {
        Held => JobState::Held,
        Running => JobState::Running,
        Succeeded => JobState::Succeeded,
        Dead => JobState::Dead,
        Cancelled => JobState::Cancelled,
        Skipped => JobState::Scheduled,
    })
}
