//! Provides a lock function that ignores mutex poisoning.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex` even if it is poisoned. Use it for state that changes in single steps, so that a panic in
/// another thread leaves it consistent. It is also safe for the journal, which refuses all work after its
/// first error.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
