//! Applies a new request to an older job with the same unique key, so that the newest payload wins.
//!
//! A waiting job is updated in place. A running job cannot be updated, so the new job is enqueued separately
//! and the old job never starts again. The [`unique`](super::unique) module decides which case applies.

use std::sync::Arc;

use crate::id::JobId;
use crate::job::{Job, JobOptions, JobSpec, JobState, Payload};
use crate::queue::admin::RemovedJob;
use crate::queue::command::Known;
use crate::queue::groups::Groups;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::running::leases::LeaseNo;
use crate::store::keys::JobPosition;
use crate::time::{Now, Timestamp};
use crate::unique::OnConflict;

/// Limits how far the `debounce` policy can postpone a job, as a multiple of the job's delay. Otherwise a
/// steady stream of requests could postpone it for ever.
const DEBOUNCE_DELAYS_MAX: u64 = 10;

/// The prefix of the cancellation reason for a job that a newer job has replaced. The reason is stored while
/// the job still runs, so the replacement survives a restart.
const REPLACED: &str = "replaced by job ";

impl Queue {
    /// Updates a waiting job with the payload or due time of a new request, according to the request's
    /// `on_conflict` policy.
    pub(crate) fn update_waiting(
        &mut self,
        now: Timestamp,
        id: &JobId,
        known: Known,
        new: &JobSpec,
        fx: &mut EffectsBuilder,
    ) {
        let Some(how) = new.unique().map(|unique| unique.on_conflict) else { return };
        let Some(RemovedJob { place: Some(place), job: old }) = self.remove_job(id, known) else { return };
        let mut job = Job::clone(&old);
        let group_by = self.ready.groups().group_by.as_deref();
        let options = job.options.get_or_insert_default();
        update_content(how, &mut job.kind, &mut job.payload, options, new, group_by);
        let is_timer = matches!(place, JobPosition::Timer { .. });
        let due = new.run_at.after(now);
        // Reset the attempts only if the kind or payload has changed. An unchanged job keeps its backoff,
        // because repeated requests would otherwise retry it endlessly without a pause.
        if (job.kind != old.kind || job.payload != old.payload) && job.past.take().is_some() {
            job.run_at = job.run_at.min(if is_timer { due } else { now });
            // Restart the debounce period, because every further request would otherwise start the job at
            // once. A job with steps or output keeps its enqueue time, because the ids of its children and
            // the keys of its output depend on that time.
            if how == OnConflict::Debounce && !job.has_steps() && !job.has_output() {
                job.enqueued_at = now;
            }
        }
        if how == OnConflict::Debounce {
            let latest = job.enqueued_at.plus_ms(due.since_ms(now).saturating_mul(DEBOUNCE_DELAYS_MAX));
            let backoff = Some(job.run_at).filter(|_| job.attempts() > 0);
            job.run_at = due.min(latest).max(backoff.unwrap_or_default());
        } else if how == OnConflict::Reschedule {
            job.run_at = due;
        }
        if how.changes_time() || is_timer || !fits_place(self.ready.groups(), place, &old, &job) {
            self.move_to_timer(place, Arc::new(job), fx);
        } else {
            self.make_ready_again(place, Arc::new(job), fx);
        }
    }

    /// Ensures that a running or retrying job never starts again, because the job `successor` replaces it. A
    /// job with steps and the setting `rerun` goes on instead.
    pub(crate) fn supersede(
        &mut self,
        now: Now,
        id: &JobId,
        known: Known,
        successor: JobId,
        fx: &mut EffectsBuilder,
    ) {
        if let Some(no) = self.lease_no(id) {
            self.supersede_running(no, successor, fx);
        } else if !self.reruns.has_begun(id)
            && let Some(RemovedJob { place: Some(place), mut job }) = self.remove_job(id, known)
        {
            let reason = format!("{REPLACED}{successor}");
            Arc::make_mut(&mut job).past_mut().reason.clone_from(&reason);
            match job.on_cancel() {
                Some(_) => self.wake_to_compensate(now, place, job, fx),
                None => self.finish(now, place, job, JobState::Cancelled, reason, fx),
            };
        }
    }

    /// Ensures that the job with this lease ends as cancelled unless its attempt succeeds.
    pub(crate) fn supersede_running(&mut self, no: LeaseNo, successor: JobId, fx: &mut EffectsBuilder) {
        let lease = self.leases.get_mut(no);
        Arc::make_mut(&mut lease.job).past_mut().reason = format!("{REPLACED}{successor}");
        let (place, job) = (lease.place, Arc::clone(&lease.job));
        self.rewrite(place, &job, fx);
    }
}

/// Whether a ready job can stay at its position in the store after an update. The position depends on the
/// job's group, and sometimes on its kind.
fn fits_place(groups: &Groups, place: JobPosition, old: &Job, job: &Job) -> bool {
    let is_plain = matches!(place, JobPosition::Ready { .. }) && !groups.takes(job);
    job.group() == old.group() && (job.kind == old.kind || is_plain || groups.keeps_place(place, job))
}

/// Returns the reason to record for a running job that a newer job has replaced, or `None` if it was not
/// replaced.
pub(crate) fn replaced_reason(job: &Job) -> Option<&str> {
    Some(job.past.as_ref()?.reason.as_str()).filter(|reason| reason.starts_with(REPLACED))
}

/// Whether the job `successor` has replaced a running job.
pub(crate) fn is_replaced_by(job: &Job, successor: JobId) -> bool {
    replaced_reason(job).is_some_and(|reason| reason.ends_with(&successor.to_string()))
}

/// Resolves a conflict between two jobs of one request that have the same unique key, by updating `earlier`
/// from `new`.
pub(crate) fn update_spec(how: OnConflict, earlier: &mut JobSpec, new: &JobSpec, group_by: Option<&str>) {
    let options: &mut JobOptions = earlier.options.get_or_insert_with(Box::default);
    update_content(how, &mut earlier.kind, &mut earlier.payload, options, new, group_by);
    if how.changes_time() {
        earlier.run_at = new.run_at;
    }
}

/// Copies the payload, kind, subject, derived group and expiry from a new request. The conflict policy
/// decides which of them are copied.
fn update_content(
    how: OnConflict,
    kind: &mut String,
    payload: &mut Payload,
    options: &mut JobOptions,
    new: &JobSpec,
    group_by: Option<&str>,
) {
    let new_options = new.options.as_deref();
    let expires_at = new_options.and_then(|options| options.expires_at);
    if how.changes_time() {
        options.expires_at = expires_at;
    } else if how.changes_payload() {
        // The job keeps its due time, so never move its expiry earlier. It could otherwise expire before it
        // is due.
        options.expires_at = options.expires_at.zip(expires_at).map(|(old, new)| old.max(new));
    }
    if !how.changes_payload() {
        return;
    }
    if group_by.is_some_and(|path| options.group() == payload.group_at(path).as_deref()) {
        options.set_group(new_options.and_then(JobOptions::group).map(str::to_owned));
    }
    // An erasure must find the payload by the subject that it came with.
    options.meta.set_subject(new.meta().subject().map(str::to_owned));
    kind.clone_from(&new.kind);
    payload.clone_from(&new.payload);
}
