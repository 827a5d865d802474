//! **Invariant.** A job is leased to at most one worker at a time, and a live worker keeps its lease.
//!
//! **Check.** The checker applies five rules:
//! 1. A job is not delivered until its previous lease has ended, either by a report, by the queue's decision,
//!    or because the worker reconnected without it.
//! 2. Unless the worker was reported as lost, a queue expires a lease no earlier than the lease timeout after
//!    the last heartbeat, or the grace period after a disconnect or restart. This is measured in simulation
//!    time, not by the server's wall clock.
//! 3. From a worker's point of view, it holds a job until it *sends* the report, dies, is notified that the
//!    lease is lost, or reconnects without it. During that time no other worker receives the job within the
//!    lease timeout or the grace period (whichever is shorter) after the last renewing heartbeat was *sent*.
//!    This does not apply if a crash lost the delivery before it was durable.
//! 4. A worker receives only tokens that were issued to it and that it has not given up by reconnecting
//!    without them.
//! 5. In safe dispatch mode, where another owner may take over unnoticed, a worker receives a job only after
//!    its lease is durable.

use std::collections::BTreeMap;

use windlass_core::queue::{DispatchMode, Ticket};
use windlass_core::wire::Token;

use super::{Verdict, wrong};
use crate::facts::{Facts, Phase};
use crate::history::{Event, Key, Process};
use crate::world::Setup;

const NAME: &str = "one live lease";

#[derive(Debug, Clone, Copy)]
struct Claim {
    of: Process,
    token: Token,
}

/// The checker for this invariant.
#[derive(Debug)]
pub struct Checker {
    lease_ms: u64,
    grace_ms: u64,
    /// The earliest time at which a worker's leases may expire, by queue and worker.
    deadlines: BTreeMap<(usize, Process), u64>,
    claims: BTreeMap<Key, Vec<Claim>>,
    /// The worker to which each lease token was issued. If deliveries must wait for a durable lease, the
    /// entry also has the ticket of the batch that stores the lease.
    given: BTreeMap<(usize, Token), (Process, Option<Ticket>)>,
    is_safe: bool,
    /// For each expired lease, the send time of the last heartbeat that renewed it. The worker's later
    /// heartbeats do not apply to this lease.
    ended: BTreeMap<(usize, Token), u64>,
    /// The send time of the last heartbeat that renewed a worker's leases, by queue and worker.
    alive_at: BTreeMap<(usize, Process), u64>,
}

impl Checker {
    pub(super) fn new(setup: &Setup) -> Checker {
        Checker {
            lease_ms: setup.lease_ms,
            grace_ms: setup.grace_ms,
            deadlines: BTreeMap::new(),
            claims: BTreeMap::new(),
            given: BTreeMap::new(),
            is_safe: setup.dispatch == DispatchMode::Safe,
            ended: BTreeMap::new(),
            alive_at: BTreeMap::new(),
        }
    }

    pub(super) fn observe(&mut self, at: u64, event: &Event, facts: &Facts) -> Verdict {
        match event {
            Event::Delivered { key, ticket, to, token, .. } => {
                self.deadlines.insert((key.0, *to), at + self.lease_ms);
                if let Some(lease) = facts.job(key).latest().lease {
                    let what =
                        format!("delivered to {to:?} while {:?} holds it with {:?}", lease.of, lease.token);
                    return wrong(NAME, *key, what);
                }
                self.given.insert((key.0, *token), (*to, self.is_safe.then_some(*ticket)));
                return self.overlap(at, *key, *to);
            }
            Event::LeaseEnded { key, of, token, told: false, .. } => {
                let due = self.deadlines.get(&(key.0, *of)).copied().unwrap_or(0);
                if at < due {
                    return wrong(
                        NAME,
                        *key,
                        format!("its lease was ended {} ms before its timeout", due - at),
                    );
                }
                let renewed_at = self.alive_at.get(&(key.0, *of)).copied().unwrap_or(0);
                self.ended.insert((key.0, *token), renewed_at);
            }
            Event::Received { by, key, token, .. } => {
                let (to, ticket) = self.given.get(&(key.0, *token)).copied().unzip();
                let durable = facts.queues[key.0].tickets.1;
                if let Some(ticket) = ticket.flatten().filter(|ticket| *ticket > durable) {
                    let what = format!("{by:?} received it before batch {ticket} with its lease was durable");
                    return wrong(NAME, *key, what);
                }
                if to != Some(*by) {
                    return wrong(
                        NAME,
                        *key,
                        format!("{by:?} received {token:?}, which was issued to {to:?}"),
                    );
                }
                self.claims.entry(*key).or_default().push(Claim { of: *by, token: *token });
            }
            event => {
                self.update_deadlines(at, event, facts);
                self.release_claims(event, facts);
            }
        }
        Ok(())
    }

    /// Updates the earliest time at which a worker's leases may expire.
    fn update_deadlines(&mut self, at: u64, event: &Event, facts: &Facts) {
        let (queue, of, until) = match event {
            Event::Renewed { queue, of, sent_at } => {
                self.alive_at.insert((*queue, *of), *sent_at);
                (*queue, *of, at + self.lease_ms)
            }
            Event::Resumed { queue, of, .. } => (*queue, *of, at + self.lease_ms),
            Event::Away { queue, of } => (*queue, *of, at + self.grace_ms),
            Event::ServerUp { .. } => {
                let leases =
                    facts.jobs.iter().filter_map(|(key, states)| Some((key.0, states.durable.lease?.of)));
                self.deadlines =
                    leases.map(|holder| (holder, at + self.grace_ms.max(self.lease_ms))).collect();
                return;
            }
            _ => return,
        };
        if self.holds(queue, of, facts) {
            self.deadlines.insert((queue, of), until);
        }
    }

    /// Stops counting a worker as the holder of the jobs that it reports, gives up or loses in this event.
    fn release_claims(&mut self, event: &Event, facts: &Facts) {
        match event {
            Event::ReportSent { by, key, token, .. } | Event::NotifiedLost { by, key, token } => {
                if let Some(claims) = self.claims.get_mut(key) {
                    claims.retain(|claim| claim.of != *by || claim.token != *token);
                }
            }
            Event::Resumed { queue, of, kept, .. } => {
                let is_kept = |token: &Token| kept.iter().any(|(_, kept)| kept == token);
                self.given.retain(|(at, token), (to, _)| at != queue || to != of || is_kept(token));
                let of_queue = self.claims.iter_mut().filter(|(key, _)| key.0 == *queue);
                of_queue.for_each(|(key, claims)| {
                    claims.retain(|claim| claim.of != *of || kept.contains(&(key.1, claim.token)));
                });
            }
            Event::WorkerDied { by } => {
                self.claims.values_mut().for_each(|claims| claims.retain(|claim| claim.of != *by));
            }
            Event::ServerDied => {
                // Tickets restart from zero in the new process, so they cannot be compared with the old ones.
                // Skip the durability check for deliveries that are still in flight.
                self.given.values_mut().for_each(|(_, ticket)| *ticket = None);
                for (key, claims) in &mut self.claims {
                    let durable = facts.job(key).durable.lease.map(|lease| lease.token);
                    claims.retain(|claim| durable == Some(claim.token));
                }
            }
            _ => {}
        }
    }

    fn holds(&self, queue: usize, of: Process, facts: &Facts) -> bool {
        facts.jobs.iter().any(|(key, states)| {
            key.0 == queue
                && states.latest().lease.is_some_and(|lease| lease.of == of)
                && states.latest().phase == Phase::Live
        })
    }

    fn overlap(&self, at: u64, key: Key, to: Process) -> Verdict {
        let sure_ms = self.lease_ms.min(self.grace_ms);
        let alive_at = |claim: &Claim| {
            let ended = self.ended.get(&(key.0, claim.token));
            ended.or_else(|| self.alive_at.get(&(key.0, claim.of))).copied().unwrap_or(0)
        };
        let mut claims = self.claims.get(&key).into_iter().flatten();
        match claims.find(|claim| claim.of != to && at < alive_at(claim) + sure_ms) {
            Some(claim @ Claim { of, token }) => {
                let silent_ms = at - alive_at(claim);
                wrong(
                    NAME,
                    key,
                    format!("delivered to {to:?}; {of:?} holds {token:?}, renewed {silent_ms} ms ago"),
                )
            }
            None => Ok(()),
        }
    }
}
