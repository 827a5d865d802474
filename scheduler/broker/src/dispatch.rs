//! Executes the requests of the native and HTTP ports. It checks the caller's rights, calls the responsible
//! actors, and writes the audit log.
//!
//! A [`Dispatcher`] is a cheap handle that any thread can use. The rules of queues and schedules are
//! elsewhere, and this module only decides which actor handles a request.
//!
//! A caller that is limited to some queues must not learn anything about other queues. So the caller's
//! [`Grant`](windlass_core::access::Grant) is applied before anything is counted, summed or divided into
//! pages. `tests/protocols/access` checks this by comparing the responses of two nodes, one of which has
//! additional queues.

mod alerts;
pub mod authorization;
mod backend;
mod backup;
mod bulk;
mod cluster;
mod deletions;
mod execute;
mod failures;
mod history;
mod horizon;
mod jobs;
mod messages;
mod namespaces;
mod overview;
mod ownership;
mod request_limits;
mod restore;
mod schedule_runs;
mod series;
mod settings;
mod steps;
mod store;
mod streams;
mod test_clock;
mod updates;
mod usage;
mod wait_many;
mod workers;
mod workflows;

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio_util::task::TaskTracker;
use windlass_core::access::{Caller, Flag, Operation, Principal, Role};
use windlass_core::id::QueueName;
use windlass_core::job::JobSpec;
use windlass_core::limits;
use windlass_core::requests::{ApiError, ErrorCode, Request, Response, WorkRequest, WorkResponse, ops};
use windlass_core::store::{Room, Space};
use windlass_dashboard::RelayFigures;

pub use alerts::sender::start as start_alerts;
pub use bulk::BulkOperations;
pub use bulk::erasures::{Erasures, keep_erasing};
pub use history::History;
pub use request_limits::RequestLimits;
pub use workers::stored_worker_limits;

use crate::access::rights::refused;
use crate::access::{Access, Audit};
use crate::budgets::BudgetHandle;
use crate::clock::Clock;
use crate::cluster::{Cluster, Leadership};
use crate::dispatch::authorization::{check_work, count, describe};
use crate::listener::{ConnectionLimit, Tls};
use crate::queue::{QueueHandle, QueueRegistry, no_queue, stopping};
use crate::routing::Router;
use crate::schedules;
use crate::store::writer::StoreWriter;
use crate::workers::{HttpWorkers, WorkerHandle};

/// The traffic that a standby has forwarded, by the name of the protocol.
pub(crate) type RelaysByPort = Vec<(&'static str, RelayFigures)>;

/// The components of a node that the dispatcher needs to execute requests.
pub struct DispatcherParts {
    /// The queues.
    pub registry: QueueRegistry,
    /// Exchanges and bindings.
    pub router: Router,
    /// The table of workers.
    pub workers: WorkerHandle,
    /// The workers that fetch jobs over HTTP.
    pub http_workers: Arc<HttpWorkers>,
    /// Bulk operations and erasures.
    pub bulks: BulkOperations,
    /// Counts the connections of the Faktory port.
    pub faktory_connections: Arc<ConnectionLimit>,
    /// Authentication and access tokens.
    pub access: Access,
    /// The audit log.
    pub audit: Audit,
    /// The schedules.
    pub schedules: schedules::ScheduleHandle,
    /// The budgets.
    pub budgets: BudgetHandle,
    /// The cluster's membership.
    pub cluster: Cluster,
    /// Tracks which node owns each shard.
    pub leadership: Leadership,
    /// Returns the traffic that this node has forwarded as a standby.
    pub relays: Box<dyn Fn() -> RelaysByPort + Send + Sync>,
    /// The TLS settings of the ports, if TLS is enabled.
    pub tls: Option<Tls>,
    /// The store's writer, which provides the store's statistics.
    pub writer: StoreWriter,
    /// The node's clock.
    pub clock: Clock,
    /// Rates and history of the queues.
    pub history: History,
    /// The limits that the connections share, which also count the open native ones.
    pub budget: Arc<RequestLimits>,
    /// Permanent id of the node.
    pub node: String,
    /// Once set, every request fails with `Unavailable`.
    pub stopping: AtomicBool,
    /// Tracks the audited requests that are in flight, so that a shutdown can wait for their responses.
    pub changes: TaskTracker,
}

/// A cheap handle that executes requests from any thread. It does not keep the node alive. Once the node has
/// stopped, every request fails with `Unavailable`.
#[derive(Clone)]
pub struct Dispatcher {
    parts: Weak<DispatcherParts>,
    caller: Arc<Caller>,
}

impl Default for Dispatcher {
    /// Returns a handle without a node, on which every request fails with `Unavailable`.
    fn default() -> Dispatcher {
        Dispatcher { parts: Weak::new(), caller: Arc::new(Caller::process()) }
    }
}

impl Dispatcher {
    /// Creates a handle that executes requests with the unlimited rights of this process.
    pub fn new(parts: &Arc<DispatcherParts>) -> Dispatcher {
        Dispatcher { parts: Arc::downgrade(parts), caller: Arc::new(Caller::process()) }
    }

    /// Returns a handle to the same node that has the rights of `caller`.
    pub fn on_behalf_of(&self, caller: Arc<Caller>) -> Dispatcher {
        Dispatcher { parts: Weak::clone(&self.parts), caller }
    }

    /// Returns the parts of the node, unless it is stopping or has stopped.
    fn running(&self) -> Option<Arc<DispatcherParts>> {
        self.parts.upgrade().filter(|parts| !parts.stopping.load(Ordering::Relaxed))
    }

    /// Executes an operation. Dropping the future stops waiting, but does not cancel the operation.
    pub fn call<C: ops::Call>(
        &self,
        call: C,
    ) -> impl Future<Output = Result<C::Output, ApiError>> + Send + use<C> {
        futures_util::FutureExt::map(self.request(call.into()), |response| response?.output())
    }

    fn request(&self, request: Request) -> impl Future<Output = Result<Response, ApiError>> + Send + use<> {
        let parts = self.running();
        let caller = Arc::clone(&self.caller);
        async move {
            match parts {
                // A change can outlast the timeout of its client, and must still be audited.
                Some(parts) if Operation::of(&request).for_role(caller.grant.role).is_audited() => {
                    crate::poll::to_its_end(async move { parts.handle(&caller, request).await }).await
                }
                Some(parts) => parts.handle(&caller, request).await,
                None => Err(stopping()),
            }
        }
    }

    /// Executes the request of an HTTP worker. Dropping the future cancels a pending fetch.
    pub fn work(
        &self,
        request: WorkRequest,
    ) -> impl Future<Output = Result<WorkResponse, ApiError>> + Send + use<> {
        let parts = self.running();
        let caller = Arc::clone(&self.caller);
        async move {
            let Some(parts) = parts else { return Err(stopping()) };
            let allowed = if parts.access.is_live(&caller) {
                parts.access.check_current(&caller).and_then(|()| check_work(&caller, &request))
            } else {
                Err(ApiError::token_ended())
            };
            allowed.inspect_err(|error| {
                if error.code == ErrorCode::Denied {
                    refused(&parts.access, &caller, Operation::of_work(&request), "", error);
                }
            })?;
            // A waiting fetch must not keep the whole node alive.
            let workers = Arc::clone(&parts.http_workers);
            drop(parts);
            ownership::confirmed(workers.registry.writer(), workers.call(caller, request).await).await
        }
    }

    /// See [`DispatcherParts::answered`].
    pub async fn answered(&self) {
        if let Some(parts) = self.parts.upgrade() {
            parts.answered().await;
        }
    }

    /// Returns one message for each reason why the node refuses new work. The list is empty if the node
    /// accepts work.
    pub fn obstacles(&self) -> Vec<String> {
        self.parts.upgrade().map_or_else(|| vec![STOPPING.to_owned()], |parts| parts.obstacles())
    }
}

const STOPPING: &str = "the server is stopping";

impl DispatcherParts {
    /// Waits until every audited request has finished and its response has been passed to its connection. A
    /// connection that is closed gracefully afterwards still sends the response.
    pub async fn answered(&self) {
        self.changes.close();
        self.bulks.shut_down();
        self.changes.wait().await;
    }

    /// Makes every further request fail with `Unavailable`.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.router.stop_stream_readers();
    }

    /// Returns the [`obstacles`](DispatcherParts::obstacles) that also stop deliveries. A lack of space is
    /// not among them, because it only makes the node refuse new jobs.
    fn obstacles_to_delivery(&self) -> Vec<String> {
        let mut reasons = self.obstacles();
        if matches!(self.writer.room(), Room::Low | Room::Exhausted) && !has_failed(&self.writer) {
            let refusal = self.writer.trouble();
            reasons.retain(|reason| Some(reason) != refusal.as_ref());
        }
        reasons
    }

    fn obstacles(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if self.stopping.load(Ordering::Relaxed) {
            reasons.push(STOPPING.to_owned());
        }
        reasons.extend(self.writer.trouble());
        // If the store has failed, all queues have stopped too. Do not report them separately.
        if has_failed(&self.writer) {
            return reasons;
        }
        // The message does not name the queue, because the readiness check needs no authentication.
        if self.registry.all().iter().any(|queue| queue.figures().stopped.load(Ordering::Relaxed)) {
            reasons.push(
                "a queue has stopped writing to the store; see the server's log for the queue \
                 and the cause"
                    .to_owned(),
            );
        }
        reasons
    }

    /// Authorizes, executes and audits a request.
    async fn handle(&self, caller: &Caller, request: Request) -> Result<Response, ApiError> {
        let granted = caller.granted(Operation::of(&request));
        let caller = granted.as_ref().unwrap_or(caller);
        let operation = Operation::of(&request).for_role(caller.grant.role);
        // A shutdown waits until this guard is dropped, so an audited request is not interrupted. The
        // response is not lost either: the calling task passes it to the connection before the connection can
        // react to the shutdown.
        let _unanswered = operation.is_audited().then(|| self.changes.token());
        let target = if operation.is_audited() { describe(&request) } else { String::new() };
        let annotation = series::annotation_for(&request);
        // A caller with some queues must not mark the charts of the others.
        let annotation = annotation.filter(|(queue, _)| queue.is_some() || !caller.grant.is_limited());
        let result = match self.check(caller, &request).await {
            // Without the boxes, each of thousands of waits would have room for several copies of the future.
            Ok(()) if operation.has(Flag::Waits) => {
                self.access.hold(caller, Box::pin(self.execute(caller, request))).await
            }
            Ok(()) => {
                let _turn = if operation.has(Flag::Large) { self.budget.large_read().await } else { None };
                Box::pin(self.execute(caller, request)).await
            }
            Err(error) => {
                if error.code == ErrorCode::Denied {
                    refused(&self.access, caller, operation, &describe(&request), &error);
                }
                Err(error)
            }
        };
        if let (Some((queue, text)), Ok(_)) = (annotation, &result) {
            self.history.series.note(self.clock.now().wall, queue, text);
        }
        // Requests by this process itself are not audited, and their effects are fenced by their commits.
        if caller.principal == Principal::Process {
            return result;
        }
        let result = ownership::confirmed(&self.writer, result).await;
        let target = match &result {
            Ok(Response::Erasure(erasure)) => format!("erasure {}", erasure.id),
            _ => target,
        };
        // A request of an application that has changed nothing is not worth a write.
        if result.is_ok() || granted.is_none() && !operation.has(Flag::Audited) {
            self.audit.note(caller, operation, target, result.as_ref().map(count)).await;
        }
        if caller.grant.role == Role::Support {
            Box::pin(jobs::for_support(self, result)).await
        } else {
            result
        }
    }

    fn queue(&self, name: &QueueName) -> Result<QueueHandle, ApiError> {
        self.registry.find(name).ok_or_else(|| match self.router.stream_bounds(name) {
            Some(_) => ApiError::new(ErrorCode::NotFound, format!("{name} is a stream, not a queue")),
            None => no_queue(name),
        })
    }
}

/// Whether the store has stopped writing for good.
fn has_failed(writer: &StoreWriter) -> bool {
    writer.store().trouble().is_some() && writer.store().space() == Space::Ample
}

/// Checks the size of an enqueue request, and converts relative expiry times to absolute ones. Returns the
/// approximate size in bytes. The jobs themselves are validated by the queue.
pub fn accept_jobs(jobs: &mut [JobSpec], clock: &Clock) -> Result<usize, ApiError> {
    if jobs.is_empty() {
        return Err(ApiError::new(ErrorCode::Invalid, "the request contains no jobs"));
    }
    if jobs.len() > limits::BATCH_JOBS_MAX {
        let text = format!(
            "the request has {} jobs, but at most {} are allowed; send several requests",
            jobs.len(),
            limits::BATCH_JOBS_MAX
        );
        return Err(ApiError::new(ErrorCode::TooLarge, text));
    }
    let bytes = jobs.iter().map(|job| job.payload.data.len() + job.kind.len() + 128).sum();
    if bytes > BATCH_BYTES_MAX {
        let text = format!(
            "the jobs total {bytes} bytes, but the limit is {BATCH_BYTES_MAX}; split them \
             into several requests"
        );
        return Err(ApiError::new(ErrorCode::TooLarge, text));
    }
    if jobs.iter().any(|job| job.options.is_some()) {
        let now = clock.now().wall;
        jobs.iter_mut().for_each(|job| job.settle_expiry(now));
    }
    Ok(bytes)
}

/// The maximum total size of the jobs in one request. It is about as much as fits into a frame, and far below
/// the store's limit for a batch.
pub(crate) const BATCH_BYTES_MAX: usize = limits::FRAME_BYTES_MAX + limits::BATCH_JOBS_MAX * 128;

#[cfg(any(test, feature = "testing"))]
impl Dispatcher {
    /// Returns all queues.
    pub fn queues(&self) -> Vec<QueueHandle> {
        self.parts.upgrade().expect("the node is running").registry.all()
    }
}
