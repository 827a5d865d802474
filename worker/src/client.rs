//! The client: enqueues jobs, waits for results, steers the server. One connection, shared by all clones.
//!
//! ```text
//!   Client (clones) ──Submit──► ConnectionLoop ──frames──► server
//!      ▲    budget: jobs, bytes    │ Calls: what waits for an answer, what shares a frame
//!      └────────── answers ◄───────┘
//! ```

mod admin;
pub(crate) mod calls;
mod duplicate;
mod enqueue_many;
mod job_handle;
mod pending_limit;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobSpec;
use windlass_core::requests::{Enqueued, ErrorCode, JobView, Request, Response};
use windlass_core::wire::Token;

pub use admin::{IntoSchedule, Schedule};
pub use enqueue_many::{EnqueueMany, EnqueueManyError, EnqueueSummary};
pub use job_handle::JobHandle;

use crate::address::Addresses;
use crate::backoff::ReconnectBackoff;
use crate::connection::connection_loop::{CallInbox, ConnectionLoop};
use crate::environment::Environment;
use crate::error::Error;
use crate::job::{IntoJob, new_id, wire_bytes};
use crate::platform::{Platform, SimulatedPlatform};
use crate::transport::{ConnectError, FramedStream, ServerRoute, connect, hello};
use calls::{ReturnedJobs, Submit};
use duplicate::ExpectedJob;
use pending_limit::PendingLimit;

/// Jobs that wait for the server's answer at most, unless the builder says otherwise.
pub const BUFFER_JOBS_DEFAULT: usize = 100_000;
/// Bytes of jobs that wait for the server's answer at most, unless the builder says otherwise.
pub const BUFFER_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// How long calls wait for a server that is away, unless the builder says otherwise: longer than a restart takes, or the change from one
/// server to another.
pub const GIVE_UP_AFTER_DEFAULT: Duration = Duration::from_secs(60);
/// Longest that closing a client takes: a little less than the 30 s that container platforms allow a process.
pub const CLOSE_MAX: Duration = Duration::from_secs(25);
/// Reason of a connection that the client itself has ended.
pub(crate) const CLOSED: &str = "the client is closed";
/// Calls handed to the engine and not yet taken by it; a full inbox makes callers wait.
const INBOX_CALLS: usize = 4_096;
/// Bytes that a call without jobs counts for.
const CALL_BYTES: usize = 256;
/// How long a client that is made goes round its servers, unless the builder says otherwise: longer than a restart or a change of the
/// owner takes.
const CONNECT_PATIENCE: Duration = Duration::from_secs(30);
/// Time that the server gets to answer a wait before the client stops listening.
const WAIT_SLACK: Duration = Duration::from_secs(5);

/// Timeout for looking up a job in order to explain an error or a warning.
const TELL_MAX: Duration = Duration::from_millis(500);

/// How a client is connected at this moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Connection {
    /// Connected.
    Up {
        /// Name and version of the server.
        server: String,
        /// Where it is.
        address: SocketAddr,
    },
    /// Not connected: enqueued jobs wait, up to the buffer's bound.
    Away {
        /// Why the connection ended.
        reason: String,
    },
}

impl Connection {
    /// Whether the server is reachable.
    #[must_use]
    pub fn is_up(&self) -> bool {
        matches!(self, Connection::Up { .. })
    }
}

/// Something that happened to a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionEvent {
    /// A server has taken the connection. Without a loss before, the connection has gone over to the node that owns the queues.
    Connected {
        /// Name and version of the server.
        server: String,
        /// Where it is.
        address: SocketAddr,
    },
    /// The connection has ended.
    Lost {
        /// Why.
        reason: String,
    },
    /// An attempt to reach a server has failed; another one follows.
    Unreachable {
        /// Why.
        reason: String,
        /// Failed attempts since the loss.
        attempts: u32,
    },
    /// The server has answered a worker's report of the end of a job.
    Reported {
        /// The job's queue.
        queue: QueueName,
        /// The job.
        id: JobId,
        /// The lease that was reported with.
        token: Token,
        /// Why the report changed nothing, such as [`ErrorCode::StaleLease`]; `None` when it was recorded.
        refused: Option<ErrorCode>,
    },
}

/// Where connection events go.
#[derive(Clone, Default)]
pub(crate) struct EventSink(Option<Arc<OnEvent>>);

type OnEvent = dyn Fn(&ConnectionEvent) + Send + Sync;

impl EventSink {
    pub(crate) fn new(sink: impl Fn(&ConnectionEvent) + Send + Sync + 'static) -> EventSink {
        EventSink(Some(Arc::new(sink)))
    }

    /// Events are not made in vain, for every job, while nobody listens.
    pub(crate) fn emit(&self, event: impl FnOnce() -> ConnectionEvent) {
        if let Some(sink) = &self.0 {
            sink(&event());
        }
    }
}

impl std::fmt::Debug for EventSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_some() { "EventSink(set)" } else { "EventSink(none)" })
    }
}

/// How a client is made.
#[derive(Debug)]
#[must_use = "a builder does nothing until it connects"]
pub struct ClientBuilder {
    server: String,
    tls_ca: Option<PathBuf>,
    token: Option<String>,
    buffer_jobs: usize,
    buffer_bytes: usize,
    lazy: bool,
    follow: bool,
    give_up_after: Option<Duration>,
    events: EventSink,
    surroundings: Platform,
}

impl ClientBuilder {
    /// A client for the server that the environment names; see [`Client::from_env`].
    ///
    /// # Errors
    /// [`Error::Setup`] for a token file that cannot be used.
    pub fn from_env() -> Result<ClientBuilder, Error> {
        let Environment { server, tls_ca, token } = Environment::read()?;
        Ok(ClientBuilder { tls_ca, token, ..Client::builder(server) })
    }

    /// Lives in a simulation. Defaults to the real machine.
    #[doc(hidden)]
    pub fn simulated(mut self, machine: Arc<dyn SimulatedPlatform>) -> ClientBuilder {
        self.surroundings = Platform::simulated(machine);
        self
    }

    /// Access token, when the server asks for one. Defaults to none.
    pub fn token(mut self, token: impl Into<String>) -> ClientBuilder {
        self.token = Some(token.into());
        self
    }

    /// PEM file with the certificates of the authorities to trust, and no others; speaks TLS with all servers, whether their
    /// addresses begin with `tls://` or not. Defaults to the authorities that this system trusts.
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> ClientBuilder {
        self.tls_ca = Some(file.into());
        self
    }

    /// How much may wait for the server's answer: while it is away this is the buffer. Defaults to 100,000 jobs and 64 MiB.
    pub fn buffer(mut self, jobs: usize, bytes: usize) -> ClientBuilder {
        (self.buffer_jobs, self.buffer_bytes) = (jobs, bytes);
        self
    }

    /// Does not wait for a server: [`ClientBuilder::connect`] returns at once and jobs are buffered until one is there, for as long as
    /// [`ClientBuilder::give_up_after`] says. Defaults to off.
    pub fn lazy(mut self) -> ClientBuilder {
        self.lazy = true;
        self
    }

    /// Whether the client learns the other nodes of a cluster and goes over to the one that owns the queues, see
    /// [servers](crate#servers). Defaults to on.
    pub fn follow(mut self, follow: bool) -> ClientBuilder {
        self.follow = follow;
        self
    }

    /// How long calls wait for a server that is away, before they end with [`Error::Unreachable`]; from then on they end so at once,
    /// until the server is back, for which the client keeps trying. An enqueue that has ended so is not done later; one that the server
    /// had taken before the loss stays. Defaults to 60 s, which a restart does not take; `Duration::MAX` is for as long as it takes.
    /// [`ClientBuilder::connect`] waits as long, and 30 seconds by default.
    pub fn give_up_after(mut self, patience: Duration) -> ClientBuilder {
        self.give_up_after = Some(patience);
        self
    }

    /// Is called with every change of the connection; must not block. Defaults to nothing.
    pub fn on_event(mut self, sink: impl Fn(&ConnectionEvent) + Send + Sync + 'static) -> ClientBuilder {
        self.events = EventSink::new(sink);
        self
    }

    /// Connects. The connection lives in a task of the present tokio runtime. While no server takes it, as in a restart, the servers are
    /// asked again.
    ///
    /// # Errors
    /// [`Error::BadAddress`]; [`Error::Trust`] for a CA file that cannot be used; [`Error::Untrusted`]; [`Error::Unreachable`] when no
    /// server has answered for as long as [`ClientBuilder::give_up_after`] says; [`Error::Refused`].
    pub async fn connect(self) -> Result<Client, Error> {
        let addresses = Addresses::parse(&self.server, self.tls_ca.as_deref())?.following(self.follow);
        let (hello, surroundings) = (hello(self.token, None), self.surroundings);
        let route = Arc::new(ServerRoute { addresses: Arc::new(addresses), hello, surroundings });
        let patience = self.give_up_after.unwrap_or(CONNECT_PATIENCE);
        let first = if self.lazy { None } else { Some(first_link(&route, patience, &self.events).await?) };
        let begin = match &first {
            Some(link) => Connection::Up { server: link.welcome.server.clone(), address: link.here.peer },
            None => not_connected(),
        };
        let budget = PendingLimit::new(self.buffer_jobs, self.buffer_bytes);
        let (client, submitted) = Client::new(budget, begin, false);
        let connection = Arc::clone(&client.shared.connection);
        let give_up_after = self.give_up_after.unwrap_or(GIVE_UP_AFTER_DEFAULT);
        let inbox = CallInbox { submitted, connection, give_up_after };
        let running = ConnectionLoop::new(route, inbox, None, self.events);
        // Its end is told to the callers.
        tokio::spawn(async move { _ = running.run(first).await });
        Ok(client)
    }
}

fn not_connected() -> Connection {
    Connection::Away { reason: "not connected yet".to_owned() }
}

/// Goes round the servers until one takes the connection, or there is no point in asking again, or patience is at its end.
async fn first_link(
    route: &ServerRoute,
    patience: Duration,
    events: &EventSink,
) -> Result<FramedStream, Error> {
    let (begun, mut backoff) = (Instant::now(), ReconnectBackoff::default());
    loop {
        let failed = match connect(route).await {
            Ok(link) => return Ok(link),
            Err(failed) => failed,
        };
        let left = patience.saturating_sub(begun.elapsed());
        if !failed.passes() || left.is_zero() {
            return Err(match failed {
                ConnectError::Refused(e) => Error::Refused(e),
                ConnectError::Untrusted { address, reason } => Error::Untrusted { address, reason },
                ConnectError::Unreachable(reason) | ConnectError::OtherPort(reason) => {
                    Error::Unreachable { addresses: route.addresses.to_string(), reason }
                }
            });
        }
        let wait = backoff.next(route.surroundings.fraction());
        let attempts = backoff.failures();
        events.emit(|| ConnectionEvent::Unreachable { reason: failed.to_string(), attempts });
        tokio::time::sleep(wait.min(left)).await;
    }
}

/// A connection to a Windlass server; cheap to clone, all clones share it.
///
/// Calls are pipelined, and enqueues that wait in the same moment share a frame. After a loss the client comes back by itself, to the
/// next server where it knows several ([servers](crate#servers)). What was not answered is sent again there: enqueues, which makes no
/// second job, since ids are made on this side and all servers of a cluster share their queues; and every other request but those
/// that trigger a schedule or delete something, which end with [`Error::AnswerLost`].
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    submit: mpsc::Sender<Submit>,
    budget: PendingLimit,
    connection: Arc<watch::Sender<Connection>>,
    /// Whether the connection is a worker's, which ends with the worker.
    is_workers: bool,
    /// Whether a duplicate is being compared with the job that is known.
    is_comparing: AtomicBool,
}

impl Client {
    fn new(budget: PendingLimit, begin: Connection, is_workers: bool) -> (Client, mpsc::Receiver<Submit>) {
        let (submit, submitted) = mpsc::channel(INBOX_CALLS);
        let connection = Arc::new(watch::Sender::new(begin));
        let shared = Shared { submit, budget, connection, is_workers, is_comparing: AtomicBool::default() };
        (Client { shared: Arc::new(shared) }, submitted)
    }

    /// The client that handlers use, and where its calls arrive.
    pub(crate) fn of_worker() -> (Client, CallInbox) {
        let budget = PendingLimit::new(BUFFER_JOBS_DEFAULT, BUFFER_BYTES_DEFAULT);
        let (client, submitted) = Client::new(budget, not_connected(), true);
        let connection = Arc::clone(&client.shared.connection);
        (client, CallInbox { submitted, connection, give_up_after: GIVE_UP_AFTER_DEFAULT })
    }

    /// Connects to `host:port`, or with TLS to `tls://host:port`, or to the first that serves of several separated by commas; see
    /// [servers](crate#servers).
    ///
    /// # Errors
    /// See [`ClientBuilder::connect`].
    pub async fn connect(server: impl Into<String>) -> Result<Client, Error> {
        Client::builder(server).connect().await
    }

    /// Connects to the server that the environment names: `WINDLASS_SERVER` (defaults to `127.0.0.1:7421`), `WINDLASS_TLS_CA`, and
    /// `WINDLASS_ACCESS_TOKEN_FILE` or `WINDLASS_ACCESS_TOKEN`, as for the command line.
    ///
    /// # Errors
    /// [`Error::Setup`] for a token file that cannot be used; see [`ClientBuilder::connect`].
    pub async fn from_env() -> Result<Client, Error> {
        ClientBuilder::from_env()?.connect().await
    }

    /// A client with options.
    pub fn builder(server: impl Into<String>) -> ClientBuilder {
        ClientBuilder {
            server: server.into(),
            tls_ca: None,
            token: None,
            buffer_jobs: BUFFER_JOBS_DEFAULT,
            buffer_bytes: BUFFER_BYTES_DEFAULT,
            lazy: false,
            follow: true,
            give_up_after: None,
            events: EventSink::default(),
            surroundings: Platform::default(),
        }
    }

    /// Enqueues a job; returns when it is durable on the server. While the server is away this waits for it, for a minute
    /// ([`ClientBuilder::give_up_after`]).
    ///
    /// Dropping the future, as a timeout does, takes the job back unless it is on its way to the server at that moment: nothing is sent
    /// for a caller who has gone. Where a second job would cost money, give the job a
    /// [key](crate::Job::idempotency_key): then asking again is safe whatever became of the first time. A job under a known id or key is
    /// not stored ([`Enqueued::duplicate`]); when the known one has another payload, the log has a warning.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a job that breaks a rule, [`Error::Unreachable`] when the server stayed away, [`Error::BufferFull`] while
    /// it is away and too much waits, [`Error::Server`] for what the server refuses.
    pub async fn enqueue(&self, job: impl IntoJob) -> Result<Enqueued, Error> {
        let (queue, mut spec) = job.into_job()?.into_parts()?;
        let expected = ExpectedJob::of(&queue, &spec);
        let id = *spec.id.get_or_insert_with(new_id);
        let answers = self.submit_jobs(queue, vec![spec]).await.map_err(|bounced| bounced.error)?;
        let mut answer = answers.first().copied().ok_or(Error::UnexpectedAnswer("enqueue"))?;
        match expected {
            Some(expected) if answer.duplicate && answer.id == id => self.compare_duplicate(expected),
            Some(_) => {}
            None => answer = answer.for_generated(id),
        }
        Ok(answer)
    }

    /// Asks anything else; the typed methods are made of this.
    ///
    /// # Errors
    /// [`Error::Server`] with the server's refusal, [`Error::AnswerLost`] when the connection broke and asking twice could do
    /// it twice.
    pub async fn call(&self, mut body: Request) -> Result<Response, Error> {
        let (mut jobs, mut bytes) = (1, CALL_BYTES);
        if let Request::Enqueue { jobs: specs, .. } = &mut body {
            specs.iter_mut().for_each(|spec| _ = spec.id.get_or_insert_with(new_id));
            (jobs, bytes) = (specs.len(), specs.iter().map(wire_bytes).sum());
        }
        let hold = self.shared.budget.hold(jobs, bytes, &self.shared.connection).await?;
        let (reply, answer) = oneshot::channel();
        let submit = Submit::Call { body: Box::new(body), reply, hold };
        self.shared.submit.send(submit).await.map_err(|_| self.over())?;
        answer.await.map_err(|_| self.over())?
    }

    /// The jobs must have ids.
    async fn submit_jobs(&self, queue: QueueName, jobs: Vec<JobSpec>) -> Result<Vec<Enqueued>, ReturnedJobs> {
        let bytes = jobs.iter().map(wire_bytes).sum();
        let hold = match self.shared.budget.hold(jobs.len(), bytes, &self.shared.connection).await {
            Ok(hold) => hold,
            Err(error) => return Err(ReturnedJobs { error, jobs }),
        };
        let (reply, answer) = oneshot::channel();
        if let Err(back) = self.shared.submit.send(Submit::Enqueue { queue, jobs, reply, hold }).await {
            let jobs = if let Submit::Enqueue { jobs, .. } = back.0 { jobs } else { Vec::new() };
            return Err(ReturnedJobs { error: self.over(), jobs });
        }
        answer.await.unwrap_or_else(|_| Err(ReturnedJobs { error: self.over(), jobs: Vec::new() }))
    }

    /// Why nobody works for this client any more.
    fn over(&self) -> Error {
        match &*self.shared.connection.borrow() {
            Connection::Away { reason } if reason == CLOSED => Error::Closed,
            _ => Error::RuntimeEnded,
        }
    }

    /// Waits until a job has succeeded and returns its result. [`JobHandle::wait`] does the same, and its
    /// timeout error has the job's state and last error.
    ///
    /// # Errors
    /// [`Error::JobFailed`] when it ended otherwise, [`Error::Timeout`] when it had not ended by then, [`Error::ResultLost`] when it
    /// succeeded with a result that could not be kept or no longer is, [`Error::Decode`] when the result is no `R`.
    pub async fn wait<R: DeserializeOwned>(&self, id: JobId, timeout: Duration) -> Result<R, Error> {
        self.job(id).wait(timeout).await.map_err(as_plain_timeout)
    }

    /// Waits until a job has ended, however it ended.
    ///
    /// # Errors
    /// [`Error::Timeout`] when it had not ended by then, and the log says in which state it is and what its last error was;
    /// [`Error::Server`] when there is no such job.
    pub async fn wait_end(&self, id: JobId, timeout: Duration) -> Result<JobView, Error> {
        self.job(id).wait_end(timeout).await.map_err(as_plain_timeout)
    }

    /// The current state of a job; `None` when the server does not know it (any more).
    ///
    /// # Errors
    /// [`Error`] when the server cannot be asked.
    pub async fn status(&self, id: JobId) -> Result<Option<JobView>, Error> {
        self.job(id).status().await
    }

    /// How the client is connected at this moment.
    #[must_use]
    pub fn connection(&self) -> Connection {
        self.shared.connection.borrow().clone()
    }

    /// Returns when the server is reachable; at once when it is.
    pub async fn connected(&self) {
        let mut watcher = self.shared.connection.subscribe();
        // The sender lives as long as this client.
        let _ = watcher.wait_for(Connection::is_up).await;
    }

    /// Jobs and bytes that wait for the server's answer.
    #[must_use]
    pub fn buffered(&self) -> (usize, usize) {
        self.shared.budget.used()
    }

    /// Waits for the answers of all calls, says goodbye and closes the connection; all clones are closed with it. After 25 s
    /// ([`CLOSE_MAX`]) calls that are still under way end with [`Error::Closed`]. The client of a [job](crate::JobCtx::client) stays
    /// connected for as long as its worker.
    pub async fn close(self) {
        if self.shared.is_workers {
            return;
        }
        let by = Instant::now() + CLOSE_MAX;
        let closed = async {
            // A closed inbox means that the engine has ended already.
            let _ = self.shared.submit.send(Submit::Close(by)).await;
            self.shared.submit.closed().await;
        };
        // The engine keeps to the time by itself, unless it is too far behind to have heard of it.
        let _ = tokio::time::timeout_at(by + WAIT_SLACK, closed).await;
    }
}

/// Replaces [`Error::NotEnded`] by [`Error::Timeout`], on which callers of [`Client::wait`] match, and logs
/// the details.
fn as_plain_timeout(error: Error) -> Error {
    let Error::NotEnded { job, timeout, .. } = error else { return error };
    let (id, state, reason) = (job.id, job.state, job_handle::why(&job));
    let (attempt, max_attempts, text) = (job.attempt, job.max_attempts, "the job has not ended yet");
    // Many callers poll with short timeouts, so only a job with a problem is a warning.
    if reason.is_empty() {
        tracing::debug!(%id, %state, attempt, max_attempts, reason, text);
    } else {
        tracing::warn!(%id, %state, attempt, max_attempts, reason, text);
    }
    Error::Timeout(timeout)
}

#[cfg(test)]
#[path = "client_test.rs"]
mod tests;
