//! Connects the sessions to the real table of workers, which decides when a worker is away or lost.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;

use windlass_core::access::Caller;
use windlass_core::id::{QueueName, RequestId, WorkerId};
use windlass_core::workers::{
    self, Arrival, Conditions, Details, Effect, Host, Limits, Liveness, SessionId, Timing, Workers,
};

use super::Local;
use super::notes::{Link, Notes};
use crate::queue_host::queue_index;
use crate::world::{NodeEvent, Setup, World, queue_name};

/// The part of a session that it shares with the table.
#[derive(Debug, Clone)]
pub struct Connection {
    stream: u64,
    worker: WorkerId,
    queues: Rc<RefCell<BTreeSet<usize>>>,
}

impl Connection {
    pub(super) fn new(stream: u64, worker: WorkerId) -> Connection {
        Connection { stream, worker, queues: Rc::default() }
    }

    /// Records that the session may hold leases in a queue.
    pub(super) fn use_queue(&self, queue: usize) {
        self.queues.borrow_mut().insert(queue);
    }
}

impl workers::Connection<QueueName> for Connection {
    fn holders(&self) -> Vec<(WorkerId, QueueName)> {
        self.queues.borrow().iter().map(|queue| (self.worker, queue_name(*queue))).collect()
    }
}

/// The host of a table whose workers are all native and never lose their tokens.
#[derive(Debug)]
pub struct NativeHost;

impl Host for NativeHost {
    type Shell = Notes;
    type Queue = QueueName;
    type Connection = Connection;
    type Reply = Infallible;

    fn name_of(queue: &QueueName) -> &QueueName {
        queue
    }

    fn open_link(&mut self, _: SessionId) -> Link {
        unreachable!("native workers do not fetch through the table")
    }

    fn with_labels(link: &Link, _: &Arc<[String]>) -> Link {
        *link
    }

    fn is_live(&self, _: &Caller) -> bool {
        true
    }

    fn is_short_of_memory(&self) -> bool {
        false
    }

    fn random(&mut self) -> u64 {
        0
    }

    fn next_request(&mut self) -> RequestId {
        unreachable!("the table sends no request for a native worker with a valid token")
    }
}

/// The table of workers.
pub struct Table(Workers<NativeHost>);

impl Table {
    pub(super) fn new(setup: &Setup) -> Table {
        Table(Workers::new(NativeHost, timing(setup), Limits::default()))
    }
}

impl Deref for Table {
    type Target = Workers<NativeHost>;

    fn deref(&self) -> &Workers<NativeHost> {
        &self.0
    }
}

impl DerefMut for Table {
    fn deref_mut(&mut self) -> &mut Workers<NativeHost> {
        &mut self.0
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.present()).finish()
    }
}

fn timing(setup: &Setup) -> Timing {
    Timing { heartbeat_ms: setup.beat_ms, lease_ms: setup.lease_ms, grace_ms: setup.grace_ms }
}

impl World {
    /// Opens a session in the table. Returns it with the queues that the worker's earlier sessions have used.
    pub(super) fn register(&mut self, connection: Connection) -> (SessionId, BTreeSet<usize>) {
        let arrival = Arrival {
            holder: connection.worker,
            details: Details::default(),
            liveness: Liveness::native(timing(&self.setup)),
            caller: Arc::new(Caller::process()),
            connection: Some(connection),
        };
        let opened = self.node.workers.open(self.clock.now(self.at), arrival);
        let (session, inherited) = opened.expect("all workers are native and have the same token");
        self.perform_worker_effects();
        (session, inherited.iter().map(queue_index).collect())
    }

    /// Gives the table its tick, and sets the timer for the next one.
    pub(crate) fn tick_workers(&mut self) {
        let now = self.clock.now(self.at).mono;
        self.node.workers.tick(now, Conditions::default());
        self.perform_worker_effects();
        self.node_event(self.node.workers.next_deadline().0.saturating_sub(now.0), NodeEvent::WorkersTimer);
    }

    pub(super) fn perform_worker_effects(&mut self) {
        while let Some(effect) = self.node.workers.next_effect() {
            match effect {
                Effect::Tell(queue, ops) => {
                    self.node.local.extend(ops.into_iter().map(|op| Local::Queue(queue_index(&queue), op)));
                }
                Effect::Close(connection) => {
                    self.node.sessions.remove(&connection.stream);
                    self.cut(connection.stream);
                }
                _ => {}
            }
        }
    }
}
