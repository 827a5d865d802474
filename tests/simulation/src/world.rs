//! Runs the main loop of the simulation, which processes one queue of events in virtual time. A run is
//! deterministic because it uses no threads, no real time and no maps with unspecified order.

pub mod server;
pub mod setup;

use std::collections::BTreeMap;

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobSpec;
use windlass_core::queue::LoadFrom;
use windlass_core::wire::Token;

use crate::clock::Clock;
use crate::disk::{self, Disk};
use crate::facts::Facts;
use crate::fault::Fault;
use crate::history::{self, Act, Acted, Key};
use crate::invariants::{Checkers, Wrong};
use crate::network::Network;
use crate::node::Node;
use crate::node::actor::Input;
use crate::node::session::{ToServer, ToWorker};
use crate::operator::Operator;
use crate::producer::Producer;
use crate::publisher::Publisher;
use crate::rng::Rng;
use crate::worker::Worker;
use crate::{Options, Stats};

pub use setup::{Scheduled, Setup};

/// After the faults have ended, the run fails if no job finishes for this long.
pub const STANDSTILL_MS_MAX: u64 = 240_000;
/// The interval between checks for unfinished jobs after the faults.
const CHECK_INTERVAL_MS: u64 = 500;
/// A run with more events than this is treated as endless. Correct runs stay far below it.
const EVENTS_MAX: u64 = 2_000_000;

/// A bug that is injected into the simulated server to show that the checkers detect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A schedule's new job and its updated record are written in separate commits.
    CronInTwoSteps,
    /// After a restart, the last job of a schedule counts as ended.
    LastJobForgotten,
    /// The disk occasionally reports a batch as durable without writing it.
    LyingDisk,
    /// Each delivery is also sent to a second worker.
    DeliverToTwo,
    /// The server records a job as successful without delivering it.
    SucceedsUndelivered,
    /// Queues ignore the configured window and keep all jobs in memory.
    NoWindows,
    /// A pause is confirmed but not passed to the queue.
    PauseIgnored,
    /// A message for several queues is passed to those queues before its transfer records are durable.
    HandedOverEarly,
    /// A message for several queues is confirmed as soon as the first queue has stored it.
    ConfirmedByOne,
    /// The transfer record of a published message is deleted in a different commit from the one that stores
    /// its jobs.
    DeletedSeparately,
}

/// A client's request.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug, Clone)]
pub enum Body {
    /// Enqueues jobs.
    Enqueue { queue: usize, jobs: Vec<JobSpec> },
    /// Publishes a message to several queues.
    Publish { queues: Vec<usize>, job: JobSpec },
    /// Cancels, retries or deletes a job.
    Act { queue: usize, act: Act, id: JobId },
    /// Pauses or resumes a queue.
    Pause { queue: usize, paused: bool },
    /// Retries or deletes the dead jobs of a queue.
    Dead { queue: usize, retry: bool },
    /// Sets, pauses or resumes a schedule.
    Schedule { index: usize, pause: Option<bool> },
}

/// The server's reply to a request.
#[derive(Debug, Clone)]
pub enum Answer {
    /// The id of each job, and whether it was a duplicate.
    Enqueued(Vec<(JobId, bool)>),
    /// For each outcome in a report, whether the queue accepted it.
    Reported(Vec<bool>),
    /// The leases that were resumed, and the leases that were lost.
    Resumed(Vec<(JobId, Token)>, Vec<(JobId, Token)>),
    /// The result of an operator's action.
    Acted(Acted),
    /// The request succeeded.
    Done,
    /// The request was refused for this reason and had no effect.
    Refused(&'static str),
}

/// An event inside a server process. It is discarded if that process has crashed.
#[derive(Debug)]
pub enum NodeEvent {
    /// The group commit in flight completes.
    GroupDone,
    /// The writer reports the result of each batch.
    Answers(Vec<disk::Answer>),
    /// The store query that a queue is waiting for completes.
    Read(usize),
    /// The store is read for a queue that has asked to load jobs.
    Scan(usize, LoadFrom),
    /// An input arrives at a queue.
    Queue(usize, Input),
    /// A queue's timer fires.
    Timer(usize, u64),
    /// The timer of the table of workers fires.
    WorkersTimer,
    /// The schedule timer fires.
    ScheduleTimer(u64),
    /// The server notices that a stream has closed.
    StreamEnded(u64),
}

/// A scheduled event of the simulation.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug)]
pub enum Event {
    /// An event inside the server process with this number.
    Node(u64, NodeEvent),
    /// A frame arrives at the server.
    ToServer(u64, ToServer),
    /// A frame arrives at a worker.
    ToWorker(u64, ToWorker),
    /// A worker notices that its stream has closed.
    WorkerDisconnected(u64),
    /// A call arrives at the server.
    CallIn { client: usize, call: u64, body: Body },
    /// A reply arrives at a client.
    CallOut { client: usize, call: u64, answer: Answer },
    /// A client's call times out.
    Timeout { client: usize, call: u64 },
    /// A producer enqueues its next batch.
    Producer(usize),
    /// A producer retries a call.
    AskAgain { index: usize, jobs: Box<(usize, Vec<JobSpec>, u32)> },
    /// The publisher sends its next message.
    Publisher,
    /// The operator sends its next request.
    Operator,
    /// A worker process starts.
    WorkerBegins(usize),
    /// A worker connects.
    WorkerConnects(usize, u32),
    /// A worker's heartbeat is due.
    WorkerBeats(usize, u64),
    /// A handler finishes.
    WorkerEnds { worker: usize, life: u32, key: Key, token: Token },
    /// The server starts.
    ServerStarts,
    /// The fault with this index starts.
    Fault(usize),
    /// The disk has free space again.
    RoomAgain,
    /// All faults end.
    Heal,
    /// The store is compared with the expected state.
    Recount,
    /// The simulation checks whether all jobs have finished.
    Check,
}

/// A violation as a checker reported it, with its time.
#[derive(Debug, Clone)]
pub struct Found {
    /// The name of the invariant.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
    /// The affected job, if any.
    pub key: Option<Key>,
    /// The virtual time of the violation, in milliseconds.
    pub at: u64,
}

/// The complete state of a simulation.
#[derive(Debug)]
pub struct World {
    /// The simulation time in milliseconds, which clock faults do not affect.
    pub at: u64,
    /// The parameters generated from the seed.
    pub setup: Setup,
    /// The faults of this run.
    pub faults: Vec<Fault>,
    /// The injected bug, if any.
    pub planted: Option<Planted>,
    /// The time at which all faults ended, or `None` before that.
    pub healed_at: Option<u64>,
    /// The statistics of this run.
    pub stats: Stats,
    /// The first violation, if any.
    pub violation: Option<Found>,
    /// All events with their times, or `None` if tracing is off.
    pub history: Option<Vec<(u64, history::Event)>>,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) net: Network,
    pub(crate) node: Node,
    pub(crate) workers: Vec<Worker>,
    pub(crate) producers: Vec<Producer>,
    pub(crate) publisher: Publisher,
    pub(crate) operator: Operator,
    pub(crate) facts: Facts,
    pub(crate) ids: BTreeMap<usize, Vec<JobId>>,
    pub(crate) last_id: u64,
    pub(crate) rng: Rng,
    pub(crate) slow_disk: (u64, u64),
    pub(crate) slow_reads: (u64, u64),
    /// The lowest number of unfinished jobs since the faults ended, and the time at which it was first
    /// reached.
    fewest_open: (usize, u64),
    checkers: Option<Checkers>,
    events: BTreeMap<(u64, u64), Event>,
    event_count: u64,
    calls: u64,
    ended: bool,
}

/// Returns the name of the queue with this index.
pub fn queue_name(index: usize) -> QueueName {
    QueueName::new(&format!("q{index}")).expect("the queue name is valid")
}

impl World {
    /// Creates the initial state for a seed.
    pub fn new(seed: u64, options: &Options) -> World {
        let setup = Setup::draw(seed);
        let faults = options.faults.clone().unwrap_or_else(|| {
            let mut rng = Rng::new(seed, 4);
            crate::fault::plan(&mut rng, setup.size())
        });
        let clients = setup.workers + setup.producers + 1;
        let workers =
            setup.behaviour.iter().enumerate().map(|(i, h)| Worker::new(seed, i, h.clone())).collect();
        let share = setup.jobs / setup.producers as u64;
        let mut world = World {
            at: 0,
            faults,
            planted: options.planted,
            healed_at: None,
            stats: Stats::default(),
            violation: None,
            history: options.trace.then(Vec::new),
            clock: Clock::new(),
            disk: Disk::new(seed),
            net: Network::new(seed, clients + 1),
            node: Node::down(0, &setup),
            workers,
            producers: (0..setup.producers).map(|i| Producer::new(seed, i, share)).collect(),
            publisher: Publisher::new(seed, setup.publishes),
            operator: Operator::new(seed),
            facts: Facts::new(setup.queues),
            ids: BTreeMap::new(),
            last_id: 0,
            rng: Rng::new(seed, 5),
            slow_disk: (0, 0),
            slow_reads: (0, 0),
            fewest_open: (usize::MAX, 0),
            checkers: Some(Checkers::new(&setup)),
            events: BTreeMap::new(),
            event_count: 0,
            calls: 0,
            ended: false,
            setup,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        self.later(0, Event::ServerStarts);
        for index in 0..self.setup.schedules.len() {
            let call = self.next_call();
            let body = Body::Schedule { index, pause: None };
            self.later(5, Event::CallIn { client: self.setup.workers + self.setup.producers, call, body });
        }
        for worker in 0..self.setup.workers {
            self.later(worker as u64 * 3, Event::WorkerBegins(worker));
        }
        for index in 0..self.setup.producers {
            self.later(10 + index as u64, Event::Producer(index));
        }
        if self.setup.publishes > 0 {
            self.later(10, Event::Publisher);
        }
        if self.setup.operate_ms > 0 {
            self.later(50, Event::Operator);
        }
        for (index, fault) in self.faults.clone().iter().enumerate() {
            self.later(fault.at, Event::Fault(index));
        }
        self.later(self.setup.faults_ms, Event::Heal);
        self.later(self.setup.faults_ms / 2, Event::Recount);
    }

    /// Runs until all jobs have finished or an invariant is violated.
    pub fn run(&mut self) {
        while self.violation.is_none() && !self.ended {
            let Some(((at, _), event)) = self.events.pop_first() else { break };
            self.at = at;
            self.event_count += 1;
            if self.event_count > EVENTS_MAX {
                self.violated("liveness", "the run does not end".to_owned(), None);
            }
            self.happen(event);
            self.deliver_local();
        }
        self.stats.events = self.event_count;
        self.stats.virtual_ms = self.at;
        self.stats.jobs = self.facts.jobs.len() as u64;
        self.stats.groups = self.disk.groups;
    }

    fn happen(&mut self, event: Event) {
        if is_for_server(&event) {
            if self.at < self.node.paused_until {
                return self.push(self.node.paused_until, event);
            }
            if let Some(since) = self.node.paused_since.take() {
                self.clock.was_suspended(self.node.paused_until - since);
            }
        }
        if let Some(worker) = self.is_for_worker(&event)
            && self.at < self.workers[worker].paused_until
        {
            return self.push(self.workers[worker].paused_until, event);
        }
        match event {
            Event::Node(process, event) => {
                if process == self.node.process && self.node.up {
                    self.node_happen(event);
                }
            }
            Event::ToServer(stream, frame) => {
                if self.arrives_at_server(stream) {
                    self.on_frame(stream, frame);
                }
            }
            Event::ToWorker(stream, frame) => {
                if let Some(stream_of) = self.net.streams.get(&stream)
                    && !stream_of.cut
                {
                    self.on_worker_frame(stream_of.of.worker, stream, frame);
                }
            }
            Event::WorkerDisconnected(stream) => {
                if let Some(worker) = self.net.streams.get(&stream).map(|stream| stream.of.worker) {
                    self.on_worker_disconnect(worker, stream);
                }
            }
            Event::CallIn { client, call, body } => self.called(client, call, body),
            Event::CallOut { client, call, answer } => self.on_client_reply(client, call, answer),
            Event::Timeout { client, call } => self.client_timeout(client, call),
            Event::Producer(index) => self.producer_wakes(index),
            Event::AskAgain { index, jobs } => {
                let (queue, jobs, tries) = *jobs;
                self.producer_retries(index, queue, jobs, tries);
            }
            Event::Publisher => self.publisher_wakes(),
            Event::Operator => self.operator_wakes(),
            Event::WorkerBegins(worker) => self.worker_begins(worker),
            Event::WorkerConnects(worker, life) => self.worker_connects(worker, life),
            Event::WorkerBeats(worker, stream) => self.worker_beats(worker, stream),
            Event::WorkerEnds { worker, life, key, token } => self.worker_ends(worker, life, key, token),
            Event::ServerStarts => self.server_starts(),
            Event::Fault(index) => self.inject_fault(index),
            Event::RoomAgain => self.disk.set_room(disk::Room::Ample),
            Event::Heal => self.heal(),
            Event::Recount => self.recount(),
            Event::Check => self.check(),
        }
    }

    fn is_for_worker(&self, event: &Event) -> Option<usize> {
        match event {
            Event::ToWorker(stream, _) | Event::WorkerDisconnected(stream) => {
                self.net.streams.get(stream).map(|stream| stream.of.worker)
            }
            Event::WorkerBeats(worker, _)
            | Event::WorkerEnds { worker, .. }
            | Event::WorkerConnects(worker, _) => Some(*worker),
            _ => None,
        }
    }

    fn on_client_reply(&mut self, client: usize, call: u64, answer: Answer) {
        let index = client - self.setup.workers;
        if index < self.setup.producers {
            self.on_producer_reply(index, call, answer);
        } else if index == self.setup.producers {
            self.on_operator_reply(call, &answer);
        } else {
            self.on_publisher_reply(call, &answer);
        }
    }

    fn client_timeout(&mut self, client: usize, call: u64) {
        let index = client - self.setup.workers;
        if index < self.setup.producers {
            self.producer_timeout(index, call);
        } else {
            self.operator_timeout(call);
        }
    }

    /// Ends all faults and starts the periodic checks.
    fn heal(&mut self) {
        self.healed_at = Some(self.at);
        self.emit(history::Event::Healed);
        self.net.heal();
        self.clock.heal(self.at);
        self.disk.set_room(disk::Room::Ample);
        self.slow_disk = (0, 0);
        self.slow_reads = (0, 0);
        self.start_cleanup();
        self.later(CHECK_INTERVAL_MS, Event::Check);
    }

    /// Runs the periodic checks, and ends the run once all jobs have finished and all clients and queues are
    /// idle.
    fn check(&mut self) {
        self.recount();
        if self.violation.is_some() {
            return;
        }
        self.plan_cleanup();
        let wall = self.clock.now(self.at).wall;
        let waits = self.producers.iter().any(|p| !p.is_done()) || !self.operator.is_done() || !self.node.up;
        let busy = self.node.actors.iter().any(|actor| !actor.is_idle()) || !self.node.transfers.is_idle();
        let mut checkers = self.checkers.take().expect("the checkers are only taken during a call");
        let open = checkers.check(self, wall);
        self.checkers = Some(checkers);
        let open = match open {
            Ok(open) => open,
            Err(wrong) => return self.wrong(wrong),
        };
        if !waits && !busy && open.is_empty() {
            return self.finish();
        }
        if open.len() < self.fewest_open.0 {
            self.fewest_open = (open.len(), self.at);
        }
        if self.at - self.fewest_open.1 > STANDSTILL_MS_MAX {
            let what = match open.first() {
                Some(_) => "the job is unfinished, and no job has finished for a long time".to_owned(),
                None => {
                    format!("all jobs finished long ago, but clients waiting: {waits}, queues busy: {busy}")
                }
            };
            return self.violated("liveness", what, open.first().copied());
        }
        self.later(CHECK_INTERVAL_MS, Event::Check);
    }

    fn finish(&mut self) {
        self.ended = true;
        let mut checkers = self.checkers.take().expect("the checkers are only taken during a call");
        let end = checkers.finish(self);
        self.checkers = Some(checkers);
        if let Err(wrong) = end {
            self.wrong(wrong);
        }
    }

    /// Compares the store with the history.
    pub(crate) fn recount(&mut self) {
        let result = crate::invariants::conservation::recount(self);
        if let Err(wrong) = result {
            self.wrong(wrong);
        }
    }

    /// Records an event, passes it to the checkers and updates the expected state.
    pub(crate) fn emit(&mut self, event: history::Event) {
        if let Some(history) = &mut self.history {
            history.push((self.at, event.clone()));
        }
        if self.violation.is_none()
            && let Some(checkers) = &mut self.checkers
            && let Err(wrong) = checkers.observe(self.at, &event, &self.facts)
        {
            self.wrong(wrong);
        }
        let undurable = self.facts.queues.iter().any(|queue| queue.tickets.0 > queue.tickets.1);
        if let Some(situation) = crate::reached::situation(&event, undurable) {
            self.stats.reached[situation] += 1;
        }
        self.facts.note(&event);
    }

    fn wrong(&mut self, wrong: Wrong) {
        self.violated(wrong.invariant, wrong.what, wrong.key);
    }

    pub(crate) fn violated(&mut self, invariant: &'static str, what: String, key: Option<Key>) {
        self.violation.get_or_insert(Found { invariant, what, key, at: self.at });
    }

    fn push(&mut self, at: u64, event: Event) {
        self.stats.scheduled += 1;
        self.events.insert((at, self.stats.scheduled), event);
    }

    /// Schedules an event after `wait_ms`.
    pub(crate) fn later(&mut self, wait_ms: u64, event: Event) {
        self.push(self.at + wait_ms, event);
    }

    pub(crate) fn at_time(&mut self, at: u64, event: Event) {
        self.push(at.max(self.at), event);
    }

    pub(crate) fn next_call(&mut self) -> u64 {
        self.calls += 1;
        self.calls
    }
}

fn is_for_server(event: &Event) -> bool {
    matches!(event, Event::Node(..) | Event::ToServer(..) | Event::CallIn { .. })
}
