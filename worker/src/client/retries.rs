//! Repeats the requests of workflows and steps while the server is busy, as the connection does for enqueues.

use std::time::Duration;

use tokio::time::Instant;
use windlass_core::requests::{ErrorCode, Request, Response};

use super::Client;
use super::calls::{BUSY_RETRY_TIMEOUT, BUSY_WAIT_MS};
use crate::context::JobCtx;
use crate::error::Error;

impl Client {
    /// Like [`Client::ask`], for a request that can be repeated without harm.
    pub(crate) async fn ask_with_retries<T>(&self, request: Request, what: &'static str) -> Result<T, Error>
    where
        T: TryFrom<Response>,
    {
        let mut busy_since = None;
        loop {
            let wait_ms = match self.ask(request.clone(), what).await {
                Err(Error::Server(e))
                    if matches!(e.code, ErrorCode::Busy | ErrorCode::Unavailable)
                        && busy_since.get_or_insert_with(Instant::now).elapsed() < BUSY_RETRY_TIMEOUT =>
                {
                    e.retry_after_ms.unwrap_or(BUSY_WAIT_MS)
                }
                answer => return answer,
            };
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Like [`Client::ask`], but repeats the request during an outage for as long as `is_patient` holds.
    pub(crate) async fn ask_while<T: TryFrom<Response>>(
        &self,
        request: Request,
        what: &'static str,
        is_patient: impl Fn() -> bool,
    ) -> Result<T, Error> {
        while is_patient() {
            match self.ask(request.clone(), what).await {
                Err(error) if ends_with_outage(&error) => {}
                answer => return answer,
            }
            tokio::time::sleep(Duration::from_millis(BUSY_WAIT_MS)).await;
        }
        self.ask(request, what).await
    }
}

/// A failed store counts too, because a restart or another node takes over with the same leases.
fn is_outage(code: ErrorCode) -> bool {
    code.is_retryable() || code == ErrorCode::StoreFailed
}

/// Whether an enqueue was refused for a reason that passes without anybody freeing space.
pub(super) fn ends_with_outage(error: &Error) -> bool {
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
        let _waiting = self.running().stop.outages.begin_request();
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
