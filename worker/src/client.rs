//! The client, which enqueues jobs, waits for results and manages the server. All clones of a client share
//! one connection.
//!
//! ```text
//!   Client (clones) ──Submit──► ConnectionLoop ──frames──► server
//!      ▲    limit: jobs, bytes     │ Calls: pending requests, batched into frames
//!      └───────── responses ◄──────┘
//! ```

mod admin;
mod backup;
mod batch_handle;
mod builder;
pub(crate) mod calls;
mod duplicate;
mod enqueue_many;
mod follower;
mod hooks;
mod job_handle;
mod outbox_checks;
mod pending_limit;
mod rendezvous;
mod retries;
mod settings;
mod signals;
mod spread;
mod workflow_handle;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::ops::Call;
use windlass_protocol::requests::{EnqueueOutcome, Enqueued, ErrorCode, JobView, Request, Response, ops};
use windlass_protocol::wire::Token;

pub use admin::{IntoSchedule, Schedule};
pub use backup::Backup;
pub use batch_handle::BatchHandle;
pub use builder::ClientBuilder;
pub use enqueue_many::{EnqueueMany, EnqueueManyError, EnqueueSummary};
pub use follower::Follower;
pub(crate) use hooks::Hooks;
pub use job_handle::JobHandle;
pub(crate) use retries::PausedTimeouts;
pub use signals::{KeyHandle, SignalOptions};
pub use workflow_handle::WorkflowHandle;

use crate::connection::connection_loop::CallInbox;
use crate::context::RunningJob;
use crate::error::Error;
use crate::job::{IntoJob, new_id, wire_bytes};
use crate::log;
use crate::spans::Span;
use builder::not_connected;
use calls::{ReturnedJobs, Submit};
use pending_limit::PendingLimit;
use spread::Spread;

/// Default limit on the number of jobs that wait for the server's response. See [`ClientBuilder::buffer`].
pub const BUFFER_JOBS_DEFAULT: usize = 100_000;
/// Default limit on the total size, in bytes, of the jobs that wait for the server's response. See
/// [`ClientBuilder::buffer`].
pub const BUFFER_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// Default time that requests wait for an unreachable server. It is longer than a restart or a fail-over
/// takes. See [`ClientBuilder::give_up_after`].
pub const GIVE_UP_AFTER_DEFAULT: Duration = Duration::from_secs(60);
/// Maximum time that [`Client::close`] waits for pending requests. It is a little less than the 30 s that
/// container platforms give a process to exit.
pub const CLOSE_MAX: Duration = Duration::from_secs(25);
/// The disconnect reason when the client itself closed the connection.
pub(crate) const CLOSED: &str = "the client is closed";
/// Capacity of the channel from callers to the connection loop. Callers wait while it is full.
const INBOX_CALLS: usize = 4_096;
/// The number of bytes that a request without jobs counts towards the buffer limit.
const CALL_BYTES: usize = 256;
/// When a request waits for a job with a timeout, the client waits this much longer for the server's
/// response.
const WAIT_SLACK: Duration = Duration::from_secs(5);

/// Timeout for fetching a job's details in order to add them to an error.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of jobs that are read at a time to explain a timeout.
const LOOKUPS_MAX: usize = 64;

/// The state of a client's connection, returned by [`Client::connection`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Connection {
    /// The client is connected.
    Up {
        /// The name and version of the server.
        server: String,
        /// The address of the server.
        address: SocketAddr,
    },
    /// The client is not connected. Enqueued jobs are buffered, up to the [limit](ClientBuilder::buffer).
    Away {
        /// Why the client is not connected.
        reason: String,
    },
}

impl Connection {
    /// Returns `true` if the client is connected.
    pub fn is_up(&self) -> bool {
        matches!(self, Connection::Up { .. })
    }
}

/// An event on a connection. See [`ClientBuilder::on_event`] and
/// [`WorkerBuilder::on_event`](crate::WorkerBuilder::on_event).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionEvent {
    /// A server accepted the connection. If this event repeats without a `Lost` event in between, the
    /// connection was redirected to the node that owns the queues.
    Connected {
        /// The name and version of the server.
        server: String,
        /// The address of the server.
        address: SocketAddr,
    },
    /// The connection was lost or closed.
    Lost {
        /// Why the connection ended.
        reason: String,
    },
    /// A connection attempt failed and will be retried.
    Unreachable {
        /// Why the attempt failed.
        reason: String,
        /// The number of failed attempts since the connection was lost.
        attempts: u32,
    },
    /// The server responded to a worker's report of a job's outcome.
    Reported {
        /// The job's queue.
        queue: QueueName,
        /// The job's id.
        id: JobId,
        /// The lease token that was sent with the report.
        token: Token,
        /// Why the server rejected the report, such as [`ErrorCode::StaleLease`], or `None` if it recorded
        /// the outcome.
        refused: Option<ErrorCode>,
    },
}

/// The application's optional callback for connection events.
#[derive(Clone, Default)]
pub(crate) struct EventSink(Option<Arc<OnEvent>>);

type OnEvent = dyn Fn(&ConnectionEvent) + Send + Sync;

impl EventSink {
    pub(crate) fn new(sink: impl Fn(&ConnectionEvent) + Send + Sync + 'static) -> EventSink {
        EventSink(Some(Arc::new(sink)))
    }

    /// Passes an event to the callback. The event is only built if a callback is set, because there is an
    /// event for every job.
    pub(crate) fn emit(&self, event: impl FnOnce() -> ConnectionEvent) {
        // The callback runs in the connection's task, which a panic would end.
        if let Some(sink) = &self.0
            && std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| sink(&event()))).is_err()
        {
            log::error!("the callback of on_event has panicked");
        }
    }
}

crate::log::opaque_debug!(EventSink);

/// A connection to a Windlass server. Cloning is cheap, and all clones share the connection.
///
/// Requests are pipelined, and concurrent enqueues to the same queue are batched into one frame.
///
/// If the connection is lost, the client reconnects automatically, to the next server if it knows several
/// (see [Servers](crate#servers)), and resends the requests that had no response. A resent enqueue does not
/// create a second job, because the client generates the ids and all servers of a cluster share their queues.
/// Requests that could take effect twice are not resent; they fail with [`Error::AnswerLost`]. These are the
/// requests that retry jobs, trigger a schedule, start a bulk operation or a backup, create a token, drain a
/// node without naming it, or delete something.
#[derive(Debug, Clone)]
pub struct Client {
    /// The connection. If the client spreads its jobs, it is that of the first namespace.
    shared: Arc<Shared>,
    spread: Option<Arc<Spread>>,
    hooks: Hooks,
    /// The job whose [`JobCtx::client`](crate::JobCtx::client) this is.
    job: Weak<RunningJob>,
}

#[derive(Debug)]
struct Shared {
    submit: mpsc::Sender<Submit>,
    pending_limit: PendingLimit,
    connection: Arc<watch::Sender<Connection>>,
    /// Whether this client uses a worker's connection, which only the worker can close.
    is_workers: bool,
    /// Limits the waits that read their job after a timeout, because thousands can time out together.
    lookups: Semaphore,
    /// Lets a thread outside any runtime start a task.
    runtime: Option<tokio::runtime::Handle>,
    outbox: outbox_checks::OutboxChecks,
}

impl Client {
    fn new(
        pending_limit: PendingLimit,
        begin: Connection,
        is_workers: bool,
    ) -> (Client, mpsc::Receiver<Submit>) {
        let (submit, submitted) = mpsc::channel(INBOX_CALLS);
        let connection = Arc::new(watch::Sender::new(begin));
        let shared = Shared {
            submit,
            pending_limit,
            connection,
            is_workers,
            lookups: Semaphore::new(LOOKUPS_MAX),
            runtime: tokio::runtime::Handle::try_current().ok(),
            outbox: outbox_checks::OutboxChecks::new(),
        };
        (
            Client { shared: Arc::new(shared), spread: None, hooks: Hooks::default(), job: Weak::new() },
            submitted,
        )
    }

    /// Creates the client that a worker's handlers use, and the inbox that receives its calls.
    pub(crate) fn of_worker() -> (Client, CallInbox) {
        let pending_limit = PendingLimit::new(BUFFER_JOBS_DEFAULT, BUFFER_BYTES_DEFAULT);
        let (client, submitted) = Client::new(pending_limit, not_connected(), true);
        let connection = Arc::clone(&client.shared.connection);
        (client, CallInbox { submitted, connection, give_up_after: GIVE_UP_AFTER_DEFAULT })
    }

    /// Connects to a server with the default options.
    ///
    /// `server` is `host:port`, or `tls://host:port` for TLS. Several addresses can be separated by commas,
    /// and are tried in turn. The last can be followed by `/namespace`. See [Servers](crate#servers).
    ///
    /// # Errors
    /// See [`ClientBuilder::connect`].
    pub async fn connect(server: impl Into<String>) -> Result<Client, Error> {
        Client::builder(server).connect().await
    }

    /// Connects with the settings from the environment variables that the command line also uses:
    ///
    /// - `WINDLASS_SERVER`: the server's address. Defaults to `127.0.0.1:7421`.
    /// - `WINDLASS_TLS_CA`: the path of the [CA file](ClientBuilder::tls_ca).
    /// - `WINDLASS_ACCESS_TOKEN`: the access token.
    /// - `WINDLASS_ACCESS_TOKEN_FILE`: the path of a file with the access token. It takes precedence over
    ///   `WINDLASS_ACCESS_TOKEN`, and is read again if a server refuses the token.
    ///
    /// # Errors
    /// Returns [`Error::Setup`] if the token file cannot be read or contains no token, and the errors of
    /// [`ClientBuilder::connect`].
    pub async fn from_env() -> Result<Client, Error> {
        ClientBuilder::from_env()?.connect().await
    }

    /// Enqueues a job and returns once the server has stored it durably. If the server is unreachable, this
    /// method waits for it, by default for a minute (see [`ClientBuilder::give_up_after`]).
    ///
    /// If a job with the same id or idempotency key exists, the new job is not stored and
    /// [`Enqueued::duplicate`] is `true`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, for example by a timeout, a job that has not been sent yet is never sent. A
    /// job that is already in flight may still be stored. If a second job would do harm, set an
    /// [idempotency key](crate::Job::idempotency_key), which makes a retry safe in either case.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if the job is invalid, or a handler enqueues the unique key that its job holds.
    /// - [`Error::OtherPayload`] if a job with another payload has used its idempotency key. Inside a handler
    ///   that is a duplicate, because a retry may compute another payload.
    /// - [`Error::IdempotencyKeyReused`] if a job of another kind has used its idempotency key.
    /// - [`Error::Hook`] if a [hook](Client::before_enqueue) refuses the job.
    /// - [`Error::Unreachable`] if the server stays unreachable.
    /// - [`Error::BufferFull`] if the server is unreachable and the buffer is full.
    /// - [`Error::QueueFull`] if the queue has reached a length limit.
    /// - [`Error::Server`] if the server rejects the job.
    pub async fn enqueue(&self, job: impl IntoJob) -> Result<Enqueued, Error> {
        let (queue, mut spec) = self.hooks.apply(job)?.into_parts()?;
        let is_generated = spec.id.is_none();
        let has_unique_key = duplicate::has_unique_key(&spec);
        let id = *spec.id.get_or_insert_with(new_id);
        let member = &self.members()[self.member_of(&spec)];
        let span = Span::enqueue(queue.as_str(), &mut spec);
        let answers = self.submit_to(member, &queue, vec![spec]).await.map_err(|returned| returned.error);
        span.end(answers.as_ref().err());
        let outcome = answers?.pop().ok_or(Error::UnexpectedAnswer("enqueue"))?;
        let answer = self.check_duplicate(has_unique_key, outcome)?;
        Ok(if is_generated { answer.for_generated(id) } else { answer })
    }

    /// Executes any [operation](crate::ops) and returns its result. Use it for operations that have no method
    /// of their own.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the server rejects the request, and [`Error::AnswerLost`] if the
    /// connection was lost and the request is not safe to resend.
    pub async fn call<C: Call>(&self, call: C) -> Result<C::Output, Error> {
        self.send(call.into()).await?.output().map_err(Error::Server)
    }

    async fn send(&self, mut body: Request) -> Result<Response, Error> {
        // Jobs and messages get their ids here, so that the server recognises a resent request.
        match &mut body {
            Request::Enqueue(ops::Enqueue { jobs, .. }) => {
                jobs.iter_mut().for_each(|spec| _ = spec.id.get_or_insert_with(new_id));
            }
            Request::PublishMany(messages) => {
                messages.jobs.iter_mut().for_each(|spec| _ = spec.id.get_or_insert_with(new_id));
            }
            Request::Publish(message) => _ = message.job.id.get_or_insert_with(new_id),
            _ => {}
        }
        match &self.spread {
            // The box keeps the future small for all other clients.
            Some(spread) => Box::pin(spread.call(body)).await,
            None => self.call_directly(body).await,
        }
    }

    pub(crate) fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.shared.runtime.clone()
    }

    /// Passes a request to the connection loop and waits for the response.
    async fn call_directly(&self, body: Request) -> Result<Response, Error> {
        let (jobs, bytes) = match &body {
            Request::Enqueue(ops::Enqueue { jobs, .. }) => (jobs.len(), jobs.iter().map(wire_bytes).sum()),
            Request::PublishMany(many) => (many.jobs.len(), many.jobs.iter().map(wire_bytes).sum()),
            Request::Publish(message) => (1, wire_bytes(&message.job)),
            Request::AddToBatch(ops::AddToBatch { addition, .. }) => {
                (addition.jobs.len(), addition.jobs.iter().map(|(_, job)| wire_bytes(job)).sum())
            }
            Request::SaveValue(save) => (1, CALL_BYTES + save.value.data.len()),
            Request::SendSignal(signal) => (1, CALL_BYTES + signal.value.data.len()),
            _ => (1, CALL_BYTES),
        };
        let hold = self.shared.pending_limit.hold(jobs, bytes, &self.shared.connection).await?;
        let (reply, answer) = oneshot::channel();
        let operation = windlass_protocol::access::Operation::of(&body);
        let submit = Submit::Call { body: Box::new(body), reply, hold };
        self.shared.submit.send(submit).await.map_err(|_| self.closed_error())?;
        let response = answer.await.map_err(|_| self.closed_error())??;
        operation.parse_response(response).map_err(Error::Server)
    }

    /// Passes jobs to the connection loop and waits for the response. Every job must already have an id.
    async fn submit_jobs(
        &self,
        queue: QueueName,
        jobs: Vec<JobSpec>,
    ) -> Result<Vec<EnqueueOutcome>, ReturnedJobs> {
        let bytes = jobs.iter().map(wire_bytes).sum();
        let hold = match self.shared.pending_limit.hold(jobs.len(), bytes, &self.shared.connection).await {
            Ok(hold) => hold,
            Err(error) => return Err(ReturnedJobs { error, jobs }),
        };
        let (reply, answer) = oneshot::channel();
        if let Err(back) = self.shared.submit.send(Submit::Enqueue { queue, jobs, reply, hold }).await {
            let jobs = if let Submit::Enqueue { jobs, .. } = back.0 { jobs } else { Vec::new() };
            return Err(ReturnedJobs { error: self.closed_error(), jobs });
        }
        let closed = |_| Err(ReturnedJobs { error: self.closed_error(), jobs: Vec::new() });
        answer.await.unwrap_or_else(closed)
    }

    /// Returns the error that explains why the connection loop is no longer running.
    fn closed_error(&self) -> Error {
        match &*self.shared.connection.borrow() {
            Connection::Away { reason } if reason == CLOSED => Error::Closed,
            _ => Error::RuntimeEnded,
        }
    }

    /// Waits until a job has succeeded and returns its result.
    ///
    /// [`JobHandle::wait`] does the same, but its timeout error also contains the job's state and last error.
    ///
    /// Any number of waits can be pending. Beyond 128, they share requests.
    ///
    /// # Errors
    /// - [`Error::JobFailed`] if the job ended in another state.
    /// - [`Error::Timeout`] if the job has not ended within `timeout`.
    /// - [`Error::ResultLost`] if the job succeeded, but its result could not be stored or is no longer kept.
    /// - [`Error::Decode`] if the result cannot be deserialised as `R`.
    pub async fn wait<R: DeserializeOwned>(&self, id: JobId, timeout: Duration) -> Result<R, Error> {
        self.job(id).wait(timeout).await.map_err(as_plain_timeout)
    }

    /// Waits until a job has reached any final state, and returns the job.
    ///
    /// # Errors
    /// Returns [`Error::Timeout`] if the job has not ended within `timeout`; its state and last error are
    /// then logged. Returns [`Error::Server`] if the job does not exist.
    pub async fn wait_end(&self, id: JobId, timeout: Duration) -> Result<JobView, Error> {
        self.job(id).wait_end(timeout).await.map_err(as_plain_timeout)
    }

    /// Returns the current state of a job, or `None` if the job does not exist or is no longer kept.
    ///
    /// # Errors
    /// Returns an [`Error`] if the server is unreachable or rejects the request.
    pub async fn status(&self, id: JobId) -> Result<Option<JobView>, Error> {
        self.job(id).status().await
    }

    /// Returns the current state of the connection. A client that [spreads](ClientBuilder::spread) its jobs
    /// is connected while all of its connections are up.
    pub fn connection(&self) -> Connection {
        self.spread.as_deref().map_or_else(|| self.shared.connection.borrow().clone(), Spread::connection)
    }

    /// Waits until the client is connected. Returns immediately if it already is.
    pub async fn connected(&self) {
        for member in self.members() {
            let mut watcher = member.shared.connection.subscribe();
            // This cannot fail, because the client owns the sender.
            let _ = watcher.wait_for(Connection::is_up).await;
        }
    }

    /// Returns the number of jobs that wait for the server's response, and their total size in bytes.
    pub fn buffered(&self) -> (usize, usize) {
        let used = self.members().iter().map(|member| member.shared.pending_limit.used());
        used.fold((0, 0), |sum, (jobs, bytes)| (sum.0 + jobs, sum.1 + bytes))
    }

    /// Waits for the responses to all pending requests, then closes the connection for this client and all
    /// its clones. Requests that are still pending after 25 s ([`CLOSE_MAX`]) fail with [`Error::Closed`].
    ///
    /// This method does nothing on the client returned by [`JobCtx::client`](crate::JobCtx::client), which
    /// stays connected as long as its worker runs.
    pub async fn close(self) {
        let closing: Vec<_> = self.members().iter().map(Client::close_connection).collect();
        join_all(closing).await;
    }

    async fn close_connection(&self) {
        if self.shared.is_workers {
            return;
        }
        let by = Instant::now() + CLOSE_MAX;
        let closed = async {
            // If the inbox is closed, the connection loop has already exited.
            let _ = self.shared.submit.send(Submit::Close(by)).await;
            self.shared.submit.closed().await;
        };
        // The connection loop enforces the deadline itself. This timeout only applies if the loop is so far
        // behind that it has not received the `Close` message yet.
        let _ = tokio::time::timeout_at(by + WAIT_SLACK, closed).await;
    }
}

/// Logs the details of an [`Error::NotEnded`] and converts it to [`Error::Timeout`], which is the variant
/// that callers of [`Client::wait`] expect.
fn as_plain_timeout(error: Error) -> Error {
    let Error::NotEnded { job, timeout, .. } = error else { return error };
    let (id, state, reason) = (job.id, job.state, job_handle::why(&job));
    let (attempt, max_attempts, text) = (job.attempt, job.max_attempts, "the job has not ended yet");
    // Many callers poll with short timeouts, so log a warning only if the job has an error.
    if reason.is_empty() {
        tracing::debug!(%id, %state, attempt, max_attempts, reason, "{text}");
    } else {
        log::warning!(%id, %state, attempt, max_attempts, reason, "{text}");
    }
    Error::Timeout(timeout)
}

#[cfg(test)]
#[path = "client_test.rs"]
mod tests;
