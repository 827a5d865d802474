//! Holds the rates of a budget, and decides whether an application's or an operator's value applies.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};

use super::account::Window;
use super::{Amount, BudgetRate, validate_name};
use crate::queue::validate_pattern;
use crate::requests::ops::{
    BudgetUnit, DeclarationOutcome, DeclarationResult, DeclareBudget, QueueDeclared, SetBudget,
};
use crate::series::DAY_MS;

/// The shortest and the longest window, in milliseconds.
const WINDOWS_MS: std::ops::RangeInclusive<u64> = 100..=31 * DAY_MS;
/// The maximum number of different windows in a budget. Each draw writes all of them.
const WINDOWS_MAX: usize = 16;
/// The maximum number of pairs of a unit and a group or pattern that have rates.
const ENTRIES_MAX: usize = 2_000;
/// Stands for the shared rates in place of a group, whose name is never empty.
const SHARED: &str = "";

/// The limit for each length of a window. An empty map means that the unit is unlimited.
type Limits = BTreeMap<u64, Amount>;
/// The limits by group or pattern, and by unit.
type Table = BTreeMap<(String, String), Limits>;

/// The rates of a budget. For each unit of each group, an operator's replace the declared ones.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub(super) struct Rules {
    declared: Table,
    operator: Table,
}

fn key_of(unit: &str, group: Option<&str>) -> Result<(String, String), String> {
    validate_name("unit", unit)?;
    group.map_or(Ok(()), validate_pattern)?;
    Ok((group.unwrap_or(SHARED).to_owned(), unit.to_owned()))
}

fn table_of(rates: &[BudgetRate]) -> Result<Table, String> {
    let mut table = Table::new();
    for rate in rates {
        let limits = table.entry(key_of(&rate.unit, rate.group.as_deref())?).or_default();
        if rate.amount == Amount(0) {
            return Err(format!(
                "the rate {rate} would make every job dead; to stop the jobs, pause their queues"
            ));
        }
        if !WINDOWS_MS.contains(&rate.per_ms) {
            return Err(format!("the time of the rate {rate} must be from 100ms to 31d"));
        }
        if limits.insert(rate.per_ms, rate.amount).is_some() {
            return Err(format!("the rate {rate} has the same unit and time as another one"));
        }
    }
    Ok(table)
}

impl Rules {
    pub(super) fn is_empty(&self) -> bool {
        self.declared.is_empty() && self.operator.is_empty()
    }

    fn get(&self, key: &(String, String)) -> Option<&Limits> {
        self.operator.get(key).or_else(|| self.declared.get(key))
    }

    /// Returns the group or pattern, the unit and the limits of each entry that applies, and whether an
    /// operator has set it.
    pub(super) fn entries(&self) -> impl Iterator<Item = (Option<&str>, &str, &Limits, bool)> {
        let all: BTreeMap<_, _> = self.declared.iter().chain(&self.operator).collect();
        all.into_iter().map(|(key, limits)| {
            (
                Some(key.0.as_str()).filter(|it| *it != SHARED),
                key.1.as_str(),
                limits,
                self.operator.contains_key(key),
            )
        })
    }

    fn checked(self) -> Result<Rules, String> {
        // An unlimited unit counts as one window.
        let windows = self.entries().flat_map(|(_, unit, limits, _)| {
            limits.keys().copied().chain(limits.is_empty().then_some(0)).map(move |per_ms| (unit, per_ms))
        });
        if BTreeSet::from_iter(windows).len() > WINDOWS_MAX {
            return Err(format!(
                "a budget may have at most {WINDOWS_MAX} different pairs of a unit and a time"
            ));
        }
        if self.declared.len().max(self.operator.len()) > ENTRIES_MAX {
            return Err(format!(
                "a budget may have at most {ENTRIES_MAX} rates; use patterns such as gold/*"
            ));
        }
        if self.is_empty() {
            return Err("a budget needs at least one rate".to_owned());
        }
        Ok(self)
    }

    /// Returns the rules after an operator's change.
    pub(super) fn changed(mut self, change: &SetBudget) -> Result<Rules, String> {
        let (mut table, mut reset) = (table_of(&change.rates)?, BTreeSet::new());
        let removals =
            change.unlimited.iter().map(|it| (it, false)).chain(change.reset.iter().map(|it| (it, true)));
        for (BudgetUnit { unit, group }, is_reset) in removals {
            let key = key_of(unit, group.as_deref())?;
            if table.contains_key(&key) {
                return Err(format!("the request changes the unit {unit} twice"));
            }
            if self.declared.keys().chain(self.operator.keys()).all(|(_, known)| known != unit) {
                return Err(format!("the budget has no unit {unit}"));
            }
            // Only a group can be exempted from the rates of a pattern without having its own.
            if self.get(&key).is_none() && (is_reset || group.is_none()) {
                let group = self.entries().find(|entry| entry.1 == unit).and_then(|entry| entry.0);
                let hint =
                    group.map_or("name no group".to_owned(), |it| format!("name a group, such as {it}"));
                return Err(format!("there is no such rate of the unit {unit}; {hint}"));
            }
            if is_reset {
                reset.insert(key);
            } else {
                table.insert(key, Limits::new());
            }
        }
        self.operator.retain(|key, _| !reset.contains(key));
        self.operator.extend(table);
        self.checked()
    }

    /// Returns the rules after a declaration if they differ, and the result for the application.
    pub(super) fn declared(
        self,
        call: &DeclareBudget,
        may_store: bool,
    ) -> Result<(Option<Rules>, QueueDeclared), String> {
        let (table, mut new) = (table_of(&call.rates)?, self.clone());
        if table.is_empty() {
            return Err("a budget needs at least one rate".to_owned());
        }
        // Units that the declaration does not name stay, because another application may draw them.
        let units = BTreeSet::from_iter(table.keys().map(|(_, unit)| unit));
        new.declared.retain(|(_, unit), _| !units.contains(unit));
        new.declared.extend(table.clone());
        new.operator.retain(|key, _| !(call.apply && table.contains_key(key)));
        let new = Some(new.checked()?).filter(|new| may_store && *new != self);
        let (rules, name) = (new.as_ref().unwrap_or(&self), &call.budget);
        let (outcome, warning) = if table.keys().any(|key| rules.get(key).is_none()) {
            let advice = "apply the application's declarations with an operator's token";
            (
                DeclarationOutcome::Missing,
                Some(format!("a rate of the budget {name} is not stored; {advice}")),
            )
        } else if let Some((key, _)) = table.iter().find(|(key, limits)| rules.get(key) != Some(limits)) {
            let why = match rules.operator.contains_key(key) {
                true => "an operator has set another one",
                false => "this token cannot store it",
            };
            let text =
                format!("the declared rate for {} of the budget {name} does not apply, because {why}", key.1);
            (DeclarationOutcome::Kept, Some(text))
        } else {
            (if new.is_some() { DeclarationOutcome::Stored } else { DeclarationOutcome::Unchanged }, None)
        };
        let declarations =
            vec![DeclarationResult { subject: format!("the budget {name}"), outcome, warning }];
        Ok((new, QueueDeclared { may_work: outcome != DeclarationOutcome::Missing, declarations }))
    }
}

/// The rules that apply, arranged for lookups.
#[derive(Debug, Default)]
pub(super) struct Rates {
    /// The limits of each unit, by group or pattern.
    units: BTreeMap<String, BTreeMap<String, Limits>>,
    /// The lengths of the patterns without their `*`.
    prefix_lengths: BTreeSet<usize>,
}

impl Rates {
    pub(super) fn of(rules: &Rules) -> Rates {
        let mut rates = Rates::default();
        for (group, unit, limits, _) in rules.entries() {
            rates.prefix_lengths.extend(group.and_then(|it| it.strip_suffix('*')).map(str::len));
            let groups = rates.units.entry(unit.to_owned()).or_default();
            groups.insert(group.unwrap_or(SHARED).to_owned(), limits.clone());
        }
        rates
    }

    pub(super) fn units(&self) -> impl Iterator<Item = &str> {
        self.units.keys().map(String::as_str)
    }

    pub(super) fn shared_windows(&self) -> Vec<Window> {
        let limits = self.units.iter().filter_map(|(unit, groups)| Some((unit, groups.get(SHARED)?)));
        let window =
            |unit: &String, (&per_ms, &limit)| Window { unit: unit.clone(), per_ms, limit: Some(limit) };
        limits.flat_map(|(unit, limits)| limits.iter().map(move |it| window(unit, it))).collect()
    }

    /// Returns the windows of a group. For each unit, the limits come from the most specific entry.
    pub(super) fn windows_of(&self, group: &str) -> Vec<Window> {
        let patterns =
            self.prefix_lengths.iter().rev().filter_map(|length| Some(format!("{}*", group.get(..*length)?)));
        let names =
            Vec::from_iter(Some(group.to_owned()).filter(|it| it != SHARED).into_iter().chain(patterns));
        let mut windows = Vec::new();
        for (unit, groups) in &self.units {
            let own = names.iter().find_map(|name| groups.get(name));
            let lengths =
                BTreeSet::from_iter(own.into_iter().chain(groups.get(SHARED)).flat_map(Limits::keys));
            let limit = |per_ms| own.and_then(|own| own.get(&per_ms)).copied();
            windows.extend(lengths.into_iter().map(|&per_ms| Window {
                unit: unit.clone(),
                per_ms,
                limit: limit(per_ms),
            }));
        }
        windows
    }
}
