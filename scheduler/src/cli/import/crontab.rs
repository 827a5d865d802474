//! `windlass import crontab` creates a shell schedule for each line of a crontab.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::json;
use windlass_broker::schedules::Zones;
use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{GroupLimits, ops};
use windlass_core::schedule::{BadSchedule, CatchUp, ScheduleOptions, ScheduleSpec, When, validate_in};
use windlass_core::shown::{shell_word, shown};

use super::crontab_file::{Entry, REBOOT, parse, word};
use super::crontab_names;
use crate::cli::connect::{ClientArgs, Server};
use crate::cli::error::CliError;
use crate::cli::output::{Output, cell};
use crate::cli::{shell, value};

/// The header with the name of the import that has created a schedule.
const SOURCE: &str = "crontab";
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The group of each new line is this and the name of its schedule.
const GROUP_PREFIX: &str = "cron/";
/// The number of runs of one line that may run at once, unless the operator has set another. A line that
/// hangs then leaves slots for the others, even with a worker's default of four.
const RUNS_AT_ONCE: u32 = 2;
/// The options with which a worker runs commands as cron does.
const WORKER_OPTIONS: &str = "--shell --concurrency 64 --stop-timeout never";
/// The words of the shell with which a command can begin.
const BUILT_IN: [&str; 12] =
    ["cd", "command", "eval", "exec", "export", "for", "if", "set", "source", "time", "ulimit", "umask"];

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  crontab -l | windlass import crontab - --dry-run
  windlass import crontab /etc/cron.d/shop --user shop --queue shop")]
pub(crate) struct CrontabArgs {
    /// The crontab, or - to read stdin
    file: PathBuf,
    /// Take the lines of this user, from a file with a user column
    #[arg(long, value_parser = value::name)]
    user: Option<String>,
    /// The file has no user column, although it seems to have one
    #[arg(long, conflicts_with = "user")]
    no_user: bool,
    /// Queue of the jobs
    #[arg(long, short, default_value = "default")]
    queue: QueueName,
    /// Time zone of the lines without CRON_TZ [default: that of this machine]
    #[arg(long, value_parser = value::bare)]
    zone: Option<String>,
    /// Name of this crontab, for --prune [default: the name of the file]
    #[arg(long, value_parser = value::name)]
    source: Option<String>,
    /// Delete the schedules of earlier imports whose lines are no longer in this crontab
    #[arg(long)]
    prune: bool,
    /// Print what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
}

struct Line {
    number: usize,
    command: String,
    spec: ScheduleSpec,
}

#[derive(Serialize)]
struct Row {
    line: Option<usize>,
    schedule: String,
    /// `created`, `changed`, `unchanged`, `deleted` or `stale`.
    outcome: &'static str,
    when: String,
}

#[derive(Default, Serialize)]
struct Report {
    dry_run: bool,
    schedules: Vec<Row>,
    refused: Vec<String>,
    notes: BTreeSet<String>,
}

pub(super) async fn run(client: &ClientArgs, args: CrontabArgs, out: Output) -> Result<(), CliError> {
    let mut report = Report { dry_run: args.dry_run, ..Report::default() };
    let file = value::bare_path(args.file.clone());
    let specs = super::read_text(&file, FILE_BYTES_MAX).and_then(|text| args.schedules(&text, &mut report));
    let specs = specs.map_err(|why| CliError::usage(format!("{}: {why}", file.display())))?;
    let server = Server::connect(client).await?;
    let stored = server.call(ops::ListSchedules).await?;
    let paused = BTreeSet::from_iter(stored.iter().filter(|it| it.paused).map(|it| it.spec.name.clone()));
    let mut stored = BTreeMap::from_iter(stored.into_iter().map(|it| (it.spec.name.clone(), it.spec)));
    let (zones, mut has_limit) = (Zones::of_system().database, args.dry_run);
    for Line { number: line, mut spec, .. } in args.named(specs, &stored) {
        if matches!(validate_in(&spec, value::now(), &zones), Err(BadSchedule::Never)) {
            report.notes.insert(format!("line {line} is left out, because no day matches its times"));
            continue;
        }
        let old = stored.remove(&spec.name);
        if let Some(old) = &old {
            // Options that an operator has set since the first import stay.
            (spec.catch_up, spec.options) = (old.catch_up, old.options);
            spec.job = JobSpec { payload: spec.job.payload, ..old.job.clone() };
        }
        // This is the case for new lines, and for those that earlier versions have imported.
        let lacks_group = spec.job.meta().group.is_none();
        if lacks_group {
            run_like_cron(&mut spec);
        }
        if let Some(twin) = stored
            .values()
            .find(|it| old.is_none() && it.queue != spec.queue && it.job.payload == spec.job.payload)
        {
            report.notes.insert(format!(
                "line {line}: schedule {} runs the same command in queue {}",
                twin.name, twin.queue
            ));
        }
        if let Err(error) = validate_in(&spec, value::now(), &zones) {
            report.refused.push(format!("line {line}: {error}"));
            continue;
        }
        if lacks_group && !std::mem::replace(&mut has_limit, true) {
            limit_groups(&server, &args.queue).await?;
        }
        report.add(
            Some(line),
            &spec,
            old.map_or("created", |old| if old == spec { "unchanged" } else { "changed" }),
        );
        if !args.dry_run {
            server
                .call(ops::PutSchedule { spec })
                .await
                .map_err(|error| error.about(format!("line {line}")))?;
        }
    }
    let source = args.source();
    let is_stale = |it: &ScheduleSpec| it.queue == args.queue && it.job.meta().headers.contains(&source);
    // A refused line may be one of the stale schedules, with a typing error.
    let prunes = args.prune && report.refused.iter().all(|why| why.ends_with(REBOOT));
    for spec in stored.into_values().filter(is_stale) {
        report.add(None, &spec, if prunes { "deleted" } else { "stale" });
        if !prunes {
            let text = "stale schedules are no longer in the file, but still fire; --prune deletes them if no line is refused";
            report.notes.insert(text.to_owned());
        } else if !args.dry_run {
            server.call(ops::DeleteSchedule { name: spec.name }).await?;
        }
    }
    report.note_lost_pauses(&paused);
    report.print(&args.queue, out)
}

/// Gives the schedule of a line its group and a live log, and lets it fire after a short restart.
fn run_like_cron(spec: &mut ScheduleSpec) {
    spec.job.meta_mut().live_log = true;
    spec.job.meta_mut().fire_late = true;
    spec.job.options_mut().set_group(Some(format!("{GROUP_PREFIX}{}", spec.name)));
}

/// Limits the runs of each line, unless the queue has a setting for these groups.
async fn limit_groups(server: &Server, queue: &QueueName) -> Result<(), CliError> {
    let groups = format!("{GROUP_PREFIX}*");
    // This fails if the queue does not exist yet. Any other error also fails the next request.
    let known = server.call(ops::ListGroups { queue: queue.clone() }).await.unwrap_or_default();
    if known.limits.iter().all(|it| it.groups != groups) {
        let limits = GroupLimits { at_once: Some(RUNS_AT_ONCE), ..GroupLimits::default() };
        server.call(ops::ChangeGroupLimits::replacing(queue.clone(), groups, limits)).await?;
    }
    Ok(())
}

impl CrontabArgs {
    /// Gives the schedule of each line its name.
    fn named(&self, mut lines: Vec<Line>, stored: &BTreeMap<String, ScheduleSpec>) -> Vec<Line> {
        let mut by_command = BTreeMap::<_, Vec<_>>::new();
        for Line { command, spec, .. } in &mut lines {
            by_command.entry(&*command).or_default().push(spec);
        }
        for (command, specs) in by_command {
            crontab_names::assign(command, self.user.as_deref(), specs, stored);
        }
        lines
    }

    fn source(&self) -> (String, String) {
        let file = self.file.file_name().unwrap_or_default().to_string_lossy();
        let user = self.user.as_ref().map(|user| format!(" {user}")).unwrap_or_default();
        (SOURCE.to_owned(), format!("{}{user}", self.source.as_deref().unwrap_or(&file)))
    }

    fn schedules(&self, text: &str, report: &mut Report) -> Result<Vec<Line>, String> {
        let mut entries = Vec::new();
        for (line, entry) in parse(text) {
            entries.extend(
                entry.map(|it| (line, it)).map_err(|why| report.refused.push(format!("line {line}: {why}"))),
            );
        }
        if let Some(wanted) = &self.user {
            entries.retain_mut(|(line, entry)| match word(&entry.command) {
                (user, command) if user == wanted && !command.is_empty() => {
                    entry.command = command.to_owned();
                    true
                }
                (user, _) => {
                    report.notes.insert(format!(
                        "line {line} is left out: it has no command of {wanted}, and its user is {}",
                        cell(user)
                    ));
                    false
                }
            });
        } else if !self.no_user && self.may_have_users(&entries) {
            return Err("seems to have a user column; pass --user with the user of the worker, or --no-user"
                .to_owned());
        }
        if entries.is_empty() && report.refused.is_empty() {
            return Err(format!(
                "has no commands{}; `windlass schedule delete` removes a schedule",
                if self.user.is_some() { " of this user in a user column" } else { "" }
            ));
        }
        let zone = self.zone.clone().or_else(system_zone);
        let lines = entries.into_iter().map(|(number, entry)| {
            report.note_differences(number, &entry, zone.as_ref());
            Ok(Line { number, spec: self.spec(&entry, zone.as_ref())?, command: entry.command })
        });
        lines.collect()
    }

    fn may_have_users(&self, entries: &[(usize, Entry)]) -> bool {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_command = |name: &str| {
            BUILT_IN.contains(&name) || std::env::split_paths(&path).any(|dir| dir.join(name).exists())
        };
        let is_name = |name: &str| name.chars().all(|it| it.is_alphanumeric() || "-_".contains(it));
        let words = || entries.iter().map(|(_, entry)| word(&entry.command));
        self.file.parent().is_some_and(|dir| dir.ends_with("cron.d"))
            || words().any(|(first, _)| first == "root")
            || words().all(|(first, rest)| is_name(first) && !rest.is_empty() && !rest.starts_with('-'))
                && words().any(|(first, _)| !is_command(first))
    }

    /// Returns the schedule of a line, still without a name. `zone` applies unless the line has its own.
    fn spec(&self, entry: &Entry, zone: Option<&String>) -> Result<ScheduleSpec, String> {
        let zone =
            entry.zone().or(zone).cloned().ok_or("the time zone of this machine is unknown; pass --zone")?;
        let payload = json!({"command": entry.script(), "env": *entry.env, "wait_for_background": true});
        let mut job = JobSpec::new(shell::KIND, Payload::json(payload.to_string()));
        job.options_mut().max_attempts = Some(1);
        job.meta_mut().headers.push(self.source());
        Ok(ScheduleSpec {
            name: String::new(),
            when: When::Cron(entry.times.clone()),
            zone,
            catch_up: CatchUp::Skip,
            queue: self.queue.clone(),
            job,
            options: ScheduleOptions::default(),
        })
    }
}

fn system_zone() -> Option<String> {
    let file = Path::new("/etc/localtime");
    let linked = || Some(file.read_link().ok()?.to_str()?.split_once("zoneinfo/")?.1.to_owned());
    let named = || Some(std::fs::read_to_string("/etc/timezone").ok()?.trim().to_owned());
    if file.exists() { linked().or_else(named) } else { Some("UTC".to_owned()) }
}

impl Report {
    fn add(&mut self, line: Option<usize>, spec: &ScheduleSpec, outcome: &'static str) {
        self.schedules.push(Row {
            line,
            schedule: spec.name.clone(),
            outcome,
            when: crate::cli::schedule::when(spec),
        });
    }

    fn note_differences(&mut self, line: usize, entry: &Entry, zone: Option<&String>) {
        if let Some((own, zone)) = entry.zone().zip(zone).filter(|(own, zone)| own != zone) {
            self.notes.insert(format!(
                "CRON_TZ={own} applies, but the cron of Debian and Ubuntu ignores it and uses {zone}; remove it \
                 to keep those times"
            ));
        }
        for (name, text) in [
            ("MAILTO", "sends no mail; start the server with --alert-url-file to hear of failures"),
            ("RANDOM_DELAY", "delays nothing; a schedule has the option --spread for that"),
            ("TZ", "applies to the commands; CRON_TZ or --zone sets the zone of their times"),
        ] {
            self.notes
                .extend(entry.env.get(name).filter(|it| !it.is_empty()).map(|_| format!("{name} {text}")));
        }
        // A job also waits for a program in another session, as long as that has the job's output open.
        let is_detached = entry.command.contains("setsid ") && entry.command.contains('>');
        if entry.command.trim_end().ends_with('&') && !is_detached {
            self.notes.insert(format!(
                "line {line}: the job waits for its background program; start a daemon with \
                 `setsid PROGRAM >/dev/null 2>&1 &`"
            ));
        }
        if entry.command_and_input().1.is_some() {
            self.notes.insert(format!(
                "line {line}: as in cron, the text after % is the command's input; \\% is a percent sign"
            ));
        }
    }

    /// A line with a changed command gets a new schedule, which would run what an operator has paused.
    fn note_lost_pauses(&mut self, paused: &BTreeSet<String>) {
        if self.schedules.iter().all(|row| row.outcome != "created") {
            return;
        }
        let gone = self.schedules.iter().filter(|row| row.line.is_none() && paused.contains(&row.schedule));
        self.notes.extend(gone.map(|row| {
            format!(
                "the paused schedule {} matches no line; if a new schedule replaces it, pause that one too",
                row.schedule
            )
        }));
    }

    fn print(&self, queue: &QueueName, out: Output) -> Result<(), CliError> {
        if out.json {
            out.json_value(self)?;
        } else {
            let row = |it: &Row| {
                let line = it.line.map_or_else(|| "-".to_owned(), |line| line.to_string());
                let is_pending = self.dry_run && !["unchanged", "stale"].contains(&it.outcome);
                let outcome = format!("{}{}", if is_pending { "would be " } else { "" }, it.outcome);
                vec![line.into(), (&it.schedule).into(), cell(&it.when).into(), outcome.into()]
            };
            out.table(&["LINE", "SCHEDULE", "WHEN", "OUTCOME"], self.schedules.iter().map(row).collect())?;
            self.notes.iter().try_for_each(|text| out.line(format!("note: {}", shown(text))))?;
            self.refused.iter().try_for_each(|text| out.line(format!("not imported: {}", shown(text))))?;
            out.line(match self.dry_run {
                true => "\nThis was a dry run, so nothing has changed.".to_owned(),
                false => format!("\nRun `windlass worker run {WORKER_OPTIONS} --queues {}`, and remove the imported lines from cron.", shell_word(queue.as_str())),
            })?;
        }
        self.refused.first().map_or(Ok(()), |first| {
            Err(CliError::failure(format!("lines that were not imported: {}; {first}", self.refused.len())))
        })
    }
}
