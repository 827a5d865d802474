//! `windlass schedule` manages cron and interval schedules.

mod firings;
mod runs;

use std::time::Duration;

use clap::Subcommand;
use windlass_broker::schedules::Zones;
use windlass_core::job::{JobOptions, header};
use windlass_core::requests::ops::{LastRuns, ListLastRuns};
use windlass_core::requests::{ScheduleView, TOPIC_EXCHANGE, ops};
use windlass_core::schedule::{
    CATCH_UP_DEFAULT, CatchUp, Overlap, ScheduleOptions, ScheduleSpec, When, local_time, weekday_note,
};
use windlass_core::time::{Timestamp, millis};

use super::connect::{ClientCommand, Server, block_on};
use super::error::CliError;
use super::job::flags::JobFlags;
use super::output::{Output, TableCell, cell, count, one_line, payload_text, relative, span};
use super::value;

/// Maximum number of characters shown of a failing schedule's error.
const ERROR_CHARS_MAX: usize = 500;

/// Arguments of `windlass schedule`.
pub(crate) type ScheduleArgs = ClientCommand<ScheduleVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass schedule add nightly --cron '30 3 * * *' --zone Europe/Berlin \\
      --kind report
  windlass schedule add poll --every 5m --kind poll
  windlass schedule add due --cron '0 6 * * *' --publish reports.due
  windlass schedule list
  windlass schedule firings nightly
  windlass schedule trigger nightly")]
pub(crate) enum ScheduleVerb {
    /// Create a schedule, or replace the schedule with the same name
    #[command(visible_alias = "put")]
    Add(Box<AddArgs>),
    /// List schedules and when they fire next
    #[command(visible_alias = "ls")]
    List,
    /// Show a schedule and the next five times it fires
    #[command(visible_alias = "get")]
    Show(NameArgs),
    /// Pause a schedule, so that it stops firing
    Pause(NameArgs),
    /// Resume a paused schedule; times missed during the pause are skipped
    Resume(NameArgs),
    /// Fire a schedule once now, in addition to its regular times
    Trigger(TriggerArgs),
    /// List when a schedule fired, and why it skipped a time
    Firings(NameArgs),
    /// Show the last runs of a schedule with their outcome and output
    Runs(NameArgs),
    /// Fire a schedule for each of its times in a past range
    Backfill(firings::BackfillArgs),
    /// Delete a schedule; jobs that it has already enqueued are kept
    #[command(visible_alias = "rm")]
    Delete(NameArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct NameArgs {
    /// Name of the schedule
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TriggerArgs {
    /// Name of the schedule
    name: String,
    /// Fire for this past time of the schedule, in RFC 3339
    #[arg(long, value_name = "TIME", value_parser = value::instant)]
    nominal: Option<Timestamp>,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass schedule add nightly --cron '30 3 * * *' --zone Europe/Berlin \\
      --kind report
  windlass schedule add weekdays --cron '0 9 * * Mon-Fri' --kind digest \\
      --payload '{\"to\":\"team\"}'
  windlass schedule add poll --every 5m --kind shell --max-attempts 1 \\
      --payload '\"curl -fsS https://example.org/feed\"'")]
pub(crate) struct AddArgs {
    /// Name of the schedule
    #[arg(value_parser = value::name)]
    name: String,
    /// Cron expression with five, six or seven fields, or an alias such as @daily
    #[arg(long, value_name = "EXPR", required_unless_present = "every", conflicts_with = "every")]
    cron: Option<String>,
    /// Fire at this interval, counted from now; at least 1s
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    every: Option<Duration>,
    /// IANA time zone of the cron expression, such as Europe/Berlin
    #[arg(long, default_value = "UTC")]
    zone: String,
    /// How to handle times that were missed while no server was running
    #[arg(long, value_enum, default_value = "latest")]
    catch_up: CatchUpFlag,
    /// With --catch-up all: the number of missed times to fire for, up to 1000 [default: 100]
    #[arg(long, value_name = "N")]
    catch_up_max: Option<u32>,
    /// What to do while the last job has not ended [default: allow]
    #[arg(long, value_enum)]
    overlap: Option<OverlapFlag>,
    /// Delay the jobs by less than this; the delay depends only on the schedule's name
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    spread: Option<Duration>,
    /// Fire for no earlier time, in RFC 3339; an interval is counted from it
    #[arg(long, value_name = "TIME", value_parser = value::instant)]
    from: Option<Timestamp>,
    /// Fire for no later time, in RFC 3339
    #[arg(long, value_name = "TIME", value_parser = value::instant)]
    until: Option<Timestamp>,
    /// Kind of the jobs, which selects the handler that runs them [default with --publish: the topic]
    #[arg(long, value_parser = value::name, required_unless_present_any = ["publish", "workflow"])]
    kind: Option<String>,
    /// Publish a message with this topic to every subscribed queue, instead of enqueueing a job
    #[arg(long, value_name = "TOPIC", value_parser = value::name)]
    publish: Option<String>,
    /// Name of the exchange to publish to [default: amq.topic]
    #[arg(long, value_name = "NAME", requires = "publish")]
    exchange: Option<String>,
    /// Start the workflow in this JSON file (- for stdin) instead of enqueueing a job
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kind", "publish", "payload", "queue"])]
    workflow: Option<String>,
    #[command(flatten)]
    spec: JobFlags,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum CatchUpFlag {
    /// Fire once, for the latest missed time
    Latest,
    /// Skip all missed times
    Skip,
    /// Fire for each missed time, oldest first
    All,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum OverlapFlag {
    /// Fire anyway
    Allow,
    /// Skip the time
    Skip,
    /// Like skip, but start the job now if it waits for its next attempt
    Retry,
    /// Fire when the job has ended, for the latest time that is due
    Queue,
    /// Cancel the job, and fire when it has ended
    Cancel,
}

/// Asks on a terminal before a schedule is replaced by a different one.
async fn may_replace(server: &Server, new: &ScheduleSpec) -> Result<bool, CliError> {
    if !std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        return Ok(true);
    }
    match server.call(ops::GetSchedule { name: new.name.clone() }).await {
        Ok(view) => {
            let old = &view.spec;
            let options = |spec: &ScheduleSpec| {
                let of_job = (spec.job.priority, spec.job.options.clone().unwrap_or_default());
                (spec.catch_up, spec.options, of_job)
            };
            let changes = [
                ("kind", old.job.kind != new.job.kind),
                ("payload", old.job.payload != new.job.payload),
                ("queue", old.queue != new.queue),
                ("times", old.when != new.when || old.zone != new.zone),
                ("options (those not given are reset)", options(old) != options(new)),
            ];
            let changed: Vec<_> = changes.into_iter().filter(|it| it.1).map(|it| it.0).collect();
            let kind = crate::cli::output::cell(&old.job.kind);
            let question =
                format!("a schedule with this name enqueues {kind}; replace its {}?", changed.join(", "));
            Ok(changed.is_empty() || crate::cli::output::confirmed(question)?)
        }
        _ => Ok(true),
    }
}

/// Runs `windlass schedule`.
pub(crate) fn run(args: ScheduleArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let connect = async |name: &str| {
            Server::connect(&args.client).await.map(|server| server.about(format!("schedule {name}")))
        };
        let print = |view: ScheduleView| show(&view, out);
        match args.verb {
            ScheduleVerb::Add(add) => {
                let spec = add.spec()?;
                let server = connect(&spec.name).await?;
                if !may_replace(&server, &spec).await? {
                    return Ok(());
                }
                server.show(ops::PutSchedule { spec }, out, print).await
            }
            ScheduleVerb::List => {
                let server = Server::connect(&args.client).await?;
                let all = server.call(ops::ListSchedules).await?;
                if out.json {
                    out.json_value(&all)
                } else {
                    list(&all, &server.call(ListLastRuns).await?, out)
                }
            }
            ScheduleVerb::Show(NameArgs { name }) => {
                connect(&name).await?.show(ops::GetSchedule { name }, out, print).await
            }
            ScheduleVerb::Pause(NameArgs { name }) => {
                connect(&name).await?.show(ops::PauseSchedule { name }, out, print).await
            }
            ScheduleVerb::Resume(NameArgs { name }) => {
                connect(&name).await?.show(ops::ResumeSchedule { name }, out, print).await
            }
            ScheduleVerb::Trigger(TriggerArgs { name, nominal }) => {
                let job = connect(&name).await?.call(ops::TriggerSchedule { name, nominal }).await?;
                if job.duplicate && !out.json {
                    super::output::note(
                        "nothing new was started: this time has fired, or a unique key is held",
                    );
                }
                if out.json { out.enqueued(&job) } else { out.line(job.id.to_string()) }
            }
            ScheduleVerb::Firings(NameArgs { name }) => {
                firings::list(&Server::connect(&args.client).await?, name, out).await
            }
            ScheduleVerb::Runs(NameArgs { name }) => {
                runs::list(&Server::connect(&args.client).await?, name, out).await
            }
            ScheduleVerb::Backfill(range) => {
                firings::backfill(&Server::connect(&args.client).await?, range, out).await
            }
            ScheduleVerb::Delete(NameArgs { name }) => {
                let line = format!("schedule {name} deleted");
                connect(&name).await?.show(ops::DeleteSchedule { name }, out, |_| out.line(line)).await
            }
        }
    })
}

impl AddArgs {
    fn spec(self) -> Result<ScheduleSpec, CliError> {
        let when = match (self.cron, self.every) {
            (Some(expression), _) => When::Cron(expression),
            (None, Some(every)) => When::EveryMs(millis(every)),
            (None, None) => {
                return Err(CliError::usage(
                    "schedule add: pass --cron or --every to set when the schedule fires",
                ));
            }
        };
        let (catch_up, catch_up_max) = match (self.catch_up, self.catch_up_max) {
            (CatchUpFlag::All, max) => (CatchUp::Latest, Some(max.unwrap_or(CATCH_UP_DEFAULT))),
            (_, Some(_)) => return Err(CliError::usage("--catch-up-max needs --catch-up all")),
            (CatchUpFlag::Latest, None) => (CatchUp::Latest, None),
            (CatchUpFlag::Skip, None) => (CatchUp::Skip, None),
        };
        let mut options = ScheduleOptions::default();
        options.overlap = match self.overlap {
            None | Some(OverlapFlag::Allow) => Overlap::Allow,
            Some(OverlapFlag::Skip | OverlapFlag::Retry) => Overlap::Skip,
            Some(OverlapFlag::Queue) => Overlap::Queue,
            Some(OverlapFlag::Cancel) => Overlap::Cancel,
        };
        options.starts_retry = matches!(self.overlap, Some(OverlapFlag::Retry));
        (options.catch_up_max, options.spread_ms) = (catch_up_max, self.spread.map_or(0, millis));
        (options.from, options.until) = (self.from, self.until);
        let kind = self.kind.as_ref().or(self.publish.as_ref()).map_or("workflow", String::as_str);
        let mut job = self.spec.spec(kind)?;
        if let Some(topic) = &self.publish {
            job.publish_to(self.exchange.as_deref().unwrap_or(TOPIC_EXCHANGE), topic);
        }
        let mut spec = ScheduleSpec {
            name: self.name,
            when,
            zone: self.zone,
            catch_up,
            queue: self.spec.queue,
            job,
            options,
        };
        if self.workflow.is_some()
            && (spec.job.priority != 0
                || spec.job.options.as_deref().is_some_and(|set| *set != JobOptions::default()))
        {
            return Err(CliError::usage(
                "--workflow cannot be combined with the options of a job; give them to its nodes",
            ));
        }
        if let Some(file) = self.workflow {
            let source = if file == "-" { file } else { format!("@{file}") };
            let json = value::json_payload(&source)
                .map_err(|error| CliError::usage(error.to_string().replacen("--payload", "--workflow", 1)))?
                .data;
            spec.set_workflow_json(&String::from_utf8_lossy(&json), value::now())
                .map_err(|error| CliError::usage(error.to_string()))?;
        }
        Ok(spec)
    }
}

pub(super) fn when(spec: &ScheduleSpec) -> String {
    match &spec.when {
        When::Cron(expression) => format!("{expression} ({})", spec.zone),
        When::EveryMs(ms) => format!("every {}", span(*ms)),
    }
}

/// Returns the schedule's destination for display: its queue, or the topic to which it publishes. The topic
/// is preceded by the exchange, unless that is the default exchange.
fn target(spec: &ScheduleSpec) -> String {
    match spec.job.destination() {
        Some((TOPIC_EXCHANGE, topic)) => topic.to_owned(),
        Some((exchange, routing_key)) => format!("{exchange} {routing_key}"),
        None if spec.options.workflow => "a workflow".to_owned(),
        None => spec.queue.to_string(),
    }
}

fn list(all: &[ScheduleView], last_runs: &LastRuns, out: Output) -> Result<(), CliError> {
    if all.is_empty() {
        out.hint("no schedules; create one with `windlass schedule add`");
        return Ok(());
    }
    let now = value::now();
    let row = |schedule: &ScheduleView| {
        let next = match schedule.next.first() {
            _ if schedule.paused => TableCell::coloured(33, "paused"),
            _ if schedule.error.is_some() => TableCell::coloured(31, "failing"),
            Some(at) => relative(*at, now).into(),
            None if schedule.is_finished() => "finished".into(),
            None => "never".into(),
        };
        let last = schedule.last_fired.map_or_else(|| "-".to_owned(), |at| relative(at, now));
        let fired = count(schedule.fired_total);
        let [name, when, queue] =
            [&schedule.spec.name, &cell(&when(&schedule.spec)), &cell(&target(&schedule.spec))];
        let outcome = runs::summary(&last_runs.most_relevant(name));
        vec![name.into(), when.into(), queue.into(), next, last.into(), fired.into(), outcome]
    };
    out.table(&["SCHEDULE", "WHEN", "TO", "NEXT", "LAST", "FIRED", "OUTCOME"], all.iter().map(row).collect())
}

/// Returns the lines of `schedule show` that say which times fire. `at` formats a time.
fn policies(spec: &ScheduleSpec, at: impl Fn(Timestamp) -> String) -> Vec<(&'static str, String)> {
    let options = spec.options;
    let catch_up = match (spec.catch_up, options.catch_up_max) {
        (CatchUp::Skip, _) => "no missed times".to_owned(),
        (CatchUp::Latest, None) => "the latest missed time".to_owned(),
        (CatchUp::Latest, Some(max)) => format!("up to {max} missed times"),
    };
    let mut lines = vec![("catches up", catch_up), ("overlap", options.overlap_name().to_owned())];
    if options.spread_ms > 0 {
        let (spread, delay) = (span(options.spread_ms), span(spec.spread_delay_ms()));
        lines.push(("spread", format!("{spread}; the jobs start {delay} after their time")));
    }
    lines.extend(options.from.map(|t| ("from", at(t))));
    lines.extend(options.until.map(|t| ("until", at(t))));
    lines
}

fn show(schedule: &ScheduleView, out: Output) -> Result<(), CliError> {
    let now = value::now();
    let spec = &schedule.spec;
    let zones = Zones::of_system().database;
    let local = |t: Timestamp| local_time(t, &spec.zone, &zones).filter(|_| spec.zone != "UTC");
    let at = |t: Timestamp| match local(t) {
        Some(local) => format!("{local} ({}, {})", t.to_rfc3339(), relative(t, now)),
        None => format!("{} ({})", t.to_rfc3339(), relative(t, now)),
    };
    let state = match schedule.error.as_deref() {
        _ if schedule.paused => out.paint(33, "paused"),
        Some(error) => format!("{}: {}", out.paint(31, "failing"), one_line(error, ERROR_CHARS_MAX)),
        None if schedule.is_finished() => "finished".to_owned(),
        None => out.paint(32, "active"),
    };
    let mut lines = vec![
        ("schedule", spec.name.clone()),
        ("when", when(spec)),
        (if spec.job.destination().is_some() { "publishes" } else { "queue" }, cell(&target(spec))),
        ("kind", spec.job.kind.clone()),
        ("payload", cell(&payload_text(&spec.job.payload))),
        ("priority", spec.job.priority.to_string()),
    ];
    if spec.options.workflow {
        lines.truncate(2);
        lines.push(("workflow", cell(&payload_text(&spec.job.payload))));
    }
    lines.extend(policies(spec, at));
    lines.extend([("state", state), ("fired", format!("{} times by its plan", count(schedule.fired_total)))]);
    if let Some(options) = spec.job.options.as_deref() {
        lines.extend(options.max_attempts.map(|most| ("attempts", format!("at most {most}"))));
        lines.extend(options.timeout_ms.map(|ms| ("timeout", span(ms))));
        lines.extend(options.retention_ms.map(|ms| ("retention", span(ms))));
        lines.extend(options.backoff.as_ref().map(|backoff| ("backoff", value::backoff_text(backoff))));
        if !options.tags.is_empty() {
            lines.push(("tags", cell(&options.tags.join(", "))));
        }
        let shown_above = [header::EXCHANGE, header::ROUTING_KEY];
        let headers =
            options.meta.to_headers().into_iter().filter(|(name, _)| !shown_above.contains(&name.as_str()));
        lines.extend(headers.map(|(name, value)| ("header", cell(&format!("{name}={value}")))));
    }
    if schedule.skipped_total > 0 {
        lines.push(("skipped", format!("{} times", count(schedule.skipped_total))));
    }
    lines.extend(schedule.last_fired.map(|t| ("last", at(t))));
    lines.extend(schedule.last_job.map(|id| ("last job", id.to_string())));
    // Show the weekday, so that users can check that the expression means what they intended.
    let weekday = |t: Timestamp| {
        let utc = t.to_utc().filter(|_| local(t).is_none());
        utc.map_or_else(String::new, |t| format!("{} ", t.format("%a")))
    };
    lines.extend(schedule.next.iter().map(|t| ("next", weekday(*t) + &at(*t))));
    if let When::Cron(expression) = &spec.when {
        lines.extend(weekday_note(expression).map(|note| ("note", note.to_owned())));
    }
    for (name, value) in lines {
        out.line(format!("{name:<11} {value}"))?;
    }
    Ok(())
}
