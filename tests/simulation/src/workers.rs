//! Simulates workers of every protocol from a seed, with the real [table of workers](windlass_core::workers)
//! and the real queues.
//!
//! A run processes events in virtual time. It has faults at first. Then all jobs must finish, and finally all
//! workers exit, after which the server must have forgotten them.
//!
//! - `clients` has the worker processes, and `faults` disturbs them and the server.
//! - `ports` translates their requests, and `server` has the table, the queues and the store.
//! - `ledger` records what really happened to each delivery, and `rules` compares that with the manual.

mod clients;
mod faults;
mod host;
mod ledger;
mod ports;
mod rules;
mod server;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use windlass_core::queue::DispatchMode;
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::workers::{Limits, Timing};

use crate::disk::Disk;
use crate::queue_host::{Checked, ensure, fault};
use crate::rng::Rng;
pub use crate::routing::{Situations, Violation};
use clients::{Process, Protocol, Request, Response};
use ledger::Ledger;
use server::{Message, Server};

/// Every confirmed job succeeds or becomes dead.
const JOBS_FINISH: &str = "no job is lost";
/// A delivery that never arrived costs its job no attempt and no loss, whenever the server can know that.
const UNDELIVERED_IS_FREE: &str = "undelivered jobs are free";
/// The leases of a dead worker end within the time that the manual gives for its protocol.
const LEASES_END: &str = "leases end with their worker";
/// A live, reachable worker keeps its leases and its connection.
const LIVE_WORKERS_STAY: &str = "live workers stay";
/// A worker gets no job beyond an operator's limit.
const LIMITS_HOLD: &str = "worker limits hold";
/// Every fetch is answered once and in time, unless it is cancelled.
const FETCHES_ANSWERED: &str = "fetches are answered";
/// When all workers have gone, neither the table nor a queue nor the store has a record of them.
const NOTHING_LEFT: &str = "workers leave nothing";
/// The names of all invariants.
pub const INVARIANTS: [&str; 7] = [
    JOBS_FINISH,
    UNDELIVERED_IS_FREE,
    LEASES_END,
    LIVE_WORKERS_STAY,
    LIMITS_HOLD,
    FETCHES_ANSWERED,
    NOTHING_LEFT,
];

const QUEUES: usize = 2;
/// The server's default settings, for which the manual gives its times.
const TIMING: Timing = Timing { heartbeat_ms: 1_000, lease_ms: 8_000, grace_ms: 3_000 };
/// How long faults are injected and jobs are enqueued, in milliseconds.
const FAULTS_MS: u64 = 40_000;
/// All jobs must have finished by this time, which allows for several Faktory reservations.
const FINISHED_MS: u64 = 400_000;
/// How long the server has to forget the last workers, in milliseconds. This exceeds every timeout.
const FORGOTTEN_MS: u64 = 120_000;
/// The interval at which processes act, queues get their ticks and deadlines are checked, in milliseconds.
const STEP_MS: u64 = 200;
/// A run with more events than this is treated as endless.
const EVENTS_MAX: u64 = 500_000;

/// A channel that may delay its messages, but keeps their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Channel {
    Table,
    Ports,
    Queue(usize),
    ToServer(u64),
    ToClient(u64),
}

#[derive(Debug)]
enum Event {
    /// A message within the server process of this epoch. It is dropped if that process has crashed.
    Server(u64, Message),
    /// The request of a process arrives, over this connection unless it uses HTTP.
    Request(usize, Option<u64>, Request),
    /// A response arrives at a process.
    Response(usize, Option<u64>, Response),
    ServerStarts,
    ProcessStarts(Protocol),
    /// The process gets a new access token.
    NewToken(usize),
    Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Faults,
    Calm,
    /// All workers have exited at this time.
    Deserted(u64),
    Over,
}

/// The parameters of a run.
#[derive(Debug)]
struct Setup {
    dispatch: DispatchMode,
    /// The probabilities, per mille, that a step has a fault or enqueues jobs.
    faults: u32,
    enqueues: u32,
    /// The probabilities, per mille, that a message is late, or that an HTTP message is lost.
    late: u32,
    lost: u32,
}

struct World {
    rng: Rng,
    setup: Setup,
    /// The virtual time in milliseconds.
    at: u64,
    phase: Phase,
    events: BTreeMap<(u64, u64), Event>,
    /// The arrival time of each channel's latest message.
    channels: BTreeMap<Channel, u64>,
    /// The last number that was used for an event, a request, a connection, a token or a job.
    last_number: u64,
    disk: Disk,
    server: Server,
    /// All processes that have ever run.
    processes: Vec<Process>,
    ledger: Ledger,
    faults: faults::Active,
    stored_limits: Limits,
    is_traced: bool,
}

/// Runs one seed. With `is_traced`, it prints every event.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, is_traced: bool) -> Result<Situations, Violation> {
    let mut rng = Rng::new(seed, 0);
    let setup = Setup {
        dispatch: rng.pick(&[DispatchMode::Fast, DispatchMode::Safe]),
        faults: rng.pick(&[30, 100, 250]),
        enqueues: rng.pick(&[60, 250]),
        late: rng.pick(&[10, 100, 500]),
        lost: rng.pick(&[0, 50, 200]),
    };
    let mut world = World {
        rng,
        setup,
        at: 0,
        phase: Phase::Faults,
        events: BTreeMap::new(),
        channels: BTreeMap::new(),
        last_number: 0,
        disk: Disk::new(seed),
        server: Server::down(),
        processes: Vec::new(),
        ledger: Ledger::default(),
        faults: faults::Active::default(),
        stored_limits: Limits::default(),
        is_traced,
    };
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    result.unwrap_or_else(|panic| Err(fault(crate::panic_text(panic.as_ref()))))?;
    Ok(world.ledger.situations)
}

impl World {
    fn run(&mut self) -> Checked {
        self.trace(format_args!("{:?}", self.setup));
        self.start_server()?;
        // This worker serves all queues, so that every job can finish.
        self.start_process(Protocol::Http { lists_leases: true, lease_ms: TIMING.lease_ms });
        for _ in 0..self.rng.between(1, 4) {
            let protocol = self.rng.pick(&Protocol::ALL);
            self.start_process(protocol);
        }
        self.later(0, Event::Step);
        for _ in 0..EVENTS_MAX {
            let Some(next) = self.events.first_entry().filter(|_| self.phase != Phase::Over) else {
                return Ok(());
            };
            if let Some(at) = self.server.tick_at().filter(|at| *at < next.key().0) {
                self.at = self.at.max(at);
                self.tick_table()?;
            } else {
                let ((at, _), event) = next.remove_entry();
                self.at = at;
                self.handle(event)?;
            }
        }
        ensure(false, JOBS_FINISH, || "the run does not end".to_owned())
    }

    fn handle(&mut self, event: Event) -> Checked {
        if !matches!(event, Event::Step) {
            self.trace(format_args!("{event:?}"));
        }
        match event {
            Event::Server(epoch, message) if epoch == self.server.epoch => self.handle_message(message)?,
            Event::Server(..) => {}
            Event::Request(p, connection, request) => self.handle_request(p, connection, request)?,
            Event::Response(p, connection, response) => self.receive(p, connection, response),
            Event::ServerStarts => self.start_server()?,
            Event::ProcessStarts(protocol) => self.start_process(protocol),
            Event::NewToken(p) => self.processes[p].token = self.next_number(),
            Event::Step => self.step()?,
        }
        self.perform_effects()
    }

    fn step(&mut self) -> Checked {
        self.later(STEP_MS, Event::Step);
        (0..self.processes.len()).for_each(|p| self.step_process(p));
        self.step_server()?;
        self.check_deadlines()?;
        match self.phase {
            Phase::Faults if self.at < FAULTS_MS => self.disturb()?,
            Phase::Faults if self.server.is_up() => self.end_faults(),
            Phase::Calm if self.have_all_jobs_finished()? => self.stop_all_processes(),
            Phase::Deserted(since) => match self.leftover() {
                None => self.phase = Phase::Over,
                Some(what) => ensure(self.at < since + FORGOTTEN_MS, NOTHING_LEFT, || what.to_owned())?,
            },
            _ => {}
        }
        Ok(())
    }

    fn now(&self) -> Now {
        Now { wall: Timestamp(1_800_000_000_000 + self.at), mono: Mono(self.at - self.server.started_at) }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn later(&mut self, ms: u64, event: Event) {
        let key = (self.at + ms, self.next_number());
        self.events.insert(key, event);
    }

    /// Returns the delay of a message in milliseconds.
    fn latency(&mut self) -> u64 {
        let is_late = self.phase == Phase::Faults && self.rng.chance(self.setup.late);
        self.rng.below(if is_late { 150 } else { 3 })
    }

    /// Sends an event through a channel. It arrives no earlier than after `ms`.
    fn post(&mut self, channel: Channel, ms: u64, event: Event) {
        let at = self.at + ms + self.latency();
        let last = self.channels.entry(channel).or_default();
        *last = at.max(*last);
        let ms = *last - self.at;
        self.later(ms, event);
    }

    fn trace(&self, event: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:>6} {:.600}", self.at, event.to_string());
        }
    }
}
