//! This module implements `windlass queue limits` and `windlass queue groups`.

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::ops::ChangeGroupLimits;
use windlass_protocol::requests::{
    ErrorCode, GroupLimits, GroupView, GroupsView, KindView, LengthView, QueueLimits, QueueLimitsView,
    SettingsChange, SettingsReport, StartRate, ops,
};
use windlass_protocol::routing::QueueSettings;
use windlass_protocol::{limits, quantity};

use crate::connect::Server;
use crate::error::CliError;
use crate::output::{Output, TableCell, bytes, count, jobs, note, relative, span};
use crate::value::{self, Setting};

#[derive(Debug, clap::Args)]
pub struct LimitsArgs {
    /// Name of the queue
    name: QueueName,
    /// Apply the limits to this group; 'gold/*' means each group whose name starts with gold/, and '*' means
    /// each group. Limits that it does not set follow the wider patterns
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Apply the limits to jobs of this kind
    #[arg(long, value_name = "KIND", conflicts_with = "group")]
    kind: Option<String>,
    /// Maximum number of jobs that run concurrently, across all workers; 0 pauses a group or kind
    #[arg(long, value_name = "JOBS|none", value_parser = at_once)]
    at_once: Option<Limit<u32>>,
    /// Rate limit: at most JOBS jobs start within any period of length TIME, such as 100/1m or 10/s
    #[arg(long, value_name = "JOBS/TIME|none", value_parser = rate)]
    rate: Option<Limit<StartRate>>,
    /// Number of jobs that may start at once after an idle period; set it to the job count of --rate to allow
    /// the whole quota at once [default: a tenth of the rate]
    #[arg(long, value_name = "JOBS", requires = "rate")]
    burst: Option<u32>,
    /// Refuse new jobs while this many are waiting (ready, scheduled or retrying); 0 lets the queue drain
    #[arg(long, value_name = "JOBS|none", value_parser = max_length)]
    #[arg(conflicts_with_all = ["group", "kind", "group_by"])]
    max_length: Option<Setting>,
    /// Refuse new jobs that would take the payloads of the waiting jobs over this size, such as 1GiB
    #[arg(long, value_name = "SIZE|none", value_parser = max_bytes)]
    #[arg(conflicts_with_all = ["group", "kind", "group_by"])]
    max_bytes: Option<Setting>,
    /// The group's relative share of worker time while other groups also have jobs [default: 1]
    #[arg(long, value_name = "SHARE", requires = "group")]
    weight: Option<u32>,
    /// Run the group's jobs one at a time in order of arrival; later jobs wait while a job is retried
    #[arg(long, requires = "group")]
    in_order: bool,
    /// With --in-order, a dead job blocks the rest of its group until it is retried or deleted
    #[arg(long, requires = "group")]
    dead_blocks: bool,
    /// Turn off the limits that the group does not set itself, instead of following the wider patterns
    #[arg(long, requires = "group")]
    no_inherit: bool,
    /// Group jobs by the value at this payload path, such as customer.id, unless they were enqueued with a
    /// group; '' turns this off
    #[arg(long, value_name = "PATH", conflicts_with_all = ["group", "kind", "at_once", "rate", "off"])]
    group_by: Option<String>,
    /// Remove all limits of the queue, group or kind, except those set in the same command
    #[arg(long)]
    off: bool,
}

fn limit(typed: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Setting, String> {
    Setting::parse(typed, "none", parse).map_err(|why| format!("{why}; 'none' removes the limit"))
}

/// The value of a flag, which is `None` for `none`.
type Limit<T> = Option<T>;

fn at_once(typed: &str) -> Result<Limit<u32>, String> {
    max_length(typed)?.0.map(u32::try_from).transpose().map_err(|_| format!("the maximum is {}", u32::MAX))
}

fn rate(typed: &str) -> Result<Limit<StartRate>, String> {
    if typed.trim().eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    start_rate(typed).map(Some).map_err(|why| format!("{why}; 'none' removes the limit"))
}

fn max_length(typed: &str) -> Result<Setting, String> {
    limit(typed, |digits| {
        digits.parse().map_err(|_| "write a number of jobs with digits only, such as 100000".to_owned())
    })
}

fn max_bytes(typed: &str) -> Result<Setting, String> {
    limit(typed, quantity::size)
}

/// Parses a rate limit such as `100/1m`. The time may also be a unit without a number, as in `100/min`.
fn start_rate(text: &str) -> Result<StartRate, String> {
    let (starts, per) = text.split_once('/').ok_or("write the rate as JOBS/TIME, such as 100/1m")?;
    let starts = starts.trim().parse().map_err(|_| {
        format!("{starts:?} is not a whole number of jobs; write the rate as JOBS/TIME, such as 100/1m")
    })?;
    Ok(StartRate { starts, per_ms: quantity::rate_time(per)?, burst: None })
}

/// Shows or sets the limits of a queue, a kind or groups, or the payload path that assigns jobs to groups.
///
/// # Errors
/// Returns the server's error.
pub(super) async fn run(server: &Server, args: LimitsArgs, out: Output) -> Result<(), CliError> {
    let length = [args.max_length, args.max_bytes];
    let LimitsArgs {
        name,
        group,
        kind,
        at_once,
        rate,
        burst,
        weight,
        in_order,
        dead_blocks,
        no_inherit,
        group_by,
        off,
        ..
    } = args;
    if burst.is_some() && rate == Some(None) {
        return Err(CliError::usage("--burst cannot be combined with --rate none"));
    }
    let rate = rate.map(|rate| rate.map(|rate| StartRate { burst, ..rate }));
    let has_values = at_once.is_some() || rate.is_some() || weight.is_some() || in_order || dead_blocks;
    let sets = off || no_inherit || has_values;
    let new_rate = |known| rate.map_or(known, |rate| keeping_burst(rate, known));
    let (server, queue) = (server.about(format!("queue {name}")), name.clone());
    let known = async || match off {
        true => Ok(GroupsView::default()),
        false => or_none(server.call(ops::ListGroups { queue: name.clone() }).await),
    };
    let view = match (group_by, group, kind) {
        (Some(path), ..) => {
            let change =
                SettingsChange::grouping_by(Some(path.trim().to_owned()).filter(|it| !it.is_empty()));
            server.call(ops::ChangeQueueSettings { queue: name.clone(), change }).await?;
            server.call(ops::ListGroups { queue }).await?
        }
        (_, Some(groups), _) if sets => {
            let (mut change, known) = (ChangeGroupLimits::new(queue, groups.trim()), known().await?);
            let own = known.limits.iter().find(|it| it.groups == change.groups).map(|it| it.limits);
            change.rate = rate.map(|rate| keeping_burst(rate, own.and_then(|it| it.rate)));
            (change.at_once, change.weight, change.replace) = (at_once, weight.map(Some), off);
            [change.in_order, change.dead_blocks] =
                [in_order, dead_blocks].map(|it| it.then_some(Some(true)));
            change.inherit = no_inherit.then_some(false);
            // A setting without any value would be removed, and the group would inherit everything.
            if no_inherit && own.is_none() {
                change.dead_blocks.get_or_insert(Some(false));
            }
            let view = server.call(change.clone()).await?;
            warn_of_narrower_groups(&view, &change);
            view
        }
        (_, _, Some(kind)) if sets => {
            let known = known().await?.kinds.into_iter().find(|known| known.kind == kind);
            let known = known.map(|known| known.limits).unwrap_or_default();
            let limits =
                QueueLimits { at_once: at_once.unwrap_or(known.at_once), rate: new_rate(known.rate) };
            server.call(ops::SetKindLimits { queue, kind, limits }).await?
        }
        (_, None, None) => {
            return of_queue(&server, queue, at_once, rate, length, off, out).await;
        }
        _ => server.call(ops::ListGroups { queue }).await?,
    };
    show(&name, view, out)
}

/// Gives a new rate without a burst that of the known rate, if it fits.
fn keeping_burst(given: Option<StartRate>, known: Option<StartRate>) -> Option<StartRate> {
    let kept = |rate: StartRate| known?.burst.filter(|burst| *burst <= rate.starts);
    given.map(|rate| StartRate { burst: rate.burst.or_else(|| kept(rate)), ..rate })
}

/// Shows or sets the limits of a queue as a whole.
async fn of_queue(
    server: &Server,
    queue: QueueName,
    at_once: Option<Limit<u32>>,
    rate: Option<Limit<StartRate>>,
    given_length: [Option<Setting>; 2],
    off: bool,
    out: Output,
) -> Result<(), CliError> {
    let mut change = SettingsChange { at_once: at_once.or(off.then_some(None)), ..Default::default() };
    let read = || server.call(ops::GetQueueSettings { queue: queue.clone() });
    let known = match rate.flatten().filter(|_| !off) {
        Some(_) => or_none(read().await)?.limits.rate,
        None => None,
    };
    change.rate = rate.map(|rate| keeping_burst(rate, known)).or(off.then_some(None));
    [change.max_length, change.max_bytes] =
        given_length.map(|flag| flag.map(|it| it.0).or(off.then_some(None)));
    let sets = change != SettingsChange::default();
    let SettingsReport { settings, limits: view, length, .. } = match sets {
        true => server.call(ops::ChangeQueueSettings { queue: queue.clone(), change }).await?,
        false => read().await?,
    };
    if out.json {
        return out.json_value(&AllLimits { view, length });
    }
    let running = count(u64::from(view.running));
    out.line(match view.at_once {
        Some(max) => {
            format!("queue {queue}: at most {} at once, {running} running", jobs(u64::from(max)))
        }
        None => format!("queue {queue}: no limit on jobs at once, {running} running"),
    })?;
    if let Some(rate) = view.rate {
        let (starts, per) = (jobs(u64::from(rate.starts)), span(rate.per_ms));
        let burst = count(u64::from(rate.burst()));
        let sustained = count(u64::from(rate.sustained_starts()));
        out.line(format!(
            "at most {starts} may start per {per}, in bursts of up to {burst}; the sustained rate is \
             {sustained} per {per}"
        ))?;
    }
    if let Some(max) = length.max_length {
        out.line(format!("at most {} may wait; {} waiting", jobs(max), count(length.length)))?;
    }
    if let Some(max) = length.max_bytes {
        out.line(format!("at most {} of payloads may wait; {} waiting", bytes(max), bytes(length.bytes)))?;
    }
    settings.declared.iter().try_for_each(|declared| show_declared(declared, out))?;
    if sets {
        return Ok(());
    }
    show_settings(&server.call(ops::ListGroups { queue }).await?, out)
}

/// The JSON output for the limits of a queue as a whole.
#[derive(serde::Serialize)]
struct AllLimits {
    #[serde(flatten)]
    view: QueueLimitsView,
    #[serde(flatten)]
    length: LengthView,
}

fn show_declared(declared: &QueueSettings, out: Output) -> Result<(), CliError> {
    let beyond = if declared.refuses_beyond { "new messages are refused" } else { "the oldest are dropped" };
    let limits = [declared.max_length.map(jobs), declared.max_length_bytes.map(bytes)];
    let show =
        |max| out.line(format!("declared over AMQP: at most {max} may be ready; beyond that, {beyond}"));
    limits.into_iter().flatten().try_for_each(show)
}

/// Warns about the more specific groups that do not follow a new limit of a pattern.
fn warn_of_narrower_groups(view: &GroupsView, change: &ChangeGroupLimits) {
    let (pattern, new) = (&change.groups, view.limits_of(&change.groups));
    let differs = |own: &GroupLimits| {
        change.at_once.is_some() && own.at_once != new.at_once
            || change.rate.is_some() && own.rate != new.rate
            || change.weight.is_some() && own.weight != new.weight
            || change.in_order.is_some() && own.in_order != new.in_order
            || change.dead_blocks.is_some() && own.dead_blocks != new.dead_blocks
    };
    let mut narrower = view.narrower_than(pattern).filter(|it| differs(&it.limits)).map(|it| &it.groups);
    let Some(first) = narrower.next() else { return };
    let others = match narrower.count() {
        0 => String::new(),
        more => format!(" and {} more", count(more as u64)),
    };
    note(format!(
        "the limits for {pattern} do not apply to these groups, which have a more specific setting: \
         {first}{others}"
    ));
}

/// Converts a "not found" error into the default value, because a queue that does not exist yet has no
/// limits.
fn or_none<T: Default>(known: Result<T, CliError>) -> Result<T, CliError> {
    match known {
        Err(error) if error.code == ErrorCode::NotFound.name() => Ok(T::default()),
        known => known,
    }
}

/// Lists the groups of a queue and their limits.
///
/// # Errors
/// Returns the server's error.
pub(super) async fn groups(server: &Server, queue: QueueName, out: Output) -> Result<(), CliError> {
    let server = server.about(format!("queue {queue}"));
    show(&queue, server.call(ops::ListGroups { queue: queue.clone() }).await?, out)
}

fn show(queue: &QueueName, view: GroupsView, out: Output) -> Result<(), CliError> {
    if out.json {
        return out.json_value(&view);
    }
    let groups = if view.count == 1 { "group has" } else { "groups have" };
    out.line(format!("queue {queue}: {} {groups} jobs", count(view.count)))?;
    show_settings(&view, out)?;
    if view.groups.is_empty() {
        return Ok(());
    }
    let row = |group: &GroupView| {
        let [ready, running] = [group.ready, u64::from(group.running)].map(count);
        [group.group.clone(), ready, running, describe_limits(&group.limits), blocked_reason(group)]
            .map(TableCell::from)
            .to_vec()
    };
    out.table(&["GROUP", "READY", "RUNNING", "LIMITS", "BLOCKED"], view.groups.iter().map(row).collect())
}

/// Prints the settings for the groups and kinds of a queue.
fn show_settings(view: &GroupsView, out: Output) -> Result<(), CliError> {
    if let Some(path) = &view.group_by {
        out.line(format!("jobs enqueued without a group are grouped by the payload field {path}"))?;
    }
    for KindView { kind, limits: QueueLimits { at_once, rate }, running, .. } in &view.kinds {
        let limits = GroupLimits { at_once: *at_once, rate: *rate, ..GroupLimits::default() };
        let running = count(u64::from(*running));
        out.line(format!("limits of kind {kind}: {}; {running} running", describe_limits(&limits)))?;
    }
    for set in &view.limits {
        out.line(format!("limits of {}: {}", set.groups, describe_limits(&set.limits)))?;
    }
    Ok(())
}

/// Describes why a group cannot start a job right now, for the BLOCKED column.
fn blocked_reason(group: &GroupView) -> String {
    match (group.blocked_by, group.throttled_until) {
        (Some(id), _) => format!("blocked by dead job {id}"),
        (None, Some(until)) => format!("throttled, ends {}", relative(until, value::now())),
        (None, None) => match group.next_start_at {
            // If the group has a rate limit, `at` may be the time at which that limit allows the next start.
            // Describe `at` as the time of a retry only if there is no rate limit.
            Some(at) if group.limits.in_order && group.limits.rate.is_none() => {
                match at.since_ms(value::now()) > limits::DELAY_MS_MAX / 2 {
                    true => "waiting for its first job, which waits for a signal".to_owned(),
                    false => {
                        format!("waiting for its first job, which is retried {}", relative(at, value::now()))
                    }
                }
            }
            Some(at) => format!("next start {}", relative(at, value::now())),
            None => "-".to_owned(),
        },
    }
}

fn describe_limits(limits: &GroupLimits) -> String {
    let rate = limits.rate.map(|rate| {
        let text = format!("{} job starts per {}", count(u64::from(rate.starts)), span(rate.per_ms));
        match rate.sustained_starts() {
            sustained if rate.burst.is_some() && sustained < rate.starts => {
                format!("{text} ({} sustained)", count(u64::from(sustained)))
            }
            _ => text,
        }
    });
    let parts = [
        limits.at_once.map(|max| match max {
            0 => "paused".to_owned(),
            max => format!("{} at once", count(u64::from(max))),
        }),
        rate,
        limits.weight.map(|weight| format!("weight {weight}")),
        limits.in_order.then(|| "in order".to_owned()),
        limits.dead_blocks.then(|| "dead jobs block the group".to_owned()),
    ];
    let parts = parts.into_iter().flatten().collect::<Vec<_>>();
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_rate_keeps_the_known_burst_if_it_fits() {
        let rate = |starts, burst| Some(StartRate { starts, per_ms: 1, burst });
        for (starts, given, burst) in [(600, None, Some(500)), (600, Some(1), Some(1)), (100, None, None)] {
            assert_eq!(keeping_burst(rate(starts, given), rate(500, Some(500))), rate(starts, burst));
        }
    }

    #[test]
    fn rate_limit_flag_accepts_a_time_unit_without_a_number() {
        for (text, per_ms) in [
            ("9/s", 1_000),
            ("9/m", 60_000),
            ("9/min", 60_000),
            ("9 / minute", 60_000),
            ("9/h", 3_600_000),
            ("9/2s", 2_000),
        ] {
            assert_eq!(start_rate(text), Ok(StartRate { starts: 9, per_ms, burst: None }), "{text}");
        }
        assert!(start_rate("9/1M").unwrap_err().contains("1m for minutes"));
    }
}
