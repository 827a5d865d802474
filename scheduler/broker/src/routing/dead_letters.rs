//! Reads the dead jobs of queues that have a dead-letter exchange. A message is first stored as a dead job,
//! and is deleted only after its destination queues have stored it, so none is lost. A copy that is published
//! twice has the same id and is deduplicated.
//!
//! This module also saves the dead jobs of a queue that is deleted because of an AMQP client.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::Job;
use windlass_core::job::dead_letter::ORPHANS_QUEUE;
use windlass_core::queue::{Command, Stored, read};
use windlass_core::requests::ApiError;
use windlass_core::store::keys::{JobPosition, queue_range, region};

use super::{DeadLetterTarget, Router};
use crate::queue::{Op, QueueHandle, unreadable};

/// The number of dead jobs to read from the store at a time.
const PAGE_JOBS: usize = 200;
/// How long the deletion of a queue waits for the next of its dead letters to be published.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Router {
    /// Records that the task that publishes the dead letters has started.
    pub(crate) fn set_has_forwarder(&self) {
        self.inner.has_forwarder.store(true, Ordering::Relaxed);
    }

    /// Returns the queues that have dead jobs and a dead-letter exchange, each with the sequence number of
    /// its last dead job.
    pub(crate) fn queues_with_dead_letters(&self) -> Vec<(QueueHandle, DeadLetterTarget, u64)> {
        let queues = self.declared_queues(|settings| settings.dead_letter.is_some());
        let found = queues.into_iter().filter_map(|(queue, settings)| {
            let last = queue.figures().last_dead.load(Ordering::Relaxed);
            let has_dead = queue.figures().dead_now.load(Ordering::Relaxed) > 0;
            settings.dead_letter.filter(|_| has_dead).map(|target| (queue, target, last))
        });
        found.collect()
    }

    /// Returns the next page of a queue's dead jobs after `after`, in the order in which they died. The page
    /// is empty at the end.
    ///
    /// # Errors
    /// Fails if the queue cannot be flushed or the store cannot be read.
    pub(crate) async fn dead_jobs(
        &self,
        queue: &QueueHandle,
        after: Option<JobPosition>,
    ) -> Result<Vec<Stored>, ApiError> {
        // Flush first, because jobs that just died may not be in the store yet.
        queue.ask::<u64>(Op::Flush).await?;
        let no = queue.keys_no();
        let (mut from, to) = queue_range(region::DEAD, no);
        if let Some(after) = after {
            from = [&after.key(no)[..], &[0]].concat().into();
        }
        let reading = self.inner.writer.read(move |store| read::scan(store, &from, &to, PAGE_JOBS));
        Ok(reading.await.map_err(unreadable)?.stored)
    }

    /// Moves the dead jobs of a queue to [`ORPHANS_QUEUE`]. A crash can leave one page of them in both.
    pub(super) async fn move_dead_jobs(&self, name: &QueueName) -> Result<(), ApiError> {
        let Some(queue) = self.registry().find(name).filter(|_| name.as_str() != ORPHANS_QUEUE) else {
            return Ok(());
        };
        // Counting first ends the loop even if further jobs keep dying.
        let count = queue.read(|queue, _| queue.dead_count()).await?;
        if count == 0 {
            return Ok(());
        }
        let orphans = QueueName::new(ORPHANS_QUEUE).expect("the name is valid");
        let orphans = self.registry().open_declared(&orphans).await?;
        let (mut moved, mut after) = (0, None);
        while moved < count {
            let dead = self.dead_jobs(&queue, after).await?;
            let Some(last) = dead.last() else { break };
            (moved, after) = (moved + dead.len() as u64, Some(last.place));
            // The copies of a message in several queues share an id.
            let new_id = || JobId::v7(self.clock().now().wall, self.inner.rng.u128());
            let jobs = dead.iter().map(|stored| Job { id: new_id(), ..stored.job.clone() }).collect();
            orphans.request::<u64>(|reply| Command::AdoptDead { reply, from: name.clone(), jobs }).await?;
            queue.request::<u64>(|reply| Command::DeleteDead { reply, dead }).await?;
        }
        tracing::warn!(queue = %name, jobs = moved, to = ORPHANS_QUEUE, "moved the dead jobs of a queue that is being deleted");
        Ok(())
    }

    /// Returns the number of a queue's dead jobs, or 0 if none of them waits for its first forwarding.
    pub(super) async fn pending_dead_letters(&self, name: &QueueName) -> u64 {
        let forwards = self.settings_of(name).is_some_and(|settings| settings.dead_letter.is_some());
        let Some(queue) = self.registry().find(name).filter(|_| forwards) else { return 0 };
        // The figure may lag behind the queue's mailbox. A queue that cannot write must still be deletable.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, queue.ask::<u64>(Op::Flush)).await;
        let newest = queue.figures().last_dead.load(Ordering::Relaxed);
        let is_scanned = queue.kept_letters().is_some_and(|kept| kept.newest == newest);
        if is_scanned { 0 } else { queue.figures().dead_now.load(Ordering::Relaxed) }
    }

    /// Waits until the dead letters of a queue have been published, so that deleting the queue does not lose
    /// them. The wait ends if their number stops falling, because the store may be full.
    pub(super) async fn drain_dead_letters(&self, name: &QueueName) {
        // Nothing publishes them during the recovery, so each transient queue would delay the start.
        if !self.inner.has_forwarder.load(Ordering::Relaxed) {
            return;
        }
        let (mut fewest, mut fell_at) = (u64::MAX, Instant::now());
        while let dead @ 1.. = self.pending_dead_letters(name).await {
            if dead < fewest {
                (fewest, fell_at) = (dead, Instant::now());
            } else if fell_at.elapsed() >= DRAIN_TIMEOUT {
                return;
            }
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
