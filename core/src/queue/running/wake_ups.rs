//! Tracks the workers that wait for jobs, and wakes them when jobs can start.

use std::collections::{BTreeSet, VecDeque};

use crate::id::WorkerId;
use crate::queue::admission::shortage::Deliverable;
use crate::queue::effect::QueueOutput;
use crate::queue::groups::ClassNo;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::time::Now;

/// The workers whose last fetch got fewer jobs than it asked for, and that expect a wake-up.
#[derive(Debug, Default)]
pub(crate) struct WaitingWorkers {
    /// The workers, longest wait first.
    order: VecDeque<WorkerId>,
    /// The same workers, for lookups.
    members: BTreeSet<WorkerId>,
    /// The number of workers that were woken for a ready job and have not fetched yet.
    woken: usize,
}

impl WaitingWorkers {
    /// Registers a worker for a wake-up when jobs are ready.
    pub(crate) fn add(&mut self, worker: WorkerId) {
        if self.members.insert(worker) {
            self.order.push_back(worker);
        }
    }

    /// Cancels a worker's request for a wake-up.
    pub(crate) fn remove(&mut self, worker: &WorkerId) {
        // Search from the end, because the worker has usually just fetched.
        if self.members.remove(worker)
            && let Some(at) = self.order.iter().rposition(|waiting| waiting == worker)
        {
            self.order.remove(at);
        }
    }

    /// Removes and returns up to `count` waiting workers, longest wait first.
    pub(crate) fn take(&mut self, count: usize) -> Vec<WorkerId> {
        let count = count.min(self.order.len());
        let taken: Vec<_> = self.order.drain(..count).collect();
        for worker in &taken {
            self.members.remove(worker);
        }
        taken
    }

    /// Removes and returns up to `count` waiting workers for which `fits` is true, longest wait first.
    pub(crate) fn take_matching(
        &mut self,
        count: usize,
        mut fits: impl FnMut(&WorkerId) -> bool,
    ) -> Vec<WorkerId> {
        let taken = self.order.iter().filter(|worker| fits(worker)).take(count).copied().collect::<Vec<_>>();
        taken.iter().for_each(|worker| self.remove(worker));
        taken
    }

    /// Whether no worker is waiting for jobs.
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Resets the count of pending wake-ups, so that jobs which are still ready wake other workers.
    pub(crate) fn reset_woken(&mut self) {
        self.woken = 0;
    }
}

impl Queue {
    /// Wakes waiting workers, at most one for each job that can start.
    pub(crate) fn send_wake_ups(&mut self, now: Now, fx: &mut EffectsBuilder) {
        let waits = !self.waiting_workers.is_empty() && !self.is_delivery_suspended(now);
        if waits && matches!(self.deliverable(), Deliverable::Begun | Deliverable::One) {
            self.limiter.wait(now.mono, true);
            return self.wake_for_begun(self.limiter.room(now.mono, self.leases.count()), fx);
        }
        let for_all = waits && self.ready.startable() > 0 && self.ready.can_pull();
        let special = if waits { self.ready.next_awaited(0, now) } else { None };
        self.limiter.wait(now.mono, for_all || special.is_some());
        if waits {
            self.ready.record_rate_waits(self.limiter.wake_at());
        }
        if !for_all && special.is_none() {
            return;
        }
        let room = self.limiter.room(now.mono, self.leases.count());
        if for_all {
            let jobs = self.ready.startable().min(room).saturating_sub(self.waiting_workers.woken);
            for worker in self.waiting_workers.take(jobs) {
                self.waiting_workers.woken += 1;
                fx.now(QueueOutput::WakeUp { worker });
            }
        }
        self.wake_for_classes(now, special, room, fx);
    }

    /// Wakes one suitable worker for each job that can start, going through the classes from `next` onwards.
    /// At most `room` workers are woken per class.
    fn wake_for_classes(
        &mut self,
        now: Now,
        mut next: Option<(ClassNo, usize)>,
        room: usize,
        fx: &mut EffectsBuilder,
    ) {
        while let Some((class, jobs)) = next.filter(|_| room > 0 && !self.waiting_workers.is_empty()) {
            let (classes, jobs) = (self.ready.workers_mut(), jobs.min(room));
            let workers = self.waiting_workers.take_matching(jobs, |worker| classes.can_run(worker, class));
            if workers.len() < jobs {
                classes.stop_awaiting(class);
            }
            workers.into_iter().for_each(|worker| fx.now(QueueOutput::WakeUp { worker }));
            next = self.ready.next_awaited(class, now);
        }
    }
}
