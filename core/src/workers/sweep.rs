//! Checks all workers at short intervals. It removes those that are lost or have no valid token, ends the
//! leases that are overdue, and renews the others.

use std::collections::{BTreeMap, BTreeSet};

use super::leases::Lease;
use super::liveness::{Loss, Renewal};
use super::sessions::Ending;
use super::worker::{Gossip, Worker};
use super::{Connection, Effect, Host, Shared, Workers};
use crate::id::{QueueName, WorkerId};
use crate::queue::Command;
use crate::queue::driver::Op;
use crate::time::Mono;
use crate::wire::Verdict;

/// The longest time between two sweeps, in milliseconds.
pub const SWEEP_MS: u64 = 100;
/// The shortest such time. A sweep visits every worker, so workers that are lost together share one.
const SWEEP_MS_MIN: u64 = 10;
/// How many times the leases are renewed within the node's lease time.
const RENEWALS: u64 = 4;
/// How long gossip needs to rediscover live workers after this node has stalled, in milliseconds.
const GOSSIP_RECOVERS_MS: u64 = 3_000;
/// The most reservations that expire in one sweep. Each needs a place in its queue's mailbox.
const EXPIRED_AT_ONCE: usize = 256;
/// The delay before a reservation expires again if its failure has not been recorded, in milliseconds.
const EXPIRY_RETRY_MS: u64 = 1_000;

/// The state of the server, as far as it can explain the silence of workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conditions {
    /// Whether workers may be unable to reach the server, because of an outage that is recent or goes on.
    pub is_outage: bool,
    /// Whether the HTTP port has recently refused a request unread, which may have been any heartbeat.
    pub has_refused_http: bool,
    /// The time since the server last stalled, in milliseconds.
    pub awake_ms: u64,
}

impl Default for Conditions {
    fn default() -> Conditions {
        Conditions { is_outage: false, has_refused_http: false, awake_ms: u64::MAX }
    }
}

impl<H: Host> Workers<H> {
    /// Replaces the set of members that gossip reports as alive. It takes effect with the next tick.
    pub fn gossip(&mut self, alive: BTreeSet<String>) {
        for worker in self.all.values_mut() {
            worker.gossip = match worker.gossip {
                _ if alive.contains(&worker.details.gossip_id) => Gossip::Alive,
                Gossip::Unknown => Gossip::Unknown,
                Gossip::Alive | Gossip::Dead => Gossip::Dead,
            };
        }
        (self.alive, self.sweep_at) = (alive, Mono(0));
    }

    pub(super) fn sweep(&mut self, now: Mono, conditions: Conditions) {
        let (mut changed, mut lost) = (Vec::new(), Vec::new());
        let (mut next, mut may_expire) = (now.plus_ms(SWEEP_MS), EXPIRED_AT_ONCE);
        if conditions.is_outage || self.recovered_until == Mono(u64::MAX) {
            self.recovered_until = now.plus_ms(2 * self.shared.timing.lease_ms);
        }
        let shared = &mut self.shared;
        for worker in self.all.values_mut() {
            let is_http = worker.liveness.renewal == Renewal::WhileListed;
            if is_http && worker.is_fetching() || worker.connections().any(Connection::is_unread) {
                worker.signs.last_seen = now;
            }
            worker.release_unlisted_recovered(shared);
            // A worker that cannot reach the server can neither send a heartbeat nor present a new token.
            if conditions.is_outage {
                continue;
            }
            let (dismissed, awaits_token) = worker.dismiss_without_access(now, shared);
            changed.extend(dismissed);
            if awaits_token || is_http && conditions.has_refused_http {
                continue;
            }
            match worker.loss(now, conditions, shared) {
                Some((at, loss)) if at <= now => lost.push((worker.id, loss)),
                loss => {
                    next = loss.map_or(next, |(at, _)| next.min(at));
                    worker.expire_reservations(now, &mut may_expire, shared);
                    changed.extend(worker.end_overdue_leases(now, shared).then_some(worker.id));
                }
            }
        }
        lost.into_iter().for_each(|(id, loss)| self.lose(now, id, loss));
        changed.into_iter().for_each(|holder| self.follow_up(now, holder));
        if self.renew_at <= now {
            self.renew_at = now.plus_ms(self.shared.timing.lease_ms / RENEWALS);
            self.renew(now);
        }
        self.store_long_leases();
        self.sweep_at = next.max(now.plus_ms(SWEEP_MS_MIN));
    }

    fn lose(&mut self, now: Mono, id: WorkerId, loss: Loss) {
        let Some(worker) = self.all.get_mut(&id) else { return };
        if worker.liveness.loses_on_silence || worker.signs.away_since.is_some() {
            let why = loss.explain(worker.signs, now);
            return self.remove(id, &Ending::Loss { why: &why, started: None });
        }
        worker.liveness.expect_nothing();
        worker.connections().for_each(|connection| self.shared.emit(Effect::Close(connection.clone())));
    }

    /// Renews the leases that no session renews itself, with one message for each queue.
    fn renew(&mut self, now: Mono) {
        let mut by_queue: BTreeMap<QueueName, (H::Queue, Vec<_>)> = BTreeMap::new();
        for (worker, queue) in self.all.values().flat_map(|worker| worker.holders_to_renew(now)) {
            let (_, ops) = by_queue.entry(H::name_of(&queue).clone()).or_insert_with(|| (queue, Vec::new()));
            ops.push(Op::Tell(Command::Renew { worker }));
        }
        by_queue.into_values().for_each(|(queue, ops)| self.shared.tell(&queue, ops));
    }
}

impl<H: Host> Worker<H> {
    fn holders_to_renew(&self, now: Mono) -> Vec<(WorkerId, H::Queue)> {
        let mut holders = Vec::new();
        if self.liveness.renewal == Renewal::WhileConnected {
            holders.extend(self.connections().flat_map(Connection::holders));
        }
        let is_resuming = self.is_resuming(now);
        for (holder, session) in &self.sessions {
            let held = session.queues.values().filter(|queue| is_resuming || !queue.leases.is_empty());
            holders.extend(held.map(|queue| (*holder, queue.handle.clone())));
        }
        holders
    }

    /// Ends the sessions whose token has ended, once their time for a new token is over. Returns their
    /// holders, and whether a session still has such time. A port closes a connection whose token has ended.
    fn dismiss_without_access(&mut self, now: Mono, shared: &mut Shared<H>) -> (Vec<WorkerId>, bool) {
        let wait_ms = self.liveness.token_wait_ms.min(self.allowed_silence_ms(now, shared.timing.lease_ms));
        let is_due = self.signs.away_since.unwrap_or(self.signs.last_seen).plus_ms(wait_ms) <= now;
        if !is_due && self.signs.away_since.is_none() {
            return (Vec::new(), false);
        }
        let ended = self
            .sessions
            .iter()
            .filter(|(_, it)| it.connection.is_none() && it.has_lost_access(&shared.host));
        let ended: Vec<WorkerId> = ended.map(|(holder, _)| *holder).collect();
        if !is_due {
            return (Vec::new(), !ended.is_empty());
        }
        ended.iter().for_each(|holder| _ = self.end_session(*holder, &Ending::Dismissal, shared));
        (ended, self.sessions.is_empty())
    }

    fn loss(&self, now: Mono, conditions: Conditions, shared: &Shared<H>) -> Option<(Mono, Loss)> {
        // After a stall of this node, all workers look dead until their gossip arrives again.
        let is_gossip_dead = self.gossip == Gossip::Dead && conditions.awake_ms > GOSSIP_RECOVERS_MS;
        let heartbeat_ms = is_gossip_dead.then_some(shared.timing.heartbeat_ms);
        self.liveness.loss(self.signs, self.allowed_silence_ms(now, shared.timing.lease_ms), heartbeat_ms)
    }

    fn allowed_silence_ms(&self, now: Mono, node_lease_ms: u64) -> u64 {
        let lease_ms = self.liveness.silence_ms;
        if self.liveness.renewal != Renewal::WhileListed {
            return lease_ms;
        }
        if self.lease_count() == 0 {
            // A long lease protects running jobs. It must not keep an idle worker in the list.
            return if self.http.has_recovered_leases { lease_ms } else { lease_ms.min(node_lease_ms) };
        }
        // The last fetch of a killed worker ends after its last heartbeat, so its leases expire before its
        // silence is over. It must still count as lost, or a job that crashes its workers would use all of
        // its attempts.
        let has_expired = |lease: &Lease| lease.until <= now && !lease.has_timed_out(now);
        let mut leases = self.sessions.values().flat_map(|session| session.leases());
        if self.may_be_dead(now) && leases.all(has_expired) { lease_ms / 2 } else { lease_ms }
    }

    /// Whether an HTTP worker has given no sign of life for half of its lease time. A fetch goes on waiting
    /// after its machine has lost power, so it is no such sign for a worker that sends heartbeats.
    fn may_be_dead(&self, now: Mono) -> bool {
        let last_sign = if self.http.lists_leases { self.http.last_request } else { self.signs.last_seen };
        last_sign.plus_ms(self.liveness.silence_ms / 2) <= now
    }

    fn expire_reservations(&mut self, now: Mono, may_expire: &mut usize, shared: &mut Shared<H>) {
        if self.liveness.renewal != Renewal::WhileReserved {
            return;
        }
        for session in self.sessions.values_mut().filter(|session| session.check_at <= now) {
            let leases = session.queues.values_mut().flat_map(|queue| queue.leases.values_mut());
            for lease in leases.filter(|lease| lease.until <= now && !lease.is_reported).take(*may_expire) {
                (lease.until, *may_expire) = (now.plus_ms(EXPIRY_RETRY_MS), *may_expire - 1);
                shared
                    .effects
                    .extend(lease.reserved.iter().map(|it| Effect::Expired(it.reservation.clone())));
            }
            session.check_at = session.leases().map(Lease::check_at).min().unwrap_or(Mono(u64::MAX));
        }
    }

    /// Ends the leases that heartbeats have not listed in time. Returns whether there were any.
    fn end_overdue_leases(&mut self, now: Mono, shared: &mut Shared<H>) -> bool {
        if self.liveness.renewal != Renewal::WhileListed || self.sessions.values().all(|it| it.check_at > now)
        {
            return false;
        }
        // The leases of a dead worker expire one after the other. All must count as lost together, so that
        // the queue can separate them from a job that crashes its workers.
        let may_be_dead = self.may_be_dead(now);
        let is_overdue = |worker: &Worker<H>, lease: &Lease| {
            let has_expired = lease.until <= now && (lease.has_timed_out(now) || !may_be_dead);
            // A job that has not arrived must not fail for its timeout before a long lease ends.
            has_expired || lease.is_near_overrun(now) && worker.has_missed(lease)
        };
        self.end_listed_leases(now, is_overdue, shared)
    }

    /// Ends the leases of an HTTP worker that match `must_end`. Returns whether there were any.
    pub(super) fn end_listed_leases(
        &mut self,
        now: Mono,
        must_end: impl Fn(&Worker<H>, &Lease) -> bool,
        shared: &mut Shared<H>,
    ) -> bool {
        let Some(mut session) = self.sessions.remove(&self.id) else { return false };
        let count = session.lease_count();
        for queue in session.queues.values_mut() {
            let mut outcomes = Vec::new();
            queue.leases.retain(|token, lease| {
                let ends = !lease.is_reported && must_end(self, lease);
                outcomes.extend(ends.then(|| (lease.id, *token, self.overdue_verdict(now, lease))));
                !ends
            });
            shared.report(&queue.handle, outcomes);
        }
        session.check_at = session.leases().map(Lease::check_at).min().unwrap_or(Mono(u64::MAX));
        let has_ended_any = session.lease_count() < count;
        self.sessions.insert(self.id, session);
        has_ended_any
    }

    fn overdue_verdict(&self, now: Mono, lease: &Lease) -> Verdict {
        if self.has_missed(lease) {
            return Verdict::Released;
        }
        lease.timeout_verdict(now).unwrap_or_else(|| {
            // The worker has stayed alive through other requests.
            let error = format!(
                "the worker sent no heartbeat for this job within {} ms: the worker may have died, or the job \
                 or its report may have been lost in transit",
                self.liveness.silence_ms
            );
            Verdict::Retry { error, retry_in_ms: Some(0) }
        })
    }
}
