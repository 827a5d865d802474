//! Computes the answer to a [`SeriesQuery`] from rows.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{KindStats, QueueStats, Row, Tier};
use crate::access::Grant;
use crate::failure::Cause;
use crate::id::QueueName;
use crate::requests::{
    Annotation, FailureSeries, KindSeries, QueueTrend, SeriesPoint, SeriesQuery, SeriesView,
};
use crate::time::Timestamp;

/// The maximum number of values in a trend.
const TREND_VALUES_MAX: u64 = 30;
/// The maximum number of kinds, of queues and of failures in an answer. The most frequent are listed.
const LISTED_MAX: usize = 500;
/// The maximum number of queues that are named for one failure.
const QUEUES_NAMED_MAX: usize = 10;
/// The maximum number of annotations in an answer. The newest are listed.
const ANNOTATIONS_MAX: usize = 100;

/// The sum of the selected statistics over some time.
#[derive(Debug, Clone, Default)]
struct Sum {
    seconds: u64,
    enqueued: u64,
    ready_seconds: u64,
    oldest_wait_ms: u64,
    attempts: KindStats,
    /// The attempts that failed for the selected cause.
    of_cause: u64,
}

impl Sum {
    fn add(&mut self, other: &Sum) {
        self.seconds = self.seconds.saturating_add(other.seconds);
        self.enqueued = self.enqueued.saturating_add(other.enqueued);
        self.ready_seconds = self.ready_seconds.saturating_add(other.ready_seconds);
        self.oldest_wait_ms = self.oldest_wait_ms.max(other.oldest_wait_ms);
        self.attempts.add(&other.attempts);
        self.of_cause = self.of_cause.saturating_add(other.of_cause);
    }

    fn point(&self, at: Timestamp) -> SeriesPoint {
        SeriesPoint {
            at,
            seconds: self.seconds,
            enqueued: self.enqueued,
            succeeded: self.attempts.succeeded(),
            failed: self.attempts.failed().saturating_add(self.of_cause),
            ready: self.ready_seconds.saturating_add(self.seconds / 2) / self.seconds.max(1),
            oldest_wait_ms: self.oldest_wait_ms,
            wait: self.attempts.wait.percentiles(),
            run: self.attempts.run.percentiles(),
        }
    }
}

/// The occurrences of one cause.
struct Occurrences {
    queues: BTreeSet<QueueName>,
    first_at: Timestamp,
    last_at: Timestamp,
    trend: Trend,
}

/// A count for each part of the range.
#[derive(Clone, Copy, Default)]
struct Trend([u64; TREND_VALUES_MAX as usize]);

impl Trend {
    fn add(&mut self, part: usize, count: u64) {
        self.0[part] = self.0[part].saturating_add(count);
    }

    fn total(&self) -> u64 {
        self.0.iter().copied().fold(0, u64::saturating_add)
    }
}

/// Sums the rows of one tier, which may be added in any order. Only the queues that the caller may see are
/// counted.
pub struct SeriesBuilder {
    query: SeriesQuery,
    grant: Grant,
    tier: Tier,
    from: Timestamp,
    steps: Vec<Sum>,
    previous: Sum,
    /// The seconds that each part of a trend covers.
    trend_seconds: Trend,
    kinds: BTreeMap<String, KindStats>,
    /// The succeeded and the failed attempts of each queue.
    queues: BTreeMap<QueueName, [Trend; 2]>,
    causes: BTreeMap<Cause, Occurrences>,
    annotations: Vec<Annotation>,
}

impl SeriesBuilder {
    /// Prepares the answer for the `range_ms` milliseconds up to `now`, rounded up to whole steps of `tier`.
    pub fn new(query: SeriesQuery, grant: Grant, tier: Tier, range_ms: u64, now: Timestamp) -> SeriesBuilder {
        let steps = range_ms.clamp(1, tier.range_ms_max).div_ceil(tier.step_ms);
        SeriesBuilder {
            query,
            grant,
            tier,
            from: Timestamp(tier.start_of(now).0.saturating_sub((steps - 1) * tier.step_ms)),
            steps: vec![Sum::default(); steps as usize],
            previous: Sum::default(),
            trend_seconds: Trend::default(),
            kinds: BTreeMap::new(),
            queues: BTreeMap::new(),
            causes: BTreeMap::new(),
            annotations: Vec::new(),
        }
    }

    /// Returns the start of the oldest row that is needed.
    pub fn start(&self) -> Timestamp {
        Timestamp(self.from.0.saturating_sub(if self.query.compare { self.range_ms() } else { 0 }))
    }

    fn range_ms(&self) -> u64 {
        self.steps.len() as u64 * self.tier.step_ms
    }

    fn steps_per_part(&self) -> usize {
        (self.steps.len() as u64).div_ceil(TREND_VALUES_MAX) as usize
    }

    /// Adds the row whose interval starts at `at`. It may be shorter than a step.
    pub fn add(&mut self, at: Timestamp, row: &Row) {
        if at < self.start() || at.since_ms(self.from) >= self.range_ms() {
            return;
        }
        let step = (at >= self.from).then(|| (at.since_ms(self.from) / self.tier.step_ms) as usize);
        if step.is_some() {
            let shown: Vec<_> = row.annotations.iter().filter(|note| self.shows(note)).cloned().collect();
            self.annotations.extend(shown);
        }
        let queues = match &self.query.queue {
            // The queue may have been summed with others, so its figures are unknown rather than zero.
            Some(name) if row.is_cut && !row.queues.contains_key(name) => return,
            Some(name) => row.queues.range::<QueueName, _>(name..=name),
            None => row.queues.range::<QueueName, _>(..),
        };
        let mut sum = Sum { seconds: row.seconds, ..Sum::default() };
        for (name, stats) in queues {
            if self.grant.covers(name) {
                self.count(stats, &mut sum);
                if let Some(step) = step {
                    self.count_details(at, step / self.steps_per_part(), Some(name), stats);
                }
            }
        }
        if self.query.queue.is_none() && !self.grant.is_limited() {
            self.count(&row.other, &mut sum);
            if let Some(step) = step {
                self.count_details(at, step / self.steps_per_part(), None, &row.other);
            }
        }
        match step {
            Some(step) => {
                self.steps[step].add(&sum);
                self.trend_seconds.add(step / self.steps_per_part(), row.seconds);
            }
            None => self.previous.add(&sum),
        }
    }

    /// An annotation without a queue may name any queue, so limited callers do not get it.
    fn shows(&self, annotation: &Annotation) -> bool {
        match &annotation.queue {
            Some(queue) => {
                self.grant.covers(queue) && self.query.queue.as_ref().is_none_or(|only| only == queue)
            }
            None => !self.grant.is_limited(),
        }
    }

    fn wants_kind(&self, kind: &str) -> bool {
        self.query.kind.as_ref().is_none_or(|only| only == kind)
    }

    fn wants_cause(&self, cause: &Cause) -> bool {
        self.wants_kind(&cause.kind) && self.query.failure.is_none_or(|only| only == cause.id())
    }

    fn count(&self, stats: &QueueStats, sum: &mut Sum) {
        if self.query.failure.is_some() {
            let selected = stats.causes.iter().filter(|(cause, _)| self.wants_cause(cause));
            sum.of_cause = selected.map(|(_, attempts)| *attempts).fold(sum.of_cause, u64::saturating_add);
            return;
        }
        let selected = stats.kinds.iter().filter(|(kind, _)| self.wants_kind(kind));
        selected.for_each(|(_, attempts)| sum.attempts.add(attempts));
        if self.query.kind.is_none() {
            let QueueStats { enqueued, ready_seconds, oldest_wait_ms, .. } = *stats;
            sum.add(&Sum { enqueued, ready_seconds, oldest_wait_ms, ..Sum::default() });
        }
    }

    /// Adds a queue's statistics to the lists of kinds, queues and causes.
    fn count_details(&mut self, at: Timestamp, part: usize, queue: Option<&QueueName>, stats: &QueueStats) {
        for (kind, attempts) in &stats.kinds {
            if self.query.failure.is_some() || !self.wants_kind(kind) {
                continue;
            }
            self.kinds.entry(kind.clone()).or_default().add(attempts);
            if let Some(queue) = queue {
                let [succeeded, failed] = self.queues.entry(queue.clone()).or_default();
                succeeded.add(part, attempts.succeeded());
                failed.add(part, attempts.failed());
            }
        }
        for (cause, attempts) in &stats.causes {
            if !self.wants_cause(cause) {
                continue;
            }
            let new = || Occurrences {
                queues: BTreeSet::new(),
                first_at: at,
                last_at: at,
                trend: Trend::default(),
            };
            let seen = self.causes.entry(cause.without_text()).or_insert_with(new);
            (seen.first_at, seen.last_at) = (seen.first_at.min(at), seen.last_at.max(at));
            seen.trend.add(part, *attempts);
            if seen.queues.len() < QUEUES_NAMED_MAX {
                seen.queues.extend(queue.cloned());
            }
        }
    }

    /// Converts counts to rates, so that a part in which the server ran only briefly does not look calm.
    fn rates(&self, trend: &Trend) -> Vec<f64> {
        let parts =
            trend.0.iter().zip(self.trend_seconds.0).take(self.steps.len().div_ceil(self.steps_per_part()));
        parts.map(|(count, seconds)| *count as f64 / seconds.max(1) as f64).collect()
    }

    /// Returns the answer.
    pub fn finish(mut self) -> SeriesView {
        let mut total = Sum::default();
        self.steps.iter().for_each(|step| total.add(step));
        let times = (0..).map(|step| self.from.plus_ms(step * self.tier.step_ms));
        let points = self.steps.iter().zip(times).filter(|(sum, _)| sum.seconds > 0);
        let kinds = most(std::mem::take(&mut self.kinds), |attempts| attempts.run.count());
        let queues = most(std::mem::take(&mut self.queues), |[done, failed]| {
            done.total().saturating_add(failed.total())
        });
        let causes = most(std::mem::take(&mut self.causes), |seen| seen.trend.total());
        let mut annotations = std::mem::take(&mut self.annotations);
        annotations.sort_by_key(|annotation| annotation.at);
        annotations.drain(..annotations.len().saturating_sub(ANNOTATIONS_MAX));
        let kind = |(kind, attempts)| KindSeries {
            kind,
            total: Sum { seconds: total.seconds, attempts, ..Sum::default() }.point(self.from),
        };
        let queue = |(queue, [succeeded, failed]): (_, [Trend; 2])| QueueTrend {
            queue,
            succeeded: self.rates(&succeeded),
            failed: self.rates(&failed),
        };
        let failure = |(cause, seen): (Cause, Occurrences)| FailureSeries {
            id: cause.id(),
            kind: cause.kind,
            error: cause.error,
            queues: seen.queues.into_iter().collect(),
            attempts: seen.trend.total(),
            first_at: seen.first_at,
            last_at: seen.last_at,
            trend: self.rates(&seen.trend),
        };
        SeriesView {
            from: self.from,
            range_ms: self.range_ms(),
            step_ms: self.tier.step_ms,
            points: points.map(|(sum, at)| sum.point(at)).collect(),
            total: total.point(self.from),
            previous: (self.previous.seconds > 0).then(|| self.previous.point(self.start())),
            kinds: kinds.into_iter().map(kind).collect(),
            queues: queues.into_iter().map(queue).collect(),
            failures: causes.into_iter().map(failure).collect(),
            annotations,
        }
    }
}

/// Returns the [`LISTED_MAX`] entries with the highest counts, highest first.
fn most<K, V>(all: BTreeMap<K, V>, count: impl Fn(&V) -> u64) -> Vec<(K, V)> {
    let mut all: Vec<_> = all.into_iter().collect();
    all.sort_by_cached_key(|(_, value)| Reverse(count(value)));
    all.truncate(LISTED_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Role;
    use crate::job::AttemptOutcome;
    use crate::series::{HOUR_MS, MINUTE_MS};

    const NOW: Timestamp = Timestamp(100 * HOUR_MS + 30_000);

    /// A minute in which `mail` has one success and two failures, and `sms` and a temporary queue have one
    /// success each.
    fn minute() -> Row {
        let mut done = QueueStats { enqueued: 1, ready_seconds: 120, ..QueueStats::default() };
        done.kinds.entry("send".to_owned()).or_default().record(AttemptOutcome::Succeeded, 5, 70);
        let mut mail = done.clone();
        (0..2).for_each(|_| {
            mail.kinds.entry("fax".to_owned()).or_default().record(AttemptOutcome::Failed, 0, 0);
        });
        mail.causes.insert(Cause::new("fax", "busy"), 2);
        let note = |queue: Option<&str>| Annotation {
            at: NOW,
            text: String::new(),
            queue: queue.map(|q| q.parse().unwrap()),
            automatic: true,
        };
        let queues = [("mail".parse().unwrap(), mail), ("sms".parse().unwrap(), done.clone())].into();
        Row {
            seconds: 60,
            queues,
            other: done,
            is_cut: false,
            annotations: vec![note(None), note(Some("sms"))],
        }
    }

    fn answer(query: SeriesQuery, grant: Grant, rows: &[(u64, Row)]) -> SeriesView {
        let mut builder = SeriesBuilder::new(query, grant, Tier::STORED[0], HOUR_MS, NOW);
        for (minutes_ago, row) in rows {
            builder.add(Timestamp(100 * HOUR_MS - minutes_ago * MINUTE_MS), row);
        }
        builder.finish()
    }

    fn counts(view: &SeriesView) -> (u64, u64, u64, u64) {
        (view.total.enqueued, view.total.succeeded, view.total.failed, view.total.ready)
    }

    #[test]
    fn missing_rows_are_gaps_and_the_period_before_is_summed_separately() {
        let rows = [0, 59, 60, 119, 120].map(|ago| (ago, minute()));
        let view = answer(SeriesQuery { compare: true, ..SeriesQuery::default() }, Grant::ALL, &rows);
        assert_eq!(
            view.points.iter().map(|point| point.at).collect::<Vec<_>>(),
            [view.from, Timestamp(100 * HOUR_MS)]
        );
        assert_eq!((counts(&view), view.previous.map(|before| before.succeeded)), ((6, 6, 4, 6), Some(6)));
        let trend = &view.failures[0].trend;
        assert_eq!((trend.len(), trend[0], trend[1], view.failures[0].attempts), (30, 2.0 / 60.0, 0.0, 4));
    }

    #[test]
    fn query_selects_a_queue_a_kind_or_a_failure() {
        let of = |query| counts(&answer(query, Grant::ALL, &[(0, minute())]));
        let all = SeriesQuery::default;
        assert_eq!(of(SeriesQuery { queue: "sms".parse().ok(), ..all() }), (1, 1, 0, 2));
        assert_eq!(of(SeriesQuery { kind: Some("send".to_owned()), ..all() }), (0, 3, 0, 0));
        assert_eq!(of(SeriesQuery { failure: Some(Cause::new("fax", "busy").id()), ..all() }), (0, 0, 2, 0));
    }

    #[test]
    fn limited_caller_sees_neither_other_queues_nor_their_annotations() {
        let grant = Grant { role: Role::Viewer, queues: vec!["mail".parse().unwrap()], ..Grant::ALL };
        let view = answer(SeriesQuery::default(), grant, &[(0, minute())]);
        assert_eq!((counts(&view), view.queues.len(), view.annotations.len()), ((1, 1, 2, 2), 1, 0));
    }

    #[test]
    fn queue_that_a_full_row_has_no_room_for_has_a_gap() {
        let query = SeriesQuery { queue: "rare".parse().ok(), ..SeriesQuery::default() };
        let view = answer(query, Grant::ALL, &[(0, minute()), (1, Row { is_cut: true, ..minute() })]);
        assert_eq!(view.points.len(), 1);
    }
}
