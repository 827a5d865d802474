//! `windlass store repair`: writes a new store from the intact parts of a damaged one, and reports the loss.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use windlass_broker::clock::Clock;
use windlass_core::namespace::NamespaceName;

use crate::cli::backup::refusal;
use crate::cli::error::{CliError, Exit};
use crate::cli::keys::KeysFlag;
use crate::cli::output::{Output, count, jobs};
use crate::store::backup::Destination;
use crate::store::repair::{RepairError, Repaired, repair};
use crate::store::{OpenError, StoreConfig};

/// The name of the report in the new store.
const REPORT: &str = "REPAIR.json";

/// Arguments of `windlass store repair`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass store repair /var/lib/windlass /var/lib/windlass-repaired --dry-run
  windlass store repair /var/lib/windlass /var/lib/windlass-repaired

A recent backup usually loses less. Exits with 0 if nothing was lost, and with 6 otherwise.")]
pub(super) struct RepairArgs {
    /// The damaged data directory, which is not changed
    from: PathBuf,
    /// A new or empty directory for the repaired store
    to: PathBuf,
    /// Repair only the store of this namespace; TO can then replace its folder
    #[arg(long, value_name = "NAME")]
    namespace: Option<NamespaceName>,
    /// Only report; the repaired store is still written beside TO, and then deleted
    #[arg(long)]
    dry_run: bool,
    /// The store had no access tokens, so do not turn authentication on in case they were lost
    #[arg(long)]
    no_tokens: bool,
    #[command(flatten)]
    keys: KeysFlag,
}

pub(super) fn run(args: &RepairArgs, out: Output) -> Result<(), CliError> {
    let RepairArgs { from, to, namespace, dry_run, no_tokens, keys } = args;
    let keys = keys.read()?;
    if [from, to].iter().any(|path| path.to_string_lossy().contains("://")) {
        return Err(CliError::usage("store: a repair reads and writes data directories, not databases"));
    }
    super::check_exists(&StoreConfig::sled(from))?;
    if existing_part(to).zip(existing_part(from)).is_some_and(|(to, from)| to.starts_with(from)) {
        return Err(CliError::usage("store: choose a directory outside the damaged one"));
    }
    let destination = Destination::prepare(to).map_err(refusal)?;
    let bar = out.bar(None, "{spinner} repairing [{elapsed}]");
    bar.enable_steady_tick(Duration::from_millis(100));
    let reports = repair(
        (from, destination.staging()),
        &keys,
        namespace.as_ref(),
        !no_tokens,
        Clock::system().now().wall,
    );
    bar.finish_and_clear();
    let reports = reports.map_err(|error| {
        let is_in_use = matches!(error, RepairError::Open(OpenError::Locked { .. }));
        CliError::new(if is_in_use { Exit::Refused } else { Exit::Failure }, format!("store: {error}"))
    })?;
    let is_complete = reports.iter().all(|report| report.lost.is_empty());
    let report = json!({ "complete": is_complete, "namespaces": reports });
    let outcome = if *dry_run {
        "this was a dry run; add --json to list the ids".to_owned()
    } else {
        File::create(destination.staging().join(REPORT))
            .and_then(|mut file| {
                file.write_all(format!("{report:#}\n").as_bytes()).and_then(|()| file.sync_all())
            })
            .map_err(|error| CliError::failure(format!("store: cannot write {REPORT}: {error}")))?;
        // Exit code 6 must always mean that the repaired store exists.
        destination.finish().map_err(|error| CliError::failure(format!("store: {error}")))?;
        format!("the repaired store is in {}, with the details in {REPORT}", to.display())
    };
    if out.json {
        out.json_value(&report)?;
    } else {
        reports.iter().try_for_each(|report| print(report, out))?;
        out.line(outcome)?;
    }
    if is_complete {
        return Ok(());
    }
    Err(CliError::new(
        Exit::CheckFailed,
        "store: data is or may be lost; read the report before you resume the queues",
    ))
}

/// Returns the real path of `path`, or of its nearest ancestor that exists.
fn existing_part(path: &Path) -> Option<PathBuf> {
    std::path::absolute(path).ok()?.ancestors().find_map(|it| it.canonicalize().ok())
}

fn print(Repaired { name, records, lost, effects, .. }: &Repaired, out: Output) -> Result<(), CliError> {
    let verdict = if lost.is_empty() { ", nothing is lost" } else { "" };
    out.line(format!("namespace {name}: {} records are intact{verdict}", count(*records)))?;
    if !lost.ranges.is_empty() {
        out.line(format!("  lost records: {}", count(lost.ranges.iter().map(|range| range.records).sum())))?;
    }
    if lost.commits > 0 {
        let effect = "content unknown; any change may be undone, also the revocation of a token";
        out.line(format!("  lost commits: {}, {effect}", count(lost.commits)))?;
    }
    if !lost.doubts.is_empty() {
        out.line("  check `windlass token list`, because a revoked token may be valid again")?;
    }
    for queue in &effects.queues {
        let mut parts = vec![format!("{} kept", jobs(queue.kept))];
        for (ids, what) in [(&queue.lost, "lost"), (&queue.lost_or_finished, "lost unless they had finished")]
        {
            parts.extend((!ids.is_empty()).then(|| format!("{} {what}", count(ids.len() as u64))));
        }
        parts.extend(queue.may_lack_others.then(|| "others may be missing".to_owned()));
        out.line(format!("  queue {} is paused: {}", queue.name, parts.join(", ")))?;
    }
    lost.doubts.iter().chain(&effects.notes).try_for_each(|note| out.line(format!("  {note}")))
}
