//! The error type of this crate.

use std::time::Duration;

use windlass_protocol::id::{InvalidName, JobId};
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{
    ApiError, ErrorCode, ErrorReason, JobView, QueueFull, RetryAdvice, TooLate, WorkflowView,
};

/// An error from a client or a worker.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server address is malformed.
    #[error(
        "{0:?} is not a server address; write host:port, such as 127.0.0.1:7421, or tls://host:port, and \
         separate several addresses with commas"
    )]
    BadAddress(String),
    /// No server responded at any of the addresses.
    #[error(
        "no windlass server answers at {addresses}: {reason}; check that the server is running and \
         that the port is its native protocol port"
    )]
    Unreachable {
        /// The addresses that were tried.
        addresses: String,
        /// Why the server could not be reached.
        reason: String,
    },
    /// The trusted root certificates cannot be loaded from the CA file or from the system.
    #[error("TLS: {0}")]
    Trust(String),
    /// The server's certificate cannot be verified, or the server does not use TLS on this port.
    #[error("the server at {address} cannot be trusted: {reason}")]
    Untrusted {
        /// The address of the server.
        address: String,
        /// A description of the problem and of its remedy.
        reason: String,
    },
    /// The server rejected the connection, for example because of the access token.
    #[error("the server refused the connection: {0}")]
    Refused(#[source] ApiError),
    /// The server responded to the request with an error.
    #[error(transparent)]
    Server(#[from] ApiError),
    /// A job, name or option is invalid. Nothing was sent to the server.
    #[error("{0}")]
    Invalid(String),
    /// The payload cannot be serialised as JSON.
    #[error("the payload cannot be written as JSON: {0}")]
    Encode(#[source] serde_json::Error),
    /// The job's result cannot be deserialised as the requested type.
    #[error("the result of job {id} does not have the expected type: {source}")]
    Decode {
        /// The job's id.
        id: JobId,
        /// The deserialisation error.
        source: serde_json::Error,
    },
    /// The server is unreachable and the client's [buffer](crate::ClientBuilder::buffer) is full. The request
    /// was not sent, so the caller must retry it later or drop it.
    #[error(
        "the server is unreachable and the buffer is full ({jobs} jobs, {bytes} bytes): enqueue again later"
    )]
    BufferFull {
        /// The number of buffered jobs.
        jobs: usize,
        /// The total size of the buffered jobs, in bytes.
        bytes: usize,
    },
    /// The connection was lost before the response arrived, and the request is not safe to resend. The server
    /// may or may not have executed it.
    #[error(
        "the connection was lost before the server responded: check whether the request was executed before \
         you retry it"
    )]
    AnswerLost,
    /// The job succeeded, but its result was not stored or is no longer kept.
    #[error("job {id} has succeeded, but its result is not available: {reason}")]
    ResultLost {
        /// The job's id.
        id: JobId,
        /// Why the result is not available.
        reason: String,
    },
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
    /// The tokio runtime on which the client was connected has shut down. Each `#[tokio::test]` has its own
    /// runtime, so tests cannot share a client.
    #[error(
        "the client's tokio runtime has shut down: connect a new client on the current runtime, and use one \
         client per test"
    )]
    RuntimeEnded,
    /// The wait timed out before the job ended. The job is not cancelled.
    #[error(
        "the job has not ended within {0:?}; to get its state and last error as well, wait with \
         `client.job(id).wait(…)`"
    )]
    Timeout(Duration),
    /// The job ended in a state other than `succeeded`.
    #[error("job {id} is {state}: {reason}")]
    JobFailed {
        /// The job's id.
        id: JobId,
        /// The job's final state.
        state: JobState,
        /// The job's last error, or the reason for its cancellation.
        reason: String,
    },
    /// The server's response does not match the request, because of an incompatible version or a bug. The
    /// value names the request.
    #[error(
        "the server's response does not match the request ({0}); check that client and server have \
         compatible versions"
    )]
    UnexpectedAnswer(&'static str),
    /// The worker's configuration is invalid, or a resource that it needs is not available.
    #[error("the worker cannot start: {0}")]
    Setup(String),
    /// [`JobHandle::wait`](crate::JobHandle::wait) timed out before the job ended. The job is not cancelled.
    #[error("job {} has not ended within {timeout:?}; it is {status}", job.id)]
    NotEnded {
        /// The job at the time of the timeout.
        job: Box<JobView>,
        /// How long the caller waited.
        timeout: Duration,
        /// The job's state, attempt and last error, as one line of text.
        status: String,
    },
    /// A [hook](crate::Client::before_enqueue) returned this error. Nothing was sent to the server.
    #[error("a before_enqueue hook refused the job: {0}")]
    Hook(#[source] crate::BoxError),
    /// The queue has reached a [length limit](crate::Client::set_queue_length), so nothing was enqueued. The
    /// client does not retry the request.
    #[error(transparent)]
    QueueFull(QueueFull),
    /// The wait for a workflow timed out. The workflow is not cancelled.
    #[error("workflow {} has not ended within {timeout:?}; {status}", workflow.name)]
    WorkflowRunning {
        /// The workflow at the time of the timeout.
        workflow: Box<WorkflowView>,
        /// How long the caller waited.
        timeout: Duration,
        /// The first running node and its reason, as text.
        status: String,
    },
    /// The workflow has stopped running, and the requested node has not succeeded.
    #[error("workflow {}: {status}", workflow.name)]
    WorkflowFailed {
        /// The workflow.
        workflow: Box<WorkflowView>,
        /// The name of the node that is the cause: the requested one, or a dead or cancelled node before it.
        node: String,
        /// The name, state and reason of that node, as text.
        status: String,
    },
    /// The value of a step or signal, or the result of a node, cannot be deserialised as the requested type.
    #[error("{what} does not have the expected type: {source}")]
    Value {
        /// A description of the value, with the name of its step or node.
        what: String,
        /// The deserialisation error.
        source: serde_json::Error,
    },
    /// The function of a [step](crate::JobCtx::step) failed, or the jobs of
    /// [`run_all`](crate::JobCtx::run_all) will have no results. See [`Error::child_failed`].
    #[error("step {name:?} failed: {source}")]
    Step {
        /// The name of the step.
        name: String,
        /// The cause.
        source: crate::BoxError,
    },
    /// The job was [suspended](crate::JobCtx::wait_for), and will run again from the top. The handler should
    /// return; its outcome is ignored.
    #[error("the job is suspended and will run again later")]
    Suspended,
    /// A job of another kind has used the idempotency key in this queue. The new job was not stored.
    #[error(
        "the idempotency key already belongs to job {id} of the kind {other_kind}; put the kind into the key"
    )]
    IdempotencyKeyReused {
        /// The id of the existing job.
        id: JobId,
        /// The kind of the existing job.
        other_kind: String,
    },
    /// A job with another payload has used the idempotency key in this queue. The new job was not stored.
    #[error("the idempotency key already belongs to job {id}, which has another payload; use another key")]
    OtherPayload {
        /// The id of the existing job.
        id: JobId,
    },
    /// The function of a [`try_step`](crate::JobCtx::try_step) has failed for the last time, in this run or
    /// an earlier one.
    #[error("step {name:?} has failed for good: {error}; to try it again, reset the step and retry the job")]
    StepFailed {
        /// The name of the step.
        name: String,
        /// The text of the last error.
        error: String,
    },
    /// The job was cancelled, and its [compensation](crate::JobCtx::on_cancel) has run. The handler should
    /// return.
    #[error("the job was cancelled, and its compensation has run")]
    Cancelled,
    /// The function of a step has succeeded, but its value is lost. The step counts as run, and every later
    /// run gets this error too. If the handler passes it on, the job is dead.
    #[error("step {name:?} has run, but its value was not saved: {error}")]
    ValueNotSaved {
        /// The name of the step.
        name: String,
        /// Why the value could not be saved.
        error: String,
    },
    /// An error of the application. See [`Error::other`].
    #[error("{0}")]
    Other(#[source] crate::BoxError),
}

impl Error {
    /// Wraps an error of the application, for the functions of [`repeat`](crate::JobCtx::repeat) and
    /// [`on_cancel`](crate::JobCtx::on_cancel). [`on_error`](crate::WorkerBuilder::on_error) can still match
    /// its type. `?` does the same for the errors of `std::io` and `anyhow`, and for a
    /// [`BoxError`](crate::BoxError).
    ///
    /// ```
    /// use windlass_worker::{Error, JobCtx};
    ///
    /// async fn follow(job: JobCtx) -> Result<u32, Error> {
    ///     job.repeat("pages", 0, |page| async move {
    ///         let next = std::fs::read_to_string(format!("{page}.next"))?;
    ///         Ok(Some(next.parse().map_err(Error::other)?).filter(|next| *next > 0))
    ///     })
    ///     .await
    /// }
    /// ```
    pub fn other(error: impl Into<crate::BoxError> + 'static) -> Error {
        crate::steps::boxed(error).downcast().map_or_else(Error::Other, |own| *own)
    }

    /// Converts an error response of the server.
    pub(crate) fn of_response(error: ApiError) -> Error {
        QueueFull::of(&error).map_or(Error::Server(error), Error::QueueFull)
    }

    /// Returns when the failed request can succeed.
    pub(crate) fn retry(&self) -> RetryAdvice {
        match self {
            Error::Server(error) => error.meaning().retry,
            Error::QueueFull(_) => RetryAdvice::AfterRoom,
            Error::Unreachable { .. } => RetryAdvice::AfterOutage,
            _ => RetryAdvice::Never,
        }
    }

    /// If the children of [`run_all`](crate::JobCtx::run_all) have failed, returns how.
    pub fn child_failed(&self) -> Option<&crate::ChildFailed> {
        if let Error::Step { source, .. } = self { source.downcast_ref() } else { None }
    }

    /// If a signal was refused because its job will never read it, returns why.
    pub fn too_late(&self) -> Option<TooLate> {
        match self {
            Error::Server(ApiError { reason: Some(ErrorReason::TooLate(why)), .. }) => Some(*why),
            _ => None,
        }
    }

    /// Returns the server's error code, or `None` if the error did not come from the server.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Server(e) | Error::Refused(e) => Some(e.code),
            Error::QueueFull(_) => Some(ErrorCode::Busy),
            _ => None,
        }
    }
}

impl From<InvalidName> for Error {
    fn from(e: InvalidName) -> Error {
        Error::Invalid(e.0)
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::other(error)
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Error {
        Error::other(error)
    }
}

impl From<crate::BoxError> for Error {
    fn from(error: crate::BoxError) -> Error {
        Error::other(error)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn errors_with_reasons() -> [ApiError; 5] {
        let queue = crate::QueueName::new("mail").unwrap();
        [
            ApiError::over_declared_length(&queue),
            crate::QueueFull { queue: queue.to_string(), limit: crate::LengthLimit::MaxLength, max: 5 }
                .into(),
            ApiError::new(ErrorCode::StoreFull, "new jobs are refused").during_outage(),
            ApiError::token_ended(),
            ApiError::foreign_worker(),
        ]
    }

    #[test]
    fn errors_have_the_same_meaning_as_in_the_other_libraries() {
        let vectors: Vec<Value> = serde_json::from_str(include_str!("../conformance/errors.json")).unwrap();
        let mut checked = 0;
        for vector in vectors {
            let (body, expected) = (&vector["body"], &vector["expect"]);
            let code = if body["code"] == "queue_full" { json!("busy") } else { body["code"].clone() };
            // The native protocol has no proxies or routes, and derives each meaning from the error.
            let Ok(code) = serde_json::from_value(code) else { continue };
            if body["retry"].is_null() && expected["reason"] != "unknown_route" {
                let detail = body["detail"].as_str().unwrap();
                let known = errors_with_reasons().into_iter().find(|it| it.message == detail);
                let error = known.unwrap_or_else(|| ApiError::new(code, detail));
                let (meaning, retry) = (error.meaning(), Error::of_response(error).retry());
                assert_eq!(
                    json!({"reason": meaning.reason, "effect": meaning.effect, "retry": retry}),
                    *expected
                );
                checked += 1;
            }
        }
        assert!(checked >= 15, "{checked}");
    }
}
