//! Defines the errors of requests, and what each means for the client.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::QueueFull;
use crate::access::{Flag, Operation, TOKEN_ENDED};
use crate::id::QueueName;
use crate::names::named_enum;

named_enum! {
    /// The kind of an error. The codes are stable across versions.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Deserialize)]
    pub enum ErrorCode {
        /// The request is invalid; repeating it does not help.
        Invalid = "invalid",
        /// A frame, batch or payload is over a limit.
        TooLarge = "too_large",
        /// The job, queue, schedule or other object does not exist.
        NotFound = "not_found",
        /// The current state of the job or other object does not allow the request.
        Conflict = "conflict",
        /// The lease token does not belong to a current lease.
        StaleLease = "stale_lease",
        /// The server is overloaded. Try again later.
        Busy = "busy",
        /// The disk is full or the database is unreachable. New work is refused until that changes.
        StoreFull = "store_full",
        /// The store has stopped writing; see the server's log.
        StoreFailed = "store_failed",
        /// The server is starting or stopping, or is not the owner.
        Unavailable = "unavailable",
        /// The request timed out.
        Timeout = "timeout",
        /// The access token is missing or does not allow the request.
        Denied = "denied",
        /// This version does not support the request.
        Unsupported = "unsupported",
        /// A bug in the server.
        Internal = "internal",
    }
}

impl ErrorCode {
    /// Whether the same request may succeed later.
    pub fn is_retryable(self) -> bool {
        matches!(self, ErrorCode::Busy | ErrorCode::StoreFull | ErrorCode::Unavailable | ErrorCode::Timeout)
    }
}

/// The cause of an error, where its code has several that a client treats differently.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum ErrorReason {
    /// `Busy`: a queue has reached one of its length limits.
    QueueFull(Box<QueueFull>),
    /// `Busy`: a stream is full, or a queue has reached a length that was declared over AMQP.
    NoRoom,
    /// `StoreFull`: the database is unavailable, and neither a quota nor a disk is exhausted.
    DatabaseUnavailable,
    /// `Denied`: the access token has expired or was revoked since it was authenticated.
    TokenEnded,
    /// `Denied`: the worker has registered with another access token.
    ForeignWorker,
    /// `Conflict`: an idempotency key was already used for other content.
    KeyReused,
    /// `Conflict`: the job will never read the signal.
    TooLate(TooLate),
}

named_enum! {
    /// Why a job will never read a signal.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
    pub enum TooLate {
        /// The job has succeeded or expired, or has closed the series.
        Ended = "ended",
        /// The wait for the signal has timed out.
        TimedOut = "timed_out",
        /// The job was cancelled. It may still be running or compensating.
        Cancelled = "cancelled",
        /// The job has another signal with this name, which came with another idempotency key or without one.
        AlreadySignalled = "already_signalled",
    }
}

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The kind of the error.
    pub code: ErrorCode,
    /// A human-readable message that says what happened and what to do.
    pub message: String,
    /// The number of milliseconds to wait before a retry. `None` if retrying will not help.
    pub retry_after_ms: Option<u64>,
    /// The cause, if more is known than the code says. HTTP sends its [name](ErrorMeaning::reason).
    #[serde(skip)]
    pub reason: Option<ErrorReason>,
}

/// This number is no code. It and the reason precede the code, so that other errors keep their bytes.
const REASON_MARK: u32 = 100;

impl Encode for ApiError {
    fn encode<E: Encoder>(&self, out: &mut E) -> Result<(), EncodeError> {
        if let Some(reason) = &self.reason {
            (REASON_MARK, reason).encode(out)?;
        }
        (self.code, &self.message, self.retry_after_ms).encode(out)
    }
}

impl<C> Decode<C> for ApiError {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<ApiError, DecodeError> {
        let (reason, code) = match u32::decode(from)? {
            REASON_MARK => (Some(ErrorReason::decode(from)?), ErrorCode::decode(from)?),
            number => {
                let code = ErrorCode::ALL.get(number as usize).copied();
                (None, code.ok_or(DecodeError::Other("the error has an unknown code"))?)
            }
        };
        let (message, retry_after_ms) = Decode::decode(from)?;
        Ok(ApiError { code, message, retry_after_ms, reason })
    }
}

bincode::impl_borrow_decode!(ApiError);

/// Whether a request that has failed may have changed something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ErrorEffect {
    /// This try has changed nothing. An earlier try of the same request may have.
    None,
    /// The request may have been executed, completely or in part.
    Unknown,
}

/// When a request that has failed can succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RetryAdvice {
    /// After a short pause.
    Soon,
    /// When the server or its database is back.
    AfterOutage,
    /// When workers or an operator have made room.
    AfterRoom,
    /// Repeating it does not help.
    Never,
}

/// The cause and effect of an error, and advice on retrying the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErrorMeaning {
    /// A stable name for the cause. It is the name of the error's code, unless more is known.
    pub reason: &'static str,
    /// Whether the request may have changed something.
    pub effect: ErrorEffect,
    /// When to try again.
    pub retry: RetryAdvice,
}

// Clients of protocol 6 get no reasons, and recognise these errors by their messages.
impl ApiError {
    /// Creates an error. If the code is retryable, the error suggests a retry after 250 ms.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        let retry_after_ms = code.is_retryable().then_some(250);
        ApiError { code, message: message.into(), retry_after_ms, reason: None }
    }

    fn because(self, reason: ErrorReason) -> ApiError {
        ApiError { reason: Some(reason), ..self }
    }

    /// Marks a `StoreFull` error as caused by an unavailable database.
    #[must_use]
    pub fn during_outage(mut self) -> ApiError {
        self.message.push_str(" during the outage");
        self.because(ErrorReason::DatabaseUnavailable)
    }

    /// Creates the error for a message that a length limit refuses which was declared over AMQP.
    pub fn over_declared_length(queue: &QueueName) -> ApiError {
        ApiError::new(ErrorCode::Busy, format!("queue {queue} is full")).because(ErrorReason::NoRoom)
    }

    /// Creates the error for a message that a full stream refuses.
    pub fn full_stream(stream: &QueueName) -> ApiError {
        let text = format!(
            "a subscribed queue is too far behind; let it catch up, unsubscribe it, or run `windlass stream set` \
             with `--max-bytes none`; until then, stream {stream} is full"
        );
        ApiError::new(ErrorCode::Busy, text).because(ErrorReason::NoRoom)
    }

    /// Creates the error for a caller whose token has ended since it was authenticated.
    pub fn token_ended() -> ApiError {
        ApiError::new(ErrorCode::Denied, TOKEN_ENDED).because(ErrorReason::TokenEnded)
    }

    /// Creates the error for the id of a worker that has registered with another token.
    pub fn foreign_worker() -> ApiError {
        let text = "this worker id belongs to another access token; omit the worker id to get a new one";
        ApiError::new(ErrorCode::Denied, text).because(ErrorReason::ForeignWorker)
    }

    /// Creates the error for an idempotency key that was used for `earlier`, such as "another job".
    pub fn key_reused(earlier: &str) -> ApiError {
        let text = format!("the idempotency key was already used for {earlier}; use a new key");
        ApiError::new(ErrorCode::Conflict, text).because(ErrorReason::KeyReused)
    }

    /// Creates the error for a signal that its job will never read.
    pub fn too_late(why: TooLate, message: String) -> ApiError {
        ApiError::new(ErrorCode::Conflict, message).because(ErrorReason::TooLate(why))
    }

    /// Returns what the error means for a request that is executed completely or not at all, such as an
    /// enqueue. For others, use [`meaning_for`](ApiError::meaning_for).
    pub fn meaning(&self) -> ErrorMeaning {
        use ErrorCode::{Busy, Internal, StaleLease, StoreFailed, StoreFull, Timeout, Unavailable};
        let name = self.code.name();
        let (reason, retry) = match (&self.reason, self.code) {
            (Some(ErrorReason::QueueFull(_) | ErrorReason::NoRoom), _) => {
                ("queue_full", RetryAdvice::AfterRoom)
            }
            (Some(ErrorReason::DatabaseUnavailable), _) => ("database_unavailable", RetryAdvice::AfterOutage),
            (Some(ErrorReason::TokenEnded), _) => ("token_ended", RetryAdvice::Never),
            (Some(ErrorReason::ForeignWorker), _) => ("foreign_worker", RetryAdvice::Never),
            (Some(ErrorReason::KeyReused), _) => ("idempotency_key_reused", RetryAdvice::Never),
            (Some(ErrorReason::TooLate(why)), _) => (why.name(), RetryAdvice::Never),
            (None, Busy | Timeout) => (name, RetryAdvice::Soon),
            (None, StoreFull) => (name, RetryAdvice::AfterRoom),
            // After a failure of the store, a restart or another node takes over with the same leases.
            (None, Unavailable | StoreFailed) => (name, RetryAdvice::AfterOutage),
            (None, _) => (name, RetryAdvice::Never),
        };
        // The commit that saves a step can also end its lease.
        let is_in_doubt = matches!(self.code, Unavailable | StoreFailed | Timeout | Internal | StaleLease);
        ErrorMeaning {
            reason,
            effect: if is_in_doubt { ErrorEffect::Unknown } else { ErrorEffect::None },
            retry,
        }
    }

    /// Returns what the error means as the response to an operation.
    pub fn meaning_for(&self, operation: Operation) -> ErrorMeaning {
        let mut meaning = self.meaning();
        if operation.has(Flag::Stepwise) && meaning.retry != RetryAdvice::Never {
            meaning.effect = ErrorEffect::Unknown;
        }
        meaning
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorEffect::{None, Unknown};
    use super::RetryAdvice::{AfterOutage, AfterRoom, Never, Soon};
    use super::*;

    #[test]
    fn each_error_has_a_reason_an_effect_and_a_time_to_retry() {
        let of = |code| ApiError::new(code, "text");
        for (error, reason, effect, retry) in [
            (of(ErrorCode::Invalid), "invalid", None, Never),
            (ApiError::new(ErrorCode::Busy, "the mailbox is full"), "busy", None, Soon),
            (ApiError::full_stream(&QueueName::default()), "queue_full", None, AfterRoom),
            (ApiError::over_declared_length(&QueueName::default()), "queue_full", None, AfterRoom),
            (of(ErrorCode::StoreFull), "store_full", None, AfterRoom),
            (of(ErrorCode::StoreFull).during_outage(), "database_unavailable", None, AfterOutage),
            (of(ErrorCode::StoreFailed), "store_failed", Unknown, AfterOutage),
            (of(ErrorCode::Unavailable), "unavailable", Unknown, AfterOutage),
            (of(ErrorCode::Timeout), "timeout", Unknown, Soon),
            (of(ErrorCode::Internal), "internal", Unknown, Never),
            (of(ErrorCode::Denied), "denied", None, Never),
            (ApiError::token_ended(), "token_ended", None, Never),
            (ApiError::foreign_worker(), "foreign_worker", None, Never),
        ] {
            assert_eq!(error.meaning_for(Operation::Enqueue), ErrorMeaning { reason, effect, retry });
        }
    }

    #[test]
    fn interrupted_purge_may_have_had_an_effect_but_a_refused_one_has_none() {
        let effect = |code| ApiError::new(code, "text").meaning_for(Operation::PurgeQueue).effect;
        assert_eq!([ErrorCode::Busy, ErrorCode::NotFound].map(effect), [Unknown, None]);
    }

    #[test]
    fn messages_keep_the_texts_that_released_clients_match() {
        assert!(ApiError::token_ended().message.contains("token has expired or was revoked"));
        let queue = QueueName::default();
        assert!(ApiError::over_declared_length(&queue).message.ends_with(" is full"));
        assert!(ApiError::full_stream(&queue).message.ends_with(" is full"));
        assert!(ApiError::foreign_worker().message.contains("omit the worker id"));
        assert_eq!(ApiError::new(ErrorCode::StoreFull, "x").during_outage().message, "x during the outage");
    }
}
