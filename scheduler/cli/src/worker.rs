//! `windlass worker` lists and limits workers, and runs a built-in worker for shell jobs.

use std::ffi::OsString;
use std::time::Duration;

use clap::Subcommand;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{ConnectionView, WorkerView, ops};
use windlass_protocol::text;

use super::connect::{ClientArgs, ClientCommand, Server};
use super::error::{CliError, Exit};
use super::output::{self, Output, TableCell, cell, relative, span};
use super::process::Signals;
use super::{connect, runner, shell, value};
use crate::system::environment;
use crate::telemetry::{self, StatusPrinter};

/// Delay between two attempts to reach the server at startup.
const SERVER_PAUSE: Duration = Duration::from_secs(1);

/// Arguments of `windlass worker`.
pub type WorkerArgs = ClientCommand<WorkerVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass worker list
  windlass worker quiet web-3
  windlass worker set web-3 --concurrency 2
  windlass worker run --shell --queues default --concurrency 4")]
pub enum WorkerVerb {
    /// List workers and the jobs that they are running
    #[command(visible_alias = "ls")]
    List {
        /// List all connections of the native, Faktory and AMQP ports instead, including those of producers
        #[arg(long)]
        all: bool,
    },
    /// Give a worker no new jobs; its running jobs go on
    Quiet(Chosen),
    /// Lower the number of jobs that a worker gets at once
    Set {
        #[command(flatten)]
        chosen: Chosen,
        /// Maximum number of jobs that the worker holds
        #[arg(long, short)]
        concurrency: u32,
    },
    /// Undo `quiet` or `set`
    Resume(Chosen),
    /// Run a worker that executes shell commands
    Run(RunArgs),
}

#[derive(Debug, clap::Args)]
pub struct Chosen {
    /// Name, host or id of the worker; all workers with this name or host are changed
    worker: String,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass worker run --shell
  windlass worker run --shell --queues mail,default --concurrency 16 \\
      --server 10.0.0.5:7421
  # Fetch from urgent ten times as often as from default
  windlass worker run --shell --queues urgent=10,default=1

The payload of a shell job is a command line as a JSON string, or an object such as {\"command\": …, \
\"dir\": …, \"env\": {…}}. The command's stdout is the job's result. Exit status 0 means success. Any \
other status is a failed attempt, whose error contains the last part of stderr and stdout.

The command can read WINDLASS_JOB_ID, WINDLASS_QUEUE, WINDLASS_ATTEMPT and WINDLASS_TOKEN from its \
environment. If the job is cancelled or times out, the command's whole process group is terminated.

Anyone who can enqueue jobs to these queues can run commands as the user of this process.")]
pub struct RunArgs {
    /// Run jobs of the kind `shell` with `sh -c`
    #[arg(long, required = true)]
    shell: bool,
    /// Comma-separated queues to serve, in order of priority or with weights such as urgent=10,default=1
    #[arg(long, value_delimiter = ',', default_value = "default", value_parser = queue_with_weight)]
    queues: Vec<(QueueName, Option<u32>)>,
    /// Maximum number of jobs to run concurrently
    #[arg(long, short, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=4096))]
    concurrency: u32,
    /// Give the worker a label, such as gpu, so that it can run jobs that need this label; may be repeated
    #[arg(long = "label", value_name = "LABEL")]
    labels: Vec<String>,
    /// Name of the worker, shown in lists [default: host name and process id]
    #[arg(long)]
    name: Option<String>,
    /// How long running commands may take to finish when the worker stops; after that, their jobs are
    /// returned to the queue. With `never`, the worker waits for them
    #[arg(long, value_name = "DURATION", default_value = "25s", value_parser = duration_or_never)]
    stop_timeout: Duration,
    /// Also return a job with only one attempt to the queue; otherwise it becomes dead
    #[arg(long)]
    release_on_stop: bool,
    /// Do not join the gossip protocol; the server then detects the loss of this worker only by its
    /// heartbeats
    #[arg(long)]
    no_gossip: bool,
    /// Serve /healthz and /readyz at this address, such as 0.0.0.0:7430
    #[arg(long, value_name = "HOST:PORT", env = "WINDLASS_PROBE")]
    probe: Option<String>,
}

fn duration_or_never(text: &str) -> Result<Duration, String> {
    if text.trim().eq_ignore_ascii_case("never") { Ok(Duration::MAX) } else { value::duration(text) }
}

fn queue_with_weight(text: &str) -> Result<(QueueName, Option<u32>), String> {
    let (name, weight) = match text.split_once('=') {
        Some((name, weight)) => {
            let weight = weight.trim().parse::<u32>().ok().filter(|w| *w > 0);
            (name, Some(weight.ok_or("a weight must be a whole number of at least 1, as in urgent=10")?))
        }
        None => (text, None),
    };
    Ok((name.trim().parse().map_err(|e: windlass_protocol::id::InvalidName| e.0)?, weight))
}

/// Runs `windlass worker`. Shell jobs do not inherit the `hidden` variables.
pub fn run(args: WorkerArgs, hidden: Vec<OsString>, out: Output) -> Result<(), CliError> {
    match args.verb {
        WorkerVerb::List { all } => connect::block_on(async {
            let server = Server::connect(&args.client).await?;
            if all {
                return server.show(ops::ListConnections, out, |open| list_connections(&open, out)).await;
            }
            server.show(ops::ListWorkers, out, |workers| list(&workers, out)).await
        }),
        WorkerVerb::Quiet(chosen) => limit(&args.client, chosen, Some(0), out),
        WorkerVerb::Set { chosen, concurrency } => limit(&args.client, chosen, Some(concurrency), out),
        WorkerVerb::Resume(chosen) => limit(&args.client, chosen, None, out),
        WorkerVerb::Run(run) => runner::block_on(run_worker(args.client, run, hidden, out)),
    }
}

fn limit(client: &ClientArgs, chosen: Chosen, concurrency: Option<u32>, out: Output) -> Result<(), CliError> {
    connect::block_on(async {
        let changed = Server::connect(client)
            .await?
            .call(ops::LimitWorker { worker: chosen.worker, concurrency })
            .await?;
        if out.json {
            return out.json_value(&serde_json::json!(changed));
        }
        out.line(format!("workers changed: {}", changed.count))
    })
}

async fn run_worker(
    client: ClientArgs,
    args: RunArgs,
    hidden: Vec<OsString>,
    out: Output,
) -> Result<(), CliError> {
    super::process::hide_process()?;
    // By default, log only problems with jobs and connections.
    let filter = environment("WINDLASS_LOG").filter(|text| !text::value(text).is_empty());
    let filter = filter.as_deref().map_or("warn", text::value);
    telemetry::init(filter, telemetry::Format::Text)
        .map_err(|why| CliError::usage(format!("$WINDLASS_LOG: {why}")))?;
    let mut signals = Signals::listen(StatusPrinter::default())?;
    // The probes must respond while the server is away.
    if args.probe.is_none() && !wait_for_server(&client, &mut signals).await? {
        return Ok(());
    }
    let names = args.queues.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    let mut builder = client
        .worker()?
        .concurrency(args.concurrency)
        .stop_deadline(args.stop_timeout)
        .release_on_stop(args.release_on_stop)
        .gossip(!args.no_gossip)
        .handle(shell::KIND, move |job: windlass_worker::JobCtx| shell::handle(job, hidden.clone()));
    if let Some(name) = args.name {
        builder = builder.name(name);
    }
    if let Some(address) = args.probe {
        builder = builder.probe(address);
    }
    for label in &args.labels {
        builder = builder.label(label);
    }
    if args.queues.iter().all(|(_, weight)| weight.is_none()) {
        builder = builder.strict();
    }
    for (queue, weight) in &args.queues {
        builder = builder.declared_queue(queue, weight.unwrap_or(1));
    }
    let mut worker = runner::start(&client.server, builder.build())?;
    args.queues.iter().for_each(|(name, _)| warn_about_colon(name));
    output::note(format!(
        "windlass worker: running shell jobs from the queues {names}, {} at a time, server {}",
        args.concurrency, client.server
    ));
    if out.json {
        out.json_value(&serde_json::json!({ "ready": true, "pid": std::process::id() }))?;
    }
    let name = tokio::select! {
        name = signals.next() => name,
        ended = worker.ended() => return ended,
    };
    let limit = match args.stop_timeout {
        Duration::MAX => String::new(),
        timeout => format!(" up to {}", span(windlass_protocol::time::millis(timeout))),
    };
    output::note(format!(
        "windlass worker: received {name}, waiting{limit} for running jobs; send the signal \
         again to exit immediately"
    ));
    tokio::select! {
        stopped = worker.stop() => stopped,
        () = signals.exit_on_next() => Ok(()),
    }
}

/// Warns about a queue name such as `mail:10`. A colon is valid in a name, but the user may have meant it as
/// a weight.
fn warn_about_colon(name: &QueueName) {
    let parts = name.as_str().rsplit_once(':').filter(|(_, weight)| weight.parse::<u32>().is_ok());
    if let Some((queue, weight)) = parts {
        let advice = format!("if you meant {weight} as a weight, write {queue}={weight}");
        output::note(format!("windlass worker: {name} is treated as a queue name; {advice}"));
    }
}

/// Tests the connection to the server, so that an invalid token or address fails the command immediately.
/// While the server is unreachable, this keeps retrying, because after a reboot the server may start later
/// than its workers. Returns `false` if a signal arrives in the meantime.
async fn wait_for_server(client: &ClientArgs, signals: &mut Signals) -> Result<bool, CliError> {
    // Disable the retries of `--retry-for`, so that this loop can handle signals between two connection
    // attempts.
    let mut once = client.clone();
    once.retry_for = Duration::ZERO;
    let mut last_printed = None;
    loop {
        let error = match Server::connect(&once).await {
            Ok(_) => return Ok(true),
            Err(error) if error.exit == Exit::Unreachable && !error.is_other_port() => error,
            Err(error) => return Err(error),
        };
        if last_printed.as_ref() != Some(&error.text) {
            output::note(format!("windlass worker: {}; waiting for the server", error.text));
            last_printed = Some(error.text);
        }
        tokio::select! {
            _ = signals.next() => return Ok(false),
            () = tokio::time::sleep(SERVER_PAUSE) => {}
        }
    }
}

fn list(workers: &[WorkerView], out: Output) -> Result<(), CliError> {
    if workers.is_empty() {
        out.hint("no workers; start one with `windlass worker run --shell`");
        return Ok(());
    }
    let with_host = |worker: &WorkerView| [row(worker), vec![cell(&worker.host).into()]].concat();
    out.table(&[&HEADERS[..], &["HOST"]].concat(), workers.iter().map(with_host).collect())
}

fn list_connections(connections: &[ConnectionView], out: Output) -> Result<(), CliError> {
    let row = |connection: &ConnectionView| {
        let (role, token) =
            (if connection.worker { "worker" } else { "client" }, connection.token.as_deref());
        let since = relative(connection.connected_at, value::now());
        [
            connection.protocol.as_str(),
            &connection.address,
            role,
            token.unwrap_or("-"),
            &since,
            &connection.client,
        ]
        .into_iter()
        .map(|text| cell(text).into())
        .collect()
    };
    out.table(
        &["PROTOCOL", "ADDRESS", "ROLE", "TOKEN", "CONNECTED", "CLIENT"],
        connections.iter().map(row).collect(),
    )
}

/// Headers of the table, also used by `windlass top`.
pub(super) const HEADERS: [&str; 8] =
    ["WORKER", "STATUS", "GOSSIP", "QUEUES", "RUNNING", "FREE", "HEARTBEAT", "NOW"];

/// Returns the table row for a worker.
pub(super) fn row(worker: &WorkerView) -> Vec<TableCell> {
    let queues: Vec<_> = worker.queues.iter().map(|(name, _)| name.as_str()).collect();
    let now = value::now();
    let oldest = worker.running.iter().min_by_key(|job| job.started_at);
    let job = oldest.map_or_else(String::new, |job| {
        format!("{} {} ({})", job.kind, job.id, relative(job.started_at, now))
    });
    [
        cell(&worker.name),
        worker.status.clone(),
        worker.gossip.clone(),
        cell(&queues.join(",")),
        worker.running_count.to_string(),
        worker.free_slots.map_or_else(|| "?".to_owned(), |free| free.to_string()),
        span(worker.heartbeat_age_ms),
        cell(&job),
    ]
    .map(TableCell::from)
    .to_vec()
}
