//! Shares the size of a queue and the usage of its length limits with publishers and metrics, which must not
//! wait for the queue's actor.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use windlass_core::queue::{Length, Shortage};
use windlass_core::requests::{ApiError, LengthView, QueueFull};

use super::QueueHandle;
use crate::mutex::lock;

/// The state of a queue after the last message that its actor has handled.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    pub(super) length: Mutex<LengthGauge>,
    pub(super) followed: super::followed::FollowedJobs,
    refused: AtomicU64,
    stored_bytes: AtomicU64,
    /// See [`Archive::evictable_bytes`](windlass_core::queue::Archive::evictable_bytes).
    pub(super) evictable_bytes: AtomicU64,
    unrouted_letters: AtomicU64,
    shortage: Mutex<Option<Shortage>>,
}

#[derive(Debug, Default)]
pub(super) struct LengthGauge {
    /// `None` while an operator has set no length limits.
    pub(super) view: Option<LengthView>,
    /// The sum of the queue's [permits](super::Permit).
    pub(super) reserved: Length,
}

impl Gauges {
    pub(super) fn reserved(&self) -> Length {
        lock(&self.length).reserved
    }

    pub(super) fn set(&self, view: Option<LengthView>) {
        lock(&self.length).view = view;
    }

    /// Sets the size of the queue in bytes, and returns the previous size.
    pub(super) fn replace_size(&self, bytes: u64) -> u64 {
        self.stored_bytes.swap(bytes, Ordering::Relaxed)
    }

    pub(super) fn set_shortage(&self, shortage: Option<Shortage>) {
        *lock(&self.shortage) = shortage;
    }

    /// Counts a refused request, if the error says that the queue is full.
    pub(super) fn count_refusal(&self, error: &ApiError) {
        if QueueFull::of(error).is_some() {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn with_refusals(&self, mut view: LengthView) -> LengthView {
        view.refused = self.refused.load(Ordering::Relaxed);
        view
    }
}

impl QueueHandle {
    /// The number of dead jobs that the last attempt to forward them could not route.
    pub(crate) fn unrouted_letters(&self) -> &AtomicU64 {
        &self.0.gauges.unrouted_letters
    }

    /// See [`Queue::stored_bytes`](windlass_core::queue::Queue::stored_bytes).
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.0.gauges.stored_bytes.load(Ordering::Relaxed)
    }

    /// See [`Queue::held_by_shortage`](windlass_core::queue::Queue::held_by_shortage).
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        *lock(&self.0.gauges.shortage)
    }

    /// Asks the queue for its length limits and their usage.
    ///
    /// # Errors
    /// See [`QueueHandle::read`].
    pub(crate) async fn length(&self) -> Result<LengthView, ApiError> {
        Ok(self.0.gauges.with_refusals(self.read(|queue, _| queue.length_view()).await?))
    }

    /// Returns the last known usage of the queue's length limits, or `None` if it has no such limits.
    pub(crate) fn limited_length(&self) -> Option<LengthView> {
        let view = lock(&self.0.gauges.length).view;
        view.map(|view| self.0.gauges.with_refusals(view))
    }
}
