//! Executes the operations of sessions whose leases the [table of workers](crate::workers) tracks.

use super::{Driver, Op, SessionLink, Shell, WorkerEvent};
use crate::id::JobId;
use crate::queue::{Command, Kinds};
use crate::time::Now;
use crate::wire::Token;

impl<S: Shell> Driver<S> {
    /// Executes [`Op::Poll`].
    pub(super) fn poll_for(&mut self, now: Now, link: S::Link, kinds: Kinds, slots: u32) {
        let worker = link.worker();
        self.operate_for_worker(now, Op::Kinds { worker, session: link.session(), kinds });
        self.operate_for_worker(now, Op::Fetch { link, slots });
        if self.queue.is_reading_jobs(now) {
            self.sessions.notify(worker, WorkerEvent::Loading);
        }
    }

    /// Executes [`Op::Attach`].
    pub(super) fn attach(&mut self, now: Now, link: S::Link, id: JobId, token: Token) {
        let worker = link.worker();
        self.sessions.attach(link);
        if let Some(lease) = self.queue.lease_with_token(&id, token) {
            lease.recovered = false;
            if lease.cancel {
                self.sessions.notify(worker, WorkerEvent::CancelRun { id, token });
            }
        } else {
            self.sessions.notify(worker, WorkerEvent::LeaseEnded { id, token });
        }
        self.apply_without_reply(now, Command::Renew { worker });
    }
}
