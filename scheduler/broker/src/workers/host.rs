//! Connects the table of workers to queue actors, connections and access control.

use std::rc::Weak;
use std::sync::Arc;

use actix::{Actor, Context, Handler};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use windlass_core::access::Caller;
use windlass_core::connection_memory::Account;
use windlass_core::id::{QueueName, RequestId};
use windlass_core::workers::{Connection, Host, SessionId};

use super::fetch::CountedFetch;
use super::table::{TableState, WorkerTable};
use crate::access::Access;
use crate::mailbox::start_actor;
use crate::queue::{ActorShell, FromQueue, QueueHandle, WorkerLink, next_request};
use crate::rng::Rng;

/// The capacity with which actix accepts every message. A session gets at most three events for each of its
/// leases, so its leases bound its mailbox, and the table must not miss any of these events.
const MAILBOX_BOUNDED_BY_LEASES: usize = 0;

/// A worker's connection, as its port gives it to the table.
pub trait WorkerConnection: Connection<QueueHandle> {
    /// Makes the port close the connection.
    fn close(&self);

    /// Applies an operator's new limit. A port that asks the table for the limit need not implement this.
    fn limit(&self, _limit: Option<u32>) {}
}

/// The server's side of the table of workers.
pub struct TableHost {
    pub(super) table: Weak<TableState>,
    pub(super) access: Access,
    pub(super) deliveries: Account,
    pub(super) rng: Rng,
}

impl Host for TableHost {
    type Shell = ActorShell;
    type Queue = QueueHandle;
    type Connection = Arc<dyn WorkerConnection>;
    type Reply = oneshot::Sender<CountedFetch>;

    fn name_of(queue: &QueueHandle) -> &QueueName {
        queue.name()
    }

    fn open_link(&mut self, session: SessionId) -> WorkerLink {
        let actor = FetchingSession { table: Weak::clone(&self.table), session };
        WorkerLink {
            worker: session.holder,
            session: session.number,
            to: start_actor(actor, MAILBOX_BOUNDED_BY_LEASES).recipient(),
            broken: CancellationToken::new(),
            labels: Arc::default(),
        }
    }

    fn with_labels(link: &WorkerLink, labels: &Arc<[String]>) -> WorkerLink {
        WorkerLink { labels: Arc::clone(labels), ..link.clone() }
    }

    fn is_live(&self, caller: &Caller) -> bool {
        self.access.is_live(caller)
    }

    fn is_short_of_memory(&self) -> bool {
        self.deliveries.is_short()
    }

    fn random(&mut self) -> u64 {
        self.rng.u64()
    }

    fn next_request(&mut self) -> RequestId {
        next_request()
    }
}

/// The actor of a session that fetches. It passes the events of queues to the table.
struct FetchingSession {
    table: Weak<TableState>,
    session: SessionId,
}

impl Actor for FetchingSession {
    type Context = Context<FetchingSession>;
}

impl Handler<FromQueue> for FetchingSession {
    type Result = ();

    fn handle(&mut self, FromQueue { queue, events }: FromQueue, _: &mut Self::Context) {
        if let Some(table) = self.table.upgrade().map(WorkerTable) {
            table.change(|workers, now| workers.receive(now.mono, self.session, &queue, events));
        }
    }
}
