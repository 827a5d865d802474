//! Parses the command line, and has the commands that need the engine, a store or the settings of a server.
//! The other commands are only clients of a running server, and are in the crate `windlass-cli`.
//!
//! Commands write data to stdout and messages to stderr, and report the result in the exit code.
//! `docs/reference/cli.md` documents these conventions.

mod backup;
mod check;
mod dev;
mod doctor;
mod import;
mod keys;
mod namespace;
mod outbox;
mod schedule;
mod secrets;
mod server;
mod store;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use windlass_cli::admin::{alert, annotation, audit, clock, cluster, node, token};
pub(crate) use windlass_cli::error::CliError;
pub use windlass_cli::error::Exit;
pub use windlass_cli::job::payloads_of_rows;
use windlass_cli::messaging::{self, exchange, message, stream};
use windlass_cli::output::{self, Output};
use windlass_cli::{
    budget, bulk, connect, deletion, erasure, error, failure, job, process, queue, runner, shell, top, value,
    worker, workflow,
};
use windlass_core::namespace::NamespaceName;
use windlass_core::shown::shown;

#[doc(hidden)]
pub use import::{fuzz_crontab, fuzz_definitions};

use crate::config::ConfigError;
use windlass_broker::schedules::Zones;

/// Windlass is a job queue, scheduler and message broker in a single binary
#[derive(Debug, Parser)]
#[command(
    name = "windlass",
    // The help always calls the program `windlass`, as the manual does, even if the binary was renamed.
    bin_name = "windlass",
    version,
    max_term_width = 110,
    before_help = "\
Examples:
  # Start a development server with the dashboard and a shell worker
  windlass dev
  # Run a shell command as a job and print its result
  windlass job enqueue shell --payload '\"date\"' --wait
  # Watch queues and workers
  windlass top
  # Run a production server
  windlass server --data-dir /var/lib/windlass"
)]
struct Cli {
    /// Print data as JSON on stdout, with the keys of the HTTP API, and errors as JSON on stderr
    #[arg(long, global = true, help_heading = "Output")]
    json: bool,
    /// Namespace that a client command acts in, like /NAME at the end of --server
    /// [default: the namespace of the access token, or else default]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Server")]
    namespace: Option<NamespaceName>,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run a development server with the dashboard and a worker for shell commands
    Dev(dev::DevArgs),
    /// Run a server
    Server(server::ServerArgs),
    /// Enqueue, show, list, wait for, signal, cancel, retry and delete jobs
    #[command(visible_alias = "jobs")]
    Job(job::JobArgs),
    /// Start, list, show, wait for, cancel and retry workflows
    #[command(visible_alias = "workflows")]
    Workflow(workflow::WorkflowArgs),
    /// List the causes for which jobs have failed, and retry the jobs of one cause
    #[command(visible_alias = "failures")]
    Failure(failure::FailureArgs),
    /// Retry, cancel or delete all jobs that match a filter, and list or stop these operations
    Bulk(bulk::BulkArgs),
    /// Erase the data of a person from the API, the store and the backup, and show when the last copy goes
    #[command(visible_alias = "erasures")]
    Erasure(erasure::ErasureArgs),
    /// List, pause, resume and delete queues, and manage their limits, groups, retention and events
    #[command(visible_alias = "queues")]
    Queue(queue::QueueArgs),
    /// List, show, change and delete budgets, which limit the tokens or points that steps use
    #[command(visible_alias = "budgets")]
    Budget(budget::BudgetArgs),
    /// Publish and watch messages, subscribe queues to topics, and show how a message is routed
    #[command(visible_alias = "messages")]
    Message(message::MessageArgs),
    /// Create, list, read and delete streams, which keep messages for replay
    #[command(visible_alias = "streams")]
    Stream(stream::StreamArgs),
    /// List, create and delete exchanges, and bind or unbind queues
    #[command(visible_alias = "exchanges")]
    Exchange(exchange::ExchangeArgs),
    /// Take over a crontab, or the definitions of RabbitMQ
    Import(import::ImportArgs),
    /// List workers, or run a worker that executes shell commands
    #[command(visible_alias = "workers")]
    Worker(worker::WorkerArgs),
    /// Create, list, show, pause, resume, trigger and delete cron and interval schedules
    #[command(visible_alias = "schedules")]
    Schedule(schedule::ScheduleArgs),
    /// Print the table for enqueueing inside a database transaction, and show the state of the outboxes
    #[command(visible_alias = "outboxes")]
    Outbox(outbox::OutboxArgs),
    /// Create, list, change, pin and delete namespaces, which are also the virtual hosts of AMQP clients
    #[command(visible_alias = "namespaces")]
    Namespace(namespace::NamespaceArgs),
    /// Create, list and revoke access tokens
    #[command(visible_alias = "tokens")]
    Token(token::TokenArgs),
    /// Show the audit log of changes made by operators and admins
    Audit(audit::AuditArgs),
    /// Show the owner and the standbys of a cluster, and recent changes of ownership
    Cluster(cluster::ClusterArgs),
    /// Drain a node, so that another node of the cluster takes over
    #[command(visible_alias = "nodes")]
    Node(node::NodeArgs),
    /// List what needs attention, such as a queue without workers
    #[command(visible_alias = "alerts")]
    Alert(alert::AlertArgs),
    /// Mark a deployment or another event in the dashboard's charts
    #[command(visible_alias = "annotations")]
    Annotation(annotation::AnnotationArgs),
    /// Confirm the time after a long downtime, or put a paused copy into use
    Clock(clock::ClockArgs),
    /// Show a live view of queues and workers
    Top(top::TopArgs),
    /// Measure throughput and latency with no-op jobs
    Bench(windlass_bench::BenchArgs),
    /// Copy the store of a running server into a new data directory, and verify the copy
    Backup(backup::BackupArgs),
    /// Check, copy, repair or rewrite a store, or make an encryption key
    Store(store::StoreArgs),
    /// Check the data directory of a stopped server for damage
    Doctor(doctor::DoctorArgs),
    /// Validate the server configuration, and print each setting with its origin
    Check(check::CheckArgs),
    /// Print a completion script for a shell
    Completions(CompletionsArgs),
    /// Print the version of Windlass and of its time zone rules
    Version,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass completions bash \\
      > ~/.local/share/bash-completion/completions/windlass
  windlass completions zsh > ~/.zfunc/_windlass
  windlass completions fish > ~/.config/fish/completions/windlass.fish")]
struct CompletionsArgs {
    /// The shell to generate the script for
    shell: clap_complete::Shell,
}

/// The layout of every help page. Examples come before the options, because most people read no further.
const HELP_TEMPLATE: &str =
    "{about-with-newline}\n{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}";

/// Returns the complete command tree, which the parser, the shell completions and the documentation tests
/// use.
pub fn command() -> clap::Command {
    fn with_template(command: clap::Command) -> clap::Command {
        command.help_template(HELP_TEMPLATE).mut_subcommands(with_template)
    }
    with_template(Cli::command())
}

/// Parses the arguments of this process, runs the command, prints any error, and returns the exit code.
pub fn main() -> ExitCode {
    let parsed = without_empty_variables(command())
        .try_get_matches()
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            // clap also returns `--help` and `--version` as errors.
            return refuse(&error);
        }
    };
    let out = Output::new(cli.json);
    let checked = secrets::check_arguments(&matches).and_then(|()| check_namespace(&cli));
    match checked.and_then(|()| run(cli.command, out)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(&error, out);
            error.exit.into()
        }
    }
}

/// Makes clap ignore empty environment variables, because Docker Compose passes unset variables as empty
/// ones.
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

/// Prints a message from clap and returns the exit code. Help and version go to stdout, errors to stderr.
fn refuse(error: &clap::Error) -> ExitCode {
    if error.kind() == clap::error::ErrorKind::DisplayVersion {
        let _ = version(Output::new(false));
        return Exit::Ok.into();
    }
    if !error.use_stderr() {
        // Ignore write errors: the reader may have closed the pipe.
        let _ = error.print();
        return Exit::Ok.into();
    }
    // Parsing failed, so search the raw arguments for `--json`.
    if std::env::args().any(|argument| argument == "--json") {
        let text = error.to_string();
        // Cut off the usage and the tips that clap appends to the error.
        let end =
            ["\n\nUsage:", "\n\nFor more", "\n\n  tip:"].iter().filter_map(|next| text.find(next)).min();
        let words: Vec<&str> = text[..end.unwrap_or(text.len())].split_whitespace().collect();
        report(&CliError::usage(words.join(" ").trim_start_matches("error: ")), Output::new(true));
    } else {
        let _ = error.print();
    }
    Exit::Usage.into()
}

/// Refuses `--namespace` for the commands that would ignore it.
fn check_namespace(cli: &Cli) -> Result<(), CliError> {
    let advice = match cli.command {
        _ if cli.namespace.is_none() => return Ok(()),
        CliCommand::Dev(_) | CliCommand::Server(_) | CliCommand::Check(_) => "a server runs all namespaces",
        CliCommand::Store(ref args) if args.takes_namespace() => return Ok(()),
        CliCommand::Store(_) | CliCommand::Doctor(_) => "this command covers all namespaces",
        CliCommand::Bench(_) => "write --server HOST:PORT/NAME",
        CliCommand::Namespace(_) => "name the namespace after the verb, as in `windlass namespace set shop`",
        _ => return Ok(()),
    };
    Err(CliError::usage(format!("--namespace does not apply to this command; {advice}")))
}

fn run(command: CliCommand, out: Output) -> Result<(), CliError> {
    if matches!(command, CliCommand::Dev(_) | CliCommand::Server(_)) {
        server::allocator::configure();
    }
    match command {
        CliCommand::Dev(args) => dev::run(args, out),
        CliCommand::Server(args) => server::run(args, out),
        CliCommand::Job(args) => job::run(args, out),
        CliCommand::Workflow(args) => workflow::run(args, out),
        CliCommand::Failure(args) => failure::run(args, out),
        CliCommand::Alert(args) => alert::run(args, out),
        CliCommand::Annotation(args) => annotation::run(args, out),
        CliCommand::Clock(args) => clock::run(args, out),
        CliCommand::Budget(args) => budget::run(args, out),
        CliCommand::Erasure(args) => erasure::run(args, out),
        CliCommand::Bulk(args) => bulk::run(args, out),
        CliCommand::Queue(args) => queue::run(args, out),
        CliCommand::Message(args) => message::run(args, out),
        CliCommand::Stream(args) => stream::run(args, out),
        CliCommand::Exchange(args) => exchange::run(args, out),
        CliCommand::Import(args) => import::run(args, out),
        CliCommand::Worker(args) => worker::run(args, secrets::hidden_variables(false), out),
        CliCommand::Schedule(args) => schedule::run(args, out),
        CliCommand::Outbox(args) => outbox::run(args, out),
        CliCommand::Namespace(args) => namespace::run(args, out),
        CliCommand::Token(args) => token::run(args, out),
        CliCommand::Audit(args) => audit::run(args, out),
        CliCommand::Cluster(args) => cluster::run(args, out),
        CliCommand::Node(args) => node::run(args, out),
        CliCommand::Top(args) => top::run(args, out),
        CliCommand::Bench(args) => windlass_bench::run(args, out),
        CliCommand::Backup(args) => backup::run(args, out),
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
        // Escape control characters, because the text may contain user data such as the error of a job.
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

impl From<ConfigError> for CliError {
    fn from(error: ConfigError) -> CliError {
        CliError::usage(error.0)
    }
}

#[cfg(test)]
mod tests {
    /// clap detects conflicting flags only when it builds the command tree in a debug build.
    #[test]
    fn command_line_definition_has_no_conflicting_flags() {
        super::command().debug_assert();
    }

    #[test]
    fn help_page_of_every_command_begins_with_examples() {
        for command in super::command().get_subcommands().filter(|command| command.get_name() != "version") {
            let help = command.get_before_help().map(ToString::to_string).unwrap_or_default();
            let lines: Vec<_> = help.lines().filter(|line| !line.starts_with("  # ")).collect();
            assert!(
                lines.join("\n").starts_with("Examples:\n  windlass "),
                "windlass {} --help",
                command.get_name()
            );
        }
    }

    /// clap wraps every line at the width of the terminal. That garbles an example that is too long, and a
    /// paragraph that already contains line breaks.
    #[test]
    fn help_examples_fit_into_80_columns_and_paragraphs_have_no_line_breaks() {
        fn check(command: &clap::Command) {
            let help = command.get_before_help().map(ToString::to_string).unwrap_or_default();
            for line in help.split("\n\n").flat_map(|paragraph| paragraph.lines().skip(1)) {
                assert!(line.starts_with("  ") && line.chars().count() <= 80, "{line}");
            }
            command.get_subcommands().for_each(check);
        }
        check(&super::command());
    }
}
