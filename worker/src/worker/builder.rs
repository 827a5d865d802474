//! The builder that configures and validates a worker.

mod handlers;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use windlass_protocol::id::{QueueName, WorkerId};
use windlass_protocol::job::validate_labels;
use windlass_protocol::limits;
use windlass_protocol::requests::Subscribe;
use windlass_protocol::wire::Subscription;

use super::failure_hooks::FailureHooks;
use super::{Worker, WorkerSettings};
use crate::access_token::TokenOptions;
use crate::address::Addresses;
use crate::blocking::{BLOCKING_THREADS_DEFAULT, BlockingPool};
use crate::client::{ConnectionEvent, EventSink, Hooks};
use crate::context::StateMap;
use crate::defaults::Defaults;
use crate::environment::Environment;
use crate::error::Error;
use crate::executor::HandlerRegistry;
use crate::handler::{BoxError, JobService};
use crate::job::Job;
use crate::log;
use crate::mutex::Mutex;
use crate::namespaces::NamespaceOptions;
use crate::platform::{Platform, SimulatedPlatform};

/// Default number of jobs that a worker runs at the same time. See [`WorkerBuilder::concurrency`].
pub const CONCURRENCY_DEFAULT: u32 = 16;
/// Default time that running jobs have to finish after a stop signal. It is a little less than the 30 s that
/// container platforms allow. See [`WorkerBuilder::stop_deadline`].
pub const STOP_DEADLINE_DEFAULT: Duration = Duration::from_secs(25);
/// Default time that a handler has to return after a cancellation or a timeout. See
/// [`WorkerBuilder::cancel_grace`].
pub const CANCEL_GRACE_DEFAULT: Duration = Duration::from_secs(5);
/// Default time for which a retry waits for blocking work that has timed out. The server takes a job back
/// after twice as long.
pub(crate) const BLOCKING_GRACE_DEFAULT: Duration = Duration::from_secs(30);
/// A longer stop deadline counts as this one, which can be added to the current time.
const STOP_DEADLINE_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

type Check = Box<dyn Fn(&StateMap) -> Result<(), String> + Send>;
/// Creates the service of a blocking handler once the thread pool exists.
type OnPool = Box<dyn FnOnce(Arc<BlockingPool>) -> JobService + Send>;
type Wrap = Box<dyn Fn(JobService) -> JobService + Send>;

/// Configures a [`Worker`]. Created by [`Worker::builder`]. Configuration errors are reported when the worker
/// starts.
#[must_use = "a builder does nothing until its worker runs"]
pub struct WorkerBuilder {
    server: String,
    namespaces: NamespaceOptions,
    tls_ca: Option<PathBuf>,
    token: TokenOptions,
    name: Option<String>,
    labels: Vec<String>,
    queues: Vec<(String, u32)>,
    /// The queues of the registered handlers. The worker uses them if no queues were set explicitly.
    own_queues: Vec<(String, u32)>,
    /// Whether [`queues`](WorkerBuilder::queues) was called.
    has_listed_queues: bool,
    /// The queues that were added with `declared_queue`, whose names are exempt from the rules for ordinary
    /// queue names.
    declared_queues: Vec<QueueName>,
    subscriptions: Vec<(String, Vec<String>, Option<u64>)>,
    /// The kind of the failure hook for each job kind.
    failure_hooks: BTreeMap<String, String>,
    strict: bool,
    concurrency: u32,
    prefetch: bool,
    handlers: HashMap<String, JobService>,
    blocking: Vec<(String, OnPool)>,
    blocking_threads: usize,
    many: HashMap<String, JobService>,
    hooks: Hooks,
    checks: Vec<(String, Check)>,
    layers: Vec<Wrap>,
    states: StateMap,
    gossip: bool,
    follow: bool,
    stop_deadline: Duration,
    release_on_stop: bool,
    probe: Option<String>,
    cancel_grace: Option<Duration>,
    events: EventSink,
    connect_on: Option<Handle>,
    platform: Platform,
    problem: Option<String>,
}

log::opaque_debug!(WorkerBuilder);

impl WorkerBuilder {
    pub(super) fn new(server: String) -> WorkerBuilder {
        WorkerBuilder {
            server,
            namespaces: NamespaceOptions::default(),
            tls_ca: None,
            token: TokenOptions::default(),
            name: None,
            labels: Vec::new(),
            queues: Vec::new(),
            own_queues: Vec::new(),
            has_listed_queues: false,
            declared_queues: Vec::new(),
            subscriptions: Vec::new(),
            failure_hooks: BTreeMap::new(),
            strict: false,
            concurrency: CONCURRENCY_DEFAULT,
            prefetch: false,
            handlers: HashMap::new(),
            blocking: Vec::new(),
            blocking_threads: BLOCKING_THREADS_DEFAULT,
            many: HashMap::new(),
            hooks: Hooks::default(),
            checks: Vec::new(),
            layers: Vec::new(),
            states: StateMap::default(),
            gossip: true,
            follow: true,
            stop_deadline: STOP_DEADLINE_DEFAULT,
            release_on_stop: false,
            probe: None,
            cancel_grace: None,
            events: EventSink::default(),
            connect_on: None,
            platform: Platform::default(),
            problem: None,
        }
    }

    pub(super) fn from_env() -> WorkerBuilder {
        match Environment::read() {
            Ok(Environment { server, tls_ca, token }) => {
                WorkerBuilder { tls_ca, token, ..WorkerBuilder::new(server) }
                    .probe(std::env::var("WINDLASS_PROBE").unwrap_or_default())
            }
            Err(e) => {
                let problem = if let Error::Setup(text) = e { text } else { e.to_string() };
                WorkerBuilder { problem: Some(problem), ..WorkerBuilder::new(String::new()) }
            }
        }
    }

    /// Adds queues to take jobs from, each with weight 1. In [strict](WorkerBuilder::strict) mode, earlier
    /// queues have priority.
    ///
    /// By default the worker uses the queues of the [registered](WorkerBuilder::register) payload types. It
    /// also uses the queue `default` if a handler was added with [`handle`](WorkerBuilder::handle) or
    /// [`handle_blocking`](WorkerBuilder::handle_blocking).
    pub fn queues<Q: AsRef<str>>(mut self, names: impl IntoIterator<Item = Q>) -> WorkerBuilder {
        self.has_listed_queues = true;
        for name in names {
            self = self.queue_weight(name, 1);
        }
        self
    }

    /// Adds a queue, or changes its weight. While two queues both have jobs, a queue with twice the weight is
    /// served twice as often. The weight must be at least 1. As with [`queues`](WorkerBuilder::queues), the
    /// worker then serves only the queues that were named.
    pub fn queue_weight(mut self, name: impl AsRef<str>, weight: u32) -> WorkerBuilder {
        let name = name.as_ref();
        match self.queues.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => *known = weight,
            None => self.queues.push((name.to_owned(), weight)),
        }
        self
    }

    /// Like [`queue_weight`](WorkerBuilder::queue_weight), but also accepts queues that AMQP clients have
    /// declared, whose names need not follow the [rules for ordinary queue names](QueueName::check_plain). A
    /// queue with such a name must already exist, or the worker stops with an error.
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

    /// Takes jobs from a queue only while all earlier queues are empty, and ignores the weights. Disabled by
    /// default.
    pub fn strict(mut self) -> WorkerBuilder {
        self.strict = true;
        self
    }

    /// Sets the maximum number of jobs that run at the same time. A call of a
    /// [handler for many jobs](WorkerBuilder::handle_many) counts as one. Idle slots use no resources.
    /// Defaults to 16.
    pub fn concurrency(mut self, jobs: u32) -> WorkerBuilder {
        self.concurrency = jobs;
        self
    }

    /// Sets whether the worker fetches short jobs before a slot is free, so that its slots do not wait for
    /// the server. It fetches about as many as it has finished in the last 20 ms, and none if each job takes
    /// longer than that. A job that gets no slot within 100 ms returns to its queue without using an attempt.
    ///
    /// Disabled by default, because the server counts a prefetched job as running: a returned job has still
    /// used a start of its rate limit. A job that would die with the worker is never held, and turns prefetch
    /// off for 10 s. A worker with [handlers for many jobs](WorkerBuilder::handle_many) or
    /// [several namespaces](WorkerBuilder::spread) cannot prefetch, and fails to start with [`Error::Setup`].
    ///
    /// Prefetched jobs start in order of delivery, and returned ones keep their positions. The server cannot
    /// tell them from started jobs, because that would need the round trip that prefetch saves.
    pub fn prefetch(mut self, prefetch: bool) -> WorkerBuilder {
        self.prefetch = prefetch;
        self
    }

    /// Sets the name under which the worker is displayed. Defaults to the host name and the process id.
    pub fn name(mut self, name: impl Into<String>) -> WorkerBuilder {
        self.name = Some(name.into());
        self
    }

    /// Adds a label, such as `eu` or `gpu`. Jobs that [need](crate::Job::needs) a label are only delivered to
    /// workers that have it. By default a worker has no labels.
    pub fn label(mut self, label: impl Into<String>) -> WorkerBuilder {
        self.labels.push(label.into());
        self
    }

    /// Sets the namespace, like `/name` at the end of the address. If both are given, they must be the same.
    /// Defaults to the namespace of the access token, or else `default`.
    pub fn namespace(mut self, name: impl Into<String>) -> WorkerBuilder {
        self.namespaces.namespace = Some(name.into());
        self
    }

    /// Serves the worker's queues in all of these namespaces, which take turns at its
    /// [concurrency](WorkerBuilder::concurrency). Subscriptions are stored in each, and the jobs that
    /// handlers enqueue are spread as by [`ClientBuilder::spread`](crate::ClientBuilder::spread).
    ///
    /// While a namespace is unreachable, the worker serves the others. If one rejects the worker, for example
    /// because it does not exist, the worker stops gracefully and returns that error.
    pub fn spread<N: Into<String>>(mut self, namespaces: impl IntoIterator<Item = N>) -> WorkerBuilder {
        self.namespaces.spread = Some(namespaces.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the access token, for servers that require one. By default no token is sent.
    pub fn token(mut self, token: impl Into<String>) -> WorkerBuilder {
        self.token = TokenOptions::fixed(token.into());
        self
    }

    /// Reads the access token from the first line of a file. If a server refuses the token later, the file is
    /// read again, so the token can be replaced while jobs run. An unusable file is reported when the worker
    /// runs.
    pub fn token_file(mut self, file: impl AsRef<std::path::Path>) -> WorkerBuilder {
        match TokenOptions::from_file(file.as_ref()) {
            Ok(token) => self.token = token,
            Err(why) => _ = self.problem.get_or_insert(format!("the token file {why}")),
        }
        self
    }

    /// Trusts only the certificate authorities in this PEM file, and enables TLS for all addresses, with or
    /// without `tls://`. By default the system's root certificates are trusted.
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> WorkerBuilder {
        self.tls_ca = Some(file.into());
        self
    }

    /// Adds a hook for the jobs and messages that handlers send through
    /// [`JobCtx::enqueue`](crate::JobCtx::enqueue) and [`JobCtx::client`](crate::JobCtx::client). See
    /// [`Client::before_enqueue`](crate::Client::before_enqueue).
    pub fn before_enqueue(
        mut self,
        hook: impl Fn(Job) -> Result<Job, BoxError> + Send + Sync + 'static,
    ) -> WorkerBuilder {
        self.hooks.add(hook);
        self
    }

    /// Sets whether the worker joins the server's gossip, so that a crash is detected in 1 to 2.5 s.
    /// Enabled by default. Without gossip, or if 500 workers already gossip, the server detects a crash by
    /// missing heartbeats.
    pub fn gossip(mut self, gossip: bool) -> WorkerBuilder {
        self.gossip = gossip;
        self
    }

    /// Sets whether the worker discovers the other nodes of a cluster and connects directly to the node that
    /// owns the queues. Enabled by default. See [Servers](crate#servers).
    pub fn follow(mut self, follow: bool) -> WorkerBuilder {
        self.follow = follow;
        self
    }

    /// Sets how long running jobs have to finish when the worker stops. Jobs that are still running then are
    /// returned to the queue without using an attempt, [unless](WorkerBuilder::release_on_stop) they have
    /// only one. Defaults to 25 s;
    /// `Duration::MAX` means no limit.
    pub fn stop_deadline(mut self, deadline: Duration) -> WorkerBuilder {
        self.stop_deadline = deadline.min(STOP_DEADLINE_MAX);
        self
    }

    /// Serves `/healthz` and `/readyz` at `HOST:PORT`. The first fails while a handler blocks the runtime,
    /// and the second also while the worker has no connection or is stopping. By default, and with an empty
    /// address, there are no probes; [`Worker::from_env`] reads `WINDLASS_PROBE`.
    ///
    /// If the address cannot be bound, the worker fails to start with [`Error::Setup`].
    pub fn probe(mut self, address: impl AsRef<str>) -> WorkerBuilder {
        self.probe = Some(address.as_ref().trim().to_owned()).filter(|address| !address.is_empty());
        self
    }

    /// Sets whether a job with only one attempt runs again after the worker's stop has interrupted it. By
    /// default it becomes dead, because it may have done a part of its work.
    pub fn release_on_stop(mut self, release: bool) -> WorkerBuilder {
        self.release_on_stop = release;
        self
    }

    /// Has no effect.
    #[doc(hidden)]
    pub fn defaults(self, _: Defaults) -> WorkerBuilder {
        self
    }

    /// Sets how long a handler has to return after its job was cancelled or has
    /// [timed out](crate::JobCtx::deadline), before its future is dropped. Defaults to 5 s, and to 30 s for
    /// blocking work. The job's retry and the next job of an ordered group wait meanwhile.
    pub fn cancel_grace(mut self, grace: Duration) -> WorkerBuilder {
        self.cancel_grace = Some(grace);
        self
    }

    /// Sets a callback for every [`ConnectionEvent`]. The callback runs on the connection's thread and must
    /// not block.
    pub fn on_event(mut self, sink: impl Fn(&ConnectionEvent) + Send + Sync + 'static) -> WorkerBuilder {
        self.events = EventSink::new(sink);
        self
    }

    /// Runs the connection on this runtime instead of a dedicated thread. It can be the runtime of the
    /// handlers, or a runtime that several workers share. The runtime must outlive the worker.
    ///
    /// With a shared runtime, each job wakes fewer threads, which saves much of the cost of a short job.
    /// However, a handler that blocks this runtime also blocks the heartbeats, and the worker may lose the
    /// leases of all running jobs. Handlers added with [`WorkerBuilder::handle_blocking`] do not block the
    /// runtime.
    pub fn connect_on(mut self, runtime: Handle) -> WorkerBuilder {
        self.connect_on = Some(runtime);
        self
    }

    /// Uses a simulated network and random number generator. The connection then runs on the runtime of the
    /// handlers.
    #[doc(hidden)]
    pub fn simulated(mut self, machine: Arc<dyn SimulatedPlatform>) -> WorkerBuilder {
        self.platform = Platform::simulated(machine);
        self
    }

    /// Builds the worker. A configuration error is returned and logged when the worker starts.
    pub fn build(self) -> Worker {
        let id = WorkerId(self.platform.bytes());
        Worker { id, settings: self.settings(id) }
    }

    fn settings(mut self, id: WorkerId) -> Result<WorkerSettings, Error> {
        let setup = Error::Setup;
        if let Some(problem) = self.problem {
            return Err(setup(problem));
        }
        if self.checks.is_empty() {
            return Err(setup("no handler is registered; add one with .handle(kind, function)".to_owned()));
        }
        for (kind, check) in &self.checks {
            check(&self.states).map_err(|e| setup(format!("handler of {kind:?}: {e}")))?;
        }
        if self.concurrency == 0 || self.concurrency > limits::WORKER_SLOTS_MAX {
            return Err(setup(format!("concurrency must be between 1 and {}", limits::WORKER_SLOTS_MAX)));
        }
        validate_labels(&self.labels)?;
        if !self.blocking.is_empty() {
            let pool = BlockingPool::new(self.blocking_threads).map(Arc::new);
            let pool = pool.map_err(|e| setup(format!("the thread pool cannot be created: {e}")))?;
            for (kind, make) in self.blocking {
                self.handlers.insert(kind, make(Arc::clone(&pool)));
            }
        }
        let addresses = Addresses::parse(&self.server, self.tls_ca.as_deref())?.following(self.follow);
        let targets = self.namespaces.targets(addresses, &self.token)?;
        let many_kinds: Vec<_> = self.many.keys().cloned().collect();
        let shares_slots = !many_kinds.is_empty() || targets.len() > 1;
        if shares_slots && self.prefetch {
            let text = "prefetch cannot be combined with handlers for many jobs or with spread; remove it";
            return Err(setup(text.to_owned()));
        }
        self.handlers.extend(self.many);
        for wrap in &self.layers {
            self.handlers = self.handlers.into_iter().map(|(kind, service)| (kind, wrap(service))).collect();
        }
        let failure_hooks = FailureHooks::new(self.failure_hooks, targets.len(), &mut self.handlers);
        if !self.has_listed_queues {
            warn_of_unserved(&self.own_queues, &self.queues);
        }
        let queues = if self.queues.is_empty() { self.own_queues } else { self.queues };
        Ok(WorkerSettings {
            targets,
            id,
            name: self.name,
            labels: self.labels,
            subscription: subscription(queues, &self.declared_queues, self.strict)?,
            subscriptions: self.subscriptions.into_iter().map(topics_of).collect::<Result<_, _>>()?,
            failure_hooks,
            concurrency: self.concurrency,
            prefetch: self.prefetch,
            registry: Arc::new(HandlerRegistry {
                handlers: self.handlers,
                cancel_grace: self.cancel_grace.unwrap_or(CANCEL_GRACE_DEFAULT),
                blocking_grace: self.cancel_grace.unwrap_or(BLOCKING_GRACE_DEFAULT),
                unknown: Mutex::default(),
            }),
            many_kinds,
            states: Arc::new(self.states),
            hooks: self.hooks,
            gossip: self.gossip,
            stop_deadline: self.stop_deadline,
            release_on_stop: self.release_on_stop,
            probe: self.probe,
            events: self.events,
            connect_on: self.connect_on,
            platform: self.platform,
        })
    }
}

/// A weight for some of the default queues was probably not meant to remove the others.
fn warn_of_unserved(defaults: &[(String, u32)], weighted: &[(String, u32)]) {
    let is_unserved = |name: &&String| weighted.iter().all(|(other, _)| other != *name);
    let queues: Vec<_> = defaults.iter().map(|(name, _)| name).filter(is_unserved).collect();
    if (1..defaults.len()).contains(&queues.len()) {
        log::warning!(
            ?queues,
            "the worker has handlers for these queues, but serves only those of queue_weight; list all queues \
             that it should serve with queues"
        );
    }
}

fn subscription(
    queues: Vec<(String, u32)>,
    declared: &[QueueName],
    strict: bool,
) -> Result<Subscription, Error> {
    if queues.len() > limits::WORKER_QUEUES_MAX {
        return Err(Error::Setup(format!(
            "too many queues: a worker can take jobs from at most {} queues",
            limits::WORKER_QUEUES_MAX
        )));
    }
    let mut named = Vec::with_capacity(queues.len());
    for (name, weight) in queues {
        if weight == 0 {
            return Err(Error::Setup(format!(
                "queue {name:?} has weight 0 and would never be served: remove it"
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

fn topics_of((queue, topics, expires_ms): (String, Vec<String>, Option<u64>)) -> Result<Subscribe, Error> {
    Ok(Subscribe {
        queue: QueueName::new(&queue)?,
        topics,
        filter: String::new(),
        expires_ms,
        keep_others: false,
    })
}
