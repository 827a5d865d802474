//! `windlass import rabbitmq` creates what a `definitions.json` of RabbitMQ describes.
//!
//! `definitions` reads the file, `objects` turns it into declarations, and `tokens` suggests
//! tokens for its users. The server checks each declaration as it would that of an AMQP client.

mod crontab;
mod crontab_file;
mod crontab_names;
mod definitions;
mod objects;
mod session;
mod tokens;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde::Serialize;
use windlass_core::access::Caller;
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{Declaration, Declared};
use windlass_core::routing::{Topology, TopologyLimits};

pub use self::crontab_file::fuzz_crontab;
use self::definitions::Definitions;
use self::session::Import;
use super::connect::{ClientCommand, block_on};
use super::error::CliError;
use super::output::{Output, one_line};
use super::value;
use windlass_broker::definitions::import::rehearse;
use windlass_broker::definitions::policies::{Policies, PolicyLists};

/// The maximum number of characters in a line of the report.
const LINE_CHARS_MAX: usize = 2_000;

const EXAMPLES: &str = "\
Examples:
  windlass import rabbitmq definitions.json --dry-run
  windlass import rabbitmq definitions.json";

/// Arguments of `windlass import`.
pub(crate) type ImportArgs = ClientCommand<ImportVerb>;

/// The subcommands of `windlass import`.
#[derive(Debug, clap::Subcommand)]
#[command(before_help = EXAMPLES)]
pub(crate) enum ImportVerb {
    /// Create a shell schedule for each line of a crontab
    Crontab(crontab::CrontabArgs),
    /// Import the virtual hosts, queues, exchanges, bindings and policies of RabbitMQ
    #[command(before_help = EXAMPLES)]
    Rabbitmq {
        /// The file from `rabbitmqctl export_definitions`, or - to read stdin
        #[arg(value_parser = clap::builder::TypedValueParser::map(clap::builder::PathBufValueParser::new(), value::bare_path))]
        file: PathBuf,
        /// Print what would happen, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Delete the stored policies of the file's virtual hosts that are not in the file
        #[arg(long)]
        replace_policies: bool,
        /// Do not ask for confirmation if new limits delete jobs or messages
        #[arg(long, short)]
        yes: bool,
    },
}

/// The result of an import.
#[derive(Default, Serialize)]
struct Report {
    dry_run: bool,
    namespaces: Vec<Counts>,
    /// The virtual hosts, exchanges, queues and bindings that were not imported, each with the reason.
    refused: Vec<String>,
    /// What was left out or behaves differently.
    notes: Vec<String>,
    /// The commands that create tokens for the users.
    tokens: Vec<String>,
}

/// The numbers of exchanges, queues and bindings of one virtual host, by outcome.
#[derive(Default, Serialize)]
struct Counts {
    virtual_host: String,
    namespace: NamespaceName,
    is_new: bool,
    created: u64,
    changed: u64,
    unchanged: u64,
    refused: u64,
}

/// Reads a file, or stdin for `-`.
fn read_text(path: &Path, bytes_max: u64) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = match path.as_os_str() == "-" {
        true => std::io::stdin().take(bytes_max + 1).read_to_end(&mut bytes),
        false => File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes)),
    };
    if read.map_err(|error| format!("cannot be read: {error}"))? as u64 > bytes_max {
        return Err(format!("is larger than {} MiB", bytes_max >> 20));
    }
    windlass_core::text::utf8(&bytes).map(str::to_owned).map_err(|error| error.to_string())
}

/// Runs `windlass import`.
pub(crate) fn run(args: ImportArgs, out: Output) -> Result<(), CliError> {
    let (file, dry_run, replace_policies, yes) = match args.verb {
        ImportVerb::Crontab(crontab) => return block_on(crontab::run(&args.client, crontab, out)),
        ImportVerb::Rabbitmq { file, dry_run, replace_policies, yes } => {
            (file, dry_run, replace_policies, yes)
        }
    };
    let definitions =
        Definitions::read(&file).map_err(|why| CliError::usage(format!("{}: {why}", file.display())))?;
    block_on(async move {
        let mut report = Report { dry_run, notes: definitions.left_out(), ..Report::default() };
        let namespaces = namespaces(&definitions, args.client.named_namespace()?.as_ref(), &mut report);
        let mut imports = Vec::new();
        for (host, namespace) in &namespaces {
            match definitions.policies_of(host).and_then(|lists| Policies::of(lists, &mut Vec::new())) {
                Ok(_) => imports.push(Import::new(host, namespace)),
                Err(why) => {
                    report.refused.push(format!("virtual host {host:?}: {why}; correct it in the file"));
                }
            }
        }
        let notes = &mut report.notes;
        if !session::run(&args.client, &definitions, replace_policies, &mut imports, (dry_run, yes), notes)
            .await?
        {
            super::output::note("nothing was changed");
            return Ok(());
        }
        for Import { host, namespace, objects, is_new, outcomes } in imports {
            report.count(
                Counts { virtual_host: host, namespace, is_new, ..Counts::default() },
                &objects,
                outcomes,
            );
        }
        report.tokens = tokens::commands(&definitions, &namespaces, args.client.token()?.is_some());
        if out.json {
            out.json_value(&report)?;
        } else {
            report.print(out)?;
        }
        match report.refused.len() {
            0 => Ok(()),
            count => Err(CliError::failure(format!("import: {count} of the objects cannot be imported"))),
        }
    })
}

/// Returns the namespace of each virtual host to import. If the command names a namespace, that one selects
/// its virtual host, or receives the file's only virtual host `/`.
fn namespaces(
    definitions: &Definitions,
    own: Option<&NamespaceName>,
    report: &mut Report,
) -> BTreeMap<String, NamespaceName> {
    let (hosts, mut found) = (definitions.virtual_hosts(), BTreeMap::<String, NamespaceName>::new());
    let root = own.filter(|_| hosts.len() == 1).cloned().unwrap_or_default();
    for host in hosts {
        // The export of one virtual host can go into any namespace.
        let named = if own.is_some() && definitions.names_its_host() { "/" } else { host };
        let why = match NamespaceName::of_virtual_host(named).map(|name| name.unwrap_or_else(|| root.clone()))
        {
            Err(error) => error.0,
            Ok(name) if own.is_some_and(|own| *own != name) => {
                report.notes.push(format!(
                    "virtual host {host:?}: skipped, because the command or its token names another namespace"
                ));
                continue;
            }
            Ok(name) if found.values().any(|taken| *taken == name) => {
                format!("another virtual host is also the namespace {name}")
            }
            Ok(name) => {
                found.insert(host.to_owned(), name);
                continue;
            }
        };
        report
            .refused
            .push(format!("virtual host {host:?}: {why}; rename it in the file and in its clients"));
    }
    found
}

/// Imports `bytes` as RabbitMQ's definitions into an empty topology. This is the entry point for fuzzing.
///
/// # Panics
/// If an object has no outcome, or a suggested shell command has several lines.
pub fn fuzz_definitions(bytes: &[u8]) {
    let Ok(definitions) = Definitions::parse(&String::from_utf8_lossy(bytes)) else { return };
    let mut report = Report { notes: definitions.left_out(), ..Report::default() };
    let namespaces = namespaces(&definitions, None, &mut report);
    for host in namespaces.keys() {
        let (stored, replace) = (PolicyLists::default(), false);
        let Ok(objects) = objects::of(&definitions, host, stored, replace, &mut report.notes) else {
            continue;
        };
        let (empty, limits) = (Topology::default(), TopologyLimits::default());
        let outcomes = rehearse(empty, limits, &Caller::process(), &objects, |_| None);
        assert_eq!(outcomes.len(), objects.len());
        report.count(Counts::default(), &objects, outcomes);
    }
    for command in tokens::commands(&definitions, &namespaces, true) {
        assert!(!command.contains('\n'), "{command:?}");
    }
}

impl Report {
    fn count(&mut self, mut counts: Counts, objects: &[Declaration], outcomes: Vec<Declared>) {
        for (object, outcome) in objects.iter().zip(outcomes) {
            match outcome {
                Declared::Described { is_changed, text, .. } => {
                    let (host, label) = (&counts.virtual_host, objects::label(object));
                    let lines = text.lines().filter(|line| !line.is_empty());
                    self.notes.extend(lines.map(|line| format!("in {host}, {label}: {line}")));
                    let is_counted = !matches!(object, Declaration::Policies { .. });
                    *(if is_changed { &mut counts.changed } else { &mut counts.unchanged }) +=
                        u64::from(is_counted);
                }
                Declared::Changed | Declared::Unchanged if matches!(object, Declaration::Policies { .. }) => {
                }
                Declared::Created => counts.created += 1,
                Declared::Changed => {
                    counts.changed += 1;
                    let (object_name, now) = (objects::label(object), objects::policy_text(object));
                    self.notes.push(format!(
                        "in {}, {object_name}: its policy changes to {now}",
                        counts.virtual_host
                    ));
                }
                Declared::Unchanged | Declared::Policies(_) => counts.unchanged += 1,
                Declared::Refused(why) => {
                    counts.refused += 1;
                    self.refused.push(format!(
                        "{} in {}: {why}",
                        objects::label(object),
                        counts.virtual_host
                    ));
                }
            }
        }
        self.namespaces.push(counts);
    }

    fn print(&self, out: Output) -> Result<(), CliError> {
        let row = |counts: &Counts| {
            let namespace = format!("{}{}", counts.namespace, if counts.is_new { " (new)" } else { "" });
            let numbers =
                [counts.created, counts.changed, counts.unchanged, counts.refused].map(|n| n.to_string());
            [counts.virtual_host.clone(), namespace].into_iter().chain(numbers).map(Into::into).collect()
        };
        let headers = ["VIRTUAL HOST", "NAMESPACE", "CREATED", "CHANGED", "UNCHANGED", "REFUSED"];
        out.table(&headers, self.namespaces.iter().map(row).collect())?;
        for (title, lines) in [
            ("Not imported:", &self.refused),
            ("Left out or different:", &self.notes),
            ("Passwords are not imported. Create these tokens, and use them as the passwords:", &self.tokens),
        ] {
            if !lines.is_empty() {
                out.line(format!("\n{title}"))?;
            }
            lines.iter().try_for_each(|line| out.line(format!("  {}", one_line(line, LINE_CHARS_MAX))))?;
        }
        if self.dry_run { out.line("\nThis was a dry run, so nothing has changed.") } else { Ok(()) }
    }
}
