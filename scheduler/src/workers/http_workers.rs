//! Serves workers that use the HTTP API. Each is in the worker registry like a native worker, but has no
//! connection that shows whether it is alive.
//!
//! ```text
//!   POST fetch ──► HttpWorkers ──► Inbox::take ──Op::Fetch──► queue actors      responds with the jobs
//!   heartbeat ───► HttpWorkers ──► table                                        renews the listed leases
//!   ack, fail ───► HttpWorkers ──Op::Report──────────────────► queue actor      checked by its lease token
//!                  keeper: renews the leases in the table and ends the expired ones
//! ```
//!
//! Requests and responses can be lost, so heartbeats must list each lease explicitly. If a worker never
//! received a job, its heartbeats omit that lease, and the job is released without using an attempt.
//!
//! A worker belongs to the access token that it registered with. No other token may act for it. When its
//! token expires or is revoked, it is removed unless it soon presents another one.
//!
//! Only the times of long leases survive a restart. When a worker presents an unknown lease, it is checked
//! against its queue and the worker is registered again.

mod expiry;
mod long_leases;
mod registration;
mod reports;
mod table;

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler, Message};
use futures_util::FutureExt;
use futures_util::future::select;
use tokio_util::sync::CancellationToken;
use windlass_core::access::Caller;
use windlass_core::connection_memory::ConnectionMemory;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::job::JobState;
use windlass_core::limits;
use windlass_core::queue::{Command, Kinds};
use windlass_core::requests::{
    ApiError, ErrorCode, FetchJobs, Fetched, HeldLease, LeaseStatus, Leave, RenewLeases, Renewed,
    ReportOutcomes, ReportProgress, Timeouts, WorkRequest, WorkResponse, worker_from_text, worker_to_text,
};
use windlass_core::time::Mono;
use windlass_core::wire::{Delivery, LeaseRef};

use self::table::{HttpLease, HttpTable, HttpWorker, KnownWorker, key};
use super::inbox::{Inbox, JobRequest, OnEvent, TakenJob};
use super::keeper::{keep, renew};
use super::labels;
use super::outbound::{Outbound, Subscribed, delivery};
use super::worker_registry::WorkerRegistry;
use crate::access::Access;
use crate::clock::Clock;
use crate::queue::{Op, QueueRegistry, WorkerEvent, busy, stopping};
use crate::rng::Rng;
use crate::store::writer::StoreWriter;
use crate::task;

/// A fetch returns without jobs this long after its wait, if its leases are still not durable. The libraries
/// give up after 10 s, and jobs must not be sent to a client that has gone.
const FETCH_OVERRUN: Duration = Duration::from_secs(7);
/// How often the fetch of a worker at an operator's limit checks whether a job has ended.
const LIMIT_POLL: Duration = Duration::from_millis(20);
/// The dependencies and settings of [`HttpWorkers`].
#[derive(Clone)]
pub(crate) struct HttpWorkersParts {
    /// The queues.
    pub registry: QueueRegistry,
    /// The worker registry.
    pub hub: WorkerRegistry,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for worker ids and the weighted choice between queues.
    pub rng: Rng,
    /// The heartbeat interval that is recommended to workers, in milliseconds.
    pub heartbeat_ms: u64,
    /// Time without a request after which a worker is lost, in milliseconds, unless it requested another
    /// lease time.
    pub lease_ms: u64,
    /// Cancelled when the node starts to shut down, which ends all waiting fetches.
    pub draining: CancellationToken,
    /// The access control, used to check whether a worker's access token is still valid.
    pub access: Access,
    /// The namespace's memory for connections.
    pub memory: ConnectionMemory,
}

/// A cheap handle to the HTTP workers, usable from any thread.
#[derive(Clone)]
pub(crate) struct HttpWorkers {
    inner: Arc<HttpWorkersShared>,
}

struct HttpWorkersShared {
    parts: HttpWorkersParts,
    inboxes: Addr<InboxOpener>,
    opened_at: Mono,
    table: Mutex<HttpTable>,
    /// Serialises registration, so that concurrent first requests of a worker register it only once.
    registration_lock: tokio::sync::Mutex<()>,
}

/// The sender of a request.
#[derive(Clone, Copy)]
struct Sender<'a> {
    caller: &'a Arc<Caller>,
    timeouts: Timeouts,
}

/// Opens inboxes on behalf of HTTP threads, because an inbox must be created on the arbiter.
struct InboxOpener;

#[derive(Message)]
#[rtype(result = "Inbox")]
struct OpenInbox(Arc<Outbound>, WorkerId, Rng, OnEvent);

impl Actor for InboxOpener {
    type Context = Context<InboxOpener>;
}

impl Handler<OpenInbox> for InboxOpener {
    type Result = actix::MessageResult<OpenInbox>;

    fn handle(&mut self, open: OpenInbox, _: &mut Self::Context) -> Self::Result {
        let OpenInbox(link, worker, rng, on_event) = open;
        let inbox = Inbox::open(worker, link.session, link.broken.clone(), rng, on_event);
        actix::MessageResult(inbox)
    }
}

impl HttpWorkers {
    /// Creates an empty worker table and starts its lease keeper. Must be called on the arbiter.
    pub(crate) fn open(parts: HttpWorkersParts) -> HttpWorkers {
        let (clock, lease_ms) = (parts.clock.clone(), parts.lease_ms);
        let (table, registration_lock) = (Mutex::default(), tokio::sync::Mutex::default());
        let inner = Arc::new(HttpWorkersShared {
            parts,
            inboxes: InboxOpener.start(),
            opened_at: clock.now().mono,
            table,
            registration_lock,
        });
        let owner = Arc::downgrade(&inner);
        task::guarded(
            "renew the leases of HTTP workers",
            keep(move || Some(HttpWorkers { inner: owner.upgrade()? }), clock, lease_ms),
        );
        let workers = HttpWorkers { inner };
        task::guarded("recover long leases", workers.clone().recover_long_leases());
        workers
    }

    fn parts(&self) -> &HttpWorkersParts {
        &self.inner.parts
    }

    pub(crate) fn writer(&self) -> &StoreWriter {
        self.parts().registry.writer()
    }

    /// Locks the table. The lock is held for a few map operations and never across an await.
    fn table(&self) -> MutexGuard<'_, HttpTable> {
        self.inner.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a worker's request. Dropping the future of a fetch cancels the fetch.
    ///
    /// # Errors
    /// Returns `Invalid` for a bad request, `Busy`, `Unavailable`, or a queue's error. A stale lease is
    /// reported in the response and is not an error.
    pub(crate) async fn call(
        &self,
        caller: &Arc<Caller>,
        request: WorkRequest,
    ) -> Result<WorkResponse, ApiError> {
        let sender = |timeouts| Sender { caller, timeouts };
        Ok(match request {
            WorkRequest::Fetch(fetch) => {
                let fetching = self.fetch(sender(fetch.timeouts), fetch);
                WorkResponse::Fetch(self.parts().access.hold(caller, fetching).await?)
            }
            WorkRequest::Report(ReportOutcomes { worker, queue, outcomes, timeouts }) => {
                WorkResponse::Report(self.report(sender(timeouts), worker, queue, outcomes).await?)
            }
            WorkRequest::Heartbeat(RenewLeases { leases, timeouts }) => {
                WorkResponse::Heartbeat(self.heartbeat(sender(timeouts), leases).await?)
            }
            WorkRequest::Progress(it) => {
                WorkResponse::Progress(self.progress(sender(it.timeouts), it).await?)
            }
            WorkRequest::Leave(Leave { worker, crash }) => {
                return self.leave(caller, worker, crash).await.map(WorkResponse::Leave);
            }
        })
    }

    async fn progress(&self, sender: Sender<'_>, progress: ReportProgress) -> Result<Renewed, ApiError> {
        let ReportProgress { lease, percent, message, .. } = progress;
        let handle = self.parts().registry.find(&lease.lease.queue);
        let (id, token) = (lease.lease.id, lease.lease.token);
        let renewed = self.heartbeat(sender, vec![lease]).await?;
        if let Some(handle) = handle.filter(|_| renewed.leases[0] != LeaseStatus::Lost) {
            handle
                .post(vec![Op::Tell(Command::Progress { id, token, percent, message })])
                .map_err(|_| busy())?;
        }
        Ok(renewed)
    }

    async fn fetch(&self, sender: Sender<'_>, fetch: FetchJobs) -> Result<Fetched, ApiError> {
        check(&fetch)?;
        let FetchJobs { worker: info, queues, strict, count, wait_ms, lease_ms, free_slots, .. } = fetch;
        let names: Vec<QueueName> = queues.iter().map(|(name, _)| name.clone()).collect();
        let handles = self.parts().registry.open(&names).await?;
        let queues = handles.into_iter().zip(queues).map(|(handle, (_, weight))| (handle, weight)).collect();
        let id = info.id.unwrap_or_else(|| WorkerId(self.parts().rng.u128().to_be_bytes()));
        let kinds = Kinds::new(&info.kinds);
        let labels = labels::read(info.labels.clone())?;
        let worker = self.find_or_register(sender, id, Some(info)).await?;
        let _place = worker.fetches.try_acquire().map_err(|_| {
            let max = limits::FETCHES_WAITING_MAX;
            let text =
                format!("this worker has reached its limit of {max} fetches at once; wait for one of them");
            ApiError::new(ErrorCode::Busy, text)
        })?;
        let lease_ms = lease_ms.unwrap_or(self.parts().lease_ms);
        let memory = Some(self.parts().memory.deliveries());
        let request = JobRequest { queues, strict, count, kinds, labels, memory };
        let wait = Duration::from_millis(self.wait_ms_of(id, wait_ms, lease_ms));
        let taking = self.take(&worker, request, free_slots, wait, lease_ms);
        let taken = tokio::time::timeout(wait + FETCH_OVERRUN, taking);
        let jobs = tokio::select! {
            biased;
            () = self.parts().draining.cancelled() => return Err(stopping()),
            () = worker.link.broken.cancelled() => return Err(wait_interrupted()),
            jobs = taken => jobs.unwrap_or_default(),
        };
        let heartbeat_ms = self.parts().heartbeat_ms;
        Ok(Fetched { worker: id, jobs, lease_ms, heartbeat_ms })
    }

    /// Shortens the wait of a worker that may have missed a delivery. Its next fetch then shows in time that
    /// it is alive.
    fn wait_ms_of(&self, worker: WorkerId, wait_ms: u64, lease_ms: u64) -> u64 {
        let table = self.table();
        let may_have_missed =
            |known: &KnownWorker| known.is_resuming() || known.lists_leases && table.leases.is_holder(worker);
        if table.workers.get(&worker).is_some_and(may_have_missed) {
            wait_ms.min(lease_ms / 2)
        } else {
            wait_ms
        }
    }

    /// Fetches jobs for a worker, after its earlier fetches have finished.
    async fn take(
        &self,
        worker: &HttpWorker,
        mut request: JobRequest,
        free_slots: u32,
        wait: Duration,
        lease_ms: u64,
    ) -> Vec<Delivery> {
        let over = tokio::time::sleep(wait);
        let _turn = worker.turn.lock().await;
        self.record_activity(worker.id, Some(lease_ms));
        self.store_new_lease_time(worker.id, lease_ms);
        let link = &worker.link;
        request.queues.iter().for_each(|(queue, _)| link.touch(queue));
        if self.table().workers.get(&worker.id).is_some_and(KnownWorker::is_resuming) {
            renew(request.queues.iter().map(|(queue, _)| (worker.id, queue.clone())).collect());
        }
        let queues = request.queues.iter().map(|(queue, weight)| (queue.name().clone(), *weight)).collect();
        let labels = Arc::clone(&request.labels);
        link.subscribe(Subscribed { queues, strict: request.strict, labels });
        let limits = self.parts().registry.worker_limits();
        let room = || limits.room(&worker.id, || link.held_count());
        while room() == 0 && tokio::time::Instant::now() < over.deadline() {
            tokio::time::sleep(LIMIT_POLL).await;
        }
        let changed = limits.changed(&worker.id, limits.of(&worker.id));
        request.count = request.count.min(room());
        link.set_free_slots(request.count.max(free_slots.min(room())));
        let taken = worker.inbox.take(&request, select(pin!(over), pin!(changed)).map(drop)).await;
        link.set_free_slots(0);
        let given = |TakenJob { queue, job, token, attempt }| delivery(queue.name(), &job, token, attempt);
        taken.into_iter().map(given).collect()
    }

    /// Records activity of a worker, and updates its lease duration if `lease_ms` is given. Returns the
    /// current lease duration.
    fn record_activity(&self, worker: WorkerId, lease_ms: Option<u64>) -> u64 {
        let now = self.parts().clock.now().mono;
        let mut table = self.table();
        let Some(known) = table.workers.get_mut(&worker) else { return self.parts().lease_ms };
        (known.last_active, known.last_request) = (now, now);
        known.worker.link.record_activity(now);
        known.lease_ms = lease_ms.unwrap_or(known.lease_ms);
        known.lease_ms
    }

    /// Returns the worker's lease duration: how long the worker or any of its leases may go without a
    /// heartbeat.
    fn lease_ms_of(&self, worker: WorkerId) -> u64 {
        self.table().workers.get(&worker).map_or(self.parts().lease_ms, |known| known.lease_ms)
    }

    async fn heartbeat(&self, sender: Sender<'_>, leases: Vec<HeldLease>) -> Result<Renewed, ApiError> {
        let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        if leases.is_empty() || leases.len() > limits::HEARTBEAT_LEASES_MAX {
            return invalid(format!(
                "a heartbeat must list between 1 and {} leases",
                limits::HEARTBEAT_LEASES_MAX
            ));
        }
        if leases.iter().any(|held| held.worker != leases[0].worker) {
            return invalid(
                "a heartbeat must list the leases of one worker only; send one heartbeat per worker"
                    .to_owned(),
            );
        }
        let (statuses, lease_ms) = self.renew_leases(sender, &leases).await?;
        if statuses.iter().any(|status| *status != LeaseStatus::Lost) {
            self.table().workers.entry(leases[0].worker).and_modify(|known| known.lists_leases = true);
        }
        Ok(Renewed { leases: statuses, lease_ms })
    }

    /// Renews leases of one worker, and returns the status of each lease and the lease duration. If the
    /// worker belongs to another access token, all leases are reported as lost.
    async fn renew_leases(
        &self,
        sender: Sender<'_>,
        leases: &[HeldLease],
    ) -> Result<(Vec<LeaseStatus>, u64), ApiError> {
        let Ok(worker) = leases.first().map_or(Ok(None), |held| self.find(sender.caller, &held.worker))
        else {
            return Ok((vec![LeaseStatus::Lost; leases.len()], self.parts().lease_ms));
        };
        let lease_ms = worker.map_or(self.parts().lease_ms, |worker| self.record_activity(worker.id, None));
        let now = self.parts().clock.now().mono;
        let mut statuses: Vec<Option<LeaseStatus>> = {
            let mut table = self.table();
            leases.iter().map(|held| table.renew(held.worker, &held.lease, now, lease_ms)).collect()
        };
        for (held, statuses) in leases.iter().zip(&mut statuses) {
            if statuses.is_none() {
                *statuses = Some(self.look_up(sender, held).await?);
            }
        }
        Ok((statuses.into_iter().map(|statuses| statuses.unwrap_or(LeaseStatus::Lost)).collect(), lease_ms))
    }

    /// Asks the queue about a lease that is not in the HTTP lease table. If the lease is valid, registers it
    /// and its worker.
    async fn look_up(&self, sender: Sender<'_>, held: &HeldLease) -> Result<LeaseStatus, ApiError> {
        let HeldLease { worker, lease } = held;
        let Some(handle) = self.parts().registry.find(&lease.queue) else { return Ok(LeaseStatus::Lost) };
        let id = lease.id;
        let view = handle.job(id).await?;
        let good = view.filter(|view| {
            view.state == JobState::Running
                && view
                    .attempts
                    .last()
                    .is_some_and(|run| run.token == Some(lease.token) && run.worker == *worker)
        });
        let Some(view) = good else { return Ok(LeaseStatus::Lost) };
        let registered = match self.find_or_register(sender, *worker, None).await {
            Err(error) if error.code == ErrorCode::Denied => return Ok(LeaseStatus::Lost),
            registered => registered?,
        };
        registered.link.touch(&handle);
        registered.link.hold(&lease.queue, [lease.token]);
        registered.inbox.attach(&handle);
        let now = self.parts().clock.now();
        let elapsed_ms = view.attempts.last().map_or(0, |run| now.wall.since_ms(run.started_at));
        let about = HttpLease::resumed(
            now.mono,
            view.timeout_ms.filter(|_| sender.timeouts == Timeouts::Server),
            elapsed_ms,
        );
        let lease_ms = self.record_activity(*worker, None);
        let mut table = self.table();
        table.hold(*worker, handle.clone(), lease, about, now.mono, lease_ms);
        if view.cancel_requested {
            table.cancel(&key(lease));
        }
        drop(table);
        renew(vec![(*worker, handle)]);
        Ok(if view.cancel_requested { LeaseStatus::Cancelled } else { LeaseStatus::Held })
    }

    /// Records that a worker is stopping, so that its loss does not count as a crash.
    pub(crate) fn announce_stop(&self, caller: &Caller, id: &str) -> Result<(), ApiError> {
        let id = worker_from_text(id).map_err(|error| ApiError::new(ErrorCode::Invalid, error.0))?;
        let worker =
            self.find(&Arc::new(caller.clone()), &id).ok().flatten().ok_or_else(|| unknown_worker(id))?;
        worker.link.announce_stop(id);
        worker.link.set_quiet(true);
        Ok(())
    }

    /// Records that the event loop of an HTTP or native worker is blocked.
    pub(crate) fn announce_block(&self, caller: &Caller, id: &str) -> Result<(), ApiError> {
        let id = worker_from_text(id).map_err(|error| ApiError::new(ErrorCode::Invalid, error.0))?;
        self.parts().hub.mark_blocked(caller, &id).ok_or_else(|| unknown_worker(id))?;
        // The worker has stopped fetching, but must stay in the list.
        self.record_activity(id, None);
        Ok(())
    }

    /// Updates the lease table from a queue's event for a worker.
    fn note(&self, id: WorkerId, queue: &QueueName, event: &WorkerEvent) {
        let now = self.parts().clock.now().mono;
        let lease = |id, token| LeaseRef { queue: queue.clone(), id, token };
        let mut table = self.table();
        match event {
            WorkerEvent::Deliver { jobs, .. } => {
                let known = table
                    .workers
                    .get(&id)
                    .map(|known| (Arc::clone(&known.worker), known.lease_ms, known.timeouts));
                let Some((worker, lease_ms, timeouts)) = known else { return };
                let Some(handle) = self.parts().registry.find(queue) else { return };
                worker.link.hold(queue, jobs.iter().map(|(_, token, _)| *token));
                for (job, token, _) in jobs {
                    let about = HttpLease::delivered(now, job, timeouts);
                    table.hold(id, handle.clone(), &lease(job.id, *token), about, now, lease_ms);
                }
            }
            WorkerEvent::CancelRun { id, token } => table.cancel(&key(&lease(*id, *token))),
            WorkerEvent::LeaseEnded { id: job, token } => table.end(id, &lease(*job, *token)),
            WorkerEvent::WakeUp => {}
        }
    }
}

fn unknown_worker(id: WorkerId) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no HTTP worker {}", worker_to_text(id)))
}

fn check(fetch: &FetchJobs) -> Result<(), ApiError> {
    let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
    let queues = &fetch.queues;
    if queues.is_empty() || queues.len() > limits::WORKER_QUEUES_MAX {
        return invalid(format!("a fetch must list between 1 and {} queues", limits::WORKER_QUEUES_MAX));
    }
    if fetch.count == 0 || fetch.count > limits::FETCH_JOBS_MAX {
        return invalid(format!("count must be between 1 and {}", limits::FETCH_JOBS_MAX));
    }
    if fetch.wait_ms > limits::FETCH_WAIT_MS_MAX {
        return invalid(format!(
            "wait_ms must not exceed {}; to wait longer, fetch again",
            limits::FETCH_WAIT_MS_MAX
        ));
    }
    let asked = limits::LEASE_MS_ASKED_MIN..=limits::LEASE_MS_ASKED_MAX;
    if fetch.lease_ms.is_some_and(|ms| !asked.contains(&ms)) {
        return invalid(format!("lease_ms must be between {} and {}", asked.start(), asked.end()));
    }
    Ok(())
}

/// Returns the error for a waiting request whose worker was lost or whose server is shutting down.
fn wait_interrupted() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "the request was interrupted while it was waiting; send it again")
}
