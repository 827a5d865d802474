//! Defines the settings of a queue as one document, and the defaults for new queues.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};

use super::retention::present;
use crate::id::QueueName;
use crate::job::{JobState, validate_kind};
use crate::requests::body::Object;
use crate::requests::{
    ApiError, ErrorCode, LengthLimits, LengthView, QueueEvents, QueueLimits, QueueLimitsView, Retention,
    RetentionChange, RetentionView, StartRate, validate_path,
};

/// All settings of a queue, except the limits of its groups and kinds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = QueueSettings))]
pub struct SettingsView {
    /// Whether the queue delivers no jobs.
    pub paused: bool,
    /// The maximum number of jobs that run at the same time, or null for no limit.
    pub at_once: Option<u32>,
    /// The rate limit for starting jobs, or null for no limit.
    pub rate: Option<StartRate>,
    /// The maximum number of waiting jobs, or null for no limit.
    pub max_length: Option<u64>,
    /// The maximum total size of the payloads of the waiting jobs in bytes, or null for no limit.
    pub max_bytes: Option<u64>,
    /// The payload path from which new jobs get their group, or null.
    pub group_by: Option<String>,
    /// The final states for which the queue publishes an event.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<crate::requests::openapi::EndState>, inline))]
    pub events: BTreeSet<JobState>,
    /// The kind of the failure hook for each job kind that has one.
    pub on_failure: BTreeMap<String, String>,
    /// How long ended jobs are kept.
    pub retention: RetentionSettings,
    /// The arguments with which an AMQP client or a subscription has declared the queue, or null. They cannot
    /// be changed through this document.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Object>))]
    pub declared: Option<super::declared::QueueSettings>,
    /// Each setting with its source.
    pub sources: Vec<crate::requests::SourcedSetting>,
}

/// The settings of a queue, and the current usage of its limits.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SettingsReport {
    /// All settings.
    pub settings: SettingsView,
    /// The concurrency and rate limits, with the running jobs.
    pub limits: QueueLimitsView,
    /// The length limits, with the waiting jobs.
    pub length: LengthView,
    /// The retention, with the stored jobs.
    pub retention: RetentionView,
}

/// Changes settings of a queue in one commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeQueueSettings {
    /// The queue, which is created if necessary.
    pub queue: QueueName,
    /// The settings to change.
    pub change: SettingsChange,
}

/// The retention in the settings of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RetentionSettings {
    /// How many finished jobs that are not stored on disk stay in memory until a restart.
    pub finished_max: u32,
    /// The retention times and the size limit.
    #[serde(flatten)]
    pub stored: Retention,
}

/// A change to the settings of a queue. A member that is left out stays as it is, and `null` restores its
/// default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = QueueSettingsChange))]
pub struct SettingsChange {
    /// Whether the queue delivers no jobs. Defaults to false.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub paused: Option<Option<bool>>,
    /// The maximum number of jobs that run at the same time, across all workers. By default there is no
    /// limit.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub at_once: Option<Option<u32>>,
    /// The rate limit for starting jobs, which is replaced as a whole. By default there is no limit.
    #[serde(deserialize_with = "object", skip_serializing_if = "Option::is_none")]
    pub rate: Option<Option<StartRate>>,
    /// The maximum number of waiting jobs. By default there is no limit.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_length: Option<Option<u64>>,
    /// The maximum total size of the payloads of the waiting jobs, in bytes. By default there is no limit.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<Option<u64>>,
    /// The payload path from which new jobs get their group, such as `customer.id`. By default there is none.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub group_by: Option<Option<String>>,
    /// The final states for which the queue publishes an event. By default there are none.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<crate::requests::openapi::EndState>>, inline))]
    pub events: Option<Option<BTreeSet<JobState>>>,
    /// The failure hooks to change: the hook's kind for each job kind, or `null` to remove that hook. `null`
    /// in place of the object removes all hooks.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<BTreeMap<String, Option<String>>>))]
    pub on_failure: Option<Option<HookChanges>>,
    /// The members of the retention to change. `null` restores all of them.
    #[serde(deserialize_with = "object", skip_serializing_if = "Option::is_none")]
    pub retention: Option<Option<RetentionChange>>,
    /// Lets a client send back the settings that it has read.
    #[serde(deserialize_with = "read_only", skip_serializing)]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Object>))]
    pub declared: Option<()>,
    /// Ignored, so that a client can send back the settings that it has read.
    #[serde(skip_serializing)]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<Object>>))]
    pub sources: Option<Vec<serde_json::Value>>,
    /// Whether an application declares these values, as at each of its starts. A setting that an operator has
    /// changed then stays as it is.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub as_declaration: bool,
}

/// The kind of the failure hook for each job kind, or `None` to remove the hook.
pub type HookChanges = BTreeMap<String, Option<String>>;

fn validate_hook(kind: &str, hook: Option<&str>) -> Result<(), ApiError> {
    let invalid = |text: &str| ApiError::new(ErrorCode::Invalid, format!("on_failure: {text}"));
    [kind].into_iter().chain(hook).try_for_each(validate_kind).map_err(|error| invalid(&error.0))?;
    if hook == Some(kind) {
        return Err(invalid(&format!(
            "the hook of the kind {kind} must have another kind, such as {kind}.failed"
        )));
    }
    Ok(())
}

/// Like [`present`], but refuses a list, which serde would read as the members in their order.
fn object<'de, T: Deserialize<'de>, D: Deserializer<'de>>(value: D) -> Result<Option<Option<T>>, D::Error> {
    Ok(Some(Option::<Object<T>>::deserialize(value)?.map(|Object(member)| member)))
}

fn read_only<'de, D: Deserializer<'de>>(value: D) -> Result<Option<()>, D::Error> {
    Option::<IgnoredAny>::deserialize(value)?
        .map_or(Ok(None), |_| Err(D::Error::custom("the member \"declared\" is read-only; leave it out")))
}

/// Returns the change that a `retention` member stands for.
fn retention_change(member: Option<Option<RetentionChange>>) -> RetentionChange {
    let reset =
        RetentionChange::default().succeeded(None).cancelled(None).expired(None).dead(None).max_bytes(None);
    member.map_or_else(RetentionChange::default, |change| {
        change.unwrap_or(RetentionChange { finished_max: Some(None), ..reset })
    })
}

impl SettingsChange {
    /// Checks the new values.
    ///
    /// # Errors
    /// Returns `Invalid` with the first value that is not allowed.
    pub fn validate(&self) -> Result<(), ApiError> {
        self.limits(QueueLimits::default()).validate()?;
        self.group_by.iter().flatten().try_for_each(|path| validate_path(path))?;
        QueueEvents { states: self.events.clone().flatten().unwrap_or_default() }.validate()?;
        let mut hooks = self.on_failure.iter().flatten().flatten();
        hooks.try_for_each(|(kind, hook)| validate_hook(kind, hook.as_deref()))?;
        self.retention_change().validate()
    }

    /// Returns the concurrency and rate limits after this change.
    pub fn limits(&self, before: QueueLimits) -> QueueLimits {
        QueueLimits {
            at_once: self.at_once.unwrap_or(before.at_once),
            rate: self.rate.unwrap_or(before.rate),
        }
    }

    /// Returns the length limits after this change.
    pub fn length_limits(&self, before: LengthLimits) -> LengthLimits {
        LengthLimits::new(
            self.max_length.unwrap_or(before.max_length),
            self.max_bytes.unwrap_or(before.max_bytes),
        )
    }

    /// Returns the change to the retention, which is empty if the member is left out.
    pub fn retention_change(&self) -> RetentionChange {
        retention_change(self.retention)
    }

    /// Returns the change of the payload path from which new jobs get their group.
    pub fn grouping_by(path: Option<String>) -> SettingsChange {
        SettingsChange { group_by: Some(path), ..SettingsChange::default() }
    }

    /// Returns the change that sets or removes the failure hooks of these kinds.
    pub fn hooks(changes: impl IntoIterator<Item = (String, Option<String>)>) -> SettingsChange {
        SettingsChange { on_failure: Some(Some(changes.into_iter().collect())), ..SettingsChange::default() }
    }

    /// Returns the change that pauses or resumes a queue.
    pub fn pausing(paused: bool) -> SettingsChange {
        SettingsChange { paused: Some(Some(paused)), ..SettingsChange::default() }
    }

    /// Returns the change of how many finished jobs a queue keeps in memory.
    pub fn keeping_finished(max: u32) -> SettingsChange {
        RetentionChange { finished_max: Some(Some(max)), ..RetentionChange::default() }.into()
    }
}

impl From<QueueLimits> for SettingsChange {
    fn from(limits: QueueLimits) -> SettingsChange {
        SettingsChange { at_once: Some(limits.at_once), rate: Some(limits.rate), ..SettingsChange::default() }
    }
}

impl From<LengthLimits> for SettingsChange {
    fn from(limits: LengthLimits) -> SettingsChange {
        let (max_length, max_bytes) = (Some(limits.max_length), Some(limits.max_bytes));
        SettingsChange { max_length, max_bytes, ..SettingsChange::default() }
    }
}

impl From<QueueEvents> for SettingsChange {
    fn from(events: QueueEvents) -> SettingsChange {
        SettingsChange { events: Some(Some(events.states)), ..SettingsChange::default() }
    }
}

impl From<RetentionChange> for SettingsChange {
    fn from(change: RetentionChange) -> SettingsChange {
        SettingsChange { retention: Some(Some(change)), ..SettingsChange::default() }
    }
}

/// The settings that a queue gets when its first job or setting is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueDefaults {
    /// How long a new queue keeps its ended jobs.
    pub retention: Retention,
}

/// A change to the defaults for new queues. A member that is left out stays as it is, and `null` removes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueDefaultsChange {
    /// The members of the retention to change, except `finished_max`.
    #[serde(deserialize_with = "object", skip_serializing_if = "Option::is_none")]
    pub retention: Option<Option<RetentionChange>>,
}

impl QueueDefaultsChange {
    /// Checks the new values.
    ///
    /// # Errors
    /// Returns `Invalid` with the first value that is not allowed.
    pub fn validate(&self) -> Result<(), ApiError> {
        if self.retention.flatten().is_some_and(|retention| retention.finished_max.is_some()) {
            let text = "finished_max has no default for new queues; set it for each queue";
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        self.retention_change().validate()
    }

    /// Returns the change to the retention, which is empty if the member is left out.
    pub fn retention_change(&self) -> RetentionChange {
        retention_change(self.retention)
    }

    /// Returns the defaults after this change.
    pub fn apply_to(&self, before: QueueDefaults) -> QueueDefaults {
        QueueDefaults { retention: self.retention_change().apply_to(before.retention) }
    }
}

impl From<RetentionChange> for QueueDefaultsChange {
    fn from(change: RetentionChange) -> QueueDefaultsChange {
        QueueDefaultsChange { retention: Some(Some(change)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::{GroupLimits, GroupLimitsView, GroupsView, KindView};

    #[test]
    fn views_with_flattened_members_survive_json() {
        let rate = Some(StartRate { starts: 9, per_ms: 1_000, burst: Some(2) });
        let retention = Retention { dead_ms: Some(5), max_bytes: Some(u64::MAX), ..Retention::default() };
        let mut report = SettingsReport::default();
        report.settings.retention = RetentionSettings { finished_max: 3, stored: retention };
        report.retention = RetentionView { finished_max: 3, retention, jobs: 1, bytes: 2 };
        let limits = GroupLimits { rate, in_order: true, ..GroupLimits::default() };
        let of_kind = QueueLimits { at_once: Some(0), rate };
        let groups = GroupsView {
            limits: vec![GroupLimitsView { groups: "*".to_owned(), limits }],
            kinds: vec![KindView { kind: "k".to_owned(), limits: of_kind, running: 1, next_start_at: None }],
            ..GroupsView::default()
        };
        let json = serde_json::to_string(&(&report, &groups)).unwrap();
        assert_eq!(serde_json::from_str::<(SettingsReport, GroupsView)>(&json).unwrap(), (report, groups));
    }
}
