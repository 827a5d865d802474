//! Holds the table of workers on the namespace's thread, and carries out its effects.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::future::join_all;
use tokio::sync::{Notify, mpsc, oneshot};
use windlass_core::connection_memory::{Account, ConnectionMemory};
use windlass_core::id::WorkerId;
use windlass_core::queue::{Command, Reply};
use windlass_core::requests::ApiError;
use windlass_core::time::{Mono, Now};
use windlass_core::wire::ReportResult;
use windlass_core::workers::{
    Effect, Event, Limits, LongLeases, PendingReport, Reservation, Timing, Workers,
};

use super::host::TableHost;
use crate::access::Access;
use crate::clock::Clock;
use crate::listener::LogLimiter;
use crate::queue::{Op, QueueHandle, QueueRegistry, next_request, stopping};
use crate::rng::Rng;
use crate::task;

/// The most expired reservations that wait for the Faktory port. The table repeats those that do not fit.
const EXPIRED_WAITING_MAX: usize = 1_024;

/// The table's state machine with the types of this server.
pub(crate) type Machine = Workers<TableHost>;

/// The dependencies and settings of a [`WorkerTable`].
pub struct WorkerTableParts {
    /// The queues.
    pub registry: QueueRegistry,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for worker ids and the weighted choice between queues.
    pub rng: Rng,
    /// Says whether a worker's token is still valid.
    pub access: Access,
    /// The namespace's memory for connections.
    pub memory: ConnectionMemory,
    /// The settings for leases.
    pub timing: Timing,
    /// The stored limits of single workers.
    pub limits: Limits,
}

/// A cheap handle to the table of workers, for the namespace's own thread.
#[derive(Clone)]
pub struct WorkerTable(pub(super) Rc<TableState>);

pub(super) struct TableState {
    machine: RefCell<Machine>,
    pub(super) registry: QueueRegistry,
    pub(super) clock: Clock,
    pub(super) timing: Timing,
    /// The time for which the next tick is planned.
    pub(super) tick_at: Cell<Mono>,
    /// Notified when the table needs a tick before that time.
    pub(super) needs_earlier_tick: Notify,
    expired: RefCell<Option<mpsc::Sender<Reservation>>>,
    deliveries: Account,
    false_patterns: LogLimiter,
}

impl WorkerTable {
    /// Creates the table, which expects the HTTP workers with long leases to return. It gets no ticks until
    /// it is [started](super::WorkerHandle::start).
    pub async fn recover(parts: WorkerTableParts) -> WorkerTable {
        let WorkerTableParts { registry, clock, rng, access, memory, timing, limits } = parts;
        let long_leases = registry.writer().read(LongLeases::read).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the lease times of HTTP workers, so their jobs may run again");
            LongLeases::default()
        });
        let queues = if long_leases.is_empty() { Vec::new() } else { registry.all() };
        let holders = join_all(queues.iter().map(|queue| queue.read(|queue, _| queue.lease_holders()))).await;
        let holders = queues
            .iter()
            .zip(holders)
            .flat_map(|(queue, holders)| holders.into_iter().flatten().map(|holder| (holder, queue.clone())));
        let table = WorkerTable(Rc::new_cyclic(|table| {
            let host = TableHost { table: table.clone(), access, deliveries: memory.deliveries(), rng };
            TableState {
                machine: RefCell::new(Workers::new(host, timing, limits)),
                registry,
                clock,
                timing,
                tick_at: Cell::default(),
                needs_earlier_tick: Notify::new(),
                expired: RefCell::default(),
                deliveries: memory.deliveries(),
                false_patterns: LogLimiter::default(),
            }
        }));
        table.change(|workers, now| workers.recover_long_leases(now, long_leases, holders));
        table
    }

    /// Returns the node's settings for leases.
    pub fn timing(&self) -> Timing {
        self.0.timing
    }

    /// Asks the table a question.
    pub fn read<T>(&self, question: impl FnOnce(&Machine) -> T) -> T {
        question(&self.0.machine.borrow())
    }

    /// Gives the table an input, and carries out the effects. The table asks AMQP connections about their
    /// consumers, so the caller must not hold the lock of the consumers.
    pub fn change<T>(&self, input: impl FnOnce(&mut Machine, Now) -> T) -> T {
        let result = input(&mut self.0.machine.borrow_mut(), self.0.clock.now());
        // An effect may give the table another input, so it must not be borrowed meanwhile.
        let next_effect = || self.0.machine.borrow_mut().next_effect();
        while let Some(effect) = next_effect() {
            self.carry_out(effect);
        }
        if self.read(Machine::next_deadline) < self.0.tick_at.get() {
            self.0.needs_earlier_tick.notify_one();
        }
        result
    }

    /// Carries out one effect. It must not call [`change`](WorkerTable::change), which would carry out the
    /// remaining effects one level deeper. Thousands of refused polls would then overflow the stack.
    fn carry_out(&self, effect: Effect<TableHost>) {
        let (machine, now) = (&self.0.machine, || self.0.clock.now().mono);
        match effect {
            Effect::Tell(queue, ops) => queue.tell(ops),
            Effect::Poll(session, queue, op) => {
                if queue.post(vec![op]).is_err() {
                    machine.borrow_mut().poll_refused(now(), session);
                }
            }
            Effect::Fetched(reply, fetched) => {
                let memory = self.0.deliveries.hold(fetched.iter().flatten().map(|it| it.job.weight()).sum());
                if let Err((Ok(jobs), _)) = reply.send((fetched, memory)) {
                    jobs.iter().for_each(|job| machine.borrow_mut().release(now(), &job.held));
                }
            }
            Effect::Close(connection) => connection.close(),
            Effect::Limit(connection, limit) => connection.limit(limit),
            Effect::Expired(reservation) => {
                if let Some(expired) = &*self.0.expired.borrow() {
                    let _ = expired.try_send(reservation);
                }
            }
            Effect::StoreLongLeases(write) => {
                let (written, table) = (self.0.registry.writer().write(vec![write], true), self.clone());
                task::spawn_local(async move {
                    let has_succeeded = written.await.is_ok();
                    table.change(|workers, _| workers.long_leases_stored(has_succeeded));
                });
            }
            Effect::Log(worker, name, event) => self.log(worker, &name, event),
        }
    }

    fn log(&self, worker: WorkerId, worker_name: &str, event: Event) {
        match event {
            Event::Connected(peer) => tracing::info!(%worker, worker_name, %peer, "worker connected"),
            Event::Back(peer) => tracing::info!(%worker, worker_name, %peer, "worker back"),
            Event::Away => tracing::info!(%worker, worker_name, "worker away"),
            Event::Left => tracing::info!(%worker, worker_name, "worker left"),
            Event::Lost { held, why } => tracing::warn!(%worker, worker_name, held, why, "worker lost"),
            Event::FalsePattern(kind) => {
                if let Some(suppressed) = self.0.false_patterns.pass() {
                    tracing::warn!(
                        worker = ?worker_name,
                        ?kind,
                        suppressed,
                        "a job kind of this worker contains * but is matched literally; * is a wildcard \
                         only as a whole dot-separated word, as in send.*"
                    );
                }
            }
        }
    }

    /// Returns the reservations as they expire. The receiver must report a failure for each.
    pub fn expired_reservations(&self) -> mpsc::Receiver<Reservation> {
        let (sender, receiver) = mpsc::channel(EXPIRED_WAITING_MAX);
        self.0.expired.replace(Some(sender));
        receiver
    }

    /// Sends the report that `begin` starts to its queue, and then the results to `reply`. The report is
    /// completed even if nobody waits for it any more.
    pub fn report(
        &self,
        begin: impl FnOnce(&mut Machine, Mono) -> PendingReport<QueueHandle>,
        reply: oneshot::Sender<Result<Vec<ReportResult>, ApiError>>,
    ) {
        let mut report = self.change(|workers, now| begin(workers, now.mono));
        let answered = report.valid.take().map(|(queue, outcomes)| {
            let (answer, answered) = oneshot::channel();
            let then = Box::new(move |result: Result<Reply, ApiError>| _ = answer.send(result));
            queue.post_or_refuse(Op::Ask(Command::Report { reply: next_request(), outcomes }, then));
            answered
        });
        let table = self.clone();
        task::spawn_local(async move {
            let answer = match answered {
                Some(answered) => {
                    answered.await.unwrap_or_else(|_| Err(stopping())).and_then(Reply::try_into)
                }
                None => Ok(Vec::new()),
            };
            let _ = reply.send(table.change(|workers, now| workers.end_report(now.mono, report, answer)));
        });
    }
}
