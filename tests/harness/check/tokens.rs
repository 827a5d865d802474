//! S4: a job's token increases with every delivery, even across restarts, and no token is delivered twice.

use super::{Found, IN_FLIGHT_MAX_US, Property};
use crate::life::{Life, RunContext};

/// Checks the order of each job's tokens.
#[derive(Debug)]
pub(super) struct Tokens;

impl Property for Tokens {
    fn name(&self) -> &'static str {
        "S4 tokens increase"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        for run in life.runs.iter().filter(|run| run.starts > 1) {
            found.add(Some(life.id), format!("{:?} was delivered {} times", run.token, run.starts));
        }
        for (index, lower) in life.runs.iter().enumerate() {
            let late = |higher: &crate::life::Run| {
                // A run with a lower token may legitimately start later, because its delivery may have been
                // in flight or buffered in a suspended process.
                lower.start > higher.start + IN_FLIGHT_MAX_US
                    && !context.disturbed(&lower.proc, higher.start, lower.start)
                    && context.cut(&lower.proc, higher.start, lower.start).is_none()
            };
            if let Some(higher) = life.runs[index + 1..].iter().find(|higher| late(higher)) {
                found.add(Some(life.id), format!("{:?} came after {:?}", lower.token, higher.token));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_lease_token_that_is_delivered_twice() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "done").reported(21);
        sample.job(1).run((1, 1), 1, 30, 40, "done").reported(41);
        sample.dumped(1, job("succeeded", 1).token(1, 1));
        sample.breaks(&["S4"]);
    }

    #[test]
    fn detects_a_lease_token_that_is_lower_than_an_earlier_one() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((2, 1), 2, 10, 20, "retry").reported(21);
        sample.job(1).run((1, 7), 1, 9_000, 9_010, "retry").refused_report(9_011);
        sample.job(1).run((3, 1), 3, 9_500, 9_510, "done").reported(9_511);
        sample.dumped(1, job("succeeded", 3).token(3, 1));
        sample.breaks(&["S4"]);
    }
}
