//! `windlass dev` runs a server, a shell worker and the dashboard in one process, for development.

mod demo;

use std::io::IsTerminal;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use windlass_broker::access::AdminToken;
use windlass_broker::clock::Clock;
use windlass_core::id::NodeName;
use windlass_worker::Worker;

use super::error::CliError;
use super::output::{self, Output};
use super::process::{Signals, UNOPTIMISED, raise_file_limit};
use super::{runner, server, shell};
use crate::config::{Config, NATIVE_DEFAULT, Origin, ServerFlags, StoreKind, environment, resolve};
use crate::node::RunningNode;
use crate::store::backup::Location;
use crate::telemetry::StatusPrinter;

/// With `--nodes`, each server's port numbers are this much higher than those of the previous server.
const PORTS_APART: u16 = 10;
/// How long running shell commands may take to finish during shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `windlass dev`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  # Store jobs in ./windlass-data
  windlass dev
  # Also generate sample traffic
  windlass dev --demo
  # Keep jobs in memory only
  windlass dev --ephemeral
  # Run a cluster of three servers
  windlass dev --nodes 3 --store postgres://windlass@localhost/jobs")]
pub(crate) struct DevArgs {
    /// Generate continuous sample traffic, with several queues and job kinds, delays, failures, dead jobs and
    /// schedules
    #[arg(long)]
    demo: bool,
    /// Keep jobs in memory only, so that they are lost on exit
    #[arg(long, conflicts_with_all = ["store", "data_dir"])]
    ephemeral: bool,
    /// Number of servers to run in this process; they share a PostgreSQL store, and each uses port numbers 10
    /// higher than the previous one
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Maximum number of shell commands to run concurrently
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=4096))]
    concurrency: u32,
    #[command(flatten)]
    flags: ServerFlags,
}

/// Runs `windlass dev`.
///
/// # Errors
/// Fails with the same exit codes as `windlass server`.
pub(crate) fn run(mut args: DevArgs, out: Output) -> Result<(), CliError> {
    super::process::hide_process()?;
    let flags = std::mem::take(&mut args.flags);
    let flags = if args.ephemeral { flags.or("store", "memory") } else { flags };
    let resolved = resolve(&flags, &environment)?;
    let mut config = resolved.config;
    if config.tls_files().is_some() {
        let text = "dev: TLS is not supported, because this command is for local use; run `windlass \
            server`, or unset tls_cert and tls_key";
        return Err(CliError::usage(text));
    }
    let log_is_default = resolved.settings.iter().any(|s| s.key == "log" && s.origin == Origin::Default);
    if log_is_default {
        // Log only warnings and errors, so that new users do not miss the start-up banner among log lines.
        "warn,windlass_worker=error".clone_into(&mut config.log);
    }
    if args.nodes > 1 && config.store != StoreKind::Postgres {
        let text =
            "dev: --nodes needs a shared PostgreSQL database; pass --store postgres://user@host/database";
        return Err(CliError::usage(text));
    }
    server::is_new(&config)?;
    server::start_log(&config)?;
    raise_file_limit();
    runner::block_on(serve(config, args, out))
}

async fn serve(mut config: Config, args: DevArgs, out: Output) -> Result<(), CliError> {
    let mut signals = Signals::listen(StatusPrinter::default())?;
    // The built-in worker and the demo use a token that is generated for this process, so that they still
    // have access if the server requires access tokens, now or later.
    let token = hex::encode(rand::random::<[u8; 32]>());
    config.own_token = AdminToken::new(&token).ok();
    let nodes = start_nodes(&config, args.nodes, &mut signals).await?;
    let node = &nodes[0];
    let native = node.native_addr().unwrap_or(config.native);
    let natives = nodes.iter().filter_map(RunningNode::native_addr).map(reachable);
    let all = natives.collect::<Vec<_>>().join(",");
    let backs_up_to_bucket = matches!(config.backup.location, Some(Location::Bucket(..)));
    let mut worker = runner::start(&all, shell_worker(&all, &token, args.concurrency, backs_up_to_bucket))?;
    let traffic = if args.demo { Some(demo::start(&all, &token).await?) } else { None };
    announce(&nodes, &config, native, &args, out)?;
    tokio::select! {
        _ = signals.next() => {}
        ended = worker.ended() => return ended,
        () = node.stopped() => {
            return Err(CliError::failure("dev: the server stopped unexpectedly; see the last log lines for \
                the reason"));
        }
    }
    output::note("\nstopping; press Ctrl-C again to exit immediately");
    let stop = async {
        if let Some(traffic) = traffic {
            traffic.stop().await;
        }
        worker.stop().await
    };
    tokio::select! {
        stopped = stop => stopped?,
        () = signals.exit_on_next() => {}
    }
    // Stop the node that owns the queues last, so that ownership does not move to a node that is about to
    // stop.
    for node in nodes.iter().rev() {
        server::stop(node, &mut signals).await;
    }
    Ok(())
}

/// Starts the servers one after the other. The first server is the gossip seed for the others.
async fn start_nodes(
    config: &Config,
    count: u16,
    signals: &mut Signals,
) -> Result<Vec<RunningNode>, CliError> {
    let mut nodes: Vec<RunningNode> = Vec::new();
    for at in 0..count {
        let mut config = config.clone();
        if count > 1 {
            let place =
                |addr: SocketAddr| SocketAddr::new(addr.ip(), addr.port().saturating_add(at * PORTS_APART));
            let native = config.native;
            config.native = place(native);
            config.http = config.http.map(place);
            config.faktory = config.faktory.map(place);
            config.amqp = config.amqp.map(place);
            config.gossip = config.gossip.map(place);
            let name = NodeName::new(&format!("dev-{}", at + 1));
            config.name = Some(name.map_err(|e| CliError::failure(format!("dev: {e}")))?);
            config.seeds =
                nodes.first().and_then(RunningNode::gossip_addr).iter().map(ToString::to_string).collect();
        }
        nodes.push(server::start(&config, Clock::system(), signals).await?);
    }
    Ok(nodes)
}

/// Returns an address that clients can connect to. A wildcard address is replaced with the loopback address.
fn reachable(at: SocketAddr) -> String {
    let ip = if at.ip().is_unspecified() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { at.ip() };
    SocketAddr::new(ip, at.port()).to_string()
}

fn shell_worker(servers: &str, token: &str, concurrency: u32, backs_up_to_bucket: bool) -> Worker {
    Worker::builder(servers)
        .token(token)
        .name("dev shell")
        .queues(["default"])
        .concurrency(concurrency)
        .stop_deadline(STOP_TIMEOUT)
        .handle(shell::KIND, move |job: windlass_worker::JobCtx| {
            shell::handle(job, super::secrets::hidden_variables(backs_up_to_bucket))
        })
        .build()
}

fn announce(
    nodes: &[RunningNode],
    config: &Config,
    native: SocketAddr,
    args: &DevArgs,
    out: Output,
) -> Result<(), CliError> {
    let node = &nodes[0];
    output::note(banner(nodes, config, native, args));
    if config.insecure_bind {
        output::note(
            "warning: --insecure-bind lets anyone who can reach a port run shell commands on this machine",
        );
    }
    if !out.json {
        return Ok(());
    }
    out.json_value(&json!({
        "ready": true, "pid": std::process::id(), "version": env!("CARGO_PKG_VERSION"),
        "http": node.http_addr(), "native": native, "faktory": node.faktory_addr(), "gossip": node.gossip_addr(),
        "amqp": node.amqp_addr(),
    }))
}

fn banner(nodes: &[RunningNode], config: &Config, native: SocketAddr, args: &DevArgs) -> String {
    let plain =
        std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty()) || !std::io::stderr().is_terminal();
    let paint =
        |code: &str, text: &str| if plain { text.to_owned() } else { format!("\x1b[{code}m{text}\x1b[0m") };
    let row = |name: &str, value: &str, remark: &str| {
        let remark = if remark.is_empty() { String::new() } else { paint("2", &format!("  {remark}")) };
        format!("  {} {value}{remark}", paint("2", &format!("{name:<10}")))
    };
    let mut lines = vec![
        String::new(),
        format!(
            "  {} {}",
            paint("1;36", "windlass"),
            paint("2", concat!(env!("CARGO_PKG_VERSION"), ", development"))
        ),
        String::new(),
    ];
    let node = &nodes[0];
    match node.http_addr() {
        Some(http) => {
            let url = format!("http://{}", reachable(http));
            lines.push(row("dashboard", &paint("1;4", &format!("{url}/")), ""));
            lines.push(row("HTTP API", &format!("{url}/api/v1"), ""));
        }
        None => lines.push(row("dashboard", "off", "")),
    }
    lines.push(row("native", &native.to_string(), "workers and clients connect here"));
    lines.push(match node.faktory_addr() {
        Some(faktory) => row("Faktory", &faktory.to_string(), "for Faktory clients and workers"),
        None => row("Faktory", "off", ""),
    });
    if let Some(amqp) = node.amqp_addr() {
        lines.push(row("AMQP", &format!("amqp://{}", reachable(amqp)), "for Celery and RabbitMQ clients"));
    }
    let (place, remark) = data(config);
    lines.push(row("data", &place, remark));
    for (at, other) in nodes.iter().enumerate().skip(1) {
        if let (Some(http), Some(native)) = (other.http_addr(), other.native_addr()) {
            let text = format!("http://{}/ and {}", reachable(http), reachable(native));
            lines.push(row(&format!("server {}", at + 1), &text, "another node of the same cluster"));
        }
    }
    let worker = format!("runs shell jobs from the queue default, {} at a time", args.concurrency);
    lines.push(row("worker", &worker, ""));
    if args.demo {
        lines.push(row("demo", "about 30 sample jobs per second", "see the dashboard"));
    }
    lines.extend(UNOPTIMISED.map(|text| row("note", text, "")));
    let program = program();
    let server = if native.to_string() == NATIVE_DEFAULT {
        String::new()
    } else {
        format!(" --server {}", reachable(native))
    };
    lines.push(String::new());
    lines.push(format!("  {}", paint("2", "try in another terminal:")));
    lines.push(format!("    {program} job enqueue shell --payload '\"uname -a\"' --wait{server}"));
    lines.push(format!("    {program} top{server}"));
    if !args.demo {
        lines.push(format!(
            "    {program} dev --demo {}",
            paint("2", "(adds sample traffic; stop this server first)")
        ));
    }
    lines.push(String::new());
    lines.push(format!("  {}", paint("2", "press Ctrl-C to stop gracefully")));
    lines.push(String::new());
    lines.join("\n")
}

/// Returns where the jobs are stored, and a remark on that location for the start-up banner.
fn data(config: &Config) -> (String, &'static str) {
    match (config.store, &config.database) {
        (StoreKind::Memory, _) => ("in memory".to_owned(), "lost on exit"),
        (StoreKind::Postgres, Some(database)) => (database.place(), "shared with other servers"),
        _ => (
            config.data_dir.display().to_string(),
            "kept across restarts; use --ephemeral to keep jobs in memory only",
        ),
    }
}

/// Returns the command with which the user can run this program again. That is `windlass`, or the binary's
/// path if the program was started by its path, as with `cargo run`.
fn program() -> String {
    let called = std::env::args().next().unwrap_or_default();
    if !called.contains('/') {
        return "windlass".to_owned();
    }
    let here = std::env::current_dir().unwrap_or_default();
    Path::new(&called).strip_prefix(&here).map_or(called.clone(), |path| path.display().to_string())
}
