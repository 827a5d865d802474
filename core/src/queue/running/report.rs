//! Ends attempts when a worker reports an outcome and ends jobs that expire.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use super::cancel::must_wake;
use super::leases::Lease;
use crate::attempt_log::without_log;
use crate::failure;
use crate::id::{JobId, RequestId};
use crate::job::{AttemptOutcome, Job, JobState, OnCancel, Payload, clip, encode_job};
use crate::limits;
use crate::queue::JobWarning;
use crate::queue::admission::replace::replaced_reason;
use crate::queue::effect::{QueueOutput, Reply};
use crate::queue::ended::hooks;
use crate::queue::machine::{EffectsBuilder, JobSlot, Queue};
use crate::queue::waiting::window::WaitingJob;
use crate::requests::ErrorCode;
use crate::retry::mix;
use crate::store::keys::{self, JobPosition};
use crate::time::Now;
use crate::wire::{ReportResult, Token, Verdict};

/// The remark on the attempt of a job that has succeeded despite a cancellation.
const TOO_LATE_TO_CANCEL: &str = "a cancellation was requested, but the handler finished its work";

impl Queue {
    pub(crate) fn report(
        &mut self,
        now: Now,
        reply: RequestId,
        outcomes: Vec<(JobId, Token, Verdict)>,
        fx: &mut EffectsBuilder,
    ) {
        let mut results = Vec::with_capacity(outcomes.len());
        for (id, token, verdict) in outcomes {
            self.split_batch(fx);
            let Some(lease) = self.lease_with_token(&id, token) else {
                results.push(ReportResult::Refused(ErrorCode::StaleLease));
                continue;
            };
            match &verdict {
                Verdict::Snooze { .. } | Verdict::Throttle { .. } => self.forget_wait(&id, fx),
                Verdict::Retry { error, .. } | Verdict::Dead { error } if lease.reported.is_some() => {
                    self.log_failure(&id, error, fx);
                }
                _ => {}
            }
            self.end_attempt(now, &id, verdict, fx);
            results.push(ReportResult::Recorded);
        }
        fx.reply(reply, Reply::Reported(results));
    }

    pub(crate) fn explain_delay(&mut self, id: &JobId, token: Token, reason: String) {
        if let Some(lease) = self.lease_with_token(id, token) {
            lease.delay_reason = Some(clip(reason, limits::PROGRESS_BYTES_MAX).into());
        }
    }

    pub(crate) fn end_attempt(&mut self, now: Now, id: &JobId, verdict: Verdict, fx: &mut EffectsBuilder) {
        let Some(mut lease) = self.end_lease(id, fx) else { return };
        if let Some(permit) = lease.suspect.take().filter(|_| verdict != Verdict::Released) {
            permit.survived();
        }
        // An AMQP consumer cannot throttle a group. Its verdict is a delayed return that counts as a release.
        let is_return = matches!(verdict, Verdict::Throttle { .. }) && lease.worker.is_amqp();
        if matches!(verdict, Verdict::Throttle { .. }) && !is_return {
            let throttles = &mut Arc::make_mut(&mut lease.job).meta_mut().run.throttles;
            *throttles = throttles.saturating_add(1);
        }
        // Throttle the group even if the job is cancelled or ends.
        let throttled_ms = match verdict {
            Verdict::Throttle { ms } if lease.job.group().is_some() && !is_return => {
                Some(ms.min(limits::THROTTLE_MS_MAX))
            }
            _ => None,
        };
        if let Some(ms) = throttled_ms {
            self.ready.throttle_group(&lease.job, ms);
        }
        if !lease.cancel && !matches!(verdict, Verdict::Done(_)) && must_wake(&lease.job) {
            let reason = with_error("cancelled, and woken to compensate", &verdict);
            self.record_attempt(now, &mut lease, AttemptOutcome::Cancelled, reason);
            self.wake_to_compensate(now, lease.place, lease.job, fx);
            return;
        }
        if lease.job.has_output() && matches!(verdict, Verdict::Done(_)) {
            crate::output::stored::name_successful_run(Arc::make_mut(&mut lease.job), lease.token);
        }
        match unless_cancelled(&lease, verdict) {
            Verdict::Done(result) => self.succeed(now, lease, result, fx),
            Verdict::Retry { error, retry_in_ms } => self.fail(now, lease, error, retry_in_ms, fx),
            // An AMQP message that returns at once keeps its position, even if that does not count as a
            // release.
            Verdict::Throttle { ms } | Verdict::Snooze { ms }
                if throttled_ms.is_some() || ms == 0 && !is_return && lease.worker.is_amqp() =>
            {
                let reason = lease.take_delay_reason();
                self.record_attempt(now, &mut lease, AttemptOutcome::Snoozed, reason);
                self.make_ready_again(lease.place, lease.job, fx);
            }
            Verdict::Snooze { ms } | Verdict::Throttle { ms } => {
                let outcome = if is_return { AttemptOutcome::Released } else { AttemptOutcome::Snoozed };
                let reason = lease.take_delay_reason();
                self.record_attempt(now, &mut lease, outcome, reason);
                Arc::make_mut(&mut lease.job).run_at = now.wall.plus_ms(ms.min(limits::DELAY_MS_MAX));
                self.delay(lease.place, lease.job, fx);
            }
            Verdict::Dead { error } => {
                self.record_attempt(now, &mut lease, AttemptOutcome::Failed, error.clone());
                self.totals.failed += 1;
                let reason = failure::clip(without_log(&error).to_owned(), limits::ERROR_BYTES_MAX);
                self.mark_dead(now, lease.place, lease.job, reason, fx);
            }
            Verdict::Cancelled { reason } => {
                self.record_attempt(now, &mut lease, AttemptOutcome::Cancelled, reason.clone());
                self.finish(now, lease.place, lease.job, JobState::Cancelled, reason, fx);
            }
            Verdict::Released => {
                self.record_attempt(now, &mut lease, AttemptOutcome::Released, String::new());
                self.make_ready_again(lease.place, lease.job, fx);
            }
        }
    }

    /// Removes a job's lease. The caller must update the job's record.
    pub(crate) fn end_lease(&mut self, id: &JobId, fx: &mut EffectsBuilder) -> Option<Lease> {
        let Entry::Occupied(slot) = self.slots.entry(*id) else { return None };
        let JobSlot::Running(no) = *slot.get() else { return None };
        slot.remove();
        let mut lease = self.leases.remove(no);
        self.reruns.ended(&lease.job);
        // The job may have been replaced before it saved its first step.
        if self.reruns.pauses(&lease.job) && replaced_reason(&lease.job).is_some() {
            Arc::make_mut(&mut lease.job).past_mut().reason.clear();
        }
        self.ready.ended(lease.place, &lease.job, lease.started_at);
        if let Some(first) = lease.lease_batch {
            self.lease_batches.end(first, lease.token);
        }
        if lease.has_own_record {
            fx.delete(keys::lease_key(self.record.no, id));
        }
        Some(lease)
    }

    fn succeed(&mut self, now: Now, mut lease: Lease, result: Option<Payload>, fx: &mut EffectsBuilder) {
        let remark = if lease.cancel { TOO_LATE_TO_CANCEL.to_owned() } else { String::new() };
        self.record_attempt(now, &mut lease, AttemptOutcome::Succeeded, remark);
        let result = result.map(storable_result);
        let note = result.as_ref().and_then(Payload::as_note).unwrap_or_default().to_owned();
        Arc::make_mut(&mut lease.job).past_mut().result = result;
        self.totals.succeeded += 1;
        self.finish(now, lease.place, lease.job, JobState::Succeeded, note, fx);
    }

    fn fail(
        &mut self,
        now: Now,
        mut lease: Lease,
        error: String,
        retry_in_ms: Option<u64>,
        fx: &mut EffectsBuilder,
    ) {
        self.totals.failed += 1;
        self.record_attempt(now, &mut lease, AttemptOutcome::Failed, error);
        let mut job = lease.job;
        if job.attempts() >= job.max_attempts() {
            let reason = format!("failed {} of {} attempts", job.attempts(), job.max_attempts());
            self.mark_dead(now, lease.place, job, reason, fx);
            return;
        }
        let backoff = job.options.as_ref().and_then(|o| o.backoff.clone()).unwrap_or_default();
        // Seed the retry jitter with the half of the job id that is random and contains no timestamp.
        let random = (u128::from_le_bytes(job.id.0) >> 64) as u64;
        let seed = mix(self.config.seed ^ random);
        let wait = retry_in_ms.unwrap_or_else(|| backoff.delay_ms(job.attempts(), seed));
        Arc::make_mut(&mut job).run_at = now.wall.plus_ms(wait.min(limits::DELAY_MS_MAX));
        self.delay(lease.place, job, fx);
    }

    /// Makes a job ready immediately at its previous position.
    pub(crate) fn make_ready_again(&mut self, place: JobPosition, job: Arc<Job>, fx: &mut EffectsBuilder) {
        self.rewrite(place, &job, fx);
        let ticket = self.commits.current();
        self.requeue(WaitingJob { place, job, ticket }, fx);
    }

    /// Writes a changed job at its current position.
    pub(crate) fn rewrite(&mut self, place: JobPosition, job: &Job, fx: &mut EffectsBuilder) {
        if let Some(no) = self.lease_no(&job.id) {
            self.leases.remeasure(no);
        }
        if self.chunks.take(place).is_some() {
            // Chunks are immutable, so the changed job gets a record of its own.
            self.write_at(place, job, fx);
        } else {
            fx.put(place.key(self.record.no), encode_job(job));
        }
    }

    /// Schedules a job to run again at its `run_at`. A job of an ordered group keeps its position and blocks
    /// the later jobs.
    pub(crate) fn delay(&mut self, from: JobPosition, job: Arc<Job>, fx: &mut EffectsBuilder) {
        if self.ready.groups().keeps_place(from, &job) {
            self.make_ready_again(from, job, fx);
        } else {
            self.move_to_timer(from, job, fx);
        }
    }

    pub(crate) fn move_to_timer(&mut self, from: JobPosition, job: Arc<Job>, fx: &mut EffectsBuilder) {
        let place = JobPosition::Timer { run_at: job.run_at, seq: self.take_seq(fx) };
        self.remove_record(from, fx);
        self.write_at(place, &job, fx);
        self.admit(place, job);
    }

    /// Ends a job in a final state other than dead, and returns the ended job. It is kept in the store if it
    /// or its queue has a retention time, and otherwise only in the list of finished jobs in memory.
    pub(crate) fn finish(
        &mut self,
        now: Now,
        from: JobPosition,
        mut job: Arc<Job>,
        state: JobState,
        mut reason: String,
        fx: &mut EffectsBuilder,
    ) -> Arc<Job> {
        if let Some(count) = self.steps.sizes.unread_of(&job) {
            self.warnings.insert(JobWarning::UnreadSignals, job.id);
            let separator = if reason.is_empty() { "" } else { "; " };
            reason = format!("{reason}{separator}unread signals in its series: {count}");
        }
        let needs_hook = state != JobState::Succeeded && replaced_reason(&job).is_none();
        let past = Arc::make_mut(&mut job).past_mut();
        past.ended = Some((state, now.wall));
        past.reason = failure::clip(reason, limits::ERROR_BYTES_MAX);
        if needs_hook {
            hooks::start(self, now, &mut job, state, fx);
        }
        self.place_finished(now.wall, from, &job, fx);
        self.notify_end(&job, state, fx);
        job
    }

    /// Marks a job as dead and returns it. The job stays in the store until it is retried or deleted,
    /// or the queue's retention for dead jobs ends.
    pub(crate) fn mark_dead(
        &mut self,
        now: Now,
        from: JobPosition,
        job: Arc<Job>,
        reason: String,
        fx: &mut EffectsBuilder,
    ) -> Arc<Job> {
        self.store_dead(now, Some(from), job, reason, fx)
    }

    /// Writes the record of a dead job. `from` is its previous position. A copy of a job has none, and gets
    /// no hook.
    pub(crate) fn store_dead(
        &mut self,
        now: Now,
        from: Option<JobPosition>,
        mut job: Arc<Job>,
        reason: String,
        fx: &mut EffectsBuilder,
    ) -> Arc<Job> {
        let past = Arc::make_mut(&mut job).past_mut();
        past.ended = Some((JobState::Dead, now.wall));
        past.reason = reason;
        let place = JobPosition::Dead { seq: self.take_seq(fx) };
        if let Some(from) = from {
            if !job.is_dead_lettered() {
                self.ready.block_group(from, &job);
            }
            self.remove_record(from, fx);
            hooks::start(self, now, &mut job, JobState::Dead, fx);
        }
        self.write_at(place, &job, fx);
        self.ended.add(place, &job, self.steps.sizes.of(&job), now.wall);
        // Dead letters are forwarded to another queue, so they are excluded from the count of dead jobs, on
        // which operators set alerts.
        self.totals.dead += u64::from(!job.is_dead_lettered());
        self.ids.add_stored(&job.id);
        self.unflushed.put(self.commits.current(), place, job.clone());
        self.notify_end(&job, JobState::Dead, fx);
        fx.now(QueueOutput::Died(job.clone()));
        job
    }

    fn notify_end(&mut self, job: &Arc<Job>, state: JobState, fx: &mut EffectsBuilder) {
        self.reruns.forget(&job.id);
        self.return_key(job, fx);
        self.record_end(job, state, fx);
        self.report_ended(job, state, fx);
        for request in self.watchers.take(&job.id) {
            fx.reply(request, Reply::Job(Box::new(self.show(job, state))));
        }
    }

    /// Ends the jobs in memory that have expired.
    pub(crate) fn end_expired_in_memory(&mut self, now: Now, fx: &mut EffectsBuilder) {
        while self.hold != crate::horizon::Hold::PausedCopy
            && let Some(id) = self.expiries.pop_due(now.wall)
        {
            self.split_batch(fx);
            if let Some(entry) = self.take_waiting(&id) {
                self.end_expired(now, entry, fx);
            }
        }
    }

    /// Ends an expired job that was already removed from its window.
    pub(crate) fn end_expired(&mut self, now: Now, entry: WaitingJob, fx: &mut EffectsBuilder) {
        let reason = expiry_reason(&entry.job);
        self.end_waiting(now, entry, JobState::Expired, reason, fx);
    }

    pub(crate) fn end_waiting(
        &mut self,
        now: Now,
        entry: WaitingJob,
        state: JobState,
        reason: String,
        fx: &mut EffectsBuilder,
    ) {
        self.expiries.unwatch(&entry);
        self.slots.remove(&entry.job.id);
        // A job of a workflow, or one that has run with steps, becomes dead so that it can be continued.
        // A job that has only waited for a budget has saved nothing, or its expiry would be gone.
        let has_only_waited = entry.job.meta().run.position.is_some() && !entry.job.meta().keep_expiry;
        let has_progress = entry.job.has_steps() && entry.job.past.is_some() && !has_only_waited;
        if entry.job.is_dead_lettered() || entry.job.membership().is_some() || has_progress {
            self.mark_dead(now, entry.place, entry.job, reason, fx);
        } else {
            self.finish(now, entry.place, entry.job, state, reason, fx);
        }
    }
}

/// A job that was cancelled or replaced while it ran ends as cancelled, unless its handler succeeded anyway.
/// If the handler reports its own reason for cancelling, that reason is used.
#[inline]
fn unless_cancelled(lease: &Lease, verdict: Verdict) -> Verdict {
    match verdict {
        Verdict::Done(_) if lease.job.on_cancel() == Some(OnCancel::Woken) => {
            Verdict::Cancelled { reason: "cancelled, and compensated by its handler".to_owned() }
        }
        Verdict::Done(result) => Verdict::Done(result),
        Verdict::Cancelled { reason } => Verdict::Cancelled { reason },
        _ if lease.cancel => Verdict::Cancelled { reason: "cancelled on request".to_owned() },
        other => match replaced_reason(&lease.job) {
            Some(reason) => Verdict::Cancelled { reason: with_error(reason, &other) },
            None => other,
        },
    }
}

/// Returns `reason`, which says why a job is not retried, with the error of the failed attempt appended.
fn with_error(reason: &str, verdict: &Verdict) -> String {
    match verdict {
        Verdict::Retry { error, .. } | Verdict::Dead { error } if !error.trim().is_empty() => {
            format!("{reason}; last error: {}", without_log(error))
        }
        _ => reason.to_owned(),
    }
}

/// Returns the result, or a note if the result is too large to store. A completed job is never run again
/// because of the size of its result.
fn storable_result(result: Payload) -> Payload {
    let (bytes, max) = (result.data.len(), limits::RESULT_BYTES_MAX);
    if bytes <= max {
        return result;
    }
    Payload::note(format!(
        "the result has {bytes} bytes, but the limit is {max}; store large data elsewhere and return \
         a reference to it"
    ))
}

/// Returns the reason to record for an expired job, which shows whether the job ever ran.
fn expiry_reason(job: &Job) -> String {
    let Some(last) = job.past.as_ref().and_then(|past| past.history.last()) else {
        return "the job expired before any worker started it".to_owned();
    };
    let next = job.attempts() + 1;
    if job.meta().keep_expiry && job.has_steps() && last.error.is_empty() {
        return "the job expired before its last step".to_owned();
    }
    if last.error.is_empty() {
        format!("the job expired while waiting for attempt {next}")
    } else {
        format!("the job expired while waiting for attempt {next}; last error: {}", without_log(&last.error))
    }
}
