//! The Rust client and worker for Windlass, a job queue, scheduler and message broker.
//!
//! A [`Client`] enqueues jobs on a Windlass server, which stores them durably. A [`Worker`] receives the jobs
//! and runs a handler function for each. Clients and workers can be in the same process or on different
//! machines.
//!
//! # Getting started
//!
//! Besides this crate, an application needs `tokio` with the features `macros` and `rt-multi-thread`, and
//! `serde` with the feature `derive`. Start a server with `windlass dev`. By default, clients and workers
//! reach it at `127.0.0.1:7421`.
//!
//! ## Enqueue a job
//!
//! A job has a *kind*, which selects its handler, and a payload. [`#[derive(Job)]`](derive@Job) derives the
//! kind from the name of the payload type, and sets default options such as the queue.
//!
//! ```no_run
//! use std::time::Duration;
//! use serde::{Deserialize, Serialize};
//! use windlass_worker::{Client, Job, JobKind};
//!
//! #[derive(Serialize, Deserialize, Job)]
//! #[job(queue = "mail", max_attempts = 5)]
//! struct SendEmail { to: String }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), windlass_worker::Error> {
//!     let client = Client::connect("127.0.0.1:7421").await?;
//!     let mail = SendEmail { to: "ada@example.org".into() };
//!     // `enqueue` returns once the server has stored the job durably.
//!     let enqueued = client.enqueue(mail.job().delay(Duration::from_secs(60))).await?;
//!     println!("job {}", enqueued.id);
//!     let receipt: String = client.wait(enqueued.id, Duration::from_secs(90)).await?;
//!     println!("{receipt}");
//!     Ok(())
//! }
//! ```
//!
//! ## Run a worker
//!
//! A handler is an async function that takes the payload. It can also take a [`JobCtx`] and shared [`State`];
//! see [`handler`].
//!
//! ```no_run
//! use serde::{Deserialize, Serialize};
//! use windlass_worker::{Job, JobCtx, Worker};
//!
//! #[derive(Serialize, Deserialize, Job)]
//! #[job(queue = "mail", max_attempts = 5)]
//! struct SendEmail { to: String }
//!
//! async fn send_email(mail: SendEmail, job: JobCtx) -> Result<String, std::io::Error> {
//!     job.progress(50, "connected").await;
//!     Ok(format!("sent to {} at attempt {}", mail.to, job.attempt()))
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), windlass_worker::Error> {
//!     Worker::builder("127.0.0.1:7421").register(send_email).build().run().await
//! }
//! ```
//!
//! To use a string as the kind, without a payload type of its own, use [`Job::new`] and
//! [`WorkerBuilder::handle`].
//!
//! # Delivery guarantee
//!
//! A job runs at least once, so handlers must be idempotent. A handler can run again for the same job if its
//! worker crashes or its report does not reach the server.
//!
//! A worker holds a lease on each job that it runs, and a job has only one valid lease at a time. The lease's
//! [token](JobCtx::token) increases with every delivery, and the server rejects reports with an older token.
//!
//! # Outcomes and retries
//!
//! | the handler returns | the job |
//! |---|---|
//! | `Ok(value)` or `()` | succeeds, with the value as its result |
//! | an error, or it panics | is retried after its backoff, and becomes `dead` after its last attempt |
//! | [`Verdict::retry`]`(error).after(wait)` | is retried after `wait` instead of its backoff |
//! | [`Verdict::dead`] | becomes `dead`, and is kept until a user retries or deletes it |
//! | [`Verdict::Snooze`] | runs again later, without using an attempt |
//! | [`job.throttle(wait)`](JobCtx::throttle) | is snoozed, and its whole group is paused for `wait` |
//! | the error of [`JobCtx::check`] at shutdown | returns to the queue, without using an attempt |
//!
//! If a worker has no handler for a job's kind, the job waits for another worker and uses no attempt. To
//! decide in one place which errors are permanent, use [`WorkerBuilder::on_error`].
//!
//! # Running a worker next to a web server
//!
//! [`Worker::run`] handles SIGTERM and SIGINT, and is meant for a process that does nothing else. If the
//! process also runs a web server, stop both at the same signal with [`Worker::run_until`]:
//!
//! ```no_run
//! # async fn serve_until(_: impl Future<Output = ()>) {}
//! # use windlass_worker::{Client, Error, Worker};
//! # async fn both(worker: Worker, client: Client) -> Result<(), Error> {
//! let web = serve_until(windlass_worker::stop_signal()); // such as axum::serve(…).with_graceful_shutdown(…)
//! let jobs = worker.run_until(windlass_worker::stop_signal()); // running jobs finish or return to the queue
//! tokio::join!(web, jobs).1?;
//! client.close().await;
//! # Ok(()) }
//! ```
//!
//! # Servers
//!
//! A server address is `host:port`, or `tls://host:port` for TLS. To use several nodes of one cluster,
//! separate their addresses with commas: `"a.example:7421,b.example:7421"`. One node, the *owner*, serves the
//! queues. The other nodes are *standbys*, which proxy connections to the owner.
//!
//! ## Connecting and reconnecting
//!
//! The addresses are tried in turn, without a delay in between. If there are several, the TCP connect timeout
//! for each is one second. A server that is shutting down, or whose cluster has no owner, refuses the
//! connection and is skipped. If all addresses fail, the next round starts after a random delay. The upper
//! bound of that delay grows from 50 ms to one second.
//!
//! After a disconnect, the next address is tried first, because the previous server may be hanging while it
//! still accepts connections. A worker that reconnects resumes the leases of its running jobs, and each job
//! continues if its lease is still valid. The worker then gossips with the new server.
//!
//! Clients and workers stop trying only if a server denies the access token, or if all servers reject them
//! permanently, for example because of their version. In addition, the first connection of a client times out
//! after 30 seconds ([`ClientBuilder::give_up_after`]).
//!
//! ## Following the owner
//!
//! A server advertises the other nodes of its cluster. A client or worker that is connected through a standby
//! moves to the owner as soon as it can reach the owner directly, without losing requests or jobs in flight.
//! Until then it stays on the standby, and retries periodically.
//!
//! After a disconnect, the last known owner is tried first, then the configured addresses, and then up to 16
//! advertised addresses. A node at an advertised address must belong to the same cluster. If the server that
//! advertised it uses TLS, the node must use TLS too, and its certificate must be valid for the host name
//! that you configured. Without TLS, a client with an access token uses advertised addresses only if it is
//! connected to one of them, because behind a tunnel they could belong to other machines.
//!
//! [`ClientBuilder::follow`] and [`WorkerBuilder::follow`] disable this behaviour.
//!
//! ## Namespaces
//!
//! To use a namespace other than `default`, end the address with its name: `"a.example:7421/shop"`. An access
//! token of that namespace has the same effect. A namespace that does not exist is a permanent error.
//!
//! One namespace runs on one server at a time. An application that needs more can spread its jobs over
//! several namespaces with [`ClientBuilder::spread`] and [`WorkerBuilder::spread`].
//!
//! # Overview of the API
//!
//! - Enqueuing and managing jobs: [`Client`], [`Job`](struct@Job), [`JobKind`] and [`JobHandle`].
//! - Running jobs: [`Worker`], [`WorkerBuilder`], [`handler`], [`JobCtx`] and [`Verdict`].
//! - Running many jobs in one call: [`WorkerBuilder::handle_many`].
//! - Chains, graphs and batches of jobs: [`Workflow`] and [`Client::start`].
//! - Handlers that survive crashes and wait for days: [`JobCtx::step`] and [`JobCtx::wait_for`].
//! - Tenant and trace headers: [`Client::before_enqueue`].
//! - Enqueuing inside a PostgreSQL transaction: [`outbox`].
//! - Recurring jobs: [`Schedule`] and [`Client::put_schedule`].
//! - Messages: [`Client::publish`], [`Message`] and [`WorkerBuilder::subscription`].
//! - Testing handlers without a server: [`testing`].
//!
//! # Cargo features
//!
//! Both are disabled by default.
//!
//! - `attempt-log`: `AttemptLogLayer`, which passes a handler's `tracing` events to [`JobCtx::log`].
//! - `opentelemetry_0_33`: spans for enqueuing and running jobs, through the global tracer provider of
//!   version 0.33 of the crate `opentelemetry`.

mod access_token;
mod address;
mod attempt_log;
mod backoff;
mod blocking;
mod budget;
mod client;
mod connection;
mod context;
mod defaults;
mod environment;
mod error;
mod executor;
#[doc(hidden)]
pub mod fuzz;
#[doc(hidden)]
pub mod gossip;
pub mod handler;
mod job;
mod json;
mod kind_names;
mod log;
mod many;
mod message;
mod mutex;
mod namespaces;
mod outage_clock;
pub mod outbox;
#[doc(hidden)]
pub mod platform;
mod redirect;
mod room;
mod signal;
mod slots;
mod spans;
mod steps;
mod stop;
mod stream;
pub mod testing;
mod tls;
mod transport;
mod verdict;
mod worker;
mod workflow;

#[cfg(test)]
mod failover_test;
#[cfg(test)]
mod log_test;
#[cfg(test)]
mod peer_test;
#[cfg(test)]
mod spread_test;

#[cfg(feature = "attempt-log")]
pub use attempt_log::AttemptLogLayer;
pub use budget::{Budget, Cost};
pub use client::{
    BUFFER_BYTES_DEFAULT, BUFFER_JOBS_DEFAULT, Backup, BatchHandle, CLOSE_MAX, Client, ClientBuilder,
    Connection, ConnectionEvent, EnqueueMany, EnqueueManyError, EnqueueSummary, Follower,
    GIVE_UP_AFTER_DEFAULT, IntoSchedule, JobHandle, KeyHandle, Schedule, SignalOptions, WorkflowHandle,
};
pub use context::{JobCtx, StopReason, Stopped};
pub use defaults::Defaults;
pub use error::Error;
pub use handler::{
    BlockingHandler, BlockingJobHandler, BoxError, FromJob, Handler, JobHandler, JobService, RawPayload,
    State,
};
pub use job::{HasResult, IntoJob, Job, JobKind};
pub use json::strict::Strict;
#[doc(hidden)]
pub use kind_names::check_derived_kind;
pub use many::{FromJobs, IntoVerdicts, Many, ManyHandler};
pub use message::{Message, Tail};
pub use signal::{Signal, SignalName};
pub use steps::{ChildFailed, FirstSignal, RunAllOptions, StepRetries};
pub use stream::{StreamHandle, StreamReader};
pub use verdict::{IntoVerdict, Verdict};
/// Derives [`JobKind`] and [`IntoJob`] for a payload type. Values of the type can then be enqueued, and its
/// handler can be passed to [`WorkerBuilder::register`]. The type must also derive serde's `Serialize` and
/// `Deserialize`.
///
/// ```
/// use std::time::Duration;
/// use windlass_worker::{Job, JobKind};
///
/// #[derive(serde::Serialize, serde::Deserialize, Job)]
/// #[job(queue = "mail", max_attempts = 5, timeout = "2m")]
/// struct SendEmail { to: String }
///
/// # async fn run(client: windlass_worker::Client, mail: SendEmail) -> Result<(), windlass_worker::Error> {
/// client.enqueue(&mail).await?;
/// client.enqueue(mail.job().delay(Duration::from_secs(60))).await?; // with further options
/// # Ok(()) }
/// assert_eq!(SendEmail::KIND, "send_email");
/// ```
///
/// | option | default |
/// |---|---|
/// | `kind = "send_email"`: the job kind, which selects the handler | the name of the type in snake case |
/// | `aliases("mail.send")`: former kinds, which `register` also handles | none |
/// | `queue = "mail"` | `default` |
/// | `priority = 5`, `max_attempts = 3`, `redeliver` | as in [`Job`](struct@Job) |
/// | `keep_expiry`, `live_log` | as in [`Job`](struct@Job) |
/// | `backoff = Backoff::fixed(WAIT)`, `unique = Unique::by(["to"])` | as in [`Job`](struct@Job) |
/// | `delay`, `expires_in`, `timeout`, `retention`: `"90s"`, `"1h 30m"` or a `Duration` | none |
/// | `tags("a", "b")`, `needs("gpu")` | none |
/// | `strict`: [refuse](Job::strict) a payload that would not arrive equal; needs `PartialEq` | off |
/// | `result = Receipt`: the type that [`Client::result_of`] returns | none |
/// | `crate = "path"`: the path of this crate, if it is renamed | `::windlass_worker` |
///
/// Names and numbers can be given as constants. Options that a caller sets on the result of
/// [`job()`](JobKind::job) override these defaults.
pub use windlass_derive::Job;
/// Makes the compiler explain why an async function is not a handler for single jobs. It names the argument,
/// the return type, or the value that is held across an `.await` and is not `Send`. It changes no behaviour.
///
/// ```
/// #[windlass_worker::debug_handler]
/// async fn charge(order: u64, job: windlass_worker::JobCtx) -> Result<u64, String> {
///     Ok(order + u64::from(job.attempt()))
/// }
/// ```
///
/// ```compile_fail
/// #[windlass_worker::debug_handler]
/// async fn charge(order: u64) {
///     let shared = std::rc::Rc::new(order);
///     std::future::ready(()).await;
///     drop(shared);
/// }
/// ```
pub use windlass_derive::debug_handler;
pub use worker::{
    CANCEL_GRACE_DEFAULT, CONCURRENCY_DEFAULT, RunningWorker, STOP_DEADLINE_DEFAULT, Worker, WorkerBuilder,
    stop_signal,
};
pub use workflow::Workflow;

pub use windlass_protocol::id::{JobId, QueueName, WorkerId, WorkflowId};
pub use windlass_protocol::job::{EndedJob, JobState, Payload};
pub use windlass_protocol::output::{JobProgress, JsonText, OutputContent, OutputEvent};
pub use windlass_protocol::requests::{
    ApiError, DiskSpace, Enqueued, Erasure, ErasureCounts, ErasureState, ErrorCode, ErrorEffect,
    ErrorMeaning, ErrorReason, FiringLine, FiringList, FiringOutcome, GroupLimits, GroupsView, JobPage,
    JobQuery, JobUpdate, JobView, LengthLimit, LengthLimits, LengthView, Overview, Published, QueueFull,
    QueueLimits, QueueLimitsView, QueueView, Request, Response, Retention, RetentionChange,
    RetentionSettings, RetentionView, RetryAdvice, ScheduleView, SettingSource, SettingsChange, SettingsView,
    SkipReason, SourcedSetting, StartRate, Usage, WorkerView, ops,
};
pub use windlass_protocol::requests::{
    BatchCounts, Edge, EdgeKind, FailureCause, PublishedMany, SignalSent, StepKind, StepState, StepView,
    StreamChange, StreamConsumer, StreamLimits, StreamMessage, StreamStart, StreamView, TooLate, WaitingFor,
    WorkflowNode, WorkflowNodeState, WorkflowOptions, WorkflowPage, WorkflowParent, WorkflowQuery,
    WorkflowSpec, WorkflowState, WorkflowSummary, WorkflowView,
};
pub use windlass_protocol::retry::Backoff;
pub use windlass_protocol::schedule::Overlap;
pub use windlass_protocol::time::Timestamp;
pub use windlass_protocol::unique::{OnConflict, Unique, UniqueScope, UniqueUntil};
pub use windlass_protocol::wire::Token;
