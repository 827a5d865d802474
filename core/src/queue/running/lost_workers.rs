//! Renews and resumes the leases of workers, and ends those of workers that are lost or stuck.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::cancel::must_wake;
use super::suspects::may_be_spared;
use crate::id::{JobId, RequestId, WorkerId};
use crate::job::{AttemptOutcome, JobState};
use crate::limits;
use crate::queue::admission::replace::replaced_reason;
use crate::queue::effect::{QueueOutput, Reply};
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::time::{Mono, Now};
use crate::wire::{Token, Verdict};

/// Whether another job of this queue may have caused the loss of a job's worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Blame {
    /// The job ran alone, or the cause of the loss is known.
    Sole,
    /// The worker ran other jobs of the queue too.
    Shared,
}

impl Queue {
    pub(crate) fn renew(&mut self, now: Now, worker: &WorkerId, fx: &mut EffectsBuilder) {
        self.leases.set_deadline(worker, now.mono.plus_ms(self.config.lease_ms));
        for (id, token, ms) in self.leases.overrun(worker, now.mono) {
            self.split_batch(fx);
            fx.now(QueueOutput::LeaseEnded { worker: *worker, id, token });
            let error = format!(
                "the job ran far longer than its timeout of {ms} ms, and its worker did not stop it; the \
                 handler may be blocked and may still run"
            );
            self.end_attempt(now, &id, Verdict::Retry { error, retry_in_ms: None }, fx);
        }
    }

    /// Makes every lease last at least until this time.
    pub fn extend_leases(&mut self, until: Mono) {
        self.leases.extend_all(until);
    }

    /// Returns the workers that have running jobs.
    pub fn lease_holders(&self) -> Vec<WorkerId> {
        self.leases.workers()
    }

    pub(crate) fn away(&mut self, now: Now, worker: &WorkerId) {
        self.stop_serving(worker);
        self.leases.set_deadline(worker, now.mono.plus_ms(self.config.resume_grace_ms));
    }

    pub(crate) fn lost(&mut self, now: Now, worker: &WorkerId, why: &str, fx: &mut EffectsBuilder) {
        self.stop_serving(worker);
        self.end_leases_of(now, worker, why, fx);
    }

    pub(crate) fn dismiss(&mut self, now: Now, worker: &WorkerId, fx: &mut EffectsBuilder) {
        let held = self.leases.held_by(worker).into_iter().filter(|(_, lease)| lease.job.runs_at_most_once());
        for id in held.map(|(_, lease)| lease.job.id).collect::<Vec<_>>() {
            self.split_batch(fx);
            self.lose(now, &id, "its access token has expired or was revoked", Blame::Sole, fx);
        }
    }

    fn stop_serving(&mut self, worker: &WorkerId) {
        self.waiting_workers.remove(worker);
        self.ready.workers_mut().remove_worker(*worker);
    }

    /// Ends the leases of workers whose deadline has passed. These workers stay registered for wake-ups,
    /// because a worker that was only late still has its session and would otherwise never fetch again.
    ///
    /// Only a tick calls this. During any other command, a renewal may still be waiting behind a slow read
    /// from the store.
    pub(crate) fn end_overdue_leases(&mut self, now: Now, fx: &mut EffectsBuilder) {
        for worker in self.leases.overdue(now.mono) {
            self.end_leases_of(now, &worker, "the lease expired because the worker sent no heartbeat", fx);
        }
    }

    fn end_leases_of(&mut self, now: Now, worker: &WorkerId, why: &str, fx: &mut EffectsBuilder) {
        let held = self.leases.jobs_of(worker);
        let blame = if held.len() > 1 { Blame::Shared } else { Blame::Sole };
        for id in &held {
            self.split_batch(fx);
            self.lose(now, id, why, blame, fx);
        }
    }

    /// Resumes the leases that a reconnected worker presents. The worker's other leases are released, because
    /// the worker either never received those jobs or sends their reports separately.
    pub(crate) fn resume(
        &mut self,
        now: Now,
        worker: WorkerId,
        presented: Vec<(JobId, Token)>,
        reply: RequestId,
        fx: &mut EffectsBuilder,
    ) {
        let (mut kept, mut lost) = (Vec::new(), Vec::new());
        let mut runs = BTreeSet::new();
        for (id, token) in presented {
            match self.lease_with_token(&id, token) {
                Some(lease) if lease.worker == worker => {
                    lease.recovered = false;
                    lease.is_stopping = false;
                    if lease.cancel {
                        fx.now(QueueOutput::CancelRun { worker, id, token });
                    }
                    kept.push((id, token));
                    runs.insert(id);
                }
                _ => lost.push((id, token)),
            }
        }
        for id in self.leases.jobs_of(&worker) {
            if !runs.contains(&id) {
                self.split_batch(fx);
                self.end_attempt(now, &id, Verdict::Released, fx);
            }
        }
        self.leases.set_deadline(&worker, now.mono.plus_ms(self.config.lease_ms));
        fx.reply(reply, Reply::Resumed { kept, lost });
    }

    /// Executes [`Command::ResumeRecovered`](crate::queue::Command::ResumeRecovered).
    pub(crate) fn resume_recovered(
        &mut self,
        now: Now,
        worker: WorkerId,
        listed: &[(JobId, Token)],
        fx: &mut EffectsBuilder,
    ) {
        let listed: BTreeSet<_> = listed.iter().copied().collect();
        for id in self.leases.jobs_of(&worker) {
            let Some(lease) = self.lease_no(&id).map(|no| self.leases.get_mut(no)) else { continue };
            if std::mem::take(&mut lease.recovered) && !listed.contains(&(id, lease.token)) {
                self.split_batch(fx);
                self.end_attempt(now, &id, Verdict::Released, fx);
            }
        }
    }

    /// Ends the lease of a job whose worker was lost.
    fn lose(&mut self, now: Now, id: &JobId, why: &str, blame: Blame, fx: &mut EffectsBuilder) {
        let Some(mut lease) = self.end_lease(id, fx) else { return };
        fx.now(QueueOutput::LeaseEnded { worker: lease.worker, id: *id, token: lease.token });
        self.totals.failed += 1;
        let is_in_doubt = lease.suspect.take().is_some_and(|permit| permit.lost());
        let redeliver = lease.job.has_redeliver();
        // After a server restart, the worker may be missing for reasons unrelated to the job. With
        // `redeliver` that still counts, because nothing else would end a job that crashes the server's
        // machine.
        let is_crash = (!lease.recovered || redeliver) && !lease.is_stopping && !is_in_doubt;
        let is_spared = is_crash && blame == Blame::Shared && may_be_spared(&lease.job);
        let is_free = redeliver || is_in_doubt || is_spared;
        let note = match is_free {
            true if redeliver => "; no attempt was used",
            true => "; no attempt was used, because another job may be the cause",
            false => "",
        };
        self.record_attempt(now, &mut lease, AttemptOutcome::Lost, format!("{why}{note}"));
        let mut job = lease.job;
        let past = Arc::make_mut(&mut job).past_mut();
        past.crashes += u32::from(is_crash);
        past.attempts -= u32::from(is_free);
        let crashes = past.crashes;
        if lease.cancel {
            let reason = "cancelled on request; the worker was lost".to_owned();
            self.finish(now, lease.place, job, JobState::Cancelled, reason, fx);
        } else if must_wake(&job) {
            self.wake_to_compensate(now, lease.place, job, fx);
        } else if let Some(reason) = replaced_reason(&job) {
            let reason = format!("{reason}; the worker was lost");
            self.finish(now, lease.place, job, JobState::Cancelled, reason, fx);
        } else if is_spared {
            // Without a delay, the job would run beside the same neighbours again.
            Arc::make_mut(&mut job).run_at = now.wall.plus_ms(limits::SUSPECT_WAIT_MS);
            self.delay(lease.place, job, fx);
        } else if is_crash && crashes >= limits::CRASHES_MAX {
            let reason =
                format!("a worker was lost {crashes} times while running the job; last cause: {why}");
            self.mark_dead(now, lease.place, job, reason, fx);
        } else if job.attempts() >= job.max_attempts() {
            let reason =
                format!("the worker was lost during the last of {} attempts: {why}", job.max_attempts());
            self.mark_dead(now, lease.place, job, reason, fx);
        } else {
            self.make_ready_again(lease.place, job, fx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::Command;
    use crate::queue::tests::rules::{ANN, Rules};

    /// Runs job 1 and loses its worker. Returns whether the job is dead.
    fn lose(rules: &mut Rules, is_announced: bool) -> bool {
        rules.fetch(ANN, 1);
        if is_announced {
            rules.queue.leases.mark_stopping(&ANN);
        }
        rules.apply(Command::Lost { worker: ANN, why: String::new() });
        rules.queue.totals().dead == 1
    }

    #[test]
    fn announced_stop_is_no_crash_and_redeliver_saves_the_attempt() {
        for (max_attempts, redeliver, is_announced, fatal_loss) in [
            (1, false, false, Some(1)),
            (1, false, true, Some(1)),
            (1, true, false, Some(3)),
            (1, true, true, None),
            (5, false, false, Some(3)),
            (5, false, true, Some(5)),
        ] {
            let mut rules = Rules::new();
            rules.enqueue(1, |job| {
                job.options_mut().max_attempts = Some(max_attempts);
                job.meta_mut().redeliver = Some(redeliver);
            });
            let found = (1..10).find(|_| lose(&mut rules, is_announced));
            assert_eq!(found, fatal_loss, "{max_attempts} {redeliver} {is_announced}");
        }
    }

    #[test]
    fn outage_does_not_count_towards_the_time_after_which_a_job_is_taken_back() {
        let mut rules = Rules::new();
        rules.enqueue(1, |job| job.options_mut().timeout_ms = Some(1_000));
        rules.fetch(ANN, 1);
        rules.queue.extend_leases(Mono(100_000));
        while rules.state(1) == Some(JobState::Running) && rules.now.mono.0 < 200_000 {
            rules.pass(500);
            rules.apply(Command::Renew { worker: ANN });
        }
        assert_eq!(rules.now.mono.0, 161_000);
    }

    #[test]
    fn job_is_taken_back_far_beyond_its_timeout_although_heartbeats_go_on() {
        for (timeout_ms, limit_ms) in [(1_000, 61_000), (100_000, 200_000)] {
            let mut rules = Rules::new();
            rules.enqueue(1, |job| job.options_mut().timeout_ms = Some(timeout_ms));
            rules.enqueue(2, |_| {});
            rules.fetch(ANN, 2);
            while rules.state(1) == Some(JobState::Running) && rules.now.mono.0 < 2 * limit_ms {
                rules.pass(500);
                rules.apply(Command::Renew { worker: ANN });
            }
            assert_eq!(rules.now.mono.0, limit_ms);
            assert_eq!((rules.state(1), rules.state(2)), (Some(JobState::Retrying), Some(JobState::Running)));
        }
    }
}
