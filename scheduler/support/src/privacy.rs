//! Keeps the data of jobs out of the log, the audit log and alerts. Like the log, it applies to the whole
//! process.

use std::sync::atomic::{AtomicBool, Ordering};

use windlass_protocol::hidden::{HIDDEN, filter_has_data};

static IS_PRIVATE: AtomicBool = AtomicBool::new(false);

/// Applies the setting `private_logs`.
pub fn set_private_logs(is_private: bool) {
    IS_PRIVATE.store(is_private, Ordering::Relaxed);
}

/// Whether logs and alerts must leave data out.
pub fn has_private_logs() -> bool {
    IS_PRIVATE.load(Ordering::Relaxed)
}

/// Returns a text that may quote data, as a log may show it.
pub fn data(text: &str) -> &str {
    if has_private_logs() && !text.is_empty() { HIDDEN } else { text }
}

/// Returns a filter as a log may show it.
pub fn filter(text: &str) -> &str {
    if has_private_logs() && filter_has_data(text) { HIDDEN } else { text }
}
