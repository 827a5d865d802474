//! Describes which jobs a worker can run: its labels, and the kinds for which it has handlers.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::requests::topic_matches;

/// The kinds for which a worker has handlers. The default, like an empty list, accepts every kind. Clones are
/// cheap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Kinds(Option<Arc<Handlers>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Handlers {
    exact: BTreeSet<String>,
    /// Topic patterns, each with the length of the text before its first wildcard.
    patterns: Vec<(String, usize)>,
}

impl Kinds {
    /// Creates a set from kinds and topic patterns. In a pattern the word `*` matches one word of a kind, and
    /// `#` any number of words.
    pub fn new(names: &[impl AsRef<str>]) -> Kinds {
        let exact = names.iter().map(|name| name.as_ref().to_owned()).collect::<BTreeSet<_>>();
        let patterns =
            exact.iter().filter_map(|name| literal_prefix(name).map(|len| (name.clone(), len))).collect();
        Kinds((!exact.is_empty()).then(|| Arc::new(Handlers { exact, patterns })))
    }

    /// Whether the worker accepts every job kind, which is the case if it has declared no kinds.
    pub fn is_any(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the worker has a handler for this kind.
    #[inline]
    pub fn has(&self, kind: &str) -> bool {
        self.0.as_ref().is_none_or(|handlers| {
            // Compare the pattern's literal prefix first, which rejects most job kinds without splitting them
            // into words.
            let matches = |(pattern, prefix): &(String, usize)| {
                kind.starts_with(&pattern[..*prefix]) && topic_matches(pattern, kind)
            };
            handlers.exact.contains(kind) || handlers.patterns.iter().any(matches)
        })
    }
}

/// Returns the length of the text before a pattern's first wildcard, without the final dot. Returns `None` if
/// the name has no wildcard.
fn literal_prefix(name: &str) -> Option<usize> {
    let wildcard = name.split('.').position(|word| matches!(word, "*" | "#"))?;
    Some(name.split('.').take(wildcard).map(|word| word.len() + 1).sum::<usize>().saturating_sub(1))
}

/// The labels that a worker has and the job kinds that it can run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Abilities {
    /// The labels, sorted and without duplicates.
    pub(crate) labels: Arc<[String]>,
    pub(crate) kinds: Kinds,
}

impl Abilities {
    /// Whether the worker has all these labels, and a handler for the kind if one is given.
    pub(crate) fn cover(&self, labels: &[String], kind: Option<&str>) -> bool {
        labels.iter().all(|label| self.labels.contains(label)) && kind.is_none_or(|kind| self.kinds.has(kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_kind_patterns_use_the_wildcards_of_topic_patterns() {
        let names = ["mail", "orders.*.created", "audit.#", "#.failed", "*", "a*", "é.*", ".*", "a..#"];
        let kinds =
            ["mail", "orders.eu.created", "orders.created", "audit", "audit.a.b", "auditor.a", "x.failed"];
        for name in names {
            for kind in kinds.into_iter().chain(["a*", "ab", "é.x", ".x", "a.", "a..b", name]) {
                assert_eq!(Kinds::new(&[name]).has(kind), topic_matches(name, kind), "{name} {kind}");
            }
        }
    }

    #[test]
    fn empty_kind_list_accepts_every_kind() {
        assert!(Kinds::new(&[] as &[&str]).has("anything"));
    }
}
