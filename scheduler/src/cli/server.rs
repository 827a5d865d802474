//! `windlass server` runs a node until it receives SIGTERM or SIGINT.

pub(super) mod allocator;

use std::io::{ErrorKind, Write};

use serde_json::json;
use windlass_broker::clock::Clock;
use windlass_broker::outbox::Outboxes;
use windlass_core::time::millis;

use super::check::unknown_variables;
use super::error::{CliError, Exit};
use super::output::Output;
use super::process::{Signals, raise_file_limit};
use crate::config::{Config, Origin, ServerFlags, StoreKind, environment, resolve};
use crate::fault;
use crate::node::{Node, NodeConfig, NodeMemory, RunningNode, StartError};
use crate::store::{OpenError, StoreConfig, is_in};
use crate::telemetry::{self, StatusPrinter};

/// Arguments of `windlass server`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass server --data-dir /var/lib/windlass
  windlass server --config /etc/windlass/windlass.toml --log-format json
  # For tests: use free ports, and print their addresses as JSON
  windlass server --http 127.0.0.1:0 --native 127.0.0.1:0 --faktory off \\
      --gossip off --test --json")]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    flags: ServerFlags,
    /// Run for an application's tests: keep jobs in memory, and stop the clock until POST
    /// /api/v1/test/advance moves it
    #[arg(long, help_heading = "Server")]
    test: bool,
}

/// Runs `windlass server`.
///
/// # Errors
/// Fails with exit code 2 for an invalid configuration, 3 if a required store does not exist, 4 if the store
/// or a port is in use, 6 if the store is damaged, and otherwise 1.
pub(crate) fn run(args: ServerArgs, out: Output) -> Result<(), CliError> {
    let (flags, clock) =
        if args.test { (test_flags(args.flags)?, Clock::for_tests()) } else { (args.flags, Clock::system()) };
    let mut config = resolve(&flags, &environment)?.config;
    if !args.test {
        config.clock_reference = windlass_broker::queue::horizon::ClockReference::Stored;
    }
    let printer = start_log(&config)?;
    let ended = serve(&config, clock, printer, out);
    if let Err(error) = &ended
        && printer.is_json()
        && !out.json
    {
        printer.fail(&error.text);
        // The error has been logged, so return only the exit code.
        return Err(CliError { text: String::new(), ..error.clone() });
    }
    ended
}

/// Returns the flags for `--test`, whose store defaults to memory. Any other store is refused, because a
/// clock that jumps ahead would expire its jobs and fire its schedules. An outbox must be given as a flag,
/// because one from the environment or a file may have real rows, which would be lost.
fn test_flags(flags: ServerFlags) -> Result<ServerFlags, CliError> {
    let resolved = resolve(&flags, &environment)?;
    let store = resolved.settings.iter().find(|setting| setting.key == "store");
    if let Some(store) = store.filter(|store| store.origin != Origin::Default)
        && resolved.config.store != StoreKind::Memory
    {
        return Err(CliError::usage(format!(
            "server: --test works only with the memory store, but {} selects another store; remove that \
             setting",
            store.origin
        )));
    }
    let outboxes = resolved.settings.iter().filter(|setting| matches!(setting.key, "outbox" | "outbox_file"));
    let mut inherited = outboxes.filter(|setting| !matches!(setting.origin, Origin::Flag(_)));
    if let Some(outbox) = inherited.find(|setting| setting.value != "none") {
        return Err(CliError::usage(format!(
            "server: --test would move the rows of an outbox into memory, but {} sets one; remove that \
             setting, or pass the outbox as a flag",
            outbox.origin
        )));
    }
    Ok(flags.or("store", "memory"))
}

fn serve(config: &Config, clock: Clock, printer: StatusPrinter, out: Output) -> Result<(), CliError> {
    fault::arm_from_environment().map_err(|e| CliError::usage(e.to_string()))?;
    for (name, near) in unknown_variables() {
        if let Some(near) = near {
            tracing::warn!(name, "there is no such setting; did you mean {near}?");
        }
    }
    raise_file_limit();
    let is_new = is_new(config)?;
    super::connect::block_on(async move {
        // Install the signal handlers first, because the parent process may send a signal as soon as the
        // server is ready.
        let mut signals = Signals::listen(printer)?;
        let node = start(config, clock, &mut signals).await?;
        if is_new {
            let advice = "if you expected an existing store, stop the server and check that the disk is \
                mounted and the path is correct";
            tracing::warn!(path = store_place(config), advice, "a new, empty store was created");
        }
        announce(&node, &store_place(config), printer, out);
        until_stopped(&node, &mut signals, printer).await
    })
}

/// Returns where the jobs are stored. A data directory is given as an absolute path.
fn store_place(config: &Config) -> String {
    match config.store {
        StoreKind::Sled => {
            let dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
            dir.display().to_string()
        }
        _ => node_config(config).store.place(),
    }
}

/// Returns whether the data directory contains no store yet. That is an error if `require_store` is set.
pub(super) fn is_new(config: &Config) -> Result<bool, CliError> {
    if config.store != StoreKind::Sled || is_in(&config.data_dir).map_err(|e| advise(config, &e.into()))? {
        return Ok(false);
    }
    if config.require_store {
        let text = format!(
            "server: there is no store in {}, but require_store is set; check that its disk is mounted, restore \
             a backup, or begin without data with `windlass store create`",
            config.data_dir.display()
        );
        return Err(CliError::new(Exit::NotFound, text));
    }
    Ok(true)
}

/// Starts logging to stderr, so that stdout only contains data.
///
/// # Errors
/// Returns a usage error if the log filter is invalid.
pub(super) fn start_log(config: &Config) -> Result<StatusPrinter, CliError> {
    windlass_support::privacy::set_private_logs(config.has_private_logs());
    let format = config.log_format;
    telemetry::init(&config.log, format)
        .map_err(|why| CliError::usage(format!("log: {why}; the default is info")))?;
    if format.is_json() {
        std::panic::set_hook(Box::new(|info| tracing::error!("{info}")));
    }
    Ok(StatusPrinter::of(format))
}

/// Starts a node, and adds advice to any error. A signal aborts a slow start. That is safe, because the store
/// recovers from an aborted start in the same way as from a crash.
///
/// # Errors
/// Fails with exit code 2 for invalid settings, 4 if an address or the data directory is in use, 6 if the
/// store is damaged, and otherwise 1.
pub(super) async fn start(
    config: &Config,
    clock: Clock,
    signals: &mut Signals,
) -> Result<RunningNode, CliError> {
    let outboxes = Outboxes::new(&config.outboxes.urls, config.outboxes.poll).map_err(CliError::usage)?;
    let settings = NodeConfig { outboxes, clock, ..node_config(config) };
    let starting = tokio::task::spawn_blocking(move || Node::start(settings));
    tokio::select! {
        started = starting => match started {
            Ok(started) => started.map_err(|e| advise(config, &e)),
            Err(e) => Err(CliError::failure(format!("server: failed to start: {e}; this is a bug in Windlass"))),
        },
        name = signals.next() => Err(CliError::failure(format!("server: received {name} during startup"))),
    }
}

pub(super) fn node_config(config: &Config) -> NodeConfig {
    let mut store = match config.store {
        StoreKind::Sled => StoreConfig::sled(&config.data_dir),
        StoreKind::Memory => StoreConfig::memory(),
        StoreKind::Postgres => {
            let database = config.database.clone().expect("a validated PostgreSQL configuration has a URL");
            StoreConfig::postgres(database)
        }
    };
    let memory = NodeMemory(config.memory);
    store.keys = config.keys.clone();
    store.overlay_bytes = memory.overlay_bytes();
    store.sled_cache_bytes = memory.sled_cache_bytes();
    let mut node = NodeConfig::new(store);
    node.memory = memory;
    node.http = config.http;
    node.native = Some(config.native);
    node.faktory = config.faktory;
    node.amqp = config.amqp;
    node.faktory_password.clone_from(&config.faktory_password);
    node.admin_token.clone_from(&config.admin_token);
    node.own_token.clone_from(&config.own_token);
    node.gossip = config.gossip;
    node.tls = config.tls_files();
    node.cluster.clone_from(&config.cluster);
    node.name.clone_from(&config.name);
    node.advertise.clone_from(&config.advertise);
    node.hosts.clone_from(&config.hosts);
    node.seeds.clone_from(&config.seeds);
    node.insecure_bind = config.insecure_bind;
    node.require_tables = config.require_store;
    node.read_only_dashboard = config.read_only_dashboard;
    node.backup.clone_from(&config.backup);
    node.databases.clone_from(&config.databases);
    node.rebalance = config.rebalance;
    node.alerts.clone_from(&config.alerts);
    node.trace_url.clone_from(&config.trace_url);
    node.celery_failures = config.celery_failures;
    node.reserve_management = config.reserve_management;
    node.clock_reference = config.clock_reference;
    node.lease_ms = millis(config.lease);
    node.heartbeat_ms = millis(config.heartbeat);
    node.resume_grace_ms = millis(config.grace);
    (node.ids.chosen_ms, node.ids.made_ms) = (millis(config.remember_ids), millis(config.remember_made_ids));
    node
}

/// Converts a startup error into an exit code and a message, with advice if a port is in use.
pub(super) fn advise(config: &Config, error: &StartError) -> CliError {
    let text = format!("server: {error}");
    match error {
        StartError::Exposed { .. }
        | StartError::Timing(_)
        | StartError::Tls(_)
        | StartError::Store(OpenError::Key(_)) => CliError::usage(text),
        StartError::NoTables(_) => CliError::new(Exit::NotFound, text),
        StartError::Store(OpenError::Locked { .. }) => CliError::new(Exit::Refused, text),
        StartError::Store(OpenError::Damaged(_)) => CliError::new(Exit::CheckFailed, text),
        StartError::Bind { addr, source, .. } if source.kind() == ErrorKind::AddrInUse => {
            let ports = [
                ("http", config.http),
                ("native", Some(config.native)),
                ("faktory", config.faktory),
                ("amqp", config.amqp),
                ("gossip", config.gossip),
            ];
            let flag = ports.iter().find(|(_, at)| *at == Some(*addr)).map_or("native", |(flag, _)| flag);
            let advice = format!(
                "another process is using the port (find it with `ss -lntup 'sport = :{}'`); stop that \
                 process, or choose another port with --{flag} {}:{}",
                addr.port(),
                addr.ip(),
                addr.port().wrapping_add(1000).max(1024),
            );
            CliError::new(Exit::Refused, format!("{text}; {advice}"))
        }
        _ => CliError::failure(text),
    }
}

/// Prints the server's addresses on stderr. With `--json`, also prints them on stdout as one JSON line for a
/// parent process.
fn announce(node: &RunningNode, store: &str, printer: StatusPrinter, out: Output) {
    let text = |at: Option<std::net::SocketAddr>| at.map_or_else(|| "off".to_owned(), |at| at.to_string());
    let (http, native, gossip) = (node.http_addr(), node.native_addr(), node.gossip_addr());
    let faktory = node.faktory_addr();
    let amqp = node.amqp_addr().map(|at| format!(", amqp {at}")).unwrap_or_default();
    printer.say(&format!(
        "windlass is ready: http {}, native {}, faktory {}, gossip {}, store {store}{amqp}",
        text(http),
        text(native),
        text(faktory),
        text(gossip)
    ));
    if let Some(text) = super::process::UNOPTIMISED {
        printer.say(&format!("windlass: {text}"));
    }
    if out.json {
        let ready = json!({
            "ready": true, "pid": std::process::id(), "http": http, "native": native, "faktory": faktory, "amqp": node.amqp_addr(), "gossip": gossip,
            "store": store, "version": env!("CARGO_PKG_VERSION"),
        });
        let mut stdout = std::io::stdout().lock();
        // Ignore write errors, because the parent may have closed the pipe.
        let _ = writeln!(stdout, "{ready}").and_then(|()| stdout.flush());
    }
}

/// Serves until a signal arrives, then shuts down gracefully. A second signal exits the process immediately.
///
/// # Errors
/// Fails with exit code 1 if the node stopped because its store failed.
async fn until_stopped(
    node: &RunningNode,
    signals: &mut Signals,
    printer: StatusPrinter,
) -> Result<(), CliError> {
    let name = tokio::select! {
        name = signals.next() => name,
        () = node.stopped() => {
            return Err(CliError::failure("server: stopped unexpectedly; see the last log lines for the reason"));
        }
    };
    printer.say(&format!("windlass: received {name}, stopping; send the signal again to exit immediately"));
    stop(node, signals).await;
    printer.say("windlass: stopped");
    Ok(())
}

/// Stops the node gracefully. Another signal during the shutdown exits the process immediately.
pub(super) async fn stop(node: &RunningNode, signals: &mut Signals) {
    tokio::select! {
        () = node.stop() => {}
        () = signals.exit_on_next() => {}
    }
}
