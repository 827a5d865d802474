//! `windlass workflow wait` waits until workflows have stopped running.

use std::time::{Duration, Instant};

use windlass_protocol::requests::{WorkflowNodeState, WorkflowState, WorkflowView, ops};
use windlass_protocol::time::millis;

use super::show;
use crate::connect::Server;
use crate::error::{CliError, Exit, Failures};
use crate::output::{self, Output, span};
use crate::value;

/// Maximum wait per request, so that a proxy does not close the idle connection.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(60);
/// The time after which the command says once what the workflow waits for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(3);

/// Arguments of `windlass workflow wait`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass workflow wait order-42
  windlass workflow wait order-42 order-43 --timeout 10m --json")]
pub struct WaitArgs {
    /// Names or ids of the workflows, which are waited for in the given order
    #[arg(required = true, value_parser = value::name)]
    names: Vec<String>,
    /// Maximum time to wait for each workflow [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    timeout: Option<Duration>,
}

/// Runs `windlass workflow wait`.
pub(super) async fn run(server: &Server, args: &WaitArgs, out: Output) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for name in &args.names {
        failures.record(one(server, name, args.timeout, out).await);
    }
    failures.finish()
}

/// Waits for a workflow and prints its outcome.
///
/// # Errors
/// Fails with exit code 1 after the timeout or if the workflow did not succeed, and 3 if it does not exist.
pub(super) async fn one(
    server: &Server,
    name: &str,
    limit: Option<Duration>,
    out: Output,
) -> Result<(), CliError> {
    let workflow = until_end(&server.about(format!("workflow {name}")), name, limit).await?;
    let name = &workflow.name;
    if workflow.state == WorkflowState::Running {
        let (waited, why) = (span(limit.map_or(0, millis)), explain(&workflow, WorkflowNodeState::Running));
        let text = format!("workflow {name}: did not finish within {waited}; {why}");
        return Err(CliError { exit: Exit::Failure, code: "timeout", text });
    }
    if out.json {
        out.json_value(&workflow)?;
    }
    let cause = match workflow.state {
        WorkflowState::Dead => WorkflowNodeState::Dead,
        WorkflowState::Cancelled => WorkflowNodeState::Cancelled,
        _ if out.json => return Ok(()),
        _ => return out.line(format!("{name} succeeded")),
    };
    Err(CliError::failure(format!("workflow {name}: {}; {}", cause.name(), explain(&workflow, cause))))
}

/// Returns the workflow when it has stopped running or the time is up.
async fn until_end(server: &Server, name: &str, limit: Option<Duration>) -> Result<WorkflowView, CliError> {
    let (begun, mut has_explained) = (Instant::now(), false);
    loop {
        let left = limit.map_or(Duration::MAX, |limit| limit.saturating_sub(begun.elapsed()));
        // The server refuses a timeout of zero.
        let timeout_ms = millis(left.min(if has_explained { REQUEST_WAIT_MAX } else { EXPLAIN_AFTER }));
        if timeout_ms == 0 {
            return server.call(ops::GetWorkflow { workflow: name.to_owned() }).await;
        }
        match server.call(ops::WaitWorkflow { workflow: name.to_owned(), timeout_ms }).await {
            Err(error) if error.code == "timeout" => {}
            ended => return ended,
        }
        if !std::mem::replace(&mut has_explained, true) && left > 2 * EXPLAIN_AFTER {
            let workflow = server.call(ops::GetWorkflow { workflow: name.to_owned() }).await?;
            output::note(format!("waiting for {}", explain(&workflow, WorkflowNodeState::Running)));
        }
    }
}

/// Names the first node in this state with its reason, and the command that shows more.
fn explain(workflow: &WorkflowView, state: WorkflowNodeState) -> String {
    let node = workflow.nodes.iter().find(|node| node.state == state).map(|node| match show::reason(node) {
        reason if reason.is_empty() => format!("node {} is {}; ", node.name, state.name()),
        reason => format!("node {}: {reason}; ", node.name),
    });
    format!("{}for details, run `windlass workflow get {}`", node.unwrap_or_default(), workflow.name)
}
