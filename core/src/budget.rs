//! The rules of budgets: named sets of rates from which the steps of all queues draw.
//!
//! ```text
//!   draw ── room, and nobody ahead ──► drawn ── correct ──► refund or excess
//!     │                                  ▲
//!     └──► in line ── its turn ──► held ─┘ the woken job draws again
//!             ▲                      │
//!             └── draws again ◄── lapsed
//! ```
//!
//! [`Budgets`] is a state machine without I/O. Its host commits its [writes](Budgets::take_writes), delays
//! each [`Pending`] result until its batch is durable, and sends its [calls](Budgets::take_call) to the
//! queues.
//!
//! # Invariants
//! - Unless an estimate is too low, no window of time contains more draws than a rate allows.
//! - A waiter is removed only after it has drawn, or its job has the signal or no longer waits.
//! - Holds are not stored. After a restart every waiter is in line again, and may get a second signal.

mod account;
mod draws;
mod lanes;
mod ledger;
mod line;
mod records;
mod rules;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};
pub use windlass_protocol::budget::*;

use self::draws::{OpenDraw, OpenDraws};
use self::ledger::Ledger;
use self::line::{Seniority, Waiter, WaiterId};
use self::rules::Rules;
use crate::id::{JobId, QueueName};
use crate::job::Payload;
pub use crate::queue::{Claimant, Presence};
use crate::requests::ops::{
    CorrectDraw, DeclareBudget, DrawFromBudget, Drawn, OpenWait, QueueDeclared, SetBudget,
};
use crate::requests::{ApiError, ErrorCode};
use crate::series::{HOUR_MS, MINUTE_MS};
use crate::store::Write;
use crate::time::Timestamp;

/// The maximum number of budgets in a namespace.
const BUDGETS_MAX: usize = 1_000;
/// Above this number of waiters in a namespace, only groups with a short line get further ones. At twice this
/// number, no group does.
const WAITERS_MAX: usize = 250_000;
/// The length up to which the line of a group is short.
const SHORT_LINE: usize = 100;
/// The maximum number of groups with waiters or recent use in a namespace.
const GROUPS_MAX: usize = 1_000_000;
/// When a step draws again that was refused at one of these limits, in milliseconds.
const OVERFLOW_WAIT_MS: u64 = 15 * MINUTE_MS;
/// When a waiter draws again without a signal, in milliseconds. It matters only if its record was lost.
const WAIT_MS_MAX: u64 = 6 * HOUR_MS;
/// The maximum number of calls that have no answer yet.
const CALLS_MAX: usize = 256;

/// A message for the queue of a waiter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The queue.
    pub queue: QueueName,
    /// The job.
    pub job: JobId,
    /// The name of the wait.
    pub wait: String,
    /// The value of the signal that ends the wait. Without one, the call only asks whether the job waits.
    pub signal: Option<Payload>,
    /// The waiter's version. The answer is outdated if that has changed.
    version: u64,
}

/// A result that the caller may see only once a batch of writes is durable.
#[derive(Debug)]
#[must_use]
pub struct Pending<T> {
    /// The result.
    pub result: T,
    /// The number of the batch.
    pub batch: u64,
}

/// The budgets of a namespace.
#[derive(Debug, Default)]
pub struct Budgets {
    /// A deleted budget stays here without rules until its waiters are woken and its records are gone.
    ledgers: BTreeMap<String, Ledger>,
    draws: OpenDraws,
    now: Timestamp,
    /// Whether draws count a little longer than their window; see [`Budgets::without_margin`].
    has_margin: bool,
    /// The number of batches that the host has taken.
    batches: u64,
    open_calls: usize,
    /// The budget of the last call, so that the budgets take turns.
    last_called: String,
}

fn invalid(text: String) -> ApiError {
    ApiError::new(ErrorCode::Invalid, text)
}

fn hash(parts: &[&[u8]]) -> u128 {
    let hash =
        parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part).chain_update([0])).finalize();
    u128::from_be_bytes(std::array::from_fn(|at| hash[at]))
}

/// Returns the name under which the step of a draw waits.
///
/// # Errors
/// `Invalid` if a name in the request is invalid.
pub fn wait_name(call: &DrawFromBudget) -> Result<String, ApiError> {
    validate_name("budget", &call.budget).map_err(invalid)?;
    crate::step::validate_name(&call.step).map_err(|error| invalid(error.0))?;
    Ok(WaiterId::of(call).wait_name(&call.budget))
}

impl Budgets {
    /// Makes draws count for exactly their window, for a clock that tests advance. Otherwise they count a
    /// little longer, because calls reach a provider some time after their draws.
    #[must_use]
    pub fn without_margin(mut self) -> Budgets {
        self.has_margin = false;
        self.rebuild();
        self
    }

    fn rebuild(&mut self) {
        self.ledgers.values_mut().for_each(|ledger| ledger.rebuild(self.now, self.has_margin));
    }

    fn set_time(&mut self, now: Timestamp) {
        // Draws in the future would block a budget for as long as the clock was set back.
        if std::mem::replace(&mut self.now, now) > now {
            self.rebuild();
        }
    }

    fn pending<T>(&self, result: T) -> Pending<T> {
        Pending { result, batch: self.batches + 1 }
    }

    fn existing(&self) -> impl Iterator<Item = (&String, &Ledger)> {
        self.ledgers.iter().filter(|(_, ledger)| !ledger.rules.is_empty())
    }

    fn find(&self, name: &str) -> Result<&Ledger, ApiError> {
        self.ledgers.get(name).filter(|ledger| !ledger.rules.is_empty()).ok_or_else(|| {
            let near = crate::suggest::nearest(name, self.existing().map(|(name, _)| name.as_str()));
            let hint = near.map_or("; set it, or apply its declaration".to_owned(), |near| {
                format!("; did you mean {near}?")
            });
            ApiError::new(
                ErrorCode::NotFound,
                format!("there is no budget {:?}{hint}", format!("{name:.100}")),
            )
        })
    }

    fn rules_of(&self, name: &str) -> Result<Rules, ApiError> {
        validate_name("budget", name).map_err(invalid)?;
        Ok(self.ledgers.get(name).map(|ledger| ledger.rules.clone()).unwrap_or_default())
    }

    fn replace_rules(&mut self, now: Timestamp, name: &str, rules: Rules) -> Result<(), ApiError> {
        if !rules.is_empty() && self.find(name).is_err() && self.existing().count() >= BUDGETS_MAX {
            let text = format!("there are already {BUDGETS_MAX} budgets; give tenants groups in one budget");
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        self.set_time(now);
        self.ledgers.entry(name.to_owned()).or_default().set_rules(now, rules, self.has_margin);
        Ok(())
    }

    /// Applies an operator's change.
    ///
    /// # Errors
    /// `Invalid` for an invalid rate or name. `Conflict` if there are too many budgets, or if waiters would
    /// never fit and `force` is not set.
    pub fn set(&mut self, now: Timestamp, change: &SetBudget) -> Result<Pending<()>, ApiError> {
        let rules = self.rules_of(&change.budget)?.changed(change).map_err(invalid)?;
        let known = self.ledgers.get(&change.budget).filter(|_| !change.force);
        if let Some(count @ 1..) = known.map(|ledger| ledger.count_too_large(&rules)) {
            let text = format!(
                "the new rates are below the cost of {count} waiting steps, whose jobs would become dead; \
                 correct the rates, or force the change"
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        self.replace_rules(now, &change.budget, rules).map(|()| self.pending(()))
    }

    /// Applies an application's declaration. Without `may_store`, it only compares.
    ///
    /// # Errors
    /// Fails like [`Budgets::set`], and with `Denied` for `apply` without `may_store`.
    pub fn declare(
        &mut self,
        now: Timestamp,
        call: &DeclareBudget,
        may_store: bool,
    ) -> Result<Pending<QueueDeclared>, ApiError> {
        if call.apply && !may_store {
            let text = "applying the declaration of a budget needs an operator's token for all queues";
            return Err(ApiError::new(ErrorCode::Denied, text));
        }
        let (rules, result) = self.rules_of(&call.budget)?.declared(call, may_store).map_err(invalid)?;
        if let Some(rules) = rules {
            self.replace_rules(now, &call.budget, rules)?;
        }
        Ok(self.pending(result))
    }

    /// Deletes a budget, and returns the number of its waiters.
    ///
    /// # Errors
    /// `NotFound`, or `Conflict` if it has waiters and `force` is not set.
    pub fn delete(&mut self, now: Timestamp, name: &str, force: bool) -> Result<Pending<u64>, ApiError> {
        let waiting = self.find(name)?.line.len() as u64;
        if waiting > 0 && !force {
            let text = format!("steps wait for the budget {name}, and would fail without it: {waiting}");
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        self.replace_rules(now, name, Rules::default()).map(|()| self.pending(waiting))
    }

    /// Draws all amounts for a job whose lease has been checked, or puts its step in line.
    ///
    /// # Errors
    /// `NotFound` for an unknown budget, `Invalid` for an unknown unit, and `TooLarge` for a cost that
    /// exceeds a rate.
    pub fn draw(
        &mut self,
        now: Timestamp,
        call: DrawFromBudget,
        job: Claimant,
    ) -> Result<Pending<Drawn>, ApiError> {
        self.set_time(now);
        let known = self.find(&call.budget)?;
        known.check_cost(now, &call.budget, &job.group, &call.amounts)?;
        let (id, key) = (WaiterId::of(&call), OpenDraws::key_of(&call));
        let wait = |ms| Drawn {
            draw: None,
            wait: Some(OpenWait::new(id.wait_name(&call.budget), Vec::new(), Some(ms))),
        };
        let total = |count: fn(&Ledger) -> usize| self.ledgers.values().map(count).sum::<usize>();
        let in_line = known.line.length_of(&job.group);
        if in_line.is_none() && total(|it| it.line.groups.len()) >= GROUPS_MAX {
            return Ok(self.pending(wait(OVERFLOW_WAIT_MS)));
        }
        let limit = if in_line.unwrap_or(0) < SHORT_LINE { 2 * WAITERS_MAX } else { WAITERS_MAX };
        let may_wait = known.line.get(id).is_some() || total(|it| it.line.len()) < limit;
        let earlier = self.draws.take_repeated(key, &call);
        let ledger = self.ledgers.entry(call.budget.clone()).or_default();
        // The function is called only after this reply, so a repeated draw must count from now.
        if let Some(earlier) = &earlier {
            ledger.correct(now, &earlier.group, earlier.at, &earlier.counted(), &Amounts::new());
        }
        let waiter = Waiter {
            queue: call.lease.queue,
            job: call.lease.id,
            step: call.step,
            group: job.group.clone(),
            priority: job.priority,
            amounts: call.amounts.clone(),
            seniority: Seniority::of(job.signal.as_ref(), now),
        };
        if !ledger.draw(now, id, waiter, earlier.is_some(), may_wait) {
            return Ok(self.pending(wait(if may_wait { WAIT_MS_MAX } else { OVERFLOW_WAIT_MS })));
        }
        let draw = OpenDraw {
            budget: call.budget,
            group: job.group,
            amounts: call.amounts.into(),
            at: now,
            used: None,
        };
        self.draws.insert(key, draw);
        Ok(self.pending(Drawn { draw: Some(format!("{key:032x}")), wait: None }))
    }

    /// Corrects a draw. Returns `false` if the draw is not known, or belongs to another lease.
    ///
    /// # Errors
    /// `Invalid` for a unit that the draw does not have.
    pub fn correct(&mut self, now: Timestamp, call: &CorrectDraw) -> Result<Pending<bool>, ApiError> {
        self.set_time(now);
        let Some((draw, before)) = self.draws.correct(call).map_err(invalid)? else {
            return Ok(self.pending(false));
        };
        if let Some(ledger) = self.ledgers.get_mut(&draw.budget) {
            ledger.correct(now, &draw.group, draw.at, &before, &draw.counted());
            ledger.line.advance(now);
        }
        Ok(self.pending(true))
    }

    /// Does a limited part of the work that has become due.
    pub fn tick(&mut self, now: Timestamp) {
        self.set_time(now);
        self.draws.expire(now);
        for ledger in
            self.ledgers.values_mut().filter(|ledger| ledger.line.due_at().is_some_and(|at| at <= now))
        {
            ledger.line.advance(now);
        }
    }

    /// Returns the time of the next [`tick`](Budgets::tick).
    pub fn due_at(&self) -> Option<Timestamp> {
        self.ledgers.values().filter_map(|ledger| ledger.line.due_at()).chain(self.draws.due_at()).min()
    }

    /// Whether no call is waiting or in flight, and no tick is due.
    pub fn is_idle(&self, now: Timestamp) -> bool {
        let has_calls = self.open_calls > 0 || self.ledgers.values().any(|ledger| ledger.line.has_calls());
        !has_calls && self.due_at().is_none_or(|at| at > now)
    }

    /// Returns the next call to send. The host must pass its answer to [`Budgets::answered`].
    pub fn take_call(&mut self) -> Option<Call> {
        if self.open_calls >= CALLS_MAX {
            return None;
        }
        loop {
            let calling = self.ledgers.iter_mut().filter(|(_, ledger)| ledger.line.has_calls());
            let (name, ledger) = calling.min_by_key(|(name, _)| **name <= self.last_called)?;
            // The calls of a budget may all be outdated.
            if let Some(call) = ledger.line.take_call(name) {
                self.last_called.clone_from(name);
                self.open_calls += 1;
                return Some(call);
            }
        }
    }

    /// Takes the answer to a call. With `None`, the call has failed and is repeated.
    pub fn answered(&mut self, now: Timestamp, call: &Call, answer: Option<Presence>) {
        self.set_time(now);
        self.open_calls -= 1;
        if let Some((name, id)) = WaiterId::of_wait(&call.wait)
            && let Some(ledger) = self.ledgers.get_mut(name)
        {
            ledger.line.answered(now, id, call, answer);
            ledger.line.advance(now);
        }
    }

    /// Returns the next batch with its number. The host commits the batches in order, each one atomically.
    pub fn take_writes(&mut self) -> (u64, Vec<Write>) {
        let mut writes = self.draws.take_writes();
        self.ledgers.retain(|name, ledger| {
            records::take_writes(name, ledger, &mut writes);
            !ledger.is_unused()
        });
        self.batches += 1;
        (self.batches, writes)
    }
}
