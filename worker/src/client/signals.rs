//! Sends signals so that each arrives once, to a job that is known by its id or by a key.

use serde::Serialize;
use windlass_protocol::id::JobId;
use windlass_protocol::job::Payload;
use windlass_protocol::requests::SignalSent;
use windlass_protocol::requests::ops::{GENERATED_KEY_PREFIX, Recipient, SendSignal, SignalMode};
use windlass_protocol::unique::Unique;

use super::{Client, JobHandle};
use crate::error::Error;
use crate::job::{IntoJob, Job, JobKind, now, random_id};
use crate::signal::SignalName;

/// The options of [`JobHandle::signal_with`](crate::JobHandle::signal_with).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[must_use]
pub struct SignalOptions {
    key: Option<String>,
    turn: Option<String>,
}

impl SignalOptions {
    /// Makes a later signal with the same name and key a duplicate, even in another turn of a loop or after
    /// the job has ended. By default each call has a random key, which covers the client's own retries.
    pub fn idempotency_key(self, key: impl Into<String>) -> SignalOptions {
        SignalOptions { key: Some(key.into()), ..self }
    }

    /// Makes the server refuse the signal unless the job is in this [turn](crate::JobCtx::turn).
    pub fn turn(self, turn: impl Into<String>) -> SignalOptions {
        SignalOptions { turn: Some(turn.into()), ..self }
    }
}

/// Sends signals to the job that holds a unique key. See [`Client::by_key`].
#[derive(Debug, Clone)]
#[must_use = "a handle sends no request until one of its methods is awaited"]
pub struct KeyHandle<'a> {
    client: &'a Client,
    to: Recipient,
}

impl KeyHandle<'_> {
    /// Like [`JobHandle::signal`].
    ///
    /// # Errors
    /// The same. The code is `not_found` if no job holds the unique key, yet or any more.
    pub async fn signal<T: Serialize + ?Sized>(
        &self,
        name: impl SignalName<T>,
        value: &T,
    ) -> Result<SignalSent, Error> {
        self.signal_with(name, value, SignalOptions::default()).await
    }

    /// Like [`JobHandle::signal_with`]. A repetition does not reach a newer job with the same unique key.
    ///
    /// # Errors
    /// See [`signal`](KeyHandle::signal).
    pub async fn signal_with<T: Serialize + ?Sized>(
        &self,
        name: impl SignalName<T>,
        value: &T,
        options: SignalOptions,
    ) -> Result<SignalSent, Error> {
        self.client.send_signal(self.to.clone(), SignalMode::Single, name.as_name(), value, options).await
    }

    /// Like [`JobHandle::send`].
    ///
    /// # Errors
    /// See [`signal`](KeyHandle::signal).
    pub async fn send<T: Serialize + ?Sized>(
        &self,
        series: impl SignalName<T>,
        value: &T,
    ) -> Result<(), Error> {
        self.send_with_key(series, value, generated_key()).await.map(drop)
    }

    /// Like [`JobHandle::send_with_key`].
    ///
    /// # Errors
    /// See [`signal`](KeyHandle::signal).
    pub async fn send_with_key<T: Serialize + ?Sized>(
        &self,
        series: impl SignalName<T>,
        value: &T,
        key: impl Into<String>,
    ) -> Result<SignalSent, Error> {
        let options = SignalOptions::default().idempotency_key(key);
        self.client.send_signal(self.to.clone(), SignalMode::Append, series.as_name(), value, options).await
    }
}

pub(super) fn generated_key() -> String {
    format!("{GENERATED_KEY_PREFIX}{}", random_id())
}

impl Client {
    /// Returns a handle for the job of type `J` that was enqueued with [`Unique::key`], such as `order-17`.
    /// The server finds the job when it gets a signal.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the unique key is invalid.
    pub fn by_key<J: JobKind>(&self, key: impl Into<String>) -> Result<KeyHandle<'_>, Error> {
        let job = Job::of_type::<J>();
        let per = job.meta().unique.as_ref().map(|declared| declared.unique.per).unwrap_or_default();
        let mut unique = Unique::key(key);
        unique.per = per;
        self.holder_of(job.unique(unique))
    }

    /// Like [`by_key`](Client::by_key), for the job that holds the unique key of `job`. Use it without a job
    /// type, or if the unique key comes from the payload.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the job is invalid or has no unique key.
    pub fn holder_of(&self, job: impl IntoJob) -> Result<KeyHandle<'_>, Error> {
        let (queue, job) = job.into_job()?.into_parts()?;
        Ok(KeyHandle { client: self, to: Recipient::holder_of(queue, job, now())? })
    }

    /// Returns the handle of the job of type `J` that was enqueued alone with this
    /// [idempotency key](Job::idempotency_key).
    pub fn by_idempotency_key<J: JobKind>(&self, key: &str) -> JobHandle<'_> {
        let job = Job::of_type::<J>();
        self.job(JobId::of_key(job.queue_name(), 0, key)).in_queue(job.queue_name().as_str())
    }

    pub(super) async fn send_signal<T: Serialize + ?Sized>(
        &self,
        to: Recipient,
        mode: SignalMode,
        name: &str,
        value: &T,
        SignalOptions { key, turn }: SignalOptions,
    ) -> Result<SignalSent, Error> {
        let value = Payload::json(crate::json::to_vec(value).map_err(Error::Encode)?);
        let key = Some(key.unwrap_or_else(generated_key));
        self.call_with_retries(SendSignal { to, name: name.to_owned(), mode, value, key, turn }).await
    }
}
