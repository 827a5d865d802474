//! Keeps deliveries that wait for a commit from using an attempt. Their workers do not know of them, so they
//! can neither renew the leases nor have run the jobs.

use super::{Driver, Shell};
use crate::id::WorkerId;
use crate::queue::{Command, QueueOutput};
use crate::time::Now;
use crate::wire::Verdict;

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
        // A release would count for the delivery limit of an AMQP queue.
        let verdict = if gone.is_amqp() { Verdict::Snooze { ms: 0 } } else { Verdict::Released };
        let outcomes: Vec<_> = leased.map(|(job, token, _)| (job.id, *token, verdict.clone())).collect();
        if !outcomes.is_empty() {
            let reply = self.next_request();
            self.apply_without_reply(now, Command::Report { reply, outcomes });
        }
    }
}
