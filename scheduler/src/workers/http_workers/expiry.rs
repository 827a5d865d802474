//! What ends without a request: workers that fell silent or have to go, leases that nobody named in time, runs that took too long.

use std::collections::BTreeSet;
use std::sync::Arc;

use windlass_core::id::WorkerId;
use windlass_core::time::Mono;
use windlass_core::wire::{LeaseRef, Verdict};

use super::HttpWorkers;
use super::table::{HttpLease, HttpWorker, LeaseKey};
use crate::queue::QueueHandle;
use crate::workers::keeper::{LeaseOwner, report};
use crate::workers::leases::Held;
use crate::workers::worker_registry::silent;

/// Why a worker is gone.
enum WorkerEnd {
    /// The registry has lost it, or a queue could not tell it something.
    Broken,
    /// Its token has ended.
    ShownOut,
    /// For so many milliseconds.
    Silent(u64),
}

impl LeaseOwner for HttpWorkers {
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)> {
        self.table().leases.holders().map(|(holder, queue)| (holder, queue.clone())).collect()
    }

    fn end_overdue(&self, now: Mono) -> Vec<impl Future<Output = ()> + 'static> {
        for (worker, end) in self.take_gone(now) {
            let session = worker.link.session;
            match end {
                WorkerEnd::Broken => self.parts().hub.leave(worker.id, session, false),
                WorkerEnd::ShownOut => self.dismiss(&worker),
                // The registry does the same after the node's lease time; a worker may have asked for another one.
                WorkerEnd::Silent(ms) => {
                    self.parts().hub.lose(worker.id, session, format!("its worker {}", silent(ms)));
                }
            }
        }
        let overdue = self.table().leases.take_overdue(now, usize::MAX);
        overdue.into_iter().map(|(key, held)| end_lease(self.clone(), key, held, now)).collect()
    }
}

impl HttpWorkers {
    /// Takes out the workers that are gone, with their leases: what they ran ends with them.
    fn take_gone(&self, now: Mono) -> Vec<(Arc<HttpWorker>, WorkerEnd)> {
        let node_lease_ms = self.parts().lease_ms;
        let mut table = self.table();
        let mut gone = Vec::new();
        for known in table.workers.values_mut() {
            let worker = &known.worker;
            // Whoever waits for a job is there.
            if worker.is_fetching() {
                known.heard_at = now;
                worker.link.saw(now);
            } else {
                worker.link.set_free_slots(0);
            }
            let silent_ms = now.0.saturating_sub(known.heard_at.0);
            let end = match () {
                () if worker.link.broken.is_cancelled() => WorkerEnd::Broken,
                () if !self.parts().access.is_live(&worker.caller) => WorkerEnd::ShownOut,
                () if silent_ms >= known.lease_ms => WorkerEnd::Silent(silent_ms),
                () => continue,
            };
            gone.push((Arc::clone(worker), end));
        }
        let ids: BTreeSet<WorkerId> = gone.iter().map(|(worker, _)| worker.id).collect();
        if !ids.is_empty() {
            table.workers.retain(|id, _| !ids.contains(id));
            table.leases.take_if(|held| ids.contains(&held.holder));
        }
        // For the registry, a worker with a longer lease than the node's is as good as heard of.
        let longer = table.workers.values().filter(|known| known.lease_ms > node_lease_ms);
        longer
            .filter(|known| table.leases.is_holder(known.worker.id))
            .for_each(|known| known.worker.link.saw(now));
        gone
    }
}

async fn end_lease(door: HttpWorkers, key: LeaseKey, held: Held<HttpLease>, now: Mono) {
    let verdict = match held.with.timeout_verdict(now) {
        Some(verdict) => verdict,
        None => {
            let ms = door.lease_ms_of(held.holder);
            // Requests that waited, and other runs, were signs of life of the worker.
            let said = "its worker, heard of otherwise, said nothing of this run for";
            let why = "it has died since then, or the delivery or the report got lost";
            Verdict::Retry { error: format!("{said} {ms} ms: {why}"), retry_in_ms: Some(0) }
        }
    };
    let reported = report(&held, verdict).await;
    let mut table = door.table();
    match reported {
        Ok(_) => table.end(held.holder, &LeaseRef { queue: key.0, id: held.id, token: held.token }),
        Err(_) => table.leases.put_back(key, held, door.parts().clock.now().mono),
    }
}
