//! Opens and closes sessions, and removes workers.

use std::sync::Arc;

use super::fetch::interrupted;
use super::http::HttpState;
use super::ids::{is_faktory, worker_of};
use super::leases::Lease;
use super::liveness::Renewal;
use super::worker::{Gossip, Session, Worker};
use super::{Details, Effect, Event, Host, Liveness, Shared, Stage, Workers};
use crate::access::Caller;
use crate::id::{JobId, WorkerId};
use crate::queue::driver::Op;
use crate::queue::{Command, LeaseNote};
use crate::requests::{ApiError, ErrorCode};
use crate::time::{Mono, Now};

/// The reason that is recorded for a job that a worker still holds when it leaves.
const NOT_RELEASED: &str = "the worker disconnected without releasing the job";

/// Identifies a session. Calls for a session that has been replaced or removed have no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId {
    /// The id under which the session holds leases.
    pub holder: WorkerId,
    /// A later session has a larger number.
    pub number: u64,
}

/// A worker that opens a session.
pub struct Arrival<C> {
    /// The id under which the session will hold leases.
    pub holder: WorkerId,
    /// The worker's description of itself.
    pub details: Details,
    /// The rule of the worker's protocol.
    pub liveness: Liveness,
    /// The sender.
    pub caller: Arc<Caller>,
    /// The session's connection, if it has one.
    pub connection: Option<C>,
}

/// The way in which a session ends for good, which decides what happens to its jobs.
pub(super) enum Ending<'a> {
    /// The worker has said that it runs none of its jobs. They are released.
    SignOff,
    /// The worker's token has ended. Its jobs are released, except those that must not run twice.
    Dismissal,
    /// The jobs that the worker may have started count as lost, and the others are released.
    Loss {
        why: &'a str,
        /// The sorted ids of the jobs that were started, if they are known.
        started: Option<&'a [JobId]>,
    },
}

impl<H: Host> Workers<H> {
    /// Opens a session, and registers its worker if it is new. The session replaces an earlier one of the
    /// same holder, and is returned with the queues in which that one may still have leases.
    ///
    /// # Errors
    /// Returns `Denied` if the worker's id belongs to another token or another protocol.
    pub fn open(
        &mut self,
        now: Now,
        arrival: Arrival<H::Connection>,
    ) -> Result<(SessionId, Vec<H::Queue>), ApiError> {
        let Arrival { holder, details, liveness, caller, connection } = arrival;
        let (id, shared) = (worker_of(holder), &mut self.shared);
        let known = self.all.get(&id);
        if !fits(holder, liveness.renewal) || known.is_some_and(|it| it.liveness.renewal != liveness.renewal)
        {
            let text = "this worker id is in use on another port; choose a new one";
            return Err(ApiError::new(ErrorCode::Denied, text));
        }
        if known.is_some_and(|worker| !worker.admits(&caller, &shared.host)) {
            return Err(ApiError::foreign_worker());
        }
        let event = if known.is_some() { Event::Back } else { Event::Connected };
        let worker = self.all.entry(id).or_insert_with(|| Box::new(Worker::new(now, id, liveness)));
        // A worker may reconnect while its old socket still looks open.
        if let Some(old) = worker.session(holder, shared).take_connection() {
            shared.emit(Effect::Close(old));
        }
        if worker.connections().next().is_none() {
            worker.take_details(now, details, liveness, shared);
            let may_resume = worker.http.has_recovered_leases || now.mono < self.recovered_until;
            worker.http.resumes_since = may_resume.then_some(now.mono);
        }
        if self.alive.contains(&worker.details.gossip_id) {
            worker.gossip = Gossip::Alive;
        }
        (worker.signs.last_seen, worker.signs.away_since) = (now.mono, None);
        worker.log(event(caller.from.clone()), shared);
        let session = worker.session(holder, shared);
        session.end_fetches(holder, shared);
        session.held_at_close = 0;
        (session.number, session.caller, session.connection) =
            (shared.next_number(), Some(caller), connection);
        let inherited = session.queues.values().map(|queue| queue.handle.clone()).collect();
        Ok((SessionId { holder, number: session.number }, inherited))
    }

    /// Opens a further session of a connected worker, for one fetch whose lease the connection then keeps.
    /// Returns `None` if the worker is gone.
    pub fn open_for_fetch(&mut self, holder: WorkerId) -> Option<SessionId> {
        let worker = self.all.get_mut(&worker_of(holder))?;
        worker.takes_jobs = true;
        Some(SessionId { holder, number: worker.session(holder, &mut self.shared).number })
    }

    /// Records that jobs will be pushed to an AMQP connection, and gives it a better name if one is known.
    pub fn start_consuming(&mut self, session: SessionId, name: Option<String>) {
        let Some((worker, shared)) = self.current(session) else { return };
        worker.takes_jobs = true;
        if let Some(name) = name {
            worker.describe(Details { name, ..worker.details.clone() }, shared);
        }
    }

    /// Records a sign of life on a session's connection.
    pub fn record_activity(&mut self, now: Mono, session: SessionId) {
        if let Some((worker, _)) = self.current(session) {
            worker.signs.last_seen = now;
        }
    }

    /// Records that a session's connection has closed. Unless the worker has said goodbye, its rule decides
    /// how long it keeps its jobs.
    pub fn close(&mut self, now: Mono, id: SessionId, said_goodbye: bool) {
        let Some((worker, shared)) = self.current(id) else { return };
        match worker.liveness.renewal {
            Renewal::BySession => return self.close_native(now, id, said_goodbye),
            Renewal::WhileConnected if id.holder == worker.id => {
                // The port returns the jobs, because it applies the delivery limits of their queues.
                worker.sessions.remove(&id.holder);
                return self.remove(id.holder, &Ending::SignOff);
            }
            _ => worker.session(id.holder, shared).detach(id.holder, shared),
        }
        if worker.connections().next().is_none() {
            worker.signs.away_since = Some(now);
            // Each reservation may keep the entry of such a worker, which is no longer listed.
            if worker.liveness.grace_ms.is_none() {
                (worker.details.labels, worker.subscription) = Default::default();
            }
        }
        self.follow_up(now, id.holder);
    }

    fn close_native(&mut self, now: Mono, id: SessionId, said_goodbye: bool) {
        let Some((worker, shared)) = self.current(id) else { return };
        let usage = worker.usage().unwrap_or_default();
        let session = worker.session(id.holder, shared);
        let has_lost_access = session.has_lost_access(&shared.host);
        // A worker is also quiet for a moment when it revokes credit, so only its last state counts.
        if usage.is_quiet {
            session.announce_stop(id.holder, shared);
        }
        session.take_connection();
        session.held_at_close = usage.held;
        if has_lost_access && (said_goodbye || usage.held == 0) {
            return self.remove(id.holder, &Ending::Dismissal);
        }
        if said_goodbye {
            return self.remove(id.holder, &Ending::Loss { why: NOT_RELEASED, started: None });
        }
        for queue in session.queues.values() {
            let away = Op::Away { worker: id.holder, session: id.number };
            // The wait for a new token is longer than the queue's grace period.
            let renew = has_lost_access.then_some(Op::Tell(Command::Renew { worker: id.holder }));
            shared.tell(&queue.handle, [away].into_iter().chain(renew).collect());
        }
        worker.subscription = usage.subscription;
        worker.signs.away_since = Some(now);
        worker.log(Event::Away, shared);
    }

    /// Returns the worker of a session, unless the session has been replaced or removed.
    pub(super) fn current(&mut self, id: SessionId) -> Option<(&mut Worker<H>, &mut Shared<H>)> {
        let worker = self.all.get_mut(&worker_of(id.holder))?;
        (worker.sessions.get(&id.holder)?.number == id.number).then_some((worker, &mut self.shared))
    }

    /// Continues the fetches that a change of a holder's state may have unblocked. Also removes a closed
    /// Faktory or AMQP session once it has no lease, and then a worker without a session.
    pub(super) fn follow_up(&mut self, now: Mono, holder: WorkerId) {
        let Some(worker) = self.all.get_mut(&worker_of(holder)) else { return };
        if self.shared.limits.of(&worker.id).is_some() {
            worker.continue_all_fetches(now, &mut self.shared);
        } else {
            worker.continue_fetches(now, holder, &mut self.shared);
        }
        let is_over = |session: &Session<H>| {
            session.connection.is_none() && session.fetches.is_none() && session.lease_count() == 0
        };
        if matches!(worker.liveness.renewal, Renewal::WhileReserved | Renewal::WhileConnected)
            && worker.sessions.get(&holder).is_some_and(|session| is_over(session))
        {
            worker.sessions.remove(&holder);
        }
        if worker.sessions.is_empty() {
            self.remove(worker_of(holder), &Ending::SignOff);
        }
    }

    /// Removes a worker, and ends all of its sessions.
    pub(super) fn remove(&mut self, id: WorkerId, ending: &Ending<'_>) {
        let Some(mut worker) = self.all.remove(&id) else { return };
        let pushed = worker.usage().map_or(0, |usage| usage.held);
        let holders: Vec<WorkerId> = worker.sessions.keys().copied().collect();
        let held: usize =
            holders.iter().map(|holder| worker.end_session(*holder, ending, &mut self.shared)).sum();
        let event = match ending {
            Ending::Loss { why, .. } if held + pushed > 0 => {
                Event::Lost { held: held + pushed, why: (*why).to_owned() }
            }
            _ => Event::Left,
        };
        worker.log(event, &mut self.shared);
        if worker.takes_jobs && !worker.details.name.is_empty() {
            self.former_names.insert(id, worker.details.name);
        }
    }
}

/// Whether a holder's id has the form that its protocol uses. A client chooses the id of a native or HTTP
/// worker, and must not act as a holder of another port.
fn fits(holder: WorkerId, renewal: Renewal) -> bool {
    match renewal {
        Renewal::BySession | Renewal::WhileListed => !holder.is_amqp() && !is_faktory(&holder),
        Renewal::WhileReserved | Renewal::WhileConnected => true,
    }
}

impl<H: Host> Worker<H> {
    /// Takes the state of a worker that has no other connection from its new session.
    fn take_details(&mut self, now: Now, details: Details, liveness: Liveness, shared: &mut Shared<H>) {
        self.describe(details, shared);
        (self.connected_at, self.stage, self.blocked_until) = (now.wall, Stage::Running, Mono(0));
        // A worker that had to reconnect keeps the rule that it has earned.
        if self.liveness.grace_ms.is_none() {
            (self.liveness, self.last_heartbeat) = (liveness, None);
        }
        self.http =
            HttpState { has_recovered_leases: self.http.has_recovered_leases, ..HttpState::new(now.mono) };
    }

    /// Removes a session, and tells each of its queues what happens to the jobs. Returns the number of jobs
    /// that the session held.
    pub(super) fn end_session(
        &mut self,
        worker: WorkerId,
        ending: &Ending<'_>,
        shared: &mut Shared<H>,
    ) -> usize {
        let Some(mut session) = self.sessions.remove(&worker) else { return 0 };
        session.end_fetches(worker, shared);
        if let Some(connection) = session.take_connection() {
            shared.emit(Effect::Close(connection));
        }
        session.leases().for_each(|lease| shared.reservations.remove(lease));
        let (why, started) = match *ending {
            Ending::Loss { why, started } => (why, started),
            Ending::SignOff | Ending::Dismissal => (NOT_RELEASED, None),
        };
        let has_arrived = |lease: &Lease| {
            started
                .map_or_else(|| !self.has_missed(lease), |started| started.binary_search(&lease.id).is_ok())
        };
        for queue in session.queues.values() {
            let mut ops = Vec::new();
            // The queue may have sent more jobs than the table has seen, so name those that have arrived.
            if self.liveness.renewal != Renewal::BySession {
                let arrived = queue.leases.iter().filter(|(_, lease)| has_arrived(lease));
                ops.push(Op::ReleaseUnreceived {
                    worker,
                    received: arrived.map(|(token, _)| *token).collect(),
                });
            }
            if matches!(ending, Ending::Dismissal) {
                // `Away` releases the deliveries that wait for a commit. Their jobs cannot have run.
                ops.push(Op::Away { worker, session: session.number });
                ops.push(Op::Tell(Command::Dismiss { worker }));
            }
            if !matches!(ending, Ending::Loss { .. }) {
                let reply = shared.host.next_request();
                ops.push(Op::Tell(Command::Resume { worker, leases: Vec::new(), reply }));
            }
            // All of this must be one message. Between two messages, a waiting fetch could lease a released
            // job again, and that job would count as lost.
            ops.push(Op::Lost { worker, session: session.number, why: why.to_owned() });
            shared.tell(&queue.handle, ops);
        }
        session.lease_count() + session.held_at_close
    }
}

impl<H: Host> Session<H> {
    /// Tells the queues that the worker is stopping, so that its loss does not count as a crash.
    pub(super) fn announce_stop(&self, holder: WorkerId, shared: &mut Shared<H>) {
        for (worker, queue) in self.holders(holder) {
            shared.tell(&queue, vec![Op::Note(LeaseNote::Stopping(worker))]);
        }
    }

    /// Closes a session whose leases outlive it. Only reservations stay in the table, because the connection
    /// of a `basic.get` has taken over its lease.
    fn detach(&mut self, worker: WorkerId, shared: &mut Shared<H>) {
        let unanswered = self.fetches.as_ref().and_then(|fetches| fetches.unanswered().cloned());
        self.end_fetches(worker, shared);
        self.connection = None;
        for (name, queue) in &mut self.queues {
            let mut ops = Vec::new();
            if unanswered.as_ref() == Some(name) {
                ops.push(Op::ReleaseUnreceived { worker, received: queue.leases.keys().copied().collect() });
            }
            ops.push(Op::Away { worker, session: self.number });
            // `Away` has started a short grace period, which the renewal cancels.
            ops.extend((!queue.leases.is_empty()).then_some(Op::Tell(Command::Renew { worker })));
            shared.tell(&queue.handle, ops);
            queue.leases.retain(|_, lease| lease.reserved.is_some());
        }
        self.queues.retain(|_, queue| !queue.leases.is_empty());
    }

    /// Fails the waiting fetches, and releases the jobs that they have collected.
    fn end_fetches(&mut self, holder: WorkerId, shared: &mut Shared<H>) {
        while let Some(reply) = self.abandon_fetch(holder, 0, shared) {
            shared.emit(Effect::Fetched(reply, Err(interrupted())));
        }
        if let Some(at) = self.fetches.take().and_then(|fetches| fetches.continue_at) {
            shared.timers.remove(&(at, holder));
        }
    }
}
