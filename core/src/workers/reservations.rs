//! Serves Faktory processes. A reservation is a lease that has a fixed end and outlives its connection. Any
//! client can report on it, by the job's id in that protocol (`jid`).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ids::{has_wid, worker_of};
use super::leases::Lease;
use super::liveness::Renewal;
use super::worker::Worker;
use super::{Host, Liveness, SessionId, Stage, Workers};
use crate::access::{Caller, Grant};
use crate::id::WorkerId;
use crate::requests::HeldLease;
use crate::time::{Mono, Now};

/// The settings that decide how long a job is reserved, and whether it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetryTerms {
    /// The number of retries. A negative number means that the job is dead after its first failure.
    pub retry: i64,
    /// How many times the job failed before this attempt.
    pub failures: u32,
    /// How long an attempt may take, in milliseconds.
    pub reserve_ms: u64,
}

/// A reserved job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reservation {
    /// The lease, with its holder.
    pub held: HeldLease,
    /// The id under which the worker knows the job.
    pub jid: Arc<str>,
    /// The job's settings.
    pub terms: RetryTerms,
}

/// A reservation with its number. Two jobs may have the same jid, and the number orders them by age.
#[derive(Debug)]
pub(super) struct Reserved {
    pub(super) reservation: Reservation,
    number: u64,
}

/// The leases of all reservations, by jid and number.
#[derive(Default)]
pub(super) struct ReservationIndex(BTreeMap<(Arc<str>, u64), HeldLease>);

impl ReservationIndex {
    pub(super) fn remove(&mut self, lease: &Lease) {
        if let Some(reserved) = &lease.reserved {
            self.0.remove(&(Arc::clone(&reserved.reservation.jid), reserved.number));
        }
    }

    fn with_jid(&self, jid: &str) -> impl Iterator<Item = &HeldLease> {
        let jid: Arc<str> = jid.into();
        self.0.range((Arc::clone(&jid), 0)..=(jid, u64::MAX)).map(|(_, held)| held)
    }
}

impl<H: Host> Workers<H> {
    /// Turns a fetched lease into a reservation. The port must do this before it sends the job.
    pub fn reserve(&mut self, now: Mono, reservation: Reservation) {
        self.reserve_until(now.plus_ms(reservation.terms.reserve_ms), reservation);
    }

    fn reserve_until(&mut self, until: Mono, reservation: Reservation) {
        let HeldLease { worker: holder, lease } = &reservation.held;
        let session =
            self.all.get_mut(&worker_of(*holder)).and_then(|worker| worker.sessions.get_mut(holder));
        let Some(session) = session else { return };
        session.check_at = session.check_at.min(until);
        let Some(lease) = session.lease_mut(&lease.queue, lease.token) else { return };
        let number = self.shared.next_number();
        self.shared.reservations.0.insert((Arc::clone(&reservation.jid), number), reservation.held.clone());
        (lease.until, lease.reserved) = (until, Some(Box::new(Reserved { reservation, number })));
    }

    /// Restores a reservation that began `elapsed_ms` ago, before the server restarted. Its worker may still
    /// be running the job. The lease is renewed with the next tick.
    pub fn recover_reservation(
        &mut self,
        now: Now,
        queue: &H::Queue,
        reservation: Reservation,
        elapsed_ms: u64,
    ) {
        let HeldLease { worker: holder, lease } = &reservation.held;
        let worker = self.all.entry(worker_of(*holder)).or_insert_with(|| {
            let mut worker =
                Worker::new(now, worker_of(*holder), Liveness::recovered_faktory(has_wid(holder)));
            worker.signs.away_since = Some(now.mono);
            Box::new(worker)
        });
        worker
            .session(*holder, &mut self.shared)
            .use_queue(queue)
            .leases
            .insert(lease.token, Lease::new(lease.id));
        self.reserve_until(
            now.mono.plus_ms(reservation.terms.reserve_ms.saturating_sub(elapsed_ms)),
            reservation,
        );
        (self.sweep_at, self.renew_at) = (now.mono, now.mono);
    }

    /// Returns the number of reservations.
    pub fn reservation_count(&self) -> usize {
        self.shared.reservations.0.len()
    }

    /// Returns the leases of all reservations.
    pub fn reservations(&self) -> Vec<HeldLease> {
        self.shared.reservations.0.values().cloned().collect()
    }

    /// Whether the worker of `holder` has reserved a job with this jid.
    pub fn has_reserved(&self, jid: &str, holder: WorkerId) -> bool {
        let mut same = self.shared.reservations.with_jid(jid).filter_map(|held| self.unreported(held));
        same.any(|reservation| worker_of(reservation.held.worker) == worker_of(holder))
    }

    /// Returns the reservation that a report of `holder` for this jid is about, among the queues that `grant`
    /// covers. Other workers may be running copies of the same message, so this is the oldest reservation of
    /// the same worker if it has one, and otherwise the oldest of any.
    pub fn find_reservation(&self, jid: &str, grant: &Grant, holder: WorkerId) -> Option<Reservation> {
        let covered = self.shared.reservations.with_jid(jid).filter(|held| grant.covers(&held.lease.queue));
        let is_foreign = |reservation: &&Reservation| worker_of(reservation.held.worker) != worker_of(holder);
        covered.filter_map(|held| self.unreported(held)).min_by_key(is_foreign).cloned()
    }

    fn unreported(&self, held: &HeldLease) -> Option<&Reservation> {
        let session = self.all.get(&worker_of(held.worker))?.sessions.get(&held.worker)?;
        let lease = session.queues.get(&held.lease.queue)?.leases.get(&held.lease.token)?;
        lease.reserved.as_ref().filter(|_| !lease.is_reported).map(|reserved| &reserved.reservation)
    }

    /// Records that a process has sent several commands over one connection. It is then expected to stay
    /// connected while it has jobs.
    pub fn expect_connection(&mut self, session: SessionId) {
        if let Some((worker, _)) = self.current(session).filter(|_| has_wid(&session.holder)) {
            worker.liveness.expect_connection();
        }
    }

    /// Records a heartbeat of the process with this id, which is at least at `stage`. Returns its stage, or
    /// `None` if the caller has no such process.
    pub fn beat(&mut self, now: Mono, caller: &Caller, id: WorkerId, stage: Stage) -> Option<Stage> {
        let worker = self.all.get_mut(&id).filter(|worker| {
            worker.liveness.renewal == Renewal::WhileReserved
                && worker.is_listed(None)
                && worker.admits(caller, &self.shared.host)
        })?;
        let previous = worker.last_heartbeat.replace(now);
        worker.liveness.expect_heartbeats(previous.map(|at| now.0.saturating_sub(at.0)));
        worker.signs.last_seen = now;
        worker.signs.away_since = worker.signs.away_since.and(Some(now));
        worker.stage = worker.stage.max(stage);
        Some(worker.stage)
    }
}
