//! Translates the requests of each protocol into calls of the table, as the server's ports do. Like them, it
//! also keeps the credit and the leases of pushed jobs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use windlass_core::access::{AccessTokenId, Caller, Grant, Principal, Role};
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::queue::driver::{Consumer, ConsumerOp, WorkerEvent};
use windlass_core::queue::{Command, Kinds, Length, Reply};
use windlass_core::requests::{
    ApiError, Crash, FetchJobs, HeldLease, HttpWorkerInfo, JobView, LeaseStatus, Leave, ReportOutcomes,
    Timeouts,
};
use windlass_core::wire::{LeaseRef, Verdict};
use windlass_core::workers::{
    Arrival, Details, Fetch, FetchId, Liveness, PendingReport, Reservation, RetryTerms, SessionId, Stage, ids,
};

use super::clients::{Body, Process, Protocol, Request, Response};
use super::host::{Connection, Credit, LeaseKey, Link, Op};
use super::ledger::Reach;
use super::server::Message;
use super::{Channel, Checked, QUEUES, TIMING, World, fault};
use crate::queue_host::queue_index;
use crate::world::queue_name;

/// The length of every Faktory reservation, in milliseconds.
pub(super) const RESERVE_MS: u64 = 80_000;

/// The recipient of a queue's answer.
#[derive(Debug)]
pub(super) enum Then {
    Nobody,
    Enqueue,
    /// A report that the table has begun, and the worker that waits for it.
    Report(PendingReport<QueueName>, Option<Reporter>),
    /// The connection of a native worker that resumes its leases.
    Resume(u64),
    /// A worker whose port has passed the report on by itself.
    Settle(Reporter),
}

/// A process, its connection, and the lease that it has reported.
type Reporter = (usize, Option<u64>, LeaseKey);

/// An HTTP request that waits while queues are asked about its leases.
#[derive(Debug)]
pub(super) struct Lookup {
    process: usize,
    request: Request,
    /// The last of these leases is being looked up.
    pub(super) unknown: Vec<HeldLease>,
}

pub(super) struct WaitingFetch {
    pub(super) process: usize,
    pub(super) connection: Option<u64>,
    pub(super) wait_until: u64,
    /// The table's answer, which the port has yet to read.
    pub(super) result: Option<Vec<HeldLease>>,
    id: FetchId,
}

pub(super) struct OpenConnection {
    pub(super) process: usize,
    pub(super) shared: Connection,
    pub(super) limit: Option<u32>,
    session: SessionId,
    credit: Arc<Credit>,
    /// Whether a queue owes the native session a delivery.
    is_fetching: bool,
}

impl OpenConnection {
    pub(super) fn link(&self) -> Link {
        Link { session: self.session, connection: Some(self.shared.number) }
    }
}

fn caller(token: u64) -> Arc<Caller> {
    let mut caller = Caller::unlimited(Principal::Token(AccessTokenId(token)), "worker");
    caller.grant.role = Role::Worker;
    Arc::new(caller)
}

fn held_lease(worker: WorkerId, (q, token): LeaseKey, id: JobId) -> HeldLease {
    HeldLease { worker, lease: LeaseRef { queue: queue_name(q), id, token } }
}

pub(super) fn key_of(held: &HeldLease) -> LeaseKey {
    (queue_index(&held.lease.queue), held.lease.token)
}

pub(super) fn reservation(held: HeldLease) -> Reservation {
    let terms = RetryTerms { reserve_ms: RESERVE_MS, ..RetryTerms::default() };
    Reservation { jid: held.lease.id.to_string().into(), held, terms }
}

pub(super) fn worker_name(p: usize) -> String {
    format!("process-{p}")
}

impl World {
    pub(super) fn handle_request(&mut self, p: usize, connection: Option<u64>, request: Request) -> Checked {
        let is_closed = match request.body {
            // A handshake cannot complete after the client has moved on to its next connection.
            Body::Hello(_) => connection < self.processes[p].connection,
            _ => connection.is_some_and(|number| !self.server.connections.contains_key(&number)),
        };
        if !self.server.is_up() || is_closed || self.faults.revoked.contains(&request.token) {
            self.refuse(p, connection, &request.body);
            return Ok(());
        }
        self.processes[p].history.last_contact = self.at;
        if let Some(number) = connection {
            return self.handle_frame(p, number, request);
        }
        let id = self.processes[p].id;
        let leases = match &request.body {
            Body::Heartbeat(leases) => leases.clone(),
            Body::Report(lease, job, _) => vec![(*lease, *job)],
            _ => Vec::new(),
        };
        let names: Vec<_> = (0..QUEUES).map(queue_name).collect();
        let presented = leases.into_iter().map(|((q, token), job)| (&names[q], job, token));
        let unknown = self.server.table.unknown_leases(&caller(request.token), id, presented);
        self.continue_lookup(Lookup { process: p, request, unknown })
    }

    fn continue_lookup(&mut self, lookup: Lookup) -> Checked {
        let Some(held) = lookup.unknown.last() else {
            return self.handle_http(lookup.process, lookup.request);
        };
        // The table's earlier messages must stay ahead of this one.
        let q = queue_index(&held.lease.queue);
        self.perform_effects()?;
        self.tell(q, vec![Op::Read(None, Box::new(lookup))]);
        Ok(())
    }

    pub(super) fn adopt(&mut self, mut lookup: Lookup, job: Option<&JobView>) -> Checked {
        if self.faults.revoked.contains(&lookup.request.token) {
            return Ok(());
        }
        if let Some((held, job)) = lookup.unknown.pop().zip(job) {
            let (now, sender) = (self.now(), (&caller(lookup.request.token), Timeouts::Server));
            self.server.table.adopt(now, sender, &held, (&held.lease.queue, job)).map_err(fault)?;
            self.processes[lookup.process].history.last_contact = self.at;
        }
        self.continue_lookup(lookup)
    }

    fn handle_http(&mut self, p: usize, Request { token, body }: Request) -> Checked {
        let (now, caller, worker) = (self.now(), caller(token), self.processes[p].id);
        match body {
            Body::Fetch { number, count, wait_ms } => {
                self.fetch_over_http(p, &caller, number, (count, wait_ms))?;
            }
            Body::Cancel(number) => self.cancel_fetch(number),
            Body::Heartbeat(leases) => {
                let held: Vec<_> = leases.iter().map(|(lease, id)| held_lease(worker, *lease, *id)).collect();
                let states = self.server.table.heartbeat(now.mono, &caller, worker, &held).leases;
                let lost = leases.iter().zip(states).filter(|(_, state)| *state == LeaseStatus::Lost);
                self.respond(p, None, Response::Ended(lost.map(|((lease, _), _)| *lease).collect()));
            }
            Body::Report(lease @ (q, token), id, verdict) => {
                let (queue, outcomes) = (queue_name(q), vec![(id, token, verdict)]);
                let report = ReportOutcomes { worker, queue, outcomes, timeouts: Timeouts::Server };
                let report = self.server.table.begin_http_report(now.mono, &caller, report);
                self.send_report(report, Some((p, None, lease)));
            }
            Body::SignOff => self.leave(p, &caller, None),
            Body::Crashed(started) => {
                self.leave(p, &caller, Some(Crash { reason: "killed".to_owned(), started }));
            }
            Body::Hello(_) | Body::Closed => {}
        }
        Ok(())
    }

    fn fetch_over_http(&mut self, p: usize, caller: &Arc<Caller>, number: u64, asked: (u32, u64)) -> Checked {
        let (Process { id, protocol, .. }, (count, wait_ms)) = (&self.processes[p], asked);
        let Protocol::Http { lists_leases, lease_ms } = *protocol else { return Ok(()) };
        let client = if lists_leases { "windlass-python" } else { "curl" }.to_owned();
        let names: Vec<_> = (0..QUEUES).map(queue_name).collect();
        let fetch = FetchJobs {
            worker: HttpWorkerInfo {
                id: Some(*id),
                name: worker_name(p),
                client,
                ..HttpWorkerInfo::default()
            },
            queues: names.iter().map(|name| (name.clone(), 1)).collect(),
            strict: p.is_multiple_of(2),
            count,
            wait_ms,
            lease_ms: Some(lease_ms),
            free_slots: count,
            timeouts: Timeouts::Server,
        };
        let now = self.now();
        let id = self.server.table.fetch_over_http(now, caller, *id, (fetch, names), number);
        let id = id.ok_or_else(|| fault("the fetch was refused"))?;
        self.await_fetch(number, (p, None), id, wait_ms);
        // A fetch that arrives after its worker has left registers the worker again.
        self.processes[p].history.departure = None;
        Ok(())
    }

    fn await_fetch(
        &mut self,
        number: u64,
        (process, connection): (usize, Option<u64>),
        id: FetchId,
        ms: u64,
    ) {
        let fetch = WaitingFetch { process, connection, wait_until: self.at + ms, result: None, id };
        self.server.fetches.insert(number, fetch);
    }

    fn cancel_fetch(&mut self, number: u64) {
        if let Some(fetch) = self.server.fetches.remove(&number) {
            self.ledger.note("cancelled fetch");
            let now = self.now().mono;
            self.server.table.cancel_fetch(now, fetch.id);
        }
    }

    fn leave(&mut self, p: usize, caller: &Arc<Caller>, crash: Option<Crash>) {
        let departure = match &crash {
            None => Some("sign-off"),
            Some(crash) => crash.started.as_ref().map(|_| "crash report"),
        };
        let is_waiting =
            self.server.fetches.values().any(|fetch| fetch.process == p && fetch.result.is_none());
        let has_jobs = self.ledger.open.iter().any(|lease| self.ledger.deliveries[lease].process == p);
        if crash.is_none() && is_waiting && has_jobs {
            self.ledger.note("sign-off with a job and a waiting fetch");
        }
        let (now, worker) = (self.now().mono, self.processes[p].id);
        if self.server.table.leave(now, caller, Leave { worker, crash }).is_ok() {
            self.processes[p].history.departure = departure;
            (0..QUEUES).for_each(|q| self.post_message(Channel::Queue(q), Message::Left(q, p)));
        }
    }

    fn send_report(&mut self, mut report: PendingReport<QueueName>, reporter: Option<Reporter>) {
        let Some((queue, outcomes)) = report.valid.take() else {
            let answer = Message::Answer(Then::Report(report, reporter), Ok(Reply::Reported(Vec::new())));
            return self.post_message(Channel::Ports, answer);
        };
        self.ask(queue_index(&queue), Then::Report(report, reporter), |reply| Command::Report {
            reply,
            outcomes,
        });
    }

    pub(super) fn expire(&mut self, Reservation { held, .. }: Reservation) {
        self.ledger.note("expired reservation");
        let verdict = Verdict::Retry { error: "ReservationExpired".to_owned(), retry_in_ms: Some(0) };
        self.report_reserved(held, verdict, None);
    }

    fn report_reserved(&mut self, held: HeldLease, verdict: Verdict, reporter: Option<Reporter>) {
        let (now, LeaseRef { queue, id, token }) = (self.now().mono, held.lease);
        let report = self.server.table.begin_report(now, held.worker, queue, vec![(id, token, verdict)]);
        self.send_report(report, reporter);
    }

    pub(super) fn answer(&mut self, then: Then, answer: Result<Reply, ApiError>) -> Checked {
        let reporter = match (then, answer.map_err(fault)?) {
            (Then::Enqueue, Reply::Enqueued(jobs)) => {
                self.ledger.confirmed.extend(jobs.iter().map(|job| job.id));
                None
            }
            (Then::Report(report, reporter), Reply::Reported(results)) => {
                let now = self.now().mono;
                self.server.table.end_report(now, report, Ok(results)).map_err(fault)?;
                reporter
            }
            (Then::Resume(number), Reply::Resumed { lost, .. }) => {
                let subscription = self.server.connections.get(&number).and_then(|it| it.shared.subscription);
                if let Some((_, q)) = subscription {
                    let ended = lost.into_iter().map(|(id, token)| WorkerEvent::LeaseEnded { id, token });
                    self.push(number, q, ended.collect());
                }
                None
            }
            (Then::Settle(reporter), _) => Some(reporter),
            _ => None,
        };
        if let Some((p, connection, lease)) = reporter {
            self.respond(p, connection, Response::Ended(vec![lease]));
        }
        Ok(())
    }

    /// Sends the result of a fetch, or releases its jobs if the client has gone.
    pub(super) fn send_fetched(&mut self, number: u64, leases: Vec<HeldLease>) {
        let now = self.now().mono;
        let Some(WaitingFetch { process, connection, id, .. }) = self.server.fetches.remove(&number) else {
            return leases.iter().for_each(|held| self.server.table.release(now, held));
        };
        let jobs = leases.iter().map(|held| (key_of(held), held.lease.id)).collect();
        let open = connection.and_then(|number| self.server.connections.get(&number));
        for held in leases {
            self.ledger.advance(key_of(&held), Reach::Network);
            match open {
                Some(open) if held.worker.is_amqp() => {
                    open.shared.held.borrow_mut().insert(key_of(&held), (held.worker, held.lease.id));
                }
                Some(_) => self.server.table.reserve(now, reservation(held)),
                None => {}
            }
        }
        if id.session.holder.is_amqp() {
            self.server.table.close(now, id.session, false);
        }
        self.respond(process, connection, Response::Jobs(Some(number), jobs));
    }

    fn handle_frame(&mut self, p: usize, number: u64, Request { token, body }: Request) -> Checked {
        let Some(open) = self.server.connections.get(&number) else {
            let Body::Hello(leases) = body else { return Ok(()) };
            return self.connect(p, number, token, &leases);
        };
        let (now, session, protocol) = (self.now().mono, open.session, self.processes[p].protocol);
        let (link, subscription) = (open.link(), open.shared.subscription);
        let holds_jobs = !open.shared.held.borrow().is_empty();
        if !matches!(body, Body::Closed) {
            self.server.table.record_activity(now, session);
        }
        match (body, subscription.filter(|_| protocol == Protocol::Native)) {
            (Body::Heartbeat(_), Some((worker, q))) if holds_jobs => {
                self.tell(q, vec![Op::Tell(Command::Renew { worker })]);
            }
            (Body::Heartbeat(_), _) if matches!(protocol, Protocol::Faktory { .. }) => {
                self.server.table.beat(now, &caller(token), ids::worker_of(session.holder), Stage::Running);
                self.processes[p].history.note_beat(self.at);
            }
            (Body::Fetch { number: fetch, wait_ms, .. }, _) => self.fetch_over(number, fetch, wait_ms)?,
            (Body::Report(lease, id, verdict), _) => self.report_over(number, (lease, id), verdict),
            (Body::SignOff, Some((_, q))) => {
                // A native worker revokes its credit and releases its jobs before it says goodbye.
                let release = Op::Resume { link, leases: Vec::new(), then: Then::Nobody };
                self.tell(q, vec![Op::Fetch { link, slots: 0 }, release]);
                self.close(number, true);
            }
            (Body::SignOff | Body::Closed, _) => self.close(number, false),
            _ => {}
        }
        Ok(())
    }

    fn connect(&mut self, p: usize, number: u64, token: u64, leases: &[(LeaseKey, JobId)]) -> Checked {
        let Process { id, protocol, queue: q, .. } = self.processes[p];
        let serial = number as u32;
        let (holder, liveness) = match protocol {
            Protocol::Faktory { has_wid } => {
                let [process @ .., _, _] = if has_wid { p as u64 + (1 << 40) } else { number }.to_le_bytes();
                (ids::faktory_holder(process, has_wid, serial), Liveness::faktory(has_wid))
            }
            Protocol::Native | Protocol::Http { .. } => (id, Liveness::native(TIMING)),
            _ => (ids::amqp_holder(serial, 0), Liveness::amqp(protocol.heartbeat_ms().unwrap_or(0))),
        };
        let pushed_to = if protocol.is_amqp() { ids::amqp_holder(serial, 1) } else { holder };
        self.ledger.holders.extend([(holder, p), (pushed_to, p)]);
        let subscription = protocol.is_pushed().then_some((pushed_to, q));
        let shared = Connection { number, subscription, held: std::rc::Rc::default() };
        let name =
            if protocol == (Protocol::Faktory { has_wid: false }) { String::new() } else { worker_name(p) };
        let details = Details { name, gossip_id: p.to_string(), ..Details::default() };
        let arrival =
            Arrival { holder, details, liveness, caller: caller(token), connection: Some(shared.clone()) };
        let now = self.now();
        let (session, _) = self.server.table.open(now, arrival).map_err(fault)?;
        self.perform_effects()?;
        self.processes[p].history.note_connection(self.at);
        let credit = Arc::<Credit>::default();
        let open = OpenConnection {
            process: p,
            shared,
            limit: None,
            session,
            credit: credit.clone(),
            is_fetching: false,
        };
        if protocol == Protocol::Native {
            open.shared.held.borrow_mut().extend(leases.iter().map(|(lease, job)| (*lease, (id, *job))));
            let leases = leases.iter().map(|((_, token), job)| (*job, *token)).collect();
            self.tell(q, vec![Op::Resume { link: open.link(), leases, then: Then::Resume(number) }]);
        } else if protocol == Protocol::AmqpConsumer {
            self.server.table.start_consuming(session, None);
            let subscribe = ConsumerOp::Subscribe { consumer: credit, priority: 0, single_active: false };
            self.tell(q, vec![Op::Consumer(pushed_to, subscribe)]);
        }
        self.server.connections.insert(number, open);
        self.limit_connection(number, self.server.table.limit_of(&ids::worker_of(holder)));
        Ok(())
    }

    /// Starts the fetch of a Faktory process, or a `basic.get`.
    fn fetch_over(&mut self, connection: u64, number: u64, wait_ms: u64) -> Checked {
        let OpenConnection { process: p, mut session, .. } = self.server.connections[&connection];
        let mut queues: Vec<_> = (0..QUEUES).map(|q| (queue_name(q), 1)).collect();
        if session.holder.is_amqp() {
            let holder = ids::amqp_holder(connection as u32, number as u32);
            self.ledger.holders.insert(holder, p);
            session =
                self.server.table.open_for_fetch(holder).ok_or_else(|| fault("the connection is unknown"))?;
            queues = vec![queues.swap_remove(self.processes[p].queue)];
        } else {
            self.server.table.expect_connection(session);
        }
        let fetch = Fetch {
            queues,
            strict: true,
            count: 1,
            kinds: Kinds::default(),
            labels: Arc::default(),
            wait_ms,
        };
        let now = self.now().mono;
        let id = self.server.table.fetch(now, session, fetch, number);
        self.await_fetch(number, (p, Some(connection)), id, wait_ms);
        Ok(())
    }

    fn report_over(&mut self, number: u64, (lease, id): (LeaseKey, JobId), verdict: Verdict) {
        let OpenConnection { process: p, session, .. } = self.server.connections[&number];
        let reporter = (p, Some(number), lease);
        if ids::is_faktory(&session.holder) {
            return match self.server.table.find_reservation(&id.to_string(), &Grant::ALL, session.holder) {
                Some(reservation) => self.report_reserved(reservation.held, verdict, Some(reporter)),
                None => self.respond(p, Some(number), Response::Ended(vec![lease])),
            };
        }
        let outcomes = vec![(id, lease.1, verdict)];
        self.ask(lease.0, Then::Settle(reporter), |reply| Command::Report { reply, outcomes });
        self.free_slot(number, lease);
    }

    /// Handles the events that a queue sends to a native session or an AMQP consumer.
    pub(super) fn push(&mut self, number: u64, q: usize, events: Vec<WorkerEvent>) {
        for event in events {
            let Some(open) = self.server.connections.get_mut(&number) else { return };
            let (p, Some((holder, _))) = (open.process, open.shared.subscription) else { return };
            match event {
                WorkerEvent::Deliver { jobs, .. } => {
                    open.is_fetching = false;
                    let jobs: Vec<_> = jobs.iter().map(|(job, token, _)| ((q, *token), job.id)).collect();
                    open.shared
                        .held
                        .borrow_mut()
                        .extend(jobs.iter().map(|(lease, id)| (*lease, (holder, *id))));
                    self.respond(p, Some(number), Response::Jobs(None, jobs));
                    self.offer_credit(number);
                }
                WorkerEvent::LeaseEnded { token, .. } => {
                    self.respond(p, Some(number), Response::Ended(vec![(q, token)]));
                    self.free_slot(number, (q, token));
                }
                _ => {}
            }
        }
    }

    fn free_slot(&mut self, number: u64, lease: LeaseKey) {
        let open = &self.server.connections[&number];
        let was_held = open.shared.held.borrow_mut().remove(&lease).is_some();
        if was_held && self.processes[open.process].protocol == Protocol::AmqpConsumer {
            open.credit.refund(Length { jobs: 1, bytes: 0 });
        }
        self.offer_credit(number);
    }

    pub(super) fn limit_connection(&mut self, number: u64, limit: Option<u32>) {
        if let Some(open) = self.server.connections.get_mut(&number) {
            open.limit = limit;
            self.offer_credit(number);
        }
    }

    fn offer_credit(&mut self, number: u64) {
        let Some(open) = self.server.connections.get_mut(&number) else { return };
        let Some((holder, q)) = open.shared.subscription else { return };
        let prefetch = self.processes[open.process].slots.min(open.limit.unwrap_or(u32::MAX));
        let slots = prefetch.saturating_sub(open.shared.held.borrow().len() as u32);
        if holder.is_amqp() {
            open.credit.prefetch.store(prefetch.into(), Relaxed);
            self.tell(q, vec![Op::Consumer(holder, ConsumerOp::Wake)]);
        } else if slots > 0 && !std::mem::replace(&mut open.is_fetching, true) {
            let link = open.link();
            self.tell(q, vec![Op::BlockingFetch { link, slots }]);
        }
    }

    pub(super) fn close(&mut self, number: u64, said_goodbye: bool) {
        let Some(OpenConnection { process, shared, session, .. }) = self.server.connections.remove(&number)
        else {
            return;
        };
        self.respond(process, Some(number), Response::Closed);
        let now = self.now().mono;
        for fetch in self.server.fetches.values().filter(|fetch| fetch.connection == Some(number)) {
            fetch.result.iter().flatten().for_each(|held| self.server.table.release(now, held));
        }
        self.server.fetches.retain(|_, fetch| fetch.connection != Some(number));
        self.processes[process].history.note_close(self.at);
        if session.holder.is_amqp() {
            if let Some((consumer, q)) = shared.subscription {
                self.tell(q, vec![Op::Consumer(consumer, ConsumerOp::Unsubscribe { keep: Vec::new() })]);
            }
            for ((q, token), (_, id)) in shared.held.take() {
                let outcomes = vec![(id, token, Verdict::Released)];
                self.ask(q, Then::Nobody, |reply| Command::Report { reply, outcomes });
            }
        }
        self.server.table.close(now, session, said_goodbye);
    }

    /// Ends the connections and the fetches of a process whose token has been revoked.
    pub(super) fn end_access(&mut self, p: usize, token: u64) {
        self.server.table.host_mut().revoked.insert(token);
        let open = self.server.connections.iter().filter(|(_, open)| open.process == p);
        for number in open.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.close(number, false);
        }
        let waiting = self.server.fetches.iter().filter(|(_, fetch)| fetch.process == p);
        for number in waiting.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.cancel_fetch(number);
            self.processes[p].history.last_contact = self.at;
            self.respond(p, None, Response::Jobs(Some(number), Vec::new()));
        }
    }
}
