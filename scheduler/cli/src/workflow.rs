//! `windlass workflow` starts, shows, waits for, cancels, retries and deletes workflows.
//!
//! `start` exits with 0 if the name exists, and says so on stderr. `wait --json` prints the whole workflow.

mod delete;
mod show;
mod start;
mod wait;

use clap::Subcommand;
use windlass_protocol::limits;
use windlass_protocol::requests::{
    NodeRef, PayloadJson, SignalSent, WorkflowQuery, WorkflowState, WorkflowView, ops,
};

use super::connect::{ClientCommand, Server, block_on};
use super::error::{CliError, Failures};
use super::output::{self, Output};
use super::value;

/// Arguments of `windlass workflow`.
pub type WorkflowArgs = ClientCommand<WorkflowVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass workflow start order.json --name order-42 --wait
  windlass workflow list --state dead
  windlass workflow get order-42
  windlass workflow results order-42 ship")]
pub enum WorkflowVerb {
    /// Start the workflow in a JSON file, and print its name
    Start(start::StartArgs),
    /// List workflows, newest first, one page at a time
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show the state of each node of a workflow, and its reason
    #[command(visible_alias = "show")]
    Get(GetArgs),
    /// Wait until workflows stop running; exits with 1 if one did not succeed
    Wait(wait::WaitArgs),
    /// Print the result of a node as JSON, or a line for each job of a batch that keeps results
    Results(ResultsArgs),
    /// Cancel workflows for good; their jobs are cancelled in the background
    Cancel(NamesArgs),
    /// Cancel workflows without their failure node and without the compensation of their jobs
    Terminate(NamesArgs),
    /// Send a signal to the job of a node, which may still be held
    Signal(SignalArgs),
    /// Retry the dead jobs of workflows
    Retry(NamesArgs),
    /// Delete workflows that have succeeded or were cancelled, with their results
    #[command(visible_alias = "rm")]
    Delete(delete::DeleteArgs),
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass workflow list --state dead
  windlass workflow list --all --json | jq -r '.workflows[].name'")]
pub struct ListArgs {
    /// List only workflows in this state: running, succeeded, dead or cancelled
    #[arg(long, value_parser = state)]
    state: Option<WorkflowState>,
    /// List only workflows whose names begin with this text, in the order of their names
    #[arg(long)]
    name: Option<String>,
    /// Workflows per page, 1 to 1,000
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::PAGE_MAX)))]
    limit: u32,
    /// Continue from the cursor that was printed after the previous page
    #[arg(long)]
    cursor: Option<String>,
    /// Fetch and print all pages
    #[arg(long)]
    all: bool,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass workflow get order-42
  windlass workflow get nightly-import --all")]
pub struct GetArgs {
    /// Name or id of the workflow
    #[arg(value_parser = value::name)]
    name: String,
    /// Show every node with the id of its job; otherwise a large workflow shows a few nodes of each state
    #[arg(long)]
    all: bool,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass workflow results order-42 ship
  windlass workflow results thumbnails images | jq -r .url")]
pub struct ResultsArgs {
    /// Name or id of the workflow
    #[arg(value_parser = value::name)]
    name: String,
    /// Name of the node; a job that has not succeeded is printed as null
    node: String,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass workflow retry order-42
  windlass workflow cancel order-42 order-43
  windlass workflow terminate order-42")]
pub struct NamesArgs {
    /// Names or ids of the workflows
    #[arg(required = true, value_parser = value::name)]
    names: Vec<String>,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass workflow signal order-42 ship approved
  windlass workflow signal order-42 ship approved --payload '{\"by\":\"ada\"}'")]
pub struct SignalArgs {
    /// Name or id of the workflow
    #[arg(value_parser = value::name)]
    workflow: String,
    /// Name of the node
    node: String,
    /// Name of the signal, as in the handler's wait
    #[arg(value_parser = value::name)]
    name: String,
    /// The signal's value: JSON, @FILE to read a file, or - to read stdin
    #[arg(long, value_name = "JSON|@FILE|-", default_value = "null", allow_negative_numbers = true)]
    payload: String,
}

fn state(text: &str) -> Result<WorkflowState, String> {
    WorkflowState::named(text)
        .ok_or_else(|| format!("the states are {}", WorkflowState::ALL.map(WorkflowState::name).join(", ")))
}

/// Runs `windlass workflow`.
pub fn run(args: WorkflowArgs, out: Output) -> Result<(), CliError> {
    let ClientCommand { client, verb } = args;
    block_on(async move {
        let connecting = Server::connect(&client);
        match verb {
            // `start` reads its file before it connects.
            WorkflowVerb::Start(args) => start::run(args, &client, out).await,
            WorkflowVerb::List(args) => list(&connecting.await?, args, out).await,
            WorkflowVerb::Get(args) => get(&connecting.await?, args, out).await,
            WorkflowVerb::Delete(args) => delete::run(&connecting.await?, args, out).await,
            WorkflowVerb::Wait(args) => wait::run(&connecting.await?, &args, out).await,
            WorkflowVerb::Results(args) => results(&connecting.await?, args, out).await,
            WorkflowVerb::Cancel(args) => {
                each(&connecting.await?, args, |workflow| ops::CancelWorkflow { workflow }, stopped, out)
                    .await
            }
            WorkflowVerb::Terminate(args) => {
                each(&connecting.await?, args, |workflow| ops::TerminateWorkflow { workflow }, stopped, out)
                    .await
            }
            WorkflowVerb::Signal(SignalArgs { workflow, node, name, payload }) => {
                let (node, value) = (NodeRef { workflow, node }, value::json_payload(&payload)?);
                let print = |sent: SignalSent| match sent.duplicate {
                    true => out.line("the node already has this signal; its first value stays"),
                    false => out.line("signalled"),
                };
                let signal = ops::SendSignal::new(ops::Recipient::Node(node), name, value);
                connecting.await?.show(signal, out, print).await
            }
            WorkflowVerb::Retry(args) => {
                let retried =
                    |name: &str, done: &ops::Done| format!("{name}: {} retried", output::jobs(done.count));
                each(&connecting.await?, args, |workflow| ops::RetryWorkflow { workflow }, retried, out).await
            }
        }
    })
}

async fn get(server: &Server, GetArgs { name, all }: GetArgs, out: Output) -> Result<(), CliError> {
    // If the workflow does not exist, the next request reports that.
    let size = match out.json {
        true => None,
        false => server.call(ops::MeasureWorkflow { workflow: name.clone() }).await.ok().map(|it| it.count),
    };
    let print = |workflow: WorkflowView| show::workflow(&workflow, size, all, out);
    server.show(ops::GetWorkflow { workflow: name }, out, print).await
}

async fn list(server: &Server, args: ListArgs, out: Output) -> Result<(), CliError> {
    let ListArgs { state, name, limit, mut cursor, all } = args;
    let mut is_empty = true;
    loop {
        let page =
            server.call(WorkflowQuery { name: name.clone(), state, cursor, limit: Some(limit) }).await?;
        if out.json {
            out.json_value(&page)?;
        } else if !page.workflows.is_empty() {
            show::rows(&page.workflows, out)?;
        }
        is_empty &= page.workflows.is_empty();
        cursor = page.next;
        // With a state, a page can be empty although later pages have workflows.
        if cursor.is_none() || !(all || (is_empty && !out.json)) {
            break;
        }
    }
    match cursor {
        _ if out.json => {}
        // Print this notice even without a terminal, because the list is incomplete.
        Some(next) => {
            output::note(format!("\nthere may be more; continue with --cursor {next}, or use --all"));
        }
        None if is_empty => out.hint("no workflow was found"),
        None => {}
    }
    Ok(())
}

async fn results(server: &Server, args: ResultsArgs, out: Output) -> Result<(), CliError> {
    let (node, mut cursor) = (NodeRef { workflow: args.name, node: args.node }, None);
    loop {
        let page = server.call(ops::ListResults { node: node.clone(), cursor, limit: None }).await?;
        if out.json {
            out.json_value(&page)?;
        } else {
            for result in &page.results {
                let json = serde_json::to_string(&result.as_ref().map(PayloadJson))
                    .map_err(|e| CliError::failure(format!("cannot print a result as JSON: {e}")))?;
                // In JSON, a line break can only be whitespace between values.
                out.job_result(json.replace(['\n', '\r'], " ").as_bytes())?;
            }
        }
        if page.next.is_none() {
            return Ok(());
        }
        cursor = page.next;
    }
}

fn stopped(name: &str, workflow: &WorkflowView) -> String {
    match workflow.state {
        WorkflowState::Running => format!("{name} is being cancelled"),
        state => format!("{name} {}", state.name()),
    }
}

/// Sends one request for each workflow, and continues after errors. The first error determines the exit code.
async fn each<C: ops::Call>(
    server: &Server,
    NamesArgs { names }: NamesArgs,
    request: fn(String) -> C,
    describe: fn(&str, &C::Output) -> String,
    out: Output,
) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for name in names {
        failures.record(match server.call(request(name.clone())).await {
            Ok(result) if out.json => out.json_value(&result),
            Ok(result) => out.line(describe(&name, &result)),
            Err(error) => Err(error.about(format!("workflow {name}"))),
        });
    }
    failures.finish()
}
