//! The worker, which receives as many jobs as it has free slots, runs them, and reports their outcomes.
//!
//! ```text
//!   connection thread: socket, heartbeats, gossip          application's runtime
//!     frames ──► WorkerJobs (slots, leases, reports) ──jobs──► executor: one task per running job
//!                   ▲                                              │
//!                   └───────── outcomes, calls of handlers ◄───────┘
//! ```
//!
//! The connection has its own thread, so that a handler that blocks the application's runtime does not cause
//! leases to expire. An application whose handlers never block can run the connection on an existing runtime
//! instead ([`WorkerBuilder::connect_on`]).

mod builder;
mod failure_hooks;
mod running;
mod signals;
mod until_signal;

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use windlass_protocol::id::WorkerId;
use windlass_protocol::requests::Subscribe;
use windlass_protocol::wire::{Subscription, WorkerHello};

pub(crate) use builder::BLOCKING_GRACE_DEFAULT;
pub use builder::{CANCEL_GRACE_DEFAULT, CONCURRENCY_DEFAULT, STOP_DEADLINE_DEFAULT, WorkerBuilder};
pub use running::RunningWorker;

use crate::client::{EventSink, Hooks};
use crate::context::StateMap;
use crate::error::Error;
use crate::executor::HandlerRegistry;
use crate::namespaces::Target;
use crate::platform::Platform;
use crate::slots::Slots;
use running::logged;
pub use signals::stop_signal;

/// The validated configuration of a worker.
#[derive(Debug)]
pub(crate) struct WorkerSettings {
    /// One entry for each namespace that the worker serves.
    pub(crate) targets: Vec<Target>,
    pub(crate) id: WorkerId,
    pub(crate) name: Option<String>,
    /// The worker's labels. It only gets jobs whose required labels are all in this list.
    pub(crate) labels: Vec<String>,
    pub(crate) subscription: Subscription,
    /// The topic subscriptions that the worker creates for its queues when it starts.
    pub(crate) subscriptions: Vec<Subscribe>,
    pub(crate) failure_hooks: failure_hooks::FailureHooks,
    pub(crate) concurrency: u32,
    pub(crate) prefetch: bool,
    pub(crate) registry: Arc<HandlerRegistry>,
    /// The kinds and patterns that have a handler for many jobs.
    pub(crate) many_kinds: Vec<String>,
    pub(crate) states: Arc<StateMap>,
    /// The hooks of the client that handlers use.
    pub(crate) hooks: Hooks,
    pub(crate) gossip: bool,
    pub(crate) stop_deadline: Duration,
    pub(crate) release_on_stop: bool,
    pub(crate) probe: Option<String>,
    pub(crate) events: EventSink,
    /// The runtime for the connection, or `None` for a dedicated thread.
    pub(crate) connect_on: Option<Handle>,
    pub(crate) platform: Platform,
}

impl WorkerSettings {
    pub(crate) fn has_own_thread(&self) -> bool {
        self.connect_on.is_none() && !self.platform.is_simulated()
    }

    /// Creates the slots for one run of the worker, unless it never gets a job without a free slot.
    pub(crate) fn slots(&self, app: &Handle) -> Option<Arc<Slots>> {
        let jobs_may_wait = self.prefetch || self.targets.len() > 1 || !self.many_kinds.is_empty();
        jobs_may_wait.then(|| Slots::new(self, app.clone(), true))
    }

    /// Whether the jobs of this kind go to a handler for many jobs.
    pub(crate) fn gathers(&self, kind: &str) -> bool {
        !self.many_kinds.is_empty()
            && self.registry.entry(kind).is_some_and(|(name, _)| self.many_kinds.contains(name))
    }

    /// Builds the description of this worker for the handshake.
    pub(crate) fn hello(&self) -> WorkerHello {
        let (host, pid) = (host_name(), std::process::id());
        let mut kinds: Vec<String> = self.registry.handlers.keys().cloned().collect();
        kinds.sort();
        WorkerHello {
            id: self.id,
            name: self.name.clone().unwrap_or_else(|| format!("{host}:{pid}")),
            host,
            pid,
            kinds,
            gossip_id: if self.gossip { gossip_id(self.id) } else { String::new() },
        }
    }
}

/// Returns the worker's node id for gossip. It contains the full worker id, not the abbreviated form that is
/// displayed.
pub(crate) fn gossip_id(id: WorkerId) -> String {
    format!("worker-{}", hex(id))
}

/// Formats the full worker id as 32 hexadecimal digits.
pub(crate) fn hex(id: WorkerId) -> String {
    format!("{:032x}", u128::from_be_bytes(id.0))
}

fn host_name() -> String {
    #[cfg(unix)]
    let kernel = Some(rustix::system::uname().nodename().to_string_lossy().into_owned());
    #[cfg(not(unix))]
    let kernel: Option<String> = None;
    kernel
        .or_else(|| std::env::var("HOSTNAME").ok())
        .or_else(|| std::env::var("COMPUTERNAME").ok())
        .map(|name| name.trim().to_owned())
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| "unknown-host".to_owned())
}

/// Receives jobs from a server and runs their handlers until it is stopped.
///
/// ```no_run
/// # #[tokio::main]
/// # async fn main() -> Result<(), windlass_worker::Error> {
/// use windlass_worker::Worker;
/// Worker::builder("127.0.0.1:7421")
///     .queues(["critical", "default"])
///     .concurrency(64)
///     .handle("greet", async |name: String| println!("hello, {name}"))
///     .build()
///     .run()
///     .await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a worker does nothing until it runs"]
pub struct Worker {
    id: WorkerId,
    settings: Result<WorkerSettings, Error>,
}

impl Worker {
    /// Returns a builder for a worker.
    ///
    /// `server` is `host:port`, or `tls://host:port` for TLS. Several addresses can be separated by commas,
    /// and are tried in turn. The last can be followed by `/namespace`. Running jobs continue while the
    /// worker moves to another server. See [Servers](crate#servers).
    pub fn builder(server: impl Into<String>) -> WorkerBuilder {
        WorkerBuilder::new(server.into())
    }

    /// Returns a builder that is configured by the environment variables of
    /// [`Client::from_env`](crate::Client::from_env). An unusable token file is reported when the worker
    /// starts.
    pub fn from_env() -> WorkerBuilder {
        WorkerBuilder::from_env()
    }

    /// Returns the id that identifies this worker to the server.
    pub fn id(&self) -> WorkerId {
        self.id
    }

    pub(crate) fn settings(&self) -> Result<&WorkerSettings, &Error> {
        self.settings.as_ref()
    }

    /// Starts the worker in the background on the current tokio runtime, and returns a handle to stop it. No
    /// signal handlers are installed. Use this method in a process that also does other work, such as serving
    /// HTTP.
    ///
    /// ```no_run
    /// # async fn serve_until(_: impl Future<Output = ()>) {}
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), windlass_worker::Error> {
    /// use windlass_worker::Worker;
    /// let worker = Worker::builder("127.0.0.1:7421")
    ///     .handle("greet", async |name: String| println!("hello, {name}"))
    ///     .build()
    ///     .start()?;
    /// // Stop the worker at the signal too, so that it takes no jobs while a long request finishes.
    /// let web = serve_until(windlass_worker::stop_signal()); // axum::serve(…).with_graceful_shutdown(…)
    /// let jobs = async {
    ///     windlass_worker::stop_signal().await;
    ///     worker.stop().await
    /// };
    /// tokio::join!(web, jobs).1
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Setup`] if the configuration is invalid or there is no tokio runtime. An invalid
    /// address, name or CA file is returned as [`Error::BadAddress`], [`Error::Invalid`] or [`Error::Trust`].
    pub fn start(self) -> Result<RunningWorker, Error> {
        RunningWorker::start(self.id, self.settings)
    }

    /// Runs the worker until the process receives SIGTERM or SIGINT. While no server is reachable, the worker
    /// keeps trying to connect.
    ///
    /// On the first signal, the worker stops taking new jobs, waits for running jobs until the
    /// [stop deadline](WorkerBuilder::stop_deadline), and returns the unfinished jobs to the queue. A second
    /// signal stops it immediately.
    ///
    /// If handlers block the whole runtime for 3 s, the worker returns the jobs that have not started, and
    /// takes no more meanwhile. If they still block it 6 s after a stop has released the jobs, it ends the
    /// process with status 1.
    ///
    /// After this method has returned, a further signal terminates the process. On Linux there is an
    /// exception: a signal does not terminate the process if it already had a handler, or was set to be
    /// ignored, when the first worker started. A process that handles signals itself should use
    /// [`Worker::start`].
    ///
    /// # Errors
    /// Returns the errors of [`Worker::start`], and [`Error::Refused`] if the server rejects the worker.
    /// These errors are also logged, because the result of a spawned future is easily overlooked.
    pub async fn run(self) -> Result<(), Error> {
        crate::log::worker_starts();
        until_signal::run(self.id, logged(self.settings)?).await
    }

    /// Runs the worker until `stop` completes, then shuts down gracefully, as [`Worker::run`] does on a
    /// signal. No signal handlers are installed. Dropping the future stops the worker immediately.
    ///
    /// # Errors
    /// See [`Worker::run`].
    pub async fn run_until(self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let mut running = self.start()?;
        tokio::select! {
            biased;
            ended = running.ended() => return ended,
            () = stop => {}
        }
        running.stop().await
    }
}
