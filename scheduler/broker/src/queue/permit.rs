//! Applies the length limits of a queue to messages. A message for several queues must fit into all of them
//! before it is stored, so its publisher reserves the room.

use std::sync::atomic::Ordering;

use windlass_core::queue::Length;
use windlass_core::requests::{ApiError, LengthView};
use windlass_core::routing::QueueSettings;

use super::{Op, QueueHandle, QueueRegistry};
use crate::mutex::lock;

/// Room for messages that are on their way to a queue. Dropping the permit frees it.
#[must_use]
pub struct Permit {
    pub(crate) queue: QueueHandle,
    length: Length,
}

impl QueueRegistry {
    /// Reserves room within an operator's limits and those in `declared`. Returns `None` if the queue has no
    /// limit that refuses messages.
    ///
    /// # Errors
    /// `Busy` if the queue is full, and `TooLarge` if `length` alone exceeds an operator's limit.
    pub fn reserve(
        &self,
        queue: &QueueHandle,
        declared: &QueueSettings,
        length: Length,
    ) -> Result<Option<Permit>, ApiError> {
        let mut gauge = lock(&queue.0.gauges.length);
        if declared.refuses(|| self.consumers().length_with(queue, gauge.reserved + length)) {
            return Err(ApiError::over_declared_length(queue.name()));
        }
        if let Some(view) = gauge.view {
            let checked = view.limits().check(queue.name(), view.waiting() + gauge.reserved, length);
            checked.inspect_err(|error| queue.0.gauges.count_refusal(error))?;
        } else if !declared.refuses_beyond {
            return Ok(None);
        }
        gauge.reserved = gauge.reserved + length;
        Ok(Some(Permit { queue: queue.clone(), length }))
    }
}

impl Permit {
    /// Returns the operation that must follow the messages of these permits into their queue. Keeping the
    /// permits until the commit would count the messages twice, and refuse others that fit.
    pub(crate) fn arrival(permits: Vec<Permit>) -> Option<Op> {
        if permits.is_empty() {
            return None;
        }
        Some(Op::Read(
            None,
            Box::new(|seen| permits.into_iter().filter(|_| seen.is_ok()).for_each(Permit::count_as_waiting)),
        ))
    }

    /// Covers the time until the queue's actor publishes its new length.
    fn count_as_waiting(mut self) {
        let (length, mut gauge) = (std::mem::take(&mut self.length), lock(&self.queue.0.gauges.length));
        gauge.reserved = gauge.reserved - length;
        gauge.view = gauge.view.map(|view| LengthView::new(view.limits(), view.waiting() + length));
        self.queue.figures().ready.fetch_add(length.jobs, Ordering::Relaxed);
        self.queue.figures().waiting_bytes.fetch_add(length.bytes, Ordering::Relaxed);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut gauge = lock(&self.queue.0.gauges.length);
        gauge.reserved = gauge.reserved - self.length;
    }
}
