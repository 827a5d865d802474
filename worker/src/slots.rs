//! Holds the jobs and calls that wait for one of a worker's slots, and starts them in order of arrival.
//!
//! A plain worker needs none of this, because it requests one job for each free slot. Others can get a job
//! while all slots are busy:
//! - A worker that prefetches requests more jobs than it has slots.
//! - A worker with several namespaces offers a slot to more than one of them.
//! - A call of a handler for many jobs can take a slot for which a job is already on its way. It occupies one
//!   slot however many jobs it has, and jobs that are still being gathered occupy none.
//!
//! A job that would die with the worker never waits here, but returns to its queue at once.
//!
//! Each busy slot is one task, which takes the next work when its own has ended. A task for each waiting job
//! would not keep the order, because the runtime polls tasks in any order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::executor::{HandlerRegistry, WorkerSlot, execute};
use crate::mutex::Mutex;
use crate::worker::WorkerSettings;

/// How long a job waits for a slot. Then it is returned to its queue, because another worker may be idle.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The same for a worker that prefetches. A job waits this long only if the worker has become several times
/// slower since it requested the job.
const PREFETCH_WAIT_MAX: Duration = Duration::from_millis(100);

/// The current numbers of jobs and calls in the handlers for many jobs, and their demand for more jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The number of jobs that are gathered or in a call.
    pub(crate) jobs: u32,
    /// The number of calls that are running or are ready to run.
    pub(crate) calls: u32,
    /// The number of further jobs that the calls being gathered would like to receive at once.
    pub(crate) wanted: u32,
}

/// A job or a call that needs a slot.
enum SlotUser {
    /// A single job, and the time by which it must start.
    Job(WorkerSlot, Instant),
    /// A call of a handler for many jobs. It has no deadline, because each of its jobs has a task that ends
    /// the job if it is stopped.
    Call(BoxFuture<'static, ()>),
}

struct State {
    free: u32,
    /// It is empty while a slot is free. The deadlines are in ascending order.
    waiting: VecDeque<SlotUser>,
}

impl State {
    fn deadline(&self) -> Option<Instant> {
        self.waiting.iter().find_map(|work| match work {
            SlotUser::Job(_, start_by) => Some(*start_by),
            SlotUser::Call(_) => None,
        })
    }

    /// Releases all jobs if one is late, because the others would otherwise overtake it.
    fn release_if_late(&mut self, now: Instant) {
        if self.deadline().is_some_and(|start_by| start_by <= now) {
            self.release_jobs();
        }
    }

    fn release_jobs(&mut self) {
        for work in std::mem::take(&mut self.waiting) {
            match work {
                SlotUser::Job(job, _) => job.skip(),
                SlotUser::Call(_) => self.waiting.push_back(work),
            }
        }
    }
}

/// The slots of a worker that prefetches, serves several namespaces or has handlers for many jobs.
pub(crate) struct Slots {
    registry: Arc<HandlerRegistry>,
    /// The runtime on which the handlers run.
    app: Handle,
    wait_max: Duration,
    /// Whether jobs can be returned to a queue, which the test helpers do not have.
    has_queue: bool,
    state: Mutex<State>,
    usage: watch::Sender<Usage>,
    is_flushing: watch::Sender<bool>,
}

crate::log::opaque_debug!(Slots);

impl Slots {
    pub(crate) fn new(settings: &WorkerSettings, app: Handle, has_queue: bool) -> Arc<Slots> {
        Arc::new(Slots {
            registry: Arc::clone(&settings.registry),
            app,
            has_queue,
            wait_max: if settings.prefetch { PREFETCH_WAIT_MAX } else { WAIT_MAX },
            state: Mutex::new(State { free: settings.concurrency, waiting: VecDeque::new() }),
            usage: watch::Sender::default(),
            is_flushing: watch::Sender::default(),
        })
    }

    /// Runs each job as soon as it gets a slot.
    pub(crate) fn add_jobs(self: &Arc<Slots>, jobs: Vec<WorkerSlot>) {
        let start_by = Instant::now() + self.wait_max;
        self.add(jobs.into_iter().map(|job| SlotUser::Job(job, start_by)));
    }

    /// Runs a call of a handler for many jobs as soon as it gets a slot. Returns whether it has to wait.
    pub(crate) fn add_call(self: &Arc<Slots>, call: BoxFuture<'static, ()>) -> bool {
        self.add(std::iter::once(SlotUser::Call(call))) == 0 && self.has_queue
    }

    /// Returns the number of works that have got a slot.
    fn add(self: &Arc<Slots>, mut works: impl Iterator<Item = SlotUser>) -> usize {
        let mut state = self.state.lock();
        let starting: Vec<_> = works.by_ref().take(state.free as usize).collect();
        state.free -= u32::try_from(starting.len()).expect("it is at most `free`");
        for work in works {
            match work {
                SlotUser::Job(job, _) if job.job().dies_with_worker() => job.skip(),
                work => state.waiting.push_back(work),
            }
        }
        // A runtime that has shut down drops the task at once, and that takes the lock.
        drop(state);
        let count = starting.len();
        for work in starting {
            self.app.spawn(Runner { slots: Arc::clone(self), has_slot: true }.run(work));
        }
        count
    }

    /// Returns the time at which [`Slots::release_if_late`] must be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.state.lock().deadline()
    }

    /// Returns the waiting jobs to their queues if one of them has waited too long.
    pub(crate) fn release_if_late(&self, now: Instant) {
        self.state.lock().release_if_late(now);
    }

    /// Returns the waiting jobs to their queues.
    pub(crate) fn release_jobs(&self) {
        self.state.lock().release_jobs();
    }

    /// Returns a receiver for the sum of all shares.
    pub(crate) fn usage(&self) -> watch::Receiver<Usage> {
        self.usage.subscribe()
    }

    /// Adds `usage` to the sum until the returned share is changed or dropped.
    pub(crate) fn share(self: &Arc<Slots>, usage: Usage) -> UsageShare {
        let mut share = UsageShare { slots: Arc::clone(self), usage: Usage::default() };
        share.set(usage);
        share
    }

    /// Makes all present and future calls start without waiting for more jobs.
    pub(crate) fn flush(&self) {
        self.is_flushing.send_replace(true);
    }

    /// Waits until [`Slots::flush`] has been called.
    pub(crate) async fn flushing(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.is_flushing.subscribe().wait_for(|is_flushing| *is_flushing).await;
    }
}

/// The task of a busy slot.
struct Runner {
    slots: Arc<Slots>,
    has_slot: bool,
}

impl Runner {
    async fn run(mut self, first: SlotUser) {
        let mut next = Some(first);
        while let Some(work) = next {
            match work {
                SlotUser::Job(job, _) if job.job().running().stop.reason().is_some() => job.skip(),
                SlotUser::Job(job, _) => execute(Arc::clone(&self.slots.registry), job).await,
                SlotUser::Call(call) => call.await,
            }
            // Handlers that never wait would otherwise keep the application's other tasks from running.
            tokio::task::coop::consume_budget().await;
            next = self.next();
        }
    }

    /// Returns the next work, or frees the slot. One lock covers both, so nothing waits while a slot is free.
    fn next(&mut self) -> Option<SlotUser> {
        let mut state = self.slots.state.lock();
        // After the process was suspended, this runs before the connection's timer does.
        state.release_if_late(Instant::now());
        let next = state.waiting.pop_front();
        self.has_slot = next.is_some();
        state.free += u32::from(next.is_none());
        next
    }
}

impl Drop for Runner {
    /// Frees the slot if the task has panicked or was cancelled.
    fn drop(&mut self) {
        if !self.has_slot {
            return;
        }
        let mut state = self.slots.state.lock();
        state.free += 1;
        state.release_jobs();
        let calls = std::mem::take(&mut state.waiting);
        drop(state);
        // Otherwise the runtime is shutting down.
        if std::thread::panicking() {
            self.slots.add(calls.into_iter());
        }
    }
}

/// The contribution of one job or call to the worker's [`Usage`].
#[derive(Debug)]
pub(crate) struct UsageShare {
    slots: Arc<Slots>,
    usage: Usage,
}

impl UsageShare {
    pub(crate) fn set(&mut self, new: Usage) {
        let old = std::mem::replace(&mut self.usage, new);
        self.slots.usage.send_if_modified(|sum| {
            sum.jobs = sum.jobs + new.jobs - old.jobs;
            sum.calls = sum.calls + new.calls - old.calls;
            sum.wanted = sum.wanted + new.wanted - old.wanted;
            new != old
        });
    }
}

impl Drop for UsageShare {
    fn drop(&mut self) {
        self.set(Usage::default());
    }
}
