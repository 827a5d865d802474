//! Suggestions for misspelt names ("did you mean").

/// The maximum edit distance of a suggestion.
const NEAR: usize = 3;

/// The most similar name in `known`, if one is similar enough.
///
/// ```
/// use windlass_protocol::suggest::nearest;
/// assert_eq!(nearest("stat", ["kind", "state"]), Some("state"));
/// assert_eq!(nearest("zzzzz", ["kind", "state"]), None);
/// ```
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let distances =
        known.into_iter().map(|candidate| (strsim::damerau_levenshtein(name, candidate), candidate));
    distances
        .min()
        .filter(|(distance, candidate)| *distance <= NEAR.min(candidate.len() / 2).max(1))
        .map(|(_, name)| name)
}
