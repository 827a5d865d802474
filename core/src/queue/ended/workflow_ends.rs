//! Reports to the workflow coordinator what becomes of jobs that belong to a workflow or have steps. A report
//! is written in the same commit as the change, so it is neither lost nor repeated.

use crate::ends::{self, JobEnd, Outcome};
use crate::job::{Job, JobState};
use crate::queue::effect::QueueOutput;
use crate::queue::machine::{EffectsBuilder, Queue, WITH_BATCH};
use crate::store::keys::{End, JobPosition};
use crate::time::Timestamp;

impl EffectsBuilder {
    fn report_end(&mut self, end: JobEnd) {
        self.size.add(end.bytes());
        self.job_ends.push(end);
    }

    fn report_member(&mut self, job: &Job, was_dead: bool, outcome: impl FnOnce() -> Outcome) {
        if let Some(of) = job.membership() {
            self.report_end(JobEnd::Member { of, job: job.id, was_dead, outcome: outcome() });
        }
    }

    /// Reports that a job will not run again, if it has steps. `is_erased` is true if it leaves the store.
    pub(crate) fn report_steps(&mut self, job: &Job, is_erased: bool) {
        if job.has_steps() || is_erased && job.has_output() {
            self.report_end(JobEnd::Steps { job: job.id, enqueued_at: job.enqueued_at, is_erased });
        }
    }

    /// Reports that a compensation or a failure hook will undo a job, so that its children so far are
    /// cancelled.
    pub(crate) fn report_woken(&mut self, job: &Job, at: Timestamp) {
        self.report_end(JobEnd::Woken { job: job.id, enqueued_at: job.enqueued_at, at });
    }

    /// Reports that a job is cancelled without compensation, which also applies to its children.
    pub(crate) fn report_terminated(&mut self, job: &Job) {
        if job.has_steps() {
            self.report_end(JobEnd::Terminated { job: job.id, enqueued_at: job.enqueued_at });
        }
    }

    /// Reports that a job's record is removed from `place`. A deleted job that was waiting or dead counts as
    /// cancelled.
    #[inline]
    pub(crate) fn report_erased(&mut self, place: JobPosition, job: &Job, end: End) {
        if job.options.is_none() {
            return;
        }
        if end == End::Deleted && !matches!(place, JobPosition::Kept { .. }) {
            self.report_member(job, matches!(place, JobPosition::Dead { .. }), || Outcome::Cancelled);
        }
        self.report_steps(job, true);
    }
}

impl Queue {
    /// Reports that a job has reached a final state.
    #[inline]
    pub(crate) fn report_ended(&self, job: &Job, state: JobState, fx: &mut EffectsBuilder) {
        if job.options.is_none() {
            return;
        }
        if state == JobState::Dead
            && job.on_cancel().is_some()
            && let Some(of) = job.membership()
        {
            fx.report_end(JobEnd::Compensates(of.workflow));
        }
        fx.report_member(job, false, || match state {
            JobState::Succeeded => Outcome::Succeeded(job.past.as_ref().and_then(|past| past.result.clone())),
            JobState::Dead => Outcome::dead(self.show(job, state).reason),
            _ => Outcome::Cancelled,
        });
    }

    /// Reports that a job is made ready, if it was dead.
    pub(crate) fn report_retried(&mut self, from: Option<JobPosition>, job: &Job, fx: &mut EffectsBuilder) {
        if matches!(from, Some(JobPosition::Dead { .. })) && job.membership().is_some() {
            fx.report_member(job, true, || Outcome::Retried);
            // The job may add to its batch, which the coordinator refuses until it can read this report.
            self.commits.hold_deliveries();
        }
    }

    /// Adds the collected reports to the current batch.
    #[inline]
    pub(crate) fn write_job_ends(&self, fx: &mut EffectsBuilder) {
        if fx.job_ends.is_empty() {
            return;
        }
        let (ended, ticket) = (std::mem::take(&mut fx.job_ends), self.commits.current());
        fx.writes.extend(ends::records(&self.name, self.record.no, self.config.epoch, ticket, &ended));
        fx.outs.push((WITH_BATCH, QueueOutput::JobsEnded));
    }
}
