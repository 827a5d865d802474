//! S5: a report with a stale token has no effect, and a job's result comes from its last lease.

use windlass_core::job::JobState;

use super::{Found, Property};
use crate::history::Verb;
use crate::life::{Life, RunContext};

/// Checks the accepted reports and the result of each job.
#[derive(Debug)]
pub(super) struct Stale;

impl Property for Stale {
    fn name(&self) -> &'static str {
        "S5 stale reports are refused"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        for (index, old) in life.runs.iter().enumerate() {
            let Some((end, _)) = old.end.as_ref().filter(|_| old.recorded().is_some()) else { continue };
            if let Some(newer) = life.runs[index + 1..].iter().find(|newer| newer.start < *end) {
                found.add(
                    Some(life.id),
                    format!(
                        "the report with {:?} was accepted although {:?} had already been delivered",
                        old.token, newer.token
                    ),
                );
            }
        }
        let Some(kept) = context.dump.jobs.get(&life.id) else { return };
        let (Some(believed), false) = (kept.result_token, life.had(Verb::Retry)) else { return };
        if kept.state == JobState::Succeeded
            && let Some(last) = life.runs.last()
            && believed < last.token
        {
            found.add(
                Some(life.id),
                format!("the result is from {believed:?}, but the last lease was {:?}", last.token),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    /// The first worker is suspended, so that the overlapping runs do not also violate S3 (at most one live
    /// lease).
    #[test]
    fn detects_an_accepted_stale_report() {
        let mut sample = Sample::default();
        sample.nemesis("worker-1", "stop", 15);
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 3_000, "retry").reported(3_001);
        // Disconnect the second worker just before its run. The check for overlapping leases (S3) then does
        // not count this run as holding a lease.
        sample.cut("worker-2", 1_999);
        sample.job(1).run_by("worker-2", (1, 2), 2, 2_000, 3_500, "done").reported_unknown();
        sample.dumped(1, job("succeeded", 2).token(1, 2));
        sample.breaks(&["S5"]);
    }

    #[test]
    fn detects_a_job_result_that_came_from_an_outdated_lease() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "done").reported_unknown();
        sample.job(1).run((1, 2), 2, 30, 40, "done").reported_unknown();
        sample.dumped(1, job("succeeded", 1).token(1, 1));
        sample.breaks(&["S5"]);
    }
}
