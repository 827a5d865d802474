//! Names the stored features that an older version would ignore or misread.
//!
//! The commit that first uses such a feature also writes the key `?name`. A version refuses to open, take
//! over or restore a store with a name that it does not know.

use bytes::Bytes;

use super::Write;
use super::keys::region;

/// The names that released versions have written. Version 0.1.4 supports these features, so they are no
/// longer written, but stores still have them.
const EARLIER: [&str; 11] = [
    "closed-series",
    "compensation",
    "default-retention",
    "kept-expiry",
    "output",
    "paused-copy",
    "retry-overlap",
    "routing-options",
    "several-waits",
    "signal-records",
    "workflow-endings",
];

/// A feature that a version must support to open a store that has used it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// The limits of a group or pattern follow a wider pattern.
    InheritedLimits,
    /// A token may subscribe only to some topics.
    TokenTopics,
    /// A token has the role `support`.
    SupportRole,
    /// An erasure was started. It must be finished, and may have left blank messages in streams.
    Erasure,
    /// A budget was created. Its waiters would never be woken.
    Budgets,
    /// A queue has failure hooks, which would not be enqueued.
    FailureHooks,
    /// A parent waits for the first failure of its children.
    FirstFailure,
}

impl Feature {
    const ALL: [Feature; 7] = [
        Feature::InheritedLimits,
        Feature::TokenTopics,
        Feature::SupportRole,
        Feature::Erasure,
        Feature::Budgets,
        Feature::FailureHooks,
        Feature::FirstFailure,
    ];

    /// Returns the stored name, which must never change.
    pub fn name(self) -> &'static str {
        match self {
            Feature::InheritedLimits => "inherited-limits",
            Feature::TokenTopics => "token-topics",
            Feature::SupportRole => "support-role",
            Feature::Erasure => "erasure",
            Feature::Budgets => "budgets",
            Feature::FailureHooks => "failure-hooks",
            Feature::FirstFailure => "first-failure",
        }
    }

    /// Returns the write that must be committed with the feature's data.
    #[must_use]
    pub fn marker(self) -> Write {
        Write::Put { key: [&[region::FEATURES], self.name().as_bytes()].concat().into(), value: Bytes::new() }
    }
}

/// Checks a key of a store.
///
/// # Errors
/// If the key names an unknown feature, returns a message that continues the words "the store".
pub fn ensure_known(key: &[u8]) -> Result<(), String> {
    let known = || Feature::ALL.map(Feature::name).into_iter().chain(EARLIER);
    match key.split_first() {
        Some((&region::FEATURES, name)) if known().all(|it| it.as_bytes() != name) => Err(format!(
            "uses the feature {:?}, which this program does not support; use the Windlass version that \
                 wrote the store, or a later version",
            String::from_utf8_lossy(name)
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_feature_names_are_refused() {
        assert_eq!(Feature::TokenTopics.marker().key(), "?token-topics");
        for key in ["?token-topics", "?default-retention", "rjob", ""] {
            assert_eq!(ensure_known(key.as_bytes()), Ok(()));
        }
        for name in ["default-retention-2", "default", ""] {
            let refusal = ensure_known(format!("?{name}").as_bytes()).unwrap_err();
            assert!(refusal.contains(&format!("feature \"{name}\"")), "{refusal}");
        }
    }
}
