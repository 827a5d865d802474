//! S11: a dead job stays dead until a client retries, cancels or deletes it.

use windlass_core::job::JobState;

use super::{Found, Property};
use crate::history::Verb;
use crate::life::{Life, Run, RunContext};

/// Checks that each job that became dead is still dead at the end of the run.
#[derive(Debug)]
pub(super) struct DeadStay;

impl Property for DeadStay {
    fn name(&self) -> &'static str {
        "S11 dead jobs stay"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        let ordered = [Verb::Retry, Verb::Delete, Verb::Cancel].into_iter().any(|f| life.had(f));
        let seen_dead = life.ended.iter().any(|(_, what)| what == JobState::Dead.name());
        if ordered || !(seen_dead || life.runs.iter().any(is_last)) {
            return;
        }
        let state = context.dump.jobs.get(&life.id).map(|job| job.state);
        if state != Some(JobState::Dead) {
            let now = state.map_or("missing", JobState::name);
            found.add(Some(life.id), format!("the job was dead and is now {now}"));
        }
    }
}

/// Returns whether the server accepted a report of this run that makes the job dead.
fn is_last(run: &Run) -> bool {
    match run.recorded() {
        Some("dead") => true,
        Some("retry") => run.attempt >= run.max_attempts,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_dead_job_that_is_missing() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "dead").reported(21);
        sample.dumped(1, job("dead", 1));
        sample.breaks(&[]);
        sample.remove_from_dump(1);
        // A missing job also violates S1 (no job is lost) and S2 (every job finishes).
        sample.breaks(&["S1", "S2", "S11"]);
    }

    #[test]
    fn detects_a_dead_job_that_changed_state_without_a_client_request() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "dead").reported(21);
        sample.dumped(1, job("expired", 1));
        sample.breaks(&["S11"]);
    }
}
