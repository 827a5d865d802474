//! Holds one budget, and applies draws, corrections and new rules to it.

use std::collections::{BTreeMap, BTreeSet};

use super::account::Account;
use super::line::{Line, State, Waiter, WaiterId};
use super::rules::{Rates, Rules};
use super::{Amounts, invalid};
use crate::quantity::duration_text;
use crate::requests::{ApiError, ErrorCode};
use crate::series::MINUTE_MS;
use crate::time::Timestamp;

/// How long the use of each minute is kept, in milliseconds.
pub(super) const HISTORY_MS: u64 = 180 * MINUTE_MS;

fn group_text(group: &str) -> String {
    if group.is_empty() { "the group of ungrouped jobs".to_owned() } else { format!("group {group}") }
}

/// One budget.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) rules: Rules,
    rates: Rates,
    has_margin: bool,
    pub(super) line: Line,
    /// The use by the beginning of its minute.
    pub(super) history: BTreeMap<Timestamp, Amounts>,
    /// Whether the records of the rules and of the shared account must be written, and of which minutes.
    pub(super) has_new_rules: bool,
    pub(super) has_new_use: bool,
    pub(super) changed_minutes: BTreeSet<Timestamp>,
}

impl Ledger {
    pub(super) fn set_rules(&mut self, now: Timestamp, rules: Rules, has_margin: bool) {
        (self.rules, self.has_new_rules, self.has_new_use) = (rules, true, true);
        if self.rules.is_empty() {
            self.changed_minutes.extend(std::mem::take(&mut self.history).into_keys());
        }
        self.rebuild(now, has_margin);
        self.line.advance(now);
    }

    /// Gives all accounts the windows of the rules. The groups are not written for this, because recovery
    /// does the same.
    pub(super) fn rebuild(&mut self, now: Timestamp, has_margin: bool) {
        (self.rates, self.has_margin) = (Rates::of(&self.rules), has_margin);
        self.line.is_deleted = self.rules.is_empty();
        self.line.shared.set_windows(now, self.rates.shared_windows(), has_margin);
        for (name, group) in &mut self.line.groups {
            group.account.set_windows(now, self.rates.windows_of(name), has_margin);
        }
        self.line.review_all(now);
    }

    fn new_account(&self, now: Timestamp, group: &str) -> Account {
        let mut account = Account::default();
        account.set_windows(now, self.rates.windows_of(group), self.has_margin);
        account
    }

    /// Creates a group that has no recent use.
    fn open_group(&mut self, now: Timestamp, name: &str) {
        if !self.line.groups.contains_key(name) {
            let account = self.new_account(now, name);
            self.line.groups.entry(name.to_owned()).or_default().account = account;
        }
    }

    /// Refuses a cost for which waiting would not help.
    pub(super) fn check_cost(
        &self,
        now: Timestamp,
        name: &str,
        group: &str,
        amounts: &Amounts,
    ) -> Result<(), ApiError> {
        let units = || Vec::from_iter(self.rates.units()).join(", ");
        if amounts.is_empty() {
            return Err(invalid(format!("a cost needs at least one unit of the budget {name}: {}", units())));
        }
        if let Some(unit) = amounts.keys().find(|unit| self.rates.units().all(|known| known != *unit)) {
            let unit = format!("{unit:.100}");
            return Err(invalid(format!(
                "the budget {name} has no unit {unit:?}; its units are {}",
                units()
            )));
        }
        let new = (!self.line.groups.contains_key(group)).then(|| self.new_account(now, group));
        let own = new.as_ref().or_else(|| self.line.groups.get(group).map(|group| &group.account));
        let exceeded = self.line.shared.exceeded(amounts).map(|it| (it, String::new()));
        let Some(((meter, amount), whose)) =
            exceeded.or_else(|| Some((own?.exceeded(amounts)?, format!(" for {}", group_text(group)))))
        else {
            return Ok(());
        };
        let (limit, per) = (meter.limit.unwrap_or_default().grouped(), duration_text(meter.per_ms));
        let text = format!(
            "a cost of {} {} can never fit, because the budget {name} allows {limit} per {per}{whose}; lower the \
             cost or raise the rate",
            amount.grouped(),
            meter.unit
        );
        Err(ApiError::new(ErrorCode::TooLarge, text))
    }

    /// Counts the waiters whose cost exceeds a limit of these rules.
    pub(super) fn count_too_large(&self, rules: &Rules) -> usize {
        let (rates, mut of_groups) = (Rates::of(rules), BTreeMap::new());
        let shared = rates.shared_windows();
        let is_too_large = |Waiter { group, amounts, .. }: &&Waiter| {
            let own = of_groups.entry(group.clone()).or_insert_with(|| rates.windows_of(group));
            shared
                .iter()
                .chain(&*own)
                .any(|it| it.limit.is_some_and(|limit| amounts.get(&it.unit) > Some(&limit)))
        };
        self.line.oldest().map(|entry| &entry.waiter).filter(is_too_large).count()
    }

    /// Returns whether the amounts were drawn. Otherwise the step is in line, if it `may_wait`.
    pub(super) fn draw(
        &mut self,
        now: Timestamp,
        id: WaiterId,
        mut waiter: Waiter,
        was_drawn: bool,
        may_wait: bool,
    ) -> bool {
        self.open_group(now, &waiter.group);
        self.line.end_stall(now, &waiter.queue);
        let (mut is_next, mut arrival) = (was_drawn, None);
        let (group, amounts) = (waiter.group.clone(), waiter.amounts.clone());
        if let Some((earlier, state, arrived)) = self.line.remove(now, id) {
            (waiter.seniority, arrival) = (earlier.seniority, Some(arrived));
            is_next |= matches!(state, State::Held(_));
            self.line.changed_waiters.insert(id);
        }
        // A hold is no guarantee, because a rate may have been lowered or another estimate exceeded.
        if !(is_next && self.line.has_room(now, &group, &amounts)) {
            self.line.insert(now, id, waiter, arrival);
            self.line.advance(now);
            let is_held = self.line.get(id).is_some_and(|entry| entry.state != State::InLine);
            if !is_held && may_wait {
                self.line.changed_waiters.insert(id);
                return false;
            }
            self.line.remove(now, id);
            if !is_held {
                return false;
            }
        }
        self.correct(now, &group, now, &Amounts::new(), &amounts);
        self.line.advance(now);
        true
    }

    /// Changes a group's draw of the time `at` from `old` to `new`.
    pub(super) fn correct(
        &mut self,
        now: Timestamp,
        group: &str,
        at: Timestamp,
        old: &Amounts,
        new: &Amounts,
    ) {
        if self.rules.is_empty() {
            return;
        }
        self.open_group(now, group);
        self.line.count(now, group, at, old, new);
        self.has_new_use = true;
        let minute = Timestamp(at.0 - at.0 % MINUTE_MS);
        let total = self.history.entry(minute).or_default();
        for (unit, amount) in new {
            let sum = total.entry(unit.clone()).or_default();
            sum.0 = sum.0.saturating_add(amount.0);
        }
        for (unit, sum) in total {
            sum.0 = sum.0.saturating_sub(old.get(unit).map_or(0, |amount| amount.0));
        }
        self.changed_minutes.insert(minute);
        while let Some(oldest) = self.history.first_entry().filter(|it| now.since_ms(*it.key()) >= HISTORY_MS)
        {
            self.changed_minutes.insert(oldest.remove_entry().0);
        }
    }

    /// Whether the budget is deleted, and nothing of it is left.
    pub(super) fn is_unused(&self) -> bool {
        self.rules.is_empty() && self.line.groups.is_empty()
    }
}
