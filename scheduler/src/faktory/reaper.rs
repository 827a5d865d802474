//! Ends reservations that have expired, or whose worker is dead or has lost access. At startup, it restores
//! reservations from the stored leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use windlass_core::access::Caller;
use windlass_core::id::WorkerId;
use windlass_core::requests::{ApiError, JobView};
use windlass_core::time::Mono;
use windlass_core::wire::Verdict;

use super::fetched_job::FetchedJob;
use super::processes::ProcessKey;
use super::reservations::Reservation;
use super::service::FaktoryParts;
use super::shared_state::FaktoryState;
use crate::queue::{Op, QueueHandle};
use crate::workers::keeper::{LeaseOwner, renew, report_without_waiting};
use crate::workers::leases::Held;

/// Maximum number of expired reservations that are ended per tick.
const EXPIRED_AT_ONCE: usize = 256;

impl LeaseOwner for FaktoryParts {
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)> {
        self.shared.holders()
    }

    fn end_overdue(&self, now: Mono) -> Vec<impl Future<Output = ()> + 'static> {
        self.shared.reassign_jobs_of_dead_workers(now);
        self.release_jobs_of_revoked_callers();
        // During an outage, a worker that has finished in time may be unable to report.
        let is_held = self.shared.parts().clock.leases_held_until(now).is_some();
        let expired =
            self.shared.state().reservations.take_overdue(now, if is_held { 0 } else { EXPIRED_AT_ONCE });
        let expire = |(key, held)| {
            let shared = self.shared.clone();
            async move { shared.expire(key, held).await }
        };
        expired.into_iter().map(expire).collect()
    }
}

impl FaktoryParts {
    /// Requeues the jobs of callers whose token has expired or was revoked, without counting an attempt.
    fn release_jobs_of_revoked_callers(&self) {
        let changes = self.access.changes();
        let mut state = self.shared.state();
        // If no token has been created or revoked since the last check, only tokens with an expiry time can
        // have become invalid.
        let changed = std::mem::replace(&mut state.access_changes, changes) != changes;
        let may_be_over = |held: &Held<Reservation>| changed || held.with.caller.expires_at.is_some();
        let is_over = |held: &Held<Reservation>| may_be_over(held) && !self.access.is_live(&held.with.caller);
        let mut dismissed = std::collections::BTreeSet::new();
        for (_, held) in state.reservations.take_if(is_over) {
            if dismissed.insert((held.holder, held.queue.no())) {
                let command = windlass_core::queue::Command::Dismiss { worker: held.holder };
                held.queue.tell(vec![crate::queue::Op::Tell(command)]);
            }
            release_job(&held);
        }
    }
}

/// Requeues a job without counting an attempt. Used when the worker never received the job or is no longer
/// allowed to report its outcome.
pub(super) fn release_job(held: &Held<Reservation>) {
    report_without_waiting(&held.queue, vec![(held.id, held.token, Verdict::Released)]);
}

impl FaktoryState {
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)> {
        self.state().reservations.holders().map(|(holder, queue)| (holder, queue.clone())).collect()
    }

    /// Reports dead workers to their queues, so that their jobs are reassigned.
    fn reassign_jobs_of_dead_workers(&self, now: Mono) {
        let mut state = self.state();
        let dead = state.workers.take_dead(now).into_iter().filter(|dead| dead.reassign);
        let dead: BTreeMap<ProcessKey, _> = dead.map(|dead| (dead.key, dead)).collect();
        if dead.is_empty() {
            return;
        }
        let of = |held: &Held<Reservation>| dead.get(&held.process()?);
        let lost = state.reservations.take_if(|held| of(held).is_some());
        drop(state);
        let mut reported = BTreeSet::new();
        for (_, held) in lost {
            let Some(dead) = of(&held) else { continue };
            if reported.insert((held.holder, held.queue.no())) {
                tracing::warn!(wid = dead.wid, queue = %held.queue.name(), why = dead.why, "Faktory worker lost");
                // If the queue is too busy to accept this notification, the leases still expire, because they
                // are no longer renewed.
                let (worker, why) = (held.holder, dead.why.clone());
                held.queue.post_or_refuse(Op::Lost { worker, session: u64::MAX, why });
            }
        }
    }

    /// Restores reservations from the leases that Faktory workers held before the restart. These workers may
    /// still be running their jobs and will report the outcomes.
    ///
    /// # Errors
    /// Fails if a queue cannot be read.
    pub(crate) async fn adopt(&self) -> Result<(), ApiError> {
        for queue in self.registry().all() {
            let held = queue.running_by(|holder| ProcessKey::of_holder(holder).is_some()).await?;
            held.iter().for_each(|job| self.adopt_one(&queue, job));
        }
        renew(self.holders());
        Ok(())
    }

    fn adopt_one(&self, queue: &QueueHandle, job: &JobView) {
        let Some(run) = job.attempts.last() else { return };
        let (Some(token), Some((worker, named))) = (run.token, ProcessKey::of_holder(&run.worker)) else {
            return;
        };
        let serialised = FetchedJob::of_view(job).serialise();
        let now = self.now();
        let left_ms = serialised.terms.reserve_ms.saturating_sub(now.wall.since_ms(run.started_at));
        let mut state = self.state();
        if named {
            state.workers.expect(worker, now.mono);
        }
        let with = Reservation {
            kind: job.kind.clone(),
            attempt: run.attempt,
            started_at: run.started_at,
            terms: serialised.terms,
            // The original caller is not stored, so it is unknown after a restart.
            caller: Arc::new(Caller::process()),
        };
        let (queue, until) = (queue.clone(), Some(now.mono.plus_ms(left_ms)));
        state.reserve(serialised.jid, Held { queue, id: job.id, token, holder: run.worker, until, with });
    }
}
