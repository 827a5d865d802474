//! Finds the topic patterns that match a routing key. Patterns are words separated by dots, where `*` matches
//! one word and `#` any number of words.
//!
//! The patterns are stored as the keys of a sorted map, with a dot after each word. Patterns that begin with
//! the same words are adjacent, so the map can be searched like a trie whose nodes are key prefixes. This
//! needs no memory per word, and the routing time hardly depends on the number of patterns.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::change::check_length;
use super::{RoutingError, check_topic, words};

const ONE: &str = "*";
const ANY: &str = "#";

/// The key of a pattern in the map.
pub(super) fn map_key(pattern: &str) -> String {
    if pattern.is_empty() { String::new() } else { format!("{pattern}.") }
}

/// The values of the patterns that match `routing_key`. Each prefix is visited at most once per word.
pub(super) fn matching<'a, T>(patterns: &'a BTreeMap<String, T>, routing_key: &str) -> Vec<&'a T> {
    let mut search = Search { patterns, buffer: String::new() };
    let mut prefixes = vec![""];
    search.add_empty_matches(&mut prefixes);
    for word in words(routing_key) {
        let mut next = Vec::new();
        for prefix in prefixes {
            next.extend([word, ONE].into_iter().filter_map(|word| search.child(prefix, word)));
            next.extend((prefix == "#." || prefix.ends_with(".#.")).then_some(prefix));
        }
        search.add_empty_matches(&mut next);
        prefixes = next;
    }
    prefixes.into_iter().filter_map(|prefix| patterns.get(prefix)).collect()
}

/// Returns whether some routing key matches both patterns.
pub(super) fn overlap(first: &str, second: &str) -> bool {
    let [first, second] = [first, second].map(|pattern| words(pattern).collect::<Vec<_>>());
    // An entry says whether the patterns can match the same words up to these positions.
    let mut reached = vec![vec![false; second.len() + 2]; first.len() + 2];
    reached[0][0] = true;
    for i in 0..=first.len() {
        for j in 0..=second.len() {
            let (a, b, is_reached) = (first.get(i).copied(), second.get(j).copied(), reached[i][j]);
            let has_any = is_reached && (a == Some(ANY) || b == Some(ANY));
            reached[i + 1][j] |= has_any;
            reached[i][j + 1] |= has_any;
            reached[i + 1][j + 1] |= is_reached && (a == b || a == Some(ONE) || b == Some(ONE));
        }
    }
    reached[first.len()][second.len()]
}

/// Returns whether `wide` matches every routing key that `narrow` matches. Only a `#` covers a `#`, so the
/// result is `false` for a few pairs that differ just in spelling, such as `*.#` and `#.*`.
pub(super) fn covers(wide: &str, narrow: &str) -> bool {
    let narrow: Vec<_> = words(narrow).collect();
    // Entry `n` says whether the words of `wide` so far cover the first `n` words of `narrow`.
    let mut reached = Vec::from_iter((0..=narrow.len()).map(|n| n == 0));
    for word in words(wide) {
        let mut next = vec![word == ANY && reached[0]];
        for (n, other) in narrow.iter().enumerate() {
            next.push(match word {
                ANY => reached[n + 1] || next[n],
                ONE => reached[n] && *other != ANY,
                _ => reached[n] && *other == word,
            });
        }
        reached = next;
    }
    reached[narrow.len()]
}

/// A set of topic patterns.
#[derive(Debug, Clone, Default)]
pub struct TopicSet(BTreeMap<String, ()>);

impl TopicSet {
    /// Creates the set.
    pub fn new(patterns: &[String]) -> TopicSet {
        TopicSet(patterns.iter().map(|pattern| (map_key(pattern), ())).collect())
    }

    /// Checks patterns that a user has written.
    ///
    /// # Errors
    /// An `invalid` error for the first pattern that is too long or probably a mistake.
    pub fn check(patterns: &[String]) -> Result<(), RoutingError> {
        patterns
            .iter()
            .try_for_each(|pattern| check_length("topic", pattern).and_then(|()| Ok(check_topic(pattern)?)))
    }

    /// Returns whether one of the patterns matches.
    pub fn matches(&self, routing_key: &str) -> bool {
        !matching(&self.0, routing_key).is_empty()
    }
}

struct Search<'a, T> {
    patterns: &'a BTreeMap<String, T>,
    buffer: String,
}

impl<'a, T> Search<'a, T> {
    /// Returns `prefix` followed by `word`, or `None` if no pattern starts with that text.
    fn child(&mut self, prefix: &str, word: &str) -> Option<&'a str> {
        self.buffer.clear();
        self.buffer.extend([prefix, word, "."]);
        let wanted = self.buffer.as_str();
        let (first, _) = self.patterns.range::<str, _>((Bound::Included(wanted), Bound::Unbounded)).next()?;
        first.starts_with(wanted).then(|| &first[..wanted.len()])
    }

    /// Adds the prefixes that are reached when a `#` matches zero words, and removes duplicates.
    fn add_empty_matches(&mut self, prefixes: &mut Vec<&'a str>) {
        let mut all: std::collections::BTreeSet<&'a str> = prefixes.iter().copied().collect();
        while let Some(prefix) = prefixes.pop() {
            prefixes.extend(self.child(prefix, ANY).filter(|child| all.insert(child)));
        }
        prefixes.extend(all);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::requests::topic_matches;

    #[test]
    fn patterns_overlap_if_some_key_matches_both() {
        for (a, b) in [("o.#", "o"), ("o.#", "*.created"), ("#.a", "b.#"), ("", "#"), ("a.*", "#.b")] {
            assert!(overlap(a, b) && overlap(b, a), "{a} {b}");
        }
        for (a, b) in [("o.#", "refunds.#"), ("o.*", "o"), ("#.a", "#.b"), ("", "*"), ("*.*", "*")] {
            assert!(!overlap(a, b) && !overlap(b, a), "{a} {b}");
        }
    }

    #[test]
    fn pattern_covers_only_narrower_patterns() {
        for (a, b) in
            [("#", "#"), ("#", ""), ("o.#", "o"), ("o.#", "o.*.#"), ("*.paid", "o.paid"), ("#.a", "#.b.a")]
        {
            assert!(covers(a, b), "{a} {b}");
        }
        for (a, b) in
            [("o.#", "#"), ("o.#", "*.a"), ("o.*", "o.#"), ("o.a", "o.*"), ("o.*", "o"), ("#.a", "a.#")]
        {
            assert!(!covers(a, b), "{a} {b}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        #[ignore = "long"]
        fn indexed_topic_search_agrees_with_testing_each_pattern(
            patterns in prop::collection::btree_set("((a|b|a-|a#|\\*|#|)(\\.(a|b|a-|a#|\\*|#|)){0,4})?", 1..12),
            key in "((a|b|a-|a#|#|)(\\.(a|b|a-|a#|#|)){0,5})?",
        ) {
            let map = patterns.iter().map(|pattern| (map_key(pattern), pattern)).collect();
            let mut found: Vec<&String> = matching(&map, &key).into_iter().copied().collect();
            found.sort();
            let expected: Vec<_> = patterns.iter().filter(|pattern| topic_matches(pattern, &key)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
