//! Sums the attempts since the start of the server by queue and kind, for Prometheus.
//!
//! The number of label pairs is limited. A pair keeps its labels once it has them, so no counter decreases.

use std::collections::BTreeMap;

use windlass_core::id::QueueName;
use windlass_core::series::{KindStats, OTHER, QueueStats};
use windlass_dashboard::AttemptTotals;

/// The maximum number of pairs of queue and kind. Each has about 40 time series.
const PAIRS_MAX: usize = 100;
/// The maximum number of kinds for one queue, so that a queue whose kinds are routing keys cannot take all
/// pairs.
const KINDS_PER_QUEUE_MAX: usize = 25;

/// The attempts since the start of the server.
#[derive(Default)]
pub(super) struct Totals {
    queues: BTreeMap<QueueName, BTreeMap<String, KindStats>>,
    pairs: usize,
    /// The attempts of temporary queues, and of queues that first ran a job after all pairs were taken.
    other: Option<KindStats>,
}

impl Totals {
    pub(super) fn add(&mut self, queue: Option<&QueueName>, stats: &QueueStats) {
        for (kind, attempts) in &stats.kinds {
            self.slot(queue, kind).add(attempts);
        }
    }

    fn slot(&mut self, queue: Option<&QueueName>, kind: &str) -> &mut KindStats {
        let has_room = self.pairs < PAIRS_MAX;
        let Some(queue) = queue.filter(|queue| has_room || self.queues.contains_key(*queue)) else {
            return self.other.get_or_insert_default();
        };
        let kinds = self.queues.entry(queue.clone()).or_default();
        let is_new = !kinds.contains_key(kind);
        let is_named = !is_new || has_room && kinds.len() < KINDS_PER_QUEUE_MAX;
        self.pairs += usize::from(is_new && is_named);
        kinds.entry(if is_named { kind } else { OTHER }.to_owned()).or_default()
    }

    pub(super) fn list(&self) -> Vec<AttemptTotals> {
        let named = self.queues.iter().flat_map(|(queue, kinds)| {
            kinds.iter().map(|(kind, attempts)| (Some(queue.clone()), kind.as_str(), attempts))
        });
        let all = named.chain(self.other.iter().map(|attempts| (None, OTHER, attempts)));
        all.map(|(queue, kind, attempts)| AttemptTotals {
            queue,
            kind: kind.to_owned(),
            attempts: attempts.clone(),
        })
        .collect()
    }
}
