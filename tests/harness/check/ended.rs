//! S2: every confirmed job runs and finishes, and a job succeeds only if a handler completed it.

use windlass_core::job::JobState;
use windlass_worker::ErrorCode;

use super::{Found, Property};
use crate::history::Verb;
use crate::life::{Life, Run, RunContext};

/// Checks the final state of each job against its runs.
#[derive(Debug)]
pub(super) struct Ended;

impl Property for Ended {
    fn name(&self) -> &'static str {
        "S2 confirmed jobs run and finish"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        let state = context.dump.jobs.get(&life.id).map(|job| job.state);
        let done = life.runs.iter().any(|run| counts(run, context));
        match state {
            Some(state) if !state.is_final() => {
                found.add(Some(life.id), format!("the job is still {state} at the end of the run"));
            }
            Some(JobState::Succeeded) if !done => {
                found.add(Some(life.id), "the job succeeded, but no handler completed it".to_owned());
            }
            None if life.is_confirmed() && !done && !life.had(Verb::Cancel) && !life.had(Verb::Delete) => {
                let seen_expired = life.ended.iter().any(|(_, what)| what == JobState::Expired.name());
                if !seen_expired {
                    found.add(Some(life.id), "the job is gone, but no valid run completed it".to_owned());
                }
            }
            _ => {}
        }
    }
}

/// Returns whether the server may have recorded this run as a success. That is ruled out only if the server
/// refused the report as stale and the connection stayed up. After a reconnect the worker resends its report,
/// so the server may have accepted the first copy and refused only the second.
fn counts(run: &Run, context: &RunContext) -> bool {
    match (&run.end, &run.report) {
        (Some((_, verdict)), _) if verdict != "done" => false,
        (Some(_), None | Some((_, None))) => true,
        (Some((end, _)), Some((replied, Some(code)))) => {
            code != ErrorCode::StaleLease.name() || context.cut(&run.proc, *end, *replied).is_some()
        }
        (None, _) => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_job_that_never_runs() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1);
        sample.dumped(1, job("ready", 0));
        sample.breaks(&["S2"]);
    }

    #[test]
    fn detects_a_succeeded_job_that_no_handler_completed() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 2, 3, "retry").reported(4);
        sample.dumped(1, job("succeeded", 1));
        sample.breaks(&["S2"]);
    }

    #[test]
    fn job_counts_as_completed_if_its_report_was_refused_after_a_reconnect() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 2, 3, "done").refused_report(9);
        sample.remove_from_dump(1);
        sample.cut("worker-1", 5);
        sample.breaks(&[]);
    }
}
