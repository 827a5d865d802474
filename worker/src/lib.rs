//! Windlass for applications: a [`Client`] that enqueues jobs and a [`Worker`] that runs them.
//!
//! # Enqueue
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
//!     let enqueued = client.enqueue(mail.job().delay(Duration::from_secs(60))).await?; // durable from here on
//!     println!("job {}", enqueued.id);
//!     let receipt: String = client.wait(enqueued.id, Duration::from_secs(90)).await?;
//!     println!("{receipt}");
//!     Ok(())
//! }
//! ```
//!
//! # Run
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
//! Kinds that have no type of their own are texts: [`Job::new`] and [`WorkerBuilder::handle`].
//!
//! A handler may run more than once for a job (its worker was lost, its report did not arrive), never at the same time under
//! two leases that both count: [`JobCtx::token`] grows with every hand-out, and reports with an older one are refused.
//!
//! # What becomes of a job
//! | the handler ends with | the job |
//! |---|---|
//! | `Ok`, `()` | has succeeded, with the value as its result |
//! | any error, or a panic | is run again after its backoff, and dead after its last attempt |
//! | [`Verdict::retry`]`(error).after(wait)` | is run again after this wait |
//! | [`Verdict::dead`] | is dead, and kept for a person |
//! | [`Verdict::Snooze`] | is run again later, and has used no attempt |
//! | [`job.throttle(wait)`](JobCtx::throttle) | the same, and its whole group waits with it |
//! | `job.check()?` while the worker stops | is given back, has used no attempt, and runs again elsewhere; see [`JobCtx::check`] |
//! | nothing, since there is no handler of its kind | waits for a worker that has one, and has used no attempt |
//!
//! [`WorkerBuilder::on_error`] says once for all handlers which errors are final.
//!
//! # A web server and a worker in one process
//! [`Worker::run`] waits for signals and is made for a process that does nothing else. Beside a web server use [`Worker::start`]:
//! ```no_run
//! # async fn serve_until(_: impl Future<Output = ()>) {}
//! # async fn both(worker: windlass_worker::Worker, client: windlass_worker::Client) -> Result<(), windlass_worker::Error> {
//! let worker = worker.start()?;
//! serve_until(windlass_worker::stop_signal()).await; // such as axum::serve(…).with_graceful_shutdown(…)
//! worker.stop().await?; // running jobs finish or are given back
//! client.close().await;
//! # Ok(()) }
//! ```
//!
//! # Servers
//! `"a.example:7421,b.example:7421"` names several nodes of one cluster; each of them serves, or carries the connection to the one that
//! does. They are tried in turn without a wait in between, a second at most for a machine that does not answer. Between two rounds in
//! which nobody served there is a random wait of at most 50 ms, later up to a second. After a loss the round begins with the next
//! server, since one that stands still takes connections all the same. A server that stops or knows no owner refuses, and is passed
//! over. Only a token that is denied ends the trying, or that all of them refuse the client for what it is; and a client that is being
//! made gives up after 30 seconds ([`ClientBuilder::give_up_after`]).
//!
//! The server tells of the other nodes of its cluster. A connection that turns out to be carried by a node goes over to the owner
//! itself, without losing anything that is under way, as soon as that one can be reached; until then it stays, and tries again now
//! and then. After a loss the owner by the last word is asked first, then the servers that were named, then those that were
//! learnt, at most sixteen. A learnt address is spoken to as the server that told it: under TLS if that was, and then it has to
//! prove the name that *you* gave; and it has to belong to the same cluster. [`ClientBuilder::follow`] and
//! [`WorkerBuilder::follow`] switch all of this off.
//!
//! A worker presents the leases of its running jobs wherever it comes back, and those that the server still knows go on. It gossips
//! with whoever has greeted it.
//!
//! # Map
//! - [`Client`], [`Job`](struct@Job), [`JobKind`], [`Schedule`]: enqueue, wait, steer.
//! - [`Worker`], [`WorkerBuilder`], [`handler`], [`JobCtx`], [`Verdict`]: run.
//! - [`testing`]: run a worker's handlers without any server.

mod address;
mod backoff;
mod blocking;
mod client;
mod connection;
mod context;
mod environment;
mod error;
mod executor;
mod gossip;
pub mod handler;
mod job;
mod message;
#[doc(hidden)]
pub mod platform;
mod redirect;
mod renamed;
pub mod testing;
mod tls;
mod transport;
mod verdict;
mod worker;

#[cfg(test)]
mod failover_test;
#[cfg(test)]
mod log_test;
#[cfg(test)]
mod peer_test;

pub use client::{
    BUFFER_BYTES_DEFAULT, BUFFER_JOBS_DEFAULT, CLOSE_MAX, Client, ClientBuilder, Connection, ConnectionEvent,
    EnqueueMany, EnqueueManyError, EnqueueSummary, GIVE_UP_AFTER_DEFAULT, IntoSchedule, JobHandle, Schedule,
};
pub use context::{JobCtx, StopReason, Stopped};
pub use error::Error;
pub use handler::{
    BlockingHandler, BlockingJobHandler, BoxError, FromJob, Handler, JobHandler, JobService, RawPayload,
    State, ViaContext, ViaPayload,
};
pub use job::{IntoJob, Job, JobKind};
pub use message::{Message, Tail};
pub use verdict::{IntoVerdict, Verdict, ViaBoxError, ViaResult, ViaSendError, ViaVerdict, ViaVerdictError};
/// Makes a payload type a kind of job: a value of it can be enqueued, and [`WorkerBuilder::register`] takes its handler. The type also
/// derives serde's `Serialize` and `Deserialize`.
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
/// | `kind = "send_email"`: which handler runs it | the name of the type in snake case |
/// | `aliases("mail.send")`: earlier kinds that `register` takes as well | none |
/// | `queue = "mail"` | `default` |
/// | `priority`, `max_attempts`, `backoff = Backoff::fixed(WAIT)`, `unique = Unique::by(["to"])` | as in [`Job`](struct@Job) |
/// | `delay`, `expires_in`, `timeout`, `retention`: `"90s"`, `"1h 30m"` or an expression of the type `Duration` | as in [`Job`](struct@Job) |
/// | `tags("a", "b")`, `needs("gpu")` | none |
/// | `crate = "path"`: where this library is found | `::windlass_worker` |
///
/// Names and numbers may be constants. What a caller sets on the [`job()`](JobKind::job) outranks these options.
pub use windlass_derive::Job;
pub use worker::{
    CANCEL_GRACE_DEFAULT, CONCURRENCY_DEFAULT, RunningWorker, STOP_DEADLINE_DEFAULT, Worker, WorkerBuilder,
    stop_signal,
};

pub use windlass_core::id::{JobId, QueueName, WorkerId};
pub use windlass_core::job::{JobState, Payload};
pub use windlass_core::requests::{
    ApiError, Enqueued, ErrorCode, GroupLimits, GroupsView, JobPage, JobQuery, JobView, Overview, Published,
    QueueLimits, QueueLimitsView, QueueView, Request, Response, ScheduleView, StartRate, WorkerView,
};
pub use windlass_core::retry::Backoff;
pub use windlass_core::time::Timestamp;
pub use windlass_core::unique::{OnConflict, Unique, UniqueScope, UniqueUntil};
pub use windlass_core::wire::Token;

#[doc(hidden)]
pub use renamed::*;

#[doc(hidden)]
#[expect(deprecated, reason = "released programs use them")]
pub use renamed::surroundings;
