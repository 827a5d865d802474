//! Counts the recent draws of a budget or of one of its groups, and decides when further amounts fit.
//!
//! Draws that are close together share one period, which counts until one window after its last draw. Memory
//! therefore does not depend on the rates, and every draw counts for at least a full window.

use std::collections::VecDeque;

use bincode::{Decode, Encode};

use super::{Amount, Amounts};
use crate::time::Timestamp;

/// The number of periods in a window. A draw may count for up to one period longer than the window.
const PERIODS: u64 = 64;
/// Calls reach a provider after their draws, and some sooner than others. A draw therefore counts for a
/// twentieth of the window longer, but for no more than this many further milliseconds.
const MARGIN_MS_MAX: u64 = 1_000;

#[derive(Debug, Clone, Copy, Encode, Decode)]
struct Period {
    first: Timestamp,
    last: Timestamp,
    amount: u64,
}

/// A window of time for one unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) unit: String,
    pub(super) per_ms: u64,
    /// `None` if a group's use is counted only to be shown.
    pub(super) limit: Option<Amount>,
}

/// The draws in one window.
#[derive(Debug, Clone, Encode, Decode)]
pub(super) struct Meter {
    pub(super) unit: String,
    pub(super) per_ms: u64,
    pub(super) limit: Option<Amount>,
    /// How long a period counts after its last draw, in milliseconds.
    counts_ms: u64,
    periods: VecDeque<Period>,
}

impl Meter {
    fn counting(&self, now: Timestamp) -> impl DoubleEndedIterator<Item = &Period> {
        self.periods.iter().filter(move |period| period.last.plus_ms(self.counts_ms) > now)
    }

    pub(super) fn used(&self, now: Timestamp) -> Amount {
        Amount(self.counting(now).map(|period| period.amount).fold(0, u64::saturating_add))
    }

    fn add(&mut self, now: Timestamp, amount: u64) {
        self.periods.retain(|period| period.last.plus_ms(self.counts_ms) > now);
        match self.periods.back_mut() {
            Some(newest) if now.since_ms(newest.first) < self.per_ms.div_ceil(PERIODS) => {
                (newest.last, newest.amount) = (newest.last.max(now), newest.amount.saturating_add(amount));
            }
            _ => self.periods.push_back(Period { first: now, last: now, amount }),
        }
    }

    /// Returns the time from which `needed` fits, or `None` if it exceeds the limit.
    fn fits_at(&self, now: Timestamp, needed: u64) -> Option<Timestamp> {
        let Some(limit) = self.limit else { return Some(now) };
        let mut left = limit.0.checked_sub(needed)?;
        for period in self.counting(now).rev() {
            match left.checked_sub(period.amount) {
                Some(rest) => left = rest,
                None => return Some(period.last.plus_ms(self.counts_ms)),
            }
        }
        Some(now)
    }
}

/// The draws and holds of a budget or a group.
#[derive(Debug, Default)]
pub(super) struct Account {
    pub(super) meters: Vec<Meter>,
    held: Amounts,
}

impl Account {
    pub(super) fn of(meters: Vec<Meter>) -> Account {
        Account { meters, held: Amounts::new() }
    }

    /// Replaces the windows. A new one takes over the draws that are known for its unit, and a draw in the
    /// future counts from now.
    pub(super) fn set_windows(&mut self, now: Timestamp, windows: Vec<Window>, has_margin: bool) {
        let meter = |Window { unit, per_ms, limit }| {
            let known = self.meters.iter().filter(|meter| meter.unit == unit);
            // The shortest meter that covers the window has the most exact times.
            let best = known.min_by_key(|meter| (meter.per_ms < per_ms, meter.per_ms.abs_diff(per_ms)));
            let periods = best.into_iter().flat_map(|meter| &meter.periods);
            let periods =
                periods.map(|it| Period { first: it.first.min(now), last: it.last.min(now), ..*it });
            let margin = if has_margin { MARGIN_MS_MAX.min(per_ms / 20) } else { 0 };
            Meter { unit, per_ms, limit, counts_ms: per_ms + margin, periods: periods.collect() }
        };
        self.meters = windows.into_iter().map(meter).collect();
    }

    /// Returns each meter whose unit is among `amounts`, with that amount.
    pub(super) fn concerned<'a>(&'a self, amounts: &'a Amounts) -> impl Iterator<Item = (&'a Meter, Amount)> {
        self.meters.iter().filter_map(|meter| Some((meter, *amounts.get(&meter.unit)?)))
    }

    /// Returns a meter for which the amounts are too large, however long they wait.
    pub(super) fn exceeded<'a>(&'a self, amounts: &'a Amounts) -> Option<(&'a Meter, Amount)> {
        self.concerned(amounts).find(|(meter, amount)| meter.limit.is_some_and(|limit| *amount > limit))
    }

    fn meter_fits_at(&self, now: Timestamp, meter: &Meter, amount: Amount) -> Option<Timestamp> {
        meter.fits_at(now, self.held.get(&meter.unit).map_or(0, |held| held.0).saturating_add(amount.0))
    }

    /// Returns the time from which the amounts fit beside the holds, or `None` if a hold must end first.
    pub(super) fn fits_at(&self, now: Timestamp, amounts: &Amounts) -> Option<Timestamp> {
        self.concerned(amounts)
            .try_fold(now, |at, (meter, amount)| Some(at.max(self.meter_fits_at(now, meter, amount)?)))
    }

    /// Returns a unit of which the amount does not fit now.
    pub(super) fn lacking<'a>(&'a self, now: Timestamp, amounts: &'a Amounts) -> Option<(&'a str, Amount)> {
        let mut lacking = self
            .concerned(amounts)
            .filter(|(meter, amount)| self.meter_fits_at(now, meter, *amount) != Some(now));
        lacking.next().map(|(meter, amount)| (meter.unit.as_str(), amount))
    }

    pub(super) fn hold(&mut self, amounts: &Amounts) {
        for (unit, amount) in amounts {
            let held = self.held.entry(unit.clone()).or_default();
            held.0 = held.0.saturating_add(amount.0);
        }
    }

    pub(super) fn release(&mut self, amounts: &Amounts) {
        for (unit, held) in &mut self.held {
            held.0 = held.0.saturating_sub(amounts.get(unit).map_or(0, |amount| amount.0));
        }
    }

    /// Changes a draw of the time `at` from `old` to `new`. A refund reduces the period that has counted the
    /// draw, and an excess counts from now.
    pub(super) fn count(&mut self, now: Timestamp, at: Timestamp, old: &Amounts, new: &Amounts) {
        for meter in &mut self.meters {
            let [old, new] = [old, new].map(|amounts| amounts.get(&meter.unit).map_or(0, |amount| amount.0));
            if new > old {
                meter.add(now, new - old);
            } else if let Some(period) =
                meter.periods.iter_mut().find(|it| (it.first..=it.last).contains(&at))
            {
                period.amount = period.amount.saturating_sub(old - new);
            }
        }
    }

    /// Returns the time from which no draw counts any more.
    pub(super) fn idle_at(&self) -> Timestamp {
        let ends =
            self.meters.iter().filter_map(|meter| Some(meter.periods.back()?.last.plus_ms(meter.counts_ms)));
        ends.max().unwrap_or_default()
    }

    /// Returns the size of a cost for the fair order: the microseconds in which the scarcest unit accrues.
    pub(super) fn share_of(&self, amounts: &Amounts) -> u64 {
        let shares = self.concerned(amounts).filter_map(|(meter, amount)| {
            let limit = meter.limit?.0;
            (u128::from(amount.0.min(limit)) * u128::from(meter.per_ms) * 1_000).checked_div(limit.into())
        });
        u64::try_from(shares.max().unwrap_or(0)).unwrap_or(u64::MAX).max(1)
    }
}
