//! Defines the calls for [alerts](crate::alert).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::failure::FailureId;
use crate::id::{JobId, QueueName};
use crate::time::Timestamp;

/// An alert with a key that stays the same while its text changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyedAlert {
    /// The code and the subject, such as `no_worker:mail`. Alerts with one cause may share it.
    pub key: String,
    /// The category of the alert. Later versions may add codes.
    pub code: String,
    /// A description of the problem, in English.
    pub text: String,
    /// The queue that it concerns.
    pub queue: Option<QueueName>,
    /// The job that it concerns.
    pub job: Option<JobId>,
    /// The failure that it concerns.
    pub failure: Option<FailureId>,
    /// The end of its silence, if it is silenced.
    pub silenced_until: Option<Timestamp>,
}

/// The rules for the alerts of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueAlerts {
    /// Whether the queue raises no alerts, except those with the code `server`.
    pub off: bool,
    /// How long a ready job may wait without an alert, also without workers or in a pause.
    pub max_wait_ms: Option<u64>,
}

/// The silences and the queue rules of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AlertRules {
    /// The end of each silence, by the key or the code of its alerts.
    pub silences: BTreeMap<String, Timestamp>,
    /// The queues whose rules differ from the defaults.
    pub queues: BTreeMap<String, QueueAlerts>,
}

/// The current alerts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AlertStatus {
    /// The alerts, most urgent first, including the silenced ones. Beyond 100 with one code, they are
    /// counted.
    pub alerts: Vec<KeyedAlert>,
    /// False if alerts may be missing, because a queue or the store has not responded.
    pub complete: bool,
    /// The rules. A token that is limited to queues sees only those of its queues.
    pub rules: AlertRules,
}

/// Silences alerts for a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SilenceAlert {
    /// The key of an alert, or its beginning up to a colon for several alerts.
    pub key: String,
    /// The length of the silence, up to a year. 0 ends it.
    pub for_ms: u64,
}

/// Replaces the rules for the alerts of a queue, which need not exist yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SetQueueAlerts {
    /// The queue.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub queue: QueueName,
    /// Whether its alerts are turned off. Defaults to `false`.
    #[serde(default)]
    pub off: bool,
    /// How long a ready job may wait. Defaults to five minutes, and to 0 without workers or in a pause.
    pub max_wait_ms: Option<u64>,
}
