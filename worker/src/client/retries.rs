//! Repeats requests while the server is busy, and those of a running job for as long as an outage lasts.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use windlass_core::id::QueueName;
use windlass_core::job::JobSpec;
use windlass_core::requests::{Enqueued, ErrorCode, Request, Response};

use super::Client;
use super::calls::{BUSY_RETRY_TIMEOUT, BUSY_WAIT_MS, ReturnedJobs};
use crate::context::{JobCtx, RunningJob};
use crate::error::Error;
use crate::room::{keyed_kind, note_enqueue, repeats_keys};

impl Client {
    /// Like [`Client::ask`], for a request that can be repeated without harm.
    pub(crate) async fn ask_with_retries<T>(&self, request: Request, what: &'static str) -> Result<T, Error>
    where
        T: TryFrom<Response>,
    {
        let (job, mut busy_since) = (self.job.upgrade().map(JobCtx::new), None);
        let _waiting = job.as_ref().map(PausedTimeouts::of);
        loop {
            let wait_ms = match self.ask(request.clone(), what).await {
                Err(Error::Server(e))
                    if matches!(e.code, ErrorCode::Busy | ErrorCode::Unavailable)
                        && busy_since.get_or_insert_with(Instant::now).elapsed() < BUSY_RETRY_TIMEOUT =>
                {
                    e.retry_after_ms.unwrap_or(BUSY_WAIT_MS)
                }
                Err(error) if waits_after(job.as_ref(), &error) => BUSY_WAIT_MS,
                answer => return answer,
            };
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    pub(crate) fn of_job(&self, job: &Arc<RunningJob>) -> Client {
        Client { job: Arc::downgrade(job), ..self.clone() }
    }

    /// Enqueues jobs through one of this client's members.
    pub(super) async fn submit_to(
        &self,
        member: &Client,
        queue: &QueueName,
        mut jobs: Vec<JobSpec>,
    ) -> Result<Vec<Enqueued>, ReturnedJobs> {
        let job = self.job.upgrade().map(JobCtx::new);
        let _waiting = job.as_ref().map(PausedTimeouts::of);
        let keyed_kind = job.as_ref().and_then(|_| keyed_kind(&jobs));
        let answers = loop {
            match member.submit_jobs(queue.clone(), jobs).await {
                Err(returned) if waits_after(job.as_ref(), &returned.error) => jobs = returned.jobs,
                answers => break answers,
            }
            Box::pin(tokio::time::sleep(Duration::from_millis(BUSY_WAIT_MS))).await;
        };
        let has_stored = answers.as_ref().map(|answers| {
            let is_repeatable =
                job.as_ref().zip(keyed_kind).is_some_and(|(job, kind)| repeats_keys(job, kind, answers));
            !is_repeatable && answers.iter().any(|answer| !answer.duplicate)
        });
        note_enqueue(job.as_ref(), has_stored.map_err(|returned| &returned.error));
        answers
    }

    /// Sends messages. They must have ids, which make the request safe to repeat.
    pub(crate) async fn ask_to_publish<T: TryFrom<Response>>(
        &self,
        request: Request,
        what: &'static str,
    ) -> Result<T, Error> {
        let job = self.job.upgrade().map(JobCtx::new);
        let _waiting = job.as_ref().map(PausedTimeouts::of);
        let answer = loop {
            if job.is_none() {
                break self.ask(request, what).await;
            }
            match self.ask(request.clone(), what).await {
                Err(error) if waits_after(job.as_ref(), &error) => {}
                answer => break answer,
            }
            tokio::time::sleep(Duration::from_millis(BUSY_WAIT_MS)).await;
        };
        note_enqueue(job.as_ref(), answer.as_ref().map(|_| true));
        answer
    }
}

/// Keeps the wait for a request out of the timeouts of its job, and of the other jobs in the same call.
struct PausedTimeouts(Vec<JobCtx>);

impl PausedTimeouts {
    fn of(job: &JobCtx) -> PausedTimeouts {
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

fn waits_after(job: Option<&JobCtx>, error: &Error) -> bool {
    ends_with_outage(error) && job.is_some_and(|job| job.running().stop.reason().is_none())
}

/// A failed store counts too, because a restart or another node takes over with the same leases.
fn is_outage(code: ErrorCode) -> bool {
    code.is_retryable() || code == ErrorCode::StoreFailed
}

/// Whether an enqueue was refused for a reason that passes without anybody freeing space.
fn ends_with_outage(error: &Error) -> bool {
    match error {
        Error::Server(e) => e.is_outage() || e.code != ErrorCode::StoreFull && is_outage(e.code),
        other => matches!(other, Error::Unreachable { .. }),
    }
}

impl JobCtx {
    /// Repeats a request of this job until the server can handle it or the job is asked to stop. The lease
    /// outlasts an outage, whereas an error would cost an attempt and run a finished step again.
    pub(crate) async fn outlast_outage<T, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let _waiting = PausedTimeouts::of(self);
        loop {
            let wait_ms = match request().await {
                Err(Error::Server(e)) if is_outage(e.code) && self.running().stop.reason().is_none() => {
                    e.retry_after_ms.unwrap_or(BUSY_WAIT_MS)
                }
                Err(Error::Unreachable { .. }) if self.running().stop.reason().is_none() => BUSY_WAIT_MS,
                answer => return answer,
            };
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Sends a request about this job's steps; see [`JobCtx::outlast_outage`].
    pub(crate) async fn ask<T>(&self, request: Request, what: &'static str) -> Result<T, Error>
    where
        T: TryFrom<Response>,
    {
        let client = self.own_client();
        self.outlast_outage(|| client.ask(request.clone(), what)).await
    }
}
