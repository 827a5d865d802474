//! Defines the call with which an application declares the limits, retention and hooks of a queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::QueueName;
use crate::requests::queues::retention::present;
use crate::requests::{GroupSetting, LengthLimits, QueueLimits, RetentionChange, StartRate};

/// Stores what an application declares for a queue, all in one commit. Without the operator's role, it stores
/// only the failure hooks, and compares the rest with the stored values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeclareQueue {
    /// The queue.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub queue: QueueName,
    /// Whether to store everything as it is given, which needs the operator's role. The default is for a
    /// starting worker, whose code may be outdated: it replaces no value of an operator, lowers no retention,
    /// and ends no pause, drain or order.
    #[serde(default)]
    pub apply: bool,
    /// Whether the values belong to the application, so that its later declarations replace them. Defaults
    /// to `true`. With `false`, which needs `apply`, they are an operator's.
    pub as_declaration: Option<bool>,
    /// The concurrency and rate limits of the queue. An omitted limit is removed.
    pub limits: Option<QueueLimits>,
    /// The length limits of the queue. An omitted limit is removed.
    pub length: Option<LengthLimits>,
    /// The members of the retention to set.
    pub retention: Option<RetentionChange>,
    /// The limits of job kinds.
    #[serde(default)]
    pub kinds: Vec<KindDeclaration>,
    /// The limits of groups and patterns, in any order.
    #[serde(default)]
    pub groups: Vec<GroupDeclaration>,
    /// The kind of the failure hook for each job kind. The hooks of other kinds stay as they are.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub on_failure: BTreeMap<String, String>,
}

impl DeclareQueue {
    /// Creates a call that declares nothing.
    pub fn new(queue: QueueName) -> DeclareQueue {
        DeclareQueue {
            queue,
            apply: false,
            as_declaration: None,
            limits: None,
            length: None,
            retention: None,
            kinds: Vec::new(),
            groups: Vec::new(),
            on_failure: BTreeMap::new(),
        }
    }
}

/// The declared limits of a job kind. An omitted limit is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KindDeclaration {
    /// The kind.
    pub kind: String,
    /// The maximum number of its jobs that run at the same time. 0 pauses the kind.
    pub at_once: Option<u32>,
    /// The rate limit for starting its jobs.
    pub rate: Option<StartRate>,
}

/// The declared limits of a group or a pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupDeclaration {
    /// A group, or a pattern such as `gold/*`.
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
    pub in_order: Option<bool>,
    /// Whether a dead job blocks the later jobs of its group.
    pub dead_blocks: Option<bool>,
    /// Whether omitted members follow the wider patterns, which is the default. With `false` they are off.
    pub inherit: Option<bool>,
}

impl GroupDeclaration {
    /// Returns the setting to store. It is empty if the declaration removes the limits.
    pub fn setting(&self) -> GroupSetting {
        let GroupDeclaration { at_once, rate, weight, in_order, dead_blocks, inherit, .. } = *self;
        GroupSetting { at_once, rate, weight, in_order, dead_blocks }
            .for_groups(&self.groups, inherit != Some(false))
    }
}

/// The outcomes of the declarations for a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueDeclared {
    /// `false` while a declared concurrency limit, rate limit or order has no stored value. The worker must
    /// then take no jobs of the queue, and repeat the request every few seconds.
    pub may_work: bool,
    /// One entry for each declaration.
    pub declarations: Vec<DeclarationResult>,
}

/// What happened to one declaration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeclarationResult {
    /// Describes it, as in `the limit of the kind export in mail`.
    pub subject: String,
    /// The outcome.
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub outcome: DeclarationOutcome,
    /// A sentence for the application's log, which says what was not stored and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub warning: Option<String>,
}

/// The outcome of a declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum DeclarationOutcome {
    /// The declared values have been stored.
    Stored,
    /// They were already stored.
    Unchanged,
    /// At least one stored value differs, and stays.
    Kept,
    /// A declared limit has no stored value, so jobs would run without it.
    Missing,
}
