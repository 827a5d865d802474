//! Cancels jobs. A job whose handler has asked for it is woken instead, so that it can compensate.
//!
//! Such a job is not interrupted while it runs. The effect of an interrupted step could otherwise arrive
//! after the compensation has looked for it.

use std::sync::Arc;

use super::leases::LeaseNo;
use crate::id::{JobId, RequestId};
use crate::job::{Job, JobState, Json, OnCancel};
use crate::limits::WORKFLOW_RETENTION_MS_DEFAULT;
use crate::queue::admin::{Attempts, HELD_MS_MIN, RemovedJob};
use crate::queue::admission::replace::replaced_reason;
use crate::queue::command::{CancelMode, Known};
use crate::queue::effect::{QueueOutput, Refusal, Reply};
use crate::queue::ended::hooks;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::JobView;
use crate::step::names;
use crate::store::keys::JobPosition;
use crate::time::Now;

/// Whether a job whose run has ended without success must be woken for its compensation.
#[inline]
pub(crate) fn must_wake(job: &Job) -> bool {
    job.on_cancel().is_some_and(|state| state == OnCancel::Requested || replaced_reason(job).is_some())
}

impl Queue {
    /// Cancels a job. `ending` is `None` for an ordinary cancellation.
    pub(crate) fn cancel(
        &mut self,
        now: Now,
        reply: RequestId,
        id: JobId,
        known: Known,
        ending: Option<CancelMode>,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let (job, state) = self.job_anywhere(&id, &known)?;
        let terminates = ending == Some(CancelMode::AtOnce);
        let on_cancel = job.on_cancel().filter(|_| !terminates);
        let refuse = |advice| Err(Refusal::WrongState { id, state, advice });
        let ends_dead = on_cancel.is_some() || ending.is_some();
        let has_ended = state.is_final() && !(state == JobState::Dead && ends_dead);
        // The descendants of a cancelled job may still compensate.
        let ends_descendants = terminates && state == JobState::Cancelled && job.has_steps();
        if terminates && !has_ended || ends_descendants {
            fx.report_terminated(job);
        }
        let view = match (self.lease_no(&id), on_cancel) {
            (Some(no), _) => {
                if terminates {
                    self.change_running(&id, fx, |job| job.meta_mut().run.skips_hook = true);
                }
                self.cancel_running(now, no, on_cancel, fx)
            }
            _ if ends_descendants => self.show(job, state),
            _ if has_ended => return refuse("it has already ended; you can delete it"),
            (_, Some(OnCancel::Woken)) if state == JobState::Dead => {
                return refuse("its compensation has failed; retry or terminate it");
            }
            (_, Some(OnCancel::Woken)) => self.show(job, state),
            _ => {
                let Some(RemovedJob { place: Some(place), mut job }) = self.remove_job(&id, known) else {
                    return Err(Refusal::NoJob(id));
                };
                // A dead job has had its hook.
                if terminates || state == JobState::Dead {
                    hooks::skip(&mut job);
                }
                let (job, state) = match on_cancel {
                    Some(_) => (self.wake_to_compensate(now, place, job, fx), JobState::Ready),
                    _ if state == JobState::Dead => {
                        (self.cancel_dead(now, place, job, ending, fx), JobState::Cancelled)
                    }
                    _ => {
                        let reason = "cancelled on request".to_owned();
                        (self.finish(now, place, job, JobState::Cancelled, reason, fx), JobState::Cancelled)
                    }
                };
                self.show(&job, state)
            }
        };
        fx.reply(reply, Reply::Job(Box::new(view)));
        Ok(())
    }

    fn cancel_running(
        &mut self,
        now: Now,
        no: LeaseNo,
        on_cancel: Option<OnCancel>,
        fx: &mut EffectsBuilder,
    ) -> JobView {
        let lease = self.leases.get_mut(no);
        let (worker, id, token) = (lease.worker, lease.job.id, lease.token);
        match on_cancel {
            None if worker.is_amqp() && now.wall.since_ms(lease.started_at) >= HELD_MS_MIN => {
                lease.cancel = true;
                let view = self.show(&self.leases.get(no).job, JobState::Cancelled);
                self.dismiss_consumer(now, id, fx);
                return view;
            }
            None => {
                lease.cancel = true;
                lease.save(self.record.no, fx);
                if !worker.is_amqp() {
                    fx.now(QueueOutput::CancelRun { worker, id, token });
                }
            }
            Some(OnCancel::Wake) => self.change_running(&id, fx, |job| {
                job.meta_mut().run.on_cancel = Some(OnCancel::Requested);
            }),
            Some(OnCancel::Requested | OnCancel::Woken) => {}
        }
        self.running_view(self.leases.get(no))
    }

    /// Ends a dead job as cancelled, so that it cannot be retried. It is kept with its attempts and steps.
    fn cancel_dead(
        &mut self,
        now: Now,
        place: JobPosition,
        mut job: Arc<Job>,
        ending: Option<CancelMode>,
        fx: &mut EffectsBuilder,
    ) -> Arc<Job> {
        let (cause, retention_ms) = match ending {
            Some(CancelMode::EvenIfDead { retention_ms }) => {
                ("its workflow was cancelled or has failed", retention_ms)
            }
            _ => ("it was terminated", WORKFLOW_RETENTION_MS_DEFAULT),
        };
        let options = Arc::make_mut(&mut job).options.get_or_insert_default();
        options.retention_ms = options.retention_ms.max(Some(retention_ms));
        let reason = format!("{cause} while it was dead: {}", self.show(&job, JobState::Dead).reason);
        self.ready.unblock_group(&job);
        // The workflow must stop counting the job as dead.
        self.report_retried(Some(place), &job, fx);
        self.finish(now, place, job, JobState::Cancelled, reason, fx)
    }

    /// Makes a cancelled job ready with all its attempts. Like any cancelled job, it gives up its unique key
    /// and its children.
    pub(crate) fn wake_to_compensate(
        &mut self,
        now: Now,
        place: JobPosition,
        mut job: Arc<Job>,
        fx: &mut EffectsBuilder,
    ) -> Arc<Job> {
        self.free_key(&job, fx);
        fx.report_woken(&job, now.wall);
        if replaced_reason(&job).is_some() {
            hooks::skip(&mut job);
        }
        let options = Arc::make_mut(&mut job).options.get_or_insert_default();
        options.meta.unique = None;
        let mut signals =
            Vec::from_iter(options.meta.run.waits().into_iter().flat_map(|(_, signals)| signals));
        // A compensation goes on reading a series where the handler has stopped.
        signals.retain(|signal| names::place_in_series(signal).is_none());
        options.meta.run.interrupted_signals = (!signals.is_empty()).then(|| Json::new(signals));
        options.meta.run.set_active();
        options.meta.run.on_cancel = Some(OnCancel::Woken);
        options.meta.run.cancelled_at = Some(now.wall);
        options.expires_at = None;
        // Otherwise a crash could undo the cancellation after the compensation has run.
        self.commits.hold_deliveries();
        self.revive(now, RemovedJob { place: Some(place), job }, None, Attempts::Reset, fx)
    }

    pub(crate) fn cancel_unstarted(
        &mut self,
        now: Now,
        reply: RequestId,
        id: JobId,
        known: Known,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let job = self.view(&id).or_else(|| self.view_of(known.as_deref()?));
        // The history also lists the running attempt, and deliveries that were released or snoozed. Their
        // handlers may have had effects, although they used no attempt.
        if let Some(job) = job.filter(|job| !job.state.is_final() && !job.attempts.is_empty()) {
            let advice = "a worker has already received it, so only an operator or an admin can cancel it";
            return Err(Refusal::WrongState { id, state: job.state, advice });
        }
        self.cancel(now, reply, id, known, None, fx)
    }
}
