//! Names the stored features that an older version would ignore or misread.
//!
//! The commit that first uses such a feature also writes the key `?name`. A version refuses to open, take
//! over or restore a store with a name that it does not know. Versions up to 0.1.1 refuse the whole region.

use bytes::Bytes;

use super::Write;
use super::keys::region;

/// A feature that a version must support to open a store that has used it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// The namespace has a retention for new queues.
    DefaultRetention,
    /// A job has asked to be woken by a cancellation.
    Compensation,
    /// A job has a series of signals, waits for several, or has a step and a signal with the same name.
    SignalRecords,
    /// A workflow has a deadline, a failure node, a scope or signals for a held node, or its dead jobs have
    /// outlived their parent or a cancellation.
    WorkflowEndings,
    /// Policies are stored, or a queue or stream has [options](crate::routing::DeclaredOptions).
    RoutingOptions,
    /// A job has been suspended at several waits.
    SeveralWaits,
    /// A job has closed a series of signals.
    ClosedSeries,
    /// A job with steps has kept its expiry.
    KeptExpiry,
    /// A job has emitted output.
    Output,
    /// A schedule has the overlap `retry`.
    RetryOverlap,
    /// The store is a paused copy, in which nothing expires.
    PausedCopy,
    /// The limits of a group or pattern follow a wider pattern.
    InheritedLimits,
    /// A token may subscribe only to some topics.
    TokenTopics,
}

impl Feature {
    const ALL: [Feature; 13] = [
        Feature::DefaultRetention,
        Feature::Compensation,
        Feature::SignalRecords,
        Feature::WorkflowEndings,
        Feature::RoutingOptions,
        Feature::SeveralWaits,
        Feature::ClosedSeries,
        Feature::KeptExpiry,
        Feature::Output,
        Feature::RetryOverlap,
        Feature::PausedCopy,
        Feature::InheritedLimits,
        Feature::TokenTopics,
    ];

    /// Returns the stored name, which must never change.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Feature::DefaultRetention => "default-retention",
            Feature::Compensation => "compensation",
            Feature::SignalRecords => "signal-records",
            Feature::WorkflowEndings => "workflow-endings",
            Feature::RoutingOptions => "routing-options",
            Feature::SeveralWaits => "several-waits",
            Feature::ClosedSeries => "closed-series",
            Feature::KeptExpiry => "kept-expiry",
            Feature::Output => "output",
            Feature::RetryOverlap => "retry-overlap",
            Feature::PausedCopy => "paused-copy",
            Feature::InheritedLimits => "inherited-limits",
            Feature::TokenTopics => "token-topics",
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
    match key.split_first() {
        Some((&region::FEATURES, name)) if Feature::ALL.iter().all(|it| it.name().as_bytes() != name) => {
            Err(format!(
                "uses the feature {:?}, which this program does not support; use the Windlass version that \
                 wrote the store, or a later version",
                String::from_utf8_lossy(name)
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_feature_names_are_refused() {
        assert_eq!(Feature::DefaultRetention.marker().key(), "?default-retention");
        for key in ["?default-retention", "rjob", ""] {
            assert_eq!(ensure_known(key.as_bytes()), Ok(()));
        }
        for name in ["default-retention-2", "default", ""] {
            let refusal = ensure_known(format!("?{name}").as_bytes()).unwrap_err();
            assert!(refusal.contains(&format!("feature \"{name}\"")), "{refusal}");
        }
    }
}
