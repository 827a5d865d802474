//! The commands that read a continuous backup: `windlass backup --from` and `windlass store check`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use indicatif::ProgressBar;
use serde_json::json;
use windlass_core::backup::{ALL_NAMES, Contents, Omission, Period, Survey, Target, TargetError};
use windlass_core::time::Timestamp;

use super::{BackupArgs, on_signal, refusal, show_progress, unreadable};
use crate::cli::connect::block_on;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Output, count};
use crate::cli::store::findings::Finding;
use crate::cli::store::rollback::{self, States};
use crate::cli::value;
use crate::config::uses_role;
use crate::rng::Rng;
use crate::store::Keys;
use crate::store::backup::{
    Destination, Location, Packer, Restore, RestoreError, Restored, check_archive, clear,
};

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Credentials {
    /// Sign in to a bucket with the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or with the role of
    /// the machine [default: keys]
    #[arg(long = "backup-credentials", env = "WINDLASS_BACKUP_CREDENTIALS", value_name = "keys|role", value_parser = uses_role)]
    pub(in crate::cli) with_role: Option<bool>,
}

impl Credentials {
    fn open(&self, location: &Location, packer: &Packer) -> Result<Arc<dyn Target>, CliError> {
        location
            .open(self.with_role == Some(true), packer)
            .map_err(|why| CliError::usage(format!("{location}: {why}")))
    }
}

/// The flags of `windlass store check` for a continuous backup.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct TargetChecks {
    /// For a continuous backup: also write, list, read and delete a test object
    #[arg(long)]
    pub(in crate::cli) write: bool,
    /// For a continuous backup: also read every object, and pass only if a restore would be complete
    #[arg(long)]
    pub(in crate::cli) verify: bool,
    /// The time of the restore that --verify tries [default: the last state]
    #[arg(long, value_name = "TIME", requires = "verify", value_parser = value::instant)]
    at: Option<Timestamp>,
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

fn ensure_past(at: Option<Timestamp>) -> Result<(), CliError> {
    at.filter(|at| *at > value::now()).map_or(Ok(()), |at| {
        Err(CliError::usage(format!("--at {} is in the future; check its time zone", at.to_rfc3339())))
    })
}

pub(super) fn restore(
    args: &BackupArgs,
    location: Location,
    bar: &ProgressBar,
    out: Output,
) -> Result<(), CliError> {
    ensure_past(args.at)?;
    let keys = args.keys.read()?;
    let (target, only, at) =
        (args.credentials.open(&location, &Packer::new(&keys))?, args.client.named_namespace()?, args.at);
    let (replaced, has_choice, may_have_tokens) = (args.replaced()?, args.tokens.is_given(), !args.no_tokens);
    let staged = block_on(async {
        let mut progress = show_progress(bar.clone(), on_signal()?);
        let destination = Destination::prepare(&args.dir).map_err(refusal)?;
        let work = move || -> Result<_, CliError> {
            let dir = destination.staging();
            let mut restore = |at| {
                Restore::new(&*target, &keys, at, &mut progress).and_then(|restore| match &only {
                    Some(name) => restore.only(dir, name),
                    None => restore.all(dir, &location.to_string(), may_have_tokens),
                })
            };
            let mut later = replaced;
            if at.is_some() && later.is_none() {
                // Only the last state shows what has been revoked or fired since that time.
                later = Some(match restore(None) {
                    Ok(last) => complete_states(dir, &keys, &last)?,
                    Err(error) if error.is_of_one_namespace() => States::new(),
                    Err(error) => return Err(explain(&location, error)),
                });
                clear(dir).map_err(refusal)?;
            }
            let restored = restore(at).map_err(|error| explain(&location, error))?;
            if later.is_none() && (has_choice || restored.iter().any(|one| one.problem.is_some())) {
                later = Some(complete_states(dir, &keys, &restored)?);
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
        restored.iter().try_for_each(|one| out.line(format!("restored {}", describe(one))))?;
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
fn complete_states(dir: &Path, keys: &Keys, restored: &[Restored]) -> Result<States, CliError> {
    let mut states = rollback::read(&rollback::directory(dir, keys), &BTreeMap::new())?;
    states.retain(|name, _| restored.iter().any(|one| one.namespace == *name && one.problem.is_none()));
    Ok(states)
}

fn describe(restored: &Restored) -> String {
    let Restored { namespace, reached, problem, abandoned, lacks_settings, .. } = restored;
    let content = reached.map_or_else(
        || "without any data".to_owned(),
        |at| format!("with everything that was confirmed before {}", at.to_rfc3339()),
    );
    let problem = problem.as_ref().map(|why| format!("; it ends there because {why}")).unwrap_or_default();
    let settings =
        lacks_settings.then_some("it has no quotas, because they are stored in the namespace default");
    let authentication = restored.enabled_authentication.then_some(
        "access tokens may be lost, so authentication is now on: start the server with --admin-token-file, \
         or repeat the restore with --no-tokens if the server had none",
    );
    let notes = abandoned.iter().map(String::as_str).chain(settings).chain(authentication);
    let notes = String::from_iter(notes.map(|text| format!("\n  note: {text}")));
    format!("namespace {namespace} {content}{problem}{notes}")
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

fn finding(name: &'static str, ok: bool, detail: String) -> Finding {
    Finding { name, ok, detail, advice: "" }
}

/// Runs a restore that writes nothing, and returns one finding for each namespace.
fn try_restore(target: &dyn Target, at: Option<Timestamp>) -> Result<Vec<Finding>, RestoreError> {
    let of_namespace = |one: &Restored| finding("restore", one.problem.is_none(), describe(one));
    // The target decrypts, and a check creates no store.
    match Restore::new(target, &Keys::default(), at, &mut |_| ControlFlow::Continue(()))
        .and_then(Restore::check)
    {
        Ok(restored) => Ok(restored.iter().map(of_namespace).collect()),
        Err(error) if error.is_of_one_namespace() => Ok(vec![finding("restore", false, error.to_string())]),
        Err(error) => Err(error),
    }
}

fn describe_periods(periods: Vec<Period<'_>>) -> impl Iterator<Item = Finding> {
    let mut previous = None;
    periods.into_iter().map(move |Period { store, namespace, times, .. }| {
        let gap = if previous.replace(store) == Some(store) { ", after a gap" } else { "" };
        // A clock that was ahead has dated changes in the future, and such a time cannot be chosen.
        let end = value::now().max(*times.start()).min(*times.end());
        let [from, to] = [*times.start(), end].map(|at| at.to_rfc3339());
        finding("period", true, format!("{namespace}{gap}: {from} to {to}"))
    })
}

/// Returns what the survey has found, and the remedy. `is_whole` says that the restore would be complete.
fn describe_damage(survey: &Survey, is_whole: bool, run: &str) -> Option<Finding> {
    let more = if survey.damaged.len() > 1 {
        format!(", like {} more", survey.damaged.len() - 1)
    } else {
        String::new()
    };
    let damage = survey.damaged.first().map(|path| format!("{}{more}", TargetError::Damaged(path.clone())));
    let remedy = format!("for new full copies, restart the server once with --backup-take-over {run};");
    let text = match (damage, is_whole) {
        (Some(damage), true) => format!("{damage}; no time in the periods above needs it"),
        (Some(damage), false) => format!("{damage}; {remedy} the old object is reported until it expires"),
        (None, false) if survey.lacks_base => {
            format!("a full copy is missing; {remedy} this is not needed if it is still uploading one")
        }
        (None, _) => return None,
    };
    Some(finding(if is_whole { "warning" } else { "objects" }, is_whole, text))
}

fn check_file(path: &Path, keys: &Keys) -> Result<Finding, CliError> {
    let file = File::open(path).map_err(|error| unreadable(path, &error))?;
    let (header, digest) = check_archive(BufReader::new(file), keys).map_err(refusal)?;
    let (records, at) = (count(digest.records), header.taken_at.to_rfc3339());
    Ok(finding("archive", true, format!("{records} records, with everything that was confirmed before {at}")))
}

pub(in crate::cli) fn check(
    location: &Location,
    flags: &TargetChecks,
    keys: &Keys,
) -> Result<Vec<Finding>, CliError> {
    match location {
        Location::Directory(path) if path.is_file() => {
            if flags.write || flags.at.is_some() {
                return Err(CliError::usage("--write and --at need a continuous backup, not an archive"));
            }
            return Ok(vec![check_file(path, keys)?]);
        }
        Location::Directory(dir) if matches!(crate::store::is_in(dir), Ok(true)) => {
            return Err(CliError::usage(format!(
                "{location} is a data directory or a full backup; check it with `windlass doctor --data-dir`"
            )));
        }
        _ => ensure_past(flags.at)?,
    }
    let packer = Packer::new(keys);
    let checked = check_target(&*flags.credentials.open(location, &packer)?, flags);
    let mut findings = checked.map_err(|error| explain(location, error))?;
    // Only a check that has read all objects knows all their keys.
    findings.extend(Finding::of_keys(&packer.seen_keys()).filter(|_| flags.verify));
    Ok(findings)
}

fn check_target(target: &dyn Target, flags: &TargetChecks) -> Result<Vec<Finding>, RestoreError> {
    let written = flags
        .write
        .then(|| try_writing(target))
        .map(|result| finding("write", result.is_ok(), result.unwrap_or_else(|error| error.to_string())));
    let mut contents = Contents::read(target)?;
    if contents.newest_run().is_empty() {
        // A new target is checked with --write.
        let is_new = flags.write && !flags.verify && Contents::any_run(target)?.is_none();
        let backup = finding("backup", is_new, "there is no complete backup here".to_owned());
        return Ok([backup].into_iter().chain(written).collect());
    }
    let (survey, omissions) = (contents.survey(target, flags.verify)?, contents.omissions(target)?);
    let periods = contents.restorable(target, &omissions)?;
    // Only the restore decides whether the check fails. Without --verify, it runs if the names give a reason.
    let is_doubtful = periods.is_empty()
        || survey.lacks_base
        || !survey.damaged.is_empty()
        || omissions.iter().any(Omission::needs_repair);
    let restored = if flags.verify || is_doubtful { try_restore(target, flags.at)? } else { Vec::new() };
    let is_whole = restored.iter().all(|it| it.ok);
    let mut findings = vec![finding("run", true, contents.newest_run().to_owned())];
    findings.extend(describe_periods(periods));
    for omission in &omissions {
        if let Some(base) = contents.bases_for(omission.store, None).first() {
            let detail = format!("{}: {}", base.namespace, omission.text);
            findings.push(finding("changes", is_whole || !omission.needs_repair(), detail));
        }
    }
    findings.extend(restored.into_iter().chain(describe_damage(&survey, is_whole, contents.newest_run())));
    if flags.verify && is_whole && survey.damaged.is_empty() {
        findings.push(finding("verify", true, format!("all {} objects are intact", count(survey.objects))));
    }
    findings.extend(written);
    Ok(findings)
}
