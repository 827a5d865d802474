//! `windlass schedule firings` lists what a schedule did, and `windlass schedule backfill` fires it for past
//! times.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::Duration;

use windlass_broker::schedules::Zones;
use windlass_core::requests::{Enqueued, ErrorCode, FiringLine, FiringList, FiringOutcome, SkipReason, ops};
use windlass_core::schedule::{Plan, local_time};
use windlass_core::time::Timestamp;

use crate::cli::connect::Server;
use crate::cli::error::CliError;
use crate::cli::output::{self, Output, TableCell, count};
use crate::cli::value;

/// The maximum number of times in one backfill.
const BACKFILL_TIMES_MAX: usize = 10_000;
/// The first and the longest delay before a backfill asks again whether the last job has ended.
const POLL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass schedule backfill nightly \\
      --from 2026-01-01T00:00Z --to 2026-01-31T23:59Z")]
pub(crate) struct BackfillArgs {
    /// Name of the schedule
    name: String,
    /// Earliest time to fire for, in RFC 3339
    #[arg(long, value_name = "TIME", value_parser = value::instant)]
    from: Timestamp,
    /// Latest time to fire for [default: now]
    #[arg(long, value_name = "TIME", value_parser = value::instant)]
    to: Option<Timestamp>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Prints the list of firings, with times in the schedule's zone.
pub(super) async fn list(server: &Server, name: String, out: Output) -> Result<(), CliError> {
    let schedule = server.call(ops::GetSchedule { name: name.clone() }).await?;
    let zones = Zones::of_system().database;
    let zone = &schedule.spec.zone;
    let at = |t: Timestamp| local_time(t, zone, &zones).unwrap_or_else(|| t.to_rfc3339());
    let print = |list: FiringList| {
        let waiting = |t| vec![at(t).into(), "waiting".into(), "the last firing has not ended".into()];
        let row = |line: &FiringLine| {
            let colour = if line.outcome == FiringOutcome::Fired { 32 } else { 33 };
            let times = match line.count {
                1 => String::new(),
                n => format!("{} times, up to {}; ", count(n), at(line.last_nominal)),
            };
            let outcome = TableCell::coloured(colour, line.outcome.name());
            vec![at(line.nominal).into(), outcome, (times + &detail(line)).into()]
        };
        let rows: Vec<_> =
            list.waiting.map(waiting).into_iter().chain(list.firings.iter().map(row)).collect();
        if rows.is_empty() {
            out.hint("no firings yet");
            return Ok(());
        }
        out.table(&["TIME", "OUTCOME", "DETAIL"], rows)
    };
    server.show(ops::ListFirings { name }, out, print).await
}

fn detail(line: &FiringLine) -> String {
    let workflow = line.workflow.as_ref().map(|name| format!("workflow {name}"));
    let run = workflow.or(line.job.map(|id| id.to_string())).unwrap_or_default();
    let text = match line.reason {
        None => run,
        Some(SkipReason::Overlap) => format!("overlap: {run} had not ended"),
        Some(SkipReason::Unique) => format!("unique: {run} held the key or name"),
        Some(SkipReason::Missed) => "missed: no server could fire in time".to_owned(),
        Some(SkipReason::Paused) => "paused".to_owned(),
        Some(SkipReason::TooLarge) => "too_large: the job exceeds the queue's length limit".to_owned(),
    };
    if line.manual { text + " (manual)" } else { text }
}

/// Fires a schedule for each of its times in a range, oldest first.
pub(super) async fn backfill(server: &Server, args: BackfillArgs, out: Output) -> Result<(), CliError> {
    let BackfillArgs { name, from, to, yes } = args;
    let to = to.unwrap_or(Timestamp::MAX).min(value::now());
    if from > to {
        return Err(CliError::usage("--from must be in the past, and not later than --to"));
    }
    let (times, fired) = times_to_fire(server, &name, from, to).await?;
    let left_out = if fired == 0 { String::new() } else { format!(" ({fired} more have already fired)") };
    let (Some(first), Some(last)) = (times.first(), times.last()) else {
        output::note(format!("schedule {name} has no times to fire for in this range{left_out}"));
        return Ok(());
    };
    let (first, last) = (first.to_rfc3339(), last.to_rfc3339());
    let plan = format!("fire schedule {name} for {} times from {first} to {last}{left_out}", times.len());
    if !yes && !std::io::stdin().is_terminal() {
        return Err(CliError::usage(format!(
            "cannot ask for confirmation without a terminal, so pass --yes to {plan}"
        )));
    }
    if !yes && !output::confirmed(format!("{plan}?"))? {
        return Err(CliError::failure("nothing was fired"));
    }
    for nominal in times {
        let job = trigger_when_allowed(server, &name, nominal).await?;
        if out.json {
            out.enqueued(&job)?;
        } else {
            let note = if job.duplicate { " (duplicate)" } else { "" };
            out.line(format!("{} {}{note}", nominal.to_rfc3339(), job.id))?;
        }
    }
    Ok(())
}

/// Returns the times of a schedule in a range that its list does not show as fired, and the number of others.
async fn times_to_fire(
    server: &Server,
    name: &str,
    from: Timestamp,
    to: Timestamp,
) -> Result<(Vec<Timestamp>, usize), CliError> {
    let schedule = server.call(ops::GetSchedule { name: name.to_owned() }).await?;
    let list = server.call(ops::ListFirings { name: name.to_owned() }).await?;
    let plan = Plan::parse_in(&schedule.spec, list.created_at, &Zones::of_system().database)
        .map_err(|error| CliError::failure(error.to_string()))?;
    let first = plan.next_after(Timestamp(from.0.saturating_sub(1)));
    let all = std::iter::successors(first, |at| plan.next_after(*at)).take_while(|at| *at <= to);
    let all: Vec<Timestamp> = all.take(BACKFILL_TIMES_MAX + 1).collect();
    if all.len() > BACKFILL_TIMES_MAX {
        return Err(CliError::usage(format!(
            "the range has more than {BACKFILL_TIMES_MAX} times of schedule {name}; choose a shorter one"
        )));
    }
    let fired = list.firings.iter().filter(|line| line.outcome == FiringOutcome::Fired);
    let fired: BTreeSet<Timestamp> = fired.map(|line| line.nominal).collect();
    let (done, open): (Vec<_>, Vec<_>) = all.into_iter().partition(|at| fired.contains(at));
    Ok((open, done.len()))
}

/// Fires for one time, and waits while the schedule's option `overlap` forbids that.
async fn trigger_when_allowed(server: &Server, name: &str, nominal: Timestamp) -> Result<Enqueued, CliError> {
    let (mut delay, longest) = POLL;
    loop {
        match server.call(ops::TriggerSchedule { name: name.to_owned(), nominal: Some(nominal) }).await {
            Ok(job) => return Ok(job),
            Err(error) if error.code == ErrorCode::Conflict.name() => {
                // Explain the wait once, when it has become noticeable.
                if delay < longest && delay * 2 >= longest {
                    output::note(format!("waiting: {error}"));
                }
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(delay).await;
        delay = longest.min(delay * 2);
    }
}
