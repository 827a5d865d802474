//! Keeps the finished jobs that the queues of a namespace store by default within the room that the
//! namespace, its quota and the disk leave. [`Archive`] has the rules.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use windlass_core::queue::{Archive, Command, Queue};
use windlass_core::requests::ApiError;
use windlass_core::store::Space;

use super::gauges::Gauges;
use super::{Op, QueueRegistry, unreadable};
use crate::background::Next;
use crate::store::writer::StoreWriter;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The room of a namespace whose store is in memory, in bytes.
const BYTES_IN_MEMORY_MAX: u64 = 64 << 20;

/// The archives of all queues of a namespace.
#[derive(Debug, Default)]
pub(crate) struct Archives {
    evictable_bytes: AtomicU64,
    lacks_room: AtomicBool,
}

impl Archives {
    /// Returns whether jobs may be archived. A low disk counts before the next check, because it must keep
    /// its reserve for the outcomes.
    pub(super) fn has_room(&self, writer: &StoreWriter) -> bool {
        !self.lacks_room.load(Relaxed) && !is_disk_low(writer)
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
    pub fn limit_archives(&self) {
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
        let (writer, archives) = (self.writer(), &self.notices().archives);
        if is_disk_low(writer) {
            return Ok(0);
        }
        let quota_left = writer.quota().limit().map(|max| max.saturating_sub(writer.quota().bytes()));
        // A namespace that stores nothing does not wake a thread to measure the disk.
        let is_unused = !archives.lacks_room.load(Relaxed) && archives.evictable_bytes.load(Relaxed) == 0;
        if is_unused || writer.store().is_shared() {
            return Ok(Archive::room(quota_left, None));
        }
        let disk = writer.read(|store| Ok(store.disk())).await.map_err(unreadable)?;
        let room = Archive::room(quota_left, disk);
        Ok(if disk.is_some() { room } else { room.min(BYTES_IN_MEMORY_MAX) })
    }
}

/// A database also reports low space during an outage, which is no reason to drop a result.
fn is_disk_low(writer: &StoreWriter) -> bool {
    !writer.store().is_shared() && writer.store().space() == Space::Low
}
