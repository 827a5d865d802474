//! Decides which limits apply to a group, and stores and recovers the limits and the state of groups.
//!
//! Jobs that already wait when a group becomes ordered keep their priorities, and new jobs run after them.
//! Among them, a job runs last if it needs labels, its kind has limits, or it was set aside for another
//! worker.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::group::{DeadInOrder, Group, Throttle};
use super::{Eligibility, Groups, group_of_part, is_named};
use crate::id::JobId;
use crate::job::{BadRecord, Job, validate_group};
use crate::limits::{GROUP_LIMITS_MAX, PAGE_MAX};
use crate::queue::storage::record::GroupRecord;
use crate::requests::{GroupLimits, GroupLimitsView, GroupSetting, GroupView, GroupsView};
use crate::store::Write;
use crate::store::features::Feature;
use crate::store::keys::{self, GroupNo, JobPosition, QueueNo};
use crate::time::Timestamp;

/// The wildcard in group patterns. After a prefix it matches all names with that prefix, and alone it matches
/// every group.
const ANY: &str = "*";

/// The stored limiter state of a group or kind. It is applied at the end of recovery, when the current time
/// is known.
#[derive(Debug)]
pub(crate) enum StartState {
    /// The state of a group.
    Group(GroupNo, GroupRecord),
    /// The time at which the token bucket of a kind is full.
    Kind(String, Timestamp),
}

impl StartState {
    /// Returns the key from which the state was read.
    pub(crate) fn key(&self, queue: QueueNo) -> Bytes {
        match self {
            StartState::Group(no, _) => keys::group_state_key(queue, *no),
            StartState::Kind(kind, _) => keys::kind_rate_key(queue, kind),
        }
    }
}

/// The configured limits of groups.
#[derive(Debug, Default)]
pub(super) struct Rules {
    /// Limits by exact group name.
    exact: BTreeMap<String, GroupSetting>,
    /// Limits by name prefix.
    patterns: BTreeMap<String, GroupSetting>,
    /// Whether any entry has a concurrency limit or a rate limit.
    bound: bool,
}

impl Rules {
    /// Returns the limits of a group. Each comes from the most specific setting that has it.
    pub(super) fn of(&self, group: &str) -> GroupLimits {
        if group.is_empty() {
            return GroupLimits::default();
        }
        self.exact.get(group).copied().unwrap_or_default().or(self.of_patterns(group)).limits()
    }

    /// Combines the settings of all patterns that match `name`.
    fn of_patterns(&self, name: &str) -> GroupSetting {
        let (mut combined, mut rest) = (GroupSetting::default(), Some(name));
        while let Some((begin, setting)) = rest.and_then(|name| self.longest_pattern(name)) {
            (combined, rest) = (combined.or(*setting), shortened(begin));
        }
        combined
    }

    /// Returns what was set on exactly this group or pattern.
    fn own(&self, groups: &str) -> GroupSetting {
        let found =
            groups.strip_suffix(ANY).map_or_else(|| self.exact.get(groups), |it| self.patterns.get(it));
        found.copied().unwrap_or_default()
    }

    /// Combines the settings from which a group or pattern inherits.
    fn wider_than(&self, groups: &str) -> GroupSetting {
        let name = groups.strip_suffix(ANY).map_or(Some(groups), shortened);
        name.map(|name| self.of_patterns(name)).unwrap_or_default()
    }

    /// Whether the stored setting of `groups` inherits from another, or another from it.
    fn takes_part_in_inheritance(&self, groups: &str) -> bool {
        let has_heir = |begin: &str| {
            let from = [(&self.exact, Bound::Included(begin)), (&self.patterns, Bound::Excluded(begin))];
            from.into_iter().any(|(table, from)| {
                let later = table.range::<str, _>((from, Bound::Unbounded));
                later.take_while(|(name, _)| name.starts_with(begin)).any(|(_, it)| it.inherits())
            })
        };
        self.own(groups).inherits() && !self.wider_than(groups).is_empty()
            || groups.strip_suffix(ANY).is_some_and(has_heir)
    }

    fn longest_pattern(&self, group: &str) -> Option<(&str, &GroupSetting)> {
        let mut upto = group;
        loop {
            // All prefixes of a name sort before it, and the longest prefix sorts last.
            let range = (Bound::Unbounded, Bound::Included(upto));
            let (begin, limits) = self.patterns.range::<str, _>(range).next_back()?;
            if group.starts_with(begin.as_str()) {
                return Some((begin, limits));
            }
            let common = group.char_indices().zip(begin.chars()).find(|((_, a), b)| a != b);
            upto = &group[..common.map_or(0, |((at, _), _)| at)];
        }
    }

    /// Preserves the ordering settings of groups when the new limits pause them. Otherwise a pause would
    /// unblock the jobs that wait behind a dead job.
    fn keep_order_in_pause(&self, groups: &str, new: GroupSetting) -> GroupSetting {
        if new.at_once != Some(Some(0)) {
            return new;
        }
        let old = self.own(groups);
        let before = old.or(self.wider_than(groups)).limits();
        let keep = |applies: bool, old, new| if applies && new != Some(true) { old } else { new };
        GroupSetting {
            in_order: keep(before.in_order, old.in_order, new.in_order),
            dead_blocks: keep(before.dead_blocks, old.dead_blocks, new.dead_blocks),
            ..new
        }
    }

    /// Returns the table and the key under which the limits of a group or pattern are kept.
    fn table<'a>(&mut self, groups: &'a str) -> (&mut BTreeMap<String, GroupSetting>, &'a str) {
        match groups.strip_suffix(ANY) {
            Some(begin) => (&mut self.patterns, begin),
            None => (&mut self.exact, groups),
        }
    }

    fn changed(&mut self) {
        self.bound =
            self.patterns.values().chain(self.exact.values()).any(|it| !it.limits().limits().is_empty());
    }

    fn all(&self) -> impl Iterator<Item = (String, &GroupSetting)> {
        let patterns = self.patterns.iter().map(|(begin, limits)| (format!("{begin}{ANY}"), limits));
        patterns.chain(self.exact.iter().map(|(group, limits)| (group.clone(), limits)))
    }
}

/// Returns a prefix without its last character, or `None` if it is empty.
fn shortened(begin: &str) -> Option<&str> {
    begin.char_indices().next_back().map(|(end, _)| &begin[..end])
}

/// Refuses an invalid name, and one that looks like a pattern but would match no group.
pub(in crate::queue) fn check_pattern(groups: &str, limits: GroupSetting) -> Result<(), String> {
    // An older version may have stored an invalid pattern, whose limits can still be removed.
    if limits.is_empty() { validate_group(groups).map_err(|error| error.0) } else { validate_pattern(groups) }
}

/// Checks a group or pattern that gets limits.
pub(crate) fn validate_pattern(groups: &str) -> Result<(), String> {
    validate_group(groups).map_err(|error| error.0)?;
    if groups.strip_suffix(ANY).unwrap_or(groups).contains(ANY) {
        return Err(format!(
            "{groups} is not a valid group pattern; * is allowed only at the end, as in gold/*"
        ));
    }
    if let Some(prefix) = groups.strip_suffix('#')
        && (prefix.is_empty() || prefix.ends_with(['/', '.', ':']))
    {
        return Err(format!("# is a wildcard only in topics; write {prefix}*"));
    }
    if groups.trim() != groups {
        return Err(format!(
            "group names cannot begin or end with whitespace; use {} instead",
            groups.trim()
        ));
    }
    Ok(())
}

impl Groups {
    /// Whether any group or job kind has limits. If so, a job is delivered only after its lease is durable,
    /// because a lease lost in a crash could let too many jobs run.
    pub(crate) fn has_limits(&self) -> bool {
        self.rules.bound || !self.classes.kinds.is_empty()
    }

    /// Sets and stores the limits of a group, or of all groups that match a pattern.
    ///
    /// # Errors
    /// Returns a message for the user if the name is invalid or too many groups have limits.
    pub(crate) fn set_limits(
        &mut self,
        groups: &str,
        limits: GroupSetting,
        queue: QueueNo,
        writes: &mut Vec<Write>,
    ) -> Result<(), String> {
        check_pattern(groups, limits)?;
        let limits = self.rules.keep_order_in_pause(groups, limits);
        let wider = self.rules.wider_than(groups);
        // A stored `dead_blocks` whose inherited order has ended must not prevent other changes.
        let is_stale = self.rules.own(groups).validate(wider).is_err();
        GroupSetting { dead_blocks: limits.dead_blocks.filter(|_| !is_stale), ..limits }.validate(wider)?;
        let key = keys::group_limits_key(queue, groups);
        let count = self.rules.patterns.len() + self.rules.exact.len();
        let (table, name) = self.rules.table(groups);
        if limits.is_empty() {
            table.remove(name);
            writes.push(Write::Delete { key });
        } else {
            if count >= GROUP_LIMITS_MAX && !table.contains_key(name) {
                return Err(format!(
                    "at most {GROUP_LIMITS_MAX} groups and patterns of a queue can have limits; \
                     use a pattern such as gold/*"
                ));
            }
            table.insert(name.to_owned(), limits);
            // Serialising plain data cannot fail.
            writes.push(Write::Put { key, value: serde_json::to_vec(&limits).unwrap_or_default().into() });
            // Older versions read an absent member as off.
            if self.rules.takes_part_in_inheritance(groups) {
                writes.push(Feature::InheritedLimits.marker());
            }
        }
        self.rules.changed();
        let mut changed = Vec::new();
        for no in self.groups.numbers() {
            let Some(group) = self.groups.get_mut(no) else { continue };
            let limits = self.rules.of(&group.name);
            // Setting limits for a group by its exact name also ends its throttling.
            let is_throttled =
                *group.name == *groups && std::mem::take(&mut group.throttle) != Throttle::default();
            if limits != group.limits || is_throttled {
                if group.is_stored {
                    self.dirty.insert(no);
                }
                // Switching `dead_blocks` off unblocks a group that is waiting for a dead job.
                group.blocked_by = group.blocked_by.filter(|_| limits.dead_blocks);
                group.limits = limits;
                group.limiter.change(self.now.mono, limits.limits());
                changed.extend((group_of_part(no) == no).then_some(no));
            }
        }
        changed.into_iter().for_each(|no| self.review(no));
        Ok(())
    }

    /// Moves the counted starts and the throttles of all groups and kinds `ms` milliseconds into the past.
    pub(crate) fn skip_limits(&mut self, ms: u64) {
        self.classes.kinds.values_mut().for_each(|kind| kind.limiter.skip(ms));
        for no in self.groups.numbers() {
            let Some(group) = self.groups.get_mut(no) else { continue };
            group.limiter.skip(ms);
            group.throttle.until.0 = group.throttle.until.0.saturating_sub(ms);
        }
        self.review_all();
    }

    /// Restores one stored setting. If the record holds limiter state instead, returns it for
    /// [`recover_state`](Groups::recover_state).
    ///
    /// # Errors
    /// Returns [`BadRecord`] if the record is malformed.
    pub(crate) fn recover_limits(
        &mut self,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<StartState>, BadRecord> {
        let damaged = |what: &str| BadRecord::Damaged(what.to_owned());
        let name = |bytes: &[u8]| {
            std::str::from_utf8(bytes)
                .map(str::to_owned)
                .map_err(|_| damaged("a group or kind name is not valid UTF-8"))
        };
        match key.get(5..).and_then(<[u8]>::split_first) {
            Some((b'l', groups)) => {
                let limits =
                    serde_json::from_slice(value).map_err(|error| BadRecord::Damaged(error.to_string()))?;
                let groups = name(groups)?;
                let (table, name) = self.rules.table(&groups);
                table.insert(name.to_owned(), limits);
                self.rules.changed();
                Ok(None)
            }
            Some((b'r', no)) => {
                let no = no.try_into().map_err(|_| damaged("a group number has the wrong length"))?;
                Ok(Some(StartState::Group(GroupNo::from_be_bytes(no), GroupRecord::from_bytes(value)?)))
            }
            Some((b'k', kind)) => {
                let limits =
                    serde_json::from_slice(value).map_err(|error| BadRecord::Damaged(error.to_string()))?;
                self.put_kind(name(kind)?, limits, 0);
                Ok(None)
            }
            Some((b'q', kind)) => {
                let full_at = value
                    .try_into()
                    .map_err(|_| damaged("the state of a rate limit has no valid timestamp"))?;
                Ok(Some(StartState::Kind(name(kind)?, Timestamp(u64::from_be_bytes(full_at)))))
            }
            Some((b'g', [])) => {
                self.group_by = Some(name(value)?);
                Ok(None)
            }
            _ => Err(damaged("a key in the stored group limits has an unknown type")),
        }
    }

    /// Restores the rate, throttle and blocking state of a group or kind after a restart.
    pub(crate) fn recover_state(&mut self, state: StartState, note: Option<&Bytes>) {
        let (no, record) = match state {
            StartState::Group(no, record) => (no, record),
            StartState::Kind(kind, full_at) => return self.recover_kind_rate(&kind, full_at, note),
        };
        let GroupRecord { name, full_at, throttled_until, throttled_ms: ms, blocked_by } = record;
        let limits = self.rules.of(&name);
        let mut group = Group::new(name.into(), limits, self.run_ms, self.now.mono);
        group.limiter.recover_rate(full_at, note, self.now);
        let left_ms = throttled_until.since_ms(self.now.wall).min(ms);
        group.throttle = Throttle { until: self.now.mono.plus_ms(left_ms), ms };
        group.blocked_by = blocked_by.map(|(id, seq)| DeadInOrder { id, seq });
        group.is_stored = true;
        *self.groups.get_or_insert_with(no, Group::default) = group;
        self.review(no);
    }

    /// Writes the state of the groups and kinds that have changed since the last call.
    pub(crate) fn write(&mut self, queue: QueueNo, writes: &mut Vec<Write>) {
        if !self.dirty_kinds.is_empty() {
            self.write_kinds(queue, writes);
        }
        if self.dirty.is_empty() {
            return;
        }
        for no in std::mem::take(&mut self.dirty) {
            let key = keys::group_state_key(queue, no);
            let now = self.now;
            let state =
                self.groups.get_mut(no).and_then(|it| Some((it.record(now)?, it.limiter.note(&key, now))));
            if state.as_ref().is_some_and(|(record, _)| record.blocked_by.is_some()) {
                self.blocked_since.entry(no).or_insert(now.wall);
            } else {
                self.blocked_since.remove(&no);
            }
            match state {
                Some((record, note)) => {
                    writes.extend(note.into_iter().chain([Write::Put { key, value: record.to_bytes() }]));
                }
                None => writes.extend([keys::starts_key(&key), key].map(|key| Write::Delete { key })),
            }
        }
    }

    /// Returns the group that a dead job has blocked longest among those with jobs on disk, and since when.
    /// Such jobs are not loaded, so only recovery sees their own times.
    pub(crate) fn blocked_on_disk(&self) -> Option<(Timestamp, &str)> {
        let waiting = self.blocked_since.iter().filter(|(no, _)| self.has_tail(**no));
        waiting.filter_map(|(no, since)| Some((*since, &*self.groups.get(*no)?.name))).min()
    }

    /// Prevents the group of this job from starting jobs for `ms` milliseconds, as a worker has requested.
    pub(crate) fn throttle(&mut self, job: &Job, ms: u64) {
        let no = keys::group_no(job.group().unwrap_or_default());
        let throttle = Throttle { until: self.now.mono.plus_ms(ms), ms };
        let group = self.group_of(no, job);
        group.throttle = group.throttle.max(throttle);
        self.dirty.insert(no);
        self.review(no);
    }

    /// Blocks the group of a job that has died at `place`, if the group is ordered and has `dead_blocks` set.
    /// The group stays blocked until the job is retried or deleted.
    pub(crate) fn block(&mut self, place: JobPosition, job: &Job) {
        let JobPosition::Grouped { group, seq, .. } = place else { return };
        let no = group_of_part(group);
        let limits = self.rules.of(job.group().unwrap_or_default());
        if limits.in_order && limits.dead_blocks {
            self.group_of(no, job).blocked_by = Some(DeadInOrder { id: job.id, seq });
            self.dirty.insert(no);
            self.review(no);
        }
    }

    /// Unblocks the group of a dead job that is retried or deleted. If the job was blocking its group,
    /// returns its former position at the front of the group.
    pub(crate) fn unblock(&mut self, job: &Job) -> Option<JobPosition> {
        let no = keys::group_no(job.group()?);
        let group = self.groups.get_mut(no)?;
        let DeadInOrder { seq, .. } = group.blocked_by.filter(|dead| dead.id == job.id)?;
        group.blocked_by = None;
        self.dirty.insert(no);
        self.review(no);
        Some(JobPosition::Grouped { priority: 0, cohort: self.cohort(no, seq), group: no, seq })
    }

    pub(crate) fn limits_of(&self, group: &str) -> GroupLimits {
        self.rules.of(group)
    }

    /// Returns what was set on exactly this group or pattern.
    pub(crate) fn setting_of(&self, groups: &str) -> GroupSetting {
        self.rules.own(groups)
    }

    /// Returns the groups and patterns that have a setting.
    pub(crate) fn settings(&self) -> BTreeMap<String, GroupSetting> {
        self.rules.all().map(|(groups, setting)| (groups, *setting)).collect()
    }

    pub(crate) fn has_ordered(&self) -> bool {
        self.groups.iter().any(|(_, group)| group.limits.in_order)
    }

    /// Returns a view of the queue's groups and their limits.
    pub(crate) fn view(&self) -> GroupsView {
        let limits = self.rules.all().map(|(groups, own)| GroupLimitsView {
            limits: own.or(self.rules.wider_than(&groups)).limits(),
            groups,
        });
        let with_name = self.groups.iter().filter(|(no, _)| group_of_part(*no) == *no && is_named(*no));
        let active = with_name.filter(|(no, group)| {
            let is_idle = group.drop_at(self.now).is_some() && !self.groups.has_extra_parts(*no);
            !is_idle || self.has_tail(*no)
        });
        let mut groups = active.map(|(no, group)| self.view_of(no, group)).collect::<Vec<_>>();
        let others = groups.iter().filter(|group| !self.has_tail(keys::group_no(&group.group)));
        let count = (self.groups_on_disk + others.count()) as u64;
        // Groups that a dead job blocks come first, because they need an operator.
        let rank = |group: &GroupView| (group.blocked_by.is_none(), std::cmp::Reverse(group.ready));
        groups.sort_by(|a, b| rank(a).cmp(&rank(b)).then_with(|| a.group.cmp(&b.group)));
        groups.truncate(PAGE_MAX as usize);
        GroupsView {
            count,
            limits: limits.collect(),
            groups,
            kinds: self.kinds(),
            group_by: self.group_by.clone(),
        }
    }

    /// Returns the failed jobs that wait for their retry at the head of ordered groups. They are sorted by
    /// retry time and group, starting after the cursor `after`. Only jobs in memory are included.
    pub(crate) fn retrying_heads(
        &self,
        after: Option<(Timestamp, GroupNo)>,
    ) -> impl Iterator<Item = ((Timestamp, GroupNo), &Job)> {
        let entries = self.retries.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        entries.filter_map(|entry| Some((*entry, self.retrying_head(entry.1)?)))
    }

    /// Whether a job that is stored as ready is in fact waiting for its retry at the head of an ordered
    /// group.
    pub(crate) fn is_retrying(&self, job: &Job) -> bool {
        let Some(group) = job.group().filter(|_| job.awaits_retry()) else { return false };
        let no = keys::group_no(group);
        self.retries.contains(&(job.run_at, no))
            && self.retrying_head(no).is_some_and(|head| head.id == job.id)
    }

    fn retrying_head(&self, no: GroupNo) -> Option<&Job> {
        let job = &*self.groups.get(no)?.head()?.job;
        (no == group_of_part(no) && job.awaits_retry()).then_some(job)
    }

    /// Returns the id of a group's first job, if that job is in memory.
    pub(crate) fn first_of(&self, name: &str) -> Option<JobId> {
        self.groups.get(keys::group_no(name))?.head().map(|entry| entry.job.id)
    }

    /// Returns the view of a group, or `None` if the group has no state in memory.
    pub(crate) fn view_one(&self, name: &str) -> Option<GroupView> {
        let no = keys::group_no(name);
        self.groups.get(no).map(|group| self.view_of(no, group))
    }

    fn view_of(&self, no: GroupNo, group: &Group) -> GroupView {
        let parts = self.groups.extra_parts(no).filter_map(|part| self.groups.get(part)).chain([group]);
        let parts = parts.map(|part| (part.jobs as u64, part.running));
        let (jobs, running) = parts.fold((0, 0), |sum, part| (sum.0 + part.0, sum.1 + part.1));
        let next_start_at = match self.gate(no) {
            Eligibility::Blocked(Some(at)) => {
                Some(self.now.wall.plus_ms(at.0.saturating_sub(self.now.mono.0)))
            }
            Eligibility::Retry(at) => Some(at),
            _ => None,
        };
        let is_retrying = self.retrying_head(no).is_some_and(|head| self.is_retrying(head));
        GroupView {
            group: group.name.to_string(),
            ready: jobs + self.stored_of(no) - u64::from(is_retrying),
            running: u32::try_from(running).unwrap_or(u32::MAX),
            limits: group.limits,
            next_start_at,
            throttled_until: Some(group.throttled_until(self.now)).filter(|until| *until > self.now.wall),
            blocked_by: group.blocked_by.map(|dead| dead.id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_pattern_that_can_never_match_is_refused() {
        let limits = GroupLimits { at_once: Some(1), ..GroupLimits::default() }.into();
        for bad in ["*-eu", "gold/*/x", "**", " acme", "gold/#", "#"] {
            assert!(check_pattern(bad, limits).is_err(), "{bad}");
        }
        for good in ["*", "gold/*", "acme inc", "C#"] {
            assert_eq!(check_pattern(good, limits), Ok(()));
        }
    }

    #[test]
    fn group_gets_the_limits_of_its_most_specific_pattern() {
        let mut rules = Rules::default();
        assert_eq!(rules.of("acme"), GroupLimits::default());
        let at_once = |max| GroupLimits { at_once: Some(max), ..GroupLimits::default() };
        for (groups, max) in [
            ("*", 1),
            ("gold/*", 2),
            ("gold/a*", 3),
            ("gold/acme", 4),
            ("é*", 5),
            ("gold/b*", 6),
            ("gold/abd*", 7),
        ] {
            let (table, name) = rules.table(groups);
            table.insert(name.to_owned(), at_once(max).into());
        }
        for (group, max) in
            [("x", 1), ("gold", 1), ("gold/x", 2), ("gold/abc", 3), ("gold/acme", 4), ("ému", 5), ("è", 1)]
        {
            assert_eq!(rules.of(group), at_once(max), "{group}");
        }
    }

    #[test]
    fn setting_of_a_released_version_inherits_nothing() {
        let mut rules = Rules::default();
        for (groups, stored) in [
            ("*", r#"{"at_once":0,"in_order":true}"#),
            ("old", r#"{"at_once":null,"rate":null,"weight":3,"in_order":false,"dead_blocks":false}"#),
            ("n*", r#"{"weight":3}"#),
            ("new", r#"{"at_once":1}"#),
        ] {
            let (table, name) = rules.table(groups);
            table.insert(name.to_owned(), serde_json::from_str(stored).unwrap());
            assert_eq!(rules.takes_part_in_inheritance(groups), groups.starts_with('n'), "{groups}");
        }
        let old = GroupLimits { weight: Some(3), ..GroupLimits::default() };
        assert_eq!(rules.of("old"), old);
        assert_eq!(rules.of("new"), GroupLimits { at_once: Some(1), in_order: true, ..old });
        assert!(rules.takes_part_in_inheritance("*"));
    }
}
