//! Simulates the parts of a server that surround the core. They perform their steps in the same order as the
//! real node, but without threads or real time.
//!
//! [`actor`] runs the core's driver for each queue, and [`notes`] records the driver's decisions. [`session`]
//! handles worker connections and registers them in the [`table`] of workers. [`schedules`] fires schedules,
//! and [`transfers`] publishes messages to several queues. The parts exchange messages through
//! [`Node::local`], which is drained before the next simulation event.

pub mod actor;
pub mod notes;
pub mod schedules;
pub mod session;
pub mod table;
pub mod transfers;

use std::collections::{BTreeMap, VecDeque};

use windlass_core::id::{JobId, RequestId, WorkerId};
use windlass_core::queue::Command;
use windlass_core::queue::driver::{self, WorkerEvent};
use windlass_core::wire::Token;

use crate::history::Process;
use crate::world::Setup;
use actor::QueueActor;
use notes::Notes;
use schedules::Entry;
use session::Session;
use table::Table;

/// The recipient of a queue's reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Then {
    /// The reply goes to a client's call.
    Call {
        /// The index of the client.
        client: usize,
        /// The number of the call.
        call: u64,
    },
    /// The reply to a report goes to the worker's session.
    Report {
        /// The number of the session's connection.
        session: u64,
        /// The worker's request number.
        request: u64,
        /// The reported jobs and their tokens.
        outcomes: Vec<(JobId, Token)>,
    },
    /// The reply to a request to resume leases goes to the worker's session.
    Resume {
        /// The number of the session's connection.
        session: u64,
    },
    /// The reply goes to the schedule that fired.
    Schedule {
        /// The index of the schedule.
        index: usize,
    },
    /// The reply is discarded.
    Nobody,
}

/// An operation on a queue.
pub type Op = driver::Op<Notes>;

/// A message between the parts of the server.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug)]
pub enum Local {
    /// An operation for the queue with this index.
    Queue(usize, Op),
    /// A worker's heartbeat for a queue, with the time at which the worker sent it.
    Renew { queue: usize, of: Process, sent_at: u64 },
    /// Events from a queue for a worker's session.
    Session { session: u64, queue: usize, events: Vec<WorkerEvent> },
    /// The result of a schedule's commit.
    Schedule { index: usize, ok: bool },
}

/// The simulated server.
#[derive(Debug)]
pub struct Node {
    /// The number of the current server process, which grows with each restart. Pending events of earlier
    /// processes are discarded.
    pub process: u64,
    /// Whether the server is running.
    pub up: bool,
    /// The time until which the server is suspended.
    pub paused_until: u64,
    /// The start of the current suspension. It stays set until the server handles its next event and adjusts
    /// its clock.
    pub paused_since: Option<u64>,
    /// The queues, by index.
    pub actors: Vec<QueueActor>,
    /// The sessions, by connection number.
    pub sessions: BTreeMap<u64, Session>,
    /// The workers that the server knows.
    pub workers: Table,
    /// The state of the schedules.
    pub schedules: schedules::Schedules,
    /// The published messages that are addressed to several queues and are not durable yet.
    pub transfers: transfers::Transfers,
    /// The internal messages that have not been delivered yet.
    pub local: VecDeque<Local>,
    requests: u64,
}

impl Node {
    /// Creates a server that is not running.
    pub fn down(process: u64, setup: &Setup) -> Node {
        Node {
            process,
            up: false,
            paused_until: 0,
            paused_since: None,
            actors: Vec::new(),
            sessions: BTreeMap::new(),
            workers: Table::new(setup),
            schedules: schedules::Schedules::default(),
            transfers: transfers::Transfers::default(),
            local: VecDeque::new(),
            requests: 0,
        }
    }

    /// Returns a new request id.
    pub fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    /// Sends a command to a queue. `then` receives the reply.
    pub fn ask(&mut self, queue: usize, then: Then, command: impl FnOnce(RequestId) -> Command) {
        let op = Op::Ask(command(self.next_request()), then);
        self.local.push_back(Local::Queue(queue, op));
    }

    /// Returns the schedules.
    pub fn entries(&self) -> &[Entry] {
        &self.schedules.entries
    }
}

/// Returns the protocol-level id of a worker process.
pub fn worker_id(process: Process) -> WorkerId {
    let mut bytes = [0; 16];
    bytes[0] = process.worker as u8;
    bytes[1..5].copy_from_slice(&process.life.to_be_bytes());
    WorkerId(bytes)
}

/// Returns the worker process that has this id.
pub fn process_of(id: WorkerId) -> Process {
    let life = u32::from_be_bytes([id.0[1], id.0[2], id.0[3], id.0[4]]);
    Process { worker: usize::from(id.0[0]), life }
}
