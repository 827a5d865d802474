//! Handlers are functions that run jobs. Their arguments are extracted from the job, as in web frameworks
//! such as axum.
//!
//! A handler takes up to six arguments, in any order:
//!
//! - the payload, as any type that serde can deserialise
//! - [`JobCtx`], the context of the running job
//! - [`State`], a value that was passed to [`WorkerBuilder::state`](crate::WorkerBuilder::state)
//! - [`RawPayload`], the payload without deserialisation
//!
//! Shared state must be wrapped in [`State`]. A plain `config: Config` argument would be a second payload,
//! and the worker refuses to start with such a handler. [`IntoVerdict`] lists the types that a handler can
//! return.
//!
//! ```
//! use windlass_worker::{JobCtx, State, Worker};
//! #[derive(serde::Deserialize)]
//! struct SendEmail { to: String }
//! #[derive(Clone)]
//! struct Mailer;
//!
//! async fn send_email(
//!     mail: SendEmail,
//!     State(mailer): State<Mailer>,
//!     job: JobCtx,
//! ) -> Result<String, std::io::Error> {
//!     job.progress(50, "half way").await;
//!     Ok(format!("sent to {} at attempt {}", mail.to, job.attempt()))
//! }
//!
//! let worker = Worker::builder("127.0.0.1:7421").state(Mailer).handle("send_email", send_email).build();
//! ```

use std::any::type_name;
use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use tower::Service;
use windlass_protocol::job::Payload;

use crate::blocking::BlockingPool;
use crate::context::{JobCtx, StateMap};
use crate::executor::{not_started, without_thread};
use crate::job::JobKind;
use crate::stop::StartGuard;
use crate::verdict::{IntoVerdict, Verdict};

/// A boxed error of any type, as used by tower's layers.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A handler argument that contains a clone of the worker's shared state of type `S`. See
/// [`crate::WorkerBuilder::state`].
#[derive(Debug, Clone, Copy)]
pub struct State<S>(pub S);

/// A handler argument that contains the payload without deserialisation, for any content type.
#[derive(Debug, Clone)]
pub struct RawPayload(pub Payload);

/// Marker type for handler arguments that are deserialised from the payload.
#[doc(hidden)]
#[derive(Debug)]
pub struct ViaPayload;
/// Marker type for handler arguments that are extracted from the [`JobCtx`].
#[doc(hidden)]
#[derive(Debug)]
pub struct ViaContext;

/// A type that can be an argument of a handler. Implement it to extract your own types from the job, for
/// example from a header:
///
/// ```
/// use windlass_worker::{FromJob, JobCtx};
/// struct Tenant(String);
/// impl FromJob for Tenant {
///     fn from_job(job: &JobCtx) -> Result<Tenant, String> {
///         let tenant = job.header("tenant").ok_or("the header `tenant` is missing")?;
///         Ok(Tenant(tenant.to_owned()))
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an argument of a handler",
    note = "arguments are the payload (any T: serde::de::DeserializeOwned), JobCtx, State<S> and RawPayload"
)]
pub trait FromJob<Via = ViaContext>: Sized {
    /// Extracts the argument from the job.
    ///
    /// # Errors
    /// An error fails the attempt, and its text is stored in the job's history.
    fn from_job(job: &JobCtx) -> Result<Self, String>;

    #[doc(hidden)]
    fn check(_: &Probe<'_>) -> Result<(), String> {
        Ok(())
    }
}

/// The context that is used to validate a handler's arguments before the worker starts.
#[doc(hidden)]
#[derive(Debug)]
pub struct Probe<'a> {
    states: &'a StateMap,
    /// The type name of the payload argument, once one has been found.
    payload: Cell<Option<&'static str>>,
}

impl<'a> Probe<'a> {
    pub(crate) fn new(states: &'a StateMap) -> Probe<'a> {
        Probe { states, payload: Cell::new(None) }
    }
}

impl<T: DeserializeOwned> FromJob<ViaPayload> for T {
    fn from_job(job: &JobCtx) -> Result<T, String> {
        let payload = job.payload();
        if !payload.is_json() {
            return Err(format!(
                "the payload has the content type {}, but the handler expects JSON; give the handler a \
                 RawPayload argument instead",
                payload.mime()
            ));
        }
        crate::json::payload(&payload.data)
            .map_err(|e| format!("the payload cannot be deserialised as the handler's argument type: {e}"))
    }

    fn check(probe: &Probe<'_>) -> Result<(), String> {
        let this = type_name::<T>();
        match probe.payload.replace(Some(this)) {
            None => Ok(()),
            Some(first) => Err(format!(
                "both {first} and {this} would be read from the payload, but a job has only one: use a tuple \
                 or a struct for the payload, and `State(value): State<{this}>` for a value passed to \
                 .state(…)"
            )),
        }
    }
}

impl FromJob for JobCtx {
    fn from_job(job: &JobCtx) -> Result<JobCtx, String> {
        Ok(job.clone())
    }
}

impl FromJob for RawPayload {
    fn from_job(job: &JobCtx) -> Result<RawPayload, String> {
        Ok(RawPayload(job.payload().clone()))
    }
}

impl<S: Clone + Send + Sync + 'static> FromJob for State<S> {
    fn from_job(job: &JobCtx) -> Result<State<S>, String> {
        job.running().states.get().map(State)
    }

    fn check(probe: &Probe<'_>) -> Result<(), String> {
        probe.states.get::<S>().map(drop)
    }
}

/// An async function that runs jobs. Implemented for functions of up to six arguments; `M` is inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a handler",
    note = "a handler is an async function; for a plain function use `handle_blocking`",
    note = "a handler's arguments may be, in any order: the payload (one T: DeserializeOwned, so String \
            and not &str), JobCtx, State<S> for a value passed to `.state`, and RawPayload",
    note = "a handler must return (), Verdict or Result<T, E>, where T: Serialize and E is an error or a \
            string",
    note = "values held across an `.await` must be Send; for example, drop a std MutexGuard first",
    note = "put `#[windlass_worker::debug_handler]` on the function to see the cause and its line"
)]
pub trait Handler<M>: Clone + Send + Sync + 'static {
    #[doc(hidden)]
    fn run(self, job: JobCtx) -> impl Future<Output = Verdict> + Send;

    #[doc(hidden)]
    fn check(probe: &Probe<'_>) -> Result<(), String>;
}

/// A function that runs jobs and may block. Implemented for functions of up to six arguments; `M` is
/// inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a blocking handler",
    note = "a blocking handler is a plain function with the arguments and return values of a handler; for an \
        async function use `handle`"
)]
pub trait BlockingHandler<M>: Clone + Send + Sync + 'static {
    #[doc(hidden)]
    fn run(self, job: &JobCtx) -> Verdict;

    #[doc(hidden)]
    fn check(probe: &Probe<'_>) -> Result<(), String>;
}

macro_rules! handlers {
    ($([$($via:ident $argument:ident $value:ident),*]),* $(,)?) => {$(
        impl<F, Fut, R, VR, $($via, $argument),*> Handler<(VR, $($via, $argument),*)> for F
        where
            F: FnOnce($($argument),*) -> Fut + Clone + Send + Sync + 'static,
            Fut: Future<Output = R> + Send,
            R: IntoVerdict<VR>,
            $($argument: FromJob<$via> + Send,)*
        {
            async fn run(self, job: JobCtx) -> Verdict {
                $(let $value = match $argument::from_job(&job) {
                    Ok(value) => value,
                    Err(e) => return Verdict::retry(e),
                };)*
                self($($value),*).await.into_verdict(&job)
            }

            fn check(probe: &Probe<'_>) -> Result<(), String> {
                let _ = probe;
                $($argument::check(probe)?;)*
                Ok(())
            }
        }

        impl<F, R, VR, $($via, $argument),*> BlockingHandler<(VR, $($via, $argument),*)> for F
        where
            F: FnOnce($($argument),*) -> R + Clone + Send + Sync + 'static,
            R: IntoVerdict<VR>,
            $($argument: FromJob<$via>,)*
        {
            fn run(self, job: &JobCtx) -> Verdict {
                $(let $value = match $argument::from_job(job) {
                    Ok(value) => value,
                    Err(e) => return Verdict::retry(e),
                };)*
                self($($value),*).into_verdict(job)
            }

            fn check(probe: &Probe<'_>) -> Result<(), String> {
                let _ = probe;
                $($argument::check(probe)?;)*
                Ok(())
            }
        }
    )*};
}

handlers!(
    [],
    [V1 A1 a1],
    [V1 A1 a1, V2 A2 a2],
    [V1 A1 a1, V2 A2 a2, V3 A3 a3],
    [V1 A1 a1, V2 A2 a2, V3 A3 a3, V4 A4 a4],
    [V1 A1 a1, V2 A2 a2, V3 A3 a3, V4 A4 a4, V5 A5 a5],
    [V1 A1 a1, V2 A2 a2, V3 A3 a3, V4 A4 a4, V5 A5 a5, V6 A6 a6],
);

/// An async handler whose first argument implements [`JobKind`]. See [`crate::WorkerBuilder::register`]. `M`
/// is inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be registered as the handler of a job type",
    note = "the handler's first argument must be the payload, of a type with `#[derive(serde::Serialize, \
            serde::Deserialize, windlass_worker::Job)]`",
    note = "the other arguments may be JobCtx, State<S> and RawPayload; the handler must return (), \
            Verdict or Result<T, E>, where T: Serialize and E is an error or a string",
    note = "values held across an `.await` must be Send; for example, drop a std MutexGuard first",
    note = "put `#[windlass_worker::debug_handler]` on the function to see the cause and its line",
    note = "for a plain function use `register_blocking`"
)]
pub trait JobHandler<M>: Handler<M> {
    /// The payload type.
    type Job: JobKind;
}

/// A blocking handler whose first argument implements [`JobKind`]. See
/// [`crate::WorkerBuilder::register_blocking`]. `M` is inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be registered as the handler of a job type",
    note = "the handler's first argument must be the payload, of a type with `#[derive(serde::Serialize, \
            serde::Deserialize, windlass_worker::Job)]`",
    note = "the other arguments may be JobCtx, State<S> and RawPayload; the handler must return (), \
            Verdict or Result<T, E>, where T: Serialize and E is an error or a string",
    note = "for an async function use `register`"
)]
pub trait BlockingJobHandler<M>: BlockingHandler<M> {
    /// The payload type.
    type Job: JobKind;
}

macro_rules! job_handlers {
    ($([$($via:ident $argument:ident),*]),* $(,)?) => {$(
        impl<F, Fut, VR, P, $($via, $argument),*> JobHandler<(VR, ViaPayload, P, $($via, $argument),*)> for F
        where
            F: FnOnce(P, $($argument),*) -> Fut + Handler<(VR, ViaPayload, P, $($via, $argument),*)>,
            P: JobKind,
        {
            type Job = P;
        }

        impl<F, R, VR, P, $($via, $argument),*> BlockingJobHandler<(VR, ViaPayload, P, $($via, $argument),*)> for F
        where
            F: FnOnce(P, $($argument),*) -> R + BlockingHandler<(VR, ViaPayload, P, $($via, $argument),*)>,
            P: JobKind,
        {
            type Job = P;
        }
    )*};
}

job_handlers!(
    [],
    [V2 A2],
    [V2 A2, V3 A3],
    [V2 A2, V3 A3, V4 A4],
    [V2 A2, V3 A3, V4 A4, V5 A5],
    [V2 A2, V3 A3, V4 A4, V5 A5, V6 A6],
);

/// A type-erased handler. It is a tower service, so tower's layers can wrap it. See
/// [`crate::WorkerBuilder::layer`].
#[derive(Clone)]
pub struct JobService(Arc<RunJob>);

type RunJob = dyn Fn(JobCtx) -> BoxFuture<'static, Result<Verdict, BoxError>> + Send + Sync;

impl JobService {
    pub(crate) fn call_once(&self, job: JobCtx) -> BoxFuture<'static, Result<Verdict, BoxError>> {
        (self.0)(job)
    }

    pub(crate) fn from_fn<F>(run: impl Fn(JobCtx) -> F + Send + Sync + 'static) -> JobService
    where
        F: Future<Output = Result<Verdict, BoxError>> + Send + 'static,
    {
        JobService(Arc::new(move |job| Box::pin(run(job))))
    }

    pub(crate) fn from_async<M: 'static, H: Handler<M>>(handler: H) -> JobService {
        JobService::from_fn(move |job| {
            let handler = handler.clone();
            async move { Ok(handler.run(job).await) }
        })
    }

    pub(crate) fn from_blocking<M: 'static, H: BlockingHandler<M>>(
        handler: H,
        pool: Arc<BlockingPool>,
    ) -> JobService {
        JobService(Arc::new(move |job| {
            let (handler, pool) = (handler.clone(), Arc::clone(&pool));
            let (guard, start) = StartGuard::new(job.clone());
            let work = move || {
                let _thread = crate::stop::ThreadGuard::new(job.clone());
                job.running().stop.request_grace();
                if start.claim_after_wait() {
                    crate::room::watch_blocking(Some(job.clone()), || handler.run(&job))
                } else {
                    not_started()
                }
            };
            Box::pin(async move {
                let running = async {
                    // Work cannot be taken back from the pool, so it would accumulate in a stuck one.
                    pool.usable().await;
                    pool.run(work).await
                };
                Ok(tokio::select! {
                    biased;
                    verdict = running => verdict,
                    () = guard.revoke_after(pool.stuck()) => without_thread(),
                })
            })
        }))
    }

    pub(crate) fn from_layered<S>(service: S) -> JobService
    where
        S: Service<JobCtx, Response = Verdict> + Clone + Send + Sync + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send,
    {
        JobService(Arc::new(move |job| {
            let mut service = service.clone();
            Box::pin(async move {
                // A layer that limits concurrency or a rate makes the job wait here.
                let (guard, start) = StartGuard::new(job.clone());
                let ready = std::future::poll_fn(|context| service.poll_ready(context).map_err(Into::into));
                tokio::select! {
                    biased;
                    ready = ready => ready?,
                    () = guard.stopped_before_start() => return Ok(not_started()),
                }
                if !start.claim_after_wait() {
                    return Ok(not_started());
                }
                service.call(job).await.map_err(Into::into)
            })
        }))
    }
}

crate::log::opaque_debug!(JobService);

impl Service<JobCtx> for JobService {
    type Response = Verdict;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Verdict, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, job: JobCtx) -> Self::Future {
        self.call_once(job)
    }
}
