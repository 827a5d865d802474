//! Defines the concurrency and rate limits of a queue, of its groups and of its job kinds.

use serde::{Deserialize, Serialize};

use crate::id::JobId;
use crate::job::payload_path;
use crate::limits::{GROUP_BYTES_MAX, KIND_BYTES_MAX, RATE_WINDOW_MS_MAX};
use crate::requests::{ApiError, ErrorCode};
use crate::time::Timestamp;

/// The concurrency and rate limits of a queue. A field without a value means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueLimits {
    /// The maximum number of jobs that run at the same time, across all workers.
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub at_once: Option<u32>,
    /// The rate limit for starting jobs.
    pub rate: Option<StartRate>,
}

/// A rate limit: at most `starts` jobs start within any sliding window of `per_ms` milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StartRate {
    /// The maximum number of jobs that start within one window.
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub starts: u32,
    /// The length of the window in milliseconds, at most 30 days.
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 2_592_000_000_u64))]
    pub per_ms: u64,
    /// How many jobs may start at the same time after an idle period. Further jobs start at even intervals.
    /// At most `starts`. Defaults to a tenth of `starts`, but at least 1.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub burst: Option<u32>,
}

/// The limits of a queue and their current usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueLimitsView {
    /// The maximum number of jobs that run at the same time, or `None` for no limit.
    pub at_once: Option<u32>,
    /// The rate limit for starting jobs, or `None` for no limit.
    pub rate: Option<StartRate>,
    /// The number of running jobs.
    pub running: u32,
    /// The time at which the rate limit allows the next job to start, or `None` if a job may start now.
    pub next_start_at: Option<Timestamp>,
}

impl StartRate {
    /// Returns how many jobs may start at the same time, with the default applied.
    pub fn burst(self) -> u32 {
        self.burst.unwrap_or(self.starts / 10).clamp(1, self.starts.max(1))
    }

    /// Returns the number of jobs that start per `per_ms` while the queue has a backlog. This rate is lower
    /// than `starts`, so that a window which also contains a burst stays within the limit. If the burst is as
    /// large as `starts`, the rate equals `starts`.
    pub fn sustained_starts(self) -> u32 {
        if self.burst() >= self.starts { self.starts } else { self.starts - self.burst() + 1 }
    }

    fn validate(self) -> Result<(), ApiError> {
        let refuse = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        let StartRate { starts, per_ms, burst } = self;
        if starts == 0 {
            return refuse(
                "the rate must allow at least 1 start; to stop all jobs, pause the queue instead".to_owned(),
            );
        }
        if !(1..=RATE_WINDOW_MS_MAX).contains(&per_ms) {
            return refuse(format!("per_ms must be from 1 to {RATE_WINDOW_MS_MAX} (30 days), not {per_ms}"));
        }
        if burst.is_some_and(|burst| !(1..=starts).contains(&burst)) {
            return refuse(format!("burst must be from 1 to {starts}, the number of starts of the rate"));
        }
        Ok(())
    }
}

impl QueueLimits {
    /// Returns whether no limit is set.
    pub fn is_empty(&self) -> bool {
        *self == QueueLimits::default()
    }

    /// Validates the values as the limits of a queue.
    ///
    /// # Errors
    /// `Invalid` if a value is out of range.
    pub fn validate(&self) -> Result<(), ApiError> {
        let refuse = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        if self.at_once == Some(0) {
            return refuse(
                "at_once must be at least 1; to stop all jobs, pause the queue instead".to_owned(),
            );
        }
        self.rate.map_or(Ok(()), StartRate::validate)
    }

    /// Validates the values as the limits of a job kind. Unlike for a queue, `at_once` may be 0, which pauses
    /// the kind.
    ///
    /// # Errors
    /// `Invalid` if the kind is not a valid name or a value is out of range.
    pub fn validate_kind(&self, kind: &str) -> Result<(), ApiError> {
        if kind.is_empty() || kind.len() > KIND_BYTES_MAX || kind.chars().any(char::is_control) {
            let text = format!("a job kind must have 1 to {KIND_BYTES_MAX} bytes and no control characters");
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        // Skip the check for a mistyped kind if the limits are empty. Such a request removes limits, and an
        // older version may have stored some under the mistyped name.
        if let Some(text) = mistake_in_kind(kind).filter(|_| !self.is_empty()) {
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        self.rate.map_or(Ok(()), StartRate::validate)
    }
}

/// Returns an error message if `kind` looks like a pattern or a list, or has surrounding whitespace.
fn mistake_in_kind(kind: &str) -> Option<String> {
    let what = if kind.contains('*') || kind.split('.').any(|word| word == "#") {
        "a pattern"
    } else if kind.contains(',') && !kind.contains(['<', '[', '(']) {
        // A comma within brackets, as in the generic type `Sync<A, B>`, does not make the kind a list.
        "a list"
    } else if kind.trim() != kind {
        return Some(format!("the kind {kind:?} begins or ends with whitespace; write {:?}", kind.trim()));
    } else {
        return None;
    };
    Some(format!(
        "{kind} is {what}, but limits apply to one exact kind; set limits for each kind separately, or \
         put these jobs in their own group or queue"
    ))
}

/// The limits and scheduling options of a group. By default a group has no limits and gets the same share of
/// the workers as other groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = GroupLimitFields))]
pub struct GroupLimits {
    /// The maximum number of jobs of the group that run at the same time, across all workers. 0 pauses the
    /// group.
    pub at_once: Option<u32>,
    /// The rate limit for starting jobs of the group.
    pub rate: Option<StartRate>,
    /// The group's share of the workers while other groups also have jobs, from 1 to 1,000. A group with
    /// weight 3 gets three times as much worker time as a group with weight 1. Defaults to 1.
    pub weight: Option<u32>,
    /// Whether the group's jobs run one at a time in order of arrival, even if one of them is retried.
    /// Priorities then have no effect.
    pub in_order: bool,
    /// Whether a dead job blocks the later jobs of an ordered group until it is retried or deleted.
    pub dead_blocks: bool,
}

/// The largest weight of a group.
pub const WEIGHT_MAX: u32 = 1_000;

impl GroupLimits {
    /// Whether nothing is set.
    pub fn is_empty(&self) -> bool {
        *self == GroupLimits::default()
    }

    /// Returns the effective concurrency and rate limits. An ordered group runs at most one job at a time.
    pub fn limits(&self) -> QueueLimits {
        let at_once = if self.in_order { self.at_once.or(Some(1)).min(Some(1)) } else { self.at_once };
        QueueLimits { at_once, rate: self.rate }
    }

    /// Validates the limits.
    ///
    /// # Errors
    /// `Invalid` if a value is out of range, or if `dead_blocks` is set without `in_order`.
    pub fn validate(&self) -> Result<(), ApiError> {
        let refuse = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        if self.weight.is_some_and(|weight| !(1..=WEIGHT_MAX).contains(&weight)) {
            return refuse(format!("weight must be from 1 to {WEIGHT_MAX}"));
        }
        if self.dead_blocks && !self.in_order {
            return refuse(
                "dead_blocks needs in_order, because only jobs of an ordered group wait for each other"
                    .to_owned(),
            );
        }
        self.rate.map_or(Ok(()), StartRate::validate)
    }
}

/// The limits of one group, of all groups with a prefix (`gold/*`), or of every group (`*`), including those
/// that are inherited from wider patterns. They apply to each group separately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = LimitsOfGroups))]
pub struct GroupLimitsView {
    /// The group or pattern.
    pub groups: String,
    /// The limits of the matching groups.
    #[serde(flatten)]
    pub limits: GroupLimits,
}

/// A group that has running jobs or jobs in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Group))]
pub struct GroupView {
    /// The name of the group.
    pub group: String,
    /// The number of ready jobs.
    pub ready: u64,
    /// The number of running jobs.
    pub running: u32,
    /// The limits that apply to the group.
    #[serde(flatten)]
    pub limits: GroupLimits,
    /// The time at which the group may start its next job, or `None` if the group is not waiting. A group may
    /// wait for its rate limit, for the end of a throttle or, if it is ordered, for the retry of its first
    /// job.
    pub next_start_at: Option<Timestamp>,
    /// If a worker has throttled the group, the time until which the group starts no jobs.
    pub throttled_until: Option<Timestamp>,
    /// The dead job that blocks the later jobs of an ordered group, if there is one.
    pub blocked_by: Option<JobId>,
}

/// The limits of a job kind and their current usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = LimitsOfKind))]
pub struct KindView {
    /// The kind.
    pub kind: String,
    /// The limits of the kind.
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(value_type = crate::requests::openapi::KindLimitFields))]
    pub limits: QueueLimits,
    /// The number of running jobs of the kind.
    pub running: u32,
    /// The time at which the rate limit allows the next job to start, or `None` if a job may start now.
    pub next_start_at: Option<Timestamp>,
}

/// The groups of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Groups))]
pub struct GroupsView {
    /// How many groups have ready or running jobs.
    pub count: u64,
    /// The limits that were set, by group or pattern.
    pub limits: Vec<GroupLimitsView>,
    /// Up to 1,000 groups that have jobs, starting with those that have the most ready jobs. A group is
    /// omitted if none of its jobs was recently loaded into memory, because its name is then unknown.
    pub groups: Vec<GroupView>,
    /// The job kinds that have their own limits.
    pub kinds: Vec<KindView>,
    /// The payload path from which new jobs get their group, such as `customer.id`.
    pub group_by: Option<String>,
}

/// Validates the payload path from which jobs get their group.
///
/// # Errors
/// `Invalid` if the path is too long or malformed, or is a list of paths.
pub fn validate_path(path: &str) -> Result<(), ApiError> {
    if path.len() > GROUP_BYTES_MAX || path.chars().any(char::is_control) {
        let text =
            format!("the path must have the form customer.id and be at most {GROUP_BYTES_MAX} bytes long");
        return Err(ApiError::new(ErrorCode::Invalid, text));
    }
    if path.contains(',') {
        let text =
            format!("{path} is a list of paths; give a single path to group jobs by, such as customer.id");
        return Err(ApiError::new(ErrorCode::Invalid, text));
    }
    payload_path::check_spelling(path).map_err(|text| ApiError::new(ErrorCode::Invalid, text))
}

impl GroupsView {
    /// Returns the limits that apply to a group or pattern, including the inherited ones.
    pub fn limits_of(&self, groups: &str) -> GroupLimits {
        let begin = groups.strip_suffix('*').unwrap_or(groups);
        let fits = |set: &&GroupLimitsView| {
            set.groups == groups
                || set.groups.strip_suffix('*').is_some_and(|pattern| begin.starts_with(pattern))
        };
        let closest =
            self.limits.iter().filter(fits).max_by_key(|set| (set.groups == groups, set.groups.len()));
        closest.map_or_else(GroupLimits::default, |set| set.limits)
    }

    /// Returns the more specific groups and patterns that have their own limits.
    pub fn narrower_than<'a>(&'a self, pattern: &'a str) -> impl Iterator<Item = &'a GroupLimitsView> {
        let begin = pattern.strip_suffix('*');
        let is_narrower = move |name: &str| name != pattern && begin.is_some_and(|it| name.starts_with(it));
        self.limits.iter().filter(move |set| is_narrower(&set.groups))
    }

    /// Whether limits were set for exactly this group or pattern.
    pub fn has_own(&self, groups: &str) -> bool {
        self.limits.iter().any(|set| set.groups == groups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_inherits_the_limits_of_the_longest_matching_pattern() {
        let set = |groups: &str, max| GroupLimitsView {
            groups: groups.to_owned(),
            limits: GroupLimits { at_once: Some(max), ..GroupLimits::default() },
        };
        let view = GroupsView {
            limits: vec![set("*", 1), set("gold/*", 2), set("gold/acme", 3)],
            ..GroupsView::default()
        };
        let at_once = |groups| view.limits_of(groups).at_once;
        assert_eq!(
            ["x", "x*", "gold/x", "gold/a*", "gold/*", "gold/acme"].map(at_once),
            [1, 1, 2, 2, 2, 3].map(Some)
        );
        assert!(view.has_own("gold/*") && !view.has_own("gold/x"));
        assert_eq!(GroupsView::default().limits_of("x"), GroupLimits::default());
        assert_eq!(view.narrower_than("*").map(|it| &it.groups).collect::<Vec<_>>(), ["gold/*", "gold/acme"]);
        assert_eq!(view.narrower_than("gold/acme").count(), 0);
    }

    #[test]
    fn limits_for_a_wildcard_kind_cannot_be_set_but_can_be_removed() {
        let one = QueueLimits { at_once: Some(1), rate: None };
        for kind in ["send_*", "*", "orders.#"] {
            assert!(one.validate_kind(kind).unwrap_err().message.contains("is a pattern"), "{kind}");
            QueueLimits::default().validate_kind(kind).unwrap();
        }
        one.validate_kind("Mailer#deliver").unwrap();
    }

    #[test]
    fn kind_with_a_comma_or_surrounding_whitespace_is_refused() {
        let one = QueueLimits { at_once: Some(1), rate: None };
        for (kind, hint) in [("a,b", "is a list"), (" send", "write \"send\"")] {
            assert!(one.validate_kind(kind).unwrap_err().message.contains(hint), "{kind}");
            QueueLimits::default().validate_kind(kind).unwrap();
        }
        one.validate_kind("Sync<A, B>").unwrap();
        assert!(validate_path("a,b").unwrap_err().message.contains("a single path"));
    }
}
