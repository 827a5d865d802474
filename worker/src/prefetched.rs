//! Holds the prefetched jobs of a worker until a slot is free, and starts them in order of delivery.
//!
//! Each busy slot is one task, which takes the next job when its own has ended. A task for each waiting job
//! would not keep the order, because the runtime polls tasks in any order.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::executor::{HandlerRegistry, WorkerSlot, execute};
use crate::slots::wait_limit;

/// How long a job waits for a slot. It waits this long only if the worker has become several times slower
/// since it requested the job.
const WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct State {
    free_slots: u32,
    /// The waiting jobs, each with the time by which it must start. The times are in ascending order.
    jobs: VecDeque<(Instant, WorkerSlot)>,
}

impl State {
    fn push(&mut self, start_by: Instant, slot: WorkerSlot) {
        // The jobs in front of this one must start first, so they inherit its deadline.
        let earlier = self.jobs.iter_mut().rev().take_while(|(at, _)| *at > start_by);
        earlier.for_each(|(at, _)| *at = start_by);
        self.jobs.push_back((start_by, slot));
    }

    fn deadline(&self) -> Option<Instant> {
        self.jobs.front().map(|(start_by, _)| *start_by)
    }

    /// Releases all jobs if one is late, because the others would otherwise overtake it.
    fn release_if_late(&mut self, now: Instant) {
        if self.deadline().is_some_and(|start_by| start_by <= now) {
            self.release_all();
        }
    }

    fn release_all(&mut self) {
        self.jobs.drain(..).for_each(|(_, slot)| slot.skip());
    }
}

/// The slots of a worker that prefetches, and the jobs that wait for them.
#[derive(Debug)]
pub(crate) struct Prefetched {
    registry: Arc<HandlerRegistry>,
    state: Mutex<State>,
}

impl Prefetched {
    pub(crate) fn new(concurrency: u32, registry: Arc<HandlerRegistry>) -> Arc<Prefetched> {
        let state = Mutex::new(State { free_slots: concurrency, jobs: VecDeque::new() });
        Arc::new(Prefetched { registry, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts as many jobs on `app` as there are free slots, and lets the others wait.
    pub(crate) fn add(self: &Arc<Prefetched>, jobs: Vec<WorkerSlot>, app: &Handle) {
        let (now, mut jobs, mut state) = (Instant::now(), jobs.into_iter(), self.state());
        let starting: Vec<_> = jobs.by_ref().take(state.free_slots as usize).collect();
        state.free_slots -= u32::try_from(starting.len()).expect("it is at most `free_slots`");
        for slot in jobs {
            state.push(now + wait_limit(WAIT_MAX, slot.job().running().delivery.timeout_ms), slot);
        }
        // A runtime that has shut down drops the task at once, and that takes the lock.
        drop(state);
        for slot in starting {
            app.spawn(Runner(Some(Arc::clone(self))).run(Arc::clone(&self.registry), slot));
        }
    }

    /// Returns the time at which [`Prefetched::release_if_late`] must be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.state().deadline()
    }

    /// Returns the waiting jobs to their queues if one of them has waited too long.
    pub(crate) fn release_if_late(&self, now: Instant) {
        self.state().release_if_late(now);
    }

    /// Returns the waiting jobs to their queues.
    pub(crate) fn release_all(&self) {
        self.state().release_all();
    }
}

/// The task of a busy slot. It holds `None` once it has freed the slot.
struct Runner(Option<Arc<Prefetched>>);

impl Runner {
    async fn run(mut self, registry: Arc<HandlerRegistry>, first: WorkerSlot) {
        let mut next = Some(first);
        while let Some(slot) = next {
            if slot.job().running().stop.reason().is_some() {
                slot.skip();
            } else {
                execute(Arc::clone(&registry), slot).await;
            }
            // Handlers that never wait would otherwise keep the application's other tasks from running.
            tokio::task::coop::consume_budget().await;
            next = self.next();
        }
    }

    /// Returns the next job, or frees the slot. One lock covers both, so no job waits while a slot is free.
    fn next(&mut self) -> Option<WorkerSlot> {
        let mut state = self.0.as_ref()?.state();
        // After the process was suspended, this runs before the connection's timer does.
        state.release_if_late(Instant::now());
        if let Some((_, slot)) = state.jobs.pop_front() {
            return Some(slot);
        }
        state.free_slots += 1;
        drop(state);
        self.0 = None;
        None
    }
}

impl Drop for Runner {
    /// Frees the slot if the task has panicked or was cancelled.
    fn drop(&mut self) {
        if let Some(prefetched) = &self.0 {
            let mut state = prefetched.state();
            state.free_slots += 1;
            state.release_all();
        }
    }
}
