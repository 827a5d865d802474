//! Checks a caller's right to an operation and logs refusals, for the dispatcher and for the ports that do
//! not use it.

use windlass_core::access::{Attempt, Caller, Denial, Operation, allows};
use windlass_core::id::QueueName;
use windlass_core::job::clip;
use windlass_core::limits;
use windlass_core::requests::{ApiError, ErrorCode};

use super::Access;

pub(crate) fn denied(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::Denied, error.to_string())
}

/// Checks that the caller may perform an operation on each of these queues. With no queues, it is checked as
/// an operation that does not target a queue.
///
/// # Errors
/// Returns `Denied` if the caller lacks the right.
pub fn check_queues<'a>(
    caller: &Caller,
    operation: Operation,
    queues: impl IntoIterator<Item = &'a QueueName>,
) -> Result<(), ApiError> {
    let mut queues = queues.into_iter().peekable();
    if queues.peek().is_none() {
        return allows(&caller.grant, operation, None).map_err(denied);
    }
    queues.try_for_each(|queue| allows(&caller.grant, operation, Some(queue)).map_err(denied))
}

/// Logs a refused operation.
pub fn refused(access: &Access, caller: &Caller, operation: Operation, on: &str, error: &ApiError) {
    let what = if on.is_empty() { operation.name().to_owned() } else { format!("{} {on}", operation.name()) };
    let what = clip(what, limits::AUDIT_TEXT_BYTES_MAX);
    let why = if access.is_live(caller) { Denial::Right } else { Denial::Token };
    access.refusals().note(&Attempt {
        who: &caller.name,
        from: &caller.from,
        what: &what,
        why,
        text: &error.message,
    });
}
