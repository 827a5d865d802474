//! Adds ended attempts to the history of their job and to the statistics of the queue.

use std::sync::Arc;

use super::leases::Lease;
use super::stats::AttemptStats;
use crate::attempt_log::without_log;
use crate::id::{QueueName, RequestId};
use crate::job::{AttemptOutcome, AttemptRecord, Job, JobOptions};
use crate::queue::effect::Reply;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::time::Now;
use crate::{failure, limits};

impl Queue {
    /// Records the attempt of a lease that has just ended.
    pub(crate) fn record_attempt(
        &mut self,
        now: Now,
        lease: &mut Lease,
        outcome: AttemptOutcome,
        error: String,
    ) {
        let attempt = AttemptRecord {
            attempt: lease.attempt,
            worker: lease.worker,
            started_at: lease.started_at,
            ended_at: now.wall,
            outcome,
            error: failure::clip(error, limits::ERROR_BYTES_MAX),
        };
        // This usually does not clone the job. Another reference exists only while the delivery is still
        // being sent.
        append_attempt(&mut self.stats, Arc::make_mut(&mut lease.job), attempt);
    }

    /// Executes [`Command::AddDead`](crate::queue::Command::AddDead). A queue that has been deleted since the
    /// delivery is not created again.
    pub(crate) fn add_dead(
        &mut self,
        now: Now,
        reply: RequestId,
        mut job: Job,
        attempt: AttemptRecord,
        fx: &mut EffectsBuilder,
    ) {
        if self.is_vacant() || self.holds(&job.id) {
            return fx.reply(reply, Reply::Done(0));
        }
        if let Some(options) = &mut job.options {
            detach(options);
            options.meta.run.is_failed_task = true;
        }
        let error = failure::clip(attempt.error, limits::ERROR_BYTES_MAX);
        let reason = without_log(&error).to_owned();
        self.totals.failed += 1;
        append_attempt(&mut self.stats, &mut job, AttemptRecord { error, ..attempt });
        fx.grows = true;
        self.store_dead(now, None, Arc::new(job), reason, fx);
        fx.reply(reply, Reply::Done(1));
    }
}

/// Executes [`Command::AdoptDead`](crate::queue::Command::AdoptDead).
#[cold]
pub(crate) fn adopt_dead(
    queue: &mut Queue,
    now: Now,
    reply: RequestId,
    from: &QueueName,
    jobs: Vec<Job>,
    fx: &mut EffectsBuilder,
) {
    let count = jobs.len() as u64;
    for mut job in jobs {
        queue.split_batch(fx);
        let options = job.options.get_or_insert_default();
        detach(options);
        options.meta.envelope.deleted_queue = Some(from.to_string());
        let reason = format!("moved from the deleted queue {from}; {}", job.past_mut().reason);
        queue.store_dead(now, None, Arc::new(job), failure::clip(reason, limits::ERROR_BYTES_MAX), fx);
    }
    fx.reply(reply, Reply::Done(count));
}

/// Prepares the options for a dead copy of a job. The copy holds no unique key, must stay in its queue, and
/// can be retried at any time.
fn detach(options: &mut JobOptions) {
    options.meta.remove_run_state();
    options.meta.envelope.is_dead_lettered = false;
    options.meta.unique = None;
    options.expires_at = None;
}

/// Adds an ended attempt to the statistics and to the history of its job.
#[inline]
fn append_attempt(stats: &mut AttemptStats, job: &mut Job, attempt: AttemptRecord) {
    stats.record(job, &attempt);
    let past = job.past_mut();
    let is_used =
        matches!(attempt.outcome, AttemptOutcome::Succeeded | AttemptOutcome::Failed | AttemptOutcome::Lost);
    if is_used {
        past.attempts = attempt.attempt;
    }
    if past.history.len() >= limits::ATTEMPT_HISTORY_MAX {
        // When the history is full, drop a snoozed attempt first. A job without a handler is snoozed
        // repeatedly, which would otherwise push its errors out of the history.
        let least = past.history.iter().position(|record| record.outcome == AttemptOutcome::Snoozed);
        let dropped = past.history.remove(least.unwrap_or(0));
        if dropped.is_return() && dropped.worker.is_amqp() {
            let returns = &mut job.meta_mut().run.earlier_returns;
            *returns = returns.saturating_add(1);
        }
    }
    let past = job.past_mut();
    // Most jobs have a single attempt, so spare capacity would waste memory.
    past.history.reserve_exact(1);
    past.history.push(attempt);
}
