//! The table of HTTP workers and their leases. It does no I/O and takes the time as an argument.
//!
//! A lease of more than 8 s begins anew when the server restarts. A shorter one then lasts for `--lease`.
//! While a worker that sends heartbeats holds jobs, its fetches wait for at most half of its lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::Semaphore;
use windlass_core::access::Caller;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::job::{AttemptOutcome, Job};
use windlass_core::limits;
use windlass_core::requests::LeaseStatus;
use windlass_core::requests::Timeouts;
use windlass_core::time::Mono;
use windlass_core::wire::{LeaseRef, Token, Verdict};

use super::long_leases::LongLeases;
use crate::queue::QueueHandle;
use crate::workers::inbox::Inbox;
use crate::workers::leases::{Held, Leases};
use crate::workers::outbound::Outbound;

/// How long a lease stays valid after the job's timeout. This gives the handler time to stop before the job
/// is retried or the next job of its group starts. The Rust worker has the same default.
const TIMEOUT_GRACE_MS: u64 = 5_000;
/// After this many releases in a row, a lease that is never listed uses an attempt. The worker may be
/// dropping the job, which must not go on for ever.
const RELEASES_IN_A_ROW_MAX: usize = 5;

/// The state that all requests of one HTTP worker share.
pub(super) struct HttpWorker {
    pub(super) id: WorkerId,
    pub(super) link: Arc<Outbound>,
    pub(super) inbox: Inbox,
    /// Whether a fetch has brought the worker's name and other details.
    pub(super) is_described: AtomicBool,
    /// Limits the worker's concurrent fetches.
    pub(super) fetches: Semaphore,
    /// Serialises the worker's fetches, because a queue tracks only one fetch per worker.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl HttpWorker {
    pub(super) fn is_fetching(&self) -> bool {
        self.fetches.available_permits() < limits::FETCHES_WAITING_MAX
    }
}

/// A registered worker and the time of its last activity.
pub(super) struct KnownWorker {
    pub(super) worker: Arc<HttpWorker>,
    /// The caller that the worker belongs to.
    pub(super) caller: Arc<Caller>,
    pub(super) last_active: Mono,
    /// Time without activity after which the worker is lost, as requested by its last fetch, in milliseconds.
    pub(super) lease_ms: u64,
    /// When the worker's last request arrived. Unlike a waiting fetch, it proves that the worker was alive.
    pub(super) last_request: Mono,
    /// Whether the worker is known to list its leases in heartbeats, so that it lacks a job that it omits.
    pub(super) lists_leases: bool,
    pub(super) timeouts: Timeouts,
    /// When the worker returned after a restart of the server. `None` once the old leases that it has not
    /// listed have been released, or if there can be none.
    pub(super) resumes_since: Option<Mono>,
}

impl KnownWorker {
    /// Whether the worker may hold leases from before a restart that it has yet to list.
    pub(super) fn is_resuming(&self) -> bool {
        self.lists_leases && self.resumes_since.is_some()
    }

    /// Whether the worker was still alive well after a delivery, and has never listed it.
    pub(super) fn has_missed(&self, lease: &HttpLease) -> bool {
        self.lists_leases && lease.was_missed(self.lease_ms, self.last_request)
    }
}

/// How long after its timeout a job that has not arrived is released, if its lease has not ended by then.
pub(super) const OVERRUN_MS: u64 = windlass_core::limits::TIMEOUT_OVERRUN_MS - 5_000;

/// Identifies a lease by its queue and token. A queue never issues the same token twice.
pub(super) type LeaseKey = (QueueName, Token);

/// The HTTP-specific state of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HttpLease {
    /// Whether cancellation of the job was requested.
    cancel: bool,
    /// The attempt's deadline and the job's timeout in milliseconds, if it has a timeout.
    timeout: Option<(Mono, u64)>,
    /// The time of the delivery, until the worker first lists the lease.
    unlisted_since: Option<Mono>,
    /// Shortly before the queue may fail the attempt for its timeout, however long the lease is.
    overrun_at: Option<Mono>,
}

impl HttpLease {
    pub(super) fn new(now: Mono, timeout_ms: Option<u64>) -> HttpLease {
        HttpLease::resumed(now, timeout_ms, 0)
    }

    /// Creates the state for a job that is being sent to a worker.
    pub(super) fn delivered(now: Mono, job: &Job, timeouts: Timeouts) -> HttpLease {
        let timeout_ms = job.options.as_deref().and_then(|options| options.timeout_ms);
        let runs = job.past.iter().flat_map(|past| past.history.iter().rev());
        let released = runs.take_while(|run| run.outcome == AttemptOutcome::Released).count();
        HttpLease {
            unlisted_since: (released < RELEASES_IN_A_ROW_MAX).then_some(now),
            overrun_at: timeout_ms.map(|ms| now.plus_ms(ms).plus_ms(OVERRUN_MS)),
            ..HttpLease::new(now, timeout_ms.filter(|_| timeouts == Timeouts::Server))
        }
    }

    /// Restores the lease of an attempt that began `elapsed_ms` ago, before the server restarted.
    pub(super) fn resumed(now: Mono, timeout_ms: Option<u64>, elapsed_ms: u64) -> HttpLease {
        let timeout = timeout_ms.map(|ms| (now.plus_ms(ms.saturating_sub(elapsed_ms)), ms));
        HttpLease { cancel: false, timeout, unlisted_since: None, overrun_at: None }
    }

    fn was_missed(&self, lease_ms: u64, last_request: Mono) -> bool {
        self.unlisted_since.is_some_and(|at| {
            let left_ms = self.overrun_at.map_or(lease_ms, |end| lease_ms.min(end.0 - at.0));
            at.plus_ms(left_ms / 4) <= last_request
        })
    }

    /// Whether the queue is about to fail the attempt for its timeout.
    pub(super) fn is_near_overrun(&self, now: Mono) -> bool {
        self.overrun_at.is_some_and(|at| at <= now)
    }

    /// Returns the failure to record if the attempt has exceeded its timeout.
    pub(super) fn timeout_verdict(&self, now: Mono) -> Option<Verdict> {
        let error = format!("the job ran longer than its timeout of {} ms", self.timed_out(now)?);
        Some(Verdict::Retry { error, retry_in_ms: None })
    }

    /// Returns the job's timeout in milliseconds if the attempt has exceeded it.
    pub(super) fn timed_out(&self, now: Mono) -> Option<u64> {
        self.timeout.filter(|(at, _)| *at <= now).map(|(_, ms)| ms)
    }

    /// Returns the time at which the lease expires if it is not renewed after `now`.
    fn until(&self, now: Mono, lease_ms: u64) -> Mono {
        let silent = now.plus_ms(lease_ms);
        self.timeout.map_or(silent, |(at, _)| at.plus_ms(TIMEOUT_GRACE_MS).min(silent))
    }
}

#[derive(Default)]
pub(super) struct HttpTable {
    pub(super) workers: BTreeMap<WorkerId, KnownWorker>,
    pub(super) leases: Leases<LeaseKey, HttpLease>,
    pub(super) long: LongLeases,
    /// Until when silence does not count, because the server has refused a worker's request.
    pub(super) held_until: Option<Mono>,
}

pub(super) fn key(lease: &LeaseRef) -> LeaseKey {
    (lease.queue.clone(), lease.token)
}

impl HttpTable {
    /// Records that a worker holds a lease.
    pub(super) fn hold(
        &mut self,
        holder: WorkerId,
        queue: QueueHandle,
        lease: &LeaseRef,
        about: HttpLease,
        now: Mono,
        lease_ms: u64,
    ) {
        let until = Some(about.until(now, lease_ms));
        let held = Held { queue, id: lease.id, token: lease.token, holder, until, with: about };
        self.leases.add(key(lease), held);
    }

    /// Extends a lease that a worker has listed, and returns its status. Returns `None` if the lease is
    /// unknown.
    pub(super) fn renew(
        &mut self,
        worker: WorkerId,
        lease: &LeaseRef,
        now: Mono,
        lease_ms: u64,
    ) -> Option<LeaseStatus> {
        let key = key(lease);
        let held = self.leases.get(&key).filter(|held| held.holder == worker && held.id == lease.id)?;
        let about = held.with;
        self.leases.extend(&key, about.until(now, lease_ms));
        if about.unlisted_since.is_some() {
            self.leases.with_mut(&key)?.unlisted_since = None;
        }
        let should_stop = about.cancel || about.timed_out(now).is_some();
        Some(if should_stop { LeaseStatus::Cancelled } else { LeaseStatus::Held })
    }

    /// Removes a lease that has ended.
    pub(super) fn end(&mut self, worker: WorkerId, lease: &LeaseRef) {
        self.leases.take(&key(lease));
        if let Some(known) = self.workers.get(&worker) {
            known.worker.link.remove_leases(&lease.queue, [lease.token]);
        }
    }

    /// Records that cancellation of the leased job was requested.
    pub(super) fn cancel(&mut self, key: &LeaseKey) {
        if let Some(about) = self.leases.with_mut(key) {
            about.cancel = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::id::JobId;

    use super::*;

    const WORKER: WorkerId = WorkerId([7; 16]);

    fn lease(id: u8, delivery: u64) -> LeaseRef {
        let token = Token { epoch: 1, delivery };
        LeaseRef { queue: QueueName::default(), id: JobId([id; 16]), token }
    }

    #[test]
    fn job_with_a_timeout_counts_as_missed_before_the_queue_fails_it() {
        let plain = HttpLease { unlisted_since: Some(Mono(0)), ..HttpLease::new(Mono(0), None) };
        let timed = HttpLease { overrun_at: Some(Mono(60_000)), ..plain };
        let missed =
            |lease: HttpLease| [1_000, 30_000, 150_000].map(|at| lease.was_missed(600_000, Mono(at)));
        assert_eq!((missed(plain), missed(timed)), ([false, false, true], [false, true, true]));
    }

    fn holding(leases: &[(LeaseRef, Option<u64>)]) -> HttpTable {
        let mut table = HttpTable::default();
        for (lease, timeout_ms) in leases {
            let about = HttpLease::new(Mono(0), *timeout_ms);
            table.hold(WORKER, QueueHandle::unconnected(1), lease, about, Mono(0), 100);
        }
        table
    }

    /// Removes the expired leases, and returns each job with the timeout that it exceeded, if any.
    fn overdue(table: &mut HttpTable, now: u64) -> Vec<(u8, Option<u64>)> {
        let over = table.leases.take_overdue(Mono(now), usize::MAX);
        over.iter().map(|(_, held)| (held.id.0[0], held.with.timed_out(Mono(now)))).collect()
    }

    #[test]
    fn heartbeat_extends_only_the_leases_that_it_lists() {
        let mut table = holding(&[(lease(1, 1), None), (lease(2, 2), None)]);
        assert_eq!(table.renew(WORKER, &lease(1, 1), Mono(60), 100), Some(LeaseStatus::Held));
        assert_eq!(overdue(&mut table, 99), []);
        assert_eq!(overdue(&mut table, 100), [(2, None)]);
        assert_eq!(table.renew(WORKER, &lease(2, 2), Mono(101), 100), None);
        assert_eq!(overdue(&mut table, 160), [(1, None)]);
    }

    #[test]
    fn request_with_the_wrong_token_or_job_id_or_worker_id_does_not_affect_a_lease() {
        let mut table = holding(&[(lease(1, 2), None)]);
        table.cancel(&key(&lease(1, 1)));
        assert_eq!(table.renew(WORKER, &lease(1, 1), Mono(0), 100), None);
        assert_eq!(table.renew(WORKER, &lease(3, 2), Mono(0), 100), None);
        assert_eq!(table.renew(WorkerId([8; 16]), &lease(1, 2), Mono(0), 100), None);
        assert_eq!(table.renew(WORKER, &lease(1, 2), Mono(0), 100), Some(LeaseStatus::Held));
        table.cancel(&key(&lease(1, 2)));
        assert_eq!(table.renew(WORKER, &lease(1, 2), Mono(0), 100), Some(LeaseStatus::Cancelled));
    }

    #[test]
    fn job_attempt_times_out_even_if_the_worker_sends_heartbeats() {
        let mut table = holding(&[(lease(1, 1), Some(150))]);
        assert_eq!(table.renew(WORKER, &lease(1, 1), Mono(90), 100), Some(LeaseStatus::Held));
        assert_eq!(table.renew(WORKER, &lease(1, 1), Mono(150), 60_000), Some(LeaseStatus::Cancelled));
        assert_eq!(overdue(&mut table, 149 + TIMEOUT_GRACE_MS), []);
        assert_eq!(overdue(&mut table, 150 + TIMEOUT_GRACE_MS), [(1, Some(150))]);
    }

    #[test]
    fn job_timeout_includes_the_time_that_elapsed_before_a_restart() {
        let resumed = HttpLease::resumed(Mono(10), Some(150), 100);
        assert_eq!([59, 60].map(|now| resumed.timed_out(Mono(now))), [None, Some(150)]);
    }
}
