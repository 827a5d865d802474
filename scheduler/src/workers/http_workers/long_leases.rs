//! Lets the long leases of HTTP workers outlast a restart or a move. A queue gives a recovered lease only a
//! few seconds, and a proxy may need longer to find the server again.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use windlass_core::id::WorkerId;
use windlass_core::limits::LEASE_MS_DEFAULT;
use windlass_core::store::Write;
use windlass_core::store::keys::meta_key;
use windlass_core::time::Mono;

use super::HttpWorkers;
use crate::queue::QueueHandle;
use crate::task;
use crate::workers::keeper::renew;

/// The record has an id and a big-endian lease time in milliseconds for each worker.
const KEY: &str = "long-leases";
const ENTRY_BYTES: usize = size_of::<WorkerId>() + size_of::<u64>();

/// A worker that had a long lease when the server started.
pub(super) struct Expected {
    pub(super) lease_ms: u64,
    pub(super) queues: Vec<QueueHandle>,
}

#[derive(Default)]
pub(super) struct LongLeases {
    /// The lease times in the store.
    stored: BTreeMap<WorkerId, u64>,
    pub(super) expected: BTreeMap<WorkerId, Expected>,
    /// Whether the record has been read, and no write of it is in flight.
    may_write: bool,
}

impl LongLeases {
    pub(super) fn holders(&self) -> impl Iterator<Item = (WorkerId, QueueHandle)> {
        self.expected.iter().flat_map(|(id, worker)| worker.queues.iter().map(|queue| (*id, queue.clone())))
    }
}

fn decode(entry: &[u8]) -> Option<(WorkerId, u64)> {
    Some((WorkerId(*entry.first_chunk()?), u64::from_be_bytes(*entry.last_chunk()?)))
}

impl HttpWorkers {
    /// Finds the recovered leases of the stored workers, and begins to renew them.
    pub(super) async fn recover_long_leases(self) {
        let registry = &self.parts().registry;
        let record = registry.writer().read(|store| store.get(&meta_key(KEY))).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the lease times of HTTP workers, so their jobs may run again");
            None
        });
        let stored: BTreeMap<_, _> =
            record.unwrap_or_default().chunks_exact(ENTRY_BYTES).filter_map(decode).collect();
        let queues = if stored.is_empty() { Vec::new() } else { registry.all() };
        let holders = join_all(queues.iter().map(|queue| queue.read(|queue, _| queue.lease_holders()))).await;
        let mut expected = BTreeMap::new();
        for (queue, workers) in queues.iter().zip(holders) {
            for (id, &lease_ms) in workers.iter().flatten().filter_map(|id| stored.get_key_value(id)) {
                expected
                    .entry(*id)
                    .or_insert(Expected { lease_ms, queues: Vec::new() })
                    .queues
                    .push(queue.clone());
            }
        }
        let long = LongLeases { stored, expected, may_write: true };
        renew(long.holders().collect());
        self.table().long = long;
    }

    /// Stores a worker's lease time ahead of its first leases, unless another write is in flight.
    pub(super) fn store_new_lease_time(&self, worker: WorkerId, lease_ms: u64) {
        let is_due = |long: &LongLeases| long.may_write && long.stored.get(&worker) != Some(&lease_ms);
        if lease_ms > LEASE_MS_DEFAULT && is_due(&self.table().long) {
            self.store_long_leases(self.parts().clock.now().mono);
        }
    }

    /// Stops waiting for the workers whose time has passed, and stores the lease times if they have changed.
    pub(super) fn store_long_leases(&self, now: Mono) {
        let mut table = self.table();
        table.long.expected.retain(|_, worker| now < self.inner.opened_at.plus_ms(worker.lease_ms));
        let expected = table.long.expected.iter().map(|(id, worker)| (*id, worker.lease_ms));
        let registered = table.workers.iter().map(|(id, known)| (*id, known.lease_ms));
        let wanted: BTreeMap<_, _> =
            expected.chain(registered).filter(|(_, ms)| *ms > LEASE_MS_DEFAULT).collect();
        if wanted == table.long.stored || !std::mem::take(&mut table.long.may_write) {
            return;
        }
        let (key, value): (_, Bytes) = (
            meta_key(KEY),
            wanted.iter().flat_map(|(id, ms)| id.0.into_iter().chain(ms.to_be_bytes())).collect(),
        );
        let write = if value.is_empty() { Write::Delete { key } } else { Write::Put { key, value } };
        let (written, workers) = (self.parts().registry.writer().write(vec![write], true), self.clone());
        // A fetch can come through the dispatcher from a thread that actix does not run.
        task::spawn(async move {
            let is_stored = written.await.is_ok();
            let long = &mut workers.table().long;
            // After an error, the next check tries again.
            long.may_write = true;
            if is_stored {
                long.stored = wanted;
            }
        });
    }
}
