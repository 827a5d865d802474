//! Decides which queue a fetch polls next, and when the fetch ends.
//!
//! Queues are polled one at a time, in the order that the [`Fetcher`] chooses. An empty queue registers the
//! session, and wakes it when a job arrives.

use std::collections::BTreeSet;

use super::{Fetch, FetchedJob, Host};
use crate::id::QueueName;
use crate::job::Job;
use crate::limits;
use crate::queue::fetcher::Fetcher;
use crate::time::Mono;
use crate::wire::Token;

/// The delay before a queue that is busy or loading is polled again, in milliseconds.
const BUSY_PAUSE_MS: u64 = 5;
/// The delay before the memory for deliveries is checked again, in milliseconds.
pub const MEMORY_PAUSE_MS: u64 = 50;
/// How long a fetch may exceed its wait while a queue loads ready jobs from the store, in milliseconds.
const LOAD_WAIT_MS_MAX: u64 = 2_000;
/// The largest total size of the jobs of one fetch, unless a single job is larger.
const FETCH_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;

/// What a fetch does next.
pub(super) enum Step<Q> {
    /// Poll this queue for this many jobs.
    Poll(Q, u32),
    /// Wait for an event, or until this time. The fetch cannot use the wake-ups of these queues.
    Wait(Mono, Vec<Q>),
    /// Return the collected jobs.
    Done,
}

/// The progress of one fetch.
pub(super) struct Round<Q> {
    queues: Vec<(QueueName, Q)>,
    fetcher: Fetcher,
    jobs: Vec<FetchedJob<Q>>,
    bytes: usize,
    /// Whether a job did not fit into the result.
    is_full: bool,
    /// Whether the last poll found a full mailbox.
    was_refused: bool,
    paused_until: Mono,
    /// The queues that were loading jobs when they were last polled.
    loading: BTreeSet<QueueName>,
    load_deadline: Option<Mono>,
}

impl<Q: Clone> Round<Q> {
    pub(super) fn new(request: &Fetch<Q>, name_of: fn(&Q) -> &QueueName) -> Round<Q> {
        let weights: Vec<_> =
            request.queues.iter().map(|(queue, weight)| (name_of(queue).clone(), *weight)).collect();
        let mut fetcher = Fetcher::default();
        fetcher.subscribe(&weights, request.strict);
        fetcher.add_credit(request.count);
        Round {
            queues: request.queues.iter().map(|(queue, _)| (name_of(queue).clone(), queue.clone())).collect(),
            fetcher,
            jobs: Vec::new(),
            bytes: 0,
            is_full: false,
            was_refused: false,
            paused_until: Mono(0),
            loading: BTreeSet::new(),
            load_deadline: None,
        }
    }

    /// Returns the next step, when no poll is in flight. `room` is how many more jobs the worker may hold.
    pub(super) fn step(&mut self, now: Mono, wait_until: Mono, room: u32, host: &mut impl Host) -> Step<Q> {
        let may_end = wait_until <= now || !self.jobs.is_empty();
        if self.is_full || std::mem::take(&mut self.was_refused) && may_end {
            return Step::Done;
        }
        if now < self.paused_until {
            return Step::Wait(self.paused_until, Vec::new());
        }
        if host.is_short_of_memory() {
            return if may_end { Step::Done } else { self.pause(now, MEMORY_PAUSE_MS) };
        }
        self.fetcher.limit(room);
        if let Some((name, slots)) = self.fetcher.next(host.random())
            && let Some(queue) = self.find(&name)
        {
            self.loading.remove(&name);
            return Step::Poll(queue, slots);
        }
        if !may_end {
            let unused = self.fetcher.unused_wake_ups();
            return Step::Wait(wait_until, unused.iter().filter_map(|name| self.find(name)).collect());
        }
        // Ready jobs on disk count as available. The queue is polled again after a pause, because it sends no
        // wake-up if none of the loaded jobs is for this worker.
        if self.jobs.is_empty()
            && !self.loading.is_empty()
            && now < *self.load_deadline.get_or_insert(now.plus_ms(LOAD_WAIT_MS_MAX))
        {
            std::mem::take(&mut self.loading).iter().for_each(|name| self.fetcher.wake(name));
            return self.pause(now, BUSY_PAUSE_MS);
        }
        Step::Done
    }

    fn pause(&mut self, now: Mono, ms: u64) -> Step<Q> {
        self.paused_until = now.plus_ms(ms);
        Step::Wait(self.paused_until, Vec::new())
    }

    fn find(&self, name: &QueueName) -> Option<Q> {
        self.queues.iter().find(|(known, _)| known == name).map(|(_, queue)| queue.clone())
    }

    pub(super) fn refused(&mut self, now: Mono) {
        self.fetcher.not_asked();
        (self.was_refused, self.paused_until) = (true, now.plus_ms(BUSY_PAUSE_MS));
    }

    pub(super) fn wake(&mut self, queue: &QueueName) {
        self.fetcher.wake(queue);
        self.paused_until = Mono(0);
    }

    pub(super) fn loading(&mut self, queue: &QueueName) {
        self.loading.insert(queue.clone());
    }

    /// Records a queue's answer, and returns how many of its jobs the fetch may take. The worker's `room` may
    /// have shrunk since the poll.
    pub(super) fn answered(&mut self, queue: &QueueName, jobs: usize, drained: bool, room: u32) -> usize {
        self.fetcher.limit(room);
        self.fetcher.answered(queue, jobs.try_into().unwrap_or(u32::MAX), drained) as usize
    }

    /// Returns the collected jobs if `job` fits among them.
    pub(super) fn admit(&mut self, job: &Job) -> Option<&mut Vec<FetchedJob<Q>>> {
        self.bytes = self.bytes.saturating_add(job.weight());
        self.is_full = !self.jobs.is_empty() && self.bytes > FETCH_BYTES_MAX;
        (!self.is_full).then_some(&mut self.jobs)
    }

    /// Drops a collected job whose lease has ended.
    pub(super) fn remove(&mut self, queue: &QueueName, token: Token) {
        let count = self.jobs.len();
        self.jobs.retain(|job| job.held.lease.token != token || job.held.lease.queue != *queue);
        self.fetcher.add_credit(u32::from(self.jobs.len() < count));
    }

    /// Returns the collected jobs, and the queues in which the session is registered as waiting.
    pub(super) fn end(mut self) -> (Vec<FetchedJob<Q>>, Vec<Q>) {
        let awaited = self.fetcher.quiet().iter().filter_map(|name| self.find(name)).collect();
        (self.jobs, awaited)
    }
}
