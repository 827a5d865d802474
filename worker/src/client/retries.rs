//! Repeats requests while the server is busy, and those of a running job for as long as an outage lasts.

use std::time::Duration;

use futures_util::TryFutureExt;
use tokio::time::Instant;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::ops::Call;
use windlass_protocol::requests::{EnqueueOutcome, RetryAdvice};

use super::Client;
use super::calls::{BUSY_RETRY_TIMEOUT, BUSY_WAIT_MS, ReturnedJobs, is_busy};
use crate::context::JobCtx;
use crate::error::Error;
use crate::room::{keyed_kind, note_enqueue, repeats_keys};

/// Says how long a request is repeated. The request must be safe to repeat.
#[derive(Default)]
struct Retries {
    /// The job that sends the request. It waits through an outage, until it is asked to stop.
    job: Option<JobCtx>,
    /// Whether the job also waits at a quota. Handlers that wait to enqueue could block the jobs that free
    /// space, so this is only for requests that the job needs in order to end.
    waits_for_room: bool,
    /// How long the request is repeated in any case while the server is busy or hands over its queues.
    busy_timeout: Duration,
}

impl Retries {
    async fn run<T, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.run_with((), |()| request().map_err(|error| (error, ()))).await.map_err(|(error, ())| error)
    }

    /// Repeats a request that returns its input when it fails, so that the input need not be copied.
    async fn run_with<I, T, F>(&self, mut input: I, request: impl Fn(I) -> F) -> Result<T, (Error, I)>
    where
        F: Future<Output = Result<T, (Error, I)>>,
    {
        let _waiting = self.job.as_ref().map(PausedTimeouts::of);
        let mut failing_since = None;
        loop {
            let error;
            (error, input) = match request(input).await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed,
            };
            if !self.continues(&error, failing_since.get_or_insert_with(Instant::now).elapsed()) {
                return Err((error, input));
            }
            let advised_ms = if let Error::Server(error) = error { error.retry_after_ms } else { None };
            // The box keeps the future of each enqueue small.
            Box::pin(tokio::time::sleep(Duration::from_millis(advised_ms.unwrap_or(BUSY_WAIT_MS)))).await;
        }
    }

    fn continues(&self, error: &Error, elapsed: Duration) -> bool {
        let job_waits = self.job.as_ref().is_some_and(|job| job.running().stop.reason().is_none());
        if matches!(error, Error::Server(error) if is_busy(error)) {
            return job_waits || elapsed < self.busy_timeout;
        }
        match error.retry() {
            RetryAdvice::Soon | RetryAdvice::AfterOutage => job_waits,
            RetryAdvice::AfterRoom => {
                job_waits && self.waits_for_room && !matches!(error, Error::QueueFull(_))
            }
            RetryAdvice::Never => false,
        }
    }
}

impl Client {
    /// Like [`Client::call`], for an operation that can be repeated without harm.
    pub(crate) async fn call_with_retries<C: Call + Clone>(&self, call: C) -> Result<C::Output, Error> {
        let retries = Retries { busy_timeout: BUSY_RETRY_TIMEOUT, ..self.retries() };
        retries.run(|| self.call(call.clone())).await
    }

    fn retries(&self) -> Retries {
        Retries { job: self.job.upgrade().map(JobCtx::new), ..Retries::default() }
    }

    /// Returns a copy of this client whose requests wait through an outage while `job` runs.
    pub(crate) fn of_job(&self, job: &JobCtx) -> Client {
        let mut client = Client { job: job.downgrade(), ..self.clone() };
        client.hooks.subject = job.subject().map(Into::into);
        client
    }

    /// Enqueues jobs through one of this client's members.
    pub(super) async fn submit_to(
        &self,
        member: &Client,
        queue: &QueueName,
        jobs: Vec<JobSpec>,
    ) -> Result<Vec<EnqueueOutcome>, ReturnedJobs> {
        let retries = self.retries();
        let job = retries.job.as_ref();
        let keyed_kind = job.and_then(|_| keyed_kind(&jobs));
        let submit = |jobs| {
            member.submit_jobs(queue.clone(), jobs).map_err(|returned| (returned.error, returned.jobs))
        };
        let answers = retries.run_with(jobs, submit).await;
        let has_stored = answers.as_ref().map(|answers| {
            let is_repeatable =
                job.zip(keyed_kind).is_some_and(|(job, kind)| repeats_keys(job, kind, answers));
            !is_repeatable && answers.iter().any(|answer| !answer.duplicate)
        });
        note_enqueue(job, has_stored.map_err(|(error, _)| error));
        answers.map_err(|(error, jobs)| ReturnedJobs { error, jobs })
    }

    /// Sends messages. They must have ids, which make the request safe to repeat.
    pub(crate) async fn call_to_publish<C: Call + Clone>(&self, call: C) -> Result<C::Output, Error> {
        let retries = self.retries();
        let answer = match retries.job {
            Some(_) => retries.run(|| self.call(call.clone())).await,
            None => self.call(call).await,
        };
        note_enqueue(retries.job.as_ref(), answer.as_ref().map(|_| true));
        answer
    }
}

/// Keeps the wait for a request out of the timeouts of its job, and of the other jobs in the same call.
pub(crate) struct PausedTimeouts(Vec<JobCtx>);

impl PausedTimeouts {
    pub(crate) fn of(job: &JobCtx) -> PausedTimeouts {
        let jobs = crate::many::jobs_of_call(job);
        jobs.iter().for_each(|job| job.running().stop.outages.begin_request());
        PausedTimeouts(jobs)
    }
}

impl Drop for PausedTimeouts {
    fn drop(&mut self) {
        self.0.iter().for_each(|job| job.running().stop.outages.end_request());
    }
}

impl JobCtx {
    /// Repeats a request of this job until the server can handle it or the job is asked to stop. The lease
    /// outlasts an outage, whereas an error would cost an attempt and run a finished step again.
    pub(crate) async fn outlast_outage<T, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        Retries { job: Some(self.clone()), waits_for_room: true, ..Retries::default() }.run(request).await
    }

    /// Executes an operation for this job; see [`JobCtx::outlast_outage`].
    pub(crate) async fn call<C: Call + Clone>(&self, call: C) -> Result<C::Output, Error> {
        let client = self.own_client();
        self.outlast_outage(|| client.call(call.clone())).await
    }
}
