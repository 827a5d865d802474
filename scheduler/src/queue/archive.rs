//! Keeps the finished jobs that the queues of a namespace store by default within the room that the namespace,
//! its quota and the disk leave. [`Archive`] has the rules.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use windlass_core::queue::{Archive, Command, Queue};
use windlass_core::requests::ApiError;
use windlass_core::store::Space;

use super::gauges::Gauges;
use super::{Op, QueueRegistry, unreadable};
use crate::background::Next;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The archives of all queues of a namespace.
#[derive(Debug, Default)]
pub(crate) struct Archives {
    evictable_bytes: AtomicU64,
    lacks_room: AtomicBool,
}

impl Archives {
    pub(super) fn has_room(&self) -> bool {
        !self.lacks_room.load(Relaxed)
    }

    /// Records the current size of a queue's archive.
    pub(super) fn publish(&self, queue: &Queue, gauges: &Gauges) {
        let (old, new) = (gauges.evictable_bytes.load(Relaxed), Archive::evictable_bytes(queue));
        if old != new {
            gauges.evictable_bytes.store(new, Relaxed);
            self.evictable_bytes.fetch_add(new.wrapping_sub(old), Relaxed);
        }
    }
}

impl QueueRegistry {
    /// Starts the task that evicts the oldest finished jobs of the namespace.
    pub(crate) fn limit_archives(&self) {
        let registry = self.clone();
        self.background().repeat("limit the finished jobs", async move || {
            registry.evict_finished().await?;
            Ok(Next::after(tokio::time::sleep(CHECK_INTERVAL)))
        });
    }

    async fn evict_finished(&self) -> Result<(), ApiError> {
        let (archives, room) = (&self.notices().archives, self.room_for_archives().await?);
        archives.lacks_room.store(room == 0, Relaxed);
        if archives.evictable_bytes.load(Relaxed) <= room {
            return Ok(());
        }
        let mut queues = self.all();
        queues.retain(|queue| queue.0.gauges.evictable_bytes.load(Relaxed) > 0);
        let reads = queues.iter().map(|queue| queue.read(|queue, _| Archive::evictable_pages(queue)));
        // A busy queue is left to the next check, so that it does not keep the others from making room.
        let pages: Vec<_> = join_all(reads).await.into_iter().map(Result::unwrap_or_default).collect();
        for (queue, before) in queues.iter().zip(Archive::choose_evictions(&pages, room)) {
            if let Some(before) = before {
                queue.post_all(vec![Op::Tell(Command::EvictFinished(before))]);
            }
        }
        Ok(())
    }

    async fn room_for_archives(&self) -> Result<u64, ApiError> {
        let (store, quota, archives) =
            (self.writer().store(), self.writer().quota(), &self.notices().archives);
        // A database also reports low space during an outage, which is no reason to delete anything.
        if !store.is_shared() && store.space() == Space::Low {
            return Ok(0);
        }
        // A namespace that stores nothing does not wake a thread to measure the disk.
        let is_unused = archives.has_room() && archives.evictable_bytes.load(Relaxed) == 0;
        let disk = match is_unused || store.is_shared() {
            true => None,
            false => self.writer().read(|store| Ok(store.disk())).await.map_err(unreadable)?,
        };
        Ok(Archive::room(quota.limit().map(|max| max.saturating_sub(quota.bytes())), disk))
    }
}
