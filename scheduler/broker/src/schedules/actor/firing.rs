//! Fires schedules. With the option `overlap`, a firing begins by asking whether the last job has ended.

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use windlass_core::id::JobId;
use windlass_core::requests::{ApiError, Enqueued, ErrorCode};
use windlass_core::schedule::{Decision, Evaluation, Fire, Firing, Overlap, Run, ScheduleState};
use windlass_core::time::{Now, Timestamp};

use super::ScheduleActor;
use crate::fault::{self, Point};
use crate::queue::{Act, stopping};
use crate::schedules::change::{Change, ChangeReply};

type ActorContext = Context<ScheduleActor>;

impl ScheduleActor {
    /// Returns the state of a schedule, unless it is unknown or cannot be parsed.
    fn evaluation_of(&self, name: &str, now: Timestamp) -> Option<Evaluation<'_>> {
        let entry = self.entries.get(name)?;
        let (record, plan) = (entry.record.as_ref()?, entry.plan.as_ref()?);
        Some(Evaluation { record, log: &entry.log, plan, now, serving_since: self.serving_since })
    }

    /// Fires a due schedule, or skips or delays the firing according to its policies.
    pub(super) fn fire(&mut self, name: &str, now: Now, ctx: &mut ActorContext) {
        // A schedule that is paused, is being changed or waits for a retry is planned again when that ends.
        let is_due = self.entries.get(name).is_some_and(|entry| entry.due_at(now.wall).is_some());
        let Some(evaluation) = self.evaluation_of(name, now.wall).filter(|_| is_due) else { return };
        if let Some(record) = evaluation.record.corrected(now.wall) {
            let ahead_ms = evaluation.record.dealt_until.since_ms(now.wall);
            tracing::warn!(
                schedule = name,
                ahead_ms,
                "the clock was set back; the schedule continues from the current time"
            );
            let change = Change::saving(ScheduleState { record, log: evaluation.log.clone() });
            return self.begin(name, change, ctx);
        }
        let Some(run) = evaluation.run_to_check() else { return self.decide(name, false, now, ctx) };
        let options = evaluation.record.spec.options;
        let act = (options.overlap == Overlap::Cancel)
            .then_some(Act::Cancel)
            .or(options.starts_retry.then_some(Act::Retry));
        self.check(name, run, act, ctx, move |actor, name, ended, ctx| match ended {
            // Decide for the time of the question, so that the answer applies to the same firing.
            Ok(has_ended) => actor.decide(name, !has_ended, now, ctx),
            Err(error) => actor.refuse(name, None, error, now),
        });
    }

    fn decide(&mut self, name: &str, is_running: bool, now: Now, ctx: &mut ActorContext) {
        let Some(decision) =
            self.evaluation_of(name, now.wall).map(|evaluation| evaluation.decide(is_running))
        else {
            return;
        };
        let Some(entry) = self.entries.get_mut(name) else { return };
        match decision {
            Decision::Fire(fire) => {
                fault::pass(Point::ScheduleBeforeFire);
                self.begin(name, Change::firing(*fire, None), ctx);
            }
            Decision::Save(state) => self.begin(name, Change::saving(*state), ctx),
            Decision::Wait => {
                self.retries.insert((entry.wait_for_last_run(now), name.to_owned()));
            }
            Decision::Idle(until) => {
                entry.record = entry.record.as_ref().map(|record| record.skipped(0, until));
                self.plan_next(name);
            }
        }
    }

    /// Asks whether `run` has ended, and passes the answer to `then`. The schedule does not change meanwhile.
    fn check(
        &mut self,
        name: &str,
        run: Run,
        act: Option<Act>,
        ctx: &mut ActorContext,
        then: impl FnOnce(&mut ScheduleActor, &str, Result<bool, ApiError>, &mut ActorContext) + 'static,
    ) {
        let Some(entry) = self.entries.get_mut(name) else { return };
        entry.is_checking = true;
        self.changes_in_progress += 1;
        let (name, answer) = (name.to_owned(), self.persistence.has_ended(run, act));
        ctx.spawn(answer.into_actor(self).map(move |ended, actor, ctx| {
            actor.changes_in_progress -= 1;
            if let Some(entry) = actor.entries.get_mut(&name) {
                entry.is_checking = false;
            }
            then(actor, &name, ended, ctx);
            actor.go_on(&name, ctx);
        }));
    }

    /// Fires a schedule on request, for the past time `nominal` or else for the current time.
    pub(super) fn trigger(
        &mut self,
        name: &str,
        nominal: Option<Timestamp>,
        reply: ChangeReply,
        ctx: &mut ActorContext,
    ) {
        let now = self.clock.now().wall;
        let firing = match (nominal, self.evaluation_of(name, now)) {
            (None, _) => Ok(Firing { id: JobId::v7(now, self.rng.u128()), nominal: now, manual: true }),
            (Some(nominal), Some(evaluation)) => evaluation.backfill(nominal),
            (Some(_), None) => Err(ApiError::new(
                ErrorCode::Unsupported,
                format!("this version of Windlass cannot parse schedule {name}"),
            )),
        };
        let firing = match firing {
            Ok(firing) => firing,
            Err(error) => return drop(reply.send(Err(error))),
        };
        let Some(entry) = self.entries.get(name) else { return };
        let Some(record) = &entry.record else { return };
        let (fire, overlap) = (Fire::manual(record, &entry.log, firing, now), record.spec.options.overlap);
        let Some(run) = entry.log.last_run(record).filter(|_| overlap != Overlap::Allow) else {
            return self.begin(name, Change::firing(fire, Some(reply)), ctx);
        };
        let text = format!(
            "schedule {name} has overlap {}, and its {run} has not ended; wait for it or cancel it",
            record.spec.options.overlap_name()
        );
        self.check(name, run, None, ctx, move |actor, name, ended, ctx| match ended {
            Ok(true) if actor.stopping.is_empty() => {
                actor.begin(name, Change::firing(fire, Some(reply)), ctx);
            }
            Ok(true) => drop(reply.send(Err(stopping()))),
            Ok(false) => drop(reply.send(Err(ApiError::new(ErrorCode::Conflict, text)))),
            Err(error) => drop(reply.send(Err(error))),
        });
    }
}

/// Returns the state that must replace that of a committed firing, if the firing created no job. The queue
/// detects a duplicate only in the commit that also stores the schedule, so this needs a second commit.
pub(super) fn correction(fire: &Fire, answer: Enqueued, now: Timestamp) -> Option<ScheduleState> {
    let is_workflow = fire.fired.record.spec.options.workflow;
    if !is_workflow && answer.id != fire.firing.id {
        return Some(fire.blocked(answer.id, now));
    }
    if answer.duplicate && fire.firing.manual {
        return Some(fire.undone());
    }
    (answer.duplicate && is_workflow).then(|| fire.name_taken(now))
}
