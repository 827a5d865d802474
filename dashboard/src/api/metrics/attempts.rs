//! Renders the histograms of wait and run times, and the attempts by outcome.

use windlass_protocol::series::{HOUR_MS, Histogram, KindStats, MINUTE_MS, OTHER, OUTCOMES};

use super::family;
use crate::AttemptTotals;
use crate::format::float;

/// The upper bounds of the buckets in milliseconds. Each must be one of
/// [`BOUNDS_MS`](windlass_protocol::series::BOUNDS_MS).
#[rustfmt::skip]
const BUCKETS_MS: [u64; 16] = [
    1, 5, 10, 50, 100, 500, 1_000, 5_000, 10_000, 30_000,
    MINUTE_MS, 5 * MINUTE_MS, 30 * MINUTE_MS, HOUR_MS, 6 * HOUR_MS, 24 * HOUR_MS,
];

fn labels(totals: &AttemptTotals) -> [(&'static str, &str); 2] {
    [("queue", totals.queue.as_ref().map_or(OTHER, |queue| queue.as_str())), ("kind", &totals.kind)]
}

pub(super) fn attempt_series(out: &mut String, all: &[AttemptTotals]) {
    let mut attempts =
        family(out, "windlass_attempts_total", "counter", "Attempts that ended since the start, by outcome.");
    for totals in all {
        let [queue, kind] = labels(totals);
        for ((_, outcome), count) in OUTCOMES.iter().zip(totals.attempts.outcomes) {
            attempts.line(&[queue, kind, ("outcome", outcome)], float(count));
        }
    }
    let help = "How long jobs were ready before an attempt started, counted when the attempt ends.";
    histograms(out, "windlass_job_wait_seconds", help, all, |attempts| &attempts.wait);
    histograms(out, "windlass_job_run_seconds", "How long attempts ran.", all, |attempts| &attempts.run);
}

fn histograms(
    out: &mut String,
    name: &'static str,
    help: &str,
    all: &[AttemptTotals],
    select: fn(&KindStats) -> &Histogram,
) {
    let mut series = family(out, name, "histogram", help);
    for totals in all {
        let (histogram, [queue, kind]) = (select(&totals.attempts), labels(totals));
        for ms in BUCKETS_MS {
            let bound = (float(ms) / 1_000.0).to_string();
            series.part("_bucket", &[queue, kind, ("le", &bound)], float(histogram.count_up_to(ms)));
        }
        series.part("_bucket", &[queue, kind, ("le", "+Inf")], float(histogram.count()));
        series.part("_sum", &[queue, kind], float(histogram.sum_ms()) / 1_000.0);
        series.part("_count", &[queue, kind], float(histogram.count()));
    }
}

#[cfg(test)]
mod tests {
    use windlass_protocol::job::AttemptOutcome;

    use super::*;

    #[test]
    fn buckets_are_cumulative_and_exact() {
        assert!(BUCKETS_MS.iter().all(|ms| windlass_protocol::series::BOUNDS_MS.contains(ms)));
        let mut attempts = KindStats::default();
        attempts.record(AttemptOutcome::Succeeded, 0, 500);
        attempts.record(AttemptOutcome::Lost, 0, 501);
        let mut text = String::new();
        attempt_series(
            &mut text,
            &[AttemptTotals { queue: "mail".parse().ok(), kind: "a\"b".to_owned(), attempts }],
        );
        for line in [
            r#"windlass_attempts_total{queue="mail",kind="a\"b",outcome="lost"} 1"#,
            r#"windlass_job_run_seconds_bucket{queue="mail",kind="a\"b",le="0.5"} 1"#,
            r#"windlass_job_run_seconds_bucket{queue="mail",kind="a\"b",le="1"} 2"#,
            r#"windlass_job_run_seconds_sum{queue="mail",kind="a\"b"} 1.001"#,
            r#"windlass_job_wait_seconds_count{queue="mail",kind="a\"b"} 2"#,
        ] {
            assert!(text.lines().any(|written| written == line), "{line} in {text}");
        }
    }
}
