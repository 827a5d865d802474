//! The end of a queue: one commit, after which nothing of it counts, and a sweep that takes its keys away.
//!
//! The actor stays and goes on with an empty queue of the same name, so that sessions keep their handles, workers wait where
//! they waited, and a job that comes a moment later begins a new queue. See [`windlass_core::queue::Queue::begin_anew`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::fut::{ActorFutureExt, wrap_future};
use actix::{AsyncContext, Context};
use bytes::Bytes;
use windlass_core::job::JobState;
use windlass_core::queue::{Queue, Reply, deleted_key};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::routing::QueueFacts;
use windlass_core::store::Write;
use windlass_core::store::keys::{QueueNo, queue_range, region};
use windlass_core::time::Now;

use super::actor::QueueActor;
use super::op::{Then, refuse};
use super::{QueueHandle, busy, no_queue, unwritten};
use crate::store::writer::StoreWriter;
use crate::store::writer::write::Unwritten;

/// Keys that one commit of a sweep takes away: other work of the store gets its turn in between.
const SWEEP_KEYS: usize = 4_096;
/// Wait before a sweep goes on that the store had no room for.
const SWEEP_PAUSE: Duration = Duration::from_millis(250);

/// The order to delete a queue.
pub struct Deletion {
    /// The number under which the name goes on.
    pub next_no: QueueNo,
    /// Only if there are no jobs in it.
    pub if_empty: bool,
    /// Also while jobs run; their workers are told that they have lost them.
    pub running: bool,
}

/// The jobs of a queue, as far as they matter for deleting it.
struct JobCounts {
    /// All that would be lost: waiting, running and dead jobs, and kept results.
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
    /// How often the router has deleted the queue. A handle outlives a deletion, so this tells which queue a message was routed to.
    pub(crate) fn deletions(&self) -> u32 {
        self.0.deletions.load(Ordering::Relaxed)
    }

    /// Adds one to [`deletions`](QueueHandle::deletions).
    pub(crate) fn note_deletion(&self) {
        self.0.deletions.fetch_add(1, Ordering::Relaxed);
    }

    /// The state of the queue for a change of the topology.
    pub(crate) async fn facts(&self) -> Result<QueueFacts, ApiError> {
        let JobCounts { jobs, ready, .. } = self.read(JobCounts::of).await?;
        let published = self.figures().published.load(Ordering::Relaxed);
        Ok(QueueFacts { is_stored: !self.is_vacant(), jobs: jobs + published, ready: ready + published })
    }
}

impl QueueActor {
    /// Carries out the order. Nothing else happens to the queue until it is done or refused.
    pub(super) fn delete(&mut self, order: Deletion, then: Then, ctx: &mut Context<Self>) {
        let jobs = match self.may_go(&order) {
            Ok(jobs) if !self.driver.queue().is_vacant() => jobs,
            Ok(_) => {
                let discarded = self.discard_publishes(&order);
                return self.driver.go_on(then, Ok(Reply::Done(discarded)));
            }
            Err(error) => return self.driver.go_on(then, Err(error)),
        };
        let (submissions, mut progress) = (self.driver.submissions(), self.progress.subscribe());
        let (writes, writer) = (self.driver.queue().last_writes(), self.writer.clone());
        let ending = async move {
            // The sender lives in this very actor.
            let answered = progress.wait_for(|progress| progress.answered >= submissions).await;
            if !answered.is_ok_and(|progress| progress.error.is_none()) {
                // What keeps the store from writing is dealt with, and told, as ever.
                return Err(busy());
            }
            writer.write(writes, true).await.map_err(unwritten)
        };
        ctx.wait(wrap_future::<_, Self>(ending).map(move |ended, actor, ctx| {
            let ended = ended.map(|()| {
                actor.begin_anew(order.next_no);
                Reply::Done(jobs + actor.discard_publishes(&order))
            });
            actor.driver.go_on(then, ended);
            actor.carry_on(ctx);
        }));
    }

    /// Discards the messages that wait for room in the deleted queue, and returns their number. They may be confirmed already, so a
    /// deletion that must lose nothing keeps them.
    fn discard_publishes(&mut self, order: &Deletion) -> u64 {
        if order.if_empty {
            return 0;
        }
        let (count, error) = (self.driver.published().jobs, no_queue(self.driver.queue().name()));
        for op in self.driver.take_publishes() {
            refuse(op, error.clone());
        }
        count
    }

    /// How many jobs would go, if the order allows it.
    fn may_go(&self, order: &Deletion) -> Result<u64, ApiError> {
        let queue = self.driver.queue();
        let JobCounts { jobs, running, .. } = JobCounts::of(queue, self.clock.now());
        let name = queue.name();
        let conflict = |text: String| Err(ApiError::new(ErrorCode::Conflict, text));
        if jobs > 0 && order.if_empty {
            return conflict(format!("queue {name} has {}", jobs_text(jobs)));
        }
        if running > 0 && !order.running {
            return conflict(format!(
                "queue {name} has {} running; pause it and wait, or pass --running (HTTP: running=true) to delete \
                 them too",
                jobs_text(running)
            ));
        }
        // Batches are still here, for want of room there.
        if self.driver.all_submitted() && !self.driver.is_full() { Ok(jobs) } else { Err(busy()) }
    }

    fn begin_anew(&mut self, no: QueueNo) {
        let (old, progress) = (self.driver.queue().no(), self.progress.borrow().clone());
        self.driver.begin_anew(self.clock.now(), no, &progress);
        tracing::info!(queue = %self.driver.queue().name(), no = old, "queue deleted");
        // The sweep outlives this actor, which may be retired at any moment now.
        actix_rt::spawn(sweep(self.writer.clone(), old));
    }
}

fn jobs_text(count: u64) -> String {
    if count == 1 { "1 job".to_owned() } else { format!("{count} jobs") }
}

/// Takes away what is left under the number of a deleted queue, and its marker last. What stops it is made good by the next start.
pub(super) async fn sweep(writer: StoreWriter, no: QueueNo) {
    for region in region::OF_QUEUES {
        let (mut from, to) = queue_range(region, no);
        loop {
            let end = to.clone();
            let found = writer.read(move |store| {
                let mut writes = Vec::new();
                store.scan(&from, &end, &mut |key, _| {
                    writes.push(Write::Delete { key: Bytes::copy_from_slice(key) });
                    writes.len() < SWEEP_KEYS
                })?;
                Ok(writes)
            });
            let Ok(writes) = found.await else { return };
            // Nobody writes under this number any more: what has been looked at need not be looked at again.
            let Some(last) = writes.last() else { break };
            from = last.key().clone();
            if !write(&writer, writes).await {
                return;
            }
        }
    }
    if write(&writer, vec![Write::Delete { key: deleted_key(no) }]).await {
        tracing::debug!(no, "nothing is left of a deleted queue");
    }
}

/// Whether the writes are durable; waits while the store has no room for them.
async fn write(writer: &StoreWriter, writes: Vec<Write>) -> bool {
    loop {
        match writer.write(writes.clone(), true).await {
            Ok(()) => return true,
            Err(Unwritten::Busy | Unwritten::Refused(windlass_core::store::CommitError::Full(_))) => {
                tokio::time::sleep(SWEEP_PAUSE).await;
            }
            Err(Unwritten::Stopped | Unwritten::Refused(_)) => return false,
        }
    }
}
