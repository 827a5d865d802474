//! Shares the size of a queue and the usage of its length limits with publishers and metrics, which must not
//! wait for the queue's actor.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use windlass_core::queue::{Length, Shortage};
use windlass_core::requests::{ApiError, LengthView, QueueFull};
use windlass_core::store::keys::QueueNo;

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
    kept_letters: Mutex<Option<(QueueNo, KeptLetters)>>,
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

/// The dead jobs that have remained in a queue with a dead-letter exchange after the last scan.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeptLetters {
    /// The sequence number of the newest dead job when the scan began.
    pub(crate) newest: u64,
    /// The number of dead letters that have reached no queue.
    pub(crate) unrouted: u64,
    /// The number of dead jobs that are [not forwarded](windlass_core::queue::dead_letter::stays).
    pub(crate) staying: u64,
}

impl QueueHandle {
    /// Returns what the last scan for dead letters has left, unless the queue was deleted since.
    pub(crate) fn kept_letters(&self) -> Option<KeptLetters> {
        let scanned = *lock(&self.0.gauges.kept_letters);
        scanned.filter(|(no, _)| *no == self.keys_no()).map(|(_, kept)| kept)
    }

    /// Records the result of a scan, which began when the queue's keys had this number.
    pub(crate) fn set_kept_letters(&self, keys_no: QueueNo, kept: KeptLetters) {
        *lock(&self.0.gauges.kept_letters) = Some((keys_no, kept));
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
