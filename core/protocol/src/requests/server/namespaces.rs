//! Defines the requests and responses for namespaces.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::NodeName;
use crate::limits;
use crate::namespace::{MAIN_DATABASE, NamespaceName, NamespaceRecord, NamespaceSettings, NamespaceState};
use crate::quantity::size_text;
use crate::requests::queues::retention::present;
use crate::requests::{ApiError, ErrorCode};

/// The settings of a new namespace, or a change to those of an existing one. A setting that is left out stays
/// as it is, and a setting without a value (`null`) returns to its default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceChange {
    /// The memory for the namespace's jobs, in bytes. At least 32 MiB. Defaults to the server's `--memory`.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<Option<u64>>,
    /// The stored size of the queues, streams and workflows, in bytes, at which new work is refused.
    /// At least 1 MiB. By default there is no limit.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<Option<u64>>,
    /// The maximum number of native and AMQP connections together. By default only the server's limits apply.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<Option<u32>>,
    /// The node that should own the namespace while that node is available. By default any node may.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub pin: Option<Option<NodeName>>,
    /// The name of a database in the servers' settings. It cannot be changed while the servers run.
    /// Defaults to `main`, the main store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
}

impl NamespaceChange {
    /// Checks the values.
    ///
    /// # Errors
    /// Returns `Invalid` if a value is out of range.
    pub fn validate(&self) -> Result<(), ApiError> {
        let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        let (min, max) = (limits::MEMORY_BYTES_MIN, limits::MEMORY_BYTES_MAX);
        if self.memory_bytes.flatten().is_some_and(|bytes| !(min..=max).contains(&bytes)) {
            let (min, max) = (size_text(min), size_text(max));
            return invalid(format!("the memory of a namespace must be between {min} and {max}"));
        }
        if self.max_bytes.flatten().is_some_and(|bytes| bytes < limits::NAMESPACE_QUOTA_BYTES_MIN) {
            let min = size_text(limits::NAMESPACE_QUOTA_BYTES_MIN);
            return invalid(format!("the size limit of a namespace must be at least {min}"));
        }
        if self.max_connections == Some(Some(0)) {
            return invalid("the connection limit of a namespace must be at least 1".to_owned());
        }
        Ok(())
    }

    /// Returns the settings that give a new namespace the quotas of `record`.
    pub fn with_quotas_of(record: &NamespaceRecord) -> NamespaceChange {
        let NamespaceSettings { memory_bytes, max_bytes, max_connections } = record.settings;
        NamespaceChange {
            memory_bytes: memory_bytes.map(Some),
            max_bytes: max_bytes.map(Some),
            max_connections: max_connections.map(Some),
            ..NamespaceChange::default()
        }
    }

    /// Returns the name of the additional database, or `None` for the main store.
    pub fn database_name(&self) -> Option<String> {
        self.database.clone().filter(|name| name != MAIN_DATABASE)
    }

    /// Returns `record` with the changed quotas and pin.
    pub fn applied_to(&self, record: NamespaceRecord) -> NamespaceRecord {
        let settings = NamespaceSettings {
            memory_bytes: self.memory_bytes.unwrap_or(record.settings.memory_bytes),
            max_bytes: self.max_bytes.unwrap_or(record.settings.max_bytes),
            max_connections: self.max_connections.unwrap_or(record.settings.max_connections),
        };
        NamespaceRecord { settings, pin: self.pin.clone().unwrap_or(record.pin), ..record }
    }
}

/// Lists the named settings, for the audit log.
impl fmt::Display for NamespaceChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = [
            ("memory", self.memory_bytes.map(|bytes| bytes.map(size_text))),
            ("max_bytes", self.max_bytes.map(|bytes| bytes.map(size_text))),
            ("max_connections", self.max_connections.map(|max| max.map(|max| max.to_string()))),
            ("pin", self.pin.as_ref().map(|pin| pin.as_ref().map(NodeName::to_string))),
            ("database", self.database.clone().map(Some)),
        ];
        let shown = settings
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name} {}", value?.as_deref().unwrap_or("none"))));
        let shown: Vec<String> = shown.collect();
        f.write_str(&if shown.is_empty() { "no settings".to_owned() } else { shown.join(", ") })
    }
}

/// The load of a namespace. The figures are up to two seconds old, and 0 while the namespace has no owner.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NamespaceFigures {
    /// The number of queues.
    pub queues: u32,
    /// The number of waiting, running and dead jobs.
    pub jobs: u64,
    /// The number of ready jobs.
    pub ready: u64,
    /// The number of running jobs.
    pub running: u64,
    /// The number of schedules.
    pub schedules: u32,
    /// Whether a workflow has not finished.
    #[serde(default)]
    pub has_workflows: bool,
    /// Whether there is a stream.
    #[serde(default)]
    pub has_streams: bool,
    /// Jobs succeeded per second, over the last ten seconds.
    pub rate: f64,
    /// The number of open native and AMQP connections.
    pub connections: u32,
    /// The size that `max_bytes` limits: all that the queues, streams and workflows store, in bytes.
    pub bytes: u64,
    /// The memory limit that applies, in bytes: the namespace's own, or the `--memory` of its owner.
    pub memory_limit_bytes: u64,
    /// The number of ended jobs that are stored on disk, including the dead ones.
    #[serde(default)]
    pub stored_jobs: u64,
    /// The number of messages that the streams retain.
    #[serde(default)]
    pub stream_messages: u64,
    /// The rows that wait in its outboxes.
    #[serde(default)]
    pub outbox_rows: u64,
}

impl NamespaceFigures {
    /// Says what a deletion of the namespace would remove, or returns `None` if it is empty.
    pub fn content(&self) -> Option<String> {
        let counts = [
            ("jobs", self.jobs),
            ("stored jobs", self.stored_jobs),
            ("messages in streams", self.stream_messages),
            ("rows in outboxes, which a later namespace of this name would get", self.outbox_rows),
            ("schedules", self.schedules.into()),
        ];
        let counts: Vec<_> =
            counts.iter().filter(|it| it.1 > 0).map(|(what, count)| format!("{what}: {count}")).collect();
        let parts = [
            (!counts.is_empty(), &*format!("is not empty ({})", counts.join(", "))),
            (self.has_streams, "has a stream"),
            (self.has_workflows, "has an unfinished workflow"),
        ];
        let parts: Vec<_> = parts.iter().filter(|it| it.0).map(|it| it.1).collect();
        (!parts.is_empty()).then(|| parts.join(" and "))
    }
}

/// A namespace with its settings, its owner and its load.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Namespace))]
#[non_exhaustive]
pub struct NamespaceView {
    /// The name.
    pub name: NamespaceName,
    /// The shard that stores the namespace, as listed in the state of the cluster.
    pub shard: u16,
    /// Whether the namespace is being created, accepts clients, or is being deleted.
    pub state: NamespaceState,
    /// The node that serves the namespace, or `None` if no node does at the moment.
    pub owner: Option<String>,
    /// Why the namespace could not be opened or refuses new jobs. The server keeps trying.
    pub error: Option<String>,
    /// The name of the namespace's own database, or `None` for the main store.
    pub database: Option<String>,
    /// The node that should own the namespace while that node is available.
    pub pin: Option<String>,
    /// The quotas.
    #[serde(flatten)]
    pub settings: NamespaceSettings,
    /// The load.
    #[serde(flatten)]
    pub figures: NamespaceFigures,
}

/// The error of a namespace whose state is unknown.
const UNKNOWN: &str =
    "its state is unknown, because its owner's reports do not arrive; check that node and the main database";

impl NamespaceView {
    /// Records that the last known owner has not reported the namespace's state recently.
    pub fn set_unknown(&mut self, owner: Option<String>) {
        (self.owner, self.error) = (owner, Some(UNKNOWN.to_owned()));
    }

    /// Returns whether the state and the figures are unknown.
    pub fn is_unknown(&self) -> bool {
        self.error.as_deref() == Some(UNKNOWN)
    }

    /// Describes a namespace that has no owner.
    pub fn of(record: &NamespaceRecord) -> NamespaceView {
        NamespaceView {
            name: record.name.clone(),
            shard: record.shard,
            state: record.state,
            database: record.database.clone(),
            pin: record.pin.as_ref().map(NodeName::to_string),
            settings: record.settings,
            ..NamespaceView::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_keeps_its_settings_and_figures_in_json() {
        let mut view = NamespaceView { pin: Some("a".to_owned()), ..NamespaceView::default() };
        (view.settings.max_bytes, view.figures.bytes, view.figures.rate) = (Some(u64::MAX), 7, 0.1);
        (view.figures.stored_jobs, view.figures.stream_messages, view.figures.outbox_rows) = (1, 2, 3);
        let json = serde_json::to_string(&view).unwrap();
        assert_eq!(serde_json::from_str::<NamespaceView>(&json).unwrap(), view);
    }
}
