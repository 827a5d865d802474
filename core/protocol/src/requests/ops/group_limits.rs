//! Defines the call that changes single limits of a group or a pattern.

use serde::{Deserialize, Serialize};

use crate::id::QueueName;
use crate::requests::queues::retention::present;
use crate::requests::{GroupLimits, GroupSetting, StartRate};

/// Changes the limits of one group, of all groups with a prefix (`gold/*`), or of every group (`*`). An
/// absent member stays as it is. `null` removes the value, so that the groups follow the wider patterns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeGroupLimits {
    /// The queue.
    pub queue: QueueName,
    /// The group or pattern.
    pub groups: String,
    /// The maximum number of jobs of each group that run at the same time. 0 pauses the group.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub at_once: Option<Option<u32>>,
    /// The rate limit for starting the jobs of each group.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub rate: Option<Option<StartRate>>,
    /// Each group's share of the workers.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub weight: Option<Option<u32>>,
    /// Whether the jobs of each group run one at a time, in order of arrival.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub in_order: Option<Option<bool>>,
    /// Whether a dead job blocks the later jobs of its group.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub dead_blocks: Option<Option<bool>>,
    /// Whether the absent members are removed too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
    /// Whether the members that then have no value follow the wider patterns, which is the default. With
    /// `false` they are off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherit: Option<bool>,
}

impl ChangeGroupLimits {
    /// Creates a call that changes nothing.
    pub fn new(queue: QueueName, groups: impl Into<String>) -> ChangeGroupLimits {
        ChangeGroupLimits {
            queue,
            groups: groups.into(),
            at_once: None,
            rate: None,
            weight: None,
            in_order: None,
            dead_blocks: None,
            replace: false,
            inherit: None,
        }
    }

    /// Creates a call that replaces all limits. Those that are `None` or `false` follow the wider patterns.
    pub fn replacing(queue: QueueName, groups: impl Into<String>, limits: GroupLimits) -> ChangeGroupLimits {
        let GroupSetting { at_once, rate, weight, in_order, dead_blocks } = limits.into();
        let (in_order, dead_blocks) = (in_order.map(Some), dead_blocks.map(Some));
        let unchanged = ChangeGroupLimits::new(queue, groups);
        ChangeGroupLimits { at_once, rate, weight, in_order, dead_blocks, replace: true, ..unchanged }
    }

    /// Returns the setting that replaces `old`.
    pub fn applied_to(&self, old: GroupSetting) -> GroupSetting {
        let old = if self.replace { GroupSetting::default() } else { old };
        let in_order = self.in_order.unwrap_or(old.in_order);
        // `dead_blocks` needs the order, so it ends with it.
        let ends_order = self.in_order.is_some() && in_order != Some(true);
        let setting = GroupSetting {
            at_once: self.at_once.map_or(old.at_once, |value| value.map(Some)),
            rate: self.rate.map_or(old.rate, |value| value.map(Some)),
            weight: self.weight.map_or(old.weight, |value| value.map(Some)),
            in_order,
            dead_blocks: self.dead_blocks.unwrap_or(old.dead_blocks.filter(|_| !ends_order)),
        };
        setting.for_groups(&self.groups, self.inherit != Some(false))
    }
}
