//! `windlass doctor`: checks the store of a stopped server for damage.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::json;
use windlass_broker::schedules::Zones;
use windlass_core::catalog::decode_catalog;

use super::error::{CliError, Exit};
use super::keys::KeysFlag;
use super::output::{Output, bytes, count};
use super::store::findings::Finding;
use crate::config::{ServerFlags, environment, resolve};
use crate::store::cipher::{Fingerprint, Fingerprints, Keys};
use crate::store::{Damage, OpenError, StoreReport, examine_with_catalog, is_in, namespaces};

/// The advice that is printed if the store is damaged.
const ADVICE: &str = "keep the damaged directory, and restore the store from a backup with `windlass backup \
    DIR --from SOURCE`, or save the intact data with `windlass store repair FROM TO`";

/// Arguments of `windlass doctor`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass doctor --data-dir /var/lib/windlass
  windlass doctor --json | jq '.checks[] | select(.ok | not)'

Stop the server that uses the directory first. This command does not modify the store.")]
pub(crate) struct DoctorArgs {
    /// Data directory to check [default: the data_dir of the server configuration]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    keys: KeysFlag,
}

/// Runs `windlass doctor`.
///
/// # Errors
/// Fails with exit code 6 if a check failed, 3 if there is no store, 4 if a server has the store open, and 1
/// if the store cannot be examined.
pub(crate) fn run(args: DoctorArgs, out: Output) -> Result<(), CliError> {
    let (dir, keys) = match args.data_dir {
        Some(dir) => (dir, args.keys.read()?),
        None => {
            let config = resolve(&ServerFlags::default(), &environment)?.config;
            (config.data_dir, args.keys.read_or(config.keys)?)
        }
    };
    if !is_in(&dir).map_err(|e| open_error(&e))? {
        let text =
            format!("doctor: there is no store in {}; pass its directory with --data-dir", dir.display());
        return Err(CliError::new(Exit::NotFound, text));
    }
    let (report, mut catalog) = examine_with_catalog(&dir, &keys).map_err(|e| open_error(&e))?;
    catalog.remove(&namespaces::id_key());
    let mut checks = checks(&report);
    let (mut damaged, mut in_use) = (report.damage.len(), report.keys.clone());
    let catalog =
        decode_catalog(&catalog).map_err(|e| CliError::new(Exit::CheckFailed, format!("doctor: {e}")))?;
    // The catalog reveals missing directories. The listing is needed too, because damage can hide a record.
    let others = catalog.active().filter(|record| !record.name.is_default());
    let mut others: BTreeSet<PathBuf> = others.map(|record| namespaces::directory(&dir, record)).collect();
    others.extend(namespaces::directories(&dir).map_err(|e| open_error(&e))?);
    for other in others {
        let (finding, places) = check_namespace(&other, &keys, &mut in_use)?;
        checks.push(finding);
        damaged += places;
    }
    checks.extend(Finding::of_keys(&in_use));
    if out.json {
        let all: Vec<_> = checks.iter().map(Finding::json).collect();
        out.json_value(&json!({ "ok": damaged == 0, "checks": all, "report": report, "time_zones": Zones::of_system().json() }))?;
    } else {
        print(&checks, &report, out)?;
    }
    match damaged {
        0 => Ok(()),
        damaged => {
            let places = if damaged == 1 {
                "damage in one place".to_owned()
            } else {
                format!("damage in {damaged} places")
            };
            Err(CliError::new(
                Exit::CheckFailed,
                format!("doctor: the store in {} has {places}; {ADVICE}", dir.display()),
            ))
        }
    }
}

/// Examines the store of a namespace. Returns one finding, and the number of damaged places. Adds its
/// keys to `in_use`.
fn check_namespace(dir: &Path, keys: &Keys, in_use: &mut Fingerprints) -> Result<(Finding, usize), CliError> {
    let (places, summary) = if is_in(dir).map_err(|e| open_error(&e))? {
        let (report, entries) = examine_with_catalog(dir, keys).map_err(|e| open_error(&e))?;
        // The keys of a plain namespace are empty, which would hide it.
        in_use.extend(report.keys.iter().copied().chain(report.keys.is_empty().then_some(Fingerprint::NONE)));
        let summary = format!(
            "{} blocks and {} journal segments are intact",
            report.blocks_checked,
            report.segments.len()
        );
        let mut places: Vec<String> = report.damage.iter().map(ToString::to_string).collect();
        let is_own = |id: &bytes::Bytes| dir.to_string_lossy().ends_with(&namespaces::suffix(id));
        if places.is_empty() && entries.get(&namespaces::id_key()).is_some_and(|id| !is_own(id)) {
            places.push("the directory contains the store of another namespace".to_owned());
        }
        (places, summary)
    } else {
        (vec!["the directory is missing or contains no store".to_owned()], String::new())
    };
    let (ok, name) = (places.is_empty(), dir.file_name().unwrap_or_default().display());
    let detail = format!("{name}: {}", if ok { summary } else { places.join("; ") });
    Ok((Finding { name: "namespace", ok, detail, advice: if ok { "" } else { ADVICE } }, places.len()))
}

fn open_error(error: &OpenError) -> CliError {
    // Failing to examine the store does not mean that it is damaged.
    let exit = match error {
        OpenError::Locked { .. } => Exit::Refused,
        OpenError::Key(_) => Exit::Usage,
        OpenError::Damaged(_) => Exit::CheckFailed,
        _ => Exit::Failure,
    };
    CliError::new(exit, format!("doctor: {error}"))
}

/// Summarises the report as one finding for each part of the store, such as the manifest or the journal. Each
/// damaged spot is listed under the part that its file belongs to.
fn checks(report: &StoreReport) -> Vec<Finding> {
    let areas = [
        (
            "manifest",
            format!("epoch {}, checkpoint at commit {}", report.epoch, count(report.checkpoint_lsn)),
        ),
        (
            "journal",
            format!(
                "{} segments, last commit {}, {} writes to apply at the next start",
                report.segments.len(),
                count(report.last_lsn),
                count(report.recent_writes)
            ),
        ),
        (
            "directory",
            format!(
                "{} keys in {} blocks ({}); {} of values are stored in the journal",
                count(report.pairs),
                count(report.blocks),
                bytes(report.block_bytes),
                bytes(report.value_bytes)
            ),
        ),
        (
            "blocks",
            format!(
                "{} of {} blocks were read and are intact",
                count(report.blocks_checked),
                count(report.blocks)
            ),
        ),
    ];
    areas
        .into_iter()
        .map(|(name, summary)| {
            let places: Vec<_> = report.damage.iter().filter(|d| area(d, &report.data_dir) == name).collect();
            let ok = places.is_empty();
            let damage_text = places.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            Finding {
                name,
                ok,
                detail: if ok { summary } else { damage_text },
                advice: if ok { "" } else { ADVICE },
            }
        })
        .collect()
}

fn area(damage: &Damage, dir: &Path) -> &'static str {
    let below = damage.file.strip_prefix(dir).unwrap_or(&damage.file);
    let first = below.iter().next().and_then(|part| part.to_str()).unwrap_or_default();
    match first {
        "journal" => "journal",
        name if name.starts_with("directory") => "directory",
        name if name.starts_with("rest") => "blocks",
        _ => "manifest",
    }
}

fn print(checks: &[Finding], report: &StoreReport, out: Output) -> Result<(), CliError> {
    checks.iter().try_for_each(|check| check.print(out))?;
    let zones = Zones::of_system().to_string();
    report.notes.iter().chain([&zones]).try_for_each(|text| out.line(format!("note  {text}")))
}
