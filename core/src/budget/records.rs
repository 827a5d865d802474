//! Writes and reads the records of budgets.
//!
//! A key consists of the region, a byte for the type of the record, the name of the budget, a zero, and the
//! group, id or minute. The key of a draw has no name.

use bincode::Encode;

use super::Budgets;
use super::account::Account;
use super::draws::OpenDraw;
use super::ledger::Ledger;
use super::line::{Waiter, WaiterId};
use crate::store::features::Feature;
use crate::store::keys::{region, region_range};
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::{decode, encode};
use crate::store::{ReadError, Write};
use crate::time::Timestamp;

const DRAW: u8 = b'd';
const GROUP_USE: u8 = b'g';
const MINUTE: u8 = b'm';
const RULES: u8 = b'r';
const SHARED_USE: u8 = b's';
const WAITER: u8 = b'w';

/// Returns the write that stores a record, or deletes it if there is none.
fn write(kind: u8, budget: &str, rest: &[u8], record: Option<&impl Encode>) -> Write {
    let key = [&[region::BUDGETS, kind][..], budget.as_bytes(), &[0], rest].concat().into();
    match record {
        Some(record) => Write::Put { key, value: encode(record) },
        None => Write::Delete { key },
    }
}

pub(super) fn draw(id: u128, draw: Option<&OpenDraw>) -> Write {
    write(DRAW, "", &id.to_be_bytes(), draw)
}

/// Adds the writes for everything that has changed in a budget.
pub(super) fn take_writes(name: &str, ledger: &mut Ledger, writes: &mut Vec<Write>) {
    let (exists, line) = (!ledger.rules.is_empty(), &mut ledger.line);
    if std::mem::take(&mut ledger.has_new_rules) {
        writes.extend([write(RULES, name, &[], exists.then_some(&ledger.rules)), Feature::Budgets.marker()]);
    }
    if std::mem::take(&mut ledger.has_new_use) {
        writes.push(write(SHARED_USE, name, &[], exists.then_some(&line.shared.meters)));
    }
    for group in std::mem::take(&mut line.changed_groups) {
        writes.push(write(
            GROUP_USE,
            name,
            group.as_bytes(),
            line.groups.get(&group).map(|it| &it.account.meters),
        ));
    }
    for id in std::mem::take(&mut line.changed_waiters) {
        writes.push(write(WAITER, name, &id.0.to_be_bytes(), line.get(id).map(|entry| &entry.waiter)));
    }
    for minute in std::mem::take(&mut ledger.changed_minutes) {
        writes.push(write(MINUTE, name, &minute.0.to_be_bytes(), ledger.history.get(&minute)));
    }
}

impl Budgets {
    /// Reads the budgets of a namespace.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or a record is damaged.
    pub fn recover(store: &(impl Reads + ?Sized), now: Timestamp) -> Result<Budgets, ReadError> {
        let mut budgets = Budgets { now, has_margin: true, ..Budgets::default() };
        let (from, to) = region_range(region::BUDGETS);
        each_pair(store, (&from, &to), |key, value| budgets.recover_record(key, &value).map(|()| true))?;
        budgets.rebuild();
        Ok(budgets)
    }

    fn recover_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), ReadError> {
        let damaged = || ReadError::Damaged("a record of a budget has an invalid key".to_owned());
        let [_, kind, tail @ ..] = key else { return Err(damaged()) };
        let (name, rest) = tail.split_at(tail.iter().position(|byte| *byte == 0).ok_or_else(damaged)?);
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| damaged());
        let id = || rest[1..].try_into().map(u128::from_be_bytes).map_err(|_| damaged());
        if *kind == DRAW {
            self.draws.recover(id()?, decode("a draw", value)?);
            return Ok(());
        }
        let ledger = self.ledgers.entry(text(name)?).or_default();
        match *kind {
            RULES => ledger.rules = decode("a budget", value)?,
            SHARED_USE => ledger.line.shared = Account::of(decode("the use of a budget", value)?),
            GROUP_USE => {
                let group = ledger.line.groups.entry(text(&rest[1..])?).or_default();
                group.account = Account::of(decode("the use of a budget", value)?);
            }
            MINUTE => {
                let minute = rest[1..].try_into().map(u64::from_be_bytes).map_err(|_| damaged())?;
                ledger.history.insert(Timestamp(minute), decode("the history of a budget", value)?);
            }
            WAITER => {
                ledger.line.insert(self.now, WaiterId(id()?), decode::<Waiter>("a waiter", value)?, None);
            }
            _ => return Err(damaged()),
        }
        Ok(())
    }
}
