//! Remembers the causes of which the jobs of one queue have died recently.

use std::collections::BTreeMap;

use super::CauseAlert;
use crate::failure::Cause;
use crate::id::QueueName;
use crate::requests::{Alert, AlertCode};
use crate::series::HOUR_MS;
use crate::time::Timestamp;

/// How long an alert lasts after the last death. A job that dies every night keeps it.
const RECENT_MS: u64 = 25 * HOUR_MS;
/// The maximum number of kinds of one queue that have an alert.
const KINDS_MAX: usize = 50;
/// The maximum number of causes that are remembered for one kind.
const CAUSES_MAX: usize = 8;

/// The deaths of one cause.
#[derive(Debug, Clone, Copy, Default)]
struct DeathsOfCause {
    last_at: Timestamp,
    /// Their number among the newest dead jobs of the queue.
    jobs: u64,
}

/// The dead jobs of one queue.
#[derive(Debug, Clone, Default)]
pub struct Deaths {
    /// The number of dead jobs.
    pub count: u64,
    /// The position of the last one. Together with `count`, it shows whether they must be read again.
    pub last: u64,
    /// The number of dead jobs of each kind, or `None` if they have not been counted.
    pub kinds: Option<BTreeMap<String, u64>>,
    /// The recent deaths by kind, and then by error.
    recent: BTreeMap<String, BTreeMap<String, DeathsOfCause>>,
}

impl Deaths {
    /// Takes the causes and times of the newest dead jobs, after their `count` or the `last` has changed.
    /// `is_all` says that the queue has no other dead jobs.
    pub fn update(
        &mut self,
        (count, last): (u64, u64),
        newest: impl IntoIterator<Item = (Cause, Timestamp)>,
        is_all: bool,
        now: Timestamp,
    ) {
        // A flood of one kind must not end the alerts of the others, but a repair may.
        if is_all || count < self.count {
            self.recent.clear();
        }
        self.recent.retain(|_, errors| errors.values().any(|seen| is_recent(seen.last_at, now)));
        (self.count, self.last, self.kinds) = (count, last, None);
        let mut found = BTreeMap::<Cause, DeathsOfCause>::new();
        for (cause, at) in newest.into_iter().filter(|(_, at)| is_recent(*at, now)) {
            let seen = found.entry(cause).or_default();
            *seen = DeathsOfCause { last_at: seen.last_at.max(at), jobs: seen.jobs + 1 };
        }
        for (Cause { kind, error }, seen) in found {
            if self.recent.len() < KINDS_MAX || self.recent.contains_key(&kind) {
                let errors = self.recent.entry(kind).or_default();
                errors.insert(error, seen);
                if errors.len() > CAUSES_MAX {
                    let least = errors.iter().min_by_key(|(_, seen)| seen.weight(now));
                    least.map(|(error, _)| error.clone()).map(|error| errors.remove(&error));
                }
            }
        }
    }

    /// Returns the number of dead jobs of a kind, if it is known.
    pub(super) fn count_of(&self, kind: &str) -> Option<u64> {
        self.kinds.as_ref().map(|kinds| kinds.get(kind).copied().unwrap_or(0))
    }

    /// Returns an alert for each recent cause. Those of one kind follow each other, most important first.
    pub(super) fn alerts(&self, queue: &QueueName, now: Timestamp, hides_data: bool) -> Vec<CauseAlert> {
        let mut alerts = Vec::new();
        for (kind, errors) in &self.recent {
            let mut errors = Vec::from_iter(errors.iter().filter(|(_, seen)| is_recent(seen.last_at, now)));
            errors.sort_by_key(|(_, seen)| std::cmp::Reverse(seen.weight(now)));
            alerts.extend(errors.into_iter().map(|(error, seen)| {
                let cause = Cause { kind: kind.clone(), error: error.clone() }.id();
                let error = if hides_data { cause.as_error() } else { error.clone() };
                let text = match (self.count_of(kind), self.count) {
                    (Some(count), _) => {
                        format!(
                            "jobs of {kind} are dying in queue {queue}: {error}; dead jobs of this kind, with \
                             any error: {count}"
                        )
                    }
                    (None, count) => format!(
                        "jobs of {kind} are dying in queue {queue}: {error}; dead jobs of all kinds in this \
                         queue: {count}"
                    ),
                };
                let (queue_name, failure) = (Some(queue.clone()), Some(cause));
                let alert = Alert { queue: queue_name, failure, ..Alert::new(AlertCode::Failure, text) };
                CauseAlert {
                    alert: alert.keyed(format!("{}:{kind}", queue.as_str())),
                    cause,
                    jobs: seen.jobs,
                }
            }));
        }
        alerts
    }
}

impl DeathsOfCause {
    /// Ranks a flood above single deaths, and otherwise a later death above an earlier one.
    fn weight(&self, now: Timestamp) -> (bool, Timestamp) {
        (self.jobs >= CauseAlert::FLOOD_JOBS && is_recent(self.last_at, now), self.last_at)
    }
}

fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    now.since_ms(at) < RECENT_MS
}
