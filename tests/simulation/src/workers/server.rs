//! Runs the table of workers and the queues, which exchange messages through mailboxes that may be late.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::id::RequestId;
use windlass_core::queue::driver::{Output, WorkerEvent};
use windlass_core::queue::{ChunkShape, Command, Memory, QueueConfig, Reply, Window};
use windlass_core::requests::{ApiError, HeldLease, JobView};
use windlass_core::store::Batch;
use windlass_core::time::Mono;
use windlass_core::wire::LeaseRef;
use windlass_core::workers::{self, Conditions, Effect, Host, Limits, LongLeases, Workers, ids};

use super::clients::{Protocol, Response};
use super::host::{Facts, LeaseKey, Link, Op};
use super::ledger::{Decision, Delivery, Observer, Reach};
use super::ports::{Lookup, OpenConnection, Then, WaitingFetch, reservation};
use super::{Channel, Checked, Event, QUEUES, TIMING, World, fault};
use crate::disk::{Answer, Source, Submission};
use crate::queue_host::{QueueHost, queue_index};
use crate::rng::Rng;
use crate::world::queue_name;

/// How long gossip needs to notice that a process has died, in milliseconds.
const GOSSIP_MS: u64 = 1_000;

/// A message between the parts of the server.
#[derive(Debug)]
pub(super) enum Message {
    Ops(usize, Vec<Op>),
    /// The events of a queue for a session.
    Events(Link, usize, Vec<WorkerEvent>),
    /// The result of the fetch with this number reaches its port.
    Fetched(u64, Vec<HeldLease>),
    Answer(Then, Result<Reply, ApiError>),
    /// A queue shows the job of a lease that the table does not know.
    Found(Box<Lookup>, Option<Box<JobView>>),
    /// A queue has handled all that the table sent before this process left. It is only for the rules.
    Left(usize, usize),
    Committed,
}

pub(super) struct Server {
    /// The epoch of the store, or 0 while the server is down.
    pub(super) epoch: u64,
    pub(super) started_at: u64,
    pub(super) table: Workers<Facts>,
    pub(super) queues: Vec<QueueHost<Observer>>,
    pub(super) connections: BTreeMap<u64, OpenConnection>,
    /// The fetches that their ports wait for, by number.
    pub(super) fetches: BTreeMap<u64, WaitingFetch>,
    /// The native workers that gossip reports as alive.
    gossip: BTreeSet<usize>,
}

impl Server {
    pub(super) fn down() -> Server {
        let (revoked, queues, connections, fetches, gossip) = Default::default();
        let facts = Facts { rng: Rng::new(0, 0), revoked, is_short_of_memory: false, requests: 0 };
        let table = Workers::new(facts, TIMING, Limits::default());
        Server { epoch: 0, started_at: 0, table, queues, connections, fetches, gossip }
    }

    pub(super) fn is_up(&self) -> bool {
        self.epoch > 0
    }

    /// Returns the virtual time of the table's next tick.
    pub(super) fn tick_at(&self) -> Option<u64> {
        self.is_up().then(|| self.started_at + self.table.next_deadline().0)
    }
}

impl World {
    pub(super) fn start_server(&mut self) -> Checked {
        (self.server.epoch, self.server.started_at) = (self.disk.open(), self.at);
        let now = self.now();
        self.apply_limits(Limits::from_stored(self.stored_limits.stored()));
        let facts = self.server.table.host_mut();
        (facts.rng, facts.revoked) = (Rng::new(self.rng.next(), 0), self.faults.revoked.clone());
        let mut holders = Vec::new();
        for q in 0..QUEUES {
            let config = QueueConfig {
                epoch: self.server.epoch,
                seed: self.rng.next(),
                lease_ms: TIMING.queue_lease_ms(),
                resume_grace_ms: TIMING.grace_ms,
                window: self.rng.pick(&[Window::default(), Window { jobs: 4, bytes: 1 << 20, load: 2 }]),
                chunk: ChunkShape::default(),
                dispatch: self.setup.dispatch,
                memory: Memory::default(),
            };
            let mut host = QueueHost::open(q, &self.disk, config, now, Observer::default())?;
            for job in host.driver.queue().running().collect::<Vec<_>>() {
                let run = job.attempts.last().and_then(|run| Some((run, run.token?)));
                let (run, token) = run.ok_or_else(|| fault("a running job has no lease"))?;
                host.driver.shell_mut().leases.insert(token, job.id);
                self.ledger.open.insert((q, token));
                holders.push((run.worker, queue_name(q)));
                if ids::is_faktory(&run.worker) {
                    let lease = LeaseRef { queue: queue_name(q), id: job.id, token };
                    let reservation = reservation(HeldLease { worker: run.worker, lease });
                    let elapsed_ms = now.wall.since_ms(run.started_at);
                    self.server.table.recover_reservation(now, &queue_name(q), reservation, elapsed_ms);
                    self.ledger.note("recovered reservation");
                }
            }
            self.server.queues.push(host);
        }
        self.server.table.recover_long_leases(now, LongLeases::read(&self.disk).map_err(fault)?, holders);
        (0..QUEUES).try_for_each(|q| self.run_queue(q))
    }

    pub(super) fn crash_server(&mut self) {
        self.trace(format_args!("the server crashes"));
        for Answer { source, ticket, .. } in self.disk.crash(self.rng.next()) {
            if let Source::Queue(q) = source {
                self.ledger.note_durable(q, ticket);
            }
        }
        let old = std::mem::replace(&mut self.server, Server::down());
        for (number, connection) in old.connections {
            self.respond(connection.process, Some(number), Response::Closed);
        }
        for (number, fetch) in old.fetches {
            self.respond(fetch.process, fetch.connection, Response::Jobs(Some(number), Vec::new()));
        }
        self.ledger.open.clear();
        self.ledger.finishing.clear();
        self.processes.iter_mut().for_each(|process| process.history.forget_server());
        let ms = self.rng.below(3_000);
        self.later(ms, Event::ServerStarts);
    }

    pub(super) fn apply_limits(&mut self, limits: Limits) {
        self.stored_limits = limits.clone();
        let now = self.now();
        self.server.table.set_limits(now, limits);
    }

    pub(super) fn tick_table(&mut self) -> Checked {
        let conditions = Conditions {
            is_outage: self.at < self.faults.held_until,
            awake_ms: self.at - self.server.started_at,
            ..Conditions::default()
        };
        let now = self.now().mono;
        self.server.table.tick(now, conditions);
        self.perform_effects()
    }

    /// Gives the table the state of gossip and memory, and the queues their ticks.
    pub(super) fn step_server(&mut self) -> Checked {
        if !self.server.is_up() {
            return Ok(());
        }
        let (at, now) = (self.at, self.now());
        self.server.table.host_mut().is_short_of_memory = at < self.faults.short_of_memory_until;
        let mut alive = BTreeSet::new();
        // Every second worker has no gossip, and is found only by its heartbeats.
        for (p, process) in self.processes.iter_mut().enumerate().step_by(2) {
            if process.protocol == Protocol::Native
                && process.exited_at.is_none_or(|since| at < since + GOSSIP_MS)
                && process.history.gossip_blocked_until <= at
            {
                process.history.is_in_gossip |= self.server.connections.values().any(|it| it.process == p);
                alive.insert(p);
            }
        }
        if alive != self.server.gossip {
            self.server.table.gossip(alive.iter().map(ToString::to_string).collect());
            self.server.gossip = alive;
        }
        let held_until = Mono(self.faults.held_until.saturating_sub(self.server.started_at));
        for q in 0..QUEUES {
            let driver = &mut self.server.queues[q].driver;
            if let Some(queue) = driver.queue_mut().filter(|_| now.mono < held_until) {
                queue.extend_leases(held_until);
            }
            if driver.next_deadline().is_due(now) {
                driver.tick();
                self.run_queue(q)?;
            }
        }
        Ok(())
    }

    pub(super) fn post_message(&mut self, channel: Channel, message: Message) {
        self.post(channel, 0, Event::Server(self.server.epoch, message));
    }

    pub(super) fn tell(&mut self, q: usize, ops: Vec<Op>) {
        self.post_message(Channel::Queue(q), Message::Ops(q, ops));
    }

    pub(super) fn ask(&mut self, q: usize, then: Then, command: impl FnOnce(RequestId) -> Command) {
        let command = command(self.server.table.host_mut().next_request());
        self.tell(q, vec![Op::Ask(command, then)]);
    }

    pub(super) fn handle_message(&mut self, message: Message) -> Checked {
        let now = self.now().mono;
        match message {
            Message::Ops(q, ops) => {
                self.server.queues[q].mailbox.extend(ops);
                self.run_queue(q)?;
            }
            Message::Events(Link { session, connection: None }, q, events) => {
                self.server.table.receive(now, session, &queue_name(q), events);
            }
            Message::Events(Link { connection: Some(number), .. }, q, events) => self.push(number, q, events),
            Message::Fetched(number, leases) => self.send_fetched(number, leases),
            Message::Answer(then, answer) => self.answer(then, answer)?,
            Message::Found(lookup, job) => self.adopt(*lookup, job.as_deref())?,
            Message::Left(q, p) => self.processes[p].history.has_left_queue[q] = true,
            Message::Committed => self.complete_commit()?,
        }
        Ok(())
    }

    /// Performs what the table has decided. This must follow each of its inputs.
    pub(super) fn perform_effects(&mut self) -> Checked {
        while let Some(effect) = self.server.table.next_effect() {
            match effect {
                Effect::Poll(session, ..) if self.at < self.faults.full_mailboxes_until => {
                    self.ledger.note("refused poll");
                    let now = self.now().mono;
                    self.server.table.poll_refused(now, session);
                }
                Effect::Poll(_, queue, op) => self.tell(queue_index(&queue), vec![op]),
                Effect::Tell(queue, ops) => self.tell(queue_index(&queue), ops),
                Effect::Fetched(number, result) => {
                    let leases: Vec<_> = result.unwrap_or_default().into_iter().map(|job| job.held).collect();
                    self.check_fetched(number, &leases)?;
                    self.post_message(Channel::Ports, Message::Fetched(number, leases));
                }
                Effect::Close(connection) => {
                    self.check_close(connection.number)?;
                    self.close(connection.number, false);
                }
                Effect::Limit(connection, limit) => self.limit_connection(connection.number, limit),
                Effect::Expired(reservation) => self.expire(reservation),
                Effect::StoreLongLeases(write) => {
                    let batch = Batch { writes: vec![write], ..Batch::default() };
                    self.disk.submit(Submission { source: Source::Workers, ticket: 0, batch });
                    self.start_commit();
                }
                Effect::Log(id, _, event) => {
                    self.trace(format_args!("worker {id}: {event:?}"));
                    if matches!(&event, workers::Event::Lost { why, .. } if why.contains("gossip")) {
                        self.ledger.note("loss found by gossip");
                    }
                }
            }
        }
        Ok(())
    }

    fn start_commit(&mut self) {
        if self.disk.begin_group() {
            let ms = self.faults.disk_stalled_until.saturating_sub(self.at) + self.rng.between(1, 20);
            self.later(ms, Event::Server(self.server.epoch, Message::Committed));
        }
    }

    fn complete_commit(&mut self) -> Checked {
        for Answer { source, ticket, .. } in self.disk.end_group(false) {
            match source {
                Source::Queue(q) => {
                    self.server.queues[q].progress.answer(ticket, Ok(()));
                    self.ledger.note_durable(q, ticket);
                }
                _ => self.server.table.long_leases_stored(true),
            }
        }
        (0..QUEUES).try_for_each(|q| self.run_queue(q))
    }

    /// Runs a queue until it has no input left.
    fn run_queue(&mut self, q: usize) -> Checked {
        let now = self.now();
        loop {
            let output = self.server.queues[q].poll(now, &mut self.disk, &mut self.rng)?;
            for decision in std::mem::take(&mut self.server.queues[q].driver.shell_mut().decisions) {
                self.record(q, decision)?;
            }
            match output {
                Some(output) => self.route(q, output),
                None if self.server.queues[q].step(now, &self.disk, &mut self.rng) => {}
                None => break,
            }
        }
        self.start_commit();
        Ok(())
    }

    fn record(&mut self, q: usize, decision: Decision) -> Checked {
        self.trace(format_args!("q{q} {decision:?}"));
        match decision {
            Decision::Leased { holder, token, releases_in_a_row } => {
                let (process, leased_at) = (self.ledger.holders[&holder], self.at);
                let delivery = Delivery { process, leased_at, reach: Reach::Server, releases_in_a_row };
                self.ledger.deliveries.insert((q, token), delivery);
                self.ledger.open.insert((q, token));
            }
            Decision::Ended(token, end) => {
                self.ledger.open.remove(&(q, token));
                self.check_end((q, token), end)?;
            }
            Decision::Finished(id, ticket) => self.ledger.finishing.push((q, ticket, id)),
        }
        Ok(())
    }

    fn route(&mut self, q: usize, output: Output<Observer>) {
        let driver = &self.server.queues[q].driver;
        match output {
            Output::Answer(then, answer) => self.post_message(Channel::Ports, Message::Answer(then, answer)),
            Output::Look(lookup, _) => {
                let job = lookup.unknown.last().and_then(|held| driver.queue().view(&held.lease.id));
                self.post_message(Channel::Table, Message::Found(lookup, job.map(Box::new)));
            }
            Output::Send(holder, events) => {
                let is_subscribed = |it: &&OpenConnection| it.shared.subscription == Some((holder, q));
                let link = match driver.consumer(&holder) {
                    Some(_) => self.server.connections.values().find(is_subscribed).map(OpenConnection::link),
                    None => driver.link(&holder).copied(),
                };
                let Some(link) = link else { return };
                // A pushed job goes straight to its connection. The table cannot know how far it gets there.
                if link.connection.is_some() {
                    delivered(q, &events).for_each(|lease| self.ledger.advance(lease, Reach::Network));
                }
                let channel = if link.connection.is_some() { Channel::Ports } else { Channel::Table };
                self.post_message(channel, Message::Events(link, q, events));
            }
            _ => {}
        }
    }
}

fn delivered(q: usize, events: &[WorkerEvent]) -> impl Iterator<Item = LeaseKey> {
    let jobs = events.iter().flat_map(|event| match event {
        WorkerEvent::Deliver { jobs, .. } => &jobs[..],
        _ => &[],
    });
    jobs.map(move |(_, token, _)| (q, *token))
}
