//! Passes the requests of HTTP workers to the table of workers. The checks that need no state, and the
//! conversion of jobs, run on the calling thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use windlass_core::access::Caller;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::{
    ApiError, ErrorCode, FetchJobs, Fetched, HeldLease, LeaseStatus, RenewLeases, Renewed, ReportOutcomes,
    ReportProgress, Timeouts, WorkRequest, WorkResponse, worker_from_text,
};
use windlass_core::wire::{LeaseRef, ReportResult};
use windlass_core::workers::{FetchedJob, Timing};

use super::fetch::PendingFetch;
use super::handle::Message;
use super::{WorkerHandle, WorkerTable, delivery};
use crate::access::Access;
use crate::clock::Clock;
use crate::queue::{Op, QueueHandle, QueueRegistry, busy, stopping};
use crate::rng::Rng;
use crate::task;

/// Serves the workers that use the HTTP API, from any thread.
pub struct HttpWorkers {
    /// The table of workers.
    pub workers: WorkerHandle,
    /// The queues.
    pub registry: QueueRegistry,
    /// Ends a waiting fetch when its token ends.
    pub access: Access,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for worker ids.
    pub rng: Rng,
    /// The settings for leases.
    pub timing: Timing,
    /// Cancelled when the node starts to shut down, which ends all waiting fetches.
    pub draining: CancellationToken,
}

/// The channel for the result of a request.
type Reply<T> = oneshot::Sender<Result<T, ApiError>>;

impl HttpWorkers {
    /// Handles a worker's request. Dropping the future of a fetch cancels the fetch.
    ///
    /// # Errors
    /// Returns `Invalid` for a bad request, `Busy`, `Unavailable`, or a queue's error. A stale lease is
    /// reported in the response and is not an error.
    pub(crate) async fn call(
        &self,
        caller: Arc<Caller>,
        request: WorkRequest,
    ) -> Result<WorkResponse, ApiError> {
        Ok(match request {
            WorkRequest::Fetch(fetch) => {
                WorkResponse::Fetch(self.access.hold(&caller, self.fetch(Arc::clone(&caller), fetch)).await?)
            }
            WorkRequest::Report(report) => WorkResponse::Report(self.report(caller, report).await?),
            WorkRequest::Heartbeat(leases) => WorkResponse::Heartbeat(self.heartbeat(caller, leases).await?),
            WorkRequest::Progress(progress) => WorkResponse::Progress(self.progress(caller, progress).await?),
            WorkRequest::Leave(leave) => {
                self.workers.call(move |workers, now| workers.leave(now.mono, &caller, leave)).await??;
                WorkResponse::Leave(())
            }
        })
    }

    /// Keeps all leases of HTTP workers for another lease time. A request that was refused unread may have
    /// been any worker's heartbeat.
    pub(crate) fn hold_leases(&self) {
        let until = self.clock.now().mono.plus_ms(self.timing.lease_ms);
        self.workers.http_held_until.fetch_max(until.0, Ordering::Relaxed);
    }

    /// Records that an HTTP worker is stopping, so that its loss does not count as a crash.
    pub(crate) async fn announce_stop(&self, caller: &Caller, id: &str) -> Result<(), ApiError> {
        let (caller, id) = (Arc::new(caller.clone()), parse_worker(id)?);
        self.workers.call(move |workers, _| workers.announce_stop(&caller, id)).await?
    }

    /// Records that the event loop of an HTTP or native worker is blocked.
    pub(crate) async fn announce_block(&self, caller: &Caller, id: &str) -> Result<(), ApiError> {
        let (caller, id) = (caller.clone(), parse_worker(id)?);
        self.workers.call(move |workers, now| workers.announce_block(now.mono, &caller, id)).await?
    }

    async fn fetch(&self, caller: Arc<Caller>, fetch: FetchJobs) -> Result<Fetched, ApiError> {
        check(&fetch)?;
        if self.draining.is_cancelled() {
            return Err(stopping());
        }
        let names: Vec<QueueName> = fetch.queues.iter().map(|(name, _)| name.clone()).collect();
        let queues = self.registry.open(&names).await?;
        let worker = fetch.worker.id.unwrap_or_else(|| WorkerId(self.rng.u128().to_be_bytes()));
        let lease_ms = fetch.lease_ms.unwrap_or(self.timing.lease_ms);
        let (reply, result) = oneshot::channel();
        // If the mailbox has no room for a cancellation, the fetch releases its jobs when it ends. Jobs that
        // it has already returned are then like those in a lost response.
        let send = |message: Message| _ = self.workers.mailbox.try_send(message);
        let pending = PendingFetch { id: Arc::default(), result: Some(result), send };
        let id = Arc::clone(&pending.id);
        let start: Message = Box::new(move |table| {
            let started = table
                .change(|workers, now| workers.fetch_over_http(now, &caller, worker, (fetch, queues), reply));
            started.into_iter().for_each(|started| _ = id.set(started));
        });
        self.workers.mailbox.send(start).await.map_err(|_| stopping())?;
        let jobs = self.draining.run_until_cancelled(pending.wait()).await.ok_or_else(stopping)??;
        let deliver = |FetchedJob { queue, job, held, attempt }: FetchedJob<QueueHandle>| {
            delivery(queue.name(), &job, held.lease.token, attempt)
        };
        let jobs = jobs.into_iter().map(deliver).collect();
        Ok(Fetched { worker, jobs, lease_ms, heartbeat_ms: self.timing.heartbeat_ms })
    }

    /// Records outcomes of one worker with a single command, so that they share a commit.
    async fn report(
        &self,
        caller: Arc<Caller>,
        report: ReportOutcomes,
    ) -> Result<Vec<ReportResult>, ApiError> {
        let run = move |table: &WorkerTable, reply| {
            let ReportOutcomes { worker, queue, outcomes, timeouts } = &report;
            let leases = outcomes.iter().map(|(id, token, _)| (queue, *id, *token));
            let unknown = table.change(|workers, _| workers.unknown_leases(&caller, *worker, leases));
            after_adopting(table, (caller, *timeouts), unknown, reply, |table, caller, reply| {
                table.report(|workers, now| workers.begin_http_report(now, caller, report), reply);
            });
        };
        self.workers.ask(run).await
    }

    async fn heartbeat(&self, caller: Arc<Caller>, request: RenewLeases) -> Result<Renewed, ApiError> {
        let RenewLeases { leases, timeouts } = request;
        let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        if leases.is_empty() || leases.len() > limits::HEARTBEAT_LEASES_MAX {
            return invalid(format!(
                "a heartbeat must list between 1 and {} leases",
                limits::HEARTBEAT_LEASES_MAX
            ));
        }
        let worker = leases[0].worker;
        if leases.iter().any(|held| held.worker != worker) {
            let text = "a heartbeat must list the leases of one worker only; send one heartbeat per worker";
            return invalid(text.to_owned());
        }
        let run = move |table: &WorkerTable, reply| {
            let listed = leases.iter().map(|held| (&held.lease.queue, held.lease.id, held.lease.token));
            let unknown = table.change(|workers, _| workers.unknown_leases(&caller, worker, listed));
            // The known leases must not expire while a slow queue is asked about the others.
            if !unknown.is_empty() {
                table.change(|workers, now| workers.heartbeat(now.mono, &caller, worker, &leases));
            }
            after_adopting(table, (caller, timeouts), unknown, reply, move |table, caller, reply| {
                let renewed =
                    table.change(|workers, now| workers.heartbeat(now.mono, caller, worker, &leases));
                let _ = reply.send(Ok(renewed));
            });
        };
        self.workers.ask(run).await
    }

    async fn progress(&self, caller: Arc<Caller>, progress: ReportProgress) -> Result<Renewed, ApiError> {
        let ReportProgress { lease, percent, message, timeouts } = progress;
        let LeaseRef { queue, id, token } = lease.lease.clone();
        let renewed = self.heartbeat(caller, RenewLeases { leases: vec![lease], timeouts }).await?;
        if let Some(queue) = self.registry.find(&queue).filter(|_| renewed.leases[0] != LeaseStatus::Lost) {
            queue
                .post(vec![Op::Tell(Command::Progress { id, token, percent, message })])
                .map_err(|_| busy())?;
        }
        Ok(renewed)
    }
}

/// Asks the queues about leases that the table does not know, lets it adopt the valid ones, and then calls
/// `then`. If a queue cannot answer, its error goes to `reply` instead.
fn after_adopting<T: 'static>(
    table: &WorkerTable,
    (caller, timeouts): (Arc<Caller>, Timeouts),
    unknown: Vec<HeldLease>,
    reply: Reply<T>,
    then: impl FnOnce(&WorkerTable, &Arc<Caller>, Reply<T>) + 'static,
) {
    if unknown.is_empty() {
        return then(table, &caller, reply);
    }
    let table = table.clone();
    task::spawn_local(async move {
        let adopting = async {
            for held in &unknown {
                let Some(queue) = table.0.registry.find(&held.lease.queue) else { continue };
                let Some(job) = queue.job(held.lease.id).await? else { continue };
                table.change(|workers, now| workers.adopt(now, (&caller, timeouts), held, (&queue, &job)))?;
            }
            Ok(())
        };
        match adopting.await {
            Ok(()) => then(&table, &caller, reply),
            Err(error) => _ = reply.send(Err(error)),
        }
    });
}

fn parse_worker(id: &str) -> Result<WorkerId, ApiError> {
    worker_from_text(id).map_err(|error| ApiError::new(ErrorCode::Invalid, error.0))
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
