//! Derives the names under which the records of a job are stored. The names that users choose have no control
//! characters, so they cannot collide with twins, counters and receipts.

use sha2::{Digest, Sha256};

use super::StepRecord;

const TWIN: char = '\0';
const COUNTER: char = '\u{1}';
const RECEIPT: char = '\u{2}';
const CLOSED: char = '\u{3}';
const OUTPUT_CHUNK: char = '\u{4}';
/// The name of the record with the state of a job's output.
pub(crate) const OUTPUT_HEAD: &str = "\u{5}";

/// Counters, receipts and output sort before this name, and are not listed.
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

/// Like [`receipt`], for a single signal.
pub(crate) fn signal_receipt(name: &str, key: &str) -> String {
    receipt(&twin(name), key)
}

/// Returns the name of the record which shows that a series is closed.
pub(crate) fn closed(series: &str) -> String {
    format!("{CLOSED}{series}")
}

/// Returns that name for the series of a signal, if the signal's name has such a form.
pub(crate) fn closed_for(signal: &str) -> Option<String> {
    signal.rsplit_once('#').map(|(series, _)| closed(series))
}

/// Returns the name of the chunk whose last event follows this offset.
pub(crate) fn output_chunk(offset: u64) -> String {
    format!("{OUTPUT_CHUNK}{offset:016x}")
}

pub(crate) fn is_counter(name: &str) -> bool {
    name.starts_with(COUNTER)
}

/// Returns 1 for a signal of a series, -1 for a wait that takes one, and otherwise 0.
pub(crate) fn unread_change(name: &str) -> i64 {
    let stem = name.trim_end_matches(|it: char| it.is_ascii_digit());
    match stem.chars().last().filter(|_| stem.len() < name.len()) {
        Some('#') => 1,
        Some('@') => -1,
        _ => 0,
    }
}

/// Splits a turn such as `shops:1@pages:7` into its loops and their numbers.
pub(crate) fn loops_of(turn: &str) -> Option<Vec<(&str, u64)>> {
    let (mut loops, mut start) = (Vec::new(), 0);
    // The name of a loop may contain the separator.
    for end in turn.match_indices('@').map(|(at, _)| at).chain([turn.len()]) {
        if let Some((name, number)) = turn[start..end].rsplit_once(':')
            && let Ok(number) = number.parse()
        {
            loops.push((name, number));
            start = end + 1;
        }
    }
    (start > turn.len()).then_some(loops)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_is_a_turn_that_can_be_written_again_or_is_refused() {
        assert_eq!(loops_of("a@b.c:1@x:y:70"), Some(vec![("a@b.c", 1), ("x:y", 70)]));
        assert_eq!(["", "3", "a:1@", "a:"].map(loops_of), [None, None, None, None]);
        for number in 0..4_usize.pow(7) {
            let text: String = (0..7).map(|at| ['@', ':', '7', 'é'][number >> (2 * at) & 3]).collect();
            let Some(loops) = loops_of(&text) else { continue };
            assert_eq!(
                Vec::from_iter(loops.iter().map(|(name, turn)| format!("{name}:{turn}"))).join("@"),
                text
            );
        }
    }
}
