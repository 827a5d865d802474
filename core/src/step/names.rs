//! Derives the names under which the records of a job are stored. The names that users choose have no control
//! characters, so they cannot collide with twins, counters and receipts.

use sha2::{Digest, Sha256};

use super::StepRecord;

const TWIN: char = '\0';
const COUNTER: char = '\u{1}';
const RECEIPT: char = '\u{2}';

/// Counters and receipts sort before this name, and are not listed.
pub(super) const FIRST_LISTED: &str = " ";
/// Separates the names in a query to the store.
pub(crate) const SEPARATOR: &str = "\n";

/// Returns the second place for a name that both a saved step and a wait or signal have.
pub(crate) fn twin(name: &str) -> String {
    format!("{name}{TWIN}")
}

pub(crate) fn is_twin(name: &str) -> bool {
    name.ends_with(TWIN)
}

/// Returns the name of the record with the number of signals in a series.
pub(crate) fn counter(series: &str) -> String {
    format!("{COUNTER}{series}")
}

/// Returns the name of the record which shows that a series has a signal with this idempotency key.
pub(crate) fn receipt(series: &str, key: &str) -> String {
    let hash = Sha256::new().chain_update(series).chain_update(SEPARATOR).chain_update(key).finalize();
    format!("{RECEIPT}{:032x}", u128::from_be_bytes(std::array::from_fn(|at| hash[at])))
}

/// Returns the number and the name of the next signal of a series.
pub(crate) fn next_in(series: &str, counter: Option<&StepRecord>) -> (u64, String) {
    let number = count_in(counter).saturating_add(1);
    (number, format!("{series}#{number}"))
}

/// Returns the number of signals that a series has had.
pub(crate) fn count_in(counter: Option<&StepRecord>) -> u64 {
    counter.and_then(|counter| counter.value.as_ref()?.as_json()?.parse().ok()).unwrap_or(0)
}

/// Returns the counter and the number of a signal whose name has the form of those in a series.
pub(crate) fn place_in_series(signal: &str) -> Option<(String, u64)> {
    let (series, number) = signal.rsplit_once('#')?;
    Some((counter(series), number.parse().ok()?))
}

/// Returns whether both signals are in one series, and `first` is the earlier one. A job that still waits for
/// `first` has lost its position, for example by the reset of a loop, and finds it again when it is woken.
pub(crate) fn precedes(first: &str, second: &str) -> bool {
    place_in_series(first).zip(place_in_series(second)).is_some_and(|(a, b)| a.0 == b.0 && a.1 < b.1)
}

/// Returns the name that must be read too if the store has this record.
pub(super) fn to_read_after(name: &str, record: &StepRecord) -> Option<String> {
    match name.strip_prefix(COUNTER) {
        Some(series) => Some(next_in(series, Some(record)).1),
        None => (!name.contains(char::is_control)).then(|| twin(name)),
    }
}
