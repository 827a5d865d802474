//! Reservations: leases as the protocol knows them, by jid, outliving their connections. What a job's reservation and its failure
//! depend on.

use std::sync::Arc;

use windlass_core::access::{Caller, Grant};
use windlass_core::limits;
use windlass_core::time::Timestamp;

use super::processes::ProcessKey;
use super::shared_state::SharedTables;
use crate::workers::leases::{Held, Leases};

/// Retries of a job that does not say.
pub(super) const RETRY_DEFAULT: i64 = 25;
/// A reservation that was not asked for, in milliseconds.
pub(super) const RESERVE_MS_DEFAULT: u64 = 1_800_000;
/// The shortest reservation, in milliseconds.
pub(super) const RESERVE_MS_MIN: u64 = 60_000;

/// Attempts of a job with so many retries that has failed `earlier` times before it was pushed.
pub(super) fn attempts(retry: i64, earlier: u32) -> u32 {
    let runs = u32::try_from(retry.saturating_add(1)).unwrap_or(if retry > 0 { u32::MAX } else { 1 });
    runs.saturating_sub(earlier).clamp(1, limits::ATTEMPTS_MAX)
}

/// What a job's reservation and its failure depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct RetryTerms {
    /// Retries; negative means dead at the first failure.
    pub(super) retry: i64,
    /// How often it has failed before this run.
    pub(super) failures: u32,
    /// How long a run may take.
    pub(super) reserve_ms: u64,
}

/// What is remembered about a reserved job beside its lease.
pub(super) struct Reservation {
    pub(super) kind: String,
    pub(super) attempt: u32,
    pub(super) started_at: Timestamp,
    pub(super) terms: RetryTerms,
    /// With whose token it was taken: it ends with that.
    pub(super) caller: Arc<Caller>,
}

impl Held<Reservation> {
    /// The worker process that runs the job.
    pub(super) fn process(&self) -> Option<ProcessKey> {
        ProcessKey::of_holder(&self.holder).map(|(process, _)| process)
    }
}

/// A jid and the number of the reservation: two jobs may have one jid.
pub(super) type ReservationKey = (Arc<str>, u64);

/// All reservations.
pub(super) type Reservations = Leases<ReservationKey, Reservation>;

impl SharedTables {
    /// Writes a reservation down.
    pub(super) fn reserve(&mut self, jid: String, held: Held<Reservation>) -> ReservationKey {
        let key = (jid.into(), self.next_reservation);
        self.next_reservation += 1;
        self.reservations.add(ReservationKey::clone(&key), held);
        key
    }

    /// Whether a process has reserved a job with this jid.
    pub(super) fn has_reserved(&self, jid: &str, process: ProcessKey) -> bool {
        let jid: Arc<str> = jid.into();
        self.reservations
            .range((Arc::clone(&jid), 0)..=(jid, u64::MAX))
            .any(|(_, held)| is_held_by(held, process))
    }

    /// Takes a reservation of a jid, in queues that the caller reaches: the oldest one of the caller's process,
    /// else the oldest of any. Other processes may be running copies of the same message.
    pub(super) fn take_reserved(
        &mut self,
        jid: &str,
        grant: &Grant,
        process: ProcessKey,
    ) -> Option<(ReservationKey, Held<Reservation>)> {
        let jid: Arc<str> = jid.into();
        let is_reached = |(_, held): &(_, &Held<Reservation>)| grant.covers(held.queue.name());
        let reached = self.reservations.range((Arc::clone(&jid), 0)..=(jid, u64::MAX)).filter(is_reached);
        let (key, _) = reached.min_by_key(|(_, held)| !is_held_by(held, process))?;
        let key = key.clone();
        let held = self.reservations.take(&key)?;
        Some((key, held))
    }
}

fn is_held_by(held: &Held<Reservation>, process: ProcessKey) -> bool {
    ProcessKey::of_holder(&held.holder).is_some_and(|(holder, _)| holder == process)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_become_attempts() {
        let cases = [(25, 0, 26), (0, 0, 1), (-1, 0, 1), (-9, 5, 1), (2, 1, 2), (2, 9, 1)];
        for (retry, earlier, expected) in cases {
            assert_eq!(attempts(retry, earlier), expected, "{retry} {earlier}");
        }
        assert_eq!(attempts(i64::MAX, 0), limits::ATTEMPTS_MAX);
        assert_eq!(attempts(i64::MIN, 0), 1);
    }
}
