//! Decides which of the declared limits of kinds and groups are stored.
//!
//! The queue remembers the limits that were last declared for each of them. Stored limits that differ from
//! these come from an operator.

use std::collections::BTreeMap;

use super::{DENIED, Mode, done, skipped};
use crate::limits::{GROUP_LIMITS_MAX, KIND_LIMITS_MAX};
use crate::queue::effect::Refusal;
use crate::queue::groups::check_pattern;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::ops::{DeclarationResult, DeclareQueue};
use crate::requests::{GroupLimits, GroupSetting, QueueLimits};
use crate::store::keys;

/// The limits of the kinds or of the groups of a queue, by name. A kind has only `at_once` and `rate`.
struct Table {
    stored: BTreeMap<String, GroupSetting>,
    declared: BTreeMap<String, GroupSetting>,
    /// The entries to store. Empty limits remove an entry.
    changes: Vec<(String, GroupSetting)>,
}

/// The changes to the limits of kinds and groups, which the queue will accept.
pub(super) struct Plan {
    kinds: Table,
    groups: Table,
    pub(super) results: Vec<DeclarationResult>,
}

impl Plan {
    pub(super) fn new(queue: &Queue, mode: Mode, call: &DeclareQueue) -> Result<Plan, String> {
        let (groups, record) = (queue.ready.groups().settings(), &queue.declared_settings);
        let kinds = queue.groups().kinds.into_iter().map(|it| (it.kind, of_kind(it.limits)));
        let mut plan = Plan {
            kinds: Table { stored: kinds.collect(), declared: record.kinds.clone(), changes: Vec::new() },
            groups: Table { stored: groups, declared: record.groups.clone(), changes: Vec::new() },
            results: Vec::new(),
        };
        let subject = |what: &str, name: &str| format!("the limit of the {what} {name} in {}", call.queue);
        for it in &call.kinds {
            let (subject, limits) =
                (subject("kind", &it.kind), QueueLimits { at_once: it.at_once, rate: it.rate });
            limits.validate_kind(&it.kind).map_err(|error| format!("{subject}: {}", error.message))?;
            plan.results.push(plan.kinds.decide(
                mode,
                subject,
                &it.kind,
                of_kind(limits),
                GroupSetting::default(),
            ));
            plan.kinds.check_size(KIND_LIMITS_MAX, "kinds")?;
        }
        for it in &call.groups {
            let (subject, wider) = (subject("group", &it.groups), plan.groups.wider_than(&it.groups));
            let wanted = it.setting();
            let checked = wanted.validate(wider).and_then(|()| check_pattern(&it.groups, wanted));
            checked.map_err(|error| format!("{subject}: {error}"))?;
            plan.results.push(plan.groups.decide(mode, subject, &it.groups, wanted, wider));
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
            queue.set_kind_limits(kind, limits.limits().limits(), fx)?;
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

fn of_kind(QueueLimits { at_once, rate }: QueueLimits) -> GroupSetting {
    GroupLimits { at_once, rate, ..GroupLimits::default() }.into()
}

impl Table {
    /// Combines the settings of the other patterns that cover a group or pattern.
    fn wider_than(&self, groups: &str) -> GroupSetting {
        let begin = groups.strip_suffix('*').unwrap_or(groups);
        let patterns = (0..=begin.len()).rev().filter_map(|end| Some(format!("{}*", begin.get(..end)?)));
        let wider = patterns.filter(|it| it != groups).filter_map(|it| self.stored.get(&it).copied());
        wider.fold(GroupSetting::default(), GroupSetting::or)
    }

    fn decide(
        &mut self,
        mode: Mode,
        subject: String,
        name: &str,
        wanted: GroupSetting,
        wider: GroupSetting,
    ) -> DeclarationResult {
        let [own, last] = [&self.stored, &self.declared].map(|it| it.get(name).copied().unwrap_or_default());
        let [current, next] = [own, wanted].map(|it| it.or(wider).limits());
        let (is_same, is_from_operator) = (own == wanted, !own.is_empty() && own != last);
        let cause = match mode {
            _ if is_same => None,
            Mode::Apply | Mode::Operate => None,
            // The stored setting stays, but has the declared effect.
            _ if current == next && (mode == Mode::Compare || is_from_operator) => {
                return done(subject, false);
            }
            Mode::Compare => Some(DENIED),
            Mode::Start if current.at_once == Some(0) && next.at_once != Some(0) => {
                Some("it would end a pause")
            }
            _ if current.in_order && !next.in_order => Some("it would turn off in_order"),
            _ if current.dead_blocks && !next.dead_blocks => Some("it would turn off dead_blocks"),
            Mode::Start => is_from_operator.then_some("an operator has set another value"),
        };
        let Some(cause) = cause else {
            if matches!(mode, Mode::Start | Mode::Apply) {
                put(&mut self.declared, name, wanted);
            }
            // Storing the limits of a group ends its throttle, which only an operator may want.
            if !is_same || mode == Mode::Operate {
                self.change(name, wanted);
            }
            return done(subject, !is_same);
        };
        // A limit that an operator has removed from the declared ones counts as stored.
        let removed = if own.is_empty() { own } else { last };
        let mut is_missing = lacks(GroupSetting::from(current).or(removed).limits(), next);
        if is_missing && mode == Mode::Start {
            self.change(name, with_missing(own, current, wanted));
            is_missing = false;
        }
        skipped(subject, cause, is_missing)
    }

    fn change(&mut self, name: &str, limits: GroupSetting) {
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

fn put(table: &mut BTreeMap<String, GroupSetting>, name: &str, limits: GroupSetting) {
    match limits.is_empty() {
        true => table.remove(name),
        false => table.insert(name.to_owned(), limits),
    };
}

/// Returns whether `wanted` restricts jobs in a way for which `stored` has no value. A weight restricts none.
fn lacks(stored: GroupLimits, wanted: GroupLimits) -> bool {
    stored.limits().at_once.is_none() && wanted.at_once.is_some()
        || stored.rate.is_none() && wanted.rate.is_some()
        || !stored.in_order && wanted.in_order
        || !stored.dead_blocks && wanted.dead_blocks
}

/// Returns `own` with the members of `wanted` for which no value is `current`.
fn with_missing(own: GroupSetting, current: GroupLimits, wanted: GroupSetting) -> GroupSetting {
    GroupSetting {
        at_once: if current.at_once.is_some() { own.at_once } else { wanted.at_once },
        rate: if current.rate.is_some() { own.rate } else { wanted.rate },
        weight: if current.weight.is_some() { own.weight } else { wanted.weight },
        in_order: if current.in_order { own.in_order } else { wanted.in_order },
        dead_blocks: if current.dead_blocks { own.dead_blocks } else { wanted.dead_blocks },
    }
}
