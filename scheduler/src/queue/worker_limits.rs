//! Holds the limits that operators have set for single workers. Each port applies them when it fetches.

use std::collections::BTreeMap;

use tokio::sync::{Mutex, watch};
use windlass_core::id::WorkerId;
use windlass_core::requests::WorkerView;

#[derive(Default)]
pub(crate) struct WorkerLimits {
    /// The most jobs that a worker may hold, by [`key_of`] its id in the list of workers.
    pub(crate) all: watch::Sender<BTreeMap<WorkerId, u32>>,
    /// Held while a change is being stored.
    pub(crate) changing: Mutex<()>,
}

/// UUIDs of version 8 that differ only in their first six bytes have the same limit. A supervisor gives such
/// ids to its processes, so that a limit also applies to their replacements.
pub(crate) fn key_of(worker: &WorkerId) -> WorkerId {
    let mut key = *worker;
    if key.0[6] >> 4 == 8 {
        key.0[..6].fill(0);
    }
    key
}

impl WorkerLimits {
    pub(crate) fn of(&self, worker: &WorkerId) -> Option<u32> {
        self.all.borrow().get(&key_of(worker)).copied()
    }

    /// Returns how many more jobs a worker may get. `held` counts those that it has.
    pub(crate) fn room(&self, worker: &WorkerId, held: impl FnOnce() -> usize) -> u32 {
        self.of(worker).map_or(u32::MAX, |limit| limit.saturating_sub(held().try_into().unwrap_or(u32::MAX)))
    }

    /// Lowers the free slots in a worker's view to its limit, and names the limit in its status.
    pub(crate) fn show_in(&self, worker: &mut WorkerView) {
        let Some(limit) = self.of(&worker.id) else { return };
        if let Some(free) = worker.free_slots {
            worker.free_slots = Some(free.min(limit.saturating_sub(worker.running_count)));
        }
        if worker.status == "connected" {
            worker.status = if limit == 0 { "quiet".to_owned() } else { format!("limited to {limit}") };
        }
    }

    /// Resolves when the worker's limit is no longer `known`.
    pub(crate) async fn changed(&self, worker: &WorkerId, known: Option<u32>) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.all.subscribe().wait_for(|all| all.get(&key_of(worker)).copied() != known).await;
    }
}
