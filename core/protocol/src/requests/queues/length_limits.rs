//! Defines the length limits that an operator sets on a queue, and the error for a queue that is full.
//!
//! - A request that exceeds a limit other than 0 even in an empty queue fails with `too_large`. An outbox
//!   then refuses the row, and a schedule skips the firing.
//! - Messages on their way to the queue count, so a limit also holds for concurrent producers.
//! - An update or a replacing unique job is refused if its larger payload would exceed `--max-bytes`.
//! - An enqueue that adds no job succeeds in a full queue. This covers a repeated request and a unique job
//!   whose key is held. A published message needs room even if its unique key is held.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::id::QueueName;
use crate::job::length::Length;
use crate::names::named_enum;
use crate::requests::{ApiError, ErrorCode, ErrorReason};

/// The delay that a refused producer is asked to wait, in milliseconds.
const RETRY_AFTER_MS: u64 = 1_000;

/// The limits on the jobs that wait in a queue, whether they are ready, scheduled or retrying. A field
/// without a value means no limit, and a limit of 0 refuses every new job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LengthLimits {
    /// The maximum number of waiting jobs.
    pub max_length: Option<u64>,
    /// The maximum total size of the payloads of the waiting jobs, in bytes.
    pub max_bytes: Option<u64>,
}

/// The length limits of a queue and their current usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LengthView {
    /// The maximum number of waiting jobs, or `None` for no limit.
    pub max_length: Option<u64>,
    /// The maximum total size of the payloads of the waiting jobs in bytes, or `None` for no limit.
    pub max_bytes: Option<u64>,
    /// The number of waiting jobs. Retries can take it above the limit.
    pub length: u64,
    /// The total size of the payloads of the waiting jobs, in bytes.
    pub bytes: u64,
    /// The number of requests that the limits have refused since the server started.
    pub refused: u64,
}

named_enum! {
    /// One of the two length limits of a queue.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
    #[non_exhaustive]
    pub enum LengthLimit {
        /// The limit on the number of waiting jobs.
        MaxLength = "max_length",
        /// The limit on the size of their payloads.
        MaxBytes = "max_bytes",
    }
}

/// The error for new jobs that would take a queue over a length limit. Nothing was enqueued.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, thiserror::Error)]
#[error(
    "queue {queue} is full: its {} is {max}; try again when the queue is shorter, or raise the limit",
    limit.name()
)]
pub struct QueueFull {
    /// The name of the queue, with any control characters escaped.
    pub queue: String,
    /// The limit that was reached.
    pub limit: LengthLimit,
    /// The value of that limit, in jobs or bytes.
    pub max: u64,
}

impl LengthLimits {
    /// Creates limits on the number of waiting jobs and on their size in bytes.
    pub fn new(max_length: Option<u64>, max_bytes: Option<u64>) -> LengthLimits {
        LengthLimits { max_length, max_bytes }
    }

    /// Returns whether no limit is set.
    pub fn is_empty(&self) -> bool {
        *self == LengthLimits::default()
    }

    /// Checks that `new` may be added to the `waiting` jobs of a queue. Adding nothing is always allowed.
    ///
    /// # Errors
    /// `TooLarge` if `new` alone exceeds a limit, so that waiting would not help. Otherwise the error of
    /// [`QueueFull`], which is also returned for a limit of 0.
    pub fn check(self, queue: &QueueName, waiting: Length, new: Length) -> Result<(), ApiError> {
        let limits = [
            (LengthLimit::MaxLength, self.max_length, waiting.jobs, new.jobs),
            (LengthLimit::MaxBytes, self.max_bytes, waiting.bytes, new.bytes),
        ];
        let exceeded = limits.into_iter().filter_map(|(limit, max, used, added)| {
            let max = max?;
            // A limit of 0 bytes also refuses jobs with empty payloads.
            let is_exceeded = added > 0 && used.saturating_add(added) > max || max == 0 && new.jobs > 0;
            is_exceeded.then_some((limit, max, added))
        });
        // Report a limit of 0 first, and then a limit that the request can never meet.
        let worst = exceeded.min_by_key(|(_, max, added)| (*max > 0, added <= max));
        let Some((limit, max, added)) = worst else { return Ok(()) };
        if max == 0 || added <= max {
            return Err(QueueFull { queue: queue.to_string(), limit, max }.into());
        }
        let unit = if limit == LengthLimit::MaxLength { "jobs" } else { "bytes of payload" };
        let text = format!(
            "the request has {added} {unit}, but the {} of queue {queue} is {max}; send less in one \
             request, or raise the limit",
            limit.name()
        );
        Err(ApiError::new(ErrorCode::TooLarge, text))
    }
}

impl LengthView {
    /// Creates the view of a queue with these limits and waiting jobs, and without refusals.
    pub fn new(limits: LengthLimits, waiting: Length) -> LengthView {
        let LengthLimits { max_length, max_bytes } = limits;
        LengthView { max_length, max_bytes, length: waiting.jobs, bytes: waiting.bytes, refused: 0 }
    }

    /// Returns the limits.
    pub fn limits(&self) -> LengthLimits {
        LengthLimits::new(self.max_length, self.max_bytes)
    }

    /// Returns the number and size of the waiting jobs.
    pub fn waiting(&self) -> Length {
        Length { jobs: self.length, bytes: self.bytes }
    }
}

impl QueueFull {
    /// Returns the details of an error response, if it says that a queue is full.
    pub fn of(error: &ApiError) -> Option<QueueFull> {
        match &error.reason {
            Some(ErrorReason::QueueFull(full)) => Some(QueueFull::clone(full)),
            _ => None,
        }
    }
}

impl From<QueueFull> for ApiError {
    fn from(full: QueueFull) -> ApiError {
        let (message, reason) = (full.to_string(), Some(ErrorReason::QueueFull(Box::new(full))));
        ApiError { code: ErrorCode::Busy, message, retry_after_ms: Some(RETRY_AFTER_MS), reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a request against a queue with 2 waiting jobs of 20 bytes in total.
    fn check(limits: (Option<u64>, Option<u64>), jobs: u64, bytes: u64) -> Result<(), ApiError> {
        let waiting = Length { jobs: 2, bytes: 20 };
        LengthLimits::new(limits.0, limits.1).check(&"mail".parse().unwrap(), waiting, Length { jobs, bytes })
    }

    fn reached(result: Result<(), ApiError>) -> Option<(LengthLimit, u64)> {
        QueueFull::of(&result.err()?).map(|full| (full.limit, full.max))
    }

    #[test]
    fn queue_can_be_filled_exactly_to_its_length_limits() {
        assert_eq!(check((Some(4), Some(30)), 2, 10), Ok(()));
        assert_eq!(reached(check((Some(4), Some(30)), 3, 10)), Some((LengthLimit::MaxLength, 4)));
        assert_eq!(reached(check((Some(4), Some(30)), 2, 11)), Some((LengthLimit::MaxBytes, 30)));
        assert_eq!(check((Some(0), Some(0)), 0, 0), Ok(()));
    }

    #[test]
    fn request_that_can_never_fit_is_too_large_unless_a_limit_is_zero() {
        assert_eq!(check((Some(4), None), 5, 0).unwrap_err().code, ErrorCode::TooLarge);
        assert_eq!(check((Some(2), Some(30)), 1, 31).unwrap_err().code, ErrorCode::TooLarge);
        assert_eq!(reached(check((Some(4), Some(0)), 5, 0)), Some((LengthLimit::MaxBytes, 0)));
    }

    /// Clients in other languages parse this text.
    #[test]
    fn queue_full_message_has_the_documented_form() {
        assert_eq!(
            check((Some(2), None), 1, 1).unwrap_err().message,
            "queue mail is full: its max_length is 2; try again when the queue is shorter, or raise the limit"
        );
    }
}
