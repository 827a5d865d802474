//! The command line, with one file per command. All commands are clients of a server, except `server` and
//! `dev`, which start one, and `doctor`, which reads the store of a stopped one.
//!
//! Data is written to stdout, messages to stderr, and the exit code shows the result; `docs/cli.md` documents
//! them.

mod allocator;
mod audit;
mod bench;
mod bulk;
mod check;
mod cluster;
mod connect;
mod demo;
mod dev;
mod doctor;
mod error;
mod exchange;
mod findings;
mod job;
mod job_flags;
mod message;
mod node;
mod output;
mod process;
mod queue;
mod queue_limits;
mod runner;
mod schedule;
mod server;
mod shell;
mod store;
mod token;
mod top;
mod unique_flags;
mod value;
mod worker;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use windlass_core::shown::shown;

pub use error::{CliError, Exit};
use output::Output;

use crate::schedules::Zones;

/// A durable job queue and task scheduler: one binary, no dependency to start with.
#[derive(Debug, Parser)]
#[command(
    name = "windlass",
    // Help names the command of the manual, whatever the file is called.
    bin_name = "windlass",
    version,
    max_term_width = 110,
    before_help = "\
Examples:
  windlass dev                                   server, dashboard and shell worker
  windlass job enqueue shell --payload '\"date\"' --wait   a command as a job, and its result
  windlass top                                   watch queues and workers
  windlass server --data-dir /var/lib/windlass   a server for real"
)]
struct Cli {
    /// Data as JSON on stdout, with the keys of the HTTP API; errors as JSON on stderr
    #[arg(long, global = true, help_heading = "Output")]
    json: bool,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Server, dashboard and a worker with the kind `shell`, for trying things out
    Dev(dev::DevArgs),
    /// Run a server
    Server(server::ServerArgs),
    /// Enqueue, look at, wait for, cancel, retry and delete jobs
    #[command(visible_alias = "jobs")]
    Job(job::JobArgs),
    /// Retry, cancel or delete whatever a filter finds, counted first
    Bulk(bulk::BulkArgs),
    /// List, pause and resume queues
    #[command(visible_alias = "queues")]
    Queue(queue::QueueArgs),
    /// Publish messages, choose the topics of a queue, look on
    #[command(visible_alias = "messages")]
    Message(message::MessageArgs),
    /// Create exchanges, bind queues to them, ask where a message would go
    #[command(visible_alias = "exchanges")]
    Exchange(exchange::ExchangeArgs),
    /// List worker processes, or run one that executes shell commands
    #[command(visible_alias = "workers")]
    Worker(worker::WorkerArgs),
    /// Create and steer schedules (cron and intervals)
    #[command(visible_alias = "schedules")]
    Schedule(schedule::ScheduleArgs),
    /// Create, list and revoke access tokens
    #[command(visible_alias = "tokens")]
    Token(token::TokenArgs),
    /// Read what operators did
    Audit(audit::AuditArgs),
    /// Show which node owns what, and who stands by
    Cluster(cluster::ClusterArgs),
    /// Give orders to one node of a cluster
    #[command(visible_alias = "nodes")]
    Node(node::NodeArgs),
    /// Watch queues and workers live
    Top(top::TopArgs),
    /// Measure: enqueue and run no-op jobs, print rates and latencies
    Bench(bench::BenchArgs),
    /// Make, check and copy stores
    Store(store::StoreArgs),
    /// Examine the store of a server that does not run
    Doctor(doctor::DoctorArgs),
    /// Print the configuration in force, with the origin of each value
    Check(check::CheckArgs),
    /// Print completions for a shell
    Completions(CompletionsArgs),
    /// Print the version
    Version,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass completions bash > ~/.local/share/bash-completion/completions/windlass
  windlass completions zsh > ~/.zfunc/_windlass
  windlass completions fish > ~/.config/fish/completions/windlass.fish")]
struct CompletionsArgs {
    /// The shell
    shell: clap_complete::Shell,
}

/// Examples come before the options, because most people read no further.
const HELP_TEMPLATE: &str =
    "{about-with-newline}\n{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}";

/// The complete command tree, for parser, completions and documentation.
#[must_use]
pub fn command() -> clap::Command {
    fn with_template(command: clap::Command) -> clap::Command {
        command.help_template(HELP_TEMPLATE).mut_subcommands(with_template)
    }
    with_template(Cli::command())
}

/// Parses the arguments of this process, runs the command, reports an error, and returns the exit code.
#[must_use]
pub fn main() -> ExitCode {
    let parsed = without_empty_variables(command())
        .try_get_matches()
        .and_then(|matches| Cli::from_arg_matches(&matches));
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => {
            // clap reports help and version as errors too.
            return refuse(&error);
        }
    };
    let out = Output::new(cli.json);
    match run(cli.command, out) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(&error, out);
            error.exit.into()
        }
    }
}

/// Ignores empty environment variables, which Docker Compose creates from unset ones.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |arg: &clap::Arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        value.is_some_and(|value| {
            value.to_str().is_some_and(|value| windlass_core::text::value(value).is_empty())
        })
    };
    command
        .mut_args(|arg| if is_empty(&arg) { arg.env(None::<&'static str>) } else { arg })
        .mut_subcommands(without_empty_variables)
}

/// Prints clap's message: help and version on stdout, errors on stderr.
fn refuse(error: &clap::Error) -> ExitCode {
    if error.kind() == clap::error::ErrorKind::DisplayVersion {
        let _ = version(Output::new(false));
        return Exit::Ok.into();
    }
    if !error.use_stderr() {
        // A closed pipe is no reason to fail.
        let _ = error.print();
        return Exit::Ok.into();
    }
    // The flags could not be parsed, so `--json` is searched for manually.
    if std::env::args().any(|argument| argument == "--json") {
        let text = error.to_string();
        // clap adds usage and other advice after the error.
        let end =
            ["\n\nUsage:", "\n\nFor more", "\n\n  tip:"].iter().filter_map(|next| text.find(next)).min();
        let words: Vec<&str> = text[..end.unwrap_or(text.len())].split_whitespace().collect();
        report(&CliError::usage(words.join(" ").trim_start_matches("error: ")), Output::new(true));
    } else {
        let _ = error.print();
    }
    Exit::Usage.into()
}

fn run(command: CliCommand, out: Output) -> Result<(), CliError> {
    if matches!(command, CliCommand::Dev(_) | CliCommand::Server(_)) {
        allocator::configure();
    }
    match command {
        CliCommand::Dev(args) => dev::run(args, out),
        CliCommand::Server(args) => server::run(args, out),
        CliCommand::Job(args) => job::run(args, out),
        CliCommand::Bulk(args) => bulk::run(args, out),
        CliCommand::Queue(args) => queue::run(args, out),
        CliCommand::Message(args) => message::run(args, out),
        CliCommand::Exchange(args) => exchange::run(args, out),
        CliCommand::Worker(args) => worker::run(args, out),
        CliCommand::Schedule(args) => schedule::run(args, out),
        CliCommand::Token(args) => token::run(args, out),
        CliCommand::Audit(args) => audit::run(args, out),
        CliCommand::Cluster(args) => cluster::run(args, out),
        CliCommand::Node(args) => node::run(args, out),
        CliCommand::Top(args) => top::run(args, out),
        CliCommand::Bench(args) => bench::run(args, out),
        CliCommand::Store(args) => store::run(args, out),
        CliCommand::Doctor(args) => doctor::run(args, out),
        CliCommand::Check(args) => check::run(args, out),
        CliCommand::Completions(args) => completions(args, out),
        CliCommand::Version => version(out),
    }
}

/// Prints the error as one line, or as a JSON object.
fn report(error: &CliError, out: Output) {
    if error.text.is_empty() {
        return;
    }
    if out.json {
        let body = serde_json::json!({ "error": { "code": error.code, "exit": error.exit as u8, "message": error.text } });
        output::note(body.to_string());
    } else {
        // It may contain user text, such as the error of a job.
        output::note(format!("windlass: {}", shown(&error.text)));
    }
}

fn completions(args: CompletionsArgs, out: Output) -> Result<(), CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command(), "windlass", &mut script);
    out.bytes(&script)
}

fn version(out: Output) -> Result<(), CliError> {
    let version = env!("CARGO_PKG_VERSION");
    let zones = Zones::of_system();
    if out.json {
        let protocol = windlass_core::wire::PROTOCOL;
        let time_zones = zones.json();
        return out.json_value(
            &serde_json::json!({ "version": version, "protocol": protocol, "time_zones": time_zones }),
        );
    }
    out.line(format!("windlass {version} ({zones})"))
}

#[cfg(test)]
mod tests {
    /// clap detects conflicting flags only when the tree is built in debug mode.
    #[test]
    fn the_command_tree_is_sound() {
        super::command().debug_assert();
    }

    /// The help of every command starts with an example.
    #[test]
    fn nouns_begin_with_examples() {
        for noun in super::command().get_subcommands().filter(|noun| noun.get_name() != "version") {
            let examples = noun.get_before_help().map(ToString::to_string).unwrap_or_default();
            assert!(examples.starts_with("Examples:\n  windlass "), "windlass {} --help", noun.get_name());
        }
    }
}
