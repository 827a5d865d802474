//! Defines what is stored for one group or pattern, and how it combines with the wider patterns.

use serde::{Deserialize, Serialize};

use super::limits::{GroupLimits, StartRate};
use super::retention::present;

/// The limits that were set on one group or pattern. A member that is `None` follows the wider patterns, and
/// `Some(None)` or `Some(false)` turns an inherited limit off. Versions up to 0.1.4 stored every member, so
/// their settings inherit nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GroupSetting {
    /// How many jobs may run at the same time.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub at_once: Option<Option<u32>>,
    /// How many jobs may start in a period.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub rate: Option<Option<StartRate>>,
    /// The group's share of the workers.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub weight: Option<Option<u32>>,
    /// Whether the jobs run one at a time, in order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_order: Option<bool>,
    /// Whether a dead job blocks its ordered group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_blocks: Option<bool>,
}

impl From<GroupLimits> for GroupSetting {
    /// Sets the members that have a value, and inherits the others.
    fn from(limits: GroupLimits) -> GroupSetting {
        GroupSetting {
            at_once: limits.at_once.map(Some),
            rate: limits.rate.map(Some),
            weight: limits.weight.map(Some),
            in_order: limits.in_order.then_some(true),
            dead_blocks: limits.dead_blocks.then_some(true),
        }
    }
}

impl GroupSetting {
    const ALL_OFF: GroupSetting = GroupSetting {
        at_once: Some(None),
        rate: Some(None),
        weight: Some(None),
        in_order: Some(false),
        dead_blocks: Some(false),
    };

    /// Whether every member is inherited.
    pub fn is_empty(&self) -> bool {
        *self == GroupSetting::default()
    }

    /// Whether any member follows the wider patterns.
    pub fn inherits(self) -> bool {
        self != self.or(GroupSetting::ALL_OFF)
    }

    /// Returns this setting with its unset members taken from `wider`.
    pub fn or(self, wider: GroupSetting) -> GroupSetting {
        GroupSetting {
            at_once: self.at_once.or(wider.at_once),
            rate: self.rate.or(wider.rate),
            weight: self.weight.or(wider.weight),
            in_order: self.in_order.or(wider.in_order),
            dead_blocks: self.dead_blocks.or(wider.dead_blocks),
        }
    }

    /// Returns the limits that apply if nothing more is inherited.
    pub fn limits(self) -> GroupLimits {
        let in_order = self.in_order == Some(true);
        GroupLimits {
            at_once: self.at_once.flatten(),
            rate: self.rate.flatten(),
            weight: self.weight.flatten(),
            in_order,
            dead_blocks: in_order && self.dead_blocks == Some(true),
        }
    }

    /// Returns the setting to store for `groups`. Without `inherit`, its unset members are off. An empty
    /// setting stays empty, because it requests a removal.
    pub(crate) fn for_groups(self, groups: &str, inherit: bool) -> GroupSetting {
        match groups {
            // No pattern is wider, so there is nothing to turn off.
            "*" => GroupLimits { dead_blocks: self.dead_blocks == Some(true), ..self.limits() }.into(),
            _ if inherit || self.is_empty() => self,
            _ => self.or(GroupSetting::ALL_OFF),
        }
    }

    /// Checks the values. `wider` combines the settings of all wider patterns.
    pub fn validate(self, wider: GroupSetting) -> Result<(), String> {
        let in_order = self.or(wider).limits().in_order;
        let limits = GroupLimits { in_order, dead_blocks: self.dead_blocks == Some(true), ..self.limits() };
        limits.validate().map_err(|error| error.message)
    }
}
