//! Counts the bytes of requests and messages in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A guard that counts a number of bytes towards a total until it is dropped.
pub struct CountedBytes {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl CountedBytes {
    /// Adds `bytes` to `total` until the returned value is dropped.
    pub fn new(total: &Arc<AtomicUsize>, bytes: usize) -> CountedBytes {
        CountedBytes::with_previous_total(total, bytes).0
    }

    /// Like [`new`](CountedBytes::new), but also returns the total without these bytes.
    pub(crate) fn with_previous_total(total: &Arc<AtomicUsize>, bytes: usize) -> (CountedBytes, usize) {
        let previous = total.fetch_add(bytes, Ordering::Relaxed);
        (CountedBytes { total: Arc::clone(total), bytes }, previous)
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
