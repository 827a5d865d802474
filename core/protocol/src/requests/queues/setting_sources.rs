//! Decides who has set each setting of a queue, and which part of an application's declaration applies.
//!
//! A queue stores its effective settings, and beside them the last declared values. Any other value than the
//! declared one or the default comes from an operator. This also holds for a change by an older version,
//! which knows no declarations.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::limits::FINISHED_JOBS_DEFAULT;
use crate::names::named_enum;
use crate::requests::{
    GroupSetting, QueueDefaults, Retention, RetentionSettings, SettingsChange, SettingsView,
};

named_enum! {
    /// Where the value of a queue's setting comes from.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
    #[non_exhaustive]
    pub enum SettingSource {
        /// Nobody has set it for this queue.
        Default = "default",
        /// A policy that was imported from RabbitMQ.
        Policy = "policy",
        /// An application, over AMQP or with [`SettingsChange::as_declaration`].
        Declaration = "declaration",
        /// An operator policy that was imported from RabbitMQ.
        OperatorPolicy = "operator_policy",
        /// Any other request.
        Operator = "operator",
    }
}

/// One setting of a queue, with its source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SourcedSetting {
    /// The name, such as `at_once`, `retention.dead_ms` or `x-message-ttl`.
    pub name: String,
    /// The value that applies.
    pub value: Value,
    /// `default`, `policy`, `declaration`, `operator_policy` or `operator`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub source: SettingSource,
    /// The value that an application has declared, if another one applies.
    #[serde(
        default,
        deserialize_with = "super::retention::present",
        skip_serializing_if = "Option::is_none"
    )]
    pub overridden: Option<Value>,
}

impl SourcedSetting {
    /// Describes a setting. Unless it has the `declared` value, it comes from `other`.
    pub fn new(name: String, value: Value, declared: Option<&Value>, other: SettingSource) -> SourcedSetting {
        let source = if declared == Some(&value) { SettingSource::Declaration } else { other };
        SourcedSetting { overridden: declared.filter(|it| **it != value).cloned(), name, value, source }
    }
}

/// The settings that applications have declared for a queue.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeclaredSettings {
    /// The last declared value of each setting.
    values: Map<String, Value>,
    /// The settings that a declaration has left to an operator, even if it had the same value. The rollback
    /// of a deployment would otherwise undo a repair that was copied into the application.
    overridden: BTreeSet<String>,
    /// The last declared limits of each kind.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kinds: BTreeMap<String, GroupSetting>,
    /// The last declared limits of each group and pattern.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, GroupSetting>,
}

impl DeclaredSettings {
    /// Returns the source of each setting of a queue.
    pub fn sources(&self, view: &SettingsView, defaults: QueueDefaults) -> Vec<SourcedSetting> {
        let defaults = [Retention::default(), defaults.retention].map(default_values);
        let describe = |(name, value): (String, Value)| {
            let declared = self.values.get(&name);
            let is_default = declared.is_none() && defaults.iter().any(|all| all.get(&name) == Some(&value));
            let other = if is_default { SettingSource::Default } else { SettingSource::Operator };
            let mut setting = SourcedSetting::new(name, value, declared, other);
            if self.overridden.contains(&setting.name) {
                setting.source = SettingSource::Operator;
            }
            setting
        };
        values(json!(view)).into_iter().map(describe).collect()
    }

    /// Records a declaration, and returns the part of it that overwrites no setting of an operator.
    pub fn declare(&mut self, change: &SettingsChange, current: &[SourcedSetting]) -> SettingsChange {
        let mut applied = json!({});
        for (name, value) in changed_values(change) {
            if current.iter().any(|it| it.name == name && it.source != SettingSource::Operator) {
                *name.split('.').fold(&mut applied, |object, member| &mut object[member]) = value;
            } else {
                self.overridden.insert(name);
            }
        }
        self.values.extend(change.resulting_values());
        serde_json::from_str(&applied.to_string()).expect("the members come from a change")
    }

    /// Notes an operator's change, so that a declared value gives a setting back to the application. Returns
    /// whether the record must be stored again.
    pub fn release(&mut self, change: &SettingsChange) -> bool {
        let (before, changed) = (self.overridden.len(), changed_values(change));
        self.overridden.retain(|name| !changed.contains_key(name));
        self.overridden.len() < before
    }
}

impl SettingsChange {
    /// Returns the values that the changed settings will have, by name.
    pub fn resulting_values(&self) -> Map<String, Value> {
        let (mut changed, mut defaults) = (changed_values(self), default_values(Retention::default()));
        for (name, value) in changed.iter_mut().filter(|(_, value)| value.is_null()) {
            *value = defaults.remove(name).unwrap_or_default();
        }
        changed
    }
}

fn changed_values(change: &SettingsChange) -> Map<String, Value> {
    let mut document = json!(change);
    document["retention"] = json!(change.retention_change());
    values(document)
}

fn default_values(stored: Retention) -> Map<String, Value> {
    let retention = RetentionSettings { finished_max: FINISHED_JOBS_DEFAULT, stored };
    values(json!(SettingsView { retention, ..SettingsView::default() }))
}

/// Returns the settings in a view or a change by name.
fn values(document: Value) -> Map<String, Value> {
    let Value::Object(mut members) = document else { return Map::new() };
    members
        .retain(|name, _| !["declared", "sources", "as_declaration", "on_failure"].contains(&name.as_str()));
    if let Some(Value::Object(retention)) = members.remove("retention") {
        members.extend(retention.into_iter().map(|(name, value)| (format!("retention.{name}"), value)));
    }
    members
}
