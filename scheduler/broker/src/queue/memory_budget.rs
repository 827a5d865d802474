//! Limits the memory that the waiting jobs of all queues use together.
//!
//! Each queue keeps only the front of its backlog in memory (its window), but the windows of a thousand
//! queues add up. While the total exceeds the budget, each queue that holds a significant share halves its
//! window the next time it is active. Windows grow again when memory is available. If a queue's smallest
//! window is still too large, the queue [unloads its waiting jobs](Queue::park). Finished jobs, and the ids
//! of ended jobs that are kept for duplicate detection, have shared limits too.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use windlass_core::queue::{Most, Queue, Window};
use windlass_core::time::Mono;

/// The minimum number of waiting jobs that a queue may hold in memory, so that it never has to read them from
/// the store one at a time.
const WINDOW_JOBS_MIN: usize = 64;
/// A queue that uses less than `1 / SHARE_MIN` of the memory budget never has to reduce the number of jobs
/// that it holds in memory, since that would free little memory.
const SHARE_MIN: usize = 1_024;
/// The limit for the finished jobs of all queues is this many bytes plus the budget for waiting jobs.
const FINISHED_BYTES_BASE: usize = 32 * 1024 * 1024;
/// The number of bytes of finished jobs that a queue may keep in memory even if the shared limit is exceeded.
const FINISHED_BYTES_MIN: usize = 16 * 1024;
/// Maximum number of queues that may load waiting jobs from the store at the same time. It bounds memory use
/// at startup, when all queues load and each may read a job of 4 MiB.
const LOADS_MAX: usize = 8;

/// The memory budget that all queues share.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: usize,
    finished_bytes_max: usize,
    held: AtomicUsize,
    /// Bytes of finished jobs, and the number of queues that have any.
    finished: AtomicUsize,
    with_finished: AtomicUsize,
    loads: Arc<Semaphore>,
    /// How many ids of ended jobs all queues keep for duplicate detection: ids chosen by clients, generated
    /// ids, and ids generated in bulk.
    ids: [AtomicUsize; 3],
}

impl MemoryBudget {
    /// Creates a budget of approximately `bytes_max` bytes for waiting jobs.
    pub fn new(bytes_max: usize) -> Arc<MemoryBudget> {
        MemoryBudget::with_finished(bytes_max, FINISHED_BYTES_BASE)
    }

    /// Like [`new`](MemoryBudget::new), for a namespace other than `default`. Its limit for finished jobs
    /// shrinks with its memory, so that many small namespaces fit the sizing rule.
    pub fn for_namespace(bytes_max: usize) -> Arc<MemoryBudget> {
        MemoryBudget::with_finished(bytes_max, FINISHED_BYTES_BASE.min(bytes_max))
    }

    fn with_finished(bytes_max: usize, base_bytes: usize) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            bytes_max,
            finished_bytes_max: bytes_max + base_bytes,
            held: AtomicUsize::new(0),
            finished: AtomicUsize::new(0),
            with_finished: AtomicUsize::new(0),
            loads: Arc::new(Semaphore::new(LOADS_MAX)),
            ids: Default::default(),
        })
    }

    /// Returns the bytes that the pages of the readers of streams may take together. The pages of
    /// subscriptions may take as much again.
    pub(crate) fn stream_page_bytes(&self) -> usize {
        self.finished_bytes_max / 2
    }

    /// Bytes held by all queues.
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }
}

/// One queue's share of the [`MemoryBudget`].
#[derive(Debug)]
pub(super) struct MemoryShare {
    shared: Arc<MemoryBudget>,
    mine: usize,
    finished: usize,
    /// Whether the finished jobs still exceed their share. Archived ones leave memory only once they are
    /// durable.
    must_trim_finished: bool,
    ids: [usize; 3],
    /// The permit of the most recent load. A load can find expired jobs and produce write batches that
    /// contain copies of them, so the permit is held until those batches are submitted.
    permit: Option<OwnedSemaphorePermit>,
    /// Whether the queue keeps `permit` for its other loads.
    keeps_permit: watch::Sender<bool>,
}

impl MemoryShare {
    pub(super) fn new(shared: Arc<MemoryBudget>) -> MemoryShare {
        MemoryShare {
            shared,
            mine: 0,
            finished: 0,
            must_trim_finished: false,
            ids: [0; 3],
            permit: None,
            keeps_permit: watch::Sender::default(),
        }
    }

    /// Waits until the queue may load jobs into memory. Returns no permit if it still has an earlier one.
    pub(super) fn load_permit(&self) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let permit = Arc::clone(&self.shared.loads).acquire_owned();
        let mut keeps_permit = self.keeps_permit.subscribe();
        async move {
            tokio::select! {
                biased;
                _ = keeps_permit.wait_for(|keeps| *keeps) => None,
                permit = permit => permit.ok(),
            }
        }
    }

    /// Holds the permit of a load that has finished.
    pub(super) fn hold_permit(&mut self, permit: Option<OwnedSemaphorePermit>) {
        self.permit = permit.or(self.permit.take());
    }

    /// Releases the permit, unless the queue holds too much until its other loads have ended.
    /// These would otherwise wait behind the loads of all queues, which would each hold a job by then.
    pub(super) fn release_permit(&mut self, queue: &Queue, now: Mono) {
        if self.permit.is_none() {
            return;
        }
        if !queue.holds_jobs_for_loads(now) {
            self.permit = None;
        }
        let keeps = self.permit.is_some();
        self.keeps_permit.send_if_modified(|kept| std::mem::replace(kept, keeps) != keeps);
    }

    /// Releases the permit in any case.
    pub(super) fn drop_permit(&mut self) {
        self.permit = None;
        self.keeps_permit.send_replace(false);
    }

    /// Updates the queue's share of the budget, and adjusts how many waiting jobs it may hold in memory.
    pub(super) fn balance(&mut self, queue: &mut Queue, now: Mono) {
        let (bytes, window) = queue.held();
        self.note(bytes);
        let whole = Window::default();
        if self.must_shrink() {
            self.shrink(queue, now);
        } else if self.shared.held() < self.shared.bytes_max / 2 && window.jobs < whole.jobs {
            queue.resize(part(whole, (window.jobs * 2).min(whole.jobs)));
        }
        self.balance_finished(queue);
        self.balance_ids(queue);
    }

    fn must_shrink(&self) -> bool {
        self.shared.held() > self.shared.bytes_max && self.mine > self.shared.bytes_max / SHARE_MIN
    }

    /// Repeatedly halves the number of waiting jobs that the queue may hold in memory, until enough memory is
    /// free. This is done in one call, because an idle queue may never be checked again.
    fn shrink(&mut self, queue: &mut Queue, now: Mono) {
        let mut window = queue.held().1;
        while self.must_shrink() && window.jobs > WINDOW_JOBS_MIN {
            window = part(Window::default(), (window.jobs / 2).max(WINDOW_JOBS_MIN));
            queue.resize(window);
            self.note(queue.held().0);
        }
        if self.must_shrink() && self.mine > window.bytes {
            queue.park(now);
            self.note(queue.held().0);
        }
    }

    /// Limits the queue to an equal share of the memory for finished jobs, for as long as all queues together
    /// exceed that limit.
    fn balance_finished(&mut self, queue: &mut Queue) {
        if !std::mem::take(&mut self.must_trim_finished) && queue.finished_bytes() == self.finished {
            return;
        }
        self.note_finished(queue.finished_bytes());
        let bytes_max = self.shared.finished_bytes_max;
        if self.shared.finished.load(Ordering::Relaxed) > bytes_max {
            let share = bytes_max / self.shared.with_finished.load(Ordering::Relaxed).max(1);
            let share = share.max(FINISHED_BYTES_MIN);
            queue.trim_finished(share);
            self.note_finished(queue.finished_bytes());
            self.must_trim_finished = self.finished > share;
        }
    }

    fn note_finished(&mut self, bytes: usize) {
        if (bytes > 0) != (self.finished > 0) {
            change(&self.shared.with_finished, &mut usize::from(self.finished > 0), usize::from(bytes > 0));
        }
        change(&self.shared.finished, &mut self.finished, bytes);
    }

    fn balance_ids(&mut self, queue: &mut Queue) {
        let (mine, allowed) = queue.ids_remembered();
        let mine = [mine.chosen, mine.made, mine.bulk];
        if mine == self.ids {
            return;
        }
        self.note_ids(mine);
        let whole = Most::default();
        let allow = |sort: usize, whole: usize, allowed: usize| {
            let all = self.shared.ids[sort].load(Ordering::Relaxed);
            match all {
                _ if all > whole && mine[sort] > whole / SHARE_MIN => mine[sort] - mine[sort] / 8,
                _ if all < whole / 2 => whole,
                _ => allowed,
            }
        };
        queue.remember_at_most(Most {
            chosen: allow(0, whole.chosen, allowed.chosen),
            made: allow(1, whole.made, allowed.made),
            bulk: allow(2, whole.bulk, allowed.bulk),
        });
    }

    fn note(&mut self, bytes: usize) {
        change(&self.shared.held, &mut self.mine, bytes);
    }

    fn note_ids(&mut self, ids: [usize; 3]) {
        for (sort, ids) in ids.into_iter().enumerate() {
            change(&self.shared.ids[sort], &mut self.ids[sort], ids);
        }
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.note(0);
        self.note_finished(0);
        self.note_ids([0; 3]);
    }
}

/// Sets `mine` to `now`, and adjusts the shared total `all` by the difference.
fn change(all: &AtomicUsize, mine: &mut usize, now: usize) {
    let before = std::mem::replace(mine, now);
    if now >= before {
        all.fetch_add(now - before, Ordering::Relaxed);
    } else {
        all.fetch_sub(before - now, Ordering::Relaxed);
    }
}

/// Returns the limits for holding `jobs` waiting jobs in memory. The other limits are scaled down from
/// `whole` in proportion.
fn part(whole: Window, jobs: usize) -> Window {
    Window { jobs, bytes: whole.bytes / whole.jobs * jobs, load: (whole.load * jobs / whole.jobs).max(1) }
}

#[cfg(test)]
mod tests {
    use windlass_core::id::{JobId, QueueName, RequestId};
    use windlass_core::job::{JobSpec, Payload};
    use windlass_core::queue::{ChunkShape, Command, DispatchMode, Memory, NewJobs, QueueConfig};
    use windlass_core::time::{Now, Timestamp};

    use super::*;

    fn queue(no: u32, now: Now) -> Queue {
        let config = QueueConfig {
            epoch: 1,
            seed: 1,
            lease_ms: 1_000,
            resume_grace_ms: 100,
            window: Window::default(),
            chunk: ChunkShape::default(),
            dispatch: DispatchMode::Fast,
            memory: Memory::default(),
        };
        Queue::create(QueueName::default(), no, config, now).0
    }

    #[test]
    fn queues_hold_fewer_jobs_in_memory_while_the_shared_budget_is_exceeded() {
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let shared = MemoryBudget::new(400 * 1024);
        let mut queues: Vec<_> =
            (0..4u32).map(|no| (queue(no, now), MemoryShare::new(Arc::clone(&shared)))).collect();
        for round in 0..40u128 {
            for (queue, share) in &mut queues {
                let spec = |n: u128| {
                    let mut spec = JobSpec::new("work", Payload::json("1"));
                    spec.id = Some(JobId((round * 100 + n).to_be_bytes()));
                    spec
                };
                let new = NewJobs {
                    jobs: (0..100).map(spec).collect(),
                    known: vec![],
                    alongside: vec![],
                    receipts: vec![],
                };
                let effects = queue.apply(now, Command::Enqueue { reply: RequestId(1), new }).unwrap();
                queue.apply(now, Command::Durable(effects.ticket.unwrap())).unwrap();
                share.balance(queue, now.mono);
                assert_eq!(
                    queue.ready_count(),
                    (round as u64 + 1) * 100,
                    "jobs outside the window are still counted"
                );
            }
        }
        assert!(shared.held() <= 450 * 1024, "{} bytes are held", shared.held());
        assert!(queues.iter().all(|(queue, _)| queue.held().1.jobs >= WINDOW_JOBS_MIN));
        let (mut last, mut share) = queues.pop().unwrap();
        drop(queues);
        let before = last.held().1.jobs;
        share.balance(&mut last, now.mono);
        assert!(last.held().1.jobs > before, "the window grows when there is room");
        drop(share);
        assert_eq!(shared.held(), 0);
    }

    #[test]
    fn queue_keeps_fewer_deduplication_ids_while_the_shared_limit_is_exceeded() {
        let shared = MemoryBudget::new(1 << 20);
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let mut queue = queue(1, now);
        let mut share = MemoryShare::new(Arc::clone(&shared));
        let mut last = 0;
        let mut end = |queue: &mut Queue, count: u128| {
            for n in last..last + count {
                let (id, reply) = (JobId(n.to_be_bytes()), RequestId(1));
                let job = JobSpec { id: Some(id), ..JobSpec::new("work", Payload::json("1")) };
                let new = NewJobs { jobs: vec![job], known: vec![], alongside: vec![], receipts: vec![] };
                queue.apply(now, Command::Enqueue { reply, new }).unwrap();
                queue.apply(now, Command::Cancel { reply, id, known: None }).unwrap();
            }
            last += count;
            share.balance(queue, now.mono);
            queue.ids_remembered()
        };
        let whole = Most::default();
        assert_eq!(end(&mut queue, 9_000), (Most { chosen: 9_000, made: 0, bulk: 0 }, whole));
        shared.ids[0].fetch_add(whole.chosen, Ordering::Relaxed);
        assert!(end(&mut queue, 1).1.chosen < 9_000, "the total of all queues exceeds the limit");
        shared.ids[0].fetch_sub(whole.chosen, Ordering::Relaxed);
        assert_eq!(end(&mut queue, 1).1, whole, "there is room again");
        drop(share);
        assert_eq!(shared.ids[0].load(Ordering::Relaxed), 0);
    }
}
