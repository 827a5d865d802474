//! Deletes a queue. One commit marks the queue as deleted, and a background sweep then removes its keys.
//!
//! The actor keeps running with an empty queue of the same name. Sessions therefore keep their handles,
//! waiting workers keep waiting, and a job that arrives later creates a new queue. See
//! [`windlass_core::queue::Queue::begin_anew`].

use std::sync::atomic::Ordering;

use actix::fut::{ActorFutureExt, wrap_future};
use actix::{AsyncContext, Context};
use bytes::Bytes;
use windlass_core::job::JobState;
use windlass_core::queue::{Queue, Recovery, Reply, deleted_key};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::routing::QueueFacts;
use windlass_core::store::keys::{QueueNo, queue_range, region};
use windlass_core::store::{CommitError, Write};
use windlass_core::time::Now;

use super::actor::QueueActor;
use super::op::{Then, refuse};
use super::{QueueHandle, busy, no_queue, unwritten};
use crate::store::writer::StoreWriter;

/// The number of keys of a deleted queue that are removed per commit. It is limited so that other writes can
/// proceed in between.
const SWEEP_KEYS: usize = 4_096;

/// A request to delete a queue.
pub struct Deletion {
    /// The queue number for the empty queue that replaces the deleted one.
    pub(crate) next_no: QueueNo,
    /// Delete the queue only if it has no jobs.
    pub if_empty: bool,
    /// Delete the queue even if jobs are running. Their workers are notified that the leases are lost.
    pub running: bool,
}

/// The job counts that decide whether a queue may be deleted.
struct JobCounts {
    /// The number of jobs that a deletion would remove: waiting, running and dead jobs, and finished jobs
    /// with a stored result.
    jobs: u64,
    ready: u64,
    running: u64,
}

impl JobCounts {
    fn of(queue: &Queue, now: Now) -> JobCounts {
        let counts = queue.snapshot(now).counts;
        let count = |state| counts.get(&state).copied().unwrap_or(0);
        let is_kept = |(state, _): &(&JobState, &u64)| !state.is_final() || **state == JobState::Dead;
        let jobs = counts.iter().filter(is_kept).map(|(_, count)| count).sum::<u64>() + queue.kept_count();
        JobCounts { jobs, ready: count(JobState::Ready), running: count(JobState::Running) }
    }
}

impl QueueHandle {
    /// Returns how many times the router has deleted a queue of this name. A handle stays valid across
    /// deletions, so the router compares this count to detect that a message was routed before a deletion.
    pub(crate) fn deletions(&self) -> u32 {
        self.0.deletions.load(Ordering::Relaxed)
    }

    /// Increments the queue's [deletion count](QueueHandle::deletions).
    pub(crate) fn note_deletion(&self) {
        self.0.deletions.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the parts of this queue's state that are needed to validate a topology change.
    pub(crate) async fn facts(&self) -> Result<QueueFacts, ApiError> {
        let JobCounts { jobs, ready, .. } = self.read(JobCounts::of).await?;
        let published = self.figures().published.load(Ordering::Relaxed);
        Ok(QueueFacts { is_stored: !self.is_vacant(), jobs: jobs + published, ready: ready + published })
    }
}

impl QueueActor {
    /// Deletes the queue. The actor handles nothing else until the deletion is durable or refused.
    pub(super) fn delete(&mut self, deletion: Deletion, then: Then, ctx: &mut Context<Self>) {
        let jobs = match self.check_deletion(&deletion) {
            Ok(jobs) if !self.driver.queue().is_vacant() => jobs,
            Ok(_) => {
                let discarded = self.discard_publishes(&deletion);
                return self.driver.go_on(then, Ok(Reply::Done(discarded)));
            }
            Err(error) => return self.driver.go_on(then, Err(error)),
        };
        let (submissions, mut progress) = (self.driver.submissions(), self.progress.subscribe());
        let (writes, writer) = (self.driver.queue().last_writes(), self.writer.clone());
        let ending = async move {
            // This actor owns the sender, so the channel stays open.
            let answered = progress.wait_for(|progress| progress.answered >= submissions).await;
            // Batches that a full disk has refused are deleted with the queue.
            if !answered.is_ok_and(|progress| matches!(progress.error, None | Some(CommitError::Full(_)))) {
                // An earlier commit has failed. Refuse the deletion, and leave the store's error to the
                // actor's normal error handling.
                return Err(busy());
            }
            writer.write(writes, true).await.map_err(unwritten)
        };
        ctx.wait(wrap_future::<_, Self>(ending).map(move |ended, actor, ctx| {
            let ended = ended.map(|()| {
                actor.recreate(deletion.next_no);
                Reply::Done(jobs + actor.discard_publishes(&deletion))
            });
            actor.driver.go_on(then, ended);
            actor.drive(ctx);
        }));
    }

    /// Discards the published messages that are buffered for the deleted queue, and returns their number. A
    /// deletion with `if_empty` keeps these messages, because they may already have been confirmed to their
    /// publisher.
    fn discard_publishes(&mut self, deletion: &Deletion) -> u64 {
        if deletion.if_empty {
            return 0;
        }
        let (count, error) = (self.driver.published().jobs, no_queue(self.driver.queue().name()));
        for op in self.driver.take_publishes() {
            refuse(op, error.clone());
        }
        count
    }

    /// Checks the conditions of the deletion, and returns the number of jobs that it would delete.
    fn check_deletion(&self, deletion: &Deletion) -> Result<u64, ApiError> {
        let queue = self.driver.queue();
        let JobCounts { jobs, running, .. } = JobCounts::of(queue, self.clock.now());
        let name = queue.name();
        let conflict = |text: String| Err(ApiError::new(ErrorCode::Conflict, text));
        if jobs > 0 && deletion.if_empty {
            return conflict(format!("queue {name} has {}", jobs_text(jobs)));
        }
        if running > 0 && !deletion.running {
            return conflict(format!(
                "queue {name} has {} running; pause it and wait, or pass --running (HTTP: running=true) to \
                 delete running jobs too",
                jobs_text(running)
            ));
        }
        // A busy writer must first take the queue's batches.
        if self.driver.all_submitted() || self.driver.is_full() { Ok(jobs) } else { Err(busy()) }
    }

    fn recreate(&mut self, no: QueueNo) {
        self.progress.send_modify(|progress| progress.error = None);
        let (old, progress) = (self.driver.queue().no(), self.progress.borrow().clone());
        self.driver.recreate(self.clock.now(), no, &progress);
        tracing::info!(queue = %self.driver.queue().name(), no = old, "queue deleted");
        // Remove the old keys in a separate task, because the registry may now stop this actor at any time.
        crate::task::guarded("remove the keys of a deleted queue", sweep(self.writer.clone(), old));
    }
}

fn jobs_text(count: u64) -> String {
    if count == 1 { "1 job".to_owned() } else { format!("{count} jobs") }
}

/// Deletes the remaining keys of a deleted queue, and finally its deletion marker. An interrupted sweep is
/// resumed at the next start.
pub(super) async fn sweep(writer: StoreWriter, no: QueueNo) {
    for region in [&region::OF_QUEUES, Recovery::SIZE_REGIONS, &[region::ENDED_KINDS]].concat() {
        let (mut from, to) = queue_range(region, no);
        loop {
            let end = to.clone();
            let found = writer.read(move |store| {
                let mut writes = Vec::new();
                store.scan_keys(&from, &end, &mut |key| {
                    writes.push(Write::Delete { key: Bytes::copy_from_slice(key) });
                    writes.len() < SWEEP_KEYS
                })?;
                Ok(writes)
            });
            let Ok(writes) = found.await else { return };
            // No new keys are written for a deleted queue, so the next scan can start at the last key of this
            // one.
            let Some(last) = writes.last() else { break };
            from = last.key().clone();
            if writer.write_when_space(&writes).await.is_err() {
                return;
            }
        }
    }
    if writer.write_when_space(&[Write::Delete { key: deleted_key(no) }]).await.is_ok() {
        tracing::debug!(no, "removed all keys of a deleted queue");
    }
}
