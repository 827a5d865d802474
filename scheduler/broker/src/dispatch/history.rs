//! Computes rates and history. It samples the counters of all queues once a second and keeps the samples of
//! the last ten minutes. It also passes each second to the long-term [history](crate::series).

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use windlass_core::access::Grant;
use windlass_core::id::QueueName;
use windlass_core::requests::HistoryPoint;
use windlass_core::series::QueueStats;
use windlass_core::time::{Mono, Now, Timestamp};

use crate::clock::Clock;
use crate::mutex::lock;
use crate::queue::{QueueFigures, QueueHandle, QueueRegistry};
use crate::series::Series;
use crate::task;

/// The interval between samples.
pub(super) const STEP_MS: u64 = 1_000;
/// The number of samples to keep, which covers ten minutes.
pub(super) const POINTS_MAX: usize = 600;
/// The number of samples over which rates are computed.
const RATE_STEPS: usize = 10;

/// Totals of one queue or of all queues at a point in time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TotalsSample {
    at: Mono,
    pub enqueued: u64,
    pub succeeded: u64,
    pub failed: u64,
    pub dead: u64,
    pub ready: u64,
}

/// Jobs per second, averaged over the last ten seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Rates {
    pub enqueued: f64,
    pub succeeded: f64,
    pub failed: f64,
}

/// A cheap handle to the history.
#[derive(Clone, Default)]
pub struct History {
    inner: Arc<Mutex<HistoryState>>,
    /// The long-term history.
    pub series: Arc<Series>,
    /// The settings and rules of the alerts.
    pub alerts: Arc<crate::alerts::Alerts>,
    /// When the node started.
    pub started_at: Timestamp,
}

#[derive(Default)]
struct HistoryState {
    points: VecDeque<HistoryPoint>,
    all: VecDeque<TotalsSample>,
    queues: HashMap<QueueName, VecDeque<TotalsSample>>,
}

impl History {
    /// Starts a task that takes a sample once a second. The queues for which `is_temporary` holds share one
    /// series. It must be called on the arbiter, and the task ends when the arbiter stops.
    pub fn follow_with(
        &self,
        registry: QueueRegistry,
        clock: Clock,
        is_temporary: impl Fn(&QueueName) -> bool + 'static,
    ) {
        let history = self.clone();
        self.series.note(clock.now().wall, None, "the server was started".to_owned());
        task::guarded("sample the queues", async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(STEP_MS));
            // After a stall, one sample covers the whole gap. Catching up with extra samples would distort
            // the chart.
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let now = clock.now();
                let active = history.sample(&registry, now).into_iter().map(|(queue, stats)| {
                    // A temporary queue may already have been deleted.
                    let has_series = !queue.is_vacant() && !is_temporary(queue.name());
                    (has_series.then(|| queue.name().clone()), stats)
                });
                if history.series.add_second(now, active.collect()) {
                    task::guarded(
                        "write the series",
                        history.clone().write_series(registry.clone(), now.wall),
                    );
                }
            }
        });
    }

    /// Adds the recent history to the store. A failure only leaves a gap in the charts.
    pub async fn write_series(self, registry: QueueRegistry, now: Timestamp) {
        if let Err(error) = self.series.write(registry.writer(), registry.horizon().limit(now)).await {
            tracing::debug!(%error, "the history of the queues was not written");
        }
    }

    /// Takes a sample, and returns the statistics of the queues that were not idle since the previous one.
    fn sample(&self, registry: &QueueRegistry, now: Now) -> Vec<(QueueHandle, QueueStats)> {
        let (mut total, mut active) = (TotalsSample::at(now.mono), Vec::new());
        let mut inner = lock(&self.inner);
        for queue in registry.all() {
            let sample = TotalsSample::of(queue.figures(), now.mono);
            total.add(&sample);
            let samples = inner.queues.entry(queue.name().clone()).or_default();
            let stats = QueueStats {
                enqueued: sample.enqueued.saturating_sub(samples.back().map_or(0, |last| last.enqueued)),
                ready_seconds: sample.ready,
                ..queue.take_report(now.wall)
            };
            push_sample(samples, sample);
            if stats != QueueStats::default() {
                active.push((queue, stats));
            }
        }
        // Drops queues that were deleted or never used.
        inner.queues.retain(|_, samples| samples.back().is_some_and(|last| last.at == total.at));
        let last = inner.all.back().copied().unwrap_or_default();
        let point = total.since(&last, now.wall);
        push_sample(&mut inner.all, total);
        if inner.points.len() >= POINTS_MAX {
            inner.points.pop_front();
        }
        inner.points.push_back(point);
        active
    }

    /// Returns the history of the queues that the caller may see, oldest first. A caller that is limited to
    /// some queues gets a shorter history, because only the samples needed for rates are kept per queue.
    pub(super) fn points(&self, grant: &Grant) -> Vec<HistoryPoint> {
        let inner = lock(&self.inner);
        if !grant.is_limited() {
            return inner.points.iter().copied().collect();
        }
        let sums = inner.sums(grant);
        let ends = inner.points.iter().skip(inner.points.len().saturating_sub(sums.len().saturating_sub(1)));
        sums.iter()
            .zip(sums.iter().skip(1))
            .zip(ends)
            .map(|((last, sum), end)| sum.since(last, end.at))
            .collect()
    }

    /// Returns the rates of a queue, with `now` as the latest sample.
    pub(super) fn rates_of(&self, queue: &QueueName, now: &TotalsSample) -> Rates {
        lock(&self.inner).queues.get(queue).map(|samples| rates(samples, now)).unwrap_or_default()
    }

    /// Returns the combined rates of the queues that the caller may see, with `now` as the latest sample.
    pub(super) fn rates(&self, grant: &Grant, now: &TotalsSample) -> Rates {
        let inner = lock(&self.inner);
        if grant.is_limited() { rates(&inner.sums(grant), now) } else { rates(&inner.all, now) }
    }
}

impl HistoryState {
    /// Returns, for each sample time, the sum over the queues that the caller may see.
    fn sums(&self, grant: &Grant) -> VecDeque<TotalsSample> {
        // Take the sample times from the node-wide series. A queue contributes zero at times before it was
        // created.
        let mut sums: VecDeque<TotalsSample> =
            self.all.iter().map(|sample| TotalsSample::at(sample.at)).collect();
        for (_, samples) in self.queues.iter().filter(|(queue, _)| grant.covers(queue)) {
            sums.iter_mut().rev().zip(samples.iter().rev()).for_each(|(sum, sample)| sum.add(sample));
        }
        sums
    }
}

impl TotalsSample {
    pub(super) fn of(figures: &QueueFigures, at: Mono) -> TotalsSample {
        TotalsSample {
            at,
            enqueued: figures.enqueued.load(Ordering::Relaxed),
            succeeded: figures.succeeded.load(Ordering::Relaxed),
            failed: figures.failed.load(Ordering::Relaxed),
            dead: figures.dead.load(Ordering::Relaxed),
            ready: figures.ready.load(Ordering::Relaxed),
        }
    }

    pub(super) fn at(at: Mono) -> TotalsSample {
        TotalsSample { at, ..TotalsSample::default() }
    }

    pub(super) fn add(&mut self, other: &TotalsSample) {
        self.enqueued += other.enqueued;
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.dead += other.dead;
        self.ready += other.ready;
    }

    /// Returns the increase since an earlier sample.
    fn since(&self, earlier: &TotalsSample, at: Timestamp) -> HistoryPoint {
        HistoryPoint {
            at,
            enqueued: self.enqueued.saturating_sub(earlier.enqueued),
            succeeded: self.succeeded.saturating_sub(earlier.succeeded),
            failed: self.failed.saturating_sub(earlier.failed),
            ready: self.ready,
        }
    }
}

fn push_sample(samples: &mut VecDeque<TotalsSample>, sample: TotalsSample) {
    if samples.len() > RATE_STEPS {
        samples.pop_front();
    }
    samples.push_back(sample);
}

fn rates(samples: &VecDeque<TotalsSample>, now: &TotalsSample) -> Rates {
    let Some(first) = samples.front() else { return Rates::default() };
    let ms = now.at.0.saturating_sub(first.at.0);
    // Do not compute a rate over a very short interval, in which a single job would give a huge value.
    if ms < STEP_MS / 2 {
        return Rates::default();
    }
    let per_second = |to: u64, from: u64| to.saturating_sub(from) as f64 * 1_000.0 / ms as f64;
    Rates {
        enqueued: per_second(now.enqueued, first.enqueued),
        succeeded: per_second(now.succeeded, first.succeeded),
        failed: per_second(now.failed, first.failed),
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::access::Role;

    use super::*;

    #[test]
    fn job_rates_are_per_second_averages_over_the_most_recent_samples() {
        let mut samples = VecDeque::new();
        for second in 0..30_u64 {
            push_sample(
                &mut samples,
                TotalsSample { at: Mono(second * 1_000), enqueued: second * 50, ..TotalsSample::default() },
            );
        }
        let now = TotalsSample { at: Mono(29_500), enqueued: 29 * 50, ..TotalsSample::default() };
        let rate = rates(&samples, &now).enqueued;
        assert!((45.0..55.0).contains(&rate), "{rate}");
        assert_eq!(rates(&VecDeque::new(), &now), Rates::default());
    }

    /// There are two queues, and the caller may only see the newer one.
    #[test]
    fn rate_history_includes_only_queues_that_the_caller_may_see() {
        let mut inner = HistoryState::default();
        for second in 0..30_u64 {
            let sample = |enqueued| TotalsSample {
                at: Mono(second * 1_000),
                enqueued,
                ready: 7,
                ..TotalsSample::default()
            };
            push_sample(inner.queues.entry("secret".parse().unwrap()).or_default(), sample(second * 50));
            if second >= 26 {
                push_sample(
                    inner.queues.entry("mail".parse().unwrap()).or_default(),
                    sample((second - 25) * 3),
                );
            }
            push_sample(&mut inner.all, sample(second * 53));
            inner.points.push_back(HistoryPoint { at: Timestamp(second), ..HistoryPoint::default() });
        }
        let history = History { inner: Arc::new(Mutex::new(inner)), ..History::default() };
        let limited = Grant { role: Role::Viewer, queues: vec!["mail".parse().unwrap()], ..Grant::ALL };
        let points = history.points(&limited);
        let listed: Vec<_> = points.iter().map(|point| (point.at.0, point.enqueued, point.ready)).collect();
        assert_eq!(listed[listed.len() - 5..], [(25, 0, 0), (26, 3, 7), (27, 3, 7), (28, 3, 7), (29, 3, 7)]);
        assert_eq!(history.points(&Grant::ALL).len(), 30);
        let now = TotalsSample { at: Mono(29_000), enqueued: 12, ..TotalsSample::default() };
        assert!(history.rates(&limited, &now).enqueued < 3.0);
    }
}
