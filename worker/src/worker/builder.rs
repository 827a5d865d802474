//! How a worker is put together.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tower::{Layer, Service};
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::job::validate_labels;
use windlass_core::limits;
use windlass_core::requests::Subscribe;
use windlass_core::wire::Subscription;

use super::{Worker, WorkerSettings};
use crate::address::Addresses;
use crate::blocking::{BLOCKING_THREADS_DEFAULT, BlockingPool};
use crate::client::{ConnectionEvent, EventSink};
use crate::context::{JobCtx, StateMap};
use crate::environment::Environment;
use crate::error::Error;
use crate::executor::HandlerRegistry;
use crate::handler::{BlockingHandler, BlockingJobHandler, BoxError, Handler, JobHandler, JobService, Probe};
use crate::job::JobKind;
use crate::platform::{Platform, SimulatedPlatform};
use crate::verdict::Verdict;

/// Jobs run at the same time, unless the builder says otherwise.
pub const CONCURRENCY_DEFAULT: u32 = 16;
/// Time that running jobs have to finish after a stop signal, unless the builder says otherwise: a little less than the 30 s that
/// container platforms allow.
pub const STOP_DEADLINE_DEFAULT: Duration = Duration::from_secs(25);
/// Time that a handler has to stop after its job was cancelled, unless the builder says otherwise.
pub const CANCEL_GRACE_DEFAULT: Duration = Duration::from_secs(5);

type Check = Box<dyn Fn(&StateMap) -> Result<(), String> + Send>;
/// Makes a service as soon as there is a pool for it.
type OnPool = Box<dyn FnOnce(Arc<BlockingPool>) -> JobService + Send>;
type Wrap = Box<dyn Fn(JobService) -> JobService + Send>;

/// Makes a [`Worker`]. What is wrong with it is told when the worker runs.
#[must_use = "a builder does nothing until its worker runs"]
pub struct WorkerBuilder {
    server: String,
    tls_ca: Option<PathBuf>,
    token: Option<String>,
    name: Option<String>,
    labels: Vec<String>,
    queues: Vec<(String, u32)>,
    /// Those that the handlers are for, asked when none were named.
    own_queues: Vec<(String, u32)>,
    /// The queues whose names need not be plain.
    declared_queues: Vec<QueueName>,
    subscriptions: Vec<(String, Vec<String>, Option<u64>)>,
    strict: bool,
    concurrency: u32,
    handlers: HashMap<String, JobService>,
    blocking: Vec<(String, OnPool)>,
    blocking_threads: usize,
    checks: Vec<(String, Check)>,
    layers: Vec<Wrap>,
    states: StateMap,
    gossip: bool,
    follow: bool,
    stop_deadline: Duration,
    cancel_grace: Duration,
    events: EventSink,
    connect_on: Option<Handle>,
    surroundings: Platform,
    problem: Option<String>,
}

impl std::fmt::Debug for WorkerBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WorkerBuilder")
            .field("server", &self.server)
            .field("queues", &self.queues)
            .finish_non_exhaustive()
    }
}

impl WorkerBuilder {
    pub(super) fn new(server: String) -> WorkerBuilder {
        WorkerBuilder {
            server,
            tls_ca: None,
            token: None,
            name: None,
            labels: Vec::new(),
            queues: Vec::new(),
            own_queues: Vec::new(),
            declared_queues: Vec::new(),
            subscriptions: Vec::new(),
            strict: false,
            concurrency: CONCURRENCY_DEFAULT,
            handlers: HashMap::new(),
            blocking: Vec::new(),
            blocking_threads: BLOCKING_THREADS_DEFAULT,
            checks: Vec::new(),
            layers: Vec::new(),
            states: StateMap::default(),
            gossip: true,
            follow: true,
            stop_deadline: STOP_DEADLINE_DEFAULT,
            cancel_grace: CANCEL_GRACE_DEFAULT,
            events: EventSink::default(),
            connect_on: None,
            surroundings: Platform::default(),
            problem: None,
        }
    }

    pub(super) fn from_env() -> WorkerBuilder {
        match Environment::read() {
            Ok(Environment { server, tls_ca, token }) => {
                WorkerBuilder { tls_ca, token, ..WorkerBuilder::new(server) }
            }
            Err(e) => {
                let problem = if let Error::Setup(text) = e { text } else { e.to_string() };
                WorkerBuilder { problem: Some(problem), ..WorkerBuilder::new(String::new()) }
            }
        }
    }

    /// Queues that the worker takes jobs from, each with weight 1; in strict order the first goes first. Defaults to those of the
    /// [registered](WorkerBuilder::register) payload types, and to `default` for handlers that were added by the name of a kind.
    pub fn queues<Q: AsRef<str>>(mut self, names: impl IntoIterator<Item = Q>) -> WorkerBuilder {
        for name in names {
            self = self.queue_weight(name, 1);
        }
        self
    }

    /// Adds a queue, or changes its weight: twice the weight is asked twice as often while both have jobs.
    pub fn queue_weight(mut self, name: impl AsRef<str>, weight: u32) -> WorkerBuilder {
        let name = name.as_ref();
        match self.queues.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => *known = weight,
            None => self.queues.push((name.to_owned(), weight)),
        }
        self
    }

    /// Like [`queue_weight`](WorkerBuilder::queue_weight), for a queue that an AMQP client has declared under any
    /// name. The worker stops with an error if the name is not [plain](QueueName::check_plain) and the queue does
    /// not exist.
    pub fn declared_queue(mut self, name: &QueueName, weight: u32) -> WorkerBuilder {
        self.declared_queues.push(name.clone());
        self.queue_weight(name.as_str(), weight)
    }

    pub(crate) fn subscribed(
        mut self,
        queue: &str,
        topics: Vec<String>,
        expires_ms: Option<u64>,
    ) -> WorkerBuilder {
        self.subscriptions.push((queue.to_owned(), topics, expires_ms));
        self.queue_weight(queue, 1)
    }

    /// Asks a later queue only when all earlier ones are empty; weights do not count. Defaults to off.
    pub fn strict(mut self) -> WorkerBuilder {
        self.strict = true;
        self
    }

    /// Jobs run at the same time. An idle slot costs nothing. Defaults to 16.
    pub fn concurrency(mut self, jobs: u32) -> WorkerBuilder {
        self.concurrency = jobs;
        self
    }

    /// A name for people. Defaults to host and process id.
    pub fn name(mut self, name: impl Into<String>) -> WorkerBuilder {
        self.name = Some(name.into());
        self
    }

    /// Adds a label, such as `eu` or `gpu`: jobs that [need](crate::Job::needs) it go only to workers that have it. Defaults to none.
    pub fn label(mut self, label: impl Into<String>) -> WorkerBuilder {
        self.labels.push(label.into());
        self
    }

    /// Access token, when the server asks for one. Defaults to none.
    pub fn token(mut self, token: impl Into<String>) -> WorkerBuilder {
        self.token = Some(token.into());
        self
    }

    /// PEM file with the certificates of the authorities to trust, and no others; speaks TLS with all servers, whether their
    /// addresses begin with `tls://` or not. Defaults to the authorities that this system trusts.
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> WorkerBuilder {
        self.tls_ca = Some(file.into());
        self
    }

    /// Runs the jobs of a payload type with an async function, whose first argument is the payload. Kind and queue come from the type:
    ///
    /// ```
    /// use windlass_worker::{Job, JobCtx, Worker};
    ///
    /// #[derive(serde::Serialize, serde::Deserialize, Job)]
    /// #[job(queue = "mail")]
    /// struct SendEmail { to: String }
    ///
    /// async fn send_email(mail: SendEmail, job: JobCtx) -> Result<String, std::io::Error> {
    ///     Ok(format!("sent to {} at attempt {}", mail.to, job.attempt()))
    /// }
    ///
    /// let worker = Worker::builder("127.0.0.1:7421").register(send_email).build();
    /// ```
    ///
    /// The other arguments and what it returns are as in [`WorkerBuilder::handle`].
    pub fn register<M: 'static, H: JobHandler<M>>(mut self, handler: H) -> WorkerBuilder {
        for kind in std::iter::once(&H::Job::KIND).chain(H::Job::ALIASES) {
            self = self.add(kind, H::Job::QUEUE, handler.clone());
        }
        self
    }

    /// The same with a plain function, which may block; see [`WorkerBuilder::handle_blocking`].
    pub fn register_blocking<M: 'static, H: BlockingJobHandler<M>>(mut self, handler: H) -> WorkerBuilder {
        for kind in std::iter::once(&H::Job::KIND).chain(H::Job::ALIASES) {
            self = self.add_blocking(kind, H::Job::QUEUE, handler.clone());
        }
        self
    }

    /// Runs jobs of `kind` with an async function; see [`crate::handler`] for its arguments and [`crate::IntoVerdict`] for
    /// what it may return.
    pub fn handle<M: 'static, H: Handler<M>>(self, kind: impl Into<String>, handler: H) -> WorkerBuilder {
        self.add(&kind.into(), QueueName::default().as_str(), handler)
    }

    /// Runs jobs of `kind` with a plain function on a thread of its own pool, inside of the worker's runtime, whose `Handle::current()`
    /// it may use, and of the job's tracing span. A timeout reports the attempt as failed, but
    /// cannot end the thread: long functions should look at [`JobCtx::is_cancelled`].
    pub fn handle_blocking<M: 'static, H: BlockingHandler<M>>(
        self,
        kind: impl Into<String>,
        handler: H,
    ) -> WorkerBuilder {
        self.add_blocking(&kind.into(), QueueName::default().as_str(), handler)
    }

    fn add<M: 'static, H: Handler<M>>(mut self, kind: &str, queue: &str, handler: H) -> WorkerBuilder {
        self.claim(kind, queue, |states| H::check(&Probe::new(states)));
        self.handlers.insert(kind.to_owned(), JobService::from_async(handler));
        self
    }

    fn add_blocking<M: 'static, H: BlockingHandler<M>>(
        mut self,
        kind: &str,
        queue: &str,
        handler: H,
    ) -> WorkerBuilder {
        self.claim(kind, queue, |states| H::check(&Probe::new(states)));
        let on_pool = |pool| JobService::from_blocking(handler, pool);
        self.blocking.push((kind.to_owned(), Box::new(on_pool)));
        self
    }

    fn claim(
        &mut self,
        kind: &str,
        queue: &str,
        check: impl Fn(&StateMap) -> Result<(), String> + Send + 'static,
    ) {
        self.checks.push((kind.to_owned(), Box::new(check)));
        if self.own_queues.iter().all(|(known, _)| known != queue) {
            self.own_queues.push((queue.to_owned(), 1));
        }
        if self.handlers.contains_key(kind) || self.blocking.iter().any(|(known, _)| known == kind) {
            self.problem.get_or_insert(format!("there are two handlers for the kind {kind:?}"));
        }
    }

    /// Threads for blocking handlers at most. Defaults to 64.
    pub fn blocking_threads(mut self, threads: usize) -> WorkerBuilder {
        self.blocking_threads = threads;
        self
    }

    /// A value that handlers may take as [`crate::State`], one per type; it is cloned for every job.
    pub fn state<S: Clone + Send + Sync + 'static>(mut self, state: S) -> WorkerBuilder {
        self.states.insert(state);
        self
    }

    /// Says once for all handlers what comes of an attempt that ended in an error of this type, itself or among its causes: which are
    /// final, which want another wait. `None` leaves it at another attempt after the job's backoff. It is asked about handlers that
    /// return `Result<T, E>`; an `Err` that is a [`Verdict`] has been decided by the handler. Of several the first that knows an error
    /// decides.
    ///
    /// Handlers with [`job.check()?`](crate::JobCtx::check) and errors of several types may return `anyhow::Result`.
    ///
    /// ```
    /// use std::time::Duration;
    /// use windlass_worker::{Verdict, Worker};
    ///
    /// #[derive(Debug, thiserror::Error)]
    /// enum ShopError {
    ///     #[error("there is no order {0}")]
    ///     NoSuchOrder(u64),
    ///     #[error("the bank is closed")]
    ///     BankClosed,
    ///     #[error("the database failed")]
    ///     Database(#[from] std::io::Error),
    /// }
    ///
    /// async fn charge(order: u64) -> Result<(), ShopError> { Err(ShopError::NoSuchOrder(order)) }
    ///
    /// let worker = Worker::builder("127.0.0.1:7421").handle("charge", charge).on_error(|error: &ShopError, _| match error {
    ///     ShopError::NoSuchOrder(_) => Some(Verdict::dead(error)),
    ///     ShopError::BankClosed => Some(Verdict::retry(error).after(Duration::from_secs(600))),
    ///     ShopError::Database(_) => None,
    /// });
    /// ```
    pub fn on_error<E: std::error::Error + 'static>(
        mut self,
        judge: impl Fn(&E, &JobCtx) -> Option<Verdict> + Send + Sync + 'static,
    ) -> WorkerBuilder {
        self.states.add_judge(judge);
        self
    }

    /// Puts a tower layer around every handler, also around those that are added later. The layer added last is outermost. An
    /// error of a layer is a failed attempt.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tower::{Layer, Service, ServiceExt, layer::layer_fn, service_fn};
    /// use windlass_worker::{JobCtx, JobService, Verdict, Worker};
    ///
    /// let log = layer_fn(|inner: JobService| {
    ///     service_fn(move |job: JobCtx| {
    ///         let inner = inner.clone();
    ///         async move {
    ///             let verdict = inner.oneshot(job.clone()).await?;
    ///             println!("{} attempt {}: {verdict:?}", job.kind(), job.attempt());
    ///             Ok::<_, windlass_worker::BoxError>(verdict)
    ///         }
    ///     })
    /// });
    /// let worker = Worker::builder("127.0.0.1:7421").layer(log).handle("noop", async || ()).build();
    /// ```
    pub fn layer<L>(mut self, layer: L) -> WorkerBuilder
    where
        L: Layer<JobService> + Send + 'static,
        L::Service: Service<JobCtx, Response = Verdict> + Clone + Send + Sync + 'static,
        <L::Service as Service<JobCtx>>::Error: Into<BoxError>,
        <L::Service as Service<JobCtx>>::Future: Send,
    {
        self.layers.push(Box::new(move |inner| JobService::from_layered(layer.layer(inner))));
        self
    }

    /// Whether the worker joins the server's gossip, so that its death is noticed within about a second. Without it the
    /// heartbeats alone tell, and so they do where 500 workers gossip already. Defaults to on.
    pub fn gossip(mut self, gossip: bool) -> WorkerBuilder {
        self.gossip = gossip;
        self
    }

    /// Whether the worker learns the other nodes of a cluster and goes over to the one that owns the queues, see
    /// [servers](crate#servers). Defaults to on.
    pub fn follow(mut self, follow: bool) -> WorkerBuilder {
        self.follow = follow;
        self
    }

    /// Time that running jobs have to finish after a stop signal; what is left is given back without using an attempt. Defaults
    /// to 25 s.
    pub fn stop_deadline(mut self, deadline: Duration) -> WorkerBuilder {
        self.stop_deadline = deadline;
        self
    }

    /// Time that a handler has to stop after its job was cancelled or has [timed out](JobCtx::deadline), before its future is
    /// dropped. Defaults to 5 s.
    pub fn cancel_grace(mut self, grace: Duration) -> WorkerBuilder {
        self.cancel_grace = grace;
        self
    }

    /// Is called with every change of the connection, on the connection's thread; must not block. Defaults to nothing.
    pub fn on_event(mut self, sink: impl Fn(&ConnectionEvent) + Send + Sync + 'static) -> WorkerBuilder {
        self.events = EventSink::new(sink);
        self
    }

    /// Runs the connection on this runtime: that of the handlers, or one that several workers of a process share. A job wakes fewer
    /// threads then, which is much of what a short one costs. But a handler that blocks the runtime keeps the heartbeats from being
    /// sent, and may cost the leases of all running jobs; those of [`WorkerBuilder::handle_blocking`] do not. The runtime has to live
    /// for as long as the worker runs. Defaults to a thread of its own.
    pub fn connect_on(mut self, runtime: Handle) -> WorkerBuilder {
        self.connect_on = Some(runtime);
        self
    }

    /// Lives in a simulation: the connection shares the runtime of the handlers. Defaults to the real machine.
    #[doc(hidden)]
    pub fn simulated(mut self, machine: Arc<dyn SimulatedPlatform>) -> WorkerBuilder {
        self.surroundings = Platform::simulated(machine);
        self
    }

    /// The worker. A mistake in its making is told when it starts, and put into the log as an error.
    pub fn build(self) -> Worker {
        let id = WorkerId(self.surroundings.bytes());
        Worker { id, plan: self.plan(id) }
    }

    fn plan(mut self, id: WorkerId) -> Result<WorkerSettings, Error> {
        let setup = Error::Setup;
        if let Some(problem) = self.problem {
            return Err(setup(problem));
        }
        if self.checks.is_empty() {
            return Err(setup("it has no handler: add one with .handle(kind, function)".to_owned()));
        }
        for (kind, check) in &self.checks {
            check(&self.states).map_err(|e| setup(format!("handler of {kind:?}: {e}")))?;
        }
        if self.concurrency == 0 || self.concurrency > limits::WORKER_SLOTS_MAX {
            return Err(setup(format!("concurrency is 1 to {}", limits::WORKER_SLOTS_MAX)));
        }
        validate_labels(&self.labels)?;
        if !self.blocking.is_empty() {
            let pool = BlockingPool::new(self.blocking_threads)
                .map_err(|e| setup(format!("no thread pool: {e}")))?;
            let pool = Arc::new(pool);
            for (kind, make) in self.blocking {
                self.handlers.insert(kind, make(Arc::clone(&pool)));
            }
        }
        for wrap in &self.layers {
            self.handlers = self.handlers.into_iter().map(|(kind, service)| (kind, wrap(service))).collect();
        }
        let subscriptions = self.subscriptions.into_iter().map(|(queue, topics, expires_ms)| {
            Ok(Subscribe { queue: QueueName::new(&queue)?, topics, filter: String::new(), expires_ms })
        });
        let subscriptions = subscriptions.collect::<Result<_, Error>>()?;
        let queues = if self.queues.is_empty() { self.own_queues } else { self.queues };
        Ok(WorkerSettings {
            addresses: Arc::new(
                Addresses::parse(&self.server, self.tls_ca.as_deref())?.following(self.follow),
            ),
            token: self.token,
            id,
            name: self.name,
            labels: self.labels,
            subscription: subscription(queues, &self.declared_queues, self.strict)?,
            subscriptions,
            concurrency: self.concurrency,
            registry: Arc::new(HandlerRegistry {
                handlers: self.handlers,
                cancel_grace: self.cancel_grace,
                unknown: Mutex::default(),
            }),
            states: Arc::new(self.states),
            gossip: self.gossip,
            stop_deadline: self.stop_deadline,
            events: self.events,
            connect_on: self.connect_on,
            surroundings: self.surroundings,
        })
    }
}

fn subscription(
    queues: Vec<(String, u32)>,
    declared: &[QueueName],
    strict: bool,
) -> Result<Subscription, Error> {
    if queues.len() > limits::WORKER_QUEUES_MAX {
        return Err(Error::Setup(format!(
            "a worker takes jobs from at most {} queues",
            limits::WORKER_QUEUES_MAX
        )));
    }
    let mut named = Vec::with_capacity(queues.len());
    for (name, weight) in queues {
        if weight == 0 {
            return Err(Error::Setup(format!(
                "queue {name:?} has weight 0 and would never be asked: leave it out"
            )));
        }
        let name = QueueName::new(&name)?;
        if !declared.contains(&name) {
            name.check_plain()?;
        }
        named.push((name, weight));
    }
    Ok(Subscription { queues: named, strict })
}
