//! Registers an AMQP connection in the table of workers. The table lists it, renews the leases of its
//! consumers, and closes it when it misses its heartbeats.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::CancellationToken;
use windlass_broker::queue::QueueHandle;
use windlass_broker::queue::consumers::{ClientInfo, Consumers, QueueOps};
use windlass_broker::workers::{WorkerConnection, WorkerTable};
use windlass_core::access::Caller;
use windlass_core::id::WorkerId;
use windlass_core::workers::ids::amqp_holder;
use windlass_core::workers::{Arrival, Connection, Details, Fetch, FetchedJob, Liveness, SessionId, Usage};

use crate::state::AmqpState;

/// A connection's entry in the table of workers.
pub(super) struct AmqpWorker {
    session: OpenSession,
    connection: Arc<AmqpConnection>,
    is_named: bool,
}

/// Closes a session of the table when it is dropped.
struct OpenSession(WorkerTable, SessionId);

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.0.change(|workers, now| workers.close(now.mono, self.1, true));
    }
}

struct AmqpConnection {
    consumers: Consumers,
    number: u32,
    silent: CancellationToken,
    is_unread: AtomicBool,
}

impl AmqpWorker {
    pub(super) fn register(
        state: &AmqpState,
        number: u32,
        (caller, client): (&Arc<Caller>, &ClientInfo),
        heartbeat_s: u16,
    ) -> AmqpWorker {
        let (consumers, silent) = (state.consumers().clone(), CancellationToken::new());
        let connection =
            Arc::new(AmqpConnection { consumers, number, silent, is_unread: AtomicBool::new(false) });
        let ClientInfo { name, host, library, is_named, .. } = client.clone();
        let arrival = Arrival {
            holder: amqp_holder(number, 0),
            details: Details { name, host, client: library, ..Details::default() },
            liveness: Liveness::amqp(u64::from(heartbeat_s) * 1_000),
            caller: Arc::clone(caller),
            connection: Some(Arc::clone(&connection) as _),
        };
        let workers = state.parts().workers.clone();
        let opened = workers.change(|workers, now| workers.open(now, arrival));
        let (session, _) = opened.expect("no other open connection has this number");
        AmqpWorker { session: OpenSession(workers, session), connection, is_named }
    }

    /// Returns a token that is cancelled when the client has missed its heartbeats.
    pub(super) fn silent(&self) -> CancellationToken {
        self.connection.silent.clone()
    }

    /// Records that the client has sent data, or that the server cannot tell.
    pub(super) fn record_activity(&self) {
        let OpenSession(workers, session) = &self.session;
        workers.change(|workers, now| workers.record_activity(now.mono, *session));
    }

    /// Says whether the connection's task is working instead of waiting for the socket.
    pub(super) fn set_busy(&self, is_busy: bool) {
        self.connection.is_unread.store(is_busy, Ordering::Relaxed);
    }

    /// Records that the connection has a consumer. It is renamed to `name`, unless its client has chosen one.
    pub(super) fn start_consuming(&self, name: Option<&str>) {
        let (OpenSession(workers, session), name) = (&self.session, name.filter(|_| !self.is_named));
        workers.change(|workers, _| workers.start_consuming(*session, name.map(str::to_owned)));
    }

    /// Leases the next ready job of a queue to `holder`, without waiting for one.
    pub(super) async fn fetch_one(
        &self,
        holder: WorkerId,
        queue: &QueueHandle,
    ) -> Option<FetchedJob<QueueHandle>> {
        let workers = &self.session.0;
        let session =
            OpenSession(workers.clone(), workers.change(|workers, _| workers.open_for_fetch(holder))?);
        let (queues, (kinds, labels)) = (vec![(queue.clone(), 1)], Default::default());
        let request = Fetch { queues, strict: true, count: 1, kinds, labels, wait_ms: 0 };
        workers.fetch(session.1, request).await.ok()?.pop()
    }
}

impl Connection<QueueHandle> for AmqpConnection {
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)> {
        self.consumers.table().holders(self.number)
    }

    fn usage(&self) -> Option<Usage> {
        self.consumers.table().usage(self.number)
    }

    fn is_unread(&self) -> bool {
        self.is_unread.load(Ordering::Relaxed)
    }
}

impl WorkerConnection for AmqpConnection {
    fn close(&self) {
        self.silent.cancel();
    }

    fn limit(&self, limit: Option<u32>) {
        let mut ops = QueueOps::default();
        self.consumers.table().limit_connection(self.number, limit, &mut ops);
        ops.send();
    }
}
