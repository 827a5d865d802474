//! Dead jobs of queues that send them elsewhere. The commit that ends a message puts it among the dead; it leaves when the queues that it
//! goes to have it. So none is lost; a copy that is published again has the same id, and is not taken twice.

use std::sync::atomic::Ordering;
use std::time::Duration;

use windlass_core::id::QueueName;
use windlass_core::queue::Stored;
use windlass_core::queue::read;
use windlass_core::requests::ApiError;
use windlass_core::store::keys::{queue_range, region};

use super::{DeadLetterTarget, Router};
use crate::queue::{Op, QueueHandle, unreadable};

/// Dead jobs that are read at a time.
const PAGE_JOBS: usize = 200;
/// Longest wait for the dead letters of a queue that is to be deleted.
const DRAIN: Duration = Duration::from_secs(2);
const DRAIN_LOOK: Duration = Duration::from_millis(20);

impl Router {
    /// The queues with dead jobs for somebody else, and the sequence number of the last one.
    pub(crate) fn queues_with_dead_letters(&self) -> Vec<(QueueHandle, DeadLetterTarget, u64)> {
        let queues = self.declared_queues(|settings| settings.dead_letter.is_some());
        let found = queues.into_iter().filter_map(|(queue, settings)| {
            let last = queue.figures().last_dead.load(Ordering::Relaxed);
            let has_dead = queue.figures().dead_now.load(Ordering::Relaxed) > 0;
            settings.dead_letter.filter(|_| has_dead).map(|target| (queue, target, last))
        });
        found.collect()
    }

    /// Dead jobs of a queue behind the one `after`, in the order in which they died; none behind the last.
    ///
    /// # Errors
    /// What keeps the store from being read.
    pub(crate) async fn dead_jobs(
        &self,
        queue: &QueueHandle,
        after: Option<&Stored>,
    ) -> Result<Vec<Stored>, ApiError> {
        // What has just died is on its way to the store.
        queue.ask::<u64>(Op::Flush).await?;
        let no = queue.keys_no();
        let (mut from, to) = queue_range(region::DEAD, no);
        if let Some(after) = after {
            from = [&after.place.key(no)[..], &[0]].concat().into();
        }
        let reading = self.inner.writer.read(move |store| read::scan(store, &from, &to, PAGE_JOBS));
        Ok(reading.await.map_err(unreadable)?.stored)
    }

    /// Waits until the dead letters of a queue have left it, which is to be deleted. Some may stay, so not for long.
    pub(super) async fn drain_dead_letters(&self, name: &QueueName) {
        let forwards = self.settings_of(name).is_some_and(|settings| settings.dead_letter.is_some());
        let Some(queue) = self.registry().find(name).filter(|_| forwards) else { return };
        let drained = async {
            while queue.ask::<u64>(Op::Flush).await.is_ok()
                && queue.figures().dead_now.load(Ordering::Relaxed) > 0
            {
                tokio::time::sleep(DRAIN_LOOK).await;
            }
        };
        let _ = tokio::time::timeout(DRAIN, drained).await;
    }
}
