//! Defines the errors of requests, and what each means for the client.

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
    #[must_use]
    pub fn is_retryable(self) -> bool {
        matches!(self, ErrorCode::Busy | ErrorCode::StoreFull | ErrorCode::Unavailable | ErrorCode::Timeout)
    }
}

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The kind of the error.
    pub code: ErrorCode,
    /// A human-readable message that says what happened and what to do.
    pub message: String,
    /// The number of milliseconds to wait before a retry. `None` if retrying will not help.
    pub retry_after_ms: Option<u64>,
}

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

// `ApiError` is released and cannot gain a field, so these texts distinguish the errors that share a code.
// Released clients match them too.
const OUTAGE_SUFFIX: &str = " during the outage";
const FULL_SUFFIX: &str = " is full";
const FOREIGN_WORKER: &str =
    "this worker id belongs to another access token; omit the worker id to get a new one";

impl ApiError {
    /// Creates an error. If the code is retryable, the error suggests a retry after 250 ms.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        ApiError { code, message: message.into(), retry_after_ms: code.is_retryable().then_some(250) }
    }

    /// Marks a `StoreFull` error as caused by an unavailable database. The mark is a part of the message,
    /// because older clients know no other code for it.
    #[must_use]
    pub fn during_outage(mut self) -> ApiError {
        self.message.push_str(OUTAGE_SUFFIX);
        self
    }

    /// Returns whether new work was refused because the database is unavailable, and not because of a quota
    /// or a disk.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        self.code == ErrorCode::StoreFull && self.message.ends_with(OUTAGE_SUFFIX)
    }

    /// Creates the error for a message that a length limit refuses which was declared over AMQP.
    #[must_use]
    pub fn over_declared_length(queue: &QueueName) -> ApiError {
        ApiError::new(ErrorCode::Busy, format!("queue {queue}{FULL_SUFFIX}"))
    }

    /// Creates the error for a message that a full stream refuses.
    #[must_use]
    pub fn full_stream(stream: &QueueName) -> ApiError {
        let text = format!(
            "a subscribed queue is too far behind; let it catch up, unsubscribe it, or run `windlass stream set` \
             with `--max-bytes none`; until then, stream {stream}{FULL_SUFFIX}"
        );
        ApiError::new(ErrorCode::Busy, text)
    }

    /// Creates the error for a caller whose token has ended since it was authenticated.
    #[must_use]
    pub fn token_ended() -> ApiError {
        ApiError::new(ErrorCode::Denied, TOKEN_ENDED)
    }

    /// Creates the error for the id of a worker that has registered with another token.
    #[must_use]
    pub fn foreign_worker() -> ApiError {
        ApiError::new(ErrorCode::Denied, FOREIGN_WORKER)
    }

    /// Returns what the error means for a request that is executed completely or not at all, such as an
    /// enqueue. For others, use [`meaning_for`](ApiError::meaning_for).
    #[must_use]
    pub fn meaning(&self) -> ErrorMeaning {
        use ErrorCode::{Busy, Denied, Internal, StaleLease, StoreFailed, StoreFull, Timeout, Unavailable};
        let name = self.code.name();
        let (reason, retry) = match self.code {
            Busy if QueueFull::of(self).is_some() || self.message.ends_with(FULL_SUFFIX) => {
                ("queue_full", RetryAdvice::AfterRoom)
            }
            Busy | Timeout => (name, RetryAdvice::Soon),
            StoreFull if self.is_outage() => ("database_unavailable", RetryAdvice::AfterOutage),
            StoreFull => (name, RetryAdvice::AfterRoom),
            // After a failure of the store, a restart or another node takes over with the same leases.
            Unavailable | StoreFailed => (name, RetryAdvice::AfterOutage),
            Denied if self.message == TOKEN_ENDED => ("token_ended", RetryAdvice::Never),
            Denied if self.message == FOREIGN_WORKER => ("foreign_worker", RetryAdvice::Never),
            _ => (name, RetryAdvice::Never),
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
    #[must_use]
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
            (of(ErrorCode::Busy), "busy", None, Soon),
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
        assert!(ApiError::foreign_worker().message.contains("omit the worker id"));
        assert_eq!(ApiError::new(ErrorCode::StoreFull, "x").during_outage().message, "x during the outage");
    }
}
