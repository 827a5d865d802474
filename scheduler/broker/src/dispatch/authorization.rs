//! Authorises each request. For callers that are limited to some queues, responses are filtered where the
//! data is read, as [`crate::dispatch`] describes.

use std::time::Duration;

use windlass_core::access::{
    AccessDenied, Caller, Operation, QueuePattern, Role, Target, allows, without_secrets,
};
use windlass_core::id::QueueName;
use windlass_core::job::RunAt;
use windlass_core::requests::ops::ChangeGroupLimits;
use windlass_core::requests::{
    AccessTokenSpec, ApiError, ErrorCode, GroupLimits, JobUpdate, QueueLimits, Request, Response,
    SettingsChange, WorkRequest, ops,
};
use windlass_core::wire::ClientFrame;
use windlass_support::privacy;

use crate::access::rights::{check_queues, denied};
use crate::dispatch::DispatcherParts;
use crate::schedules::{may_see, no_schedule};

/// Like [`check_queues`], but for requests that may name many queues. `queues` is called only if the caller's
/// token is restricted to certain queues.
fn check_named<'a>(
    caller: &Caller,
    operation: Operation,
    queues: impl FnOnce() -> Vec<&'a QueueName>,
) -> Result<(), ApiError> {
    check_queues(caller, operation, if caller.grant.is_limited() { queues() } else { Vec::new() })
}

fn check_exchange(caller: &Caller, exchange: &str) -> Result<(), ApiError> {
    if caller.grant.covers_exchange(exchange) {
        return Ok(());
    }
    Err(denied(format!("the access token's name patterns do not allow access to exchange {exchange}")))
}

/// Checks whether a native client may send this frame. The request inside a `Call` is checked separately.
///
/// # Errors
/// Returns `Denied` if the caller lacks the right.
pub fn check_frame(caller: &Caller, frame: &ClientFrame) -> Result<(), ApiError> {
    check_named(caller, Operation::of_frame(frame).for_role(caller.grant.role), || Target::of_frame(frame))
}

/// Checks whether an HTTP worker may send this request.
///
/// # Errors
/// Returns `Denied` if the caller lacks the right.
pub(crate) fn check_work(caller: &Caller, request: &WorkRequest) -> Result<(), ApiError> {
    check_named(caller, Operation::of_work(request), || Target::of_work(request))
}

impl DispatcherParts {
    /// Checks whether the caller may send this request.
    ///
    /// # Errors
    /// Returns `Denied` if the caller lacks the right. For a schedule whose queue the caller may not see, it
    /// returns `NotFound`, as if the schedule did not exist.
    pub(crate) async fn check(&self, caller: &Caller, request: &Request) -> Result<(), ApiError> {
        if !self.access.is_live(caller) {
            return Err(ApiError::token_ended());
        }
        let operation = Operation::of(request).for_role(caller.grant.role);
        // Check the role before any lookup, so that the error cannot reveal whether the target exists.
        allows(&caller.grant, operation, None).map_err(|error| match error {
            AccessDenied::Role { .. } => denied(format!(
                "a token with the role {} does not allow {}",
                caller.token_role(),
                operation.name()
            )),
            other => denied(other),
        })?;
        self.access.check_reach(caller, operation)?;
        if caller.grant.role == Role::Support {
            windlass_core::hidden::check(request)?;
        }
        // Reads go on, because Prometheus and the dashboard must show an outage of the database.
        if !Role::Viewer.allows(operation.need()) {
            self.access.check_current(caller)?;
        }
        if !caller.grant.is_limited() {
            return Ok(());
        }
        if let Request::PutSchedule(ops::PutSchedule { spec }) = request {
            spec.job.destination().map_or(Ok(()), |(exchange, _)| check_exchange(caller, exchange))?;
            check_queues(caller, operation, &spec.queues(self.clock.now().wall))?;
        }
        match request.target() {
            Target::Queue(name) | Target::Stream(name) => check_queues(caller, operation, [name]),
            Target::Schedule(name) => match self.may_see_schedule(caller, name).await? {
                true => Ok(()),
                // Return the same error as for an unknown schedule, to hide that it exists.
                false => Err(no_schedule(name)),
            },
            Target::ScheduleInto(name, queue) => {
                check_queues(caller, operation, [queue])?;
                match self.may_see_schedule(caller, name).await {
                    // The request would overwrite a schedule of a queue that the caller may not see. That
                    // schedule's existence cannot be hidden, because names are unique across all queues.
                    Ok(false) => Err(denied(format!(
                        "the schedule name {name:?} is not available to this token; choose another"
                    ))),
                    Err(error) if error.code != ErrorCode::NotFound => Err(error),
                    _ => Ok(()),
                }
            }
            Target::Exchange(exchange, queue) => {
                check_exchange(caller, exchange)?;
                check_queues(caller, operation, queue)
            }
            // No further check is needed, because these requests search and list only the queues that the
            // caller may see.
            Target::Job(..) | Target::Nothing => Ok(()),
        }
    }

    async fn may_see_schedule(&self, caller: &Caller, name: &str) -> Result<bool, ApiError> {
        Ok(may_see(&caller.grant, &self.schedules.get(name).await?.spec, self.clock.now().wall))
    }
}

/// Describes the target of a request for the log and the audit log.
pub(crate) fn describe(request: &Request) -> String {
    match request {
        Request::ReturnDeadLetters(it) => format!(
            "queue {}: {}{:.400}",
            it.queue,
            if it.dry_run { "only counted " } else { "" },
            privacy::filter(&it.filter)
        )
        .trim_end_matches([':', ' '])
        .to_owned(),
        Request::SilenceAlert(it) => match it.for_ms {
            0 => format!("{:.400}, ended", it.key),
            ms => format!("{:.400} for {}", it.key, windlass_core::quantity::duration_text(ms)),
        },
        Request::SetQueueAlerts(it) => match (it.off, it.max_wait_ms) {
            (true, _) => format!("queue {}: off", it.queue),
            (false, Some(ms)) => format!("queue {}: wait {ms} ms", it.queue),
            (false, None) => format!("queue {}", it.queue),
        },
        Request::AcceptClock(it) if it.dry_run => "only counted".to_owned(),
        Request::ResetFailures(it) if it.hooks => format!("hooks: {:.400}", privacy::filter(&it.filter)),
        Request::ResetFailures(it) => format!("{:.400}", privacy::filter(it.filter.trim())),
        Request::LimitWorker(it) => {
            let limit = it.concurrency.map_or("no limit".to_owned(), |limit| format!("concurrency {limit}"));
            format!("{:.256}: {limit}", it.worker)
        }
        Request::StartBulk(spec) => {
            let count = if spec.dry_run { "only counted: " } else { "" };
            let reason = if spec.reason.is_empty() {
                String::new()
            } else {
                format!(" ({})", privacy::data(&spec.reason))
            };
            format!("{count}{} {}{reason}", spec.act.name(), privacy::filter(&spec.filter))
        }
        Request::TriggerSchedule(ops::TriggerSchedule { name, nominal: Some(nominal) }) => {
            format!("schedule {name}, for {}", nominal.to_rfc3339())
        }
        Request::Declare(ops::Declare { objects, dry_run: false }) => {
            format!("{} declarations", objects.len())
        }
        Request::Declare(_) => "a dry run".to_owned(),
        Request::GetBulk(ops::GetBulk { id }) | Request::CancelBulk(ops::CancelBulk { id }) => {
            format!("bulk {id}")
        }
        Request::ResetStep(ops::ResetStep { id, queue, name, .. }) => {
            format!("{}: {name:?}", describe_target(Target::Job(*id, queue.as_ref())))
        }
        Request::CancelWorkflow(ops::CancelWorkflow { workflow })
        | Request::TerminateWorkflow(ops::TerminateWorkflow { workflow })
        | Request::RetryWorkflow(ops::RetryWorkflow { workflow })
        | Request::DeleteWorkflow(ops::DeleteWorkflow { workflow }) => {
            format!("workflow {workflow}")
        }
        Request::RetryJob(it) if it.reset_attempts => {
            format!("{}, attempts reset", describe_target(request.target()))
        }
        Request::RetryDead(it) => {
            let kind = it.kind.as_ref().map(|kind| format!(", kind {kind}")).unwrap_or_default();
            format!("queue {}{kind}{}", it.queue, if it.reset_attempts { ", attempts reset" } else { "" })
        }
        Request::DeleteDead(ops::DeleteDead { queue, kind: Some(kind) }) => {
            format!("queue {queue}, kind {kind}")
        }
        Request::UpdateJob(it) => {
            format!("{}: {}", describe_target(request.target()), describe_update(&it.update))
        }
        other => describe_queue_change(other),
    }
}

fn describe_queue_change(request: &Request) -> String {
    match request {
        Request::ChangeQueueSettings(it) => {
            format!("queue {}: {:.400}", it.queue, describe_settings(&it.change))
        }
        Request::ChangeQueueDefaults(change) => format!("new queues: {}", change.retention_change()),
        Request::PurgeQueue(ops::PurgeQueue { queue, all: true }) => {
            format!("queue {queue}, with dead and finished jobs")
        }
        Request::SetKindLimits(ops::SetKindLimits { queue, kind, limits }) => {
            format!("queue {queue}, kind {kind}: {}", describe_limits(*limits))
        }
        Request::ChangeGroupLimits(it) => {
            format!("queue {}, group {}: {}", it.queue, it.groups, describe_group_change(it))
        }
        Request::DeclareQueue(it) => {
            let mut members = serde_json::json!(it);
            if let Some(members) = members.as_object_mut() {
                members.retain(|name, it| name != "queue" && !it.is_null() && *it != serde_json::json!([]));
            }
            format!("queue {}: {:.400}", it.queue, members.to_string())
        }
        other => describe_budget_change(other),
    }
}

fn describe_budget_change(request: &Request) -> String {
    let of = |group: &Option<String>| group.as_ref().map(|it| format!(" for {it}")).unwrap_or_default();
    let (name, rates, units) = match request {
        Request::SetBudget(it) => {
            (&it.budget, &it.rates[..], vec![(&it.unlimited, "unlimited"), (&it.reset, "reset")])
        }
        Request::DeclareBudget(it) => (&it.budget, &it.rates[..], Vec::new()),
        Request::DeleteBudget(it) => return format!("budget {:.100}", it.budget),
        other => return describe_server_change(other),
    };
    let mut parts = Vec::from_iter(rates.iter().map(|rate| format!("{rate}{}", of(&rate.group))));
    for (units, change) in units {
        parts.extend(units.iter().map(|it| format!("{}{} {change}", it.unit, of(&it.group))));
    }
    format!("budget {name:.100}: {:.400}", parts.join(", "))
}

fn describe_server_change(request: &Request) -> String {
    match request {
        Request::DrainNode(ops::DrainNode { node, hold_ms }) => {
            format!("node {}, for {hold_ms} ms", node.as_deref().unwrap_or("that was asked"))
        }
        Request::SetMaintenance(ops::SetMaintenance { node, is_on }) => {
            format!("node {node}: {}", if *is_on { "begin" } else { "end" })
        }
        Request::StartRestore(spec) => format!("namespace {}: {}", spec.name, spec.settings),
        Request::EndRestore(ops::EndRestore { records, .. }) => {
            records.map_or_else(|| "cancelled".to_owned(), |count| format!("{count} records"))
        }
        Request::CreateToken(ops::CreateToken { spec }) => describe_token(spec, ""),
        Request::CreateClusterToken(ops::CreateClusterToken { spec }) => {
            describe_token(spec, ", all namespaces")
        }
        Request::CreateNamespace(ops::CreateNamespace { name, change })
        | Request::ChangeNamespace(ops::ChangeNamespace { name, change }) => {
            format!("namespace {name}: {change}")
        }
        Request::DeleteNamespace(ops::DeleteNamespace { name, .. }) => format!("namespace {name}"),
        Request::RevokeToken(ops::RevokeToken { token }) => format!("token {}", without_secrets(token)),
        other => describe_target(other.target()),
    }
}

fn describe_target(target: Target<'_>) -> String {
    match target {
        Target::Queue(queue) => format!("queue {queue}"),
        Target::Job(id, None) => format!("job {id}"),
        Target::Job(id, Some(queue)) => format!("job {id} of queue {queue}"),
        Target::Schedule(name) => format!("schedule {name}"),
        Target::ScheduleInto(name, queue) => format!("schedule {name} into queue {queue}"),
        Target::Exchange(exchange, None) => format!("exchange {exchange}"),
        Target::Exchange(exchange, Some(queue)) => format!("exchange {exchange}, queue {queue}"),
        Target::Stream(stream) => format!("stream {stream}"),
        Target::Nothing => String::new(),
    }
}

/// Lists the changes of an update. The payload itself is left out, because it may be large or confidential.
fn describe_update(update: &JobUpdate) -> String {
    let start = |run_at| match run_at {
        RunAt::Now => "start now".to_owned(),
        RunAt::At(at) => format!("start at {}", at.to_rfc3339()),
        RunAt::AfterMs(ms) => format!("start in {}", humantime::format_duration(Duration::from_millis(ms))),
    };
    let parts = [
        update.priority.map(|priority| format!("priority {priority}")),
        update.run_at.map(start),
        update.payload.as_ref().map(|payload| format!("a payload of {} bytes", payload.data.len())),
        update.max_attempts.map(|max| format!("at most {max} attempts")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn describe_settings(change: &SettingsChange) -> String {
    let limits = match (change.at_once, change.rate) {
        (None, None) => None,
        (Some(None), None) => Some("at_once removed".to_owned()),
        (None, Some(None)) => Some("rate removed".to_owned()),
        _ => Some(describe_limits(change.limits(QueueLimits::default()))),
    };
    let length = |name, max: Option<u64>| max.map_or(format!("{name} none"), |max| format!("{name} {max}"));
    let grouping = |path: &Option<String>| match path {
        Some(path) => format!("group by {path}"),
        None => "no grouping by payload".to_owned(),
    };
    let events = change.events.as_ref().map(|states| {
        let states = Vec::from_iter(states.iter().flatten().map(|state| state.name()));
        if states.is_empty() { "no events".to_owned() } else { format!("events for {}", states.join(", ")) }
    });
    let parts = [
        change.paused.map(|paused| if paused == Some(true) { "paused" } else { "resumed" }.to_owned()),
        limits,
        change.max_length.map(|max| length("max_length", max)),
        change.max_bytes.map(|max| length("max_bytes", max)),
        change.group_by.as_ref().map(grouping),
        events,
        change.on_failure.as_ref().map(|hooks| format!("on_failure {}", serde_json::json!(hooks))),
        change.retention.map(|_| change.retention_change().to_string()),
        change.as_declaration.then(|| "as a declaration".to_owned()),
    ];
    let parts = Vec::from_iter(parts.into_iter().flatten());
    if parts.is_empty() { "no change".to_owned() } else { parts.join(", ") }
}

fn describe_limits(QueueLimits { at_once, rate }: QueueLimits) -> String {
    describe_group_limits(&GroupLimits { at_once, rate, ..GroupLimits::default() })
}

fn describe_group_limits(limits: &GroupLimits) -> String {
    join_limits(&list_limits(limits))
}

fn describe_group_change(change: &ChangeGroupLimits) -> String {
    let mut parts = list_limits(&GroupLimits {
        at_once: change.at_once.flatten(),
        rate: change.rate.flatten(),
        weight: change.weight.flatten(),
        in_order: change.in_order == Some(Some(true)),
        dead_blocks: change.dead_blocks == Some(Some(true)),
    });
    let others = [
        (change.at_once == Some(None), "at_once removed"),
        (change.rate == Some(None), "rate removed"),
        (change.weight == Some(None), "weight removed"),
        (change.in_order == Some(None), "in_order removed"),
        (change.in_order == Some(Some(false)), "not in order"),
        (change.dead_blocks == Some(None), "dead_blocks removed"),
        (change.dead_blocks == Some(Some(false)), "dead jobs do not block the group"),
        (change.inherit == Some(false), "not inheriting"),
    ];
    parts.extend(others.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()));
    join_limits(&parts)
}

fn describe_token(spec: &AccessTokenSpec, namespaces: &str) -> String {
    let list = |what, names: Vec<&str>| match names.is_empty() {
        true => String::new(),
        false => format!("; {what} {}", names.join(" ")),
    };
    let queues = list("queues", spec.queues.iter().map(QueuePattern::as_str).collect());
    let topics = list("topics", spec.topics.iter().map(String::as_str).collect());
    format!("token {} ({}{namespaces}{queues}{topics})", spec.name, spec.role)
}

fn join_limits(parts: &[String]) -> String {
    if parts.is_empty() { "no limits".to_owned() } else { parts.join(", ") }
}

fn list_limits(limits: &GroupLimits) -> Vec<String> {
    let rate = limits.rate.map(|rate| {
        let per = humantime::format_duration(Duration::from_millis(rate.per_ms));
        let burst = rate.burst.map_or_else(String::new, |burst| format!(" (burst {burst})"));
        format!("{} starts in {per}{burst}", rate.starts)
    });
    let parts = [
        limits.at_once.map(|max| format!("{max} at once")),
        rate,
        limits.weight.map(|weight| format!("weight {weight}")),
        limits.in_order.then(|| "in order".to_owned()),
        limits.dead_blocks.then(|| "dead jobs block the group".to_owned()),
    ];
    parts.into_iter().flatten().collect()
}

/// Returns the number of changed objects that a response reports.
pub(crate) fn count(response: &Response) -> u64 {
    match response {
        Response::Done(ops::Done { count }) => *count,
        Response::Enqueued(jobs) => jobs.len() as u64,
        // The count is zero here, because the bulk operation has only just started. A second audit entry
        // records the final count when the operation ends.
        Response::Bulk(bulk) => bulk.done,
        Response::ReturnedLetters(it) => it.count,
        Response::FailuresReset(it) => it.count,
        Response::LimitedWorkers(it) => it.count,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_entry_says_what_was_changed() {
        let describe = |operation: Operation, members: &str| {
            let json = format!(r#"{{"queue":"mail",{members}}}"#);
            describe(&Request::named(operation.name().to_owned(), json))
        };
        for (change, text) in [
            (r#"{"at_once":5,"rate":{"starts":9,"per_ms":60000}}"#, "5 at once, 9 starts in 1m"),
            (r#"{"at_once":null,"rate":null}"#, "no limits"),
            (r#"{"rate":null,"paused":true}"#, "paused, rate removed"),
            (r#"{"max_length":7,"max_bytes":null}"#, "max_length 7, max_bytes none"),
            (r#"{"events":["dead"],"group_by":"user"}"#, "group by user, events for dead"),
            (r#"{"retention":{"dead_ms":null,"finished_max":3}}"#, "dead default, finished jobs in memory 3"),
        ] {
            let described = describe(Operation::ChangeQueueSettings, &format!(r#""change":{change}"#));
            assert_eq!(described, format!("queue mail: {text}"));
        }
        let described = describe(Operation::RetryDead, r#""kind":"send","reset_attempts":true"#);
        assert_eq!(described, "queue mail, kind send, attempts reset");
    }
}
