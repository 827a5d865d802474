//! Lets a job wait if its handler has met a quota or a length limit, so that accepted work does not die of
//! either.

use std::cell::Cell;
use std::time::Duration;

use windlass_core::requests::ErrorCode;

use crate::context::JobCtx;
use crate::error::Error;
use crate::job::now;

const DELAY_MIN: Duration = Duration::from_secs(5);
const DELAY_MAX: Duration = Duration::from_secs(600);

tokio::task_local! {
    /// Whether the running handler has enqueued or published something since its last saved step.
    static HAS_ENQUEUED: Cell<bool>;
}

/// Notes the enqueues of a handler's future.
pub(crate) fn watch<F: Future>(handler: F) -> impl Future<Output = F::Output> {
    HAS_ENQUEUED.scope(Cell::new(false), handler)
}

/// Notes the enqueues of a blocking handler.
pub(crate) fn watch_blocking<R>(handler: impl FnOnce() -> R) -> R {
    HAS_ENQUEUED.sync_scope(Cell::new(false), handler)
}

pub(crate) fn set_has_enqueued(has_enqueued: bool) {
    let _ = HAS_ENQUEUED.try_with(|cell| cell.set(has_enqueued));
}

/// Returns the delay of a job whose error is a lack of room, or `None` if the error must use an attempt.
///
/// Delays are not counted, so a run must be safe to repeat without end. That excludes a job with one attempt,
/// and a run that would enqueue the same jobs again.
pub(crate) fn delay_after(error: &(dyn std::error::Error + 'static), job: &JobCtx) -> Option<Duration> {
    let is_full =
        |error: &Error| matches!(error, Error::QueueFull(_)) || error.code() == Some(ErrorCode::StoreFull);
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let delivery = &job.running().delivery;
    let waits = delivery.max_attempts > 1
        && HAS_ENQUEUED.try_with(Cell::get).ok() == Some(false)
        && causes.filter_map(<dyn std::error::Error>::downcast_ref).any(is_full);
    let age = || Duration::from_millis(now().since_ms(delivery.enqueued_at));
    waits.then(|| (age() / 4).clamp(DELAY_MIN, DELAY_MAX))
}
