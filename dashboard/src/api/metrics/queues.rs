//! Renders the metrics per queue. If there are many queues, the least busy ones are combined under one label,
//! whose counters still never decrease.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, PoisonError};

use windlass_protocol::access::QueuePattern;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{LengthView, QueueView};

use super::{family, float};

/// The maximum number of queues that get their own label. The remaining, less busy queues are combined under
/// [`OTHER`].
pub(super) const QUEUES_LABELLED_MAX: usize = 200;
/// The label of the combined queues. It is not a valid queue name.
pub(super) const OTHER: &str = "*other";
/// The maximum number of token scopes (sets of queue patterns) for which combined counters are kept. Beyond
/// it, the counters of the oldest scope are dropped.
const VIEWS_MAX: usize = 8;

/// The numbers of enqueued jobs, succeeded jobs, failed attempts and dead jobs.
type Totals = [u64; 4];

/// The counters of the queues that are combined under the label [`OTHER`]. A plain sum would decrease when a
/// queue gets its own label or is deleted. Prometheus treats a decrease as a restart, and would count
/// everything again (<https://prometheus.io/docs/prometheus/latest/querying/functions/#increase>).
#[derive(Debug, Default)]
pub(crate) struct OtherQueues(Mutex<Vec<(Vec<QueuePattern>, Counted)>>);

/// The combined counters for callers whose tokens have the same queue patterns.
#[derive(Debug, Default)]
struct Counted {
    /// The totals of each queue at the previous scrape.
    seen: HashMap<QueueName, Totals>,
    others: Totals,
}

impl OtherQueues {
    /// Updates and returns the combined counters for the label [`OTHER`]. Every queue after the first
    /// [`QUEUES_LABELLED_MAX`] adds its increase since the previous scrape.
    fn count(&self, patterns: &[QueuePattern], queues: &[QueueView]) -> Totals {
        let mut views = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = views.iter().position(|(known, _)| known == patterns);
        let at = known.unwrap_or_else(|| {
            if views.len() == VIEWS_MAX {
                views.remove(0);
            }
            views.push((patterns.to_vec(), Counted::default()));
            views.len() - 1
        });
        views[at].1.count(queues)
    }
}

impl Counted {
    fn count(&mut self, queues: &[QueueView]) -> Totals {
        for queue in queues.iter().skip(QUEUES_LABELLED_MAX) {
            let before = self.seen.get(&queue.name).copied().unwrap_or_default();
            for ((slot, now), before) in self.others.iter_mut().zip(totals(queue)).zip(before) {
                // A queue that was deleted and created again starts at zero.
                *slot += now.checked_sub(before).unwrap_or(now);
            }
        }
        self.seen = queues.iter().map(|queue| (queue.name.clone(), totals(queue))).collect();
        self.others
    }
}

fn totals(queue: &QueueView) -> Totals {
    [queue.enqueued_total, queue.succeeded_total, queue.failed_total, queue.dead_total]
}

/// Metrics of one queue, or of several combined.
#[derive(Default)]
struct Sums {
    name: String,
    counts: [u64; JobState::ALL.len()],
    oldest_wait_ms: u64,
    paused: bool,
    totals: Totals,
    workers: u64,
    is_temporary: bool,
    /// The ready jobs of the queues that should have a worker and have none.
    unserved: u64,
}

impl Sums {
    fn add(&mut self, queue: &QueueView, is_temporary: bool, only_delays: bool) {
        let needs_workers = !queue.paused && !is_temporary && !only_delays;
        if needs_workers && queue.workers == 0 {
            self.unserved += queue.ready();
        }
        for (slot, state) in self.counts.iter_mut().zip(JobState::ALL) {
            *slot += queue.counts.get(&state).copied().unwrap_or(0);
        }
        if self.name != OTHER {
            (self.oldest_wait_ms, self.paused, self.is_temporary) =
                (if only_delays { 0 } else { queue.oldest_wait_ms }, queue.paused, is_temporary);
        } else if needs_workers {
            // One paused or temporary queue must neither raise nor silence the alerts of the others.
            self.oldest_wait_ms = self.oldest_wait_ms.max(queue.oldest_wait_ms);
        }
        for (slot, total) in self.totals.iter_mut().zip(totals(queue)) {
            *slot += total;
        }
        self.workers += u64::from(queue.workers);
    }
}

/// The name, the help and the value of a gauge.
type Gauge = (&'static str, &'static str, fn(&Sums) -> f64);

const GAUGES: [Gauge; 5] = [
    ("windlass_oldest_wait_seconds", "Age of the oldest ready job.", |row| {
        float(row.oldest_wait_ms) / 1_000.0
    }),
    ("windlass_queue_paused", "Whether the queue is paused.", |row| f64::from(u8::from(row.paused))),
    ("windlass_queue_workers", "Workers that take jobs from the queue.", |row| float(row.workers)),
    ("windlass_queue_temporary", "Whether the queue ends with its client.", |row| {
        f64::from(u8::from(row.is_temporary))
    }),
    (
        "windlass_jobs_unserved",
        "Ready jobs without a worker, unless the queue is paused, temporary or a delay queue.",
        |row| float(row.unserved),
    ),
];

/// Writes the metrics of `queues` for a caller whose token is limited to `patterns`.
pub(super) fn queue_series(
    out: &mut String,
    mut queues: Vec<QueueView>,
    temporary: &HashSet<QueueName>,
    delay_ms_of: impl Fn(&QueueName) -> Option<u64>,
    patterns: &[QueuePattern],
    others: &OtherQueues,
) {
    // The busiest queues get their own label. The selection rarely changes, because the totals only grow.
    queues.sort_by(|a, b| b.enqueued_total.cmp(&a.enqueued_total).then_with(|| a.name.cmp(&b.name)));
    let mut rows: Vec<Sums> = Vec::with_capacity(queues.len().min(QUEUES_LABELLED_MAX + 1));
    for (index, queue) in queues.iter().enumerate() {
        if index < QUEUES_LABELLED_MAX {
            rows.push(Sums { name: queue.name.as_str().to_owned(), ..Sums::default() });
        } else if index == QUEUES_LABELLED_MAX {
            rows.push(Sums { name: OTHER.to_owned(), ..Sums::default() });
        }
        let row = rows.last_mut().expect("the list has at least one row");
        let only_delays = queue.only_delays(delay_ms_of(&queue.name));
        row.add(queue, temporary.contains(&queue.name), only_delays);
    }
    let counted = others.count(patterns, &queues);
    if let Some(row) = rows.get_mut(QUEUES_LABELLED_MAX) {
        row.totals = counted;
    }
    let mut jobs = family(out, "windlass_jobs", "gauge", "Jobs by queue and state.");
    for row in &rows {
        for (count, state) in row.counts.iter().zip(JobState::ALL) {
            jobs.line(&[("queue", &row.name), ("state", state.name())], float(*count));
        }
    }
    for (name, help, read) in GAUGES {
        let mut family = family(out, name, "gauge", help);
        rows.iter().for_each(|row| family.line(&[("queue", &row.name)], read(row)));
    }
    let counters = [
        ("windlass_jobs_enqueued_total", "Jobs enqueued since the start."),
        ("windlass_jobs_succeeded_total", "Jobs succeeded since the start."),
        ("windlass_attempts_failed_total", "Attempts that failed or whose worker was lost since the start."),
        ("windlass_jobs_dead_total", "Jobs that became dead since the start."),
    ];
    for (index, (name, help)) in counters.into_iter().enumerate() {
        let mut family = family(out, name, "counter", help);
        for row in &rows {
            family.line(&[("queue", &row.name)], float(row.totals[index]));
        }
    }
}

/// Writes the metrics of the first [`QUEUES_LABELLED_MAX`] queues that have length limits. `length_of`
/// returns `None` for the other queues.
pub(super) fn length_series(
    out: &mut String,
    queues: &[QueueView],
    length_of: impl Fn(&QueueName) -> Option<LengthView>,
) {
    type Read = fn(&LengthView) -> Option<u64>;
    let series: [(&str, &str, &str, Read); 5] = [
        ("windlass_queue_length", "gauge", "Waiting jobs.", |view| Some(view.length)),
        ("windlass_queue_max_length", "gauge", "Limit on waiting jobs.", |view| view.max_length),
        ("windlass_queue_bytes", "gauge", "Payload bytes of waiting jobs.", |view| Some(view.bytes)),
        ("windlass_queue_max_bytes", "gauge", "Limit on their payload bytes.", |view| view.max_bytes),
        ("windlass_queue_full_total", "counter", "Requests refused as queue_full.", |view| {
            Some(view.refused)
        }),
    ];
    let limited = queues.iter().filter_map(|queue| Some((queue.name.as_str(), length_of(&queue.name)?)));
    let limited: Vec<_> = limited.take(QUEUES_LABELLED_MAX).collect();
    for (name, kind, help, read) in series {
        let mut family = family(out, name, kind, help);
        for (queue, value) in limited.iter().filter_map(|(queue, view)| Some((*queue, read(view)?))) {
            family.line(&[("queue", queue)], float(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use windlass_protocol::requests::StateCounts;

    use super::*;

    fn queue(name: usize, enqueued: u64, dead: u64) -> QueueView {
        QueueView {
            name: QueueName::new(&format!("q{name}")).expect("a name"),
            paused: false,
            paused_at: None,
            counts: StateCounts::default(),
            oldest_wait_ms: 0,
            enqueued_total: enqueued,
            succeeded_total: 0,
            failed_total: 0,
            dead_total: dead,
            enqueue_rate: 0.0,
            done_rate: 0.0,
            workers: 0,
            finished_max: 0,
        }
    }

    fn dead_of_others(others: &OtherQueues, queues: Vec<QueueView>) -> u64 {
        let mut out = String::new();
        queue_series(&mut out, queues, &HashSet::new(), |_| None, &[], others);
        let line =
            out.lines().find_map(|line| line.strip_prefix("windlass_jobs_dead_total{queue=\"*other\"} "));
        line.expect("the label *other is present").parse().expect("a number")
    }

    /// There are 203 queues, and two of those without their own label have dead jobs. One of the two becomes
    /// busy and the other is deleted, which must not change the combined counter.
    #[test]
    fn combined_counter_of_unlabelled_queues_never_decreases() {
        let others = OtherQueues::default();
        let mut queues: Vec<_> = (0..200).map(|n| queue(n, 10, 0)).collect();
        queues.extend([queue(200, 5, 3), queue(201, 5, 4), queue(202, 5, 0)]);
        assert_eq!(dead_of_others(&others, queues.clone()), 7);
        queues[200].enqueued_total = 11;
        assert_eq!(dead_of_others(&others, queues.clone()), 7, "after queue 200 got its own label");
        queues.remove(201);
        assert_eq!(dead_of_others(&others, queues.clone()), 7, "after queue 201 was deleted");
        queues[201].dead_total = 2;
        assert_eq!(dead_of_others(&others, queues.clone()), 9);
        queues[200].enqueued_total = 0;
        assert_eq!(
            dead_of_others(&others, queues),
            9,
            "jobs that died while a queue had its own label must not be added"
        );
    }

    #[test]
    fn tokens_with_different_queue_patterns_get_separate_combined_counters() {
        let others = OtherQueues::default();
        let queues: Vec<_> = (0..300).map(|n| queue(n, 1, 1)).collect();
        assert_eq!(others.count(&[], &queues)[3], 100);
        let limited = ["q*".parse().expect("a pattern")];
        assert_eq!(others.count(&limited, &queues[..250])[3], 50);
        assert_eq!(others.count(&[], &queues)[3], 100);
    }
}
