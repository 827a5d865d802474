//! Enqueues a job's failure hook in the commit that ends the job, so that it is neither lost nor repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::JobId;
use crate::job::{Job, JobState, accepted};
use crate::limits::HOOKS_MAX;
use crate::queue::effect::Refusal;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::HookChanges;
use crate::retry::mix;
use crate::store::features::Feature;
use crate::store::keys::{self, QueueNo};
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
    Arc::make_mut(job).meta_mut().run.hook = Some(id);

    let hook = Arc::new(accepted(now, id, spec));
    let place = queue.ready_place(&hook, fx);
    queue.write_at(place, &hook, fx);
    queue.make_room(place);
    queue.admit(place, hook);
    queue.totals.enqueued += 1;
    // Otherwise a crash could undo the end of the job after its hook has run.
    queue.commits.hold_deliveries();
}
