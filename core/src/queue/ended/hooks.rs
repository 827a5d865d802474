//! Enqueues a job's failure hook in the commit that ends the job, so that it is neither lost nor repeated.
//!
//! A hook may undo what its job has done. The work of a job with steps therefore ends for good: its children
//! are cancelled, the hook waits until they have stopped, and a retry is refused until an operator reopens
//! the job.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ends::HeldHook;
use crate::id::JobId;
use crate::job::{Job, JobState, OnCancel, accepted};
use crate::limits::{HOOK_WAIT_MS_MAX, HOOKS_MAX};
use crate::queue::admin::{Attempts, RemovedJob};
use crate::queue::command::Known;
use crate::queue::effect::Refusal;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::HookChanges;
use crate::retry::mix;
use crate::store::features::Feature;
use crate::store::keys::{self, JobPosition, QueueNo};
use crate::time::Now;

/// The kind of the failure hook for each job kind that has one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Hooks(pub(crate) BTreeMap<String, String>);

impl Hooks {
    /// Returns the hooks after a change. `None` removes all of them.
    pub(crate) fn changed(&self, changes: Option<&HookChanges>) -> Result<Hooks, Refusal> {
        let mut hooks = changes.map(|_| self.0.clone()).unwrap_or_default();
        for (kind, hook) in changes.into_iter().flatten() {
            match hook {
                Some(hook) => hooks.insert(kind.clone(), hook.clone()),
                None => hooks.remove(kind),
            };
        }
        if hooks.len() > HOOKS_MAX {
            return Err(Refusal::BadGroups(format!(
                "at most {HOOKS_MAX} kinds of a queue can have a failure hook"
            )));
        }
        Ok(Hooks(hooks))
    }

    /// Stores `new` in place of these hooks.
    pub(crate) fn replace(&mut self, new: Hooks, queue: QueueNo, fx: &mut EffectsBuilder) {
        if *self != new {
            fx.writes.extend((!new.0.is_empty()).then(|| Feature::FailureHooks.marker()));
            fx.put_setting(keys::hooks_key(queue), &new.0);
            *self = new;
        }
    }
}

/// Keeps the cancellation of a job from starting its hook.
pub(crate) fn skip(job: &mut Arc<Job>) {
    Arc::make_mut(job).meta_mut().run.skips_hook = true;
}

/// Enqueues the hook of a job that ends without success, if it has one. The job must have its final state and
/// reason, and its record must be written afterwards, because it gets the id of the hook.
///
/// Like an outcome, the hook passes all limits on new jobs.
#[cold]
pub(crate) fn start(
    queue: &mut Queue,
    now: Now,
    job: &mut Arc<Job>,
    state: JobState,
    fx: &mut EffectsBuilder,
) {
    let run = &job.meta().run;
    let is_exempt = run.ended.is_some() || run.skips_hook && state == JobState::Cancelled;
    let Some(kind) = queue.ended.hooks.0.get(&job.kind).filter(|_| !is_exempt) else { return };
    let spec = job.hook(kind, state, queue.show(job, state).reason);
    // The sequence number differs between the hooks of a queue, and the seed between queues.
    let unique = mix(queue.config.seed ^ queue.next_seq);
    let id = JobId::v7(now.wall, u128::from(mix(unique)) << 64 | u128::from(unique));
    // A compensation has waited for the earlier children, and its retry only goes on undoing.
    let closes = job.has_steps() && job.on_cancel() != Some(OnCancel::Woken);
    let run = &mut *Arc::make_mut(job).meta_mut().run;
    (run.hook, run.is_closed) = (Some(id), closes && state == JobState::Dead);

    let mut hook = accepted(now, id, spec);
    let place = if closes {
        fx.report_woken(job, now.wall);
        let held =
            HeldHook { queue: queue.name.clone(), hook: id, job: job.id, enqueued_at: job.enqueued_at };
        fx.writes.push(held.write());
        hook.run_at = now.wall.plus_ms(HOOK_WAIT_MS_MAX);
        JobPosition::Timer { run_at: hook.run_at, seq: queue.take_seq(fx) }
    } else {
        let place = queue.ready_place(&hook, fx);
        queue.make_room(place);
        place
    };
    queue.write_at(place, &hook, fx);
    queue.admit(place, Arc::new(hook));
    queue.totals.enqueued += 1;
    // Otherwise a crash could undo the end of the job after its hook has run.
    queue.commits.hold_deliveries();
}

/// Starts a hook that waits for the children of its job. Returns `false` if it no longer waits.
pub(crate) fn release(
    queue: &mut Queue,
    now: Now,
    id: JobId,
    known: Known,
    fx: &mut EffectsBuilder,
) -> Result<bool, Refusal> {
    let (hook, state) = queue.job_anywhere(&id, &known)?;
    if !queue.show(hook, state).awaits_children() {
        return Ok(false);
    }
    let taken = queue.remove_job(&id, known).ok_or(Refusal::NoJob(id))?;
    queue.revive(now, taken, None, Attempts::Keep, fx);
    Ok(true)
}

/// Allows a dead job to be retried although its hook has been enqueued. Returns `false` if it was not
/// closed, or if another job has its unique key. The refused retry would otherwise leave it open.
pub(crate) fn reopen(
    queue: &mut Queue,
    now: Now,
    id: JobId,
    known: Known,
    fx: &mut EffectsBuilder,
) -> Result<bool, Refusal> {
    let (job, state) = queue.job_anywhere(&id, &known)?;
    let is_closed = state == JobState::Dead && job.meta().run.is_closed;
    if !is_closed || queue.key_to_reacquire(now.wall, &id, known.as_deref()).is_err() {
        return Ok(false);
    }
    let Some(RemovedJob { place: Some(place), job: old }) = queue.remove_job(&id, known) else {
        return Err(Refusal::NoJob(id));
    };
    let mut job = Job::clone(&old);
    job.meta_mut().run.is_closed = false;
    queue.put_back(now.wall, place, &old, job, false, fx);
    Ok(true)
}
