//! Property S7: a job's attempts are numbered 1, 2, 3 … in delivery order and never exceed the job's limit. A
//! number is repeated only if the earlier run did not count as an attempt.

use windlass_core::job::JobState;
use windlass_core::limits::CRASHES_MAX;

use super::{Found, Property};
use crate::life::{Life, Run, RunContext};

/// The process name of the server in fault events.
const SERVER: &str = "server";

/// Checks the attempt numbers of each job.
#[derive(Debug)]
pub(super) struct Attempts;

impl Property for Attempts {
    fn name(&self) -> &'static str {
        "S7 attempts are counted correctly"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        let retried = life.had(crate::history::Verb::Retry);
        for run in &life.runs {
            if run.attempt == 0 || run.attempt > run.max_attempts && !retried {
                found.add(Some(life.id), format!("attempt {} of {}", run.attempt, run.max_attempts));
            }
        }
        for (at, new) in life.runs.iter().enumerate().skip(1).filter(|_| !retried) {
            let old = &life.runs[at - 1];
            let allowed = if old.end.as_ref().is_some_and(|(at, _)| life.may_be_new_after(*at)) {
                1
            } else if is_free(old, new, context) {
                unconfirmed(&life.runs[..at], new, context).map(|run| run.attempt).fold(old.attempt, u32::min)
            } else if may_be_spared(&life.runs[..at - 1], old) || is_redelivered(life, old) {
                old.attempt
            } else {
                old.attempt + 1
            };
            if new.attempt < allowed {
                found.add(
                    Some(life.id),
                    format!(
                        "attempt {} with {:?} after attempt {} with {:?}",
                        new.attempt, new.token, old.attempt, old.token
                    ),
                );
            }
        }
        let Some(kept) = context.dump.jobs.get(&life.id).filter(|_| !retried) else { return };
        if life.runs.windows(2).any(|pair| pair[1].attempt < pair[0].attempt) {
            // The attempt number went down. Either the id was reused for a new job, or the loop above has
            // already reported the violation.
            return;
        }
        let used = life.runs.iter().filter(|run| matches!(run.recorded(), Some("done" | "retry" | "dead")));
        let used = used.map(|run| run.attempt).max().unwrap_or(0);
        if matches!(kept.state, JobState::Dead | JobState::Succeeded) && kept.attempt < used {
            found.add(
                Some(life.id),
                format!("{used} attempts were used, but the server counts {}", kept.attempt),
            );
        }
    }
}

/// Returns whether the run `old` may have ended without using up an attempt. That is the case if the job was
/// snoozed or released, or if a server fault may have lost the lease before it was durable.
fn is_free(old: &Run, new: &Run, context: &RunContext) -> bool {
    let given_back = match &old.end {
        Some((_, verdict)) => verdict == "snooze",
        None => old.stopped.is_some() || matches!(old.report, Some((_, None))),
    };
    let orderly =
        context.faults(&old.proc, old.start, new.start).any(|event| event.what.as_deref() == Some("term"));
    given_back || orderly || context.disturbed(SERVER, old.start.saturating_sub(1_000_000), new.start)
}

/// Returns whether `run` may have lost its worker with `redeliver`, which only the jobs of schedules have.
fn is_redelivered(life: &Life, run: &Run) -> bool {
    life.firing.is_some() && run.recorded().is_none()
}

/// Returns whether `run` may have lost its worker when one more loss would make the job dead. Such a loss
/// uses no attempt if another job may have caused it.
fn may_be_spared(earlier: &[Run], run: &Run) -> bool {
    // Count the losses by the attempt number, because a delivery to a suspended worker leaves no run.
    let failures = earlier.iter().filter(|run| run.recorded() == Some("retry")).count();
    run.recorded().is_none() && run.attempt as usize >= failures + CRASHES_MAX as usize
}

/// Returns the last of the `earlier` runs if a server fault before the run `new` may have lost them. The
/// embedded store delivers a job before the previous outcome is durable, so one fault can lose several.
fn unconfirmed<'a>(
    earlier: &'a [Run],
    new: &'a Run,
    context: &'a RunContext,
) -> impl Iterator<Item = &'a Run> {
    earlier.iter().rev().take_while(|run| {
        run.recorded().is_none() && context.disturbed(SERVER, run.start.saturating_sub(1_000_000), new.start)
    })
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_repeated_attempt_number() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "retry").reported(21);
        sample.job(1).run((1, 2), 1, 30, 40, "done").reported(41);
        sample.dumped(1, job("succeeded", 1).token(1, 2));
        sample.breaks(&["S7"]);
    }

    #[test]
    fn server_crash_may_lose_several_attempts_unless_they_were_confirmed() {
        for (is_confirmed, violations) in [(false, &[][..]), (true, &["S7"])] {
            let mut sample = Sample::default();
            let first = sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "retry");
            if is_confirmed {
                first.reported(21)
            } else {
                first.refused_report(61)
            };
            sample.job(1).run((1, 2), 2, 30, 40, "done").refused_report(62);
            sample.nemesis("server", "kill", 35);
            sample.job(1).run((2, 1), 1, 70, 80, "done").reported(81);
            sample.dumped(1, job("succeeded", 1).token(2, 1));
            sample.breaks(violations);
        }
    }

    #[test]
    fn attempt_number_may_repeat_only_from_the_third_lost_worker() {
        for (runs, violations) in [
            (&["lost", "lost", "lost"][..], &[][..]),
            (&["unseen", "failed", "lost", "lost"], &[]),
            (&["lost", "lost"], &["S7"]),
            (&["failed", "lost", "lost"], &["S7"]),
            (&["lost", "lost", "failed"], &["S7"]),
        ] {
            let (mut sample, last) = (Sample::default(), runs.len() as u32);
            sample.job(1).enqueued(0, 1);
            for (attempt, outcome) in (1..).zip(runs).filter(|(_, outcome)| **outcome != "unseen") {
                let at = u64::from(attempt) * 10;
                let run = sample.job(1).run((1, at), attempt, at, at + 1, "retry");
                if *outcome == "lost" {
                    run.refused_report(at + 2)
                } else {
                    run.reported(at + 2)
                };
            }
            sample.job(1).run((1, 90), last, 90, 91, "done").reported(92);
            sample.dumped(1, job("succeeded", last).token(1, 90));
            sample.breaks(violations);
        }
    }

    #[test]
    fn job_of_a_schedule_may_repeat_an_attempt_only_after_a_lost_worker() {
        for (is_lost, violations) in [(true, &[][..]), (false, &["S7"])] {
            let mut sample = Sample::default();
            let first = sample.job(1).firing("often", 1_000).run((1, 1), 1, 10, 20, "retry");
            if is_lost {
                first.refused_report(21)
            } else {
                first.reported(21)
            };
            sample.job(1).run((1, 2), 1, 30, 40, "done").reported(41);
            sample.remove_from_dump(1);
            sample.schedule("often", 1_000, 1, 0, 1_000);
            sample.breaks(violations);
        }
    }

    #[test]
    fn detects_an_attempt_beyond_the_limit() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 21, 10, 20, "done").reported(21);
        sample.dumped(1, job("succeeded", 21).token(1, 1));
        sample.breaks(&["S7"]);
    }

    #[test]
    fn attempt_number_may_repeat_after_a_snooze() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1).run((1, 1), 1, 10, 20, "snooze").reported(21);
        sample.job(1).run((1, 2), 1, 30, 40, "done").reported(41);
        sample.dumped(1, job("succeeded", 1).token(1, 2));
        sample.breaks(&[]);
    }
}
