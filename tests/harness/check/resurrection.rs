//! S6: a finished job is not delivered again unless a client retries it.

use windlass_core::job::JobState;

use super::{Found, IN_FLIGHT_MAX_US, Property};
use crate::history::{Kind, Verb};
use crate::life::{Life, RunContext};

/// Checks that no job runs after it has finished.
#[derive(Debug)]
pub(super) struct Resurrection;

impl Property for Resurrection {
    fn name(&self) -> &'static str {
        "S6 no resurrection"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        if life.had(Verb::Retry) || life.had(Verb::Delete) {
            return;
        }
        // A larger token means a later delivery, regardless of when its handler started.
        for (index, last) in life.runs.iter().enumerate() {
            if !matches!(last.recorded(), Some("done" | "dead")) {
                continue;
            }
            if last.end.as_ref().is_some_and(|(at, _)| life.may_be_new_after(*at)) {
                continue;
            }
            if let Some(newer) = life.runs.get(index + 1) {
                found.add(
                    Some(life.id),
                    format!(
                        "the job was {:?} with {:?} and was delivered again with {:?}",
                        last.recorded(),
                        last.token,
                        newer.token
                    ),
                );
            }
        }
        let cancelled = life.orders(Verb::Cancel).filter(|asked| asked.replied.1 == Kind::Ok);
        let cancelled =
            cancelled.filter(|asked| asked.what == JobState::Cancelled.name()).map(|asked| asked.replied.0);
        for at in cancelled.chain(life.ended.iter().map(|(at, _)| *at)) {
            let late = life.runs.iter().find(|run| {
                run.start > at.saturating_add(IN_FLIGHT_MAX_US)
                    && !context.disturbed(&run.proc, at, run.start)
                    && context.cut(&run.proc, at, run.start).is_none()
            });
            if let Some(run) = late {
                found.add(
                    Some(life.id),
                    format!("the job had finished before the run with {:?} started", run.token),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_finished_job_that_runs_again() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "done").reported(21);
        sample.job(1).run((1, 2), 2, 30, 40, "done").reported(41);
        sample.dumped(1, job("succeeded", 2).token(1, 2));
        sample.breaks(&["S6"]);
    }

    #[test]
    fn detects_a_cancelled_job_that_runs() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).cancelled(2, 3).run((1, 1), 1, 6_000, 6_010, "done").reported(6_011);
        sample.remove_from_dump(1);
        sample.breaks(&["S6"]);
    }

    #[test]
    fn finished_job_may_run_again_if_its_enqueue_was_resent() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 35).run((1, 1), 1, 10, 20, "done").reported(21);
        sample.nemesis("server", "kill", 25);
        sample.job(1).run((2, 1), 1, 30, 40, "done").reported(41);
        sample.dumped(1, job("succeeded", 1).token(2, 1));
        sample.breaks(&[]);
    }

    #[test]
    fn finished_job_may_run_again_after_a_manual_retry() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "dead").reported(21).retried(25, 26);
        sample.job(1).run((1, 2), 2, 30, 40, "done").reported(41);
        sample.dumped(1, job("succeeded", 2).token(1, 2));
        sample.breaks(&[]);
    }
}
