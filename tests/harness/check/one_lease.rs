//! S3: a job has at most one live lease. Two handlers may run the same job at once, but only one of them may
//! hold a lease.
//!
//! If the server accepted a run's report, the run held its lease from start to end. Any other run is assumed
//! to have held its lease until the handler finished or its process suffered a fault or lost its connection,
//! whichever came first. If the handler was cancelled, the lease may have expired earlier, so it counts only
//! until one lease duration before the cancellation.

use super::{Found, IN_FLIGHT_MAX_US, Property};
use crate::life::{Life, Run, RunContext};

/// Checks that the leases of each job do not overlap.
#[derive(Debug)]
pub(super) struct OneLease;

impl Property for OneLease {
    fn name(&self) -> &'static str {
        "S3 one live lease"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        if life.runs.len() < 2 {
            return;
        }
        let claims: Vec<_> = life.runs.iter().map(|run| (run, claim(run, context))).collect();
        for (index, (one, (from, to))) in claims.iter().enumerate() {
            for (other, (begin, end)) in &claims[index + 1..] {
                if from.max(begin) < to.min(end) {
                    found.add(
                        Some(life.id),
                        format!(
                            "{} ran it with {:?} while {} held it with {:?}",
                            one.proc, one.token, other.proc, other.token
                        ),
                    );
                }
            }
        }
    }
}

/// Returns the interval during which a run certainly held its lease. The interval is empty if that is
/// unknown.
fn claim(run: &Run, context: &RunContext) -> (u64, u64) {
    if let Some((end, _)) = &run.end
        && matches!(run.report, Some((_, None)))
    {
        return (run.start, *end);
    }
    let before = run.start.saturating_sub(IN_FLIGHT_MAX_US);
    if context.disturbed(&run.proc, before, run.start) || context.cut(&run.proc, before, run.start).is_some()
    {
        return (run.start, run.start);
    }
    let refused = run.report.as_ref().map(|(replied, _)| replied.saturating_sub(context.lease_us));
    let cancelled = run.stopped.map(|at| at.saturating_sub(context.lease_us));
    let ended = run.end.as_ref().map(|(end, _)| *end);
    let known =
        [refused, cancelled, ended].into_iter().flatten().min().unwrap_or(run.start + context.lease_us / 2);
    let fault = context.faults(&run.proc, run.start, known).next().map(|event| event.t);
    let to = [fault, context.cut(&run.proc, run.start, known)].into_iter().flatten().fold(known, u64::min);
    (run.start, to.max(run.start))
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    /// A run with an older token starts while a run with a newer token holds the lease. The overlap is the
    /// only violation.
    #[test]
    fn detects_overlapping_leases() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 2), 2, 10, 500, "done").reported(501);
        sample.job(1).run((1, 1), 1, 20, 400, "retry");
        sample.dumped(1, job("succeeded", 2).token(1, 2));
        sample.breaks(&["S3"]);
    }

    #[test]
    fn suspended_worker_does_not_count_as_holding_a_lease() {
        let mut sample = Sample::default();
        sample.nemesis("worker-1", "stop", 15);
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 9_000, "done").refused_report(9_001);
        sample.job(1).run_by("worker-2", (1, 2), 2, 2_000, 2_500, "done").reported(2_501);
        sample.dumped(1, job("succeeded", 2).token(1, 2));
        sample.breaks(&[]);
    }
}
