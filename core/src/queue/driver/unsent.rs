//! Keeps deliveries that wait for a commit from using an attempt. Their workers do not know of them, so they
//! can neither renew the leases nor have run the jobs.

use super::{Driver, Shell, WorkerEvent};
use crate::id::{JobId, WorkerId};
use crate::queue::{Command, QueueOutput};
use crate::time::Now;
use crate::wire::{Token, Verdict};

/// Returns the outcome for a job that has not reached its worker. A release would count for the delivery
/// limit of an AMQP queue.
pub(crate) fn unreceived_verdict(worker: WorkerId) -> Verdict {
    if worker.is_amqp() { Verdict::Snooze { ms: 0 } } else { Verdict::Released }
}

impl<S: Shell> Driver<S> {
    /// Renews the leases of held deliveries if a lease is about to end.
    pub(super) fn renew_unsent(&mut self, now: Now) {
        if self.queue.leases.next().is_none_or(|at| at > now.mono) {
            return;
        }
        let mut workers = Vec::new();
        for held in &mut self.held {
            if let QueueOutput::Deliver { worker, jobs, .. } = &held.out
                && !jobs.is_empty()
                && held.session == self.sessions.number(worker)
                && self.queue.leases.is_overdue(worker, now.mono)
            {
                held.is_renewed = true;
                workers.push(*worker);
            }
        }
        workers.into_iter().for_each(|worker| self.apply_without_reply(now, Command::Renew { worker }));
    }

    /// Releases the jobs of the held deliveries of a worker whose session has ended.
    pub(super) fn release_unsent(&mut self, now: Now, gone: WorkerId) {
        let jobs = self.held.iter().flat_map(|held| match &held.out {
            QueueOutput::Deliver { worker, jobs, .. } if *worker == gone => &jobs[..],
            _ => &[],
        });
        let leased = jobs.filter(|(job, token, _)| self.queue.is_leased(&job.id, *token));
        let leased = leased.map(|(job, token, _)| (job.id, *token)).collect();
        self.release_all(now, gone, leased);
    }

    /// Executes [`Op::ReleaseUnreceived`](super::Op::ReleaseUnreceived).
    pub(super) fn release_unreceived(&mut self, now: Now, worker: WorkerId, received: &[Token]) {
        let held = self.queue.leases.held_by(&worker).into_iter().map(|(_, lease)| lease);
        let unreceived =
            held.filter(|lease| !lease.recovered && received.binary_search(&lease.token).is_err());
        let unreceived = unreceived.map(|lease| (lease.job.id, lease.token)).collect();
        self.release_all(now, worker, unreceived);
    }

    fn release_all(&mut self, now: Now, worker: WorkerId, leases: Vec<(JobId, Token)>) {
        if !leases.is_empty() {
            let outcomes =
                leases.into_iter().map(|(id, token)| (id, token, unreceived_verdict(worker))).collect();
            let reply = self.next_request();
            self.apply_without_reply(now, Command::Report { reply, outcomes });
        }
    }

    /// Drops the held outputs of a queue that has stopped or was deleted. A session polls no other queue
    /// while it waits for a delivery, so it gets an empty one.
    pub(super) fn drop_held(&mut self, drained: bool) {
        for held in std::mem::take(&mut self.held) {
            if let QueueOutput::Deliver { worker, .. } = held.out
                && held.session.is_some_and(|session| self.sessions.number(&worker) == Some(session))
            {
                self.sessions.notify(worker, WorkerEvent::Deliver { jobs: Vec::new(), drained });
            }
        }
    }
}
