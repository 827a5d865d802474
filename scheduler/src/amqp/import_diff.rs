//! Describes the old and the new values of an object that an import changes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use windlass_core::quantity::{duration_text, size_text};
use windlass_core::requests::StreamLimits;
use windlass_core::routing::{Change, Topology};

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
        Change::DeclareQueueWith(wanted) => flat([
            json!(table.queue(&wanted.name).map(|queue| &queue.settings)),
            json!(table.options(&wanted.name)),
        ]),
        Change::ImportExchange(name, _) => {
            flat(table.exchange(name).map(|record| json!({"alternate exchange": record.alternate})))
        }
        Change::PutPolicies(_) => {
            let lists = table.policies().and_then(|json| serde_json::from_str::<PolicyLists>(json).ok());
            let PolicyLists { policies, operator_policies } = lists.unwrap_or_default();
            let all = [("policy", policies), ("operator policy", operator_policies)];
            flat(all.into_iter().flat_map(|(what, list)| {
                list.into_iter().map(move |it| json!({format!("{what} {:?}", it.name): it}))
            }))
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
    names.into_iter().filter_map(describe).collect::<Vec<_>>().join("; ")
}
