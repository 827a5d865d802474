//! `windlass workflow delete` deletes finished workflows, by name or all at once.

use futures_util::future::join_all;
use windlass_protocol::id::WorkflowId;
use windlass_protocol::limits;
use windlass_protocol::requests::{ErrorCode, WorkflowQuery, WorkflowState, ops};

use crate::connect::Server;
use crate::error::{CliError, Failures};
use crate::output::{self, Output, count};
use crate::queue::may_delete;
use crate::value;

/// The number of deletions in flight. The server commits those that arrive together at once.
const IN_FLIGHT_MAX: usize = 200;

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass workflow delete order-42
  windlass workflow delete --finished")]
pub struct DeleteArgs {
    /// Names or ids of the workflows
    #[arg(required_unless_present = "finished", conflicts_with = "finished", value_parser = value::name)]
    names: Vec<String>,
    /// Delete all workflows that have succeeded or were cancelled; asks for confirmation
    #[arg(long)]
    finished: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn run(server: &Server, args: DeleteArgs, out: Output) -> Result<(), CliError> {
    if args.finished {
        return delete_finished(server, args.yes, out).await;
    }
    let mut failures = Failures::default();
    for name in args.names {
        failures.record(match server.call(ops::DeleteWorkflow { workflow: name.clone() }).await {
            Ok(response) if out.json => out.json_value(&response),
            Ok(_) => out.line(format!("{name} deleted")),
            Err(error) => Err(error.about(format!("workflow {name}"))),
        });
    }
    failures.finish()
}

/// Deletes only the workflows that were counted for the question.
async fn delete_finished(server: &Server, is_confirmed: bool, out: Output) -> Result<(), CliError> {
    let ids = list_finished(server).await?;
    let found = format!("{} succeeded or been cancelled", plural(ids.len() as u64, "has", "have"));
    if !(is_confirmed || ids.is_empty() || may_delete(&found, "them and their results")?) {
        return Ok(());
    }
    let (mut deleted, mut kept) = (0, 0);
    for ids in ids.chunks(IN_FLIGHT_MAX) {
        let requests = ids.iter().map(|id| server.call(ops::DeleteWorkflow { workflow: id.to_string() }));
        for answer in join_all(requests).await {
            match answer {
                Ok(_) => deleted += 1,
                Err(error) if error.code == ErrorCode::Conflict.name() => kept += 1,
                // Its retention has ended in the meantime.
                Err(error) if error.code == ErrorCode::NotFound.name() => {}
                Err(error) => return Err(error),
            }
        }
    }
    if out.json {
        return out.json_value(&serde_json::json!({ "count": deleted, "kept": kept }));
    }
    if kept > 0 {
        output::note(format!("{} still needed by a job", plural(kept, "is", "are")));
    }
    out.line(format!("{} deleted", plural(deleted, "was", "were")))
}

fn plural(workflows: u64, verb_for_one: &str, verb: &str) -> String {
    match workflows {
        1 => format!("1 workflow {verb_for_one}"),
        _ => format!("{} workflows {verb}", count(workflows)),
    }
}

async fn list_finished(server: &Server) -> Result<Vec<WorkflowId>, CliError> {
    let (mut ids, mut cursor) = (Vec::new(), None);
    loop {
        let query = WorkflowQuery { cursor, limit: Some(limits::PAGE_MAX), ..WorkflowQuery::default() };
        let page = server.call(query).await?;
        let is_finished = |state| matches!(state, WorkflowState::Succeeded | WorkflowState::Cancelled);
        ids.extend(page.workflows.iter().filter(|found| is_finished(found.state)).map(|found| found.id));
        if page.next.is_none() {
            return Ok(ids);
        }
        cursor = page.next;
    }
}
