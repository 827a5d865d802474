//! Tracks the leases of a queue. All leases of a worker share one deadline, so one heartbeat renews them all.
//!
//! `Queue::slots` maps a job id to its lease number. This module stores the leases by number, and links the
//! leases of each worker in a list.

use std::collections::BTreeMap;
use std::sync::Arc;

use slab::Slab;

use super::suspects::SuspectPermit;
use crate::id::{JobId, WorkerId};
use crate::job::{Job, OnCancel};
use crate::limits;
use crate::queue::admission::size::JobBytes;
use crate::queue::machine::EffectsBuilder;
use crate::queue::steps::output::Reported;
use crate::queue::storage::record::LeaseRecord;
use crate::store::Epoch;
use crate::store::keys::{self, JobPosition, QueueNo};
use crate::time::{Mono, Timestamp};
use crate::wire::Token;

/// A worker's exclusive right to run one attempt of a job.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) job: Arc<Job>,
    pub(crate) place: JobPosition,
    pub(crate) worker: WorkerId,
    pub(crate) token: Token,
    pub(crate) attempt: u32,
    pub(crate) started_at: Timestamp,
    pub(crate) cancel: bool,
    /// The first token of the lease batch whose record contains this lease.
    pub(crate) lease_batch: Option<Token>,
    /// Whether the lease has a record of its own in the store.
    pub(crate) has_own_record: bool,
    pub(crate) reported: Option<Box<Reported>>,
    /// Whether the lease was recovered after a restart and its worker has not resumed it yet. If such a lease
    /// is lost, that does not count towards the job's limit of worker crashes.
    pub(crate) recovered: bool,
    /// Whether the worker has announced its stop. If it is then lost, its process manager has probably killed
    /// it, so the loss does not count as a crash of the job.
    pub(crate) is_stopping: bool,
    /// The reason for the snooze or throttle that the worker is about to report.
    pub(crate) delay_reason: Option<Box<str>>,
    /// When the lease was granted or recovered.
    pub(crate) held_since: Mono,
    pub(crate) suspect: Option<Box<SuspectPermit>>,
}

impl Lease {
    pub(crate) fn take_delay_reason(&mut self) -> String {
        self.delay_reason.take().unwrap_or_default().into()
    }

    /// Returns the job's timeout in milliseconds if the attempt is so far beyond it that its worker must be
    /// stuck. The time before `outage_end` does not count, because the libraries pause a timeout in an
    /// outage.
    fn overrun_timeout(&self, now: Mono, outage_end: Mono) -> Option<u64> {
        let ms = self.job.options.as_ref()?.timeout_ms?;
        let since = self.held_since.max(outage_end);
        (since.plus_ms(ms).plus_ms(ms.max(limits::TIMEOUT_OVERRUN_MS)) <= now).then_some(ms)
    }

    /// Writes a lease that has changed to a record of its own, because the record of a lease batch is
    /// immutable.
    pub(crate) fn save(&mut self, queue: QueueNo, fx: &mut EffectsBuilder) {
        self.has_own_record = true;
        let Lease { worker, token, attempt, started_at, .. } = *self;
        let record = LeaseRecord { worker, token, attempt, started_at, cancel: self.cancel };
        fx.put(keys::lease_key(queue, &self.job.id), record.to_bytes());
    }

    /// Whether the job was cancelled during this run, and will be woken to compensate when the run ends.
    pub(crate) fn must_compensate(&self) -> bool {
        self.job.on_cancel() == Some(OnCancel::Requested)
    }
}

/// The shortest time between two searches for a worker's stuck attempts, in milliseconds. A busy worker
/// renews its leases far more often, and a search visits all of them.
const OVERRUN_CHECK_MS: u64 = 500;

/// The number of a lease. It may be reused after the lease has ended.
pub(crate) type LeaseNo = usize;

/// A lease as a node in its worker's doubly linked list.
#[derive(Debug)]
struct ListedLease {
    lease: Lease,
    /// The size of the job as it is stored, in bytes. The job in memory changes before it is written.
    stored_bytes: u64,
    prev: Option<LeaseNo>,
    next: Option<LeaseNo>,
}

/// The deadline that all of a worker's leases in this queue share, and the newest node in their linked list.
#[derive(Debug)]
struct LeaseHolder {
    deadline: Mono,
    newest: LeaseNo,
    /// When the leases are next checked for attempts that are far beyond their timeouts.
    overrun_check_at: Mono,
}

/// The active leases of a queue.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    held: Slab<ListedLease>,
    holders: BTreeMap<WorkerId, LeaseHolder>,
    /// A lower bound on all lease deadlines. Ticks before this time do not need to check each worker.
    check_at: Option<Mono>,
    /// The time until which the leases were last extended for an outage.
    outage_end: Mono,
    stored_bytes: u64,
    /// The number of leases granted in this epoch, which is the second half of each token.
    deliveries: u64,
}

impl Leases {
    /// Returns the token that the next lease will get.
    #[inline]
    pub(crate) fn next_token(&self, epoch: Epoch) -> Token {
        Token { epoch, delivery: self.deliveries + 1 }
    }

    /// Allocates the token of a new lease.
    #[inline]
    pub(crate) fn take_token(&mut self, epoch: Epoch) -> Token {
        let token = self.next_token(epoch);
        self.deliveries += 1;
        token
    }

    /// Returns the empty table for the queue that replaces a deleted queue. The tokens continue.
    pub(crate) fn after_deletion(&self) -> Leases {
        Leases { deliveries: self.deliveries, ..Leases::default() }
    }

    pub(crate) fn insert(&mut self, lease: Lease, deadline: Mono) -> LeaseNo {
        self.check_at = Some(self.check_at.map_or(deadline, |at| at.min(deadline)));
        let worker = lease.worker;
        let stored_bytes = JobBytes::of(&lease.job).stored;
        self.stored_bytes += stored_bytes;
        let no = self.held.insert(ListedLease { lease, stored_bytes, prev: None, next: None });
        let holder = self.holders.entry(worker).or_insert(LeaseHolder {
            deadline,
            newest: no,
            overrun_check_at: Mono(0),
        });
        holder.deadline = holder.deadline.max(deadline);
        let prev = std::mem::replace(&mut holder.newest, no);
        if prev != no {
            self.held[no].prev = Some(prev);
            self.held[prev].next = Some(no);
        }
        no
    }

    pub(crate) fn get(&self, no: LeaseNo) -> &Lease {
        &self.held[no].lease
    }

    pub(crate) fn get_mut(&mut self, no: LeaseNo) -> &mut Lease {
        &mut self.held[no].lease
    }

    /// Measures a running job again, after its record has been rewritten.
    pub(crate) fn remeasure(&mut self, no: LeaseNo) {
        let listed = &mut self.held[no];
        self.stored_bytes -=
            std::mem::replace(&mut listed.stored_bytes, JobBytes::of(&listed.lease.job).stored);
        self.stored_bytes += listed.stored_bytes;
    }

    /// Returns the size of the running jobs, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    pub(crate) fn remove(&mut self, no: LeaseNo) -> Lease {
        let ListedLease { lease, stored_bytes, prev, next } = self.held.remove(no);
        self.stored_bytes -= stored_bytes;
        if let Some(prev) = prev {
            self.held[prev].next = next;
        }
        match (next, prev) {
            (Some(next), _) => self.held[next].prev = prev,
            (None, Some(prev)) => {
                if let Some(holder) = self.holders.get_mut(&lease.worker) {
                    holder.newest = prev;
                }
            }
            (None, None) => _ = self.holders.remove(&lease.worker),
        }
        lease
    }

    /// Sets the deadline of a worker's leases. Returns `false` if the worker has no leases in this queue.
    pub(crate) fn set_deadline(&mut self, worker: &WorkerId, deadline: Mono) -> bool {
        let Some(holder) = self.holders.get_mut(worker) else { return false };
        holder.deadline = deadline;
        self.check_at = Some(self.check_at.map_or(deadline, |at| at.min(deadline)));
        true
    }

    pub(crate) fn has_holder(&self, worker: &WorkerId) -> bool {
        self.holders.contains_key(worker)
    }

    /// Returns a worker's leases, sorted by job id.
    pub(crate) fn held_by(&self, worker: &WorkerId) -> Vec<(LeaseNo, &Lease)> {
        self.holders.get(worker).map(|holder| self.of(holder)).unwrap_or_default()
    }

    /// Returns the sorted ids of the jobs that are leased to a worker.
    pub(crate) fn jobs_of(&self, worker: &WorkerId) -> Vec<JobId> {
        self.held_by(worker).into_iter().map(|(_, lease)| lease.job.id).collect()
    }

    /// Records in each lease of a worker that the worker has announced its stop.
    pub(crate) fn mark_stopping(&mut self, worker: &WorkerId) {
        let held: Vec<_> = self.held_by(worker).into_iter().map(|(no, _)| no).collect();
        held.into_iter().for_each(|no| self.get_mut(no).is_stopping = true);
    }

    /// Returns the attempts of a worker that are far beyond their timeouts, each with that timeout.
    pub(crate) fn overrun(&mut self, worker: &WorkerId, now: Mono) -> Vec<(JobId, Token, u64)> {
        let Some(holder) = self.holders.get_mut(worker).filter(|holder| holder.overrun_check_at <= now)
        else {
            return Vec::new();
        };
        holder.overrun_check_at = now.plus_ms(OVERRUN_CHECK_MS);
        self.newest_first(&self.holders[worker])
            .filter_map(|(_, lease)| {
                Some((lease.job.id, lease.token, lease.overrun_timeout(now, self.outage_end)?))
            })
            .collect()
    }

    /// Makes every lease last at least until this time.
    pub(crate) fn extend_all(&mut self, deadline: Mono) {
        self.outage_end = deadline;
        self.holders.values_mut().for_each(|holder| holder.deadline = holder.deadline.max(deadline));
    }

    fn newest_first(&self, holder: &LeaseHolder) -> impl Iterator<Item = (LeaseNo, &Lease)> {
        std::iter::successors(Some(holder.newest), |no| self.held[*no].prev).map(|no| (no, self.get(no)))
    }

    fn of(&self, holder: &LeaseHolder) -> Vec<(LeaseNo, &Lease)> {
        let mut held: Vec<_> = self.newest_first(holder).collect();
        held.sort_unstable_by_key(|(_, lease)| lease.job.id);
        held
    }

    /// Returns the workers whose deadline has passed, and updates the time of the next check.
    pub(crate) fn overdue(&mut self, now: Mono) -> Vec<WorkerId> {
        if self.check_at.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let overdue: Vec<_> =
            self.holders.iter().filter(|(_, h)| h.deadline <= now).map(|(w, _)| *w).collect();
        self.check_at = self.holders.values().map(|h| h.deadline).filter(|d| *d > now).min();
        overdue
    }

    pub(crate) fn workers(&self) -> Vec<WorkerId> {
        self.holders.keys().copied().collect()
    }

    pub(crate) fn is_overdue(&self, worker: &WorkerId, now: Mono) -> bool {
        self.holders.get(worker).is_some_and(|holder| holder.deadline <= now)
    }

    /// The earliest moment at which a lease may end.
    pub(crate) fn next(&self) -> Option<Mono> {
        if self.holders.is_empty() { None } else { self.check_at }
    }

    pub(crate) fn count(&self) -> usize {
        self.held.len()
    }

    /// Returns all leases, sorted by worker and job id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LeaseNo, &Lease)> {
        self.holders.values().flat_map(|holder| self.of(holder))
    }
}
