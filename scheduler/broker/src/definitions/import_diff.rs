//! Describes the old and the new values of an object that an import changes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use windlass_core::id::QueueName;
use windlass_core::quantity::{duration_text, size_text};
use windlass_core::queue::Length;
use windlass_core::requests::StreamLimits;
use windlass_core::routing::{Change, QueueSettings, Topology};

use super::import::Contents;
use super::policies::PolicyLists;

/// The settings of an object that have a value, by name.
type Values = BTreeMap<String, String>;

fn of_limits(limits: StreamLimits) -> Value {
    json!({"max age": limits.max_age_ms.map(duration_text), "max size": limits.max_bytes.map(size_text)})
}

fn flat(objects: impl IntoIterator<Item = Value>) -> Values {
    let members = objects.into_iter().flat_map(|object| object.as_object().cloned().unwrap_or_default());
    let text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    members.filter(|(_, value)| !value.is_null()).map(|(name, value)| (name, text(value))).collect()
}

/// Returns the settings of the object of a change.
pub(super) fn values(table: &Topology, change: &Change) -> Values {
    match change {
        Change::DeclareStream { name, .. } => flat(table.stream(name).map(|stream| of_limits(stream.limits))),
        Change::DeclareQueueWith(wanted) => {
            let mut all = flat([json!(settings_in(table, &wanted.name)), json!(table.options(&wanted.name))]);
            all.remove("arguments");
            all
        }
        Change::ImportExchange(name, _) => {
            flat(table.exchange(name).map(|record| json!({"alternate exchange": record.alternate})))
        }
        Change::PutPolicies(_) => {
            let lists = table.policies().and_then(|json| serde_json::from_str::<PolicyLists>(json).ok());
            let PolicyLists { policies, operator_policies, defaults_to_quorum } = lists.unwrap_or_default();
            let all = [("policy", policies), ("operator policy", operator_policies)];
            let default = json!({"default queue type": defaults_to_quorum.map(|_| "quorum")});
            flat(
                all.into_iter()
                    .flat_map(|(what, list)| {
                        list.into_iter().map(move |it| json!({format!("{what} {:?}", it.name): it}))
                    })
                    .chain([default]),
            )
        }
        _ => Values::new(),
    }
}

/// Describes the differences, and the limits of a stream that the import does not apply.
pub(super) fn describe(before: &Values, after: &Values, change: &Change) -> String {
    let wanted = match change {
        Change::DeclareStream { imported, .. } => &flat(imported.map(of_limits)),
        _ => after,
    };
    let names: BTreeSet<_> = before.keys().chain(after.keys()).chain(wanted.keys()).collect();
    let describe = |name: &String| {
        let [old, new, wanted] =
            [before, after, wanted].map(|all| all.get(name).map_or("none", String::as_str));
        match () {
            () if old != new => Some(format!("{name} changes from {old} to {new}")),
            () if new != wanted => {
                Some(format!("{name} stays {new} as it was set here; the file has {wanted}"))
            }
            () => None,
        }
    };
    let separator = if matches!(change, Change::PutPolicies(_)) { "\n" } else { "; " };
    names.into_iter().filter_map(describe).collect::<Vec<_>>().join(separator)
}

/// Returns the settings that apply to a queue, which need not be declared.
pub(super) fn settings_in(table: &Topology, name: &QueueName) -> QueueSettings {
    let undeclared = || QueueSettings { durable: true, ..QueueSettings::default() };
    table.queue(name).map_or_else(undeclared, |queue| queue.settings.clone())
}

/// Describes the jobs that a queue can lose because its settings change.
pub(super) fn deletions(
    name: &QueueName,
    [old, new]: [&QueueSettings; 2],
    contents: Contents,
) -> Vec<String> {
    let Contents { jobs, waiting, lag, .. } = contents;
    let counted = |count: u64| format!("{count} job{}", if count == 1 { "" } else { "s" });
    let excess = |settings: &QueueSettings| {
        let max = settings.ready_max().unwrap_or(Length::MAX);
        let mean_bytes = waiting.bytes.div_ceil(waiting.jobs.max(1)).max(1);
        waiting
            .jobs
            .saturating_sub(max.jobs)
            .max(waiting.bytes.saturating_sub(max.bytes).div_ceil(mean_bytes))
    };
    let dropped = (excess(new) > excess(old)).then(|| {
        format!("this drops about {} of queue {name} at a publish once they are ready", counted(excess(new)))
    });
    let lowered =
        |of: fn(&QueueSettings) -> Option<u64>| of(new).filter(|ms| of(old).is_none_or(|old| *ms < old));
    let ending = lowered(|it| it.expires_ms)
        .map(|ms| format!("it is unused for {}", duration_text(ms)))
        .or_else(|| (new.auto_delete && !old.auto_delete).then(|| "its last consumer leaves".to_owned()));
    let with_lag =
        if lag > 0 { format!(" and its subscription, which has a lag of {lag},") } else { String::new() };
    let deleted = ending
        .filter(|_| jobs > 0 || lag > 0)
        .map(|when| format!("this deletes queue {name} with its {}{with_lag} when {when}", counted(jobs)));
    let expired = lowered(|it| it.message_ttl_ms).filter(|_| lag > 0).map(|ms| {
        format!(
            "this lets the lag of {lag} of queue {name} expire unless it is consumed within {}",
            duration_text(ms)
        )
    });
    dropped.into_iter().chain(deleted).chain(expired).collect()
}
