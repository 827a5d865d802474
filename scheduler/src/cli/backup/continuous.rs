//! The commands that read a continuous backup: `windlass backup --from` and `windlass store check`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use indicatif::ProgressBar;
use serde_json::json;
use windlass_core::backup::{ALL_NAMES, Contents, Period, Target, TargetError};

use super::{BackupArgs, on_signal, refusal, show_progress};
use crate::cli::connect::block_on;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Output, count};
use crate::cli::store::findings::Finding;
use crate::cli::store::rollback::{self, States};
use crate::cli::value;
use crate::config::uses_role;
use crate::rng::Rng;
use crate::store::backup::{Destination, Location, Restore, RestoreError, Restored, clear};

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Credentials {
    /// Sign in to a bucket with the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or with the role of
    /// the machine [default: keys]
    #[arg(long = "backup-credentials", env = "WINDLASS_BACKUP_CREDENTIALS", value_name = "keys|role", value_parser = uses_role)]
    pub(in crate::cli) with_role: Option<bool>,
}

impl Credentials {
    fn open(&self, location: &Location) -> Result<Arc<dyn Target>, CliError> {
        location
            .open(self.with_role == Some(true))
            .map_err(|why| CliError::usage(format!("{location}: {why}")))
    }
}

/// The flags of `windlass store check` for a continuous backup.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct TargetChecks {
    /// For a continuous backup: also write, list, read and delete a test object
    #[arg(long)]
    pub(in crate::cli) write: bool,
    /// For a continuous backup: also read every object and check its checksum
    #[arg(long)]
    pub(in crate::cli) verify: bool,
    #[command(flatten)]
    pub(in crate::cli) credentials: Credentials,
}

pub(in crate::cli) fn location(text: &str) -> Result<Location, CliError> {
    Location::parse(text).map_err(|why| CliError::usage(format!("the place of the backup is {why}")))
}

fn explain(location: &Location, error: RestoreError) -> CliError {
    let exit = match error {
        RestoreError::Import(error) => return refusal(error),
        RestoreError::NotFound(_) => Exit::NotFound,
        RestoreError::Target(TargetError::Failed(_)) => Exit::Unreachable,
        _ => Exit::CheckFailed,
    };
    CliError::new(exit, format!("{location}: {error}"))
}

pub(super) fn restore(
    args: &BackupArgs,
    location: Location,
    bar: &ProgressBar,
    out: Output,
) -> Result<(), CliError> {
    if let Some(at) = args.at.filter(|at| *at > value::now()) {
        return Err(CliError::usage(format!(
            "--at {} is in the future; check its time zone",
            at.to_rfc3339()
        )));
    }
    let (target, only, at) = (args.credentials.open(&location)?, args.client.named_namespace()?, args.at);
    let (replaced, has_choice) = (args.replaced()?, args.tokens.is_given());
    let staged = block_on(async {
        let mut progress = show_progress(bar.clone(), on_signal()?);
        let destination = Destination::prepare(&args.dir).map_err(refusal)?;
        let work = move || -> Result<_, CliError> {
            let dir = destination.staging();
            let mut restore = |at| {
                Restore::new(&*target, at, &mut progress).and_then(|restore| match &only {
                    Some(name) => restore.only(dir, name),
                    None => restore.all(dir, &location.to_string()),
                })
            };
            let mut later = replaced;
            if at.is_some() && later.is_none() {
                // Only the last state shows what has been revoked or fired since that time.
                later = Some(match restore(None) {
                    Ok(last) => complete_states(dir, &last)?,
                    Err(RestoreError::NotFound(_) | RestoreError::Target(TargetError::Damaged(_))) => {
                        States::new()
                    }
                    Err(error) => return Err(explain(&location, error)),
                });
                clear(dir).map_err(refusal)?;
            }
            let restored = restore(at).map_err(|error| explain(&location, error))?;
            if later.is_none() && (has_choice || restored.iter().any(|one| one.problem.is_some())) {
                later = Some(complete_states(dir, &restored)?);
            }
            Ok((destination, restored, later))
        };
        tokio::task::spawn_blocking(work).await.map_err(|error| CliError::failure(error.to_string()))?
    });
    bar.finish_and_clear();
    let ((destination, restored, later), dir) = (staged?, args.dir.to_string_lossy());
    later.iter().try_for_each(|later| args.correct(destination.staging(), later))?;
    destination.finish().map_err(refusal)?;
    if out.json {
        out.json_value(&json!({ "dir": dir, "namespaces": restored }))?;
    } else {
        restored.iter().try_for_each(|one| out.line(describe(one)))?;
    }
    if restored.iter().any(|one| one.problem.is_some()) {
        return Err(CliError::new(
            Exit::CheckFailed,
            format!("{dir} can be used, but may lack changes; see above"),
        ));
    }
    Ok(())
}

/// Reads the namespaces in `dir` that have all changes of the target.
fn complete_states(dir: &Path, restored: &[Restored]) -> Result<States, CliError> {
    let mut states = rollback::read(&rollback::directory(dir), &BTreeMap::new())?;
    states.retain(|name, _| restored.iter().any(|one| one.namespace == *name && one.problem.is_none()));
    Ok(states)
}

fn describe(Restored { namespace, reached, problem, abandoned, .. }: &Restored) -> String {
    let content = reached.map_or_else(
        || "without any data".to_owned(),
        |at| format!("with everything that was confirmed before {}", at.to_rfc3339()),
    );
    let problem = problem.as_ref().map(|why| format!("; it ends there because {why}")).unwrap_or_default();
    let notes = String::from_iter(abandoned.iter().map(|text| format!("\n  note: {text}")));
    format!("restored namespace {namespace} {content}{problem}{notes}")
}

/// Writes beside the folders, which would belong to the wrong user if this command created them.
fn try_writing(target: &dyn Target) -> Result<String, TargetError> {
    let names = [format!("0-check-{:016x}", Rng::system().u64())];
    target.put("", &names[0], "test".into())?;
    let (listed, read) = (target.list("", ALL_NAMES), target.get("", &names));
    target.delete("", &names)?;
    read.into_iter().try_for_each(|body| body.map(drop))?;
    match listed?.contains(&names[0]) {
        true => Ok("an object was written, listed, read and deleted".to_owned()),
        false => {
            Err(TargetError::Failed("a new object is not listed at once, which the backup needs".to_owned()))
        }
    }
}

pub(in crate::cli) fn check(location: &Location, flags: &TargetChecks) -> Result<Vec<Finding>, CliError> {
    if matches!(location, Location::Directory(dir) if matches!(crate::store::is_in(dir), Ok(true))) {
        return Err(CliError::usage(format!(
            "{location} is a data directory or a full backup; check it with `windlass doctor --data-dir`"
        )));
    }
    let (target, failed) =
        (flags.credentials.open(location)?, |error: TargetError| explain(location, error.into()));
    let finding = |name, result: Result<String, TargetError>| Finding {
        name,
        ok: result.is_ok(),
        detail: result.unwrap_or_else(|error| error.to_string()),
        advice: "",
    };
    let contents = Contents::read(&*target).map_err(failed)?;
    let omissions = contents.omissions(&*target).map_err(failed)?;
    let (periods, mut findings) = (contents.restorable(&*target, &omissions).map_err(failed)?, Vec::new());
    if periods.is_empty() {
        // A new target is checked with --write.
        let detail = "there is no complete backup here".to_owned();
        findings.push(Finding { name: "backup", ok: flags.write, detail, advice: "" });
    } else {
        findings.push(finding("run", Ok(contents.newest_run().to_owned())));
    }
    let mut previous = None;
    for Period { store, namespace, times, .. } in periods {
        let gap = if previous.replace(store) == Some(store) { ", after a gap" } else { "" };
        // A clock that was ahead has dated changes in the future, and such a time cannot be chosen.
        let end = value::now().max(*times.start()).min(*times.end());
        let [from, to] = [*times.start(), end].map(|at| at.to_rfc3339());
        findings.push(finding("period", Ok(format!("{namespace}{gap}: {from} to {to}"))));
    }
    for omission in &omissions {
        if let Some(base) = contents.bases_for(omission.store, None).first() {
            let detail = format!("{}: {}", base.namespace, omission.text);
            findings.push(Finding { name: "changes", ok: !omission.needs_repair(), detail, advice: "" });
        }
    }
    let with_remedy = |error| match error {
        TargetError::Damaged(_) => TargetError::Failed(format!(
            "{error}; for new full copies, restart the server once with --backup-take-over {}; the old object \
             is reported until it expires",
            contents.newest_run()
        )),
        other => other,
    };
    let missing = contents.check_names(&*target).err();
    findings.extend(missing.map(|error| finding("objects", Err(with_remedy(error)))));
    findings.extend(flags.write.then(|| finding("write", try_writing(&*target))));
    let verify =
        || contents.verify(&*target).map(|objects| format!("all {} objects are intact", count(objects)));
    findings.extend(flags.verify.then(|| finding("verify", verify().map_err(with_remedy))));
    Ok(findings)
}
