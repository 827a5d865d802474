//! The methods of the builder that register handlers, and the state, error callbacks and layers around them.

use tower::{Layer, Service};
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::SettingsChange;

use super::WorkerBuilder;
use crate::context::{JobCtx, StateMap};
use crate::handler::{BlockingHandler, BlockingJobHandler, BoxError, Handler, JobHandler, JobService, Probe};
use crate::job::{Job, JobKind};
use crate::many::{self, Many, ManyHandler};
use crate::verdict::Verdict;

impl WorkerBuilder {
    /// Registers an async handler whose first argument is a [`JobKind`] payload. The kind and
    /// the queue are taken from that type:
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
    /// The other arguments and the return type are the same as for [`WorkerBuilder::handle`].
    pub fn register<M: 'static, H: JobHandler<M>>(mut self, handler: H) -> WorkerBuilder {
        self.check_type::<H::Job>();
        for kind in std::iter::once(&H::Job::KIND).chain(H::Job::ALIASES) {
            self = self.add(kind, H::Job::QUEUE, handler.clone());
        }
        self
    }

    /// Like [`WorkerBuilder::register`], but for a function that may block. See
    /// [`WorkerBuilder::handle_blocking`].
    pub fn register_blocking<M: 'static, H: BlockingJobHandler<M>>(mut self, handler: H) -> WorkerBuilder {
        self.check_type::<H::Job>();
        for kind in std::iter::once(&H::Job::KIND).chain(H::Job::ALIASES) {
            self = self.add_blocking(kind, H::Job::QUEUE, handler.clone());
        }
        self
    }

    /// Registers the failure hook of a job type: an async handler that gets the payload of each such job that
    /// becomes dead, is cancelled or expires, even one that has never started.
    ///
    /// ```
    /// use windlass_worker::{Job, JobCtx, Worker};
    ///
    /// #[derive(serde::Serialize, serde::Deserialize, Job)]
    /// struct Order { id: u64 }
    ///
    /// async fn release(order: Order, job: JobCtx) {
    ///     println!("order {} has failed: {:?}", order.id, job.ended());
    /// }
    ///
    /// let worker = Worker::builder("127.0.0.1:7421").register(async |_: Order| ()).on_failure(release);
    /// ```
    ///
    /// The hook is an ordinary job of the kind `KIND.failed`, with retries and steps. The worker stores it
    /// as a setting of its queues when it starts.
    pub fn on_failure<M: 'static, H: JobHandler<M>>(mut self, handler: H) -> WorkerBuilder {
        self.check_type::<H::Job>();
        for kind in std::iter::once(&H::Job::KIND).chain(H::Job::ALIASES) {
            let hook = format!("{kind}.failed");
            self = self.add(&hook, H::Job::QUEUE, handler.clone()).failure_hook(*kind, hook);
        }
        self
    }

    /// Makes the jobs of the kind `hook` the [failure hook](WorkerBuilder::on_failure) of `kind`. Register
    /// their handler like any other, for example with [`handle_blocking`](WorkerBuilder::handle_blocking).
    pub fn failure_hook(mut self, kind: impl Into<String>, hook: impl Into<String>) -> WorkerBuilder {
        let (kind, hook) = (kind.into(), hook.into());
        let invalid = SettingsChange::hooks([(kind.clone(), Some(hook.clone()))]).validate().err();
        self.problem = self.problem.or(invalid.map(|error| error.message));
        self.failure_hooks.insert(kind, hook);
        self
    }

    /// Registers an async handler for jobs of `kind`. See [`crate::handler`] for its arguments and
    /// [`crate::IntoVerdict`] for its return type.
    pub fn handle<M: 'static, H: Handler<M>>(self, kind: impl Into<String>, handler: H) -> WorkerBuilder {
        self.add(&kind.into(), QueueName::default().as_str(), handler)
    }

    /// Registers a handler that may block for jobs of `kind`. It runs on a dedicated thread pool, inside the
    /// job's tracing span, and can reach the worker's runtime through `Handle::current()`.
    ///
    /// If handlers whose attempts have ended hold all threads for 5 s, the worker logs an error and returns
    /// the jobs that need a thread.
    ///
    /// A timeout fails the attempt but cannot stop the thread, so long-running handlers should check
    /// [`JobCtx::is_cancelled`].
    pub fn handle_blocking<M: 'static, H: BlockingHandler<M>>(
        self,
        kind: impl Into<String>,
        handler: H,
    ) -> WorkerBuilder {
        self.add_blocking(&kind.into(), QueueName::default().as_str(), handler)
    }

    /// Registers an async handler that runs many jobs of `kind` in one call, for example to write them to a
    /// database together. Producers enqueue the jobs one by one as usual.
    ///
    /// The first argument is a `Vec` of the payloads. Further arguments can be `Vec<JobCtx>`, in the same
    /// order, and [`State`](crate::State). The handler returns one outcome for each job, or one for all; see
    /// [`IntoVerdicts`](crate::IntoVerdicts).
    ///
    /// ```
    /// use std::time::Duration;
    /// use windlass_worker::{Many, Verdict, Worker};
    ///
    /// async fn measure(texts: Vec<String>) -> Vec<Result<usize, Verdict>> {
    ///     let measure = |text: &String| {
    ///         if text.is_empty() { Err(Verdict::dead("empty")) } else { Ok(text.len()) }
    ///     };
    ///     texts.iter().map(measure).collect()
    /// }
    ///
    /// let limits = Many::new().max_jobs(500).max_wait(Duration::from_secs(1));
    /// let worker = Worker::builder("127.0.0.1:7421").handle_many("measure", limits, measure).build();
    /// ```
    ///
    /// - A job whose payload cannot be deserialised fails alone, and is not passed to the handler. Nor is a
    ///   job that is cancelled or loses its lease before the call starts.
    /// - A panic, or a `Vec` of the wrong length, fails the attempts of all jobs.
    /// - Timeouts, cancellation, [layers](WorkerBuilder::layer) and [`on_error`](WorkerBuilder::on_error)
    ///   apply to each job separately. The handler's future is dropped once all of its jobs have ended.
    /// - The call runs in its own task, so it does not see task-local values that a layer has set.
    /// - A stopping worker starts its calls without waiting for more jobs.
    /// - If the handler has seen the stop request of one job and returns one outcome for the whole call, the
    ///   other jobs run again without using an attempt.
    /// - A job with one attempt does not wait for more jobs or for a slot, because it would die with the
    ///   worker.
    ///
    /// A worker that also has handlers for single jobs requests at most `concurrency` jobs in each round
    /// trip. If calls do not fill within `max_wait` despite a backlog, raise either setting, or use a
    /// separate worker.
    pub fn handle_many<M: 'static, H: ManyHandler<M>>(
        self,
        kind: impl Into<String>,
        limits: Many,
        handler: H,
    ) -> WorkerBuilder {
        self.add_many(&[&kind.into()], QueueName::default().as_str(), limits, handler)
    }

    /// Like [`WorkerBuilder::handle_many`], but takes the kind and the queue from the payload type, as
    /// [`WorkerBuilder::register`] does.
    pub fn register_many<M: 'static, H: ManyHandler<M, Item: JobKind>>(
        mut self,
        limits: Many,
        handler: H,
    ) -> WorkerBuilder {
        self.check_type::<H::Item>();
        let kinds = [&[H::Item::KIND], H::Item::ALIASES].concat();
        self.add_many(&kinds, H::Item::QUEUE, limits, handler)
    }

    fn add_many<M: 'static, H: ManyHandler<M>>(
        mut self,
        kinds: &[&str],
        queue: &str,
        limits: Many,
        handler: H,
    ) -> WorkerBuilder {
        let service = many::service(handler, limits);
        for &kind in kinds {
            self.claim(kind, queue, move |states| limits.validate().and(H::check(&Probe::new(states))));
            self.many.insert(kind.to_owned(), service.clone());
        }
        self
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

    fn check_type<J: JobKind>(&mut self) {
        self.problem = self.problem.take().or(Job::of_type::<J>().problem);
    }

    fn claim(
        &mut self,
        kind: &str,
        queue: &str,
        check: impl Fn(&StateMap) -> Result<(), String> + Send + 'static,
    ) {
        if self.checks.iter().any(|(known, _)| known == kind) {
            self.problem.get_or_insert(format!("there are two handlers for the kind {kind:?}"));
        }
        self.checks.push((kind.to_owned(), Box::new(check)));
        if self.own_queues.iter().all(|(known, _)| known != queue) {
            self.own_queues.push((queue.to_owned(), 1));
        }
    }

    /// Sets the maximum number of threads for blocking handlers. Defaults to 64.
    pub fn blocking_threads(mut self, threads: usize) -> WorkerBuilder {
        self.blocking_threads = threads;
        self
    }

    /// Adds a value that handlers can take as a [`State`](crate::State) argument. There is one value per
    /// type, and it is cloned for every job.
    pub fn state<S: Clone + Send + Sync + 'static>(mut self, state: S) -> WorkerBuilder {
        self.states.insert(state);
        self
    }

    /// Sets the verdict for errors of type `E`, for all handlers. Use it to make some errors permanent, or to
    /// retry them after a different delay.
    ///
    /// The callback runs when a handler returns an error that is an `E` or has an `E` among its causes. If it
    /// returns `None`, the job is retried after its backoff. If there are several callbacks, the first that
    /// returns `Some` decides. Callbacks do not run when the handler's `Err` is already a [`Verdict`].
    ///
    /// A handler that uses [`job.check()?`](crate::JobCtx::check) or has several error types can return
    /// `anyhow::Result`.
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
    /// let builder = Worker::builder("127.0.0.1:7421").handle("charge", charge);
    /// let builder = builder.on_error(|error: &ShopError, _| match error {
    ///     ShopError::NoSuchOrder(_) => Some(Verdict::dead(error)),
    ///     ShopError::BankClosed => Some(Verdict::retry(error).after(Duration::from_secs(600))),
    ///     ShopError::Database(_) => None,
    /// });
    /// ```
    pub fn on_error<E: std::error::Error + 'static>(
        mut self,
        callback: impl Fn(&E, &JobCtx) -> Option<Verdict> + Send + Sync + 'static,
    ) -> WorkerBuilder {
        self.states.add_error_callback(callback);
        self
    }

    /// Wraps every handler in a tower layer, including handlers that are added later. The layer added last is
    /// the outermost. An error from a layer fails the attempt.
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
}
