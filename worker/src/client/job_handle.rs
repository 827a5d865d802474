//! Requests about one job, which is identified by its id and optionally its queue.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use windlass_protocol::attempt_log;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobState, Payload};
use windlass_protocol::requests::ops::{Recipient, SignalMode};
use windlass_protocol::requests::{
    ErrorCode, JobUpdate, JobView, SignalSent, StepKind, StepPage, StepView, ops,
};
use windlass_protocol::time::millis;

use super::calls::BUSY_WAIT_MS;
use super::{Client, Connection, LOOKUP_TIMEOUT, SignalOptions, WAIT_SLACK};
use crate::error::Error;
use crate::job::{HasResult, IntoJob, now};
use crate::log;
use crate::signal::SignalName;

/// The longest time for which the first request waits, in milliseconds. The server does not learn that a
/// caller has dropped its wait, so the request keeps its place until it ends.
const WAIT_PART_MS: u64 = 10_000;
/// The time doubles up to this limit. A slow server could otherwise spend all its time on repeated waits.
const WAIT_PART_MS_MAX: u64 = 160_000;
/// How long a wait looks for an unknown job that an outbox may be about to relay.
pub(super) const OUTBOX_DELAY_MAX: Duration = Duration::from_secs(2);
pub(super) const OUTBOX_POLL: Duration = Duration::from_millis(50);

/// A handle to one job on the server, returned by [`Client::job`].
///
/// The copies of a message have the same id in every queue. Choose a copy with
/// [`in_queue`](JobHandle::in_queue). Without it, the server refuses to cancel, retry or delete an id that
/// exists in several queues.
///
/// ```no_run
/// # use windlass_worker::{Client, Error, JobId};
/// # async fn example(client: Client, id: JobId) -> Result<(), Error> {
/// client.job(id).in_queue("billing").retry().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a job handle sends no request until one of its methods is awaited"]
pub struct JobHandle<'a> {
    pub(super) client: &'a Client,
    pub(super) id: JobId,
    queue: Option<String>,
}

impl Client {
    /// Waits until a job has succeeded, and returns its result as the type that `J` declares.
    ///
    /// ```
    /// # use windlass_worker::{Client, Error, Job};
    /// #[derive(serde::Serialize, serde::Deserialize, Job)]
    /// #[job(result = Vec<String>)]
    /// struct Export { month: u8 }
    ///
    /// # async fn run(client: Client) -> Result<(), Error> {
    /// let id = client.enqueue(Export { month: 5 }).await?.id;
    /// let files = client.result_of::<Export>(id, std::time::Duration::from_secs(30)).await?;
    /// println!("{}", files.join(", "));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`JobHandle::wait`].
    pub async fn result_of<J: HasResult>(&self, id: JobId, timeout: Duration) -> Result<J::Result, Error> {
        self.job(id).wait(timeout).await
    }

    /// Returns a handle for requests about the job with this id.
    pub fn job(&self, id: JobId) -> JobHandle<'_> {
        JobHandle { client: self, id, queue: None }
    }

    /// Returns the job that holds the unique key of `job`, or `None` if no job does. `job` is not enqueued;
    /// only its queue, kind, payload and unique key are used.
    ///
    /// ```no_run
    /// # use windlass_worker::{Client, Error, Job, Unique};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// if let Some(job) = client.find(Job::new("remind", &())?.unique(Unique::key("order-17"))).await? {
    ///     client.job(job.id).in_queue(job.queue.as_str()).cancel().await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if `job` is invalid, and [`Error::Server`] if it has no unique key.
    pub async fn find(&self, job: impl IntoJob) -> Result<Option<JobView>, Error> {
        let (queue, job) = job.into_job()?.into_parts()?;
        if_found(self.call(ops::FindJob { queue, job: Box::new(job) }).await)
    }
}

impl JobHandle<'_> {
    /// Sets the job's queue. By default all queues are searched. If the name is invalid, every request fails
    /// with [`Error::Invalid`].
    pub fn in_queue(mut self, queue: impl Into<String>) -> Self {
        self.queue = Some(queue.into());
        self
    }

    pub(super) fn queue(&self) -> Result<Option<QueueName>, Error> {
        Ok(self.queue.as_deref().map(QueueName::new).transpose()?)
    }

    async fn wait_once(&self, timeout_ms: u64) -> Result<JobView, Error> {
        self.client.call(ops::WaitJob { id: self.id, queue: self.queue()?, timeout_ms }).await
    }

    /// Returns the current state of the job, or `None` if the job does not exist or is no longer kept.
    ///
    /// # Errors
    /// Returns an [`Error`] if the server is unreachable or rejects the request.
    pub async fn status(&self) -> Result<Option<JobView>, Error> {
        if_found(self.client.call(ops::GetJob { id: self.id, queue: self.queue()? }).await)
    }

    /// Cancels the job. A running handler is asked to stop.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or has already ended.
    pub async fn cancel(&self) -> Result<JobView, Error> {
        self.client.call(ops::CancelJob { id: self.id, queue: self.queue()? }).await
    }

    /// Makes a dead, cancelled, expired or waiting job ready to run immediately.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or cannot be retried in its current state.
    pub async fn retry(&self) -> Result<JobView, Error> {
        self.client.call(ops::RetryJob { id: self.id, queue: self.queue()?, reset_attempts: false }).await
    }

    /// Like [`retry`](JobHandle::retry), but the job gets all its attempts again. Its history stays.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or cannot be retried in its current state.
    pub async fn reset_and_retry(&self) -> Result<JobView, Error> {
        self.client.call(ops::RetryJob { id: self.id, queue: self.queue()?, reset_attempts: true }).await
    }

    /// Changes a waiting job, and returns the changed job.
    ///
    /// ```no_run
    /// # use windlass_worker::{Client, Error, JobId, JobUpdate};
    /// # async fn example(client: Client, id: JobId) -> Result<(), Error> {
    /// client.job(id).update(JobUpdate::default().priority(7)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Server`] with the code `conflict` if the job is running, has ended or cannot be
    /// changed in this way. The job is then unchanged.
    pub async fn update(&self, update: JobUpdate) -> Result<JobView, Error> {
        update.validate(now())?;
        self.client.call(ops::UpdateJob { id: self.id, queue: self.queue()?, update: Box::new(update) }).await
    }

    /// Deletes the job with its history.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or is running.
    pub async fn delete(&self) -> Result<(), Error> {
        self.client.call(ops::DeleteJob { id: self.id, queue: self.queue()? }).await.map(drop)
    }

    /// Sends a signal to a job that [waits for it](crate::JobCtx::wait_for) or will do so later, and returns
    /// once it is stored durably. If the job already has this signal, the first value stays.
    ///
    /// # Errors
    /// Returns [`Error::Encode`] if the value cannot be serialised as JSON, and [`Error::Server`] with the
    /// code `conflict` if the wait has timed out or the job cannot run again.
    pub async fn signal<T: Serialize + ?Sized>(
        &self,
        name: impl SignalName<T>,
        value: &T,
    ) -> Result<SignalSent, Error> {
        self.signal_with(name, value, SignalOptions::default()).await
    }

    /// Like [`signal`](JobHandle::signal), with an idempotency key or for one turn of a loop.
    ///
    /// # Errors
    /// See [`signal`](JobHandle::signal). The code is also `conflict` if the job is in another turn.
    pub async fn signal_with<T: Serialize + ?Sized>(
        &self,
        name: impl SignalName<T>,
        value: &T,
        options: SignalOptions,
    ) -> Result<SignalSent, Error> {
        let to = Recipient::Job(self.id, self.queue()?);
        self.client.send_signal(to, SignalMode::Single, name.as_name(), value, options).await
    }

    /// Sends the next signal of a series, which the handler gets with [`receive`](crate::JobCtx::receive).
    ///
    /// # Errors
    /// See [`signal`](JobHandle::signal).
    pub async fn send<T: Serialize + ?Sized>(
        &self,
        series: impl SignalName<T>,
        value: &T,
    ) -> Result<(), Error> {
        self.send_with_key(series, value, super::signals::generated_key()).await.map(drop)
    }

    /// Like [`send`](JobHandle::send), but a later signal with the same idempotency key is a duplicate.
    ///
    /// # Errors
    /// See [`signal`](JobHandle::signal).
    pub async fn send_with_key<T: Serialize + ?Sized>(
        &self,
        series: impl SignalName<T>,
        value: &T,
        key: impl Into<String>,
    ) -> Result<SignalSent, Error> {
        let (to, options) =
            (Recipient::Job(self.id, self.queue()?), SignalOptions::default().idempotency_key(key));
        self.client.send_signal(to, SignalMode::Append, series.as_name(), value, options).await
    }

    /// Like [`cancel`](JobHandle::cancel), but the job's [compensation](crate::JobCtx::on_cancel) does not
    /// run.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or has ended.
    pub async fn terminate(&self) -> Result<JobView, Error> {
        self.client.call(ops::TerminateJob { id: self.id, queue: self.queue()? }).await
    }

    /// Deletes a step, wait or signal, so that the job's next run repeats it.
    ///
    /// # Errors
    /// Returns [`Error::Server`] unless the job is waiting or dead and has such a step.
    pub async fn reset(&self, kind: StepKind, name: &str) -> Result<(), Error> {
        let reset = ops::ResetStep { id: self.id, queue: self.queue()?, name: name.to_owned(), kind };
        self.client.call(reset).await.map(drop)
    }

    /// Returns the job's saved steps, waits and signals, sorted by name. They are deleted when the job ends,
    /// unless it is dead.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist.
    pub async fn steps(&self) -> Result<Vec<StepView>, Error> {
        let (mut all, mut cursor) = (Vec::new(), None);
        loop {
            let list = ops::ListSteps { id: self.id, queue: self.queue()?, cursor, limit: None };
            let StepPage { steps, next } = self.client.call_with_retries(list).await?;
            all.extend(steps);
            if next.is_none() {
                return Ok(all);
            }
            cursor = next;
        }
    }

    /// Waits until the job has succeeded and returns its result.
    ///
    /// # Errors
    /// - [`Error::JobFailed`] if the job ended in another state.
    /// - [`Error::ResultLost`] if the result was not kept, even if `R` is `()`. To learn only how the job has
    ///   ended, use [`wait_end`](JobHandle::wait_end).
    /// - [`Error::Decode`] if the result cannot be deserialised as `R`.
    /// - The errors of [`wait_end`](JobHandle::wait_end).
    pub async fn wait<R: DeserializeOwned>(&self, timeout: Duration) -> Result<R, Error> {
        let (id, job) = (self.id, self.wait_end(timeout).await?);
        if job.state != JobState::Succeeded {
            return Err(Error::JobFailed { id, state: job.state, reason: why(&job) });
        }
        if let Some(reason) = job.result.as_ref().and_then(Payload::as_note) {
            return Err(Error::ResultLost { id, reason: reason.to_owned() });
        }
        if !job.has_details() {
            return Err(Error::ResultLost { id, reason: job.reason });
        }
        let data = job.result.as_ref().map_or(&b"null"[..], |payload| &payload.data);
        crate::json::from_slice(data).map_err(|source| Error::Decode { id, source })
    }

    /// Waits until the job has reached any final state, and returns the job.
    ///
    /// # Errors
    /// - [`Error::NotEnded`], with the job's state, attempt and last error, if it has not ended within
    ///   `timeout`.
    /// - [`Error::Timeout`] if the server does not respond in time. If it is unreachable, that is logged.
    /// - [`Error::Server`] if the job does not exist. A job from an [outbox](crate::outbox) has 2 s to
    ///   arrive.
    pub async fn wait_end(&self, timeout: Duration) -> Result<JobView, Error> {
        let (began, mut part_ms) = (Instant::now(), WAIT_PART_MS);
        loop {
            let timeout_ms = millis(timeout.saturating_sub(began.elapsed())).clamp(1, part_ms);
            let limit = timeout.saturating_sub(began.elapsed()).saturating_add(WAIT_SLACK);
            let asked = self.wait_once(timeout_ms);
            let answer = tokio::select! {
                biased;
                answer = tokio::time::timeout(limit, asked) => answer,
                reason = self.away_after(timeout.saturating_sub(began.elapsed())) => {
                    log::warning!(id = %self.id, reason, "cannot wait for the job, because the server is unreachable");
                    return Err(Error::Timeout(timeout));
                }
            };
            match answer {
                Ok(Ok(job)) => return Ok(job),
                Ok(Err(e))
                    if self.may_be_in_outbox(&e) && began.elapsed() < timeout.min(OUTBOX_DELAY_MAX) =>
                {
                    tokio::time::sleep(OUTBOX_POLL).await;
                }
                Ok(Err(Error::Server(e)))
                    if matches!(e.code, ErrorCode::Busy | ErrorCode::Unavailable)
                        && began.elapsed() < timeout =>
                {
                    tokio::time::sleep(Duration::from_millis(e.retry_after_ms.unwrap_or(BUSY_WAIT_MS))).await;
                }
                Ok(Err(e)) if e.code() != Some(ErrorCode::Timeout) => return Err(e),
                Ok(Err(_)) | Err(_) if began.elapsed() < timeout => {
                    part_ms = WAIT_PART_MS_MAX.min(2 * part_ms);
                }
                Ok(Err(_)) | Err(_) => break,
            }
        }
        let lookup = async {
            let _turn = self.client.shared.lookups.acquire().await;
            match self.status().await? {
                // Unlike the status, a wait shows an end only once it is durable.
                Some(job) if job.state.is_final() => if_found(self.wait_once(1).await),
                job => Ok(job),
            }
        };
        match tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(Some(job))) if job.state.is_final() => Ok(job),
            Ok(Ok(Some(job))) => {
                Err(Error::NotEnded { status: job.status_line(now()), job: Box::new(job), timeout })
            }
            _ => Err(Error::Timeout(timeout)),
        }
    }

    /// Returns the reason once the client is without a connection, but not before `delay` has passed.
    async fn away_after(&self, delay: Duration) -> String {
        tokio::time::sleep(delay).await;
        match self.client.connection() {
            Connection::Away { reason } => reason,
            Connection::Up { .. } => std::future::pending().await,
        }
    }

    /// Whether the job was not found but may still be a row of an outbox, which has no ids of version 7.
    pub(super) fn may_be_in_outbox(&self, error: &Error) -> bool {
        error.code() == Some(ErrorCode::NotFound) && matches!(self.id.0[6] >> 4, 4 | 8)
    }
}

/// Turns the error for an unknown job into `None`.
pub(super) fn if_found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(e) if e.code() == Some(ErrorCode::NotFound) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Returns the job's `reason`, followed by its last error unless the reason already contains it.
pub(super) fn why(job: &JobView) -> String {
    match job.attempts.last().map(|attempt| attempt_log::split(&attempt.error).0) {
        Some(error) if !error.is_empty() && !job.reason.contains(error) => format!("{}: {error}", job.reason),
        _ => job.reason.clone(),
    }
}
