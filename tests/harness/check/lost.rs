//! S1: a confirmed job is never lost, a refused job never exists, and no job exists that was never enqueued.

use std::collections::HashSet;

use windlass_core::id::JobId;
use windlass_core::job::JobState;

use super::{Found, Property};
use crate::history::{Kind, Verb};
use crate::life::{Life, RunContext};

/// Checks for lost and unexpected jobs. It tracks which of the jobs on the server also appear in the history.
#[derive(Debug, Default)]
pub(super) struct Lost {
    known: HashSet<JobId>,
}

impl Property for Lost {
    fn name(&self) -> &'static str {
        "S1 no confirmed job is lost"
    }

    fn life(&mut self, life: &Life, context: &RunContext, found: &mut Found<'_>) {
        let kept = context.dump.jobs.get(&life.id);
        if kept.is_some() {
            self.known.insert(life.id);
        }
        let enqueued = life.asked.iter().filter(|asked| asked.f == Verb::Enqueue);
        let (mut any, mut refused) = (false, true);
        for asked in enqueued {
            (any, refused) = (true, refused && asked.replied.1 == Kind::Fail);
        }
        if any && refused && (kept.is_some() || !life.runs.is_empty()) {
            found.add(Some(life.id), "the job exists although its enqueue was refused".to_owned());
        }
        if !life.is_confirmed() || kept.is_some() || life.had(Verb::Delete) {
            return;
        }
        let is_kept = life.orders(Verb::Enqueue).any(|asked| asked.kept);
        if is_kept {
            found.add(Some(life.id), "the job is missing although it has a retention time".to_owned());
        } else if !may_be_deleted(life) {
            found.add(
                Some(life.id),
                "the job is missing although it was confirmed and never finished".to_owned(),
            );
        }
    }

    fn end(&mut self, context: &RunContext, found: &mut Found<'_>) {
        for (id, job) in &context.dump.jobs {
            if !self.known.contains(id) && job.firing.is_none() {
                found.add(Some(*id), "the job exists although it was never enqueued".to_owned());
            }
            if job.listed != 1 {
                found.add(Some(*id), format!("the server lists it {} times", job.listed));
            }
        }
    }
}

/// Returns whether the job may have succeeded, been cancelled or expired, after which the server is allowed
/// to delete it.
fn may_be_deleted(life: &Life) -> bool {
    let done = |run: &crate::life::Run| run.end.as_ref().is_some_and(|(_, verdict)| verdict == "done");
    let is_deletable = |what: &str| {
        [JobState::Succeeded, JobState::Cancelled, JobState::Expired].iter().any(|s| s.name() == what)
    };
    life.runs.iter().any(done)
        || life.had(Verb::Cancel)
        || life.ended.iter().any(|(_, what)| is_deletable(what))
}

#[cfg(test)]
mod tests {
    use crate::check::sample::{Sample, job};

    #[test]
    fn detects_a_lost_job() {
        let mut sample = Sample::default();
        sample.job(1).enqueued(0, 1);
        sample.remove_from_dump(1);
        // The lost job never ran, so it also violates S2 (every job finishes).
        sample.breaks(&["S1", "S2"]);
        let mut kept = Sample::default();
        kept.job(1).enqueued_kept(0, 1).run((1, 1), 1, 2, 3, "done").reported(4);
        kept.remove_from_dump(1);
        kept.breaks(&["S1"]);
    }

    #[test]
    fn detects_a_job_that_exists_without_a_successful_enqueue() {
        let mut sample = Sample::default();
        sample.job(1).refused(0, 1);
        sample.dumped(1, job("succeeded", 1)).job(1).run((1, 1), 1, 2, 3, "done").reported(4);
        sample.breaks(&["S1"]);
        let mut sample = Sample::default();
        sample.dumped(9, job("dead", 1));
        sample.breaks(&["S1"]);
    }
}
