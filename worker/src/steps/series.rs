//! Finds out from the stored steps which signals of a series have been received.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;

use super::run_state::Stored;

/// For each series of signals, the numbers of waits and of received signals.
pub(super) type Series = BTreeMap<String, (u64, u64)>;

#[derive(Deserialize)]
struct Loop {
    series: Series,
}

#[derive(Deserialize)]
struct Received {
    signal: String,
}

/// Splits a name such as `payment#3` or `payment@3` into the series and the number.
pub(super) fn numbered(name: &str, separator: char) -> Option<(&str, u64)> {
    let (series, number) = name.rsplit_once(separator)?;
    Some((series, number.parse().ok()?))
}

fn received_by(wait: &Stored) -> Option<u64> {
    Some(numbered(&wait.read::<Received>()?.signal, '#')?.1)
}

/// Moves the position of a series forward, but never back.
pub(super) fn raise(all: &mut Series, series: &str, waits: u64, received: u64) {
    let known = all.entry(series.to_owned()).or_default();
    *known = (known.0.max(waits), known.1.max(received));
}

/// Returns the position of each series according to the stored loops and waits.
pub(super) fn positions([steps, waits]: &[HashMap<String, Stored>; 2]) -> Series {
    let mut all = Series::new();
    for Loop { series } in steps.values().filter_map(Stored::read) {
        series.iter().for_each(|(name, &(waits, received))| raise(&mut all, name, waits, received));
    }
    for (name, wait) in waits {
        if let Some((series, number)) = numbered(name, '@') {
            raise(&mut all, series, number, received_by(wait).unwrap_or(0));
        }
    }
    all
}

/// The signals of one series that were unread when this run first used the series. They are found in the
/// stored records. Counting the run's calls of `receive` would be wrong, because a loop that was later
/// renamed or reset may have received and deleted signals.
#[derive(Debug)]
pub(super) struct Backlog {
    unread: BTreeSet<u64>,
    highest: u64,
}

impl Backlog {
    pub(super) fn of(series: &str, stored: &[HashMap<String, Stored>; 2]) -> Backlog {
        let number =
            |name: &str, separator| numbered(name, separator).filter(|it| it.0 == series).map(|it| it.1);
        let [_, waits] = stored;
        let mut unread: BTreeSet<u64> = waits.keys().filter_map(|name| number(name, '#')).collect();
        let received = positions(stored).get(series).map_or(0, |position| position.1);
        let highest = unread.last().map_or(received, |last| received.max(*last));
        let calls = waits.iter().filter(|(name, _)| number(name, '@').is_some());
        calls.filter_map(|(_, wait)| received_by(wait)).for_each(|taken| _ = unread.remove(&taken));
        Backlog { unread, highest }
    }

    /// Returns the number of the signal to wait for after number `received`.
    pub(super) fn next_after(&self, received: u64) -> u64 {
        let unread = self.unread.range(received.saturating_add(1)..).next();
        unread.copied().unwrap_or(received.max(self.highest).saturating_add(1))
    }
}
