//! Expires HTTP workers that are silent or have lost access, leases without a recent heartbeat, and attempts
//! that exceed their timeout.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use windlass_core::id::WorkerId;
use windlass_core::queue::Command;
use windlass_core::time::Mono;
use windlass_core::wire::{LeaseRef, Verdict};

use super::HttpWorkers;
use super::table::{HttpLease, HttpTable, HttpWorker, LeaseKey, OVERRUN_MS};
use crate::queue::{Op, QueueHandle};
use crate::workers::keeper::{LeaseOwner, report};
use crate::workers::leases::Held;
use crate::workers::worker_registry::silent;

/// The reason why a worker is removed.
enum WorkerEnd {
    /// The registry has declared the worker lost, or a queue failed to send it an event.
    Broken,
    /// The worker's token has expired or was revoked, and it has presented no other.
    Revoked,
    /// The worker has sent no request for this many milliseconds.
    Silent(u64),
}

impl LeaseOwner for HttpWorkers {
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)> {
        let table = self.table();
        let resuming =
            table.workers.values().filter(|known| known.is_resuming()).flat_map(|known| {
                known.worker.link.touched().into_iter().map(|queue| (known.worker.id, queue))
            });
        table
            .leases
            .holders()
            .map(|(holder, queue)| (holder, queue.clone()))
            .chain(resuming)
            .chain(table.long.holders())
            .collect()
    }

    fn end_overdue(&self, now: Mono) -> Vec<impl Future<Output = ()> + 'static> {
        let is_held =
            self.parts().clock.leases_held_until(now).is_some() || self.table().held_until > Some(now);
        self.release_missed_leases();
        self.store_long_leases(now);
        for (worker, end) in self.take_gone(now, is_held) {
            let session = worker.link.session;
            match end {
                WorkerEnd::Broken => self.parts().hub.leave(worker.id, session, false),
                WorkerEnd::Revoked => {
                    worker.link.dismiss(worker.id);
                    self.unregister(&worker);
                }
                // Report the worker as lost here. The worker registry applies only the node's default lease
                // duration, but this worker may have requested a different one.
                WorkerEnd::Silent(ms) => {
                    self.parts().hub.lose(worker.id, session, format!("its worker {}", silent(ms)));
                }
            }
        }
        let overdue = self.take_overdue(now, if is_held { 0 } else { usize::MAX });
        overdue.into_iter().map(|(key, held)| end_lease(self.clone(), key, held, now)).collect()
    }
}

impl HttpWorkers {
    /// Keeps all leases for another lease time. A request that was refused unread may have been any worker's
    /// heartbeat.
    pub(crate) fn hold_leases(&self) {
        self.table().held_until = Some(self.parts().clock.now().mono.plus_ms(self.parts().lease_ms));
    }

    /// Records a failure for each of the worker's attempts that has exceeded its timeout. Releasing such a
    /// job would use no attempt, so a job that always hangs would be retried for ever.
    pub(super) async fn fail_timed_out(&self, worker: WorkerId) {
        let now = self.parts().clock.now().mono;
        let is_late = |held: &Held<HttpLease>| held.holder == worker && held.with.timed_out(now).is_some();
        let late = self.table().leases.take_if(is_late);
        join_all(late.into_iter().map(|(key, held)| end_lease(self.clone(), key, held, now))).await;
    }

    /// Removes the expired leases, except those of a worker that may be dead. Its newer leases expire a
    /// little later, and all must count as lost together, so that they are separated from a job that crashes
    /// it.
    fn take_overdue(&self, now: Mono, max: usize) -> Vec<(LeaseKey, Held<HttpLease>)> {
        let HttpTable { workers, leases, .. } = &mut *self.table();
        let may_be_dead =
            |id| workers.get(&id).is_some_and(|known| known.last_active.plus_ms(known.lease_ms / 2) <= now);
        let mut overdue = leases.take_overdue_if(now, max, |held| {
            held.with.timed_out(now).is_some() || !may_be_dead(held.holder)
        });
        // A job that has not arrived must not fail for its timeout while it waits for the end of a long
        // lease.
        if max > 0 && workers.values().any(|known| known.lease_ms > OVERRUN_MS) {
            overdue.extend(leases.take_if(|held| {
                held.with.is_near_overrun(now)
                    && workers.get(&held.holder).is_some_and(|known| known.has_missed(&held.with))
            }));
        }
        overdue
    }

    /// Releases the leases from before a restart that a live worker has not listed within its lease time. The
    /// server stopped before it could send these jobs.
    fn release_missed_leases(&self) {
        let HttpTable { workers, leases, .. } = &mut *self.table();
        for known in workers.values_mut().filter(|known| known.lists_leases) {
            if known.resumes_since.take_if(|at| at.plus_ms(known.lease_ms) <= known.last_request).is_some() {
                let worker = known.worker.id;
                for queue in known.worker.link.touched() {
                    queue.tell(vec![Op::Tell(Command::ResumeRecovered {
                        worker,
                        leases: leases.of(worker, &queue),
                    })]);
                }
            }
        }
    }

    /// Removes the workers that are gone, together with their leases, and returns them. While leases are
    /// held, silence does not count.
    fn take_gone(&self, now: Mono, is_held: bool) -> Vec<(Arc<HttpWorker>, WorkerEnd)> {
        let (node_lease_ms, new_token_ms) = (self.parts().lease_ms, self.parts().hub.new_token_wait_ms());
        let mut table = self.table();
        let mut gone = Vec::new();
        let expired = table.leases.expired_holders(now, |lease| lease.timed_out(now).is_none());
        let has_refused = table.held_until > Some(now);
        for known in table.workers.values_mut() {
            let worker = &known.worker;
            if has_refused {
                // The worker registry has its own timeout.
                worker.link.record_activity(now);
            }
            // A worker that is waiting in a fetch is alive.
            if worker.is_fetching() {
                known.last_active = now;
                worker.link.record_activity(now);
            } else {
                worker.link.set_free_slots(0);
            }
            let silent_ms = now.0.saturating_sub(known.last_active.0);
            // The last fetch of a killed worker ends after its last heartbeat, so its leases expire first. It
            // must still count as lost, or a job that crashes its workers would use all of its attempts.
            let allowed_ms = if expired.contains(&worker.id) { known.lease_ms / 2 } else { known.lease_ms };
            let end = match () {
                () if worker.link.broken.is_cancelled() => WorkerEnd::Broken,
                () if silent_ms >= allowed_ms.min(new_token_ms)
                    && !self.parts().access.is_live(&known.caller) =>
                {
                    WorkerEnd::Revoked
                }
                () if silent_ms >= allowed_ms && !is_held => WorkerEnd::Silent(silent_ms),
                () => continue,
            };
            gone.push((Arc::clone(worker), end));
        }
        let ids: BTreeSet<WorkerId> = gone.iter().map(|(worker, _)| worker.id).collect();
        if !ids.is_empty() {
            table.workers.retain(|id, _| !ids.contains(id));
            table.leases.take_if(|held| ids.contains(&held.holder));
        }
        // The worker registry applies only the node's default lease duration. Record activity for workers
        // that requested a longer one, so that the registry does not declare them lost too early.
        let longer = table.workers.values().filter(|known| known.lease_ms > node_lease_ms);
        longer
            .filter(|known| table.leases.is_holder(known.worker.id))
            .for_each(|known| known.worker.link.record_activity(now));
        gone
    }
}

async fn end_lease(workers: HttpWorkers, key: LeaseKey, held: Held<HttpLease>, now: Mono) {
    let is_missed =
        workers.table().workers.get(&held.holder).is_some_and(|known| known.has_missed(&held.with));
    let verdict = match held.with.timeout_verdict(now) {
        _ if is_missed => Verdict::Released,
        Some(verdict) => verdict,
        None => {
            let ms = workers.lease_ms_of(held.holder);
            // The worker stayed alive through other requests, but sent no heartbeat for this lease.
            let what = "the worker sent no heartbeat for this job within";
            let why = "the worker may have died, or the job or its report may have been lost in transit";
            Verdict::Retry { error: format!("{what} {ms} ms: {why}"), retry_in_ms: Some(0) }
        }
    };
    let reported = report(&held, verdict).await;
    let mut table = workers.table();
    match reported {
        Ok(_) => table.end(held.holder, &LeaseRef { queue: key.0, id: held.id, token: held.token }),
        Err(_) => table.leases.put_back(key, held, workers.parts().clock.now().mono),
    }
}
