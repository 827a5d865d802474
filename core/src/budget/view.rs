//! Describes budgets and their waiters.

use std::cmp::Reverse;

use super::ledger::{HISTORY_MS, Ledger};
use super::line::{Entry, Group, State, WaiterId};
use super::{Amounts, Budgets, amounts_text};
use crate::access::Grant;
use crate::requests::ApiError;
use crate::requests::ops::{
    BudgetGroup, BudgetMinute, BudgetUnit, BudgetView, BudgetWaiter, GroupWindow, RateView,
};
use crate::time::Timestamp;

const WAITERS_LISTED: usize = 50;
const GROUPS_LISTED: usize = 20;

fn named(group: &str) -> Option<String> {
    (!group.is_empty()).then(|| group.to_owned())
}

impl Budgets {
    /// Lists the budgets, as far as the caller may see them.
    pub fn list(&self, now: Timestamp, grant: &Grant) -> Vec<BudgetView> {
        self.existing().map(|(name, ledger)| ledger.summary(now, name, grant, 1)).collect()
    }

    /// Describes a budget, as far as the caller may see it.
    ///
    /// # Errors
    /// `NotFound` if there is no such budget.
    pub fn get(&self, now: Timestamp, grant: &Grant, name: &str) -> Result<BudgetView, ApiError> {
        let ledger = self.find(name)?;
        let mut view = ledger.summary(now, name, grant, WAITERS_LISTED);
        if !grant.is_limited() {
            view.groups = ledger.largest_groups(now);
            let recent = ledger.history.iter().filter(|(at, _)| now.since_ms(**at) < HISTORY_MS);
            view.history = recent.map(|(at, used)| BudgetMinute { at: *at, used: used.clone() }).collect();
        }
        Ok(view)
    }

    /// Explains the wait with this name, if it is one for a budget.
    pub fn explain(&self, now: Timestamp, wait: &str) -> Option<String> {
        let (name, id) = WaiterId::of_wait(wait)?;
        let ledger = self.ledgers.get(name)?;
        Some(ledger.reason(now, name, ledger.line.get(id)?))
    }
}

impl Ledger {
    fn summary(&self, now: Timestamp, name: &str, grant: &Grant, waiters_max: usize) -> BudgetView {
        let mut view = BudgetView { name: name.to_owned(), ..BudgetView::default() };
        for (group, unit, limits, by_operator) in self.rules.entries() {
            let (unit, group) = (unit.to_owned(), group.map(str::to_owned));
            for (&per_ms, &amount) in limits {
                let meter = self.line.shared.meters.iter().find(|it| it.unit == unit && it.per_ms == per_ms);
                let used =
                    meter.filter(|_| group.is_none() && !grant.is_limited()).map(|meter| meter.used(now));
                view.rates.push(RateView {
                    unit: unit.clone(),
                    amount,
                    per_ms,
                    group: group.clone(),
                    by_operator,
                    used,
                });
            }
            view.unlimited.extend(limits.is_empty().then_some(BudgetUnit { unit, group }));
        }
        let visible = || self.line.oldest().filter(|entry| grant.covers(&entry.waiter.queue));
        view.waiting = if grant.is_limited() { visible().count() } else { self.line.len() } as u64;
        let describe = |entry: &Entry| BudgetWaiter {
            job: entry.waiter.job,
            queue: entry.waiter.queue.clone(),
            group: named(&entry.waiter.group),
            step: entry.waiter.step.clone(),
            amounts: entry.waiter.amounts.clone(),
            since: entry.waiter.seniority.since,
            reason: self.reason(now, name, entry),
        };
        view.waiters = visible().take(waiters_max).map(describe).collect();
        view
    }

    fn reason(&self, now: Timestamp, name: &str, Entry { waiter, state, .. }: &Entry) -> String {
        let group = self.line.groups.get(&waiter.group);
        let own = group.and_then(|group| group.account.lacking(now, &waiter.amounts));
        let shared = self.line.shared.lacking(now, &waiter.amounts);
        let lacking = own.or(shared).filter(|_| *state == State::InLine);
        let lacking = lacking.map(|(unit, amount)| Amounts::from([(unit.to_owned(), amount)]));
        let (amounts, group) = (amounts_text(lacking.as_ref().unwrap_or(&waiter.amounts)), &waiter.group);
        // The dashboard translates whole sentences.
        if *state != State::InLine {
            format!("waits for {amounts} of {name}; its turn has come, and a worker must run it")
        } else if self.line.stalls.has(&waiter.queue) {
            format!("waits for {amounts} of {name}; its queue is skipped until a worker is free")
        } else if own.is_some() && group.is_empty() {
            format!("waits for {amounts} of {name}; the group of ungrouped jobs is at its limit")
        } else if own.is_some() {
            format!("waits for {amounts} of {name}; group {group} is at its limit")
        } else if shared.is_some() {
            format!("waits for {amounts} of {name}; the budget is at its limit")
        } else {
            format!("waits for {amounts} of {name}; other steps are ahead of it")
        }
    }

    /// Returns the groups that use the largest part of a shared rate, or else of their own.
    fn largest_groups(&self, now: Timestamp) -> Vec<BudgetGroup> {
        let part = |group: &Group| {
            let parts = group.account.meters.iter().filter_map(|meter| {
                let shared = self
                    .line
                    .shared
                    .meters
                    .iter()
                    .find(|it| it.unit == meter.unit && it.per_ms == meter.per_ms);
                let limit = shared.map_or(meter.limit, |shared| shared.limit)?;
                (u128::from(meter.used(now).0) << 32).checked_div(limit.0.into())
            });
            parts.max().unwrap_or(0)
        };
        let ranked =
            self.line.groups.iter().map(|(name, group)| (Reverse((part(group), group.in_line.len())), name));
        let mut ranked = Vec::from_iter(ranked.filter(|(size, _)| size.0 != (0, 0)));
        if ranked.len() > GROUPS_LISTED {
            ranked.select_nth_unstable(GROUPS_LISTED);
            ranked.truncate(GROUPS_LISTED);
        }
        ranked.sort_unstable();
        let describe = |(_, name): (_, &String)| {
            let group = &self.line.groups[name];
            let windows = group.account.meters.iter().map(|meter| GroupWindow {
                unit: meter.unit.clone(),
                per_ms: meter.per_ms,
                used: meter.used(now),
                limit: meter.limit,
            });
            BudgetGroup {
                group: named(name),
                windows: windows.collect(),
                waiting: group.in_line.len() as u64,
            }
        };
        ranked.into_iter().map(describe).collect()
    }
}
