//! Simulates the worker processes and the network between them and the server.
//!
//! A connection keeps the order of its messages, and loses them only when it breaks. HTTP messages can be
//! lost or overtake each other.

use std::collections::{BTreeMap, VecDeque};

use windlass_core::id::{JobId, WorkerId};
use windlass_core::wire::Verdict;

use super::host::LeaseKey;
use super::ledger::Reach;
use super::rules::History;
use super::{Channel, Event, Phase, QUEUES, TIMING, World};

/// The error with which handlers fail.
pub(super) const HANDLER_ERROR: &str = "the handler failed";
const LONG_LEASE_MS: u64 = 20_000;
/// The delay before a report without an answer is sent again, in milliseconds.
const REPORT_RETRY_MS: u64 = 1_000;
/// The shortest time between two lost heartbeats or reports of a process, in milliseconds. A worker that
/// loses more is unreachable, which a stall simulates.
const LOSS_INTERVAL_MS: u64 = 15_000;
/// How long the server's operating system needs to notice that a peer has vanished, in milliseconds.
const KEEPALIVE_MS: u64 = 90_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Native,
    /// A worker that lists its leases is one of the libraries. The others send no heartbeats.
    Http {
        lists_leases: bool,
        lease_ms: u64,
    },
    /// A process without a worker id sends no heartbeats, and disconnects after each fetch.
    Faktory {
        has_wid: bool,
    },
    AmqpConsumer,
    AmqpGet,
}

impl Protocol {
    pub(super) const ALL: [Protocol; 9] = [
        Protocol::Native,
        Protocol::Http { lists_leases: true, lease_ms: TIMING.lease_ms },
        Protocol::Http { lists_leases: true, lease_ms: LONG_LEASE_MS },
        Protocol::Http { lists_leases: false, lease_ms: TIMING.lease_ms },
        Protocol::Http { lists_leases: false, lease_ms: LONG_LEASE_MS },
        Protocol::Faktory { has_wid: true },
        Protocol::Faktory { has_wid: false },
        Protocol::AmqpConsumer,
        Protocol::AmqpGet,
    ];

    pub(super) fn is_http(self) -> bool {
        matches!(self, Protocol::Http { .. })
    }

    pub(super) fn is_amqp(self) -> bool {
        matches!(self, Protocol::AmqpConsumer | Protocol::AmqpGet)
    }

    pub(super) fn is_pushed(self) -> bool {
        matches!(self, Protocol::Native | Protocol::AmqpConsumer)
    }

    pub(super) fn heartbeat_ms(self) -> Option<u64> {
        match self {
            Protocol::Native => Some(TIMING.heartbeat_ms),
            Protocol::Http { lists_leases, lease_ms } => lists_leases.then_some(lease_ms / 4),
            Protocol::Faktory { has_wid } => has_wid.then_some(5_000),
            Protocol::AmqpConsumer | Protocol::AmqpGet => Some(3_000),
        }
    }

    /// Returns the longest run of a handler in milliseconds. Most can outlast a lease that is not renewed.
    fn run_ms_max(self) -> u64 {
        match self {
            Protocol::Http { lists_leases: false, lease_ms } => lease_ms - 6_000,
            _ => 25_000,
        }
    }
}

/// A request, with the access token that it is sent with.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) token: u64,
    pub(super) body: Body,
}

#[derive(Debug)]
pub(super) enum Body {
    /// Opens a connection, and lists the leases that the process holds.
    Hello(Vec<(LeaseKey, JobId)>),
    Fetch {
        number: u64,
        count: u32,
        wait_ms: u64,
    },
    /// The HTTP connection of this fetch has closed.
    Cancel(u64),
    Heartbeat(Vec<(LeaseKey, JobId)>),
    Report(LeaseKey, JobId, Verdict),
    SignOff,
    /// A supervisor reports the crash of the process, with the jobs that it had started if it knows them.
    Crashed(Option<Vec<JobId>>),
    /// The connection has closed.
    Closed,
}

#[derive(Debug)]
pub(super) enum Response {
    /// Jobs for the fetch with this number, or pushed jobs. A fetch that fails has none.
    Jobs(Option<u64>, Vec<(LeaseKey, JobId)>),
    /// These leases have been reported or are lost.
    Ended(Vec<LeaseKey>),
    /// The connection has closed.
    Closed,
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) id: JobId,
    verdict: Verdict,
    /// When the handler ends, or when its report is sent again.
    report_at: u64,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) protocol: Protocol,
    /// The worker's id if it is native or uses HTTP.
    pub(super) id: WorkerId,
    pub(super) token: u64,
    pub(super) slots: u32,
    /// The queue from which jobs are pushed or got. The other protocols fetch from all queues.
    pub(super) queue: usize,
    pub(super) exited_at: Option<u64>,
    pub(super) stalled_until: u64,
    pub(super) connection: Option<u64>,
    pub(super) runs: BTreeMap<LeaseKey, Run>,
    pub(super) history: History,
    fetch: Option<u64>,
    /// The responses that have arrived during a stall.
    inbox: VecDeque<(Option<u64>, Response)>,
    /// When the process may next connect or fetch.
    ask_at: u64,
    heartbeat_at: u64,
    may_lose_at: u64,
}

impl Process {
    fn leases(&self) -> Vec<(LeaseKey, JobId)> {
        self.runs.iter().map(|(lease, run)| (*lease, run.id)).collect()
    }
}

impl World {
    pub(super) fn start_process(&mut self, protocol: Protocol) {
        if matches!(self.phase, Phase::Deserted(_)) {
            return;
        }
        let (p, token) = (self.processes.len(), self.next_number());
        let id = WorkerId((p as u128 + 1).to_le_bytes());
        self.trace(format_args!("process {p} starts: {protocol:?}"));
        self.ledger.holders.insert(id, p);
        self.processes.push(Process {
            protocol,
            id,
            token,
            slots: self.rng.between(1, 4) as u32,
            queue: self.rng.below(QUEUES as u64) as usize,
            exited_at: None,
            stalled_until: 0,
            connection: None,
            runs: BTreeMap::new(),
            history: History::default(),
            fetch: None,
            inbox: VecDeque::new(),
            ask_at: 0,
            heartbeat_at: 0,
            may_lose_at: 0,
        });
    }

    pub(super) fn receive(&mut self, p: usize, connection: Option<u64>, response: Response) {
        self.processes[p].inbox.push_back((connection, response));
        self.step_process(p);
    }

    /// Lets a process read its responses and send the requests that are due.
    pub(super) fn step_process(&mut self, p: usize) {
        let at = self.at;
        if self.processes[p].exited_at.is_some() || at < self.processes[p].stalled_until {
            return;
        }
        while let Some((connection, response)) = self.processes[p].inbox.pop_front() {
            if connection == self.processes[p].connection {
                self.read(p, response);
            }
        }
        let Process { protocol, connection, ask_at, .. } = self.processes[p];
        if !protocol.is_http() && connection.is_none() {
            if at < ask_at {
                return;
            }
            (self.processes[p].connection, self.processes[p].heartbeat_at) = (Some(self.next_number()), at);
            self.send(p, Body::Hello(self.processes[p].leases()));
        }
        let process = &mut self.processes[p];
        if let Some(ms) = protocol.heartbeat_ms().filter(|_| process.heartbeat_at <= at) {
            process.heartbeat_at = at + ms;
            // An HTTP heartbeat consists of its leases.
            if !protocol.is_http() || !process.runs.is_empty() {
                self.send(p, Body::Heartbeat(self.processes[p].leases()));
            }
        }
        let mut reports = Vec::new();
        for (lease, run) in self.processes[p].runs.iter_mut().filter(|(_, run)| run.report_at <= at) {
            run.report_at = at + REPORT_RETRY_MS;
            reports.push(Body::Report(*lease, run.id, run.verdict.clone()));
        }
        reports.into_iter().for_each(|report| self.send(p, report));
        self.fetch_if_free(p);
    }

    fn fetch_if_free(&mut self, p: usize) {
        let process = &self.processes[p];
        let free = process.slots.saturating_sub(process.runs.len() as u32);
        if process.protocol.is_pushed() || process.fetch.is_some() || free == 0 || self.at < process.ask_at {
            return;
        }
        let (count, wait_ms) = match process.protocol {
            Protocol::Http { .. } => (free, self.rng.pick(&[0, 1_000, 20_000])),
            Protocol::Faktory { .. } => (1, 2_000),
            _ => (1, 0),
        };
        let number = self.next_number();
        self.processes[p].fetch = Some(number);
        self.send(p, Body::Fetch { number, count, wait_ms });
    }

    fn read(&mut self, p: usize, response: Response) {
        let process = &mut self.processes[p];
        match response {
            Response::Jobs(fetch, jobs) if fetch == process.fetch => {
                process.fetch = None;
                process.ask_at = self.at + if jobs.is_empty() { 300 } else { 0 };
                let disconnects = process.protocol == Protocol::Faktory { has_wid: false };
                jobs.into_iter().for_each(|(lease, id)| self.start_run(p, lease, id));
                if disconnects {
                    self.disconnect(p, true);
                }
            }
            Response::Jobs(..) => {}
            Response::Ended(leases) => process.runs.retain(|lease, _| !leases.contains(lease)),
            Response::Closed => self.disconnect(p, true),
        }
    }

    fn start_run(&mut self, p: usize, lease: LeaseKey, id: JobId) {
        self.ledger.advance(lease, Reach::Worker);
        let process = &mut self.processes[p];
        let has_faults = self.phase == Phase::Faults;
        let is_long = has_faults && self.rng.chance(300);
        let ms = self.rng.below(if is_long { process.protocol.run_ms_max() } else { 600 });
        let verdict = if has_faults && self.rng.chance(100) {
            Verdict::Retry { error: HANDLER_ERROR.to_owned(), retry_in_ms: Some(100) }
        } else {
            Verdict::Done(None)
        };
        process.runs.insert(lease, Run { id, verdict, report_at: self.at + ms });
    }

    /// Drops a process's connection, or that of its HTTP fetch. Unless `is_noticed`, the server gets no
    /// packet about that.
    pub(super) fn disconnect(&mut self, p: usize, is_noticed: bool) {
        let Process { protocol, fetch, connection, token, .. } = self.processes[p];
        if let Some(number) = fetch.filter(|_| protocol.is_http() && is_noticed) {
            self.send(p, Body::Cancel(number));
        } else if let Some(number) = connection {
            let closed = Event::Request(p, connection, Request { token, body: Body::Closed });
            let ms = if is_noticed { self.faults.outage_until.saturating_sub(self.at) } else { KEEPALIVE_MS };
            self.post(Channel::ToServer(number), ms, closed);
        }
        let process = &mut self.processes[p];
        (process.connection, process.fetch, process.ask_at) = (None, None, self.at + self.rng.below(800));
        // An AMQP client can settle a message only over the connection that delivered it.
        if protocol.is_amqp() {
            process.runs.clear();
        }
    }

    /// Ends a process after it has sent `last_request`, if any, and starts a replacement.
    pub(super) fn exit(&mut self, p: usize, last_request: Option<Body>, is_noticed: bool) {
        self.trace(format_args!("process {p} exits: {last_request:?}, noticed: {is_noticed}"));
        let process = &mut self.processes[p];
        let protocol = process.protocol;
        process.exited_at = Some(self.at);
        process.runs.clear();
        if let Some(body) = last_request.filter(|_| protocol.is_http() || process.connection.is_some()) {
            self.send(p, body);
        }
        self.disconnect(p, is_noticed);
        let ms = self.rng.below(3_000);
        self.later(ms, Event::ProcessStarts(protocol));
    }

    fn send(&mut self, p: usize, body: Body) {
        let Process { connection, token, may_lose_at, .. } = self.processes[p];
        let outage_ms = self.faults.outage_until.saturating_sub(self.at);
        if let Some(number) = connection {
            let event = Event::Request(p, connection, Request { token, body });
            return self.post(Channel::ToServer(number), outage_ms, event);
        }
        if outage_ms > 0 {
            return self.refuse(p, None, &body);
        }
        if may_lose_at <= self.at && self.is_lost() {
            self.processes[p].may_lose_at = self.at + LOSS_INTERVAL_MS;
            return self.refuse(p, None, &body);
        }
        let ms = self.latency();
        self.later(ms, Event::Request(p, None, Request { token, body }));
    }

    fn is_lost(&mut self) -> bool {
        self.phase == Phase::Faults && self.rng.chance(self.setup.lost)
    }

    /// Fails a request that the server cannot handle.
    pub(super) fn refuse(&mut self, p: usize, connection: Option<u64>, body: &Body) {
        match body {
            _ if connection.is_some() => self.respond(p, connection, Response::Closed),
            Body::Fetch { number, .. } => self.respond(p, None, Response::Jobs(Some(*number), Vec::new())),
            _ => {}
        }
    }

    /// Sends a response of the server. An HTTP client notices that a response was lost, as after a reset.
    pub(super) fn respond(&mut self, p: usize, connection: Option<u64>, mut response: Response) {
        if let Some(number) = connection {
            return self.post(Channel::ToClient(number), 0, Event::Response(p, connection, response));
        }
        if self.is_lost() {
            match &mut response {
                Response::Jobs(_, jobs) => jobs.clear(),
                _ => return,
            }
        }
        let ms = self.latency();
        self.later(ms, Event::Response(p, None, response));
    }
}
