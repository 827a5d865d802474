//! S12: a queue's counters match the number of its jobs in each state.

use std::collections::BTreeMap;

use windlass_core::job::JobState;

use super::{Found, Property};
use crate::life::RunContext;

/// Checks that each queue's counters match the jobs that the server lists at the end of the run.
#[derive(Debug)]
pub(super) struct Conservation;

impl Property for Conservation {
    fn name(&self) -> &'static str {
        "S12 counters match the jobs"
    }

    fn end(&mut self, context: &RunContext, found: &mut Found<'_>) {
        let none = BTreeMap::new();
        for (queue, counters) in &context.dump.counters {
            let counted = context.dump.counted.get(queue).unwrap_or(&none);
            for state in JobState::ALL {
                let (says, is) = (counters.get(&state).unwrap_or(&0), counted.get(&state).unwrap_or(&0));
                if says != is {
                    found.add(None, format!("queue {queue} counts {says} {state} jobs and has {is}"));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_queue_counter_that_differs_from_the_number_of_jobs() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "dead").reported(21);
        sample.dumped(1, job("dead", 1));
        sample.counter("default", "running", 1);
        sample.breaks(&["S12"]);
    }
}
