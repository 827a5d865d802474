//! Decides which of the declared limits of kinds and groups are stored.
//!
//! The queue remembers the limits that were last declared for each of them. Stored limits that differ from
//! these come from an operator.

use std::collections::BTreeMap;

use super::{DENIED, Mode};
use crate::limits::{GROUP_LIMITS_MAX, KIND_LIMITS_MAX};
use crate::queue::effect::Refusal;
use crate::queue::groups::check_pattern;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::calls::{DeclarationResult, DeclareQueue, GroupDeclaration};
use crate::requests::{GroupLimits, QueueLimits};
use crate::store::keys;

/// The limits of the kinds or of the groups of a queue, by name. A kind has only `at_once` and `rate`.
struct Table {
    stored: BTreeMap<String, GroupLimits>,
    declared: BTreeMap<String, GroupLimits>,
    /// The entries to store. Empty limits remove an entry.
    changes: Vec<(String, GroupLimits)>,
}

/// The changes to the limits of kinds and groups, which the queue will accept.
pub(super) struct Plan {
    kinds: Table,
    groups: Table,
    pub(super) results: Vec<DeclarationResult>,
}

impl Plan {
    pub(super) fn new(queue: &Queue, mode: Mode, call: &DeclareQueue) -> Result<Plan, String> {
        let (view, record) = (queue.groups(), &queue.declared_settings);
        let kinds = view.kinds.into_iter().map(|it| (it.kind, of_kind(it.limits)));
        let groups = view.limits.into_iter().map(|it| (it.groups, it.limits));
        let mut plan = Plan {
            kinds: Table { stored: kinds.collect(), declared: record.kinds.clone(), changes: Vec::new() },
            groups: Table { stored: groups.collect(), declared: record.groups.clone(), changes: Vec::new() },
            results: Vec::new(),
        };
        let subject = |what: &str, name: &str| format!("the limit of the {what} {name} in {}", call.queue);
        for it in &call.kinds {
            let (subject, limits) =
                (subject("kind", &it.kind), QueueLimits { at_once: it.at_once, rate: it.rate });
            limits.validate_kind(&it.kind).map_err(|error| format!("{subject}: {}", error.message))?;
            plan.results.push(plan.kinds.decide(mode, subject, &it.kind, of_kind(limits), None));
            plan.kinds.check_size(KIND_LIMITS_MAX, "kinds")?;
        }
        for it in &call.groups {
            let (subject, wider) = (subject("group", &it.groups), plan.groups.wider_than(&it.groups));
            let limits = plan.groups.resolve(it, wider).map_err(|error| format!("{subject}: {error}"))?;
            let mut result = plan.groups.decide(mode, subject, &it.groups, limits, wider);
            if result.warning.is_none() && it.in_order.is_none() && !limits.in_order && !limits.is_empty() {
                let text = "does not inherit the order of a wider pattern; give it inherit or in_order";
                result.warning = wider.filter(|it| it.in_order).map(|_| format!("{} {text}", result.subject));
            }
            plan.results.push(result);
            plan.groups.check_size(GROUP_LIMITS_MAX, "groups and patterns")?;
        }
        Ok(plan)
    }

    pub(super) fn store(mut self, queue: &mut Queue, fx: &mut EffectsBuilder) -> Result<(), Refusal> {
        // The record would otherwise grow with the limits that operators have deleted.
        for table in [&mut self.kinds, &mut self.groups] {
            table.declared.retain(|name, _| table.stored.contains_key(name));
        }
        for (kind, limits) in &self.kinds.changes {
            queue.set_kind_limits(kind, limits.limits(), fx)?;
        }
        for (groups, limits) in &self.groups.changes {
            queue.set_group_limits(groups, *limits, fx)?;
        }
        let (record, declared) = (&mut queue.declared_settings, (self.kinds.declared, self.groups.declared));
        if (&record.kinds, &record.groups) != (&declared.0, &declared.1) {
            (record.kinds, record.groups) = declared;
            fx.put_setting(keys::declared_settings_key(queue.record.no), record);
        }
        Ok(())
    }
}

fn of_kind(QueueLimits { at_once, rate }: QueueLimits) -> GroupLimits {
    GroupLimits { at_once, rate, ..GroupLimits::default() }
}

impl Table {
    /// Returns the limits of the longest other pattern that covers a group or pattern.
    fn wider_than(&self, groups: &str) -> Option<GroupLimits> {
        let begin = groups.strip_suffix('*').unwrap_or(groups);
        let patterns = (0..=begin.len()).rev().filter_map(|end| Some(format!("{}*", begin.get(..end)?)));
        patterns.filter(|pattern| pattern != groups).find_map(|pattern| self.stored.get(&pattern).copied())
    }

    /// Returns the valid limits that a declaration stands for.
    fn resolve(
        &self,
        declared: &GroupDeclaration,
        wider: Option<GroupLimits>,
    ) -> Result<GroupLimits, String> {
        let mut inherited = wider.filter(|_| declared.inherit).unwrap_or_default();
        // A copy of a pause would outlast it.
        if let Some(own) = self.stored.get(&declared.groups).filter(|_| inherited.at_once == Some(0)) {
            inherited.at_once = own.at_once;
        }
        let limits = declared.or(inherited);
        limits.validate().map_err(|error| error.message)?;
        check_pattern(&declared.groups, limits).map(|()| limits)
    }

    fn decide(
        &mut self,
        mode: Mode,
        subject: String,
        name: &str,
        wanted: GroupLimits,
        wider: Option<GroupLimits>,
    ) -> DeclarationResult {
        let (own, last) = (self.stored.get(name).copied(), self.declared.get(name).copied());
        let (is_same, current) = (own.unwrap_or_default() == wanted, own.or(wider).unwrap_or_default());
        let cause = match mode {
            _ if is_same => None,
            Mode::Apply | Mode::Operate => None,
            Mode::Compare => Some(DENIED),
            // New limits must not end or copy the pause of a wider pattern.
            _ if current.at_once == Some(0) && wanted.at_once.zip(own).is_none_or(|(max, _)| max > 0) => {
                Some("it would end a pause")
            }
            _ if current.in_order && !wanted.in_order => Some("it would turn off in_order"),
            _ if current.dead_blocks && !wanted.dead_blocks => Some("it would turn off dead_blocks"),
            _ => (own.is_some() && own != last).then_some("an operator has set another value"),
        };
        let Some(cause) = cause else {
            if matches!(mode, Mode::Start | Mode::Apply) {
                put(&mut self.declared, name, wanted);
            }
            // Storing the limits of a group ends its throttle, which only an operator may want.
            if !is_same || mode == Mode::Operate {
                self.change(name, wanted);
            }
            return DeclarationResult::done(subject, !is_same);
        };
        // A limit that an operator has removed from the declared ones counts as stored.
        let mut is_missing = lacks(current.or(own.and(last).unwrap_or_default()), wanted);
        if is_missing && mode == Mode::Start && (own.is_some() || current.at_once != Some(0)) {
            // The missing limits are added to those that apply now.
            self.change(name, current.or(wanted));
            is_missing = false;
        }
        DeclarationResult::skipped(subject, cause, is_missing)
    }

    fn change(&mut self, name: &str, limits: GroupLimits) {
        put(&mut self.stored, name, limits);
        self.changes.push((name.to_owned(), limits));
    }

    fn check_size(&self, max: usize, what: &str) -> Result<(), String> {
        match self.stored.len() > max {
            true => Err(format!("at most {max} {what} of a queue can have limits; remove some first")),
            false => Ok(()),
        }
    }
}

fn put(table: &mut BTreeMap<String, GroupLimits>, name: &str, limits: GroupLimits) {
    match limits.is_empty() {
        true => table.remove(name),
        false => table.insert(name.to_owned(), limits),
    };
}

/// Returns whether `wanted` restricts jobs in a way for which `stored` has no value. A weight restricts none.
fn lacks(stored: GroupLimits, wanted: GroupLimits) -> bool {
    let stored = GroupLimits { at_once: stored.limits().at_once, weight: wanted.weight, ..stored };
    stored.or(wanted) != stored
}
