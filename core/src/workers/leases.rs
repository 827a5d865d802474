//! The state of a fetched lease: when it expires, and whether its job has reached the worker.

use super::reservations::Reserved;
use crate::id::JobId;
use crate::job::{AttemptOutcome, Job};
use crate::limits;
use crate::requests::{LeaseStatus, Timeouts};
use crate::time::Mono;
use crate::wire::Verdict;

/// How long a lease stays valid after the job's timeout, in milliseconds. This gives the handler time to stop
/// before the job is retried or the next job of its group starts. The Rust worker has the same default.
pub(super) const TIMEOUT_GRACE_MS: u64 = 5_000;
/// How long after its timeout a job that has not arrived is released, in milliseconds, if its lease has not
/// ended by then. The queue would fail the attempt a little later.
const OVERRUN_MS: u64 = limits::TIMEOUT_OVERRUN_MS - 5_000;
/// After this many releases in a row, a lease that is never listed uses an attempt. The worker may be
/// dropping the job, which must not go on for ever.
const RELEASES_IN_A_ROW_MAX: usize = 5;

#[derive(Debug)]
pub(super) struct Lease {
    pub(super) id: JobId,
    /// When the lease expires, unless a heartbeat extends it.
    pub(super) until: Mono,
    /// Whether the queue has yet to answer a report for this lease.
    pub(super) is_reported: bool,
    /// Whether the job was cancelled.
    pub(super) is_cancelled: bool,
    /// The attempt's deadline and the job's timeout in milliseconds, if the server enforces one.
    timeout: Option<(Mono, u64)>,
    /// When the job was sent, until the worker first lists the lease.
    unlisted_since: Option<Mono>,
    /// Shortly before the queue fails the attempt for its timeout, however long the lease is.
    overrun_at: Option<Mono>,
    pub(super) reserved: Option<Box<Reserved>>,
}

impl Lease {
    /// Creates a lease that does not expire yet.
    pub(super) fn new(id: JobId) -> Lease {
        Lease {
            id,
            until: Mono(u64::MAX),
            is_reported: false,
            is_cancelled: false,
            timeout: None,
            unlisted_since: None,
            overrun_at: None,
            reserved: None,
        }
    }

    /// Starts the times of a lease that heartbeats must list, when its job is sent.
    pub(super) fn await_listing(&mut self, now: Mono, job: &Job, timeouts: Timeouts, lease_ms: u64) {
        let timeout_ms = job.options.as_deref().and_then(|options| options.timeout_ms);
        let runs = job.past.iter().flat_map(|past| past.history.iter().rev());
        let released = runs.take_while(|run| run.outcome == AttemptOutcome::Released).count();
        self.unlisted_since = (released < RELEASES_IN_A_ROW_MAX).then_some(now);
        self.overrun_at = timeout_ms.map(|ms| now.plus_ms(ms).plus_ms(OVERRUN_MS));
        self.start(now, timeout_ms.filter(|_| timeouts == Timeouts::Server), 0, lease_ms);
    }

    /// Sets the deadlines of an attempt that began `elapsed_ms` ago.
    pub(super) fn start(&mut self, now: Mono, timeout_ms: Option<u64>, elapsed_ms: u64, lease_ms: u64) {
        self.timeout = timeout_ms.map(|ms| (now.plus_ms(ms.saturating_sub(elapsed_ms)), ms));
        self.until = self.expiry(now, lease_ms);
    }

    /// Extends a lease that its worker has listed, and returns its status.
    pub(super) fn renew(&mut self, now: Mono, lease_ms: u64) -> LeaseStatus {
        self.until = self.until.max(self.expiry(now, lease_ms));
        (self.unlisted_since, self.overrun_at) = (None, None);
        if self.is_cancelled || self.has_timed_out(now) { LeaseStatus::Cancelled } else { LeaseStatus::Held }
    }

    fn expiry(&self, now: Mono, lease_ms: u64) -> Mono {
        let silent = now.plus_ms(lease_ms);
        self.timeout.map_or(silent, |(at, _)| at.plus_ms(TIMEOUT_GRACE_MS).min(silent))
    }

    /// Returns the earliest time at which the table may have to end the lease.
    pub(super) fn check_at(&self) -> Mono {
        self.overrun_at.map_or(self.until, |at| at.min(self.until))
    }

    /// Whether the worker has never listed the lease, although it sent a request well after the job was sent.
    pub(super) fn was_missed(&self, lease_ms: u64, last_request: Mono) -> bool {
        self.unlisted_since.is_some_and(|at| {
            let left_ms = self.overrun_at.map_or(lease_ms, |end| lease_ms.min(end.0 - at.0));
            at.plus_ms(left_ms / 4) <= last_request
        })
    }

    /// Whether the queue is about to fail the attempt for its timeout.
    pub(super) fn is_near_overrun(&self, now: Mono) -> bool {
        self.overrun_at.is_some_and(|at| at <= now)
    }

    pub(super) fn has_timed_out(&self, now: Mono) -> bool {
        self.timeout.is_some_and(|(at, _)| at <= now)
    }

    /// Returns the failure to record if the attempt has exceeded its timeout.
    pub(super) fn timeout_verdict(&self, now: Mono) -> Option<Verdict> {
        let (_, ms) = self.timeout.filter(|_| self.has_timed_out(now))?;
        let error = format!("the job ran longer than its timeout of {ms} ms");
        Some(Verdict::Retry { error, retry_in_ms: None })
    }
}
