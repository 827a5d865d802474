//! Checks the invariants. Their times are those of the manual, and they use only what really happened to each
//! process, never the table's own view.

use windlass_core::requests::HeldLease;
use windlass_core::workers::LongLeases;

use super::clients::{Process, Protocol};
use super::host::LeaseKey;
use super::ledger::{Delivery, End, Reach};
use super::ports::{RESERVE_MS, key_of, worker_name};
use super::{
    Checked, FETCHES_ANSWERED, FINISHED_MS, JOBS_FINISH, LEASES_END, LIMITS_HOLD, LIVE_WORKERS_STAY, QUEUES,
    TIMING, UNDELIVERED_IS_FREE, World, ensure,
};

/// How late a lease may end because of timers and late messages, in milliseconds.
const SLACK_MS: u64 = 700;
/// How long after a fault a process needs to show that it is alive, in milliseconds.
const RECOVERY_MS: u64 = 3_000;
/// How long after its wait a fetch over HTTP may be answered, in milliseconds. The libraries give up then.
const HTTP_OVERRUN_MS: u64 = 10_000;
/// After this many releases in a row, a lost delivery uses an attempt.
const RELEASES_IN_A_ROW_MAX: usize = 5;

/// What has happened to a process, as far as the invariants depend on it.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Until when the process may have looked dead or unauthorised, although it was running.
    troubled_until: Option<u64>,
    /// Until when the process could not be sure to show in time which jobs it lacks.
    doubted_until: Option<u64>,
    /// When the server last had a request or an open fetch of the process, or saw its connection close.
    pub(super) last_contact: u64,
    pub(super) has_lost_token: bool,
    pub(super) gossip_blocked_until: u64,
    /// Whether gossip has reported the process as alive during its latest connection.
    pub(super) is_in_gossip: bool,
    /// The time of the last Faktory heartbeat, and the longest time between two.
    beat_at: Option<u64>,
    beat_interval_ms: u64,
    connected_at: Option<u64>,
    /// The request with which the process has left and told the server which jobs it had started.
    pub(super) departure: Option<&'static str>,
    pub(super) has_left_queue: [bool; QUEUES],
    /// An operator's limit, and the time at which it was set.
    pub(super) limit: Option<(u32, u64)>,
}

impl History {
    pub(super) fn trouble(&mut self, until: u64) {
        self.troubled_until = self.troubled_until.max(Some(until));
    }

    pub(super) fn doubt(&mut self, until: u64) {
        self.doubted_until = self.doubted_until.max(Some(until));
    }

    pub(super) fn is_in_doubt(&self, since: u64) -> bool {
        self.doubted_until.is_some_and(|until| since < until + RECOVERY_MS)
    }

    pub(super) fn note_beat(&mut self, at: u64) {
        let previous = self.beat_at.replace(at).unwrap_or(at);
        self.beat_interval_ms = self.beat_interval_ms.max(at - previous);
    }

    pub(super) fn note_connection(&mut self, at: u64) {
        (self.connected_at, self.is_in_gossip) = (Some(at), false);
    }

    pub(super) fn note_close(&mut self, at: u64) {
        self.last_contact = at;
        // A worker looks dead if it has neither gossip nor a connection.
        if at < self.gossip_blocked_until + RECOVERY_MS {
            self.trouble(at);
        }
    }

    pub(super) fn forget_server(&mut self) {
        (self.beat_at, self.connected_at, self.is_in_gossip, self.departure) = (None, None, false, None);
    }
}

impl Process {
    /// Whether the process has been running and reachable since this time.
    fn is_healthy_since(&self, since: u64) -> bool {
        self.exited_at.is_none()
            && self.history.troubled_until.is_none_or(|until| until + RECOVERY_MS < since)
    }
}

impl World {
    pub(super) fn check_end(&mut self, lease: LeaseKey, end: End) -> Checked {
        let delivery = self.ledger.deliveries[&lease].clone();
        let process = &self.processes[delivery.process];
        let what = || format!("{lease:?} ended as {end:?}: {delivery:?} to {:?}", process.protocol);
        let is_running = process.runs.contains_key(&lease) && process.is_healthy_since(delivery.leased_at);
        // An AMQP client loses its messages with its connection, which it notices a little later.
        let is_cut_off = process.protocol.is_amqp()
            && process.connection.is_none_or(|number| !self.server.connections.contains_key(&number));
        ensure(end == End::Reported || !is_running || is_cut_off, LIVE_WORKERS_STAY, what)?;
        let situation = match (end, self.evidence(lease, &delivery)) {
            (End::Failed | End::Lost, Some(evidence)) => {
                return ensure(false, UNDELIVERED_IS_FREE, || format!("{}, despite: {evidence}", what()));
            }
            (End::Released, Some(evidence)) => evidence,
            (End::Released, None) if self.faults.revoked.contains(&process.token) => {
                "release without a token"
            }
            (End::Released, None) if process.history.departure == Some("sign-off") => "release at a sign-off",
            (End::Reported, _) if self.is_recovered(lease) => "report after a restart",
            (End::Lost, _) if process.exited_at.is_none() => "loss of a live worker",
            (End::Lost, _) => match process.protocol {
                Protocol::Native => "loss of a native worker",
                Protocol::Http { .. } => "loss of an HTTP worker",
                Protocol::Faktory { .. } => "loss of a Faktory process",
                Protocol::AmqpConsumer | Protocol::AmqpGet => "loss of an AMQP client",
            },
            _ => return Ok(()),
        };
        self.ledger.note(situation);
        Ok(())
    }

    fn is_recovered(&self, (_, token): LeaseKey) -> bool {
        token.epoch < self.server.epoch
    }

    /// Returns the reason for which the server can know that a job has not reached its worker, if there is
    /// one. It cannot know that:
    ///
    /// - if the worker sends no list of its leases, or dies or is unreachable before it can send one;
    /// - if a stalled disk or a new token holds up the worker's requests for much of the lease;
    /// - after many releases in a row, because the worker may be dropping the job;
    /// - after a restart, except from such a list. The store has no record of which jobs were sent.
    fn evidence(&self, lease: LeaseKey, delivery: &Delivery) -> Option<&'static str> {
        let process @ Process { protocol, history, .. } = &self.processes[delivery.process];
        let is_recovered = self.is_recovered(lease);
        let lists_leases = match *protocol {
            Protocol::Http { lists_leases, .. } => {
                lists_leases && delivery.releases_in_a_row < RELEASES_IN_A_ROW_MAX
            }
            other => other == Protocol::Native,
        };
        let is_heard =
            process.is_healthy_since(delivery.leased_at) && !history.is_in_doubt(delivery.leased_at);
        let departure = history.departure.filter(|_| history.has_left_queue[lease.0] && !is_recovered);
        match (delivery.reach, departure) {
            (Reach::Worker, _) => None,
            (Reach::Server, Some("crash report")) => Some("job in the server at a crash report"),
            (_, Some("crash report")) => Some("job in transit at a crash report"),
            (_, Some(_)) => Some("job in transit at a sign-off"),
            (Reach::Server, None) if !is_recovered => Some("job that never left the server"),
            _ if !lists_leases || !is_heard => None,
            _ if is_recovered => Some("missed delivery before a restart"),
            _ if protocol.is_http() => Some("missed delivery over HTTP"),
            _ => Some("missed native delivery"),
        }
    }

    /// Checks that the leases of dead workers have ended, and that fetches have been answered.
    pub(super) fn check_deadlines(&mut self) -> Checked {
        for (number, fetch) in &self.server.fetches {
            self.processes[fetch.process].history.last_contact = self.at;
            let due = match fetch.connection {
                None => fetch.wait_until + HTTP_OVERRUN_MS,
                Some(_) => fetch.wait_until.max(self.faults.disk_stalled_until) + HTTP_OVERRUN_MS,
            };
            ensure(self.at < due, FETCHES_ANSWERED, || format!("fetch {number} has no answer"))?;
        }
        for lease in &self.ledger.open {
            let delivery = &self.ledger.deliveries[lease];
            let process = &self.processes[delivery.process];
            let Some(exited_at) = process.exited_at else { continue };
            let since = exited_at.max(process.history.last_contact).max(delivery.leased_at);
            let mut due = since + self.detection_ms(delivery.process);
            if self.is_recovered(*lease) {
                due = due.max(since.max(self.server.started_at) + self.recovered_ms(delivery.process));
            }
            // A delivery that waits for its commit has not started its lease.
            let waits = if delivery.reach == Reach::Server { self.faults.disk_stalled_until } else { 0 };
            ensure(self.at <= due.max(self.faults.held_until).max(waits) + SLACK_MS, LEASES_END, || {
                format!("{lease:?} was due at {due}: {delivery:?} to {process:?}")
            })?;
        }
        Ok(())
    }

    /// Returns how long the leases of a dead process may last after its last contact, in milliseconds.
    fn detection_ms(&self, p: usize) -> u64 {
        let Process { protocol, history, .. } = &self.processes[p];
        let looks_connected = self.server.connections.values().any(|open| open.process == p);
        let has_beaten = history.beat_at.is_some() && history.beat_at >= history.connected_at;
        match *protocol {
            Protocol::Native if history.has_lost_token && !looks_connected => TIMING.lease_ms / 2,
            Protocol::Native if history.is_in_gossip && self.at > self.server.started_at + 6_000 => 2_500,
            Protocol::Native if looks_connected => TIMING.lease_ms,
            Protocol::Native => TIMING.grace_ms,
            Protocol::Http { lease_ms, .. } => lease_ms,
            Protocol::Faktory { .. } if !has_beaten => RESERVE_MS,
            Protocol::Faktory { .. } if looks_connected => 60_000,
            Protocol::Faktory { .. } => history.beat_interval_ms.clamp(15_000, 60_000) + 5_000,
            _ if looks_connected => 3 * protocol.heartbeat_ms().unwrap_or(0),
            _ => 0,
        }
    }

    /// Returns how long a process has to return for its leases after a restart, in milliseconds.
    fn recovered_ms(&self, p: usize) -> u64 {
        match self.processes[p].protocol {
            Protocol::Http { lease_ms, .. } => lease_ms.max(TIMING.queue_lease_ms()),
            Protocol::Faktory { has_wid: false } => RESERVE_MS,
            Protocol::Faktory { .. } if self.processes[p].history.connected_at.is_none() => 60_000,
            _ => TIMING.queue_lease_ms(),
        }
    }

    /// Checks the table's answer to a fetch.
    pub(super) fn check_fetched(&mut self, number: u64, leases: &[HeldLease]) -> Checked {
        let Some(fetch) = self.server.fetches.get_mut(&number) else { return Ok(()) };
        let (p, was_answered) = (fetch.process, fetch.result.replace(leases.to_vec()).is_some());
        ensure(!was_answered, FETCHES_ANSWERED, || format!("fetch {number} has two answers"))?;
        let process = &mut self.processes[p];
        process.history.last_contact = self.at;
        // The HTTP port has its own threads, so the table has handed the jobs over for good.
        if process.protocol.is_http() {
            leases.iter().for_each(|held| self.ledger.advance(key_of(held), Reach::Network));
        }
        let first_leased_at = leases.iter().map(|held| self.ledger.deliveries[&key_of(held)].leased_at).min();
        let limit = process.history.limit.filter(|(_, since)| Some(*since) < first_leased_at);
        let Some((limit, _)) = limit else { return Ok(()) };
        // After a restart, the table knows a lease only once its worker has listed it.
        let process = &self.processes[p];
        let is_counted = |lease: &&LeaseKey| {
            self.ledger.open.contains(lease)
                && !self.is_recovered(**lease)
                && process.is_healthy_since(self.ledger.deliveries[lease].leased_at)
        };
        let count = process.runs.keys().filter(is_counted).count() + leases.len();
        self.ledger.note("delivery within a limit");
        ensure(count <= limit as usize, LIMITS_HOLD, || format!("process {p} has {count} of {limit} jobs"))
    }

    /// Sets or removes the limit of a process, if it is listed.
    pub(super) fn limit(&mut self, p: usize) -> Checked {
        let limit = self.rng.pick(&[None, Some(0), Some(1), Some(1), Some(2)]);
        let Ok(change) = self.server.table.plan_limit(self.now(), &worker_name(p), limit) else {
            return Ok(());
        };
        self.trace(format_args!("process {p} is limited to {limit:?}"));
        self.apply_limits(change.limits);
        self.perform_effects()?;
        self.processes[p].history.limit = limit.map(|limit| (limit, self.at));
        let mut pushed = self
            .server
            .connections
            .values()
            .filter(|open| open.process == p && open.shared.subscription.is_some());
        ensure(pushed.all(|open| open.limit == limit), LIMITS_HOLD, || {
            format!("process {p} has its old limit")
        })
    }

    /// Checks a connection that the table closes.
    pub(super) fn check_close(&mut self, number: u64) -> Checked {
        let Some(open) = self.server.connections.get(&number) else { return Ok(()) };
        let process = &self.processes[open.process];
        let is_in_use = process.connection == Some(number) && process.is_healthy_since(self.at);
        self.ledger.note("closed connection");
        ensure(!is_in_use, LIVE_WORKERS_STAY, || format!("the connection of {process:?} was closed"))
    }

    pub(super) fn have_all_jobs_finished(&self) -> Checked<bool> {
        let unfinished = self.ledger.confirmed.difference(&self.ledger.finished).next();
        let has_work = !self.ledger.open.is_empty()
            || self.server.queues.iter().any(|host| host.driver.queue().ready_count() > 0);
        let is_done = unfinished.is_none() && !has_work;
        ensure(is_done || self.at < FINISHED_MS, JOBS_FINISH, || format!("{unfinished:?} has not finished"))?;
        Ok(is_done)
    }

    /// Returns a trace that the workers have left in the server, if there is one.
    pub(super) fn leftover(&self) -> Option<&'static str> {
        let is_linked = |holder| self.server.queues.iter().any(|host| host.driver.link(holder).is_some());
        if !self.server.table.is_empty() {
            Some("the table is not empty")
        } else if self.ledger.holders.keys().any(is_linked) {
            Some("a queue still has a session")
        } else if !LongLeases::read(&self.disk).is_ok_and(|stored| stored.is_empty()) {
            Some("the store still has long leases")
        } else {
            None
        }
    }
}
