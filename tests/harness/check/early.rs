//! S8: no job starts before it is due, as measured by the clocks of the producer and the worker.

use super::{Found, Property};
use crate::history::Verb;
use crate::life::{Life, RunContext};

/// The tolerance in microseconds: 1 ms because the server truncates to milliseconds, and 1 ms for the
/// difference between the two clocks.
const CLOCKS_US: u64 = 2_000;

/// Checks the start times of each delayed job.
#[derive(Debug)]
pub(super) struct Early;

impl Property for Early {
    fn name(&self) -> &'static str {
        "S8 never early"
    }

    fn life(&mut self, life: &Life, _: &RunContext, found: &mut Found<'_>) {
        if life.had(Verb::Retry) {
            return;
        }
        let Some(asked) = life.asked.iter().find(|asked| asked.f == Verb::Enqueue) else { return };
        for run in &life.runs {
            let due = asked.after_ms.map_or(0, |ms| asked.invoked + ms * 1_000);
            if run.start + CLOCKS_US < due {
                found.add(
                    Some(life.id),
                    format!("started {} µs before its delay had passed", due - run.start),
                );
            }
            if let Some(at) = asked.run_at.filter(|at| run.start_wall < *at) {
                found.add(
                    Some(life.id),
                    format!("started {} ms before its scheduled time", at - run.start_wall),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_job_that_starts_early() {
        let mut sample = Sample::default();
        sample.job(1).enqueued_after(0, 1, 500).run((1, 1), 1, 490, 495, "done").reported(496);
        sample.dumped(1, job("succeeded", 1).token(1, 1));
        sample.breaks(&["S8"]);
        let mut sample = Sample::default();
        sample.job(1).enqueued_after(0, 1, 500).run((1, 1), 1, 500, 505, "done").reported(506);
        sample.dumped(1, job("succeeded", 1).token(1, 1));
        sample.breaks(&[]);
    }
}
